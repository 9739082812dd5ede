"""The record of a stream's micro-batches. It shows replays, and the micro-batches that a lake restored from a backup lacks."""

from __future__ import annotations

from datetime import UTC, datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.lake.context import LakeContext
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.schemas import MICRO_BATCHES
from pfspark.spark.conversion import rows_of
from pfspark.spark.dag import rule
from pfspark.spark.relation import Relation
from pfspark.storage import table_creation


class MicroBatch:
    """What the lake knows about one micro-batch.

    Attributes:
        id: Its batch ID.
        records: Its rows in `micro_batches`.
        has_successor: Whether the next one is recorded. Spark replays only the last micro-batch of a checkpoint.
    """

    def __init__(self, context: LakeContext, org: str, app_id: str, number: int) -> None:
        """Read the records. Raise RefusedError if a micro-batch is missing between an earlier record and this one."""
        self._context, self._org, self._app_id, self._number = context, org, app_id, number
        self._has_table = table_creation.has_optional(context.tables, MICRO_BATCHES)
        nearby = []
        if self._has_table:
            lookup, ids = context.current(), [self._id_of(each) for each in range(number - 1, number + 2)]
            nearby = [*lookup.records(lookup.history(MICRO_BATCHES, "number", "digest", org=org, batch_id=ids))]
            if not any(row["number"] <= number for row in nearby):
                self._require_no_gap()
        self.id = self._id_of(number)
        self.records: list[JsonRecord] = [row for row in nearby if row["number"] == number]
        self.has_successor = any(row["number"] > number for row in nearby)

    def _id_of(self, number: int) -> str:
        return f"stream:{self._app_id}:{number}"

    def _require_no_gap(self) -> None:
        lookup, org, number = self._context.current(), self._org, self._number
        recorded = lookup.history(MICRO_BATCHES, "number", org=org, app_id=self._app_id)
        current = Relation.of([{"current": number}], "current bigint")
        last = max(
            lookup.evaluator.collect(_last_before(recorded.node, current=current.node))["number"].to_pylist(), default=None
        )
        if last is None:
            return
        # The edits are committed before their record, so a crash or a backup can have come between the two.
        first = last + 1
        while first < number and lookup.exists(lookup.history("edits", "org", org=org, batch_id=self._id_of(first)), org=org):
            first += 1
        if first < number:
            missing = f"micro-batch {first}" if first == number - 1 else f"micro-batches {first} to {number - 1}"
            raise RefusedError(
                f"The lake lacks {missing} of app_id {self._app_id!r}, as after a restore from a backup. Micro-batch {number} "
                f"was not submitted. To replay them, delete the files numbered {first} and higher from the checkpoint's "
                "`offsets` and `commits` directories, and restart the stream. If you left them out on purpose, choose a new "
                "app_id, and pass every micro-batch to the sink, even an empty one."
            )

    def record(self, rows: int, digest: str, query_id: str | None) -> None:
        """Record that the micro-batch has been submitted."""
        tables = self._context.tables
        if not self._has_table:
            table_creation.add_tables(tables, [MICRO_BATCHES])
        row = {
            "org": self._org, "app_id": self._app_id, "number": self._number, "batch_id": self.id, "rows": rows, "digest": digest,
            "query_id": query_id, "at": datetime.now(UTC),
        }  # fmt: skip
        tables.append(MICRO_BATCHES, rows_of(MICRO_BATCHES, [row]))


@rule("number bigint")
def _last_before(recorded: DataFrame, *, current: DataFrame) -> DataFrame:
    return recorded.join(current, F.col("number") < F.col("current")).agg(F.max("number").alias("number"))
