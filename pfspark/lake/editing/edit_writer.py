"""The one function through which the `Lake` API appends to `edits`. It validates nothing: callers do that first."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.lake.context import LakeContext
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.runtime.tuning import max_tasks

type Rows = Sequence[Mapping[str, Any]] | pa.Table | Relation | DataFrame


def append_edits(
    context: LakeContext,
    edits: Rows,
    *,
    bodies: Rows | None = None,
    largest_body: int | None = None,
    after_bodies: Callable[[], None] = lambda: None,
    precondition: Callable[[], None] = lambda: None,
) -> None:
    """Append edits in one commit, after a commit of their bodies, so that no edit refers to a missing body.

    Args:
        context: The open lake.
        edits: Rows of `edits`.
        bodies: Rows of `content`. Include the bodies that the lake already has, because maintenance may be removing them.
        largest_body: Size in bytes, which limits how many tasks write bodies at once.
        after_bodies: Called once the bodies are committed. Unlike `precondition`, it may write to the lake.
        precondition: Called before the edits are committed, as in `SparkWriter.append`. If it raises, they are not written.

    Raises:
        LakeError: If a table cannot be written.
    """
    tables = context.tables
    edit_rows = _writable(context, "edits", edits)  # first, so that a value that cannot be stored leaves no body behind
    if bodies is not None:
        content = _writable(context, "content", bodies)
        if largest_body is not None and isinstance(content, DataFrame) and (tasks := max_tasks(tables.spark, largest_body)):
            content = content.coalesce(tasks)
        tables.writer.append("content", content)
        after_bodies()
    tables.writer.append("edits", edit_rows, precondition=precondition)


def _writable(context: LakeContext, table: str, rows: Rows) -> pa.Table | DataFrame:
    if isinstance(rows, Relation):
        return Evaluator(context.tables.session, context.runner.materializer).rows_to_append(rows)
    return rows if isinstance(rows, pa.Table | DataFrame) else rows_of(table, rows)
