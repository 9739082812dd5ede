"""Relations: sets of rows that are cached on the driver, materialized on the executors, or not computed yet."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from enum import Enum, auto
from functools import cached_property, partial
from threading import Lock
from typing import Any, cast

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F
from pyspark.sql.types import BooleanType, LongType, StringType, StructField, StructType, TimestampType

from pfspark.spark.data import arrow_offsets, limits
from pfspark.spark.data.conversion import arrow, empty_table, local_frame, struct
from pfspark.spark.graph.dag import Node
from pfspark.spark.scratch import scopes

_CONSTANT_TYPES = ((bool, BooleanType()), (int, LongType()), (datetime, TimestampType()), (str, StringType()))


class Unfetched(Enum):
    """Why rows were not fetched."""

    TOO_LARGE = auto()
    """They exceed the limits of the cache."""
    NEEDS_SPARK = auto()


type Fetched = pa.Table | Unfetched
type Fetch = Callable[[pc.Expression, Sequence[str]], Fetched]
"""Returns some columns of the rows that match a filter, without a Spark job."""
type Columns = Callable[[str], Any]
type Condition = Callable[[Columns], Any]
"""Builds a filter from a function that returns a column, with the operators that Spark and Arrow share."""


class Relation:
    """An input or result of a rule.

    Attributes:
        rows: The rows, if they are cached on the driver.
        schema: The columns. None for a fused step, whose columns its rule declares.
        count: The number of rows, if they are cached or materialized.
        estimated_rows: The row count of the largest table that must be read to produce it. An unknown size counts as large.
        scratch: The scratch data that it holds itself, and not through a relation that `build` reads.
        fetch: Reads a part of a relation that is not computed yet, if its storage allows that.
        fused: The inline step that it stands for, which is computed inside the plans that read it.
    """

    def __init__(
        self,
        build: Callable[[SparkSession], DataFrame],
        rows: pa.Table | None = None,
        *,
        schema: StructType | None = None,
        count: int | None = None,
        estimated_rows: int = limits.MAX_ROWS,
        scratch: Iterable[scopes.ScratchData] = (),
        fetch: Fetch | None = None,
        fused: Node | None = None,
    ) -> None:
        """`build` returns the DataFrame for a session, and is called only when a plan needs it."""
        self.rows, self.schema, self.fetch, self.fused = rows, schema, fetch, fused
        self.count: int | None = count if rows is None else rows.num_rows
        self.estimated_rows = estimated_rows if self.count is None else self.count
        self.scratch = frozenset(scratch)
        self._build = build
        self._frames: dict[SparkSession, tuple[DataFrame, set[scopes.ScratchData]]] = {}
        """The DataFrame for each session, with the scratch data that it reads."""
        self._lock = Lock()

    @classmethod
    def of(cls, rows: pa.Table | Iterable[Mapping[str, Any]], schema: StructType | str) -> Relation:
        """Wrap rows that are on the driver. Columns outside `schema` are dropped."""
        columns = struct(schema) if isinstance(schema, str) else schema
        table = conformed(rows, columns) if isinstance(rows, pa.Table) else arrow(columns, rows)
        return cls(lambda spark: local_frame(spark, table, columns), table, schema=columns)

    @classmethod
    def empty(cls, schema: StructType) -> Relation:
        """Return a relation without rows."""
        return cls.of(empty_table(schema), schema)

    @classmethod
    def lazy(cls, frame: DataFrame) -> Relation:
        """Wrap a DataFrame of unknown size. The relation is valid only as long as that DataFrame is."""
        return cls(lambda _spark: frame, schema=frame.schema)

    @property
    def node(self) -> DataFrame:
        """A graph input that stands for this relation and can be passed to a rule."""
        return cast(DataFrame, Node("relation", bindings={"relation": self}))

    @property
    def columns(self) -> StructType:
        """The schema of a relation that is not a fused step."""
        assert self.schema is not None
        return self.schema

    @property
    def is_empty(self) -> bool:
        """Whether it is known to have no rows."""
        return self.count == 0

    @property
    def is_cached(self) -> bool:
        """Whether the rows are on the driver and within the cache limits."""
        return self.rows is not None and limits.is_within_cache(self.rows.num_rows, self.nbytes)

    @property
    def can_fetch(self) -> bool:
        """Whether a few of its rows can usually be read without Spark."""
        return self.rows is not None or self.fetch is not None

    @cached_property
    def nbytes(self) -> int:
        """The size of the rows on the driver. Arrow visits every buffer to compute it."""
        return 0 if self.rows is None else int(self.rows.nbytes)

    def frame(self, spark: SparkSession) -> DataFrame:
        """Return the rows as a DataFrame. It and those derived from it are valid until the current scope ends (`scopes`)."""
        with self._lock:
            if spark not in self._frames:
                # A cached table outlives the children of a Spark Connect session, which expire.
                self._frames = {each: rows for each, rows in self._frames.items() if not getattr(each, "is_stopped", False)}
                with scopes.recording() as read:
                    self._frames[spark] = self._build(spark), read
            frame, read = self._frames[spark]
        scopes.hold(read | self.scratch)
        return frame

    def select(self, schema: StructType) -> Relation:
        """Keep only the columns of `schema`."""
        if self.schema == schema:
            return self
        if self.rows is not None:
            return Relation.of(self.rows, schema)
        return Relation(lambda spark: self.frame(spark).select(*schema.names), schema=schema, count=self.count, fetch=self.fetch)

    def where(self, condition: Condition) -> Relation:
        """Return the rows that meet a condition. The condition reaches the scan, which allows data skipping."""
        if self.rows is not None:
            return Relation.of(self.rows.filter(condition(pc.field)), self.columns)
        fetch = self.fetch
        return Relation(
            lambda spark: self.frame(spark).where(condition(F.col)), schema=self.schema,
            fetch=fetch and (lambda row_filter, names: fetch(row_filter & condition(pc.field), names)),
        )  # fmt: skip

    def batches(self, spark: SparkSession) -> Iterator[Relation]:
        """Yield the rows in parts, if reading all at once would need too much temporary space."""
        yield self

    def try_fetch(self) -> Relation | Unfetched:
        """Return the relation as cached rows, without a Spark job."""
        if self.fetch is None or not limits.cache_rows():
            return Unfetched.NEEDS_SPARK
        rows = self.fetch(pc.scalar(True), self.columns.names)
        return rows if isinstance(rows, Unfetched) else Relation.of(rows, self.columns)

    def fetched(self) -> Relation:
        """Return the result of `try_fetch`, or else this relation. Steps on cached rows need fewer jobs and no planning."""
        return self if isinstance(result := self.try_fetch(), Unfetched) else result

    def with_constant(self, name: str, value: bool | int | str | datetime) -> Relation:
        """Add a column that has the same value in every row."""
        field = StructField(name, next(kind for python, kind in _CONSTANT_TYPES if isinstance(value, python)))
        schema = StructType([*self.columns, field])
        if self.rows is not None:
            return Relation.of(self.rows.append_column(name, pa.repeat(value, self.rows.num_rows)), schema)
        return Relation(
            lambda spark: self.frame(spark).withColumn(name, F.lit(value).cast(field.dataType)), schema=schema, count=self.count
        )

    def padded(self, schema: StructType) -> Relation:
        """Return the rows in the columns of `schema`. Those that the relation lacks are null."""
        absent = [each for each in schema if each.name not in self.columns.names]
        if self.rows is not None:
            nulls = {each.name: pa.nulls(self.rows.num_rows) for each in absent}
            return Relation.of(pa.table({name: self.rows[name] for name in self.rows.column_names} | nulls), schema)
        nulls = {each.name: F.lit(None).cast(each.dataType) for each in absent}
        return Relation(lambda spark: self.frame(spark).withColumns(nulls).select(*schema.names), schema=schema, count=self.count)

    def unnested(self, schema: StructType) -> Relation:
        """Return a row for each position in the columns, which are arrays of equal length, in those of `schema`."""
        if self.rows is not None:
            return Relation.of(pa.table([*map(pc.list_flatten, self.rows.columns)], schema.names), schema)
        names = self.columns.names
        return Relation(lambda spark: self.frame(spark).select(F.inline(F.arrays_zip(*names))).toDF(*schema.names), schema=schema)

    def union(self, other: Relation) -> Relation:
        """Return the rows of both relations, in the columns of this one."""
        aligned = other.select(self.columns)
        if self.is_empty or aligned.is_empty:
            return aligned if self.is_empty else self
        if self.rows is not None and aligned.rows is not None and limits.can_cache(self.rows, aligned.rows):
            return Relation.of(pa.concat_tables([self.rows, aligned.rows]).combine_chunks(), self.columns)
        count = None if self.count is None or aligned.count is None else self.count + aligned.count
        return Relation(
            lambda spark: self.frame(spark).unionByName(aligned.frame(spark)),
            schema=self.schema,
            count=count,
            fetch=partial(_fetch_both, self, aligned) if count is None and self.can_fetch and aligned.can_fetch else None,
        )


def _fetch_both(first: Relation, second: Relation, row_filter: pc.Expression, names: Sequence[str]) -> Fetched:
    """Implement `Relation.fetch` for the union of two relations."""
    parts, schema = [], StructType([first.columns[name] for name in names])
    for each in (first, second):
        rows = each.fetch(row_filter, names) if each.fetch else each.rows.filter(row_filter)  # type: ignore[union-attr]
        if isinstance(rows, Unfetched):
            return rows
        parts.append(conformed(rows, schema))
    return pa.concat_tables(parts).combine_chunks() if limits.can_cache(*parts) else Unfetched.TOO_LARGE


def conformed(rows: pa.Table, schema: StructType) -> pa.Table:
    """Cast to the declared columns. Spark may infer that a nested field is never null, and Arrow cannot mix the two types."""
    rows, declared = arrow_offsets.repaired(rows), empty_table(schema).schema
    return rows if rows.schema.equals(declared) else rows.select(schema.names).cast(declared)
