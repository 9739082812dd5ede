"""Pair mailboxes with folders: follow renames on either side, and create what is missing."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Callable
from typing import Any

from pfspark.errors import ImapRefusedError, RefusedError
from pfspark.model.constants import MappingKind
from pfspark.sync.folders import FolderTree
from pfspark.sync.imap.mailboxes import Mailboxes
from pfspark.sync.imap.names import Path
from pfspark.sync.session import Pair, Session

logger = logging.getLogger(__name__)


class Pairing:
    """The pairs of a sync, by the IDs of their mappings."""

    def __init__(self, session: Session, mailboxes: Mailboxes, tree: FolderTree) -> None:
        """Pair the mailboxes and folders, and update the mapping. Mailboxes are created later, by `create_mailbox`."""
        self._session, self._mailboxes, self._tree = session, mailboxes, tree
        self.pairs: dict[str, Pair] = {}
        self._stored: dict[str, dict[str, Any]] = {}
        self._skipped_mailboxes = {*mailboxes.unreadable}
        self._excluded_mailboxes: set[str] = set()
        self._removed: set[Path] = set()
        self._keep_mapped()
        if not session.options.dry_run:
            self._follow_renames()
        self._pair_unmapped()
        self._save()
        for pair in [*self.pairs.values()]:
            if not self._find_folders(pair):
                del self.pairs[pair.id]

    def _keep_mapped(self) -> None:
        session, mailboxes, tree = self._session, self._mailboxes, self._tree
        paired: set[Path] = set()

        def has_other_name(mailbox: str) -> bool:
            return tree.paths.get(mailboxes.mapped[mailbox]["folder"]) != session.names.path(mailbox)

        for mailbox in sorted(mailboxes.mapped, key=has_other_name):  # two folders can have been given one path
            row, own_path = mailboxes.mapped[mailbox], session.names.path(mailbox)
            path = tree.paths.get(row["folder"])
            if path is None and own_path not in tree.by_path and tree.was_removed(row["folder"]):
                self._removed.add(own_path)
                self._skipped_mailboxes.add(mailbox)
                if session.options.pulls:
                    remedy = f"Delete the mailbox {mailbox!r}, exclude it, or create the folder again"
                    session.report(own_path, f"the folder was deleted or moved out of {session.root_path}. {remedy}")
            elif path is None or path in paired:
                mailboxes.invalid.append(row)
            elif session.names.is_excluded(path):
                self._skipped_mailboxes.add(mailbox)
                self._excluded_mailboxes.add(mailbox)
            else:
                paired.add(path)
                self._stored[row["id"]] = row
                self.pairs[row["id"]] = Pair(row["id"], path, mailbox, row["uid_validity"], row["first_new_uid"], row["folder"])

    def _follow_renames(self) -> None:
        """Apply renames until none is left that can be applied. One may free the name for another."""
        problems: dict[str, str] = {}
        while True:
            differing = [pair for pair in self.pairs.values() if self._mailbox_path(pair) != pair.path]
            differing.sort(key=lambda pair: len(pair.path))  # a parent takes its children along
            if not any(self._rename(pair, problems) for pair in differing):
                break
        for pair in differing:
            if problem := problems.get(pair.id):
                self._session.report(pair.path, f"the folder and its mailbox {pair.mailbox!r} keep different names: {problem}")

    def _mailbox_path(self, pair: Pair) -> Path:
        return self._session.names.path(pair.mailbox or "")

    def _rename(self, pair: Pair, problems: dict[str, str]) -> bool:
        """Rename the side that still has the recorded name, or the mailbox if both changed. Return whether that was done."""
        options, stored = self._session.options, self._stored[pair.id]
        try:
            if options.pushes and pair.path != tuple(stored["path"]):
                self._rename_mailbox(pair)
            elif options.pulls and pair.mailbox != stored["mailbox"]:
                self._move_folder(pair)
            else:
                return False
        except ImapRefusedError as error:
            problems[pair.id] = f"the server refused the rename: {error.response}"
            return False
        except RefusedError as error:
            problems[pair.id] = str(error).rstrip(".")
            return False
        # Each pair is renamed at most once, even if the result is not the intended name.
        self._stored[pair.id] = {**stored, "mailbox": pair.mailbox, "path": list(pair.path), "is_changed": True}
        return True

    def _move_folder(self, pair: Pair) -> None:
        old, new = pair.path, self._mailbox_path(pair)
        if reason := self._below_removed(new):
            raise RefusedError(reason)
        # A parent that cannot hold messages has no mapping, so its rename shows only in the names of its children.
        paired = {each.path for each in self.pairs.values()}
        while old[-1] == new[-1] and not (old[:-1] in paired or self.is_container(old[:-1]) or new[:-1] in self._tree.by_path):
            old, new = old[:-1], new[:-1]
        self._tree.move(old, new)
        for each in self.pairs.values():
            stored, path = self._stored[each.id], self._tree.paths.get(each.folder_name, each.path)
            if path != each.path == tuple(stored["path"]):  # a subfolder that came along must not look renamed by a user
                self._stored[each.id] = {**stored, "path": list(path), "is_changed": True}
            each.path = path

    def _below_removed(self, path: Path) -> str | None:
        """Return why no folder is created at a path. It would bring back a deleted parent, with all the mail of its mailbox."""
        parents = (path[:depth] for depth in range(len(path)) if path[:depth] in self._removed)
        return next((f"its parent {self._session.label(parent)} was deleted or moved" for parent in parents), None)

    def _rename_mailbox(self, pair: Pair) -> None:
        old, delimiter, mailboxes = pair.mailbox or "", self._session.names.delimiter, self._mailboxes
        new = self._under_accepted_name(pair.path, lambda name: self._session.server.rename(old, name))

        def renamed(name: str) -> str:
            return new + name.removeprefix(old) if name == old or name.startswith(old + delimiter) else name

        mailboxes.names = set(map(renamed, mailboxes.names))
        mailboxes.listings = {renamed(name): listing for name, listing in mailboxes.listings.items()}
        self._skipped_mailboxes = set(map(renamed, self._skipped_mailboxes))
        for each in self.pairs.values():
            each.mailbox = renamed(each.mailbox or "")

    def _under_accepted_name(self, path: Path, command: Callable[[str], None]) -> str:
        """Run a command with the mailbox name for a path, escaping more of the name if the server refuses it."""
        names = self._session.names
        existing = {names.path(name): name for name in self._mailboxes.names} | {(): names.root}
        depth = next(depth for depth in range(max(0, len(path) - 1), -1, -1) if path[:depth] in existing)
        plain, cautious = (
            names.delimiter.join([existing[path[:depth]], *(names.level(name, is_cautious=each) for name in path[depth:])])
            for each in (False, True)
        )
        try:
            command(plain)
        except ImapRefusedError as error:
            if cautious == plain or plain in self._mailboxes.names:
                raise
            logger.info("Using the mailbox name %r, because the server refused %r: %s", cautious, plain, error.response)
            command(cautious)
            return cautious
        return plain

    def _pair_unmapped(self) -> None:
        session, mailboxes, tree = self._session, self._mailboxes, self._tree
        skipped = {tree.paths.get(row["folder"]) for row in mailboxes.excluded}
        skipped |= set(map(session.names.path, self._skipped_mailboxes))
        by_path = {pair.path: pair for pair in self.pairs.values()}
        mapped = {pair.mailbox for pair in self.pairs.values()} | self._skipped_mailboxes
        new: dict[Path, Pair] = {}
        for mailbox, listing in sorted(mailboxes.listings.items()):
            path = session.names.path(mailbox)
            if mailbox in mapped or not (session.options.pulls or path in tree.by_path):
                continue
            if other := by_path.get(path) or new.get(path):
                session.report(path, f"the mailbox {mailbox!r} is skipped, because the folder belongs to {other.mailbox!r}")
            elif reason := self._below_removed(path):
                session.report(path, f"the mailbox {mailbox!r} is skipped, because {reason}")
            else:
                new[path] = Pair(uuid.uuid4().hex, path, mailbox, listing.uid_validity, listing.uid_next)
        for path, reason in ({} if session.options.dry_run else tree.create(new)).items():
            session.report(path, f"the folder cannot be created: {reason.rstrip('.')}")
            del new[path]
        taken = {self._mailbox_path(pair): pair for pair in self.pairs.values()}
        for path in sorted(tree.by_path.keys() - by_path.keys() - new.keys() - skipped) if session.options.pushes else ():
            if session.names.is_excluded(path) or not tree.open_folders(path):
                continue
            if other := taken.get(path):
                session.report(path, f"the folder is skipped, because its mailbox belongs to {session.label(other.path)}")
            else:
                new[path] = Pair(uuid.uuid4().hex, path)
        for path, pair in new.items():
            folders = tree.open_folders(path) or tree.by_path.get(path)
            pair.folder_name = tree.names[folders[0]] if folders else session.label(path)
            self.pairs[pair.id] = pair

    def _save(self) -> None:
        """Record the pairs. A rename that this sync could not apply is left for a later one to find."""
        session = self._session

        def is_changed(pair: Pair) -> bool:
            stored = self._stored.get(pair.id)
            if stored is None or stored.get("is_changed"):
                return pair.mailbox is not None
            has_moved = (stored["mailbox"], tuple(stored["path"])) != (pair.mailbox, pair.path)
            return has_moved and self._mailbox_path(pair) == pair.path

        session.mapping.write(MappingKind.MAILBOX, self._mailboxes.invalid, deleted=True)
        session.mapping.write(MappingKind.MAILBOX, map(session.mailbox_row, filter(is_changed, self.pairs.values())))

    def _find_folders(self, pair: Pair) -> bool:
        """Set the folders of a pair, and return whether it can be synchronized."""
        session = self._session
        pair.folders = self._tree.open_folders(pair.path)
        if pair.folders or pair.path not in self._tree.by_path:  # a dry run has not created the folder
            session.count(pair.path, "known", 0)
            return True
        if session.options.pulls and (uids := self._mailboxes.listings[pair.mailbox or ""].uids):
            remedy = "Add one with `pfspark replica add`, or exclude the folder"
            session.report(pair.path, f"{session.store} has no replica of the folder. {remedy}", len(uids))
        return False

    def unread_mailboxes(self) -> set[str]:
        """Return the mailboxes that may have mail and are neither paired nor excluded."""
        with_mail = {name for name, listing in self._mailboxes.listings.items() if listing.uids}
        return self._mailboxes.unreadable | with_mail - {pair.mailbox for pair in self.pairs.values()} - self._excluded_mailboxes

    def is_container(self, path: Path) -> bool:
        """Return whether the server shows a path, at least as a parent of others, or it is the root."""
        return not path or any(self._session.names.path(name)[: len(path)] == path for name in self._mailboxes.names)

    def create_mailbox(self, pair: Pair) -> None:
        """Create the mailbox of a pair that has none. Raise ImapRefusedError if the server refuses."""
        server = self._session.server
        mailbox = self._under_accepted_name(pair.path, server.create)
        self._mailboxes.names.add(mailbox)
        pair.uid_validity, pair.first_new_uid, _ = server.listing(mailbox)
        pair.mailbox = mailbox
