"""Keys for the rows of a table that has none, so that `row_decisions` treats it like any other.

Each inserted row is an *instance* with a key of its own, `PREFIX/HASH/POSITION`. The prefix names the writer and the pass, so
equal rows stay distinct, and the keys of one append are neighbors in the records. A table does not store these keys. It only
shows how many rows have each hash, and `with_keys` decides which instances those are.
"""

from __future__ import annotations

from enum import Enum, auto

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.rules import predecessors
from pfspark.rules.row_decisions import CHANGED, DISCARDED, ROWS, Wait, is_waiting
from pfspark.spark.graph.dag import rule

HASHES = "hash bigint"
POSITIONS = "hash bigint, position int"
PREFIX = "prefix string, writer string"
"""One row with the start of new keys, and the writer that makes them."""


class Candidates(Enum):
    """The instances for which a row of a table can be taken."""

    PRESENT = auto()
    """Those that the table had at the last pass."""
    FORMER = auto()
    """Also those that it has had and whose deletion is sent, because a RESTORE brings those very rows back."""
    ALL = auto()
    """Also those that it is not known to have had, as in a first pass."""


def new_key(prefix: Column) -> Column:
    """Return the key of a new instance, computed from the columns `hash` and `position`."""
    return F.concat_ws("/", prefix, F.hex("hash"), "position")


def hash_in_key() -> Column:
    """Return the hash with which the instance in the column `key` was inserted."""
    return F.conv(F.element_at(F.split("key", "/"), -2), 16, -10).cast("bigint")


@rule(like="versions", inline=True)
def with_implied_insertions(versions: DataFrame) -> DataFrame:
    """Add the insertion that each deletion implies, which may have been pruned. It tells whether a table has had the instance.

    The key has its hash, its number and the end of its writer's label. The deletion names that writer.
    """
    label, number = (F.element_at(F.split("key", "/"), position) for position in (2, 3))
    writers = F.array_append(F.coalesce("predecessors.origin", F.array()), F.col("origin"))
    insertion = {
        "origin": F.get(F.filter(writers, lambda each: each.endswith(F.concat(F.lit("~"), label))), 0),
        "cn": F.conv(number, 16, 10).cast("bigint"),
        "hash": hash_in_key(),
        "predecessors": F.lit(None).cast(predecessors.TYPE),
    }
    return versions.union(versions.where("hash is null").withColumns(insertion).where("origin is not null"))


def with_positions(rows: DataFrame, *order: Column) -> DataFrame:
    """Add each row's `position` among those with the same `hash`, from 1. Equal rows need no `order`."""
    return rows.withColumn("position", F.row_number().over(Window.partitionBy("hash").orderBy(*order or [F.col("hash")])))


def with_positions_in_place(rows: DataFrame, repeated: DataFrame | None) -> DataFrame:
    """Return `with_positions`, given the `repeated_hashes` if there are any. The other rows are not shuffled."""
    if repeated is None:
        return rows.withColumn("position", F.lit(1))
    single = rows.join(repeated, "hash", "left_anti").withColumn("position", F.lit(1))
    return single.unionByName(with_positions(rows.join(repeated, "hash", "left_semi")))


@rule("hash bigint, copies bigint")
def count_copies(rows: DataFrame) -> DataFrame:
    """Return how many rows have each hash."""
    return rows.groupBy("hash").agg(F.count(F.lit(1)).alias("copies"))


@rule(HASHES)
def added_rows(after: DataFrame, *, before: DataFrame) -> DataFrame:
    """Return the hash of each row that a table has gained. Equal rows count as often as they occur."""
    return after.select("hash").exceptAll(before.select("hash"))


@rule(HASHES)
def repeated_hashes(rows: DataFrame) -> DataFrame:
    """Return the hashes that several rows have."""
    return count_copies(rows).where("copies > 1").select("hash")


def _is_in_table() -> Column:
    """Return whether the table had a record's instance at the last pass. An edit that waits to be sent inverts the record."""
    return F.col("hash").isNotNull() != is_waiting(Wait.SEND)


@rule(like="records", inline=True)
def without_unsent_deletions(records: DataFrame) -> DataFrame:
    """Leave out the records of instances whose deletion is not sent, so that `with_keys` takes an equal row for a new one."""
    return records.where(F.col("hash").isNull() | ~is_waiting(Wait.SEND))


@rule(ROWS, inline=True)
def with_keys(rows: DataFrame, *, records: DataFrame, versions: DataFrame, prefix: DataFrame, among: Candidates) -> DataFrame:
    """Return the instances that the table has, given the `POSITIONS` of its rows. A row that matches no known one is new.

    The instances that it had come first, and of these the ones that no site has deleted. All sites thus take the same instance
    for deleted, so a row that two of them delete is deleted once. A withdrawn instance that a site has deleted precedes its twin.

    Args:
        rows: The `POSITIONS` of all rows.
        records: All current records.
        versions: The incoming `row_versions.VERSIONS`.
        prefix: The `PREFIX`.
        among: The instances that a row can be.
    """
    arrived = versions.groupBy("key").agg(
        F.bool_or(F.isnull("hash")).alias("is_deleted"), F.collect_set("origin").alias("origins")
    )
    known = records.join(arrived, "key", "full").crossJoin(F.broadcast(prefix))
    if among is not Candidates.ALL:
        is_former = F.lit(among is Candidates.FORMER) & F.expr("winner is not null and winner.hash is null")
        known = known.where(F.col("hash").isNotNull() | is_waiting(Wait.SEND) | is_former)
    has_deletion = F.expr("is_deleted is true or (winner is not null and winner.hash is null)")
    is_discarded, is_own = F.col("waits_for").eqNullSafe(DISCARDED), F.expr("array_contains(origins, writer) is true")
    rank = F.struct(~_is_in_table(), ~(is_discarded & has_deletion), F.isnull("hash"), has_deletion, ~is_own)
    ranked = known.select("key", F.coalesce("hash", hash_in_key()).alias("hash"), rank.alias("rank"))
    candidates = with_positions(ranked, F.col("rank"), F.desc("key"))
    matched = rows.join(candidates, ["hash", "position"], "left").crossJoin(F.broadcast(prefix))
    return matched.select(F.coalesce("key", new_key(F.col("prefix"))).alias("key"), "hash")


@rule(CHANGED)
def as_insertions(rows: DataFrame, *, settings: DataFrame) -> DataFrame:
    """Return the `ROWS` of new instances as changed keys."""
    return rows.crossJoin(F.broadcast(settings)).select(
        "key",
        F.col("number").alias("commit_cn"),
        F.col("latest_at").alias("commit_at"),
        F.lit(None).cast("bigint").alias("hash_before"),
        F.col("hash").alias("hash_after"),
    )


@rule(CHANGED, drives=("rows", "records"))
def as_recounted(rows: DataFrame, *, records: DataFrame) -> DataFrame:
    """Return the keys to compare if some hashes are counted again: those of their `records`, and those that new `rows` get."""
    keys = rows.select("key").union(records.select("key")).distinct()
    unknown = {"commit_cn": "bigint", "commit_at": "timestamp", "hash_before": "bigint", "hash_after": "bigint"}
    return keys.withColumns({name: F.lit(None).cast(kind) for name, kind in unknown.items()})


@rule(ROWS, drives=("rows",))
def with_recounted_keys(
    rows: DataFrame, *, changed: DataFrame, records: DataFrame, versions: DataFrame, prefix: DataFrame
) -> DataFrame:
    """Return `with_keys` for only some `ROWS`. No instance other than the `changed` ones may be taken for one of them."""
    return with_keys(
        with_positions(rows.select("hash")),
        records=records.join(changed, "key", "left_semi"),
        versions=versions,
        prefix=prefix,
        among=Candidates.PRESENT,
    )


@rule(ROWS, inline=True)
def recorded_rows(records: DataFrame) -> DataFrame:
    """Return the instances that the table had according to its `records`."""
    return records.where(_is_in_table()).select("key", F.coalesce("hash", hash_in_key()).alias("hash"))


@rule(POSITIONS, inline=True)
def without_concurrent_edits(after: DataFrame, *, before: DataFrame, as_read: DataFrame) -> DataFrame:
    """Return the rows that a table would have `after` a write if no user had changed it from `as_read` to `before`."""
    return with_positions(after.unionAll(as_read).exceptAll(before))
