"""Two tables follow each other: statements, conflicts, deletions, invalid keys, sites with rows of their own, and the command."""

import json
import logging
import re
import shutil
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from pfspark.errors import OtherWriterError, RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import ROW_BATCH
from pfspark.spark.runtime import temp_dirs
from pfspark.storage.backends.spark import writer as spark_writer
from pfspark.sync.table.change_sets import listing
from tests.support.lakes import failed_checks
from tests.support.syncs import Killed, held, problems, watching
from tests.support.table_sync import FOLDER, OLD, Copy, commits
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss


@pytest.mark.exhaustive
@at_any_size
def test_edits_at_two_sites_merge_and_conflicts_are_listed(pair, tmp_path):
    a, b = pair
    a.sql("UPDATE $t SET v = if(id = 3, 'same', 'a') WHERE id <= 3", "INSERT INTO $t VALUES (10, 'a'), (NULL, 'x'), (9, 'twice')")
    b.sql("DELETE FROM $t WHERE id IN (2, 4)", "UPDATE $t SET v = if(id = 3, 'same', 'b') WHERE id IN (1, 3, 5)")
    assert a.send() == {"pulled": 5, "known": 5, "unkept": 3}
    [notice] = a.notices
    assert notice.startswith(
        "3 rows with a key that is null or not unique: a null key; id '9' (2 rows). The other rows replicate."
    )
    version = b.version
    assert b.send() == {"pulled": 3, "deleted": 2, "pushed": 3, "known": 4, "conflicts": 2}
    assert a.sync() == {"pushed": 2, "expunged": 1, "known": 7, "unkept": 3, "conflicts": 2}
    expected = OLD | {0: "a", 1: "b", 2: "a", 3: "same", 5: "b", 10: "a"}
    del expected[4]
    assert (b.values(), b.version) == (expected, version + 1)
    assert a.rows() == sorted([*expected.items(), (None, "x"), (9, "twice")], key=str)
    assert a.conflicts() == [(1, "a", "A", False), (2, None, "B", True)]

    for file in tmp_path.glob("[ab]/*.parquet"):
        file.unlink()
    before = commits(tmp_path)
    assert (a.sync(), b.sync(), commits(tmp_path)) == ({"known": 9, "unkept": 3}, {"known": 10}, before)


@pytest.mark.integration
@at_any_size
def test_mass_deletion_is_held_and_a_replaced_table_needs_a_reset(pair):
    """The new table has an equal row, a differing one, one that the folder has deleted, and a new one."""
    a, b = pair
    a.sql("DELETE FROM $t WHERE id > 2")
    assert a.sync(max_delete=6) == {"known": 3, "unkept": 7}
    assert "the limit is 6, and they would delete 7 of 10 rows" in a.notices[0]
    assert a.send(max_delete=7) == {"known": 3, "deleted": 7}
    assert (b.sync(max_delete=6)["unkept"], b.values()) == (7, OLD)

    shutil.rmtree(b.path)
    b.create("VALUES (0, 'old'), (1, 'own'), (5, 'old'), (20, 'own') AS rows(id, v)")
    with pytest.raises(RefusedError, match=r"dropped and created again.*--reset"):
        b.sync()
    assert problems(a.lake) == {"blocked": 1}  # no verdict on the held deletions could be carried out
    assert b.send(reset=True) == {"known": 1, "pulled": 3, "pushed": 2, "unkept": 1, "conflicts": 2}
    assert b.values() == {0: "old", 1: "old", 2: "old", 5: "old", 20: "own"}
    assert (a.sync(), a.values()) == ({"known": 3, "pushed": 1, "conflicts": 2}, {0: "old", 1: "old", 2: "old", 20: "own"})
    assert a.conflicts() == [(1, "own", "B", False), (5, "old", "B", False)]


@pytest.mark.exhaustive
def test_verdict_covers_the_listed_rows_at_all_sites(pair):
    a, b = pair
    syncs = Syncs(a.lake)
    a.sql("DELETE FROM $t WHERE id > 3")
    a.sync(max_delete=1)
    listed, names = held(a.lake)
    assert names == [f"id={key}" for key in range(4, 10)] and syncs.approve(listed) == 6
    a.sql("DELETE FROM $t WHERE id = 3")
    assert a.send(max_delete=1) == {"known": 3, "deleted": 6, "unkept": 1}
    assert b.sync(max_delete=1) == {"known": 4, "expunged": 6, "unkept": 1} and "A holds 1 deletion back" in b.notices[0]
    assert syncs.reject(held(a.lake)[0]) == 1 and a.sync(max_delete=1) == {"known": 3, "pushed": 1}

    a.sql("DELETE FROM $t WHERE id > 0")
    a.send(), b.sync(max_delete=1)
    assert syncs.reject(held(a.lake, "B")[0]) == 3 and b.send(max_delete=1) == {"known": 1, "pulled": 3}
    a.sync()
    assert a.values() == b.values() == dict.fromkeys(range(4), "old") and (a.conflicts(), problems(a.lake)) == ([], {})


@pytest.mark.exhaustive
@pytest.mark.parametrize("has_feed", [True, False])
def test_net_effect_of_each_statement_arrives(pair, has_feed, caplog):
    a, b = pair
    caplog.set_level(logging.WARNING)
    if not has_feed:
        a.sql("ALTER TABLE $t UNSET TBLPROPERTIES (delta.enableChangeDataFeed)")
    properties = "TBLPROPERTIES (delta.enableChangeDataFeed = true)" if has_feed else ""
    merge = "ON t.id = s.id WHEN MATCHED AND s.id = 8 THEN DELETE WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
    for statement, sent in (
        (f"MERGE INTO $t AS t USING (SELECT int(id), 'merged' AS v FROM range(8, 12)) AS s {merge}", {"pulled": 3, "deleted": 1}),
        ("OPTIMIZE $t", {}),
        ("UPDATE $t SET v = v", {}),
        ("INSERT OVERWRITE $t SELECT id, if(id = 5, 'old', 'new') FROM range(5, 8)", {"pulled": 2, "deleted": 8}),
        ("TRUNCATE TABLE $t", {"deleted": 3}),
        (f"CREATE OR REPLACE TABLE $t USING delta {properties} AS SELECT 0 AS id, 'new' AS v", {"pulled": 1}),
        ("RESTORE TABLE $t TO VERSION AS OF 0", {"pulled": 10}),
    ):
        a.sql(statement)
        version, counts = b.version, a.send(direction="pull")
        assert {name: count for name, count in counts.items() if name != "known"} == sent, statement
        b.sync(direction="push")
        assert (b.values(), b.version) == (a.values(), version + bool(sent)), statement
    assert sum("has no change feed" in each for each in caplog.messages) == (not has_feed)
    advice = (re.fullmatch(r"Deleted (\d) rows?\. .*RESTORE TABLE .* TO VERSION AS OF \d`\.", each) for each in caplog.messages)
    assert [each[1] for each in advice if each] == ["1", "3"]  # an overwrite that leaves rows is routine


@pytest.mark.exhaustive
def test_options_limit_what_a_pass_changes(pair, tmp_path):
    a, b = pair
    a.sql("DELETE FROM $t WHERE id < 2", "UPDATE $t SET v = 'a' WHERE id IN (2, 3)")
    b.sql("UPDATE $t SET v = 'b' WHERE id IN (3, 4)")
    before = commits(tmp_path)
    assert (a.sync(dry_run=True), commits(tmp_path)) == ({"pulled": 2, "deleted": 2, "known": 6}, before)
    assert a.send(delete=False) == {"pulled": 2, "known": 6}
    assert a.send() == {"deleted": 2, "known": 8}
    assert b.sync(direction="push", delete=False) == {"pushed": 1, "known": 5, "unkept": 1}
    assert b.values() == OLD | {2: "a", 3: "b", 4: "b"} and "id '3'. To discard all local changes" in b.notices[0]
    assert b.send()["expunged"] == 2
    a.sync()
    assert a.values() == b.values() == {each: "old" for each in range(5, 10)} | {2: "a", 3: "b", 4: "b"}

    assert a.conflicts() == [(3, "a", "A", False)]
    a.sql("UPDATE $t SET v = 'settled' WHERE id = 3", "INSERT INTO $t VALUES (5, 'twice')")
    b.sql("UPDATE $t SET v = 'b' WHERE id = 5")
    b.send(), a.send()
    assert b.conflicts() == [(3, None, "A", False)] and (5, "b") not in a.rows()
    a.sql("DELETE FROM $t WHERE v = 'twice'")
    assert a.sync() == {"pushed": 1, "known": 7} and a.values()[5] == "b"


@pytest.mark.exhaustive
def test_old_copy_that_first_only_pushes_brings_nothing_back(copies, pair):
    a, _, c = copies
    a.sql("DELETE FROM $t WHERE id = 0", "UPDATE $t SET v = 'new' WHERE id = 1")
    a.send()
    c.create("SELECT int(id), 'old' AS v FROM range(0, 5, 1, 1)").merge(direction="push")
    c.send(), a.sync()
    assert a.values() == c.values() == {key: "old" for key in range(2, 10)} | {1: "new"}
    assert a.conflicts() == [(0, "old", "C", False), (1, "old", "C", False)]


@pytest.mark.exhaustive
def test_deleted_rows_are_brought_back_without_undoing_other_sites(pair):
    a, b = pair
    version = a.version
    a.sql("DELETE FROM $t WHERE id < 2")
    b.sql("UPDATE $t SET v = 'b' WHERE id = 5")
    b.send(), a.send()
    old = f"(SELECT * FROM $t VERSION AS OF {version}) AS old"
    a.sql(f"MERGE INTO $t AS now USING {old} ON now.id = old.id WHEN NOT MATCHED THEN INSERT *")
    a.send(), b.sync()
    assert a.values() == b.values() == OLD | {5: "b"}


@pytest.mark.exhaustive
def test_older_files_are_refused_even_if_their_version_has_caught_up(pair, tmp_path):
    a, _ = pair
    older = shutil.copytree(a.path, tmp_path / "older")
    a.sql("UPDATE $t SET v = 'new' WHERE id = 1")
    a.sync()
    shutil.rmtree(a.path)
    shutil.copytree(older, a.path)
    a.spark._jvm.org.apache.spark.sql.delta.DeltaLog.clearCache()
    a.sql("UPDATE $t SET v = 'later' WHERE id = 2")
    with pytest.raises(RefusedError, match=r"its files were replaced.*--reset"):
        a.sync()


@pytest.mark.exhaustive
def test_column_that_was_renamed_and_added_again_is_refused(pair):
    a, _ = pair
    a.sql(
        "ALTER TABLE $t SET TBLPROPERTIES (delta.columnMapping.mode = 'name')", "ALTER TABLE $t RENAME COLUMN v TO former",
        "ALTER TABLE $t ADD COLUMN v STRING",
    )  # fmt: skip
    with pytest.raises(RefusedError, match="column v was dropped or renamed"):
        a.sync(delete=False)


@pytest.mark.exhaustive
def test_lost_feed_falls_back_to_a_full_comparison(pair):
    a, b = pair
    a.sql("UPDATE $t SET v = 'new' WHERE id = 1")
    shutil.rmtree(a.path / "_change_data")
    assert a.send() == {"pulled": 1, "known": 9}
    assert (a.sync(full=True), b.sync(), b.values()) == ({"known": 10}, {"pushed": 1, "known": 9}, OLD | {1: "new"})


@pytest.mark.exhaustive
def test_compaction_changes_nothing_for_sites_that_are_current_away_or_new(copies, pair, low_thresholds):
    """The first copy precedes the lowered thresholds, so that all records are stored."""
    a, b, c = copies
    low_thresholds(BATCH_BYTES=100)
    b.sql("UPDATE $t SET v = 'b' WHERE id = 1")
    a.sql("DELETE FROM $t WHERE id = 0")
    for number in range(2):
        a.sql(f"UPDATE $t SET v = 'a{number}'")
        a.send(direction="pull")

    def sizes():
        return sorted(each["versions"] for each in map(json.loads, {each[ROW_BATCH] for each in a.batches()}))

    assert sizes() == [10] and len(a.batches()) > 1
    assert c.sync() == {"pushed": 9}
    assert a.lake.sql("SELECT * FROM table_records WHERE key IS NOT NULL").count() == 30  # ten for each table
    for key in (20, 21):
        a.sql(f"INSERT INTO $t VALUES ({key}, 'a')")
        a.send()
    assert sizes() == [2, 10]
    b.send(), c.sync()
    assert a.values() == b.values() == c.values() == dict.fromkeys(range(1, 10), "a1") | {20: "a", 21: "a"}
    assert c.conflicts() == [(1, "b", "B", False)]
    a.lake.maintain()
    assert failed_checks(a.lake) == set() and a.sync() == {"known": 11, "conflicts": 1}


@pytest.mark.exhaustive
def test_pass_lists_one_batch_of_a_large_change_set_unless_it_needs_the_rows(low_thresholds, copies, monkeypatch):
    low_thresholds(BATCH_BYTES=1)
    a, b = copies[0].in_new_folder("large", "AB")
    a.create("SELECT id, 'old' AS v FROM range(10)").send(key="id")
    b.sync()
    assert len(a.batches()) == 10
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send()
    listed, read_contents = [], listing.read_contents

    def counting(*arguments):
        listed.append((contents := read_contents(*arguments)).batches.count)
        return contents

    monkeypatch.setattr(listing, "read_contents", counting)
    assert (a.sync(), b.sync(), listed) == ({"known": 10}, {"pushed": 1, "known": 9}, [2, 2])

    # The compaction reads and deletes all ten batches, which outdates the summaries of both sites.
    a.sql("UPDATE $t SET v = 'new'"), a.send()
    assert len(a.batches()) == 10
    b.sql("INSERT INTO $t VALUES (10, 'b')"), b.send(), a.sync()
    assert a.values() == b.values() == dict.fromkeys(range(10), "new") | {10: "b"} and not a.notices + b.notices
    listed.clear()
    assert (a.sync(), listed) == ({"known": 11}, [2])


@pytest.mark.exhaustive
def test_deleted_batches_stay_unlisted_beyond_the_ranges_that_filter_the_scan(low_thresholds, pair, monkeypatch, tmp_path):
    """The largest settled range has only deletions. Their posts are in smaller ones."""
    a, b = pair
    for number in range(3):
        a.sql(f"UPDATE $t SET v = 'v{number}' WHERE id = 0"), a.sync()
        b.sql(f"INSERT INTO $t VALUES ({10 + number}, 'b')"), b.sync()
    a.sql("UPDATE $t SET v = 'new'"), a.send(), b.send(), a.sync()
    a.sql("UPDATE $t SET v = 'newer'"), a.send(), b.send(), a.sync()
    listed, read_contents = [], listing.read_contents
    monkeypatch.setattr(listing, "read_contents", lambda *given: listed.append(found := read_contents(*given)) or found)
    before = commits(tmp_path)
    assert (a.sync(), b.sync(), commits(tmp_path)) == ({"known": 13}, {"known": 13}, before)
    assert [each.batches.count for each in listed] == [len(a.batches())] * 2 and max(map(len, listed[0].settled.values())) > 1


@pytest.mark.exhaustive
def test_each_file_of_many_records_has_its_own_range_of_keys(low_thresholds, copies, monkeypatch):
    low_thresholds(MAX_WIDE_READS=0)  # so that the records are stored at once
    monkeypatch.setattr(spark_writer, "RECORDS_PER_FILE", 100)
    [a] = copies[0].in_new_folder("tokens", "A")
    a.create("SELECT md5(string(id)) AS token FROM range(0, 1000, 1, 4)").sync(key="token")
    files = (pq.read_table(each)["key"].drop_null() for each in Path(a.lake._context.where, "table_records").glob("*.parquet"))
    keys = [key for each in sorted(each.to_pylist() for each in files) for key in each if key.startswith("/")]
    assert len(keys) == 1000 and keys == sorted(keys)


@pytest.mark.exhaustive
def test_command_synchronizes_and_explains_mistakes(copies, run, tmp_path):
    a, b, _ = copies
    a.lake.close()

    def command(copy, *args, **expected):
        where = "--store", copy.store, "--folder", FOLDER, "--lake", a.lake._context.where
        return run("sync", str(copy.path), *where, *args, **expected)

    command(a, "--key", "id", code=2, stderr="Add --as table")
    command(a, "--as", "table", "--exclude", "v", code=2, stderr="do not apply to a table")
    command(a, "--as", "table", code=2, stderr="Name the key columns with --key")
    command(a, "--as", "table", "--key", "di", code=2, stderr="no key column 'di'")
    command(b, "--as", "table", code=2, stderr="does not exist")
    command(b, "--as", "table", "--direction", "push", code=1, stderr="no rows have arrived")
    a.spark.sql(f"CREATE SCHEMA fleeting LOCATION '{temp_dirs.create_temp_dir()}/fleeting.db'")
    where = "--store", "A", "--folder", FOLDER, "--lake", a.lake._context.where
    run("sync", "fleeting.products", "--as", "table", *where, code=1, stderr="temporary")
    a.spark.sql("DROP SCHEMA fleeting")
    assert json.loads(command(a, "--as", "table", "--key", "ID", "--json"))["pulled"] == 10
    command(a, "--as", "table", "--key", "id", "--key", "v", code=1, stderr="is replicated with the key (id), not (id, v)")
    a.spark.range(1).write.parquet(str(b.path))
    command(b, "--as", "table", "--direction", "both", code=2, stderr="is not a Delta table")
    with pytest.raises(UsageError, match="has no table at B"):
        b.conflicts()
    other = Copy(a.lake, "A", tmp_path / "other").create("SELECT 1 AS id, 2 AS price")
    with pytest.raises(RefusedError, match="it has price, but lacks v"):
        other.sync()
    with pytest.raises(OtherWriterError):
        a.sql("DELETE FROM $t WHERE id = 0")
        a.sync(progress=lambda *_: a.sync())


@pytest.mark.exhaustive
def test_watching_sync_sends_each_change_and_runs_rounds(pair):
    (a, b), passes = pair, []

    def on_pass(counts):
        passes.append(counts[FOLDER]["pulled"])
        if len(passes) == 1:
            a.sql("UPDATE $t SET v = 'new' WHERE id = 1")
        elif passes[-2:] == [1, 0] and len(b.batches()) == 2:
            raise Killed

    with pytest.raises(Killed):
        a.sync(watch=True, on_pass=on_pass)
    assert (sum(passes), b.sync()) == (1, {"pushed": 1, "known": 9})


@pytest.mark.exhaustive
def test_watching_sync_makes_a_requested_reset(pair):
    _, b = pair
    shutil.rmtree(b.path)
    b.create("VALUES (0, 'old') AS rows(id, v)")
    with watching(b.lake, lambda service: Copy(service, "B", b.path).sync(watch=True)) as until:
        until(lambda: problems(b.lake) == {"blocked": 1})
        assert b.sync(reset=True) == {"known": 1, "pushed": 9}
        assert (b.values(), problems(b.lake)) == (OLD, {})
