"""Give backups and reports no more access than their lake has."""

from __future__ import annotations

import logging
import os
import stat
from pathlib import Path

from pfspark.config import file_modes
from pfspark.errors import RefusedError
from pfspark.model.schemas import STORED_TABLES
from pfspark.storage import locations
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.recovery import durability

logger = logging.getLogger(__name__)

SHARED_WITH_SPARK = 0o2770
"""The mode with which an administrator opens a directory to a Spark server that runs as another user."""


def create_backup_directory(source: TableIO, target: TableIO) -> None:
    """Create the directory for the backup of a remote lake, so that it cannot inherit `SHARED_WITH_SPARK` from its parent."""
    if source.local_dir is None and target.local_dir is not None and not target.local_dir.exists():
        durability.make_directory(target.local_dir)
        file_modes.restrict(target.local_dir, file_modes.OWNER)


def restrict_backup(source: TableIO, target: TableIO, *, is_new: bool = False) -> None:
    """Restrict the directories that a backup has so far. Call this before they get data.

    Args:
        source: The lake.
        target: The backup. If it has no directories on this machine, its storage decides who can read it.
        is_new: Whether the backup was just created, which is when that case is logged as a warning.

    Raises:
        RefusedError: If a target directory admits more users than the lake, and its mode cannot be changed.
    """
    if (root := target.local_dir) is not None:
        permitted = _permitted_bits(source, root)
        if not file_modes.restrict(root, permitted):
            raise RefusedError(
                f"{root} admits users that {source.where} may not, and its mode cannot be changed. Have its owner set mode "
                f"{root.stat().st_mode & permitted:o}, mount it with that mode, or put it below a directory with mode 700."
            )
        # Users who may enter the backup must not gain write access through the umask.
        for table in _table_directories(root):
            for directory in (table, table / LOG):
                file_modes.restrict(directory, permitted | 0o055)
        return
    # The directory of a schema may also hold other tables, so only those of the backup are restricted.
    location = locations.schema_location(target.spark, target.where) if target.in_schema else None
    tables = _table_directories(Path(locations.normalize_path(location))) if location and location.startswith("file:") else []
    restricted = [file_modes.restrict(each, _permitted_bits(source, each)) for each in tables]
    if not (restricted and all(restricted)):
        logger.log(
            logging.WARNING if is_new else logging.INFO,
            "The catalog or storage of %s decides who can read this backup. Grant no more access there than %s has.",
            target.where, source.where,
        )  # fmt: skip


def prepare_file(source: TableIO, file: Path) -> None:
    """Create a file that only its owner can read, or restrict an existing one to the users of the lake."""
    if not file.exists():
        file.touch(0o600)
    if file.is_file():  # a pipe or a terminal is no copy
        file_modes.restrict_or_warn(file, _permitted_bits(source, file))


def _permitted_bits(source: TableIO, copy: Path) -> int:
    if source.local_dir is not None:
        return file_modes.permitted_bits(copy, [source.local_dir, *_table_directories(source.local_dir)])
    # The grants of a catalog or bucket say nothing about this machine's users.
    return file_modes.OWNER | (file_modes.GROUP if stat.S_IMODE(copy.stat().st_mode) == SHARED_WITH_SPARK else 0)


def _table_directories(root: Path) -> list[Path]:
    # Unlike Path.is_dir, this accepts a directory that only a Spark server can enter.
    return [root / name for name in STORED_TABLES if os.path.isdir(root / name / LOG)]
