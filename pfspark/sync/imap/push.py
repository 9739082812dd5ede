"""Append the mail that the server lacks."""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, datetime
from itertools import groupby
from typing import cast

from pfspark.errors import ImapRefusedError
from pfspark.mail.batching import batched
from pfspark.mail.delivery import Delivery
from pfspark.mail.writing import Message
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.sync.imap.connection import COMMAND_BYTES, COMMAND_UIDS, UnconfirmedError
from pfspark.sync.imap.copies import envelope_of, item_label
from pfspark.sync.imap.login import DisconnectedError
from pfspark.sync.imap.mailboxes import Mailboxes
from pfspark.sync.imap.messages import Outgoing, outgoing, size_stamp, stamp_of
from pfspark.sync.tree.bodies import UNREADABLE, with_bodies
from pfspark.sync.tree.decisions import Decision
from pfspark.sync.tree.survey import Pair
from pfspark.sync.tree.sync_pass import SyncPass

logger = logging.getLogger(__name__)

BATCH_MESSAGES = 5_000
"""How many messages share a commit of intentions. After an interruption, the next pass fetches them to match them."""
_CLOSED_MAILBOX = re.compile(r"\[(NOPERM|READ-ONLY|TRYCREATE|NONEXISTENT)\]|UIDVALIDITY", re.I)
_OVER_QUOTA = re.compile(r"\[OVERQUOTA\]", re.I)

Entry = tuple[JsonRecord, Outgoing]


class Push:
    """The appends of one pass.

    Attributes:
        unpushed: The identities of the mail that could not be appended.
    """

    def __init__(
        self, sync: SyncPass, mailboxes: Mailboxes, unreadable: Mapping[str, Collection[str | None]], closed: Mapping[str, str]
    ) -> None:
        """`unreadable` has the stamps of each pair's messages that could not be fetched, and `closed` why a pair gets no mail."""
        self._sync, self._mailboxes, self._server, self._unreadable = sync, mailboxes, mailboxes.server, unreadable
        self.unpushed: set[str] = set()
        self._uid_next: dict[str, int] = {}
        self._keywords: dict[str, set[str] | None] = {}
        self._stopped = {**closed}
        """Why nothing more is appended to a mailbox in this pass."""
        self._over_quota: dict[str, tuple[int, str]] = {}
        """The smallest size that a mailbox has refused for its quota, and the response."""
        self._skipped = Counter[tuple[str, str]]()
        self._appended: list[Decision] = []

    def run(self, pushes: Relation) -> None:
        """Append the `plan.pushes`."""
        sync, done = self._sync, 0
        for batch in batched(self._entries(pushes), _size, limits.MAX_BYTES, BATCH_MESSAGES):
            sync.intend([cast(Decision, row) for row, _ in batch])
            try:
                for pair, entries in groupby(batch, lambda entry: entry[0]["pair"]):
                    for command in self._commands([*entries]):
                        sync.renew()
                        self._append(sync.active[pair], command)
                        sync.reports.progress(done := done + len(command), pushes.estimated_rows)
            finally:
                sync.record(self._appended)
                self._appended = []
        for (pair, reason), amount in self._skipped.items():
            sync.leave_out(sync.active[pair], f"{counted(amount, 'email')} not pushed: {reason}", amount)

    def _entries(self, pushes: Relation) -> Iterator[Entry]:
        sync, limit = self._sync, self._server.limit("APPENDLIMIT")
        for row, body in with_bodies(sync, pushes, ["pair", "posted_us", "received", "item", "identity", "occurrence"]):
            pair = sync.active[row["pair"]]
            if pair.name is None:  # the cause is listed already
                self.unpushed.add(row["identity"])
                continue
            if body is None:
                self._leave_out(pair, row, UNREADABLE)
                continue
            message = Message(row["name"], envelope_of(row), body, Delivery.of(row))
            prepared = outgoing(message, datetime.fromtimestamp(row["posted_us"] // 10**6, UTC))
            content, _, received_at = prepared
            if limit and len(content) > limit:
                self._leave_out(pair, row, f"it has {len(content):,} bytes, and the server's limit is {limit:,}", is_lasting=True)
                pair.affects_others = True
            elif size_stamp(len(content), received_at) in self._unreadable.get(pair.id, ()):
                self._leave_out(pair, row, "it may be one of the messages that the server cannot read")
            else:
                yield row | {"uid": None, "stamp": stamp_of(len(content), received_at, content)}, prepared

    def _commands(self, entries: list[Entry]) -> Iterator[list[Entry]]:
        """Yield the messages for each APPEND command."""
        limit = (
            min(COMMAND_UIDS, self._server.limit("MESSAGELIMIT") or COMMAND_UIDS) if self._server.supports("MULTIAPPEND") else 1
        )
        return batched(entries, _size, COMMAND_BYTES, limit)

    def _append(self, pair: Pair, entries: list[Entry]) -> None:
        """Append messages. If the server refuses them, find those that it accepts by halving."""
        name = pair.name or ""
        if not (entries := [entry for entry in entries if not self._skips(pair, entry)]):
            return
        try:
            if pair.id not in self._uid_next:
                self._uid_next[pair.id] = self._server.uid_next(name)
            uid_next = self._uid_next.pop(pair.id)
            uids = self._server.append(name, pair.token, uid_next, [self._with_known_keywords(pair, each) for each in entries])
        except (ImapRefusedError, DisconnectedError) as error:
            self._after_failure(pair, entries, error)
            return
        if uids is None:  # the intentions stay, and the next pass matches the messages with them
            self._mailboxes.expect(name)
            self._sync.count(pair.path, "pushed", len(entries))
            pair.needs_retry = True
            return
        self._uid_next[pair.id] = max(uid_next, max(uids) + 1)
        new = {}
        for (row, _), uid in zip(entries, uids, strict=True):
            if uid < uid_next or uid in new:
                self._leave_out(pair, row, "the server keeps only one copy of it", is_lasting=True)
            else:
                new[uid] = row
                self._appended.append(cast(Decision, row))
                row["uid"] = uid
        self._mailboxes.expect(name, appended=len(new))
        self._sync.count(pair.path, "pushed", len(new))
        stamps = self._server.stamps(name, pair.token, [*new])
        for uid, row in new.items():
            row["stamp"] = stamps[uid][0] if uid in stamps else None

    def _skips(self, pair: Pair, entry: Entry) -> bool:
        smallest, response = self._over_quota.get(pair.id, (0, None))
        if reason := self._stopped.get(pair.id) or (response if len(entry[1].content) >= smallest else None):
            self.unpushed.add(entry[0]["identity"])
            self._skipped[pair.id, reason] += 1
        return bool(reason)

    def _with_known_keywords(self, pair: Pair, entry: Entry) -> Outgoing:
        """Omit the keywords that the mailbox cannot store. Some servers disconnect after a few refusals."""
        message = entry[1]
        if all(flag.startswith("\\") for flag in message.flags):
            return message
        if pair.id not in self._keywords:
            self._keywords[pair.id] = self._server.keywords(pair.name or "")
            if self._keywords[pair.id] is not None:
                logger.warning("The mailbox %r accepts no new keywords, so mail is pushed without them.", pair.name)
        known = self._keywords[pair.id]
        return message._replace(
            flags=[each for each in message.flags if known is None or each[0] == "\\" or each.lower() in known]
        )

    def _after_failure(self, pair: Pair, entries: list[Entry], error: ImapRefusedError | DisconnectedError) -> None:
        cause = error.cause if isinstance(error, DisconnectedError) else error.response
        [(row, message), *_] = entries
        system_flags = [flag for flag in message.flags if flag.startswith("\\")]
        if isinstance(error, UnconfirmedError):
            self._stopped[pair.id] = f"the server may have stored a part ({cause}). The next sync finds out"
            self._append(pair, entries)
        elif _CLOSED_MAILBOX.search(cause):
            self._stopped[pair.id] = f"the server refused it: {cause}"
            self._append(pair, entries)
        elif len(entries) > 1:
            logger.info("Appending %d messages in halves, because the server refused them: %s", len(entries), cause)
            self._append(pair, entries[: len(entries) // 2])
            self._append(pair, entries[len(entries) // 2 :])
        elif _OVER_QUOTA.search(cause):
            self._over_quota[pair.id] = len(message.content), "the server refused it: the quota is exceeded"
            self._append(pair, entries)
        elif system_flags != message.flags and isinstance(error, ImapRefusedError):  # servers limit their length and number
            logger.warning("Pushing %s of %s without its keywords: %s", item_label(row), self._sync.label(pair.path), cause)
            self._append(pair, [(row, message._replace(flags=system_flags))])
        else:
            self._leave_out(pair, row, f"the server refused it: {cause}")

    def _leave_out(self, pair: Pair, row: JsonRecord, reason: str, *, is_lasting: bool = False) -> None:
        self.unpushed.add(row["identity"])
        self._sync.leave_out(pair, f"{item_label(row)}: {reason}", is_lasting=is_lasting)


def _size(entry: Entry) -> int:
    return len(entry[1].content)
