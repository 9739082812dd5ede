"""End the replication of the tables that the files have taken from this site. The tables themselves stay as they are."""

from __future__ import annotations

from collections.abc import Collection

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import PfsparkError
from pfspark.model.constants import Action, Reason
from pfspark.query.syncs.sync_health import Health
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.health import forget
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.site_files import SiteFiles
from pfspark.sync.store import SchemaFolders, TableFolder
from pfspark.sync.table.remedies import as_problem, completing_errors
from pfspark.sync.table.state import moves
from pfspark.sync.table.state.records import Records
from pfspark.sync.table.table_sync import reporting_failures


def forget_departed(request: SchemaRequest, shared: Shared, files: SiteFiles, folders: SchemaFolders, result: CallResult) -> None:
    """Delete the records and the health of each table that this site has replicated, and may no longer have.

    The records would keep its keys and batches in the lake. They stay, with a problem in `result`, while the table has changes
    that were never sent, so that listing the site again sends them.
    """
    for health in shared.of_tables:
        name = request.schema.name_in(health.target).lower()
        if name not in request.permissions.unlisted:
            continue
        shown, cause, folder = request.schema.show(name), files.describe_objection(name), folders.by_table.get(name)
        try:
            with completing_errors(shown, request.commands), reporting_failures(f"Table {shown} cannot be read"):
                records = moves.records_of(request.site, health) if health.table else None
                if records and not files.is_withdrawn(name) and _has_unsent_changes(request, health, records, folder):
                    result.add_problem(name, _unsent_problem(request, name, cause))
                    continue
                shared.renew()
                if records:
                    records.remove_all()
                forget(request.site.tables, health)
        except PfsparkError as error:
            result.add_problem(name, str(error))
            continue
        if superseded := folder and not files.is_withdrawn(name) and folder.superseded_of(request.site.name):
            request.site.delete_folders(superseded)
            result.has_edits = True
        is_only_copy = files.is_withdrawn(name) or not (records and records.states) or superseded
        fate = "It stays as it is" if is_only_copy else "The other sites have its changes, so it can be dropped here"
        result.notes[_subject(name)] = as_problem(shown, f"it is no longer replicated, because {cause}. {fate}")


def note_local_tables(request: SchemaRequest, files: SiteFiles, listed: Collection[str], result: CallResult) -> None:
    """Note each table in the schema that stays local because of a file, unless it is this site's own that excludes it."""
    for name in map(str.lower, listed):
        if name in request.permissions.unlisted and not request.spec.excludes(name) and name not in result.problems:
            note = as_problem(request.schema.show(name), f"it stays local, because {files.describe_objection(name)}")
            result.notes.setdefault(_subject(name), note)


def _subject(name: str) -> str:
    return f"unlisted {name}"


def _has_unsent_changes(request: SchemaRequest, health: Health, records: Records, folder: TableFolder | None) -> bool:
    """Return whether a table still exists, and may have changes of its users that no pass has sent."""
    if not records.states or (table := moves.open_named(request.site, health.target)) is None:
        return False
    state = records.states[0]
    if state.is_intended or state.table.commit is None or not state.has_sent_all_edits or table.detail.id != state.table.table_id:
        return True
    later = table.with_history_of(state.table.commit).history.after(state.table.commit.version)
    is_complete = len(later) == table.commit.version - state.table.commit.version
    return not is_complete or any(each.changes_rows and not each.marker for each in later) or _has_refused_posts(request, folder)


def _has_refused_posts(request: SchemaRequest, folder: TableFolder | None) -> bool:
    """Return whether batches of this site were still waiting for a round when its replica was removed, and so were refused."""
    site = request.site
    if folder is None:
        return False
    lookup, of_replica = site.current(), {"org": site.org, "store": site.name, "folder": folder.store.root}
    receipts = lookup.history("receipts", "reason", "round", **of_replica, type=Action.POST)
    rounds = lookup.evaluator.collect(_last_rounds(receipts.node)).to_pylist()
    return any(each["refused"] is not None and each["refused"] == each["any"] for each in rounds)


@rule("refused bigint, any bigint")
def _last_rounds(receipts: DataFrame) -> DataFrame:
    """Return the last round that has refused a post for lack of a replica, and the last that has ingested any."""
    refused = F.when(F.col("reason") == Reason.NO_REPLICA_HERE, F.col("round"))
    return receipts.agg(F.max(refused).alias("refused"), F.max("round").alias("any"))


def _unsent_problem(request: SchemaRequest, name: str, cause: str) -> str:
    remedy = "To send them, list this site again in the files of all sites. To give them up, drop or rename the table"
    problem = f"it may have changes that no other site has, but it is no longer replicated, because {cause}"
    return request.problem(name, problem, f"{remedy}. To print this site's file, {request.commands.of_lake('show')}")
