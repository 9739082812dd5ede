"""Look up the versions of a peer's tables by following their logs, which takes few requests."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import takewhile
from pathlib import Path

from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.local.log import LocalLog, LocalLogChecks
from pfspark.storage.backends.peer.followed_lake import FollowedLake
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.log import LogChecks, LookupCost, SparkLog
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.delta.history import MAINTENANCE_OPERATIONS
from pfspark.storage.remote.files import IncompleteViewError
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION


class PeerLog(SparkLog):
    """The logs of a peer at a URL."""

    def __init__(self, location: Location, followed: FollowedLake) -> None:
        super().__init__(location)
        self._followed = followed

    def change_marker(self, name: str) -> object:
        """Return the version of the ledger as of the last poll, and None for the other tables."""
        return self._followed.ledger_version if name == LEDGER else None

    def version(self, table: str) -> int:
        """Return the latest version of a table. Raise `IncompleteViewError` if its log is not visible."""
        if (number := self._followed.log(table).latest().number) == UNKNOWN_VERSION:
            raise IncompleteViewError(f"{table}/{LOG}")
        return number

    def last_equivalent_version(self, name: str, version: int) -> int:
        """Return the latest version that differs from this one only by maintenance commits."""
        operations = self._followed.log(name).operations_after(version)
        return version + len([*takewhile(lambda operation: operation in MAINTENANCE_OPERATIONS, operations)])


class MountedLog(PeerLog, LocalLog):
    """The logs of a peer in a mounted directory. What is not followed is looked up as in a local lake."""

    lookup_cost = LookupCost.ROUND_TRIPS


class PeerLogChecks(LogChecks):
    """The checks for a peer at a URL, whose files may become visible in any order."""

    def __init__(self, followed: FollowedLake) -> None:
        self._followed = followed

    def require_intact(self, name: str, pinned: int = UNKNOWN_VERSION) -> None:
        """Make the read that follows raise `IncompleteViewError` if the table seems older than the ledger."""
        self._followed.log(name).expect(pinned)

    def ledger_files(self) -> tuple[Sequence[Path], int]:
        """Return no files, because looking for each would take a round trip."""
        return (), 0


class MountedLogChecks(PeerLogChecks, LocalLogChecks):
    """The checks for a peer in a mounted directory. A failed read is explained as in a local lake."""

    def __init__(
        self, location: DirectoryLocation, log: SparkLog, is_expected: Callable[[str], bool], followed: FollowedLake
    ) -> None:
        LocalLogChecks.__init__(self, location, log, is_expected)
        self._followed = followed
