"""The deleted items of a store, as they will be after its pending edits, and the versions that an undeletion brings back."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Action
from pfspark.model.edit_ids import SYNC_DELETION_PREFIX
from pfspark.model.keys import ITEM_KEY, OBJECT_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY
from pfspark.model.schemas import TABLES
from pfspark.model.table import PREDECESSOR
from pfspark.model.units import TICK
from pfspark.replication.resubmission import original_id
from pfspark.rules import items
from pfspark.rules.transfer import INTACT
from pfspark.spark.graph.dag import rule

BATCH_PATTERN = f"^(?:batch:[^:]+:|{SYNC_DELETION_PREFIX})(.+)#[^#]*$"
"""Extracts the batch ID from a generated edit ID. Other hosts have only the changes of a batch, not its edits."""

NO_VERSION = "the store has no earlier version: it has expired or never arrived"
NOT_RECEIVED = "the store has not received its last version yet. Try again after backfill, or use another store"
NO_BODY = "its body has expired after `deleted_item_retention`, is corrupt, or was not transferred to this host"

_DELETIONS = (
    "org string, store string, folder string, object string, item string, name string, origin string, cn bigint, "
    f"edit_id string, predecessors array<{PREDECESSOR}>, pending_at timestamp"
)
_RESTORED = (
    "org string, store string, folder string, item string, name string, properties map<string,string>, size bigint, hash string, "
    "pending_at timestamp, problem string"
)


@rule("versions_held", adds="is_pending boolean")
def history(held: DataFrame, pending: DataFrame) -> DataFrame:
    """Return all versions, `held` or `pending`, of the items that have a deletion among them."""
    versions = held.withColumn("is_pending", F.lit(False)).unionByName(pending.withColumn("is_pending", F.lit(True)))
    return versions.join(versions.where(F.col("action") == Action.DELETE).select(*OBJECT_KEY), list(OBJECT_KEY), "left_semi")


@rule(_DELETIONS)
def deletions(history: DataFrame) -> DataFrame:
    """Return the undominated deletions of the items that are deleted. `item` is `@EDIT_ID` if the post is pending."""
    item, is_pending = Window.partitionBy(*ITEM_KEY), F.col("is_pending")
    pending_post = F.when(is_pending & (F.col("action") == Action.POST), F.concat(F.lit("@"), "edit_id"))
    marked = items.versions(history).withColumns(
        {
            "item": F.coalesce(F.max(pending_post).over(item), "object"),
            "pending_at": F.max(F.when(is_pending, F.col("made_at"))).over(item),
            "is_deleted": F.bool_and(F.col("dominated") | (F.col("action") == Action.DELETE)).over(item),
        }
    )
    return marked.where("is_deleted and not dominated")


@rule(drives=("applied",), amends="deletions")
def applied_after(deletions: DataFrame, *, applied: DataFrame) -> DataFrame:
    """Drop the deletions that the store had `applied` at an earlier round."""
    return cnset.without(deletions, applied, REPLICA_ORIGIN_KEY).select(*deletions.columns)


@rule(like="deletions")
def of_batch(deletions: DataFrame, *, edits: DataFrame, batch: DataFrame) -> DataFrame:
    """Return the deletions that the `edits` of a `batch` made, or whose edit IDs contain its `batch_id`."""
    rows = deletions.withColumn("original_id", original_id("edit_id"))
    known = edits.select(original_id("edit_id").alias("original_id"), "batch_id").distinct()
    made_by = F.coalesce("batch_id", F.regexp_extract("original_id", BATCH_PATTERN, 1))
    return rows.join(known, "original_id", "left").withColumn("batch_id", made_by).join(batch, "batch_id", "left_semi")


@rule(_RESTORED, needs=("deletions",))
def last_versions(deletions: DataFrame, *, history: DataFrame, gaps: DataFrame) -> DataFrame:
    """Return each deleted item with the content that readers saw before its deletion, or else with a `problem`."""
    predecessors = deletions.select(*ITEM_KEY, F.inline("predecessors"))
    awaited = cnset.within(predecessors, gaps.where("not lost"), REPLICA_ORIGIN_KEY).select(*ITEM_KEY).distinct()
    with_content = history.where(F.col("action") != Action.DELETE).drop("is_pending")
    winners = items.winning_versions(items.versions(with_content)).select(
        *ITEM_KEY, "version", "size", "hash", F.col("name").alias("last_name"),
        F.map_from_arrays("properties.name", "properties.value").alias("properties"),
    )  # fmt: skip
    joined = (
        deletions.groupBy(*ITEM_KEY, "item", "pending_at")
        .agg(F.max("name").alias("name"))
        .join(winners, list(ITEM_KEY), "left")
        .join(awaited.withColumn("is_awaited", F.lit(True)), list(ITEM_KEY), "left")
    )
    problem = F.when(F.col("is_awaited"), NOT_RECEIVED).when(F.col("version").isNull(), NO_VERSION)
    # An item without a name shows its ID, which is provisional while its post is pending.
    return joined.withColumns({"name": F.nullif(F.coalesce("last_name", "name"), F.col("object")), "problem": problem})


@rule("hash string")
def hashes(restored: DataFrame) -> DataFrame:
    """Return the bodies that the items need."""
    return restored.where("problem is null and hash is not null").select("hash").distinct()


@rule(TABLES["content"].ddl)
def intact_bodies(content: DataFrame, *, request: DataFrame) -> DataFrame:
    """Return one intact row for each body, as it is added again."""
    ranked = content.where(INTACT).withColumn("rank", F.row_number().over(Window.partitionBy("hash").orderBy("at")))
    return ranked.where("rank = 1").drop("at").crossJoin(F.broadcast(request.select(F.col("written").alias("at"))))


@rule(amends="bodies", needs=("bodies", "blocks"))
def with_intact_blocks(bodies: DataFrame, *, blocks: DataFrame, content: DataFrame) -> DataFrame:
    """Drop the block lists of which one of the `blocks` has no intact row in `content`."""
    lacking = blocks.join(content.where(INTACT).select("hash"), "hash", "left_anti")
    return bodies.join(lacking.select(F.col("whole").alias("hash")), "hash", "left_anti")


@rule(like="restored")
def with_body_problems(restored: DataFrame, *, bodies: DataFrame) -> DataFrame:
    """Give a `problem` to the items whose body is not among the `bodies`."""
    joined = restored.join(bodies.select("hash", F.lit(True).alias("has_body")), "hash", "left")
    return joined.withColumn("problem", F.coalesce("problem", F.when(F.expr("hash is not null and has_body is null"), NO_BODY)))


REQUEST = "id_prefix string, now timestamp, written timestamp, place bigint"


@rule(TABLES["edits"].ddl)
def as_edits(restored: DataFrame, *, request: DataFrame) -> DataFrame:
    """Return the edits that undelete the items without a problem. Each follows the pending edits of its item."""
    edits = restored.where("problem is null").crossJoin(F.broadcast(request))
    return edits.withColumns(
        {
            "edit_id": F.concat("id_prefix", F.sha1(F.concat_ws(" ", *REPLICA_KEY, "item"))),
            "action": F.lit(str(Action.UNDELETE)),
            "at": F.greatest("now", F.col("pending_at") + F.lit(TICK)),
            **dict.fromkeys(("batch_id", "query_id", "base"), F.lit(None).cast("string")),
            "has_default_time": F.lit(None).cast("boolean"),
        }
    )


@rule("undeleted bigint, unkept bigint, largest bigint")
def totals(restored: DataFrame) -> DataFrame:
    """Count the items with and without a problem, and find the size of the largest body."""
    undeleted = F.count_if(F.col("problem").isNull())
    return restored.agg(undeleted.alias("undeleted"), F.count("problem").alias("unkept"), F.max("size").alias("largest"))
