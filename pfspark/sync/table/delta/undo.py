"""The statements with which a user takes a table back to the version of the last pass.

Error messages print these statements as a way to undo a later change.
"""

from __future__ import annotations

import time
from datetime import timedelta

from pfspark.storage.delta.quoting import table_properties
from pfspark.storage.recovery.log_files import parse_interval
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.user_table import UserTable

_DEFAULT_RETENTION = {"delta.deletedFileRetentionDuration": timedelta(days=7), "delta.logRetentionDuration": timedelta(days=30)}
GRACE = timedelta(days=2)
"""How long the statements keep working after they are printed."""


def restore_statements(table: UserTable, commit: Commit) -> str:
    """Return the SQL with which a user can restore the table to the version of `commit`, for at least the time `GRACE`.

    Delta refuses a version whose commit is older than the table's retention, even if it was the latest a moment ago and all its
    files exist. The retention is then raised first, and the RESTORE brings the earlier one back.
    """
    needed = timedelta(microseconds=time.time_ns() // 1000 - commit.micros) + GRACE
    too_short = {
        name: f"interval {needed.days + 1} days"
        for name, default in _DEFAULT_RETENTION.items()
        if (parse_interval(table.detail.properties.get(name, "")) or default) < needed
    }
    restore = f"RESTORE TABLE {table.name.sql} TO VERSION AS OF {commit.version}"
    return f"ALTER TABLE {table.name.sql} SET {table_properties(too_short)}; {restore}" if too_short else restore
