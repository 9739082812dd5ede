"""Append or merge the `Writes` of a pass into a user's Delta table, in one commit."""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from pyspark.sql import DataFrame, SparkSession, Window
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.rules import row_instances
from pfspark.spark import connect
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.runtime.tuning import limiting_file_rows, without_char_padding
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.storage.delta.quoting import column, literal
from pfspark.storage.failures import SPARK_ERRORS, error_text, is_write_conflict, short_cause
from pfspark.sync.table.delta import constraints, local_columns, nested_nulls, schema_changes, unsupported_expressions
from pfspark.sync.table.delta.collisions import yielding_to_others
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import (
    TableBusyError,
    TableChangedError,
    is_failed_expression,
    is_race,
    is_refusal,
    is_unsupported_expression,
    storable_cause,
)
from pfspark.sync.table.delta.writes import ROWS_PER_FILE, Writes
from pfspark.sync.table.remedies import UnresolvedError
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import hinted

logger = logging.getLogger(__name__)
_changing_settings = threading.RLock()
"""Keeps overlapping passes from restoring a setting out of order."""

MERGE_ATTEMPTS = 3
MAX_PARTITIONS = 1_000
"""The most partitions that a MERGE names in its condition."""
_UNRESOLVED_CHAR = "DELTA_MERGE_RESOLVED_ATTRIBUTE_MISSING_FROM_INPUT"
_ALWAYS_GENERATED = "DELTA_IDENTITY_COLUMNS_EXPLICIT_INSERT_NOT_SUPPORTED"


def append(table: UserTable, writes: Writes) -> None:
    """Insert rows with a commit that reads nothing, and so conflicts with no other writer.

    The check that their keys are new precedes the commit. A key that a user inserts in between then occurs twice, and is
    reported.

    Raises:
        TableChangedError: If the table has got one of the keys.
        RefusedError: If it refuses a row.
    """
    # A table that has never had rows needs no lookup of the keys: any row in it counts as a change.
    latest = latest_rows(table)
    if writes.key and not (latest if table.is_unwritten else _present_rows(table, writes)).isEmpty():
        raise TableChangedError
    options = {"userMetadata": writes.marker, "maxRecordsPerFile": str(writes.rows_per_file)}
    with explaining_failures(table, writes):
        _appended_rows(table, writes).writeTo(table.name.sql).options(**options).append()


def _appended_rows(table: UserTable, writes: Writes) -> DataFrame:
    """Return the rows to append under the table's column names, with the local values of those that come back."""
    computed = local_columns.computed_columns(table, writes.key)
    if writes.former is None:
        return writes.in_key_order().named(table.schema).drop(*computed)
    rows = replace(writes, rows=local_columns.with_former_values(writes.rows, writes)).in_key_order().rows
    listed = zip(columns.converted_values(writes.schema, table.schema), table.schema.names, strict=True)
    fields = table.projection.local_fields
    local = (local_columns.former_or_default(alias, each, writes).alias(each.name) for alias, each in fields.items())
    return rows.select(*(F.expr(value).alias(name) for value, name in listed), *local).drop(*computed)


def merge(table: UserTable, writes: Writes) -> None:
    """Apply writes, unless one of their rows is no longer as expected.

    The check is part of the statement, and Delta detects the commits that follow its start. Open-source Delta also aborts it if
    anybody appends to a partition that it has read. It is then repeated, for only the partitions of its rows.

    Raises:
        TableChangedError: If a row or the columns have changed.
        TableBusyError: If Delta aborts every attempt.
        RefusedError: If the table refuses a row.
    """
    latest_rows(table)  # this raises if the columns have changed, which the check in the MERGE would miss
    source = _merge_source(table, writes) if writes.key else _merge_source_without_key(table, writes)
    view = f"pfspark_writes_{uuid.uuid4().hex}"
    source.createOrReplaceTempView(view)
    try:
        with explaining_failures(table, writes), _limiting_files(source.sparkSession, writes):
            for attempt in range(1, MERGE_ATTEMPTS + 1):
                narrowing = _partition_conditions(table, writes) if attempt > 1 else []
                try:
                    return _run_merge(source.sparkSession, _merge_statement(table, writes, view, narrowing))
                except SPARK_ERRORS as error:
                    if not is_write_conflict(error):
                        raise
                    if attempt == MERGE_ATTEMPTS:
                        raise TableBusyError from error
                    logger.info("Repeating the MERGE into %s: %s", table.name.shown, short_cause(error))
    finally:
        source.sparkSession.catalog.dropTempView(view)


@contextmanager
def _limiting_files(spark: SparkSession, writes: Writes) -> Iterator[None]:
    """Make a MERGE of large rows keep its files small. That takes a session setting, which other writes do without."""
    if writes.rows_per_file >= ROWS_PER_FILE:
        yield
        return
    with _changing_settings, limiting_file_rows(spark, writes.rows_per_file):
        yield


def _splits_updates(table: UserTable) -> bool:
    """Return whether an update is made by a removal and an insertion, because Delta lets no statement update an identity column.

    That would lose the values of local columns. With those, Delta refuses the update unless that column is local or in the key.
    """
    return table.has_identity_column and not table.detail.local_columns


def _merge_source(table: UserTable, writes: Writes) -> DataFrame:
    """Return the source of the MERGE for a table with a key: the writes, converted to the table's column types.

    If it `_splits_updates`, the insertion has `may_match` false, so that it does not match the row which is being removed.
    """
    values = columns.converted_values(writes.schema, table.schema)
    rows = writes.rows.selectExpr("key", "expected", "is_removal", "true AS may_match", *values)
    if not _splits_updates(table):
        return local_columns.with_former_values(rows, writes)
    removals = rows.where("expected IS NOT NULL").withColumn("is_removal", F.lit(True))
    inserted = {"may_match": F.col("expected").isNull(), "expected": F.lit(None).cast("bigint")}
    return removals.unionByName(rows.where("NOT is_removal").withColumns(inserted))


def _merge_source_without_key(table: UserTable, writes: Writes) -> DataFrame:
    """Return the source of the MERGE for a table without a key, whose rows are matched by their hash.

    A statement cannot tell equal rows apart. So it removes all of them, and inserts again those that are to stay. It counts them
    itself, and thus keeps any that a user has added since the pass read the table. A removal `is_short` if the table has fewer
    such rows than are to be removed, which makes the MERGE fail. A row that `stays` has the values of its local columns.
    """
    names, no_hash = columns.value_names(table.schema), F.lit(None).cast("bigint").alias("expected")
    names += table.projection.local_fields
    removals = (
        writes.rows.where("expected IS NOT NULL").groupBy(F.col("expected").alias("hash")).agg(F.count("*").alias("removed"))
    )
    present = _present_rows(table, writes, has_local_values=True).withColumn("is_present", F.lit(True))
    # `position` numbers the equal rows from 1. The first yields the removal, and each beyond `removed` yields an insertion.
    counted = row_instances.with_positions(removals.join(present, "hash", "left")).withColumn(
        "is_short", F.count("is_present").over(Window.partitionBy("hash")) < F.col("removed")
    )
    roles = F.array_compact(F.array(F.expr("IF(position = 1, true, NULL)"), F.expr("IF(position > removed, false, NULL)")))
    replaced = counted.withColumn("is_removal", F.explode(roles)).select(
        F.expr("IF(is_removal, hash, NULL) AS expected"),
        "is_removal",
        "is_short",
        F.expr("NOT is_removal AS stays"),
        *(F.expr(f"IF(is_removal, NULL, {name}) AS {name}") for name in names),  # Delta stores the source, and reads it twice
    )
    values = map(F.expr, columns.converted_values(writes.schema, table.schema))
    inserted = writes.new_rows.select("key", no_hash, "is_removal", F.lit(False).alias("is_short"), *values)
    inserted = local_columns.with_former_values(inserted, writes).drop("key")
    return replaced.unionByName(inserted, allowMissingColumns=True).withColumn("may_match", F.col("is_removal"))


def _merge_statement(table: UserTable, writes: Writes, view: str, narrowing: Sequence[str]) -> str:
    """Return the MERGE that applies the writes in a temporary `view`, and fails if a row is no longer as expected.

    Its error message is the marker, which thereby enters the table's history as a part of the statement. A MERGE takes no
    `userMetadata` other than through a session setting. `narrowing` has further conditions on the target's partitions.
    """
    names, failure = table.schema.names, f"raise_error({literal(writes.marker)})"
    present = [table.projection.as_read(column("target", name), name) for name in names]
    identity = RowIdentity(table.schema, writes.key, present)
    same_key = f"source.may_match AND {_same_key(table, identity, present)}"
    in_bounds = table.projection.condition(writes.keys, writes.key, "target")  # Delta skips files by the target alone
    # Delta evaluates the conditions of all clauses for every joined row, whether it has matched or not. A test for null cannot
    # tell these apart, because Spark removes it if the column is never null before the join.
    has_changed = f"{same_key} AND NOT (source.expected <=> {identity.hash})" if writes.key else "source.is_short"
    computed = local_columns.computed_columns(table, writes.key)
    values = {name: value for name, value in _new_values(table).items() if name not in computed}
    [first, *others] = values.values()
    inserted = [f"IF(source.expected IS NULL, {first}, {failure})", *others]  # this fails if a row to change has gone
    return f"""
        MERGE INTO {table.name.sql} AS target USING {view} AS source ON {" AND ".join((same_key, in_bounds, *narrowing))}
        WHEN MATCHED AND IF({has_changed}, {failure}, source.is_removal) THEN DELETE
        {_update_clause(table, values, writes.key) if writes.key else ""}
        {_reinsertion_clause(table, values, computed) if writes.former is not None or not writes.key else ""}
        WHEN NOT MATCHED THEN INSERT ({", ".join(map(column, values))}) VALUES ({", ".join(inserted)})"""


def _new_values(table: UserTable) -> dict[str, str]:
    """Return SQL for the value that each replicated column gets from the source of a MERGE, by its name."""
    return {
        name: nested_nulls.as_declared(f"source.{value}", table.projection.fields[name].dataType)
        for value, name in zip(columns.value_names(table.schema), table.schema.names, strict=True)
    }


def _update_clause(table: UserTable, values: Mapping[str, str], key: Sequence[str]) -> str:
    """Return the clause that updates the columns beside the key, or nothing if the source of the MERGE has no updates."""
    if _splits_updates(table):
        return ""
    assignments = [f"{column('target', name)} = {value}" for name, value in values.items() if name.lower() not in key]
    return f"WHEN MATCHED THEN UPDATE SET {', '.join(assignments)}" if assignments else ""


def _reinsertion_clause(table: UserTable, values: Mapping[str, str], computed: Collection[str]) -> str:
    """Return the clause that inserts the rows that stay or come back with their local values, if the table has local columns."""
    if not (fields := table.projection.local_fields):
        return ""
    inserted = {**values, **{each.name: f"source.{alias}" for alias, each in fields.items() if each.name not in computed}}
    names = ", ".join(map(column, inserted))
    return f"WHEN NOT MATCHED AND source.stays THEN INSERT ({names}) VALUES ({', '.join(inserted.values())})"


def _same_key(table: UserTable, identity: RowIdentity, targets: Sequence[str]) -> str:
    """Return the SQL condition under which a row of the table has the key of a source row.

    It compares the key columns themselves, by which Delta can skip files. For floats and collated strings, SQL takes different
    values for equal, so it compares the encoded keys instead. Without a key, it compares the hashes of the whole rows.
    """
    if not identity.key_fields:
        return f"{identity.hash} = source.expected"
    if not all(columns.is_compared_exactly(table.projection.fields[each.name]) for each in identity.key_fields.values()):
        return f"{identity.key} = source.key"
    values = columns.value_names(table.schema)
    return " AND ".join(f"{targets[index]} = source.{values[index]}" for index in identity.key_fields)


def _partition_conditions(table: UserTable, writes: Writes) -> list[str]:
    """Return conditions on the target that hold for the partitions in which the written keys are now, or will be.

    They keep a repeated MERGE from conflicting with writes to other partitions. The list is empty if no partition column is
    usable, or if the keys are in too many partitions.
    """
    names = dict(zip(table.schema.names, columns.value_names(table.schema), strict=True))
    replicated = (each for each in table.detail.partition_columns if each in names)
    usable = [each for each in replicated if columns.is_compared_exactly(table.projection.fields[each])]
    if not usable:
        return []
    literals = [f"{columns.as_literal(names[each], table.schema[each].dataType)} AS {names[each]}" for each in usable]
    new_rows = writes.new_rows.selectExpr(*columns.converted_values(writes.schema, table.schema))
    found = _present_rows(table, writes).selectExpr(*literals).union(new_rows.selectExpr(*literals)).distinct()
    partitions = found.limit(MAX_PARTITIONS + 1).collect()
    if not 0 < len(partitions) <= MAX_PARTITIONS:
        return []
    values = {each: sorted({row[names[each]] for row in partitions}) for each in usable}
    return [f"({' OR '.join(f'''{column("target", name)} <=> {each}''' for each in values[name])})" for name in usable]


def _run_merge(spark: SparkSession, statement: str) -> None:
    """Run a MERGE. If Delta cannot resolve it because of CHAR columns, repeat it with their padding switched off.

    The setting is changed only after such a failure, because some sessions refuse the change.
    """
    try:
        spark.sql(statement)
    except SPARK_ERRORS as error:
        if _UNRESOLVED_CHAR not in error_text(error):
            raise
        logger.info("Repeating the MERGE without the padding of CHAR columns: %s", short_cause(error))
        with _changing_settings, without_char_padding(spark):
            spark.sql(statement)


def latest_rows(table: UserTable, condition: str = "true", *, has_local_values: bool = False) -> DataFrame:
    """Return the table's rows that meet an SQL condition, from its latest version, in the columns `c0`, `c1`, ...

    With `has_local_values`, the `Projection.local_fields` follow. Raise TableChangedError if these columns have changed since
    `table` was opened.
    """
    rows = connect.statement(table.spark, f"SELECT * FROM {table.name.sql}")
    latest, local = table.name.projection_of(rows), table.projection.local_fields if has_local_values else {}
    if latest.schema != table.schema or (has_local_values and latest.local_fields != local):
        raise TableChangedError
    return table.projection.values(rows.where(condition), *(f"{column(each.name)} AS {alias}" for alias, each in local.items()))


def _present_rows(table: UserTable, writes: Writes, *, has_local_values: bool = False) -> DataFrame:
    """Return the rows that the table now has for the keys that are about to be written.

    If the table has no key, return all rows whose `hash` is that of a row which is to be removed.
    """
    # The condition has ranges of column values that include the wanted rows, so that Delta can skip files.
    rows = latest_rows(table, table.projection.condition(writes.keys, writes.key), has_local_values=has_local_values)
    # `rebound` moves the query to the session of the writes, with which it is joined.
    rows, identity = rebound(rows, writes.rows.sparkSession), table.identity(writes.key)
    if not writes.key:
        removed = writes.rows.selectExpr("expected AS hash")
        return rows.withColumn("hash", F.expr(identity.hash)).join(hinted(removed, writes.count), "hash", "left_semi")
    return rows.withColumn("key", F.expr(identity.key)).join(hinted(writes.rows.select("key"), writes.count), "key", "left_semi")


@contextmanager
def explaining_failures(table: UserTable, writes: Writes) -> Iterator[None]:
    """Guard the block that commits `writes`: turn a concurrent change into TableChangedError, and a refusal into RefusedError."""
    try:
        with yielding_to_others(table, writes.marker), suppress_error_logs():
            yield
    except SPARK_ERRORS as error:
        if is_race(error):
            raise TableChangedError from error
        if _ALWAYS_GENERATED in error_text(error):
            raise UnresolvedError(
                f"Table {table.name.shown} cannot take the rows of other sites, because Delta lets no statement write a column "
                "that is GENERATED ALWAYS AS IDENTITY. The table is unchanged. Replace it with one in which the column is "
                "GENERATED BY DEFAULT AS IDENTITY.",
                lambda commands: f"To only send its changes instead, {commands.with_direction('send').repeat()}",
            ) from error
        if remedy := schema_changes.feature_remedy(table, error):
            raise RefusedError(f"Table {table.name.shown} lacks a feature that the replicated columns need. {remedy}") from error
        if is_unsupported_expression(error):
            raise unsupported_expressions.refusal(writes.rows.sparkSession, table, error) from error
        may_be_violation = is_refusal(error) or is_failed_expression(error)
        if may_be_violation and (refusal := constraints.find_refusal(table, writes.new_rows, writes.schema, writes.key)):
            raise refusal from error
        if is_refusal(error) and (unmet := local_columns.find_requirement(table)):
            raise RefusedError(
                f"Table {table.name.shown} refuses the new rows of other sites, because {unmet.cause}. The table is unchanged. "
                f"{unmet.remedy}."
            ) from error
        if is_refusal(error):
            cause = storable_cause(error, table.name)
            raise RefusedError(
                f"Table {table.name.shown} refuses the rows of other sites: {cause}. The table is unchanged."
            ) from error
        raise
