"""Load the snapshot that a query reads, and resolve its store and folder filters."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import product

from pfspark import cntext
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.model.constants import HIERARCHY, Action, ReplicaStatus
from pfspark.model.units import counted, unknown_name
from pfspark.query.folders import folder_refs
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.remote_paths import local_viewers
from pfspark.query.folders.store_view import StoreView
from pfspark.query.json_records import RecordFilter
from pfspark.query.lookup import Lookup
from pfspark.query.reader import SnapshotReader
from pfspark.replication.directory import directory, policy_of
from pfspark.replication.hosts import topology
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.round_times import last_round_times
from pfspark.replication.state import ReplicationState
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)


def check_exists(
    context: LakeContext,
    store: str | None,
    folder: str | None,
    as_of: When = None,
    *,
    org: str | None = None,
    local: bool = False,
) -> None:
    """Check that a store and a folder exist. None skips either check, and at least one store must know the folder.

    Raises:
        RefusedError: If `local` is set and another host runs the store.
        UsageError: If a name is unknown or an argument is invalid.
        LakeError: If the requested round is not available.
    """
    viewers = [(owner, each) for owner, each in context.directory("stores") if org in (None, owner)]
    stores = sorted({each for _, each in viewers})
    if store is not None and store not in stores:
        raise unknown_name("the store", store, stores)
    if local:
        check_queryable(context, store, org)
    if folder is not None and folder != HIERARCHY:
        lookup, name = Lookup(context.state(as_of, org)), folder_refs.normalize(folder)
        if not any(_exists(lookup, owner, viewer, name) for owner, viewer in viewers):
            paths = sorted({path for owner, viewer in viewers for path in folder_refs.similar_paths(lookup, owner, viewer, name)})
            raise folder_refs.unknown_folder(lookup, sorted({owner for owner, _ in viewers}), folder, paths)


def check_queryable(context: LakeContext, store: str | None, org: str | None) -> None:
    """Raise RefusedError if `store` selects only stores of other hosts. An empty result would suggest that they are empty."""
    if store is None:
        return
    owners = sorted(owner for owner, name in context.directory("stores") if name == store and org in (None, owner))
    if owners and all((hosts := context.hosts(owner)) and hosts.stores[store] != hosts.local for owner in owners):
        context.check_local(owners[0], store)


def open_reader(context: LakeContext, as_of: When = None, org: str | None = None) -> SnapshotReader:
    """Load the snapshot that queries read, for one organization or all.

    Raises:
        UsageError: If a name is unknown or an argument is invalid.
        LakeError: If the requested round is not available.
    """
    if org is not None:
        context.resolve_org(org)
    snapshot = context.tables.snapshot(round_or_time(as_of), org)
    return reader_of(context, snapshot, context.state(as_of, org), org, is_latest=as_of is None)


def reader_of(
    context: LakeContext, snapshot: Snapshot, state: ReplicationState, org: str | None = None, *, is_latest: bool = False
) -> SnapshotReader:
    """Return a reader of a snapshot and its state. Peers and due times are read as they are now only if `is_latest`."""
    orgs = {name: row for (name,), row in context.directory("organizations", snapshot).items() if org in (None, name)}
    policies = {}
    for name, row in list(orgs.items()):
        try:
            policies[name] = policy_of(row)
        except UsageError:
            if org is not None:
                raise
            del orgs[name]  # skip an invalid organization (see `config_errors`), so that the others can still be queried
    last = last_round_times(snapshot)
    entries = directory(snapshot) if any(row["hosts"] for row in orgs.values()) else {}
    hosts = {name: each for name, each in topology.by_organization(entries).items() if name in orgs} if entries else {}

    def read_peers() -> Sequence[Peer]:
        return context.runner.exchange.reader.read(hosts, snapshot.row.cursors, entries) if is_latest else ()

    return SnapshotReader(
        snapshot,
        state,
        folder_names={name: FolderNames(state, name) for name in sorted(orgs)},
        at={name: last[name] if name in last else row["start"] for name, row in orgs.items()},
        has_run={name: name in last for name in orgs},
        policies=policies,
        organizations=orgs,
        load_next_due=partial(_next_due, context, snapshot, is_current=is_latest),
        hosts=hosts,
        read_peers=read_peers,
    )


def _next_due(context: LakeContext, snapshot: Snapshot, *, is_current: bool) -> Mapping[str, datetime]:
    """Return the time at which each organization's next round is due.

    For the current state, this accounts for edits and directory changes since the last round. For a past round, or if another
    round has run meanwhile, it is the time recorded in the ledger.
    """
    if is_current and context.tables.snapshot().row.round == snapshot.row.round:
        return context.runner.due()
    return snapshot.row.next_due


def record_filter(reader: SnapshotReader, store: str | None, folder: str | None) -> RecordFilter:
    """Build a record filter for a store and a folder. The folder matches by its ID or by its path at any store."""
    name = None if folder is None else folder_refs.normalize(folder)
    aliases = set() if name in (None, HIERARCHY) else {*_folder_aliases(reader, name)}
    return RecordFilter(store, name, aliases)


def _exists(lookup: Lookup, org: str, store: str, name: str) -> bool:
    """Return whether a store has an undeleted or pending folder with this path, ID or `@EDIT_ID`."""
    if name.startswith("/"):
        return bool(folder_refs.folders_at_path(lookup, org, store, name))
    if name.startswith("@"):
        edits = lookup.records("edits", "action", org=org, store=store, edit_id=name[1:])
        return any(row["action"] == Action.CREATE_FOLDER for row in edits)
    return any(not row["dead"] for row in lookup.records("hierarchy", "dead", org=org, store=store, folder=name))


def _folder_aliases(reader: SnapshotReader, folder: str) -> Iterator[tuple[str, str, str]]:
    """Yield `(org, store, name)` for every name under which a folder can appear in records.

    `folder` is an ID, or a path at any store. Stores can disagree about paths, so the names are the ID and each store's path.
    """
    lookup, viewers = Lookup(reader.replication), local_viewers(reader.replication)
    for org, names in reader.folder_names.items():
        if folder.startswith("@") or cntext.is_number(folder):
            folder_ids = {folder}
        else:
            folder_ids = {
                each for viewer in names.active_stores for each in folder_refs.folders_at_path(lookup, org, viewer, folder)
            }
        names.prefetch(folder_ids)
        for store, each in product(names.stores, folder_ids):
            viewer = viewers.get((org, store), store)
            if names.ancestors(viewer, each):
                yield org, store, each
                yield org, store, names.path(viewer, each)


def check_org_exists(reader: SnapshotReader, org: str) -> SnapshotReader:
    """Return the reader, or raise LakeError if the organization did not exist at its round."""
    if org not in reader.folder_names:
        raise LakeError(f"Organization {org!r} did not exist at round {reader.snapshot.row.round}. Choose a later round.")
    return reader


def readable_folders(lookup: Lookup, org: str, store: str, folder: str, *, recursive: bool) -> set[str] | None:
    """Return the selected folders that have an active replica at the store, and warn about the others. None means all."""
    if recursive and folder_refs.normalize(folder) == "/":
        return None
    [root] = folder_refs.resolve_folders(lookup, org, store, folder)
    related = RelatedFolders(lookup, org, store)
    hierarchy = related.of_subtrees([root]) if recursive else related.of_folders([root], ["replicas"])
    selected = {root}
    if recursive:
        view = StoreView(hierarchy, store)
        selected = view.descendants(root).keys() & {each for ids in view.paths().values() for each in ids}
    active = selected & {row["folder"] for row in hierarchy["replicas"].to_pylist() if row["standing"] == ReplicaStatus.ACTIVE}
    if root.startswith("@"):
        raise RefusedError(f"Folder {folder!r} is pending at {store} and shows no items yet. Run `pfspark round` first.")
    if not active:
        scope = f"{folder!r} or its subfolders" if recursive else repr(folder)
        raise RefusedError(f"Store {store} has no active replica of {scope}. Run `pfspark referrals` to find one.")
    if skipped := len(selected - active):
        logger.warning("Skipped %s without an active replica at %s. Run `pfspark referrals`.", counted(skipped, "folder"), store)
    return active
