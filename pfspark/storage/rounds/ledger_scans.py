"""Queries that read a few columns of the whole ledger. Polls and ordinary rounds use the `ledger_summary` instead."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from datetime import datetime
from operator import itemgetter
from typing import cast

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import to_arrow, to_arrow_together
from pfspark.storage.backends.backend import Backend
from pfspark.storage.delta import delta_rs
from pfspark.storage.rounds.ledger import LEDGER, parse_restored
from pfspark.storage.rounds.ledger_summary import LedgerSummary

MAX_OPENED = 10_000
"""The maximum number of `opened_rounds` that a query returns to the driver. If there are more, readers join with the ledger."""


def columns_on_driver(tables: Backend, name: str, columns: Sequence[str], version: int | None = None) -> pa.Table | None:
    """Read some narrow columns of all rows of a table, or return None if Spark is required."""
    fits = tables.driver.is_within(name, version, delta_rs.IN_MEMORY_ROWS, sys.maxsize)
    return tables.driver.arrow(name, version, columns=columns) if fits else None


def opened_rounds(tables: Backend) -> DataFrame:
    """Return the numbers that writers have claimed, and under which no row is committed, in the column `round`."""
    return tables.reader.read_ledger().where(F.col("kind") == RoundKind.OPENED).select("round")


def list_opened_rounds(tables: Backend) -> frozenset[int] | None:
    """Return the `opened_rounds`, or None if Spark must read them and there are more than `MAX_OPENED`."""
    if (ledger := columns_on_driver(tables, LEDGER, ["round", "kind"])) is not None:
        return frozenset(ledger["round"].filter(pc.equal(ledger["kind"], RoundKind.OPENED)).drop_null().to_pylist())
    numbers = to_arrow(opened_rounds(tables).orderBy("round").limit(MAX_OPENED + 1))["round"]
    return frozenset(numbers.drop_null().to_pylist()) if len(numbers) <= MAX_OPENED else None


def summarize(tables: Backend, last: int) -> LedgerSummary:
    """Compute the summary of the rounds up to `last`, except for its `lake` and its `abandoned` rounds.

    The Arrow version lets commands that need no JVM open a backup, or a lake that an earlier release wrote last.
    """
    if (ledger := columns_on_driver(tables, LEDGER, ["round", "kind", "turns", "restored"])) is not None:
        kinds, times, restores = _aggregate(ledger.filter(pc.less_equal(ledger["round"], last)))
    else:
        kinds, times, restores = to_arrow_together(
            _aggregate_with_spark(tables.reader.read_ledger().where(F.col("round") <= last))
        )
    last_of_kind = {row["kind"]: row["round_max"] for row in kinds.to_pylist() if row["kind"] != RoundKind.OPENED}
    org_times = sorted(times.to_pylist(), key=itemgetter("round_max"))
    return LedgerSummary(
        round=max(last_of_kind.values(), default=0),
        first_round=last_of_kind.get(RoundKind.COPIED, 1),
        latest_round_time=pc.max(times["now_max"]).as_py(),
        last_rounds={row["org"]: row["round_max"] for row in org_times if row["kind"] == RoundKind.PLAYED},
        clocks={row["org"]: row["now_last"] for row in org_times},
        restores={row["round"]: parse_restored(row["restored"]) for row in restores.to_pylist() if row["restored"]},
    )


def _aggregate(ledger: pa.Table) -> list[pa.Table]:
    """Return three tables: the last round by kind, the last round and its times by organization and kind, and the restores."""
    by_org = _round_times(ledger).sort_by("round").group_by(["org", "kind"], use_threads=False)
    return [
        ledger.group_by("kind", use_threads=False).aggregate([("round", "max")]),
        by_org.aggregate([("round", "max"), ("now", "last"), ("now", "max")]),
        ledger.filter(pc.equal(ledger["kind"], RoundKind.RESTORED)),
    ]


def _aggregate_with_spark(ledger: DataFrame) -> list[DataFrame]:
    last, by_org = F.max("round").alias("round_max"), ledger.select("round", "kind", F.inline("turns")).groupBy("org", "kind")
    return [
        ledger.groupBy("kind").agg(last),
        by_org.agg(last, F.max_by("now", "round").alias("now_last"), F.max("now").alias("now_max")),
        ledger.where(F.col("kind") == RoundKind.RESTORED).select("round", "restored"),
    ]


def round_at(ledger: DataFrame, time: datetime, org: str | None) -> int | None:
    """Return the last round at or before a time, or None if there is none.

    The time is compared with the round times of `org`, or of all organizations. The result is the last round before the first one
    whose time is later. A round in which the organization did not run can change only its rows in the `USER_TABLES`, and is
    included if it had ended by then in system time.
    """
    org_times = F.filter("turns", lambda turn: turn["org"] == org) if org is not None else F.col("turns")
    round_time = F.array_max(F.transform(org_times, lambda turn: turn["now"]))
    first_later_round = ledger.agg(F.min(F.when(round_time > F.lit(time), F.col("round"))).alias("first_later_round"))
    candidates = ledger.crossJoin(first_later_round).where(F.coalesce(round_time, "ended") <= F.lit(time))
    last = candidates.where("first_later_round IS NULL OR round < first_later_round").agg(F.max("round").alias("round"))
    return cast(int | None, to_arrow(last)["round"][0].as_py())


def _round_times(ledger: pa.Table) -> pa.Table:
    """Explode the column `turns` into one row of `round`, `kind`, `org` and `now` per round and organization."""
    turns = ledger["turns"].combine_chunks()
    flat, rounds = turns.flatten(), ledger.select(["round", "kind"]).take(pc.list_parent_indices(turns))
    return rounds.append_column("org", pc.struct_field(flat, "org")).append_column("now", pc.struct_field(flat, "now"))
