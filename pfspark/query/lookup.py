"""Row lookups by column value. Cached tables need no JVM; for other tables the predicates are pushed down to Spark."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from pyspark.sql import functions as F

from pfspark.replication.state import ReplicationState
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import empty_table, to_arrow
from pfspark.spark.data.matches import Match, matching_rows
from pfspark.spark.data.relation import Relation, conformed
from pfspark.spark.execution.evaluator import PAGE_ROWS

if TYPE_CHECKING:
    from pfspark.replication.head import Head

MAX_MEMOIZED = 32
"""The maximum number of intermediate results that one `Lookup` keeps."""


class Lookup:
    """Row lookups in a state that no longer changes. Each `source` argument is a relation or the name of a state table."""

    def __init__(self, state: ReplicationState, head: Head | None = None) -> None:
        """Wrap a state. With the `head` that it was copied from, the lake's history tables can be searched too."""
        self.state, self.evaluator = state, state.evaluator
        self.snapshot = head.snapshot if head else None
        self.edit_memory = Relation.of(head.edit_memory() if head else (), "org string, since timestamp")
        self._memo: dict[Hashable, Relation] = {}

    @staticmethod
    def of(state: ReplicationState | Lookup) -> Lookup:
        """Wrap a state, or reuse a lookup with its intermediate results."""
        return state if isinstance(state, Lookup) else Lookup(state)

    def memoized(self, key: Hashable, compute: Callable[[], Relation]) -> Relation:
        """Materialize a relation that several lookups read."""
        if (relation := self._memo.get(key)) is None:
            relation = compute()
            relation = self.evaluator.run(relation.node) if relation.count is None else relation
            self._memo = {**(self._memo if len(self._memo) < MAX_MEMOIZED else {}), key: relation}
        return relation

    def where(self, source: str | Relation, /, *columns: str, **matches: Match) -> Relation:
        """Return the matching rows, with the given columns or all of them."""
        relation = self.state.relation(source) if isinstance(source, str) else source
        return matching_rows(relation, columns, matches)

    def history(self, table: str, /, *columns: str, **matches: Match) -> Relation:
        """Find a few rows in a Delta table of any size, at the snapshot of this state."""
        assert self.snapshot is not None
        return self.snapshot.relation(table, columns, where=matches)

    def first(self, limit: int, source: str | Relation, /, *columns: str, **matches: Match) -> pa.Table:
        """Return at most `limit` matching rows, in no particular order."""
        matching = self.where(source, *columns, **matches)
        if matching.rows is not None:
            return matching.rows.slice(0, limit)
        return conformed(to_arrow(self.evaluator.sized_dataframe(matching, expect_few=True).limit(limit)), matching.columns)

    def exists(self, source: str | Relation, /, **matches: Match) -> bool:
        """Return whether any row matches."""
        return bool(self.first(1, source, *matches, **matches).num_rows)

    def records(self, source: str | Relation, /, *columns: str, **matches: Match) -> Iterator[dict[str, Any]]:
        """Stream the matching rows, in no particular order."""
        for page in self._pages(self.where(source, *columns, **matches)):
            for batch in page.to_batches(PAGE_ROWS):
                yield from batch.to_pylist()

    def table(self, source: str | Relation, /, *columns: str, **matches: Match) -> pa.Table:
        """Return all matching rows. The caller must restrict them to the subject of the user's request."""
        matching = self.where(source, *columns, **matches)
        return pa.concat_tables([empty_table(matching.columns), *self._pages(matching)])

    def values(self, source: str | Relation, column: str, /, **matches: Match) -> set[str]:
        """Return the distinct non-null values of a column in the matching rows."""
        pages = self._pages(self.where(source, column, **matches))
        return {value for page in pages for value in page[column].unique().drop_null().to_pylist()}

    def _pages(self, relation: Relation) -> Iterator[pa.Table]:
        """Yield the rows in pages that fit on the driver. A small result is read at once, without numbering and sorting."""
        if relation.rows is not None:
            yield relation.rows
        elif (rows := self.first(limits.MAX_ROWS, relation)).num_rows < limits.MAX_ROWS:
            yield rows
        else:
            numbered = Relation.lazy(relation.frame(self.evaluator.spark).withColumn("_row", F.monotonically_increasing_id()))
            for page in self.evaluator.pages(numbered, ["_row"]):
                yield conformed(page, relation.columns)
