"""Small steps give the same rows with and without prepared plans, and never return rows of an earlier run."""

import pyarrow as pa
import pytest
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession
from pyspark.sql import functions as F

from pfspark.rules.dataframe_ops import materialized
from pfspark.spark import prepared
from pfspark.spark.conversion import arrow, rows_of, schema_of, struct
from pfspark.spark.dag import RULES, rule, source
from pfspark.spark.relation import Relation
from tests.spark.test_spill import CHANGES, sorted_rows
from tests.support.frames import collected
from tests.support.job_history import executed_queries
from tests.support.mutation import forget_plans

NUMBERS = struct("n bigint")
LEFT, RIGHT = source("left"), source("right")


@pytest.fixture(autouse=True)
def isolated(spark, monkeypatch):
    forget_plans(monkeypatch)
    declared = set(RULES)
    yield
    for name in RULES.keys() - declared:
        del RULES[name]


@pytest.fixture(params=["own", "supplied"])
def session(request, spark):
    return spark if request.param == "own" else spark.newSession()


def numbers(*values):
    return Relation.of(arrow(NUMBERS, [{"n": n} for n in values]), NUMBERS)


def run(spark, output, left, right=None):
    return sorted(collected(spark, {"output": output}, {"left": left, "right": right})["output"]["n"].to_pylist())


@pytest.mark.parametrize(
    ("operator", "intersect"),
    [
        ("SortMergeJoin", lambda left, right: left.join(right, "n", "left_semi")),
        ("Exchange", lambda left, right: left.repartition(2).join(right, "n", "left_semi")),
        ("Broadcast", lambda left, right: left.join(right.toDF("m"), F.expr("n between m and m"), "left_semi")),
    ],
)
def test_plan_is_built_once_and_reads_the_current_rows(spark, operator, intersect):
    builds = []

    @rule(like="left")
    def common(left, right):
        builds.append(1)
        return intersect(left, right)

    cases = [((1, 2, 3), (2, 3), [2, 3]), ((3, 4, 5), (5, 6), [5]), ((7,), (8,), []), ((9, 9), (9,), [9, 9])]
    with executed_queries(spark) as queries:
        for left, right, expected in cases:
            assert run(spark, common(LEFT, RIGHT), numbers(*left), numbers(*right)) == expected
    assert builds == [1]
    assert [operator in query.plan and query.jobs > 0 for query in queries] == [True] * len(cases)


def test_joins_and_unions_of_single_partitions_run_as_one_stage(spark):
    @rule(like="left")
    def counts(left, right):
        joined = left.join(right, "n").join(right.distinct(), "n")
        return joined.union(joined.distinct()).groupBy("n").agg(F.count("*").alias("rows")).select(F.col("rows").alias("n"))

    cases = [((1, 1, 2), (1, 2), [2, 3]), ((5, 6), (5, 5, 5), [4])]
    with executed_queries(spark) as queries:
        for left, right, expected in cases:
            assert run(spark, counts(LEFT, RIGHT), numbers(*left), numbers(*right)) == expected
    assert [("Exchange" in query.plan, query.stages) for query in queries] == [(True, 1)] * len(cases)


def test_limit_over_several_partitions_reads_the_current_rows(spark):
    """This limit shuffles, although its plan has no exchange."""

    @rule(like="left")
    def smallest(left, right):
        return left.join(right, "n").union(left.select((F.col("n") + 1).alias("n"))).orderBy("n").limit(1)

    for n in (1, 5):
        assert run(spark, smallest(LEFT, RIGHT), numbers(n), numbers(n)) == [n]


def test_empty_inputs_shared_inputs_and_constants_are_distinguished(session):
    @rule(like="left")
    def difference(left, *, right, least):
        return left.join(right, "n", "left_anti").where(F.col("n") >= least)

    both = numbers(1, 2, 3)
    for _ in range(2):
        assert run(session, difference(LEFT, right=RIGHT, least=1), both, numbers()) == [1, 2, 3]
        assert run(session, difference(LEFT, right=RIGHT, least=1), both, both) == []
        assert run(session, difference(LEFT, right=RIGHT, least=1), both, numbers(2)) == [1, 3]
        assert run(session, difference(LEFT, right=RIGHT, least=2), both, numbers(2)) == [3]


def test_all_column_types_and_chunk_layouts_are_preserved(session):
    rows = rows_of("changes", CHANGES)
    for table in (rows.slice(0, 1), rows.slice(3), pa.concat_tables([rows.slice(0, 0), rows.slice(0, 3), rows.slice(3)])):
        inputs = {"left": Relation.of(table, schema_of("changes"))}
        assert sorted_rows(collected(session, {"output": materialized(LEFT)}, inputs)["output"]) == sorted_rows(table)


@pytest.mark.parametrize("partitions", [1, 2])
def test_failed_run_does_not_affect_the_next(spark, partitions):
    @rule(like="rows")
    def divided(rows):
        return rows.repartition(partitions).selectExpr("12 div n as n")

    assert run(spark, divided(LEFT), numbers(3)) == [4]
    with pytest.raises(PySparkException, match="DIVIDE_BY_ZERO"):
        run(spark, divided(LEFT), numbers(0))
    assert run(spark, divided(LEFT), numbers(6)) == [2]


def test_least_recently_used_plan_is_dropped(spark, monkeypatch):
    monkeypatch.setattr(prepared, "CAPACITY", 2)
    builds = []

    @rule(like="rows")
    def plus(rows, *, amount):
        builds.append(amount)
        return rows.select((F.col("n") + amount).alias("n"))

    for amount in (1, 2, 1, 3, 1, 2):
        assert run(spark, plus(LEFT, amount=amount), numbers(0)) == [amount]
    assert builds == [1, 2, 3, 2]


def test_filters_share_one_probe_and_empty_branches_are_skipped(session):
    @rule(like="rows", probed=True)
    def above(rows, *, least):
        return rows.where(F.col("n") > least)

    filters = {"some": above(LEFT, least=1), "none": above(LEFT, least=3), "chained": above(above(LEFT, least=0), least=5)}
    with executed_queries(session) as queries:
        results = collected(session, {name: materialized(each) for name, each in filters.items()}, {"left": numbers(1, 2)})
    assert {name: rows["n"].to_pylist() for name, rows in results.items()} == {"some": [2], "none": [], "chained": []}
    assert [(each.description, each.jobs) for each in queries] == [
        ("pfspark: probes.non_empty", 1),
        ("pfspark: dataframe_ops.materialized", 1),
    ]


def test_supplied_session_keeps_its_settings_and_prepares_no_plans(spark, monkeypatch):
    monkeypatch.delattr(prepared, "_Plan")
    monkeypatch.delattr(prepared, "_Jvm")
    supplied, active = spark.newSession(), SparkSession.getActiveSession()
    settings = supplied.conf.getAll
    assert run(supplied, materialized(LEFT), numbers(1)) == [1]
    assert supplied.conf.getAll == settings
    assert SparkSession.getActiveSession() is active
