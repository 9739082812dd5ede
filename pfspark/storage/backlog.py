"""Estimate of a lake's pending edits, read from the Delta logs before Spark starts."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import NoReturn

from pfspark.errors import LakeError
from pfspark.storage import delta_rs, locations

LARGE_BACKLOG = 400_000
"""Number of pending edits from which a fully optimizing JVM finishes a round sooner than a JVM tuned for startup.

Measured process times (optimizing, fast startup): 11.3 and 10.6 s for 100,000 edits, 15.8 and 15.8 s for 300,000, and 30 and 41 s
for a million.
"""


def is_large(where: str | os.PathLike[str]) -> bool:
    """Return whether at least `LARGE_BACKLOG` edits arrived since the last round, or False if counting them needs Spark."""
    from pfspark.storage.tables import Tables

    lake_dir = locations.local_folder(where)
    if lake_dir is None or not delta_rs.can_access(lake_dir):
        return False
    with suppress(LakeError):
        current = delta_rs.measure(lake_dir / "edits", None)
        if current is None or current[0] < LARGE_BACKLOG:
            return False
        cursor = Tables(_no_session, f"file:{lake_dir}").snapshot().row.cursors["edits"]
        processed = delta_rs.measure(lake_dir / "edits", cursor)
        return processed is not None and current[0] - processed[0] >= LARGE_BACKLOG
    return False


def _no_session() -> NoReturn:
    raise LakeError("Cannot check for pending edits without a Spark session.")
