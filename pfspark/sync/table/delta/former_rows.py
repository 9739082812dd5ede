"""Find the values that rows had in their local columns when they left a table. Only the table's history has them.

Like the present local values, they are never materialized: only counts are computed before the write that brings them back.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.storage.delta.quoting import column
from pfspark.sync.table.delta import local_columns
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.history import RECENT_COMMITS
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.rows.row_identity import RowIdentity, is_usable_key


@dataclass(frozen=True)
class Wanted:
    """The rows that are about to be inserted, and that the table may have had.

    Attributes:
        rows: The `key` and the `hash` of each, and whether it `is_returning`. Any other row only has the key of a deleted one. It
            gets local values if it equals that row, and if one of the latest commits has removed it.
        count: Their number, and `returning` that of the returning ones.
        key: The names of the key columns, and `keys` a filter that accepts the rows.
    """

    rows: DataFrame
    count: int
    returning: int
    key: Sequence[str]
    keys: KeyFilter


class FormerRows(NamedTuple):
    """The `key` and the `Projection.local_fields` of the rows that were found, if any, and how many may have been missed."""

    rows: DataFrame | None = None
    missing: int = 0


def find(table: UserTable, wanted: Wanted) -> FormerRows:
    """Search the commits that may have removed rows, newest first, until all returning rows are found."""
    removed, found, returning, is_complete = list[DataFrame](), 0, 0, True
    for examined, version in enumerate(_removing_versions(table, wanted)):
        if found == wanted.count or (returning == wanted.returning and examined >= RECENT_COMMITS):
            break
        result = try_read(partial(_with_commit, table, wanted, removed, version), f"Cannot read version {version - 1}")
        if result is None:
            is_complete = False
        elif result[1] > found:
            removed, found, returning = result
    if is_complete and returning < wanted.returning:
        is_complete = table.with_history_from(0).history.at(0) is not None
    rows = _paired(wanted, removed).select("key", *table.projection.local_fields) if removed else None
    return FormerRows(rows, 0 if is_complete else wanted.returning - returning)


def _removing_versions(table: UserTable, wanted: Wanted) -> Iterator[int]:
    """Yield the versions that may have removed keys, newest first. The whole history is read only when it is needed."""
    recent = table.history.commits
    yield from (each.commit.version for each in recent if each.may_remove_keys)
    earlier = table.with_history_from(0).history.commits[len(recent) :] if wanted.returning else ()
    yield from (each.commit.version for each in earlier if each.may_remove_keys)


def _with_commit(table: UserTable, wanted: Wanted, removed: list[DataFrame], version: int) -> tuple[list[DataFrame], int, int]:
    """Add the rows that a commit has removed to those of others. Also count the wanted rows among all, and the returning ones."""
    before, after = (_wanted_rows_in(table, wanted, each) for each in (version - 1, version))
    if before is None:
        return removed, 0, 0
    identifying = ["match"] if wanted.key else ["match", "local_hash", "instance"]
    gone = before if after is None else before.join(after, identifying, "left_anti")
    removed = [*removed, gone.withColumn("version", F.lit(version))]
    [(found, returning)] = _paired(wanted, removed).agg(F.count("*"), F.count_if("is_returning")).collect()
    return removed, found, returning


def _wanted_rows_in(table: UserTable, wanted: Wanted, version: int) -> DataFrame | None:
    """Return the rows of a version that `match` a wanted one, with their local values, or None if it had another key."""
    projection = table.name.projection_of(rows := table.declared_rows(version))
    if wanted.key and not is_usable_key(projection.schema, wanted.key):
        return None
    identity, fields = RowIdentity(projection.schema, wanted.key), table.projection.local_fields
    former = {alias: columns.field_named(projection.all_fields, each.name) for alias, each in fields.items()}
    read = (f"{column(each.name) if each else 'NULL'} AS {alias}" for alias, each in former.items())
    values = projection.values(rows.where(projection.condition(wanted.keys, wanted.key)), *read).select(
        F.expr(identity.key if wanted.key else identity.hash).alias("match"),
        F.expr(identity.hash).alias("former_hash"),
        *(local_columns.converted(alias, former[alias], each) for alias, each in fields.items()),
    )
    matching = rebound(values, wanted.rows.sparkSession).join(_with_match(wanted).select("match"), "match", "left_semi")
    if wanted.key:
        return matching
    # Without a key, only the local values tell which of several equal rows are gone.
    hashed = matching.withColumn("local_hash", F.xxhash64(F.to_json(F.struct(*fields))))
    return hashed.withColumn("instance", F.row_number().over(Window.partitionBy("match", "local_hash").orderBy("match")))


def _with_match(wanted: Wanted) -> DataFrame:
    return wanted.rows.withColumn("match", F.col("key" if wanted.key else "hash"))


def _paired(wanted: Wanted, removed: Sequence[DataFrame]) -> DataFrame:
    """Give each wanted row one of the `removed` ones that match it, starting with the latest removal."""
    same = Window.partitionBy("match")
    former = union_all(*removed).withColumn("position", F.row_number().over(same.orderBy(F.desc("version"))))
    rows = _with_match(wanted).withColumn("position", F.row_number().over(same.orderBy("key")))
    return rows.join(former, ["match", "position"]).where("is_returning or hash = former_hash")
