"""Submit the table's edits to the folder, as one change set."""

from __future__ import annotations

import logging
import uuid

from pfspark.model.units import counted
from pfspark.rules.row_decisions import Wait
from pfspark.sync.options import Reports
from pfspark.sync.table import batches
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.steps.decisions import Decisions
from pfspark.sync.table.steps.deletion_limit import Held
from pfspark.sync.table.steps.observation import Observation
from pfspark.sync.table.steps.values import outgoing_versions
from pfspark.sync.table.user_table import CHANGE_FEED

logger = logging.getLogger(__name__)


def send(decisions: Decisions, held: Held, reports: Reports) -> bool:
    """Submit a change set if rows or columns are new to the folder, and return whether there was one."""
    plan, writer, table = decisions.plan, decisions.plan.writer, decisions.plan.observed.table
    if table is None or not (decisions.totals.sent or plan.must_announce):
        return False
    manifest = Manifest(
        id=uuid.uuid4().hex,
        writer=writer.label,
        previous=writer.previous,
        number=writer.number,
        versions=decisions.totals.sent,
        key=plan.columns.key,
        columns=table.schema.jsonValue(),
        source=writer.source,
        commit=table.commit,
        approved=((writer.floor, writer.number),) if held.sends_approved else (),
    )
    reports.progress(0, manifest.versions)
    plan.observed.request.store.submit_rows(batches.posts(outgoing_versions(decisions), manifest))
    reports.progress(manifest.versions, manifest.versions)
    _explain_undo(plan.observed, decisions.totals.sent_deletions)
    return True


def _explain_undo(observed: Observation, deletions: int) -> None:
    """Log the statement that brings back the rows which a user has deleted since the last pass."""
    state = observed.state
    if deletions and state and state.commit and Wait.PULL not in state.held and observed.user_commits:
        logger.warning(
            "Deleted %s. To undo all changes since the last pass, including those that arrive from other sites, run `%s`.",
            counted(deletions, "row"), f"RESTORE TABLE {observed.request.name.sql} TO VERSION AS OF {state.commit.version}",
        )  # fmt: skip


def advise_feed(observed: Observation) -> None:
    """Log that a change feed would be faster, unless the table has one or an earlier pass has said so."""
    table, state = observed.table, observed.state
    if table and not (table.is_enabled(CHANGE_FEED) or (state and state.is_feed_advised)):
        logger.warning(
            "Table %s has no change feed, so each pass after a change compares all its rows. For faster passes, run "
            "`ALTER TABLE %s SET TBLPROPERTIES (%s = true)`.", table.name.shown, table.name.sql, CHANGE_FEED,
        )  # fmt: skip
