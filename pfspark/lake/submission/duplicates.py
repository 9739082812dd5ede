"""Recognize the rows and batches that were submitted before."""

from __future__ import annotations

from collections.abc import Collection

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.lake.context import LakeContext
from pfspark.lake.editing.edits import submission_attempts
from pfspark.model.constants import Action
from pfspark.model.keys import EDIT_KEY
from pfspark.query import pending
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.replication import resubmission
from pfspark.rules import intake
from pfspark.spark.data.matches import Contains
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

_CONTENT = ("org", "store", "folder", "action", "item", "name", "hash", "properties")
_EARLIER = (
    "org string, folder string, action string, item string, name string, hash string, properties map<string,string>, "
    "store string, query_id string"
)


def attempts(context: LakeContext, org: str, ids: DataFrame) -> DataFrame:
    """Return the `resubmission.attempts` of the earlier edits with these `original_id` values."""
    lookup = context.current()

    def matching(table: str, *columns: str) -> Relation:
        assert lookup.snapshot is not None
        rows = lookup.where(lookup.snapshot.relation(table, cache=True), *columns, org=org)
        return lookup.evaluator.run(_with_original_ids(rows.node, ids=ids))

    return submission_attempts(context, org, matching)


@rule(like="rows", needs=("rows", "ids"))
def _with_original_ids(rows: DataFrame, *, ids: DataFrame) -> DataFrame:
    return rows.join(ids.select("original_id"), resubmission.original_id("edit_id") == F.col("original_id"), "left_semi")


def without_known(context: LakeContext, org: str, edits: DataFrame) -> DataFrame:
    """Drop the rows whose `edit_id` is that of an effective edit or of an earlier row, as `submission_id` does for one edit."""
    ids = context.current().evaluator.run(_first_rows(edits)).node
    return resubmitted(_first_only(edits, ids=ids), attempts=attempts(context, org, ids))


@rule("original_id string, row bigint")
def _first_rows(edits: DataFrame) -> DataFrame:
    return edits.where("has_id").groupBy(F.col("edit_id").alias("original_id")).agg(F.min("row").alias("row"))


@rule(like="edits", inline=True)
def _first_only(edits: DataFrame, *, ids: DataFrame) -> DataFrame:
    return edits.where("not has_id").unionByName(edits.join(ids, "row", "left_semi")).select(*edits.columns)


@rule(amends="edits", needs=("edits", "attempts"), inline=True)
def resubmitted(edits: DataFrame, *, attempts: DataFrame) -> DataFrame:
    """Drop the edits that are effective, and give those that were refused or lost their next ID (`edit_ids.next_id`)."""
    joined = edits.join(attempts.withColumnRenamed("original_id", "edit_id"), list(EDIT_KEY), "left")
    next_id = F.concat_ws("~", "edit_id", F.col("attempts") + 1)
    return joined.where("is_effective is not true").withColumn("edit_id", next_id).select(*edits.columns)


def earlier_batch(
    context: LakeContext, org: str, batch_id: str, id_prefix: str, *, store: str | None, folders: Collection[str] | None
) -> Relation:
    """Return the rows that were submitted under a batch ID at a `store` and in some `folders`. None stands for all.

    A host that was rebuilt from its peers has lost its edits, but has their changes, whose IDs start with `id_prefix`.
    """
    lookup = context.current()
    assert lookup.snapshot is not None

    def folder_id(reference: str) -> str:
        return pending.resolve(lookup, org, reference) if reference.startswith("@") else reference

    def in_folders(rows: Relation) -> Relation:
        if not lookup.exists(rows, org=org):
            return Relation.empty(rows.columns)
        if folders is None:
            return rows
        wanted, found = {*map(folder_id, folders)}, lookup.values(lookup.evaluator.run(folder_names(rows.node)), "folder")
        return lookup.where(rows, folder=[each for each in found if folder_id(each) in wanted])

    matches = {"org": org, "batch_id": batch_id} | ({} if store is None else {"store": store})
    edits = in_folders(lookup.where(lookup.snapshot.relation("edits", cache=True), *_CONTENT, "query_id", **matches))
    if not edits.is_empty or not context.hosts(org):
        return edits
    return in_folders(lookup.evaluator.run(_as_edits(lookup.where("changes", org=org, edit_id=Contains(id_prefix)).node)))


@rule("folder string")
def folder_names(rows: DataFrame) -> DataFrame:
    """Return the distinct values of the column `folder`."""
    return rows.select(F.make_valid_utf8("folder").alias("folder")).distinct()


@rule(_EARLIER)
def _as_edits(changes: DataFrame) -> DataFrame:
    """Give changes the columns of the edits that made them, so that a rebuilt host can still recognize an earlier batch."""
    return changes.withColumns(
        {
            "store": cnset.store_of("origin"),
            "item": F.when(F.col("action") != Action.POST, F.col("object")),
            "name": F.nullif("name", "object"),
            "properties": F.map_from_arrays("properties.name", "properties.value"),
            "query_id": F.lit(None).cast("string"),
        }
    )


def count_differences(lookup: Lookup, edits: DataFrame, earlier: Relation) -> int:
    """Count the `edits` that have no counterpart in an `earlier_batch`. Times are not compared."""
    changes = lookup.state.node("changes")
    new, old = (store_state.with_ids(each, names=intake.referenced_ids(changes, edits=each)) for each in (edits, earlier.node))
    return sum(lookup.evaluator.collect(_differences(new, earlier=old))["rows"].to_pylist())


@rule("rows bigint")
def _differences(edits: DataFrame, *, earlier: DataFrame) -> DataFrame:
    name = F.when(F.col("item").isNull(), F.col("name"))
    properties = F.array_sort(F.coalesce(F.map_entries("properties"), F.array()))
    new, old = (each.select("store", "folder", "action", "item", "hash", name, properties) for each in (edits, earlier))
    return new.exceptAll(old).agg(F.count("*").alias("rows"))
