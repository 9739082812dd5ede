"""Remove missing and corrupt Parquet files from `content`, so that their bodies can be recovered or fetched from peers.

Delta's SQL cannot remove a file without reading it, so this needs a lake in a local directory.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path

import pyarrow as pa

from pfspark.config import presence
from pfspark.spark.data.conversion import arrow_schema_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.storage.backends.backend import Backend
from pfspark.storage.delta.delta_log import Log
from pfspark.storage.failures import write_error
from pfspark.storage.recovery import file_repair, log_files
from pfspark.storage.sidecars.locks import append_lock
from pfspark.storage.sidecars.sidecar_files import DAMAGED


def damaged(tables: Backend, reported: str) -> list[str]:
    """Return the data files that cannot be read, including the one that a query `reported`.

    Spark stops at the first damaged file, so all others are read here, one row group at a time.
    """
    files = tables.recovery.content_files().items()
    return sorted(name for name, path in files if path.name == reported or any(rows is None for rows in _row_groups(path)))


def remove(tables: Backend, names: Collection[str], salvage: Callable[[Relation], None]) -> None:
    """Pass each readable row group of these files to `salvage`, and then take the files out of the table.

    Raises:
        LakeError: If the table cannot be written.
    """
    files = [path for name, path in tables.recovery.content_files().items() if name in names]
    for rows in (rows for path in files for rows in _row_groups(path) if rows is not None):
        salvage(Relation.of(rows, schema_of("content")))
    try:
        _drop(tables.recovery.directory, files)
    except OSError as error:
        raise write_error(tables.where, "content", error) from error


def _row_groups(path: Path) -> Iterator[pa.Table | None]:
    return file_repair.row_groups(path, arrow_schema_of("content"))


def _drop(lake: Path, files: Sequence[Path]) -> None:
    """Move the files aside and commit their removal. If this is interrupted, the next repair finds them missing."""
    table_dir = lake / "content"
    with append_lock(lake):
        for path in filter(presence.exists, files):
            (table_dir / DAMAGED).mkdir(exist_ok=True)  # Delta's VACUUM skips names that start with an underscore
            path.rename(table_dir / DAMAGED / path.name)
        log_files.write_repair_commit(table_dir, Log(table_dir).latest + 1, (str(path.relative_to(table_dir)) for path in files))
