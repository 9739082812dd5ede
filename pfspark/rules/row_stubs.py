"""Find the losers of conflicts that an edit or a reseed supersedes, and describe each by a *stub*.

The values of such a version may be erased. Its stub keeps it listed until it is settled, and says where to find them.
`row_versions` describes the columns of a version.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import erased_keys, predecessors, row_versions
from pfspark.rules.row_versions import IDENTITY, or_empty
from pfspark.spark.graph.dag import rule

LOSERS = "key string, origin string, cn bigint, made_at timestamp, is_deletion boolean"
STUBS = f"{LOSERS}, table_version bigint, name string, key_columns string"
"""A loser with the version of its writer's table that has it, its key as text for people, and the schema of that key as JSON."""
COMMITS = "origin string, previous bigint, number bigint, version bigint"
"""The numbers of a change set, and the version of the writer's table at which it ends."""


def _as_losers(versions: DataFrame) -> DataFrame:
    return versions.select(*IDENTITY, "made_at", F.isnull("hash").alias("is_deletion"))


@rule(LOSERS)
def superseded_by_edits(decisions: DataFrame) -> DataFrame:
    """Return the losers that the sent versions of a pass supersede."""
    return _as_losers(decisions.select("key", F.inline("superseded_losers")))


@rule(LOSERS)
def unsettled(records: DataFrame, *, later: DataFrame) -> DataFrame:
    """Return the losers in a table's current records that it does not show, and that no `later` version has superseded."""
    losers = records.where("losers is not null").select("key", F.inline(row_versions.losers_unlike("hash")))
    numbers = F.array_append(or_empty(F.col("predecessors")), F.struct("origin", "cn"))
    successors = later.select(erased_keys.erased().alias("later_key"), numbers.alias("numbers"))
    is_same_key = erased_keys.erased() == F.col("later_key")  # either side may have erased it
    is_superseded = is_same_key & predecessors.covers(F.col("numbers"), F.struct("origin", "cn"))
    return _as_losers(losers.join(successors, is_superseded, "left_anti"))


@rule(LOSERS)
def unknown_to_reseed(losers: DataFrame, *, seen: DataFrame, store: str) -> DataFrame:
    """Return the losers from a `store` that lie above the `origin` and `cn` up to which a reseeding table has `seen` them."""
    numbers = F.broadcast(seen.select("origin", F.col("cn").alias("seen")))
    own = losers.where(F.col("origin").startswith(f"{store}~")).join(numbers, "origin", "left")
    return own.where("seen is null or cn > seen").drop("seen")


@rule(STUBS)
def as_stubs(losers: DataFrame, *, commits: DataFrame, numbers_per_commit: int, name: str, key_columns: str) -> DataFrame:
    """Return the stub of each loser. `name` is the SQL expression that describes a key to the user.

    A version's number derives from its commit, but never falls. If its table has started again with lower versions, the end of
    its change set has the row. A settlement comes from no table, and so has no version.
    """
    of_set = F.broadcast(commits.withColumnRenamed("origin", "writer"))
    located = losers.join(of_set, F.expr("origin = writer and cn > previous and cn <= number"), "left")
    ends = located.groupBy(*losers.columns).agg(F.min("version").alias("last"))
    numbered = F.expr(f"cn div {numbers_per_commit}")
    is_settlement = F.col("last").eqNullSafe(0) & (numbered > 0)
    table_version = F.when(~is_settlement, F.least(numbered, F.col("last")))
    return ends.withColumns({"table_version": table_version, "name": F.expr(name), "key_columns": F.lit(key_columns)})


@rule(STUBS)
def without(stubs: DataFrame, *, settled: DataFrame) -> DataFrame:
    """Return the stubs of the losers that are not `settled`."""
    return stubs.join(settled, list(IDENTITY), "left_anti")
