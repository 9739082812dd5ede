"""Give the decisions of a pass their values: the table's for the rows to send, and those of batches for the rows to write.

Decisions have only keys and hashes. The column values are in the table, or in the batches in which change sets are stored. A
version is identified by its writer (`origin`) and its number (`cn`). The *heads* of a key are its winner and, where they can
supply a column that it lacks, the versions that have lost to it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from pyspark.sql import Column, DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.rules import row_decisions, row_versions
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_decisions import TARGETS, RowAction
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.sync.table.change_sets.batches import in_columns, open_batches
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.comparing.decisions import Decisions, decide
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.packed_rows import PackedRows, pack
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import for_join, hinted, hinted_for


def compose_rows(decisions: Decisions) -> tuple[Decisions, PackedRows | None]:
    """Fetch the values of the rows to write that the incoming changes alone do not supply, and decide again with their hashes.

    A key needs this if its winner arrived in an earlier pass, or if the winner lacks a column that a losing version may supply.
    Return the new decisions and the fetched rows, or the same decisions and None if no key needs it.
    """
    if not decisions.totals.need_values:
        return decisions, None
    subject, evaluator, spark = decisions.subject, decisions.evaluator, decisions.evaluator.spark
    table, schema = subject.table, subject.schema
    needy = evaluator.run(_needing_values(decisions.rows.node))
    heads = evaluator.run(row_versions.live_heads(needy.node, with_losers=decisions.mode.has_mixed_columns))
    listing = decisions.inputs.reader.listing
    reader = open_batches(listing, change_sets_with(evaluator, listing.complete, heads), schema, keys_from=())
    versions = reader.with_values()
    if table and decisions.totals.sent_rows:
        own = outgoing_versions(decisions).selectExpr(*row_versions.IDENTITY, "hash", *in_columns(table.schema, schema))
        versions = union_all(versions, own)
    rows = composed_rows(spark, heads, versions, schema)
    packed = pack(evaluator, rows, subject.identity, count=needy.estimated_rows, rows_read=reader.count)
    inputs = replace(decisions.inputs, targets=evaluator.run(_targets(needy.node, composed=packed.hashes())))
    return decide(subject, inputs, decisions.mode), packed


def composed_rows(spark: SparkSession, heads: Relation, versions: DataFrame, schema: StructType) -> DataFrame:
    """Return one row per key of `heads`, with the winner's values and, for columns that it lacks, those of a losing version.

    `heads` must be materialized, and only identifies the versions. `versions` has their column values.
    """
    wanted = versions.join(for_join(spark, heads), [*row_versions.IDENTITY], "left_semi")
    names = {name: each.name.lower() for name, each in zip(columns.value_names(schema), schema, strict=True)}
    return row_versions.composed(heads.frame(spark), versions=wanted, columns=names)


def change_sets_with(evaluator: Evaluator, manifests: Iterable[Manifest], heads: Relation) -> list[Manifest]:
    """Return the change sets that must be read for the values of the `heads`, judging by their writers and number ranges."""
    spans = {row["origin"]: row for row in evaluator.collect(_spans(heads.node)).to_pylist()}
    # A change set has its writer's versions with numbers above `previous`, up to `number`.
    return [
        each
        for each in manifests
        if (span := spans.get(each.writer)) and each.previous < span["last"] and span["first"] <= each.number
    ]


def outgoing_versions(decisions: Decisions) -> DataFrame:
    """Return the row versions that the pass sends, with their `key`, `origin` and values, in the columns of a batch.

    An insertion or an update has the table's current values. A deletion has a null `hash`, and only the values of its key
    columns.
    """
    table, totals = decisions.subject.table, decisions.totals
    assert table is not None
    identity, spark = table.identity(decisions.subject.key), table.spark
    # In a large first copy, every row is sent with the same version. `lacks` is null because a new version has all columns.
    if decisions.shared:  # this saves a shuffle of the whole table
        multiset, computed = decisions.inputs.multiset, {"key": F.expr(identity.key), "hash": F.expr(identity.hash)}
        rows = multiset.as_new_instances() if multiset else table.rows_by_file().withColumns(computed)
        return decisions.shared.add_to(rows, decisions.subject.writer).withColumn("lacks", F.lit(None).cast("array<string>"))
    sent = row_decisions.sent_versions(decisions.rows.frame(spark), settings=decisions.inputs.settings.frame(spark))
    deletions = sent.where("hash is null").selectExpr("*", *_key_values(identity))
    parts = [_with_values(decisions, table, sent)] if totals.sent_rows else []
    # If nothing is sent, the empty `deletions` still supply the columns of the result.
    parts += [deletions] if totals.sent_deletions or not parts else []
    return union_all(*parts).withColumn("lacks", F.lit(None).cast("array<string>"))


def _with_values(decisions: Decisions, table: TableView, sent: DataFrame) -> DataFrame:
    """Return the insertions and updates among the `sent` versions, joined with the values of their rows in the table."""
    packed, multiset, count = decisions.inputs.packed, decisions.inputs.multiset, decisions.totals.sent_rows
    identity, inserted = table.identity(decisions.subject.key), sent.where("hash is not null")
    # `packed` has the changed rows, if only those were read. `multiset` has all rows of a table without a key.
    if packed:
        return packed.values(table.spark).drop("hash").join(hinted_for(packed.batches, inserted, count), "key")
    if multiset:
        return multiset.values_of(inserted, count)
    return table.rows().withColumn("key", F.expr(identity.key)).join(hinted(inserted, count), "key")


def rows_to_write(decisions: Decisions, composed: PackedRows | None) -> DataFrame:
    """Return the rows to insert, update or delete in the table, as the source of the write.

    Each has its `key`, its values, `is_removal`, and the hash that the table's present row is `expected` to have, which is null
    for an insertion. `composed` has the rows that `compose_rows` has fetched. The DataFrame belongs to the Spark session that
    suits a statement over the whole table.
    """
    subject, reader, totals = decisions.subject, decisions.inputs.reader, decisions.totals
    names: list[Column | str] = ["key", "expected", *columns.value_names(reader.schema), F.lit(False).alias("is_removal")]
    if _fills_empty_table(decisions):  # this saves a shuffle of the whole table
        writes = reader.with_values().withColumn("expected", F.lit(None).cast("bigint")).select(*names)
    else:
        parts = [each.select(*names) for each in _written_rows(decisions, composed)]
        writes = union_all(*parts, *([_removed_rows(decisions)] if totals.removed or not parts else []))
    size = max(subject.table.estimated_rows if subject.table else 0, subject.tally.rows, reader.count)
    return decisions.evaluator.sized_dataframe(Relation(lambda _spark: writes, estimated_rows=size))


def readable_decisions(decisions: Decisions) -> Decisions:
    """Return the decisions, materialized if `rows_to_write` will filter them. It does not when it fills an empty table."""
    totals = decisions.totals
    has_writes = totals.written or totals.removed or decisions.subject.table is None
    return decisions.materialized() if has_writes and not _fills_empty_table(decisions) else decisions


def _fills_empty_table(decisions: Decisions) -> bool:
    """Return whether every incoming version is written, into a table that has no rows. The decisions then need not be read."""
    totals = decisions.totals
    return totals.written == decisions.inputs.reader.count and not (totals.rows_in_table or totals.need_values)


def _written_rows(decisions: Decisions, composed: PackedRows | None) -> list[DataFrame]:
    """Return the rows to insert or update, with their values, as up to two DataFrames.

    One has the winners whose values are in the incoming change sets. The other has the `composed` rows, whose values had to be
    fetched separately.
    """
    totals, parts = decisions.totals, []
    written = _with_action(decisions, RowAction.WRITE)
    if totals.written:
        winners = written.where("not needs_values").select("key", "winner.origin", "winner.cn", "expected")
        reader = decisions.inputs.reader
        parts.append(reader.with_values().join(hinted_for(reader.bodies, winners, totals.written), [*row_versions.IDENTITY]))
    if composed:
        rows = composed.values(decisions.evaluator.spark)
        parts.append(rows.join(hinted(written.where("needs_values").select("key", "expected"), totals.need_values), "key"))
    return parts


def _removed_rows(decisions: Decisions) -> DataFrame:
    """Return the rows to delete from the table, flagged with `is_removal`. Of their values, only the key columns are set."""
    removed = _with_action(decisions, RowAction.REMOVE).select("key", "expected", F.lit(True).alias("is_removal"))
    return removed.selectExpr("*", *_key_values(decisions.subject.identity))


def _with_action(decisions: Decisions, action: RowAction) -> DataFrame:
    """Return the decisions for one action, which must be materialized. `expected` is the hash of the table's present row."""
    rows = decisions.rows.frame(decisions.evaluator.spark)
    return rows.where(F.col("action") == action).withColumnRenamed("current", "expected")


def _key_values(identity: RowIdentity) -> list[str]:
    """Return one SQL expression per column for a deleted row: the value decoded from `key` for a key column, or else null."""
    decoded, names = identity.decoded_key(), columns.value_names(identity.schema)
    nulls = (f"CAST(NULL AS {columns.sql_type(each.dataType)})" for each in identity.schema)
    return [f"{decoded.get(index, null)} AS {names[index]}" for index, null in enumerate(nulls)]


@rule(like="decisions")
def _needing_values(decisions: DataFrame) -> DataFrame:
    """Return the decisions whose row to write must be fetched, because the incoming changes alone do not supply its values."""
    return decisions.where("needs_values")


@rule(TARGETS)
def _targets(needy: DataFrame, *, composed: DataFrame) -> DataFrame:
    """Return the hash of the fetched row for each key that needed values, or `is_unavailable` if they were not found."""
    found = needy.select("key").join(composed, "key", "left")
    return found.select("key", F.col("hash").alias("composed_hash"), F.isnull("hash").alias("is_unavailable"))


@rule("origin string, first bigint, last bigint")
def _spans(heads: DataFrame) -> DataFrame:
    """Return the lowest (`first`) and the highest (`last`) version number that the `heads` have for each writer (`origin`)."""
    return heads.groupBy("origin").agg(F.min("cn").alias("first"), F.max("cn").alias("last"))
