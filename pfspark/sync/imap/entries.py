"""The messages of the changed mailboxes during one pass."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter

from pfspark.errors import ImapRefusedError
from pfspark.model.units import counted
from pfspark.spark.data.relation import Relation
from pfspark.sync.imap import plan
from pfspark.sync.imap.connection import COMMAND_UIDS, NO_UID_NEXT
from pfspark.sync.imap.mailboxes import Mailboxes, container_of
from pfspark.sync.imap.pull import Pull
from pfspark.sync.imap.push import Push
from pfspark.sync.tree.decisions import Decision
from pfspark.sync.tree.decisions import Status as EntryStatus
from pfspark.sync.tree.survey import Container, Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Entries


class Messages(Entries):
    """The messages in the mailboxes that a pass synchronizes."""

    def __init__(self, sync: SyncPass, mailboxes: Mailboxes, pull: Pull, *, closed: Mapping[str, str]) -> None:
        """Decide about the messages that a finished `pull` has not dealt with. `closed` says why some pairs get no mail."""
        self._sync, self._mailboxes, self._server, self._pull = sync, mailboxes, mailboxes.server, pull
        self.decided, self.arrivals = pull.decisions(), pull.arrivals()
        self._push = Push(sync, mailboxes, pull.unreadable, closed)
        unlisted = [pair.id for pair in sync.active.values() if pair.is_unlisted]
        self._push.unpushed |= sync.lookup.values(pull.copies, "identity", pair=unlisted, status=EntryStatus.LIVE)

    def readmit(self, decisions: Sequence[Decision]) -> None:
        """Lower `first_new` to these messages. All others above it are recorded, or new anyway."""
        for row in decisions:
            pair = self._sync.active[row["pair"]]
            pair.first_new = self._pull.handled_until[pair.id] = min(pair.first_new, row["uid"] or pair.first_new)
        # Stored before the records go. After an interruption, the messages would otherwise pass for old copies.
        self._sync.mapping.write(self._sync.update_record(self._sync.active[id]) for id in {row["pair"] for row in decisions})

    def write(self, actions: Relation) -> None:
        """Append the messages in the order in which they were posted."""
        self._push.run(self._sync.evaluator.run(plan.pushes(actions.node, copies=self._pull.copies.node)))

    def remove(self, decisions: Sequence[Decision]) -> Iterator[Decision]:
        """Expunge messages, except those whose mail was moved and could not be appended in its new place."""
        for pair, rows in groupby(decisions, itemgetter("pair")):
            yield from self._expunge(self._sync.active[pair], [*rows])

    def _expunge(self, pair: Pair, rows: Sequence[Decision]) -> Iterator[Decision]:
        sync, name = self._sync, pair.name or ""
        by_uid = {row["uid"]: row for row in rows if row["uid"] and row["identity"] not in self._push.unpushed}
        if kept := len(rows) - len(by_uid):
            sync.leave_out(pair, f"{counted(kept, 'moved email')} not expunged, because the push to its new place failed", kept)
        uids, remaining, cause = sorted(by_uid), len(by_uid), "the user lacks the right"
        try:
            for start in range(0, len(uids), COMMAND_UIDS):
                chunk = uids[start : start + COMMAND_UIDS]
                expunged = {*chunk} - self._server.expunge(name, pair.token, chunk)
                self._mailboxes.expect(name, expunged=expunged)
                remaining -= len(expunged)
                yield from (by_uid[uid] for uid in expunged)
        except ImapRefusedError as error:
            cause = error.response
        if remaining:
            sync.leave_out(pair, f"the server did not expunge {counted(remaining, 'email')}: {cause}", remaining)

    def outcome(self, pair: Pair) -> tuple[int, Container | None]:
        """`first_new` advances, so that a message that a restore brings back under its old UID does not count as new."""
        assert pair.name is not None
        end, status = self._pull.handled_until.get(pair.id, 0), self._mailboxes.final_status(pair.name)
        advances = self._sync.options.sends and pair.first_new < end < NO_UID_NEXT
        return end if advances else pair.first_new, status and container_of(status)
