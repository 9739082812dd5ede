"""The items whose visible version differs between two rounds.

Two states are compared, because the round of a change does not tell when a store shows it. Backfill, expiry, restores and the
removal of replicas all change what a store shows without a new change.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY
from pfspark.query import store_state
from pfspark.query.records import Selection
from pfspark.rules import items
from pfspark.rules import state as state_rules
from pfspark.rules.dataframe_ops import in_folders, union_all
from pfspark.spark.dag import rule

_KEY = (*REPLICA_KEY, "item")


def changed_items(current: DataFrame, earlier: DataFrame) -> DataFrame:
    """Return the rows of `current` that have another version than in `earlier`, and a row for each item that has disappeared.

    Both have the columns of `records.winning_changes`. An item that has disappeared is `deleted` and has only its key and its
    earlier name and path. It is left out if it was already deleted.
    """
    before = earlier.select(*_KEY, F.struct("version", "hash", "deleted", "name", "path").alias("earlier"))
    is_gone = F.col("version").isNull()
    differs = ~(F.col("version").eqNullSafe(F.col("earlier.version")) & F.col("hash").eqNullSafe(F.col("earlier.hash")))
    changed = current.join(before, list(_KEY), "full").where(F.when(is_gone, ~F.col("earlier.deleted")).otherwise(differs))
    when_gone = {
        "name": F.col("earlier.name"), "path": F.col("earlier.path"), "deleted": F.lit(True), "conflict": F.lit(False),
        "losers": F.array().cast("array<string>"),
    }  # fmt: skip
    filled = {name: F.when(is_gone, value).otherwise(F.col(name)) for name, value in when_gone.items()}
    return changed.withColumns(filled).select(*current.columns)


def max_items(current: Selection, earlier: Selection | None = None) -> int:
    """Return an upper bound of the number of items in `current`, or of those that have changed since `earlier`.

    Only CNSets are read: an item cannot change unless its store gains or loses one of its changes.
    """
    ranges = _readable(current)
    if earlier is not None:
        ranges = _differing(ranges, _readable(earlier))
    return sum(filter(None, current.state.evaluator.collect(_total_size(ranges))["size"].to_pylist()))


def _readable(selection: Selection) -> DataFrame:
    replicas = in_folders(items.open_to_readers(store_state.replicas(selection.state)), selection.labels)
    return state_rules.contents_of(selection.state.node("state"), replicas=replicas)


@rule("ranges")
def _differing(left: DataFrame, right: DataFrame) -> DataFrame:
    return union_all(cnset.subtract(left, right, REPLICA_ORIGIN_KEY), cnset.subtract(right, left, REPLICA_ORIGIN_KEY))


@rule("size bigint")
def _total_size(ranges: DataFrame) -> DataFrame:
    return cnset.size(ranges, ())
