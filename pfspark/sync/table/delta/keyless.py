"""Read the rows of a table without a key, with the keys that `rules.row_instances` gives them.

Each inserted row is an *instance*, and gets the synthetic key `PREFIX/HASH/POSITION`. Its `position` numbers the rows that have
the same hash. The prefix names the writer and the change set. The table does not store these keys, but the records do. Values are
in the columns `c0`, `c1`, ...
"""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules import row_instances
from pfspark.rules.row_instances import HASHES, POSITIONS, PREFIX, Candidates
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows.packed_rows import PackedRows, pack
from pfspark.sync.table.rows.sizing import for_join, hinted, lazy


@dataclass(frozen=True)
class NewKeys:
    """Generates the keys of the rows that a `writer` inserts in its change set with this `number`."""

    writer: str
    number: int

    @property
    def prefix(self) -> str:
        """The start of the keys. It is shorter than the 32 characters to which Delta cuts its statistics."""
        # A writer's label is `STORE~RANDOM`, of which the random number is enough.
        return f"/{self.writer.partition('~')[2]}/{self.number:012X}"

    @property
    def node(self) -> DataFrame:
        """A one-row DataFrame with the `prefix` and the `writer`, as an input for the rules that assign keys."""
        return Relation.of([{"prefix": self.prefix, "writer": self.writer}], PREFIX).node

    def add_to(self, rows: DataFrame) -> DataFrame:
        """Add the `key` to rows that have a `hash` and a `position`."""
        return rows.withColumn("key", row_instances.new_key(F.lit(self.prefix)))


@dataclass(frozen=True)
class Multiset:
    """All rows of a version of a table, by default the latest. `repeated` has the hashes that several of them have."""

    table: TableView
    version: int | None
    repeated: Relation
    new_keys: NewKeys

    def _with_positions(self, rows: DataFrame) -> DataFrame:
        """Number the rows that have the same `hash` from 1, as `position`. Only rows with a repeated hash are shuffled."""
        repeated = None if self.repeated.is_empty else for_join(self.table.spark, self.repeated)
        return row_instances.with_positions_in_place(rows, repeated)

    def keyed_hashes(self, records: DataFrame, versions: DataFrame, *, among: Candidates) -> DataFrame:
        """Return a lazy DataFrame with a `key` and the `hash` for each row of the table.

        A row gets the key of a known instance with the same hash, or else a new key. `records` has all current records, and
        `versions` the incoming row versions. `among` says which of their instances count.
        """
        rows = lazy(self._with_positions(self.table.hashes(self.version)), POSITIONS, self.table.estimated_rows)
        return row_instances.with_keys(rows.node, records=records, versions=versions, prefix=self.new_keys.node, among=among)

    def _values(self, rows: DataFrame) -> DataFrame:
        """Add each row's `hash`, and its `position` among the rows with that hash."""
        return self._with_positions(rows.withColumn("hash", F.expr(self.table.identity().hash)))

    def as_new_instances(self) -> DataFrame:
        """Return all rows with their `hash` and a new `key`, for a table none of whose rows the lake knows yet.

        Where possible, they also have a column `part` that identifies their data file.
        """
        return self.new_keys.add_to(self._values(self.table.rows_by_file())).drop("position")

    def values_of(self, instances: DataFrame, count: int) -> DataFrame:
        """Look up the column values of about `count` instances, which have a `key` and a `hash`, by matching that hash."""
        wanted = hinted(row_instances.with_positions(instances, F.col("key")), count)
        return self._values(self.table.rows()).join(wanted, ["hash", "position"]).drop("position")


def read_multiset(evaluator: Evaluator, table: TableView, new_keys: NewKeys, version: int | None = None) -> Multiset:
    """Return a table version as a `Multiset`. This reads the table once, to find the hashes that several rows have."""
    hashes = lazy(table.hashes(version), HASHES, table.estimated_rows)
    return Multiset(table, version, evaluator.run_few(row_instances.repeated_hashes(hashes.node)), new_keys)


def pack_appended(
    evaluator: Evaluator, table: TableView, appended: Relation, new_keys: NewKeys, rows_read: int = 0
) -> PackedRows:
    """Give each row that users have appended a new key, and materialize the rows so that they are read only once.

    `rows_read` estimates how many rows Spark scans to produce them. With 0, it scans only the `appended` ones.
    """
    identity, count = table.identity(), appended.estimated_rows
    rows = row_instances.with_positions(appended.frame(table.spark).withColumn("hash", F.expr(identity.hash)))
    return pack(evaluator, new_keys.add_to(rows), identity, count=count, rows_read=max(count, rows_read))
