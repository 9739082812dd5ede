"""Find the rows that a user's table would refuse or alter, before they are written.

`rows` is a DataFrame of the rows that are about to be written. It has the columns of a portable `schema` under
the positional names `c0`, `c1`, ... (`value_names`). `key` has the lower-case names of the key columns.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql import types as T

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.query.sql import as_typed
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta.quoting import column, identifier, literal
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure
from pfspark.sync.table.delta import expressions, nested_nulls, text_types
from pfspark.sync.table.delta.details import CONSTRAINT_PREFIX, is_constraint
from pfspark.sync.table.delta.layouts import Layout, read_layout
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import is_failed_expression, storable_cause
from pfspark.sync.table.remedies import UnresolvedError
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import RowIdentity

_NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"
_MAX_FILE_NAME = 255


class Constraint(NamedTuple):
    """Something that a table requires of each row.

    Attributes:
        description: How messages name it.
        condition: SQL that is true for a row that satisfies it.
        removal: The clause of ALTER TABLE that drops it, if there is one.
        part: Its key in `Layout.parts`, if it comes from a layout.
    """

    description: str
    condition: str
    removal: str | None = None
    part: str | None = None

    @property
    def has_expression(self) -> bool:
        """Whether it is a CHECK constraint or a generated column."""
        return self.part is not None and self.part.startswith(("property ", "generated "))


class UnfitExpressionError(UnresolvedError):
    """A generated column refuses a row that may have been written in another session. Only an overwrite makes it plain.

    If Delta does not support its expression (`is_unsupported`), it refuses every row, although they satisfy it.
    """

    def __init__(self, message: str, constraint: Constraint, *, is_unsupported: bool = False) -> None:
        remedy = (
            "A refill instead makes all its generated columns plain ones, and replaces its rows with the replicated ones. To do "
            "that, pause its writers, let a call send their edits, and then"
        )
        super().__init__(message, lambda commands: f"{remedy} {commands.repeat('--refill')}")
        self.constraint, self.is_unsupported = constraint, is_unsupported


class Violation(NamedTuple):
    """A constraint that some row does not satisfy.

    Attributes:
        finding: A clause that says so.
        session_cause: A sentence, without its period, that names this session's settings if the row may satisfy the constraint
            under others. It is None if the settings cannot be the cause.
    """

    constraint: Constraint
    finding: str
    session_cause: str | None


def of_table(table: UserTable) -> Iterator[Constraint]:
    """Yield what a table requires of each row, apart from its generated columns, which only its log shows."""
    yield from of_layout(Layout(properties=table.detail.properties))
    for field in table.projection.fields:
        value = column(field.name)
        for path, condition, is_in_collection in nested_nulls.requirements(field, value):
            removal = None if is_in_collection else f"ALTER COLUMN {identifier(*path)} DROP NOT NULL"
            yield Constraint(f"the constraint {'.'.join(path)} NOT NULL", condition, removal)
        yield from _of_type(field.name, columns.declared_type(field).upper())


def of_lengths(layout: Layout, schema: T.StructType) -> Iterator[Constraint]:
    """Yield the lengths that a layout gives the columns of a portable schema. Some engines write longer values."""
    for field in (each for each in schema if isinstance(each.dataType, T.StringType)):
        for each in _of_type(field.name, text_types.sql_type(field.dataType, layout.texts_of(field.name))):
            yield each._replace(part=f"texts {field.name.lower()}")


def _of_type(name: str, sql: str) -> Iterator[Constraint]:
    if condition := text_types.length_condition(column(name), sql):
        yield Constraint(f"the type {sql.lower()} of {name}", condition, f"ALTER COLUMN {identifier(name)} TYPE STRING")


def of_layout(layout: Layout) -> Iterator[Constraint]:
    """Yield the CHECK constraints and the expressions of the generated columns of a layout."""
    for part, sql in layout.parts().items():
        kind, _, name = part.partition(" ")
        if kind == "generated":
            yield Constraint(f"the expression {sql} of the generated column {name}", f"{column(name)} <=> ({sql})", part=part)
        elif kind == "property" and is_constraint(name):
            name = name[len(CONSTRAINT_PREFIX) :]
            yield Constraint(f"the constraint {name} ({sql})", sql, f"DROP CONSTRAINT {identifier(name)}", part)


def of_required_columns(layout: Layout) -> Iterator[Constraint]:
    """Yield the NOT NULL constraints of a layout."""
    for name in (name for name, each in layout.columns.items() if each.is_required):
        yield Constraint(f"the constraint {name} NOT NULL", f"{column(name)} IS NOT NULL", part=f"is_required {name}")


def with_collations(rows: DataFrame, schema: T.StructType, layout: Layout) -> DataFrame:
    """Return the values of some rows as a table with this layout compares them, which its constraints rely on."""
    values = zip(columns.value_names(schema), schema, strict=True)
    return rows.select(
        *(text_types.collated(F.col(name), each.dataType, layout.texts_of(each.name)).alias(name) for name, each in values)
    )


def violations(constraints: Sequence[Constraint], rows: DataFrame, schema: T.StructType, key: Sequence[str]) -> list[Violation]:
    """Return a `Violation` for each constraint that some of the rows violate, evaluated in the session of these rows.

    One query checks all constraints together. Only if that finds a violation is each checked alone, to name it.
    """
    if not constraints:
        return []
    try:
        example = _first_violating_row(constraints, rows, schema, key)
    except SPARK_ERRORS as error:
        if is_process_failure(error) or not is_failed_expression(error):
            raise
        finding, depends_on_session = f"{constraints[0].description} cannot be evaluated ({storable_cause(error)})", True
    else:
        if example is None:
            return []
        finding = f"{example} violates {constraints[0].description}"
        depends_on_session = expressions.may_depend_on_session(constraints[0].condition, schema)
    if len(constraints) > 1:
        return [found for each in constraints for found in violations([each], rows, schema, key)]
    cause = _describe_session(rows.sparkSession) if depends_on_session and constraints[0].has_expression else None
    return [Violation(constraints[0], finding, cause)]


def _first_violating_row(
    constraints: Sequence[Constraint], rows: DataFrame, schema: T.StructType, key: Sequence[str]
) -> str | None:
    """Return a description of a row that violates any of some constraints, or None if there is no such row."""
    is_violated = " OR ".join(f"({each.condition}) IS NOT TRUE" for each in constraints)
    identity = RowIdentity(schema, key, [*map(column, schema.names)])
    with suppress_error_logs():
        named = rows.select(*columns.value_names(schema)).toDF(*schema.names)
        found = named.where(as_typed(is_violated)).selectExpr(identity.description).limit(1).collect()
    return next((description for (description,) in found), None)


def _describe_session(spark: SparkSession) -> str:
    """Return the `Violation.session_cause`, which names the session's time zone and ANSI mode."""
    zone, is_ansi = spark.conf.get("spark.sql.session.timeZone"), spark.conf.get("spark.sql.ansi.enabled") == "true"
    return (
        f"pfspark evaluates it in the time zone {zone} and {'in' if is_ansi else 'without'} ANSI mode, and the rows may have "
        "been written with other settings"
    )


def describe_unfit(violation: Violation) -> str:
    """Return a phrase for messages about a constraint that is left out, because the replicated rows violate it here."""
    if not violation.constraint.has_expression:
        return f"a length that the replicated rows do not have: {violation.finding}"
    return f"an expression that the replicated rows do not satisfy here: {violation.finding}. {violation.session_cause}"


def describe_unsupported(subject: str) -> str:
    """Return a phrase for messages about a constraint that is left out, because Delta refuses its expression."""
    return f"{subject}, which this release of Delta does not support"


def require_no_hidden_nulls(table: UserTable, rows: DataFrame, schema: T.StructType, key: Sequence[str]) -> None:
    """Raise RefusedError if an array or a map has a null that the table forbids. Delta would store it, and misread it later."""
    in_collections = [each for each in of_table(table) if each.removal is None]  # only these cannot be dropped
    if found := violations(in_collections, rows, schema, key):
        raise refusal(table.name, found[0])


def find_refusal(table: UserTable, rows: DataFrame, schema: T.StructType, key: Sequence[str]) -> RefusedError | None:
    """Return the error that explains why Delta has refused a write of some rows, or None if no constraint does.

    Delta also checks the table's own rows that a statement changes or copies. This reads the table's log.
    """
    layout = read_layout(table)
    constraints = [*dict.fromkeys((*of_table(table), *of_layout(layout)))]
    if found := violations(constraints, with_collations(rows, schema, layout), schema, key):
        return refusal(table.name, found[0])
    own_rows = with_collations(table.rows(), table.schema, layout)
    if found := violations([each for each in constraints if each.part], own_rows, table.schema, key):
        return refusal(table.name, found[0], is_own_row=True)
    return None


def refusal(name: TableName, violation: Violation, *, is_own_row: bool = False) -> RefusedError:
    """Return the error for a violated constraint, with the remedies that apply to it.

    `is_own_row` says that the violating row is in the table already, rather than among those to be written.
    """
    constraint, finding, session_cause = violation
    event = "cannot be written, because Delta also checks its present rows" if is_own_row else "refuses a row of another site"
    message = f"Table {name.shown} {event}: {finding}. {f'{session_cause}. ' if session_cause else ''}The table is unchanged."
    message += " Correct the row here." if is_own_row else " Correct the row where it was written, and replicate that site first."
    if constraint.removal:
        removal = run_sql(f"ALTER TABLE {name.sql} {constraint.removal}")
        return RefusedError(f"{message} To drop the constraint here instead, {removal}.")
    if not session_cause:
        return RefusedError(f"{message} Or replace this table with one that does not require this.")
    return UnfitExpressionError(message, constraint)


def unfit_partition(table: UserTable, schema: T.StructType) -> str | None:
    """Return an SQL condition for the rows that the table's partitioning cannot hold, or None if it can hold all.

    Delta keeps a partition value as text, which is also the name of a directory. It stores an empty one as null, and replaces the
    bytes that are not UTF-8. A local file system also refuses NUL and long names. The condition reads the columns of `schema` as
    `c0`, `c1`, ...
    """
    conditions = []
    partition_columns = {each.lower() for each in table.detail.partition_columns}
    for value, field in zip(columns.value_names(schema), schema, strict=True):
        if field.name.lower() in partition_columns and isinstance(field.dataType, T.StringType | T.BinaryType):
            text = f"CAST({value} AS STRING)"
            conditions.append(f"{text} IN ('', {literal(_NULL_PARTITION)}) OR NOT is_valid_utf8({text})")
            if table.detail.location.startswith("file:") and not table.has_column_mapping:
                longest = _MAX_FILE_NAME - len(f"{field.name}=".encode())
                conditions.append(f"contains({text}, chr(0)) OR octet_length({text}) > {longest}")
    return " OR ".join(conditions) or None
