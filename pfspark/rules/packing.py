"""Packing updates into messages (R49-R54), for queues of any length and without a loop on the driver.

An update is one change to send. A queue has the updates of one replica for one requester, or for all peers.

1. Each queue becomes one row with the running byte totals of its updates, stored in `chunks`. Totals are split into
   a high and a low part, so that no sum overflows. The blocks of a long queue (`queue_blocks`) are added up in parallel.
2. A cut is a boundary between two messages. The next cut is found by an exponential search over the totals (`FIT_COUNT`).
3. The cuts are accumulated in nested groups (`_accumulate_cuts`), because appending to an array copies it.
4. The cuts and the gaps between change numbers determine the ranges of each message (`BOUNDARIES`).
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, UNLIMITED
from pfspark.model.keys import QUEUE_KEY, REPLICA_KEY, STORE_KEY
from pfspark.spark.graph import dag
from pfspark.spark.graph.dag import rule

LOW_BITS = 31
"""The number of bits in the low part of a total. The sums of both parts fit a bigint for any queue that fits a row."""
CHUNK_BITS = 12
"""The base-2 logarithm of the number of updates in a chunk.

Spark aggregates rows as JVM objects, and those of ten million updates exceed a 2 GB heap. A finished chunk of a few thousand
updates is one compact row.
"""
GROUP_SIZE = 64
"""The number of cuts in a group, and of groups in a larger group. The number of top-level groups is unbounded."""
GROUP_LEVELS = 2
"""The number of levels of nested groups."""


def _total(part: str, position: str) -> str:
    """Return SQL for the high or low `part` of the queue's byte total up to `position`; 0 before the first update."""
    chunk, offset = f"get(chunks, shiftright({position} - 1, {CHUNK_BITS}))", f"({position} - 1) & {2**CHUNK_BITS - 1}"
    totals = {"low": f"get({chunk}.low, {offset})", "high": f"coalesce({chunk}.common_high, get({chunk}.high, {offset}))"}
    return f"coalesce({totals[part]}, 0)"


def _fits(position: str) -> str:
    """Return SQL for whether the updates up to `position` fit into the current message."""
    high, low = (f"{_total(part, position)} - message_start.{part}" for part in ("high", "low"))
    return f"{position} <= update_count and {high} <= shiftright(max_bytes - ({low}), {LOW_BITS})"


POWERS = f"filter(array({', '.join(str(2**bit) for bit in range(31))}), power -> power <= least(update_count, max_updates))"
"""SQL for the powers of two up to the maximum number of updates in a message."""
FIT_COUNT = f"""
    transform(
        array(aggregate(
            powers,
            0,
            (lower_bound, power) -> if(lower_bound = power div 2 and {_fits("message_start.cut + power")}, power, lower_bound)
        )),
        lower_bound -> aggregate(
            filter(reverse(powers), step -> step < lower_bound),
            lower_bound,
            (fitting, step) -> fitting + if({_fits("message_start.cut + fitting + step")}, step, 0)
        )
    )[0]
"""
"""SQL for the number of updates that fit into the current message.

Totals never decrease along the queue, so an exponential search followed by a binary search minimizes the lookups, which dominate
the cost.
"""
NEXT_CUT = f"""
    transform(
        array(named_struct('cut', cut, 'high', {_total("high", "cut")}, 'low', {_total("low", "cut")})),
        message_start -> cast(message_start.cut + greatest(1, least(max_updates, {FIT_COUNT})) as int)
    )
"""
"""SQL for the cut after `cut`. Its cost is logarithmic in the number of updates in the message."""
MAX_MESSAGES = f"""
    cast(least(
        floor((cast({_total("high", "update_count")} as decimal(20)) * {2**LOW_BITS} + {_total("low", "update_count")}) * 2
            / (cast(max_bytes as decimal(20)) + 1)) + floor(update_count / max_updates) + 1,
        update_count
    ) as int)
"""
"""SQL for an upper bound on the number of messages of a queue.

Any two consecutive messages together exceed the size limit, or the first of them has `max_updates` updates.
"""


def _next_cuts(levels: int) -> str:
    """Return SQL for the cuts after `cut`, at most `GROUP_SIZE` to the power of `levels`.

    Appending to an array copies it, so the cuts are accumulated in nested groups. Each group starts with the preceding cut, which
    is sliced off.
    """
    if levels == 0:
        return f"if(cut < update_count, {NEXT_CUT}, array())"
    return f"slice({_accumulate_cuts(f'sequence(1, least(max_messages, {GROUP_SIZE}))', levels)}, 2, {GROUP_SIZE**levels})"


def _accumulate_cuts(iterations: str, levels: int) -> str:
    """Return SQL for `cut` and the cuts after it. Each element of the array `iterations` adds one `_next_cuts(levels - 1)`."""
    return f"""
        flatten(aggregate({iterations}, array(array(cut)), (cut_groups, iteration) ->
            concat(cut_groups, transform(slice(element_at(cut_groups, -1), -1, 1), cut -> {_next_cuts(levels - 1)}))
        ))
    """


_TOP_LEVEL_GROUPS = f"sequence(1, max_messages, {GROUP_SIZE**GROUP_LEVELS})"
CUTS = f"transform(array(0), cut -> {_accumulate_cuts(_TOP_LEVEL_GROUPS, GROUP_LEVELS + 1)})[0]"
"""SQL for all cuts: the number of updates before each message, followed by the length of the queue."""
BOUNDARIES = f"""
    concat(flatten(chunks.runs), zip_with(cuts, slice(cuts, 2, size(cuts)), (cut, next_cut) -> named_struct(
        'position', cut + 1, 'origin', null, 'cn_offset', null, 'bytes', if(next_cut is null, null,
            ({_total("high", "next_cut")} - {_total("high", "cut")}) * {2**LOW_BITS}
                + ({_total("low", "next_cut")} - {_total("low", "cut")})
        )
    )))
"""
"""SQL for the positions at which a run of consecutive numbers or a message starts, and the position after the end.

The start of a message carries its size in `bytes`.
"""


@rule("queue_blocks", splits=True)
def queue_blocks(updates: DataFrame) -> DataFrame:
    """Divide each long queue into blocks by origin and change number, and add up the updates before each block."""
    high, low = _size_parts()
    blocks = updates.groupBy(*QUEUE_KEY, "origin", _block().alias("block")).agg(
        F.count("*").alias("updates"), F.sum(high).alias("high"), F.sum(low).alias("low"), F.max("cn").alias("cn_max")
    )
    queue = Window.partitionBy(*QUEUE_KEY)
    in_order = queue.orderBy(cnset.order_of("origin"), "block")
    earlier = in_order.rowsBetween(Window.unboundedPreceding, -1)
    with_offsets = blocks.select(
        *QUEUE_KEY, "origin", "block", F.coalesce(F.sum("updates").over(earlier), F.lit(0)).cast("int").alias("updates_before"),
        *(F.sum(part).over(earlier).alias(f"{part}_before") for part in ("high", "low")),
        F.when(F.lag("origin").over(in_order) == F.col("origin"), F.lag("cn_max").over(in_order)).alias("previous_cn"),
        F.sum("updates").over(queue).alias("update_count"),
    )  # fmt: skip
    return with_offsets.where(F.col("update_count") > dag.BLOCK_ROWS).drop("update_count")


def _block() -> Column:
    return F.expr(f"cn div {dag.BLOCK_ROWS}")


def _size_parts() -> tuple[Column, Column]:
    """Return the high and the low part of an update's size. An unknown size counts as zero."""
    size = F.coalesce("bytes", F.lit(0))
    return F.shiftright(size, LOW_BITS), size.bitwiseAND(2**LOW_BITS - 1)


@rule("packed")
def pack(updates: DataFrame, *, blocks: DataFrame, stores: DataFrame, limits: DataFrame, clock: DataFrame) -> DataFrame:
    """Pack updates into messages, one row each: org, store, folder, requester, `batch`, `carries`, `bytes`.

    Updates stay ordered by origin and change number. A message takes the next update while it stays within the size limit (the
    folder's, else the store's, else the policy's) and, for the hierarchy, within the maximum number of folders. An update that
    exceeds the limit is sent alone. The folder is part of the key, so a message never mixes two folders, or hierarchy and
    content. `blocks` are the `queue_blocks` of the updates. A queue without any is one block.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> updates = frame("updates", *({**key, "origin": "PFS1", "cn": cn, "bytes": 40} for cn in (1, 2, 3)))
    >>> limits = {"limits": frame("limits", {**key, "size_limit": 100}), "clock": frame("clock", {"org": "o"})}
    >>> stores = frame("stores", {"org": "o", "store": "PFS1"})
    >>> packed = pack(updates, blocks=queue_blocks(updates), stores=stores, **limits)
    >>> packed.select("batch", "carries", "bytes").orderBy("batch").show()
    +-----+--------------+-----+
    |batch|       carries|bytes|
    +-----+--------------+-----+
    |    0|[{PFS1, 1, 2}]|   80|
    |    1|[{PFS1, 3, 3}]|   40|
    +-----+--------------+-----+

    Source: R49-R54.
    """
    queues = _queues(_with_limits(updates, stores=stores, limits=limits, clock=clock), blocks)
    with_bounds = queues.withColumns({"max_messages": F.expr(MAX_MESSAGES), "powers": F.expr(POWERS)})
    with_cuts = with_bounds.withColumn("cuts", F.expr(CUTS))
    boundaries = with_cuts.select(*QUEUE_KEY, F.inline(F.expr(BOUNDARIES)))
    by_position = Window.partitionBy(*QUEUE_KEY).orderBy("position")
    running = by_position.rangeBetween(Window.unboundedPreceding, Window.currentRow)  # RANGE merges boundaries at one position
    # Each boundary starts a range that ends before the next one. Only message starts have `bytes`, so their count gives the
    # `batch`, and only run starts have `origin` and `cn_offset`; both are carried forward.
    ranges = boundaries.select(
        *QUEUE_KEY, "position", (F.lead("position").over(by_position) - 1).alias("last_position"),
        (F.count("bytes").over(running) - 1).cast("int").alias("batch"),
        *(F.last(name, ignorenulls=True).over(running).alias(name) for name in ("bytes", "origin", "cn_offset")),
    )  # fmt: skip
    cn_min, cn_max = (F.col(end) + F.col("cn_offset") for end in ("position", "last_position"))
    cn_range = F.struct("position", "origin", cn_min.alias("cn_min"), cn_max.alias("cn_max"))
    messages = ranges.where(F.col("position") <= F.col("last_position")).groupBy(*QUEUE_KEY, "batch", "bytes")
    parts = messages.agg(F.array_sort(F.collect_list(cn_range)).alias("parts"))
    carries = F.transform("parts", lambda each: F.struct(*(each[name].alias(name) for name in ("origin", "cn_min", "cn_max"))))
    return parts.select(*QUEUE_KEY, "batch", carries.alias("carries"), "bytes")


def _queues(updates: DataFrame, blocks: DataFrame) -> DataFrame:
    """Return one row per queue with `max_bytes`, `max_updates`, `update_count`, and its `chunks` in order.

    A chunk has the running totals and the starts of runs of consecutive change numbers.
    """
    keys = {name: f"_{name}" for name in (*QUEUE_KEY, "origin")}
    same_block = F.expr(" and ".join(f"{name} <=> {other}" for name, other in keys.items())) & (_block() == F.col("block"))
    in_blocks = updates.join(F.broadcast(blocks.withColumnsRenamed(keys)), same_block, "left")
    # `origin_order` is a column, so that all windows share one sort. A block has a single origin and needs none.
    in_order = Window.partitionBy("updates_before", *QUEUE_KEY).orderBy("origin_order", "cn")
    running = in_order.rowsBetween(Window.unboundedPreceding, Window.currentRow)
    high, low = _size_parts()
    is_consecutive = (F.lag("origin").over(in_order) == F.col("origin")) & (F.lag("cn").over(in_order) + 1 == F.col("cn"))
    in_block = {"updates": F.row_number().over(in_order), "high": F.sum(high).over(running), "low": F.sum(low).over(running)}
    totals = {name: F.coalesce(f"{name}_before", F.lit(0)) + total for name, total in in_block.items()}
    positioned = in_blocks.withColumn("origin_order", F.when(F.col("block").isNull(), cnset.order_of("origin"))).select(
        *QUEUE_KEY, "max_bytes", "max_updates", "origin", "cn", totals["updates"].alias("position"),
        totals["high"].alias("high"), totals["low"].alias("low"),
        F.coalesce(is_consecutive, F.col("previous_cn") + 1 == F.col("cn"), F.lit(False)).alias("is_consecutive"),
    )  # fmt: skip
    chunk = F.shiftright(F.col("position") - 1, CHUNK_BITS)
    # Within a run of consecutive numbers, the change number is the position plus a constant `cn_offset`.
    run = F.struct(
        "position", "origin", (F.col("cn") - F.col("position")).alias("cn_offset"), F.lit(None).cast("bigint").alias("bytes")
    )
    same_high = F.min("high") == F.max("high")  # false only if an update after the chunk's first is 2 GB or larger
    # Totals never decrease, so sorting them restores the queue order. Arrays of numbers are more compact than structs.
    chunks = positioned.groupBy(*QUEUE_KEY, "max_bytes", "max_updates", chunk.alias("chunk_index")).agg(
        F.when(same_high, F.max("high")).alias("common_high"),
        F.when(~same_high, F.sort_array(F.collect_list("high"))).alias("high"),
        F.sort_array(F.collect_list("low")).alias("low"),
        F.sort_array(F.collect_list(F.when(~F.col("is_consecutive"), run))).alias("runs"),
        F.count("*").cast("int").alias("update_count"),
    )
    return chunks.groupBy(*QUEUE_KEY, "max_bytes", "max_updates").agg(
        F.sort_array(F.collect_list(F.struct("chunk_index", "common_high", "high", "low", "runs"))).alias("chunks"),
        F.sum("update_count").cast("int").alias("update_count"),
    )


def _with_limits(updates: DataFrame, *, stores: DataFrame, limits: DataFrame, clock: DataFrame) -> DataFrame:
    """Add the maximum size of a message in bytes (`max_bytes`) and its maximum number of updates (`max_updates`).

    The limits are joined before queues are built, because every join would copy the single large row of a queue.
    """
    store_limit, policy_limit = F.col("s.size_limit"), F.col("p.size_limit")
    store_limits = stores.alias("s").join(clock.alias("p"), "org").select(
        *STORE_KEY, F.coalesce(store_limit, policy_limit).alias("store_limit"), "folders_per_hierarchy_message"
    )  # fmt: skip
    folder_limits = limits.select(*REPLICA_KEY, F.col("size_limit").alias("folder_limit"))
    # Adaptive execution overestimates `store_limits`. Without the hint, it would move all updates of a store to one task.
    joined = updates.join(F.broadcast(store_limits), list(STORE_KEY)).join(folder_limits, list(REPLICA_KEY), "left")
    limit = F.coalesce("folder_limit", "store_limit")
    max_folders = F.when(F.col("folder") == HIERARCHY, F.col("folders_per_hierarchy_message"))
    return joined.withColumns({"max_bytes": limit, "max_updates": F.coalesce(max_folders, F.lit(UNLIMITED))})
