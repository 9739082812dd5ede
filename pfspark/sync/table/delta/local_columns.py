"""Keep the values of a table's local columns, which this site's file does not list, when a statement writes whole rows.

The values go from the table back into it within one statement. They are never materialized, because scratch files can be in the
lake. While rows are processed, these columns have the positional names `local_0`, `local_1`, ...
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructField, StructType

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.query.sql import as_typed
from pfspark.rules import row_instances
from pfspark.spark.scratch.checkpoint import rebound
from pfspark.storage.delta.quoting import column, identifier
from pfspark.sync.table.delta import expressions, log_files
from pfspark.sync.table.delta.details import CONSTRAINT_PREFIX, read_detail
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.layouts import DEFAULT_EXPRESSION, not_null_check
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import RowIdentity

_GENERATING_FEATURES = frozenset({"generatedColumns", "identityColumns"})
_KEPT_METADATA = ("comment", DEFAULT_EXPRESSION, "EXISTS_DEFAULT", columns.LENGTH_METADATA)


class Requirement(NamedTuple):
    """What refuses the new rows of other sites, which have no local values: a clause that says so, and the remedy."""

    cause: str
    remedy: str


def computed_columns(table: UserTable, key: Sequence[str]) -> set[str]:
    """Return the columns that a write must leave to Delta, because a replicated or a former value could be wrong for them.

    These are the local columns that Delta always generates, and the listed ones beside the key that it computes from local ones.
    """
    if not (table.detail.local_columns and _GENERATING_FEATURES.intersection(table.detail.features)):
        return set()
    computed, local = set[str](), table.detail.local_columns
    for name, metadata in (log_files.column_metadata(table) or {}).items():
        expression = metadata.get(log_files.GENERATION_EXPRESSION)
        is_always_identity = log_files.IDENTITY_STEP in metadata and not metadata.get(log_files.IDENTITY_ACCEPTS_VALUES)
        reads_local = expression and not expressions.uses_only(expression, table.schema, local)
        if (name in local and (expression or is_always_identity)) or (reads_local and name.lower() not in key):
            computed.add(name)
    return computed


def carried_fields(table: UserTable, *, keeps_schema: bool) -> dict[str, StructField]:
    """Return the local columns whose values an overwrite must supply, by their positional names. Delta computes generated ones.

    Raise RefusedError if the overwrite cannot keep a column: it writes no identity values, and without `keeps_schema` it would
    make a generated column plain.
    """
    fields, generated = table.projection.local_fields, set[str]()
    if not (fields and _GENERATING_FEATURES.intersection(table.detail.features)):
        return fields
    if (logged := log_files.column_metadata(table)) is None:
        if not keeps_schema:
            raise _cannot_keep(table, "its catalog does not show which of them Delta generates")
        return fields
    for name, metadata in logged.items():
        is_local, expression = name in table.detail.local_columns, metadata.get(log_files.GENERATION_EXPRESSION)
        if is_local and log_files.IDENTITY_STEP in metadata:
            raise _cannot_keep(table, f"{name} is an identity column")
        if expression and (is_local or not expressions.uses_only(expression, table.schema, table.detail.local_columns)):
            if not keeps_schema:
                raise _cannot_keep(table, f"its columns change, and Delta would then no longer generate {name}")
            generated.add(name)
    return {alias: each for alias, each in fields.items() if each.name not in generated}


def with_local_values(table: UserTable, writes: Writes, present: DataFrame, fields: dict[str, StructField]) -> DataFrame:
    """Return the values of the rows that replace a table's `present` ones, followed by the local `fields`.

    A row gets the local values of the present row with its key, or else its former ones or the defaults. Without a key, the rows
    are paired one by one with those that are equal in the columns which both have. Raise RefusedError if they cannot be paired.
    """
    matched = _matched_columns(table, writes)
    identity = RowIdentity(matched, writes.key)
    match = f"{identity.key if writes.key else identity.hash} AS hash"

    def with_match(rows: DataFrame, schema: StructType, others: list[str]) -> DataFrame:
        packed = f"struct({', '.join(others)}) AS others"
        hashed = rows.selectExpr(*columns.converted_values(schema, matched), packed).selectExpr(match, "others")
        numbered = hashed if writes.key else row_instances.with_positions(hashed)
        return numbered.select(*(each for each in numbered.columns if each != "others"), "others.*")

    names = columns.value_names(writes.schema)
    present = with_match(rebound(present, writes.rows.sparkSession), table.schema, [*fields, "true AS is_present"])
    if writes.former is not None:  # only a table with a key has these, and their encoded key is what matches
        former = rebound(writes.former, present.sparkSession).selectExpr("key AS hash", *fields, "true AS is_present")
        present = present.unionByName(former.join(present, "hash", "left_anti"))
    new = with_match(writes.rows, writes.schema, names)
    if writes.key and not present.groupBy("hash").count().where("count > 1").join(new, "hash", "left_semi").isEmpty():
        raise _cannot_keep(table, "several of its rows have the same key", "Delete all but one row of each key")
    values = (
        F.when(F.isnotnull("is_present"), F.col(alias)).otherwise(_default(each)).alias(alias) for alias, each in fields.items()
    )
    return new.join(present, ["hash"] if writes.key else ["hash", "position"], "left").select(*names, *values)


def _matched_columns(table: UserTable, writes: Writes) -> StructType:
    """Return the columns by which the table's rows are paired with new ones, each in the wider of its two types."""
    own = StructType([each for each in table.schema if each.name.lower() in writes.key or not writes.key])
    shared = [each for each in writes.schema if columns.field_named(own, each.name)]
    if not shared or len(shared) < len(writes.key):
        raise _cannot_keep(table, "it lacks the columns that identify the replicated rows")
    try:
        return StructType(columns.combined(StructType(shared), own).fields[: len(shared)])
    except columns.IncompatibleError as error:
        raise _cannot_keep(table, f"its rows cannot be paired with the replicated ones: {error}") from error


def _default(field: StructField) -> Column:
    """Return the value that a new row gets in a local column."""
    return F.expr(as_typed(field.metadata.get(DEFAULT_EXPRESSION, "NULL"))).cast(field.dataType)


def converted(alias: str, former: StructField | None, field: StructField) -> Column:
    """Return the value of a local column in its present type, given the `former` field as which an earlier version has it."""
    if former is None:
        return _default(field).alias(alias)
    return F.col(alias) if former.dataType == field.dataType else F.col(alias).try_cast(field.dataType).alias(alias)


def with_former_values(rows: DataFrame, writes: Writes) -> DataFrame:
    """Add the local values of the rows that come back to some writes. Such a row `stays`, and the others have nulls."""
    if writes.former is None:
        return rows
    return rows.join(rebound(writes.former, rows.sparkSession).withColumn("stays", F.lit(True)), "key", "left")


def former_or_default(alias: str, field: StructField, writes: Writes) -> Column:
    """Return the value that an inserted row gets in a local column, for the result of `with_former_values`."""
    return _default(field) if writes.former is None else F.when(F.col("stays"), F.col(alias)).otherwise(_default(field))


def named(alias: str, field: StructField) -> Column:
    """Return a local column under its own name, with its comment, its default and its length."""
    return F.col(alias).alias(field.name, metadata={key: field.metadata[key] for key in _KEPT_METADATA if key in field.metadata})


def not_null_stand_ins(table: UserTable) -> Iterator[str]:
    """Yield the statements that add a CHECK constraint for each NOT NULL of a local column, which a new schema would lose."""
    for each in (each for each in table.projection.local_fields.values() if not each.nullable):
        alter, name = f"ALTER TABLE {table.name.sql}", not_null_check(each.name)
        yield f"{alter} DROP CONSTRAINT IF EXISTS {name}"  # an interrupted pass may have added it
        yield f"{alter} ADD CONSTRAINT {name} CHECK ({column(each.name)} IS NOT NULL)"


def find_requirement(table: UserTable) -> Requirement | None:
    """Return a NOT NULL or a CHECK constraint on local columns alone that their defaults do not satisfy, if the table has one."""
    alter, fields = f"ALTER TABLE {table.name.sql}", table.projection.local_fields.values()
    required = [each for each in fields if not (each.nullable or DEFAULT_EXPRESSION in each.metadata)]
    if not (required or table.detail.local_constraints):
        return None
    logged = log_files.column_metadata(table) or {}
    generated = {name for name, each in logged.items() if {log_files.GENERATION_EXPRESSION, log_files.IDENTITY_STEP} & {*each}}
    for each in (each for each in required if each.name not in generated and DEFAULT_EXPRESSION not in logged.get(each.name, ())):
        removal = run_sql(f"{alter} ALTER COLUMN {column(each.name)} DROP NOT NULL")
        cause = f"its local column {each.name} is NOT NULL and has no default"
        return Requirement(cause, f"Give that column a default, or {removal}")
    defaults = table.spark.sql("SELECT 0").select(
        *(_default(each).alias(each.name) for each in fields if each.name not in generated)
    )
    properties = read_detail(table.spark, table.name).properties
    for name in (each for each in table.detail.local_constraints if each in properties):
        # The evaluation fails if the constraint also reads other columns, and may then accept some rows.
        if try_read(partial(_is_violated, defaults, properties[name]), f"Not checking {name}"):
            removal = run_sql(f"{alter} DROP CONSTRAINT {identifier(constraint := name[len(CONSTRAINT_PREFIX) :])}")
            cause = f"the defaults of its local columns violate the constraint {constraint}"
            return Requirement(cause, f"Give them defaults that satisfy it, or {removal}")
    return None


def _is_violated(row: DataFrame, condition: str) -> bool:
    return not row.select(F.expr(as_typed(condition)).eqNullSafe(True)).collect()[0][0]


def _cannot_keep(table: UserTable, cause: str, remedy: str = "Move these columns to another table") -> RefusedError:
    return RefusedError(
        f"Table {table.name.shown} cannot be replaced with the replicated one without losing its local columns "
        f"({', '.join(table.detail.local_columns)}), because {cause}. Its rows are unchanged. {remedy}."
    )
