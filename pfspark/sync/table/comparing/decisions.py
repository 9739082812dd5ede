"""Decide what a pass sends, writes and records for each key, and count the results. The rules are in `row_decisions`.

A first copy has no records yet, and rows on only one side. A key is *settled* if nothing remains to be sent or written for it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.model.units import counted
from pfspark.rules import row_checks, row_decisions, row_totals, row_versions
from pfspark.rules.row_decisions import ROWS, Allowed, Mode, Shape
from pfspark.rules.row_totals import Totals
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.change_sets.batches import checksum_of, digests_of
from pfspark.sync.table.change_sets.manifests import SharedVersion
from pfspark.sync.table.comparing.inputs import Inputs, read_inputs
from pfspark.sync.table.comparing.scope import Scope, choose_keys
from pfspark.sync.table.comparing.user_changes import warn_about_feed
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import is_bulk, lazy
from pfspark.sync.table.state.parts import Tally


class Subject(NamedTuple):
    """All that the steps which work on rows know about the pass.

    Attributes:
        table: The user's table, or None if the pass creates or replaces it.
        schema: The portable schema that holds the values of both sides, and `key` the names of its key columns.
        identity: The expressions for the key and the hash of a row in that schema.
        writer: The label of the versions that the table sends.
        tally: The counts of the records before the pass.
    """

    evaluator: Evaluator
    table: TableView | None
    schema: StructType
    key: tuple[str, ...]
    identity: RowIdentity
    writer: str
    tally: Tally


@dataclass(frozen=True)
class Decisions:
    """What to send, write and record for each key, with the inputs from which later steps can decide again.

    Attributes:
        rows: A decision for each key that is not settled. In a first copy, they are a plan that each reader computes.
        shared: In a large first copy, the version that every key gets, if each is then settled. No record need be stored.
    """

    subject: Subject
    inputs: Inputs
    mode: Mode
    rows: Relation
    totals: Totals
    shared: SharedVersion | None = None

    @property
    def evaluator(self) -> Evaluator:
        """The evaluator that runs the queries of this pass."""
        return self.subject.evaluator

    @property
    def untouched_rows(self) -> int:
        """The number of previously synchronized rows for which this pass has made no decision, so that their records stay."""
        return self.subject.tally.rows - self.totals.recorded_rows

    @property
    def untouched_waiting_rows(self) -> int:
        """The number of `untouched_rows` with an unsent or unwritten change. It is 0 if the scope includes the waiting keys."""
        # `waiting_rows` counts all such rows before the pass, and `waited_rows` those for which it has made a decision.
        return 0 if self.inputs.scope.has_waiting_keys else self.subject.tally.waiting_rows - self.totals.waited_rows

    @property
    def known_rows(self) -> int:
        """The number of rows that both sides had before the pass."""
        return self.untouched_rows - self.untouched_waiting_rows + self.totals.known

    @property
    def implied_rows(self) -> int:
        """The number of rows that the table must have before the write, judging by the records and the compared keys.

        If the actual count differs, users have changed keys that the pass has not compared.
        """
        totals, before = self.totals, self.subject.tally.table_rows
        # `rows_in_table` counts each compared key once, so the keys that are null or repeated are replaced with their row count.
        in_scope = totals.rows_in_table - totals.invalid_keys + totals.invalid_rows
        if self.inputs.scope.has_waiting_keys or before is None:
            return self.untouched_rows + in_scope
        # Waiting keys were skipped, so start from the last row count, and replace the former rows of the compared keys.
        return before - totals.rows_at_last_pass + in_scope

    def materialized(self) -> Decisions:
        """Return the decisions with their `rows` computed and stored, if they are still a lazy plan.

        Call this before filtering on `action`, which would become a huge expression in a plan.
        """
        # A relation has a `count` only once it is computed.
        return self if self.rows.count is not None else replace(self, rows=self.evaluator.run(self.rows.node))


def compare_rows(plan: Plan) -> Decisions:
    """Compare the table with the replicated rows, and return what to send, write and record for each key.

    Where possible, only the keys that have changed on either side are compared. If the table's change feed then turns out to
    contradict the records or the table, this logs a warning and compares all rows.
    """
    observed, both, scope = plan.observed, plan.columns, choose_keys(plan)
    subject = Subject(
        observed.lookup.evaluator, observed.table, both.schema, both.key, both.identity, plan.writer.label, observed.tally
    )
    decisions = decide(subject, inputs := read_inputs(plan, scope), _initial_mode(plan, inputs))
    if observed.user_commits and (doubt := _doubt_about_feed(decisions)):
        warn_about_feed(observed.request, doubt)
        return decide(subject, inputs := read_inputs(plan, Scope(scope.changed, is_full=True)), _initial_mode(plan, inputs))
    return decisions


def decide(subject: Subject, inputs: Inputs, mode: Mode) -> Decisions:
    """Decide what to send, write and record for each key of the `inputs`, as far as the `mode` allows.

    A later step that holds or leaves out some changes calls this again, with amended inputs or a narrower mode.
    """
    evaluator, mode = subject.evaluator, replace(mode, shape=_shape(inputs))
    # Any shape other than GENERAL means that there are no records, and that only one side has rows.
    is_first_copy = mode.shape is not Shape.GENERAL and not subject.tally.keys  # only the first one can replace records
    if is_first_copy and (alike := _decide_alike(subject, inputs, mode)):
        return alike
    decided = _decision_graph(inputs, mode)
    # In a first copy, the decisions are a projection of the one side that has rows. That costs less than storing them.
    rows = evaluator.run(decided) if mode.shape is Shape.GENERAL else evaluator.plan(decided)
    totals = _count(evaluator, rows)
    # The count has shown that no key is null or repeated, which allows a query without a shuffle.
    if mode.shape is Shape.ONE_SIDED and not totals.invalid_rows:
        mode = replace(mode, shape=Shape.ONE_SIDED_AND_UNIQUE)
        rows = evaluator.plan(_decision_graph(inputs, mode))
    return Decisions(subject, inputs, mode, rows, totals)


def _count(evaluator: Evaluator, decided: Relation) -> Totals:
    """Return the totals of the decisions, such as the numbers of rows to send, write and remove."""
    [counts] = evaluator.collect(evaluator.run_few(row_totals.totals(decided.node))).to_pylist() or [{}]
    return Totals(**{name: int(count) for name, count in counts.items()})


def _decide_alike(subject: Subject, inputs: Inputs, mode: Mode) -> Decisions | None:
    """Take a shortcut for a large first copy: decide about one sample key, and multiply its totals by the number of rows.

    That works because every row of such a copy is sent, or written, with the same version fields. Return None if the shortcut
    does not apply: the copy is small, a key may be null or repeated, the incoming rows share no version, or the sample key would
    have to wait.
    """
    evaluator, mode = subject.evaluator, replace(mode, shape=Shape.ONE_SIDED_AND_UNIQUE)
    example = Relation.of([{"key": "/", "hash": 0}], ROWS)
    # The copy is either sent from this table (first branch) or received from another site (second branch).
    if not inputs.rows.is_empty:
        checksum, sample = Checksum(rows=_count_unique_rows(subject, inputs)), replace(inputs, rows=example)
    elif (manifest := inputs.reader.first_copy) and manifest.shared:
        checksum = checksum_of(digests_of(inputs.reader.listing, inputs.reader.batches).values())
        version = lazy(manifest.shared.add_to(example.frame(evaluator.spark), manifest.writer), row_versions.VERSIONS, 1)
        sample = replace(inputs, incoming=evaluator.run_few(row_versions.by_key(version.node, are_keys_unique=True)))
    else:
        return None
    if not (checksum.rows and is_bulk(checksum.rows)):
        return None
    decided = evaluator.run(_decision_graph(sample, mode))
    [decision] = evaluator.collect(_as_shared(decided.node)).to_pylist()
    if decision.pop("waits_for"):
        return None
    totals = _count(evaluator, decided).times(checksum.rows, checksum.hashes)
    return Decisions(subject, inputs, mode, evaluator.plan(_decision_graph(inputs, mode)), totals, SharedVersion(**decision))


def _count_unique_rows(subject: Subject, inputs: Inputs) -> int:
    """Return the number of the table's rows, or 0 if a key may be null or not unique, which rules out `_decide_alike`.

    This reads only the key columns.
    """
    table, evaluator = subject.table, subject.evaluator
    assert table is not None
    # The rows of a table without a key get generated keys, which are always unique.
    if inputs.multiset:
        return table.count_stored_rows()
    [found] = evaluator.collect(evaluator.run_few(row_checks.check_keys(inputs.rows.node))).to_pylist()
    return int(found["rows"]) if found["are_valid"] else 0


@rule("cn bigint, micros bigint, rank int, waits_for string")
def _as_shared(decisions: DataFrame) -> DataFrame:
    """Select the number, time and rank of the sample key's version, which all rows share, and what the key waits for."""
    return decisions.select("winner.cn", F.unix_micros("winner.made_at").alias("micros"), "winner.rank", "waits_for")


def _doubt_about_feed(decisions: Decisions) -> str | None:
    """Return why the table's change feed must have missed a change, as a clause for a warning, or None if it seems complete.

    The feed is in doubt if its rows contradict the table or the records, or if it does not explain the table's row count. There
    is nothing to check if all rows were compared.
    """
    table, totals = decisions.subject.table, decisions.totals
    if decisions.mode.is_full or table is None:
        return None
    if totals.contradictions:
        return f"its change feed differs from the table or from what was replicated for {counted(totals.contradictions, 'key')}"
    if (count := table.count_rows()) != decisions.implied_rows:
        return f"it has {counted(count, 'row')}, but the replicated rows and its change feed imply {decisions.implied_rows:,}"
    return None


def _initial_mode(plan: Plan, inputs: Inputs) -> Mode:
    """Translate the user's options into what the pass may send and write, before any limit on deletions narrows that."""
    options = plan.observed.options
    # A reset merges both sides, so it deletes rows on neither.
    allowed = Allowed.ROWS_AND_DELETIONS if options.delete and not options.reset else Allowed.ROWS
    return Mode(
        situation=plan.situation,
        sends=allowed if options.sends else Allowed.NOTHING,
        writes=allowed if plan.may_write else Allowed.NOTHING,
        is_full=inputs.scope.is_full,
        has_mixed_columns=plan.has_mixed_columns,
    )


def _shape(inputs: Inputs) -> Shape:
    """Return the `Shape` of the inputs. A one-sided shape (no records, and rows on only one side) allows a simpler query.

    That is worthwhile only for a first copy that is too large to have been materialized. Anything else is GENERAL. The rows of a
    table without a key get generated keys, which are known to be unique.
    """
    has_only_rows = inputs.incoming.is_empty and inputs.scope.changed.is_empty
    is_one_sided = inputs.records.is_empty and (inputs.rows.is_empty or has_only_rows) and inputs.reader.are_keys_unique
    is_one_sided = is_one_sided and inputs.refused.is_empty
    # A `count` of None means that the relation has not been materialized.
    if not (is_one_sided and None in (inputs.rows.count, inputs.incoming.count)):
        return Shape.GENERAL
    return Shape.ONE_SIDED_AND_UNIQUE if inputs.multiset else Shape.ONE_SIDED


def _decision_graph(inputs: Inputs, mode: Mode) -> DataFrame:
    """Return the lazy query that decides about each key of the `inputs`. Nothing is computed yet."""
    return row_decisions.decide(
        inputs.rows.node,
        changed=inputs.scope.changed.node,
        incoming=inputs.incoming.node,
        records=inputs.records.node,
        targets=inputs.targets.node,
        settings=inputs.settings.node,
        mode=mode,
        refused=None if inputs.refused.is_empty else inputs.refused.node,
        approved=None if inputs.approved.is_empty else inputs.approved.node,
        discarded=None if inputs.discarded.is_empty else inputs.discarded.node,
        restored=None if inputs.restored.is_empty else inputs.restored.node,
    )
