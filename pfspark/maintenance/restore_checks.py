"""The preconditions of a restore. Each query returns the first violation, so the driver receives at most one row."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, HIERARCHY_ACTIONS, PARENT, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, OBJECT_KEY, ORIGIN_KEY, STORE_KEY
from pfspark.replication.losses import is_creation
from pfspark.rules.history_invariants import edit_mismatches
from pfspark.spark.graph.dag import rule

_NUMBERS = "folder string, numbers string"
_REFERENCE = "edit_id string, action string, object string"
_INTAKE_ORDER = ("at", "place", "edit_id")


@rule(_NUMBERS)
def unexpected_loss(lost: DataFrame, *, expected: DataFrame) -> DataFrame:
    """Find lost changes outside the `expected` ranges."""
    return _first_cnset(cnset.subtract(lost, expected, ORIGIN_KEY), "folder")


@rule(_NUMBERS, adds="store string, due timestamp")
def uncertain_loss(lost: DataFrame, *, copies: DataFrame, restored: DataFrame) -> DataFrame:
    """Find lost changes that may still reach a new replica, where resubmitting would duplicate them."""
    uncertain = copies.where("not certain").join(restored, list(STORE_KEY), "left_anti")
    delivery = ("due", "store", "folder")
    return _first_cnset(cnset.canonical(cnset.meet(uncertain, lost.drop("store"), ORIGIN_KEY), (*delivery, "origin")), *delivery)


@rule(_NUMBERS)
def loss_without_replica(lost: DataFrame, *, changes: DataFrame, replicas: DataFrame) -> DataFrame:
    """Find lost changes in a folder without an active replica in the backup, unless the lost `changes` recreate it."""
    recreated = changes.where((F.col("folder") == HIERARCHY) & is_creation()).select("org", F.col("object").alias("folder"))
    content = _without_replica(lost.where(F.col("folder") != HIERARCHY), replicas)
    return _first_cnset(content.join(recreated, list(FOLDER_KEY), "left_anti"), "folder")


@rule(_NUMBERS)
def loss_without_edit(changes: DataFrame, *, edits: DataFrame) -> DataFrame:
    """Find lost `changes` whose edit is not among this lake's `edits`, because they were pulled from a peer."""
    pulled = edit_mismatches(changes, edits=edits).select(*ORIGIN_KEY, *cnset.alone())
    return _first_cnset(cnset.canonical(pulled, ORIGIN_KEY), "folder")


@rule(like="edits")
def due_edits(edits: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Return the edits that the next round ingests, before any backfill can arrive."""
    return edits.join(clocks, "org").where("at <= now").drop("now")


@rule(_REFERENCE)
def unknown_reference(edits: DataFrame, *, folder_properties: DataFrame, content: DataFrame, changes: DataFrame) -> DataFrame:
    """Find an edit whose folder, parent or item is not in the backup's `folder_properties` or `content`."""
    references = F.posexplode(F.array("folder", F.col("properties")[PARENT])).alias("reference_index", "object")
    folders = edits.where(F.col("action").isin(*HIERARCHY_ACTIONS)).select("org", "action", *_INTAKE_ORDER, references)
    items = edits.select(*FOLDER_KEY, "action", *_INTAKE_ORDER, F.lit(2).alias("reference_index"), F.col("item").alias("object"))
    held = cnset.within(changes.select(*OBJECT_KEY, "origin", "cn"), content, ORIGIN_KEY)
    known_folders = folder_properties.select("org", F.col("folder").alias("object"))
    unknown = folders.join(known_folders, ["org", "object"], "left_anti").unionByName(
        items.join(held, list(OBJECT_KEY), "left_anti").drop("folder")
    )
    return unknown.where(_is_id("object")).orderBy(*_INTAKE_ORDER, "reference_index", "action", "object").limit(1)


@rule(_REFERENCE)
def edit_without_replica(edits: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Find an item edit in a folder that has no active replica in the backup."""
    item_edits = edits.where(~F.col("action").isin(*HIERARCHY_ACTIONS) & _is_id("folder"))
    first = _without_replica(item_edits, replicas).orderBy(*_INTAKE_ORDER, "action", "folder").limit(1)
    return first.select("edit_id", "action", F.col("folder").alias("object"))


def _without_replica(rows: DataFrame, replicas: DataFrame) -> DataFrame:
    return rows.join(replicas.where(F.col("standing") == ReplicaStatus.ACTIVE), list(FOLDER_KEY), "left_anti")


def _is_id(column: str) -> Column:
    """Return whether a reference is an ID, as opposed to the root (empty) or an `@edit_id` reference."""
    return (F.col(column) != "") & ~F.col(column).startswith("@")


def _first_cnset(ranges: DataFrame, *by: str) -> DataFrame:
    return cnset.to_text(ranges, by, "numbers").orderBy(*by).limit(1)
