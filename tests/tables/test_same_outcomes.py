"""One list of statements has the same outcomes at a source, and at its copy after a switchover."""

from datetime import timedelta

import pytest

from tests.support.table_sync import session_setting
from tests.tables.test_takeover import DEFAULTS, FAILS, assert_same_outcomes, outcome

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

ZONES = ("Asia/Tokyo", "UTC")
EARLY, LATE = "TIMESTAMP '2026-01-05 12:00:00'", "TIMESTAMP '2026-01-06 01:00:00'"
TYPES = {
    "flag": ("BOOLEAN", "true", "false"),
    "tiny": ("TINYINT", "1", "-128"),
    "small": ("SMALLINT", "1", "32767"),
    "big": ("BIGINT", "1", "9223372036854775807"),
    "single": ("FLOAT", "0.5", "float('nan')"),
    "ratio": ("DOUBLE", "0", "double('-0.0')"),
    "price": ("DECIMAL(5, 2)", "1.5", "-999.99"),
    "text": ("STRING", "'a'", "'A '"),
    "code": ("CHAR(4)", "'AB'", "'ABCD'"),
    "short": ("VARCHAR(3)", "'a'", "'abc'"),
    "bytes": ("BINARY", "X'00'", "X'FF'"),
    "day": ("DATE", "DATE '2026-01-05'", "DATE '1900-01-01'"),
    "at": ("TIMESTAMP", EARLY, LATE),
    "local": ("TIMESTAMP_NTZ", "TIMESTAMP_NTZ '2026-01-05 12:00:00'", "TIMESTAMP_NTZ '2026-03-08 02:30:00'"),
    "list": ("ARRAY<VARCHAR(2)>", "array('a')", "array('b', NULL)"),
    "place": ("STRUCT<zip: CHAR(5), n: INT>", "named_struct('zip', '1', 'n', 1)", "named_struct('zip', NULL, 'n', 2)"),
    "labels": ("MAP<STRING, INT>", "map('a', 1)", "map('b', NULL)"),
    "extra": ("VARIANT", "parse_json('1')", "parse_json('{\"a\": [2]}')"),
}
"""The type of each column, and two of its values."""
UNORDERED = {"labels": "labels['a']", "extra": "to_json(extra)"}
RULES = """
    id INT NOT NULL, price INT DEFAULT 7, added DATE DEFAULT current_date(), at TIMESTAMP, place STRUCT<city: STRING NOT NULL>,
    twice INT GENERATED ALWAYS AS (2 * price), day DATE GENERATED ALWAYS AS (CAST(at AS DATE))"""
CONTENTS = "SELECT to_json(struct(*)) AS row FROM $t ORDER BY row"


def define(table, columns, clauses=""):
    properties = f"delta.enableChangeDataFeed = true, pfspark.key = 'id', {DEFAULTS}"
    table.sql(f"CREATE TABLE $t ({columns}) USING delta {clauses} TBLPROPERTIES ({properties})")


def in_zone(spark, zone):
    return session_setting(spark, "spark.sql.session.timeZone", zone)


def switch_over(eu, us):
    eu.replicate(), us.replicate()
    assert not (eu.problems or us.problems)
    assert all(each["arrived"] for each in eu.lake.wait_for_tables(at_most=timedelta(0)))


def queries(name):
    """Return a filter, a join, a grouping and an ordering by one column."""
    value = UNORDERED.get(name, name)
    rows = f"(SELECT id, {value} AS value FROM $t)"
    wanted = f"(SELECT min(value) FROM {rows})" if name in (*UNORDERED, "place") else TYPES[name][1]
    return (
        f"SELECT id FROM $t WHERE {value} = {wanted} ORDER BY id",
        f"SELECT one.id, other.id FROM {rows} AS one JOIN {rows} AS other USING (value) ORDER BY 1, 2",
        f"SELECT min(id) AS first, count(*) FROM $t GROUP BY {value} ORDER BY first",
        f"SELECT id, string({value}) FROM $t ORDER BY {value}, id",
    )


def upsert(source, assignments):
    return f"MERGE INTO $t AS t USING ({source}) AS s ON t.id = s.id WHEN MATCHED THEN UPDATE SET {assignments}"


def assert_same_writes(source, copy, statements):
    """Return whether each statement has failed."""
    failed = [each == FAILS for each in assert_same_outcomes(source, copy, statements)]
    assert assert_same_outcomes(source, copy, [CONTENTS]) != [FAILS]
    return failed


def test_each_type(spark, hosts):
    eu, us = hosts
    define(eu["t"], f"id INT, {', '.join(f'{name} {each[0]}' for name, each in TYPES.items())}")
    with in_zone(spark, ZONES[0]):
        for key, position in enumerate((1, 1, 2)):
            eu["t"].sql(f"INSERT INTO $t VALUES ({key}, {', '.join(each[position] for each in TYPES.values())})")
    eu["t"].sql("INSERT INTO $t (id) VALUES (3)")
    switch_over(eu, us)
    for zone in ZONES:
        with in_zone(spark, zone):
            assert FAILS not in assert_same_outcomes(eu["t"], us["t"], [each for name in TYPES for each in queries(name)])
    beyond = {"tiny": "128", "price": "1000", "code": "'ABCDE'", "short": "'abcd'", "list": "array('abc')"}
    writes = [f"INSERT INTO $t (id, {name}) VALUES (4, {value})" for name, value in beyond.items()]
    # Delta stores a shorter CHAR value unpadded in a table at a path, and its UPDATE then misses the row at the source alone.
    writes += ["INSERT INTO $t (id, code, price) VALUES (4, 'A', 1.005)", "UPDATE $t SET short = 'b' WHERE code = 'ABCD'"]
    assert assert_same_writes(eu["t"], us["t"], writes) == [True] * 5 + [False] * 2


@pytest.mark.parametrize("arrangement", ["PARTITIONED BY (day)", "PARTITIONED BY (at, price)", "CLUSTER BY (at)"])
def test_constraints_defaults_and_generated_columns(spark, hosts, arrangement):
    eu, us = hosts
    define(eu["t"], RULES, arrangement)
    eu["t"].sql("ALTER TABLE $t ADD CONSTRAINT positive CHECK (price > 0)")
    with in_zone(spark, ZONES[0]):
        eu["t"].sql(f"INSERT INTO $t (id, at, place) VALUES (0, {EARLY}, struct('a' AS city))")
    switch_over(eu, us)
    for number, zone in enumerate(ZONES, 1):
        columns, key = "INSERT INTO $t (id, at, place", 10 * number
        refused = [
            f"{columns}) VALUES (NULL, {LATE}, struct('a' AS city))",
            f"{columns}) VALUES ({key}, {LATE}, struct(string(NULL) AS city))",
            f"{columns}, price) VALUES ({key}, {LATE}, struct('a' AS city), -1)",
            f"{columns}, twice) VALUES ({key}, {LATE}, struct('a' AS city), 1)",
            upsert("SELECT 0 AS id", "price = 0"),
        ]
        accepted = [f"{columns}) VALUES ({key}, {LATE}, struct('a' AS city))", upsert(f"SELECT {key} AS id", "price = 9")]
        with in_zone(spark, zone):
            assert assert_same_writes(eu["t"], us["t"], [*refused, *accepted]) == [True] * 5 + [False] * 2
            assert FAILS not in assert_same_outcomes(eu["t"], us["t"], [*queries("at"), *queries("day")])
            assert outcome(us["t"], f"SELECT twice, string(day) FROM $t WHERE id = {key}") == [(18, "2026-01-06")]
