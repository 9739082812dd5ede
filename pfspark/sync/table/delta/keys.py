"""Find the key that a user has declared for a table, or a column to propose as one.

A key is a sorted tuple of lower-case column names. An empty tuple declares that there is no key, and None declares nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import UsageError
from pfspark.spark.runtime.tuning import session_for_rows
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.storage import locations
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.layouts import KEY_PROPERTY
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import is_usable_key

_CANDIDATES, _SAMPLED_ROWS = 8, 10_000
"""How many of a table's first columns and rows are searched for a unique column, before one is checked in all rows."""
_PRIMARY_KEY = re.compile(r"PRIMARY KEY \(((?:`(?:[^`]|``)*`|[^)`])*)\)")
_COLUMN = re.compile(r"`(?:[^`]|``)*`|[^\s,`]+")


def key_names(key: str | Iterable[str] | bool | None) -> tuple[str, ...] | None:
    """Normalize a user's key argument, which is one column name, several, False for no key, or None.

    Raise UsageError if it is True, or names a column twice.
    """
    if key is True:
        raise UsageError("The key is True. Name its columns, or use False for a table without a key.")
    if key is False:
        return ()
    names = sorted(each.lower() for each in ([key] if isinstance(key, str) else key or ()))
    if len({*names}) < len(names):
        raise UsageError(f"The key ({', '.join(names)}) has a column twice. Name each column once.")
    return tuple(names) or None


def named_key(table: UserTable, argument: tuple[str, ...] | None) -> tuple[str, ...] | None:
    """Return the key that the caller has passed, or else that in the table property `pfspark.key`. This runs no statement."""
    if argument is not None:
        return argument
    return key_names(filter(None, map(str.strip, table.detail.properties.get(KEY_PROPERTY, "").split(","))))


def declared_key(table: UserTable, argument: tuple[str, ...] | None) -> tuple[str, ...] | None:
    """Return the key from the `argument`, the table property or the catalog's primary key, in that order, or else None."""
    if (key := named_key(table, argument)) is not None or table.name.path is not None:
        return key
    return primary_key((row[0], row[1]) for row in table.spark.sql(f"DESCRIBE TABLE EXTENDED {table.name.sql}").collect())


def primary_key(description: Iterable[tuple[str, str]]) -> tuple[str, ...] | None:
    """Return the primary key in the first two columns of `DESCRIBE TABLE EXTENDED`, if it shows one.

    >>> primary_key([("id", "int"), ("# Constraints", ""), ("pk", "PRIMARY KEY (`Region`, id TIMESERIES) RELY")])
    ('id', 'region')
    """
    section = ""
    for name, text in description:
        section = name if name.startswith("# ") else section
        if section == "# Constraints" and (match := _PRIMARY_KEY.match(text or "")):
            names = (each for each in _COLUMN.findall(match[1]) if each != "TIMESERIES")
            # `split_schema` serves only to remove the backticks from a quoted name.
            return key_names(locations.split_schema(each)[0] for each in names)
    return None


def unique_column(table: UserTable) -> str | None:
    """Return a column that has another value in each row and could be a key, or None if none is found."""
    names = dict(zip(columns.value_names(table.schema), table.schema.names, strict=True))
    candidates = [value for value, name in names.items() if is_usable_key(table.schema, [name])][:_CANDIDATES]

    def search() -> str | None:
        in_sample = _unique_in(table.rows().limit(_SAMPLED_ROWS), candidates)
        rows = rebound(table.rows(), session_for_rows(table.spark, table.estimated_rows))
        return next((names[each] for each in _unique_in(rows, in_sample[:1])), None)

    return try_read(search, f"Cannot search {table.name.shown} for a unique column")


def _unique_in(rows: DataFrame, names: list[str]) -> list[str]:
    """Return those columns that have neither nulls nor repeated values in some rows."""
    if not names:
        return []
    [found] = rows.agg(*((F.count_distinct(each) == F.count("*")).alias(each) for each in names)).collect()
    return [each for each in names if found[each]]
