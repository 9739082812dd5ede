"""Find and discard the damaged parts of tables, as far as that is possible with statements alone."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from pathlib import Path

from pfspark.errors import LakeError
from pfspark.storage.backends.spark.files import drop_table
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import SparkLog
from pfspark.storage.delta.delta_log import commit_name
from pfspark.storage.recovery.damage import Damage
from pfspark.storage.recovery.file_repair import FileRepair
from pfspark.storage.rounds.ledger import LedgerRow


class Discardable(Enum):
    """The part of a damaged optional table that `Recovery.discard` removes."""

    LATEST_WRITES = auto()
    WHOLE_TABLE = auto()
    NOTHING = auto()


class Recovery(ABC):
    """Recovery without access to the files. The storage makes commits atomic, and a query reports the damage that it meets."""

    def __init__(self, location: Location, log: SparkLog) -> None:
        self._location, self._log = location, log

    def recover_lake(self, last_row: Callable[[], LedgerRow]) -> None:
        """Finish or undo what an interruption has left in a lake, given a function that reads the ledger's last row."""
        return

    def recover_synced_tables(self, names: Iterable[str]) -> None:
        """Set aside the incomplete commits of some tables outside a lake, if pfspark has synced commits of theirs."""
        return

    def damage_before_round(self, row: LedgerRow) -> Sequence[Damage]:
        """Return the missing or incomplete files under a ledger row, which the next round would not notice by itself.

        A round reads the other tables at their pinned versions, and fails if one is missing.
        """
        # A round has just looked up `edits`. That version is too old only if another writer has committed a round since.
        cursor = row.cursors["edits"]
        is_behind = self._log.last_seen_version("edits") < cursor and self._log.version("edits") < cursor
        return [Damage("edits", commit_name(cursor))] if is_behind else []

    def damaged_files(self, last_row: Callable[[], LedgerRow], optional_tables: Callable[[], Sequence[str]]) -> list[Damage]:
        """Return the files of the last round and the optional tables that are found to be damaged without a query."""
        self._log.forget_files()  # so that the queries that follow meet the damage
        return []

    def first_damaged_file(self, name: str) -> str | None:
        """Return a file of a table that is found to be damaged without a query."""
        return None

    def plan_repair(self) -> FileRepair | None:
        """Return the repair of the damaged files, or None if none is found."""
        return None

    def content_files(self) -> dict[str, Path]:
        """Return the data files of `content` that can be repaired one by one, by their name in the log."""
        return {}

    @property
    def directory(self) -> Path:
        """The directory in which the files of `plan_repair` and `content_files` are repaired."""
        raise LakeError(f"The files of {self._location.where} cannot be repaired one by one. Restore the lake from a backup.")

    @abstractmethod
    def discardable(self, file: str) -> Discardable:
        """Return what `discard` can do about a damaged file."""

    @abstractmethod
    def discard(self, name: str) -> None:
        """Roll a damaged optional table back to its last intact version if that is known, and otherwise drop or empty it.

        Removing only the damaged commits could lose tombstones, which would bring deleted rows back.
        """


class SchemaRecovery(Recovery):
    """Recovery in a catalog."""

    def discardable(self, file: str) -> Discardable:
        """Return that the whole table can be dropped."""
        return Discardable.WHOLE_TABLE

    def discard(self, name: str) -> None:
        """Drop a damaged optional table."""
        drop_table(self._location, name)
