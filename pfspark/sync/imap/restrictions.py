"""Find the restricted mailboxes, and keep their mail out of mailboxes whose access no administrator has chosen."""

from __future__ import annotations

from dataclasses import replace
from functools import cache, cached_property

from pfspark.config.file_modes import GROUP, OTHERS
from pfspark.sync.imap import acls
from pfspark.sync.imap.mailboxes import Mailboxes
from pfspark.sync.imap.names import Names
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.survey import FolderPath, Pair, Survey
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import TargetRefusedError

RESTRICTED = GROUP | OTHERS
"""The `Privacy.umask` of a folder whose mailbox has a stricter ACL than its parent at some site."""
INHERITED = OTHERS
"""That of a folder whose mailbox only shares the restriction of an ancestor."""


class Restrictions:
    """The access to the mailboxes of one pass, compared with what the folders say about the other sites."""

    def __init__(self, sync: SyncPass, mailboxes: Mailboxes, names: Names, survey: Survey, folders: FolderTree) -> None:
        self._sync, self._mailboxes, self._names, self._survey, self._folders = sync, mailboxes, names, survey, folders
        self._acl_of = cache(mailboxes.server.acl)

    @cached_property
    def umasks(self) -> dict[FolderPath, int]:
        """The mark of each mailbox below the top level whose ACL is stricter than that of an ancestor, or cannot be read."""
        names = (name for name in self._survey.containers if self._names.delimiter in name)
        return {self._survey.path(name): umask for name in names if (umask := self._umask_of(name))}

    def _umask_of(self, name: str) -> int:
        if not self._mailboxes.server.supports("ACL"):
            return 0
        self._sync.renew()
        if (acl := self._acl_of(name)) is None:
            return RESTRICTED
        levels = name.split(self._names.delimiter)
        ancestors = (self._acl_of(self._names.delimiter.join(levels[:depth])) for depth in range(len(levels) - 1, 0, -1))
        nearest, *further = [each for each in ancestors if each is not None] or [acls.PUBLIC]
        if acls.is_stricter(acl, nearest):
            return RESTRICTED
        if not any(acls.is_stricter(acl, each) for each in further):
            return 0
        return INHERITED if self._survey.path(name) else RESTRICTED  # the other sites do not get the ancestors of the root

    def record_restricted(self) -> None:
        """Record the mailboxes that an administrator has restricted here too, so that they may open them again."""
        records = []
        for pair in self._uncleared:
            if pair.record and pair.id not in self.exposed:
                pair.is_cleared, pair.record = True, replace(pair.record, is_cleared=True)
                records.append(pair.record)
        self._sync.mapping.write(records)

    @cached_property
    def exposed(self) -> dict[str, str]:
        """Why no mail may be appended, for each pair whose mailbox was open before another site restricted its own."""
        return {
            pair.id: f"{self._cause(pair.path)}. Restrict the mailbox {pair.name!r} here too, or exclude it"
            for pair in self._uncleared
            if pair.name and not self._umask_of(pair.name)
        }

    @cached_property
    def _uncleared(self) -> list[Pair]:
        """The pairs whose folder was marked only after they had got their mailbox."""
        pairs = (pair for pair in (self._sync.active | self._sync.skipped).values() if pair.name and not pair.is_cleared)
        return [pair for pair in pairs if self._folders.privacy(pair.path).umask in (RESTRICTED, INHERITED)]

    def require_safe_default(self, path: FolderPath) -> None:
        """Refuse a new mailbox whose access could be wider than at another site. It inherits only from a selectable parent."""
        has_parent = self._survey.name_of(path[:-1]) in self._mailboxes.statuses
        sources = [path] if has_parent else [path[:depth] for depth in range(len(path) + 1)]
        restricted = [each for each in sources if self._folders.privacy(each).umask == RESTRICTED]
        restricted += [pair.path for pair in self._uncleared if pair.path == path[:-1] and pair.id in self.exposed]
        if restricted:
            raise TargetRefusedError(
                f"{self._cause(restricted[-1])}. Create the mailbox {self._names.mailbox(path)!r} with the rights that it needs "
                "here, or exclude it"
            )

    def _cause(self, path: FolderPath) -> str:
        return f"another site restricts the access to {self._sync.label(path)}, or may not read its ACL"
