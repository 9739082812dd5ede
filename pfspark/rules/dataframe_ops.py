"""Generic DataFrame operations that the phases of a round share: filters, unions and row replacement."""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.keys import ORIGIN_KEY, REPLICA_KEY
from pfspark.spark.graph.dag import Between, Pushdown, rule

BY_RANGES = Pushdown("changes", "ranges", ORIGIN_KEY, {"cn": lambda row: Between(row["cn_min"], row["cn_max"])})


@rule(drives=("changed",), amends="view")
def upsert(view: DataFrame, changed: DataFrame, *, key: Sequence[str]) -> DataFrame:
    """Replace all rows of `view` whose `key` occurs in `changed` with the rows of `changed`."""
    return view.join(changed.select(*key), list(key), "left_anti").unionByName(changed)


@rule(drives=("rows",), amends="view", inline=True)
def append(view: DataFrame, rows: DataFrame) -> DataFrame:
    """Append rows to a view."""
    return view.unionByName(rows)


@rule(like="rows", needs=("rows", "keys"), inline=True)
def in_folders(rows: DataFrame, keys: DataFrame) -> DataFrame:
    """Return the rows whose replica key (org, store, folder) occurs in `keys`."""
    return rows.join(keys.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")


@rule(drives=("keys",), amends="rows", inline=True)
def outside_folders(rows: DataFrame, keys: DataFrame) -> DataFrame:
    """Return the rows whose replica key (org, store, folder) does not occur in `keys`."""
    return rows.join(keys.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti")


@rule(like="changes", needs=("changes", "ranges"), pushdown=BY_RANGES)
def in_ranges(changes: DataFrame, ranges: DataFrame) -> DataFrame:
    """Return the changes whose number falls in one of `ranges`. Each appears once, even if several stores have the range."""
    bounds = ranges.select(*(F.col(name).alias(f"_{name}") for name in (*ORIGIN_KEY, "cn_min", "cn_max")))
    same_origin = reduce(Column.__and__, (F.col(name) == F.col(f"_{name}") for name in ORIGIN_KEY))
    return changes.join(bounds, same_origin & F.col("cn").between(F.col("_cn_min"), F.col("_cn_max")), "left_semi")


@rule(like="rows")
def materialized(rows: DataFrame) -> DataFrame:
    """Return the rows unchanged, so that the result of an `inline` rule is computed once instead of by each consumer."""
    return rows


@rule(like="rows", recomputed=True)
def with_known_count(rows: DataFrame) -> DataFrame:
    """Return the rows unchanged and counted. A large result is not copied: its readers compute it from the rule's inputs."""
    return rows


@rule(like="frames", inline=True)
def union_all(*frames: DataFrame) -> DataFrame:
    """Return the union of the DataFrames by column name. Missing columns are null."""
    return reduce(lambda left, right: left.unionByName(right, allowMissingColumns=True), frames)


@rule("keys", inline=True)
def keys_of(*frames: DataFrame) -> DataFrame:
    """Return the distinct replica keys (org, store, folder) of the DataFrames."""
    return union_all(*(frame.select(*REPLICA_KEY) for frame in frames)).distinct()


@rule("timed_transitions")
def with_round_time(transitions: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Add the organization's current time to replica transitions, as `at`."""
    return transitions.join(clock.select("org", F.col("now").alias("at")), "org")


@rule(like="rows", probed=True)
def sent_now(rows: DataFrame) -> DataFrame:
    """Return the rows that are sent in this round: those whose `send_now` is true."""
    return rows.where("send_now")


@rule(like="rows", probed=True)
def sent_later(rows: DataFrame) -> DataFrame:
    """Return the rows that wait for a later round: those whose `send_now` is false."""
    return rows.where("not send_now")
