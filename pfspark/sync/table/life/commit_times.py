"""The times at which a table's commits were really made, which decide conflicts.

Delta's times never go back. After one commit under a clock that was ahead, it shows each later one a millisecond after its
predecessor, until the true time has caught up. The log still has the time at which each was made.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from pfspark.sync.table.delta import log_files
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.state.pass_state import State

MAX_SKEW_MICROS = 600_000_000
"""How far the clock that dates a commit may be ahead of that of the pass."""


def true_times(table: TableView, commits: Sequence[LoggedCommit], last: State | None) -> dict[int, int]:
    """Return the real time of each of the `commits` in microseconds, by its version.

    The log is read only for times that are in the future, or that Delta has adjusted. If the logged time is in the future too,
    the commit gets the time of the `last` pass (its step), so that it wins no conflict against a later edit.
    """
    now, times = time.time_ns() // 1000, {each.commit.version: each.commit.micros for each in commits}
    limit, adjusted = now + MAX_SKEW_MICROS, table.history.adjusted_versions
    if doubtful := [version for version, micros in times.items() if micros > limit or version in adjusted]:
        times |= log_files.logged_times(table, doubtful)
    fallback = min(last.pass_step, now) if last else now
    return {version: fallback if micros > limit else micros for version, micros in times.items()}
