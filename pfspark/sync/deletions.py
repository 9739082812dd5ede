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
from pfspark.sync.decisions import Step
from pfspark.sync.session import Session
from pfspark.sync.target import Row

logger = logging.getLogger(__name__)


class Deletions:
    """The deletions of a pass. An entry that the target no longer has stays recorded until its deletion has traveled.

    Attributes:
        skipped: The pairs that have more than the limit.
    """

    def __init__(self, session: Session, actions: Relation, totals: Mapping[str, Counter[str]]) -> None:
        """Report the deletions that are skipped. `totals` has the number of entries by step and pair."""
        self._session, self._actions, options = session, actions, session.options
        steps = [Step.DELETE] * options.pulls + [Step.REMOVE] * options.pushes if options.delete else []
        self._amounts = {step: totals[step] if step in steps else Counter[str]() for step in (Step.DELETE, Step.REMOVE)}
        limit = MAX_SYNC_DELETIONS if options.max_delete is None else options.max_delete
        amounts = self._amounts[Step.DELETE] | self._amounts[Step.REMOVE]
        if max(amounts.values(), default=0) > limit and not session.target.counts_moves:
            amounts = self._without_moves(steps)
        self.skipped = {pair for pair, amount in amounts.items() if amount > limit}
        for pair in sorted(self.skipped):
            reason = f"skipped, because the limit is {limit:,}. Check them, and raise --max-delete"
            session.leave_out(
                session.active[pair], f"{counted(amounts[pair], 'deletion')} {reason}", amounts[pair], is_lasting=True
            )

    def _without_moves(self, steps: list[Step]) -> Counter[str]:
        session, amounts = self._session, Counter[str]()
        records = session.records({*session.active, *session.skipped})
        for row in session.evaluator.records(decisions.losses(self._actions.node, records=records.node), ["pair", "action"]):
            if row["action"] in steps:
                amounts |= {row["pair"]: row["entries"]}
        return amounts

    def delete_items(self) -> None:
        """Delete the items of the entries that the target no longer has, and log how to undo that."""
        session, batch, deleted = self._session, f"sync-{uuid.uuid4().hex[:12]}", 0
        try:
            for page in session.pages(self._actions, Step.DELETE, pairs=self._amounts[Step.DELETE].keys() - self.skipped):
                rows: list[Row] = [{**row, "items": items} for row in page if (items := session.target.items_to_delete(row))]
                items = [item for row in rows for item in row["items"]]
                edits = (
                    session.revision(Action.DELETE, f"{SYNC_DELETION_PREFIX}{batch}#{uuid.uuid4().hex}", each) for each in items
                )
                session.submit([{**edit, "batch_id": batch} for edit in edits])
                deleted += len(rows)
                session.forget(rows)
                for row in rows:
                    session.count(session.active[row["pair"]].path, "deleted")
        finally:
            if deleted and not session.options.dry_run:
                where = ("--store", session.store, "--folder", session.root_path, "--org", session.org)
                command = shlex.join(("pfspark", "undelete", "--batch", batch, "--recursive", *where))
                logger.warning("Deleted %s. To undo that, run `%s`.", counted(deleted, session.target.entry_noun), command)

    def remove_entries(self) -> None:
        """Remove the entries whose items are deleted."""
        session = self._session
        for rows in session.pages(self._actions, Step.REMOVE, pairs=self._amounts[Step.REMOVE].keys() - self.skipped):
            session.intend(rows)
            removed: list[Row] = []
            for pair, group in groupby(rows, itemgetter("pair")):
                of_pair = [*group]
                removed += of_pair if session.options.dry_run else session.target.remove(session.active[pair], of_pair)
            session.forget(removed)
            for row in removed:
                session.count(session.active[row["pair"]].path, "expunged")
                session.count(session.active[row["pair"]].path, "known", -1)
