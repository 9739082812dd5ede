"""The layout of a table: what a new copy gets besides the names and types of its columns."""

from __future__ import annotations

from pydantic import BaseModel

from pfspark.sync.table import log_files
from pfspark.sync.table.user_table import CHANGE_FEED, UserTable

KEY_PROPERTY = "pfspark.key"
"""The table property in which a user can name the key columns, separated by commas."""
_DEFAULT_EXPRESSION = "CURRENT_DEFAULT"
_LOCAL_PROPERTIES = (
    "delta.columnMapping.maxColumnId", "delta.coordinatedCommits.", "delta.feature.", "delta.inCommitTimestampEnablement",
    "delta.lastCommitTimestamp", "delta.lastUpdateVersion", "delta.minReaderVersion", "delta.minWriterVersion",
    "delta.redirect", "delta.rowTracking.", "delta.rowTrackingSuspended", CHANGE_FEED,
)  # fmt: skip
"""The beginnings of the properties that describe one table's history or catalog. A copy gets a change feed in any case."""


class ColumnLayout(BaseModel, frozen=True):
    """What a column has besides its type. `default` and `generated` are SQL expressions."""

    comment: str | None = None
    is_required: bool | None = None
    default: str | None = None
    generated: str | None = None


class Layout(BaseModel, frozen=True):
    """A table's layout.

    Attributes:
        properties: The table properties, which include the CHECK constraints.
        columns: The columns that have any `ColumnLayout`, by their lower-case names.
    """

    partition_columns: tuple[str, ...] = ()
    clustering_columns: tuple[str, ...] = ()
    comment: str | None = None
    properties: dict[str, str] = {}
    columns: dict[str, ColumnLayout] = {}


def is_portable(name: str) -> bool:
    """Return whether a copy gets the table property with this name."""
    return name == KEY_PROPERTY or (name.startswith("delta.") and not name.startswith(_LOCAL_PROPERTIES))


def read_layout(table: UserTable) -> Layout:
    """Return the layout of a table. An identity column counts as a plain one, because a copy must take the source's values."""
    metadata, detail = log_files.column_metadata(table), table.detail
    columns = {
        field.name.lower(): ColumnLayout(
            comment=field.metadata.get("comment"),
            is_required=None if field.nullable else True,
            default=metadata.get(field.name, {}).get(_DEFAULT_EXPRESSION),
            generated=metadata.get(field.name, {}).get(log_files.GENERATION_EXPRESSION),
        )
        for field in table.declared_schema
    }
    return Layout(
        partition_columns=tuple(detail.partition_columns),
        clustering_columns=tuple(detail.clustering_columns),
        comment=detail.comment,
        properties={name: value for name, value in detail.properties.items() if is_portable(name)},
        columns={name: each for name, each in columns.items() if each != ColumnLayout()},
    )
