"""Choose the keys that a pass compares: those that users have changed and those that wait, or else all."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from pyspark.sql import DataFrame

from pfspark.rules.row_decisions import CHANGED, Situation, Wait
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.comparing.user_changes import ChangedRows, changed_keys, changed_rows
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.sizing import is_bulk, materialized
from pfspark.sync.table.state.records import erased_among


@dataclass(frozen=True)
class Scope:
    """The keys to compare.

    Attributes:
        changed: The materialized keys, each with its last commit and its hashes before and after, if the feed lists it. If all
            rows are compared, they only supply the times of commits.
        is_full: Whether all rows are compared.
        has_waiting_keys: Whether it includes the keys that earlier passes could not send or write.
        rows: For a table without a key, the rows that users have changed, unread. `changed` then still lacks their keys. It is
            None if the table has a key, users have changed nothing, or all rows are compared.
    """

    changed: Relation
    is_full: bool
    has_waiting_keys: bool = True
    rows: ChangedRows | None = None


_NO_KEYS = Relation.empty(struct(CHANGED))
ALL_ROWS = Scope(_NO_KEYS, is_full=True)


def choose_keys(plan: Plan) -> Scope:
    """Return which of the table's keys the pass compares with their records.

    Normally these are the keys that users have changed, plus the waiting keys if they need another look. All rows are compared if
    the change feed cannot supply the changes, if the request asks for it, if the records may be incomplete, or if a key to
    compare is erased, so that its row cannot be looked up.
    """
    if not plan.columns.key:
        return _scope_without_key(plan)
    changed = _changed_keys(plan)
    if changed is None or plan.observed.attempt.is_full or plan.situation.is_recovery or plan.receives_erased_keys:
        return Scope(changed or _NO_KEYS, is_full=True)
    if not plan.observed.tally.has_waiting_keys:
        return Scope(changed, is_full=False)
    if _revisits_waiting_keys(plan):
        keys = _with_waiting_keys(plan, changed)
        return Scope(changed, is_full=True) if _has_erased_key(plan, keys) else Scope(keys, is_full=False)
    return Scope(changed, is_full=False, has_waiting_keys=False)


def _scope_without_key(plan: Plan) -> Scope:
    """Return the scope for a table without a key: the rows that users have inserted and removed, still unread, or else all."""
    observed, table = plan.observed, plan.observed.table
    if not (table and _shows_changed_rows(plan) and _is_cheaper_than_scan(plan, table)):
        return ALL_ROWS
    unchanged = Scope(_NO_KEYS, is_full=False, has_waiting_keys=not observed.tally.has_waiting_keys)
    if not observed.user_commits:
        return unchanged
    rows = unless_unreadable(table, lambda: changed_rows(observed, table))
    return ALL_ROWS if rows is None else replace(unchanged, rows=rows)


def _shows_changed_rows(plan: Plan) -> bool:
    """Return whether the users' new commits show all rows that the pass must compare, in a table without a key."""
    observed = plan.observed
    if plan.situation is not Situation.ROUTINE or not observed.shows_all_edits or observed.attempt.is_full:
        return False
    if observed.state and observed.state.table.unsent_rebuild:  # an appended row may be one that the rebuild has removed
        return False
    # An interrupted pass may have sent some of the appended rows already.
    if any(each.writer == plan.writer.label for each in plan.incoming):
        return False
    return not (observed.tally.has_waiting_keys and _revisits_waiting_keys(plan))


def _is_cheaper_than_scan(plan: Plan, table: TableView) -> bool:
    """Return whether reading the changes of a table without a key costs less than comparing all its rows.

    After deletions, the rows that equal a removed one must be counted again. For a small or an overwritten table, a scan
    is cheaper. A scan is also needed if a key waits, because its generated key may belong to any of several equal rows.
    """
    observed = plan.observed
    if all(each.only_adds_rows for each in observed.user_commits):
        return True
    if observed.tally.has_waiting_keys or not is_bulk(observed.tally.rows):
        return False
    return not (_is_feed_of_no_use(plan) or any(map(table.is_overwritten_by, observed.user_commits)))


def unless_unreadable[T](table: TableView, read: Callable[[], T]) -> T | None:
    """Call `read`, which reads the table's changes. If it fails, log why and return None, so that all rows are compared."""
    return try_read(read, f"Comparing all rows of {table.name.shown}, because its change feed cannot be read")


def _changed_keys(plan: Plan) -> Relation | None:
    """Return the keys that users have changed, or None if only a comparison of all rows can tell, or is faster."""
    observed, table, commits = plan.observed, plan.observed.table, plan.observed.user_commits
    if not (table and observed.shows_all_edits):
        return None
    if not commits:
        return _NO_KEYS
    if _is_feed_of_no_use(plan):
        return None
    return unless_unreadable(table, lambda: changed_keys(observed, table, plan.columns.key, commits))


def _is_feed_of_no_use(plan: Plan) -> bool:
    """Return whether all rows should be compared instead of reading the change feed of the users' new commits.

    That is so if a commit may have changed rows without the feed showing it. It is also so if a single large commit has rewritten
    most rows: its feed is no cheaper than the table, and is not needed to tell when each row changed.
    """
    [last, *earlier], rows = plan.observed.user_commits, plan.observed.tally.rows
    rewrites_most = not (earlier or last.only_adds_rows) and is_bulk(changed := last.changed_rows or 0) and 2 * changed > rows
    return rewrites_most or any(each.bypasses_feed for each in (last, *earlier))


def _revisits_waiting_keys(plan: Plan) -> bool:
    """Return whether the pass must compare the waiting keys again, although users have not changed them.

    It must if the last pass reported problems, if the options have changed and may release them, or if an earlier release left no
    row count. Otherwise they are skipped, because there can be many: without `--delete`, every deleted key waits for good.
    """
    state = plan.observed.state
    assert state is not None
    return bool(state.summary.row_notices) or state.summary.options != plan.options_digest or state.tally.table_rows is None


def _with_waiting_keys(plan: Plan, changed: Relation) -> Relation:
    """Return the `changed` keys together with all keys whose records say that they wait, materialized."""
    observed = plan.observed
    # `waits_for` is null or starts with "pull" or "push", so this selects all waiting keys. The statistics of this column let
    # Delta skip the files in which no key waits.
    waiting = observed.records.stored_in(observed.state).where(lambda column: column("waits_for") >= str(Wait.SEND))
    keys = waiting.select(struct("key string")).fetched()
    count = changed.estimated_rows + sum(observed.tally.waiting.values())
    return materialized(observed.lookup.evaluator, _with_keys(changed.node, keys=keys.node), count)


def _has_erased_key(plan: Plan, keys: Relation) -> bool:
    state, evaluator = plan.observed.state, plan.observed.lookup.evaluator
    return state is not None and state.has_erased_keys and not evaluator.run(erased_among(keys).node).is_empty


@rule(CHANGED, drives=("changed", "keys"))
def _with_keys(changed: DataFrame, *, keys: DataFrame) -> DataFrame:
    """Add keys to the `changed` ones, with nulls in the columns that come from the change feed."""
    return changed.join(keys.distinct(), "key", "full")
