"""Create an empty copy of a table with the source's layout, or with as much of it as this Spark can create."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from pyspark.errors import AnalysisException, ParseException
from pyspark.sql import SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructField, StructType

from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta.quoting import column, literal, table_properties
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, short_cause
from pfspark.sync.table import columns, schema_changes
from pfspark.sync.table.constraints import CONSTRAINT_PREFIX
from pfspark.sync.table.layouts import ColumnLayout, Layout, is_portable
from pfspark.sync.table.user_table import CHANGE_FEED, COLUMN_MAPPING, CREATED_BY, TableName
from pfspark.sync.table.write_errors import TableChangedError, is_race

_COLUMN_DEFAULTS = {"delta.feature.allowColumnDefaults": "supported"}


def create_empty(spark: SparkSession, name: TableName, schema: StructType, layout: Layout) -> list[str]:
    """Create a table with a portable schema, and return a description of each part of the layout that it lacks, with the cause.

    Raises:
        TableChangedError: If somebody else has just created it.
    """
    definition, omitted = _Definition(name, schema, layout), []
    if invalid := [text for text in definition.expressions if not _is_one_expression(spark, text)]:
        omitted.append(f"its defaults and generated columns (this Spark cannot parse {invalid[0]})")
        definition = definition.without_column_parts("default", "generated")
    if _failure(spark, definition.statement()) is None:
        return omitted
    additions, definition = [*definition.additions()], definition.without_additions()
    for part, reduced in (
        ("its generated columns", definition.without_column_parts("generated")),
        ("its partitioning, comments and NOT NULL constraints", _Definition(name, schema, Layout())),
    ):
        if (cause := _failure(spark, definition.statement())) is None:
            break
        omitted += [f"{part} ({cause})"] if reduced != definition else []
        definition = reduced
    else:
        spark.sql(definition.statement())
    return [*omitted, *(f"{part} ({cause})" for part, statements in additions if (cause := _failure(spark, *statements)))]


@dataclass(frozen=True)
class _Definition:
    """The statements that give a table its columns and a layout."""

    name: TableName
    schema: StructType
    layout: Layout

    @property
    def expressions(self) -> list[str]:
        return [text for each in self.layout.columns.values() for text in (each.default, each.generated) if text]

    @property
    def _properties(self) -> Mapping[str, str]:
        return {name: value for name, value in self.layout.properties.items() if is_portable(name)}

    def _of_column(self, field: StructField) -> ColumnLayout:
        return self.layout.columns.get(field.name.lower(), ColumnLayout())

    def _column(self, field: StructField) -> str:
        layout = self._of_column(field)
        clauses = {
            "NOT NULL": layout.is_required,
            f"GENERATED ALWAYS AS ({layout.generated}\n)": layout.generated,  # the expression can end with a comment
            f"DEFAULT {layout.default}\n": layout.default,
            f"COMMENT {literal(layout.comment or '')}": layout.comment,
        }
        return " ".join((column(field.name), columns.sql_type(field.dataType), *(each for each in clauses if clauses[each])))

    def statement(self) -> str:
        """Return the CREATE TABLE statement."""
        layout, properties = self.layout, {**self._properties, CREATED_BY: "pfspark"}
        if schema_changes.needs_column_mapping(self.schema):
            properties.setdefault(COLUMN_MAPPING, "name")
        if schema_changes.allows_feed(self.schema):
            properties[CHANGE_FEED] = "true"
        if any(each.default for each in layout.columns.values()):
            properties |= _COLUMN_DEFAULTS
        clauses = {
            f"PARTITIONED BY ({_listed(layout.partition_columns)})": layout.partition_columns,
            f"CLUSTER BY ({self._clustering})": layout.clustering_columns,
            f"COMMENT {literal(layout.comment or '')}": layout.comment,
        }
        return (
            f"CREATE TABLE {self.name.sql} ({', '.join(map(self._column, self.schema))}) USING delta "
            f"{' '.join(each for each in clauses if clauses[each])} {table_properties(properties)}"
        )

    @property
    def _clustering(self) -> str:
        names = self.layout.clustering_columns
        return ", ".join(column(each) if columns.field_named(self.schema, each) else column(*each.split(".")) for each in names)

    def additions(self) -> Iterator[tuple[str, Sequence[str]]]:
        """Yield a description and the statements of each part that can also be added to an existing table."""
        alter = f"ALTER TABLE {self.name.sql}"
        for name, value in self._properties.items():
            if not name.startswith(CONSTRAINT_PREFIX):
                yield f"the property {name}", [f"{alter} SET {table_properties({name: value})}"]
        if self.layout.clustering_columns:
            yield "its clustering", [f"{alter} CLUSTER BY ({self._clustering})"]
        for field in self.schema:
            if default := self._of_column(field).default:
                enabling = f"{alter} SET {table_properties(_COLUMN_DEFAULTS)}"
                yield (
                    f"the default of {field.name}",
                    [enabling, f"{alter} ALTER COLUMN {column(field.name)} SET DEFAULT {default}"],
                )
        for name, value in self._properties.items():
            if name.startswith(CONSTRAINT_PREFIX):
                constraint = name.removeprefix(CONSTRAINT_PREFIX)
                yield f"the constraint {constraint}", [f"{alter} ADD CONSTRAINT {column(constraint)} CHECK ({value})"]

    def without_additions(self) -> _Definition:
        """Return the definition without the `additions`."""
        layout = self.without_column_parts("default").layout.model_copy(update={"properties": {}, "clustering_columns": ()})
        return _Definition(self.name, self.schema, layout)

    def without_column_parts(self, *parts: str) -> _Definition:
        """Return the definition without some fields of each `ColumnLayout`."""
        reduced = {name: each.model_copy(update=dict.fromkeys(parts)) for name, each in self.layout.columns.items()}
        return _Definition(self.name, self.schema, self.layout.model_copy(update={"columns": reduced}))


def _listed(names: Sequence[str]) -> str:
    return ", ".join(map(column, names))


def _is_one_expression(spark: SparkSession, text: str) -> bool:
    """Return whether another site's text can be part of a statement without adding a clause to it. Nothing is evaluated."""
    try:
        with suppress_error_logs():
            return "${" not in text and bool(spark.range(0).select(F.expr(text)).schema)
    except AnalysisException as error:  # it refers to the table's columns
        return not isinstance(error, ParseException)


def _failure(spark: SparkSession, *statements: str) -> str | None:
    """Run statements, and return why one of them has failed, if any has."""
    try:
        with suppress_error_logs():
            for each in statements:
                spark.sql(each)
    except SPARK_ERRORS as error:
        if is_process_failure(error):
            raise
        if is_race(error):
            raise TableChangedError from error
        return short_cause(error)
    return None
