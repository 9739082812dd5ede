"""Remove missing and corrupt Parquet files from a host's `content` table, so that their bodies can be fetched from peers.

Delta's SQL cannot remove a file without reading it, so this needs delta-rs and a lake in a local directory.
"""

from __future__ import annotations

import fcntl
import logging
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from pfspark.replication.hosts.peers import Peer
from pfspark.rules import transfer
from pfspark.spark.conversion import schema_of
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.storage import delta_rs
from pfspark.storage.delta_rs_cache import open_plain
from pfspark.storage.failures import write_error
from pfspark.storage.fallback import attempt, is_storage_error
from pfspark.storage.locks import lock, open_lock_file, unlock
from pfspark.storage.sidecar_files import APPEND_LOCK
from pfspark.storage.table_io import TableIO

logger = logging.getLogger(__name__)

QUARANTINE = "_damaged"
"""The directory in `content` to which corrupt files are moved. Delta's VACUUM skips names that start with an underscore."""


def damaged(tables: TableIO, reported: str) -> list[str]:
    """Return the data files that cannot be read, including the one that a query `reported`.

    Spark stops at the first damaged file, so all others are read here, one row group at a time.
    """
    files = _data_files(tables).items()
    return sorted(name for name, path in files if path.name == reported or any(rows is None for rows in _row_groups(path)))


def remove(tables: TableIO, evaluator: Evaluator, names: Collection[str], peers: Sequence[Peer]) -> bool:
    """Append the intact bodies of these files again, and then take the files out of the table. Return whether that was done.

    Raises:
        LakeError: If the table cannot be written.
    """
    if all(peer.snapshot is None for peer in peers):
        logger.warning("The damaged files of `content` were left in place, because no peer can be read. Repair again later.")
        return False
    files = [path for name, path in _data_files(tables).items() if name in names]
    clock = Relation.of([{"now": datetime.now(UTC)}], "now timestamp")
    for rows in (rows for path in files for rows in _row_groups(path) if rows is not None):
        intact = evaluator.run(transfer.verified_bodies(Relation.of(rows, schema_of("content")).node, clock=clock.node))
        if not intact.is_empty:
            tables.append("content", intact.rows if intact.is_cached else evaluator.frame(intact))
    try:
        _drop(tables, files)
    except Exception as error:
        if not is_storage_error(error):
            raise
        raise write_error(tables.where, "content", error) from error
    return True


def _data_files(tables: TableIO) -> dict[str, Path]:
    if (table_dir := tables.local_path("content")) is None:
        return {}
    return {str(path.relative_to(table_dir)): path for path in delta_rs.paths(table_dir) or ()}


def _row_groups(path: Path) -> Iterator[pa.Table | None]:
    """Yield the rows of each row group, and None for each part of the file that cannot be read."""
    file = None
    with attempt("open", path):
        file = pq.ParquetFile(path, coerce_int96_timestamp_unit="us", pre_buffer=False)
    if file is None:
        yield None
        return
    with file:
        for index in range(file.num_row_groups):
            yield _row_group(file, index, path)


def _row_group(file: pq.ParquetFile, index: int, path: Path) -> pa.Table | None:
    with attempt("read a row group of", path):
        rows = Relation.of(file.read_row_group(index, use_threads=False), schema_of("content")).rows
        assert rows is not None
        rows.validate(full=True)
        return rows
    return None


def _drop(tables: TableIO, files: Sequence[Path]) -> None:
    """Move the files aside and commit their removal. If this is interrupted, the next repair finds them missing."""
    from deltalake import PostCommitHookProperties

    assert tables.local_dir is not None
    table_dir = tables.local_dir / "content"
    with open_lock_file(tables.local_dir / APPEND_LOCK) as lock_file:
        lock(lock_file, tables.local_dir, fcntl.LOCK_EX)
        try:
            for path in filter(Path.exists, files):
                (table_dir / QUARANTINE).mkdir(exist_ok=True)
                path.rename(table_dir / QUARANTINE / path.name)
            with open_plain(table_dir) as table:
                hooks = PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)
                table.repair(post_commithook_properties=hooks)
        finally:
            unlock(lock_file)
