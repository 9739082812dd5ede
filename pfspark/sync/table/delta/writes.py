"""The rows that a pass writes to a user's table in one commit, which carries a marker.

A DataFrame of *writes* has a `key`, the hash of the row that the table is `expected` to have (null for an insertion),
`is_removal`, and the `value_names` of the folder's portable schema.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from pyspark.sql import DataFrame
from pyspark.sql import types as T

from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.bounds import bounded_columns
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.rows.row_identity import RowIdentity

ROWS_PER_FILE = 250_000
"""The most rows in a file of a first copy. Without deletion vectors, a change of one row rewrites its file."""
READ_ROWS, READ_BYTES = 4_096, 64 << 20
"""Spark decodes up to that many rows of a file at once, whatever their size. They should not exceed that many bytes."""
MAX_FILES = 10_000
"""Keeps a few large rows among very many small ones from making tiny files of all."""


def rows_per_file(sizes: Sequence[tuple[int, int]], rewritten: int = 0) -> int:
    """Return the most rows for a file that any reader can decode, given the rows and bytes of each batch to write.

    The write may also copy up to `rewritten` rows of the table. These are taken to be small, and must not get tiny files.

    >>> rows_per_file([(1, 40 << 20)] * 2, 500_000), rows_per_file([(64, 64 << 20)] * 20, 1_280)
    (250000, 64)
    >>> rows_per_file([(64, 64 << 20)] * 20), rows_per_file([(100_000, 64 << 20)] * 20), rows_per_file([(1, 1 << 20)])
    (64, 250000, 250000)
    """
    of_large_rows = [(rows, size) for rows, size in sizes if size * READ_ROWS > rows * READ_BYTES]
    if (total := sum(size for _, size in of_large_rows)) <= READ_BYTES:
        return ROWS_PER_FILE
    fitting = min(rows * READ_BYTES // size for rows, size in of_large_rows)
    return min(ROWS_PER_FILE, max(1, fitting, sum(rows for rows, _ in sizes) // MAX_FILES, rewritten * READ_BYTES // total))


@dataclasses.dataclass(frozen=True)
class Writes:
    """The changes of one commit.

    Attributes:
        rows: The writes, in the `value_names` of the portable `schema`.
        count: Their number.
        key: The names of the key columns.
        keys: A filter that accepts their keys.
        rows_per_file: The most rows in a new file.
        former: The `FormerRows.rows`, which have the local values for some of the insertions.
    """

    rows: DataFrame
    count: int
    schema: T.StructType
    key: Sequence[str]
    marker: str
    keys: KeyFilter
    rows_per_file: int = ROWS_PER_FILE
    former: DataFrame | None = None

    @property
    def new_rows(self) -> DataFrame:
        """The writes that insert or update a row."""
        return self.rows.where("NOT is_removal")

    def in_key_order(self) -> Writes:
        """Return the writes with each partition sorted by the key columns, so that a file has a narrow range of them.

        A table without a key is sorted by its first few date, timestamp and integer columns instead. Later deletions find their
        rows by ranges of these columns, and can then skip most files.
        """
        names = columns.value_names(self.schema)
        order = [names[index] for index in RowIdentity(self.schema, self.key).key_fields]
        order = order or [each.value_name for each in bounded_columns(self.schema, ())]
        return dataclasses.replace(self, rows=self.rows.sortWithinPartitions(*order)) if order else self

    def named(self, schema: T.StructType) -> DataFrame:
        """Return the written rows under the real column names of `schema`, converted to its types, without the other columns."""
        return self.rows.selectExpr(*columns.converted_values(self.schema, schema)).toDF(*schema.names)
