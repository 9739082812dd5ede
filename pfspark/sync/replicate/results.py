"""What `replicate` returns for each table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, NotRequired, TypedDict


class TableResult(TypedDict):
    """The result of one table. See `Lake.replicate`."""

    rows_sent: int
    rows_written: int
    deletions_sent: int
    rows_removed: int
    conflicts: int
    problem: str | None
    differing: NotRequired[int]
    checksum: NotRequired[str]
    previous_version: NotRequired[int]


CHANGES: Final = ("rows_sent", "rows_written", "deletions_sent", "rows_removed")


def table_result(counts: Mapping[str, int] | None = None, problem: str | None = None) -> TableResult:
    """Return a table's result, given the row counts of its pass under their internal names. A missing count is 0."""
    amounts = Counter(counts)
    return TableResult(
        rows_sent=amounts["pulled"],
        rows_written=amounts["pushed"],
        deletions_sent=amounts["deleted"],
        rows_removed=amounts["expunged"],
        conflicts=amounts["conflicts"],
        problem=problem,
    )
