"""The tables of a peer. They are only read, and every request may cross a slow link."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from itertools import takewhile

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame, SparkSession

from pfspark.errors import DamageError, NoLakeError
from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import Session, arrow_schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.jobs.watchdog import awaiting_response
from pfspark.spark.runtime.file_systems import executors_are_local
from pfspark.storage import locations
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.delta.history import MAINTENANCE_OPERATIONS
from pfspark.storage.delta.table_io import POLLED_TABLES, TableIO
from pfspark.storage.remote.files import DataFile, IncompleteViewError, LakeFiles, MountedFiles, concurrently
from pfspark.storage.remote.log import FollowedLog, TableVersion
from pfspark.storage.remote.parquet import ParquetReader
from pfspark.storage.remote.scan import RemoteScan, Selection
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.ledger import LEDGER, AsOf, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

REREAD_INTERVAL_S = 60.0
"""The shortest time between two reads of a table that stays damaged."""
ORDINARY = {RoundKind.OPENED, RoundKind.PLAYED}


def open_peer(spark: Session, where: str) -> Tables:
    """Return the tables of another lake. Raise `LakeError` for a directory that holds no lake."""
    if locations.is_absolute_directory(where):
        with awaiting_response():
            Tables.require_lake(where)
    tables = Tables(spark, where)
    files = tables.url_files if tables.local_dir is None else MountedFiles(tables.where)
    return tables if files is None else RemoteTables(spark, where, files)


def describe_absence(where: str, *, was_read: bool) -> str:
    """Explain a location without a ledger. A mount that has ended leaves an empty directory, like a lake before its `init`."""
    if not locations.is_absolute_directory(where):
        return "there is no lake"
    if was_read:
        return "its lake is no longer visible in that directory. Check that it is still mounted"
    return "the directory is not mounted, or `pfspark init` has not run at that host"


def reads_committed_directory(tables: TableIO, is_continuous: bool) -> bool:
    """Return whether a poll should use the peer's directory as of its last round, which takes no lookup of versions.

    The lookups are worth their cost only in a single read of a mounted lake.
    """
    return is_continuous or tables.local_dir is None


def latest_versions(tables: TableIO, names: Sequence[str]) -> dict[str, int] | None:
    """Return the versions of a peer's tables, or None in a catalog, where the lookup needs queries that a share refuses."""
    return None if tables.in_schema else dict(zip(names, concurrently(tables.version, names), strict=True))


def forget(tables: TableIO, *names: str) -> None:
    """Make a later snapshot of a peer read these damaged tables again, because their files may be replaced with intact copies."""
    if isinstance(tables, RemoteTables):
        tables.suspects |= {*names}


def require_whole_ledger(tables: TableIO) -> None:
    """Raise `IncompleteViewError` if a damaged commit hides a peer's later rounds. Spark checks this in every read."""
    if isinstance(tables, RemoteTables):
        tables.require_ledger_end()


class RemoteTables(Tables):
    """A lake whose files the driver can open. `snapshot` looks for new rounds; other reads use what it has found.

    A table that is not `TableVersion.is_plain` is read like that of any other lake.
    """

    def __init__(self, spark: Session, where: str, files: LakeFiles) -> None:
        super().__init__(spark, where)
        self._files = files
        self._logs: dict[str, FollowedLog] = {}
        self._reader, self._lasting_reader = ParquetReader(files), ParquetReader(files)
        self._ledger_version = TableVersion()
        self._followed_round: int | None = None
        """The last round that was found in the ledger's present history."""
        self.suspects: frozenset[str] = frozenset()
        """See `forget`."""
        self._next_reread = -math.inf

    def _log(self, name: str) -> FollowedLog:
        return self._logs.setdefault(name, FollowedLog(self._files, name))

    def _data_files(self, name: str, version: int | None) -> list[DataFile] | None:
        if version is not None:
            found = self._log(name).at(version)
        else:
            found = self._ledger_version if name == LEDGER else self._log(name).latest()
        return [*found.files.values()] if found.is_plain else None

    def snapshot(self, as_of: AsOf = None, org: str | None = None) -> Snapshot:
        """See `Tables`. If the ledger is unchanged, this opens no file."""
        self._drop_suspects()
        self._follow_ledger()
        self._reader = ParquetReader(self._files)  # a damaged file may have been replaced
        return super().snapshot(as_of, org)

    def _drop_suspects(self) -> None:
        """Discard the cached data of the tables that `forget` marked as damaged, at most once per `REREAD_INTERVAL_S`."""
        if not self.suspects or time.monotonic() < self._next_reread:
            return
        suspects, self.suspects, self._next_reread = self.suspects, frozenset(), time.monotonic() + REREAD_INTERVAL_S
        self._logs = {name: log for name, log in self._logs.items() if name not in suspects}
        self._lasting_reader = ParquetReader(self._files)
        if LEDGER in suspects:
            self._ledger_version, self._results = TableVersion(), {}

    def require_ledger_end(self) -> None:
        """See `require_whole_ledger`."""
        self._log(LEDGER).require_end(self._ledger_version.number)

    def _follow_ledger(self) -> None:
        log = self._log(LEDGER)
        if (version := log.latest()).number == UNKNOWN_VERSION:
            raise NoLakeError(f"{self.where} is not a lake: it has no ledger. Create a lake with `pfspark init`.")
        if version.history is not self._ledger_version.history:
            self._followed_round = None
        self._ledger_version = version

    def _read_last_round(self) -> tuple[LedgerRow, LedgerSummary]:
        try:
            previous, last = self._followed_round, self.last_round_on_driver()
            # A repair can replace commits in the middle of a log, so only ordinary rounds keep what is known of the other tables.
            if not (previous and last and previous <= last and ledger_queries.kinds_between(self, previous, last) <= ORDINARY):
                self._logs = {LEDGER: self._log(LEDGER)}
            self._followed_round = last
            return super()._read_last_round()
        except DamageError:
            forget(self, LEDGER)
            raise

    def _ledger_statistics(self) -> tuple[int | None, int | None]:
        files = self._data_files(LEDGER, None) or []
        return _row_count(files), max(((each.stats.get("maxValues") or {}).get("round") or 0 for each in files), default=None)

    def last_round(self) -> int:
        """See `TableIO`."""
        return self.snapshot().row.round

    def change_marker(self, name: str) -> object:
        """See `TableIO`."""
        return self._ledger_version if name == LEDGER else None

    @property
    def lists_versions_cheaply(self) -> bool:
        """See `Tables`. Each lookup takes round trips."""
        return False

    @property
    def is_read_on_driver(self) -> bool:
        """See `TableIO`."""
        return True

    def version(self, table: str) -> int:
        """See `TableIO`."""
        if (number := self._log(table).latest().number) == UNKNOWN_VERSION:
            raise IncompleteViewError(f"{table}/{LOG}")
        return number

    def last_equivalent_version(self, name: str, version: int) -> int:
        """See `TableIO`."""
        operations = self._log(name).operations_after(version)
        return version + len([*takewhile(lambda operation: operation in MAINTENANCE_OPERATIONS, operations)])

    def require_intact_log(self, name: str, pinned: int = UNKNOWN_VERSION) -> None:
        """Make the read that follows raise `IncompleteViewError` if the table seems older than the ledger."""
        self._log(name).expect(pinned)

    def is_within(self, name: str, version: int | None, max_rows: int, max_bytes: int) -> bool:
        """See `TableIO`."""
        files = self._data_files(name, version)
        return files is not None and _row_count(files) <= max_rows and sum(each.size for each in files) <= max_bytes

    def _select(self, name: str, version: int | None, row_filter: pc.Expression) -> Selection | None:
        files, reader = self._data_files(name, version), self._lasting_reader if name in POLLED_TABLES else self._reader
        return None if files is None else Selection(reader, name, files, row_filter)

    def arrow(
        self, name: str, version: int | None = None, keep: pc.Expression | None = None, columns: Sequence[str] = ()
    ) -> pa.Table | None:
        """See `TableIO`."""
        selection, schema = self._select(name, version, pc.scalar(True) if keep is None else keep), arrow_schema_of(name, columns)
        return selection and pa.concat_tables([schema.empty_table(), *selection.pages(schema.names)])

    def add_driver_reader(
        self, relation: Relation, name: str, version: Callable[[], int | None], row_filter: pc.Expression
    ) -> Relation:
        """See `TableIO`."""
        selection = self._select(name, version(), row_filter)
        return relation if selection is None else RemoteScan(selection, relation, self._is_staged)

    def _is_staged(self, spark: SparkSession) -> bool:
        return self.local_dir is not None and executors_are_local(spark)

    def read_raw(self, name: str, version: int | None = None) -> DataFrame:
        """See `TableIO`. Mounted files are opened here first, so that a dead mount blocks this thread and not a local task."""
        if self._is_staged(self.spark):
            if (files := self._data_files(name, version)) is not None:
                paths = [each.path for each in files]
            else:
                paths = [f"{name}/{each}" for each in self._files.names(name) if each.endswith(".parquet")]
            list(concurrently(lambda path: self._files.read(path, 0, 0), paths))
        return super().read_raw(name, version)


def _row_count(files: Sequence[DataFile]) -> int:
    return sum(each.stats.get("numRecords") or 0 for each in files)
