"""The `Lake` method that imports a directory tree as documents."""

from __future__ import annotations

import os
from collections.abc import Callable

from pfspark.documents.walking import Tree
from pfspark.lake.context import LakeContext, When
from pfspark.lake.importing.mail import log_omission

Report = Callable[[str, str], object]


class Documents:
    """The `Lake` method that imports documents."""

    _context: LakeContext

    def import_files(
        self,
        directory: str | os.PathLike[str],
        store: str,
        folder: str,
        *,
        org: str | None = None,
        at: When = None,
        delete: bool = False,
        dry_run: bool = False,
        left_out: Report | None = None,
        per_file: Report | None = None,
        overwrite: bool = False,
        max_delete: int | None = None,
        wait: bool = True,
    ) -> dict[str, int]:
        """Import each regular file of a tree as one item, with its name and modification time. Directories become folders.

        The tree is compared with the store's items and pending edits. A changed file becomes a new version of its item, unless
        somebody else has edited that. The edits are committed all or none, after the new folders. The executors read the files,
        so they need access to them. See `pfspark docs directories`.

        Args:
            directory: Root of the tree.
            store: Store at which the edits are made.
            folder: Path or ID of the folder for the root.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edits. Defaults to the system time.
            delete: Delete the items that came from files of this tree that are now missing. Folders are never deleted.
            dry_run: Compare the tree without changing the lake.
            left_out: Called with the file and reason for everything counted as `unkept`. The default logs a warning.
            per_file: Called with the path in the lake and `"new"`, `"changed"`, `"missing"` or `"outdated"` for each difference.
                An outdated file equals an earlier version of an item that was since edited or deleted. It counts as `known`.
            overwrite: Also replace, delete and post again the items that others have edited or deleted.
            max_delete: Refuse more deletions than this, if they outnumber the files. Defaults to 100, or 0 for an empty tree.
            wait: Refuse the import at a host that is behind its peers. With False, deleted documents can come back.

        Returns:
            File counts under the keys `posted`, `modified`, `known`, `missing`, `deleted` (the missing ones, with `delete`) and
            `unkept` (symbolic links, special files, and files that are too large or unreadable, or would replace another's edit).

        Raises:
            UsageError: If the organization, store or folder is unknown, or the driver or executors cannot read the directory.
            RefusedError: If the store is retired, is behind or has no replica of a folder that has files, or if too many items
                would be deleted. Nothing is imported.
        """
        from pfspark.lake.importing.document_steps import DocumentImport  # Other commands need not load the mail modules.

        context = self._context
        tree = Tree(directory, is_lake=context.tables.location.is_directory)
        org, when = context.resolve_org(org, store), context.checked_time(at)
        run = DocumentImport(context, tree, org, store, folder, left_out or log_omission, overwrite=overwrite, wait=wait)
        if per_file:
            for path, status in run.differences():
                per_file(path, status)
        if delete:
            run.check_deletions(max_delete)
        if not dry_run:
            run.submit(when, delete=delete)
        return run.counts(delete=delete)
