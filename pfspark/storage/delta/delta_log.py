"""Direct inspection of the files of local Delta tables.

Spark and delta-rs read an empty commit file as a commit without changes, and cannot open a log with a corrupt one. Finding
and repairing damage therefore needs the files themselves.

A busy table retains tens of thousands of commits. Their numbers are consecutive, so routine work finds the end of a log by name,
from `LAST_CHECKPOINT` and `SYNCED`, and lists the directory only if the files contradict these two.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote

from pfspark.config import presence
from pfspark.storage.delta.fallback import attempt
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION

if TYPE_CHECKING:
    import pyarrow as pa


LOG = "_delta_log"
LAST_CHECKPOINT = "_last_checkpoint"
SYNCED = "_synced"
"""The file in a table's directory that holds the last version known to be on disk."""
CHECKPOINT_INTERVAL = 100
"""The number of commits between two checkpoints of a lake's table."""

_LOG_FILE = re.compile(r"\.?(?:\d{20}\.)?(\d{20})\.(.+)")
"""A log file or its Hadoop checksum. A compacted log file has two versions, and belongs to the second."""
_FILE_COUNTS = {
    "add": ("num_added_files", "numFilesAdded", "numAddedFiles", "numTargetFilesAdded", "numRestoredFiles"),
    "remove": ("num_removed_files", "numFilesRemoved", "numRemovedFiles", "numTargetFilesRemoved"),
}
"""The operation metrics in which delta-rs and Spark state the number of actions in a commit."""


class Commit(NamedTuple):
    """A complete commit file: its `commitInfo`, the sizes of the files that it adds, and the files that it removes."""

    info: Mapping[str, Any]
    added: Mapping[str, int]
    removed: frozenset[str]
    has_row_level_files: bool
    """Whether it also refers to deletion vectors or change data files."""
    change_files: tuple[str, ...] = ()
    """Its change data files."""


def commit_name(version: int) -> str:
    """Return the path of a commit file, relative to its table."""
    return f"{LOG}/{version:020}.json"


def checkpoint_name(version: int) -> str:
    """Return the path of a checkpoint that is a single file, relative to its table."""
    return f"{LOG}/{version:020}.checkpoint.parquet"


def latest_version(table: Path) -> int | None:
    """Return the latest version of the table in a directory, or None if it has no log."""
    version = synced_version(table)
    # A cleanup deletes the oldest commits first, so in this order it cannot make an old one look like the last.
    found = [_exists(table, commit_name(each)) for each in (version + 2, version + 1, version)]
    if found == [False, False, True] and hinted_checkpoint(table) <= version:
        return version
    return max(Log.tail(table).commits, default=None)


def hinted_checkpoint(table: Path) -> int:
    """Return the version that `LAST_CHECKPOINT` names, or `UNKNOWN_VERSION`."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        return int(json.loads((table / LOG / LAST_CHECKPOINT).read_bytes())["version"])
    return UNKNOWN_VERSION


def list_names(directory: Path) -> list[str]:
    """List a directory. A missing one is empty."""
    try:
        return os.listdir(directory)
    except (FileNotFoundError, NotADirectoryError):
        return []


def _exists(table: Path, name: str) -> bool:
    return os.path.exists(f"{table}/{name}")


def _probe_tail(table: Path, synced: int) -> list[str] | None:
    """Return the names for `Log.tail`, or None if only a listing can find them all."""
    checkpoint = hinted_checkpoint(table)
    if not _exists(table, checkpoint_name(checkpoint)):
        return None
    first = end = synced if max(0, checkpoint - CHECKPOINT_INTERVAL) <= synced < checkpoint else checkpoint
    while _exists(table, commit_name(end)):
        end += 1
    # A longer gap would include a checkpoint, and the hint would name that one.
    beyond = range(end, end + CHECKPOINT_INTERVAL)
    if end <= max(checkpoint, synced) or any(_exists(table, commit_name(each)) for each in beyond):
        return None
    candidates = [f"{each:020}.checkpoint.parquet" for each in range(first, synced)]
    for version in range(max(first, synced), end + 1):
        kinds = ("json", "crc", "checkpoint.parquet")
        candidates += (name for kind in kinds for name in (f"{version:020}.{kind}", f".{version:020}.{kind}.crc"))
    found = [name for name in candidates if _exists(table, f"{LOG}/{name}")]
    if any(f"{end:020}" in name for name in found):  # a commit is in progress, or lost
        return None
    return [*(f"{each:020}.json" for each in range(first, synced)), *found]


def synced_version(table: Path) -> int:
    """Return the last version that is known to be on disk, or `UNKNOWN_VERSION`.

    The file holds the number twice, so that a read during a write cannot return a mix of two numbers.
    """
    with contextlib.suppress(OSError, ValueError):
        first, second = map(int, (table / SYNCED).read_bytes().split())
        return first if first == second else UNKNOWN_VERSION
    return UNKNOWN_VERSION


class Log:
    """The files in a table's log directory at one time."""

    def __init__(self, table: Path, names: Iterable[str] | None = None) -> None:
        """List the whole log, unless the `names` of the files of interest are given. A missing directory is an empty log."""
        self.table = table
        self.synced = synced_version(table)  # read first, because a writer may commit and sync in the meantime
        self.names: dict[str, int] = {}
        """The version of each log file and checksum."""
        self.commits: set[int] = set()
        self.checkpoints: dict[int, list[Path]] = {}
        self._checksums: set[int] = set()
        for match in filter(None, map(_LOG_FILE.fullmatch, list_names(table / LOG) if names is None else names)):
            self._add(match[0], int(match[1]), match[2])

    @classmethod
    def tail(cls, table: Path) -> Log:
        """Return at least the files from the last checkpoint on, except for the checksums of versions before `synced`."""
        synced = synced_version(table)
        log = cls(table, _probe_tail(table, synced))
        log.synced = synced
        return log

    @classmethod
    def reaching(cls, table: Path, version: int) -> Log:
        """Return the `tail` if that suffices to read a version, and otherwise the whole log."""
        log = cls.tail(table)
        return log if 0 in log.commits or log.checkpoint_before(version) >= 0 else cls(table)

    def _add(self, name: str, version: int, suffix: str) -> None:
        """Index a log file as a commit, a checksum or a part of a checkpoint. Temporary files are ignored."""
        if "#" in suffix or ".tmp" in suffix:  # a commit in progress
            return
        self.names[name] = version
        if name.startswith("."):
            return
        if suffix == "json":
            self.commits.add(version)
        elif suffix == "crc":
            self._checksums.add(version)
        elif suffix.startswith("checkpoint.") and suffix.endswith("parquet"):
            self.checkpoints.setdefault(version, []).append(self.table / LOG / name)

    @property
    def latest(self) -> int:
        """The last version that has a commit file, or `UNKNOWN_VERSION`."""
        return max(self.commits, default=UNKNOWN_VERSION)

    @property
    def expected(self) -> int:
        """The last version that the table is known to have had. Spark's checksum files also reveal a missing last commit."""
        return max(self.synced, self.latest, *self._checksums, *self.checkpoints)

    def paths(self, versions: range) -> list[Path]:
        """Return the log files and checksums of these versions, oldest first."""
        return [
            self.table / LOG / name for name in sorted(self.names, key=self.names.__getitem__) if self.names[name] in versions
        ]

    def commit(self, version: int) -> Commit | None:
        """Read a commit, or return None if its file is missing or incomplete."""
        return read_commit(self.table, version)

    def checkpoint_before(self, version: int) -> int:
        """Return the last checkpoint up to a version, or `UNKNOWN_VERSION`."""
        return max((each for each in self.checkpoints if each <= version), default=UNKNOWN_VERSION)

    def damaged_log_files(self, version: int) -> list[str]:
        """Return the missing and incomplete log files that are needed to read a version."""
        checkpoint = self.checkpoint_before(version)
        parts = [f"{LOG}/{path.name}" for path in self.checkpoints.get(checkpoint, ()) if not is_complete_parquet(path)]
        return parts + [commit_name(each) for each in range(checkpoint + 1, version + 1) if self.commit(each) is None]

    def data_files(self, version: int) -> dict[str, int]:
        """Return the size of each data file of a version, as far as the intact log files tell."""
        checkpoint = self.checkpoint_before(version)
        files = {each["path"]: each["size"] for path in self.checkpoints.get(checkpoint, ()) for each in _checkpoint_files(path)}
        for commit in filter(None, map(self.commit, range(checkpoint + 1, version + 1))):
            apply_commit(files, commit.removed, commit.added)
        return files

    def damaged_data_files(self, version: int) -> list[str]:
        """Return the data files of a version that are missing or have another size than the log records."""
        return sorted(name for name, size in self.data_files(version).items() if size_of(self.table / name) != size)


def read_commit(table: Path, version: int) -> Commit | None:
    """Read a commit, or return None if its file is missing or incomplete."""
    path = table / commit_name(version)
    try:
        stat = path.stat()
        return _read_commit(path, stat.st_ino, stat.st_ctime_ns, stat.st_size) if stat.st_size else None
    except FileNotFoundError:
        return None


def size_of(path: Path) -> int | None:
    """Return the size of a file, or None if it does not exist."""
    try:
        return path.stat().st_size
    except (FileNotFoundError, NotADirectoryError):
        return None


def is_complete_parquet(path: Path) -> bool:
    """Return whether a file ends like a Parquet file."""
    if (size_of(path) or 0) < len(b"PAR1....PAR1") or not presence.is_file(path):
        return False
    with path.open("rb") as file:
        file.seek(-4, os.SEEK_END)
        return file.read() == b"PAR1"


def is_ignorable(file: Path) -> bool:
    """Return whether a log file holds no commit because it is temporary, a checksum or empty."""
    return not file.is_symlink() and (file.suffix in (".tmp", ".crc") or file.stat().st_size == 0)


def last_modified(table: Path) -> int:
    """Return when a file was last added to a table or its log, in nanoseconds by the clock of the file system."""
    return max(each.stat().st_mtime_ns for each in (table, table / LOG))


def uncommitted_files(table: Path, after: int) -> list[Path]:
    """Return the data files and temporary log files that a failed commit has written since `last_modified` returned `after`.

    Time alone does not decide, because the clock may have been set back: a file that any commit adds or removes is excluded.
    """
    names = [name for name in os.listdir(table) if ".parquet" in name]
    names += (f"{LOG}/{name}" for name in os.listdir(table / LOG) if ".tmp" in name)
    new = []
    for name in names:
        with contextlib.suppress(FileNotFoundError):  # VACUUM may be running
            if os.stat(path := f"{table}/{name}").st_mtime_ns >= after and os.path.isfile(path):
                new.append(name)
    if not new or (log := Log(table)).damaged_log_files(log.expected):
        return []
    used = {*log.data_files(log.latest)}
    used.update(name for commit in map(log.commit, log.commits) if commit for name in (*commit.added, *commit.removed))
    return [table / name for name in new if name.removeprefix(".").removesuffix(".crc") not in used]


def parse_commit(text: bytes) -> dict[str, list[Any]] | None:
    """Return the actions of a commit file by kind, or None if it is incomplete."""
    actions: dict[str, list[Any]] = {"commitInfo": [], "add": [], "remove": []}
    try:
        for line in text.splitlines():
            for kind, action in json.loads(line).items():
                actions.setdefault(kind, []).append(action)
        for action in (*actions["add"], *actions["remove"]):
            action["path"] = unquote(action["path"])
        has_sizes = all(isinstance(each["size"], int) for each in actions["add"])
        is_complete = text and has_sizes and not _is_cut_short(commit_info(actions), actions)
    except (ValueError, AttributeError, KeyError, TypeError):  # not JSON, or not Delta's
        return None
    return actions if is_complete else None


def parse_checkpoint(rows: pa.Table) -> dict[str, list[Any]]:
    """Return the actions in some columns of a checkpoint, as those of a commit that adds all its files. Raises ValueError."""
    actions: dict[str, list[Any]] = {"add": [], "remove": []}
    actions |= {name: rows[name].drop_null().to_pylist() for name in rows.column_names}
    for added in actions["add"]:
        if not (isinstance(added.get("path"), str) and isinstance(added.get("size"), int)):
            raise ValueError("a file has no path or size")
        added["path"] = unquote(added["path"])
    return actions


def apply_commit[T](files: dict[str, T], removed: Iterable[str], added: Mapping[str, T]) -> None:
    """Advance a table's files by one commit. A file that the commit both removes and adds stays."""
    for name in removed:
        files.pop(name, None)
    files |= added


def commit_info(actions: Mapping[str, list[Any]]) -> Mapping[str, Any]:
    """Return the `commitInfo` of a parsed commit, which is optional."""
    return next(iter(actions["commitInfo"]), {})


@lru_cache(maxsize=4096)
def _read_commit(path: Path, *_identity: int) -> Commit | None:
    if (actions := parse_commit(path.read_bytes())) is None:
        return None
    added = {each["path"]: each["size"] for each in actions["add"]}
    has_row_level_files = "cdc" in actions or any(each.get("deletionVector") for each in actions["add"])
    removed = frozenset(each["path"] for each in actions["remove"])
    change_files = tuple(unquote(each.get("path", "")) for each in actions.get("cdc", ()))
    return Commit(commit_info(actions), added, removed, has_row_level_files, change_files)


def _is_cut_short(info: Mapping[str, Any], actions: Mapping[str, list[Any]]) -> bool:
    """Return whether a commit lacks actions that its first line announces, as when the file ends at a line break."""
    metrics, operation = info.get("operationMetrics") or {}, info.get("operation", "")
    return (
        any(len(actions[kind]) < int(metrics.get(name, 0)) for kind, names in _FILE_COUNTS.items() for name in names)
        or (int(metrics.get("numOutputRows", 0)) > 0 and not actions["add"])
        or (len(actions["add"]) < int(metrics.get("numFiles", 0)) and _lacks_rows(metrics, actions["add"]))
        or (operation == "CREATE TABLE" and not actions.keys() >= {"protocol", "metaData"})
    )


def _lacks_rows(metrics: Mapping[str, Any], added: list[Any]) -> bool:
    """Return whether the `added` files have fewer rows than the commit's metrics report, which shows that a file is missing.

    The files cannot be counted instead, because Spark's `numFiles` may include empty files, which the commit omits.
    """
    rows = [json.loads(each.get("stats") or "{}").get("numRecords") for each in added]
    return None not in rows and sum(rows) < int(metrics.get("numOutputRows", 0))


def _checkpoint_files(path: Path) -> list[Any]:
    import pyarrow.parquet as pq

    with attempt("read the checkpoint", path), pq.ParquetFile(path, pre_buffer=False) as file:
        return parse_checkpoint(file.read(["add.path", "add.size"], use_threads=False))["add"]
    return []
