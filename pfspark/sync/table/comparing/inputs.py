"""Read what a pass compares for each key: the table's row, the incoming row versions and the record.

A table without a key gets a generated key for each row.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from itertools import chain

from pyspark.sql import DataFrame

from pfspark.rules import erased_keys, row_decisions, row_instances, row_versions
from pfspark.rules.row_decisions import CHANGED, REFUSED, ROWS, SETTINGS, TARGETS, Situation, Wait
from pfspark.rules.row_instances import Candidates
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.change_sets.batches import BatchReader, open_batches
from pfspark.sync.table.comparing import recovery
from pfspark.sync.table.comparing.recount import recount
from pfspark.sync.table.comparing.scope import ALL_ROWS, Scope, unless_unreadable
from pfspark.sync.table.delta.keyless import Multiset, pack_appended, read_multiset
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.bounds import Bounds
from pfspark.sync.table.rows.key_filter import ALL_KEYS, KeyFilter, key_filter
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.rows.sizing import is_bulk, lazy, materialized, planned, reusable
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.state.records import restored

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Inputs:
    """The data from which a pass decides about each key: the table's `rows`, the `incoming` versions and the `records`.

    Later steps fill in `targets` (the hashes of rows that were looked up), `approved` (the keys whose deletion may go ahead),
    `refused` (those that the table cannot take, or that are too large to send), `discarded` (those whose edits are undone) and
    `restored` (those whose deletions are undone).

    Attributes:
        reader: The incoming change sets.
        keys: A filter that accepts every key in scope, and every incoming one.
        packed: The table's rows in scope with their values, unless all rows are compared or there are none.
        multiset: All rows of a table without a key, if they are compared.
        has_synchronized_rows: Whether a pass is missing from the records, and the rows just after it could be read.
        state: The last state, with what reading its records has cost.
        removed: For a table without a key, ranges of column values that include every deleted row, or None if unknown.
    """

    scope: Scope
    reader: BatchReader
    keys: KeyFilter
    packed: PackedRows | None
    multiset: Multiset | None
    settings: Relation
    rows: Relation
    incoming: Relation
    records: Relation
    has_synchronized_rows: bool
    state: State | None
    removed: Sequence[Bounds] | None
    targets: Relation = Relation.empty(struct(TARGETS))
    approved: Relation = Relation.empty(struct("key string"))
    refused: Relation = Relation.empty(struct(REFUSED))
    discarded: Relation = Relation.empty(struct("key string"))
    restored: Relation = Relation.empty(struct("key string"))


def read_inputs(plan: Plan, scope: Scope) -> Inputs:
    """Read what is compared for each key in scope: the table's row, the incoming versions and the record.

    Unless all rows are compared, only the records of changed and incoming keys are read. If the records lack an earlier pass,
    they are completed with the versions that the table is known to have had. Small inputs are materialized, and large ones stay
    lazy until the decisions read them.
    """
    observed, evaluator, table = plan.observed, plan.observed.lookup.evaluator, plan.observed.table
    reader, settings = open_batches(observed.listing, plan.incoming, plan.columns.schema, keys_from=()), _settings(plan)
    scope, packed, removed = _with_rows_without_key(plan, scope, settings)
    versions, keys = _new_versions(plan, scope, reader), ALL_KEYS
    # Whether the table's history, or its own change sets, show that it has had versions which the records lack.
    has_unrecorded_versions = plan.unrecorded_write is not None or any(each.writer == plan.writer.label for each in plan.incoming)
    reads_some_records = observed.tally.keys > 0 and not scope.is_full
    versions = (
        materialized(evaluator, versions.node, reader.count)
        if reads_some_records or has_unrecorded_versions
        else reusable(evaluator, versions)
    )
    if reads_some_records:
        keys = _key_filter(plan, scope.changed, versions, removed)
        wanted = scope.changed.estimated_rows + versions.estimated_rows
        known, state = observed.records.look_up(observed.state, keys, wanted, observed.listing.complete)
        records = observed.records.current(observed.state, known, scope.changed, versions)
        if (extended_scope := _with_unsent_edits(plan, scope, records)) is None:
            return read_inputs(plan, ALL_ROWS)
        scope = extended_scope
    else:
        known, state = observed.records.look_up(observed.state, keys, observed.tally.keys, observed.listing.complete)
        versions, known = _with_restored_keys(plan, scope, versions, known)
        records = evaluator.run_or_plan(row_decisions.current_records(known.node))
    records = recovery.without_withdrawn(plan, records, versions)
    synchronized = recovery.rows_after_unrecorded_pass(plan, versions, records)
    if has_unrecorded_versions:
        records = recovery.with_proven_versions(plan, records, versions, synchronized, settings)
    if table and plan.columns.key and not (scope.is_full or scope.changed.is_empty):
        packed = table.look_up(evaluator, plan.columns.key, scope.changed, keys)
    incoming = evaluator.run_or_plan(row_versions.by_key(versions.node, are_keys_unique=reader.are_keys_unique))
    multiset = None
    # Get the key and the hash of each row in scope. `packed` has the changed rows if not all rows are compared.
    # In a table without a key, `scope.rows.removed` means that they include the rows equal to a removed one (see `recount`).
    if packed and scope.rows and scope.rows.removed:
        arguments = {"changed": scope.changed.node, "records": records.node, "versions": versions.node}
        rows = evaluator.run(row_instances.with_recounted_keys(packed.hashes(), **arguments, prefix=plan.new_keys.node))
    elif packed:
        rows = evaluator.run(packed.hashes())
    elif table is None or table.is_unwritten or not scope.is_full:
        rows = Relation.empty(struct(ROWS))
    elif plan.columns.key:
        rows = reusable(evaluator, lazy(table.hashed_rows(plan.columns.key), ROWS, table.estimated_rows))
        records = recovery.with_unedited_rows(plan, records, versions, rows)
    else:
        multiset = read_multiset(evaluator, table, plan.new_keys)
        instances = row_instances.without_unsent_deletions(records.node) if _takes_equal_rows_for_new(plan) else records.node
        keyed = multiset.keyed_hashes(instances, versions.node, among=_candidates(plan, synchronized))
        rows = reusable(evaluator, planned(evaluator, keyed, max(table.estimated_rows, observed.tally.keys)))
    return Inputs(
        scope, reader, keys, packed, multiset, settings, rows, incoming, records, synchronized is not None, state, removed
    )


def _new_versions(plan: Plan, scope: Scope, reader: BatchReader) -> Relation:
    """Return the incoming versions. Unless all rows are compared, the records have those with erased keys, which are left out."""
    if scope.is_full or all(each.erased_up_to is None for each in reader.manifests):
        return reader.versions()
    return planned(plan.observed.lookup.evaluator, erased_keys.with_plain_keys(reader.versions().node), reader.count)


def _with_restored_keys(plan: Plan, scope: Scope, versions: Relation, records: Relation) -> tuple[Relation, Relation]:
    """Return the versions and the stored records of a comparison of all rows, with each erased key that any input knows."""
    state, table, evaluator = plan.observed.state, plan.observed.table, plan.observed.lookup.evaluator
    if not (
        scope.is_full and ((state and state.has_erased_keys) or any(each.erased_up_to is not None for each in plan.incoming))
    ):
        return versions, records
    sources = [versions, records, scope.changed]
    if table and not table.is_unwritten:
        sources.append(lazy(table.hashed_rows(plan.columns.key), ROWS, table.estimated_rows))
    known = evaluator.run(erased_keys.known_keys(versions.node, records.node, among=tuple(each.node for each in sources)))
    return restored(evaluator, versions, known), restored(evaluator, records, known)


def _with_rows_without_key(
    plan: Plan, scope: Scope, settings: Relation
) -> tuple[Scope, PackedRows | None, Sequence[Bounds] | None]:
    """For a table without a key, read the rows that users have changed, and add their generated keys to the scope.

    Return the new scope, these rows, and ranges of column values that include all removed rows (empty if none was removed, None
    if unknown). If the changes cannot be read, the scope becomes the whole table. For a table with a key, or one with no such
    changes to read, the scope is unchanged and there are no rows.
    """
    table, evaluator, rows = plan.observed.table, plan.observed.lookup.evaluator, scope.rows
    if table is None or rows is None:
        return scope, None, None if plan.columns.key or scope.is_full else ()
    appended, removed = rows.inserted, rows.removed
    if removed is not None:
        if counted := unless_unreadable(table, lambda: recount(plan, table, appended, removed)):
            return replace(scope, changed=counted.changed), counted.packed, counted.bounds
    elif packed := unless_unreadable(table, lambda: pack_appended(evaluator, table, appended, plan.new_keys)):
        insertions = evaluator.run(row_instances.as_insertions(packed.hashes(), settings=settings.node))
        return replace(scope, changed=insertions), packed, ()
    return Scope(scope.changed, is_full=True), None, None


def _key_filter(plan: Plan, changed: Relation, versions: Relation, removed: Sequence[Bounds] | None) -> KeyFilter:
    """Return a filter that accepts the changed and the incoming keys, so that reads of the table and its records can skip data.

    For a small table it accepts everything, because reading all costs less than computing a filter. For a table without a key, it
    is also limited to the value ranges of the removed rows, if all senders have supplied these.
    """
    observed = plan.observed
    if not is_bulk(observed.tally.keys) or (changed.is_empty and versions.is_empty):
        return ALL_KEYS
    keys = key_filter(observed.lookup.evaluator, plan.columns.schema, plan.columns.key, changed, versions)
    removed_bounds = [removed, *(each.removed for each in plan.incoming if each.versions)]
    if any(each is None for each in removed_bounds):
        return keys
    return keys.within([bounds for each in removed_bounds for bounds in each or ()], plan.columns.schema)


def _with_unsent_edits(plan: Plan, scope: Scope, records: Relation) -> Scope | None:
    """Extend the scope with the incoming keys that have a local edit which an earlier pass has not sent.

    The change feed no longer lists these edits, so their rows must be looked up before an incoming version is applied. Return
    None if there are such keys in a table that has no key columns by which to look them up. All rows must then be compared.
    """
    if scope.has_waiting_keys or not (plan.incoming and plan.observed.tally.waiting.get(Wait.SEND)):
        return scope
    changed = plan.observed.lookup.evaluator.run(_with_waiting(scope.changed.node, records=records.node))
    return replace(scope, changed=changed) if plan.columns.key or changed.count == scope.changed.count else None


def _settings(plan: Plan) -> Relation:
    """Return one row with the values from which the pass builds the row versions that it sends.

    These are the label of this `writer`, the range of numbers that it may use (above `floor`, up to `number`), and the time of
    the table's last change. If the folder has lost some of its versions, `resend_above` is the number after which they are sent
    again.
    """
    observed, writer = plan.observed, plan.writer
    commits = observed.table.history.commits if observed.table else []
    # An edit that an earlier release has withheld has no time of its own, and must not get that of a write of the sync.
    of_users = (each for each in commits if each.changes_rows and not each.marker)
    latest = next(chain(observed.user_commits, of_users, reversed(commits)), None)
    micros = observed.time_of(latest.commit.version) if latest else None
    settings = {
        "writer": writer.label,
        "floor": writer.floor,
        "number": writer.number,
        "latest_at": None if micros is None else _EPOCH + timedelta(microseconds=micros),
        "resend_above": writer.previous if plan.situation is Situation.RESEND else None,
    }
    return Relation.of([settings], SETTINGS)


def _takes_equal_rows_for_new(plan: Plan) -> bool:
    """In a table without a key, return whether a row counts as new although it equals one whose deletion was not sent.

    It does in a routine pass whose options leave out deletions: the other sites keep the former row, and must get the new one
    too. Otherwise, and always during a hold or after an overwrite or a RESTORE, it takes the former row's place, so that a row
    which comes back is not doubled.
    """
    observed, table, state = plan.observed, plan.observed.table, plan.observed.state
    if not (table and state and plan.situation is Situation.ROUTINE and observed.shows_all_edits):
        return False
    if observed.options.delete or Wait.SEND in state.summary.rows_before_hold:
        return False
    return not (state.table.unsent_rebuild or any(map(table.is_overwritten_by, observed.user_commits)))


def _candidates(plan: Plan, synchronized: Relation | None) -> Candidates:
    """Return which known keys the rows of a table without a key may get, when they are matched by their hashes.

    After a RESTORE, these include the keys of deleted rows. A restored row then has the same key here as at a site that has
    rejected its deletion.
    """
    if _may_have_unrecorded_rows(plan, synchronized):
        return Candidates.ALL
    return Candidates.FORMER if any(each.operation == "RESTORE" for each in plan.observed.user_commits) else Candidates.PRESENT


def _may_have_unrecorded_rows(plan: Plan, synchronized: Relation | None) -> bool:
    """Return whether a row without a record may have come from another site, in a table without a key.

    If so, the caller matches it with an equal replicated row, instead of sending a duplicate. That is the case when the table is
    new or reset, or when the records may lack a write of the sync and the rows just after it (`synchronized`) are unknown.
    Otherwise such a row is a user's insertion, even if another site has inserted an equal one.
    """
    if not plan.situation.is_recovery:
        return plan.situation is not Situation.ROUTINE
    state = plan.observed.state
    # The log reaches back to the last pass, and nothing suggests that the sync has written the table since then.
    has_all_writes = state and plan.observed.has_all_commits and not (state.is_in_doubt or plan.unrecorded_write)
    return synchronized is None and not has_all_writes


@rule(CHANGED, drives=("changed", "records"))
def _with_waiting(changed: DataFrame, *, records: DataFrame) -> DataFrame:
    """Add the keys whose records show an unsent edit to the `changed` keys."""
    return changed.join(records.where(row_decisions.is_waiting(Wait.SEND)).select("key"), "key", "full")
