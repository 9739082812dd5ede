"""Give the rows that come back into a table the values that they had in its local columns.

A row comes back if its deletion was rejected, or has lost a conflict.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.command_lines import run_sql
from pfspark.model.units import counted
from pfspark.rules import row_checks, row_decisions
from pfspark.rules.row_decisions import ROWS
from pfspark.rules.row_totals import CONDITIONS
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.comparing.comparison import written_rows
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.delta.former_rows import FormerRows, Wanted
from pfspark.sync.table.delta.history import Match
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.rows.key_filter import ALL_KEYS
from pfspark.sync.table.rows.row_identity import is_usable_key
from pfspark.sync.table.rows.sizing import lazy
from pfspark.sync.table.state.pass_state import State

_WANTED = f"{ROWS}, is_returning boolean"


def find_former_rows(observed: Observation, decisions: Decisions, replacement: Replacement | None) -> FormerRows:
    """Look up the local values of the rows that the pass brings back. This reads nothing unless the table has local columns."""
    table = replacement.table if replacement else observed.table
    if not (table and table.detail.local_columns and decisions.totals.written) or table.is_unwritten:
        return FormerRows()
    if replacement:
        return _before_refill(observed, decisions, replacement) if observed.action is Action.REFILL else FormerRows()
    if not decisions.totals.reinserted:
        return FormerRows()
    return _find(table, decisions, decisions.evaluator.run(_reinserted(decisions.materialized().rows.node)))


def _before_refill(observed: Observation, decisions: Decisions, replacement: Replacement) -> FormerRows:
    """Look up the rows that a refill adds to the table. Those that the former records have count as returning."""
    table, key, state = replacement.table, decisions.subject.key, observed.former_state
    if not (state and _has_log_of(table, state) and replacement.comparison and key and is_usable_key(table.schema, key)):
        return FormerRows(missing=0 if observed.options.refill else max(decisions.totals.written - table.count_rows(), 0))
    present = lazy(table.hashed_rows(key), ROWS, table.estimated_rows).node
    recorded = row_checks.written_rows(row_decisions.current_records(observed.records.of_state(state).node))
    return _find(table, decisions, decisions.evaluator.run(_absent(written_rows(decisions), present=present, recorded=recorded)))


def _has_log_of(table: TableView, state: State) -> bool:
    """Return whether a table continues the log that a state describes. A replacement keeps the log, but not the ID."""
    commit = state.table.commit
    return commit is not None and table.with_history_of(commit).history.match(commit) is not Match.OTHER


def _find(table: TableView, decisions: Decisions, wanted: Relation) -> FormerRows:
    if wanted.is_empty:
        return FormerRows()
    evaluator, key = decisions.evaluator, decisions.subject.key
    [counts] = evaluator.collect(_count(wanted.node)).to_pylist()
    size = max(table.estimated_rows, decisions.subject.tally.rows)
    rows = evaluator.sized_dataframe(Relation(wanted.frame, estimated_rows=size))
    keys = decisions.inputs.keys if key else ALL_KEYS
    return table.find_former_rows(Wanted(rows, counts["rows"], counts["returning"], key, keys))


def describe_missing(observed: Observation, former: FormerRows) -> Iterator[Notice]:
    """Yield a notice if rows have come back without their local values, or a rejection cannot bring local columns back."""
    state, present = observed.former_state, observed.written_table.detail.local_columns if observed.written_table else []
    is_rejection = observed.action is Action.REFILL and not observed.options.refill
    had = state.table.detail.local_columns if is_rejection and state and state.table.detail else []
    history = run_sql(f"DESCRIBE HISTORY {observed.request.name.sql}")
    if lost := [each for each in had if each.lower() not in map(str.lower, present)]:
        cause = f"its rows came back without the local columns that the rejected statement has removed ({', '.join(lost)})"
        yield Notice(cause, f"Add them again from a backup, or from an earlier version. To list the versions, {history}")
    if former.missing:
        cause = (
            f"{counted(former.missing, 'row')} came back with the defaults of its local columns ({', '.join(present)}), because "
            "the former values could not be read from its history"
        )
        yield Notice(cause, f"Fill them in from a backup. To see when the rows were removed, {history}", former.missing)


@rule(_WANTED)
def _reinserted(decisions: DataFrame) -> DataFrame:
    """Return the rows that are inserted under a known key. One is returning if its deletion was not sent, or has lost."""
    has_lost = F.coalesce(F.exists("losers", lambda each: each["hash"].isNull()), F.lit(False))
    rows = decisions.where(CONDITIONS["reinserted"])
    return rows.select("key", F.col("target").alias("hash"), (F.col("recorded_row") | has_lost).alias("is_returning"))


@rule(_WANTED)
def _absent(written: DataFrame, *, present: DataFrame, recorded: DataFrame) -> DataFrame:
    had = recorded.select("key", F.lit(True).alias("had_row"))
    return (
        written.join(present, "key", "left_anti")
        .join(had, "key", "left")
        .select("key", "hash", F.isnotnull("had_row").alias("is_returning"))
    )


@rule("rows bigint, returning bigint")
def _count(wanted: DataFrame) -> DataFrame:
    return wanted.agg(F.count("*").alias("rows"), F.count_if("is_returning").alias("returning"))
