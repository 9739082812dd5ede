"""Read a peer's ledger in the background, within a time limit, and without repeating what earlier polls have read."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial

import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.units import parse_duration
from pfspark.replication.directory import DIRECTORY, directory
from pfspark.spark.arrow_keys import TablesByName
from pfspark.spark.watchdog import Watched
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.ledger import LEDGER
from pfspark.storage.remote.files import concurrently
from pfspark.storage.remote.tables import open_peer
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)

TIMEOUT_VARIABLE, DEFAULT_TIMEOUT = "PFSPARK_PEER_TIMEOUT", "60s"
"""How long the read of a peer may make no progress. A session's first Delta query on an object store can take half a minute."""
RETRY_TIMEOUT_S = 2.0
"""How long to wait for a peer whose last attempt timed out and then failed, or that is retired and has failed before."""
PATIENCE_S, FIRST_PATIENCE_S = 3.0, 15.0
"""How long a continuous run waits for a silent peer before it goes on without it. The first read can reveal lost rounds."""
READ_ERRORS = (LakeError, OSError, *SPARK_ERRORS)
"""The errors of a peer that is missing, damaged or unreachable."""


def peer_timeout() -> timedelta:
    """Return the value of `TIMEOUT_VARIABLE`. Raises `UsageError` if it is invalid."""
    return parse_duration(os.environ.get(TIMEOUT_VARIABLE) or DEFAULT_TIMEOUT)


@dataclass(frozen=True)
class PeerLedger:
    """A peer's last round, its directory, and the digests of its first round and of the round under this lake's cursor."""

    snapshot: Snapshot
    entries: TablesByName
    digests: Mapping[int, str]


class Poller:
    """Polls one peer. No attempt starts while another is under way, so blocked threads do not accumulate."""

    def __init__(self, local: Tables, org: str, host: str, lake: str) -> None:
        self._local, self._org, self._host, self._lake = local, org, host, lake
        self._tables: Tables | None = None
        self._digests = KnownDigests()
        self._directories: dict[bool, tuple[object, TablesByName]] = {}
        self._overdue: Watched[PeerLedger] | None = None
        self._patience_s = FIRST_PATIENCE_S
        """The wait of a continuous run for a Spark query. It follows the duration of the last poll."""
        self._request_patience_s = FIRST_PATIENCE_S
        """Its wait for a request. It doubles with each late result, so that a very slow peer is read too."""

    def start(self, cursor_round: int, *, is_gone: bool, is_continuous: bool) -> tuple[Watched[PeerLedger], float]:
        """Return an attempt, and the seconds for which to wait without progress. A late result is dropped, as it may be old."""
        earlier, self._overdue = self._overdue, None
        if earlier is not None and not earlier.future.done():
            return earlier, 0
        has_failed = is_gone if earlier is None else earlier.future.exception() is not None
        if earlier is not None and is_continuous:
            if has_failed:  # the error has not been reported yet
                return earlier, RETRY_TIMEOUT_S
            self._request_patience_s *= 2
        limits = [peer_timeout().total_seconds(), *[RETRY_TIMEOUT_S] * has_failed, *[self._patience_s] * is_continuous]
        return Watched(None, partial(self._read, cursor_round, is_continuous)), min(limits)

    def wait(self, attempt: Watched[PeerLedger], seconds: float, *, is_continuous: bool) -> bool:
        """Wait for the result of `start`, and return whether it is there."""
        if seconds > 0 and attempt.follow(seconds, self._request_patience_s if is_continuous else seconds):
            self._request_patience_s = PATIENCE_S
            return True
        self._overdue = attempt
        return False

    def _read(self, cursor_round: int, is_continuous: bool) -> PeerLedger:
        started = time.monotonic()
        tables = self._tables = self._tables or open_peer(self._local.session, self._lake)
        snapshot = tables.snapshot()
        digests = self._digests.of(snapshot, {1, cursor_round})
        committed = self._committed_directory(snapshot) if is_continuous or not tables.is_directory else None
        ledger = PeerLedger(snapshot, committed or self._directory(snapshot, None), digests)
        self._patience_s = max(PATIENCE_S, 3 * (time.monotonic() - started))
        return ledger

    def _committed_directory(self, snapshot: Snapshot) -> TablesByName | None:
        """Return the directory as of the peer's last round, or None if the latest versions must be looked up.

        That lookup takes requests in every poll, and needs a history that a shared table may not offer.
        """
        try:
            entries = self._directory(snapshot, snapshot.row.versions)
        except READ_ERRORS as error:
            logger.info("Cannot read the directory of host %s as of its last round: %s", self._host, short_cause(error))
            return None
        is_host = any((row["org"], row["host"]) == (self._org, self._host) for row in entries["organizations"].to_pylist())
        return entries if is_host else None

    def _directory(self, snapshot: Snapshot, pinned: Mapping[str, int] | None) -> TablesByName:
        """Return the directory at the `pinned` versions, or at the latest."""
        numbers = concurrently(snapshot.tables.version, DIRECTORY) if pinned is None else map(pinned.__getitem__, DIRECTORY)
        versions = dict(zip(DIRECTORY, numbers, strict=True))
        key, fingerprint = pinned is None, (snapshot.row.digest, versions)  # versions can repeat after a rollback
        if key not in self._directories or self._directories[key][0] != fingerprint:
            self._directories[key] = fingerprint, directory(replace(snapshot, user_table_versions=versions))
        return self._directories[key][1]


class KnownDigests:
    """Remembers `ledger_digests` while a ledger's last digest, which covers all earlier rows, stays the same."""

    def __init__(self) -> None:
        self._known: tuple[str, dict[frozenset[int], dict[int, str]]] = "", {}

    def of(self, snapshot: Snapshot, rounds: Collection[int]) -> dict[int, str]:
        """See `ledger_digests`."""
        row, (digest, results) = snapshot.row, self._known
        if digest != row.digest:
            self._known = row.digest, (results := {})
        if (key := frozenset(rounds)) not in results:
            results[key] = ledger_digests(snapshot, rounds)
        return results[key]


def ledger_digests(snapshot: Snapshot, rounds: Collection[int]) -> dict[int, str]:
    """Return the digests of those of the given rounds that the ledger has."""
    numbers, columns = sorted(rounds), ["round", "digest"]
    rows = snapshot.arrow(LEDGER, pc.field("round").isin(numbers), columns)
    if rows is None:
        rows = snapshot.read(LEDGER).where(F.col("round").isin(numbers)).select(*columns).toArrow()
    return {row["round"]: row["digest"] for row in rows.to_pylist()}
