"""Read the rows that a user's table has for some keys, and as little else as its layout allows.

Rows are returned under their `value_names`. The *candidates* are the table's rows within some ranges that include the wanted
keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import unquote

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import FEW_ROWS, Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta.quoting import column
from pfspark.sync.table.delta import data_files, log_files
from pfspark.sync.table.delta.data_files import DataFile
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.rows.packed_rows import PackedRows, pack
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import lazy, with_keys_in

MIN_LOCATED_BYTES = 64 << 20
"""The size below which a table is read with all its columns, whatever its layout. A second query would cost more."""
_LOCATIONS = "file_path string, path string, row_index bigint, partition_values map<string,string>"


def look_up_rows(evaluator: Evaluator, table: UserTable, key: Sequence[str], wanted: Relation, keys: KeyFilter) -> PackedRows:
    """Read and materialize the table's rows whose encoded key is in `wanted`, which must be materialized.

    `keys` has ranges that include all these keys, by which Delta skips files. If that skips too few, only the key columns are
    scanned first, and then the files that have a match are read.
    """
    identity = table.identity(key)
    candidates = table.declared_rows().where(table.projection.condition(keys, key))

    def packed(rows: DataFrame) -> PackedRows:
        keyed = with_keys_in(rows.withColumn("key", F.expr(identity.key)), wanted)
        return pack(evaluator, keyed, identity, count=wanted.estimated_rows, rows_read=table.estimated_rows)

    # `attempt` returns None if the files cannot be read by name. All candidates are then read through the table.
    if _skips_too_little(table, candidates, wanted.estimated_rows):
        found = log_files.attempt(table, lambda: packed(_located_rows(evaluator, table, identity, candidates, wanted)))
        if found:
            return found
    return packed(keys.of_values(table.projection.values(candidates), identity))


def _skips_too_little(table: UserTable, candidates: DataFrame, keys: int) -> bool:
    """Return whether Delta would read so many files for this number of `keys` that scanning the key columns first pays."""
    if table.detail.size < MIN_LOCATED_BYTES or keys > FEW_ROWS or table.has_column_mapping or "_metadata" in table.schema.names:
        return False
    if not {*table.detail.local_columns}.isdisjoint(["_metadata", *table.detail.partition_columns]):
        return False  # the paths of the files would be materialized, and those of a partition have its values
    if log_files.are_hidden(table):  # the scan of the keys would be in vain
        return False
    files = len(candidates.inputFiles())
    return files > 2 * keys or 2 * files > table.detail.files


def _located_rows(
    evaluator: Evaluator, table: UserTable, identity: RowIdentity, candidates: DataFrame, wanted: Relation
) -> DataFrame:
    """Scan only the key columns to find the file and position of each wanted row, and then read only these files.

    Deleted rows cannot reappear, because Delta has applied any deletion vectors in the first scan.
    """
    partitions = [
        text for name in table.detail.partition_columns for text in (F.lit(name.lower()), F.expr(column(name)).cast("string"))
    ]
    located = candidates.select(
        "*",
        F.struct(
            F.col("_metadata.file_path"),
            data_files.path_of_row(F.col("_metadata")).alias("path"),
            F.col("_metadata.row_index"),
            F.create_map(*partitions).cast("map<string,string>").alias("partition_values"),
        ).alias("_metadata"),
    )
    keyed = table.projection.values(located, "_metadata.*").withColumn("key", F.expr(identity.key))
    locations = evaluator.run_few(lazy(with_keys_in(keyed, wanted), _LOCATIONS, table.estimated_rows).node)
    if locations.is_empty:
        return table.projection.values(candidates).limit(0)
    files = [
        DataFile(unquote(row["file_path"]), dict(row["partition_values"]))
        for row in evaluator.collect(_one_per_file(locations.node)).to_pylist()
    ]
    positions = F.broadcast(locations.frame(table.spark).select("path", "row_index"))
    rows = data_files.read_files(table, files, table.schema).join(positions, ["path", "row_index"], "left_semi")
    return rows.select(*columns.value_names(table.schema))


@rule("file_path string, partition_values map<string,string>")
def _one_per_file(locations: DataFrame) -> DataFrame:
    """Reduce the locations of rows to one row for each data file, with its partition values."""
    return locations.groupBy("file_path").agg(F.min_by("partition_values", "row_index").alias("partition_values"))
