"""Lookups of ledger rows by number. They read only the files that have these rows, so their cost ignores the ledger's length."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import DamageError, LakeError, NoLakeError
from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import arrow_schema_of, to_arrow
from pfspark.spark.data.relation import Columns, Condition
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.delta_log import LOG
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_missing, read_error
from pfspark.storage.rounds import ledger_scans
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow
from pfspark.storage.rounds.ledger_summary import LedgerSummary

logger = logging.getLogger(__name__)


@contextmanager
def reporting_errors(tables: TableIO) -> Iterator[None]:
    """Convert Spark's errors for a missing, damaged or unreadable ledger to `LakeError`."""
    try:
        with suppress_error_logs():
            yield
    except LakeError:
        raise
    except SPARK_ERRORS as error:
        if converted := as_damage_error(error, LEDGER):
            raise converted from error
        if tables.local_dir is None and not is_missing(error):
            raise read_error(tables.where, LEDGER, error) from error
        raise NoLakeError(f"{tables.where} is not a lake: it has no ledger. Create a lake with `pfspark init`.") from error


def last_row(tables: TableIO, at_least: int | None = None) -> LedgerRow | None:
    """Return the row with the highest round number, or None if the ledger is empty.

    `at_least` is a round that was seen earlier. It lets Spark skip the files of older rounds.
    """
    if (number := tables.last_round_on_driver()) is not None:
        if rows := tables.arrow(LEDGER, keep=pc.field("round") == number):
            return _first(rows)
        if rows is not None:
            raise DamageError(f"The ledger of {tables.where} is damaged at round {number}. Run `pfspark audit`.", LEDGER, LOG)
    ledger = tables.read_ledger()
    lowest = ledger.agg(F.max("round")).scalar() if at_least is None else F.lit(at_least)
    # The second query is for a ledger that has become shorter.
    return _highest(ledger.where(F.col("round") >= lowest)) or _highest(ledger.where("round IS NOT NULL"))


def _highest(ledger: DataFrame) -> LedgerRow | None:
    return _first(delta_rs.conform(to_arrow(ledger.orderBy(F.desc("round")).limit(1)), arrow_schema_of(LEDGER)))


def _first(rows: pa.Table) -> LedgerRow | None:
    return next(map(LedgerRow.read, rows.slice(0, 1).to_pylist()), None)


def row_of(tables: TableIO, number: int) -> LedgerRow | None:
    """Return the row of a round, or None if the ledger lacks it."""
    return _first(rows_of_rounds(tables, [number]))


def rows_of_rounds(tables: TableIO, numbers: Collection[int], columns: Sequence[str] = ()) -> pa.Table:
    """Return the ledger rows of these rounds, with some or all columns. Rounds that the ledger lacks are omitted."""
    if not numbers:
        return arrow_schema_of(LEDGER, columns).empty_table()

    def condition(column: Columns) -> Any:
        return (column("round") >= min(numbers)) & (column("round") <= max(numbers)) & column("round").isin(sorted(numbers))

    return _select(tables, condition, columns)


def kinds_between(tables: TableIO, after: int, last: int) -> set[str]:
    """Return the kinds of the rounds that follow `after`, up to `last`."""
    if last <= after:
        return set()
    rows = _select(tables, lambda column: (column("round") > after) & (column("round") <= last), ["kind"], distinct=True)
    return {*rows["kind"].unique().to_pylist()}


def _select(tables: TableIO, condition: Condition, columns: Sequence[str], *, distinct: bool = False) -> pa.Table:
    if (rows := tables.arrow(LEDGER, keep=condition(pc.field), columns=columns)) is not None:
        return rows
    selected = tables.read_ledger().where(condition(F.col)).select(*(columns or "*"))
    return delta_rs.conform(to_arrow(selected.distinct() if distinct else selected), arrow_schema_of(LEDGER, columns))


def summary_at(tables: TableIO, row: LedgerRow) -> LedgerSummary:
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
