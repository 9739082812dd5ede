"""Verify a peer's rows against the digests in its ledger.

A digest is computed before the rows are written, and compared after they are decoded. Unlike a checksum of a file, it depends on
no writer or reader, survives compaction, and also reveals the rows that damaged statistics hide.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from typing import Any, NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.constants import RoundKind
from pfspark.model.schemas import TABLES
from pfspark.replication.hosts.polling import REMEDY, require_sealed
from pfspark.rules.rollback import except_by
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Columns, Relation
from pfspark.spark.execution.evaluator import PUSHED_KEYS, Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.jobs.watchdog import report_progress
from pfspark.spark.scratch.checkpoint import FEW_ROWS
from pfspark.storage.remote.tables import forget
from pfspark.storage.rounds import digests, legacy_digests, sha256_digests
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.snapshot import Snapshot

RECORDED = "round bigint, format bigint, facts map<string,string>"
REWRITES = struct("round bigint, kind string, counts map<string,bigint>, facts map<string,string>")
RESTORES = struct("round bigint, kind string, restored array<struct<org:string,store:string,to:bigint>>")
CNSET_TABLES = ("state", "replicas")
"""The tables that show which changes a lake's replicas hold."""


class Rounds(NamedTuple):
    """The rounds from `first` to `last`, or `only` some of them."""

    first: int
    last: int
    only: Collection[int] | None = None

    def condition(self, column: Columns) -> Any:
        """Select the rows of these rounds, as a `Condition`."""
        in_span = (column("round") >= self.first) & (column("round") <= self.last)
        return in_span if self.only is None else in_span & column("round").isin(sorted(self.only))


class Verified(NamedTuple):
    """The `rows` of the intact rounds, and a description of the `damage` in the others, if any."""

    rows: Relation
    damage: str | None


def intact_rows(evaluator: Evaluator, snapshot: Snapshot, name: str, rounds: Rounds) -> Verified:
    """Read all rows that some rounds have written to a table, and leave out the rounds that differ from their digest."""
    rows, recorded = snapshot.optimistically(partial(_rows_and_digests, evaluator, name, rounds))
    damaged = _mismatched(evaluator, name, rows, recorded)
    if damaged and (rewrite := _last_rewrite(evaluator, snapshot, name, min(damaged))):
        rewritten = snapshot.relation(name).where(Rounds(1, rewrite).condition).fetched()
        if not _mismatched(evaluator, name, rewritten, _recorded(snapshot, Rounds(rewrite, rewrite)), rewrite):
            damaged = {number for number in damaged if number > rewrite}
    if not damaged:
        return Verified(rows, None)
    forget(snapshot.tables, LEDGER, name)
    excluded = Relation.of(({"round": number} for number in damaged), "round bigint")
    others = f" and {len(damaged) - 1} more" if len(damaged) > 1 else ""
    damage = f"its table `{name}` does not match its ledger in round {min(damaged)}{others}"
    return Verified(evaluator.run_or_plan(except_by(rows.node, others=excluded.node, key=("round",))), damage)


def table_damage(evaluator: Evaluator, snapshot: Snapshot, name: str) -> str | None:
    """Verify a whole table, and describe its damage, if any. The digest of a rewrite covers all earlier rounds."""
    rounds = Rounds(_last_rewrite(evaluator, snapshot, name, 1) or 1, snapshot.row.round)
    return intact_rows(evaluator, snapshot, name, rounds).damage


def require_intact(evaluator: Evaluator, snapshot: Snapshot, names: Iterable[str]) -> None:
    """Raise `LakeError` if one of these tables is damaged, or the record of a restore, which invalidates earlier rows."""
    require_intact_restores(evaluator, snapshot)
    for name in names:
        if damage := table_damage(evaluator, snapshot, name):
            raise LakeError(f"{damage}. {REMEDY}")


def require_intact_restores(evaluator: Evaluator, snapshot: Snapshot) -> None:
    """Raise `LakeError` unless `Snapshot.restores` is as it was committed."""
    restores = _restores(snapshot.relation(LEDGER).select(RESTORES).fetched().node)
    require_sealed(snapshot, {*evaluator.collect(restores)["round"].to_pylist(), *snapshot.restores})


def rounds_of(evaluator: Evaluator, rows: Relation) -> Rounds | None:
    """Return the rounds that wrote some rows, or None if there are no rows. Of very many rounds, return only the span."""
    if rows.rows is None:
        spans = evaluator.collect(evaluator.run_few(_round_span(rows.node), max_rows=1))
        return next((Rounds(**span) for span in spans.to_pylist()), None)
    numbers = rows.rows["round"].unique().to_pylist()
    return Rounds(min(numbers), max(numbers), numbers if len(numbers) <= PUSHED_KEYS else None) if numbers else None


def _rows_and_digests(evaluator: Evaluator, name: str, rounds: Rounds, snapshot: Snapshot) -> tuple[Relation, Relation]:
    """Return the rows of some rounds and their `RECORDED` digests. If both are few, Spark reads them in one query."""
    report_progress()  # a query that failed because it was cancelled must not be repeated
    rows, recorded = snapshot.relation(name).where(rounds.condition), _recorded(snapshot, rounds)
    if rows.can_fetch:
        return rows.fetched(), recorded
    is_short = len(rounds.only or range(rounds.first, rounds.last + 1)) <= FEW_ROWS
    cached = evaluator.cache_all_if_small({"rows": rows, "recorded": recorded} if is_short else {"rows": rows}, expect_few=True)
    return cached["rows"], cached.get("recorded", recorded)


def _recorded(snapshot: Snapshot, rounds: Rounds) -> Relation:
    if rounds.first == snapshot.row.round:  # the usual pull needs no query of the ledger
        row = snapshot.row.to_dict()
        return Relation.of([{name: row[name] for name in struct(RECORDED).names}], RECORDED)
    return snapshot.relation(LEDGER).where(rounds.condition).select(struct(RECORDED)).fetched()


def _last_rewrite(evaluator: Evaluator, snapshot: Snapshot, name: str, since: int) -> int | None:
    ledger = snapshot.relation(LEDGER).where(Rounds(since, snapshot.row.round).condition).select(REWRITES).fetched()
    rewrites = evaluator.collect(digests.last_rewrites(ledger.node)).to_pylist()
    return next((row["round"] for row in rewrites if row["table"] == name), None)


def _mismatched(evaluator: Evaluator, name: str, rows: Relation, recorded: Relation, rewrite: int | None = None) -> set[int]:
    """Return the rounds whose rows differ from the `recorded` digests. All rows count for the round of a `rewrite`."""
    unmatched = evaluator.run(_unmatched(rows.node, recorded.node, table=name, rewrite=rewrite))
    damaged: set[int] = set()
    sha256: set[int] = set()
    legacy: dict[int, str] = {}
    for row in evaluator.records(unmatched, ["round"]):
        if row["format"] == sha256_digests.FORMAT:
            sha256.add(row["round"])
        elif row["format"] in legacy_digests.FORMATS:
            legacy[row["round"]] = dict(row["facts"] or ()).get(name, digests.EMPTY_DIGEST)
        elif row["format"] != 1 or row["facts"]:  # format 1 has no digests
            damaged.add(row["round"])
    if sha256:
        remaining = _unmatched(rows.node, unmatched.node, table=name, rewrite=rewrite, is_sha256=True)
        damaged |= sha256.intersection(row["round"] for row in evaluator.records(remaining, ["round"]))
    if legacy:
        pages = evaluator.pages(rows.where(Rounds(1, max(legacy)).condition), ["round", *TABLES[name].key])
        actual = {rewrite: legacy_digests.digest(name, pages)} if rewrite else legacy_digests.digests_by_round(name, pages)
        damaged |= {number for number, digest in legacy.items() if actual.get(number, digests.EMPTY_DIGEST) != digest}
    return damaged


@rule(RECORDED)
def _unmatched(rows: DataFrame, recorded: DataFrame, *, table: str, rewrite: int | None, is_sha256: bool = False) -> DataFrame:
    """Return the rounds whose digest differs, including those that have only rows or only a digest."""
    hashes = (sha256_digests if is_sha256 else digests).row_hashes(rows, table=table)
    if rewrite:
        hashes = hashes.withColumn("round", F.lit(rewrite).cast("bigint"))
    actual = sha256_digests.digests(hashes) if is_sha256 else digests.digests(hashes, per_round=True)
    empty = F.lit(digests.EMPTY_DIGEST)
    differs = F.coalesce("digest", empty) != F.coalesce(F.try_element_at("facts", F.lit(table)), empty)
    return recorded.join(actual, "round", "full").where(differs).select(*recorded.columns)


@rule("first bigint, last bigint, only array<bigint>")
def _round_span(rows: DataFrame) -> DataFrame:
    """Return the fields of `Rounds` as one row, or no row if there are no rounds."""
    numbers = F.collect_set("round")
    only = F.when(F.size(numbers) <= PUSHED_KEYS, numbers)
    span = rows.agg(F.min("round").alias("first"), F.max("round").alias("last"), only.alias("only"))
    return span.where(F.col("first").isNotNull())


@rule("round bigint")
def _restores(ledger: DataFrame) -> DataFrame:
    """Either column may be the damaged one."""
    return ledger.where((F.col("kind") == RoundKind.RESTORED) | (F.size("restored") > 0)).select("round")
