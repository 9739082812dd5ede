"""Rows arrive in tables whose definition Delta would not let take them as they are, or a message says what to do."""

import shutil
from decimal import Decimal
from uuid import uuid4

import pyarrow as pa
import pytest
from deltalake import write_deltalake
from pyspark.errors import AnalysisException

from pfspark.sync.table.delta import table_writes
from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import session_setting
from tests.tables.test_rebuilds import KEYED, copy_all, numbered, warnings

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

PROPERTIES = "TBLPROPERTIES (delta.enableChangeDataFeed = true, pfspark.key = 'id')"
NOON, NIGHT = "TIMESTAMP '2026-01-05 12:00:00'", "TIMESTAMP '2026-01-05 01:00:00'"
"""In Tokyo, only the first has the same date as in UTC."""


def in_tokyo(spark):
    return session_setting(spark, "spark.sql.session.timeZone", "Asia/Tokyo")


def without_ansi(spark):
    return session_setting(spark, "spark.sql.ansi.enabled", "false")


def define(table, columns, clauses=""):
    table.sql(f"CREATE TABLE $t (id INT, {columns}) USING delta {clauses} {PROPERTIES}")


def has_part(table, text):
    """Return whether the table's latest definition in its log has some text."""
    files = sorted((table.path / "_delta_log").glob("*.json"))
    return text in [line for each in files for line in each.read_text().splitlines() if line.startswith('{"metaData"')][-1]


def test_columns_that_forbid_nested_nulls_take_the_rows_of_other_sites(hosts, mend):
    """Only another engine can require the parts of arrays and maps. The copies allow nulls there."""
    eu, us = hosts
    values = {
        "text": "a", "bytes": b"a", "flag": True, "ratio": -0.0, "whole": Decimal("1"), "part": Decimal("0.5"), "list": [1],
    }  # fmt: skip
    kinds = {"whole": pa.decimal128(3), "part": pa.decimal128(1, 1), "list": pa.list_(pa.field("element", pa.int8(), False))}
    fields = [pa.field(name, kinds.get(name) or pa.scalar(each).type, False) for name, each in values.items()]
    times = {"day": pa.date32(), "at": pa.timestamp("us", "UTC")}
    entry = pa.struct([*fields, *(pa.field(name, kind, False) for name, kind in times.items()), ("note", pa.string())])
    values |= dict.fromkeys(times, 1)
    schema = pa.schema(
        {
            "entries": pa.list_(entry),
            "by_name": pa.map_(pa.string(), pa.field("value", entry, False)),
            "id": pa.int32(),
            "numbers": kinds["list"],
        }
    )
    rows = [{"entries": [values, None], "by_name": [("a", values)], "id": key, "numbers": [key]} for key in range(3)]
    for name in "keyed", "keyless":
        write_deltalake(eu[name].path, pa.Table.from_pylist(rows, schema))
    define(eu["address"], "place STRUCT<city: STRING NOT NULL, details: STRUCT<extra: VARIANT NOT NULL>>")
    eu["address"].sql("INSERT INTO $t SELECT id, named_struct('city', 'a', 'details', struct(1::VARIANT AS extra)) FROM range(3)")
    eu.replicate(keys={"keyed": "id"}), us.replicate()

    us["address"].sql("UPDATE $t SET place.city = 'b' WHERE id = 0", "UPDATE $t SET id = 7 WHERE id = 1")
    for name in "keyed", "keyless":
        us[name].sql("UPDATE $t SET numbers = array(9), by_name = NULL WHERE id = 0", "UPDATE $t SET id = 7 WHERE id = 1")
    us.replicate()
    assert {name: each["rows_written"] for name, each in eu.replicate().items()} == {"address": 2, "keyed": 2, "keyless": 2}
    us["keyless"].sql("INSERT INTO $t SELECT * FROM $t WHERE id = 2"), us.replicate()
    eu.replicate(tables=["address", "keyed"], refill=True), eu.replicate()
    assert not eu.problems and str(sorted(eu.contents().items())) == str(sorted(us.contents().items()))

    with pytest.raises(Exception, match="pfspark_required_"):
        us["address"].sql("UPDATE $t SET place.city = NULL WHERE id = 0")
    us["address"].sql("UPDATE $t SET place = NULL WHERE id = 0")
    us["keyed"].sql("UPDATE $t SET numbers = array(NULL) WHERE id = 0")
    us["keyless"].sql("INSERT INTO $t SELECT entries, map('a', NULL), 8, numbers FROM $t WHERE id = 0")
    us.replicate(), eu.replicate()
    assert '{"id":0} violates the constraint numbers.element NOT NULL' in eu.problems["keyed"]
    assert "violates the constraint by_name.value NOT NULL" in eu.problems["keyless"]
    mend(eu, "address", "violates the constraint place.city NOT NULL")
    eu.replicate(tables="keyed", refill=True)
    assert "numbers.element NOT NULL" in eu.problems["keyed"] and eu["keyed"].values("numbers")[0] == [9]


def test_failed_statement_is_no_race(pair, monkeypatch):
    """The text of an analysis error has the whole statement, which raises an error after a race."""
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send()
    statement = table_writes._merge_statement
    monkeypatch.setattr(table_writes, "_merge_statement", lambda *given: statement(*given).replace("source.c1", "array(1)[true]"))
    with pytest.raises(Exception, match="DATATYPE_MISMATCH"):
        b.sync()
    monkeypatch.undo()
    b.sql("ALTER TABLE $t ADD CONSTRAINT long CHECK (assert_true(length(v) > 1, 'ALREADY_EXISTS') IS NULL)")
    with pytest.raises(Exception, match=r"the constraint long .* cannot be evaluated.*DROP CONSTRAINT"):
        b.sync()


def test_copy_lacks_the_expressions_that_rows_of_another_session_violate(spark, hosts):
    eu, us = hosts
    twice = "twice INT GENERATED ALWAYS AS (id + id)"
    with in_tokyo(spark):
        define(eu["dated"], f"at TIMESTAMP, day DATE GENERATED ALWAYS AS (CAST(at AS DATE)), {twice}", "PARTITIONED BY (day)")
        define(eu["checked"], "at TIMESTAMP"), define(eu["fitting"], "at TIMESTAMP, d DATE GENERATED ALWAYS AS (date(at))")
        eu["checked"].sql("ALTER TABLE $t ADD CONSTRAINT early CHECK (hour(at) < 13)")
        for name, at in ("dated", NIGHT), ("checked", NIGHT), ("fitting", NOON):
            eu[name].sql(f"INSERT INTO $t (id, at) VALUES (1, {at})")
    with without_ansi(spark):
        define(eu["parsed"], "code STRING, number INT GENERATED ALWAYS AS (CAST(code AS INT))")
        eu["parsed"].sql("ALTER TABLE $t ADD CONSTRAINT known CHECK (CAST(code AS INT) IS NULL OR id > 1)")
        eu["parsed"].sql("ALTER TABLE $t ADD CONSTRAINT positive CHECK (id > 0)", "INSERT INTO $t (id, code) VALUES (1, 'x')")
    eu.replicate(), us.replicate()
    assert eu.contents() == us.contents() and us.problems.keys() == {"dated", "checked", "parsed"}
    assert "of the generated column day" in us.problems["dated"] and "in the time zone UTC" in us.problems["checked"]
    assert "CAST_INVALID_INPUT" in us.problems["parsed"] and "in ANSI mode" in us.problems["parsed"]
    assert has_part(us["dated"], "id + id") and us["dated"].detail()["partitionColumns"] == ["day"]
    assert has_part(us["fitting"], "date(at)") and has_part(us["parsed"], "constraints.positive")
    assert_equal_without_problems(us, eu)


def test_later_rows_of_another_session_arrive_or_name_a_remedy(spark, hosts, mend, caplog):
    """The sync never removes an expression of the source's own table unasked."""
    eu, us = hosts
    generated = "at TIMESTAMP, day DATE GENERATED ALWAYS AS (CAST(at AS DATE))"

    def insert(name, key, at):
        eu[name].sql(f"INSERT INTO $t (id, at) VALUES ({key}, {at})")

    with in_tokyo(spark):
        define(eu["dated"], generated), define(eu["rebuilt"], generated), define(eu["checked"], "at TIMESTAMP")
        eu["checked"].sql("ALTER TABLE $t ADD CONSTRAINT early CHECK (hour(at) < 13)")
        for name in "dated", "rebuilt", "checked":
            insert(name, 1, NOON)
    copy_all(eu, us)
    with in_tokyo(spark):
        eu.drop("rebuilt"), define(eu["rebuilt"], f"{generated}, note STRING")
        for name in "dated", "rebuilt", "checked":
            insert(name, 2, NIGHT)
    us["dated"].sql(f"INSERT INTO $t (id, at) VALUES (3, {NOON})")
    eu.replicate(), us.replicate()
    assert us.problems.keys() == {"dated", "checked"} and "goes on without" in us.problems["checked"]
    assert any("rebuilt was replaced without an expression" in each for each in warnings(caplog))
    mend(us, "dated", "in the time zone UTC")
    assert_equal_without_problems(us, eu)
    assert len(us["dated"].rows()) == 3

    (
        us["checked"].sql(f"UPDATE $t SET at = {NIGHT} + INTERVAL 20 HOURS WHERE id = 1"),
        us["dated"].sql("DELETE FROM $t WHERE id = 2"),
    )
    us.replicate(), eu.replicate()
    assert has_part(eu["checked"], "constraints.early") and has_part(eu["dated"], "generationExpression")
    mend(eu, "checked", "violates the constraint early"), mend(eu, "dated", "also checks its present rows")
    assert_equal_without_problems(eu, us)


@pytest.mark.parametrize("is_in_catalog", [True, False])
def test_clustered_table_is_rebuilt_with_partitions_and_the_reverse(spark, hosts, is_in_catalog, caplog):
    eu, us = hosts
    schema = f"spark_catalog.arranged_{uuid4().hex}" if is_in_catalog else us.path
    if is_in_catalog:
        spark.sql(f"CREATE SCHEMA {schema}")

    def copy_of(name):
        return f"{schema}.{name}" if is_in_catalog else us[name].name

    def arrangement(name):
        return [*spark.sql(f"DESCRIBE DETAIL {copy_of(name)}").select("partitionColumns", "clusteringColumns").first()]

    def build(value, **arrangements):
        for name, clause in arrangements.items():
            shutil.rmtree(eu[name].path, ignore_errors=True)
            eu[name].sql(f"CREATE TABLE $t USING delta {clause} {PROPERTIES} AS {numbered(0, 3, value)}")
        eu.replicate()
        assert not any(each["problem"] for each in us.lake.replicate(schema, folder="/sales").values())
        assert all(sorted(spark.table(copy_of(name)).collect()) == eu[name].rows() for name in arrangements)

    build("old", first="CLUSTER BY (id)", second="PARTITIONED BY (v)")
    build("new", first="PARTITIONED BY (v)", second="CLUSTER BY (id)")
    assert (arrangement("first"), arrangement("second")) == ([[] if is_in_catalog else ["v"], []], [[], ["id"]])
    build("newer", first="PARTITIONED BY (v)")
    spark.sql(f"OPTIMIZE {copy_of('first')}")
    omissions = [each for each in warnings(caplog) if "without its partitioning" in each]
    assert len(omissions) == is_in_catalog
    if is_in_catalog:
        spark.sql(f"DROP TABLE {copy_of('first')}"), us.lake.replicate(schema, folder="/sales", tables="first", refill=True)
        assert "--table first --refill" in omissions[0]
        assert arrangement("first") == [["v"], []] and spark.table(copy_of("first")).count() == 3
        spark.sql(f"DROP SCHEMA {schema} CASCADE")


def test_properties_of_a_platform_stay_at_their_site(spark, hosts):
    eu, us = hosts
    eu["tuned"].create(numbered(0, 5), KEYED | {"delta.checkpointInterval": "7"})
    with session_setting(spark, "spark.databricks.delta.allowArbitraryProperties.enabled", "true"):
        eu["tuned"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.workloadBasedColumns.optimizerStatistics = 'id')")
    copy_all(eu, us)
    assert us["tuned"].detail()["properties"]["delta.checkpointInterval"] == "7"
    eu.rebuild("tuned", numbered(0, 6), KEYED | {"delta.checkpointInterval": "7"})
    assert eu.replicate() == {"tuned": {"rows_sent": 1}}


def test_refused_alter_is_reported_with_its_statement(spark, hosts, mend, paste, monkeypatch, caplog):
    """Unity Catalog lets only the owner of a table drop or add a constraint."""
    eu, us = hosts
    for name in "blocked", "harmless", "widened":
        eu[name].create(numbered(0, 2), KEYED).sql("ALTER TABLE $t ADD CONSTRAINT short CHECK (length(v) < 4)")
    copy_all(eu, us)
    eu.rebuild("blocked", numbered(0, 2, "too long"), KEYED), eu.rebuild("harmless", numbered(0, 2, "new"), KEYED)
    eu["harmless"].sql("ALTER TABLE $t ADD CONSTRAINT short CHECK (length(v) < 9)")
    eu["widened"].sql("ALTER TABLE $t ADD COLUMN note STRING")
    eu.replicate()

    sql = type(spark).sql

    def refusing(self, text, *arguments, **named):
        if text.startswith("ALTER TABLE") and (" CONSTRAINT " in text or " ADD COLUMN " in text):
            raise AnalysisException("PERMISSION_DENIED: User is not an owner of the table.")
        return sql(self, text, *arguments, **named)

    with monkeypatch.context() as patch:
        patch.setattr(type(spark), "sql", refusing)
        us.replicate()
    assert us.problems.keys() == {"blocked", "widened"} and us["harmless"].rows() == eu["harmless"].rows()
    mend(us, "blocked", "PERMISSION_DENIED", "DROP CONSTRAINT"), mend(us, "widened", "PERMISSION_DENIED", "ADD COLUMN")
    for each in warnings(caplog):
        if "harmless was replaced without" in each:
            paste(each, " CONSTRAINT ")
    assert us["harmless"].detail()["properties"].items() >= eu["harmless"].detail()["properties"].items()
    assert_equal_without_problems(us, eu)
