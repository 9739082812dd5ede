"""Helpers that build small DataFrames and collect results in tests."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from pyspark.sql.conversion import LocalDataToArrowConversion

from pfspark.spark.data.conversion import empty_table, local_frame, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.checkpoint import CHECKPOINTS, Materializer

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import DataFrame, Row, SparkSession
    from pyspark.sql.types import StructType


def frame_of(spark: SparkSession, rows: Iterable[object], columns: str | StructType) -> DataFrame:
    """Build a local relation from tuples, mappings or Rows, as a round does for its inputs.

    Spark knows that it is small. With `createDataFrame` on a list it does not, and every join needs an exchange.
    """
    schema = struct(columns) if isinstance(columns, str) else columns
    data = list(rows)
    return local_frame(spark, LocalDataToArrowConversion.convert(data, schema, False) if data else empty_table(schema), schema)


def collected(
    spark: SparkSession,
    outputs: Mapping[str, DataFrame],
    inputs: Mapping[str, Relation],
    materializer: Materializer = CHECKPOINTS,
) -> dict[str, pa.Table]:
    """Run a graph on named inputs and return the rows of each output."""
    evaluator = Evaluator(spark, materializer)
    return {name: evaluator.collect(result) for name, result in evaluator.run_all(outputs, inputs).items()}


def values(spark: SparkSession, result: Relation | DataFrame, *columns: str) -> list[tuple[object, ...]]:
    """Return some columns of a relation or graph node as tuples, sorted by their text."""
    return sorted((tuple(row[name] for name in columns) for row in Evaluator(spark).collect(result).to_pylist()), key=str)


def by_org(frame: DataFrame) -> Mapping[str, list[Row]]:
    """Group collected rows by organization. An organization without rows maps to an empty list.

    A job costs about the same for one case as for fifty, so each test case of a rule is an organization in one DataFrame.
    """
    groups: dict[str, list[Row]] = defaultdict(list)
    for row in frame.collect():
        groups[row["org"]].append(row)
    return groups
