"""The mailboxes below one mailbox of an IMAP account, as the target of a sync."""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager

from pyspark.sql import DataFrame

from pfspark.errors import ImapRefusedError, ImapUnavailableError, UsageError
from pfspark.model.units import counted
from pfspark.spark.relation import Relation
from pfspark.sync.decisions import Status as EntryStatus
from pfspark.sync.imap import plan
from pfspark.sync.imap.connection import COMMAND_UIDS, NO_UID_NEXT, Connection, Status
from pfspark.sync.imap.mailboxes import Mailboxes
from pfspark.sync.imap.pull import Pull
from pfspark.sync.imap.push import Push
from pfspark.sync.renames import renamed
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Container, FolderPath, Pair, Row, Survey, Target, TargetRefusedError

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 5.0
POLL_SHARE = 10
"""A watching sync spends at most one part in this many on asking the server for changes."""
REMOVING = " (being removed)"
"""Ends the name under which a mailbox is checked before it is deleted. No mail can arrive under that name."""


class ImapTarget(Target[SyncPass]):
    """See `Target`."""

    container_noun, entry_noun, content_column = "mailbox", "email", "identity"
    counts_moves, deletes_containers, removes_first = True, False, False
    temporary_errors = (ImapUnavailableError,)

    def __init__(self, account: str, server: Connection) -> None:
        self.endpoint = self.lock_name = account
        self._server = server
        self._next_poll = 0.0

    def open(self, sync: SyncPass) -> str:
        """Learn the server's delimiter."""
        self._sync, self._names = sync, self._server.names(sync.options.exclude)
        self._mailboxes = Mailboxes(self._server)
        self.delimiter = self._names.delimiter
        return self._names.root

    def survey(self, recorded: Collection[str]) -> Survey:
        """Read the status of each mailbox. If a recorded one is not listed, list again and ask for it by name."""
        sync, server, began = self._sync, self._server, time.monotonic()
        listed = server.mailboxes(self._names)
        if interrupted := [name for name in listed if name.endswith(REMOVING) and name.removesuffix(REMOVING) in recorded]:
            for name in interrupted if sync.options.pushes and not sync.options.dry_run else ():
                self._rename_back(name)
        if interrupted or {*recorded} - listed.keys():
            listed = {name: each for name, each in listed.items() if name not in interrupted} | server.mailboxes(self._names)
        self._survey = survey = Survey(self.path)
        for name in sorted({*listed, *recorded}):
            if self.is_excluded(self.path(name)):
                continue
            try:
                if listed.get(name, True):
                    self._mailboxes.statuses[name] = status = server.status(name)
                    survey.containers[name] = _container(status)
                survey.add(name)
            except ImapRefusedError as error:
                if name in listed:
                    survey.add(name)
                    survey.unreadable[name] = error.response
            sync.renew()
        if not (survey.names or recorded or sync.options.pushes):
            raise UsageError(
                f"The server has no mailbox {self._names.root!r}. Check its spelling and case, and the user's rights."
            )
        self._next_poll = time.monotonic() + max(POLL_INTERVAL_S, POLL_SHARE * (time.monotonic() - began))
        return survey

    def path(self, name: str) -> FolderPath:
        """See `Names.path`."""
        return self._names.path(name)

    def is_excluded(self, path: FolderPath) -> bool:
        """See `Names.is_excluded`."""
        return self._names.is_excluded(path)

    def invalid(self, changed: Mapping[str, Row]) -> Iterator[str]:
        """Yield each mailbox whose UIDs denote other messages, although its UIDVALIDITY agrees, as after a restore."""
        sync, statuses = self._sync, self._mailboxes.statuses
        names = {row["id"]: name for name, row in changed.items()}
        listings = {pair: uids for pair, name in names.items() if (uids := self._mailboxes.uids(name)) is not None}
        if not listings:
            return
        probes = plan.probes(sync.records(listings).node, listing=plan.listing_of(listings).node)
        by_pair = {probe["pair"]: probe for probe in sync.evaluator.records(probes, ["pair"])}
        for pair in listings:
            name, probe = names[pair], by_pair.get(pair, {"highest_uid": 0, "uid": None})
            is_valid = max(probe["highest_uid"] + 1, changed[name]["first_new_uid"]) <= statuses[name].uid_next
            if is_valid and (uid := probe["uid"]):
                is_valid = probe["stamp"] in self._server.stamps(name, statuses[name].uid_validity, [uid]).get(
                    uid, [probe["stamp"]]
                )
            if not is_valid:
                logger.warning("The UIDs of the mailbox %r no longer denote the same mail, so it is matched by content.", name)
                yield name

    def rename(self, name: str, path: FolderPath) -> str:
        """Rename a mailbox."""
        new = self._under_accepted_name(path, lambda each: self._server.rename(name, each))
        self._mailboxes.rename(lambda each: renamed(each, name, new, self.delimiter))
        return new

    def _under_accepted_name(self, path: FolderPath, command: Callable[[str], None]) -> str:
        """Run a command with the mailbox name for a path, escaping more of the name if the server refuses it."""
        names, survey = self._names, self._survey
        depth = next((depth for depth in range(len(path) - 1, 0, -1) if survey.name_of(path[:depth])), 0)
        parent = survey.name_of(path[:depth]) or names.root
        plain, cautious = (
            names.delimiter.join([parent, *(names.level(name, is_cautious=each) for name in path[depth:])])
            for each in (False, True)
        )
        with _as_refusal():
            try:
                command(plain)
            except ImapRefusedError as error:
                if cautious == plain or plain in self._survey.names or "[ALREADYEXISTS]" in error.response:
                    raise
                logger.info("Using the mailbox name %r, because the server refused %r: %s", cautious, plain, error.response)
                command(cautious)
                return cautious
        return plain

    def compare(self, unread: Collection[str]) -> DataFrame:
        """Fetch the unrecorded messages, and post or record them."""
        self._pull = Pull(self._sync, self._mailboxes, unread)
        self._push = Push(self._sync, self._mailboxes, self._pull.unreadable)
        decided = self._pull.run()
        self._push.unpushed |= self._sync.lookup.values(
            self._pull.copies, "identity", pair=self._pull.given_up, status=EntryStatus.LIVE
        )
        return decided

    def create(self, path: FolderPath) -> tuple[str, Container]:
        """Create a mailbox. If mail has already arrived in it, the next pass matches that by content."""
        name = self._under_accepted_name(path, self._server.create)
        with _as_refusal():
            status = self._server.status(name)
        self._mailboxes.statuses[name] = status._replace(messages=0)
        return name, _container(status)

    def write(self, actions: Relation) -> None:
        """Append the messages in the order in which they were posted."""
        self._push.run(self._sync.evaluator.run(plan.pushes(actions.node, copies=self._pull.copies.node)))

    def remove(self, pair: Pair, rows: Sequence[Row]) -> Iterator[Row]:
        """Expunge messages, except those whose mail was moved and could not be appended in its new place."""
        sync, name = self._sync, pair.name or ""
        by_uid = {row["uid"]: row for row in rows if row["identity"] not in self._push.unpushed}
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

    def remove_container(self, name: str) -> None:
        """Delete an empty mailbox. IMAP would also delete one that has just received mail, so it is renamed and checked first."""
        server, hidden = self._server, name + REMOVING
        with _as_refusal():
            if server.status(name).messages:
                raise TargetRefusedError("it has mail that is not synchronized")
            server.rename(name, hidden)
            try:
                if server.status(hidden).messages:
                    raise TargetRefusedError("it has just received mail")
                server.delete(hidden)
            except (TargetRefusedError, ImapRefusedError):
                self._rename_back(hidden)
                raise

    def _rename_back(self, hidden: str) -> None:
        try:
            self._server.rename(hidden, hidden.removesuffix(REMOVING))
        except ImapRefusedError as error:
            logger.warning("The mailbox %r cannot get its name back: %s. Rename it.", hidden, error.response)

    def conclude(self, pair: Pair) -> Container | None:
        """Advance `first_new`, so that a message that a restore brings back under its old UID does not count as new."""
        assert pair.name is not None
        if self._sync.options.pulls and (end := self._pull.handled_until.get(pair.id, 0)) < NO_UID_NEXT:
            pair.first_new = max(pair.first_new, end)
        status = self._mailboxes.final_status(pair.name)
        return status and _container(status)

    def wait(self, seconds: float) -> bool:
        """Poll, because IDLE reports only one mailbox and few servers have NOTIFY."""
        time.sleep(max(0, min(seconds, self._next_poll - time.monotonic())) if self._next_poll > time.monotonic() else seconds)
        return time.monotonic() >= self._next_poll

    def close(self) -> None:
        """Log out."""
        self._server.close()


def _container(status: Status) -> Container:
    signature = hashlib.sha256(repr((*status[:3], sorted(status.flagged), status.last)).encode()).hexdigest()
    return Container(status.uid_validity, signature, status.messages, status.uid_next)


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except ImapRefusedError as error:
        raise TargetRefusedError(f"the server refused it: {error.response}") from None
