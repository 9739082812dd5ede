"""What a process remembers about the tables of a lake, to save queries and requests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import cast

import pyarrow as pa

from pfspark.storage.delta.known_commits import KnownCommits


class Memory:
    """Results of earlier queries, each with the marker or the version for which it holds.

    Attributes:
        known_commits: The last observed versions, and this process's last appends.
        whole_tables: The version and rows that `Snapshot.collect` last returned for each table.
        write_count: Increases before the precondition of each append, and after each attempt to commit.
        commit_attempts: The number of these attempts for each table.
    """

    def __init__(self) -> None:
        self.known_commits = KnownCommits()
        self.whole_tables: dict[str, tuple[int, pa.Table]] = {}
        self.write_count = 0
        self.commit_attempts = Counter[str]()
        self._results: dict[tuple[str, str], tuple[object, object]] = {}

    def cached[T](self, name: str, subject: str, marker: object, query: Callable[[], T]) -> T:
        """Run a query on a table, or return the last result for this `subject` if it had an equal `marker`."""
        if (known := self._results.get((name, subject))) is None or known[0] != marker:
            known = self._results[name, subject] = marker, query()
        return cast(T, known[1])

    def forget_results(self) -> None:
        """Make `cached` run every query again."""
        self._results = {}

    def forget_rows(self) -> None:
        """Discard the rows that are known by their table version alone."""
        self.known_commits, self.whole_tables = KnownCommits(), {}
