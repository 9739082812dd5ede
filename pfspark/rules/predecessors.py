"""Expressions on predecessor lists. A list has the highest change number of each origin that a version derives from."""

from __future__ import annotations

from pyspark.sql import Column
from pyspark.sql import functions as F

from pfspark.model.table import PREDECESSOR

TYPE = f"array<{PREDECESSOR}>"


def empty() -> Column:
    """Return the list of a post."""
    return F.array().cast(TYPE)


def covers(predecessors: Column, version: Column) -> Column:
    """Return whether a list includes a version, which is a struct with `origin` and `cn`."""
    return F.exists(predecessors, lambda each: (each["origin"] == version["origin"]) & (each["cn"] >= version["cn"]))


def merged(numbers: Column) -> Column:
    """Turn the concatenation of several lists into one list."""

    def is_highest(number: Column) -> Column:
        return ~F.exists(numbers, lambda other: (other["origin"] == number["origin"]) & (other["cn"] > number["cn"]))

    return F.array_sort(F.array_distinct(F.filter(numbers, is_highest)))
