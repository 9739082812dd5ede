"""Read single data files of a user's Delta table. Delta skips files only by their statistics, and never by their names.

The callers fall back to a query of the table if a catalog keeps its files to itself.

A table's `schema` is portable, and rows are returned under its `value_names`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import ArrayType, DataType, MapType, StructField, StructType

from pfspark.spark.data.conversion import to_arrow
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.delta.quoting import column, literal
from pfspark.sync.table.delta import log_files
from pfspark.sync.table.delta.details import COLUMN_MAPPING
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import Checksum, sized_checksums

MAX_FILES = 10_000
"""The most files, and the most commits, that are read by name."""
_SCHEME = re.compile(r"^[\w+.-]+:(//[^/]*)?")
PHYSICAL_NAME = "delta.columnMapping.physicalName"
_FILES = "path string, partition_values map<string,string>, version bigint"
_ACTION = "struct<path:string,partitionValues:map<string,string>,dataChange:boolean,deletionVector:struct<cardinality:bigint>>"


@dataclass(frozen=True)
class DataFile:
    """A Parquet file, with the text of its `partition_values` by the lower-case name that the column has in the log."""

    path: str
    partition_values: Mapping[str, str | None]
    version: int = 0
    """The commit that has added or removed it, if that matters."""


@dataclass(frozen=True)
class FileChanges:
    """The files that some commits have added and removed, other than with a deletion vector."""

    added: Sequence[DataFile]
    removed: Sequence[DataFile]
    has_deletion_vectors: bool
    stored: StructType
    """The table's portable schema, with the names that the files have."""

    @property
    def may_have_copied_rows(self) -> bool:
        """Whether the files may include unchanged rows, because a commit has rewritten a file or used a deletion vector."""
        rewriting = {each.version for each in self.added} & {each.version for each in self.removed}
        return self.has_deletion_vectors or bool(rewriting)


def changed_files(table: UserTable, versions: Collection[int]) -> FileChanges | None:
    """Return the data files that the commits with these `versions` have added and removed, or None if they cannot be read."""
    if len(versions) > MAX_FILES or (stored := _stored_schema(table)) is None:
        return None
    # `attempt` returns None if the read fails, or if the catalog forbids access to the files.
    return log_files.attempt(table, lambda: _read_changes(table, versions, stored))


def _stored_schema(table: UserTable) -> StructType | None:
    """Return the portable schema with the names that the files have. Under column mapping, only the log has these names.

    Return None if the log cannot be read or lacks a column, or if the mapping is by ID rather than by name.
    """
    if not table.has_column_mapping:
        return table.schema
    if table.detail.properties[COLUMN_MAPPING].lower() != "name" or (logged := log_files.logged_schema(table)) is None:
        return None
    fields = {each["name"]: each for each in logged["fields"]}
    has_all_columns = fields.keys() >= {*table.schema.names}
    return StructType([_stored_field(each, fields[each.name]) for each in table.schema]) if has_all_columns else None


def _stored_field(field: StructField, logged: Mapping[str, Any]) -> StructField:
    """Return a field under its physical name, at any depth. `logged` is its JSON in the Delta log."""
    return StructField(logged["metadata"][PHYSICAL_NAME], _stored_type(field.dataType, logged["type"]))


def _stored_type(kind: DataType, logged: Any) -> DataType:
    """Return a type with its nested fields renamed to their physical names. `logged` is its JSON in the Delta log."""
    if isinstance(kind, StructType):
        fields = {each["name"]: each for each in logged["fields"]}
        return StructType([_stored_field(each, fields[each.name]) for each in kind])
    if isinstance(kind, ArrayType):
        return ArrayType(_stored_type(kind.elementType, logged["elementType"]))
    if isinstance(kind, MapType):
        return MapType(_stored_type(kind.keyType, logged["keyType"]), _stored_type(kind.valueType, logged["valueType"]))
    return kind


def _read_changes(table: UserTable, versions: Collection[int], stored: StructType) -> FileChanges | None:
    """Read the log files of some commits, and return the data files that they have added and removed.

    Files with a deletion vector are left out, because only Delta can tell their rows, and `has_deletion_vectors` reports them.
    Return None if there are too many files, or if the log omits the partition values of one. The same holds for a file that is
    said to change no data: any writer can claim that, but the file may also be an old one that is only listed again.
    """
    paths = [log_files.path_in_log(table, f"{version:020}.json") for version in versions]
    actions = log_files.file_reader(table).schema(f"add {_ACTION}, remove {_ACTION}").json(paths)
    changes = actions.select(
        F.coalesce("add", "remove").alias("file"),
        F.isnotnull("add").alias("is_added"),
        log_files.version_of_file().alias("version"),
    )
    rows = to_arrow(changes.where("file IS NOT NULL").select("file.*", "is_added", "version").limit(MAX_FILES + 1)).to_pylist()
    lacks_partition = any(row["partitionValues"] is None for row in rows if table.detail.partition_columns)
    if len(rows) > MAX_FILES or lacks_partition or not all(row["dataChange"] for row in rows):
        return None
    files: dict[bool, list[DataFile]] = {True: [], False: []}
    for row in (each for each in rows if each["deletionVector"] is None):
        path = unquote(row["path"]) if _SCHEME.match(row["path"]) else f"{table.detail.location}/{unquote(row['path'])}"
        values = {name.lower(): value for name, value in row["partitionValues"] or ()}
        files[row["is_added"]].append(DataFile(path, values, row["version"]))
    return FileChanges(files[True], files[False], any(row["deletionVector"] for row in rows), stored)


def read_files(table: UserTable, files: Sequence[DataFile], in_files: StructType, *, locates: bool = True) -> DataFrame:
    """Read some Parquet files of the table directly, and return their rows in the columns `c0`, `c1`, ...

    `in_files` is the table's schema with the names that the files have. With `locates`, each row also has its file's `path` and
    `version`, and its `row_index`. That costs several times as much as reading the rows. The rows of a partitioned table have
    these columns even without `locates`: only the log has their partition values, so each row must be joined with its file.
    """
    partitioned = {each.lower() for each in table.detail.partition_columns if each not in table.detail.local_columns}
    stored = StructType(
        [each for name, each in zip(table.schema.names, in_files, strict=True) if name.lower() not in partitioned]
    )
    reader = log_files.file_reader(table).option("recursiveFileLookup", "true")  # it takes no values from directory names
    rows = reader.schema(stored).parquet(*(each.path for each in files))
    stored_values = [F.expr(column(name)).alias(f"stored_{position}") for position, name in enumerate(stored.names)]
    values = []
    for name, field, in_file in zip(columns.value_names(table.schema), table.schema, in_files.names, strict=True):
        if field.name.lower() in partitioned:
            value = f"partition_values[{literal(in_file.lower())}]"
        else:
            value = f"stored_{stored.names.index(in_file)}"
        value = f"CAST({value} AS {columns.sql_type(field.dataType)})"
        # `as_read` pads CHAR values and drops VOID fields, as for rows that are read through the table.
        values.append(f"{table.projection.as_read(value, field.name)} AS {name}")
    if not (locates or partitioned):
        return rows.select(*stored_values).selectExpr(*values)
    metadata = rows.metadataColumn("_metadata")  # the table may have a column of that name
    located = rows.select(*stored_values, path_of_row(metadata).alias("path"), metadata["row_index"].alias("row_index"))
    described = Relation.of(({**vars(each), "path": _SCHEME.sub("", each.path)} for each in files), _FILES).frame(table.spark)
    # Every row must find its file, or it would be left out unnoticed.
    is_known = F.coalesce(F.col("version") >= 0, F.raise_error("A data file has another path than the log says."))
    return (
        located.join(F.broadcast(described), "path", "left").where(is_known).selectExpr(*values, "path", "row_index", "version")
    )


def net_checksum(evaluator: Evaluator, table: UserTable, changes: FileChanges, rows: int) -> Checksum:
    """Return the checksum of the added files minus that of the removed ones. `rows` estimates how many rows that reads."""
    row_hash = f"{table.identity().hash} AS hash"

    def hashes(files: Sequence[DataFile], others: Sequence[DataFile]) -> DataFrame:
        # A file that one commit has added and another has removed need not be read.
        by_path = {each.path: each for each in files}
        surplus = Counter(each.path for each in files) - Counter(each.path for each in others)
        if not surplus:
            return table.spark.range(0).toDF("hash")
        return read_files(table, [by_path[path] for path in surplus], changes.stored, locates=False).selectExpr(row_hash)

    sides = [hashes(changes.added, changes.removed), hashes(changes.removed, changes.added)]
    added, removed = sized_checksums(evaluator, sides, rows)
    return added - removed


def path_of_row(metadata: Column) -> Column:
    """Return the decoded path of a row's file, without a scheme and an authority, which writers spell in different ways."""
    encoded = F.regexp_replace(metadata["file_path"], _SCHEME.pattern, "")
    return F.url_decode(F.replace(encoded, F.lit("+"), F.lit("%2B")))
