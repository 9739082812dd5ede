"""Row lookups by column value. Cached tables need no JVM; for other tables the predicates are pushed down to Spark."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator
from dataclasses import dataclass
from functools import reduce
from operator import and_
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.replication.state import ReplicationState
from pfspark.spark import limits
from pfspark.spark.conversion import empty_table, schema_of, to_arrow
from pfspark.spark.evaluator import PAGE_ROWS, PUSHED_KEYS
from pfspark.spark.relation import Relation, Unfetched, conformed

if TYPE_CHECKING:
    from pfspark.replication.head import Head

MAX_MEMOIZED = 32
"""The maximum number of intermediate results that one `Lookup` keeps."""


@dataclass(frozen=True)
class Contains:
    """A match for the strings that contain `text`."""

    text: str


Match = str | Collection[str] | Contains
"""A condition on a string column: one value, any of several values, or a substring. Null never matches."""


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
        schema = StructType([relation.columns[name] for name in columns]) if columns else relation.columns
        if relation.is_empty or _matches_nothing(matches):
            return Relation.empty(schema)
        if not matches:
            return relation.select(schema)
        if (rows := relation.rows) is not None:
            mask = reduce(pc.and_, (_condition(rows[name], match) for name, match in matches.items()))
            return Relation.of(rows.select(schema.names).filter(mask), schema)

        def build(spark: SparkSession) -> DataFrame:
            frame = relation.frame(spark)
            for name, match in matches.items():
                frame = _filtered(frame, name, match)
            return frame.select(*schema.names)

        fetch = relation.fetch
        return Relation(
            build, schema=schema, scratch=relation.scratch,
            fetch=fetch and (lambda row_filter, names: fetch(row_filter & _row_filter(matches), names)),
        )  # fmt: skip

    def history(self, table: str, /, *columns: str, **matches: Match) -> Relation:
        """Find a few rows in a Delta table of any size. A local table usually needs no JVM."""
        snapshot, schema = self.snapshot, StructType([schema_of(table)[name] for name in columns])
        assert snapshot is not None
        if _matches_nothing(matches):
            return Relation.empty(schema)
        row_filter = _row_filter(matches)
        if snapshot.is_readable_on_driver(table) and (rows := snapshot.arrow(table, row_filter, columns)) is not None:
            return Relation.of(rows, schema)
        stored = snapshot.relation(table)
        if stored.fetch and not isinstance(fetched := stored.fetch(row_filter, columns), Unfetched):
            return Relation.of(fetched, schema)
        return self.where(Relation(stored.frame, schema=stored.schema, scratch=stored.scratch), *columns, **matches)

    def first(self, limit: int, source: str | Relation, /, *columns: str, **matches: Match) -> pa.Table:
        """Return at most `limit` matching rows, in no particular order."""
        matching = self.where(source, *columns, **matches)
        if matching.rows is not None:
            return matching.rows.slice(0, limit)
        return conformed(to_arrow(self.evaluator.lookup_frame(matching).limit(limit)), matching.columns)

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
        if relation.rows is not None:
            yield relation.rows
        elif (rows := self.first(limits.MAX_ROWS, relation)).num_rows < limits.MAX_ROWS:
            yield rows
        else:
            numbered = Relation.lazy(relation.frame(self.evaluator.spark).withColumn("_row", F.monotonically_increasing_id()))
            for page in self.evaluator.pages(numbered, ["_row"]):
                yield conformed(page, relation.columns)


def _matches_nothing(matches: dict[str, Match]) -> bool:
    return any(not isinstance(match, str) and not match for match in matches.values())


def _strings(match: str | Collection[str]) -> list[str]:
    return [str(match)] if isinstance(match, str) else [*map(str, match)]


def _condition(column: pa.ChunkedArray | pc.Expression, match: Match) -> Any:
    if isinstance(match, Contains):
        return pc.match_substring(column, match.text)
    return pc.is_in(column, value_set=pa.array(_strings(match), pa.string()))


def _row_filter(matches: dict[str, Match]) -> pc.Expression:
    return reduce(and_, (_condition(pc.field(name), match) for name, match in matches.items()))


def _filtered(frame: DataFrame, name: str, match: Match) -> DataFrame:
    if isinstance(match, Contains):
        return frame.where(F.col(name).contains(match.text))
    if len(values := _strings(match)) <= PUSHED_KEYS:
        return frame.where(F.col(name).isin(values))
    keys = Relation.of(pa.table({name: values}), f"{name} string")
    return frame.join(keys.frame(frame.sparkSession), name, "left_semi")
