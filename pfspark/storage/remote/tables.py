"""The tables of a peer. They are only read, and every request may cross a slow link."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from pfspark.errors import DamageError, NoLakeError
from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import Session
from pfspark.spark.jobs.watchdog import awaiting_response
from pfspark.storage import locations
from pfspark.storage.backends.backend import Backend
from pfspark.storage.backends.peer.followed_lake import FollowedLake
from pfspark.storage.backends.spark.log import LookupCost
from pfspark.storage.remote.files import IncompleteViewError, LakeFiles, concurrently
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.ledger import LEDGER, AsOf, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

ORDINARY = {RoundKind.OPENED, RoundKind.PLAYED}


def open_peer(spark: Session, where: str) -> Tables:
    """Return the tables of another lake. Raise `LakeError` for a directory that holds no lake."""
    if locations.is_absolute_directory(where):
        with awaiting_response():
            Tables.require_lake(where)
    tables = Tables(spark, where)
    files = tables.location.driver_files
    return tables if files is None else RemoteTables(spark, where, files)


def describe_absence(where: str, *, was_read: bool) -> str:
    """Explain a location without a ledger. A mount that has ended leaves an empty directory, like a lake before its `init`."""
    if not locations.is_absolute_directory(where):
        return "there is no lake"
    if was_read:
        return "its lake is no longer visible in that directory. Check that it is still mounted"
    return "the directory is not mounted, or `pfspark init` has not run at that host"


def reads_committed_directory(tables: Backend, is_continuous: bool) -> bool:
    """Return whether a poll should use the peer's directory as of its last round, which takes no lookup of versions.

    The lookups are worth their cost only in a single read of a mounted lake.
    """
    return is_continuous or tables.log.lookup_cost is LookupCost.REQUESTS


def latest_versions(tables: Backend, names: Sequence[str]) -> dict[str, int] | None:
    """Return the versions of a peer's tables, or None in a catalog, where the lookup needs queries that a share refuses."""
    return None if tables.location.may_be_shared else dict(zip(names, concurrently(tables.log.version, names), strict=True))


def pinning_latest(snapshot: Snapshot, name: str) -> Snapshot:
    """Pin the latest version of a peer's optional table if its log is followed, so that a read looks it up only once."""
    if isinstance(snapshot.tables, RemoteTables):
        with suppress(IncompleteViewError):  # the read finds out whether the table is absent or damaged
            return replace(snapshot, user_table_versions={name: snapshot.tables.log.version(name)})
    return snapshot


def forget(tables: Backend, *names: str) -> None:
    """Make a later snapshot of a peer read these damaged tables again, because their files may be replaced with intact copies."""
    if isinstance(tables, RemoteTables):
        tables.followed.suspects |= {*names}


def require_whole_ledger(tables: Backend) -> None:
    """Raise `IncompleteViewError` if a damaged commit hides a peer's later rounds. Spark checks this in every read."""
    if isinstance(tables, RemoteTables):
        tables.followed.log(LEDGER).require_end(tables.followed.ledger_version.number)


class RemoteTables(Tables):
    """A lake whose files the driver can open. `snapshot` looks for new rounds; other reads use what it has found.

    A table that is not `TableVersion.is_plain` is read like that of any other lake.
    """

    def __init__(self, spark: Session, where: str, files: LakeFiles) -> None:
        self.followed = FollowedLake(files)
        super().__init__(spark, where, followed=self.followed)
        self._followed_round: int | None = None
        """The last round that was found in the ledger's present history."""

    def snapshot(self, as_of: AsOf = None, org: str | None = None) -> Snapshot:
        """Return a snapshot as `Tables` does, after looking for new rounds. If the ledger is unchanged, this opens no file."""
        if LEDGER in self.followed.drop_suspects():
            self.log.memory.forget_results()
        self._follow_ledger()
        self.followed.drop_footers()
        return super().snapshot(as_of, org)

    def _follow_ledger(self) -> None:
        if (version := self.followed.log(LEDGER).latest()).number == UNKNOWN_VERSION:
            raise NoLakeError(f"{self.where} is not a lake: it has no ledger. Create a lake with `pfspark init`.")
        if version.history is not self.followed.ledger_version.history:
            self._followed_round = None
        self.followed.ledger_version = version

    def _read_last_round(self) -> tuple[LedgerRow, LedgerSummary]:
        try:
            previous, last = self._followed_round, self.driver.last_round()
            # A repair can replace commits in the middle of a log, so only ordinary rounds keep what is known of the other tables.
            if not (previous and last and previous <= last and ledger_queries.kinds_between(self, previous, last) <= ORDINARY):
                self.followed.drop_other_logs()
            self._followed_round = last
            return super()._read_last_round()
        except DamageError:
            forget(self, LEDGER)
            raise

    def last_round(self) -> int:
        """Look for new rounds, and return the number of the last."""
        return self.snapshot().row.round
