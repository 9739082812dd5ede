"""What a process knows about the commits of the tables that users write, so that it need not read its own rows back.

Spark does not return the version that a write has committed. But if a table was at version N before an append began, and is at
N + 1 after that append ended, then version N + 1 is that append. Any other commit in between, such as that of a second writer or
of a background compaction, gives a higher version, and the rows are then read from the table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

import pyarrow as pa

from pfspark.spark.data import limits


class Commit(NamedTuple):
    """The rows that one version has appended."""

    version: int
    rows: pa.Table


class KnownCommits:
    """The last observed version of each table, and this process's last append to it. Threads may share an instance."""

    def __init__(self) -> None:
        self._versions: dict[str, int] = {}
        self._presumed: dict[str, Commit] = {}
        self._confirmed: dict[str, Commit] = {}

    def observing(self, read_versions: Callable[[], Mapping[str, int]]) -> dict[str, int]:
        """Call a function that looks up the latest versions of some tables, and record and return them."""
        finished = dict(self._presumed)  # a lookup proves nothing about an append that ends after its start
        versions = dict(read_versions())
        self._versions.update(versions)
        self._confirmed.update({name: commit for name, commit in finished.items() if commit.version == versions.get(name)})
        return versions

    @contextmanager
    def appending(self, table: str, rows: pa.Table) -> Iterator[None]:
        """Record that the block appends these rows in one commit."""
        before = self._versions.get(table)
        yield
        if before is not None and rows.num_rows and limits.can_cache(rows):  # Delta may skip the commit of an empty append
            self._presumed[table] = Commit(before + 1, rows)

    def lowest_version(self, table: str) -> int:
        """Return a version that the table has certainly reached, or -1."""
        presumed = self._presumed.get(table)
        return max(self._versions.get(table, -1), presumed.version if presumed else -1)

    def appended(self, table: str, first: int, last: int) -> pa.Table | None:
        """Return the rows that were appended after version `first` up to `last`, or None if they must be read."""
        commit = self._confirmed.get(table)
        return commit.rows if commit and commit.version == last == first + 1 else None
