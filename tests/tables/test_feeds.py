"""A change feed only says where to look, and the name of an operation is believed only if it is known."""

from contextlib import ExitStack

import pytest
from deltalake import DeltaTable

from pfspark.spark.runtime.tuning import BULK_ROWS
from pfspark.sync.table.comparing import inputs
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.view import TableView
from tests.support.managed_tables import hiding_files
from tests.support.table_sync import FEED, forget_logs, session_setting

pytestmark = pytest.mark.data_loss

LOG = f"SELECT int(id), int(IF(id < 5, array(1, 1, 2, 3, 3)[id], 0)) AS n, 'old' AS v FROM range(0, {BULK_ROWS}, 1, 2)"
RANDOM = "base64(aes_encrypt(v, '0123456789abcdef'))"
"""Spark takes this for deterministic, so Delta evaluates it once for the table and once for the feed."""
PARTITIONED = """CREATE TABLE $t USING delta PARTITIONED BY (id) TBLPROPERTIES (delta.enableChangeDataFeed = true)
    AS SELECT 'old' AS v, int(id) FROM range(2)"""
OVERWRITE_MODE = "spark.sql.sources.partitionOverwriteMode"


def assert_equal(a, b):
    first, second = (each.spark.table(each.name) for each in (a, b))
    assert first.exceptAll(second).union(second.exceptAll(first)).collect() == []


def rewrite_commit(copy, old, new):
    """Change the text of the table's last commit, as another platform would have logged it."""
    log = copy.path / "_delta_log"
    commit = log / f"{copy.version:020}.json"
    text = commit.read_text()
    assert old in text
    commit.write_text(text.replace(old, new))
    for name in f".{commit.name}.crc", f"{commit.stem}.crc", f".{commit.stem}.crc.crc":
        (log / name).unlink(missing_ok=True)
    forget_logs(copy.spark)


def forbid_full_comparison(patch):
    patch.setattr(inputs, "read_multiset", lambda *_: pytest.fail("The pass has compared all rows."))


@pytest.mark.parametrize(
    "files", [pytest.param("readable", marks=pytest.mark.integration), pytest.param("hidden", marks=pytest.mark.exhaustive)]
)
def test_table_without_a_key_sends_its_own_values_whatever_its_feed_lists(copies, spark, files, monkeypatch):
    a, b = copies[0].in_new_folder("feeds", "AB")
    with ExitStack() as stack:
        if files == "hidden":
            stack.enter_context(hiding_files(spark, lambda path: "/feeds_" in path))
        a.create(LOG).send(key=False), b.sync()

        a.sql(f"UPDATE $t SET v = {RANDOM} WHERE id = 7")
        assert a.send() == {"pulled": 1, "deleted": 1, "known": BULK_ROWS - 1}

        a.sql("INSERT INTO $t VALUES (-1, 0, string(x'4dfc'))")
        assert a.send() == {"pulled": 1, "known": BULK_ROWS}

        # delta-rs leaves out the old and the new rows that cancel each other.
        with monkeypatch.context() as patch:
            forbid_full_comparison(patch)
            a.sql("UPDATE $t SET id = 0 WHERE id BETWEEN 0 AND 4"), a.send()
        DeltaTable(a.path).update({"n": "n + 1"}, predicate="id = 0")
        assert a.send() == {"pulled": 3, "deleted": 3, "known": BULK_ROWS - 2}
        b.sync()
    assert_equal(a, b)


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", [False, "id"])
def test_row_that_another_engine_has_set_to_a_random_value_is_not_doubled(copies, key):
    a, b = copies[0].in_new_folder("feeds", "AB")
    a.create(LOG).send(key=key), b.sync()
    DeltaTable(a.path).update({"v": "uuid()"}, predicate="id = 7")
    a.send(), b.sync(), assert_equal(a, b)
    b.sql("UPDATE $t SET n = 9 WHERE id = 7")
    b.send(), a.sync(), assert_equal(a, b)
    assert a.spark.table(a.name).count() == BULK_ROWS


@pytest.mark.exhaustive
@pytest.mark.parametrize("files", ["readable", "hidden"])
def test_update_that_the_feed_of_a_table_with_a_key_lacks_is_sent(copies, spark, files, caplog):
    a, b = copies[0].in_new_folder("feeds", "AB")
    a.sql(PARTITIONED), a.send(key="id"), b.sync()
    a.sql("UPDATE $t SET v = 'new' WHERE id < 2")
    [first, _] = (line for line in (a.path / "_delta_log" / f"{1:020}.json").read_text().splitlines() if '"cdc"' in line)
    rewrite_commit(a, f"{first}\n", "")
    with hiding_files(spark, lambda path: files == "hidden" and "/feeds_" in path):
        assert (a.send(), b.sync()) == ({"pulled": 2}, {"pushed": 2})
    assert "its change feed does not list all that its commits have changed" in caplog.text


@pytest.mark.exhaustive
def test_row_that_equals_one_whose_deletion_is_not_sent_arrives(copies):
    a, b = copies[0].in_new_folder("feeds", "AB")
    a.create("SELECT v FROM VALUES ('a'), ('b'), ('c') AS rows(v)").send(key=False, delete=False), b.sync()
    a.sql("DELETE FROM $t WHERE v = 'a'"), a.send(delete=False)
    a.sql("INSERT INTO $t VALUES ('a')", "DELETE FROM $t WHERE v = 'b'")
    assert a.send(delete=False)["pulled"] == 1 and "pulled" not in a.send(delete=False, full=True)
    a.sql("RESTORE $t VERSION AS OF 2")  # this undoes a deletion, and inserts nothing
    assert "pulled" not in a.send(delete=False)
    b.sync()
    assert b.rows() == [("a",), ("a",), ("b",), ("c",)]
    assert (a.send(), b.sync(), b.rows()) == ({"deleted": 1, "known": 3}, {"expunged": 1, "known": 3}, a.rows())


@pytest.mark.exhaustive
@pytest.mark.parametrize("operation", ["COPY INTO", "LOAD FILES"])
def test_append_under_another_name_reads_only_its_files(copies, operation, monkeypatch):
    a, b = copies[0].in_new_folder("feeds", "AB")
    a.create("SELECT 'a' AS v", {}).send(key=False), b.sync()
    a.sql("INSERT INTO $t VALUES ('a')")
    rewrite_commit(
        a, '"operation":"WRITE","operationParameters":{"mode":"Append",', f'"operation":"{operation}","operationParameters":{{'
    )
    forbid_full_comparison(monkeypatch)
    assert (a.send(), b.sync()) == ({"pulled": 1, "known": 1}, {"pushed": 1, "known": 1})


@pytest.mark.exhaustive
def test_overwrite_is_recognized_by_the_rows_that_remain(copies, spark):
    """Older releases of Delta do not log that an overwrite is dynamic, and Databricks has operations of its own."""
    [a] = copies[0].in_new_folder("feeds", "A")
    a.sql("CREATE TABLE $t USING delta PARTITIONED BY (day) AS SELECT 1 AS v, int(id) AS day FROM range(3)")

    def last_commit():
        table = TableView.read(spark, TableName("t", a.name, str(a.path)))
        return table.is_overwritten_by(table.history.commits[0]), table.history.commits[0].bypasses_feed

    with session_setting(spark, OVERWRITE_MODE, "dynamic"):
        a.sql("INSERT OVERWRITE $t VALUES (2, 0)")
    rewrite_commit(a, "isDynamicPartitionOverwrite", "unknown")
    assert last_commit() == (False, False)
    a.sql("INSERT OVERWRITE $t VALUES (3, 0), (3, 1)")
    assert last_commit() == (True, False)
    a.sql("DELETE FROM $t WHERE day = 0"), rewrite_commit(a, '"operation":"DELETE"', '"operation":"PURGE"')
    assert last_commit() == (False, True)
    a.sql("DELETE FROM $t"), rewrite_commit(a, '"operation":"DELETE"', '"operation":"DLT REFRESH"')
    assert last_commit() == (True, True)


@pytest.mark.exhaustive
def test_sites_that_each_overwrite_their_own_partition_keep_both_loads(hosts, spark):
    eu, us = hosts
    eu["loads"].sql(PARTITIONED)
    eu.replicate(), us.replicate()
    for part, site in enumerate(hosts):
        with session_setting(spark, OVERWRITE_MODE, "dynamic"):
            site["loads"].sql(f"INSERT OVERWRITE $t VALUES ('{site.host}', {part})")
        rewrite_commit(site["loads"], "isDynamicPartitionOverwrite", "unknown")
    eu.replicate(), us.replicate(), eu.replicate()
    assert eu["loads"].rows() == us["loads"].rows() == [("eu", 0), ("us", 1)] and not (eu.problems or us.problems)


@pytest.mark.exhaustive
def test_update_is_sent_although_the_feed_alters_both_of_its_rows(copies):
    """No file shows which row a deletion vector has removed."""
    a, b = copies[0].in_new_folder("feeds", "AB")
    rows = LOG.replace("'old'", "IF(id = 7, string(x'4dfc'), 'old')")
    a.create(rows, FEED | {"delta.enableDeletionVectors": "true"}).send(key=False), b.sync()
    for assignment in "n = 9", "v = string(x'4dfd')":
        a.sql(f"UPDATE $t SET {assignment} WHERE id = 7")
        assert a.send() == {"pulled": 1, "deleted": 1, "known": BULK_ROWS - 1}
    b.sync(), assert_equal(a, b)


@pytest.mark.exhaustive
def test_append_to_a_table_with_a_column_named_metadata_reads_only_its_files(copies, monkeypatch):
    a, b = copies[0].in_new_folder("feeds", "AB")
    a.sql(PARTITIONED.replace("AS v", "AS _metadata")), a.send(key=False), b.sync()
    a.sql("INSERT INTO $t VALUES ('new', 1)"), forbid_full_comparison(monkeypatch)
    assert (a.send(), b.sync()) == ({"pulled": 1, "known": 2}, {"pushed": 1, "known": 2})


@pytest.mark.exhaustive
def test_calls_without_deletions_neither_double_a_reload_nor_lose_an_equal_row(hosts):
    eu, us = hosts
    rows = "SELECT v FROM VALUES ('a'), ('b') AS rows(v)"
    eu["reloaded"].create(rows), eu["split"].create(rows), eu.replicate(delete=False), us.replicate()
    eu["reloaded"].sql("DELETE FROM $t"), eu["split"].sql("DELETE FROM $t WHERE v = 'a'")
    eu.replicate(delete=False, direction="send")
    eu["reloaded"].sql(f"INSERT INTO $t {rows}"), eu["split"].sql("INSERT INTO $t VALUES ('a')")
    eu.replicate(tables="split", delete=False, direction="receive"), eu.replicate(delete=False, direction="send"), us.replicate()
    assert us.contents() == {"reloaded": [("a",), ("b",)], "split": [("a",), ("a",), ("b",)]}


@pytest.mark.exhaustive
def test_deletion_of_whole_files_needs_no_feed(copies, monkeypatch):
    """An appended file is deleted again, and one of the deleted rows is inserted again."""
    a, b = copies[0].in_new_folder("feeds", "AB")
    rows = f"SELECT int(id), int(id < 10) AS is_old FROM range(0, {BULK_ROWS}, 1, 1)"
    a.sql(f"CREATE TABLE $t USING delta PARTITIONED BY (is_old) AS {rows}"), a.send(key=False), b.sync()
    a.sql("INSERT INTO $t VALUES (20, 1)", "DELETE FROM $t WHERE is_old = 1", "INSERT INTO $t VALUES (3, 1), (20, 0)")
    forbid_full_comparison(monkeypatch)
    assert a.send() == {"pulled": 1, "deleted": 9, "known": BULK_ROWS - 9}
    b.sync(), assert_equal(a, b)
