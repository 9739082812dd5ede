"""Give the decisions of a pass their values: the table's for the rows to send, and those of batches for the rows to write."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.rules import row_decisions, row_versions
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.row_decisions import TARGETS, RowAction
from pfspark.spark.graph.dag import rule
from pfspark.sync.table import columns
from pfspark.sync.table.batches import BatchReader, in_columns
from pfspark.sync.table.comparison import Comparison
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.sizing import for_join, hinted, lazy


class Values:
    """The rows of a comparison. Its decisions are final once this is made."""

    def __init__(self, comparison: Comparison) -> None:
        """Look up the values that do not simply come from an incoming winner."""
        self._comparison, self._survey, self._evaluator = comparison, comparison.survey, comparison.evaluator
        self._composed: DataFrame | None = None
        if comparison.totals["need_values"]:
            self._compose()

    def outgoing(self) -> DataFrame:
        """Return the new versions with their `key` and `origin`, in the columns of a batch of the table."""
        comparison, table, totals = self._comparison, self._survey.table, self._comparison.totals
        assert table is not None
        identity, spark = RowIdentity(table.schema, self._survey.key), table.spark
        sent = row_decisions.sent_versions(comparison.decisions.frame(spark), settings=comparison.settings.frame(spark))
        rows = table.rows().withColumn("key", F.expr(identity.key))
        if comparison.sends_all_alike:  # this saves a shuffle of the whole table
            versions = rows.crossJoin(F.broadcast(sent.drop("key", "hash").limit(1))).withColumn("hash", F.expr(identity.hash))
        else:
            versions = rows.join(hinted(sent.where("hash is not null"), totals["sent_rows"]), "key")
        deletions = sent.where("hash is null").selectExpr("*", *key_values(table.schema, identity))
        parts = [*[versions] * bool(totals["sent_rows"]), *[deletions] * bool(totals["sent_deletions"])]
        return union_all(*parts or [deletions]).withColumn("lacks", F.lit(None).cast("array<string>"))

    def writes(self) -> DataFrame:
        """Return the changes to the table, as `table_writes` takes them."""
        comparison, schema, totals = self._comparison, self._survey.schema, self._comparison.totals
        reader = comparison.reader
        names: list[Column | str] = ["key", "expected", *columns.value_names(schema), F.lit(False).alias("is_removal")]
        fills_empty_table = totals["written"] == reader.count and not (totals["rows_in_table"] or totals["need_values"])
        if fills_empty_table:  # this too saves a shuffle
            return reader.with_values().withColumn("expected", F.lit(None).cast("bigint")).select(*names)
        decisions, expected, parts = comparison.stored_decisions(), F.col("current").alias("expected"), []
        written = decisions.where(F.col("action") == RowAction.WRITE)
        if totals["written"]:
            winners = written.where("not needs_values").select("key", "winner.origin", "winner.cn", expected)
            parts.append(reader.with_values().join(hinted(winners, totals["written"]), [*row_versions.IDENTITY]))
        if self._composed is not None:
            keys = written.where("needs_values").select("key", expected)
            parts.append(self._composed.join(hinted(keys, totals["need_values"]), "key"))
        parts = [each.select(*names) for each in parts]
        if totals["removed"] or not parts:
            removed = decisions.where(F.col("action") == RowAction.REMOVE).select(
                "key", expected, F.lit(True).alias("is_removal")
            )
            parts.append(removed.selectExpr("*", *key_values(schema, RowIdentity(schema, self._survey.key))))
        return union_all(*parts)

    def _compose(self) -> None:
        comparison, survey, evaluator, spark = self._comparison, self._survey, self._evaluator, self._evaluator.spark
        needy = evaluator.run(_needing_values(comparison.decisions.node))
        heads = evaluator.run(row_versions.live_heads(needy.node, with_losers=comparison.has_mixed_columns))
        spans = {row["origin"]: row for row in evaluator.collect(_spans(heads.node)).to_pylist()}
        manifests = [
            each
            for each in survey.listing.complete
            if (span := spans.get(each.writer)) and each.previous < span["last"] and span["first"] <= each.number
        ]
        reader = BatchReader(survey.listing, manifests, survey.schema)
        self._inputs = comparison.decisions, heads, reader  # their scratch data must last as long as the plans that read it
        versions = reader.with_values()
        if survey.table and comparison.totals["sent_rows"]:
            own = self.outgoing().selectExpr(*row_versions.IDENTITY, "hash", *in_columns(survey.table.schema, survey.schema))
            versions = union_all(versions, own)
        wanted = versions.join(for_join(spark, heads), [*row_versions.IDENTITY], "left_semi")
        names = {name: each.name.lower() for name, each in zip(columns.value_names(survey.schema), survey.schema, strict=True)}
        self._composed = row_versions.composed(heads.frame(spark), versions=wanted, columns=names)
        hashes = self._composed.selectExpr("key", f"{RowIdentity(survey.schema, survey.key).hash} AS composed_hash")
        targets = (
            needy.frame(spark)
            .select("key")
            .join(hashes, "key", "left")
            .selectExpr("*", "composed_hash IS NULL AS is_unavailable")
        )
        comparison.use_targets(evaluator.run(lazy(targets, TARGETS, reader.count).node))


def key_values(schema: StructType, identity: RowIdentity) -> list[str]:
    """Return SQL for the values of a deleted row: its key columns, and nulls."""
    decoded, names = identity.decoded_key(), columns.value_names(schema)
    nulls = (f"CAST(NULL AS {columns.sql_type(each.dataType)})" for each in schema)
    return [f"{decoded.get(index, null)} AS {names[index]}" for index, null in enumerate(nulls)]


@rule(like="decisions")
def _needing_values(decisions: DataFrame) -> DataFrame:
    return decisions.where("needs_values")


@rule("origin string, first bigint, last bigint")
def _spans(heads: DataFrame) -> DataFrame:
    return heads.groupBy("origin").agg(F.min("cn").alias("first"), F.max("cn").alias("last"))
