"""Which batches of table rows a sync may apply.

A *change set* is the batches that one pass submits together. It has the versions that one writer has numbered above `previous`,
up to `number`. A sync keeps a *cursor* for each writer: the number up to which it has all versions.

A large table has thousands of batches. A *summary* lets a listing read only the first batch of a complete change set: it has the
change numbers of the others.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window, WindowSpec
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import ROW_BATCH
from pfspark.model.keys import ITEM_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY
from pfspark.rules import items
from pfspark.spark.graph.dag import rule

START = -1
"""The `previous` number of a writer's first change set."""
VERSION_COUNT = "pfspark.versions"
"""The item property that has the number of versions in one batch."""
DECODED_SIZE = "pfspark.bytes"
"""The item property that has the size of a batch's rows in memory. Earlier releases do not set it."""
DIGEST = "pfspark.digest"
"""The item property that describes the rows of one batch of a first copy."""
CURSORS = "folder string, writer string, cursor bigint"
BATCHES = (
    "folder string, id string, writer string, item string, hash string, versions bigint, manifest string, digest string, "
    "decoded_size bigint"
)
SUMMARIES = "org string, store string, folder string, id string, origin string, cn_min bigint, cn_max bigint"
MIN_SUMMARIZED_BATCHES = 4
"""A pass that needs the batches behind a summary lists the folder again, which costs more than reading a few."""
_ORDERING = (
    "previous bigint, number bigint, versions bigint, superseded_by map<string,bigint>, chain array<array<string>>, "
    "withdrawn array<array<bigint>>"
)


@rule(BATCHES)
def batches(current: DataFrame) -> DataFrame:
    """Return the `current` items that are batches, each with the `id` and the `manifest` of its change set."""
    manifest = F.try_element_at("properties", F.lit(ROW_BATCH))
    versions = F.try_element_at("properties", F.lit(VERSION_COUNT)).try_cast("bigint")
    fields = (F.get_json_object(manifest, f"$.{name}").alias(name) for name in ("id", "writer"))
    digest = F.try_element_at("properties", F.lit(DIGEST)).alias("digest")
    size = F.try_element_at("properties", F.lit(DECODED_SIZE)).try_cast("bigint").alias("decoded_size")
    return current.where(manifest.isNotNull()).select(
        "folder", *fields, "item", "hash", versions.alias("versions"), manifest.alias("manifest"), digest, size
    )


@rule(BATCHES)
def with_summaries(batches: DataFrame, *, summaries: DataFrame, edited: DataFrame, content: DataFrame) -> DataFrame:
    """Credit the first batch of each summarized change set with all its versions, unless the summary is outdated.

    Args:
        batches: The batches that were listed.
        summaries: The `SUMMARIES` whose changes were left out.
        edited: The `folder` and `item` of the changes that were read, and of the pending edits.
        content: The ranges that the replicas hold with content.
    """
    ranges = summaries.select(*REPLICA_RANGE_KEY)
    lacking = cnset.subtract(ranges, content.select(*REPLICA_RANGE_KEY), REPLICA_ORIGIN_KEY)
    changed = edited.withColumns(_post_of("item")).select("folder", "origin", "cn")
    doubtful = changed.union(lacking.select("folder", "origin", "cn_min"))
    outdated = summaries.join(doubtful, ["folder", "origin"]).where("cn between cn_min and cn_max").select("folder", "id")
    first = summaries.join(outdated, ["folder", "id"], "left_anti").select(
        "folder", "id", F.concat_ws(":", "origin", F.col("cn_min") - 1).alias("item"), F.lit(True).alias("is_first")
    )
    total = F.get_json_object("manifest", "$.versions").try_cast("bigint")
    versions = F.when(F.col("is_first"), total).otherwise(F.col("versions"))
    return batches.join(first, ["folder", "id", "item"], "left").withColumn("versions", versions).select(*batches.columns)


@rule(
    "folder string, manifest string, is_complete boolean, is_linked boolean, is_reached boolean, is_ready boolean, fork bigint, "
    "summary struct<origin:string,cn_min:bigint,cn_max:bigint>"
)
def in_order(batches: DataFrame, *, cursors: DataFrame) -> DataFrame:
    """Return each change set of which the store has a batch.

    It `is_complete` if the store has all its batches. It `is_reached` if complete change sets also lead to it from the
    writer's cursor, and it `is_linked` if they do from the start. One that goes beyond a `fork` is neither. Change sets overlap
    if one replaces others. A complete one gets a `summary` if it has many batches, and these have consecutive change numbers.

    A reached change set `is_ready` to be applied, with two exceptions. A rewritten one lacks the versions that later ones have
    superseded, and waits for these, because a table would otherwise show a state that the writer's never had. And a cursor on a
    withdrawn branch says nothing about the other branch, so nothing is ready until all of that has arrived.
    """
    post = F.struct(*(value.alias(name) for name, value in _post_of("item").items()))
    by_body = batches.groupBy("folder", "manifest", "writer", "hash", "versions")  # a recovery can post a batch again
    distinct = by_body.agg(F.when(F.count(F.lit(1)) == 1, F.min(post)).alias("post"))
    first, last, count = F.min("post"), F.max("post"), F.count(F.lit(1))
    are_consecutive = (F.count("post.cn") == count) & (first.origin == last.origin) & (last.cn - first.cn + 1 == count)
    summary = F.struct(first.origin.alias("origin"), (first.cn + 1).alias("cn_min"), last.cn.alias("cn_max"))
    held = distinct.groupBy("folder", "manifest", "writer").agg(
        F.sum("versions").alias("held"), F.when(are_consecutive & (count >= MIN_SUMMARIZED_BATCHES), summary).alias("summary")
    )
    sets = held.select("*", F.inline(F.array(F.from_json("manifest", _ORDERING)))).join(cursors, ["folder", "writer"], "left")
    is_complete = F.coalesce(F.col("held") == F.col("versions"), F.lit(False))
    ordered = Window.partitionBy("folder", "writer").orderBy("previous", "number", "manifest")
    covered = F.max(F.when(is_complete, F.col("number"))).over(ordered.rowsBetween(Window.unboundedPreceding, -1))

    def is_reached(start: Column) -> Column:
        follows_gap = F.col("previous") > F.greatest(start, F.col("covered"), F.lit(START))
        return is_complete & ~F.max(follows_gap).over(ordered.rowsBetween(Window.unboundedPreceding, 0))

    reached = sets.withColumn("covered", covered).withColumns(
        {"is_linked": is_reached(F.lit(START)), "is_reached": is_reached(F.col("cursor"))}
    )
    is_applied = F.coalesce(F.col("number") <= F.col("cursor"), F.lit(False))
    needed = F.when(is_complete & ~is_applied, F.try_element_at("superseded_by", F.col("writer")))
    all_needed = F.max(needed).over(ordered.rowsBetween(Window.unboundedPreceding, 0))
    can_end = F.col("is_reached") & (F.coalesce(all_needed, F.lit(START)) <= F.col("number"))
    of_writer = ordered.rowsBetween(Window.unboundedPreceding, Window.unboundedFollowing)
    is_cursor_withdrawn = F.exists("withdrawn", lambda ends: (ends[0] < F.col("cursor")) & (F.col("cursor") < ends[1]))
    is_in_doubt = F.count_if(is_cursor_withdrawn & ~F.col("is_linked")).over(of_writer) > 0
    has_successors = F.coalesce(F.col("number") <= F.max("end").over(of_writer), F.lit(False))
    is_sound = F.isnull("fork")
    return _with_forks(reached.withColumn("end", F.when(can_end, F.col("number"))), of_writer).select(
        "folder",
        "manifest",
        is_complete.alias("is_complete"),
        (F.col("is_linked") & is_sound).alias("is_linked"),
        (F.col("is_reached") & is_sound).alias("is_reached"),
        (F.col("is_reached") & is_sound & has_successors & ~is_in_doubt).alias("is_ready"),
        "fork",
        F.when(is_complete, F.col("summary")).alias("summary"),
    )


def _with_forks(sets: DataFrame, of_writer: WindowSpec) -> DataFrame:
    """Add the number up to which a writer's change sets agree, as the `fork` of those that go beyond it.

    A `chain` has the number and the token of each pass that a change set covers, and of the pass before. Two chains disagree if
    one has a pass in their common range that the other lacks. The fork is the last pass that such chains share, or else the
    earliest number that one of them follows.
    """
    links = F.transform("chain", lambda link: F.struct(link[0].try_cast("bigint").alias("number"), link[1].alias("token")))
    own = F.col("links")

    def shared_with(other: Column) -> Column:
        def is_same(first: Column, second: Column) -> Column:
            has_unknown_token = (first.token == "") | (second.token == "")
            return (first.number == second.number) & ((first.token == second.token) | has_unknown_token)

        return F.filter(own, lambda link: F.exists(other, lambda each: is_same(link, each))).number

    def disagrees(other: Column) -> Column:
        low = F.greatest(F.array_min(own.number), F.array_min(other.number))
        high = F.least(F.array_max(own.number), F.array_max(other.number))
        covered = F.filter(F.array_union(own.number, other.number), lambda number: number.between(low, high))
        return (F.size(own) > 0) & (F.size(other) > 0) & (F.size(covered) > F.size(shared_with(other)))

    rivals = F.col("rivals")
    last_shared = F.max(F.array_max(F.flatten(F.transform(rivals, shared_with)))).over(of_writer)
    first_previous = F.min(F.when(F.size(rivals) > 0, F.col("previous"))).over(of_writer)
    return (
        sets.withColumn("links", links)
        .withColumn("all_links", F.collect_list("links").over(of_writer))
        .withColumn("rivals", F.filter("all_links", disagrees))
        .withColumn("agreed", F.coalesce(last_shared, first_previous))
        .withColumn("fork", F.when(F.col("number") > F.col("agreed"), F.col("agreed")))
    )


@rule("ranges")
def settled_ranges(applied: DataFrame, *, changes: DataFrame, content: DataFrame, summaries: DataFrame | None) -> DataFrame:
    """Return the applied change numbers that no later listing needs: those of deleted batches, and of other items.

    A deletion that has arrived before its post is not settled, because that post would then look like a batch.

    Args:
        applied: The ranges that the replicas have applied.
        changes: Their changes. Those that were settled before may be left out.
        content: The ranges that they hold with content.
        summaries: Any `SUMMARIES` whose changes are left out too. They stay unsettled, because their batches are live.
    """
    if summaries is not None:
        applied = cnset.subtract(applied.select(*REPLICA_RANGE_KEY), summaries.select(*REPLICA_RANGE_KEY), REPLICA_ORIGIN_KEY)
    versions = items.versions(items.held_versions(changes, applied=content))
    winners = items.winning_versions(versions)
    is_batch = F.array_contains("properties.name", ROW_BATCH)
    deleted = winners.where("deleted").select(*ITEM_KEY).withColumns(_post_of("object"))
    needed = winners.where(~F.col("deleted") & is_batch).select(*ITEM_KEY).union(
        cnset.without(deleted, applied, REPLICA_ORIGIN_KEY).select(*ITEM_KEY)
    )  # fmt: skip
    kept = versions.join(needed, list(ITEM_KEY), "left_semi").select(*REPLICA_ORIGIN_KEY, *cnset.alone())
    return cnset.subtract(applied.select(*REPLICA_RANGE_KEY), kept, REPLICA_ORIGIN_KEY)


@rule("store string")
def stores_with_lost_changes(gaps: DataFrame) -> DataFrame:
    """Return the stores of which a replica lacks changes that no peer can supply, and no others. Waiting for them is useless."""
    by_store = gaps.groupBy(cnset.store_of("origin").alias("store")).agg(F.bool_and("lost").alias("are_all_lost"))
    return by_store.where("are_all_lost").select("store")


def _post_of(item: str) -> dict[str, Column]:
    """Return the `origin` and `cn` of the post that created the item with the ID in a column. A pending post has no `cn`."""
    cn = F.when(~F.col(item).startswith("@"), F.substring_index(item, ":", -1).try_cast("bigint"))
    return {"origin": F.substring_index(item, ":", 1), "cn": cn}
