"""Prepare, clean up and copy the directories of tables, as far as that is possible with statements alone."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto

from pfspark.model.constants import RoundKind
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import SparkLog
from pfspark.storage.backup.backup_files import FileCopy
from pfspark.storage.failures import SPARK_ERRORS, write_error
from pfspark.storage.rounds.ledger import LedgerRow

OLD_SNAPSHOT, OLD_SNAPSHOT_COLUMNS = "base", ("digest", "name", "piece", "rows")
"""The table in which format 3 saved the state of a remote lake."""


class Occupancy(Enum):
    """What the files show about the name of a table."""

    FREE = auto()
    OTHER_DATA = auto()
    """Files that are not a Delta table."""
    UNKNOWN = auto()
    """There may be a Delta table, which only its log can tell."""


class Files:
    """What can be done to the files of a lake without access to them."""

    def discard_interrupted_init(self) -> None:
        """Remove what an interrupted creation of a lake has left, and what no statement could reuse."""

    def prepare_for_lake(self, location: Location) -> None:
        """Create the location for a new lake. Raise `LakeError` if it is known to hold other data."""
        location.create()

    def discard_torn_commits(self, names: Iterable[str]) -> None:
        """Set aside the commits to some tables that a power failure left incomplete."""

    def make_room(self, name: str) -> Occupancy:
        """Remove a table that was only half created, and return what then has its name."""
        return Occupancy.UNKNOWN

    def occupancy(self, name: str) -> Occupancy:
        """Return what has the name of a table, without removing anything."""
        return Occupancy.UNKNOWN

    def lacks(self, name: str) -> bool:
        """Return whether it is known without a query that nothing has this name."""
        return False

    def shortage(self, size: int) -> str | None:
        """Explain why bodies of this size do not fit into the lake, or return None if they do or if that is unknown."""
        return None

    def clean_logs(self, pinned: Callable[[], Mapping[str, int]]) -> None:
        """Delete the log files that have expired, except for those of the `pinned` versions. Delta does this by itself here."""

    def remove_old_snapshots(self) -> None:
        """Remove the state snapshots of format 3. A table of the same name with other columns is left alone."""

    def set_aside_values(self) -> str | None:
        """Return a directory to which a repair has moved files with bodies or keys, if there is one. No VACUUM deletes them."""
        return None

    def is_unused_backup(self, last: LedgerRow) -> bool:
        """Return whether a lake with this last ledger row is a backup in which no round has run."""
        return last.kind == RoundKind.COPIED

    def backup_round(self, first_round: int) -> int:
        """Return the last round of the backup that this lake is or was, or 0. `first_round` is that of its ledger's summary."""
        return first_round if first_round > 1 else 0

    def copy_into(self, target: Files) -> FileCopy | None:
        """Return the copy of these files into another location, or None if only the rows can be copied (`backup_rows`)."""
        return None


class SchemaFiles(Files):
    """The directories that a catalog manages."""

    def __init__(self, location: Location, log: SparkLog) -> None:
        self._location, self._log = location, log

    def remove_old_snapshots(self) -> None:
        """Drop the table with the state snapshots of format 3."""
        if self._log.columns(OLD_SNAPSHOT) == OLD_SNAPSHOT_COLUMNS:
            drop_table(self._location, OLD_SNAPSHOT)


def drop_table(location: Location, name: str) -> None:
    """Drop a table of a catalog schema. Raise `LakeError` if that fails."""
    try:
        location.spark.sql(f"DROP TABLE IF EXISTS {location.name(name)}")
    except SPARK_ERRORS as error:
        raise write_error(location.where, name, error) from error
