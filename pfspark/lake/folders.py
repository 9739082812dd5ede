"""Creating, changing and recovering folders."""

from __future__ import annotations

import difflib
import logging
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import chain
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.config.files.properties import encode_properties
from pfspark.config.files.values import path_segment
from pfspark.documents.privacy import Privacy
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake.configuration.planning import unique_folder
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.editing import copying, name_warnings
from pfspark.lake.editing.block_writer import keep_blocks
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.editing.edits import check_edit, submit_edit
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.model.constants import HIERARCHY, NAME, PARENT, ROOT, Action, Listing
from pfspark.model.paths import escape_name, slash_path, unescape_name
from pfspark.model.units import counted, did_you_mean
from pfspark.query.folders import deleted_folders, folder_refs
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.folders.store_view import replica_entries
from pfspark.query.items import refused_posts
from pfspark.query.items.item_lookup import SUGGESTED_NAMES
from pfspark.query.state import store_state
from pfspark.rules import blocks, items
from pfspark.rules import state as state_rules
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator

logger = logging.getLogger(__name__)


class Folders:
    """The `Lake` methods that edit folders."""

    _context: LakeContext

    def folder_create(
        self,
        store: str,
        path: str,
        replicas: ListOf[str] | None = None,
        *,
        org: str | None = None,
        at: When = None,
        **props: Any,
    ) -> str:
        """Create a folder.

        Args:
            store: Store at which the edit is made.
            path: Path of the new folder. Its parent must exist.
            replicas: Stores that hold a replica. Defaults to `store`.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            **props: Folder properties: `schedule`, `size_limit`, `age_limit`, `conflict`, `priority`,
                `deleted_item_retention`, `erase_within`, `description`, `note` and `permissions`.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        context = self._context
        parent_path, _, name = slash_path(path).rstrip("/").rpartition("/")
        stores = list(replicas or [store])
        org = context.resolve_org(org, store, *stores)
        context.check_not_retired(org, *stores)
        parent = context.resolve_folder(org, store, parent_path) if parent_path else ROOT
        properties = {NAME: path_segment(name), PARENT: parent, **replica_entries(stores, Listing.LISTED), **_properties(props)}
        return submit_edit(context, org, store, Action.CREATE_FOLDER, None, properties, at)

    def folder_rename(self, store: str, folder: str, name: str, *, org: str | None = None, at: When = None) -> str:
        """Rename a folder.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            name: New name, without the parent path.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        return submit_edit(self._context, org, store, Action.SET_FOLDER, folder, {NAME: path_segment(name)}, at)

    def folder_move(self, store: str, folder: str, to: str, *, org: str | None = None, at: When = None) -> str:
        """Move a folder to another parent.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            to: Path or ID of the new parent, or `"/"` for the top level.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        context = self._context
        parent = context.resolve_folder(context.resolve_org(org, store), store, to) if slash_path(to).strip("/") else ROOT
        return submit_edit(context, org, store, Action.SET_FOLDER, folder, {PARENT: parent}, at)

    def folder_delete(self, store: str, folder: str, *, org: str | None = None, at: When = None) -> str:
        """Delete a folder and its subfolders. The deletion replicates to all stores.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        return submit_edit(self._context, org, store, Action.DELETE_FOLDER, folder, {}, at)

    def folder_set(self, store: str, folder: str, *, org: str | None = None, at: When = None, **props: Any) -> str:
        """Set folder properties (R16-R19).

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            **props: Folder properties: `schedule`, `size_limit`, `age_limit`, `conflict`, `priority`,
                `deleted_item_retention`, `erase_within`, `description`, `note` and `permissions`.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, a store or a folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or the edit is not allowed in its view of the hierarchy.
        """
        return submit_edit(self._context, org, store, Action.SET_FOLDER, folder, _properties(props), at)

    def folder_recover(
        self,
        store: str,
        folder: str,
        name: str | None = None,
        as_of: When = None,
        *,
        org: str | None = None,
        at: When = None,
    ) -> str:
        """Copy the items of a deleted folder into a new top-level folder (R141, R149).

        The copy includes the items that were visible at any store. Each conflicting version becomes a separate item.

        Args:
            store: Store that holds the only replica of the copy.
            folder: ID or former path of the deleted folder.
            name: Name of the copy. Defaults to the original name followed by "recovered".
            as_of: Round or time to copy from. Defaults to the last round before the deletion, plus later changes at stores
                that had not yet received the deletion, and the posts and modifications that were refused because of it.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.

        Returns:
            The ID of the edit that creates the copy.

        Raises:
            UsageError: If the store or deleted folder is unknown.
            RefusedError: If the store cannot create the copy.
            LakeError: If maintenance has removed the required history or bodies.
        """
        context = self._context
        org = context.resolve_org(org, store)
        target, source_round = _find_deleted(context, org, folder) if as_of is None else (folder, round_or_time(as_of))
        tables = context.tables
        current = tables.snapshot().relation("content").frame(tables.spark)
        content = tables.snapshot(source_round, org).relation("content").frame(tables.spark).unionByName(current)
        versions, path = _recoverable_items(context, org, target, source_round, content, include_later=as_of is None)
        rows = copying.recovery_edits(
            versions,
            org=org, store=store, name=path_segment(name or f"{path.rpartition('/')[2]} recovered"), parent=ROOT,
            at=context.checked_time(at) or datetime.now(UTC),
        )  # fmt: skip
        creation, evaluator = next(rows), context.current().evaluator
        check_edit(context, creation, "")
        edits = evaluator.from_records(chain([creation], rows), schema_of("edits"))
        edits_with_bodies = edits.frame(evaluator.spark).where("hash is not null")
        bodies = content.join(edits_with_bodies.select("hash"), "hash", "left_semi").dropDuplicates(["hash"])
        missing = edits_with_bodies.join(blocks.complete_bodies(content), "hash", "left_anti")
        [(missing_count, example)] = missing.agg(F.count("hash"), F.min_by(F.coalesce("name", "edit_id"), "place")).collect()
        if missing_count:
            raise LakeError(
                f"Cannot recover {folder}: maintenance removed the bodies of {missing_count} of its items, "
                f"such as {example!r}. Nothing was recovered. Select an earlier round with as_of (--as-of)."
            )
        purged = blocks.blocks_of(edits_with_bodies, content=content).join(current.select("hash"), "hash", "left_anti")
        bodies = bodies.unionByName(content.join(purged, "hash", "left_semi").dropDuplicates(["hash"]))
        append_edits(
            context, edits, bodies=bodies.withColumn("at", F.lit(datetime.now(UTC))),
            after_bodies=lambda: keep_blocks(context, edits),
        )  # fmt: skip
        return str(creation["edit_id"])


def _recoverable_items(
    context: LakeContext, org: str, folder: str, as_of: When, content: DataFrame, *, include_later: bool
) -> tuple[Iterator[dict[str, Any]], str]:
    """Return the item versions that any replica of a folder held as of `as_of`, and the folder's path.

    If `include_later` is set, `folder` is an ID. The changes made after that round are then included, and so are the edits that
    were refused because of the deletion if `content` has their bodies.
    """
    reader = open_reader(context, as_of, org)
    folder_ids = [folder] if include_later else sorted(folder_refs.resolve_folders(reader.replication, org, None, folder))
    keys = Relation.of(({"org": org, "folder": each} for each in folder_ids), "org string, folder string")
    state, names = reader.replication.restricted(keys), FolderNames(reader.replication, org)
    evaluator = state.evaluator
    changes = evaluator.matching(
        context.tables.snapshot().relation("changes", cache=True), keys if include_later else Relation.empty(keys.columns)
    )
    after = Relation.of([{"after": reader.snapshot.row.round}], "after bigint")
    applied = state_rules.contents_of(state.node("state"), replicas=state.node("replicas"))
    held = items.held_versions(state.node("changes"), applied=applied)
    merged = deleted_folders.merge_versions(held, changes.node, after=after.node)
    if include_later:
        refused = _refused_versions(context, evaluator, keys, changes, content)
        merged = refused_posts.added_to(merged, refused=refused, held=held)
    versions = items.versions(merged)
    last_writer_stores = store_state.last_writer_only(state, {name: policy.conflict for name, policy in reader.policies.items()})
    winners_only = any(store in names.active_stores for store in evaluator.collect(last_writer_stores)["store"].to_pylist())
    replicas = evaluator.collect(store_state.replicas(state)).to_pylist()
    paths = sorted(names.path(row["store"], row["folder"]) for row in replicas)
    if not paths:  # no store had a replica yet
        latest = FolderNames(context.state(), org)
        paths = sorted(latest.path(store, folder_ids[0]) for store in latest.active_stores)
    copies = evaluator.records(deleted_folders.versions_to_copy(versions, winners_only=winners_only), ["position"])
    return copies, next((path for path in paths if path.startswith("/")), folder)


def _refused_versions(
    context: LakeContext, evaluator: Evaluator, keys: Relation, changes: Relation, content: DataFrame
) -> DataFrame:
    """Return the refused posts and modifications of a folder as versions. Warn about those whose body is not in `content`."""
    snapshot = context.tables.snapshot()
    edits = evaluator.matching(refused_posts.refused_edits(evaluator, snapshot, snapshot.relation("receipts", cache=True)), keys)
    versions = evaluator.run(refused_posts.as_versions(edits.node, changes=changes.node))
    available = evaluator.run(deleted_folders.with_bodies(versions.node, content=Relation.lazy(content).node))
    if missing := versions.estimated_rows - available.estimated_rows:
        logger.warning(
            "The copy lacks %s whose body maintenance has removed. Run `pfspark log edits --refused` to list refused edits.",
            counted(missing, "refused edit"),
        )
    return available.node


def _find_deleted(context: LakeContext, org: str, folder: str) -> tuple[str, int]:
    """Return the ID of a deleted folder, given its ID or former path, and the last round before its deletion."""
    lookup = context.current()
    changes = lookup.where(context.tables.snapshot().relation("changes", cache=True), org=org, folder=HIERARCHY)
    deletions = lookup.evaluator.run(deleted_folders.deletions(changes.node))
    for row in lookup.records(deletions, object=folder):
        return folder, row["round"] - 1
    is_id = cntext.is_number(folder)
    former_names = lookup.evaluator.run(
        deleted_folders.former_names(changes.node, folders=lookup.where("hierarchy", org=org).node)
    )
    is_plausible = is_id or lookup.exists(former_names, name=_basename(folder))
    for row in lookup.evaluator.records(deletions, ["age", "object"]) if is_plausible else ():
        before = context.lookup(row["round"] - 1, org)
        names = FolderNames(before.state, org)
        for viewer in names.active_stores:
            for each in [folder] if is_id else folder_refs.folders_at_path(before, org, viewer, folder):
                if row["object"] in names.ancestors(viewer, each):  # subfolders are deleted with their ancestor
                    return each, row["round"] - 1
    if is_id:  # a subfolder that was created or moved there by a store that had not received the deletion
        names = FolderNames(lookup.state, org)
        ancestors = {each for viewer in names.active_stores for each in names.ancestors(viewer, folder)}
        if rounds := [row["round"] for row in lookup.records(deletions, object=ancestors)]:
            return folder, min(rounds) - 1
    ids = {row["name"]: row["object"] for row in lookup.first(SUGGESTED_NAMES, former_names).to_pylist()}
    detail = "" if is_plausible else " No deleted folder ever had that name."
    hint = "".join(f" Did you mean {each!r} (ID {ids[each]})?" for each in difflib.get_close_matches(_basename(folder), ids, 1))
    raise UsageError(f"No deleted folder has the path or ID {folder!r}.{detail}{hint} Run `pfspark log edits` to see deletions.")


def ensure_folders(
    context: LakeContext, org: str, store: str, parent: str, relative: Sequence[tuple[str, ...]], at: When,
    privacy: Mapping[tuple[str, ...], Privacy] | None = None,
) -> dict[tuple[str, ...], str]:  # fmt: skip
    """Create the missing folders of a tree in one commit. Each inherits its parent's replica list, without retired stores.

    Args:
        context: The open lake.
        org: Organization name.
        store: Store at which the edits are made.
        parent: Path or ID of the folder that contains the tree. It may be pending.
        relative: Paths below `parent`, as unescaped names. Missing ancestors are created too.
        at: Time of the edits. Defaults to the system time.
        privacy: That of the directories for which the paths stand.

    Returns:
        The folder ID, or `@EDIT_ID` while it is pending, for `()`, each path and each ancestor.

    Raises:
        RefusedError: If a path is ambiguous or too deep, or a new folder would have no replica at `store`.
    """
    refs: dict[tuple[str, ...], str] = {(): context.resolve_folder(org, store, parent)}
    required_paths = dict.fromkeys(path[: depth + 1] for path in relative for depth in range(len(path)))
    if not required_paths:
        return refs
    batch = FolderBatch(context, org, store, [refs[()]])
    view, existing = batch.view, batch.view.paths()
    if view.path(refs[()]) is None:
        raise RefusedError(f"Folder {parent} is deleted or unknown at {store}. Choose another folder.")
    active = {name for (owner, name), row in context.directory("stores").items() if owner == org and not row["retired"]}
    created = []
    for names in required_paths:
        parent_ref, name = refs[names[:-1]], escape_name(names[-1])
        path = f"{view.path(parent_ref)}/{name}"
        if matches := view.live_named(parent_ref, name):
            refs[names] = unique_folder(view, path, matches)
            continue
        replicas = sorted(view.folders[parent_ref].listed & active)
        if store not in replicas:
            raise RefusedError(f"{store} has no replica of {view.path(parent_ref)}. Add one with `pfspark replica add`.")
        if unescape_name(name) != names[-1]:
            name_warnings.warn(f"The folder name {names[-1]!r} is too long and was shortened to {name!r}.")
        listed = replica_entries(replicas, Listing.LISTED)
        marks = (privacy or {}).get(names, Privacy()).properties()
        refs[names] = "@" + batch.add(Action.CREATE_FOLDER, None, {NAME: name, PARENT: parent_ref, **listed, **marks})
        created.append(path)
    name_warnings.check_folders(created, existing)
    batch.submit(at)
    return refs


def _basename(path: str) -> str:
    """Return the last name in a path."""
    return slash_path(path).strip("/").rpartition("/")[2]


def _properties(props: Mapping[str, Any]) -> dict[str, str]:
    """Validate folder properties and convert them to the strings that an edit stores."""
    if not props:
        return {}
    from pfspark.config.files.grammar import FolderProperties

    for name in props:
        if name not in FolderProperties.model_fields:
            raise UsageError(f"Unknown folder property {name!r}.{did_you_mean(name, FolderProperties.model_fields)}")
    parsed = FolderProperties.read({name: value for name, value in props.items() if value is not None})
    return encode_properties(parsed.properties())
