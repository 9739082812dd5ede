"""Apply the deletions of one side to the other."""

from __future__ import annotations

import logging
import shlex
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from itertools import groupby
from operator import itemgetter
from typing import Any

from pfspark.errors import ImapRefusedError
from pfspark.lake.copying import edit_row
from pfspark.lake.edit_writer import append_edits
from pfspark.model.constants import MAX_SYNC_DELETIONS, Action, MappingKind
from pfspark.model.edit_ids import SYNC_DELETION_PREFIX
from pfspark.model.units import TICK, counted
from pfspark.spark.relation import Relation
from pfspark.sync.imap import plan as imap_plan
from pfspark.sync.imap.connection import COMMAND_UIDS
from pfspark.sync.imap.plan import Step
from pfspark.sync.session import Pair, Session

logger = logging.getLogger(__name__)


class Deletions:
    """The `imap_plan.steps` of a sync. A message that the server no longer has stays mapped until its deletion has traveled."""

    def __init__(self, session: Session, pairs: dict[str, Pair], links: Relation, copies: Relation) -> None:
        self._session, self._pairs, self._links = session, pairs, links
        self._steps = session.evaluator.run(imap_plan.steps(links.node, copies.node))
        self._counts = defaultdict[str, Counter[str]](Counter)
        for row in session.evaluator.records(imap_plan.step_counts(self._steps.node), ["step", "id"]):
            self._counts[row["step"]][row["id"]] = row["messages"]
        options = session.options
        self._deletes = options.delete and options.pulls
        self._is_confirmed = self._deletes and (options.max_delete or 0) > MAX_SYNC_DELETIONS

    def forget(self) -> Relation:
        """Unmap the messages that need no deletion, and return the links that remain. An emptied server is then refilled."""
        session, emptied = self._session, self._counts[Step.EMPTIED]
        refills = session.options.pushes and not self._deletes
        if emptied and refills:
            logger.warning("The server has lost all %s at once, so it is refilled.", counted(emptied.total(), "mapped email"))
        elif not self._is_confirmed:
            for page in self._pages([Step.EMPTIED], self._pairs):
                session.map_messages(self._pairs, ({**row, "is_held": True} for row in page if not row["is_held"]))
        for mapping, amount in emptied.items() if self._deletes and not self._is_confirmed else ():
            session.report(
                self._pairs[mapping].path,
                f"{counted(amount, 'deletion')} skipped, because the server has lost all mapped mail at once. To apply them, "
                f"raise --max-delete above {MAX_SYNC_DELETIONS}. To refill the server, push without --delete",
                amount,
            )
        steps = [Step.FORGET, Step.EMPTIED] if refills else [Step.FORGET]
        for page in self._pages(steps, self._pairs):
            session.mapping.write(MappingKind.MESSAGE, page, deleted=True)
        if not (emptied and refills):  # the other messages belong to copies that are not pushed anyway
            return self._links
        forgotten = session.context.current().where(self._steps, step=steps)
        return session.evaluator.run(imap_plan.except_messages(self._links.node, keys=forgotten.node))

    def apply(self, unread: Collection[str]) -> None:
        """Delete items and expunge messages, as far as the options allow. Mail may have been moved to the `unread` mailboxes."""
        session, options = self._session, self._session.options
        steps = [Step.DELETE, Step.EMPTIED] if self._is_confirmed else [Step.DELETE] if self._deletes else []
        to_delete = sum((self._counts[step] for step in steps), Counter[str]())
        if unread:
            cause = (
                f"the mail may have been moved to the mailbox {min(unread)!r}, which is not synchronized. Fix that, or exclude it"
            )
            for mapping, amount in to_delete.items():
                session.report(self._pairs[mapping].path, f"{counted(amount, 'deletion')} skipped, because {cause}", amount)
            to_delete.clear()
        to_expunge = self._counts[Step.EXPUNGE] if options.delete and options.pushes else Counter[str]()
        limit = MAX_SYNC_DELETIONS if options.max_delete is None else options.max_delete
        allowed = set()
        for mapping, amount in (to_delete | to_expunge).items():
            if amount <= limit:
                allowed.add(mapping)
            else:
                reason = (
                    f"{counted(amount, 'deletion')} skipped, because the limit is {limit:,}. Check them, and raise --max-delete"
                )
                session.report(self._pairs[mapping].path, reason, amount)
        batch = f"sync-{uuid.uuid4().hex[:12]}"
        for page in self._pages(steps, allowed & to_delete.keys()):
            self._delete(page, batch)
        if (deleted := sum(to_delete[mapping] for mapping in allowed)) and not options.dry_run:
            where = ("--store", session.store, "--folder", session.root_path, "--org", session.org)
            command = shlex.join(("pfspark", "undelete", "--batch", batch, "--recursive", *where))
            logger.warning("Deleted %s. To undo that, run `%s`.", counted(deleted, "email"), command)
        for page in self._pages([Step.EXPUNGE], allowed & to_expunge.keys()):
            for mapping, rows in groupby(page, itemgetter("id")):
                self._expunge(self._pairs[mapping], [*rows])

    def _pages(self, steps: list[Step], mappings: Collection[str]) -> Iterator[list[dict[str, Any]]]:
        session = self._session
        wanted = {mapping for step in steps for mapping in self._counts[step] if mapping in mappings}
        if wanted:
            rows = session.context.current().where(self._steps, step=steps, id=wanted)
            for page in session.evaluator.pages(rows, ["id", "uid"]):
                session.renew()
                yield page.to_pylist()

    def _delete(self, rows: list[dict[str, Any]], batch: str) -> None:
        session, now, edits = self._session, datetime.now(UTC), []
        for row in rows:
            session.count(self._pairs[row["id"]].path, "deleted")
            for item in row["items"]:
                edit_id = f"{SYNC_DELETION_PREFIX}{batch}#{uuid.uuid4().hex}"
                at = max(now, item["pending_at"] + TICK) if item["pending_at"] else now
                edit = edit_row(session.org, session.store, Action.DELETE, item["folder"], edit_id, at, time.time_ns())
                edits.append({**edit, "item": item["item"], "written": now, "batch_id": batch})
        if not session.options.dry_run:
            append_edits(session.context, edits)
        session.mapping.write(MappingKind.MESSAGE, (row for row in rows if row["uid"] is not None), deleted=True)

    def _expunge(self, pair: Pair, rows: list[dict[str, Any]]) -> None:
        session = self._session
        uids = [row["uid"] for row in rows if row["identity"] not in session.unpushed]
        if kept := len(rows) - len(uids):
            session.report(
                pair.path, f"{counted(kept, 'moved email')} not expunged, because the push to its new place failed", kept
            )
        remaining, cause = set(uids), "the user lacks the right"
        if session.options.dry_run:
            remaining.clear()
        try:
            for start in range(0, len(remaining), COMMAND_UIDS):
                chunk = uids[start : start + COMMAND_UIDS]
                session.open(pair, is_readonly=False)
                remaining -= {*chunk} - session.server.expunge(chunk)
        except ImapRefusedError as error:
            cause = error.response
        if remaining:
            session.report(pair.path, f"the server did not expunge {counted(len(remaining), 'email')}: {cause}", len(remaining))
        expunged = [{"id": pair.id, "uid": uid} for uid in uids if uid not in remaining]
        session.mapping.write(MappingKind.MESSAGE, expunged, deleted=True)
        session.count(pair.path, "expunged", len(expunged))
        session.count(pair.path, "known", -len(expunged))
