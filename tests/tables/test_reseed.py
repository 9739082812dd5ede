"""A reseed makes one table the content of its folder. The other sites replace theirs, unless that would discard their changes."""

import json
import shutil

import pytest

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import ROW_BATCH
from pfspark.model.schemas import TABLE_RECORDS
from pfspark.sync.table.change_sets import generations
from tests.support.syncs import Killed, held, problems, watching
from tests.support.table_sync import MAPPING, OLD, Copy, at_write, commits, kill
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss


def generations_of(copy):
    return {(json.loads(each[ROW_BATCH]).get("generation") or {}).get("number") for each in copy.batches()}


@pytest.mark.integration
@at_any_size
def test_reseed_replaces_other_tables_and_holds_unseen_changes(copies, pair, tmp_path):
    """B has sent one change that A has not applied, and has another that it has not sent. C joins after the reseed."""
    a, b, c = copies
    a.sql("ALTER TABLE $t ADD COLUMN price INT", MAPPING, "ALTER TABLE $t RENAME COLUMN v TO w", "DELETE FROM $t WHERE id > 3")
    b.sql("UPDATE $t SET v = 'sent' WHERE id = 1")
    b.send()
    b.sql("UPDATE $t SET v = 'unsent' WHERE id = 2")
    with pytest.raises(RefusedError, match=r"column v was dropped or renamed.*--reseed"):
        a.sync()
    assert a.send(reseed=True) == {"pulled": 4}

    version = b.version
    assert (b.sync(), b.version) == ({"unkept": 2}, version) and "the changes of 2 rows here" in b.notices[0]
    listed, names = held(a.lake, "B")
    assert names == ["id=1", "id=2"] and Syncs(a.lake).approve(listed) == 2
    assert (b.send(), c.sync()) == ({"pushed": 4, "expunged": 6}, {"pushed": 4})
    operations = b.spark.sql(f"DESCRIBE HISTORY {b.name}").where(f"version > {version}").orderBy("version").collect()
    assert [each["operation"] for each in operations] == ["WRITE", "SET TBLPROPERTIES"]  # the second adds A's column mapping
    assert a.rows() == b.rows() == c.rows() == [(key, "old", None) for key in range(4)]
    before = commits(tmp_path)
    assert (b.sync(), commits(tmp_path), generations_of(c), problems(a.lake)) == ({"known": 4}, before, {1}, {})


@pytest.mark.exhaustive
def test_rebuilt_table_with_another_key_keeps_the_layout_of_its_copies(copies):
    """B misses one reseed. C is clustered, and has both column mapping and a change feed."""
    a, b, c = copies
    b.sql("CREATE TABLE $t (id INT COMMENT 'kept', v STRING) USING delta PARTITIONED BY (id) TBLPROPERTIES (owner_team = 'b')")
    c.sql(
        "CREATE TABLE $t (id INT, v STRING) USING delta CLUSTER BY (id) TBLPROPERTIES (delta.enableChangeDataFeed = true)",
        MAPPING,
    )
    a.send(key="id"), b.sync(), c.sync()
    b.sql("UPDATE $t SET v = 'seen' WHERE id = 1")
    b.send(), a.sync(), c.sync()
    for rows, removed in ("(1, 'x', 1.5), (1, 'y', 2.5)", 10), ("(1, 'x', 1.5), (1, 'z', 3.5)", 1):
        shutil.rmtree(a.path)
        a.create(f"VALUES {rows} AS rows(id, code, price)")
        remedy = "To keep this table.*--reseed" if removed == 10 else "To send it"  # B has written only the first table
        with pytest.raises(RefusedError, match=f"dropped and created again.*To discard its rows.*--refill.*{remedy}"):
            a.sync(delete=False)
        assert a.send(key="code", reseed=True) == {"pulled": 2} and c.sync() == {"pushed": 2, "expunged": removed}
    assert b.sync(delete=False) == {"unkept": 1} and "--direction both --delete --lake" in b.notices[0]
    assert b.send() == {"pushed": 2, "expunged": 10} and a.rows() == b.rows() == c.rows()
    assert (b.detail()["partitionColumns"], b.detail()["properties"]) == (["id"], {"owner_team": "b"})
    assert b.spark.table(b.name).schema["id"].metadata == {"comment": "kept"}
    assert c.detail()["clusteringColumns"] == ["id"] and c.detail()["properties"]["delta.enableChangeDataFeed"] == "true"
    c.sql("DELETE FROM $t WHERE code = 'x'")
    assert (c.send(), a.sync()) == ({"deleted": 1, "known": 1}, {"expunged": 1, "known": 1}) and generations_of(a) == {2}


@pytest.mark.exhaustive
def test_of_concurrent_reseeds_one_wins_and_a_rejection_reseeds_in_turn(pair):
    a, b = pair
    a.sql("ALTER TABLE $t ADD COLUMN x INT")
    b.sql("ALTER TABLE $t ADD COLUMN x STRING")
    a.sync(), b.send()
    with pytest.raises(RefusedError, match=r"column x has the types.*--reseed"):
        a.sync()
    a.sync(reseed=True), b.send(reseed=True)
    assert (a.sync(), b.sync()) == ({"unkept": 1}, {"known": 10})  # the rows are equal, so the table is held as a whole
    Syncs(a.lake).reject(held(a.lake)[0])
    assert a.send() == {"pulled": 10} and b.sync() == {"unkept": 1}
    Syncs(a.lake).approve(held(a.lake, "B")[0])
    b.send()
    assert dict(b.spark.table(b.name).dtypes)["x"] == "int" and (problems(a.lake), generations_of(a)) == ({}, {2})


@pytest.mark.integration
def test_commit_during_a_replacement_is_not_overwritten_and_a_killed_one_is_completed(pair, as_shipped):
    a, b = pair
    a.sql("DELETE FROM $t WHERE id > 1")
    with pytest.raises(Killed):
        a.sync(reseed=True, progress=at_write(kill, after=True))
    assert a.send() == {"known": 2}
    assert b.sync(progress=at_write(lambda: b.sql("UPDATE $t SET v = 'raced' WHERE id = 5"))) == {"unkept": 1}
    assert b.values() == OLD | {5: "raced"}
    b.sql("UPDATE $t SET v = 'old' WHERE id = 5")
    with pytest.raises(Killed):
        b.sync(progress=at_write(kill, after=True))
    assert (b.sync(), b.values(), problems(a.lake)) == ({"known": 2}, {0: "old", 1: "old"}, {})


@pytest.mark.exhaustive
def test_table_of_an_earlier_generation_sends_nothing_after_its_records_are_lost(pair):
    a, b = pair
    a.sql("DELETE FROM $t WHERE id > 1")
    a.send(reseed=True)
    a.lake._context.tables.writer.delete(TABLE_RECORDS, "true")
    assert (b.send(), a.sync(), a.values()) == ({"unkept": 8}, {"known": 2}, {0: "old", 1: "old"})


@pytest.mark.exhaustive
def test_watching_sync_makes_a_requested_reseed(pair):
    a, b = pair
    for options in {"reset": True}, {"direction": "push"}, {"watch": True}:
        with pytest.raises(UsageError, match="reseed"):
            a.sync(reseed=True, **options)
    a.sql(MAPPING, "ALTER TABLE $t RENAME COLUMN v TO w")
    with watching(a.lake, lambda service: Copy(service, "A", a.path).sync(watch=True, delete=False)) as until:
        until(lambda: problems(a.lake) == {"blocked": 1})
        assert a.sync(reseed=True, delete=False) == {"pulled": 10}
        until(lambda: generations_of(b) == {1})
    assert (b.sync(), b.values("w")) == ({"pushed": 10}, OLD)


def test_generation_keeps_one_set_of_writers_for_each_store():
    first = generations.next_generation("A", None, None, {"A~1": 5, "B~1": 7})
    second = generations.next_generation("A", first, first, {first.founder: 9})
    assert (second.number, second.seen) == (2, {"B~1": 7, first.founder: 9})
    assert generations.latest([None, second, first]) == second
