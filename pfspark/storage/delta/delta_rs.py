"""Access to local Delta tables without Spark, through the optional delta-rs package (extra `local`).

Spark and delta-rs read each other's writes. Both write under the same file locks, so their commits never race. Reads are only an
optimization: after a failed read the caller falls back to Spark, which reports the actual error.
"""

from __future__ import annotations

import logging
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.config import presence
from pfspark.spark.data import limits
from pfspark.storage.delta import bloom_filters, delta_log, statistics
from pfspark.storage.delta.delta_rs_cache import open_plain, open_table
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError, attempt, is_storage_error
from pfspark.storage.delta.hard_links import require_hard_links
from pfspark.storage.rounds.ledger import LEDGER

if TYPE_CHECKING:
    import pyarrow.dataset as ds
    from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, WriterProperties

logger = logging.getLogger(__name__)


SMALL_ROWS, SMALL_SIZE = 2_000, 2**17
"""Row and byte limits up to which a table is read without Spark and inlined in plans. Spark takes a second to list one."""
IN_MEMORY_ROWS, IN_MEMORY_SIZE = 2_000_000, 2**28
"""Row and byte limits up to which a few columns of a table fit in memory, so that a bulk name lookup can read all rows."""
IS_INSTALLED = find_spec("deltalake") is not None
PARALLEL_READ_ROWS = 100_000
"""Row count above which the columns of a file are read by several threads."""
PARALLEL_READ_FILES, THREADS = 16, min(os.cpu_count() or 2, 8)
"""File count from which files are read concurrently, and the number of threads used."""
TARGET_FILE_SIZE = 2**20
"""Target file size of `compact`. Larger files are left alone, because every replaced file stays for the retained history."""
MAINTAINED_FILE_SIZE = 2**24
"""Target file size of `optimize_and_vacuum`. It can be larger, because that runs far less often."""
LARGE_FILE_SIZE = 2**22
"""The size from which maintenance leaves a file of bodies alone, and Spark any file."""
LEDGER_ROW_GROUP_ROWS = 2_000
"""Rows per row group of a compacted ledger. A lookup of one round transfers and decodes a whole row group."""
OWN_ROW_GROUP_BYTES = 2**20
"""The average size from which each body gets a row group, so that a peer can read one block without its neighbours."""
FILTERED_ROW_GROUP_ROWS = 1 << 17
"""Rows per row group of a compacted file with Bloom filters, whose size must be chosen in advance."""
DEFAULT_CHECKPOINT_INTERVAL = 10
"""Delta's default number of commits between checkpoints."""
TABLE_FEATURES_VERSION = 7
"""First writer protocol version in which a table lists its required features."""
SUPPORTED_WRITER_FEATURES = {"appendOnly", "invariants", "changeDataFeed", "columnMapping", "deletionVectors", "timestampNtz"}
"""Writer features that delta-rs implements compatibly with Spark."""
_UNSAFE_IN_PATH = re.compile(r"%[0-9A-Fa-f]{2}|[\\\[\]|^#?\x00-\x1f\x7f]")
"""Path sequences that delta-rs misinterprets: it would read from one location and delete in another, or panic."""
_RETENTION = re.compile(r"interval \d+ (?:hour|day|week)s?")
"""Retention intervals that delta-rs can parse. It silently treats any other value as one week."""

_COMMIT_KEYS = {"version", "operation", "operationParameters"}
"""Required keys of a history entry. If a commit omits one, the history is read with Spark."""


def can_access(folder: Path) -> bool:
    """Return whether delta-rs is installed and interprets the path of this directory correctly."""
    return IS_INSTALLED and not any(map(_UNSAFE_IN_PATH.search, (str(folder.absolute()), os.path.realpath(folder))))


def append(table_dir: Path, rows: pa.Table, user_metadata: str | None) -> None:
    """Append rows to an existing table in one commit, with an optional `userMetadata` value.

    A column that exists only in the rows or only in the table is filled with nulls. `DeltaRsUnsupportedError` and the errors of
    delta-rs propagate to the caller, which has the context to report them.
    """
    from deltalake import CommitProperties

    with _open_for_write(table_dir) as table:
        _append(
            table_dir, table, rows, CommitProperties(custom_metadata={"userMetadata": user_metadata} if user_metadata else None)
        )


def append_once(table_dir: Path, rows: pa.Table, user_metadata: str, app: str, number: int) -> bool:
    """Append rows idempotently, using `app` and `number` like Spark's `txnAppId` and `txnVersion`.

    Return False if that transaction was committed earlier or concurrently by another writer. Errors propagate as in `append`.
    """
    from deltalake import CommitProperties, Transaction

    properties = CommitProperties(custom_metadata={"userMetadata": user_metadata}, app_transactions=[Transaction(app, number)])
    try:
        with _open_for_write(table_dir) as table:
            if (table.transaction_version(app) or 0) < number:
                _append(table_dir, table, rows, properties)
                return True
    except Exception as error:
        if not is_storage_error(error):
            raise
        with open_table(table_dir) as table:
            if (table.transaction_version(app) or 0) < number:
                raise
        logger.info("Another writer committed transaction %d of %r first: %r", number, str(table_dir), error)
    return False


def _append(table_dir: Path, table: DeltaTable, rows: pa.Table, properties: CommitProperties) -> None:
    from deltalake import write_deltalake

    write_deltalake(
        table, rows, mode="append", schema_mode=_schema_mode(table, rows), writer_properties=_append_properties(table_dir, rows),
        commit_properties=properties, post_commithook_properties=_no_hooks(),
    )  # fmt: skip
    _after_commit(table_dir, table)


def _append_properties(table_dir: Path, rows: pa.Table) -> WriterProperties | None:
    """Add Bloom filters, and split a large append into row groups that Spark can decode. delta-rs limits only their row count."""
    from deltalake import ColumnProperties, WriterProperties

    size = rows.get_total_buffer_size()
    if "body" in rows.column_names and size >= rows.num_rows * OWN_ROW_GROUP_BYTES > 0:
        plain = ColumnProperties(dictionary_enabled=False, statistics_enabled="NONE")
        return WriterProperties(max_row_group_size=1, compression="SNAPPY", column_properties={"body": plain})
    group_rows = max(1, rows.num_rows * limits.MAX_BYTES // size) if size > limits.MAX_BYTES else None
    columns = bloom_filters.column_properties(table_dir.name, group_rows or rows.num_rows)
    if group_rows is None and columns is None:
        return None
    return WriterProperties(max_row_group_size=group_rows, compression="SNAPPY", column_properties=columns)


def _compaction_properties(table_dir: Path, table: DeltaTable, target_size: int) -> WriterProperties | None:
    """Return the properties that give compacted files Bloom filters, sized for the rows of the files below `target_size`."""
    from deltalake import WriterProperties

    if table_dir.name == LEDGER:
        return WriterProperties(max_row_group_size=LEDGER_ROW_GROUP_ROWS, compression="ZSTD", compression_level=4)
    files = pa.table(table.get_add_actions(flatten=True))
    merged = files.filter(pc.less(files["size_bytes"], target_size))
    group_rows = min(pc.sum(merged["num_records"]).as_py() or 0, FILTERED_ROW_GROUP_ROWS)
    if (columns := bloom_filters.column_properties(table_dir.name, group_rows)) is None:
        return None
    return WriterProperties(
        max_row_group_size=FILTERED_ROW_GROUP_ROWS, compression="ZSTD", compression_level=4, column_properties=columns
    )  # the compression is the default of a compaction


def last_transaction(table_dir: Path, app: str) -> int:
    """Return the last transaction version of `app` in a table's log, or 0 if there is none or the log is unreadable."""
    with attempt("read the last transaction of", table_dir), open_table(table_dir) as table:
        return table.transaction_version(app) or 0
    return 0


@contextmanager
def _open_for_write(table_dir: Path) -> Iterator[DeltaTable]:
    with open_table(table_dir) as table:
        _require_writable(table, table_dir)
        yield table


def _require_writable(table: DeltaTable, table_dir: Path) -> None:
    """Raise `DeltaRsUnsupportedError` if delta-rs cannot commit to the table."""
    protocol = table.protocol()
    if (
        protocol.min_writer_version >= TABLE_FEATURES_VERSION
        and not {*(protocol.writer_features or ())} <= SUPPORTED_WRITER_FEATURES
    ):
        raise DeltaRsUnsupportedError(f"{table_dir} uses unsupported table features")
    require_hard_links(table_dir)


def _schema_mode(table: DeltaTable, rows: pa.Table) -> Literal["merge"] | None:
    """Return "merge" only if the columns differ, because delta-rs cannot merge schemas in a table with column mapping."""
    return None if {field.name for field in table.schema().fields} == {*rows.column_names} else "merge"


def read(
    table_dir: Path, schema: pa.Schema, version: int | None = None, row_filter: pc.Expression | None = None
) -> pa.Table | None:
    """Read the rows that match the filter `row_filter`, or return None if the table cannot be read.

    The result has the given schema. Columns that the table lacks are null.

    This avoids Arrow's dataset scanner and, for small files, Arrow's threads. The scanner submits every batch to a thread pool,
    and hung with a queued task and eight idle threads because glibc before 2.41 can lose a wake-up (bug 25847). Many files are
    read by Python threads instead, which use a different wait mechanism.
    """
    with attempt("read", table_dir):
        if row_filter is not None:
            return _read_matching(dataset(table_dir, version, row_filter), schema, row_filter)
        with open_plain(table_dir, version) as table:
            has_columns = any(field.name in schema.names for field in table.schema().fields)
            return _read(lambda path: read_file(path, schema), _paths(table_dir, table), schema) if has_columns else None
    return None


def paths(table_dir: Path, version: int | None = None) -> list[Path] | None:
    """Return the data files of a table, or None if they cannot be listed."""
    with attempt("list the files of", table_dir), open_plain(table_dir, version) as table:
        return _paths(table_dir, table)
    return None


def _paths(table_dir: Path, table: DeltaTable) -> list[Path]:
    return [table_dir / name for name in pa.table(table.get_add_actions(flatten=True))["path"].to_pylist()]


def dataset(table_dir: Path, version: int | None, row_filter: pc.Expression) -> ds.Dataset:
    """List the files of a table from its log, with the statistics by which a filter can skip them. Errors propagate.

    The dataset has only the columns of the filter: converting the statistics of all takes as long as reading a small file.
    """
    with open_plain(table_dir, version) as table:
        columns = pa.schema(referenced(pa.schema(table.schema().to_arrow()), row_filter))
        actions = pa.table(table.get_add_actions(flatten=True))
    wanted = {"path", *(f"{kind}.{name}" for kind in ("min", "max", "null_count") for name in columns.names)}
    files = actions.select([name for name in actions.column_names if name in wanted]).to_pylist()
    # delta-rs would open files as Python objects. An Arrow thread that releases one during shutdown aborts the process.
    return statistics.dataset({str(table_dir / each["path"]): each for each in files}, _bounds, columns)


def _bounds(file: Mapping[str, Any], column: pa.Field) -> statistics.Bounds:
    return file.get(f"min.{column.name}"), file.get(f"max.{column.name}"), file.get(f"null_count.{column.name}")


def _read_matching(source: ds.Dataset, schema: pa.Schema, row_filter: pc.Expression) -> pa.Table:
    """Read the rows of a `dataset` that match its filter, skipping files and row groups by their statistics."""
    needed = pa.schema([*schema, *(each for each in source.schema if each.name not in schema.names)])

    def read_one(fragment: ds.ParquetFileFragment) -> pa.Table:
        groups = None
        if os.path.getsize(fragment.path) > SMALL_SIZE:  # otherwise reading the footer costs more than it saves
            groups = [each.id for each in candidate_row_groups(fragment, row_filter, source.schema)]
        return filtered(read_file(fragment.path, needed, groups), row_filter).select(schema.names)

    return _read(read_one, [*source.get_fragments(filter=row_filter)], schema)


def candidate_row_groups(
    fragment: ds.ParquetFileFragment, row_filter: pc.Expression, columns: pa.Schema
) -> list[ds.RowGroupInfo]:
    """Return the row groups of a file whose statistics allow a match. `columns` are those of the filter."""
    return [*(fragment.subset(row_filter, columns) if fragment.num_row_groups > 1 else fragment).row_groups]


def _read[T](read_one: Callable[[T], pa.Table], files: Sequence[T], schema: pa.Schema) -> pa.Table:
    """Apply `read_one` to each file and concatenate the results."""
    if len(files) < PARALLEL_READ_FILES:
        return pa.concat_tables([schema.empty_table(), *map(read_one, files)])
    with ThreadPoolExecutor(THREADS) as threads:
        return pa.concat_tables([schema.empty_table(), *threads.map(read_one, files)])


def filtered(rows: pa.Table, row_filter: pc.Expression | None) -> pa.Table:
    """Filter like `Table.filter`, but in the calling thread."""
    if row_filter is None:
        return rows
    import pyarrow.acero as acero

    source, filtering = acero.TableSourceNodeOptions(rows), acero.FilterNodeOptions(row_filter)
    steps = [acero.Declaration("table_source", source), acero.Declaration("filter", filtering)]
    return acero.Declaration.from_sequence(steps).to_table(use_threads=False)


def referenced(columns: pa.Schema, row_filter: pc.Expression | None) -> list[pa.Field]:
    """Return the columns that the filter may reference. A false positive only costs reading that column."""
    words = set() if row_filter is None else {*re.findall(r"\w+", str(row_filter))}
    return [field for field in columns if field.name in words]


def read_file(path: Path | str, schema: pa.Schema, row_groups: Sequence[int] | None = None) -> pa.Table:
    """Read a Parquet file or some row groups with the given schema. Missing columns are null, and Arrow's errors propagate."""
    import pyarrow.fs as fs
    import pyarrow.parquet as pq

    # Arrow reads Spark's default INT96 timestamps as nanoseconds, which cannot represent Spark's full range.
    with (
        fs.LocalFileSystem().open_input_file(str(path)) as source,
        pq.ParquetFile(source, coerce_int96_timestamp_unit="us", pre_buffer=False) as file,
    ):
        stored = file.schema_arrow.names
        present = [name for name in schema.names if name in stored]
        read = file.read if row_groups is None else partial(file.read_row_groups, row_groups)
        return conform(read(present, use_threads=file.metadata.num_rows > PARALLEL_READ_ROWS), schema)


def measure(table_dir: Path, version: int | None) -> tuple[int, int] | None:
    """Return a table's row count and size in bytes from its log, or None if the log cannot be read."""
    with attempt("measure", table_dir), open_table(table_dir, version) as table:
        files = pa.table(table.get_add_actions(flatten=True))
        rows, size = (pc.sum(files[column]).as_py() or 0 for column in ("num_records", "size_bytes"))
        return rows, size
    return None


def maximum(table_dir: Path, version: int | None, column: str) -> int | None:
    """Return the largest value of an integer column from a table's log, 0 if it is empty, or None if statistics are missing."""
    with attempt("read the statistics of", table_dir), open_table(table_dir, version) as table:
        files = pa.table(table.get_add_actions(flatten=True))
        if not files.num_rows:
            return 0
        if (name := f"max.{column}") in files.column_names and not files[name].null_count:
            return int(pc.max(files[name]).as_py())
    return None


def file_count(table_dir: Path, max_bytes: int = sys.maxsize) -> int:
    """Return the number of a table's data files up to a size, or 0 if its log cannot be read."""
    with attempt("count the files of", table_dir), open_table(table_dir) as table:
        return sum(size <= max_bytes for size in pa.table(table.get_add_actions(flatten=True))["size_bytes"].to_pylist())
    return 0


def compact(table_dir: Path) -> None:
    """Compact the small files of a table. A storage error leaves them unchanged."""
    with attempt("compact", table_dir), open_plain(table_dir) as table:
        _require_writable(table, table_dir)
        _compact(table_dir, table, TARGET_FILE_SIZE)
        if table_dir.name == "edits":
            # A repair empties a damaged commit after the last checkpoint. That would revive the files that were merged here,
            # and double their rows if a later compaction has merged them again.
            _checkpoint(table_dir, table)


def _compact(table_dir: Path, table: DeltaTable, target_size: int) -> None:
    properties = _compaction_properties(table_dir, table, target_size)
    table.optimize.compact(target_size=target_size, writer_properties=properties, post_commithook_properties=_no_hooks())
    _after_commit(table_dir, table)


def optimize_and_vacuum(table_dir: Path, *, optimize: bool = True, before_vacuum: Callable[[], None] = lambda: None) -> bool:
    """Run the equivalent of OPTIMIZE and VACUUM, and return whether that succeeded.

    Spark needs two seconds for each command, however small the table. It is still required for a table with newer reader features
    (`open_plain`) or with a retention interval that delta-rs cannot parse (`_RETENTION`).
    """
    with attempt("compact and vacuum", table_dir), open_plain(table_dir) as table:
        if not _can_parse_retention(table):
            return False
        _require_writable(table, table_dir)
        if optimize:
            _compact(table_dir, table, LARGE_FILE_SIZE if table_dir.name == "content" else MAINTAINED_FILE_SIZE)
        if table.vacuum(full=True):
            _vacuum(table_dir, before_vacuum)
        return True
    return False


def expired_files(table_dir: Path) -> set[str] | None:
    """List a table, and return the names of the data files that VACUUM would delete, or None if Spark is required."""
    with attempt("list the expired files of", table_dir), open_plain(table_dir) as table:
        if _can_parse_retention(table):
            due = (table_dir / each for each in table.vacuum(full=True))  # it also names deleted files that have a tombstone
            return {each.name for each in due if ".parquet" in each.name and presence.exists(each)}
    return None


def write_checkpoint(table_dir: Path) -> bool:
    """Write a checkpoint of a table's latest version unless there is one, and return whether that succeeded."""
    with attempt("checkpoint", table_dir), open_plain(table_dir) as table:
        _require_writable(table, table_dir)
        _checkpoint(table_dir, table)
        return True
    return False


def set_properties(table_dir: Path, properties: Mapping[str, str]) -> bool:
    """Set table properties, and return whether that succeeded."""
    with attempt("set the properties of", table_dir), _open_for_write(table_dir) as table:
        table.alter.set_table_properties(dict(properties), raise_if_not_exists=False, post_commithook_properties=_no_hooks())
        return True
    return False


def _no_hooks() -> PostCommitHookProperties:
    """Disable post-commit hooks, because delta-rs reports a failed checkpoint as a failed commit."""
    from deltalake import PostCommitHookProperties

    return PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)


def _after_commit(table_dir: Path, table: DeltaTable) -> None:
    """Write a checkpoint if one is due. A failure here does not affect the commit."""
    with attempt("checkpoint", table_dir):
        interval = int(table.metadata().configuration.get("delta.checkpointInterval", DEFAULT_CHECKPOINT_INTERVAL))
        if interval > 0 and table.version() % interval == 0:
            _checkpoint(table_dir, table)


def _checkpoint(table_dir: Path, table: DeltaTable) -> None:
    """Write a checkpoint unless there is one. Writing it again would replace a synced file with one that is not."""
    if presence.exists(table_dir / "_delta_log" / f"{table.version():020}.checkpoint.parquet"):
        return
    # delta-rs replaces `_last_checkpoint` but not Hadoop's checksum of it. On a mismatch, Spark retries for three seconds.
    (table_dir / "_delta_log" / "._last_checkpoint.crc").unlink(missing_ok=True)
    table.create_checkpoint()


def _can_parse_retention(table: DeltaTable) -> bool:
    """Return whether delta-rs parses the table's file retention as Spark does."""
    value = table.metadata().configuration.get("delta.deletedFileRetentionDuration")
    return value is None or _RETENTION.fullmatch(value) is not None


def _vacuum(table_dir: Path, before: Callable[[], None]) -> None:
    """Delete the files that are past retention, and Spark's checksum files for them, which delta-rs ignores.

    A checkpoint is written first. Otherwise the retention of a file that was removed, restored and removed again would not be
    counted from its last removal.
    """
    with open_table(table_dir) as table:
        _checkpoint(table_dir, table)
    before()
    with open_table(table_dir) as table:
        for file in table.vacuum(dry_run=False, full=True, post_commithook_properties=_no_hooks()):
            deleted = table_dir / file
            (deleted.parent / f".{deleted.name}.crc").unlink(missing_ok=True)


def count(table_dir: Path) -> int | None:
    """Return a table's row count from its log, or None if statistics are missing or files may hold deleted rows."""
    with attempt("count the rows of", table_dir), open_plain(table_dir) as table:
        counts = pa.table(table.get_add_actions(flatten=True))["num_records"]
        return None if counts.null_count else pc.sum(counts, min_count=0).as_py()
    return None


def commits(table_dir: Path, limit: int) -> list[dict[str, Any]] | None:
    """Return the latest `limit` commits, or None if they cannot be read.

    Each has at least the keys `version`, `operation` and `operationParameters`.
    """
    with attempt("read the history of", table_dir):
        last = delta_log.latest_version(table_dir) or 0  # delta-rs would list the whole log
        found = ((version, delta_log.read_commit(table_dir, version)) for version in range(last, last - limit, -1))
        history = [{**commit.info, "version": version} for version, commit in found if commit]
        return history if len(history) == limit and all(commit.keys() >= _COMMIT_KEYS for commit in history) else None
    return None


def count_appended(table_dir: Path, first: int, last: int) -> int | None:
    """Return by how many rows a table grew from version `first` to `last`, or None if its log cannot be read."""
    before, after = measure(table_dir, first), measure(table_dir, last)
    return None if before is None or after is None else after[0] - before[0]


def read_appended(table_dir: Path, schema: pa.Schema, first: int, last: int) -> pa.Table | None:
    """Return the rows appended after version `first` up to `last`, or None if they cannot be read within the cache limits."""
    if not _adds_little(table_dir, first, last):
        appended = count_appended(table_dir, first, last)
        if appended is None or appended > limits.cache_rows():
            return None
    with attempt("read the change feed of", table_dir), open_table(table_dir) as table:
        result = schema.empty_table()
        for batch in pa.RecordBatchReader.from_stream(table.load_cdf(starting_version=first + 1, ending_version=last)):
            rows = pa.Table.from_batches([batch])
            inserted = pc.equal(rows["_change_type"].cast(pa.string()), "insert")
            result = pa.concat_tables([result, conform(rows, schema).filter(inserted)]).combine_chunks()
            if not limits.can_cache(result):
                return None
        return result
    return None


def _adds_little(table_dir: Path, first: int, last: int) -> bool:
    """Return whether the commits after version `first` up to `last` add so few bytes that reading is cheaper than counting."""
    with attempt("read the commits of", table_dir):
        size = 0
        for version in range(first + 1, last + 1):
            if (commit := delta_log.read_commit(table_dir, version)) is None:
                return False
            size += sum(commit.added.values())
            if size > SMALL_SIZE:
                return False
        return True
    return False


def appended_files(table_dir: Path, first: int, last: int) -> list[str] | None:
    """Return the names of the files with exactly the rows that were appended after version `first` up to `last`.

    The commits in between must be appends or maintenance. Return None if they rewrote an older file, or a file is missing.
    """
    before, after = paths(table_dir, first), paths(table_dir, last)
    if before is None or after is None or not {*before} <= {*after}:
        return None
    new = sorted({*after} - {*before})
    # A file in a subdirectory belongs to a partition, whose values it does not contain.
    return [file.name for file in new] if all(file.parent == table_dir and presence.is_file(file) for file in new) else None


def create(
    table_dir: Path, schema: pa.Schema, comments: Mapping[str, str], description: str, properties: Mapping[str, str]
) -> None:
    """Create an empty table with a description and column comments.

    `DeltaRsUnsupportedError` and the errors of delta-rs propagate to the caller.
    """
    from deltalake import DeltaTable, Schema

    (log := table_dir / "_delta_log").mkdir(parents=True, exist_ok=True)
    try:
        require_hard_links(table_dir)
    except DeltaRsUnsupportedError:
        log.rmdir()  # Spark would take it for an existing table
        raise
    with_comments = pa.schema([field.with_metadata({"comment": comments[field.name]}) for field in schema])
    DeltaTable.create(
        table_dir, Schema.from_arrow(with_comments), description=description, configuration=dict(properties),
        raise_if_key_not_exists=False,
    )  # fmt: skip


def conform(rows: pa.Table, schema: pa.Schema) -> pa.Table:
    """Return the rows with the given schema, to which `pa.table` casts the columns whose type differs."""
    stored = dict(zip(rows.column_names, rows.columns, strict=True))
    columns = [stored[field.name] if field.name in stored else pa.nulls(rows.num_rows, field.type) for field in schema]
    return pa.table(columns, schema=schema)
