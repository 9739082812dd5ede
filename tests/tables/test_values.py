"""Values of every type arrive exactly, and the key and the hash of a row tell all of them apart."""

import json
from datetime import datetime
from decimal import Decimal

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from pyspark.sql import functions as F
from pyspark.sql import types as T

from pfspark.model.command_lines import run, split_remedies
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import RowIdentity
from tests.support.selection import only
from tests.support.table_sync import Copy

EDGES = [0.0, -0.0, 1.0, 5e-324, 2.0**63, float("nan"), float("inf")]
TIMES = st.datetimes(datetime(1, 1, 2), datetime(9999, 12, 30))
SCALARS = {
    "BOOLEAN": st.booleans(), "TINYINT": st.integers(-(2**7), 2**7 - 1), "SMALLINT": st.integers(-(2**15), 2**15 - 1),
    "INT": st.integers(-(2**31), 2**31 - 1), "BIGINT": st.integers(-(2**63), 2**63 - 1), "FLOAT": st.floats(width=32),
    "DOUBLE": st.floats() | st.sampled_from(EDGES), "STRING": st.text(), "BINARY": st.binary(), "DATE": st.dates(),
    "TIMESTAMP": TIMES, "TIMESTAMP_NTZ": TIMES,
    "DECIMAL(38,18)": st.integers(1 - 10**38, 10**38 - 1).map(lambda digits: Decimal(f"{digits}E-18")),
    "DECIMAL(5,0)": st.integers(-99_999, 99_999),
}  # fmt: skip
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**20), 10**20) | st.text(), lambda each: st.lists(each, max_size=2)
)


def scalar(name):
    """Return a type and a strategy for its values in SQL, so that no conversion between Python and Spark is involved."""

    def sql(value):
        if name in ("STRING", "BINARY"):
            return f"CAST(X'{(value.encode() if name == 'STRING' else value).hex()}' AS {name})"
        return f"CAST('{value}' AS {name})"

    return name, SCALARS[name].map(sql)


def nullable(kind):
    name, values = kind
    return name, values | values | st.just(f"CAST(NULL AS {name})")


def array_of(kind):
    name, values = nullable(kind)
    return f"ARRAY<{name}>", st.lists(values, max_size=3).map(lambda each: f"CAST(array({', '.join(each)}) AS ARRAY<{name}>)")


def map_of(key, kind):
    name, values = nullable(kind)
    entries = st.lists(st.tuples(key[1], values).map(", ".join), max_size=1)  # SQL takes some different keys for equal
    return f"MAP<{key[0]}, {name}>", entries.map(lambda each: f"CAST(map({''.join(each)}) AS MAP<{key[0]}, {name}>)")


def struct_of(first, second):
    (one, ones), (other, others) = nullable(first), nullable(second)
    return f"STRUCT<b: {one}, A: {other}>", st.builds("named_struct('b', {}, 'A', {})".format, ones, others)


VARIANT = "VARIANT", JSON.map(lambda each: f"parse_json(string(X'{json.dumps({'k': each}).encode().hex()}'))")
PLAIN = st.sampled_from([*SCALARS]).map(scalar)
KEYS = PLAIN | st.builds(array_of, PLAIN) | st.builds(struct_of, PLAIN, PLAIN)
NESTED = st.recursive(
    PLAIN, lambda each: st.builds(array_of, each) | st.builds(map_of, KEYS, each) | st.builds(struct_of, each, each), max_leaves=3
)


@st.composite
def tables(draw, has_variant):
    """Return the names of some columns, and two sets of rows in SQL. Every scalar type occurs."""
    kinds = [*map(scalar, SCALARS), *draw(st.lists(NESTED, min_size=6, max_size=6))]
    kinds += [VARIANT, array_of(VARIANT)] if has_variant else []
    row = st.tuples(*(nullable(each)[1] for each in kinds)).map(", ".join)
    return [f"c{len(kinds) - index}" for index in range(len(kinds))], [draw(st.lists(row, min_size=4, max_size=4)) for _ in "12"]


def exact(table):
    """Describe the rows of an Arrow table by their `repr`, in which NaN is equal to itself and the two zeros differ."""
    return sorted(map(repr, table.to_pylist()))


def read_by_spark(copy):
    """PySpark cannot collect a null variant through Arrow, so variants are read as JSON."""
    rows = copy.spark.table(copy.name)
    return rows.selectExpr(*(f"to_json(array({name}))" if "variant" in kind else name for name, kind in rows.dtypes)).toArrow()


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("case", only((True, 1), among=[(True, 1), (True, 3), (False, 3)]), ids=str)
def test_generated_values_arrive_exactly(low_thresholds, copies, case, tmp_path):
    """The first rows create the copy and the second are merged into it. delta-rs cannot read a table with variants."""
    low_thresholds(BULK_ROWS=0)  # a generated table may have a single row
    (has_variant, examples), lake, drawn = case, copies[0].lake, []

    @settings(max_examples=10 * examples, phases=[Phase.generate], database=None, suppress_health_check=list(HealthCheck))
    @given(tables(has_variant))
    def draw(table):
        drawn.append(table)

    draw()
    for number, (names, steps) in enumerate(sorted(drawn, key=lambda each: -len(str(each)))[:examples]):
        lake.folder_create("A", f"/{number}", ["A", "B"])
        source, copy = (Copy(lake, store, tmp_path / f"{store}{number}", f"/{number}") for store in "AB")
        for step, rows in enumerate(steps):
            selected = " UNION ALL ".join(f"SELECT {index + step}, {row}" for index, row in enumerate(rows))
            query = f"SELECT * FROM ({selected}) AS rows(id, {', '.join(names)})"
            source.sql(f"INSERT OVERWRITE $t {query}") if step else source.create(query)
            source.send(key="id"), copy.sync()
            assert exact(read_by_spark(copy)) == exact(read_by_spark(source))
        assert copy.sync(full=True, dry_run=True) == {"known": len(rows)}
        if not has_variant:
            assert exact(copy.read_by_delta_rs()) == exact(source.read_by_delta_rs())


DIFFERENT = {
    "DOUBLE": ["0.0", "'-0.0'", "1", "'4.9e-324'", "'NaN'", "'Infinity'", "0.1", "'9.223372036854775807e18'", "'1e300'"],
    "DECIMAL(38,9)": ["0", "0.000000001", "1", "1.1", "10", "100000000000000000000", "-1"],
    "STRING": ["''", "' '", "'a'", "'A'", "'a '", "'/'", "X'ff'", "X'fe'"],
    "BINARY": ["X''", "X'00'", "X'0000'"],
    "BOOLEAN": ["true", "false"],
    "DATE": ["'0001-01-01'", "'1582-10-10'", "'+10000-01-01'"],
    "TIMESTAMP": ["'2026-01-05'", "'2026-01-05 00:00:00.000001'", "'0001-01-01'"],
    "TIMESTAMP_NTZ": ["'2026-01-05'", "'2026-01-05 00:00:00.000001'", "'1969-12-31 23:59:59'"],
    "ARRAY<ARRAY<INT>>": [
        "array()", "array(NULL)", "array(array())", "array(array(NULL))", "array(array(1), array(2))", "array(array(1, 2))",
    ],
    "MAP<INT, INT>": ["map()", "map(1, NULL)", "map(1, 2)", "map(2, 1)", "map(1, 1, 2, 2)", "map(1, 2, 2, 1)"],
    "STRUCT<a: INT, b: INT>": ["struct(NULL, NULL)", "struct(1, NULL)", "struct(NULL, 1)"],
    "VARIANT": ["parse_json('null')", "1", "'1'", "parse_json('[1]')", "DATE'2026-01-05'", "'2026-01-05'"],
}  # fmt: skip


@pytest.mark.data_loss
def test_different_values_have_different_hashes_and_keys_that_decode(spark):
    queries = []
    for kind, values in DIFFERENT.items():
        schema = T.StructType.fromDDL(f"k {kind}, other INT")
        is_key = "<" not in kind and kind != "VARIANT"
        identity = RowIdentity(schema, ["k"] if is_key else ["other"])
        decoded = RowIdentity(schema, [], [identity.decoded_key()[0], "c1"]).hash if is_key else identity.hash
        listed = ", ".join(f"CAST({each} AS {kind})" for each in (*values, "NULL"))
        rows = f"SELECT *, {identity.key} AS key FROM (SELECT explode(array({listed})) AS c0, 1 AS c1)"
        queries.append(f"SELECT '{kind}' AS kind, {identity.hash} AS hash, {decoded} AS decoded FROM ({rows})")
    found = spark.sql(" UNION ALL ".join(queries)).collect()
    assert [row for row in found if row["hash"] != row["decoded"]] == []
    assert {kind: len({row["hash"] for row in found if row["kind"] == kind}) - 1 for kind in DIFFERENT} == {
        kind: len(values) for kind, values in DIFFERENT.items()
    }


@pytest.mark.data_loss
def test_key_and_hash_are_stable_and_survive_changes_of_the_schema(spark):
    """Stored batches and records have these values."""
    narrow = T.StructType.fromDDL("i INT, j INT, f FLOAT, d DECIMAL(5,1), day DATE, s STRING, n STRUCT<x: ARRAY<INT>>")
    wide = T.StructType.fromDDL(
        "N STRUCT<new: INT, X: ARRAY<BIGINT>>, S STRING, day TIMESTAMP_NTZ, d DECIMAL(20,5), f DOUBLE, j DECIMAL(12,2), "
        "I DOUBLE, added STRING"
    )
    row = spark.sql(
        "SELECT 7 c0, -10 c1, 0.1F c2, CAST(2.5 AS DECIMAL(5,1)) c3, DATE'2026-01-05' c4, 'é' c5, named_struct('x', array(1)) c6"
    )
    found = set()
    for schema, rows in (narrow, row), (wide, row.selectExpr(*columns.converted_values(narrow, wide))):
        identity = RowIdentity(schema, ["i", "j", "f", "d", "day", "s"])
        found.add(tuple(rows.selectExpr(identity.key, identity.hash).first()))
    assert found == {("/2.5/2026-01-05/0.10000000149011612/7/-10/C3A9", -4570130220799978881)}


def test_value_that_repeats_a_real_remedy_is_not_taken_for_it(spark):
    identity = RowIdentity(T.StructType().add("id", "string"), ["id"])
    rows = spark.range(1).select(F.lit(f"{run('tables')}. ").alias("c0")).withColumn("key", F.expr(identity.key))
    for quoted in rows.selectExpr(identity.name, identity.description, identity.shortened_values).first():
        assert "pfspark tables" in quoted and [*split_remedies(quoted)] == [(quoted, None)]
