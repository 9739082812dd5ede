"""Lookups of ledger rows by number. They read only the files that have these rows, so their cost ignores the ledger's length."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import DamageError, LakeError, NoLakeError, OtherWriterError
from pfspark.model.command_lines import run
from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import arrow_schema_of, to_arrow
from pfspark.spark.data.relation import Columns, Condition
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.backends.backend import Backend
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, read_error
from pfspark.storage.rounds import ledger_scans
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary

logger = logging.getLogger(__name__)


@contextmanager
def reporting_errors(tables: Backend) -> Iterator[None]:
    """Convert Spark's errors for a missing, damaged or unreadable ledger to `LakeError`."""
    try:
        with suppress_error_logs():
            yield
    except SPARK_ERRORS as error:
        if converted := as_damage_error(error, LEDGER):
            raise converted from error
        if not tables.log_checks.shows_absence(error):
            raise read_error(tables.where, LEDGER, error) from error
        raise NoLakeError(f"{tables.where} is not a lake: it has no ledger. Create a lake with `pfspark init`.") from error


def check_rollback(tables: Backend) -> None:
    """Raise `LakeError` if the ledger's log records a later round than its rows, as after an external rollback."""
    committed = tables.log_checks.last_committed_round()
    if committed and committed > (last := tables.last_round()):
        raise LakeError(
            f"The ledger of {tables.where} ends with round {last}, but round {committed} was committed: an external writer "
            "rolled it back. No round can run until it is restored. Find the last version before the rollback with "
            f"`DESCRIBE HISTORY {tables.name(LEDGER)}`, then run `RESTORE TABLE {tables.name(LEDGER)} TO VERSION AS OF` with "
            "that version."
        )


def require_writer_role(tables: Backend, round: int) -> None:
    """Raise `OtherWriterError` unless the ledger ends with this round. Unlike appends, replacements affect a successor."""
    if tables.last_round() != round:
        raise OtherWriterError(f"Another writer has claimed round {round + 1} of {tables.where}. Try again.")


def last_row(tables: Backend, at_least: int | None = None) -> LedgerRow | None:
    """Return the row with the highest round number, or None if the ledger is empty.

    `at_least` is a round that was seen earlier. It lets Spark skip the files of older rounds.
    """
    if (number := tables.driver.last_round()) is not None:
        if rows := tables.driver.arrow(LEDGER, keep=pc.field("round") == number):
            return _first(rows)
        if rows is not None:
            audit = run("audit", "--lake", tables.where)
            raise DamageError(f"The ledger of {tables.where} is damaged at round {number}. To examine it, {audit}.", LEDGER, LOG)
    ledger = tables.reader.read_ledger()
    lowest = ledger.agg(F.max("round")).scalar() if at_least is None else F.lit(at_least)
    # The second query is for a ledger that has become shorter.
    return _highest(ledger.where(F.col("round") >= lowest)) or _highest(ledger.where("round IS NOT NULL"))


def _highest(ledger: DataFrame) -> LedgerRow | None:
    return _first(delta_rs.conform(to_arrow(ledger.orderBy(F.desc("round")).limit(1)), arrow_schema_of(LEDGER)))


def _first(rows: pa.Table) -> LedgerRow | None:
    return next(map(LedgerRow.read, rows.slice(0, 1).to_pylist()), None)


def row_of(tables: Backend, number: int) -> LedgerRow | None:
    """Return the row of a round, or None if the ledger lacks it."""
    return _first(rows_of_rounds(tables, [number]))


def rows_of_rounds(tables: Backend, numbers: Collection[int], columns: Sequence[str] = ()) -> pa.Table:
    """Return the ledger rows of these rounds, with some or all columns. Rounds that the ledger lacks are omitted."""
    if not numbers:
        return arrow_schema_of(LEDGER, columns).empty_table()

    def condition(column: Columns) -> Any:
        return (column("round") >= min(numbers)) & (column("round") <= max(numbers)) & column("round").isin(sorted(numbers))

    return _select(tables, condition, columns)


def kinds_between(tables: Backend, after: int, last: int) -> set[str]:
    """Return the kinds of the rounds that follow `after`, up to `last`."""
    if last <= after:
        return set()
    rows = _select(tables, lambda column: (column("round") > after) & (column("round") <= last), ["kind"], distinct=True)
    return {*rows["kind"].unique().to_pylist()}


def maintenance_rounds(tables: Backend) -> list[LedgerRow]:
    """Return the rounds of maintenance, oldest first."""
    rows = _select(tables, lambda column: column("kind") == str(RoundKind.MAINTAINED), ())
    return [*map(LedgerRow.read, rows.sort_by("round").to_pylist())]


def ended_after(tables: Backend, time: datetime) -> dict[int, datetime]:
    """Return the rounds that have ended after a system time, each with its own."""
    rows = _select(tables, lambda column: column("ended") > time, ["round", "ended"])
    return dict(zip(rows["round"].to_pylist(), rows["ended"].to_pylist(), strict=True))


def _select(tables: Backend, condition: Condition, columns: Sequence[str], *, distinct: bool = False) -> pa.Table:
    if (rows := tables.driver.arrow(LEDGER, keep=condition(pc.field), columns=columns)) is not None:
        return rows
    selected = tables.reader.read_ledger().where(condition(F.col)).select(*(columns or "*"))
    return delta_rs.conform(to_arrow(selected.distinct() if distinct else selected), arrow_schema_of(LEDGER, columns))


def summary_at(tables: Backend, row: LedgerRow) -> LedgerSummary:
    """Return the summary of the committed rounds up to `row`.

    Use the summary stored in the row if it is current. Otherwise scan the ledger: a row that an earlier release or a backup wrote
    has an outdated summary or none.
    """
    if stored := LedgerSummary.stored_in(row):
        if stored.round == row.round:
            return stored
        # An `opened` row claims a round number without committing it, so it does not change the summary.
        if row.kind == RoundKind.OPENED and kinds_between(tables, stored.round, row.round - 1) <= {RoundKind.OPENED}:
            return stored
    logger.debug("Scanning the ledger of %s, because round %d has no current summary", tables.where, row.round)
    return ledger_scans.summarize(tables, row.round)
