"""The record of a stream's micro-batches. It shows replays, and the micro-batches that a lake restored from a backup lacks."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.lake.context import LakeContext
from pfspark.model.schemas import MICRO_BATCHES
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.matches import Contains, Match
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta import table_creation


class MicroBatch:
    """What the lake knows about one micro-batch of one sink.

    A record's `digest` is that of its rows, followed by the sink's store and folder. In an old record, these two are missing.

    Attributes:
        id: Its batch ID, which all sinks of the stream share.
        is_recorded: Whether this sink has recorded it.
        follows_other_sink: Whether only other sinks at its store have recorded it.
        has_successor: Whether the next one is recorded. Spark replays only the last micro-batch of a checkpoint.
    """

    def __init__(self, context: LakeContext, org: str, app_id: str, number: int, store: str, folder: str | None) -> None:
        """Read the records. Raise RefusedError if a micro-batch is missing between an earlier record and this one."""
        self._context, self._org, self._app_id, self._number = context, org, app_id, number
        self._store, self._folder, self._sink = store, folder, f"({store}, {folder or '*'})"
        self._has_table = table_creation.has_optional(context.tables, MICRO_BATCHES)
        nearby = []
        if self._has_table:
            nearby = self._records(number - 1, number, number + 1)
            if not (recent := [digest for each, digest in nearby if each <= number]):
                self._require_no_gap_in_stream()
            if self._sink not in _sinks(recent):
                self._require_no_gap_in_sink()
        self.id = self._id_of(number)
        self._digests = [digest for each, digest in nearby if each == number]
        self.is_recorded = self._sink in _sinks(self._digests)
        self.follows_other_sink = not self.is_recorded and self._names_store(self._digests)
        self.has_successor = any(each > number for each, _ in nearby)

    def has_input(self, digest: str) -> bool:
        """Return whether the store has received these rows in this micro-batch. Their digest includes their folders."""
        if any(each.startswith(f"{digest} ({self._store}, ") for each in self._digests):
            return True
        return digest in self._digests and (self._has_edits(self._number, store=self._store) or not self._has_edits(self._number))

    def _names_store(self, digests: list[str]) -> bool:
        return any(each.startswith(f"({self._store}, ") for each in _sinks(digests))

    def _id_of(self, number: int) -> str:
        return f"stream:{self._app_id}:{number}"

    def _records(self, *numbers: int) -> list[tuple[int, str]]:
        lookup = self._context.current()
        found = lookup.history(MICRO_BATCHES, "number", "digest", org=self._org, batch_id=[*map(self._id_of, numbers)])
        return [(row["number"], row["digest"]) for row in lookup.records(found)]

    def _has_edits(self, number: int, **matches: Match) -> bool:
        lookup, org = self._context.current(), self._org
        return lookup.exists(lookup.history("edits", "org", org=org, batch_id=self._id_of(number), **matches), org=org)

    def _has_own_edits(self, number: int) -> bool:
        """Return whether the lake has edits that this sink submitted in a micro-batch.

        A sink without a folder cannot tell its edits from the edits of another sink at its store. It counts them as its own only
        if no record of the micro-batch names that store.
        """
        if self._folder:
            return self._has_edits(number, store=self._store, folder=self._folder)
        return self._has_edits(number, store=self._store) and not self._names_store([each for _, each in self._records(number)])

    def _last_recorded(self, **matches: Match) -> int | None:
        lookup = self._context.current()
        recorded = lookup.history(MICRO_BATCHES, "number", org=self._org, app_id=self._app_id, **matches)
        current = Relation.of([{"current": self._number}], "current bigint")
        numbers: list[int] = lookup.evaluator.collect(_last_before(recorded.node, current=current.node))["number"].to_pylist()
        return max(numbers, default=None)

    def _missing_after(self, last: int, is_submitted: Callable[[int], bool]) -> range:
        # The edits are committed before their record, so a crash or a backup can have come between the two.
        first = last + 1
        while first < self._number and is_submitted(first):
            first += 1
        return range(first, self._number)

    def _require_no_gap_in_stream(self) -> None:
        """Raise RefusedError if the lake lacks a micro-batch between the stream's last recorded micro-batch and this one."""
        if (last := self._last_recorded()) is not None and (missing := self._missing_after(last, self._has_edits)):
            raise self._gap_error(
                missing,
                f"To replay them, delete the files numbered {missing[0]} and higher from the checkpoint's `offsets` and "
                f"`commits` directories, and restart the stream. If it has several sinks, also delete `commits/{missing[0] - 1}` "
                "before the restart. If you left them out on purpose, choose a new app_id, and pass every micro-batch to the "
                "sink, even an empty one.",
            )

    def _require_no_gap_in_sink(self) -> None:
        """Detect a backup that was taken between two sinks. A stream that calls one sink at a time may alternate among them."""
        last = self._last_recorded(digest=Contains(self._sink))
        if last is None or len(_sinks([digest for _, digest in self._records(last)])) == 1:
            return
        if missing := self._missing_after(last, self._has_own_edits):
            # Rewinding the checkpoint would change the extent of micro-batches that the other sinks have submitted.
            raise self._gap_error(
                missing,
                f"Only the sink {self._sink} lacks them. Call it with the rows and the number of each, and restart the stream. "
                "If you left them out on purpose, choose a new app_id for it, and pass it every micro-batch, even an empty one.",
            )

    def _gap_error(self, missing: range, advice: str) -> RefusedError:
        numbers = f"micro-batch {missing[0]}" if len(missing) == 1 else f"micro-batches {missing[0]} to {missing[-1]}"
        return RefusedError(
            f"The lake lacks {numbers} of app_id {self._app_id!r}, as after a restore from a backup. Micro-batch {self._number} "
            f"was not submitted. {advice}"
        )

    def record(self, rows: int, digest: str, query_id: str | None) -> None:
        """Record that the micro-batch has been submitted."""
        tables = self._context.tables
        if not self._has_table:
            table_creation.add_tables(tables, [MICRO_BATCHES])
        row = {
            "org": self._org, "app_id": self._app_id, "number": self._number, "batch_id": self.id, "rows": rows,
            "digest": f"{digest} {self._sink}", "query_id": query_id, "at": datetime.now(UTC),
        }  # fmt: skip
        tables.writer.append(MICRO_BATCHES, rows_of(MICRO_BATCHES, [row]))


def _sinks(digests: list[str]) -> set[str]:
    return {each.partition(" ")[2] for each in digests} - {""}


@rule("number bigint")
def _last_before(recorded: DataFrame, *, current: DataFrame) -> DataFrame:
    return recorded.join(current, F.col("number") < F.col("current")).agg(F.max("number").alias("number"))
