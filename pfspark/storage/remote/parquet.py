"""Read rows from remote Parquet files, transferring only the columns and row groups that a filter needs.

`pyarrow.dataset` skips row groups only by their statistics, which rule out little in a lookup by hash. This reader fetches the
filter's columns first, and so needs about a third of the requests and bytes for a few bodies. It also answers a repeated read of
small columns without a request, reads through Hadoop's connectors, and reports its progress to the watchdog.
"""

from __future__ import annotations

import mmap
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import cache, partial
from itertools import chain
from threading import Lock
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.errors import LakeError
from pfspark.spark.data import limits
from pfspark.storage.delta import delta_rs, statistics
from pfspark.storage.failures import damage_error
from pfspark.storage.remote.files import CONCURRENT_REQUESTS, DataFile, IncompleteViewError, LakeFiles, concurrently

if TYPE_CHECKING:
    import pyarrow.parquet as pq

TAIL_BYTES = 64 << 10
"""The first read of a file takes this much from its end: usually the footer, and all of a small file."""
PART_BYTES = 2 << 20
"""A longer range is read in concurrent parts. One reader of a mount is limited by the round trips, not by the bandwidth."""
MAX_CACHED_RANGE = 1 << 20
READ_AHEAD_BYTES = 2 * limits.MAX_BYTES
VERIFIED_BY_CONTENT = ("content", "changes", "messages", "rounds")
"""The tables whose rows a pull verifies itself. A page's checksum would make it refuse the intact rows of that page too."""


class RowGroup(NamedTuple):
    """A row group, with the footer of its file."""

    file: DataFile
    footer: pq.FileMetaData
    number: int

    @property
    def rows(self) -> int:
        """The number of its rows."""
        return int(self.footer.row_group(self.number).num_rows)

    def chunks(self, names: Sequence[str]) -> list[pq.ColumnChunkMetaData]:
        """Return the stored parts of some columns."""
        group = self.footer.row_group(self.number)
        return [each for each in map(group.column, range(group.num_columns)) if each.path_in_schema.partition(".")[0] in names]

    def size(self, names: Sequence[str]) -> int:
        """Return the uncompressed bytes of some columns."""
        return sum(each.total_uncompressed_size for each in self.chunks(names))


class ParquetReader:
    """Reads data files, and keeps the small ranges that it has read. Threads may share it.

    The methods raise `IncompleteViewError`, `DamageError` and the errors of `LakeFiles`.
    """

    def __init__(self, files: LakeFiles) -> None:
        self._files, self._lock = files, Lock()
        self._ranges, self._cached_bytes = OrderedDict[tuple[str, int, int], bytes](), 0

    def row_groups(
        self, files: Sequence[DataFile], row_filter: pc.Expression, columns: pa.Schema
    ) -> Iterator[tuple[RowGroup, int]]:
        """Yield each row group that has matching rows, with the number of matches. Only the filter's `columns` are read."""

        def candidates(file: DataFile) -> list[RowGroup]:
            groups = self._row_groups(file)
            return statistics.candidates(groups, _group_bounds, row_filter, columns) if len(groups) > 1 else groups

        def count_matches(group: RowGroup) -> tuple[RowGroup, int]:
            return group, delta_rs.filtered(self._decode(group, columns), row_filter).num_rows if columns.names else group.rows

        groups = chain.from_iterable(concurrently(candidates, candidate_files(files, row_filter, columns)))
        return ((group, matches) for group, matches in concurrently(count_matches, groups) if matches)

    def pages(self, groups: Sequence[RowGroup], schema: pa.Schema) -> Iterator[pa.Table]:
        """Yield the rows of each row group. Columns that a file lacks are null."""
        largest = max((each.size(schema.names) for each in groups), default=0)
        ahead = max(1, min(CONCURRENT_REQUESTS, READ_AHEAD_BYTES // max(largest, 1)))
        return concurrently(partial(self._decode, schema=schema), groups, ahead)

    def stored_columns(self, file: DataFile, paths: Sequence[str]) -> list[pa.Table]:
        """Return some columns or nested fields of each row group, with the types that the file has."""
        return [self._read_group(each, paths) for each in self._row_groups(file)]

    def _row_groups(self, file: DataFile) -> list[RowGroup]:
        """Fetch and validate a file's footer, and return the row groups that it lists."""
        import pyarrow.parquet as pq

        tail = self._range(file, max(0, file.size - TAIL_BYTES), file.size)
        length = int.from_bytes(tail[-8:-4], "little") + 8
        if tail.endswith(b"PAR1") and len(tail) < length <= file.size:
            tail = self._range(file, file.size - length, file.size)
        with self._parsing(file):
            footer = pq.read_metadata(pa.BufferReader(tail))
            _validate(footer, file.size)
        return [RowGroup(file, footer, number) for number in range(footer.num_row_groups)]

    def _decode(self, group: RowGroup, schema: pa.Schema) -> pa.Table:
        rows = self._read_group(group, schema.names)
        with self._parsing(group.file):
            return delta_rs.conform(rows, schema)

    def _read_group(self, group: RowGroup, paths: Sequence[str]) -> pa.Table:
        """Fetch and decode the columns or nested fields at `paths` of one row group.

        Arrow reads from a sparse copy of the file in memory, because a read that calls back into Python can abort an exiting
        process.
        """
        import pyarrow.parquet as pq

        file = group.file
        copy: bytes | mmap.mmap
        if file.size <= TAIL_BYTES:
            copy = self._range(file, 0, file.size)
        else:
            ranges, copy = _ranges(group.chunks([each.partition(".")[0] for each in paths])), _zeros(file.size)
            if not all(0 <= start <= end <= file.size for start, end in ranges):
                raise self._damage(file)
            for (start, end), content in zip(ranges, concurrently(lambda each: self._range(file, *each), ranges), strict=True):
                copy[start:end] = content
        with self._parsing(file):
            source = pq.ParquetFile(
                pa.BufferReader(copy), metadata=group.footer, coerce_int96_timestamp_unit="us", pre_buffer=False,
                page_checksum_verification=file.path.partition("/")[0] not in VERIFIED_BY_CONTENT,
            )  # fmt: skip
            return source.read_row_group(group.number, paths, use_threads=False)

    def _range(self, file: DataFile, start: int, end: int) -> bytes:
        """Read a byte range through the LRU cache. Raise `IncompleteViewError` if the file is missing or too short."""
        key = file.path, start, end
        with self._lock:
            if key in self._ranges:
                self._ranges.move_to_end(key)
                return self._ranges[key]
        if len(content := self._files.read(file.path, start, end)) < end - start:
            raise IncompleteViewError(file.path)
        with self._lock:
            if len(content) <= MAX_CACHED_RANGE and key not in self._ranges:
                self._ranges[key] = content
                self._cached_bytes += len(content)
            while self._cached_bytes > limits.MAX_BYTES:
                self._cached_bytes -= len(self._ranges.popitem(last=False)[1])
        return content

    @contextmanager
    def _parsing(self, file: DataFile) -> Iterator[None]:
        """Report a parsing error in the block as `DamageError`. The bytes are in memory, so the link cannot be the cause."""
        try:
            yield
        except MemoryError:  # Arrow's is also an ArrowException
            raise
        except (OSError, ValueError, pa.ArrowException) as error:
            raise self._damage(file) from error

    def _damage(self, file: DataFile) -> LakeError:
        with self._lock:  # the file may be replaced with an intact copy
            self._ranges, self._cached_bytes = OrderedDict(), 0
        table, _, name = file.path.partition("/")
        return damage_error(table, self._files.root, name)


def candidate_files(files: Sequence[DataFile], row_filter: pc.Expression, columns: pa.Schema) -> list[DataFile]:
    """Return the files whose statistics allow a match. `columns` are those of the filter."""
    return statistics.candidates(files, _file_bounds, row_filter, columns)


def _zeros(size: int) -> mmap.mmap:
    """Return a buffer that takes memory only where it is written."""
    return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)


def _validate(footer: pq.FileMetaData, size: int) -> None:
    """Raise ValueError if a Parquet footer is inconsistent.

    Arrow aborts the process when corrupt column metadata is accessed directly. A read with `pre_buffer` checks the same metadata
    before any I/O, and raises an exception instead. So this function first reads from a closed buffer: any error other than
    the one about the closed buffer means that the footer is corrupt.
    """
    if (failure := _failure_without_source(footer, size)) not in (None, _expected_failure()):
        raise ValueError(failure)
    declared = [(each.path, each.physical_type) for each in map(footer.schema.column, range(footer.num_columns))]
    for group in map(footer.row_group, range(footer.num_row_groups)):
        chunks = map(group.column, range(group.num_columns))
        if group.num_columns != len(declared) or [(each.path_in_schema, each.physical_type) for each in chunks] != declared:
            raise ValueError("a row group does not match the schema")


def _failure_without_source(footer: pq.FileMetaData, size: int) -> str | None:
    """Read from a deliberately closed buffer with this footer. Return Arrow's error, or None if there is none."""
    import pyarrow.parquet as pq

    with pa.BufferReader(_zeros(size)) as source:
        file = pq.ParquetFile(source, metadata=footer, pre_buffer=True)
    try:
        file.read(use_threads=False)
    except (OSError, pa.ArrowInvalid) as error:
        return repr(error)
    return None


@cache
def _expected_failure() -> str | None:
    """Return how this version of Arrow reports the closed source of an intact file."""
    import pyarrow.parquet as pq

    pq.write_table(pa.table({"value": [0]}), sink := pa.BufferOutputStream())
    content = sink.getvalue()
    return _failure_without_source(pq.read_metadata(pa.BufferReader(content)), content.size)


def _ranges(chunks: Sequence[pq.ColumnChunkMetaData]) -> list[tuple[int, int]]:
    """Return the byte ranges to request. Chunks that are close to each other share a range."""
    merged: list[tuple[int, int]] = []
    for start, size in sorted(
        (each.dictionary_page_offset or each.data_page_offset, each.total_compressed_size) for each in chunks
    ):
        is_close = merged and start - merged[-1][1] <= TAIL_BYTES
        merged.append((merged.pop()[0] if is_close else start, start + size))
    return [(part, min(part + PART_BYTES, end)) for start, end in merged for part in range(start, end, PART_BYTES)]


def _file_bounds(file: DataFile, column: pa.Field) -> statistics.Bounds:
    low, high, nulls = ((file.stats.get(kind) or {}).get(column.name) for kind in ("minValues", "maxValues", "nullCount"))
    if not pa.types.is_timestamp(column.type):
        return low, high, nulls
    with suppress(ValueError):  # absent, or outside the years that Python supports
        return datetime.fromisoformat(str(low)), datetime.fromisoformat(str(high)), nulls
    return None, None, None


def _group_bounds(group: RowGroup, column: pa.Field) -> statistics.Bounds:
    for chunk in group.chunks([column.name]):
        if chunk.path_in_schema == column.name and chunk.physical_type != "INT96" and (stats := chunk.statistics) is not None:
            with suppress(OverflowError, ValueError):  # a time that Python cannot represent, or text that was cut in a character
                return stats.min, stats.max, stats.null_count
    return None, None, None
