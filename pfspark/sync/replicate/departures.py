"""End the replication of the tables that the files have taken from this site. The tables themselves stay as they are."""

from __future__ import annotations

from collections.abc import Collection

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import OtherWriterError, PfsparkError
from pfspark.model.constants import Action, Reason, ReplicaStatus
from pfspark.query.syncs.sync_health import Health
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.health import forget
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.site_files import SiteFiles
from pfspark.sync.store import SchemaFolders, Site, TableFolder
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.remedies import as_problem, completing_errors
from pfspark.sync.table.state import moves
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.table_sync import reporting_failures


def forget_departed(request: SchemaRequest, shared: Shared, files: SiteFiles, folders: SchemaFolders, result: CallResult) -> None:
    """End the replication of each table that this site has replicated, and may no longer have."""
    for health in shared.of_tables:
        name = request.schema.name_in(health.target).lower()
        if name in request.permissions.unlisted and name not in result.problems:
            shown = request.schema.show(name)
            try:
                with completing_errors(shown, request.commands), reporting_failures(f"Table {shown} cannot be read"):
                    shared.renew()
                    _depart(request, files, name, health, folders.by_table.get(name), result)
            except OtherWriterError:
                raise
            except PfsparkError as error:
                result.add_problem(name, str(error))


def _depart(
    request: SchemaRequest, files: SiteFiles, name: str, health: Health, folder: TableFolder | None, result: CallResult
) -> None:
    """Delete a table's records, its health and its superseded folders, which would otherwise keep its keys and rows in the lake.

    At a site that was removed from the table's `sites`, they stay until another site has all its changes. If some were never
    sent, that is a problem in `result`, and adding the site again sends them. An excluded table does not wait, because no site
    may receive its changes.
    """
    site, cause, fate = request.site, files.describe_objection(name), "It stays as it is"
    records = moves.records_of(site, health) if health.table else None
    if folder and records and records.states and not files.is_excluded(name):
        table = moves.open_named(site, health.target)
        if table and (_has_unsent_changes(table, records.states[0]) or _has_refused_batches(site, folder)):
            result.add_problem(name, _unsent_problem(request, name, cause))
            return
        if _keeps_replica(site, folder):
            return
        if superseded := folder.superseded_of(site.name):  # no other site has merged what it has sent there
            site.delete_folders(superseded)
            result.has_edits = True
        elif table:
            fate = "Another site has its changes, so it can be dropped here"
    if records:
        records.remove_all()
    forget(site.tables, health)
    result.notes[f"departed {name}"] = as_problem(
        request.schema.show(name), f"it is no longer replicated, because {cause}. {fate}"
    )


def _keeps_replica(site: Site, folder: TableFolder) -> bool:
    """Return whether the rounds keep this site's replica, because no other has confirmed that it has all its changes."""
    kept = [ReplicaStatus.ACTIVE, ReplicaStatus.DELETE_PENDING]
    return site.current().exists("replicas", org=site.org, store=site.name, folder=folder.store.root, standing=kept)


def note_local_tables(request: SchemaRequest, files: SiteFiles, listed: Collection[str], result: CallResult) -> None:
    """Note each table in the schema that stays local because of a file, unless it is this site's own that excludes it."""
    for name in map(str.lower, listed):
        if name in request.permissions.unlisted and not request.spec.excludes(name) and name not in result.problems:
            note = as_problem(request.schema.show(name), f"it stays local, because {files.describe_objection(name)}")
            result.notes[f"unlisted {name}"] = note


def _has_unsent_changes(table: TableView, state: State) -> bool:
    """Return whether a table may have changes of its users that no pass has sent, given its last state."""
    if state.is_intended or state.table.commit is None or not state.has_sent_all_edits or table.detail.id != state.table.table_id:
        return True
    later = table.with_history_of(state.table.commit).history.after(state.table.commit.version)
    is_complete = len(later) == table.commit.version - state.table.commit.version
    return not is_complete or any(each.changes_rows and not each.marker for each in later)


def _has_refused_batches(site: Site, folder: TableFolder) -> bool:
    """Return whether batches of this site were still waiting for a round when its replica was removed, and so were refused."""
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
