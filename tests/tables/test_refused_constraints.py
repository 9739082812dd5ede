"""Tables keep replicating although Delta 4.5 refuses an expression that an earlier release has accepted."""

import json
from uuid import uuid4

import pytest
from pyspark.errors import AnalysisException

from pfspark.errors import RefusedError
from pfspark.sync.table.delta.history import MARKER_PREFIX
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.unsupported_expressions import UnsupportedConstraintsError
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.rows.key_filter import ALL_KEYS
from tests.support.connect import call_as_client
from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import FEED, forget_logs, session_setting

pytestmark = pytest.mark.data_loss

KEYED = FEED | {"pfspark.key": "id"}
ROWS = "SELECT int(id), 'a-' || id AS v FROM range(0, 3, 1, 1)"
CODED = {"delta.constraints.coded": r"split_part(v, \'-\', 1) != \'\'"}
SHORT = {"delta.constraints.short": "length(v) < 9"}
ADD_CODED = "ALTER TABLE $t ADD CONSTRAINT coded CHECK (split_part(v, '-', 1) != '')"


def as_delta_4_4(spark):
    return session_setting(spark, "spark.databricks.delta.checkConstraints.validation.enabled", "LOG_ONLY")


def constraints(table):
    return {name.rpartition(".")[2] for name in table.detail()["properties"] if name.startswith("delta.constraints.")}


def assert_copied_without_it(eu, us, event):
    assert f"{event} without the constraint coded" in us.problems["t"] and "Delta does not support" in us.problems["t"]
    assert (constraints(eu["t"]), constraints(us["t"])) == ({"coded", "short"}, {"short"}) and us.contents() == eu.contents()
    assert us.replicate() == {} and not us.problems


@pytest.mark.integration
def test_copy_goes_on_without_an_inherited_constraint(spark, hosts):
    """EU stays with Delta 4.4, and US upgrades after the first copy."""
    eu, us = hosts
    with as_delta_4_4(spark):
        eu["t"].create(ROWS, KEYED | CODED | SHORT)
        eu.replicate(), us.replicate()
        eu["t"].sql("INSERT INTO $t VALUES (3, 'b-3')"), eu.replicate()
    assert us.replicate() == {"t": {"rows_written": 1}}
    assert_copied_without_it(eu, us, "goes on")


@pytest.mark.exhaustive
def test_new_copy_is_created_without_it(spark, hosts):
    eu, us = hosts
    with as_delta_4_4(spark):
        eu["t"].create(ROWS, KEYED | CODED | SHORT), eu.replicate()
    assert us.replicate() == {"t": {"rows_written": 3}}
    assert_copied_without_it(eu, us, "was created")


def one_row(table):
    rows = table.spark.sql("SELECT bigint(NULL) AS expected, false AS is_removal, 1 AS c0, 'a-1' AS c1")
    return Writes(rows, 1, table.schema, (), f"{MARKER_PREFIX}test", ALL_KEYS)


def write_as_client(spark, path):
    name, properties = TableName("t", f"delta.`{path}`", path), ", ".join(f"'{k}' = '{v}'" for k, v in (CODED | SHORT).items())
    with as_delta_4_4(spark):
        spark.sql(f"CREATE TABLE {name.sql} (id INT, v STRING) USING delta TBLPROPERTIES ({properties})")
    table = TableView.read(spark, name)
    writes = one_row(table)
    for write in table.append, table.merge:
        with pytest.raises(UnsupportedConstraintsError) as raised:
            write(writes)
    [coded] = raised.value.constraints
    assert table.read_again().commit.version == 0
    spark.sql(f"ALTER TABLE {name.sql} {coded.removal}")
    table.read_again().append(writes)
    assert spark.table(name.sql).count() == 1


@pytest.mark.exhaustive
def test_constraint_is_found_through_connect(service, tmp_path):
    call_as_client(service, write_as_client, tmp_path / "t")


@pytest.mark.exhaustive
def test_every_kind_of_write_and_a_followed_alter_get_past_it(spark, hosts):
    """`deleted` has two such constraints, one of them for its subtraction of dates."""
    eu, us = hosts
    dated = {"delta.constraints.dated": "make_date(2026, 1, 9) - make_date(2026, 1, id + 1) > INTERVAL 1 DAY"}
    with as_delta_4_4(spark):
        for name, properties in {"deleted": CODED | dated, "rebuilt": CODED, "refilled": CODED, "altered": {}}.items():
            eu[name].create(ROWS, KEYED | properties)
        eu.replicate(), us.replicate()
        eu["deleted"].sql("DELETE FROM $t WHERE id = 0")
        eu["altered"].sql(ADD_CODED, "UPDATE $t SET v = 'b' WHERE id = 0")
        eu.rebuild("rebuilt", "SELECT 1 AS id, 'c' AS v", KEYED | CODED | {"delta.checkpointInterval": "7"})
        eu["rebuilt"].sql("ALTER TABLE $t ADD COLUMN w INT FIRST")
        us["refilled"].sql("UPDATE $t SET v = 'local' WHERE id = 0")
        eu.replicate()
    us.replicate(tables="refilled", refill=True)
    assert "goes on without the constraint coded" in us.problems["refilled"]
    us.replicate()
    assert us.contents() == eu.contents() and us.problems.keys() == {"deleted", "rebuilt", "altered"}
    assert "follows its source without the constraint coded, which this release" in us.problems["altered"]
    assert not any(constraints(us[name]) for name in us.contents())
    assert_equal_without_problems(us, eu)
    assert all("coded" in constraints(eu[name]) for name in eu.contents())


@pytest.mark.exhaustive
def test_constraint_that_users_have_set_stays_and_is_named(spark, hosts, mend):
    """The source has it in `source`, and the copy's users in `own`."""
    eu, us = hosts
    with as_delta_4_4(spark):
        eu["source"].create(ROWS, KEYED | CODED | SHORT), eu["own"].create(ROWS, KEYED | SHORT)
        eu.replicate(), us.replicate()
        us["own"].sql(ADD_CODED, "INSERT INTO $t VALUES (8, 'us')"), us["source"].sql("INSERT INTO $t VALUES (8, 'us')")
        eu["own"].sql("INSERT INTO $t VALUES (9, 'eu')"), eu.replicate()
    version = us["own"].version
    us.replicate(), eu.replicate()
    assert us["own"].version == version and eu["own"].values()[8] == "us" and "coded" in constraints(eu["source"])
    mend(us, "own", "in the constraint coded:"), mend(eu, "source", "in the constraint coded:")
    assert_equal_without_problems(eu, us)
    assert [constraints(site[name]) for site in hosts for name in ("source", "own")] == [{"short"}] * 4


@pytest.mark.exhaustive
def test_refusal_quotes_no_local_column_and_needs_no_ownership(spark, tmp_path, monkeypatch, paste):
    name, sql = TableName("t", f"delta.`{tmp_path}/t`", f"{tmp_path}/t", frozenset({"id", "v"})), type(spark).sql
    with as_delta_4_4(spark):
        spark.sql(f"CREATE TABLE {name.sql} (id INT, v STRING, note STRING) USING delta")
        spark.sql(f"ALTER TABLE {name.sql} ADD CONSTRAINT noted CHECK (note IS NULL OR split_part(note, 'secret', 1) != '')")
        spark.sql(f"ALTER TABLE {name.sql} ADD CONSTRAINT short CHECK (length(v) < 9)")
    table = TableView.read(spark, name)

    def refusal():
        with pytest.raises(RefusedError) as raised:
            table.append(one_row(table))
        assert "secret" not in str(raised.value)
        return str(raised.value)

    def refusing(self, text, *arguments, **named):
        if text.startswith("ALTER TABLE"):
            raise AnalysisException("PERMISSION_DENIED: User is not an owner of the table.")
        return sql(self, text, *arguments, **named)

    with monkeypatch.context() as patch:
        patch.setattr(type(spark), "sql", refusing)
        message = refusal()
    assert all(each in message for each in ("constraint noted", " or the constraint ", "constraint short", "the table's owner"))
    message = refusal()
    assert "in the constraint noted:" in message
    paste(message), table.read_again().append(one_row(table))
    assert spark.table(name.sql).count() == 1


@pytest.mark.exhaustive
def test_generated_column_of_another_engine_becomes_plain_by_a_refill(spark, hosts, mend):
    eu, us = hosts
    eu["t"].sql(
        "CREATE TABLE $t (id INT, v STRING, head STRING GENERATED ALWAYS AS (substring_index(v, '-', 1))) USING delta "
        "TBLPROPERTIES (delta.enableChangeDataFeed = true, pfspark.key = 'id')"
    )
    log = eu["t"].path / "_delta_log"
    for each in [*log.glob("*.crc")]:
        each.unlink()
    (commit := log / f"{0:020}.json").write_text(commit.read_text().replace("substring_index", "split_part"))
    forget_logs(spark)
    with as_delta_4_4(spark):
        eu["t"].sql(f"INSERT INTO $t (id, v) {ROWS}")
    eu.replicate(), us.replicate()
    assert "without the expression of the generated column head" in us.problems["t"] and us.contents() == eu.contents()
    us["t"].sql("INSERT INTO $t VALUES (8, 'b-8', 'b')"), us.replicate(), eu.replicate()
    mend(eu, "t", "in the generated column head:")
    assert len(eu["t"].rows()) == 4
    assert_equal_without_problems(eu, us)


@pytest.mark.exhaustive
def test_copy_in_a_catalog_is_created_without_it_and_keeps_no_comment_that_its_source_has_lost(spark, hosts):
    """Delta 4.5 keeps the comments of a table that is replaced."""
    eu, us = hosts
    schema = f"spark_catalog.commented_{uuid4().hex}"
    spark.sql(f"CREATE SCHEMA {schema}")

    def replicate():
        eu.replicate()
        us.lake.replicate(schema, folder="/sales")
        assert sorted(map(tuple, spark.table(f"{schema}.t").collect())) == eu["t"].rows()
        [detail] = spark.sql(f"DESCRIBE DETAIL {schema}.t").collect()
        metadata = spark.table(f"{schema}.t").schema["v"].metadata
        return detail["description"] or None, metadata.get("comment") or None, json.dumps(detail["properties"])

    with as_delta_4_4(spark):
        eu["t"].sql(
            "CREATE TABLE $t (id INT, v STRING COMMENT 'of column') USING delta COMMENT 'of table' TBLPROPERTIES "
            "(pfspark.key = 'id', delta.columnMapping.mode = 'id')", ADD_CODED, f"INSERT INTO $t {ROWS}",
        )  # fmt: skip
    *comments, properties = replicate()
    assert comments == ["of table", "of column"] and '.mode": "id"' in properties and "coded" not in properties
    eu.rebuild("t", "SELECT 'new' AS v, 1L AS id", KEYED)
    assert replicate()[:2] == (None, None)
    spark.sql(f"DROP SCHEMA {schema} CASCADE")
