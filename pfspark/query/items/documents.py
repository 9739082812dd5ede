"""Compare the files of a tree with the items of a store, as they will be after its pending edits."""

from __future__ import annotations

import uuid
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
    "is_seen boolean, base string, versions array<struct<hash:string,mtime:string>>, pending_at timestamp, is_deleted boolean"
)
"""An item with its current version, the `base`.

That version `is_own` if an import of the tree at this store made it. It `is_seen` by the tree's author if it is own, or if the
tree was exported with it. An item that an import of the tree has deleted is left out, so that its file may return.
"""
EXPORTED = "folder string, item string, base string"
"""A version that was current when the tree was exported."""
DIRECTORIES = "directory int, folder string, is_complete boolean"
"""A directory and its folder. Either may be null. See `FolderMatch.complete`."""
TIME_UNITS = (1, 100, 10**3, 10**6, 10**9)
"""The precisions in nanoseconds to which file systems and copying tools truncate a time."""

_ITEM = ("folder", "item")
_CURRENT = ("properties", "is_own", "is_seen", "base", "versions", "pending_at")
_PLAIN, _SUFFIXED = 0, 1
_IMPORT_BATCH = "import-"
_ANONYMOUS_BATCH = "batch:[^:]+:[0-9a-f]{32}#"
"""Occurs in the edit IDs of a submission without a batch ID, as the imports of releases before 0.4.0 were."""
_CONFLICT = (
    "its item has a version that this file may not be derived from. To keep both, rename the file. To replace that version, "
    "import with --overwrite"
)


class Status(StrEnum):
    """The result of the comparison for a file, or for an item without one."""

    NEW = "new"
    CHANGED = "changed"
    KNOWN = "known"
    OUTDATED = "outdated"
    """The file has an earlier content of an item that was since edited or deleted."""
    MISSING = "missing"
    UNKEPT = "unkept"


def import_batch_id(tree: str) -> str:
    """Return the batch ID for an import of a tree, by which `current_items` recognizes its versions."""
    return f"{_IMPORT_BATCH}{tree}-{uuid.uuid4().hex}"


def exported_versions(lookup: Lookup, org: str, store: str, folders: Collection[str]) -> Relation:
    """Return the `EXPORTED` versions, given the state at the time of the export."""
    return lookup.evaluator.run(_as_exported(item_rules.winning_versions(_versions(lookup, org, store, folders))))


def current_items(lookup: Lookup, org: str, store: str, folders: Collection[str], tree: str, exported: Relation) -> Relation:
    """Return the `ITEMS` of these folders at a store. The ID of a pending post is `@EDIT_ID`.

    `tree` is the ID of the export that is imported, and empty for all other trees.
    """
    versions = _versions(lookup, org, store, folders)
    edits = pending.edits(lookup, org, store=store, action=(Action.POST, *REVISION_ACTIONS))
    waiting = lookup.where(edits, folder=folders)
    batches = Relation.of([{"own_batch": f":{_IMPORT_BATCH}{tree}-"}], "own_batch string")
    winners = item_rules.winning_versions(versions)
    return lookup.evaluator.run(_with_authors(versions, waiting.node, winners=winners, exported=exported.node, tree=batches.node))


def _versions(lookup: Lookup, org: str, store: str, folders: Collection[str]) -> DataFrame:
    scope = Relation.of(({"org": org, "folder": each} for each in folders), "org string, folder string")
    return store_state.item_versions(lookup.state.restricted(scope).restricted(Relation.of([{"store": store}], "store string")))


@rule(EXPORTED)
def _as_exported(winners: DataFrame) -> DataFrame:
    return winners.select("folder", F.col("object").alias("item"), F.col("version").alias("base"))


@rule("folder string, item string, name string, hash string, properties map<string,string>, pending_at timestamp")
def after_edits(versions: DataFrame, edits: DataFrame, *, winners: DataFrame) -> DataFrame:
    """Return the items that will be live after the pending `edits`, each with its current content."""
    return _merged(versions, edits, winners).where("not is_deleted")


@rule(ITEMS)
def _with_authors(
    versions: DataFrame, edits: DataFrame, *, winners: DataFrame, exported: DataFrame, tree: DataFrame
) -> DataFrame:
    """Return the items after the pending `edits`. The edit IDs of the tree's imports contain its `own_batch`."""
    edit_id, is_local = F.col("edit_id"), F.col("is_local")
    is_of_tree = (is_local & edit_id.contains(F.col("own_batch"))).eqNullSafe(True)
    is_earlier_import = (
        is_local & edit_id.rlike(_ANONYMOUS_BATCH) & F.map_contains_key("properties", MTIME) & ~F.col("has_imports")
    )
    is_own = is_of_tree | is_earlier_import.eqNullSafe(True)
    items = _merged(versions, edits, winners).crossJoin(F.broadcast(tree)).where(~(F.col("is_deleted") & is_of_tree))
    marked = items.join(exported.withColumn("is_exported", F.lit(True)), [*_ITEM, "base"], "left")
    return marked.withColumns({"is_own": is_own, "is_seen": is_own | F.col("is_exported").isNotNull()})


def _merged(versions: DataFrame, edits: DataFrame, winners: DataFrame) -> DataFrame:
    """Return one row for each item, with its current version and all its `versions`.

    `stage` orders an item's history: its ingested versions (0), their winner (1), and its pending edits (2).
    """

    def ingested(changes: DataFrame, stage: int) -> DataFrame:
        return changes.select(
            "folder", F.col("object").alias("item"), "name", "hash", "action", F.lit(stage).alias("stage"),
            F.map_from_arrays("properties.name", "properties.value").alias("properties"),
            (cnset.store_of("origin") == F.col("store")).alias("is_local"), "edit_id",
            cnset.number_of("origin", "cn").alias("base"),
        )  # fmt: skip

    is_post, reference = F.col("action") == Action.POST, F.concat(F.lit("@"), "edit_id")
    waiting = edits.where("at is not null").select(
        "folder", F.when(is_post, reference).otherwise(F.col("item")).alias("item"), "name", "hash", "action",
        F.lit(2).alias("stage"), "properties", F.lit(True).alias("is_local"), "at", "place", "edit_id", reference.alias("base"),
    )  # fmt: skip
    history = ingested(versions, 0).unionByName(ingested(winners, 1)).unionByName(waiting, allowMissingColumns=True)
    position, mtime = F.struct("stage", "at", "place", "edit_id"), F.col("properties")[MTIME]
    is_deletion = F.col("action") == Action.DELETE
    decides = is_deletion | (F.col("action") == Action.UNDELETE)  # a pending modification of a deleted item is refused
    merged = history.groupBy(*_ITEM).agg(
        F.max_by("name", F.when(F.col("name").isNotNull(), position)).alias("name"),
        F.max_by(F.struct("hash", "properties", "base", "edit_id", "is_local"), position).alias("current"),
        F.collect_set(F.struct("hash", mtime.alias("mtime"))).alias("versions"),
        F.bool_or(F.col("edit_id").contains(f":{_IMPORT_BATCH}")).alias("has_imports"),
        F.max("at").alias("pending_at"),
        F.bool_or(is_post | (F.col("stage") < 2)).alias("is_posted"),
        F.max_by(is_deletion, F.when(decides & (F.col("stage") > 0), position)).eqNullSafe(True).alias("is_deleted"),
    )
    return merged.where("is_posted").select("*", "current.*")


@rule(
    "status string, directory int, folder string, path binary, name string, size bigint, item string, "
    "properties map<string,string>, pending_at timestamp, problem string, is_inaccessible boolean, is_reverted boolean, "
    "base string, is_replaceable boolean"
)
def compare(files: DataFrame, items: DataFrame, *, directories: DataFrame, overwrite: bool) -> DataFrame:
    """Return the `Status` of each file, and of each missing item. A file `is_reverted` if it has an earlier content of its item.

    An import may replace a version that the tree's author has seen, unless the file is older than the one that was imported.
    Otherwise a file with a new content is unkept. A missing item `is_replaceable` if it may be deleted.

    Args:
        files: `reading.HASHED` rows.
        items: `ITEMS` rows with their `keys`.
        directories: `DIRECTORIES` rows.
        overwrite: Whether every item is replaceable, and a deleted one is posted again.
    """
    former = items.where(F.col("is_deleted") & F.lit(not overwrite)).select(
        "folder", "name", F.explode("versions.hash").alias("hash")
    )
    items = items.where("not is_deleted")
    files = files.join(directories.select("directory", "folder"), "directory", "left")
    candidates = _candidates(files, items)
    is_same, is_old = F.col("hash") == F.col("item_hash"), F.array_contains("versions.hash", F.col("hash"))
    mtime, item_mtime = F.col("mtime"), F.col("properties")[MTIME]
    is_older = F.col("is_own") & (mtime.try_cast("bigint") < item_mtime.try_cast("bigint")) & ~_is_same_time(mtime, item_mtime)
    is_replaceable = F.lit(overwrite) | (F.col("is_seen") & ~is_older.eqNullSafe(True))
    # Times of other stores are not compared: their copies of a tree may differ in nothing else, and would replace each other.
    is_known = is_same & (~F.col("is_own") | _is_same_time(mtime, item_mtime))
    is_loser = F.col("name").rlike(CONFLICT_PATTERN) & F.col("is_stored")
    stored = items.select("folder", F.explode("versions.hash").alias("hash"), F.lit(True).alias("is_stored")).distinct()
    status = (
        F.when(F.col("problem").isNotNull(), Status.UNKEPT)
        .when(
            F.col("item").isNull(),
            F.when(is_loser, Status.KNOWN).when(F.col("was_deleted"), Status.OUTDATED).otherwise(Status.NEW),
        )
        .when(is_known, Status.KNOWN)
        .when(is_same | is_replaceable, Status.CHANGED)
        .when(is_old, Status.OUTDATED)
        .otherwise(Status.UNKEPT)
    )
    matched = (
        files.join(_best(candidates), "path", "left")
        .join(stored, ["folder", "hash"], "left")
        .join(former.distinct().withColumn("was_deleted", F.lit(True)), ["folder", "name", "hash"], "left")
    )
    compared = matched.withColumn("status", status).withColumns(
        {
            "is_reverted": (F.col("status") == Status.CHANGED) & ~is_same & is_old,
            "problem": F.coalesce("problem", F.when(F.col("status") == Status.UNKEPT, _CONFLICT)),
        }
    )
    missing = (
        items.where(F.exists("versions", lambda version: version["mtime"].isNotNull()))
        .join(directories.where("is_complete"), "folder", "left_semi")
        .join(candidates, list(_ITEM), "left_anti")
        .select(*_ITEM, "name", "pending_at", "base", F.lit(str(Status.MISSING)).alias("status"), "is_seen")
        .withColumn("is_replaceable", F.col("is_seen") | F.lit(overwrite))
    )
    return compared.unionByName(missing, allowMissingColumns=True)


def _candidates(files: DataFrame, items: DataFrame) -> DataFrame:
    """Pair each file with the items that have its plain name, or else its suffixed name, or else its normalized name.

    All of them count as present. If two hosts imported a file independently, each must not delete the other's item.
    """
    keys = F.posexplode("keys").alias("kind", "key")
    pairs = files.select("folder", "path", "hash", keys).join(
        items.select(*_ITEM, F.col("hash").alias("item_hash"), *_CURRENT, keys),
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
    return chosen.select("path", "item", "item_hash", *_CURRENT)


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
