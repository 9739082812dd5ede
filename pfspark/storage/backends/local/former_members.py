"""The former methods of `Backend` that no part has with the same arguments. `aliases.ALIASES` refers to them."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa

from pfspark.storage.backends import table_rows
from pfspark.storage.backends.backend import Backend
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError


def conform(_tables: Backend, name: str, rows: pa.Table, round: int | None) -> pa.Table:
    """Cast Arrow rows to the table's schema, adding the `round` column if a round is given."""
    return table_rows.conform(name, rows, round)


def contains(tables: Backend, other: Backend) -> bool:
    """Return whether the location of other tables is that of these, or inside it."""
    return tables.location.contains(other.location)


def local_path(tables: Backend, name: str) -> Path | None:
    """Return a table's directory if delta-rs can access it, otherwise None."""
    directory = tables.location.path
    return directory / name if directory and delta_rs.can_access(directory) else None


def append_with_delta_rs(tables: Backend, name: str, rows: pa.Table, round: int | None) -> None:
    """Append rows to a local table with delta-rs. Raise `DeltaRsUnsupportedError` if Spark is required."""
    if not tables.writer.try_append(name, rows, round):
        raise DeltaRsUnsupportedError(f"Table {name} must be written with Spark.")


def append_once(tables: Backend, name: str, rows: pa.Table, app: str, number: int) -> bool:
    """Append rows like `append_with_delta_rs`, but return False if the transaction number is already committed."""
    if (directory := local_path(tables, name)) is None:
        raise DeltaRsUnsupportedError(f"Table {name} must be written with Spark.")
    with tables.commits.committing(name):
        return delta_rs.append_once(directory, rows, str(number), app, number)
