"""Synchronize folders with the mailboxes of an IMAP server. `run` orders the steps."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable
from importlib.util import find_spec

from pfspark.errors import ImapError, UsageError
from pfspark.lake.context import LakeContext

logger = logging.getLogger(__name__)

DIRECTIONS = ("pull", "push", "both")


class Sync:
    """The IMAP method of `Lake`."""

    _context: LakeContext

    def sync_imap(
        self,
        url: str,
        store: str,
        folder: str,
        *,
        direction: str = "pull",
        exclude: str | Iterable[str] = (),
        delete: bool = False,
        max_delete: int | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        dry_run: bool = False,
        org: str | None = None,
        left_out: Callable[[str, str], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
    ) -> dict[str, dict[str, int]]:
        """Synchronize a mailbox and its subtree with a folder and its subtree, in one pass that runs no rounds.

        The secret comes from the environment variable `PFSPARK_IMAP_PASSWORD` or `PFSPARK_IMAP_TOKEN`. See `pfspark docs imap`.

        Args:
            url: `imaps://USER@HOST[:PORT]/MAILBOX`, or the same with `imap://` for STARTTLS.
            store: Store whose items are read and at which the edits are made.
            folder: Folder path or ID.
            direction: `"pull"` changes only the lake, `"push"` only the server, and `"both"` either.
            exclude: Glob patterns for the names or relative paths of subtrees to leave out on both sides.
            delete: Also apply deletions, in the same direction.
            max_delete: Skip the deletions of a folder that has more than this many. Defaults to 100. Only a higher limit
                also applies the deletions of a server that has lost all its mail at once.
            ca_file: PEM file with the certificates to trust instead of those of the system.
            dry_run: Count without changing the lake or the server.
            org: Organization name. Optional if the lake has only one.
            left_out: Called with the folder path and reason for everything counted as `unkept`. The default logs a warning.
            progress: Called with the completed and total number of messages to fetch, and then to append.

        Returns:
            For each folder path, the counts `pulled`, `pushed`, `known` (on both sides already), `deleted` (items), `expunged`
            (messages) and `unkept` (mail, items, mailboxes and deletions that were left out).

        Raises:
            UsageError: If the URL, the secret or another value is invalid, or the store, folder or mailbox is unknown.
            ImapError: If the connection, the certificate or the login fails. The next call resumes.
            OtherWriterError: If another sync of the same account is running in this lake.
            RefusedError: If the store is retired or belongs to another host.
        """
        from pfspark.sync.imap.endpoint import Endpoint

        endpoint = Endpoint.parse(url)
        if direction not in DIRECTIONS:
            raise UsageError(f"Invalid direction {direction!r}. Use pull, push or both.")
        if max_delete is not None and max_delete < 0:
            raise UsageError(f"Invalid limit of {max_delete} deletions. Use 0 or more.")
        if find_spec("imapclient") is None:
            raise ImapError("A sync requires the `imap` extra. Run `pip install '.[imap]'` in a clone of the repository.")
        from pfspark.sync.run import synchronize
        from pfspark.sync.session import Options

        return synchronize(
            self._context, endpoint, org, store, folder,
            Options(direction != "push", direction != "pull", delete, max_delete, dry_run),
            exclude=[exclude] if isinstance(exclude, str) else list(exclude), ca_file=ca_file,
            left_out=left_out or (lambda path, reason: logger.warning("Not synchronized: %s (%s)", path, reason)),
            progress=progress or (lambda done, total: None),
        )  # fmt: skip
