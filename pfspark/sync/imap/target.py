"""The mailboxes below one mailbox of an IMAP account, as the target of a sync."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from pfspark.documents.privacy import Privacy
from pfspark.errors import ImapRefusedError, ImapUnavailableError, UsageError
from pfspark.sync.imap import plan
from pfspark.sync.imap.connection import Connection
from pfspark.sync.imap.entries import Messages
from pfspark.sync.imap.mailboxes import Mailboxes, container_of
from pfspark.sync.imap.pull import Pull
from pfspark.sync.imap.restrictions import Restrictions
from pfspark.sync.records import PairRecord
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.renames import renamed
from pfspark.sync.tree.survey import Container, FolderPath, Survey
from pfspark.sync.tree.sync_pass import SyncPass, Traits
from pfspark.sync.tree.target import Entries, Target, TargetRefusedError, Tree

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 5.0
POLL_SHARE = 10
"""A watching sync spends at most one part in this many on asking the server for changes."""
REMOVING = " (being removed)"
"""Ends the name under which a mailbox is checked before it is deleted. No mail can arrive under that name."""


class ImapTarget(Target):
    """An IMAP account, whose mailboxes are synchronized with folders."""

    traits = Traits("mailbox", "email", "identity", counts_moves=True, deletes_containers=False, removes_first=False)
    temporary_errors = (ImapUnavailableError,)

    def __init__(self, account: str, server: Connection) -> None:
        self.endpoint = self.lock_name = account
        self._server = server
        self._next_poll = 0.0

    def open(self, sync: SyncPass, folders: FolderTree) -> Tree:
        """List the mailboxes."""
        began = time.monotonic()
        tree = _MailboxTree(sync, self._server, folders)
        self._next_poll = time.monotonic() + max(POLL_INTERVAL_S, POLL_SHARE * (time.monotonic() - began))
        return tree

    def wait(self, seconds: float) -> bool:
        """Poll, because IDLE reports only one mailbox and few servers have NOTIFY."""
        time.sleep(max(0, min(seconds, self._next_poll - time.monotonic())) if self._next_poll > time.monotonic() else seconds)
        return time.monotonic() >= self._next_poll

    def close(self) -> None:
        """Log out."""
        self._server.close()


class _MailboxTree(Tree):
    def __init__(self, sync: SyncPass, server: Connection, folders: FolderTree) -> None:
        self._sync, self._server, self._mailboxes = sync, server, Mailboxes(server)
        self._names = server.names(sync.options.exclude)
        sync.select_root(self._names.root)
        recorded, listed = {each.name for each in sync.recorded_pairs}, server.mailboxes(self._names)
        interrupted = [name for name in listed if name.endswith(REMOVING) and name.removesuffix(REMOVING) in recorded]
        for name in interrupted if sync.options.receives and not sync.options.dry_run else ():
            self._rename_back(name)
        if interrupted or recorded - listed.keys():  # a listing can be incomplete
            listed = {name: each for name, each in listed.items() if name not in interrupted} | server.mailboxes(self._names)
        self.survey = self._survey_of(listed, recorded)
        self._restrictions = Restrictions(sync, self._mailboxes, self._names, self.survey, folders)

    def _survey_of(self, listed: Mapping[str, bool], recorded: Collection[str]) -> Survey:
        """Read the status of each mailbox, and also of each recorded one that is not listed."""
        sync, server, survey = self._sync, self._server, Survey(self._names.path, self._names.delimiter)
        for name in sorted({*listed, *recorded}):
            if self.is_excluded(survey.path(name)):
                continue
            try:
                if listed.get(name, True):
                    self._mailboxes.statuses[name] = status = server.status(name)
                    survey.containers[name] = container_of(status)
                survey.add(name)
            except ImapRefusedError as error:
                if name in listed:
                    survey.add(name)
                    survey.unreadable[name] = error.response
            sync.renew()
        if not (survey.names or recorded or sync.options.receives):
            raise UsageError(
                f"The server has no mailbox {self._names.root!r}. Check its spelling and case, and the user's rights."
            )
        return survey

    def is_excluded(self, path: FolderPath, patterns: Sequence[str] | None = None) -> bool:
        """Return whether a folder or one of its ancestors matches one of the patterns, by default those of the pass."""
        return (self._names if patterns is None else replace(self._names, exclude=patterns)).is_excluded(path)

    def invalid(self, changed: Mapping[str, PairRecord]) -> Iterator[str]:
        """Yield each mailbox whose UIDs denote other messages, although its UIDVALIDITY agrees, as after a restore."""
        sync, statuses = self._sync, self._mailboxes.statuses
        names = {record.id: name for name, record in changed.items()}
        listings = {pair: uids for pair, name in names.items() if (uids := self._mailboxes.uids(name)) is not None}
        if not listings:
            return
        probes = plan.probes(sync.records(listings).node, listing=plan.listing_of(listings).node)
        by_pair = {probe["pair"]: probe for probe in sync.evaluator.records(probes, ["pair"])}
        for pair in listings:
            name, probe = names[pair], by_pair.get(pair, {"highest_uid": 0, "uid": None})
            is_valid = max(probe["highest_uid"] + 1, changed[name].first_new) <= statuses[name].uid_next
            if is_valid and (uid := probe["uid"]):
                is_valid = probe["stamp"] in self._server.stamps(name, statuses[name].uid_validity, [uid]).get(
                    uid, [probe["stamp"]]
                )
            if not is_valid:
                logger.warning("The UIDs of the mailbox %r no longer denote the same mail, so it is matched by content.", name)
                yield name

    def privacy(self, path: FolderPath) -> Privacy:
        """Return whether the mailbox of a path is restricted."""
        return Privacy(self._restrictions.umasks.get(path, 0))

    def private_containers(self) -> Mapping[FolderPath, int]:
        """Return the restricted mailboxes."""
        return self._restrictions.umasks

    def rename(self, name: str, path: FolderPath) -> str:
        """Rename a mailbox."""
        new = self._under_accepted_name(path, lambda each: self._server.rename(name, each))
        self._mailboxes.rename(lambda each: renamed(each, name, new, self._names.delimiter))
        return new

    def _under_accepted_name(self, path: FolderPath, command: Callable[[str], None]) -> str:
        """Run a command with the mailbox name for a path, escaping more of the name if the server refuses it."""
        names, survey = self._names, self.survey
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
                if cautious == plain or plain in self.survey.names or "[ALREADYEXISTS]" in error.response:
                    raise
                logger.info("Using the mailbox name %r, because the server refused %r: %s", cautious, plain, error.response)
                command(cautious)
                return cautious
        return plain

    def fetch(self, unread: Collection[str]) -> Entries:
        """Fetch the unrecorded messages, and post or record them."""
        sync, pull = self._sync, Pull(self._sync, self._mailboxes, unread)
        pull.run(readmitted=[pair.id for pair in sync.active.values() if self.is_excluded(pair.path, sync.patterns.dropped)])
        self._restrictions.record_restricted()
        return Messages(sync, self._mailboxes, pull, closed=self._restrictions.exposed)

    def create(self, path: FolderPath) -> tuple[str, Container]:
        """Create a mailbox. If mail has already arrived in it, the next pass matches that by content."""
        self._restrictions.require_safe_default(path)
        name = self._under_accepted_name(path, self._server.create)
        with _as_refusal():
            status = self._server.status(name)
        self._mailboxes.statuses[name] = status._replace(messages=0)
        return name, container_of(status)

    def remove(self, name: str) -> None:
        """Delete an empty mailbox. IMAP would also delete one that has just received mail, so it is renamed and checked first.

        If the pass is interrupted, the mailbox keeps the suffix `REMOVING` until the next push gives it its name back.
        """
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


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except ImapRefusedError as error:
        raise TargetRefusedError(f"the server refused it: {error.response}") from None
