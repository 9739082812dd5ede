"""A statement has the same result at a copy as at its source, or fails. Following the source never makes a copy worse."""

import pytest

from pfspark.storage.failures import SPARK_ERRORS
from pfspark.sync.table.delta import layouts
from pfspark.sync.table.delta.layouts import ColumnLayout
from pfspark.sync.table.rows import columns
from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import forget_logs, session_setting
from tests.tables.test_alter import alter, of_columns
from tests.tables.test_rebuilds import KEYED, copy_all, numbered

pytestmark = pytest.mark.data_loss

DEFAULTS = "delta.feature.allowColumnDefaults = 'supported'"
FAILS = "fails"
TEXTS = "code CHAR(4), short VARCHAR(3), name STRING, place STRUCT<zip: CHAR(5), tags: ARRAY<VARCHAR(2)>>"
COLLATED = TEXTS.replace("name STRING", "name STRING COLLATE UTF8_LCASE")
TEXT_ROWS = "('AB', 'a', 'anna', ('1', array('x'))), ('CD', 'b', 'ANNA', NULL), ('EF', NULL, 'Bob', NULL)"
QUERIES = (
    "SELECT short FROM $t WHERE code = 'AB'",
    "SELECT code FROM $t WHERE name = 'Anna' ORDER BY code",
    "SELECT count(*) AS rows FROM $t GROUP BY name ORDER BY rows",
    "SELECT code FROM $t ORDER BY name, code",
    "SELECT count(*) FROM $t AS one JOIN $t AS other USING (name)",
    "SELECT code FROM $t WHERE place.zip = '1'",
    "INSERT INTO $t (code, short) VALUES ('GH', 'too long')",
    "INSERT INTO $t (code, place) VALUES ('GH', ('1', array('too long')))",
)


def outcome(table, statement):
    try:
        return table.spark.sql(statement.replace("$t", table.name)).collect()
    except SPARK_ERRORS:
        return FAILS


def assert_same_outcomes(source, copy, statements):
    """Return the outcomes."""
    expected = {each: outcome(source, each) for each in statements}
    assert {each: outcome(copy, each) for each in statements} == expected
    return [*expected.values()]


def define(table, definitions, *properties):
    listed = ", ".join(("delta.enableChangeDataFeed = true", *properties))
    table.sql(f"CREATE TABLE $t ({definitions}) USING delta TBLPROPERTIES ({listed})")


def storing_collations(spark):
    return session_setting(spark, "spark.databricks.delta.schema.typeCheck.enabled", "false")


def types(table):
    return {each.name: columns.declared_type(each) for each in table.spark.table(table.name).schema}


@pytest.mark.integration
def test_statements_have_the_same_outcome_at_the_copy(spark, hosts):
    eu, us = hosts
    stamps = "at TIMESTAMP DEFAULT current_timestamp(), n INT DEFAULT 7"
    with storing_collations(spark):
        define(eu["t"], f"{COLLATED}, {stamps}", DEFAULTS, "pfspark.key = 'code'")
        alter(eu["t"], "ADD CONSTRAINT known CHECK (name IS NULL OR name IN ('anna', 'bob'))")
        eu["t"].sql(f"INSERT INTO $t (code, short, name, place) VALUES {TEXT_ROWS}")
        copy_all(eu, us)
        assert [each == FAILS for each in assert_same_outcomes(eu["t"], us["t"], QUERIES)] == [False] * 6 + [True] * 2
        upsert = "MERGE INTO $t AS t USING (SELECT 'AB' AS code, 'new' AS short) AS s ON t.code = rpad(s.code, 4)"
        with session_setting(spark, "spark.sql.readSideCharPadding", "false"):  # Delta resolves no such MERGE otherwise
            us["t"].sql(f"{upsert} WHEN MATCHED THEN UPDATE SET short = s.short")
        us["t"].sql("INSERT INTO $t (code) VALUES ('IJ')")
        us.replicate(), eu.replicate()
        assert eu["t"].rows() == us["t"].rows() and (eu.problems, us.problems) == ({}, {})
        assert outcome(eu["t"], "SELECT count(at), sum(n), max(short) FROM $t") == [(4, 28, "new")]


@pytest.mark.exhaustive
def test_copy_that_cannot_have_a_collation_says_so_and_gets_the_rest(spark, hosts, caplog):
    eu, us = hosts
    with storing_collations(spark):
        define(eu["t"], COLLATED, "pfspark.key = 'code'"), eu["t"].sql(f"INSERT INTO $t VALUES {TEXT_ROWS}")
    eu.replicate(), us.replicate()
    assert "the type STRING COLLATE UTF8_LCASE of name" in us.problems["t"]
    us.replicate(tables="t", refill=True)
    assert "without its collations" in caplog.text and types(us["t"]) == types(eu["t"]) | {"name": "string"}
    assert_equal_without_problems(us, eu)


@pytest.mark.exhaustive
def test_insertion_that_omits_an_identity_column_fails_at_the_copy(hosts):
    eu, us = hosts
    define(eu["t"], "id BIGINT GENERATED ALWAYS AS IDENTITY, v STRING")
    eu["t"].sql("INSERT INTO $t (v) VALUES ('a')")
    copy_all(eu, us)
    with pytest.raises(Exception, match="Column id is not specified"):
        us["t"].sql("INSERT INTO $t (v) VALUES ('b')")


@pytest.mark.exhaustive
def test_types_follow_alter_statements_and_rebuilds(hosts):
    eu, us = hosts
    define(eu["t"], "id INT, short VARCHAR(3), code CHAR(2)", "pfspark.key = 'id'")
    eu["t"].sql("INSERT INTO $t VALUES (1, 'a', 'a')")
    copy_all(eu, us)
    alter(eu["t"], "ALTER COLUMN short TYPE VARCHAR(9)", "ALTER COLUMN code TYPE STRING", "ADD COLUMN added CHAR(3)")
    eu["t"].sql("INSERT INTO $t VALUES (2, 'longer', 'b', 'b')")
    assert_equal_without_problems(eu, us)
    assert types(us["t"]) == types(eu["t"])
    eu.drop("t"), define(eu["t"], TEXTS, "pfspark.key = 'code'"), eu["t"].sql(f"INSERT INTO $t VALUES {TEXT_ROWS}")
    assert_equal_without_problems(eu, us)
    assert_same_outcomes(eu["t"], us["t"], QUERIES)


@pytest.mark.exhaustive
def test_copy_with_plain_strings_is_told_once_and_a_refill_corrects_it(hosts, mend, monkeypatch):
    """An earlier release has made the copy."""
    eu, us = hosts
    define(eu["t"], TEXTS, "pfspark.key = 'code'"), eu["t"].sql(f"INSERT INTO $t VALUES {TEXT_ROWS}")
    with monkeypatch.context() as patch:
        patch.setattr(layouts.text_types, "of_field", lambda _: {})
        patch.setattr("pfspark.sync.table.state.stored_states._LAYOUT_VERSION", None)
        copy_all(eu, us)
    eu["t"].sql("INSERT INTO $t (code) VALUES ('KL')"), eu.replicate(), us.replicate()
    problems = us.problems
    assert (us.replicate(), us.problems) == ({}, {}) and len(us["t"].rows()) == 4
    us.problems = problems
    mend(us, "t", "it lacks the type CHAR(4) of code", "--refill")
    assert_equal_without_problems(us, eu)
    assert_same_outcomes(eu["t"], us["t"], QUERIES)


@pytest.mark.exhaustive
def test_length_that_the_source_does_not_keep_stops_no_copy(spark, hosts):
    eu, us = hosts
    eu["t"].create(numbered(0, 2, "too long"), KEYED)
    file = eu["t"].path / "_delta_log" / f"{0:020}.json"
    plain, limited = (rf"\"metadata\":{{{each}}}}}]" for each in ("", r"\"__CHAR_VARCHAR_TYPE_STRING\":\"varchar(3)\""))
    file.write_text(file.read_text().replace(plain, limited))
    for each in file.parent.glob("*crc"):
        each.unlink()
    forget_logs(spark)
    eu.replicate(), us.replicate()
    assert "violates the type varchar(3) of v" in us.problems["t"] and us["t"].rows() == eu["t"].rows()
    us.replicate(tables="t", refill=True)
    assert_equal_without_problems(us, eu)


@pytest.mark.exhaustive
def test_first_default_adds_no_feature_to_the_copy(hosts, mend):
    eu, us = hosts
    eu["t"].create(numbered(0, 2), KEYED)
    copy_all(eu, us)
    alter(eu["t"], f"SET TBLPROPERTIES ({DEFAULTS})", "ALTER COLUMN v SET DEFAULT 'new'")
    eu.replicate(), us.replicate()
    problems = us.problems
    assert (us.replicate(), us.problems) == ({}, {}) and "allowColumnDefaults" not in us["t"].detail().tableFeatures
    us.problems = problems
    mend(us, "t", "needs a table feature")
    assert of_columns(us["t"], "CURRENT_DEFAULT") == {"v": "'new'"}


@pytest.mark.exhaustive
def test_deepest_column_arrives_and_a_deeper_one_is_refused_by_name(hosts):
    eu, us = hosts
    for name, levels in ("deep", columns.MAX_NESTING), ("deeper", columns.MAX_NESTING + 1):
        eu[name].create(f"SELECT 1 AS id, {'struct(' * levels}1{')' * levels} AS nested", KEYED)
    eu.replicate(), us.replicate()
    assert eu.problems.keys() == {"deeper"} and "Column nested has 61 levels" in eu.problems["deeper"]
    assert us["deep"].rows() == eu["deep"].rows() and us.problems.keys() <= {"deeper"}


@pytest.mark.exhaustive
def test_table_with_too_many_columns_is_refused_until_fewer_are_listed(hosts):
    eu, us = hosts
    define(eu["t"], ", ".join(f"c{each} INT" for each in range(columns.MAX_COLUMNS + 1)))
    assert eu.replicate() == {} and "has 5,001 columns, and at most 5,000" in eu.problems["t"]
    eu["t"].sql("INSERT INTO $t (c0, c1, c2) VALUES (0, 1, 2)")
    for each in hosts:
        each.declare(tables={"t": {"key": "c0", "columns": ["c0", "c1"]}})
    assert (eu.replicate(), us.replicate()) == ({"t": {"rows_sent": 1}}, {"t": {"rows_written": 1}})
    assert us["t"].rows() == [(0, 1)]


def test_text_of_another_site_is_no_type():
    texts = {"": "CHAR(4)", "/a": "STRING COLLATE x) --", "/b": "STRING COLLATE UNICODE_CI", "/c": "INT"}
    assert ColumnLayout(texts=texts).texts == {"": "CHAR(4)", "/b": "STRING COLLATE UNICODE_CI"}


@pytest.mark.exhaustive
def test_call_says_once_which_tables_lack_a_key_and_proposes_a_unique_column(hosts, caplog):
    eu, us = hosts
    for name in "a", "b", "declared":
        eu[name].create("SELECT 1 AS same, nullif(id, 0) AS partial, id FROM range(3)")
    eu.replicate(keys={"declared": False}), us.replicate(), eu.replicate()
    [warning] = (each for each in caplog.messages if "no key" in each)
    assert f"{eu.path}/a, {eu.path}/b have no key" in warning and "--key a=id" in warning


@pytest.mark.exhaustive
def test_longer_char_of_a_table_with_two_writers_stops_no_row(hosts):
    eu, us = hosts
    define(eu["t"], "id INT, code CHAR(2)", "pfspark.key = 'id'")
    copy_all(eu, us)
    us["t"].sql("INSERT INTO $t VALUES (1, 'us')"), us.replicate(), eu.replicate()
    rows = eu["t"].spark.sql("SELECT 1 AS id, 'longer' AS code").withMetadata("code", {columns.LENGTH_METADATA: "char(6)"})
    rows.write.format("delta").mode("overwrite").option("overwriteSchema", "true").save(str(eu["t"].path))
    eu.replicate(), us.replicate()
    assert us["t"].values("code") == {1: "longer"} and "it lacks the type CHAR(6) of code" in us.problems["t"]
