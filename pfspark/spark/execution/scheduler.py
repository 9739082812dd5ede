"""The scheduler: run each required step (node) of a graph once, on Spark, as soon as its inputs are ready.

A step is skipped if the inputs that its rule declares in `drives` or `needs` are empty, and so are the steps that only it would
read. An inline rule is fused into the plans of its readers; if it is a filter, `spark.graph.probes` finds out whether it is
empty. Every other step is materialized. A result within the limits of `spark.data.limits` is cached and reused as a local
relation, which keeps plans short. Any other result stays on the executors. The small steps that are ready share one query or job
(`spark.execution.batches`).
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from functools import partial
from typing import Any, cast

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType

from pfspark.errors import LakeError
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.state_schemas import VIEWS
from pfspark.spark.data import arrow_offsets, limits
from pfspark.spark.data.conversion import SINGLE_PARTITION_ROWS, Session, struct, to_arrow
from pfspark.spark.data.relation import Relation, conformed
from pfspark.spark.execution import batches, small
from pfspark.spark.graph import dag
from pfspark.spark.graph.dag import Node, node
from pfspark.spark.graph.probes import Marks, Probe, is_filter, marks_in, plan_marks, plan_probes, with_marks
from pfspark.spark.graph.pushdown import narrowed
from pfspark.spark.graph.step import Input, Step
from pfspark.spark.graph.traversal import steps
from pfspark.spark.jobs import labels
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.jobs.watchdog import report_progress
from pfspark.spark.scratch import scopes
from pfspark.spark.scratch.checkpoint import CHECKPOINTS, Materializer

MAX_CONCURRENT_STEPS = 8
"""Maximum number of steps that run at once. It exceeds the core count, because a small step spends most time on planning."""
NARROWED_ROWS = 1_000
"""The rows above which a filter of an input costs less than sending all of it to a step."""
SMALL_BYTES = 16 << 20
"""Largest input of a small step, which is sent to the executor as part of its only task."""


@scopes.scoped
def evaluate(
    spark: Session, outputs: Mapping[str, DataFrame], sources: Mapping[str, Relation], materializer: Materializer = CHECKPOINTS
) -> dict[str, Relation]:
    """Materialize the `outputs` of a graph, with its named inputs bound to `sources`.

    If `spark` is a function, it is called only when a step needs a session, and must always return the same one. Jobs run in the
    caller's job group. The first error of a step is raised unchanged. The scratch data of the other steps is removed, because no
    plan of the caller can read it.
    """
    rule_count = sum(
        step.rule is not None for step in steps(outputs.values())
    )  # preparing a thread takes several calls to the JVM
    with (
        small.keeping_active_session(),
        inheriting_thread_pool(spark, min(MAX_CONCURRENT_STEPS, max(rule_count, len(outputs), 1))) as pool,
    ):
        execution = Execution(spark, sources, pool, materializer)
        try:
            return execution.execute(outputs)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
            execution.release()  # its reference cycles would keep their scratch data


def collect(spark: Session, relation: Relation) -> pa.Table:
    """Collect a relation that is known to be small.

    Raises:
        LakeError: If it has more than `limits.MAX_ROWS` rows.
    """
    if relation.rows is not None:
        return relation.rows
    rows = to_arrow(relation.frame(spark() if callable(spark) else spark).limit(limits.MAX_ROWS + 1))
    if rows.num_rows > limits.MAX_ROWS:
        raise LakeError(
            f"The result has more than {limits.MAX_ROWS:,} rows, which is the limit for the driver. Narrow the request to one "
            "organization, store or folder, or query the tables with `pfspark sql`."
        )
    return conformed(rows, relation.columns)


def result_schema(step: Node, of_input: Callable[[Node], StructType]) -> StructType:
    """Return the declared columns of a node."""
    if step.rule is None:
        return of_input(step)
    if returns := step.rule.returns:
        declared = VIEWS.get(returns) or INTERMEDIATE_SCHEMAS.get(returns)
        schema = struct(declared.ddl if declared else returns)
    else:
        schema = result_schema(step.inputs_for([step.rule.like])[0], of_input)
    return StructType([*schema, *struct(step.rule.adds)]) if step.rule.adds else schema


class Execution:
    """The state of one graph execution. The calling thread schedules the steps, and pool threads compute them."""

    def __init__(
        self,
        spark: Session,
        sources: Mapping[str, Relation],
        pool: ThreadPoolExecutor,
        materializer: Materializer = CHECKPOINTS,
    ) -> None:
        self._spark, self._materializer = spark, materializer
        self._sources = sources
        self._label = labels.prefix()
        self._probes: dict[Node, Probe] = {}
        self._filters: dict[Node, list[Node]] = {}
        """The filters for which each step returns marks, if it is small."""
        self._marks: dict[Relation, Marks] = {}
        self._pool = pool
        self.results: dict[Node, Relation] = {}
        self._requested: set[Node] = set()
        self._outputs: dict[Node, Relation] = {}
        self._missing_inputs: dict[Node, int] = {}
        """The number of unfinished inputs that each step is waiting for."""
        self._readers: dict[Node, list[Node]] = defaultdict(list)
        self._ready: deque[Node] = deque()
        self._running: dict[Future[Any], Callable[[Any], None]] = {}
        """The running futures, each with the callback that receives its result."""
        self._unbatched: dict[Node, Step] = {}
        """The small steps that wait for the next batch."""
        self._batch_is_running = False
        self._narrowed: dict[tuple[Node, Node], Relation] = {}
        """The part of an input that a step needs, by step and input."""

    def execute(self, outputs: Mapping[str, DataFrame]) -> dict[str, Relation]:
        """Materialize the output nodes and the steps that they depend on."""
        self._probes = plan_probes(outputs.values())
        self._filters = plan_marks(outputs.values())
        self._requested = {*map(node, outputs.values())}
        for step in map(node, outputs.values()):
            self._request(step)
        while self._ready or self._running or self._unbatched:
            while self._ready:
                self._advance(self._ready.popleft())
            if self._unbatched and not self._batch_is_running:
                self._submit_batch()
            done, _ = wait(self._running, return_when=FIRST_COMPLETED)
            for future in done:
                self._running.pop(future)(future.result())
        return {name: self._outputs[node(each)] for name, each in outputs.items()}

    def release(self) -> None:
        """Drop the intermediate results."""
        self.results.clear()
        self._narrowed.clear()
        self._marks.clear()

    def _submit(self, work: Callable[[], Any], callback: Callable[[Any], None]) -> None:
        self._running[self._pool.submit(work)] = callback

    def _request(self, step: Node) -> None:
        if step not in self._missing_inputs:
            self._await(step, () if step.rule is None else step.inputs_for(step.rule.needs))
            for amended in step.inputs_for([step.rule.amends]) if step.rule else ():  # needed even if the step is skipped
                self._request(amended)

    def _await(self, step: Node, inputs: tuple[Node, ...]) -> None:
        """Mark the step as ready once the given inputs have results."""
        missing = {each for each in inputs if each not in self.results}
        self._missing_inputs[step] = len(missing)
        for each in missing:
            self._readers[each].append(step)
            self._request(each)
        if not missing:
            self._ready.append(step)

    def _advance(self, step: Node) -> None:
        """Complete a ready step without a job if possible. Otherwise wait for more of its inputs, or submit it."""
        if step.rule is None:
            self.complete(step, self._input(step))
        elif self.can_skip(step):
            amended = step.inputs_for([step.rule.amends])
            if not amended:
                self.complete(step, Relation.empty(self.schema(step)))
            elif amended[0] in self.results:
                self.complete(step, self.results[amended[0]])
            else:
                self._await(step, amended)
        elif marked := self._marked_rows(step):
            self.complete(step, marked)
        elif pending := self._pending(step):
            self._await(step, pending)
        elif table := self._table_to_narrow(step):
            self._submit(partial(self._narrow, step), partial(self._continue_with, step, table))
        elif step.rule.inline and step not in self._requested:
            self.complete(step, self._fused(step))
        elif (small_step := self._small_step(step)) and batches.accepts(self._session(), small_step):
            self._unbatched[step] = small_step
        else:
            self._submit(partial(self._materialize, step, self._fused(step)), partial(self.complete, step))

    def _marked_rows(self, step: Node) -> Relation | None:
        """Return the result of a filter if Spark has already marked its rows."""
        unfiltered = self.results.get(step.inputs[0]) if is_filter(step) else None
        if unfiltered is None or unfiltered.rows is None or step not in (marks := self._marks.get(unfiltered, {})):
            return None
        result = Relation.of(unfiltered.rows.filter(marks[step]), self.schema(step))
        self._marks[result] = {each: passes.filter(marks[step]) for each, passes in marks.items()}
        return result

    def _table_to_narrow(self, step: Node) -> Node | None:
        """Return the large input of a step that its `pushdown` has yet to reduce."""
        if step.rule is None or step.rule.pushdown is None:
            return None
        [table] = step.inputs_for([step.rule.pushdown.table])
        rows = self.results[table]
        if rows.fused and all(leaf.is_cached for leaf in self._leaves(rows.fused)):  # a filter would make it a lazy plan
            return None
        return table if rows.estimated_rows > NARROWED_ROWS and (step, table) not in self._narrowed else None

    def _narrow(self, step: Node) -> Relation:
        assert step.rule is not None and step.rule.pushdown is not None
        table, keys = step.inputs_for([step.rule.pushdown.table, step.rule.pushdown.keys])
        rows, few = self.results[table], self.results[keys]
        if few.fused and self._small_step(few.fused):
            few = self._materialize(keys, few)
        return narrowed(rows, few, step.rule.pushdown)

    def _continue_with(self, step: Node, table: Node, rows: Relation) -> None:
        self._narrowed[step, table] = rows
        self._ready.append(step)

    def _result(self, step: Node, of_input: Node) -> Relation:
        """Return an input as a step reads it."""
        return self._narrowed.get((step, of_input)) or self.results[of_input]

    def _submit_batch(self) -> None:
        count = batches.fitting([*self._unbatched.values()])
        batch = {step: self._unbatched.pop(step) for step in [*self._unbatched][:count]}
        self._batch_is_running = True
        self._submit(partial(self._materialize_batch, batch), self._complete_batch)

    def _materialize_batch(self, batch: Mapping[Node, Step]) -> dict[Node, Relation]:
        results = batches.collect(self._session(), [*batch.values()], self._label_of(*batch))
        return {step: self._small_result(step, self._fused(step), rows) for step, rows in zip(batch, results, strict=True)}

    def _small_result(self, step: Node, plan: Relation, rows: pa.Table) -> Relation:
        """Separate the rows that a small step has returned from their marks."""
        result = self._cached_or_kept(step, plan, rows)
        if plan.fused in self._filters and limits.can_cache(rows):  # otherwise it was computed again, in any order
            self._marks[result] = marks_in(rows, self._filters[plan.fused])
        return result

    def _complete_batch(self, results: Mapping[Node, Relation]) -> None:
        self._batch_is_running = False
        report_progress()  # the watchdog sees only the jobs of the parent session
        for step, result in results.items():
            self.complete(step, result)

    def _pending(self, step: Node) -> tuple[Node, ...]:
        """Return the nodes to wait for next. Those that may allow the step to be skipped come first."""
        assert step.rule is not None
        for inputs in (step.inputs_for(step.rule.drives), step.inputs):
            if pending := tuple(each for each in inputs if each not in self.results):
                return pending
        probe = self._probes.get(step)
        # Probing a table scan would read the table once more.
        if probe and probe.node not in self.results and all(leaf.count is not None for leaf in self._leaves(step)):
            return (probe.node,)
        return ()

    def can_skip(self, step: Node) -> bool:
        """Return whether the results so far show that the rule has nothing to do."""
        assert step.rule is not None
        if (probe := self._probes.get(step)) and probe.node in self.results:
            return probe.position not in collect(self._session, self.results[probe.node])["position"].to_pylist()
        if step.rule.splits and all(each in self.results for each in step.inputs_for(step.rule.drives)):
            return self._estimated_rows(step.inputs_for(step.rule.drives)) <= dag.BLOCK_ROWS
        drives, needs = (
            [each in self.results and self.results[each].is_empty for each in step.inputs_for(names)]
            for names in (step.rule.drives, step.rule.needs)
        )
        return bool(drives and all(drives)) or any(needs)

    def complete(self, step: Node, result: Relation) -> None:
        """Record the result of a step, and wake the steps that were waiting for it."""
        self.results[step] = result
        for reader in self._readers.pop(step, ()):
            self._missing_inputs[reader] -= 1
            if not self._missing_inputs[reader]:
                self._ready.append(reader)
        if step in self._requested:
            if result.count is None:  # a lazy input, or a fused step that was passed through
                self._submit(partial(self._materialize, step, result), partial(self._outputs.__setitem__, step))
            else:
                self._outputs[step] = result

    def _materialize(self, step: Node, plan: Relation) -> Relation:
        """Compute a node. If its inputs are cached, its result is probably small too, and one job can return it."""
        with labels.labelled(self._session(), self._label_of(step)):
            rows = None
            if plan.fused and (small_step := self._small_step(plan.fused)):
                return self._small_result(step, plan, arrow_offsets.repaired(small.collect(self._session(), small_step)))
            if plan.fused and all(leaf.is_cached for leaf in self._leaves(plan.fused)):
                rows = to_arrow(self._frame(plan).limit(_row_limit()))
            return self._cached_or_kept(step, plan, rows)

    def _cached_or_kept(self, step: Node, plan: Relation, rows: pa.Table | None) -> Relation:
        """Return the collected `rows` if the cache can hold them. Otherwise run the plan and keep its result on the executors."""
        schema = self.schema(step)
        if rows is not None and limits.can_cache(rows):
            return Relation.of(rows, schema)
        with scopes.recording() as read:
            frame = self._frame(plan).select(*schema.names)
        if step.rule and step.rule.recomputed and plan.estimated_rows > limits.cache_rows():
            leaves = self._leaves(step)
            if all(leaf.count is not None for leaf in leaves) and (count := frame.count()) > limits.cache_rows():
                return Relation(lambda _spark: frame, schema=schema, count=count, scratch=read)
        materialized = self._materializer.keep(frame)
        if not materialized.rows:
            return Relation.empty(schema)
        if materialized.rows <= limits.cache_rows() and (rows := materialized.fetch(limits.FETCH_BYTES)) is not None:
            return Relation.of(rows, schema)
        return materialized.relation(schema)

    def _label_of(self, step: Node, *others: Node) -> str:
        names = " + ".join(each.rule.name if each.rule else each.name for each in (step, *others))
        return ": ".join(filter(None, (self._label, step.phase, names)))

    def _fused(self, step: Node) -> Relation:
        """Return the step as a lazy relation, to be fused into the plans that read it."""
        inputs = {each: self._result(step, each) for each in step.inputs}
        estimated_rows = max((each.estimated_rows for each in inputs.values()), default=0)
        return Relation(
            lambda spark: step.call(lambda each: inputs[each].frame(spark)), estimated_rows=estimated_rows, fused=step
        )

    def _estimated_rows(self, inputs: Iterable[Node]) -> int:
        """Return the row count of the largest table that the given nodes read."""
        return max((self.results[each].estimated_rows for each in inputs), default=0)

    def _frame(self, relation: Relation) -> DataFrame:
        return self._materializer.in_session(self._session(), relation.frame, relation.estimated_rows)

    def _session(self) -> SparkSession:
        """Return the session, starting it on first use: a graph whose steps are all skipped needs none."""
        return self._spark() if callable(self._spark) else self._spark

    def _leaves(self, step: Node) -> list[Relation]:
        """Return the inputs of a step and of the inline rules fused into it, each once."""
        inputs = (self._result(step, each) for each in step.inputs)
        return [*dict.fromkeys(leaf for result in inputs for leaf in (self._leaves(result.fused) if result.fused else [result]))]

    def _small_step(self, step: Node) -> Step | None:
        """Describe a step for `small.collect`, or return None if an input is not small."""
        leaves = self._leaves(step)
        inputs = [Input(leaf.rows, leaf.schema, leaf.frame) for leaf in leaves if leaf.schema and _is_small(leaf)]
        if len(inputs) < len(leaves):
            return None
        filters = self._filters.get(step, ())

        def build(frames: Sequence[DataFrame]) -> DataFrame:
            # A limit over several partitions would add a shuffle that a prepared plan does not repeat.
            return with_marks(self._build(step, dict(zip(leaves, frames, strict=True))), filters).coalesce(1).limit(_row_limit())

        mark_keys = (_rule_key(each, lambda _input: Input) for each in filters)
        return Step((self._key(step, leaves), *mark_keys, _row_limit()), inputs, build)

    def _key(self, step: Node, leaves: Sequence[Relation]) -> Hashable:
        def of_input(each: Node) -> Hashable:
            result = self._result(step, each)
            return self._key(result.fused, leaves) if result.fused else (Input, leaves.index(result))

        return _rule_key(step, of_input)

    def _build(self, step: Node, built: dict[Relation, DataFrame]) -> DataFrame:
        for result in map(partial(self._result, step), step.inputs):
            if result.fused and result not in built:
                built[result] = self._build(result.fused, built)
        return cast(DataFrame, step.call(lambda each: built[self._result(step, each)]))

    def _input(self, step: Node) -> Relation:
        return cast(Relation, step.bindings["relation"]) if step.bindings else self._sources[step.name]

    def schema(self, step: Node) -> StructType:
        """Return the declared columns of a node."""
        return result_schema(step, lambda leaf: self._input(leaf).schema or self._frame(self._input(leaf)).schema)


def _rule_key(step: Node, of_input: Callable[[Node], Hashable]) -> Hashable:
    assert step.rule is not None
    return step.rule.body, *step.arguments(of_input).items()


def _is_small(leaf: Relation) -> bool:
    return leaf.is_cached and leaf.estimated_rows <= SINGLE_PARTITION_ROWS and leaf.nbytes <= SMALL_BYTES


def _row_limit() -> int:
    """Return one more than the cache holds, so that a result that is too large can be recognized."""
    return limits.cache_rows() + 1
