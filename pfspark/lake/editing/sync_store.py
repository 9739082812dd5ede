"""The operations of the `Lake` API that a sync uses."""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime
from functools import partial

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.config.schema_specs import SchemaSpec, name_of_folder, specs_of
from pfspark.documents.privacy import Privacy
from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.editing.block_writer import store_blocks
from pfspark.lake.editing.deletion_warnings import warn_about_lost_posts
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.editing.edits import check_edit
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.folders import ensure_folders
from pfspark.lake.importing.mail_history import stable_names
from pfspark.lake.submission import duplicates
from pfspark.lake.submission.bulk import submit, writable_org
from pfspark.lake.wrappers.recent_checks import reusing_checks
from pfspark.model.blocks import Block, BlockList
from pfspark.model.constants import HIERARCHY, NAME, PARENT, Action
from pfspark.model.edit_rows import edit_row
from pfspark.model.paths import unescape_name
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.lookup import Lookup
from pfspark.query.state.readiness import lags
from pfspark.query.syncs.sync_health import Health
from pfspark.replication.round_result import RoundResult
from pfspark.spark.data import limits
from pfspark.spark.scratch.scopes import scoped
from pfspark.sync.control.options import Options
from pfspark.sync.control.watch import RETRY_INTERVAL_S, Rounds
from pfspark.sync.store import Bodies, Store

logger = logging.getLogger(__name__)

COMMIT_BYTES = limits.MAX_BYTES
"""How much of a large file a sync holds in memory, and commits at once."""


class _NotReceivedError(UsageError):
    """The folder is unknown at a store that has not caught up with the hierarchy."""


def open_store(context: LakeContext, org: str | None, store: str, folder: str, options: Options) -> Store:
    """Check that the store accepts edits and has the folder, and return it as a sync sees it.

    A watching sync waits for a folder that may still arrive, as at a new or rebuilt host.
    """
    level = logging.WARNING
    while True:
        version = context.version() if options.watch else None
        try:
            return _open(context, org, store, folder)
        except _NotReceivedError as error:
            if not (options.watch and options.wait):
                raise
            logger.log(level, "%s The first pass waits.", error)
        level = logging.INFO
        _await_change(context, version, runs_rounds=options.rounds)


@scoped
def _open(context: LakeContext, org: str | None, store: str, folder: str) -> Store:
    """Make one attempt at `open_store`. Raise `_NotReceivedError` if the folder is unknown but may still arrive."""
    with context.pinned():
        org = writable_org(context, org, store)
        try:
            root = context.resolve_folder(org, store, folder)
        except UsageError as error:
            if lag := lags(context.current(), org, store, [HIERARCHY], context.runner.settled_stores).get(HIERARCHY):
                cause = lag.describe(store, "the hierarchy")
                raise _NotReceivedError(f"{error} {cause}, so rounds at all sites may still bring the folder.") from error
            raise
        if StoreView(RelatedFolders(context.current(), org, store).of_folders([root]), store).path(root) is None:
            raise UsageError(f"Folder {folder} is deleted at {store}. Choose another folder.")
    root_name = stable_names(context, org, [root])[root]
    return LakeStore(context, org, store, root, folder, root_name, partial(context.runner.is_rolled_back, org))


def open_recorded_store(context: LakeContext, health: Health) -> Store:
    """Return the store and the folder of a table's sync. The folder's ID decides, because another may have the same path."""
    assert health.table is not None
    with context.pinned():
        org = writable_org(context, health.org, health.store)
    folder, is_rolled_back = health.table.folder, partial(context.runner.is_rolled_back, org)
    return LakeStore(
        context, org, health.store, folder, health.folder, stable_names(context, org, [folder])[folder], is_rolled_back
    )


def _await_change(context: LakeContext, version: object, *, runs_rounds: bool) -> None:
    """Wait up to `RETRY_INTERVAL_S` for the lake to change from `version`. With `runs_rounds`, run rounds meanwhile."""
    runner, retry_at = context.runner, time.monotonic() + RETRY_INTERVAL_S
    rounds = Rounds(runner, partial(warn_about_lost_posts, context))
    runner.release_writer()
    with runner.exchange.continuously():
        while context.version() == version and time.monotonic() < retry_at:
            if not (runs_rounds and rounds.run()):
                time.sleep(runner.poll_interval_s())


class LakeAccess:
    """Gives a sync the lake's current state and its runner, as the protocol `sync.store.AnyStore` requires."""

    def __init__(self, context: LakeContext, org: str, name: str, root_path: str, root_name: str) -> None:
        self._context, self.tables, self.runner = context, context.tables, context.runner
        self.org, self.name, self.root_path, self.root_name = org, name, root_path, root_name

    def new_pass(self) -> AbstractContextManager[None]:
        return reusing_checks()

    def current(self) -> Lookup:
        return self._context.current()

    def version(self) -> object:
        return self._context.version()

    def warn_about_lost_posts(self, result: RoundResult) -> None:
        warn_about_lost_posts(self._context, result)

    def declared_schemas(self) -> dict[str, SchemaSpec]:
        # Each call has just checked the lake for changes, so this needs no query.
        return specs_of(self._context.directory("organizations", self.runner.last_snapshot()).get((self.org,)))


class LakeStore(LakeAccess):
    """Submits the edits of a sync to one store of a lake, as the protocol `sync.store.Store` requires."""

    def __init__(
        self,
        context: LakeContext,
        org: str,
        name: str,
        root: str,
        root_path: str,
        root_name: str,
        is_rolled_back: Callable[[], bool],
    ) -> None:
        super().__init__(context, org, name, root_path, root_name)
        self.root, self._is_rolled_back = root, is_rolled_back

    def is_rolled_back(self) -> bool:
        return self._is_rolled_back()

    def declared_table(self) -> tuple[str, SchemaSpec]:
        specs = self.declared_schemas()
        # The user may have named the folder by its ID.
        view = StoreView(RelatedFolders(self.current(), self.org, self.name).of_folders([self.root]) if specs else {}, self.name)
        parent, _, name = ((specs and view.path(self.root)) or self.root_path).rpartition("/")
        return unescape_name(name).lower(), specs.get(name_of_folder(parent), SchemaSpec())

    def folder_names(self, folders: Collection[str]) -> dict[str, str]:
        return stable_names(self._context, self.org, folders)

    def attempts(self, ids: DataFrame) -> DataFrame:
        return duplicates.attempts(self._context, self.org, ids)

    def post_times(self, folders: Collection[str]) -> dict[str, datetime]:
        with self._context.pinned():
            return {folder: self._context.default_time(self.org, self.name, folder) for folder in folders}

    def submit(self, edits: pa.Table, bodies: Bodies | None) -> None:
        self.tables.compactor.compact_before_append("edits")
        append_edits(self._context, edits, bodies=bodies)

    def submit_rows(self, rows: DataFrame, *, expect_few: bool = False) -> None:
        self.tables.compactor.compact_before_append("edits")
        # The pass has just checked the lake, unless it has read many rows.
        with self._context.pinned(self.runner.last_head()) if expect_few else nullcontext():
            submit(self._context, rows, self.name, self.root, org=self.org, names_stored_bodies=True, expect_few=expect_few)

    def store_blocks(self, body: BlockList, load: Callable[[Sequence[Block]], pa.Table]) -> None:
        store_blocks(self._context, body, load, commit_bytes=COMMIT_BYTES)

    def create_folders(self, parent: str, paths: Mapping[tuple[str, ...], Privacy]) -> None:
        ensure_folders(self._context, self.org, self.name, parent, [*paths], None, paths)

    def mark_folders(self, root: str, marks: Mapping[str, Mapping[str, str]]) -> None:
        batch = FolderBatch(self._context, self.org, self.name, [root])
        for folder, properties in marks.items():
            batch.add(Action.SET_FOLDER, folder, properties)
        batch.submit()

    def move_folders(self, folders: Collection[str], name: str, parent: str | None, *, label: str) -> None:
        context, rows = self._context, []
        properties = [(NAME, name), *([(PARENT, parent)] if parent else [])]
        for folder in folders:
            at = context.default_time(self.org, self.name, folder, parent=parent, is_update=True)
            edit_id = f"{Action.SET_FOLDER}:{uuid.uuid4().hex}"
            row = edit_row(self.org, self.name, Action.SET_FOLDER, folder, edit_id, at, time.time_ns())
            rows.append({**row, "properties": properties})
            check_edit(context, rows[-1], label)  # one at a time, because a batch would refuse the shared path
        append_edits(context, rows)
