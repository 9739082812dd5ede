"""Compare the files of a tree with the items of a store, as they will be after its pending edits."""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.documents import MTIME
from pfspark.documents.names import CONFLICT_PATTERN
from pfspark.mail.posts import ENVELOPE, HEADERS
from pfspark.model.constants import REVISION_ACTIONS, ROW_BATCH, Action
from pfspark.query import pending
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import items as item_rules
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

ITEMS = (
    "folder string, item string, name string, hash string, properties map<string,string>, is_own boolean, "
    "versions array<struct<hash:string,mtime:string>>, pending_at timestamp"
)
"""An undeleted item. `is_own` is whether this store imported its current version from a file."""
DIRECTORIES = "directory int, folder string, is_complete boolean"
"""A directory and its folder. Either may be null. See `FolderMatch.complete`."""
TIME_UNITS = (1, 100, 10**3, 10**6, 10**9)
"""The precisions in nanoseconds to which file systems and copying tools truncate a time."""

_ITEM = ("folder", "item")
_PLAIN, _SUFFIXED = 0, 1


class Status(StrEnum):
    """The result of the comparison for a file, or for an item without one."""

    NEW = "new"
    CHANGED = "changed"
    KNOWN = "known"
    OUTDATED = "outdated"
    """The file is unchanged, but its item was edited at another store or by other means."""
    MISSING = "missing"
    UNKEPT = "unkept"


def current_items(lookup: Lookup, org: str, store: str, folders: Collection[str]) -> Relation:
    """Return the `ITEMS` of these folders at a store. The ID of a pending post is `@EDIT_ID`."""
    scope = Relation.of(({"org": org, "folder": each} for each in folders), "org string, folder string")
    state = lookup.state.restricted(scope).restricted(Relation.of([{"store": store}], "store string"))
    versions = store_state.item_versions(state)
    edits = pending.edits(lookup, org, store=store, action=(Action.POST, *REVISION_ACTIONS))
    waiting = lookup.where(edits, folder=folders)
    return lookup.evaluator.run(after_edits(versions, waiting.node, winners=item_rules.winning_versions(versions)))


@rule(ITEMS)
def after_edits(versions: DataFrame, edits: DataFrame, *, winners: DataFrame) -> DataFrame:
    """Return the items that will be live after the pending `edits`, each with its current content and all its `versions`.

    `stage` orders an item's history: its ingested versions (0), their winner (1), and its pending edits (2).
    """

    def ingested(changes: DataFrame, stage: int) -> DataFrame:
        return changes.select(
            "folder", F.col("object").alias("item"), "name", "hash", "action", F.lit(stage).alias("stage"),
            F.map_from_arrays("properties.name", "properties.value").alias("properties"),
            (cnset.store_of("origin") == F.col("store")).alias("is_local"),
        )  # fmt: skip

    is_post = F.col("action") == Action.POST
    waiting = edits.where("at is not null").select(
        "folder", F.when(is_post, F.concat(F.lit("@"), "edit_id")).otherwise(F.col("item")).alias("item"), "name", "hash",
        "action", F.lit(2).alias("stage"), "properties", F.lit(True).alias("is_local"), "at", "place", "edit_id",
    )  # fmt: skip
    history = ingested(versions, 0).unionByName(ingested(winners, 1)).unionByName(waiting, allowMissingColumns=True)
    position, mtime = F.struct("stage", "at", "place", "edit_id"), F.col("properties")[MTIME]
    is_own = F.col("is_local") & mtime.isNotNull()
    is_deletion = F.col("action") == Action.DELETE
    decides = is_deletion | (F.col("action") == Action.UNDELETE)  # a pending modification of a deleted item is refused
    merged = history.groupBy(*_ITEM).agg(
        F.max_by("name", F.when(F.col("name").isNotNull(), position)).alias("name"),
        F.max_by(F.struct("hash", "properties", is_own.alias("is_own")), position).alias("current"),
        F.collect_set(F.struct("hash", mtime.alias("mtime"))).alias("versions"),
        F.max("at").alias("pending_at"),
        F.bool_or(is_post | (F.col("stage") < 2)).alias("is_posted"),
        F.max_by(is_deletion, F.when(decides & (F.col("stage") > 0), position)).alias("deleted"),
    )
    return merged.where("is_posted and deleted is not true").select(*_ITEM, "name", "current.*", "versions", "pending_at")


@rule(
    "status string, directory int, folder string, path binary, name string, size bigint, item string, "
    "properties map<string,string>, pending_at timestamp, problem string, is_inaccessible boolean, is_reverted boolean"
)
def compare(files: DataFrame, items: DataFrame, *, directories: DataFrame) -> DataFrame:
    """Return the `Status` of each file, and of each missing item. A file `is_reverted` if it has an earlier content of its item.

    Args:
        files: `reading.HASHED` rows.
        items: `ITEMS` rows with their `keys`.
        directories: `DIRECTORIES` rows.
    """
    files = files.join(directories.select("directory", "folder"), "directory", "left")
    candidates = _candidates(files, items)
    is_same, is_old = F.col("hash") == F.col("item_hash"), F.array_contains("versions", F.struct("hash", "mtime"))
    # Times of other stores are not compared: their copies of a tree may differ in nothing else, and would replace each other.
    is_known = is_same & (~F.col("is_own") | _is_same_time(F.col("mtime"), F.col("properties")[MTIME]))
    is_loser = F.col("name").rlike(CONFLICT_PATTERN) & F.col("is_stored")
    stored = items.select("folder", F.explode("versions.hash").alias("hash"), F.lit(True).alias("is_stored")).distinct()
    status = (
        F.when(F.col("problem").isNotNull(), Status.UNKEPT)
        .when(F.col("item").isNull(), F.when(is_loser, Status.KNOWN).otherwise(Status.NEW))
        .when(is_known, Status.KNOWN)
        .when(is_old & ~F.col("is_own"), Status.OUTDATED)
        .otherwise(Status.CHANGED)
    )
    is_reverted = (status == Status.CHANGED) & ~is_same & F.array_contains("versions.hash", F.col("hash"))
    matched = files.join(_best(candidates), "path", "left").join(stored, ["folder", "hash"], "left")
    compared = matched.withColumns({"status": status, "is_reverted": is_reverted})
    missing = (
        items.where(F.exists("versions", lambda version: version["mtime"].isNotNull()))
        .join(directories.where("is_complete"), "folder", "left_semi")
        .join(candidates, list(_ITEM), "left_anti")
        .select(*_ITEM, "name", "pending_at", F.lit(str(Status.MISSING)).alias("status"))
    )
    return compared.unionByName(missing, allowMissingColumns=True)


def _candidates(files: DataFrame, items: DataFrame) -> DataFrame:
    """Pair each file with the items that have its plain name, or else its suffixed name, or else its normalized name.

    All of them count as present. If two hosts imported a file independently, each must not delete the other's item.
    """
    keys = F.posexplode("keys").alias("kind", "key")
    pairs = files.select("folder", "path", "hash", keys).join(
        items.select(*_ITEM, F.col("hash").alias("item_hash"), "properties", "is_own", "versions", "pending_at", keys),
        ["folder", "kind", "key"],
    )
    return pairs.withColumn("best_kind", F.min("kind").over(Window.partitionBy("path"))).where("kind = best_kind")


def _best(candidates: DataFrame) -> DataFrame:
    """Choose at most one item for each file, and one file for each item."""
    is_same = F.col("hash").eqNullSafe(F.col("item_hash"))
    mail = is_mail(F.map_keys("properties"))
    eligible = candidates.where(is_same | ~mail)  # a file can have the name of a mail's subject by chance
    by_item = Window.partitionBy(*_ITEM).orderBy(F.col("kind") != _SUFFIXED, F.col("kind") != _PLAIN, "path")
    claimed = eligible.withColumn("rank", F.row_number().over(by_item)).where("rank = 1")
    by_file = Window.partitionBy("path").orderBy(~is_same, mail, F.col("item").startswith("@"), *id_order("item"), "item")
    chosen = claimed.withColumn("rank", F.row_number().over(by_file)).where("rank = 1")
    return chosen.select("path", "item", "item_hash", "properties", "is_own", "versions", "pending_at")


def is_mail(property_names: Column) -> Column:
    """Return whether a version with these properties is a mail and not a file."""
    has_headers = F.arrays_overlap(property_names, F.lit([ENVELOPE, *HEADERS]))
    return F.coalesce(has_headers & ~F.array_contains(property_names, MTIME), F.lit(False))


def is_row_batch(property_names: Column) -> Column:
    """Return whether a version with these properties is a batch of a table's rows, which is neither a mail nor a file."""
    return F.coalesce(F.array_contains(property_names, ROW_BATCH), F.lit(False))


def id_order(column: str) -> list[Column]:
    """Return the sort keys of item IDs. They are null for a pending post."""
    item = F.when(~F.col(column).startswith("@"), F.col(column))
    return [cnset.order_of(F.substring_index(item, ":", 1)), F.substring_index(item, ":", -1).cast("bigint")]


def _is_same_time(found: Column, stored: Column) -> Column:
    """Return whether a file has the stored time, as far as its file system can represent it."""
    exact, actual = stored.try_cast("decimal(30,0)"), found.try_cast("decimal(30,0)")
    return actual.isin(*(exact - F.pmod(exact, F.lit(unit)) for unit in TIME_UNITS))
