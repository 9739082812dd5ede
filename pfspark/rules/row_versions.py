"""The versions of a table's row, and their winner. The result depends only on the set of versions.

The `origin` of a version is its writer: one table at one store. Its `cn` grows with the version of that table, and its `hash`
is null for a deletion. As with items, a version dominates those in its `predecessors`. It also dominates all earlier ones of its
writer, so the list leaves that writer out, and is null if it would be empty.

What is known about a key is kept in three columns: the `winner`, the other undominated versions (`losers`), and the merged
predecessor lists (`superseded`). The last two are null in the usual case, which then needs no higher-order function.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import reduce
from operator import and_

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import Action
from pfspark.model.table import ROW_VERSION, ROW_VERSION_FIELDS
from pfspark.rules import predecessors
from pfspark.rules.items import precedence
from pfspark.spark.graph.dag import rule

FIELDS = tuple(ROW_VERSION_FIELDS)
IDENTITY = ("key", "origin", "cn")
SETTLING_RANK = -1
"""The `rank` of a version that only repeats a winner. An edit has 0, and a row that must yield has less than either."""
CONTESTED = f"key string, winner {ROW_VERSION}, losers array<{ROW_VERSION}>, known {predecessors.TYPE}"
"""The undominated versions of a key, and the predecessor list that includes all its versions."""
HEADS = "key string, origin string, cn bigint, position int"


def declared(separator: str, *, without: Collection[str] = ()) -> str:
    """Return the DDL of a version's fields and `predecessors`. The `separator` is a space, or a colon within a struct."""
    types = {**ROW_VERSION_FIELDS, "predecessors": predecessors.TYPE}
    return ",".join(f"{name}{separator}{type}" for name, type in types.items() if name not in without)


VERSIONS = f"key string, {declared(' ')}"
_NEW = f"struct<{declared(':')}>"


def or_empty(values: Column) -> Column:
    """Return an empty array in place of null."""
    return F.coalesce(values, F.array())


def or_null(values: Column) -> Column:
    """Return null in place of an empty array."""
    return F.when(F.size(values) > 0, values)


def heads() -> Column:
    """Return the undominated versions of a key, the winner first."""
    return F.concat(F.array_compact(F.array("winner")), or_empty(F.col("losers")))


def losers_unlike(*hashes: str) -> Column:
    """Return the `conflicts` of a key, without those whose hash is in one of some columns, or null if it has no `losers`."""
    return F.filter(
        "losers", lambda each: reduce(and_, (~each["hash"].eqNullSafe(F.col(one)) for one in ("winner.hash", *hashes)))
    )


def count_conflicts() -> Column:
    """Return the number of a key's `conflicts`."""
    return F.when(F.col("losers").isNull(), 0).otherwise(F.size(losers_unlike()))


def number_of(version: Column) -> Column:
    """Return a version as an entry of a predecessor list."""
    return F.struct(version["origin"].alias("origin"), version["cn"].alias("cn"))


def all_known() -> Column:
    """Return the predecessor list that includes all known versions of a key."""
    numbers = predecessors.merged(F.concat(or_empty(F.col("superseded")), F.transform(heads(), number_of)))
    return F.when(F.col("winner").isNull(), predecessors.empty()).otherwise(numbers)


def _stored(version: Column) -> Column:
    return F.struct(*(version[name].alias(name) for name in FIELDS))


def _is_dominated(version: Column, others: Column, superseded: Column) -> Column:
    has_successor = F.exists(others, lambda other: (other["origin"] == version["origin"]) & (other["cn"] > version["cn"]))
    return has_successor | predecessors.covers(or_empty(superseded), version)


def _winners_first(versions: Column) -> Column:
    """Sort versions like those of an item, except that a lower `rank` loses in any case."""

    def sortable(each: Column) -> Column:
        action = F.when(each["hash"].isNull(), Action.DELETE).otherwise(Action.MODIFY)
        keys = each["rank"], *precedence(action, each["made_at"], each["origin"], each["cn"])
        return F.struct(*(key.alias(f"key_{index}") for index, key in enumerate(keys)), each.alias("version"))

    return F.sort_array(F.transform(versions, sortable), asc=False)["version"]


def with_versions(rows: DataFrame, version: Column, more: Column) -> DataFrame:
    """Update `winner`, `losers` and `superseded` with a new `version` and an array of `more` new ones. Either may be null."""
    winner, more = F.col("winner"), more.cast(f"array<{_NEW}>")
    follows_winner = winner.isNull() | ((winner["origin"] == version["origin"]) & (winner["cn"] < version["cn"]))
    is_only_head = follows_winner & version["predecessors"].isNull() & more.isNull() & F.col("losers").isNull()
    new = F.when(version.isNotNull() & ~is_only_head, F.concat(F.array(version), or_empty(more)))
    # Usually there is no new version, or one that just follows the winner. Then `_new` is null, and nothing needs resolving.
    is_simple = F.col("_new").isNull()

    predecessor_lists = F.concat(or_empty(F.col("superseded")), F.flatten(F.array_compact(F.col("_new.predecessors"))))
    candidates = F.array_distinct(F.concat(heads(), F.transform("_new", _stored)))
    undominated = F.filter("_candidates", lambda each: ~_is_dominated(each, F.col("_candidates"), F.col("superseded")))
    resolved = (
        rows.withColumn("_new", new)
        .withColumns(
            {
                "superseded": F.when(is_simple, F.col("superseded")).otherwise(or_null(predecessors.merged(predecessor_lists))),
                "_candidates": F.when(~is_simple, candidates),
            }
        )
        .withColumn("_heads", F.when(~is_simple, _winners_first(undominated)))
    )
    columns = {
        "winner": F.when(version.isNull(), winner).when(is_simple, _stored(version)).otherwise(F.get("_heads", 0)),
        "losers": F.when(is_simple, F.col("losers")).otherwise(or_null(F.slice("_heads", 2, F.size("_heads")))),
    }
    return resolved.withColumns(columns).drop("_new", "_candidates", "_heads")


def with_only_version(rows: DataFrame, version: Column) -> DataFrame:
    """Make a `version` the `winner` of its key, which must have no other version.

    Spark expands a filter's columns before it simplifies them, which for those of `with_versions` would never end.
    """
    winner = F.when(version.isNull(), F.col("winner")).otherwise(_stored(version))
    return rows.withColumns({"winner": winner, "superseded": F.coalesce(version["predecessors"], "superseded")})


@rule(f"key string, version {_NEW}, more array<{_NEW}>", inline=True)
def by_key(versions: DataFrame, *, are_keys_unique: bool) -> DataFrame:
    """Return one `version` of each key, and any `more`. The keys of one change set are unique, which saves a shuffle."""
    version = F.struct(*FIELDS, "predecessors")
    if are_keys_unique:
        return versions.select("key", version.alias("version"), F.lit(None).cast(f"array<{_NEW}>").alias("more"))
    listed = versions.groupBy("key").agg(F.collect_list(version).alias("all"))
    return listed.select("key", F.get("all", 0).alias("version"), or_null(F.slice("all", 2, F.size("all"))).alias("more"))


def _resolved(keys: DataFrame) -> DataFrame:
    """Return the `winner`, the `losers` and the `superseded` versions of each `key` in the result of `by_key`."""
    unknown = {"winner": ROW_VERSION, "losers": f"array<{ROW_VERSION}>", "superseded": predecessors.TYPE}
    unresolved = keys.withColumns({name: F.lit(None).cast(kind) for name, kind in unknown.items()})
    resolved = with_versions(unresolved, F.col("version"), F.col("more"))
    # Spark pushes no filter below a generator. It would otherwise repeat each step for each of its uses, in every filter.
    return resolved.select("key", F.inline(F.array(F.struct(*unknown))))


@rule(f"key string, winner {ROW_VERSION}, losers array<{ROW_VERSION}>")
def winners(versions: DataFrame) -> DataFrame:
    """Return the undominated versions of each key."""
    return _resolved(by_key(versions, are_keys_unique=False)).select("key", F.col("winner").cast(ROW_VERSION), "losers")


@rule(CONTESTED, needs=("versions", "keys"))
def heads_of(versions: DataFrame, *, keys: DataFrame) -> DataFrame:
    """Return the undominated versions of some keys."""
    resolved = _resolved(by_key(versions.join(keys, "key", "left_semi"), are_keys_unique=False))
    return resolved.select("key", F.col("winner").cast(ROW_VERSION), "losers", all_known().alias("known"))


@rule("key string, origin string, cn bigint")
def conflicts(versions: DataFrame) -> DataFrame:
    """Return the undominated versions that lose. One that equals the winner is no conflict."""
    contested = by_key(versions, are_keys_unique=False).where("more is not null")
    losers = _resolved(contested).select("key", "winner", F.inline("losers"))
    return losers.where("not hash <=> winner.hash").select(*IDENTITY).distinct()


@rule("key string, origin string, cn bigint")
def undominated(versions: DataFrame) -> DataFrame:
    """Return the winners and the losers."""
    return _resolved(by_key(versions, are_keys_unique=False)).select("key", F.inline(heads())).select(*IDENTITY).distinct()


def _is_survivor() -> Column:
    """Return whether the version in the columns `origin` and `cn` is undominated, given what is known about its key."""
    is_winner = F.expr("origin = winner.origin and cn = winner.cn")
    return F.when(is_winner, True).otherwise(~_is_dominated(F.struct("origin", "cn"), heads(), F.col("superseded")))


@rule("key string, origin string, cn bigint")
def survivors(versions: DataFrame, *, records: DataFrame) -> DataFrame:
    """Return the versions that no version in the `records` dominates. Dropping the others changes no winner and no conflict."""
    known = records.select("key", "winner", "losers", "superseded")
    return versions.select(*IDENTITY).distinct().join(known, "key", "left").where(_is_survivor()).select(*IDENTITY)


@rule(like="versions")
def dominated(versions: DataFrame) -> DataFrame:
    """Return the versions that another one dominates. They keep any further columns."""
    contested = by_key(versions, are_keys_unique=False).where("more is not null")
    known = _resolved(contested).where("winner is not null").select("key", "winner", "losers", "superseded")
    return versions.join(known, "key").where(~_is_survivor()).select(*versions.columns)


@rule(HEADS)
def live_heads(records: DataFrame, *, with_losers: bool) -> DataFrame:
    """Return the winners, and if required the losers, that have values. Their `position` is in the order of precedence."""
    listed = records.where("winner.hash is not null").select(
        "key", F.posexplode(heads() if with_losers else F.array("winner")).alias("position", "head")
    )
    return listed.where("head.hash is not null").groupBy("key", "head.origin", "head.cn").agg(F.min("position").alias("position"))


def composed(heads: DataFrame, *, versions: DataFrame, columns: dict[str, str]) -> DataFrame:
    """Return the row that a table shows for each key of the `live_heads`, unless the values of one of them are missing.

    It is the winner's row. But a writer cannot erase a column that its table lacked, so that value comes from the best version
    that has the column.

    Args:
        heads: The result of `live_heads`.
        versions: Versions with their values, and with the names of the columns that each `lacks`.
        columns: The name under which each column of values occurs in `lacks`.
    """

    def best(column: str, name: str) -> Column:
        is_absent = F.coalesce(F.array_contains("lacks", name), F.lit(False))
        return F.min_by(column, F.struct(is_absent, "position")).alias(column)

    joined = heads.join(versions, list(IDENTITY), "left")
    values = (best(column, name) for column, name in columns.items())
    return joined.groupBy("key").agg(F.every(F.col("hash").isNotNull()).alias("is_complete"), *values).where("is_complete")
