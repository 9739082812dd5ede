"""Fetch rows of a large local table without Spark, whose scan of a Delta table always takes several jobs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.spark.data import limits
from pfspark.spark.data.relation import Fetched, Unfetched
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.fallback import attempt

if TYPE_CHECKING:
    import pyarrow.parquet as pq

MAX_SEARCHED_ROWS = 1_000_000
"""The most rows whose filter columns are read. Beyond that, Spark is faster, because it has Bloom filters and more threads."""
MAX_PRUNING_COST = 2_000_000
"""The most files times characters of a filter. Arrow takes about a second to compare that many with the statistics."""
MAX_DECODED_BYTES = 4 * limits.MAX_BYTES
"""The most bytes of the row groups that have a match. Arrow decodes all of a row group to return one of its rows."""


def fetch(table_dir: Path, version: int | None, row_filter: pc.Expression, schema: pa.Schema) -> Fetched:
    """Return the rows that match a filter, or the reason why they were not fetched.

    Files and row groups are skipped by their statistics (data skipping). In each remaining row group, the filter's columns are
    read first, and the other columns only if a row matches.
    """
    import pyarrow.parquet as pq

    with attempt("fetch rows of", table_dir):
        source = delta_rs.dataset(table_dir, version, row_filter)
        if not source.schema.names or len(source.files) * len(str(row_filter)) > MAX_PRUNING_COST:
            return Unfetched.NEEDS_SPARK
        searched = matches = decoded = 0
        found: list[tuple[str, int]] = []
        for fragment in source.get_fragments(filter=row_filter):
            path = fragment.path
            for group in delta_rs.candidate_row_groups(fragment, row_filter, source.schema):
                if (searched := searched + group.num_rows) > MAX_SEARCHED_ROWS:
                    return Unfetched.NEEDS_SPARK
                if count := delta_rs.filtered(delta_rs.read_file(path, source.schema, [group.id]), row_filter).num_rows:
                    if (matches := matches + count) > limits.cache_rows():
                        return Unfetched.TOO_LARGE
                    decoded += _size(pq.read_metadata(path).row_group(group.id), schema)
                    found.append((path, group.id))
        if decoded > MAX_DECODED_BYTES:
            return Unfetched.NEEDS_SPARK
        groups = (_matching_rows(path, group, row_filter, source.schema, schema) for path, group in found)
        rows = pa.concat_tables([schema.empty_table(), *groups]).combine_chunks()
        return rows if limits.can_cache(rows) else Unfetched.TOO_LARGE
    return Unfetched.NEEDS_SPARK


def fetch_pages(table_dir: Path, version: int | None, row_filter: pc.Expression, schema: pa.Schema) -> Iterator[pa.Table]:
    """Yield any number of rows that match a filter, one row group at a time. Rows beyond the limits are left to Spark."""
    with attempt("fetch rows of", table_dir):
        source, searched = delta_rs.dataset(table_dir, version, row_filter), 0
        for fragment in source.get_fragments():
            for group in fragment.row_groups:
                if (searched := searched + group.num_rows) > MAX_SEARCHED_ROWS:
                    return
                if (
                    _size(group.metadata, schema) <= MAX_DECODED_BYTES
                    and delta_rs.filtered(delta_rs.read_file(fragment.path, source.schema, [group.id]), row_filter).num_rows
                ):
                    yield _matching_rows(fragment.path, group.id, row_filter, source.schema, schema)


def _matching_rows(path: str, group: int, row_filter: pc.Expression, filtered: pa.Schema, schema: pa.Schema) -> pa.Table:
    needed = pa.schema([*schema, *(each for each in filtered if each.name not in schema.names)])
    return delta_rs.filtered(delta_rs.read_file(path, needed, [group]), row_filter).select(schema.names)


def _size(group: pq.RowGroupMetaData, schema: pa.Schema) -> int:
    chunks = map(group.column, range(group.num_columns))
    return sum(each.total_uncompressed_size for each in chunks if each.path_in_schema.partition(".")[0] in schema.names)
