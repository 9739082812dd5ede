"""Rows that a pass reads once, and uses both for their hashes and for their values.

They are kept in the encoding of batches. Unlike a checkpoint or a scratch table, that holds every type and name exactly, and a
few rows come back with the query that reads them.
"""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.rules.row_decisions import ROWS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import FEW_ROWS, Evaluator
from pfspark.sync.table.rows import columns, encoding
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import lazy

FEW_BATCHES = 4
"""The number of batches that are fetched with the query that encodes them."""


@dataclass(frozen=True)
class PackedRows:
    """Materialized rows of a portable `schema`. Each of the `batches` has its `body`, and the `keys` and `hashes` of its rows."""

    batches: Relation
    schema: StructType

    def hashes(self) -> DataFrame:
        """Return a graph input with the `key` and the `hash` of each row. It decodes no values."""
        return self.batches.select(struct("keys array<string>, hashes array<bigint>")).unnested(struct(ROWS)).node

    def values(self, spark: SparkSession) -> DataFrame:
        """Return the `key`, the `hash` and the `value_names` of each row."""
        # `decode` expects each body's writer and SHA-256 hash. Neither matters here, so they are filled in.
        bodies = self.batches.frame(spark).selectExpr("'' AS origin", "sha2(body, 256) AS hash", "body")
        rows = encoding.decode(bodies, self.schema, [*range(len(self.schema))], stores_keys=True)
        return rows.select("key", "hash", *columns.value_names(self.schema))


def pack(evaluator: Evaluator, rows: DataFrame, identity: RowIdentity, *, count: int, rows_read: int) -> PackedRows:
    """Hash and encode rows that have a `key` and the columns `c0`, `c1`, ..., and materialize the resulting batches.

    `count` estimates the number of these rows, and `rows_read` the number that Spark scans to produce them.
    """
    # The encoding has columns for replication metadata, of which only `hash` is needed here.
    unused = {each.name: F.lit(None).cast(each.dataType) for each in struct(encoding.VERSION_COLUMNS)}
    hashed = rows.withColumns(unused | {"hash": F.expr(identity.hash)})
    is_few, schema = count <= FEW_ROWS, identity.schema
    encoded = encoding.encode(hashed.repartition(1) if is_few else hashed, schema, stores_keys=True, lists_keys=True)
    batches = lazy(encoded, encoding.WITH_KEYS, rows_read).node
    return PackedRows(evaluator.run_few(batches, FEW_BATCHES) if is_few else evaluator.run(batches), schema)
