"""Ancestor lookup by pointer jumping: the parent, then the ancestors two, four and eight levels up.

Callers add as many steps to the graph as the maximum depth needs. Once no folder has an ancestor at the current distance, the
result is empty and the remaining steps are skipped.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MAX_FOLDER_DEPTH, ROOT
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.spark.graph.dag import rule

MAX_DEPTH = 2 * MAX_FOLDER_DEPTH
"""The number of levels that are traversed.

It is twice the depth that edits may create, because merging concurrent moves can put one tree below another.
"""


def doublings(levels: int) -> int:
    """Return how often the distance must double to reach the ancestor `levels` levels up.

    >>> doublings(32)
    5
    """
    return (levels - 1).bit_length()


def parents(folders: DataFrame) -> DataFrame:
    """Return each folder that has a parent, with the parent in `ancestor`."""
    return folders.where(F.col("parent") != ROOT).select(*REPLICA_KEY, F.col("parent").alias("ancestor"))


@rule("ancestors")
def double_distance(ancestors: DataFrame) -> DataFrame:
    """Replace `ancestor` with the ancestor at twice the distance. Folders without such an ancestor are dropped."""
    next_links = ancestors.select(*STORE_KEY, F.col("folder").alias("ancestor"), F.col("ancestor").alias("next_ancestor"))
    joined = ancestors.join(next_links, [*STORE_KEY, "ancestor"])
    return joined.select(*REPLICA_KEY, F.col("next_ancestor").alias("ancestor")).distinct()
