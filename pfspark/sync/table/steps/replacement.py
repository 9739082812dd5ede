"""Review the replacement of a table after another site's reseed. It is held if it would discard changes of this site."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.units import counted
from pfspark.rules import row_checks, row_decisions
from pfspark.rules.row_decisions import ROWS, Wait
from pfspark.rules.row_versions import VERSIONS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.holds import HELD, REMEDY, Holds
from pfspark.sync.records import digest
from pfspark.sync.requests import Command
from pfspark.sync.table import generations
from pfspark.sync.table.batches import open_batches
from pfspark.sync.table.keyless import NewKeys, read_multiset
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.row_identity import RowIdentity, is_usable_key
from pfspark.sync.table.sizing import lazy
from pfspark.sync.table.steps.plan import Plan


class Verdict(Enum):
    """What becomes of a replacement."""

    REPLACE = auto()
    HOLD = auto()
    RESEED = auto()
    """An administrator has rejected it, so this table's rows become the folder's instead."""


@dataclass(frozen=True)
class Review:
    """The `verdict`, and the `notice` that reports the changed rows if they are held."""

    verdict: Verdict
    notice: Notice


def review_replacement(plan: Plan, holds: Holds) -> Review:
    """Find the rows that this site has changed and the reseeding site had not seen, and hold them unless they have a verdict.

    That reads the whole table, so it is repeated only once one of the sides has changed.
    """
    observed, evaluator, table = plan.observed, plan.observed.lookup.evaluator, plan.observed.outdated_table
    basis, held = digest(str(table and table.commit), observed.listing.digest), holds.current.get(Wait.PUSH)
    if held and held.basis == basis and not holds.request:
        return Review(Verdict.HOLD, _notice(plan, held.count))
    reviewed = evaluator.run(holds.review(_changed_rows(plan).node))
    [counts] = evaluator.collect(_count_verdicts(reviewed.node)).to_pylist() or [{"rows": 0, "approved": 0, "rejected": 0}]
    if counts["approved"] == counts["rows"]:
        verdict = Verdict.REPLACE
    elif counts["rejected"] and observed.request.options.pulls:
        verdict = Verdict.RESEED
    else:
        verdict = Verdict.HOLD
        holds.replace(reviewed, basis=basis)
    return Review(verdict, _notice(plan, counts["rows"]))


def _notice(plan: Plan, rows: int) -> Notice:
    generation = plan.observed.listing.generation
    assert generation is not None
    return (
        f"the table is not replaced with the reseed of {generations.store_of(generation.founder)}, because that site had not "
        f"seen the changes of {counted(rows, 'row')} here. Approving discards them, and --reseed here keeps them. {REMEDY}",
        rows,
    )


def _changed_rows(plan: Plan) -> Relation:
    """Return the `holds.HELD` row of each change that the replacement would discard."""
    observed, table, generation = plan.observed, plan.observed.outdated_table, plan.observed.listing.generation
    assert table is not None and generation is not None
    evaluator, state, store = observed.lookup.evaluator, observed.former_state, observed.request.store
    key = next(
        (each for each in (state.key if state else plan.columns.key, plan.columns.key) if is_usable_key(table.schema, each)), ()
    )
    records = row_decisions.current_records(observed.records.of_state(state if state and state.key == key else None).node)
    if key:
        rows = lazy(table.hashed_rows(key), ROWS, table.estimated_rows).node
    else:  # the keys must not change until the verdict is carried out
        multiset = read_multiset(evaluator, table, NewKeys(generation.founder, 0))
        rows = multiset.keyed_hashes(records, Relation.empty(struct(VERSIONS)).node, pairs=False)
    seen = Relation.of(
        ({"origin": writer, "cn": number} for writer, number in generation.seen.items()), "origin string, cn bigint"
    )
    has_lost_reseed = bool(state and state.generation and state.generation.founder == state.writer not in generation.seen)
    # Of two concurrent reseeds, the one that loses is held even for the rows that both have.
    versions = open_batches(observed.listing, [] if has_lost_reseed else plan.incoming, plan.columns.schema).versions()
    changed = row_checks.unseen_changes(rows, records=records, seen=seen.node, versions=versions.node, store=store.name)
    name = RowIdentity(table.schema, key).name
    held = evaluator.run(_as_held(changed, generation=generation.id, path=store.root_path, name=name))
    if held.is_empty and has_lost_reseed:
        reseed = {"deletion": generation.id, "direction": str(Wait.PUSH), "path": store.root_path, "name": "the empty reseed"}
        return Relation.of([reseed], HELD)
    return held


@rule(HELD)
def _as_held(changed: DataFrame, *, generation: str, path: str, name: str) -> DataFrame:
    """Identify each change by its row too, so that an approval does not cover a later change of the same key."""
    return changed.select(
        F.concat_ws(" ", F.lit(generation), "key", "hash").alias("deletion"),
        F.lit(str(Wait.PUSH)).alias("direction"),
        F.lit(path).alias("path"),
        F.expr(name).alias("name"),
    )


@rule("rows bigint, approved bigint, rejected bigint")
def _count_verdicts(reviewed: DataFrame) -> DataFrame:
    verdicts = (F.count_if(F.col("verdict") == each) for each in (Command.APPROVE, Command.REJECT))
    return reviewed.agg(F.count("*"), *verdicts).toDF("rows", "approved", "rejected")
