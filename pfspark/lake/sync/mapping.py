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
from pfspark.spark import limits
from pfspark.spark.conversion import rows_of, schema_of
from pfspark.spark.dag import rule
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.storage import table_creation
from pfspark.storage.tables import Tables


class MappingTable:
    """The mapping as a sync found it, and its writer. A dry run writes nothing.

    Attributes:
        rows: The current rows at the start of the sync.
    """

    def __init__(self, tables: Tables, evaluator: Evaluator, scope: Mapping[str, str], *, dry_run: bool) -> None:
        """`scope` has the `org`, `store` and `endpoint`."""
        self._tables, self._scope, self._is_dry_run = tables, scope, dry_run
        self._exists = table_creation.exists(tables, IMAP_MAPPING)
        stored = evaluator.cache_if_small(self._read()) if self._exists else Relation.empty(schema_of(IMAP_MAPPING))
        results = evaluator.run_all({"rows": current_rows(stored.node), "last": _last_write(stored.node)})
        self.rows = results["rows"]
        self._last_write: datetime | None = pc.max(evaluator.collect(results["last"])["at"]).as_py()

    def _read(self) -> Relation:
        tables = self._tables
        if tables.uses_delta_rs and tables.count(IMAP_MAPPING) <= limits.MAX_ROWS:
            org, store, endpoint = (pc.field(name) == value for name, value in self._scope.items())
            if (rows := tables.arrow(IMAP_MAPPING, keep=org & store & endpoint)) is not None:
                return Relation.of(rows, schema_of(IMAP_MAPPING))
        frame = tables.read_raw(IMAP_MAPPING, tables.version(IMAP_MAPPING))
        for name, value in self._scope.items():
            frame = frame.where(F.col(name) == value)
        return Relation.lazy(frame)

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
