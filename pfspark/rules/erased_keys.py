"""Replace the key of a deleted row with a digest, and match such a digest with the key wherever that still occurs.

An *erased key* takes the place of an encoded key, in a deletion mark or a record. All other rules compare keys as text, so their
inputs must first be `restored` from all keys that they may meet. One that stays erased matches nothing but itself, which is right
because no input has its row.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.rules import predecessors, row_versions
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.graph.dag import rule

FIRST, END = "#", "$"
"""Each erased key starts with `FIRST`, and so sorts between these two. An encoded key starts with a slash."""
KNOWN = "key string, plain string"
"""An erased `key`, and the encoded key for which it stands."""
_HEX_DIGITS = 32


def is_erased() -> Column:
    """Return whether the column `key` is erased."""
    return F.col("key").startswith(FIRST)


def erased() -> Column:
    """Return the erased form of the column `key`, which may have it already. It is stored, so it must never change."""
    return F.when(is_erased(), F.col("key")).otherwise(F.concat(F.lit(FIRST), F.substring(F.sha2("key", 256), 1, _HEX_DIGITS)))


@rule(KNOWN)
def erased_forms(*rows: DataFrame, unless: DataFrame | None = None) -> DataFrame:
    """Return the erased form of each plain key of some `rows`, except for those that occur in `unless`."""
    keys = union_all(*(each.select("key") for each in rows)).where(~is_erased())
    wanted = keys if unless is None else keys.join(unless, "key", "left_anti")
    return wanted.distinct().select(erased().alias("key"), F.col("key").alias("plain"))


@rule(KNOWN)
def known_keys(*rows: DataFrame, among: tuple[DataFrame, ...]) -> DataFrame:
    """Return those erased keys of some `rows` whose plain form occurs `among` others."""
    wanted = union_all(*(each.select("key") for each in rows)).where(is_erased())
    plain = union_all(*(each.select("key") for each in among)).where(~is_erased())
    return plain.select(erased().alias("key"), F.col("key").alias("plain")).join(wanted, "key", "left_semi").distinct()


@rule(amends="rows", needs=("rows", "known"))
def restored(rows: DataFrame, *, known: DataFrame) -> DataFrame:
    """Replace the `KNOWN` erased keys of some rows with their plain forms."""
    return rows.join(known, "key", "left").withColumn("key", F.coalesce("plain", "key")).select(*rows.columns)


@rule(like="rows", inline=True)
def with_plain_keys(rows: DataFrame) -> DataFrame:
    """Return the rows whose key is not erased."""
    return rows.where(~is_erased())


def with_erased_marks(versions: DataFrame, *, up_to: int, key_columns: Iterable[str]) -> DataFrame:
    """Erase the keys of the deletion marks whose number is `up_to` some other. The `key` of any other version becomes null."""
    is_mark = F.isnull("hash") & (F.col("cn") <= up_to)
    return versions.withColumns(
        {"key": F.when(is_mark, erased()), **{each: F.when(~is_mark, F.col(each)) for each in key_columns}}
    )


@rule("batch string, last bigint")
def plain_marks(versions: DataFrame) -> DataFrame:
    """Return each `batch` that has deletion marks with plain keys, and the highest number of these."""
    return versions.where(F.isnull("hash") & ~is_erased()).groupBy("batch").agg(F.max("cn").alias("last"))


def _plain_and_not_waiting(records: DataFrame) -> DataFrame:
    return records.where(~is_erased() & F.isnull("waits_for"))


@rule("key string")
def erasable(records: DataFrame, *, unapplied: DataFrame) -> DataFrame:
    """Return the plain keys of the current `records` whose rows are deleted, and neither wait nor have a loser with values.

    A row also counts as deleted if one of the versions that are still `unapplied` says so. That is safe even if that version
    loses, because a pass restores the key from the table.
    """
    plain = _plain_and_not_waiting(records)
    marks = unapplied.where("hash is null").select(erased().alias("mark")).distinct()
    has_values = F.col("hash").isNotNull() | F.exists(row_versions.heads(), lambda each: each["hash"].isNotNull())
    return plain.join(marks, erased() == F.col("mark"), "left").where(F.col("mark").isNotNull() | ~has_values).select("key")


@rule("key string")
def erasable_before_reseed(records: DataFrame, *, seen: DataFrame, store: str) -> DataFrame:
    """Return the plain keys of the current `records` of a table that has yet to apply a reseed, which may have deleted any row.

    The keys that its hold and its stubs must name stay: those with a conflict, and those with a version from this `store` above
    the `origin` and `cn` that the reseed has `seen`.
    """
    numbers = F.broadcast(seen.agg(F.collect_list(F.struct("origin", "cn")).alias("numbers")))
    has_unseen = F.exists(
        row_versions.heads(), lambda each: each["origin"].startswith(f"{store}~") & ~predecessors.covers(F.col("numbers"), each)
    )
    is_named = has_unseen | (row_versions.count_conflicts() > 0)
    return _plain_and_not_waiting(records).crossJoin(numbers).where(~is_named).select("key")


@rule(amends="records", needs=("records", "keys"))
def with_erased(records: DataFrame, *, keys: DataFrame) -> DataFrame:
    """Erase some `keys` of the records."""
    marked = records.join(keys.withColumn("is_listed", F.lit(True)), "key", "left")
    return marked.withColumn("key", F.when(F.col("is_listed"), erased()).otherwise(F.col("key"))).select(*records.columns)
