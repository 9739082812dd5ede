"""Read and write the rows of `imap_mapping` that belong to one store and one account."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MappingKind
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.model.units import TICK
from pfspark.query.imap_mapping import current_rows
from pfspark.query.lookup import Lookup
from pfspark.replication.loading import scan
from pfspark.spark.conversion import rows_of
from pfspark.spark.dag import rule
from pfspark.storage import table_creation
from pfspark.storage.tables import Tables


class MappingTable:
    """The mapping as a sync found it, and its writer. A dry run writes nothing.

    Attributes:
        rows: The current rows at the start of the sync.
    """

    def __init__(self, tables: Tables, lookup: Lookup, scope: Mapping[str, str], *, dry_run: bool) -> None:
        """`scope` has the `org`, `store` and `endpoint`."""
        self._tables, self._scope, self._is_dry_run = tables, scope, dry_run
        evaluator, table = lookup.evaluator, scan(tables.snapshot(), IMAP_MAPPING)
        self._exists = not table.is_empty
        stored = evaluator.cache_if_small(lookup.where(table, **scope))
        results = evaluator.run_all({"rows": current_rows(stored.node), "last": _last_write(stored.node)})
        self.rows = results["rows"]
        self._last_write: datetime | None = pc.max(evaluator.collect(results["last"])["at"]).as_py()

    def write(self, kind: MappingKind, rows: Iterable[Mapping[str, Any]], *, deleted: bool = False) -> None:
        """Append rows or their tombstones in one commit. They become current even if the system clock was set back."""
        now = datetime.now(UTC)
        self._last_write = max(now, self._last_write + TICK) if self._last_write else now
        shared = {**self._scope, "kind": str(kind), "deleted": deleted, "at": self._last_write}
        table = rows_of(IMAP_MAPPING, [{"uid": 0, **row, **shared} for row in rows])
        if table.num_rows and not self._is_dry_run:
            if not self._exists:
                table_creation.add_tables(self._tables, [IMAP_MAPPING])
                self._exists = True
            self._tables.append(IMAP_MAPPING, table)


@rule("at timestamp")
def _last_write(rows: DataFrame) -> DataFrame:
    return rows.agg(F.max("at").alias("at"))
