"""Choose how to compute and join the rows of a pass by their number, which ranges from one to a whole table.

A `Relation` wraps rows that are lazy or materialized, with an estimate of their number, by which the `Evaluator` chooses how to
run a query. A *graph node* is a lazy DataFrame that the evaluator runs.
"""

from __future__ import annotations

from typing import Any

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import FEW_ROWS, Evaluator
from pfspark.spark.runtime.tuning import BULK_ROWS

BROADCAST_KEYS = 500_000
IN_PLACE_BYTES = 256 << 10
NAMED_KEYS = 32
"""The most keys that a filter names one by one, which saves the job that would broadcast them for a join.

Spark's plans show these keys. The limit is that of a `KeyFilter`, which has to name as many so that Delta can skip files.
"""
NO_KEYS = Relation.empty(struct("key string"))


def lazy(frame: DataFrame, columns: str, estimated_rows: int) -> Relation:
    """Wrap a DataFrame as a lazy `Relation`. `columns` is its schema as DDL, and `estimated_rows` how many rows it reads."""
    return Relation(lambda _spark: frame, schema=struct(columns), estimated_rows=estimated_rows)


def planned(evaluator: Evaluator, output: DataFrame, estimated_rows: int) -> Relation:
    """Return the graph node `output` as a lazy `Relation`, with `estimated_rows` in place of the evaluator's own estimate."""
    plan = evaluator.plan(output)
    return Relation(plan.frame, schema=plan.columns, estimated_rows=estimated_rows)


def is_bulk(rows: int) -> bool:
    """Return whether this many rows count as large, so that an extra query to avoid reading them is worth its cost."""
    return rows >= BULK_ROWS


def reusable(evaluator: Evaluator, rows: Relation) -> Relation:
    """Prepare rows for being read several times: materialize them if they are few, and leave a large relation lazy."""
    return rows if is_bulk(rows.estimated_rows) else materialized(evaluator, rows.node, rows.estimated_rows)


def materialized(evaluator: Evaluator, output: DataFrame, count: int) -> Relation:
    """Materialize a graph node of about this many rows. Few rows take one query."""
    return evaluator.run_few(output) if count <= FEW_ROWS else evaluator.run(output)


def listed(evaluator: Evaluator, rows: Relation, order: str) -> list[dict[str, Any]]:
    """Collect a small relation as dictionaries, sorted by the column `order`. Few rows take at most one query.

    Use it only for metadata, with about one row for each batch (a block of replicated rows), and never for a table's rows.
    """
    return [*evaluator.records(evaluator.run_few(rows.fetched().node), [order])]


def hinted(keys: DataFrame, count: int) -> DataFrame:
    """Add a join hint to about `count` keys: broadcast if they are few, and otherwise sort-merge.

    Without it, Spark might broadcast the rows to which they are joined, which look small because their files are compressed.
    """
    return F.broadcast(keys) if count <= BROADCAST_KEYS else keys.hint("merge")


def hinted_for(bodies: Relation, keys: DataFrame, count: int) -> DataFrame:
    """Add a join hint to about `count` keys that are joined with the rows in some `bodies`.

    Small cached bodies are one partition, as are few keys. They are joined in place, whereas a broadcast is a job of its own.
    """
    is_small = bodies.is_cached and bodies.nbytes <= IN_PLACE_BYTES and count <= FEW_ROWS
    return keys.hint("merge") if is_small else hinted(keys, count)


def for_join(spark: SparkSession, keys: Relation) -> DataFrame:
    """Return materialized keys as a DataFrame for one side of a join, with the hint (broadcast or merge) for their number."""
    return hinted(keys.frame(spark), keys.estimated_rows)


def named_keys(*keys: Relation) -> list[str] | None:
    """Return the values of `key` in some relations, or None unless they are cached, and between one and `NAMED_KEYS`."""
    columns = [each.rows["key"] for each in keys if each.rows is not None]
    if len(columns) < len(keys) or not 0 < sum(map(len, columns)) <= NAMED_KEYS:
        return None
    return sorted({key for each in columns for key in each.to_pylist()})


def with_keys_in(rows: DataFrame, keys: Relation) -> DataFrame:
    """Return the rows whose `key` is among some materialized `keys`."""
    if (named := named_keys(keys)) is None:
        return rows.join(for_join(rows.sparkSession, keys), "key", "left_semi")
    return rows.where(F.col("key").isin(named))
