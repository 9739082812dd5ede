"""The one view of a user's table that a pass has: its replicated schema, the identity of its rows, its rows and its writes.

Rows are in the `value_names` of the replicated `schema`. What else the table declares stays within this package.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any

from pyspark.errors import AnalysisException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import short_cause
from pfspark.sync.table.delta import (
    former_rows,
    layout_changes,
    layouts,
    local_columns,
    log_files,
    overwriting,
    row_lookup,
    table_writes,
    unmerged_writes,
    written_columns,
)
from pfspark.sync.table.delta.layouts import Layout
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.writes import Writes
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.bounds import Bounds
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.encoding import PART
from pfspark.sync.table.rows.key_filter import ALL_KEYS, KeyFilter
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.rows.row_identity import RowIdentity

logger = logging.getLogger(__name__)

_FILE = "pfspark_file"


class TableView(UserTable):
    """The replicated columns of a table, as of its latest commit when it was opened."""

    @property
    def column_names(self) -> list[str]:
        """The names of its columns. Unlike `schema`, this accepts types that cannot be replicated."""
        return self.projection.fields.names

    @property
    def padded_columns(self) -> dict[str, str]:
        """The declared type of each column that has CHAR values. Changing that type changes how its values are read."""
        return self.projection.padded_columns

    def layout(self) -> Layout:
        """Return the table's layout. This may read its log."""
        return layouts.read_layout(self)

    def logged_metadata(self, name: str) -> Mapping[str, Any] | None:
        """Return what the log says about a column, such as how its identity values step, or None if it cannot be read."""
        of_columns = log_files.column_metadata(self)
        return None if of_columns is None else of_columns.get(name, {})

    def rows_by_file(self) -> DataFrame:
        """Return the `rows` with a column `part` that identifies their file split, so that a batch can end with a file.

        That column is left out if a column of the table hides Spark's metadata of files.
        """
        split = f"xxhash64(_metadata.file_name, _metadata.file_block_start) AS {_FILE}"
        try:
            with suppress_error_logs():
                located = self.declared_rows().selectExpr("*", split)
                if len(located.columns) == len({*self.declared_rows().columns, _FILE}):
                    return self.projection.values(located, f"{_FILE} AS {PART}")
        except AnalysisException as error:
            logger.info("The batches of %s ignore the borders of its files: %s", self.name.shown, short_cause(error))
        return self.rows()

    def rows_as(self, schema: StructType, version: int | None = None) -> DataFrame:
        """Return the rows of a version, by default that of `commit`, in the `value_names` of a wider portable schema."""
        projection = self.name.projection_of(rows := self.declared_rows(version))
        return projection.values(rows).selectExpr(*columns.converted_values(projection.schema, schema))

    def hashed_rows(self, key: Sequence[str], version: int | None = None) -> DataFrame:
        """Return the encoded `key` and the `hash` of each row in a version, by default that of `commit`."""
        projection = self.name.projection_of(rows := self.declared_rows(version))
        identity = RowIdentity(projection.schema, key)
        return projection.values(rows).selectExpr(f"{identity.key} AS key", f"{identity.hash} AS hash")

    def hashes(self, version: int | None = None, keys: KeyFilter = ALL_KEYS, key: Sequence[str] = ()) -> DataFrame:
        """Return the `hash` of each row in a version, by default that of `commit`. `keys` filters rows by their `key` columns."""
        projection = self.name.projection_of(rows := self.declared_rows(version))
        accepted = projection.values(rows.where(projection.condition(keys, key)))
        return accepted.selectExpr(f"{RowIdentity(projection.schema, ()).hash} AS hash")

    def rows_within(self, bounds: Sequence[Bounds]) -> DataFrame:
        """Return the rows of a table without a key that are within some bounds, with their `hash`."""
        rows = self.declared_rows().where(self.projection.condition(ALL_KEYS.within(bounds, self.schema), ()))
        return self.projection.values(rows).withColumn("hash", F.expr(self.identity().hash))

    def look_up(self, evaluator: Evaluator, key: Sequence[str], wanted: Relation, keys: KeyFilter) -> PackedRows:
        """Materialize the rows whose encoded key is `wanted`. The filter `keys` must accept these."""
        return row_lookup.look_up_rows(evaluator, self, key, wanted, keys)

    def find_former_rows(self, wanted: former_rows.Wanted) -> former_rows.FormerRows:
        """Return the local values that some rows had when they were removed."""
        return former_rows.find(self, wanted)

    def columns_written_by_users(self, names: Sequence[str], key: Sequence[str]) -> set[str] | None:
        """Return those of some columns that users have written, as opposed to a sync, or None if the history does not tell."""
        return written_columns.written_by_users(self, names, key)

    def local_requirement(self) -> local_columns.Requirement | None:
        """Return what its local columns require of a new row that the rows of other sites cannot satisfy, if anything."""
        return local_columns.find_requirement(self) if self.detail.local_columns else None

    def change_feed(self, after: int) -> DataFrame:
        """Return the changes after a version, with the feed's own columns."""
        reader = self.spark.read.format("delta").option("readChangeFeed", "true")
        reader = reader.option("startingVersion", str(after + 1)).option("endingVersion", str(self.commit.version))
        feed = reader.table(self.name.sql) if self.name.path is None else reader.load(self.name.path)
        return self.projection.values(feed, "_change_type", "_commit_version")

    def append(self, writes: Writes) -> None:
        """Insert rows in one commit, which conflicts with no other writer."""
        table_writes.append(self, writes)

    def merge(self, writes: Writes) -> None:
        """Insert, update and delete rows in one commit, unless one of them is no longer as expected."""
        (table_writes.merge if self.can_be_merged else unmerged_writes.apply)(self, writes)

    @property
    def can_be_merged(self) -> bool:
        """Whether Delta's MERGE can write it. Otherwise `merge` has to write all its rows again."""
        return not unmerged_writes.has_reserved_column(self)

    def overwrite(self, writes: Writes, *, current: Layout, wanted: Layout, expected: Checksum | None) -> None:
        """Replace all rows and columns in one commit, after removing the constraints and properties that could refuse them.

        Raise TableChangedError if the rows no longer have the `expected` checksum, or if the table was replaced or its columns
        have changed meanwhile.
        """
        with layout_changes.without_restrictions(self, current, wanted) as unrestricted:
            overwriting.overwrite(unrestricted, writes, current=current, wanted=wanted, expected=expected)

    def has_shape(self, current: Layout, wanted: Layout, schema: StructType) -> bool:
        """Return whether an `overwrite` can keep the table's schema, because it has the wanted columns and partitioning."""
        return overwriting.has_shape(current, self.schema, wanted, schema)

    @property
    def can_be_partitioned(self) -> bool:
        """Whether an `overwrite` can give it partition columns. A catalog refuses that once it has been clustered."""
        return self.name.path is not None or {"clustering", "liquid"}.isdisjoint(self.detail.features)
