"""Verify the rows that rounds wrote against the digests in the ledger. Each ledger row's format selects the algorithm."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.query.paging import ALL_ROUNDS, paged
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.backends.backend import Backend
from pfspark.storage.rounds import legacy_digests, sha256_digests
from pfspark.storage.rounds.digests import EMPTY_DIGEST, digests, last_rewrites, row_hashes
from pfspark.storage.rounds.ledger import LEDGER, REWRITTEN_TABLES, ROUND_TABLES
from pfspark.storage.snapshot import Snapshot

TABLE_ROUND = "table string, round bigint"
MISMATCHES = f"{TABLE_ROUND}, rounds bigint"


class Mismatch(NamedTuple):
    """A table whose rows differ from the ledger's digests: the first affected `round` and the number of such `rounds`."""

    table: str
    round: int
    rounds: int


def pinned_tables(snapshot: Snapshot) -> list[str]:
    """Return the tables that rounds write and that belong to the lake as of this round."""
    return [name for name in ROUND_TABLES if name in snapshot.row.versions]


def mismatches(snapshot: Snapshot, evaluator: Evaluator) -> list[Mismatch]:
    """Return the tables in which rows were changed, removed or added.

    Rows that maintenance rewrote are attributed to the maintenance round.
    """
    names, tables = pinned_tables(snapshot), snapshot.tables
    mismatched = _verify_digests(snapshot, evaluator, names)
    if snapshot.reads_latest:
        # If maintenance is running or was killed, the ledger still describes the version before its rewrite.
        suspects = {each.table for each in mismatched} & {*REWRITTEN_TABLES}
        if being_rewritten := sorted(name for name in suspects if tables.log.was_rewritten(name, snapshot.row.versions[name])):
            mismatched = [each for each in mismatched if each.table not in being_rewritten]
            mismatched += _verify_digests(replace(snapshot, reads_latest=False), evaluator, being_rewritten)
        mismatched += beyond_ledger(tables, evaluator, names)
    return sorted(mismatched, key=lambda each: (names.index(each.table), each.round))


def beyond_ledger(tables: Backend, evaluator: Evaluator, names: Collection[str]) -> list[Mismatch]:
    """Return the tables with rows whose round number is too high: beyond the round that may be running now."""
    latest = (tables.reader.raw_relation(name, ["round"], cache=True).node for name in names)  # whether committed or not
    rounds = evaluator.run(_distinct_rounds(*latest, names=tuple(names)))
    # The ledger is read after the tables, because a writer may commit rounds in the meantime.
    running = Relation.of([{"running": tables.last_round() + 1}], "running bigint")
    return [Mismatch(**row) for row in evaluator.collect(_future_rounds(rounds.node, running=running.node)).to_pylist()]


def _verify_digests(snapshot: Snapshot, evaluator: Evaluator, names: Collection[str]) -> list[Mismatch]:
    ledger = snapshot.relation(LEDGER, cache=True).node
    rewrites, legacy = evaluator.run(last_rewrites(ledger)), evaluator.run(_legacy_rounds(ledger))
    rows = [snapshot.relation(name, cache=True).node for name in names]
    compare = partial(_mismatched, *rows, names=tuple(names), ledger=ledger, rewrites=rewrites.node)
    comparisons = [compare()]
    if (last := evaluator.collect(_last_sha256_round(ledger))["round"][0].as_py()) is not None:
        comparisons.append(compare(last_sha256_round=last))
    result = [Mismatch(**row) for each in comparisons for row in evaluator.collect(each).to_pylist()]
    rewritten = {row["table"]: row["round"] for row in evaluator.collect(rewrites).to_pylist()}
    for page in evaluator.pages(legacy, ["round"]):
        digests_by_round = {row["round"]: dict(row["facts"] or ()) for row in page.to_pylist()}
        for name in names:
            since = rewritten.get(name, 0)
            expected = {number: each.get(name, EMPTY_DIGEST) for number, each in digests_by_round.items() if number >= since}
            result += _verify_legacy(snapshot, evaluator, name, expected, since)
    return result


def _verify_legacy(
    snapshot: Snapshot, evaluator: Evaluator, name: str, expected: dict[int, str], rewritten: int
) -> Iterator[Mismatch]:
    """Compare one table with the digests of consecutive rounds of formats 2 and 3."""
    if not expected:
        return
    appended = range(max(min(expected), rewritten + 1), max(expected) + 1)
    actual = legacy_digests.digests_by_round(name, paged(snapshot, evaluator, name, appended))
    if rewritten in expected:
        actual[rewritten] = legacy_digests.digest(name, paged(snapshot, evaluator, name, range(ALL_ROUNDS.start, rewritten + 1)))
    if mismatched := [number for number, digest in expected.items() if actual.get(number, EMPTY_DIGEST) != digest]:
        yield Mismatch(name, min(mismatched), len(mismatched))


def _recorded_digests(ledger: DataFrame) -> DataFrame:
    return ledger.select("round", F.explode("facts").alias("table", "expected"))


def _per_table(rounds: DataFrame) -> DataFrame:
    return rounds.groupBy("table").agg(F.min("round").alias("round"), F.count(F.lit(1)).alias("rounds"))


@rule("round bigint, facts map<string,string>")
def _legacy_rounds(ledger: DataFrame) -> DataFrame:
    return ledger.where(F.col("format").isin(*legacy_digests.FORMATS)).select("round", "facts")


@rule("round bigint")
def _last_sha256_round(ledger: DataFrame) -> DataFrame:
    return ledger.where(F.col("format") == sha256_digests.FORMAT).agg(F.max("round").alias("round"))


@rule(MISMATCHES, needs=("ledger",))
def _mismatched(
    *tables: DataFrame, names: tuple[str, ...], ledger: DataFrame, rewrites: DataFrame, last_sha256_round: int | None = None
) -> DataFrame:
    """Compare the tables with the digests of the rounds of the current format, or of format 4 if its last round is given.

    A row whose round is not in the ledger is a mismatch in the current format.
    """
    rewritten, named = rewrites.withColumnRenamed("round", "rewritten"), zip(names, tables, strict=True)

    def by_covering_round(hashes: Iterable[DataFrame]) -> DataFrame:
        return union_all(*hashes).join(rewritten, "table", "left").withColumn("round", F.greatest("round", "rewritten"))

    if last_sha256_round is None:
        is_compared = F.col("format") > sha256_digests.FORMAT
        covered = by_covering_round(row_hashes(rows, table=name) for name, rows in named)
        actual = digests(covered.join(ledger.where(~is_compared).select("round"), "round", "left_anti"), per_round=True)
    else:
        is_compared, is_early = F.col("format") == sha256_digests.FORMAT, f"coalesce(round, 0) <= {last_sha256_round}"
        covered = by_covering_round(sha256_digests.row_hashes(rows.where(is_early), table=name) for name, rows in named)
        actual = sha256_digests.digests(covered.join(ledger.where(is_compared).select("round"), "round", "left_semi"))
    recorded = _recorded_digests(ledger.where(is_compared)).where(F.col("table").isin(*names)).join(rewritten, "table", "left")
    both = recorded.where("round >= coalesce(rewritten, 0)").join(actual, ["table", "round"], "full")
    return _per_table(both.where(F.coalesce("digest", F.lit(EMPTY_DIGEST)) != F.coalesce("expected", F.lit(EMPTY_DIGEST))))


@rule(TABLE_ROUND)
def _distinct_rounds(*tables: DataFrame, names: tuple[str, ...]) -> DataFrame:
    return union_all(
        *(rows.select(F.lit(name).alias("table"), "round") for name, rows in zip(names, tables, strict=True))
    ).distinct()


@rule(MISMATCHES)
def _future_rounds(rounds: DataFrame, *, running: DataFrame) -> DataFrame:
    return _per_table(rounds.crossJoin(running).where("round > running"))
