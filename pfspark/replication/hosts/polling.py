"""Read a peer's ledger in the background, within a time limit, and without repeating what earlier polls have read."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import NamedTuple

import pyarrow as pa

from pfspark.errors import LakeError
from pfspark.model.units import parse_duration
from pfspark.replication.directory import DIRECTORY, directory
from pfspark.spark.data.arrow_keys import TablesByName
from pfspark.spark.jobs.watchdog import Watched
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.remote.tables import (
    ORDINARY,
    forget,
    latest_versions,
    open_peer,
    reads_committed_directory,
    require_whole_ledger,
)
from pfspark.storage.rounds.cursors import Cursor
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow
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
INVALID_VALUE_ERRORS = (OverflowError, TypeError, ValueError)
"""What Python raises for a damaged value that Parquet still decodes: a time out of range, a null or invalid UTF-8."""
REMEDY = "Run `pfspark audit` there, and see `pfspark docs hosts` for the repair"


def peer_timeout() -> timedelta:
    """Return the value of `TIMEOUT_VARIABLE`. Raises `UsageError` if it is invalid."""
    return parse_duration(os.environ.get(TIMEOUT_VARIABLE) or DEFAULT_TIMEOUT)


@dataclass(frozen=True)
class PeerLedger:
    """A peer's last round, its directory, and the digests of its first round and of the round under this lake's cursor."""

    snapshot: Snapshot
    entries: TablesByName
    digests: Mapping[int, str]


class _VerifiedRow(NamedTuple):
    """A peer's last ledger row, and the `PeerLedger.digests` for a cursor."""

    row: LedgerRow
    cursor: Cursor | None
    digests: Mapping[int, str]


class Poller:
    """Polls one peer. No attempt starts while another is under way, so blocked threads do not accumulate."""

    def __init__(self, local: Tables, org: str, host: str, lake: str) -> None:
        self._local, self._org, self._host, self._lake = local, org, host, lake
        self._tables: Tables | None = None
        self._verified: _VerifiedRow | None = None
        self._directories: dict[bool, tuple[object, TablesByName]] = {}
        self._overdue: Watched[PeerLedger] | None = None
        self._patience_s = FIRST_PATIENCE_S
        """The wait of a continuous run for a Spark query. It follows the duration of the last poll."""
        self._request_patience_s = FIRST_PATIENCE_S
        """Its wait for a request. It doubles with each late result, so that a very slow peer is read too."""

    def start(self, cursor: Cursor | None, *, is_gone: bool, is_continuous: bool) -> tuple[Watched[PeerLedger], float]:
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
        return Watched(None, partial(self._read, cursor, is_continuous)), min(limits)

    def wait(self, attempt: Watched[PeerLedger], seconds: float, *, is_continuous: bool) -> bool:
        """Wait for the result of `start`, and return whether it is there."""
        if seconds > 0 and attempt.follow(seconds, self._request_patience_s if is_continuous else seconds):
            self._request_patience_s = PATIENCE_S
            return True
        self._overdue = attempt
        return False

    def _read(self, cursor: Cursor | None, is_continuous: bool) -> PeerLedger:
        started = time.monotonic()
        tables = self._tables = self._tables or open_peer(self._local.session, self._lake)
        try:
            snapshot = tables.snapshot()
            digests = self._verified_digests(snapshot, cursor)
            committed = self._committed_directory(snapshot) if reads_committed_directory(tables, is_continuous) else None
            entries = committed or self._latest_directory(snapshot)
        except INVALID_VALUE_ERRORS as error:
            logger.info("Cannot interpret the ledger or directory of host %s", self._host, exc_info=True)
            forget(tables, LEDGER, *DIRECTORY)
            raise LakeError(f"its ledger or directory has an invalid value ({short_cause(error)}). {REMEDY}") from error
        if not self._is_host(entries):
            forget(tables, "organizations")
            self._directories = {}
        self._patience_s = max(PATIENCE_S, 3 * (time.monotonic() - started))
        return PeerLedger(snapshot, entries, digests)

    def _verified_digests(self, snapshot: Snapshot, cursor: Cursor | None) -> Mapping[int, str]:
        """Return the peer's digests of its first round, the cursor's round and the round before its last.

        A different first digest means another lake, and a different one at the cursor means a rollback. Corruption would look
        like either, so each row that differs is first checked against its own checksum.
        """
        row = snapshot.row
        if cursor and cursor.round > row.round:
            require_whole_ledger(snapshot.tables)
        last = self._verified
        if last and (last.row, last.cursor) == (row, cursor):
            return last.digests
        is_unchanged = last is not None and last.row == row
        known = last.digests if last and is_unchanged else _proven_digest(row, last.row if last else None)
        expected = {1: cursor.lake, cursor.round: cursor.digest} if cursor else {1: ""}
        digests = ledger_digests(snapshot, {*expected, row.round - 1}, known)
        suspects = {number for number, digest in expected.items() if number <= row.round and digests.get(number) != digest}
        if row.sealed(digests.get(row.round - 1, "")) != row:
            raise _ledger_damage(snapshot, row.round)
        require_sealed(snapshot, suspects)
        if not (is_unchanged or (known and row.kind in ORDINARY)):  # pinned versions can repeat after a rollback or a repair
            self._directories = {}
        self._verified = _VerifiedRow(row, cursor, digests)
        return digests

    def _is_host(self, entries: TablesByName) -> bool:
        return any((row["org"], row["host"]) == (self._org, self._host) for row in entries["organizations"].to_pylist())

    def _committed_directory(self, snapshot: Snapshot) -> TablesByName | None:
        """Return the directory as of the peer's last round, or None if the latest must be read, in every poll."""
        try:
            entries = self._directory(snapshot, snapshot.row.versions, is_latest=False)
        except READ_ERRORS as error:
            logger.info("Cannot read the directory of host %s as of its last round: %s", self._host, short_cause(error))
            return None
        return entries if self._is_host(entries) else None

    def _latest_directory(self, snapshot: Snapshot) -> TablesByName:
        """Return the peer's present directory."""
        if (versions := latest_versions(snapshot.tables, [*DIRECTORY])) is None:
            return _validated(directory(replace(snapshot, user_table_versions={})))
        return self._directory(snapshot, versions, is_latest=True)

    def _directory(self, snapshot: Snapshot, table_versions: Mapping[str, int], *, is_latest: bool) -> TablesByName:
        """Return the directory at these versions. The latest directory and the committed one are cached separately."""
        versions = {name: table_versions[name] for name in DIRECTORY}
        # A version that no round has pinned can be lost and used again, even in an unbroken series of rounds.
        fingerprint = snapshot.row.digest if is_latest else None, versions
        if is_latest not in self._directories or self._directories[is_latest][0] != fingerprint:
            self._directories[is_latest] = fingerprint, _validated(directory(replace(snapshot, user_table_versions=versions)))
        return self._directories[is_latest][1]


def _validated(entries: TablesByName) -> TablesByName:
    for rows in entries.values():
        rows.validate(full=True)
    return entries


class KnownDigests:
    """Remembers `ledger_digests` while a ledger's last digest, which covers all earlier rows, stays the same."""

    def __init__(self) -> None:
        self._known: tuple[LedgerRow | None, Mapping[int, str], dict[frozenset[int], dict[int, str]]] = None, {}, {}

    def of(self, snapshot: Snapshot, rounds: Collection[int]) -> dict[int, str]:
        """Return the digests of those of the given rounds that the ledger has."""
        row, (last, proven, results) = snapshot.row, self._known
        if last is None or last.digest != row.digest:
            self._known = row, (proven := _proven_digest(row, last)), (results := {})
        if (key := frozenset(rounds)) not in results:
            results[key] = ledger_digests(snapshot, rounds, proven)
        return results[key]


def _proven_digest(row: LedgerRow, earlier: LedgerRow | None) -> dict[int, str]:
    """Return the digest of an `earlier` row by its round, if the seal of `row` proves that it directly follows that row."""
    if earlier is None or row.round != earlier.round + 1 or row.sealed(earlier.digest) != row:
        return {}
    return {earlier.round: earlier.digest}


def ledger_digests(snapshot: Snapshot, rounds: Collection[int], proven: Mapping[int, str] | None = None) -> dict[int, str]:
    """Return the digests of those of the given rounds that the ledger has. Those in `proven` are not read again."""
    known = {**(proven or {}), 1: snapshot.summary.lake, snapshot.row.round: snapshot.row.digest}
    digests = {number: known[number] for number in rounds if known.get(number)}
    others = snapshot.ledger_rows({*rounds} - digests.keys(), ["round", "digest"])
    return digests | {row["round"]: row["digest"] for row in others.to_pylist()}


def sealed_rounds(snapshot: Snapshot, rounds: Collection[int]) -> list[LedgerRow]:
    """Return the ledger rows of these rounds that match their own digest."""
    if not rounds:
        return []
    sealed, rows = [], snapshot.ledger_rows(rounds)
    previous = snapshot.ledger_rows({number - 1 for number in rounds}, ["round", "digest"])
    digests = dict(zip(previous["round"].to_pylist(), previous["digest"], strict=True))
    for index in range(rows.num_rows):
        with suppress(*INVALID_VALUE_ERRORS):
            row = LedgerRow.read(rows.slice(index, 1).to_pylist()[0])
            if row.sealed(digests.get(row.round - 1, pa.scalar("")).as_py()) == row:
                sealed.append(row)
    return sealed


def require_sealed(snapshot: Snapshot, rounds: Collection[int]) -> None:
    """Raise `LakeError` if the ledger row of one of these rounds is missing or damaged."""
    if damaged := {*rounds} - {row.round for row in sealed_rounds(snapshot, rounds)}:
        raise _ledger_damage(snapshot, min(damaged))


def _ledger_damage(snapshot: Snapshot, number: int) -> LakeError:
    forget(snapshot.tables, LEDGER)
    return LakeError(f"its ledger is damaged at round {number}. {REMEDY}")
