"""What is known about the logs and files of a peer, and when it is read again."""

from __future__ import annotations

import math
import time

import pyarrow.compute as pc

from pfspark.storage.remote.files import DataFile, LakeFiles
from pfspark.storage.remote.log import FollowedLog, TableVersion
from pfspark.storage.remote.parquet import ParquetReader
from pfspark.storage.remote.scan import Selection
from pfspark.storage.rounds.ledger import LEDGER, USER_TABLES

POLLED_TABLES = {LEDGER, *USER_TABLES} - {"content"}
"""The tables in which a continuous run looks for new work."""
REREAD_INTERVAL_S = 60.0
"""The shortest time between two reads of a table that stays damaged."""


class FollowedLake:
    """The followed logs of a peer's tables, and the readers that have cached the footers of their files.

    Attributes:
        ledger_version: The version of the ledger that all reads use, until the next poll.
        suspects: The damaged tables, which are read again because their files may be replaced with intact copies.
    """

    def __init__(self, files: LakeFiles) -> None:
        self.files = files
        self.ledger_version = TableVersion()
        self.suspects: frozenset[str] = frozenset()
        self._logs: dict[str, FollowedLog] = {}
        self._reader, self._lasting_reader = ParquetReader(files), ParquetReader(files)
        self._next_reread = -math.inf

    def log(self, name: str) -> FollowedLog:
        """Return the log of a table."""
        return self._logs.setdefault(name, FollowedLog(self.files, name))

    def data_files(self, name: str, version: int | None) -> list[DataFile] | None:
        """Return the files of a table's version, or None if that is not `TableVersion.is_plain` and so needs another reader."""
        if version is not None:
            found = self.log(name).at(version)
        else:
            found = self.ledger_version if name == LEDGER else self.log(name).latest()
        return [*found.files.values()] if found.is_plain else None

    def select(self, name: str, version: int | None, row_filter: pc.Expression) -> Selection | None:
        """Return the matching rows of the `data_files`, unread, or None if these need another reader."""
        files, reader = self.data_files(name, version), self._lasting_reader if name in POLLED_TABLES else self._reader
        return None if files is None else Selection(reader, name, files, row_filter)

    def drop_suspects(self) -> frozenset[str]:
        """Discard what is cached of the `suspects` and return them, at most once per `REREAD_INTERVAL_S`."""
        if not self.suspects or time.monotonic() < self._next_reread:
            return frozenset()
        suspects, self.suspects, self._next_reread = self.suspects, frozenset(), time.monotonic() + REREAD_INTERVAL_S
        self._logs = {name: log for name, log in self._logs.items() if name not in suspects}
        self._lasting_reader = ParquetReader(self.files)
        if LEDGER in suspects:
            self.ledger_version = TableVersion()
        return suspects

    def drop_footers(self) -> None:
        """Discard what is cached of the files of the tables that are not polled. A damaged one may have been replaced."""
        self._reader = ParquetReader(self.files)

    def drop_other_logs(self) -> None:
        """Discard what is known of all logs except the ledger's."""
        self._logs = {LEDGER: self.log(LEDGER)}
