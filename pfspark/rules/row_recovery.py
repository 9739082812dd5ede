"""Correct the records of a table that lack a part of its history, before `row_decisions` compares its rows with them."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.rules import predecessors, row_instances, row_versions
from pfspark.rules.row_decisions import DISCARDED, NULL_KEY, REPEATED, ROWS, Wait
from pfspark.rules.row_versions import or_empty
from pfspark.spark.graph.dag import rule

WITHDRAWN = "origin string, above bigint, is_own boolean"
"""A writer whose versions `above` a number may be withdrawn, and whether the table has sent them itself."""
_UNKNOWN_HASH = 0
"""Stands for a row that the table has had, but whose version is pruned. Any row differs from it, and so does none."""


@rule(row_versions.VERSIONS, adds="position bigint", inline=True)
def proven_versions(versions: DataFrame, *, written: DataFrame, settings: DataFrame, written_cn: DataFrame) -> DataFrame:
    """Return the versions that the table is known to have had, each with a `position` in its history.

    These are the table's own, and those that equal its rows after a write of the sync that the records lack. `written` has
    these rows, and `written_cn` has the number of that commit, or no row if there is none.
    """
    # Doubling leaves room to place a write after the versions that were sent with the same commit's number.
    marked = versions.crossJoin(F.broadcast(settings))
    own = marked.where("origin = writer").withColumn("position", 2 * F.col("cn"))
    others = marked.where("origin != writer").crossJoin(F.broadcast(written_cn))
    equal = others.join(written.withColumnRenamed("hash", "written"), "key", "left").where("hash <=> written")
    columns = (*versions.columns, "position")
    return own.select(*columns).union(equal.withColumn("position", 2 * F.col("written_cn") + 1).select(*columns))


@rule(amends="records", needs=("proven",))
def with_proven(records: DataFrame, *, proven: DataFrame) -> DataFrame:
    """Bring the records up to date with the `proven_versions` that they have not seen."""
    explicit = records.withColumn("explicit", F.coalesce("seen", row_versions.all_known()))
    number = F.struct("origin", "cn")
    known = proven.join(explicit.select("key", "explicit"), "key", "left")
    new = known.where(~predecessors.covers(or_empty(F.col("explicit")), number)).groupBy("key").agg(
        F.max(F.struct("position", "hash")).alias("last"),
        F.flatten(F.collect_list(F.array_append(or_empty(F.col("predecessors")), number))).alias("lineage"),
    )  # fmt: skip
    is_proven, seen = F.col("last").isNotNull(), predecessors.merged(F.concat(or_empty(F.col("explicit")), F.col("lineage")))
    columns = {
        "hash": F.when(is_proven, F.col("last.hash")).otherwise(F.col("hash")),
        "seen": F.when(is_proven, seen).otherwise(F.col("seen")),
    }
    return explicit.join(new, "key", "full").withColumns(columns).select(*records.columns)


@rule(ROWS)
def expected_rows(versions: DataFrame, *, cursors: DataFrame) -> DataFrame:
    """Return the rows of a table that shows every winner up to some `cursors`, which have an `origin` and its `last` number."""
    applied = versions.join(F.broadcast(cursors), "origin").where("cn <= last").select(*versions.columns)
    return row_versions.winners(applied).select("key", "winner.hash").where("hash is not null")


@rule("key string", drives=("after", "before"))
def changed_keys(after: DataFrame, *, before: DataFrame) -> DataFrame:
    """Return the keys whose `ROWS` differ between two versions of a table."""
    signed = after.withColumn("sign", F.lit(1)).union(before.withColumn("sign", F.lit(-1)))
    return signed.groupBy("key", "hash").agg(F.sum("sign").alias("surplus")).where("surplus != 0").select("key")


@rule(amends="records", needs=("versions",))
def with_unedited_rows(records: DataFrame, *, rows: DataFrame, edited: DataFrame, versions: DataFrame) -> DataFrame:
    """Make the records agree with the table's `rows`, except for the `edited` keys.

    Such a row is the winner or an older version, even if that version is pruned. A key without any `versions` is left alone, so
    that its row is sent again.
    """
    unedited = versions.select("key").distinct().join(edited, "key", "left_anti").withColumn("is_unedited", F.lit(True))
    present = unedited.join(rows.groupBy("key").agg(F.min("hash").alias("current")), "key", "left")
    row_hash = F.when(F.col("is_unedited"), F.col("current")).otherwise(F.col("hash"))
    return records.join(present, "key", "full").withColumn("hash", row_hash).select(*records.columns)


@rule(amends="records", needs=("records", "withdrawn"))
def without_withdrawn(records: DataFrame, *, withdrawn: DataFrame, versions: DataFrame, has_key: bool) -> DataFrame:
    """Make the records forget their winners and losers if one of these may be `WITHDRAWN`. All `versions` then arrive again.

    The table's own withdrawn edit is unsent again, and follows only what the table had seen before the fork, unless another site
    has replaced it since. A row that the table has from the withdrawn edit of another one is discarded, unless its key has a
    version that stays.
    """
    ranges = F.broadcast(withdrawn.agg(F.collect_list(F.struct(*withdrawn.columns)).alias("ranges")))

    def ranges_with(version: Column) -> Column:
        return F.filter("ranges", lambda each: (each["origin"] == version["origin"]) & (each["above"] < version["cn"]))

    def before_own_fork(number: Column) -> Column:
        fork = F.array_min(F.filter(ranges_with(number), lambda each: each["is_own"])["above"])
        return F.struct(number["origin"].alias("origin"), F.coalesce(fork, number["cn"]).alias("cn"))

    marked = records.crossJoin(ranges).withColumn(
        "is_affected", F.exists(row_versions.heads(), lambda each: F.size(ranges_with(each)) > 0)
    )
    capped = F.transform(F.coalesce("seen", row_versions.all_known()), before_own_fork)
    # Within a lambda function, Spark would resolve `winner` to the alias that replaces it below.
    has_own_winner = F.exists(ranges_with(F.col("winner")), lambda each: each["is_own"])
    affected = marked.where("is_affected").withColumns({"seen": capped, "has_own_winner": has_own_winner})
    known = versions.join(affected.select("key", "seen", F.struct("winner.origin", "winner.cn").alias("number")), "key")
    had = known.where(predecessors.covers(F.col("seen"), F.struct("origin", "cn"))).select(*versions.columns)
    former = row_versions.winners(had).select("key", F.col("winner.hash").alias("former"))
    # `is_superseded` is null for a key that has no version any more.
    follows_winner = F.coalesce(F.array_contains("predecessors", F.col("number")), F.lit(False))
    staying = known.groupBy("key").agg(F.bool_or(follows_winner).alias("is_superseded"))

    is_own, is_deletion = F.col("has_own_winner"), F.isnull("winner.hash")
    is_unsent = is_own & ~F.col("is_superseded").eqNullSafe(True)
    unedited = F.coalesce("former", F.lit(_UNKNOWN_HASH)) if has_key else F.when(is_deletion, row_instances.hash_in_key())
    # Without a key, the other branch can have the same row as another instance, which must then go too.
    is_orphan = (F.isnull("is_superseded") | (is_own & F.lit(not has_key))) & F.expr("hash is not null and waits_for is null")
    waits_for = F.when(is_unsent, F.when(is_deletion, REPEATED).otherwise(Wait.SEND)).when(is_orphan, DISCARDED)
    forgotten = {
        "hash": F.when(is_unsent, unedited).otherwise(F.col("hash")),
        "waits_for": waits_for.otherwise(F.col("waits_for")),
        **{name: F.when(F.lit(False), F.col(name)) for name in ("winner", "losers", "superseded")},
    }
    corrected = affected.join(former, "key", "left").join(staying, "key", "left").withColumns(forgotten)
    return marked.where("not is_affected").select(*records.columns).union(corrected.select(*records.columns))


@rule("key string, before bigint, after bigint, is_overtaken boolean", drives=("before", "after"))
def missing_edits(before: DataFrame, after: DataFrame, *, present: DataFrame, has_key: bool) -> DataFrame:
    """Return the edits between two versions of a table that its `present` rows do not show. All inputs are `ROWS`.

    With a key, `before` and `after` are the hashes of its row. Without one, the `key` must be the hash as text, and they are the
    numbers of such rows. Null stands for no row. An edit `is_overtaken` if the table has neither of the two.
    """
    value = F.min("hash") if has_key else F.count(F.lit(1))
    sides = {"before": before, "after": after, "present": present}
    first, second, third = (rows.groupBy("key").agg(value.alias(name)) for name, rows in sides.items())
    edits = first.join(second, "key", "full").where("not before <=> after").where(F.col("key") != NULL_KEY)
    missing = edits.join(third, "key", "left").where("not present <=> after")
    return missing.select("key", "before", "after", F.expr("not present <=> before").alias("is_overtaken"))


@rule("key string")
def repeated_deletions(records: DataFrame) -> DataFrame:
    """Return the keys whose withdrawn deletions the table is about to send again."""
    return records.where(F.col("waits_for") == REPEATED).select("key")
