"""Refuse to write a table that others write too, if its storage can lose one of two commits without a trace."""

from __future__ import annotations

from typing import NamedTuple

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.storage import conditional_commits, log_stores
from pfspark.storage.delta import local_files
from pfspark.storage.log_stores import CATALOG_FEATURES, NEVER_OVERLAP, OTHER_WRITERS, SAME_DRIVER
from pfspark.sync.files.mounts import Mounts
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.delta.history import RECENT_COMMITS, History
from pfspark.sync.table.delta.schema_changes import set_statement
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan


class _Risk(NamedTuple):
    """The phrase that says where a commit can be lost, and any sentence that says how to prevent it."""

    place: str
    remedy: str = ""


def will_commit(plan: Plan, decisions: Decisions, replacement: Replacement | None) -> bool:
    """Return whether a pass will change the rows or the definition of its table."""
    if replacement:
        return not (replacement.keeps_rows and replacement.current == replacement.wanted)
    alters = (plan.may_write and plan.columns.missing) or (plan.alteration and plan.alteration.changes)
    return bool(decisions.totals.written or decisions.totals.removed or alters)


def require_safe_commits(plan: Plan) -> None:
    """Raise RefusedError if the table has other writers, and its storage could lose one of two concurrent commits.

    The user can lift this by declaring that the writers never overlap, or share one driver. This runs no statement, except
    that a Spark Connect client asks once per bucket how its server commits.
    """
    table = plan.observed.written_table
    if table is None or not _has_other_writers(plan, table):
        return
    is_declared = table.detail.properties.get(OTHER_WRITERS, "").strip().lower() == NEVER_OVERLAP
    if not is_declared and (risk := _risk(table)) and not log_stores.declares_single_driver(table.spark):
        raise RefusedError(
            f"Table {table.name.shown} was not written, because it has other writers, and Delta can lose one of two concurrent "
            f"commits {risk.place}. {risk.remedy}If all its writers share the Spark driver of pfspark, set spark.{OTHER_WRITERS} "
            f"to {SAME_DRIVER} in that session. If they never run at the same time as pfspark, "
            f"{run_sql(set_statement(table, OTHER_WRITERS, NEVER_OVERLAP))}."
        )


def _has_other_writers(plan: Plan, table: TableView) -> bool:
    """Return whether anyone but the sync writes the table: its recent history shows that, or it has had edits to send."""
    has_sent_rows = any(each.versions for each in plan.writer.change_sets)
    return has_sent_rows or any(each.shows_other_writer for each in table.history.commits)


def _risk(table: TableView) -> _Risk | None:
    """Return how the table's storage can lose a commit, or None if it cannot."""
    location = table.detail.location
    if not location or CATALOG_FEATURES.intersection(table.detail.features):
        return None
    if log_stores.needs_single_driver(table.spark, location):
        return _risk_on_s3(table, location)
    # `delta.collisions` guards a local table, but cannot see the commits that other machines make on a shared file system.
    log = local_files.visible_log(location)
    return _Risk("on a file system that other machines may share") if log and not Mounts().is_local(log) else None


def _risk_on_s3(table: TableView, location: str) -> _Risk | None:
    if not conditional_commits.commits_conditionally(table.spark, location):
        return _Risk(
            "on S3, where this session does not commit conditionally",
            "Let all writers use Delta 4.5 or newer with its default settings, and a server that supports conditional writes. ",
        )
    if engines := _unconditional_engines(table.history):
        return _Risk(
            f"on S3, where it has been written by {' and '.join(engines)}",
            f"Upgrade its writers to Delta 4.5 or newer, or to a current delta-rs, which commit conditionally. It is written "
            f"again once they have made its last {RECENT_COMMITS} commits. ",
        )
    return None


def _unconditional_engines(history: History) -> list[str]:
    """Return the engines of the other writers that are not known to commit conditionally.

    If the history no longer shows them, all its engines decide, because an older one of the sync has not checked the others'.
    """
    commits = [each for each in history.commits if each.shows_other_writer] or history.commits
    engines = {each.engine for each in commits if not conditional_commits.is_conditional_engine(each.engine)}
    return sorted(each or "an unnamed engine" for each in engines)
