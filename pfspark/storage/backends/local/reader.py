"""Read a few rows of local tables with delta-rs and Arrow, so that edits and idle passes need no JVM."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.spark.data import limits
from pfspark.spark.data.conversion import arrow_schema_of, schema_of
from pfspark.spark.data.relation import Fetched, Relation
from pfspark.spark.runtime.file_systems import PATTERN_CHARACTERS
from pfspark.spark.runtime.requirements import STRICT_READ
from pfspark.storage.backends.local.location import DirectoryLocation
from pfspark.storage.backends.spark.reader import DriverReader, SparkReader
from pfspark.storage.delta import delta_rs, fetching
from pfspark.storage.rounds.ledger import LEDGER


class DeltaRsReader(DriverReader):
    """Reads each table that delta-rs supports, and leaves the others to Spark."""

    def __init__(self, location: DirectoryLocation) -> None:
        self._directory = location

    @property
    def is_available(self) -> bool:
        """Whether delta-rs can access the directory."""
        return self._directory.suits_delta_rs

    def arrow(
        self, name: str, version: int | None = None, keep: pc.Expression | None = None, columns: Sequence[str] = ()
    ) -> pa.Table | None:
        """Read the rows that match `keep` with delta-rs, including uncommitted ones. Return None if Spark is required."""
        table_dir = self._directory.delta_rs_path(name)
        return None if table_dir is None else delta_rs.read(table_dir, arrow_schema_of(name, columns), version, keep)

    def is_within(self, name: str, version: int | None, max_rows: int, max_bytes: int) -> bool:
        """Return whether a table's log shows that it is within these limits."""
        table_dir = self._directory.delta_rs_path(name)
        measured = None if table_dir is None else delta_rs.measure(table_dir, version)
        return measured is not None and measured[0] <= max_rows and measured[1] <= max_bytes

    def with_fetch(self, relation: Relation, name: str, version: Callable[[], int | None], row_filter: pc.Expression) -> Relation:
        """Give a relation a `fetch` function that searches the row groups of its table. Only that calls `version`."""
        if (table_dir := self._directory.delta_rs_path(name)) is None:
            return relation

        def fetch(wanted: pc.Expression, columns: Sequence[str]) -> Fetched:
            return fetching.fetch(table_dir, version(), wanted & row_filter, arrow_schema_of(name, columns))

        return Relation(relation.frame, schema=relation.schema, fetch=fetch)

    def bodies(self, hashes: Collection[str], version: Callable[[], int | None]) -> Iterator[bytes]:
        """Yield the bodies with these hashes that delta-rs can locate, in the order of storage and without a check."""
        if table_dir := self._directory.delta_rs_path("content"):
            wanted, schema = pc.field("hash").isin([*hashes]), arrow_schema_of("content", ["body"])
            for page in fetching.fetch_pages(table_dir, version(), wanted, schema):
                yield from page["body"].drop_null().to_pylist()

    def largest_body(self, name: str, version: int | None) -> int | None:
        """Return the highest `size` in the statistics of a table, or None if they are incomplete."""
        return delta_rs.maximum(table_dir, version, "size") if (table_dir := self._directory.delta_rs_path(name)) else None

    def row_count(self, name: str) -> int | None:
        """Return the number of rows in the statistics of a table, or None if they are incomplete."""
        return delta_rs.count(table_dir) if (table_dir := self._directory.delta_rs_path(name)) else None

    def appended_edits(self, first: int, last: int) -> Relation | None:
        """Return the edits in the files that were added after version `first` up to `last`: few cached, and many lazily."""
        location, schema = self._directory, schema_of("edits")
        if (table_dir := location.delta_rs_path("edits")) is None:
            return None
        if (appended := delta_rs.read_appended(table_dir, arrow_schema_of("edits"), first, last)) is not None:
            return Relation.of(appended, schema)
        # Spark converts each row of the change feed to objects and back, which makes every scan several times slower.
        count = delta_rs.count_appended(table_dir, first, last) or 0
        if count <= limits.cache_rows() or PATTERN_CHARACTERS.search(location.where):
            return None
        if not (files := delta_rs.appended_files(table_dir, first, last)):
            return None
        paths = (f"{location.spark_path}/edits/{each}" for each in files)
        from_files = location.spark.read.options(**STRICT_READ).schema(schema).parquet(*paths)
        return Relation(lambda _spark: from_files, schema=schema, count=count)

    def _ledger_statistics(self) -> tuple[int | None, int | None]:
        if (table_dir := self._directory.delta_rs_path(LEDGER)) is None:
            return None, None
        return delta_rs.count(table_dir), delta_rs.maximum(table_dir, None, "round")


class LocalReader(SparkReader):
    """Opens each table at once, also through Spark Connect, so that a damaged log is reported with its file."""

    def _can_defer(self) -> bool:
        return False
