"""Refuse a table whose TIMESTAMP partition values are logged without a time zone.

Each reader takes such a value for a time in its own zone. A pass reads it in UTC, and Delta logs what a pass writes with that
zone. Readers in other zones would then see another time at the copies, and in every file that a pass rewrites here.
"""

from __future__ import annotations

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.storage.delta.quoting import column
from pfspark.sync.table.delta.schema_changes import set_statement
from pfspark.sync.table.delta.zoneless_partitions import find_zoneless_column
from pfspark.sync.table.life.observation import Observation

ZONE_PROPERTY = "pfspark.partitionTimeZone"
"""The table property by which a user states that all readers of the table use UTC. It has no other valid value."""


def require_zones(observed: Observation) -> None:
    """Raise RefusedError if a file that no earlier pass has checked has a partition value without a zone."""
    table = observed.table
    if not (table and table.time_partitions) or table.detail.properties.get(ZONE_PROPERTY, "").upper() == "UTC":
        return
    if name := find_zoneless_column(table, _unchecked_versions(observed)):
        rewrite = f"UPDATE {table.name.sql} SET {column(name)} = {column(name)}"
        raise RefusedError(
            f"Table {table.name.shown} has TIMESTAMP partition values without a time zone, which would show other times once "
            "they are replicated. Nothing was changed. If all its readers use UTC, "
            f"{run_sql(set_statement(table, ZONE_PROPERTY, 'UTC'))}. Otherwise use Delta 3.3 or newer for all writes and, in "
            f"a Spark session with the time zone of its readers, {run_sql(rewrite)}."
        )


def _unchecked_versions(observed: Observation) -> list[int] | None:
    """Return the versions whose new files no pass has checked, or None for all. OPTIMIZE adds files too."""
    state = observed.state
    # `has_unsent_layout` is None in the state of an earlier release, which has checked nothing.
    if state is None or state.layout.has_unsent_layout is None or not observed.has_all_commits:
        return None
    return [each.commit.version for each in observed.new_commits]
