"""The `Lake` API: configure stores, edit folders and items, run replication and query the results.

Replicate an item between two stores:

    from pfspark import Lake
    lake = Lake.create("/data/lake")
    lake.organization(profile="modern")
    lake.store("PFS1", "Redmond"), lake.store("PFS2", "Paris")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"])
    lake.post("PFS1", "/Sales", b"Hello", name="first")
    lake.run(flush=True)
    lake.state().show()
"""

from __future__ import annotations

import html
import logging
import os
from datetime import timedelta

from pfspark.errors import PfsparkError
from pfspark.lake.configuration.directory import Directory
from pfspark.lake.configuration.organizations import Organizations
from pfspark.lake.conflicts import TableConflicts
from pfspark.lake.context import LakeContext
from pfspark.lake.diagnostics import Diagnostics
from pfspark.lake.exports import Exports
from pfspark.lake.folders import Folders
from pfspark.lake.hosts import HostQueries
from pfspark.lake.importing.documents import Documents
from pfspark.lake.importing.mail import Imports
from pfspark.lake.items import Items
from pfspark.lake.maintenance import Maintenance
from pfspark.lake.publishing import Publishing
from pfspark.lake.queries import DataFrameQueries
from pfspark.lake.reading import display
from pfspark.lake.record_queries import RecordQueries, status_records
from pfspark.lake.replicas import Replicas
from pfspark.lake.replicate import Replicate
from pfspark.lake.restores import Restores
from pfspark.lake.rounds import Rounds
from pfspark.lake.search import Search
from pfspark.lake.sql import Sql
from pfspark.lake.submission import Submission
from pfspark.lake.switchover import Switchover
from pfspark.lake.sync import Sync
from pfspark.lake.undeletion import Undeletion
from pfspark.lake.whatif import WhatIf
from pfspark.lake.wrappers.query_scopes import with_scratch_scopes
from pfspark.lake.wrappers.type_checks import type_checked
from pfspark.spark.data.conversion import Session
from pfspark.spark.lazy_session import LazySession
from pfspark.spark.session import open_session
from pfspark.storage import backlog
from pfspark.storage.backends.spark.commits import Hook
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.tables import Tables

__all__ = ["Lake"]

logger = logging.getLogger(__name__)

_STATUS_ERRORS = (PfsparkError, OSError, *SPARK_ERRORS)
"""The errors of a damaged or unreachable lake. After one of them, the display omits the lake's status."""


@with_scratch_scopes
@type_checked
class Lake(
    Directory, Organizations, Folders, Replicas, Items, Imports, Exports, Rounds, DataFrameQueries, RecordQueries, Sql,
    HostQueries, Diagnostics, WhatIf, Maintenance, Restores, Submission, Documents, Sync, Search, Undeletion,
    Publishing, Replicate, TableConflicts, Switchover,
):  # fmt: skip
    """A set of Delta tables that holds the replication state of one or more organizations.

    Get an instance from `create` or `open`, and use it as a context manager or call `close`. Edits such as `post` stay
    pending until `round` or `run` ingests them. Until then, refer to a new folder or item by its path or name, or as
    `@EDIT_ID`. Times are datetimes or ISO 8601 strings. `pfspark docs python-api` lists the methods by task.

    In addition to the errors listed for each method, instance methods raise `UsageError` for an argument of the wrong type.
    Methods that return an iterator may raise their errors during iteration.
    """

    def __init__(self, tables: Tables, *, ahead: bool = False) -> None:
        """Wrap open tables. Applications should call `Lake.create` or `Lake.open` instead.

        Args:
            tables: The tables of the lake.
            ahead: Allow timestamps more than one day in the future.
        """
        self._context = LakeContext(tables, ahead=ahead)

    @classmethod
    def create(
        cls,
        where: str | os.PathLike[str],
        spark: Session | None = None,
        *,
        history: timedelta = timedelta(days=30),
        ahead: bool = False,
    ) -> Lake:
        """Create a lake.

        A new directory admits only its owner. For a local directory, Spark starts only when it is needed.

        Args:
            where: Directory or `catalog.schema` that contains the tables.
            spark: A SparkSession or a function that creates one. Defaults to the active session or a new one.
            history: How long to retain history for `as_of` queries.
            ahead: Allow timestamps more than one day in the future.

        Returns:
            The new lake.

        Raises:
            LakeError: If a lake cannot be created at the location, or would be deleted when the process exits.
            RefusedError: If other users can read the directory, and its mode cannot be changed.
        """
        return cls(Tables.create(spark or open_session, where, history=history), ahead=ahead)

    @classmethod
    def open(
        cls,
        where: str | os.PathLike[str],
        spark: Session | None = None,
        *,
        hook: Hook = lambda point: None,
        ahead: bool = False,
    ) -> Lake:
        """Open an existing lake.

        Args:
            where: Directory or `catalog.schema` that contains the tables.
            spark: A SparkSession or a function that creates one. Defaults to the active session or a new one.
            hook: Callback invoked before and after each table commit.
            ahead: Allow timestamps more than one day in the future.

        Returns:
            The opened lake.

        Raises:
            LakeError: If the location does not contain a lake.
        """
        Tables.require_lake(where)
        start = LazySession(lambda is_large: open_session(lasting=is_large()), lambda: backlog.is_large(where))
        return cls(Tables.open(spark or start, where, hook), ahead=ahead)

    def close(self) -> None:
        """Drop the cached state and the scratch data, and release the writer lock. The instance remains usable.

        A DataFrame that reads scratch data, as a large result of `search` does, fails afterwards. Read or save it first.
        """
        self._context.close()

    def __repr__(self) -> str:
        context, tables = self._context, self._context.tables
        try:
            # Debuggers and shells call this implicitly, so it must not start Spark, query a large lake or wait for a peer.
            if last := tables.last_round_without_spark():
                is_quick = not callable(tables.session) and not any(map(context.hosts, context.organizations))
                if is_quick and tables.snapshot().relation("changes", cache=True).is_cached:
                    return display.as_text(tables.where, last, list(status_records(context)))
                return f"Lake({tables.where!r}) after round {last}"
        except _STATUS_ERRORS as error:
            logger.info("Could not read the status of %r for display: %r", tables.where, error)
        return f"Lake({tables.where!r})"

    def _repr_html_(self) -> str:
        context, tables = self._context, self._context.tables
        try:
            return display.as_html(tables.where, tables.snapshot().row.round, list(status_records(context)))
        except _STATUS_ERRORS as error:
            logger.info("Could not read the status of %r for display: %r", tables.where, error)
        return f"<code>{html.escape(repr(self))}</code>"

    def __enter__(self) -> Lake:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
