"""Choose the keys that a pass compares: those that the change feed lists and those that wait, or else all."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.rules import row_checks
from pfspark.rules.row_decisions import ALTERED, CHANGED, YIELDING, Wait
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.sizing import lazy
from pfspark.sync.table.steps.plan import Plan
from pfspark.sync.table.steps.situation import NUMBERS_PER_COMMIT

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Scope:
    """The keys to compare.

    Attributes:
        changed: The materialized `row_decisions.CHANGED` keys. If all rows are compared, they only supply the times of commits.
        is_full: Whether all rows are compared.
    """

    changed: Relation
    is_full: bool


def choose_keys(plan: Plan) -> Scope:
    """Return the scope of a pass."""
    fed = _keys_in_feed(plan)
    if fed is None or plan.observed.request.is_full or plan.situation.is_recovery:
        return Scope(fed or Relation.empty(struct(CHANGED)), is_full=True)
    return Scope(_with_waiting_keys(plan, fed), is_full=False)


def _keys_in_feed(plan: Plan) -> Relation | None:
    """Return the keys that users have changed, or None if only a comparison of all rows can tell."""
    observed, table, commits = plan.observed, plan.observed.table, plan.observed.user_commits
    if not (table and observed.has_all_commits):
        return None
    if not commits:
        return Relation.empty(struct(CHANGED))
    if not table.may_have_feed or any(each.bypasses_feed for each in commits):
        return None
    identity, own_write = (
        RowIdentity(table.schema, plan.columns.key),
        table.history.marked(observed.state.marker if observed.state else None),
    )
    try:
        with suppress_error_logs():
            feed = table.change_feed(commits[-1].commit.version - 1)
            events = feed.where(f"_commit_version != {own_write.commit.version if own_write else -1}").selectExpr(
                f"{identity.key} AS key",
                f"{identity.hash} AS hash",
                "_change_type IN ('insert', 'update_postimage') AS is_insertion",
                f"_commit_version * {NUMBERS_PER_COMMIT} AS commit_cn",
                "_commit_timestamp AS commit_at",
            )
            size = table.estimated_rows + observed.tally.rows
            return observed.lookup.evaluator.run(row_checks.net_changes(lazy(events, row_checks.FEED, size).node))
    except SPARK_ERRORS as error:
        if is_process_failure(error):
            raise
        logger.info("Comparing all rows of %s, because its change feed cannot be read: %s", table.name.shown, short_cause(error))
        return None


def _with_waiting_keys(plan: Plan, changed: Relation) -> Relation:
    """Add the keys that earlier passes could not send or write."""
    observed = plan.observed
    directions = [str(each) for each in Wait if observed.tally.waiting.get(each) and (each is Wait.PULL or plan.pushes)]
    if not directions:
        return changed
    waiting = observed.records.of_state(observed.state).where(
        lambda column: column("waits_for").isin([*directions, YIELDING, ALTERED])
    )
    return observed.lookup.evaluator.run(_with_keys(changed.node, records=waiting.node))


@rule(CHANGED, drives=("changed", "records"))
def _with_keys(changed: DataFrame, *, records: DataFrame) -> DataFrame:
    return changed.join(records.select("key").distinct(), "key", "full")
