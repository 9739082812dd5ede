"""A table without a key is a multiset: each inserted row arrives once, and a deletion removes as many equal rows."""

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from pfspark.errors import RefusedError
from pfspark.lake.syncs import Syncs
from pfspark.model.schemas import TABLE_RECORDS
from pfspark.sync.table.delta import constraints
from tests.support.syncs import Killed, held
from tests.support.table_sync import MAPPING, at_write, commits, kill
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss


def values(*copies):
    """Return the sorted values of the column `v`, which must be the same in all tables."""
    [found] = {"".join(v for (v,) in each.rows("v")) for each in copies}
    return found


def rows(text):
    return f"SELECT v FROM VALUES {', '.join(f'({each!r})' for each in text)} AS rows(v)"


def operations(copy, count):
    return [row["operation"] for row in copy.spark.sql(f"DESCRIBE HISTORY {copy.name} LIMIT {count}").collect()]


@pytest.fixture
def logs(copies):
    """Three tables without a change feed, of which only A's exists."""
    a, b, c = copies[0].in_new_folder("log", "ABC")
    return a.create(rows("aaabc"), {}), b, c


@pytest.mark.integration
@at_any_size
def test_equal_rows_stay_distinct_and_appends_read_only_their_files(logs, tmp_path, caplog, as_shipped):
    a, b, _ = logs
    assert (a.send(key=False), b.sync()) == ({"pulled": 5}, {"pushed": 5})

    hidden = {file: file.with_suffix(".hidden") for each in (a, b) for file in each.path.glob("*.parquet")}
    a.sql(f"INSERT INTO $t {rows('ad')}"), b.sql(f"INSERT INTO $t {rows('d')}")
    for file, other in hidden.items():
        file.rename(other)
    with pytest.raises(Killed):  # its rows are sent, but not recorded
        a.sync(progress=at_write(kill, after=True))
    a.lake.run(flush=True)
    assert b.send() == {"pulled": 1, "pushed": 2, "known": 5} and operations(b, 1) == ["WRITE"]
    for file, other in hidden.items():
        other.rename(file)
    a.sql(f"INSERT INTO $t {rows('e')}")
    assert a.send() == {"pulled": 1, "pushed": 1, "known": 7}

    a.sql(f"INSERT OVERWRITE $t {rows('aabddex')}")
    b.sql("DELETE FROM $t WHERE v IN ('a', 'c')", f"INSERT INTO $t {rows('aaay')}")  # a second overwrite would be a rival
    assert a.send() == {"pulled": 1, "deleted": 3, "known": 6}
    assert b.send() == {"pulled": 1, "deleted": 2, "pushed": 2, "expunged": 1, "known": 5}
    assert a.sync() == {"pushed": 1, "known": 7} and values(a, b) == "aabddexy"
    before = commits(tmp_path)
    assert (b.sync(), commits(tmp_path), b.conflicts("v")) == ({"known": 8}, before, [])
    assert "has no change feed" not in caplog.text


@pytest.mark.exhaustive
def test_first_pass_pairs_equal_rows_also_in_a_large_table(low_thresholds, logs):
    """B has two of the three equal rows, a row that A has deleted, and rows of its own."""
    a, b, c = logs
    assert (a.send(key=False), c.sync()) == ({"pulled": 5}, {"pushed": 5})
    a.sql("DELETE FROM $t WHERE v = 'c'")
    a.send()
    b.create(rows("aabbcxx"))
    assert b.merge() == {"pulled": 4, "pushed": 1, "expunged": 1, "known": 3, "conflicts": 1}
    a.sync(), c.sync()
    assert (values(a, b, c), b.conflicts("v")) == ("aaabbxx", [("c", "B", False)])
    with pytest.raises(RefusedError, match=r"is replicated with no key, not \(v\)"):
        a.sync(key="v")
    a.sql(f"INSERT INTO $t {rows('az')}")
    assert (a.send(), b.sync()) == ({"pulled": 2, "known": 7}, {"pushed": 2, "known": 7})


@pytest.mark.exhaustive
def test_removal_keeps_a_row_that_a_user_inserts_meanwhile(logs):
    a, b, _ = logs
    a.send(key=False), b.sync()
    a.sql(f"INSERT OVERWRITE $t {rows('aab')}")
    a.send()
    b.sync(progress=at_write(lambda: b.sql(f"INSERT INTO $t {rows('ac')}")))
    assert (values(b), b.notices) == ("aaabc", [])
    b.send(), a.sync()
    a.sql("DELETE FROM $t WHERE v = 'b'")
    a.send()
    assert b.send(progress=at_write(lambda: b.sql("DELETE FROM $t WHERE v = 'b'"))) == {"deleted": 1, "known": 4}
    assert a.sync() == {"known": 4} and values(a, b) == "aaac"


@pytest.mark.exhaustive
def test_limit_counts_by_how_much_the_table_shrinks(logs):
    a, b, _ = logs
    a.send(key=False), b.sync()
    a.sql("UPDATE $t SET v = upper(v)")
    assert (a.send(max_delete=1), b.sync(max_delete=1)) == ({"pulled": 5, "deleted": 5}, {"pushed": 5, "expunged": 5})
    a.sql(f"INSERT OVERWRITE $t {rows('A')}")
    assert a.send(max_delete=1) == {"known": 1, "unkept": 4}
    a.sql(f"INSERT INTO $t {rows('z')}")
    assert a.send(max_delete=1) == {"known": 1, "unkept": 4} and "with the other changes of the overwrite" in a.notices[0]
    listed, names = held(a.lake, "A")
    assert len(names) == 4 and Syncs(a.lake).reject(listed) == 4
    assert a.send(max_delete=1)["pushed"] == 4 and b.sync() == {"pushed": 1, "known": 5} and values(a, b) == "AAABCz"


@pytest.mark.exhaustive
def test_edits_that_wait_for_their_direction_are_sent_once(logs):
    a, b, _ = logs
    a.send(key=False), b.sync()
    b.sql(f"INSERT INTO $t {rows('xx')}")
    assert b.sync(direction="push") == {"known": 5}
    b.sql("DELETE FROM $t WHERE v = 'c'", f"INSERT INTO $t {rows('x')}")
    assert b.send(delete=False) == {"pulled": 3, "known": 4}
    a.sql("DELETE FROM $t WHERE v = 'c'")
    assert a.send() == {"deleted": 1, "pushed": 3, "known": 4}
    assert b.send(delete=False) == {"known": 7} and b.send() == {"known": 7} and values(a, b) == "aaabxxx"


@pytest.mark.integration
@at_any_size
def test_lost_records_lose_double_and_resurrect_no_row(logs):
    """Both stores lose them. One of the rows that A inserts equals those that B has sent meanwhile."""
    a, b, _ = logs
    a.send(key=False), b.sync()
    b.sql(f"INSERT INTO $t {rows('aa')}", "DELETE FROM $t WHERE v = 'b'")
    b.send()
    a.sql(f"INSERT INTO $t {rows('ac')}")
    a.lake._context.tables.writer.delete(TABLE_RECORDS, "true")
    assert a.send() == {"pulled": 2, "pushed": 2, "expunged": 1, "known": 4}
    assert b.sync() == {"pushed": 2, "known": 6} and values(a, b) == "aaaaaacc"

    b.sql(f"INSERT INTO $t {rows('z')}"), a.sql(f"INSERT INTO $t {rows('z')}")
    b.send()
    a.lake._context.tables.writer.delete(TABLE_RECORDS, "true")  # this time, the table's history has a write of the sync
    assert a.sync() == {"pulled": 1, "pushed": 1, "known": 8} and values(a) == "aaaaaacczz"
    a.sync(reset=True)  # that gives up the records too
    assert values(a) == "aaaaaacczz"


@pytest.mark.exhaustive
def test_reseed_holds_the_rows_that_it_has_not_seen_and_can_add_a_key(logs):
    a, b, _ = logs
    a.send(key=False), b.sync()
    b.sql(f"INSERT INTO $t {rows('x')}")
    a.sql(f"INSERT OVERWRITE $t {rows('abz')}")
    assert (a.send(key="v", reseed=True), b.sync(), b.sync()) == ({"pulled": 3}, {"unkept": 1}, {"unkept": 1})
    Syncs(a.lake).approve(held(a.lake, "B")[0])
    assert b.sync() == {"pushed": 3, "expunged": 4}
    a.sql(f"INSERT INTO $t {rows('z')}")
    assert (a.send(key=False, reseed=True), b.sync(), values(a, b)) == ({"pulled": 4}, {"pushed": 4}, "abzz")


@pytest.mark.exhaustive
def test_append_to_a_table_with_column_mapping_reads_only_its_files(copies):
    a, b = copies[0].in_new_folder("mapped", "AB")
    a.sql("CREATE TABLE $t (v STRING, s STRUCT<x: INT>, day INT) USING delta PARTITIONED BY (day)", MAPPING)
    a.sql("ALTER TABLE $t RENAME COLUMN s.x TO `x y`", "ALTER TABLE $t RENAME COLUMN day TO `the day`")
    a.sql("INSERT INTO $t VALUES ('old', struct(1), 1)")
    a.send(key=False), b.sync()
    hidden = {file: file.with_suffix(".hidden") for file in a.path.glob("*/*.parquet") if "_delta_log" not in file.parts}
    for file, other in hidden.items():
        file.rename(other)
    a.sql("INSERT INTO $t VALUES ('new', struct(2), 2)")
    assert hidden and (a.send(), b.sync()) == ({"pulled": 1, "known": 1}, {"pushed": 1, "known": 1})
    assert b.rows() == [("new", (2,), 2), ("old", (1,), 1)]


@pytest.mark.exhaustive
def test_what_the_own_write_has_altered_is_never_sent(copies, monkeypatch):
    a, b = copies[0].in_new_folder("regions", "AB")
    write_deltalake(a.path, pa.table({"region": ["", "EU"], "v": ["a", "b"]}))
    b.sql("CREATE TABLE $t (region STRING, v STRING) USING delta PARTITIONED BY (region)")
    a.send(key=False)
    assert b.sync() == {"pushed": 1, "unkept": 1} and "cannot store a partition value" in b.notices[0]
    monkeypatch.setattr(constraints, "unfit_partition", lambda *_: None)
    assert "pulled" not in b.send(full=True) and "stored with other values" in b.notices[-2]
    assert "it differs from the table of site A" in b.notices[-1]
    assert a.sync() == {"known": 2, "unkept": 1} and "it differs from the table of site B" in a.notices[0]
    assert (a.rows(), b.rows()) == ([("", "a"), ("EU", "b")], [("EU", "b"), (None, "a")])
