"""Find the columns in which a table's own users have written values, according to its history."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.storage.delta.quoting import column
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.rows import columns

MAX_COMMITS = 20
"""The most commits of users that are examined. Each takes a comparison of two whole versions."""


def written_by_users(table: UserTable, names: Sequence[str], key: Sequence[str]) -> set[str] | None:
    """Return those of some columns in which a commit without a marker has given a row a value, or None if that is unknown."""
    history = table.with_history_from(0).history
    versions = [each.commit.version for each in history.commits if each.shows_other_writer and each.changes_rows]
    if history.at(0) is None or len(versions) > MAX_COMMITS:
        return None
    written = set[str]()
    for version in versions:
        if remaining := [each for each in names if each not in written]:
            found = try_read(partial(_written_in, table, version, remaining, key), f"Cannot compare version {version}")
            if found is None:
                return None
            written |= found
    return written


def _written_in(table: UserTable, version: int, names: Sequence[str], key: Sequence[str]) -> set[str]:
    """Return the columns in which a version has a value that the one before lacks, in a row with the same `key`."""
    after = _values(table.declared_rows(version), names, key)
    new = after.exceptAll(_values(table.declared_rows(version - 1), names, key)) if version else after
    return {names[position] for (position,) in new.select("pos").distinct().collect()}


def _values(rows: DataFrame, names: Sequence[str], key: Sequence[str]) -> DataFrame:
    """Return a row for each value that is not null, with the position of its column in `names`, as text with its key."""
    fields = (columns.field_named(rows.schema, name) for name in names)
    identifying = [column(field.name) for name in key if (field := columns.field_named(rows.schema, name))]
    texts = (
        F.when(F.isnotnull(column(each.name)), F.to_json(F.struct(*identifying, column(each.name)))) if each else F.lit(None)
        for each in fields
    )
    return rows.select(F.posexplode(F.array(*(each.cast("string") for each in texts)))).where("col IS NOT NULL")
