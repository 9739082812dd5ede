"""Apply the deletions of one side to the other, within the limit."""

from __future__ import annotations

import logging
import uuid
from typing import cast

from pfspark.model.command_lines import run
from pfspark.model.constants import Action
from pfspark.model.edit_ids import APPROVED_TAG, SYNC_DELETION_PREFIX
from pfspark.model.edit_rows import EditRow
from pfspark.model.units import counted
from pfspark.spark.data.relation import Relation
from pfspark.sync.control.activity import Event
from pfspark.sync.tree import decisions, sources
from pfspark.sync.tree.decisions import Decision, ItemRef, SyncAction
from pfspark.sync.tree.mass_loss import Limit
from pfspark.sync.tree.survey import Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Entries, Totals

logger = logging.getLogger(__name__)


class _Deletion(Decision):
    is_move: bool
    is_approved: bool | None


class Deletions:
    """The deletions of a pass. An entry that the target no longer has stays recorded until its deletion has traveled.

    Attributes:
        limit: The deletions that are held back.
    """

    def __init__(self, sync: SyncPass, entries: Entries, actions: Relation, totals: Totals) -> None:
        """Report the deletions that are held back."""
        self._sync, self._entries, self._actions, options = sync, entries, actions, sync.options
        kinds = [SyncAction.DELETE] * options.sends + [SyncAction.REMOVE] * options.receives if options.delete else []
        self.limit = Limit(sync, kinds, actions, entries.arrivals, totals)
        self._pairs = {kind: {*totals[kind]} for kind in kinds}

    def delete_items(self) -> None:
        """Delete the items of the entries that the target no longer has, and log how to undo that.

        The old item of a moved entry is not part of the batch, because undeleting it would duplicate the entry.
        """
        sync, batch, in_batch = self._sync, f"sync-{uuid.uuid4().hex[:12]}", 0
        if not self._pairs.get(SyncAction.DELETE):
            return
        deletions = sync.evaluator.run(decisions.deletions(self._actions.node, arrivals=self._entries.arrivals))
        if (deletions := self.limit.allowed(deletions)).is_empty:
            return
        try:
            for page in sync.pages(self._entries.confirm(deletions), SyncAction.DELETE):
                rows = cast(list[_Deletion], page)
                sync.submit([self._edit(row, item, batch) for row in rows for item in self._entries.separate(row)])
                in_batch += sum(not row["is_move"] for row in rows)
                sync.forget(rows)
                for row in rows:
                    sync.count(sync.active[row["pair"]].path, "deleted")
                    sync.note(Event.DELETED, row)
        finally:
            if in_batch and not sync.options.dry_run:
                store = sync.store
                where = ("--store", store.name, "--folder", sync.root_path, "--org", store.org, "--lake", store.tables.where)
                command = run("undelete", "--batch", batch, "--recursive", *where)
                logger.warning("Deleted %s. To undo that, %s.", counted(in_batch, sync.traits.entry_noun), command)
            sync.log()

    def _edit(self, row: _Deletion, item: ItemRef, batch: str) -> EditRow:
        if row["is_move"]:
            return deletion_edit(self._sync, item, is_approved=bool(row["is_approved"]))
        return deletion_edit(self._sync, item, batch, bool(row["is_approved"]), self._entries.kept_copy(row, item))

    def undo_rejected(self) -> list[Pair]:
        """Forget the entries whose deletion was rejected, so that the next pass copies them from the side that still has them.

        Returns:
            The vanished pairs whose containers that pass is to create again.
        """
        sync, rejected = self._sync, self.limit.rejected
        for rows in () if rejected is None else sync.pages(rejected, SyncAction.DELETE, SyncAction.REMOVE):
            self._entries.readmit([row for row in rows if row["is_present"]])
            sync.forget(rows)
            for row in rows:
                sync.active[row["pair"]].needs_retry = sync.holds.has_rejected = True
        refilled = [pair for id in self.limit.refilled_pairs if (pair := sync.active[id]).is_vanished]
        for pair in refilled:
            pair.needs_retry = True
        return refilled

    def remove_entries(self) -> None:
        """Remove the entries whose items are deleted."""
        sync = self._sync
        if not self._pairs.get(SyncAction.REMOVE):
            return
        for rows in sync.pages(self.limit.allowed(self._actions), SyncAction.REMOVE):
            sync.intend(rows)
            removed = rows if sync.options.dry_run else [*self._entries.remove(rows)]
            for row in removed:
                sync.count(sync.active[row["pair"]].path, "expunged")
                sync.note(Event.REMOVED, row)
                sync.count(sync.active[row["pair"]].path, "known", -1)
            sync.log()
            sync.forget(removed)


def deletion_edit(
    sync: SyncPass, item: ItemRef, batch: str | None = None, is_approved: bool = False, kept: str | None = None
) -> EditRow:
    """Return the edit that deletes an item. Other hosts learn the `batch`, the approval and the `kept` copy from its ID."""
    edit_id = SYNC_DELETION_PREFIX + (f"{batch}#" if batch else "") + uuid.uuid4().hex + (APPROVED_TAG if is_approved else "")
    edit_id = sources.tagged(sources.tagged(edit_id, sources.KEEPS, kept), sources.REPLACES, item["source"])
    return sync.revision(Action.DELETE, edit_id, item) | {"batch_id": batch}
