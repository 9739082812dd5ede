"""Append the outputs of a round to their Delta tables. They are committed only by the ledger row that follows."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from typing import NamedTuple

from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.jobs import labels
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.storage.backends.backend import Backend
from pfspark.storage.rounds.digests import Run, table_digests
from pfspark.storage.rounds.ledger import HISTORY_TABLES, ROUND_TABLES

WRITERS = 4
"""Tables that are written concurrently. A small commit mostly waits for storage."""


class Appended(NamedTuple):
    """The row counts and digests that the ledger records for a round."""

    counts: dict[str, int]
    digests: dict[str, str]


def row_counts(outputs: Mapping[str, Relation]) -> dict[str, int]:
    """Return the number of new rows of each history table that has any."""
    return {name: outputs[name].estimated_rows for name in HISTORY_TABLES if name in outputs and not outputs[name].is_empty}


def append_round(
    tables: Backend, evaluator: Evaluator, number: int, outputs: Mapping[str, Relation], run: Run | None = None
) -> Appended:
    """Append materialized outputs under a round number. Executors write all rows that are not cached.

    Args:
        tables: The lake.
        evaluator: Computes the digests.
        number: The round.
        outputs: Rows by table name, without `round`. Entries that are not Delta tables are ignored.
        run: As in `table_digests`. It is called while the tables are written.

    Raises:
        LakeError: If a table cannot be written.
    """
    non_empty = {name: outputs[name] for name in ROUND_TABLES if name in outputs and not outputs[name].is_empty}
    label = labels.prefix()

    def append(name: str) -> None:
        rows = non_empty[name]
        uses_spark = rows.rows is None or not tables.writer.appends_without_spark
        with labels.labelled(tables.spark, f"{label}: append: {name}") if uses_spark else nullcontext():
            tables.writer.append(name, rows.frame(tables.spark) if rows.rows is None else rows.rows, number)

    with inheriting_thread_pool(tables.session, WRITERS) as threads:
        appends = threads.map(append, non_empty)
        numbered = {name: rows.with_constant("round", number).select(schema_of(name)) for name, rows in non_empty.items()}
        digests = table_digests(evaluator, numbered, run)
        list(appends)
    return Appended(row_counts(non_empty), digests)
