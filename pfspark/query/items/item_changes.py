"""The items whose visible version differs between two rounds.

Two states are compared, because the round of a change does not tell when a store shows it. Backfill, expiry, restores and the
removal of replicas all change what a store shows without a new change.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.keys import OBJECT_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY
from pfspark.query.records import Selection
from pfspark.query.state import store_state
from pfspark.rules import items
from pfspark.rules import state as state_rules
from pfspark.rules.dataframe_ops import in_folders, in_ranges, union_all
from pfspark.spark.graph.dag import rule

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


def narrow_to_candidates(current: Selection, earlier: Selection) -> None:
    """Keep in both selections only the changes of the items that may differ: those of which a store gained or lost a change.

    This holds unless changes were withdrawn after a host's rollback, because their numbers may then be assigned again.
    """
    evaluator, both = current.state.evaluator, (current, earlier)
    ranges = evaluator.run(_differing(*map(_readable, both))).node
    objects = evaluator.run(_distinct_objects(*(in_ranges(each.state.node("changes"), ranges) for each in both)))
    for state in (current.state, earlier.state):
        state.replace("changes", evaluator.run(evaluator.matching(state.relation("changes"), objects).node))


def _readable(selection: Selection) -> DataFrame:
    replicas = in_folders(items.open_to_readers(store_state.replicas(selection.state)), selection.labels)
    return state_rules.contents_of(selection.state.node("state"), replicas=replicas)


@rule("ranges")
def _differing(left: DataFrame, right: DataFrame) -> DataFrame:
    return union_all(cnset.subtract(left, right, REPLICA_ORIGIN_KEY), cnset.subtract(right, left, REPLICA_ORIGIN_KEY))


@rule("org string, folder string, object string")
def _distinct_objects(left: DataFrame, right: DataFrame) -> DataFrame:
    return union_all(left, right).select(*OBJECT_KEY).distinct()
