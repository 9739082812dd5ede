"""Write the table and the records, in an order that a later pass can complete or undo."""

from __future__ import annotations

import logging

from pfspark.spark.data.relation import Relation
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.sync.options import Reports
from pfspark.sync.table import columns, schema_changes, table_writes
from pfspark.sync.table.checksums import Checksum, checksums
from pfspark.sync.table.key_filter import KeyFilter
from pfspark.sync.table.packed_rows import PackedRows
from pfspark.sync.table.records import Intention, State
from pfspark.sync.table.steps.confirmation import confirm
from pfspark.sync.table.steps.decisions import Decisions
from pfspark.sync.table.steps.observation import Observation
from pfspark.sync.table.steps.plan import Plan, is_created_by_sync
from pfspark.sync.table.steps.values import rows_to_write
from pfspark.sync.table.table_writes import Writes
from pfspark.sync.table.user_table import UserTable, read_table
from pfspark.sync.table.write_errors import TableChangedError

logger = logging.getLogger(__name__)


def require_current(observed: Observation, *, has_read_rows: bool = False) -> None:
    """Raise TableChangedError if another process has written records, or the rows that were read may be another table's."""
    table = observed.written_table
    if observed.records.is_outdated() or (table and has_read_rows and not table.is_unreplaced()):
        raise TableChangedError


def discard_abandoned_write(plan: Plan) -> None:
    """Delete the records of an interrupted pass whose write is not in the table's history, if there was one."""
    observed = plan.observed
    if (abandoned := observed.progress.abandoned) is None:
        return
    if observed.state and plan.situation.is_recovery:  # these records may be all that shows the need for a recovery
        observed.records.append(observed.state.model_copy(update={"is_in_doubt": True}))
    observed.records.discard(abandoned)


def confirm_interrupted_write(observed: Observation) -> None:
    """Confirm the records of a pass that was interrupted after it had written the table."""
    intended, table = observed.progress.unconfirmed, observed.table
    assert intended is not None and table is not None
    require_current(observed)
    if state := _append_confirmation(observed, table, intended, KeyFilter()):
        observed.records.remove_obsolete(state)


def write(decisions: Decisions, composed: PackedRows | None, state: State, reports: Reports) -> State | None:
    """Append the records, write the table, check the write and confirm the records.

    Returns:
        The state that then counts, or None if the write was not as intended, so that another pass must follow.

    Raises:
        TableChangedError: If a user has changed one of the rows, or the columns. The table and the last state are unchanged.
        TableBusyError: Likewise, if other writers keep Delta from committing.
    """
    plan, observed, totals = decisions.plan, decisions.plan.observed, decisions.totals
    amount, request = totals.written + totals.removed, observed.request
    table = _prepare_table(plan, has_writes=amount > 0)
    if table and observed.table:
        state = state.model_copy(update={"columns": table.schema.jsonValue(), "detail": table.detail})
    if observed.table and not amount:
        observed.records.append(state, _updated_records(decisions))
        return state
    marker, intention = request.marker(state.step, state.generation), _intention(decisions, table)
    intended = state.model_copy(update={"is_intended": True, "marker": marker, "intention": intention})
    observed.records.append(intended, _updated_records(decisions))
    reports.progress(0, amount)
    rows = rows_to_write(decisions, composed)
    _write_rows(decisions, table, Writes(rows, amount, plan.columns.schema, plan.columns.key, marker, decisions.inputs.keys))
    reports.progress(amount, amount)
    written = table.with_latest_history() if table and observed.table else read_table(request.store.tables.spark, request.name)
    written = written.with_history_from(state.commit.version if state.commit else intention.after)
    return _append_confirmation(observed, written, intended, decisions.inputs.keys)


def _prepare_table(plan: Plan, *, has_writes: bool) -> UserTable | None:
    """Give the table the properties, columns and types that the folder's rows need, and return it as it is then."""
    table, needs = plan.observed.written_table, plan.columns
    if table is None or not (
        plan.pushes and (needs.missing or (needs.preparations and (has_writes or plan.observed.outdated_table)))
    ):
        return table
    schema_changes.alter(table, [*needs.preparations, *schema_changes.statements_for(table, needs.missing)])
    altered = read_table(table.spark, table.name)
    if altered.detail.id != table.detail.id or (needs.missing and columns.lacking(altered.schema, needs.schema)):
        raise TableChangedError
    return altered


def _intention(decisions: Decisions, table: UserTable | None) -> Intention:
    totals = decisions.totals
    removed = Checksum(rows=totals.overwritten + totals.removed, hashes=totals.removed_hashes)
    return Intention(
        after=table.commit.version if table else -1,
        added=Checksum(rows=totals.written, hashes=totals.added_hashes),
        removed=removed if decisions.plan.observed.table else None,
    )


def _write_rows(decisions: Decisions, table: UserTable | None, writes: Writes) -> None:
    plan, only_inserts = decisions.plan, not (decisions.totals.overwritten or decisions.totals.removed)
    if table is None:
        table_writes.create(plan.observed.request.name, writes)
    elif outdated := plan.observed.outdated_table:
        [reviewed] = checksums(rebound(outdated.hashes(), writes.rows.sparkSession))
        table_writes.replace(table, writes, expected=reviewed)
    elif plan.only_appends or (only_inserts and not writes.key) or (table.is_unwritten and is_created_by_sync(table)):
        table_writes.append(table, writes)
    else:
        table_writes.merge(table, writes)


def _append_confirmation(observed: Observation, table: UserTable, intended: State, keys: KeyFilter) -> State | None:
    """Confirm the records of a write if the table's history shows it. Return the new state if the write is as intended."""
    records = observed.records
    if (commit := table.history.marked(intended.marker)) is None:
        logger.warning("The history of %s does not show the write of the sync, so all rows are compared.", table.name.shown)
        assert intended.intention is not None
        records.append(intended.model_copy(update={"intention": intended.intention.model_copy(update={"is_made": True})}))
        return None
    confirmation = confirm(table, records, intended, commit, keys)
    records.append(confirmation.state, confirmation.altered)
    return None if confirmation.altered else confirmation.state


def _updated_records(decisions: Decisions) -> Relation:
    if decisions.totals.updated_records == decisions.totals.keys:
        return decisions.rows
    return decisions.rows.where(lambda column: column("is_updated"))
