"""Import mail into a lake."""

from __future__ import annotations

import logging
import os
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING

import pyarrow as pa

from pfspark.errors import MailError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.editing.edits import check_edit, submissions
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.folders import ensure_folders
from pfspark.lake.importing.catching_up import require_caught_up
from pfspark.lake.importing.mail_history import earlier_keys, stable_names
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.mail import mail_ids, posts
from pfspark.model.constants import Action
from pfspark.model.paths import escape_name, slash_path

if TYPE_CHECKING:
    from pfspark.mail.selection import Counts, Request

logger = logging.getLogger(__name__)

LOCAL_BATCH_BYTES = 64 * 2**20
Progress = Callable[[int, int], object]
LeftOut = Callable[[str, str], object]


class Imports:
    """The import methods of `Lake`."""

    _context: LakeContext

    def import_mail(
        self,
        paths: str | os.PathLike[str] | ListOf[str | os.PathLike[str]],
        store: str,
        folder: str,
        progress: Progress | None = None,
        *,
        org: str | None = None,
        at: When = None,
        left_out: LeftOut | None = None,
        include_deleted: bool = False,
        dry_run: bool = False,
        per_folder: Callable[[str, dict[str, int]], object] | None = None,
        wait: bool = True,
    ) -> dict[str, int]:
        """Post the messages in mail files and directory trees to a folder, creating subfolders as needed.

        Messages already imported into the folder are skipped, unless they were refused or lost in a restore. This includes those
        that a host has pulled from its peers. A message that cannot be parsed is still posted, with the reason in its `unparsed`
        property.

        Args:
            paths: One or more files or directories.
            store: Store at which the edit is made.
            folder: Folder path or ID.
            progress: Called with the completed and total amount of input.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            left_out: Called with the file and reason for everything counted as `unkept` or `incomplete`. The default logs a
                warning.
            include_deleted: Also import messages that the mail client flagged as deleted.
            dry_run: Count the messages without changing the lake.
            per_folder: Called at the end with the path and counts of each folder, parents first.
            wait: Refuse the import at a host that is behind its peers. With False, deleted mail can come back.

        Returns:
            Message counts under the keys `posted`, `known` (already imported) and `unkept` (too large or unreadable).
            The keys `deleted` (skipped), `placeholders` (records of an IMAP server, skipped) and `incomplete` (read with a
            reported loss) are present only if nonzero.

        Raises:
            UsageError: If the organization, store or folder is unknown, or a path cannot be read.
            MailError: If an input cannot be read as mail.
            RefusedError: If the store is retired, has no replica of the folder or is behind. Nothing is imported.
        """
        # Imported here so that other commands do not load the mail parsers.
        from pfspark.mail.discovery import discover
        from pfspark.mail.files import extent
        from pfspark.mail.selection import Request

        context = self._context
        discovered = discover([paths] if isinstance(paths, str | os.PathLike) else paths)
        org, when = context.resolve_org(org, store), context.checked_time(at)
        folders = list(dict.fromkeys([(), *discovered.folders]))
        mail_folders = list(dict.fromkeys(source.folder for source in discovered.sources))
        targets = _existing_targets(context, org, store, folder, mail_folders)
        if wait:
            require_caught_up(context, org, store, targets.values())
        posting = None
        if not dry_run:
            if folders[1:]:
                targets = ensure_folders(context, org, store, folder, folders[1:], at)
            destinations = {
                each: (targets[each], when or context.default_time(org, store, targets[each])) for each in mail_folders
            }
            offsets = tuple(accumulate((extent(source) + 1 for source in discovered.sources), initial=time.time_ns()))
            posting = posts.Import(
                org, store, tuple(destinations[source.folder] for source in discovered.sources), offsets, datetime.now(UTC)
            )
        names_by_folder = stable_names(context, org, targets.values())
        names = {each: names_by_folder[targets[each]] if each in targets else _path(folder, each) for each in mail_folders}
        report = left_out or log_omission
        for file, reason in discovered.unreadable:
            report(file, reason)
        import_messages = _import_locally if context.tables.writer.appends_without_spark else _import_with_spark
        request = Request(discovered.sources, names, include_deleted, report)
        counts = import_messages(context, org, request, posting, progress or (lambda done, total: None))
        if per_folder:
            for each in folders:
                per_folder(_path(folder, each), _result(counts[each]))
        return _result(sum(counts.values(), Counter(unkept=len(discovered.unreadable))))


def log_omission(file: str, reason: str) -> None:
    """Report a file that an import has left out, for a caller without `left_out`."""
    logger.warning("Not imported in full: %s (%s)", file, reason)


def _existing_targets(
    context: LakeContext, org: str, store: str, parent: str, mail_folders: Sequence[tuple[str, ...]]
) -> dict[tuple[str, ...], str]:
    """Resolve the destination folders that exist, and check that they accept posts before anything is written."""
    root = context.resolve_folder(org, store, parent)
    post = {"org": org, "store": store, "folder": root, "action": Action.POST, "properties": None}
    check_edit(context, post, parent)
    targets: dict[tuple[str, ...], str] = {(): root}
    if not any(mail_folders):
        return targets
    view = FolderBatch(context, org, store, [root]).view
    for relative in mail_folders:
        matches = [root]
        for name in map(escape_name, relative):
            matches = [ref for parent_ref in matches for ref in view.live_named(parent_ref, name)]
        for target in matches:
            view.validate({**post, "folder": target}, _path(parent, relative), lambda: ". Add one with `pfspark replica add`.")
            targets[relative] = target
    return targets


def _import_locally(context: LakeContext, org: str, request: Request, posting: posts.Import | None, progress: Progress) -> Counts:
    """Parse in local processes and write without Spark. `posting` is None for a dry run."""
    from pfspark.mail.processes import read_locally
    from pfspark.mail.register import Register
    from pfspark.mail.selection import Selection

    names = [*request.names.values()]
    try:
        with closing(Register(names)) as register:
            register.load(submissions(context, org, mail_ids.folder_prefix(names[0]) if len(names) == 1 else mail_ids.PREFIX))
            selection = Selection(request, register, partial(earlier_keys, context, org))
            for mails in read_locally(request.sources, batch_bytes=LOCAL_BATCH_BYTES, progress=progress):
                new = selection.select(mails)
                if posting and new.num_rows:
                    edits = pa.Table.from_batches(posts.edits(new.to_batches(), posting))
                    append_edits(context, edits, bodies=posts.bodies(new, datetime.now(UTC)))
                del mails, new  # free this batch before the next one is read
    except sqlite3.OperationalError as error:
        raise MailError(
            f"Cannot write the import's temporary index: {error}. Set TMPDIR to a directory with free space and run the "
            "same import again to add the rest."
        ) from error
    return selection.counts


def _import_with_spark(
    context: LakeContext, org: str, request: Request, posting: posts.Import | None, progress: Progress
) -> Counts:
    from pfspark.lake.importing.mail_on_executors import import_messages

    return import_messages(context, org, request, posting, progress)


def _path(parent: str, relative: tuple[str, ...]) -> str:
    return "/".join([slash_path(parent).rstrip("/"), *map(escape_name, relative)])


def _result(counts: Counter[str]) -> dict[str, int]:
    """Return the counts with `posted`, `known` and `unkept` always present.

    Other counts are omitted when zero, because callers compare the result with a dictionary of those three keys.
    """
    return {"posted": 0, "known": 0, "unkept": 0, **+counts}
