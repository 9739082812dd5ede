"""A pass checks the change feed, the row count, its own write and the table's history instead of believing them."""

import logging
import os
import re
import shutil
import time
from datetime import timedelta

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from pfspark.errors import SparkStartError
from pfspark.model.schemas import TABLE_RECORDS
from pfspark.spark.runtime.requirements import TIME_TRAVEL_SETTINGS
from pfspark.sync.table.applying import writing
from pfspark.sync.table.delta import constraints, history, table_writes, user_table
from pfspark.sync.table.delta.history import Commit, History, LoggedCommit, Match
from tests.support.selection import only
from tests.support.syncs import Killed
from tests.support.table_sync import FEED, OLD, at_write, kill, session_setting
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss
REGIONS = "VALUES (1, 'eu', 10), (2, '', 20), (3, 'us', 30) AS rows(id, region, v)"


@pytest.mark.integration
@at_any_size
def test_row_that_a_partition_cannot_hold_is_left_out_and_a_wrong_feed_is_noticed(copies, caplog):
    """Delta stores an empty partition value as null. Its feed replaces invalid bytes, and can list a removed key with a null."""
    a, b = copies[0].in_new_folder("regions", "AB")
    a.create(f"{REGIONS} UNION ALL VALUES (4, string(x'4dfc'), 40)")
    b.sql("CREATE TABLE $t (id INT, region STRING, v INT) USING delta PARTITIONED BY (region)")
    a.send(key=["id", "region"])
    assert b.sync() == {"pushed": 2, "unkept": 2} and "partition value" in b.notices[0] and "id '2', region ''" in b.notices[0]
    b.sql("INSERT INTO $t VALUES (5, 'eu', 50)")
    a.sql("UPDATE $t SET v = 41 WHERE id = 4")
    assert b.send() == {"pulled": 1, "known": 2, "unkept": 2}
    assert a.sync() == {"pulled": 1, "pushed": 1, "known": 3} and a.values() == {1: 10, 2: 20, 3: 30, 4: 41, 5: 50}
    assert "because its change feed differs from the table or from what was replicated for 1 key" in caplog.text


@pytest.mark.exhaustive
def test_row_that_an_overwrite_with_another_partitioning_omits_is_deleted(copies):
    a, b = copies[0].in_new_folder("regions", "AB")
    a.create(f"SELECT * FROM ({REGIONS}) WHERE id != 2").send(key=["id", "region"]), b.sync()
    rows = a.spark.table(a.name).where("id = 1")
    rows.write.format("delta").mode("overwrite").option("overwriteSchema", True).partitionBy("region").save(str(a.path))
    assert (a.send(), b.sync(), b.values()) == ({"pulled": 1}, {"pushed": 1, "expunged": 1}, {1: 10})  # it is a rebuild


@pytest.mark.exhaustive
def test_feed_that_lacks_a_change_is_noticed_by_the_row_count(pair, caplog):
    a, b = pair
    a.sql("DELETE FROM $t WHERE id = 1")
    [file] = (a.path / "_change_data").glob("*.parquet")
    a.sql("DELETE FROM $t WHERE id = 2")
    commit = a.path / "_delta_log" / f"{1:020}.json"
    hidden = commit.read_text().replace('"cdc"', '"unknown"').replace('"dataChange":true', '"dataChange":false')
    commit.write_text(hidden.replace('"numDeletedRows":"1"', '"numDeletedRows":"0"'))  # or the metrics would reveal it
    commit.with_name(f".{commit.name}.crc").unlink(missing_ok=True)
    file.unlink()
    assert (a.send(), b.sync()) == ({"deleted": 2, "known": 8}, {"expunged": 2, "known": 8})
    assert "it has 8 rows, but the replicated rows and its change feed imply 9" in caplog.text


@pytest.mark.integration
@pytest.mark.parametrize("key", only("id", among=["id", "id region"]))
def test_what_the_own_write_has_altered_is_never_sent(copies, key, monkeypatch, as_shipped):
    """Without the check that precedes a write, an update alters its row, and another one in the same file. The pass is killed."""
    a, b = copies[0].in_new_folder("regions", "AB")
    rows = pa.table({"id": pa.array([1, 2], pa.int32()), "region": ["", ""], "v": pa.array([10, 20], pa.int32())})
    write_deltalake(a.path, rows), write_deltalake(b.path, rows, partition_by=["region"])
    assert (a.send(key=key.split()), b.sync()) == ({"pulled": 2}, {"known": 2})
    a.sql("UPDATE $t SET v = 11 WHERE id = 1")
    a.send()
    assert b.sync() == {"known": 1, "unkept": 1} and b.rows() == [(1, "", 10), (2, "", 20)]
    monkeypatch.setattr(constraints, "unfit_partition", lambda *_: None)
    with pytest.raises(Killed):
        b.sync(full=True, progress=at_write(kill, after=True))
    assert b.rows() == [(1, None, 11), (2, None, 20)]
    assert b.send(full=True).keys() == {"unkept"} and "2 rows stored with other values" in b.notices[-2]
    assert (a.sync(), a.rows()) == ({"known": 2, "unkept": 1}, [(1, "", 11), (2, "", 20)])
    assert "differs from the table of site A" in b.notices[-1] and "differs from the table of site B" in a.notices[0]


@pytest.mark.integration
def test_commit_between_two_statements_does_not_make_a_version_look_empty(pair, monkeypatch):
    a, _ = pair
    a.sql("UPDATE $t SET v = 'new' WHERE id = 1")
    statements = ["DELETE FROM $t"]

    def read_after_a_commit(*arguments):
        """Commit between `DESCRIBE HISTORY` and `DESCRIBE DETAIL`, whose results then disagree."""
        found = history.read_history(*arguments)
        statements and a.sql(statements.pop())
        return found

    monkeypatch.setattr(user_table, "read_history", read_after_a_commit)
    assert a.sync() == {"pulled": 1, "known": 9} and not statements


@pytest.mark.exhaustive
def test_table_that_is_created_again_during_a_pass_sends_nothing(pair, monkeypatch):
    a, _ = pair
    a.sql("UPDATE $t SET v = 'new' WHERE id = 1")
    require_current, batches = writing.require_current, a.batches()

    def recreate_first(observed, **options):
        shutil.rmtree(a.path)
        a.create("SELECT 1 AS id, 'other' AS v").sql("INSERT INTO $t VALUES (2, 'other')")
        require_current(observed, **options)

    monkeypatch.setattr("pfspark.sync.table.applying.exchange.require_current", recreate_first)
    assert a.sync(max_delete=1) == {"unkept": 1} and "a rebuild that has lost 8 of 10 rows" in a.notices[0]
    assert a.batches() == batches


@pytest.mark.exhaustive
def test_no_setting_of_the_session_changes_a_key_or_a_hash(copies):
    a, b, c = copies[0].in_new_folder("times", "ABC")
    row = "TIMESTAMP'2026-10-25 00:30:00' AS id, DATE'1582-10-10' AS day, CAST(TIMESTAMP'2026-01-05' AS VARIANT) AS v"
    a.create(f"SELECT {row} UNION ALL SELECT TIMESTAMP'2026-10-25 01:30:00', DATE'2026-01-05', NULL").send(key=["id", "day"])
    c.sql("CREATE TABLE $t (id TIMESTAMP, day DATE, v VARIANT) USING delta PARTITIONED BY (id)")
    with session_setting(a.spark, "spark.sql.session.timeZone", "Europe/Paris"):
        with session_setting(a.spark, "spark.sql.legacy.timeParserPolicy", "LEGACY"):
            assert (b.sync(), b.sync(full=True), a.sync(full=True)) == ({"pushed": 2}, {"known": 2}, {"known": 2})
        with pytest.raises(SparkStartError, match="partition values in that zone"):
            c.sync()
    a.sql("DELETE FROM $t WHERE v IS NOT NULL")
    assert (a.send(), b.sync(), b.sync(full=True)) == ({"deleted": 1, "known": 1}, {"expunged": 1, "known": 1}, {"known": 1})


@pytest.mark.exhaustive
def test_key_ranges_hold_in_the_hour_that_a_time_zone_repeats(low_thresholds, copies):
    """Both keys are 02:30 in Paris."""
    a, b = copies[0].in_new_folder("times", "AB")
    a.create("SELECT explode(array(TIMESTAMP'2026-10-25 00:30:00Z', TIMESTAMP'2026-10-25 01:30:00Z')) AS id, 'old' AS v")
    a.send(key="id"), b.sync()
    a.sql("UPDATE $t SET v = 'new' WHERE id = TIMESTAMP'2026-10-25 01:30:00Z'")
    a.send()
    with session_setting(a.spark, "spark.sql.session.timeZone", "Europe/Paris"):
        assert b.sync() == {"pushed": 1, "known": 1}
    assert a.rows() == b.rows() and len(b.rows()) == 2


@pytest.mark.integration
def test_records_that_another_process_has_discarded_are_not_confirmed(pair):
    """The lease ends during the MERGE, and a second process finds the intended records without their commit."""
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1", "DELETE FROM $t WHERE id = 2")
    a.send()
    tables = a.lake._context.tables

    def discard():
        tables.writer.delete(TABLE_RECORDS, f"step = {tables.reader.read_raw(TABLE_RECORDS).agg({'step': 'max'}).first()[0]}")

    b.sync(progress=at_write(discard))
    assert b.sync(full=True) == {"known": 9} and b.values() == a.values()


@pytest.mark.exhaustive
def test_write_whose_marker_is_not_logged_is_not_sent_back(pair, monkeypatch, caplog):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1", "DELETE FROM $t WHERE id = 2")
    a.send()
    statement = table_writes._merge_statement
    monkeypatch.setattr(table_writes, "_merge_statement", lambda *given: statement(*given).replace(history.MARKER_PREFIX, ""))
    assert b.sync() == {"pushed": 1, "expunged": 1, "known": 9} and "does not show the write of pfspark" in caplog.text
    assert b.sync(full=True) == {"known": 9}


@pytest.mark.exhaustive
def test_row_that_may_have_been_deleted_before_the_records_were_lost_is_reported(copies, caplog):
    a, b, _ = copies
    b.create("SELECT int(id), 'old' AS v FROM range(0, 10, 1, 1)")
    assert (a.send(key="id"), b.sync()) == ({"pulled": 10}, {"known": 10})
    b.sql("DELETE FROM $t WHERE id = 4")
    a.lake._context.tables.writer.delete(TABLE_RECORDS, "true")
    assert b.merge() == {"pushed": 1, "known": 9}
    assert "1 replicated row inserted, although users may have deleted some here: id '4'" in caplog.text


@pytest.mark.exhaustive
def test_commit_whose_file_is_older_than_its_predecessor_is_recognized(pair):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 0")
    first, last = (a.path / "_delta_log" / f"{version:020}.json" for version in (0, 1))
    os.utime(last, (first.stat().st_mtime - 5,) * 2)
    a.sync()
    a.sql(*(f"INSERT INTO $t VALUES ({key}, 'a')" for key in range(10, 17)))
    assert (a.send(), b.sync()) == ({"pulled": 7, "known": 10}, {"pushed": 8, "known": 9})


@pytest.mark.parametrize(
    ("seconds", "recorded", "expected"),
    [
        ({4: 10, 5: 20}, 20, Match.SAME),
        ({4: 30, 5: 30.001}, 20, Match.SAME),  # adjusted to an earlier commit that the last pass did not read
        ({5: 20, 6: 40}, 30.001, Match.UNKNOWN),  # the log has lost the commit to which it was adjusted
        ({6: 40}, 20, Match.UNKNOWN),
        ({4: 10, 5: 20}, 20.5, Match.UNKNOWN),
        ({4: 10, 5: 30}, 20, Match.OTHER),
        ({4: 10, 5: 20}, 30, Match.OTHER),
        ({4: 10}, 20, Match.OTHER),
    ],
)
def test_recorded_commit_is_matched_despite_adjusted_times(seconds, recorded, expected):
    commits = [LoggedCommit(Commit(version=each, micros=round(at * 1e6)), "WRITE", None, {}) for each, at in seconds.items()]
    assert History(commits[::-1], is_whole=True).match(Commit(version=5, micros=round(recorded * 1e6))) is expected


@pytest.mark.exhaustive
def test_printed_restore_of_an_old_version_works_with_the_defaults_of_delta(copies, caplog):
    a, b, _ = copies
    os.utime(a.path / "_delta_log" / f"{0:020}.json", (time.time() - timedelta(days=40).total_seconds(),) * 2)
    a.send(key="id"), b.sync()
    a.sql("DELETE FROM $t WHERE id < 2")
    with caplog.at_level(logging.WARNING):
        a.send(), b.sync()
    a.spark._jvm.org.apache.spark.sql.delta.DeltaLog.clearCache()
    with session_setting(a.spark, *TIME_TRAVEL_SETTINGS, "true"):
        a.sql(*re.search(r"run `(ALTER .* \d+)`\.", caplog.text)[1].split("; "))
    assert (a.send(), b.sync(), b.values(), a.detail()["properties"]) == (
        {"pulled": 2, "known": 8},
        {"pushed": 2, "known": 8},
        OLD,
        FEED,
    )
