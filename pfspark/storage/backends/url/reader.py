"""Read small tables at a URL on the driver. Spark opens a table's log and every file again for each query."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.errors import LakeError
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import arrow_schema_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.storage.backends.spark.reader import DriverReader
from pfspark.storage.backends.url.log import UrlLog
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.remote.files import DataFile, highest, row_count, total_size
from pfspark.storage.remote.scan import Selection
from pfspark.storage.rounds.ledger import LEDGER

logger = logging.getLogger(__name__)

MAX_BYTES = 8 << 20
"""The total size of the files that one read may open. It limits what the driver transfers and decodes."""


class UrlReader(DriverReader):
    """Reads the files that the followed logs list, and leaves large and damaged tables to Spark."""

    def __init__(self, log: UrlLog) -> None:
        self._log = log

    @property
    def is_available(self) -> bool:
        """Whether the driver can open the files."""
        return self._log.can_follow

    def arrow(
        self, name: str, version: int | None = None, keep: pc.Expression | None = None, columns: Sequence[str] = ()
    ) -> pa.Table | None:
        """Return the rows that match `keep`, including uncommitted ones, or None if Spark is required."""
        files = self._log.data_files(name, version)
        return None if files is None else self._read(name, files, keep, columns)

    def _read(self, name: str, files: Sequence[DataFile], keep: pc.Expression | None, columns: Sequence[str]) -> pa.Table | None:
        selection = Selection(self._log.parquet, name, files, pc.scalar(True) if keep is None else keep)
        if total_size(selection.candidate_files()) > MAX_BYTES:
            return None
        try:
            return selection.read(arrow_schema_of(name, columns))
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Reading table %s with Spark, because the driver cannot: %s", name, short_cause(error))
            return None

    def is_within(self, name: str, version: int | None, max_rows: int, max_bytes: int) -> bool:
        """Return whether the followed log of a table shows that it is within these limits and `MAX_BYTES`."""
        files = self._log.data_files(name, version)
        return files is not None and row_count(files) <= max_rows and total_size(files) <= min(max_bytes, MAX_BYTES)

    def largest_body(self, name: str, version: int | None) -> int | None:
        """Return the highest `size` in the statistics of a table, or None if they are incomplete."""
        return highest(self._log.data_files(name, version) or (), "size")

    def appended_edits(self, first: int, last: int) -> Relation | None:
        """Return the edits in the files that were added after version `first` up to `last`, if these are few and none is gone."""
        before, after = (self._log.data_files("edits", version) for version in (first, last))
        if before is None or after is None or not (known := {each.path for each in before}) <= {each.path for each in after}:
            return None
        added = [each for each in after if each.path not in known]
        rows = self._read("edits", added, None, ()) if row_count(added) <= limits.cache_rows() else None
        return None if rows is None else Relation.of(rows, schema_of("edits"))

    def _ledger_statistics(self) -> tuple[int | None, int | None]:
        files = self._log.data_files(LEDGER, None) or ()
        return row_count(files), highest(files, "round")
