"""Bring deleted items back as new versions."""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

from pyspark.sql import DataFrame

from pfspark.content.body_transfer import HASHES, content_of
from pfspark.errors import BeforeFirstRoundError, RefusedError, UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing.block_writer import keep_blocks
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.editing.edits import resolve_item
from pfspark.lake.reading.snapshots import readable_folders
from pfspark.lake.submission.bulk import writable_org
from pfspark.model.output_schemas import JsonRecord
from pfspark.query import pending
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.replication.state import ReplicationState
from pfspark.rules import items
from pfspark.rules.blocks import blocks_of
from pfspark.spark.data.matches import Contains
from pfspark.spark.data.relation import Relation

logger = logging.getLogger(__name__)


class Undeletion:
    """The `Lake` method that undeletes items."""

    _context: LakeContext

    def undelete(
        self,
        store: str,
        folder: str,
        item: str | None = None,
        since: When = None,
        batch: str | None = None,
        *,
        recursive: bool = False,
        dry_run: bool = False,
        org: str | None = None,
        at: When = None,
        per_item: Callable[[JsonRecord], object] | None = None,
    ) -> dict[str, int]:
        """Bring back deleted items, each as a new version with its ID, name, body and properties.

        Specify at least one of `item`, `since` and `batch`. An item must match all that are given. Pending deletions are
        included, and repeating the call adds nothing. The edits are committed all or none. See `pfspark docs recovery`.

        Args:
            store: Store at which the edits are made. It must have the bodies.
            folder: Folder path or ID.
            item: Item name, item ID or `@EDIT_ID`.
            since: Select the items whose deletion the store applied after this round, round token or time.
            batch: Select the items that the batch with this ID deleted. A sync logs its batch ID.
            recursive: Include the subfolders.
            dry_run: Report the items without changing the lake.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edits. Defaults to the system time.
            per_item: Called with an `undelete_item` record for each selected item. By default, a warning is logged for each
                item that cannot be restored.

        Returns:
            The number of items that are `undeleted`, and of those that are `unkept` because they cannot be restored.

        Raises:
            UsageError: If the organization, store, folder or batch is unknown, or an argument is invalid.
            RefusedError: If the store is retired or has no replica, or `item` is unknown, ambiguous or cannot be restored.
            LakeError: If the round `since` is not available.
        """
        from pfspark.query.items import deleted_items, pending_items  # imports rules that short commands do not need

        if (item, since, batch) == (None, None, None):
            raise UsageError("Nothing is selected. Specify an item, --since or --batch. Use --since 0 for all deleted items.")
        if item is not None and recursive:
            raise UsageError("Cannot combine an item with --recursive. Specify the folder that has the item.")
        context = self._context
        with context.pinned():
            org, when, lookup = writable_org(context, org, store), context.checked_time(at), context.current()
        evaluator, folders = lookup.evaluator, readable_folders(lookup, org, store, folder, recursive=recursive)
        scope = Relation.of(({"org": org, "folder": each} for each in folders or ()), "org string, folder string")
        in_folders = {} if folders is None else {"folder": folders}

        def narrowed(state: ReplicationState) -> ReplicationState:
            at_store = state.restricted(Relation.of([{"org": org, "store": store}], "org string, store string"))
            return at_store if folders is None else at_store.restricted(scope)

        state = narrowed(lookup.state)
        held = items.held_versions(state.node("changes"), applied=store_state.readable_content(state))
        history = evaluator.run(deleted_items.history(held, pending_items.changes(lookup, org, store, **in_folders)))
        deletions = deleted_items.deletions(history.node)
        if earlier := _state_at(context, org, since):
            deletions = deleted_items.applied_after(deletions, applied=store_state.held(narrowed(earlier)))
        if batch is not None:
            ids = Relation.of([{"batch_id": batch}], "batch_id string")
            deletions = deleted_items.of_batch(deletions, edits=_edits_of_batch(lookup, org, batch).node, batch=ids.node)
        if item is not None:
            deletions = _of_item(context, lookup, org, store, folder, item, deletions)
        gaps = store_state.gaps(lookup.state if folders is None else lookup.state.restricted(scope))
        restored = evaluator.run(deleted_items.last_versions(deletions, history=history.node, gaps=gaps))
        if restored.is_empty:
            return {"undeleted": 0, "unkept": 0}

        assert lookup.snapshot is not None
        now = datetime.now(UTC)
        values = {"id_prefix": f"undelete:{uuid.uuid4().hex}#", "now": when or now, "written": now, "place": time.time_ns()}
        request = Relation.of([values], deleted_items.REQUEST).node
        stored = evaluator.matching(content_of(lookup.snapshot), evaluator.run(deleted_items.hashes(restored.node)))
        bodies = evaluator.run(deleted_items.intact_bodies(stored.node, request=request))
        blocks = evaluator.run(blocks_of(bodies.node, content=bodies.node))
        stored_blocks = evaluator.matching(content_of(lookup.snapshot), blocks.select(HASHES))
        bodies = evaluator.run(deleted_items.with_intact_blocks(bodies.node, blocks=blocks.node, content=stored_blocks.node))
        checked = evaluator.run(deleted_items.with_body_problems(restored.node, bodies=bodies.node))
        [totals] = evaluator.collect(deleted_items.totals(checked.node)).to_pylist()
        for record in _records(lookup, org, checked) if per_item or totals["unkept"] else ():
            if item is not None and record["problem"]:
                raise RefusedError(f"Cannot undelete item {item!r} at {store}: {record['problem']}. Nothing was submitted.")
            (per_item or _warn_if_unkept)(record)
        if totals["undeleted"] and not dry_run:
            edits = evaluator.run(deleted_items.as_edits(checked.node, request=request))
            append_edits(
                context, edits, bodies=None if bodies.is_empty else bodies, largest_body=totals["largest"],
                after_bodies=lambda: None if blocks.is_empty else keep_blocks(context, bodies),
            )  # fmt: skip
        return {name: totals[name] for name in ("undeleted", "unkept")}


def _state_at(context: LakeContext, org: str, since: When) -> ReplicationState | None:
    """Return the state at a point, or None if no point is given or it precedes all rounds."""
    try:
        return None if since in (None, 0, "0") else context.state(since, org)
    except BeforeFirstRoundError:
        return None


def _edits_of_batch(lookup: Lookup, org: str, batch: str) -> Relation:
    """Return the IDs of a batch's edits. Raise UsageError if neither an edit nor a change belongs to the batch."""
    edits = lookup.history("edits", "edit_id", "batch_id", org=org, batch_id=batch)
    if not (lookup.exists(edits, batch_id=batch) or lookup.exists("changes", org=org, edit_id=Contains(f":{batch}#"))):
        raise UsageError(
            f"Unknown batch {batch!r}. Use the batch_id of `Lake.submit` or the ID that a sync printed. If another host ran the "
            "batch, undelete there, or use --since."
        )
    return edits


def _of_item(
    context: LakeContext, lookup: Lookup, org: str, store: str, folder: str, item: str, deletions: DataFrame
) -> DataFrame:
    """Return the deletions of the one item that has this ID or name. There are none if the item is live."""
    reference = pending.resolve(lookup, org, item) if item.startswith("@") else item
    deleted = lookup.evaluator.run(deletions)
    ids = lookup.values(deleted, "item", item=reference) or lookup.values(deleted, "item", name=item)
    if len(ids) > 1:
        raise RefusedError(f"{len(ids)} deleted items are named {item!r}. Specify one by its ID ({', '.join(sorted(ids)[:3])}).")
    if not ids:  # raises if the item is unknown
        resolve_item(context, org, store, context.resolve_folder(org, store, folder), item, label=folder, may_be_deleted=True)
    return lookup.where(deleted, item=ids).node


def _records(lookup: Lookup, org: str, restored: Relation) -> Iterator[JsonRecord]:
    names = FolderNames(lookup.state, org)
    for page in lookup.evaluator.pages(lookup.where(restored, "store", "folder", "item", "name", "problem"), ["folder", "item"]):
        names.prefetch(page["folder"].unique().to_pylist())
        for row in page.to_pylist():
            yield {"kind": "undelete_item", "folder": names.path(row.pop("store"), row.pop("folder")), **row}


def _warn_if_unkept(record: JsonRecord) -> None:
    if record["problem"]:
        logger.warning("Not undeleted: item %s in %s (%s)", record["item"], record["folder"], record["problem"])
