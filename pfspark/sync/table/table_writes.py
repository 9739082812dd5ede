"""Write a user's Delta table: create it, add and widen columns, and apply the rows of a pass in one commit.

A DataFrame of *writes* has a `key`, the hash of the row that the table is `expected` to have, `is_removal`, and the `value_names`
of the folder's schema.
"""

from __future__ import annotations

import logging
import re
import uuid
from collections.abc import Iterable, Iterator, Sequence

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql import types as T

from pfspark.errors import RefusedError
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import without_char_padding
from pfspark.storage.delta.quoting import identifier, literal
from pfspark.storage.failures import SPARK_ERRORS, error_text, is_write_conflict, short_cause
from pfspark.sync.table import columns
from pfspark.sync.table.columns import Difference
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.user_table import CHANGE_FEED, TableName, UserTable

logger = logging.getLogger(__name__)

TYPE_WIDENING = "delta.enableTypeWidening"
_CONSTRAINT_PREFIX = "delta.constraints."
_LENGTH_METADATA = "__CHAR_VARCHAR_TYPE_STRING"
_FEED_COLUMNS = {"_change_type", "_commit_version", "_commit_timestamp"}
_NEEDS_COLUMN_MAPPING = re.compile(r"[ ,;{}()\n\t=]")
_RACE = re.compile(
    r"USER_RAISED_EXCEPTION|ALREADY_EXISTS|DELTA_PATH_EXISTS|DELTA_(?:METADATA|PROTOCOL)_CHANGED|SCHEMA_CHANGE_SINCE"
)
_CREATED_BY = "pfspark.createdBy"
_UNRESOLVED_CHAR = "DELTA_MERGE_RESOLVED_ATTRIBUTE_MISSING_FROM_INPUT"
_REFUSAL = re.compile(r"DELTA_\w*(?:CONSTRAINT|INVARIANT|EXCEED_CHAR_VARCHAR|APPEND_ONLY|IDENTITY_COLUMNS)|EXCEED_LIMIT_LENGTH")


class TableChangedError(Exception):
    """Somebody has changed what the pass read. Nothing was written."""


def _refusal(name: TableName, cause: str) -> RefusedError:
    return RefusedError(
        f"Table {name.shown} refuses a row of another site: {cause}. The table is unchanged. Correct the row where it was "
        "written and synchronize that site first, or drop the constraint here."
    )


def widening_statements(table: UserTable, changes: Iterable[Difference]) -> list[str]:
    """Return the statements that a user must run before the table can hold the folder's types."""
    widenings = [each.statement(table.name.sql) for each in changes if not each.is_added]
    if not widenings or table.is_enabled(TYPE_WIDENING):
        return []
    return [f"ALTER TABLE {table.name.sql} SET TBLPROPERTIES ('{TYPE_WIDENING}' = 'true')", *widenings]


def alter(table: UserTable, changes: Iterable[Difference]) -> None:
    """Add and widen columns. Raise RefusedError if Delta does not allow one of the changes."""
    for statement in (each.statement(table.name.sql) for each in sorted(changes, key=lambda each: each.is_added)):
        try:
            with suppress_error_logs():
                table.spark.sql(statement)
        except SPARK_ERRORS as error:
            if is_write_conflict(error) or _RACE.search(error_text(error)):
                raise TableChangedError from error
            raise RefusedError(
                f"Table {table.name.shown} cannot get the columns of the other sites: {short_cause(error)}. Fix that, and run "
                f"`{statement}`."
            ) from error


def check_constraints(table: UserTable, writes: DataFrame, schema: T.StructType, key: Sequence[str]) -> None:
    """Raise RefusedError if a row violates a constraint, before the pass has changed anything."""
    if not (conditions := dict(_constraints(table))):
        return
    values = (F.col(name).alias(each.name) for name, each in zip(columns.value_names(schema), schema, strict=True))
    violated = F.coalesce(*(F.when(~F.expr(each).eqNullSafe(True), F.lit(name)) for name, each in conditions.items()))
    example = F.to_json(F.struct(*map(identifier, key)))
    rows = writes.where("not is_removal").select(*values).select(violated.alias("violated"), example.alias("example"))
    for row in rows.where("violated is not null").limit(1).collect():
        raise _refusal(table.name, f"the row with the key {row['example']} violates {row['violated']}")


def _constraints(table: UserTable) -> Iterator[tuple[str, str]]:
    """Yield the description and the condition of each. A CHAR column would pad a shorter value, and so change it."""
    for name, condition in table.properties.items():
        if name.startswith(_CONSTRAINT_PREFIX):
            yield f"the constraint {name.removeprefix(_CONSTRAINT_PREFIX)} ({condition})", condition
    for field in table.declared_schema:
        column, declared = identifier(field.name), field.metadata.get(_LENGTH_METADATA) or field.dataType.simpleString()
        if not field.nullable:
            yield f"the constraint {field.name} NOT NULL", f"{column} IS NOT NULL"
        if length := re.fullmatch(r"(var)?char\((\d+)\)", declared):
            comparison = "<=" if length[1] else "="
            yield f"the type {declared} of {field.name}", f"{column} IS NULL OR length({column}) {comparison} {length[2]}"


def create(name: TableName, writes: DataFrame, schema: T.StructType, marker: str) -> None:
    """Create a table with its rows in one commit. It gets a change feed, unless the name of a column prevents that."""
    properties = {}
    if any(_NEEDS_COLUMN_MAPPING.search(each) for each in _field_names(schema)):
        properties["delta.columnMapping.mode"] = "name"  # Delta 4.0 refuses rows, a mapping and a feed in one commit
    elif _FEED_COLUMNS.isdisjoint(each.lower() for each in schema.names):
        properties[CHANGE_FEED] = "true"
    rows = writes.select(*columns.value_names(schema)).toDF(*schema.names)
    try:
        with suppress_error_logs():
            if name.path is None:
                # In a catalog, Delta logs the properties of a new table, but not its `userMetadata`.
                writer = rows.writeTo(name.sql).using("delta").tableProperty(_CREATED_BY, marker)
                for key, value in properties.items():
                    writer = writer.tableProperty(key, value)
                writer.create()
            else:
                rows.write.format("delta").options(userMetadata=marker, **properties).save(name.path)
    except SPARK_ERRORS as error:
        if is_write_conflict(error) or _RACE.search(error_text(error)):
            raise TableChangedError from error
        raise


def _field_names(kind: T.DataType) -> Iterator[str]:
    if isinstance(kind, T.StructType):
        for each in kind:
            yield from (each.name, *_field_names(each.dataType))
    elif isinstance(kind, T.ArrayType):
        yield from _field_names(kind.elementType)
    elif isinstance(kind, T.MapType):
        yield from (*_field_names(kind.keyType), *_field_names(kind.valueType))


def merge(table: UserTable, writes: DataFrame, schema: T.StructType, key: Sequence[str], marker: str) -> None:
    """Apply writes in one commit, unless one of their rows is no longer as expected.

    The check is part of the statement, and Delta detects the commits that follow its start. Its error message is the `marker`,
    which thereby enters the table's history. A MERGE takes no `userMetadata` other than through a session setting.

    Raises:
        TableChangedError: If a row or the columns have changed.
        RefusedError: If the table refuses a row.
    """
    if columns.portable(table.spark.sql(f"SELECT * FROM {table.name.sql}").schema) != table.schema:
        raise TableChangedError  # the check would not cover a new column
    targets = [f"target.{identifier(each.name)}" for each in table.schema]
    values = [
        _as_read(target, table.declared_schema[each.name], each) for target, each in zip(targets, table.schema, strict=True)
    ]
    sources = [f"source.{name}" for name in columns.value_names(table.schema)]
    identity, source_view = RowIdentity(table.schema, key, values), f"pfspark_writes_{uuid.uuid4().hex}"
    failure, same_key = f"raise_error({literal(marker)})", _same_key(table, identity, values, sources)
    # Delta evaluates the conditions of all clauses for every joined row, whether it has matched or not. A test for null cannot
    # tell these apart, because Spark removes it if the column is never null before the join.
    has_changed = f"{same_key} AND NOT (source.expected <=> {identity.hash})"
    assignments = [f"{targets[index]} = {source}" for index, source in enumerate(sources) if index not in identity.key_fields]
    inserted = [f"IF(source.expected IS NULL, {sources[0]}, {failure})", *sources[1:]]
    statement = f"""
        MERGE INTO {table.name.sql} AS target USING {source_view} AS source ON {same_key}
        WHEN MATCHED AND IF({has_changed}, {failure}, source.is_removal) THEN DELETE
        {f"WHEN MATCHED THEN UPDATE SET {', '.join(assignments)}" if assignments else ""}
        WHEN NOT MATCHED AND NOT source.is_removal
        THEN INSERT ({", ".join(identifier(each.name) for each in table.schema)}) VALUES ({", ".join(inserted)})"""
    source = writes.selectExpr("key", "expected", "is_removal", *columns.converted_values(schema, table.schema))
    source.createOrReplaceTempView(source_view)
    try:
        with suppress_error_logs():
            _run_merge(source.sparkSession, statement)
    except SPARK_ERRORS as error:
        if is_write_conflict(error) or _RACE.search(error_text(error)):
            raise TableChangedError from error
        if _REFUSAL.search(error_text(error)):
            raise _refusal(table.name, short_cause(error)) from error
        raise
    finally:
        source.sparkSession.catalog.dropTempView(source_view)


def _as_read(column: str, declared: T.StructField, portable: T.StructField) -> str:
    """Return a column as a query reads it, with its CHAR values padded. See `_run_merge`."""
    if not re.search(r"\bchar\(", with_lengths := declared.metadata.get(_LENGTH_METADATA, "")):
        return column
    return columns.converted(column, T.DataType.fromDDL(with_lengths), portable.dataType)


def _run_merge(spark: SparkSession, statement: str) -> None:
    """Change a setting only if the statement fails without that, because some sessions refuse it."""
    try:
        spark.sql(statement).collect()
    except SPARK_ERRORS as error:
        if _UNRESOLVED_CHAR not in error_text(error):
            raise
        logger.info("Repeating the MERGE without the padding of CHAR columns: %s", short_cause(error))
        with without_char_padding(spark):
            spark.sql(statement).collect()


def _same_key(table: UserTable, identity: RowIdentity, targets: Sequence[str], sources: Sequence[str]) -> str:
    """Compare the columns themselves, by which Delta can skip files, unless SQL takes different values for equal."""
    declared = (table.declared_schema[each.name].dataType for each in identity.key_fields.values())
    if any(isinstance(each, columns.FLOATS) or "collate" in each.simpleString() for each in declared):
        return f"{identity.key} = source.key"
    return " AND ".join(f"{targets[index]} = {sources[index]}" for index in identity.key_fields)
