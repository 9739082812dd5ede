"""The `Lake` methods that synchronize folders with an IMAP server, a directory or a table. `pfspark.sync` does the work."""

from __future__ import annotations

import os
from collections.abc import Callable
from importlib.util import find_spec
from typing import TYPE_CHECKING

from pyspark.sql import DataFrame

from pfspark.documents.walking import Tree, root_error
from pfspark.errors import ImapError
from pfspark.lake.conflicts import list_conflicts
from pfspark.lake.context import LakeContext
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.model.command_lines import optional
from pfspark.storage import locations
from pfspark.sync.control.options import Counts, Options, Reports, patterns

if TYPE_CHECKING:
    from pfspark.sync.tree.target import Target


class Sync:
    """The sync methods of `Lake`."""

    _context: LakeContext

    def sync_imap(
        self,
        url: str,
        store: str,
        folder: str,
        *,
        direction: str = "pull",
        exclude: str | ListOf[str] = (),
        delete: bool = False,
        max_delete: int | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        dry_run: bool = False,
        org: str | None = None,
        left_out: Callable[[str, str], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
        delete_folders: bool = False,
        reset: bool = False,
        watch: bool = False,
        rounds: bool = True,
        on_pass: Callable[[dict[str, dict[str, int]]], object] | None = None,
        wait: bool = True,
    ) -> dict[str, dict[str, int]]:
        """Synchronize a mailbox and its subtree with a folder and its subtree, in one pass that runs no rounds.

        The secret comes from the environment variable `PFSPARK_IMAP_PASSWORD` or `PFSPARK_IMAP_TOKEN`. See `pfspark docs imap`.

        Args:
            url: `imaps://USER@HOST[:PORT]/MAILBOX`, or the same with `imap://` for STARTTLS.
            store: Store whose items are read and at which the edits are made.
            folder: Folder path or ID.
            direction: `"send"` or `"pull"` changes only the lake, `"receive"` or `"push"` only the server, and `"both"` either.
            exclude: Glob patterns for the names or relative paths of subtrees to leave out on both sides.
            delete: Also apply deletions, in the same direction.
            max_delete: Hold the deletions of a folder that has more than this many, or of a pass that also empties most of the
                tree. Defaults to 100. Unless it is higher, the deletions of a server that has lost all its mail are held too.
            ca_file: PEM file with the certificates to trust instead of those of the system.
            dry_run: Count without changing the lake or the server.
            org: Organization name. Optional if the lake has only one.
            left_out: Called with the folder path and reason for everything counted as `unkept`. The default logs a warning.
            progress: Called with the completed and total number of messages to fetch, and then to append.
            delete_folders: With `delete`, let the deletion of a mailbox travel too, instead of refilling it.
            reset: Forget what earlier syncs recorded, and pair the two sides by content. This deletes nothing.
                If the same sync is watching, it makes the reset, and the call returns the totals of that pass.
            watch: Repeat the pass whenever a side has changed, and run rounds, until interrupted or a callback raises.
            rounds: With `watch`, whether to run rounds.
            on_pass: Called with the counts of each pass.
            wait: Leave out a first pass, counting its entries as `unkept`, until the store has caught up with its peers. With
                False, an old copy can bring back what was deleted elsewhere.

        Returns:
            For each folder path, the counts `pulled`, `pushed`, `known` (on both sides already), `deleted` (items), `expunged`
            (messages) and `unkept` (mail, items, mailboxes and deletions that were left out).

        Raises:
            UsageError: If the URL, the secret or another value is invalid, or the store, folder or mailbox is unknown.
            ImapError: If the connection, the certificate or the login fails. The next call resumes.
            OtherWriterError: If another sync of the same account is running in this lake.
            RefusedError: If the store is retired or belongs to another host.
        """
        from pfspark.sync.imap.endpoint import Endpoint, Secret, tls_context

        endpoint = Endpoint.parse(url)
        options = Options(direction, patterns(exclude), delete, delete_folders, max_delete, dry_run, reset, watch, rounds, wait)
        if find_spec("imapclient") is None:
            raise ImapError("A sync requires the `imap` extra. Run `pip install '.[imap]'` in a clone of the repository.")
        from pfspark.sync.imap.connection import Connection
        from pfspark.sync.imap.target import ImapTarget

        def open_target() -> ImapTarget:
            server = Connection(endpoint, Secret.from_environment(), tls_context(ca_file), prefers_tls=ca_file is not None)
            if not watch:  # a failed login then takes no lease
                server.connect()
            return ImapTarget(endpoint.account, server)

        reports = Reports.of(left_out, progress, on_pass)
        name = "/".join((endpoint.account, *endpoint.mailbox))
        return _synchronize(self._context, org, store, folder, name, open_target, options, reports, endpoint.account)

    def sync_files(
        self,
        directory: str | os.PathLike[str],
        store: str,
        folder: str,
        *,
        direction: str = "pull",
        exclude: str | ListOf[str] = (),
        delete: bool = False,
        max_delete: int | None = None,
        dry_run: bool = False,
        org: str | None = None,
        left_out: Callable[[str, str], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
        reset: bool = False,
        watch: bool = False,
        rounds: bool = True,
        on_pass: Callable[[dict[str, dict[str, int]]], object] | None = None,
        wait: bool = True,
    ) -> dict[str, dict[str, int]]:
        """Synchronize a directory tree with a folder and its subtree, in one pass that runs no rounds.

        Only the calling process reads and writes the files. See `pfspark docs directories`.

        Args:
            directory: Root of the tree. The sync keeps the file `.pfspark` in it.
            store: Store whose items are read and at which the edits are made.
            folder: Folder path or ID.
            direction: `"send"` or `"pull"` changes the lake, `"receive"` or `"push"` the directory, and `"both"` either.
                Each writes the marker.
            exclude: Glob patterns for the names or relative paths of files and subtrees to leave out on both sides.
            delete: Also apply the deletions of files and directories, in the same direction.
            max_delete: Hold the deletions of a folder that has more than this many, or of a pass that also empties most of the
                tree. Moves do not count. Defaults to 100.
            dry_run: Count without changing the lake or the directory.
            org: Organization name. Optional if the lake has only one.
            left_out: Called with the folder path and reason for everything counted as `unkept`. The default logs a warning.
            progress: Called with the completed and total number of files to read, and then to write.
            reset: Accept a directory that was restored or replaced, and pair the two sides by content. This deletes nothing.
                If the same sync is watching, it makes the reset, and the call returns the totals of that pass.
            watch: Repeat the pass whenever a side has changed, and run rounds, until interrupted or a callback raises.
            rounds: With `watch`, whether to run rounds.
            on_pass: Called with the counts of each pass.
            wait: Leave out a first pass, counting its entries as `unkept`, until the store has caught up with its peers. With
                False, an old copy can bring back what was deleted elsewhere.

        Returns:
            For each folder path, the counts `pulled` (new and changed files), `pushed` (written files), `known`, `deleted`
            (items), `expunged` (removed files) and `unkept` (files, directories and deletions that were left out).

        Raises:
            UsageError: If a value is invalid, the store or folder is unknown, or the directory cannot be read. With `watch`,
                a missing directory is waited for.
            OtherWriterError: If another sync of the same directory is running in this lake.
            RefusedError: If the marker is missing, older than the last sync or not writable, or the store is retired or belongs
                to another host.
        """
        from pfspark.sync.files.target import DirectoryTarget

        context = self._context
        options = Options(direction, patterns(exclude), delete, delete, max_delete, dry_run, reset, watch, rounds, wait)
        try:
            is_lake, path = context.tables.location.is_directory, os.fsencode(os.path.realpath(directory))
        except ValueError as error:
            raise root_error(directory, str(error)) from error

        def open_target() -> DirectoryTarget:
            is_awaited = watch and os.fspath(directory) and not os.path.exists(directory)  # its volume may not be mounted yet
            return DirectoryTarget(path if is_awaited else Tree(directory, is_lake=is_lake).directories[0].path, options, is_lake)

        reports = Reports.of(left_out, progress, on_pass)
        return _synchronize(context, org, store, folder, path.decode(errors="backslashreplace"), open_target, options, reports)

    def sync_table(
        self,
        table: str | os.PathLike[str],
        store: str,
        folder: str,
        *,
        key: str | ListOf[str] | bool | None = None,
        direction: str = "pull",
        delete: bool = False,
        max_delete: int | None = None,
        full: bool = False,
        dry_run: bool = False,
        org: str | None = None,
        left_out: Callable[[str, str], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
        reset: bool = False,
        watch: bool = False,
        rounds: bool = True,
        on_pass: Callable[[dict[str, dict[str, int]]], object] | None = None,
        wait: bool = True,
        reseed: bool = False,
        policy_exempt: bool = False,
        verify: bool = False,
        refill: bool = False,
    ) -> dict[str, dict[str, int]]:
        """Synchronize the rows of a Delta table with a folder, in one pass that runs no rounds.

        The rows stay on the executors. See `pfspark docs table-sync`.

        Args:
            table: Name in a catalog, or path. A push creates the table if it does not exist.
            store: Store whose items are read and at which the edits are made.
            folder: Folder path or ID. One folder holds one table.
            key: Column or columns that identify a row, or False if the table has none. The folder's first pass records that,
                and later ones may omit it.
            direction: `"send"` or `"pull"` changes only the lake, `"receive"` or `"push"` only the table, and `"both"` either.
            delete: Also apply deletions and rebuilds, in the same direction.
            max_delete: Hold the deletions of a pass that has more than this many, if they are also over half of the rows.
                Defaults to 100.
            full: Compare all rows, instead of those that the table's change feed lists.
            dry_run: Count without changing the lake or the table.
            org: Organization name. Optional if the lake has only one.
            left_out: Called with the folder path and reason for everything counted as `unkept`. The default logs a warning.
            progress: Called with the completed and total number of rows before and after they are sent, and then written.
            reset: Accept a table that was dropped or replaced, and pair the two sides by content. This deletes nothing.
                If the same sync is watching, it makes the reset, and the call returns the totals of that pass.
            watch: Repeat the pass whenever a side has changed, and run rounds, until interrupted or a callback raises.
            rounds: With `watch`, whether to run rounds.
            on_pass: Called with the counts of each pass.
            wait: Leave out a first pass, and one after a restore of the lake, until the store has caught up with its peers. With
                False, an old copy can bring back what was deleted elsewhere.
            reseed: Make this table, with its columns and its key, the content of the folder. The other sites then replace theirs.
                If the same sync is watching and `key` is omitted, it makes the reseed.
            policy_exempt: Declare that the session's user is exempt from the table's row filters and column masks.
            verify: Instead of making a pass, compare every row with the folder's versions. The keys that differ although no
                change of them is pending are passed to `left_out`, and counted as `differing`. This repairs nothing.
            refill: Replace the table's rows and columns with the replicated ones, whatever the `direction`. This sends nothing.
                The discarded rows count as `expunged`, and a warning names the version that still has them.

        Returns:
            For the folder's path, the numbers of rows that were `pulled` (sent), `pushed` (written), `known`, `deleted` (sent as
            deletions), `expunged` (removed from the table) and `unkept` (left out), and of the new `conflicts` if there are any.

        Raises:
            UsageError: If a value is invalid, the store or folder is unknown, the key is missing or unsuitable, the table is not
                a Delta table, or a pull finds no table.
            OtherWriterError: If another sync of the same table is running in this lake.
            RefusedError: If the table was dropped or rebuilt and the call cannot send that, its key or columns conflict with the
                folder's, a constraint refuses a row, or the store is retired, has no replica or belongs to another host.
            LakeError: If the table or the lake cannot be read or written, in which case the next call resumes, or if the table
                is in a warehouse that is deleted when the process exits.
        """
        from pfspark.lake.editing.sync_store import open_store
        from pfspark.query.syncs.call_limits import Grant
        from pfspark.sync.control.supervision import delegate_reset, starting
        from pfspark.sync.replicate.table_sweep import sweep_after_pass
        from pfspark.sync.table.delta.keys import key_names
        from pfspark.sync.table.delta.names import TableName
        from pfspark.sync.table.remedies import Commands, as_argument
        from pfspark.sync.table.request import Request
        from pfspark.sync.table.table_sync import synchronize, verify_table

        options = Options(
            direction, (), delete, False, max_delete, dry_run, reset, watch, rounds, wait, reseed=reseed, verify=verify,
            refill=refill,
        )  # fmt: skip
        names, reports, tables = key_names(key), Reports.of(left_out, progress, on_pass), self._context.tables
        name = TableName(os.fspath(table), *locations.resolve_table(tables.spark, table))
        if name.path is None:
            locations.require_persistent(tables.spark, locations.split_schema(name.sql)[:-1])
        with starting(tables, org, store, folder, name.sql, options):
            opened = open_store(self._context, org, store, folder, options)
        argument = as_argument(name.shown, name.path, locations.split_schema(name.sql))
        call = "sync", argument, "--as", "table", "--store", store, "--folder", folder
        call_options, default = optional(org=org, policy_exempt=policy_exempt), Grant(direction="pull", delete=False)
        commands = Commands(
            (*call, *call_options), tables.where, options, key=names, usual=default, default=default, runs_rounds=False
        )
        request = Request(
            opened, name, names, options, default, commands, full or verify, policy_exempt, is_keyless=names == (),
            insists_on_key=True,
        )  # fmt: skip
        if verify:
            return verify_table(request, reports)
        is_delegable = not reseed or names is None  # a request has no key
        delegated = delegate_reset(opened, name.sql, options, reports) if is_delegable else None
        return delegated or synchronize(request, reports, sweep_after_pass)

    def row_conflicts(self, store: str, folder: str, *, org: str | None = None) -> DataFrame:
        """Return the versions of a synchronized table's rows that have lost a conflict, until it is settled.

        Args:
            store: Store whose items are read.
            folder: Path or ID of the table's folder.
            org: Organization name. Optional if the lake has only one.

        Returns:
            The table's columns, followed by `_store` (where the version was made), `_at` (the time of its commit) and `_deleted`.
            A deletion has only its key columns. A column of the table that has one of these names gets an underscore appended.

        Raises:
            UsageError: If the store or folder is unknown, or the folder has no table.
            RefusedError: If the store has no replica of the folder, or belongs to another host.
        """
        context = self._context
        with context.pinned():
            org = context.resolve_org(org, store)
            return list_conflicts(context, org, store, context.resolve_folder(org, store, folder), folder)


def _synchronize(
    context: LakeContext, org: str | None, store: str, folder: str, name: str, open_target: Callable[[], Target],
    options: Options, reports: Reports, account: str | None = None,
) -> Counts:  # fmt: skip
    """Synchronize a folder with a target, or delegate a requested reset to the sync that is already running.

    The target is opened last, because delegating a reset needs neither the running sync's privileges nor its password.
    """
    from pfspark.lake.editing.sync_store import open_store
    from pfspark.sync.control.supervision import adopting, delegate_reset, starting
    from pfspark.sync.tree.run import synchronize

    with starting(context.tables, org, store, folder, name, options):
        opened = open_store(context, org, store, folder, options)
        if counts := delegate_reset(opened, name, options, reports):
            return counts
    with adopting(opened, name, account or name, options):
        with starting(context.tables, org, store, folder, name, options):
            target = open_target()
        return synchronize(opened, name, target, options, reports)
