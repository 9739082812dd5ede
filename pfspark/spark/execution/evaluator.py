"""Evaluation of rules on relations, and the only ways in which results reach the driver."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import reduce
from itertools import islice
from operator import and_
from typing import Any, cast

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.spark.data import limits
from pfspark.spark.data.arrow_keys import semi_join
from pfspark.spark.data.conversion import Session
from pfspark.spark.data.relation import Fetched, Relation, Unfetched, conformed
from pfspark.spark.execution.scheduler import collect, evaluate, result_schema
from pfspark.spark.graph.dag import Node, node
from pfspark.spark.graph.traversal import steps
from pfspark.spark.lazy_session import SessionHolder
from pfspark.spark.scratch import leases, scopes
from pfspark.spark.scratch.checkpoint import CHECKPOINTS, Materializer, fetch_all_if_small, fetch_if_few, rebound

PUSHED_KEYS = 1_000
"""Maximum number of keys that are also pushed down as IN predicates, which let Delta skip files."""

PAGE_ROWS = 20_000
"""Average rows per page of a streamed result."""

FEW_ROWS = 4_000
"""The rows that `run_few` fetches by default. They may have 8 KiB each."""

EAGER_ROWS = 2_000
"""Maximum rows of each input of a query that is computed at once, rather than returned as a lazy plan."""


class Evaluator(SessionHolder):
    """Runs graphs whose inputs are `Relation.node` values. Spark is started when the first step needs it.

    The `run` methods and `plan` turn a node into a `Relation`. The `dataframe` methods hand a result to Spark's own API, and
    `collect`, `pages` and `records` bring it to the driver. A method that hands out no DataFrame is a scope of its own.
    """

    def __init__(self, spark: Session, materializer: Materializer = CHECKPOINTS) -> None:
        """`spark` is a session or a function that starts one."""
        super().__init__(spark)
        self.materializer = materializer

    def run_all(self, outputs: Mapping[str, DataFrame], inputs: Mapping[str, Relation] | None = None) -> dict[str, Relation]:
        """Materialize several nodes, computing shared steps once. `inputs` binds the graph's named sources."""
        return evaluate(self.session, outputs, inputs or {}, self.materializer)

    def run(self, output: DataFrame) -> Relation:
        """Materialize a node. The result has a row count."""
        return self.run_all({"output": output})["output"]

    @scopes.scoped
    def run_few(self, output: DataFrame, max_rows: int = FEW_ROWS) -> Relation:
        """Materialize a node whose result is expected to have at most `max_rows` rows.

        Such a result is fetched with one query, even if the inputs are large tables. Any other is computed again, by `run`.
        """
        inputs = [*_inputs(output)]
        if all(each.is_cached for each in inputs):
            return self.run(output)
        plan, rows_read = self.plan(output), max(each.estimated_rows for each in inputs)
        rows = fetch_if_few(self.materializer.in_session(self.spark, plan.frame, rows_read), max_rows)
        return self.run(output) if rows is None else Relation.of(rows, plan.columns)

    def plan(self, output: DataFrame) -> Relation:
        """Return a node as a single lazy query plan. Shared steps are repeated in it, so the graph must be shallow."""

        def schema_of(step: Node) -> StructType:
            return result_schema(step, lambda leaf: _relation(leaf).columns)

        def build(spark: SparkSession) -> DataFrame:
            built: dict[Node, DataFrame] = {}
            for step in steps([output]):
                rows = step.call(built.__getitem__) if step.rule else _relation(step).frame(spark)
                # Readers see the same columns as if the step had been materialized.
                built[step] = rows.select(*schema_of(step).names) if step.rule and not step.rule.inline else rows
            return built[node(output)].select(*schema.names)

        schema = schema_of(node(output))
        return Relation(build, schema=schema)

    def run_or_plan(self, output: DataFrame) -> Relation:
        """Materialize a node if all its inputs are cached. Otherwise return its plan, into which filters can be pushed."""
        return self.run(output) if all(each.is_cached for each in _inputs(output)) else self.plan(output)

    def user_dataframe(self, result: Relation | DataFrame) -> DataFrame:
        """Return a relation or a node as a DataFrame in the user's session. Outside any scope, it gets a lease of its own.

        A node stays a lazy plan, unless its inputs are so small that planning it would cost more than computing it.
        """
        if not isinstance(result, Relation):
            is_tiny = all(each.is_cached and each.estimated_rows <= EAGER_ROWS for each in _inputs(result))
            result = self.run(result) if is_tiny else self.plan(result)
        with scopes.recording() as read:
            frame = rebound(result.frame(self.spark), self.spark)
        if not scopes.is_open():
            leases.grant(frame, self.materializer, read)
        return frame

    def sized_dataframe(self, relation: Relation, *, expect_few: bool = False) -> DataFrame:
        """Return a relation as a DataFrame in the session that suits its size, or a small result if only few rows are needed."""
        return self.materializer.in_session(self.spark, relation.frame, 0 if expect_few else relation.estimated_rows)

    def rows_to_append(self, relation: Relation) -> pa.Table | DataFrame:
        """Return a relation's cached rows, which can be appended without Spark, or else its `sized_dataframe`."""
        return relation.rows if relation.is_cached else self.sized_dataframe(relation)

    @scopes.scoped
    def move_to_executors(self, relation: Relation) -> Relation:
        """Move rows from the driver to the executors."""
        return self.materializer.keep(relation.frame(self.spark)).relation(relation.schema)

    def from_records(self, rows: Iterator[Mapping[str, Any]], schema: StructType | str) -> Relation:
        """Collect any number of rows that the driver produces. Only the first page stays there."""
        collected = Relation.of(list(islice(rows, PAGE_ROWS)), schema)
        while page := list(islice(rows, limits.MAX_ROWS)):
            collected = collected.union(self.move_to_executors(Relation.of(page, schema)))
        return collected

    def cache_if_small(self, relation: Relation, *, expect_few: bool = False) -> Relation:
        """Return a lazy relation as cached rows if it is within the limits, and unchanged otherwise."""
        return self.cache_all_if_small({"rows": relation}, expect_few=expect_few)["rows"]

    @scopes.scoped
    def cache_all_if_small(self, relations: Mapping[str, Relation], *, expect_few: bool = False) -> dict[str, Relation]:
        """Return each lazy relation as cached rows if it is within the limits. The relations share their queries."""
        attempts = {name: relation.try_fetch() for name, relation in relations.items() if relation.count is None}
        cached = {name: result for name, result in attempts.items() if isinstance(result, Relation)}
        frames = {
            name: self.sized_dataframe(relations[name], expect_few=True)
            for name in attempts
            if attempts[name] is Unfetched.NEEDS_SPARK
        }
        for name, rows in fetch_all_if_small(frames, expect_few=expect_few).items() if frames else ():
            cached[name] = Relation.of(rows, relations[name].columns)
        return {**relations, **cached}

    def matching(self, relation: Relation, keys: Relation) -> Relation:
        """Return the rows that equal a row of `keys` in all its columns: a cache lookup, or else a lazy semi join."""
        on = keys.columns.names
        if relation.is_empty or keys.is_empty:
            return Relation.empty(relation.columns)
        if relation.is_cached and keys.is_cached:
            return Relation.of(semi_join(relation.rows, keys.rows, on), relation.columns)
        pushed = self.collect(keys) if keys.count is not None and keys.count <= PUSHED_KEYS else None
        values = {name: pushed[name].unique().drop_null().to_pylist() for name in on} if pushed is not None else {}
        if not all(values.values()):
            return Relation.empty(relation.columns)
        narrowed = relation
        if values and relation.rows is None:
            narrowed = relation.where(lambda column: reduce(and_, (column(name).isin(values[name]) for name in on)))

        def build(spark: SparkSession) -> DataFrame:
            return narrowed.frame(spark).join(keys.frame(spark), on, "left_semi").select(*relation.columns.names)

        def fetch(row_filter: pc.Expression, names: Sequence[str]) -> Fetched:
            assert narrowed.fetch is not None
            rows = narrowed.fetch(row_filter, [*dict.fromkeys((*names, *on))])
            if rows is Unfetched.TOO_LARGE and sum(len(each) > 1 for each in values.values()) > 1:  # few of them may match
                return Unfetched.NEEDS_SPARK
            return rows if isinstance(rows, Unfetched) else semi_join(rows, pushed, on).select(names)

        can_fetch = bool(values) and narrowed.fetch is not None
        return Relation(build, schema=relation.schema, fetch=fetch if can_fetch else None)

    @scopes.scoped
    def collect(self, result: Relation | DataFrame) -> pa.Table:
        """Collect a relation or node that is known to be small, such as one row per organization.

        Raises:
            LakeError: If it has more than `limits.MAX_ROWS` rows.
        """
        return collect(self.session, result if isinstance(result, Relation) else self.run(result))

    @scopes.scoped
    def pages(self, result: Relation | DataFrame, order: Sequence[str]) -> Iterator[pa.Table]:
        """Yield a result of any size one page at a time, sorted ascending by the flat columns `order`, nulls last.

        Rows with equal sort keys share a page, so `order` should identify a row.
        """
        relation = self.run(result.node if isinstance(result, Relation) else result)
        keys = [(name, "ascending") for name in order]
        if relation.rows is not None or relation.estimated_rows <= PAGE_ROWS:
            yield self.collect(relation).sort_by(keys)
            return
        count = -(-relation.estimated_rows // PAGE_ROWS)
        ranges = relation.frame(self.spark).repartitionByRange(count, *map(F.asc_nulls_last, order))
        paged = self.materializer.keep(ranges.withColumn("_page", F.spark_partition_id()))
        for page in range(count):
            rows = self.collect(Relation.lazy(paged.frame.where(F.col("_page") == page)))
            yield conformed(rows, relation.columns).sort_by(keys)

    def records(self, result: Relation | DataFrame, order: Sequence[str]) -> Iterator[dict[str, Any]]:
        """Yield the rows of `pages` as dictionaries."""
        for page in self.pages(result, order):
            for batch in page.to_batches(PAGE_ROWS):
                yield from batch.to_pylist()


def _inputs(output: DataFrame) -> Iterator[Relation]:
    return (_relation(step) for step in steps([output]) if step.rule is None)


def _relation(leaf: Node) -> Relation:
    return cast(Relation, leaf.bindings["relation"])
