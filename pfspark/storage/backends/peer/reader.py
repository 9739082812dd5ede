"""Read a peer's rows from the files that its followed logs list. Any other table is read like that of any lake."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame, SparkSession

from pfspark.spark.data.conversion import arrow_schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.file_systems import executors_are_local
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.local.reader import DeltaRsReader, LocalReader
from pfspark.storage.backends.peer.followed_lake import FollowedLake
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import LogChecks, SparkLog
from pfspark.storage.backends.spark.reader import DriverReader
from pfspark.storage.remote.files import concurrently, highest, row_count, total_size
from pfspark.storage.remote.scan import RemoteScan
from pfspark.storage.rounds.ledger import LEDGER


class PeerFileReader(DriverReader):
    """Reads the Parquet files of a peer at a URL on the driver."""

    def __init__(self, followed: FollowedLake) -> None:
        self._followed = followed

    @property
    def is_available(self) -> bool:
        """True, because the driver can open the files."""
        return True

    def arrow(
        self, name: str, version: int | None = None, keep: pc.Expression | None = None, columns: Sequence[str] = ()
    ) -> pa.Table | None:
        """Read the row groups that may match `keep`, and return the rows that do. Return None if Spark is required."""
        selection = self._followed.select(name, version, pc.scalar(True) if keep is None else keep)
        return selection and selection.read(arrow_schema_of(name, columns))

    def is_within(self, name: str, version: int | None, max_rows: int, max_bytes: int) -> bool:
        """Return whether the followed log of a table shows that it is within these limits."""
        files = self._followed.data_files(name, version)
        return files is not None and row_count(files) <= max_rows and total_size(files) <= max_bytes

    def with_fetch(self, relation: Relation, name: str, version: Callable[[], int | None], row_filter: pc.Expression) -> Relation:
        """Return a table's relation as a `RemoteScan`, or unchanged if only Spark can read that version."""
        selection = self._followed.select(name, version(), row_filter)
        return relation if selection is None else RemoteScan(selection, relation, self._is_staged)

    def _is_staged(self, spark: SparkSession) -> bool:
        """Return whether the driver reads the rows even for a Spark job."""
        return False

    def _ledger_statistics(self) -> tuple[int | None, int | None]:
        files = self._followed.data_files(LEDGER, None) or []
        return row_count(files), highest(files, "round")


class MountedFileReader(PeerFileReader, DeltaRsReader):
    """Reads the Parquet files of a peer in a mounted directory on the driver."""

    def __init__(self, location: DirectoryLocation, followed: FollowedLake) -> None:
        DeltaRsReader.__init__(self, location)
        self._followed = followed

    def _is_staged(self, spark: SparkSession) -> bool:
        return executors_are_local(spark)


class MountedReader(LocalReader):
    """Reads a peer in a mounted directory with Spark."""

    def __init__(
        self, location: Location, log: SparkLog, checks: LogChecks, driver: DriverReader, followed: FollowedLake
    ) -> None:
        super().__init__(location, log, checks, driver)
        self._followed = followed

    def read_raw(self, name: str, version: int | None = None) -> DataFrame:
        """Return all rows of a table. Its files are opened first, so that a dead mount blocks this thread and no local task."""
        if executors_are_local(self._location.spark):
            mounted = self._followed.files
            if (files := self._followed.data_files(name, version)) is not None:
                paths = [each.path for each in files]
            else:
                paths = [f"{name}/{each}" for each in mounted.names(name) if each.endswith(".parquet")]
            list(concurrently(lambda path: mounted.read(path, 0, 0), paths))
        return super().read_raw(name, version)
