"""Write the table and the records, in an order that a later pass can complete or undo."""

from __future__ import annotations

from pyspark.sql import DataFrame

from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.options import Reports
from pfspark.sync.table import columns, table_writes
from pfspark.sync.table.records import State
from pfspark.sync.table.request import Request
from pfspark.sync.table.steps.decisions import Decisions
from pfspark.sync.table.steps.observation import Observation
from pfspark.sync.table.steps.plan import Plan
from pfspark.sync.table.steps.values import Composed, rows_to_write
from pfspark.sync.table.table_writes import TableChangedError
from pfspark.sync.table.user_table import UserTable, read_table


def settle_interrupted_pass(observed: Observation) -> None:
    """Confirm the records of an interrupted pass that has written the table, or discard those of one that has not.

    Raises:
        TableChangedError: If another process has written records meanwhile. A lease can end during a long comparison.
    """
    if observed.records.is_outdated():
        raise TableChangedError
    if abandoned := observed.progress.abandoned:
        observed.records.discard(abandoned)
    if confirmed := observed.progress.confirmed:
        observed.records.append(confirmed)


def write(decisions: Decisions, composed: Composed | None, state: State, reports: Reports) -> State:
    """Append the records, write the table, and confirm the records. Return the state that then counts.

    Raises:
        TableChangedError: If a user has changed one of the rows, or the columns. The table and the last state are unchanged.
    """
    plan, request, records = decisions.plan, decisions.plan.observed.request, decisions.plan.observed.records
    table, amount = plan.observed.table, decisions.totals.written + decisions.totals.removed
    if table and plan.pushes and plan.columns.missing:
        table = _add_columns(plan, table)
        state = state.model_copy(update={"columns": table.schema.jsonValue()})
    if table and not amount:
        records.append(state, _updated_records(decisions))
        return state
    marker = f"{request.marker_prefix}{state.step}"
    records.append(state.model_copy(update={"is_intended": True, "marker": marker}), _updated_records(decisions))
    reports.progress(0, amount)
    if table:
        table_writes.merge(table, rows_to_write(decisions, composed), plan.columns.schema, plan.columns.key, marker)
    else:
        table_writes.create(request.name, rows_to_write(decisions, composed), plan.columns.schema, marker)
    reports.progress(amount, amount)
    confirmed = _after_write(request, state.model_copy(update={"marker": marker}))
    records.append(confirmed)
    return confirmed


def _add_columns(plan: Plan, table: UserTable) -> UserTable:
    """Give the table the columns and types of the folder, and return it as it is then."""
    table_writes.alter(table, plan.columns.missing)
    altered = read_table(table.spark, table.name)
    if altered.id != table.id or columns.lacking(altered.schema, plan.columns.schema):
        raise TableChangedError
    return altered


def _updated_records(decisions: Decisions) -> Relation:
    if decisions.totals.updated_records == decisions.totals.keys:
        return decisions.rows
    return decisions.evaluator.view(_updated(decisions.rows.node))


@rule(like="decisions", inline=True)
def _updated(decisions: DataFrame) -> DataFrame:
    return decisions.where("is_updated")


def _after_write(request: Request, state: State) -> State:
    """Move the state past the sync's own commit unless a user's precedes it, so that the next pass need not read its changes."""
    table, commit = read_table(request.store.tables.spark, request.name), state.commit
    if state.table_id in (None, table.id):
        version = commit.version if commit else -1
        for each in reversed(table.with_history_from(version + 1).history.after(version)):
            if each.changes_rows and each.marker != state.marker:
                break
            commit = each.commit
    if commit is None:  # the new table was replaced at once
        raise TableChangedError
    return state.model_copy(update={"table_id": state.table_id or table.id, "commit": commit})
