"""A small step of a graph, described independently of the rows that it reads."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import DataFrame, SparkSession
    from pyspark.sql.types import StructType


class Input(NamedTuple):
    """Rows on the driver, and a function that returns them as a local relation."""

    rows: pa.Table
    schema: StructType
    frame: Callable[[SparkSession], DataFrame]


@dataclass(frozen=True)
class Step:
    """A rule together with the inline rules that are fused into it.

    Attributes:
        key: Equal for two steps exactly if they apply the same rules to their inputs in the same way.
        inputs: The materialized inputs.
        build: Builds the plan from one DataFrame per input.
    """

    key: Hashable
    inputs: Sequence[Input]
    build: Callable[[Sequence[DataFrame]], DataFrame]
