"""Give an existing table a layout with ALTER statements, as far as this Spark allows.

`current` is the layout that the table has, and `wanted` the one that it should get.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from pyspark.sql import SparkSession
from pyspark.sql.types import StructType

from pfspark.errors import RefusedError
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta.quoting import column, literal, table_properties
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table.delta import constraints, schema_changes, text_types
from pfspark.sync.table.delta.collisions import yielding_to_others
from pfspark.sync.table.delta.details import APPEND_ONLY, COLUMN_MAPPING, CONSTRAINT_PREFIX, is_constraint
from pfspark.sync.table.delta.layouts import Layout, has_not_null_check, not_null_check, read_layout
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import TableChangedError, is_race, is_unsupported_expression, storable_cause
from pfspark.sync.table.rows import columns

logger = logging.getLogger(__name__)

_DEFAULTS_FEATURE = "allowColumnDefaults"
COLUMN_DEFAULTS = {f"delta.feature.{_DEFAULTS_FEATURE}": "supported"}
_RETENTIONS = ("delta.deletedFileRetentionDuration", "delta.logRetentionDuration")
"""Delta compares the two only within one statement, and takes the default for one that the statement does not set."""


class LayoutChange(NamedTuple):
    """The `clauses` of ALTER TABLE that change one of the `Layout.parts`. `subject` describes their result.

    If they fail, any `fallback` clauses are tried, which add a CHECK constraint as a stand-in for NOT NULL.
    """

    part: str
    subject: str
    clauses: Sequence[str]
    fallback: Sequence[str] = ()


class TypeChange(NamedTuple):
    """A string at the `path` of a column or a nested field, whose `present` type in SQL is not the `wanted` one."""

    path: columns.Path
    present: str
    wanted: str

    @property
    def part(self) -> str:
        """The key of its column's types in `Layout.parts`."""
        return f"texts {self.path[0].lower()}"

    @property
    def subject(self) -> str:
        """A description of its result."""
        return f"the type {self.wanted} of {'.'.join(self.path)}"

    @property
    def is_possible(self) -> bool:
        """Whether ALTER TABLE can make it. For a nested field, Delta accepts the statement but keeps the length."""
        return len(self.path) == 1 and text_types.is_widening(self.present, self.wanted)


class Omission(NamedTuple):
    """A change that has failed. Its `description` has the cause and a remedy.

    There is no remedy if the table `has_stand_in` for the `part`, or if its expression `is_unsupported` by this Delta.
    """

    part: str
    description: str
    has_stand_in: bool = False
    is_unsupported: bool = False


class Failure(NamedTuple):
    """The `error` of a statement, and its `cause` as text that may be stored."""

    error: BaseException
    cause: str


@contextmanager
def without_restrictions(table: UserTable, current: Layout, wanted: Layout) -> Iterator[UserTable]:
    """Remove the constraints and properties that the `wanted` layout lacks, and yield the table for a write of its new rows.

    This also switches `delta.appendOnly` off until `apply_layout` runs. A removal that is refused does not prevent the write,
    which may not need it. `apply_layout` then reports it.

    Raises:
        TableChangedError: If the table was replaced or its columns have changed meanwhile.
        RefusedError: If a removal is refused, and the write fails.
    """
    kept = {name: value for name, value in wanted.properties.items() if name != APPEND_ONLY or not table.is_append_only}
    changes = [*removals(table, current, wanted.model_copy(update={"properties": kept}))]
    refused = [each.description for each in make_changes(table, changes)]
    altered = table.read_again() if changes else table
    if (altered.detail.id, altered.schema) != (table.detail.id, table.schema):
        raise TableChangedError
    try:
        yield altered
    except (RefusedError, *SPARK_ERRORS) as error:
        if not refused or is_process_failure(error):
            raise
        logger.info("The write to %s has failed: %s", table.name.shown, short_cause(error))
        raise RefusedError(
            f"Table {table.name.shown} cannot take the replicated rows, because it refuses {'. It also refuses '.join(refused)}."
        ) from error


def apply_layout(table: UserTable, wanted: Layout, schema: StructType) -> list[str]:
    """Give a table the `wanted` layout, and put its columns in the order of `schema`. Repeating this changes nothing.

    Returns:
        A description of each part that the table still lacks, with the cause and any statement that would add it.

    Raises:
        TableChangedError: If a user has changed the table's definition meanwhile.
    """
    current = read_layout(table)
    omissions = [*change_layout(table, current, wanted), *make_changes(table, [*_moves(table, wanted, schema)])]
    return [*(each.description for each in omissions), *_impossible(table, current, wanted)]


def change_layout(table: UserTable, current: Layout, wanted: Layout) -> list[Omission]:
    """Change the parts in which two layouts differ, and return the changes that have failed."""
    return make_changes(table, [*removals(table, current, wanted), *_additions(table, current, wanted)])


def type_changes(schema: StructType, current: Layout, wanted: Layout) -> Iterator[TypeChange]:
    """Yield the strings of a portable schema whose length or collation differs between two layouts."""
    for (name, *within), _ in text_types.strings(schema):
        present, new = (each.texts_of(name).get(text_types.key_of(tuple(within)), text_types.PLAIN) for each in (current, wanted))
        if present != new:
            yield TypeChange((name, *within), present, new)


def needing_a_feature(table: UserTable, current: Layout, wanted: Layout) -> list[LayoutChange]:
    """Return the changes that would add a table feature. That is for good, and locks out the writers that lack it."""
    if _DEFAULTS_FEATURE in table.detail.features:
        return []
    return [each for each in _additions(table, current, wanted) if each.part.startswith("default ")]


def clustering_clause(layout: Layout, schema: StructType) -> str:
    """Return the CLUSTER BY clause of a layout. A name that is no column of `schema` is the dotted path of a nested field."""
    if layout.clusters_automatically:
        return "CLUSTER BY AUTO"
    names = (
        column(each) if columns.field_named(schema, each) else column(*each.split(".")) for each in layout.clustering_columns
    )
    return f"CLUSTER BY ({', '.join(names)})" if layout.clustering_columns else "CLUSTER BY NONE"


def removals(table: UserTable, current: Layout, wanted: Layout) -> Iterator[LayoutChange]:
    """Yield the changes that drop the properties, constraints and defaults that `wanted` lacks, and that widen strings.

    A property or a CHECK constraint whose value differs is dropped too, and `_additions` then sets the new one.
    """
    for name, value in current.properties.items():
        if wanted.properties.get(name) == value or name == COLUMN_MAPPING:  # removing a mapping would rewrite the table
            continue
        if is_constraint(name) and name not in table.detail.properties:  # it only describes a nested NOT NULL
            continue
        if name in _RETENTIONS and name in wanted.properties:  # the default that would hold meanwhile may be shorter
            continue
        clause = (
            f"DROP CONSTRAINT {column(name[len(CONSTRAINT_PREFIX) :])}"
            if is_constraint(name)
            else f"UNSET TBLPROPERTIES ({literal(name)})"
        )
        yield LayoutChange(f"property {name}", f"the removal of {name}", [clause])
    for field in table.projection.fields:
        here, there, altering = current.of_column(field.name), wanted.of_column(field.name), f"ALTER COLUMN {column(field.name)}"
        has_stand_in = has_not_null_check(table, field.name)
        # An identity column counts as required, but may have neither NOT NULL nor its stand-in.
        if here.is_required and not there.is_required and (has_stand_in or not field.nullable):
            clause = f"DROP CONSTRAINT {not_null_check(field.name)}" if field.nullable else f"{altering} DROP NOT NULL"
            yield LayoutChange(f"is_required {field.name.lower()}", f"the removal of NOT NULL from {field.name}", [clause])
        if here.default and not there.default:
            clause = f"{altering} DROP DEFAULT"
            yield LayoutChange(f"default {field.name.lower()}", f"the removal of the default of {field.name}", [clause])
    for each in type_changes(table.schema, current, wanted):
        nearest = each if each.is_possible else each._replace(wanted=text_types.PLAIN)  # the present length could refuse rows
        if nearest.is_possible:
            yield LayoutChange(each.part, nearest.subject, [f"ALTER COLUMN {column(*each.path)} TYPE {nearest.wanted}"])


def _additions(table: UserTable, current: Layout, wanted: Layout) -> Iterator[LayoutChange]:
    """Yield the changes that set the properties, constraints, comments, clustering and defaults that differ in `wanted`."""
    retentions = {name: wanted.properties[name] for name in _RETENTIONS if name in wanted.properties}
    for name, value in sorted(wanted.properties.items()):  # in this order, UniForm follows the properties that it needs
        if current.properties.get(name) == value or (name == COLUMN_MAPPING and table.has_column_mapping):
            continue
        if is_constraint(name):
            constraint = name[len(CONSTRAINT_PREFIX) :]
            clause = f"ADD CONSTRAINT {column(constraint)} CHECK ({value})"
            yield LayoutChange(f"property {name}", f"the constraint {constraint}", [clause])
        else:
            together = retentions if name in retentions else {name: value}
            yield LayoutChange(f"property {name}", f"the property {name}", [f"SET {table_properties(together)}"])
    if (current.comment or "") != (wanted.comment or ""):
        yield LayoutChange("comment", "its comment", [f"SET {table_properties({'comment': wanted.comment or ''})}"])
    if current.parts().get("arrangement") != wanted.parts().get("arrangement") and not wanted.partition_columns:
        yield LayoutChange("arrangement", "its clustering", [clustering_clause(wanted, table.schema)])
    for field in table.projection.fields:
        here, there, name = current.of_column(field.name), wanted.of_column(field.name), column(field.name)
        if (here.comment or "") != (there.comment or ""):
            clause = f"ALTER COLUMN {name} COMMENT {literal(there.comment or '')}"
            yield LayoutChange(f"comment {field.name.lower()}", f"the comment of {field.name}", [clause])
        if there.default and here.default != there.default:
            clauses = f"SET {table_properties(COLUMN_DEFAULTS)}", f"ALTER COLUMN {name} SET DEFAULT {there.default}"
            yield LayoutChange(f"default {field.name.lower()}", f"the default of {field.name}", clauses)
        if there.is_required and not here.is_required:  # open-source Delta sets NOT NULL only in a statement that writes no rows
            check = f"ADD CONSTRAINT {not_null_check(field.name)} CHECK ({name} IS NOT NULL)"
            clause = f"ALTER COLUMN {name} SET NOT NULL"
            yield LayoutChange(f"is_required {field.name.lower()}", f"NOT NULL on {field.name}", [clause], fallback=[check])


def _moves(table: UserTable, wanted: Layout, schema: StructType) -> Iterator[LayoutChange]:
    """Yield the changes that reorder the table's columns as in `schema`, with the VOID columns where `wanted` has them."""
    names = [each for each in wanted.column_names(schema) if each in table.projection.fields.names]
    present = [each for each in table.projection.fields.names if each in names]
    for index, name in enumerate(names):
        if present[index] != name:
            present.insert(index, present.pop(present.index(name)))
            position = f"AFTER {column(names[index - 1])}" if index else "FIRST"
            yield LayoutChange(f"position {name.lower()}", f"the position of {name}", [f"ALTER COLUMN {column(name)} {position}"])


def _impossible(table: UserTable, current: Layout, wanted: Layout) -> Iterator[str]:
    """Yield a description of each part of `wanted` that the table lacks, and that no ALTER statement can add."""
    for name in wanted.void_columns:
        if not columns.field_named(table.projection.fields, name):
            yield f"the column {name} (this Spark does not store the type VOID)"
    for name, each in wanted.columns.items():
        if each.generated and not current.of_column(name).generated:
            yield f"the expression of the generated column {name} (Delta sets one only when it creates a table)"
    for change in (each for each in type_changes(table.schema, current, wanted) if not each.is_possible):
        yield f"{change.subject} (Delta has not accepted it)"


def make_changes(table: UserTable, changes: Sequence[LayoutChange]) -> list[Omission]:
    """Run the ALTER statements of each change, or else those of its `fallback`. Return an `Omission` for each that has failed."""

    def statements(clauses: Sequence[str]) -> list[str]:
        return [f"ALTER TABLE {table.name.sql} {each}" for each in clauses]

    def failure_of(clauses: Sequence[str]) -> Failure | None:
        with yielding_to_others(table):
            return first_failure(table.spark, table.name, *statements(clauses))

    omitted = []
    for each in changes:
        if (failure := failure_of(each.clauses)) is None:
            continue
        if is_unsupported_expression(failure.error):
            omitted.append(Omission(each.part, constraints.describe_unsupported(each.subject), is_unsupported=True))
        elif each.fallback and failure_of(each.fallback) is None:
            omitted.append(Omission(each.part, f"{each.subject} (a CHECK constraint enforces it instead)", has_stand_in=True))
        else:
            remedy = schema_changes.manual_remedy(*statements(each.fallback or each.clauses))
            omitted.append(Omission(each.part, f"{each.subject} ({failure.cause}). {remedy}"))
    return omitted


def first_failure(spark: SparkSession, table: TableName | None, *statements: str) -> Failure | None:
    """Run statements until one fails, and return that failure, or None if all have succeeded.

    `table` is the one that they change, or None if the cause will not be stored.

    Raises:
        TableChangedError: If the cause is a concurrent statement.
    """
    try:
        with suppress_error_logs():
            for each in statements:
                spark.sql(each)
    except SPARK_ERRORS as error:
        if is_process_failure(error):
            raise
        if is_race(error):
            raise TableChangedError from error
        return Failure(error, storable_cause(error, table))
    return None
