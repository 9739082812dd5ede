"""Kills, concurrent commits, missing batches, and lakes that are restored or rebuilt."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from pfspark import Lake
from pfspark.errors import LakeError
from pfspark.spark.execution.small import shared_child_session
from pfspark.spark.runtime.tuning import BULK_SETTINGS
from pfspark.sync.table.delta import table_writes
from pfspark.sync.table.delta.history import MARKER_PREFIX
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.rows.row_identity import RowIdentity
from tests.support.hosts import TWO, Sites, declaration
from tests.support.selection import only
from tests.support.syncs import Killed, killing
from tests.support.table_sync import FOLDER, OLD, Copy, at_write, commits, kill
from tests.support.thresholds import at_any_size

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


@at_any_size
def test_commit_during_a_pass_or_after_its_kill_is_not_overwritten(pair, as_shipped):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id < 4")
    a.send()
    racing = at_write(lambda: b.sql("UPDATE $t SET v = 'raced' WHERE id = 0"))
    with pytest.raises(Killed):  # the second attempt sends one row, and then writes three
        b.sync(progress=lambda done, total: kill() if done == total == 3 else racing(done, total))
    b.sql("UPDATE $t SET v = 'old' WHERE id = 1", "DELETE FROM $t WHERE id = 2")
    assert b.send() == {"pulled": 1, "deleted": 1, "known": 8}
    a.sync()
    assert a.values() == b.values() == {key: value for key, value in (OLD | {0: "raced", 3: "a"}).items() if key != 2}
    assert a.conflicts() == [(0, "a", "A", False)]


def test_write_checks_only_matching_rows_with_all_optimizer_rules(spark, tmp_path):
    """No column can be null, and one file also has a row that is not written. The test session skips some optimizer rules."""
    session, name = shared_child_session(spark, BULK_SETTINGS), f"delta.`{tmp_path}`"
    session.sql(f"CREATE TABLE {name} (id INT NOT NULL, v STRING NOT NULL) USING delta")
    session.sql(f"INSERT INTO {name} SELECT id, 'old' FROM range(0, 3, 1, 1)")
    table = replace(TableView.read(session, TableName("t", name, str(tmp_path))), spark=session)
    identity = RowIdentity(table.schema, ("id",))
    [expected] = table.rows().where("c0 = 1").selectExpr(identity.hash).first()
    rows = f"VALUES ('1', {expected}L, false, 1, 'new'), ('5', NULL, false, 5, 'new') AS w(key, expected, is_removal, c0, c1)"
    writes = table_writes.Writes(session.sql(rows), 2, table.schema, ("id",), f"{MARKER_PREFIX}0-1", KeyFilter())
    table_writes.merge(table, writes)
    assert dict(session.table(name).collect()) == {0: "old", 1: "new", 2: "old", 5: "new"}
    with pytest.raises(table_writes.TableChangedError):
        table_writes.merge(table, replace(writes, rows=writes.rows.where("c0 = 1")))


def test_row_that_is_inserted_during_a_pass_is_neither_overwritten_nor_skipped(pair):
    a, b = pair
    a.sql("INSERT INTO $t VALUES (10, 'a')"), a.send()
    b.sync(progress=at_write(lambda: b.sql("INSERT INTO $t VALUES (10, 'b')")))
    assert b.values() == OLD | {10: "b"} and b.conflicts() == [(10, "a", "A", False)]
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send()
    b.sync(progress=at_write(lambda: b.sql("INSERT INTO $t VALUES (11, 'b')")))
    b.send(), a.sync()
    assert a.values() == b.values() == OLD | {1: "a", 10: "b", 11: "b"}


@pytest.mark.exhaustive
def test_concurrent_deletion_becomes_a_conflict(pair):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1", "INSERT INTO $t VALUES (10, 'a')")
    a.send()
    b.sync(progress=at_write(lambda: b.sql("DELETE FROM $t WHERE id = 1")))
    assert b.values() == OLD | {1: "a", 10: "a"} and b.conflicts() == [(1, None, "B", True)]


@pytest.mark.exhaustive
def test_pass_that_is_killed_at_each_commit_in_turn_ends_like_any_other(copies, as_shipped, tmp_path):
    """Each pass gets one commit further than the one before, or finds less to do."""

    def despite_kills(copy, **options):
        for point in range(20):
            copy.lake._context.tables.hook = killing(point)
            try:
                copy.sync(**options)
                break
            except Killed:
                pass
        copy.lake._context.tables.hook = lambda point: None
        copy.lake.run(flush=True)

    a, b, _ = copies
    despite_kills(a, key="id"), despite_kills(b)
    a.sql("UPDATE $t SET v = 'a' WHERE id < 2", "DELETE FROM $t WHERE id = 9")
    b.sql("UPDATE $t SET v = 'b' WHERE id IN (1, 2)")
    a.send(), despite_kills(b), a.sync()
    assert a.values() == b.values() == {key: "old" for key in range(3, 9)} | {0: "a", 1: "b", 2: "b"}
    assert a.conflicts() == [(1, "a", "A", False)] and len(a.batches()) == 3
    before = commits(tmp_path)
    assert (a.sync(), b.sync(), commits(tmp_path)) == ({"known": 9}, {"known": 9}, before)


@pytest.mark.exhaustive
def test_change_sets_wait_for_a_missing_batch_which_its_writer_sends_again(low_thresholds, copies, pair):
    a, b, c = copies
    low_thresholds(BATCH_BYTES=50, MAX_CHANGE_SETS=32)  # a compaction would replace the missing batch
    c.sync()
    a.sql("UPDATE $t SET v = 'first' WHERE id < 4")
    a.send()
    [last] = a.lake.items("A", FOLDER).selectExpr("max_by(item, cast(split(item, ':')[1] AS INT))").first()
    a.sql("UPDATE $t SET v = 'second' WHERE id = 5")
    c.sql("UPDATE $t SET v = 'c' WHERE id = 9")
    a.sync(direction="pull"), c.sync(direction="pull")
    a.lake.delete("A", FOLDER, last)
    a.lake.run(flush=True)
    assert b.sync() == {"pushed": 1, "known": 9, "unkept": 5} and "5 changes from site A must wait" in b.notices[0]
    assert b.values() == OLD | {9: "c"}
    a.send(), b.sync()
    assert a.values() == b.values() == OLD | dict.fromkeys(range(4), "first") | {5: "second", 9: "c"}
    assert b.notices == [] and b.conflicts() == []


@pytest.mark.exhaustive
def test_resending_pass_repeats_lost_deletions_and_keeps_a_return_to_an_old_value(pair):
    a, b = pair
    a.sql("UPDATE $t SET v = 'new' WHERE id = 0")
    a.send(), b.sync()
    a.sql("DELETE FROM $t WHERE id > 2")
    a.send(max_delete=7)
    [last] = a.lake.items("A", FOLDER).selectExpr("max_by(item, cast(split(item, ':')[1] AS INT))").first()
    a.lake.delete("A", FOLDER, last)
    a.lake.run(flush=True)
    a.sql("UPDATE $t SET v = 'old' WHERE id = 0")
    a.send(max_delete=1), b.sync()
    assert a.values() == b.values() == dict.fromkeys(range(3), "old") and a.notices == []


@pytest.mark.exhaustive
def test_rows_whose_values_were_missing_are_written_once_their_change_set_is_complete(copies):
    """B's first pass only records the winners. Their change set then becomes complete under a number that B has applied."""
    a, b, _ = copies
    a.send(key="id"), b.create("SELECT 0 AS id, 'old' AS v").sync(direction="pull")
    [item] = a.lake.items("A", FOLDER).select("item").first()
    a.lake.delete("A", FOLDER, item), a.lake.run(flush=True)
    assert b.sync()["unkept"] == 9 and "9 rows not written" in b.notices[0]
    a.lake.undelete("A", FOLDER, item), a.lake.run(flush=True)
    assert (b.sync(), b.values()) == ({"pushed": 9, "known": 1}, OLD)


@pytest.mark.exhaustive
def test_value_in_a_column_that_is_added_during_a_pass_is_not_deleted(pair):
    a, b = pair
    a.sql("DELETE FROM $t WHERE id = 1")
    a.send()
    b.sync(progress=at_write(lambda: b.sql("ALTER TABLE $t ADD COLUMN note STRING", "UPDATE $t SET note = 'mine' WHERE id = 1")))
    assert b.values("note")[1] == "mine" and b.conflicts() == [(1, None, "A", True)]


@pytest.mark.exhaustive
def test_damaged_batch_is_never_applied(copies):
    a, b, _ = copies
    a.send(key="id")
    a.spark.sql(f"UPDATE delta.`{a.lake._context.where}/content` SET body = concat(body, X'00')")
    with pytest.raises(LakeError, match=r"does not match its hash.*audit"):
        b.sync()
    assert not b.path.exists()


@pytest.mark.exhaustive
def test_rebuilt_lake_reports_rows_that_return_to_a_table_which_was_only_paired(spark, tmp_path):
    declared = declaration(tmp_path, TWO, {FOLDER: ["PFS1", "PFS2"]}, backfill_timeouts_remote=["1s", "1h", "1h"])
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        a, b = (Copy(sites.init(host), store, tmp_path / store) for host, [store] in TWO.items())
        for each in a, b:
            each.lake.run(flush=True)
            each.create("SELECT int(id), 'old' AS v FROM range(0, 10, 1, 1)").send(key="id")
        b.sql("DELETE FROM $t WHERE id = 4")
        a.lake.run(flush=True), sites.destroy("paris")
        b.lake = sites.init("paris", rejoin=True)
        for _ in range(12):
            b.lake.run(flush=True), a.lake.run(flush=True)
            if b.lake.folders().where(f"path = '{FOLDER}'").count() and b.batches():
                break
        assert b.merge() == {"pushed": 1, "known": 9, "unkept": 1} and "users may have deleted some here: id '4'" in b.notices[0]


@pytest.mark.parametrize("loss", only("restore", among=["restore", "rejoin", "restore with the table"]))
def test_lake_that_lost_its_records_takes_nothing_back(loss, spark, tmp_path):
    """After the backup, A has sent 1 to 3 and received 4 and 5. B then changes 2, 3 and 5 again, and A's users 4 and 6."""
    declared = declaration(tmp_path, TWO, {FOLDER: ["PFS1", "PFS2"]}, backfill_timeouts_remote=["1s", "1h", "1h"])
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        a, b = (Copy(sites.init(host), store, tmp_path / store) for host, [store] in TWO.items())

        def deliver(*order):
            for each in order:
                each.lake.run(flush=True)

        deliver(a, b)
        a.create("SELECT int(id), 'old' AS v FROM range(0, 10, 1, 1)", {}).send(key="id")
        deliver(b), b.sync(), deliver(a)
        backup, old_table = sites.backup("redmond"), shutil.copytree(a.path, tmp_path / "old table")
        a.sql("UPDATE $t SET v = 'a' WHERE id IN (1, 2, 3)")
        b.sql("UPDATE $t SET v = 'b' WHERE id IN (4, 5)")
        b.send(), deliver(a), a.send(), deliver(b), b.sync(direction="push")
        b.sql("UPDATE $t SET v = 'newer' WHERE id IN (2, 5)", "DELETE FROM $t WHERE id = 3")
        b.send()
        a.sql("UPDATE $t SET v = 'after' WHERE id IN (4, 6)")
        expected = {
            key: value for key, value in (OLD | {1: "a", 2: "newer", 4: "after", 5: "newer", 6: "after"}).items() if key != 3
        }

        if loss == "rejoin":
            sites.destroy("redmond")
            a.lake = sites.init("redmond", rejoin=True)
        else:
            sites.roll_back("redmond", backup)
            a.lake = Lake.open(sites.path("redmond"), spark)
            sites.lakes["redmond"] = a.lake
        if loss == "restore":
            assert a.sync().keys() == {"unkept"} and "rolled back" in a.notices[0]
        elif loss == "restore with the table":
            shutil.rmtree(a.path)
            shutil.copytree(old_table, a.path)
            spark._jvm.org.apache.spark.sql.delta.DeltaLog.clearCache()
            expected |= {4: "b", 6: "old"}
        for _ in range(12):
            deliver(a, b)
            if a.lake.folders().where(f"path = '{FOLDER}'").count() and len(a.batches()) == len(b.batches()):
                break
        assert "unkept" not in a.send(), a.notices
        deliver(b), b.sync()
        assert a.values() == b.values() == expected
        assert b.conflicts() == []
