"""Follow the Delta log of a remote table.

Spark and delta-rs list the whole log for each read, and check every file since its checkpoint. Commits have consecutive numbers,
so a reader that remembers the last one needs two requests to find that nothing is new: that commit is unchanged, and the next
one does not exist.
"""

from __future__ import annotations

import json
import logging
import math
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, NoReturn

import pyarrow as pa

from pfspark.errors import DamageError
from pfspark.storage.delta.delta_log import (
    CHECKPOINT_INTERVAL,
    LAST_CHECKPOINT,
    LOG,
    apply_commit,
    checkpoint_name,
    commit_info,
    commit_name,
    parse_checkpoint,
    parse_commit,
)
from pfspark.storage.delta.fallback import attempt
from pfspark.storage.delta.history import Commit
from pfspark.storage.remote.files import CONCURRENT_REQUESTS, DataFile, IncompleteViewError, LakeFiles, Status, concurrently
from pfspark.storage.remote.parquet import ParquetReader
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION

logger = logging.getLogger(__name__)

KEPT_VERSIONS = 4
MAX_REPLAYED = 200
"""The number of new commits above which it is cheaper to start from a checkpoint."""
GAP_CHECK_INTERVAL_S = 300.0
"""How often a log that seems unchanged is checked for a lost commit, which takes one more request."""
_CHECKPOINT = re.compile(r"(\d{20})\.checkpoint\.(?:[\w.-]+\.)?(?:parquet|json)")
_CHECKPOINT_COLUMNS = [
    "add.path", "add.size", "add.stats", "protocol.minReaderVersion", "metaData.partitionColumns",
]  # fmt: skip


@dataclass(frozen=True)
class TableVersion:
    """A version of a table.

    Attributes:
        status: The status of its commit file. It changes if the lake is replaced or rolled back.
        files: The data files by name.
        is_plain: Whether these files hold exactly its rows. Otherwise, as with deletion vectors, only Spark can read it.
        history: An object that it shares with the versions from which it was derived.
        metadata: An object that it shares with those of them that have the same columns and properties.
        commit: Its entry in the table's history, unless it was read from a checkpoint.
    """

    number: int = UNKNOWN_VERSION
    status: Status | None = None
    files: Mapping[str, DataFile] = field(default_factory=dict, compare=False)
    is_plain: bool = True
    history: object = field(default_factory=object, compare=False)
    metadata: object = field(default_factory=object, compare=False)
    commit: Commit | None = field(default=None, compare=False)


class _Commit(NamedTuple):
    """A commit file. It has no `actions` if it is missing or incomplete."""

    number: int
    status: Status | None
    actions: Mapping[str, list[Any]]


class FollowedLog:
    """The recent versions of one table. Threads may share it; it has no lock, which a blocked read would hold forever."""

    def __init__(self, files: LakeFiles, table: str) -> None:
        self._files, self._table = files, table
        self._versions: Mapping[int, TableVersion] = {}
        self._expected = UNKNOWN_VERSION
        self._next_gap_check = -math.inf

    def expect(self, number: int) -> None:
        """Note that the table has reached a version, so that `latest` never returns an older one."""
        self._expected = number

    def at(self, number: int) -> TableVersion:
        """Return a version. Raises `IncompleteViewError` if a commit that it needs cannot be read."""
        if known := self._versions.get(number):
            return known
        base = self._verified(max((each for each in self._versions if 0 < number - each <= MAX_REPLAYED), default=None))
        base = base or self._checkpoint(number)
        return self._remember(self._replay(base, self._required(base.number, number)))

    def latest(self, likely_new: int = 0) -> TableVersion:
        """Return the last complete version. Raises `IncompleteViewError` if that is older than expected, or a commit is lost.

        `likely_new` is the number of commits that the caller has attempted since the last call. It only saves requests.
        """
        known = self._verified(max((each for each in self._versions if self._expected - each <= MAX_REPLAYED), default=None))
        base = known or self._checkpoint(None)
        base = self._replay(base, self._required(base.number, self._expected))
        version = self._replay(base, self._following(base.number, likely_new if known else 0))
        if known is None or (version is known and time.monotonic() >= self._next_gap_check):
            self._require_no_gap(version.number)
        return self._remember(version)

    def has_commit(self, number: int) -> bool:
        """Return whether the file of a commit exists. If it does not, that takes one request."""
        return self._commit(number).status is not None

    def require_end(self, last: int) -> None:
        """Raise `IncompleteViewError` if the commit after `last` is lost or incomplete."""
        if (following := self._commit(last + 1)).status and not following.actions:
            self._fail_at(last + 1)
        self._require_no_gap(last)

    def _require_no_gap(self, last: int) -> None:
        """Raise `IncompleteViewError` if the log only seems to end at `last`, because the next commit is lost."""
        # In this order, commits that are made in the meantime do not look like a gap.
        if self._files.status(self._commit_path(last + 2)) and not self._files.status(self._commit_path(last + 1)):
            self._fail_at(last + 1)
        self._next_gap_check = time.monotonic() + GAP_CHECK_INTERVAL_S

    def operations_after(self, number: int) -> Iterator[str]:
        """Yield the operation of each later commit."""
        return (commit_info(each.actions).get("operation", "") for each in self._following(number))

    def _verified(self, number: int | None) -> TableVersion | None:
        """Return a cached version if its commit file is unchanged. If the file has changed, discard all cached versions."""
        if number is None or (known := self._versions.get(number)) is None:
            return None
        if self._files.status(self._commit_path(number)) == known.status:
            return known
        self._versions = {}
        return None

    def _remember(self, version: TableVersion) -> TableVersion:
        if version.status is not None:
            others = sorted((number, each) for number, each in self._versions.items() if number != version.number)
            self._versions = dict([*others[1 - KEPT_VERSIONS :], (version.number, version)])
        return version

    def _commit_path(self, number: int) -> str:
        return f"{self._table}/{commit_name(number)}"

    def _commit(self, number: int, expected_up_to: int = UNKNOWN_VERSION) -> _Commit:
        read = self._files.read_expected if number <= expected_up_to else self._files.read_whole
        status, text = read(self._commit_path(number))
        return _Commit(number, status, parse_commit(text) or {})

    def _required(self, after: int, last: int) -> Iterator[_Commit]:
        for commit in concurrently(partial(self._commit, expected_up_to=last), range(after + 1, last + 1)):
            if not commit.actions:
                self._fail_at(commit.number)
            yield commit

    def _following(self, last: int, likely_new: int = 0) -> Iterator[_Commit]:
        """Yield the commits after `last`. The request concurrency doubles while commits are found, to save round trips."""
        window, read = min(likely_new + 1, CONCURRENT_REQUESTS), partial(self._commit, expected_up_to=last + likely_new)
        while True:
            for commit in concurrently(read, range(last + 1, last + 1 + window)):
                if commit.actions:
                    yield commit
                elif commit.status and self._files.status(self._commit_path(commit.number + 1)):
                    self._fail_at(commit.number)  # only the last commit can be unfinished
                else:
                    return
            last, window = last + window, min(2 * window, CONCURRENT_REQUESTS)

    def _fail_at(self, number: int) -> NoReturn:
        self._versions = {}  # the next attempt starts from a checkpoint, which may be past this commit
        raise IncompleteViewError(self._commit_path(number))

    def _replay(self, base: TableVersion, commits: Iterable[_Commit]) -> TableVersion:
        """Return the table version that results from applying the file additions and removals of `commits` to `base`."""
        version, files = base, dict(base.files)
        for number, status, actions in commits:
            added = {each["path"]: self._data_file(each) for each in actions["add"]}
            apply_commit(files, (each["path"] for each in actions["remove"]), added)
            is_plain = version.is_plain and _is_plain(actions)
            metadata = object() if actions.get("metaData") else version.metadata
            version = TableVersion(number, status, files, is_plain, base.history, metadata, _history_entry(number, actions))
        return version

    def _data_file(self, added: Mapping[str, Any]) -> DataFile:
        try:
            stats = json.loads(added.get("stats") or "{}")
        except (TypeError, ValueError) as error:
            logger.info("Ignoring the statistics of %s: %r", added["path"], error)
            stats = {}
        return DataFile(f"{self._table}/{added['path']}", added["size"], stats if isinstance(stats, dict) else {})

    def _checkpoint(self, up_to: int | None) -> TableVersion:
        """Return the version from which to replay commits. The log is listed only if its pointer to a checkpoint is of no use."""
        log = f"{self._table}/{LOG}"
        pointer = re.search(rb'"version"\s*:\s*(\d+)', self._files.read_whole(f"{log}/{LAST_CHECKPOINT}")[1])
        if pointer is None and self._files.status(self._commit_path(0)):
            return TableVersion()
        if pointer:
            # A peer's ledger can pin a version that is just before the table's last checkpoint.
            likely = int(pointer[1]) if up_to is None or int(pointer[1]) <= up_to else up_to - up_to % CHECKPOINT_INTERVAL
            if version := self._read_checkpoint(likely):
                return version
        names = {*self._files.names(log)}
        listed = {int(match[1]) for match in map(_CHECKPOINT.fullmatch, names) if match}
        for number in sorted((each for each in listed if up_to is None or each <= up_to), reverse=True):
            if f"{number:020}.checkpoint.parquet" not in names:  # it has several parts, or a newer format
                return TableVersion(number, self._files.status(self._commit_path(number)), is_plain=False)
            if version := self._read_checkpoint(number):
                return version
        return TableVersion()

    def _read_checkpoint(self, number: int) -> TableVersion | None:
        """Return the table version that a checkpoint describes, or None if the checkpoint is missing or unreadable.

        Only the needed columns are transferred, because most of a busy table's checkpoint lists removed files.
        """
        status, path = self._files.status(self._commit_path(number)), f"{self._table}/{checkpoint_name(number)}"
        if (file := self._files.status(path)) is None:
            return None
        try:
            groups = ParquetReader(self._files).stored_columns(DataFile(path, file.size, {}), _CHECKPOINT_COLUMNS)
        except (DamageError, IncompleteViewError) as error:
            logger.info("Ignoring the checkpoint %s: %r", path, error)
            return None
        with attempt("read the checkpoint", path):
            return self._replay(TableVersion(), [_Commit(number, status, parse_checkpoint(pa.concat_tables(groups)))])
        return None


def _history_entry(number: int, actions: Mapping[str, list[Any]]) -> Commit | None:
    if not (actions.get("commitInfo") and (info := commit_info(actions))):
        return None
    return {"version": number, "operation": info.get("operation"), "operationParameters": info.get("operationParameters")}


def _is_plain(actions: Mapping[str, list[Any]]) -> bool:
    """Return whether these actions leave the table readable from its Parquet files alone (`TableVersion.is_plain`).

    This rules out partitions, reader version 2 and later (column mapping and deletion vectors), and clones, which refer to the
    files of another table.
    """
    return (
        all(each.get("minReaderVersion") == 1 for each in actions.get("protocol", ()))
        and not any(each.get("partitionColumns") for each in actions.get("metaData", ()))
        and not any(re.search(r"^/|:|\.\./", each["path"]) for each in actions["add"])
    )
