"""The scheduler runs each step once, when its inputs are ready, and only if an output needs it."""

from __future__ import annotations

import gc
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

import pyarrow as pa
import pytest
from pyspark.errors import AnalysisException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

import pfspark.spark.execution.scheduler
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.table import Column, Table
from pfspark.rules import dataframe_ops
from pfspark.rules.dataframe_ops import append, materialized, sent_now, union_all
from pfspark.sim.player import play
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.scheduler import MAX_CONCURRENT_STEPS, Execution, collect, evaluate
from pfspark.spark.graph import dag
from pfspark.spark.graph.dag import RULES, node, rule, source
from pfspark.spark.runtime import file_systems
from pfspark.spark.scratch.checkpoint import CHECKPOINTS, Materializer
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.sim.organizations import organization
from tests.support.frames import collected

pytestmark = pytest.mark.integration

TIMEOUT_S = 30.0
"""Seconds that a thread waits, so that a deadlock fails the test instead of hanging it."""

N = "n of a test"
"""The name of a schema with one column, `n`."""


@pytest.fixture(autouse=True)
def declared(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Register the schema `N`, and afterwards remove the rules that the test declared."""
    monkeypatch.setitem(INTERMEDIATE_SCHEMAS, N, Table(N, "a number", ("n",), (Column("n", "bigint", "the number"),)))
    rules = dict(RULES)
    yield
    RULES.clear()
    RULES.update(rules)


def numbers(*values: int) -> Relation:
    """Return a cached relation of the given numbers."""
    return Relation.of([{"n": n} for n in values], "n bigint")


def column(spark: SparkSession, output: DataFrame, **sources: Relation) -> list[int]:
    return sorted(collected(spark, {"wanted": output}, sources)["wanted"]["n"].to_pylist())


def test_input_schema_is_known_without_building_a_dataframe(spark: SparkSession) -> None:
    """Input rows are sent to Spark only if a plan reads them."""

    def fail_to_build(_spark: SparkSession) -> DataFrame:
        raise AssertionError("the DataFrame must not be built")

    rows = pa.table({"n": pa.array([3], pa.int64())})
    results = collected(
        spark, {"once": materialized(source("given"))}, {"given": Relation(fail_to_build, rows, schema=struct("n bigint"))}
    )
    assert results["once"].to_pylist() == [{"n": 3}]


@rule(N)
def above(rows: DataFrame, *, least: int) -> DataFrame:
    return rows.where(F.col("n") > least)


@rule(N)
def both(rows: DataFrame, *, others: DataFrame) -> DataFrame:
    return rows.join(others, "n", "left_semi")


def test_rule_accepts_dataframes_and_nodes(spark: SparkSession) -> None:
    """Given DataFrames, it returns a DataFrame. Given nodes, it returns a node without calling Spark."""
    assert [row["n"] for row in above(spark.range(4).toDF("n"), least=1).orderBy("n").collect()] == [2, 3]
    deferred = above(source("given"), least=1)
    assert not isinstance(deferred, DataFrame)
    assert column(spark, deferred, given=numbers(0, 1, 2, 3)) == [2, 3]


@pytest.mark.parametrize("inline", [False, True])
def test_independent_steps_run_concurrently(inline: bool, spark: SparkSession) -> None:
    """The first step waits for the second, so sequential execution would deadlock."""
    done = Event()

    @rule(N, inline=inline)
    def patient(rows: DataFrame) -> DataFrame:
        assert done.wait(TIMEOUT_S)
        return rows

    @rule(N, inline=inline)
    def prompt(rows: DataFrame) -> DataFrame:
        done.set()
        return rows

    rows_node = source("given")
    results = collected(spark, {"first": patient(rows_node), "second": prompt(rows_node)}, {"given": numbers(7)})
    assert {name: rows["n"].to_pylist() for name, rows in results.items()} == {"first": [7], "second": [7]}


def test_chain_longer_than_the_thread_pool_completes(spark: SparkSession) -> None:
    @rule(N)
    def more(rows: DataFrame) -> DataFrame:
        return rows.select((F.col("n") + 1).alias("n"))

    frame = source("given")
    for _ in range(3 * MAX_CONCURRENT_STEPS):
        frame = more(frame)
    assert column(spark, frame, given=numbers(0)) == [3 * MAX_CONCURRENT_STEPS]


def test_shared_step_runs_once(spark: SparkSession) -> None:
    built = []

    @rule(N)
    def counted(rows: DataFrame) -> DataFrame:
        built.append(1)
        return rows

    frame = counted(source("given"))
    outputs = {str(least): above(frame, least=least) for least in range(3)}
    results = collected(spark, outputs, {"given": numbers(1, 2)})
    assert {name: sorted(rows["n"].to_pylist()) for name, rows in results.items()} == {"0": [1, 2], "1": [2], "2": []}
    assert built == [1]


def test_input_that_fits_into_one_block_is_not_split(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    @rule(N, splits=True)
    def blocks(rows: DataFrame) -> DataFrame:
        return rows

    monkeypatch.setattr(dag, "BLOCK_ROWS", 2)
    assert column(spark, blocks(source("given")), given=numbers(1, 2)) == []
    assert column(spark, blocks(source("given")), given=numbers(1, 2, 3)) == [1, 2, 3]


def test_large_recomputed_result_keeps_its_input_and_is_not_copied(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    copies = []

    def keep(frame: DataFrame) -> Any:
        copies.append(frame.columns)
        return FILE_MATERIALIZER.keep(frame)

    monkeypatch.setenv(limits.CACHE_VARIABLE, "2")
    stored = above(source("given"), least=0)
    outputs = {"rows": dataframe_ops.with_known_count(union_all(stored, stored))}
    result = evaluate(spark, outputs, {"given": numbers(0, 1, 2, 3)}, Materializer(CHECKPOINTS.session_for, keep))["rows"]
    gc.collect()
    assert (result.count, len(copies), len(result.scratch)) == (6, 1, 1)
    assert sorted(collect(spark, result)["n"].to_pylist()) == [1, 1, 2, 2, 3, 3]


def test_inline_rule_is_fused_into_its_readers(spark: SparkSession) -> None:
    """Its plan becomes part of theirs, and its rows are not materialized."""

    @rule(N, inline=True)
    def doubled(rows: DataFrame) -> DataFrame:
        return rows.select((F.col("n") * 2).alias("n"))

    frame = doubled(source("given"))
    assert column(spark, above(frame, least=3), given=numbers(1, 2)) == [4]
    assert column(spark, frame, given=numbers(1, 2)) == [2, 4]


def test_session_is_chosen_by_input_size(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """The size propagates through inline rules. A small result of a large input is read in the default session again."""
    monkeypatch.setattr(pfspark.spark.execution.scheduler, "SINGLE_PARTITION_ROWS", 2)
    bulk = spark.newSession()
    seen = []

    @rule(N)
    def record_session(rows: DataFrame) -> DataFrame:
        seen.append(rows.sparkSession is bulk)
        return rows.where("n = 1")

    @rule(N, inline=True)
    def identity(rows: DataFrame) -> DataFrame:
        return rows

    sources = {"many": numbers(1, 2, 3), "few": numbers(1, 2)}
    frames = {"many": identity(identity(source("many"))), "few": source("few")}
    frames["last"] = record_session(record_session(frames["many"]))
    frames["alone"] = record_session(identity(frames["few"]))  # an identical step would reuse the plan of the last one
    results = collected(
        spark, frames, sources, Materializer(lambda session, rows: bulk if rows >= 3 else session, CHECKPOINTS.keep)
    )
    assert {name: rows["n"].to_pylist() for name, rows in results.items()} == {
        "many": [1, 2, 3], "few": [1, 2], "last": [1], "alone": [1],
    }  # fmt: skip
    assert sorted(seen) == [False, False, True]


def test_materializer_chooses_a_session_only_for_large_steps(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pfspark.spark.execution.scheduler, "SINGLE_PARTITION_ROWS", 69)
    row_counts = []

    def counting(session: SparkSession, rows: int) -> SparkSession:
        assert session is spark
        row_counts.append(rows)
        return session

    posted = [("10m", "post", {"store": "PFS1", "folder": "/F", "count": 70})]
    story = organization({"PFS1": "A", "PFS2": "A"}, posted, folders={"/F": ["PFS1", "PFS2"]}, end="30m")
    [*_] = play([story], spark, materializer=Materializer(counting, CHECKPOINTS.keep))
    assert row_counts and min(row_counts) >= 70


# --- large results ---


@rule(N)
def more(rows: DataFrame) -> DataFrame:
    return rows.select(F.explode(F.array("n", F.col("n") + 10)).alias("n"))


def execute(spark: SparkSession, outputs: Mapping[str, DataFrame], *values: int) -> tuple[dict[str, list[int]], Execution]:
    """Run the outputs on the input `values`, and return the numbers in each output together with the execution."""
    with ThreadPoolExecutor(MAX_CONCURRENT_STEPS) as threads:
        execution = Execution(spark, {"given": numbers(*values)}, threads, FILE_MATERIALIZER)
        results = execution.execute(outputs)
        return {name: sorted(collect(spark, rows)["n"].to_pylist()) for name, rows in results.items()}, execution


@pytest.fixture(params=["files", "checkpoints"])
def scan_operator(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """The operator that scans a result kept on the executors: Parquet files with a local master, or else a checkpoint."""
    monkeypatch.setenv(limits.CACHE_VARIABLE, "2")
    if request.param == "files":
        return "FileScan parquet"
    monkeypatch.setattr(file_systems, "executors_are_local", lambda spark: False)
    return "ExistingRDD"


def test_large_results_stay_on_the_executors(spark: SparkSession, scan_operator: str) -> None:
    """Readers scan it there, and it can still be collected. A small result of a large input is cached on the driver."""
    many = more(source("given"))
    few = above(many, least=12)
    last = both(many, others=few)
    results, execution = execute(spark, {"many": many, "last": last}, 1, 2, 3)
    assert results == {"many": [1, 2, 3, 11, 12, 13], "last": [13]}
    assert (execution.results[node(many)].rows, execution.results[node(many)].estimated_rows) == (None, 6)
    assert scan_operator in plan(execution.results[node(many)].frame(spark))
    assert execution.results[node(few)].rows == pa.table({"n": pa.array([13], pa.int64())})


def plan(frame: DataFrame) -> str:
    return str(frame._jdf.queryExecution().toString())


def test_cached_inputs_with_a_result_above_the_cap_lose_no_rows(spark: SparkSession, scan_operator: str) -> None:
    many = more(source("given"))
    results, execution = execute(spark, {"many": many}, 1, 2)
    assert results == {"many": [1, 2, 11, 12]}
    assert execution.results[node(many)].rows is None


def test_few_rows_above_the_byte_limit_stay_on_the_executors(
    spark: SparkSession, scan_operator: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "FETCH_BYTES", 1)
    few = above(source("given"), least=2)
    results, execution = execute(spark, {"few": few}, 1, 2, 3)
    assert results == {"few": [3]}
    assert scan_operator in plan(execution.results[node(few)].frame(spark))


def test_refused_checkpoint_fails_instead_of_collecting(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(_frame: DataFrame, *_args: Any, **_named: Any) -> DataFrame:
        raise AnalysisException("[NOT_SUPPORTED_WITH_SERVERLESS] PERSIST TABLE is not supported on serverless compute.")

    monkeypatch.setenv(limits.CACHE_VARIABLE, "2")
    monkeypatch.setattr(file_systems, "executors_are_local", lambda spark: False)
    monkeypatch.setattr(type(spark.range(1)), "localCheckpoint", refused)
    many = more(source("given"))
    with pytest.raises(AnalysisException, match="NOT_SUPPORTED"):
        execute(spark, {"last": above(many, least=3)}, 1, 2, 3)


@pytest.mark.parametrize(("send_now", "expected"), [(False, []), (True, [1, 2, 3])])
def test_filter_over_a_large_input_is_probed(
    send_now: bool, expected: list[int], spark: SparkSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The branch behind an empty filter is not built."""
    flagged = Table("of a test", "a number", ("n",), (Column("n", "bigint", "it"), Column("send_now", "boolean", "whether")))
    monkeypatch.setitem(INTERMEDIATE_SCHEMAS, flagged.name, flagged)
    monkeypatch.setenv(limits.CACHE_VARIABLE, "2")
    built = []

    @rule(flagged.name)
    def decided(rows: DataFrame) -> DataFrame:
        return rows.withColumn("send_now", F.lit(send_now))

    @rule(N)
    def downstream(rows: DataFrame) -> DataFrame:
        built.append(send_now)
        return rows.select("n")

    frame = above(downstream(sent_now(decided(source("given")))), least=0)
    assert execute(spark, {"last": frame}, 1, 2, 3)[0] == {"last": expected}
    assert built == [True] * send_now


def test_unions_of_large_inputs_keep_all_rows(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(limits.CACHE_VARIABLE, "2")
    many, none = more(source("given")), above(more(source("given")), least=99)
    for frame, expected in (
        (union_all(many, none), [1, 2, 3, 11, 12, 13]), (union_all(none, none), []),
        (append(none, many), [1, 2, 3, 11, 12, 13]), (append(many, none), [1, 2, 3, 11, 12, 13]),
    ):  # fmt: skip
        assert execute(spark, {"last": above(frame, least=0)}, 1, 2, 3)[0] == {"last": expected}


def never(*frames: Any, **named: Any) -> DataFrame:
    raise AssertionError("built")


def test_rule_with_empty_driving_inputs_is_skipped(spark: SparkSession) -> None:
    """Its other inputs are skipped too. It runs if any driving input has a row."""

    @rule(N)
    def unneeded(rows: DataFrame) -> DataFrame:
        return never()

    @rule(N)
    def either(one: DataFrame, other: DataFrame, *, extra: DataFrame) -> DataFrame:
        return one.unionByName(other).unionByName(extra)

    none, some = numbers(), numbers(1)
    extra = unneeded(source("some"))
    assert column(spark, either(source("none"), source("none"), extra=extra), none=none, some=some) == []
    assert column(spark, either(source("none"), source("some"), extra=source("some")), none=none, some=some) == [1, 1]
    hidden = above(source("some"), least=0)
    assert column(spark, either(hidden, source("none"), extra=source("none")), none=none, some=some) == [1]


def test_rule_with_an_empty_required_input_is_skipped(spark: SparkSession) -> None:
    @rule(N, needs=("one", "other"))
    def joined(one: DataFrame, other: DataFrame) -> DataFrame:
        return never()

    none, some = numbers(), numbers(1)
    assert column(spark, joined(source("some"), source("none")), none=none, some=some) == []
    assert column(spark, joined(source("none"), source("some")), none=none, some=some) == []


def test_skipped_rule_returns_the_amended_input(spark: SparkSession) -> None:
    @rule(drives=("changed",), amends="view")
    def amended(view: DataFrame, *, changed: DataFrame) -> DataFrame:
        return view.unionByName(changed)

    output = amended(above(source("view"), least=1), changed=source("changed"))
    assert column(spark, output, view=numbers(1, 2), changed=numbers()) == [2]
    assert column(spark, output, view=numbers(1, 2), changed=numbers(9)) == [2, 9]


def test_first_error_is_raised_unchanged(spark: SparkSession) -> None:
    """The traceback is that of the failed step, however many steps depend on it."""

    @rule(N)
    def faulty(rows: DataFrame) -> DataFrame:
        raise ValueError("no such thing")

    def traceback(dependents):
        frame = faulty(source("given"))
        for _ in range(dependents):
            frame = above(frame, least=0)
        with pytest.raises(ValueError, match="no such thing") as raised:
            evaluate(spark, {"wanted": frame}, {"given": numbers(1)})
        return [each.name for each in raised.traceback]

    names = traceback(0)
    assert names[-1] == "faulty"
    assert traceback(30) == names


def test_steps_inherit_the_callers_job_group(spark: SparkSession) -> None:
    """Canceling the group therefore cancels their jobs."""
    seen = []

    @rule(N)
    def record_group(rows: DataFrame) -> DataFrame:
        seen.append(spark.sparkContext.getLocalProperty("spark.jobGroup.id"))
        return rows

    spark.sparkContext.setJobGroup("round of a test", "a round")
    try:
        assert column(spark, record_group(source("given")), given=numbers(1)) == [1]
    finally:
        spark.sparkContext.setLocalProperty("spark.jobGroup.id", None)
    assert seen == ["round of a test"]
