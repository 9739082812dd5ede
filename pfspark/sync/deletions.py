"""Apply the deletions of one side to the other, within the limit."""

from __future__ import annotations

import logging
import shlex
import uuid
from collections import Counter
from collections.abc import Mapping
from itertools import groupby
from operator import itemgetter

from pfspark.model.constants import MAX_SYNC_DELETIONS, Action
from pfspark.model.edit_ids import SYNC_DELETION_PREFIX
from pfspark.model.units import counted
from pfspark.spark.relation import Relation
from pfspark.sync import decisions
from pfspark.sync.decisions import SyncAction
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Row

logger = logging.getLogger(__name__)


class Deletions:
    """The deletions of a pass. An entry that the target no longer has stays recorded until its deletion has traveled.

    Attributes:
        skipped: The pairs that have more than the limit.
    """

    def __init__(self, sync: SyncPass, actions: Relation, totals: Mapping[str, Counter[str]]) -> None:
        """Report the deletions that are skipped. `totals` has the number of entries by step and pair."""
        self._sync, self._actions, options = sync, actions, sync.options
        steps = [SyncAction.DELETE] * options.pulls + [SyncAction.REMOVE] * options.pushes if options.delete else []
        self._amounts = {
            step: totals[step] if step in steps else Counter[str]() for step in (SyncAction.DELETE, SyncAction.REMOVE)
        }
        limit = MAX_SYNC_DELETIONS if options.max_delete is None else options.max_delete
        amounts = self._amounts[SyncAction.DELETE] | self._amounts[SyncAction.REMOVE]
        if max(amounts.values(), default=0) > limit and not sync.target.counts_moves:
            amounts = self._without_moves(steps)
        self.skipped = {pair for pair, amount in amounts.items() if amount > limit}
        for pair in sorted(self.skipped):
            reason = f"skipped, because the limit is {limit:,}. Check them, and raise --max-delete"
            sync.leave_out(sync.active[pair], f"{counted(amounts[pair], 'deletion')} {reason}", amounts[pair], is_lasting=True)

    def _without_moves(self, steps: list[SyncAction]) -> Counter[str]:
        sync, amounts = self._sync, Counter[str]()
        records = sync.records({*sync.active, *sync.skipped})
        for row in sync.evaluator.records(decisions.losses(self._actions.node, records=records.node), ["pair", "action"]):
            if row["action"] in steps:
                amounts |= {row["pair"]: row["entries"]}
        return amounts

    def delete_items(self) -> None:
        """Delete the items of the entries that the target no longer has, and log how to undo that."""
        sync, batch, deleted = self._sync, f"sync-{uuid.uuid4().hex[:12]}", 0
        try:
            for page in sync.pages(
                self._actions, SyncAction.DELETE, pairs=self._amounts[SyncAction.DELETE].keys() - self.skipped
            ):
                rows: list[Row] = [{**row, "items": items} for row in page if (items := sync.target.items_to_delete(row))]
                items = [item for row in rows for item in row["items"]]
                edits = (
                    sync.revision(Action.DELETE, f"{SYNC_DELETION_PREFIX}{batch}#{uuid.uuid4().hex}", each) for each in items
                )
                sync.submit([{**edit, "batch_id": batch} for edit in edits])
                deleted += len(rows)
                sync.forget(rows)
                for row in rows:
                    sync.count(sync.active[row["pair"]].path, "deleted")
        finally:
            if deleted and not sync.options.dry_run:
                where = ("--store", sync.store, "--folder", sync.root_path, "--org", sync.org)
                command = shlex.join(("pfspark", "undelete", "--batch", batch, "--recursive", *where))
                logger.warning("Deleted %s. To undo that, run `%s`.", counted(deleted, sync.target.entry_noun), command)

    def remove_entries(self) -> None:
        """Remove the entries whose items are deleted."""
        sync = self._sync
        for rows in sync.pages(self._actions, SyncAction.REMOVE, pairs=self._amounts[SyncAction.REMOVE].keys() - self.skipped):
            sync.intend(rows)
            removed: list[Row] = []
            for pair, group in groupby(rows, itemgetter("pair")):
                of_pair = [*group]
                removed += of_pair if sync.options.dry_run else sync.target.remove(sync.active[pair], of_pair)
            sync.forget(removed)
            for row in removed:
                sync.count(sync.active[row["pair"]].path, "expunged")
                sync.count(sync.active[row["pair"]].path, "known", -1)
