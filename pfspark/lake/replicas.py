"""Changes to the replica lists of folders and subtrees."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Literal, overload

from pyspark.sql import DataFrame

from pfspark import cnset, cntext
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing.edits import check_accepted, submit_edit
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.reading.snapshots import open_reader
from pfspark.model.constants import ROOT, Action, Listing
from pfspark.model.keys import ORIGIN_KEY
from pfspark.model.paths import slash_path
from pfspark.model.units import counted
from pfspark.query.folders import folder_refs
from pfspark.query.folders.related_folders import PATH_TABLES, RelatedFolders
from pfspark.query.folders.store_view import StoreView, replica_entries
from pfspark.query.json_records import set_of
from pfspark.query.lookup import Lookup
from pfspark.query.state import hosts, store_state
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.scratch.scopes import scoped

_MAX_LISTED = 10


@dataclass(frozen=True)
class ReplicaChanges:
    """The result of a recursive replica change. A path that several folders share is followed by the folder ID.

    Attributes:
        edits: Edit IDs by folder path. For a move, these are the edits that remove the old replicas.
        unchanged: The reason why each other folder was not edited, by path.
    """

    edits: Mapping[str, str]
    unchanged: Mapping[str, str]


class Replicas:
    """The `Lake` methods that edit replica lists."""

    _context: LakeContext

    @overload
    def replica_add(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: Literal[False] = False,
    ) -> str: ...  # fmt: skip

    @overload
    def replica_add(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: Literal[True],
    ) -> ReplicaChanges: ...  # fmt: skip

    @overload
    def replica_add(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: bool,
    ) -> str | ReplicaChanges: ...  # fmt: skip

    def replica_add(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: bool = False,
    ) -> str | ReplicaChanges:  # fmt: skip
        """Add a store to the replica list of a folder.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            replica: Store to add.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            recursive: Include all subfolders; `"/"` then selects every folder. All are validated before any is changed.

        Returns:
            The edit ID. With `recursive`, a `ReplicaChanges` with the `edits` and the `unchanged` folders.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        self._context.check_not_retired(self._context.resolve_org(org, replica), replica)
        return _set_replica(self._context, org, store, folder, replica, Listing.LISTED, at, recursive=recursive)

    @overload
    def replica_remove(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: Literal[False] = False,
    ) -> str: ...  # fmt: skip

    @overload
    def replica_remove(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: Literal[True],
    ) -> ReplicaChanges: ...  # fmt: skip

    @overload
    def replica_remove(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: bool,
    ) -> str | ReplicaChanges: ...  # fmt: skip

    def replica_remove(
        self, store: str, folder: str, replica: str, *,
        org: str | None = None, at: When = None, recursive: bool = False,
    ) -> str | ReplicaChanges:  # fmt: skip
        """Remove a store from the replica list of a folder.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            replica: Store to remove.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            recursive: Include all subfolders; `"/"` then selects every folder. All are validated before any is changed.

        Returns:
            The edit ID. With `recursive`, a `ReplicaChanges` with the `edits` and the `unchanged` folders.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        self._context.resolve_org(org, replica)
        return _set_replica(self._context, org, store, folder, replica, Listing.REMOVED, at, recursive=recursive)

    def replica_move(
        self, store: str, folder: str, source: str, target: str, wait: Callable[[str], object], *,
        org: str | None = None, at: When = None, recursive: bool = False,
    ) -> str | ReplicaChanges:  # fmt: skip
        """Move a replica to another store (R142).

        Adds the new replica, waits until all stores list it and it has all changes of the old one, then removes the old
        one. A host verifies this in the lakes of its peers, so all of them must be readable and run their own rounds.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            source: Store to move from.
            target: Store to move to.
            wait: Called repeatedly with a description of the pending work. It must run a round or wait for another process
                to run one.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            recursive: Include all subfolders; `"/"` then selects every folder. All are validated before any is changed.

        Returns:
            The ID of the edit that removes the old replica. With `recursive`, a `ReplicaChanges` with the `edits` and the
            `unchanged` folders.

        Raises:
            UsageError: If a name is unknown, or `source` equals `target`.
            RefusedError: If `source` is not on the replica list, or an edit is refused.
        """
        context = self._context
        org = context.resolve_org(org, store, source, target)
        if source == target:
            raise UsageError(f"Source and target are both {source}. Specify two different stores.")
        if recursive:
            return _move_subtree(context, org, store, folder, source, target, wait, at)
        folder_id = context.resolve_folder(org, store, folder)
        holders = sorted(
            context.current().values("replica_lists", "peer", org=org, store=store, folder=folder_id, listing=Listing.LISTED)
        )
        if source not in holders:
            raise RefusedError(
                f"Store {source} is not on the replica list of {folder!r}. "
                f"Choose a source from the list at {store}: {', '.join(holders) or '(empty)'}."
            )
        context.check_not_retired(org, target)
        added = submit_edit(context, org, store, Action.SET_FOLDER, folder, replica_entries([target], Listing.LISTED), at)
        while awaited := _outstanding(context, org, [folder_id], source, target)[folder_id]:
            wait("; ".join(awaited))
            check_accepted(context, added, org=org)
        return submit_edit(context, org, store, Action.SET_FOLDER, folder_id, replica_entries([source], Listing.REMOVED), at)


def _open_subtree(context: LakeContext, org: str, store: str, folder: str) -> tuple[FolderBatch, str]:
    """Start a batch of edits for a folder's subtree, and return it with the ID of the subtree's root.

    Only `/` selects the whole hierarchy. An empty string does not, because it is often an unset shell variable.
    """
    context.check_not_retired(org, store)
    if slash_path(folder) == "/":
        return FolderBatch(context, org, store), ROOT
    lookup, root = context.current(), context.resolve_folder(org, store, folder)
    path = StoreView(RelatedFolders(lookup, org, store).of_folders([root], PATH_TABLES), store).path(root)
    if path is None:
        raise RefusedError(f"Folder {folder} is deleted or unknown at {store}. Run `pfspark folder list`.")
    # Also load other folders with the same path, so that `_subtree` can tell which paths are ambiguous.
    return FolderBatch(context, org, store, [root, *folder_refs.folders_at_path(lookup, org, store, path)]), root


def _set_replica(
    context: LakeContext, org: str | None, store: str, folder: str, replica: str, listing: Listing, at: When, *, recursive: bool
) -> str | ReplicaChanges:
    if not recursive:
        return submit_edit(context, org, store, Action.SET_FOLDER, folder, replica_entries([replica], listing), at)
    batch, root = _open_subtree(context, context.resolve_org(org, store), store, folder)
    return _set_listing(batch, _subtree(batch, root), replica, listing, at)


def _set_listing(batch: FolderBatch, folders: Mapping[str, str], replica: str, listing: Listing, at: When) -> ReplicaChanges:
    """Add or remove a replica in one commit. `folders` maps IDs to paths."""
    adding = listing == Listing.LISTED
    if not adding and (sole_replicas := [path for ref, path in folders.items() if batch.view.folders[ref].listed == {replica}]):
        more = f" and {len(sole_replicas) - _MAX_LISTED} more" if len(sole_replicas) > _MAX_LISTED else ""
        raise RefusedError(
            f"{replica} has the last replica of {', '.join(sole_replicas[:_MAX_LISTED])}{more}. No replica was removed. "
            "Add another replica first, or use `pfspark replica move --recursive`."
        )
    edits, unchanged = {}, {}
    for ref, path in folders.items():
        if (replica in batch.view.folders[ref].listed) == adding:
            unchanged[path] = f"{replica} is {'already' if adding else 'not'} on the replica list"
        else:
            edits[path] = batch.add(Action.SET_FOLDER, ref, replica_entries([replica], listing))
    batch.submit(at)
    return ReplicaChanges(edits, unchanged)


def _move_subtree(
    context: LakeContext, org: str, store: str, folder: str, source: str, target: str, wait: Callable[[str], object], at: When
) -> ReplicaChanges:
    """Move a subtree's replicas: list `target`, wait until nothing is `_outstanding`, and then remove `source`.

    `wait` is called between checks, with a description of what the move is waiting for.
    """
    context.check_not_retired(org, target)
    while True:
        batch, root = _open_subtree(context, org, store, folder)
        moving = {ref: path for ref, path in _subtree(batch, root).items() if source in batch.view.folders[ref].listed}
        # Progress is tracked by folder ID, which a pending folder does not have yet.
        if not moving or not any(ref.startswith("@") for ref in (root, *moving)):
            break
        if root != ROOT:
            folder = str(batch.view.path(root)) if root.startswith("@") else root
        wait("pending folders to be created")
    added = _set_listing(batch, moving, target, Listing.LISTED, at)
    unchanged = {}
    while moving:
        batch = FolderBatch(context, org, store, [*dict.fromkeys([*batch.roots, *moving])])
        for ref in [ref for ref in moving if batch.view.path(ref) is None]:
            unchanged[moving.pop(ref)] = "the folder was deleted during the move"
        steps = _outstanding(context, org, moving, source, target)
        awaited = [f"{'; '.join(steps[ref])} in {path}" for ref, path in moving.items() if steps[ref]]
        if not awaited:
            break
        wait(f"{awaited[0]} ({counted(len(awaited), 'folder')} left)")
        if added.edits:
            check_accepted(context, *added.edits.values(), org=org)
    for ref, path in _subtree(batch, root).items():
        if ref not in moving:
            is_new = source in batch.view.folders[ref].listed
            unchanged[path] = "added during the move; run it again" if is_new else f"{source} is not on the replica list"
    removed = _set_listing(batch, moving, source, Listing.REMOVED, at)
    return ReplicaChanges(removed.edits, {**unchanged, **removed.unchanged})


@scoped
def _outstanding(context: LakeContext, org: str, folders: Collection[str], source: str, target: str) -> dict[str, list[str]]:
    """Describe, by folder, what must still happen before the source replica of a move can be removed."""
    if (topology := context.hosts(org)) is None:
        return _steps(context.current(), org, folders, source, target)
    scope = Relation.of(({"org": org, "folder": folder} for folder in folders), "org string, folder string")
    state = open_reader(context, org=org).with_peers((*hosts.HOLDINGS, "replica_lists"), scope)
    if unread := {host for store, host in hosts.unread_stores(state, org).items() if store not in topology.retired}:
        return {folder: [f"host {host} to become readable" for host in sorted(unread)] for folder in folders}
    names = {store: f"{store} at host {host}" for store, host in topology.stores.items() if host != topology.local}
    return _steps(Lookup(state), org, folders, source, target, lambda store: names.get(store, store))


def _subtree(batch: FolderBatch, root: str) -> dict[str, str]:
    """Map the IDs of a folder and its undeleted descendants to their paths, in path order.

    A path that several folders share is followed by the folder ID.
    """
    members = batch.view.folders.keys() if root == ROOT else batch.view.descendants(root).keys()
    paths = sorted(batch.view.paths().items())
    return {ref: path if len(refs) == 1 else f"{path} ({ref})" for path, refs in paths for ref in refs if ref in members}


def _steps(
    lookup: Lookup, org: str, folders: Collection[str], source: str, target: str, name_of: Callable[[str], str] = str
) -> dict[str, list[str]]:
    """Return, for each folder, what the move of its replica from `source` to `target` still waits for.

    `lookup` must cover all stores. `name_of` formats the name of a store.
    """
    all_stores = folder_refs.stores_of(lookup, org)
    informed_stores = defaultdict(set)
    for row in lookup.records("replica_lists", "store", "folder", org=org, folder=folders, peer=target, listing=Listing.LISTED):
        informed_stores[row["folder"]].add(row["store"])

    created_replicas = lookup.values("replicas", "folder", org=org, store=target, folder=folders)
    not_copied = _not_copied(_held_ranges(lookup, org, source, folders), target=_held_ranges(lookup, org, target, folders))
    missing_ranges = defaultdict(list)
    for row in lookup.records(lookup.evaluator.run(not_copied)):
        missing_ranges[row["folder"]].append(row)

    steps: dict[str, list[str]] = {folder: [] for folder in folders}
    for folder, remaining in steps.items():
        if uninformed := [store for store in all_stores if store not in informed_stores[folder]]:
            remaining.append(f"the replica list to reach {', '.join(map(name_of, uninformed))}")
        if missing_ranges[folder]:
            remaining.append(f"{name_of(target)} to get {cntext.show(set_of(missing_ranges[folder]))}")
        elif folder not in created_replicas:
            remaining.append(f"{name_of(target)} to get its replica")
    return steps


def _held_ranges(lookup: Lookup, org: str, store: str, folders: Collection[str]) -> DataFrame:
    """Return the ranges of change numbers that a store holds in these folders."""
    replicas = ({"org": org, "store": store, "folder": folder} for folder in folders)
    return store_state.held(lookup.state.restricted(Relation.of(replicas, "org string, store string, folder string")))


@rule("org string, folder string, origin string, cn_min bigint, cn_max bigint")
def _not_copied(source: DataFrame, *, target: DataFrame) -> DataFrame:
    return cnset.subtract(source, target, ORIGIN_KEY)
