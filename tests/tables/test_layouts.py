"""Ordinary tables that Delta restricts: those with a stream, identity columns, table features or unusual names."""

import re

import pytest
from pyspark.sql.types import GeometryType, StructField, StructType

from pfspark.errors import RefusedError, UsageError
from pfspark.sync.table.delta import policies
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.rows import columns
from tests.support.table_sync import OLD, Copy, appending_during_each_merge
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss


def run_printed(copy):
    copy.sql(*copy.notices[0].partition("run `")[2].removesuffix("`").split("; "))


@pytest.mark.integration
@at_any_size
def test_insertions_arrive_while_a_stream_aborts_every_merge(pair, monkeypatch):
    a, b = pair
    a.sql("INSERT INTO $t VALUES (10, 'a')", "UPDATE $t SET v = 'a' WHERE id = 1")
    a.send()
    with appending_during_each_merge(b, "({key}, 'stream')") as appended:
        assert b.send() == {"pushed": 1, "pulled": len(appended), "known": 9, "unkept": 1}
    assert "Delta then aborts every MERGE: id '1'. Pause them" in b.notices[0] and b.values()[10] == "a"
    assert b.sync()["pushed"] == 1 and a.sync()["pushed"] == len(appended) and a.values() == b.values()


@pytest.mark.exhaustive
def test_merge_is_narrowed_to_partitions_that_a_stream_does_not_write(copies):
    a, b, _ = copies
    b.sql("CREATE TABLE $t (id INT, v STRING) USING delta PARTITIONED BY (v)")
    a.send(key="id"), b.sync()
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1", "DELETE FROM $t WHERE id = 2")
    a.send()
    with appending_during_each_merge(b, "({key}, 'stream')") as appended:
        assert b.sync() == {"pushed": 1, "expunged": 1, "known": 8}
    assert b.values() == a.values() | dict.fromkeys(appended, "stream") and len(appended) == 2
    assert b.sync() == {"pulled": 2, "known": 9}


@pytest.mark.exhaustive
def test_conflict_in_an_append_only_table_blocks_no_other_row(pair):
    a, b = pair
    for each in b, a:
        each.sql("ALTER TABLE $t SET TBLPROPERTIES (delta.appendOnly = true)", f"INSERT INTO $t VALUES (10, '{each.store}')")
    a.sql("INSERT INTO $t VALUES (11, 'A')")
    a.send()
    assert (
        b.sync() == {"pulled": 1, "pushed": 1, "known": 10, "unkept": 1, "conflicts": 1}
        and "append-only: id '10'" in b.notices[0]
    )
    b.sql("ALTER TABLE $t SET TBLPROPERTIES (delta.appendOnly = false)")
    assert b.sync() == {"pushed": 1, "known": 11} and b.values() == a.values()


@pytest.mark.exhaustive
def test_identity_and_generated_columns(copies, caplog):
    """The identity column is first beside the key, and then the key."""
    a, b, c = copies[0].in_new_folder("identity", "ABC")
    for each, kind in (a, "BY DEFAULT"), (b, "BY DEFAULT"), (c, "ALWAYS"):
        each.sql(f"CREATE TABLE $t (id BIGINT GENERATED {kind} AS IDENTITY, code STRING, v INT) USING delta")
    a.sql("INSERT INTO $t (code, v) VALUES ('x', 1), ('y', 2), ('z', 3)")
    assert (a.send(key="code"), b.sync()) == ({"pulled": 3}, {"pushed": 3})
    a.sql("UPDATE $t SET v = 5 WHERE code = 'x'", "DELETE FROM $t WHERE code != 'x'", "INSERT INTO $t (code, v) VALUES ('y', 7)")
    assert (a.send(), b.sync()) == ({"pulled": 2, "deleted": 1}, {"pushed": 2, "expunged": 1}) and a.rows() == b.rows()
    with pytest.raises(RefusedError, match=r"GENERATED ALWAYS AS IDENTITY.*To only send its changes.*`pfspark sync ") as refusal:
        c.sync()
    assert "--direction" not in str(refusal.value)  # `pfspark sync` only sends by default
    assert "identity column with" not in caplog.text
    a.send(key="id", reseed=True)
    assert "START WITH 11 INCREMENT BY 10 at A, START WITH 12 INCREMENT BY 10 at B" in caplog.text

    a, b = a.in_new_folder("generated", "AB")
    b.sql("CREATE TABLE $t (id INT, twice INT GENERATED ALWAYS AS (id * 2)) USING delta")
    a.create("VALUES (1, 2), (2, 5) AS rows(id, twice)").send(key="id")
    with pytest.raises(RefusedError, match=re.escape('the key {"id":2} violates the expression id * 2 of the generated column')):
        b.sync()


@pytest.mark.exhaustive
def test_columns_that_need_table_features_arrive(copies, pair):
    """The sync has created B's table, and a user C's. The last column's name would be replaced in SQL text."""
    a, b, c = copies
    c.create("SELECT * FROM VALUES (0, 'old') AS rows(id, v)").sync()
    c.sql("UPDATE $t SET v = 'c' WHERE id = 0"), c.send(), a.sync(), b.sync()  # with a second writer, a rebuild is sent as edits
    row = "SELECT 1, 'new', TIMESTAMP_NTZ'2026-01-05', parse_json('1'), 1, 2, 3, named_struct('$\\{env:HOME}', 4)"
    names = "id", "v", "local", "details", "a b", "a`b", "_change_type", "${env:HOME}"
    rows = a.spark.sql(row).toDF(*names).writeTo(a.name).using("delta")
    rows.tableProperty("delta.columnMapping.mode", "name").tableProperty("delta.feature.timestampNtz", "supported").replace()
    assert (a.send(), b.sync()) == ({"pulled": 1, "deleted": 9}, {"pushed": 1, "expunged": 9})
    assert c.sync()["unkept"] == 10 and "TIMESTAMP_NTZ and a column's name needs column mapping and" in c.notices[0]
    run_printed(c)
    assert c.sync() == {"pushed": 1, "expunged": 9}
    c.sql("UPDATE $t SET v = 'c'")
    c.send(), a.sync(), b.sync()
    for each in a, b, c:
        found = each.spark.table(each.name)
        assert found.columns == [*names] and found.first()[-1].asDict() == {"${env:HOME}": 4} and each.values() == {1: "c"}


@pytest.mark.exhaustive
def test_new_copy_has_no_feed_if_that_would_fail_updates_and_conflicts_have_unique_columns(copies):
    a, b = copies[0].in_new_folder("names", "AB")
    a.create("SELECT 1 AS id, 'old' AS `v``v`, true AS _deleted", {}).send(key="id"), b.sync()
    for each in b, a:
        each.sql(f"UPDATE $t SET `v``v` = '{each.store}'")
    a.send(), b.sync()
    assert a.rows() == b.rows() == [(1, "A", True)]
    assert b.conflicts("id", "_deleted_") == [(1, True, "B", False)]


@pytest.mark.exhaustive
def test_restore_to_before_a_column_arrived_is_an_edit(pair):
    a, b = pair
    a.sql("ALTER TABLE $t ADD COLUMN price INT", "UPDATE $t SET price = 5 WHERE id = 1")
    a.send(), b.sync()
    b.sql("RESTORE TABLE $t TO VERSION AS OF 0")
    assert (b.send(), a.sync()) == ({"pulled": 1, "known": 9}, {"pushed": 1, "known": 9})
    assert a.rows() == b.rows() == [(key, value, None) for key, value in OLD.items()]


@pytest.mark.exhaustive
def test_views_and_variables_in_names_are_refused(copies, tmp_path):
    a, _, _ = copies
    a.spark.sql("CREATE OR REPLACE VIEW default.products_view AS SELECT 1 AS id")
    try:
        with pytest.raises(UsageError, match=r"is a view.*create the view at each site"):
            a.lake.sync_table("default.products_view", "A", a.folder, key="id")
    finally:
        a.spark.sql("DROP VIEW default.products_view")
    with pytest.raises(UsageError, match=re.escape("Spark would replace ${env:HOME}")):
        Copy(a.lake, "A", tmp_path / "${env:HOME}").sync()


def test_geospatial_types_are_refused_by_name():
    with pytest.raises(RefusedError, match=r"Column place has the type GEOMETRY\(4326\).*BINARY"):
        columns.portable(StructType([StructField("place", GeometryType(4326))]))


def test_policies_have_their_own_refusals():
    for condition in "COLUMN_MASKS_FEATURE_NOT_SUPPORTED.TIME_TRAVEL", "ROW_LEVEL_SECURITY_FEATURE_NOT_SUPPORTED.TIME_TRAVEL":
        assert "a view that filters or masks it" in str(policies.policy_refusal("Table t", f"[{condition}] Not supported"))
    assert policies.policy_refusal("Table t", "[UNRESOLVED_COLUMN] column_mask") is None
    with pytest.raises(RefusedError, match=r"has the policies hide_email.*--policy-exempt"):
        policies.refuse_policies(TableName("t", "`t`", None), ["hide_email"])
