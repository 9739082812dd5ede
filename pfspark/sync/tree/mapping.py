"""Read and write the rows of `imap_mapping` that belong to one store and one target."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, datetime
from functools import cached_property

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MIN_TIME, MappingKind
from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES
from pfspark.model.units import TICK
from pfspark.query.lookup import Lookup
from pfspark.query.syncs.imap_mapping import current_rows
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta import table_creation
from pfspark.storage.tables import Tables
from pfspark.sync.records import Record, Tombstone
from pfspark.sync.tree import decisions

_PER_CONTAINER = (
    MappingKind.MAILBOX,
    MappingKind.SUMMARY,
    MappingKind.VANISHED,
    MappingKind.MARKER,
    MappingKind.MOUNT,
    MappingKind.PATTERN,
    MappingKind.DIRECTORY_ACCESS,
)


class MappingTable:
    """The mapping as a pass found it, and its writer. A dry run writes nothing."""

    def __init__(self, tables: Tables, lookup: Lookup, scope: Mapping[str, str], *, dry_run: bool) -> None:
        """Read the rows that do not describe entries, which needs no Spark in a local lake.

        `scope` has the `org`, `store` and `endpoint`.
        """
        self._tables, self._lookup, self._scope, self._is_dry_run = tables, lookup, scope, dry_run
        self._exists = table_creation.has_optional(tables, IMAP_MAPPING)
        columns, kinds = OPTIONAL_TABLES[IMAP_MAPPING].names, _PER_CONTAINER if self._exists else ()
        rows = lookup.table(lookup.history(IMAP_MAPPING, *columns, kind=kinds, **scope))
        self._history = rows.sort_by([("at", "ascending"), ("deleted", "ascending")])
        self._last_write: datetime = pc.max(rows["at"]).as_py() or MIN_TIME

    def current[R: Record](self, kind: type[R]) -> list[R]:
        """Return the records of a kind that does not describe entries, latest first, as of the start of the pass."""
        history = self._history.filter(pc.equal(self._history["kind"], str(kind.KIND)))
        last_positions = {id: position for position, id in enumerate(history["id"].to_pylist())}
        latest = history.take(pa.array(last_positions.values(), pa.int64()))
        return kind.all_of(latest.filter(pc.invert(latest["deleted"].fill_null(False))).sort_by([("at", "descending")]))

    @cached_property
    def stored(self) -> Relation:
        """All rows, including superseded ones. In a local lake, they do not include what is written after the first use."""
        return self._lookup.where(self._tables.snapshot().relation(IMAP_MAPPING, cache=True), **self._scope)

    def records(self, pairs: Collection[str], content: str) -> Relation:
        """Return the `decisions.records` of some pairs."""
        evaluator = self._lookup.evaluator
        stored = evaluator.cache_if_small(self._lookup.where(self.stored, id=pairs))
        results = evaluator.run_all(
            {"records": decisions.records(current_rows(stored.node), content=content), "last": _last_write(stored.node)}
        )
        self._last_write = max(self._last_write, pc.max(evaluator.collect(results["last"])["at"]).as_py() or MIN_TIME)
        return results["records"]

    def write(self, records: Iterable[Record | Tombstone]) -> None:
        """Append records in one commit. Of those with one key, the last counts.

        They become current even if the system clock was set back.
        """
        self._last_write = max(datetime.now(UTC), self._last_write + TICK)
        shared = {**self._scope, "at": self._last_write}
        rows = (each.row() | shared for each in records)
        by_key = {(row["kind"], row["id"], row["uid"]): row for row in rows}
        if by_key and not self._is_dry_run:
            if not self._exists:
                table_creation.add_tables(self._tables, [IMAP_MAPPING])
                self._exists = True
            self._tables.compactor.compact_before_append(IMAP_MAPPING)
            self._tables.writer.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, by_key.values()))


@rule("at timestamp")
def _last_write(rows: DataFrame) -> DataFrame:
    return rows.agg(F.max("at").alias("at"))
