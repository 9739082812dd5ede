"""Recognize deletions that are so many that they suggest a fault or a mistake."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.command_lines import run
from pfspark.model.edit_ids import APPROVED_TAG, SYNC_DELETION_PREFIX
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted
from pfspark.replication.resubmission import original_id
from pfspark.rules.row_decisions import Wait
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.holds import HELD, REMEDY, STILL_HELD
from pfspark.sync.control.requests import Command
from pfspark.sync.records import VanishedRecord
from pfspark.sync.tree import decisions
from pfspark.sync.tree.decisions import SyncAction
from pfspark.sync.tree.survey import FolderPath, Pair
from pfspark.sync.tree.sync_pass import SyncPass
from pfspark.sync.tree.target import Totals

_PAIRS = "pair string, path string, folders array<string>"
_ACTION_KEY = [*decisions.KEY, "action"]


class Limit:
    """Decides which deletions `max_delete` holds back, and reports them.

    The limit applies to each folder, and to a removed container together with all below it. It also applies to the sum of all
    folders, if that is more than half of the tree. Deletions from the lake and removals from the target are counted separately.
    What was held once stays held, even if less than the limit is left of it.

    Attributes:
        held: The `holds.HELD` rows, if any.
        rejected: The decisions that an administrator has rejected, if any.
        held_pairs: The pairs whose containers must stay paired.
        refilled_pairs: Those whose containers are to come back.
    """

    def __init__(
        self, sync: SyncPass, kinds: Collection[SyncAction], actions: Relation, arrivals: DataFrame, totals: Totals
    ) -> None:
        """`kinds` are the deletions that the options allow."""
        self._sync, self._totals, evaluator = sync, totals, sync.evaluator
        self.held: Relation | None = None
        self.rejected: Relation | None = None
        self._limited: Relation | None = None
        self.held_pairs, self.refilled_pairs = set[str](), set[str]()
        is_wary = sync.holds.current or any(pair.suspicion for pair in sync.active.values())
        if all(totals[kind].total() <= (0 if is_wary else sync.options.limit) for kind in kinds):
            return
        reviewed = self._review(kinds, actions, arrivals)
        counts = [*evaluator.records(_counts(reviewed.node), ["pair", "action"])]
        self._units = _units([*sync.active.values()], [*sync.skipped.values()])
        causes = {
            (unit, str(kind)): cause
            for kind in kinds
            for unit, cause in self._causes(kind, [row for row in counts if row["action"] == kind]).items()
        }
        limited = [row | {"cause": cause} for row in counts if (cause := causes.get((self._units[row["pair"]], row["action"])))]
        self._report(limited)
        self._limited = evaluator.run(evaluator.matching(reviewed, Relation.of(limited, "pair string, action string")).node)
        self.held = evaluator.run(_undecided(self._limited.node))
        self.rejected = sync.lookup.where(self._limited, verdict=Command.REJECT)

    def allowed(self, actions: Relation) -> Relation:
        """Return the actions that may be carried out, and whether each `is_approved`."""
        if self._limited is None or self._limited.is_empty:
            return actions.with_constant("is_approved", False)
        return self._sync.evaluator.run(_allowed(actions.node, limited=self._limited.node))

    def _review(self, kinds: Collection[SyncAction], actions: Relation, arrivals: DataFrame) -> Relation:
        sync = self._sync
        pairs = [sync.active[id] for id in sorted({id for kind in kinds for id in self._totals[kind]})]
        scope = ({"org": sync.store.org, "folder": each} for pair in pairs for each in pair.folders)
        changes = sync.lookup.state.restricted(Relation.of(scope, "org string, folder string")).relation("changes")
        described = Relation.of(
            ({"pair": each.id, "path": sync.label(each.path), "folders": each.folders} for each in pairs), _PAIRS
        )
        losses = decisions.losses(actions.node, arrivals=arrivals, records=sync.records({*sync.active, *sync.skipped}).node)
        changes = sync.evaluator.cache_if_small(changes)
        deletions = _unapproved(losses, changes=changes.node, pairs=described.node, has_names=sync.traits.has_names)
        return sync.evaluator.run(sync.holds.review(deletions))

    def _causes(self, kind: SyncAction, counts: Collection[JsonRecord]) -> dict[FolderPath, str]:
        """Return why the deletions of each unit need a verdict. Those that have one still count, so later ones stay held."""
        sync, limit, totals = self._sync, self._sync.options.limit, self._totals
        size = (
            sum(each["known"] for each in sync.counts.values()) + (totals[SyncAction.DELETE] + totals[SyncAction.MODIFY]).total()
        )
        lost, amounts, causes = sum(row["lost"] for row in counts), Counter[FolderPath](), {}
        for row in counts:
            amounts[self._units[row["pair"]]] += row["entries" if sync.traits.counts_moves else "lost"]
        for row in counts:
            pair, unit = sync.active[row["pair"]], self._units[row["pair"]]
            if pair.suspicion and kind is SyncAction.DELETE:
                causes[unit] = pair.suspicion
            elif amounts[unit] > limit:
                causes[unit] = f"the limit is {limit:,}, and {sync.label(unit)} has {amounts[unit]:,}"
            elif lost > max(limit, size / 2):
                causes[unit] = (
                    f"the limit is {limit:,}, and the pass would delete {lost:,} of {counted(size, sync.traits.entry_noun)}"
                )
            elif row["were_held"]:
                causes[unit] = STILL_HELD
        return causes

    def _report(self, limited: Collection[JsonRecord]) -> None:
        sync = self._sync
        for row in limited:
            if amount := row["undecided"]:
                listing = run("syncs", "held", "--lake", sync.store.tables.where)
                notice = f"{counted(amount, 'deletion')} skipped, because {row['cause']}. You can {listing} {REMEDY}"
                sync.leave_out(sync.active[row["pair"]], notice, amount, is_lasting=True)
        held, rejected = ({self._units[row["pair"]] for row in limited if row[name]} for name in ("undecided", "rejected"))
        self.held_pairs = {id for id, unit in self._units.items() if unit in held}
        self.refilled_pairs = {id for id, unit in self._units.items() if unit in rejected - held}
        for id in self.held_pairs:
            sync.active[id].affects_others = True  # so that later passes add up all these pairs again


def _units(active: Collection[Pair], skipped: Collection[Pair]) -> dict[str, FolderPath]:
    """Return the path under which each active pair is counted: that of the highest container that was removed along with it."""
    staying = [pair.path for pair in (*active, *skipped) if pair.name and not pair.is_removed]
    existing = {path[:depth] for path in staying for depth in range(1, len(path) + 1)}
    return {
        pair.id: next((pair.path[:depth] for depth in range(1, len(pair.path)) if pair.path[:depth] not in existing), pair.path)
        for pair in active
    }


@rule(like="losses", adds=HELD)
def _unapproved(losses: DataFrame, *, changes: DataFrame, pairs: DataFrame, has_names: bool) -> DataFrame:
    """Describe the losses, except for the removals that follow from a deletion which was approved at another site."""
    edit_id, item = F.col("edit_id"), Window.partitionBy("folder", "object")
    is_approved = edit_id.startswith(SYNC_DELETION_PREFIX) & edit_id.contains(APPROVED_TAG)
    versions = (
        changes.withColumn("edit_id", original_id("edit_id"))
        .withColumn("is_approved", F.max_by(is_approved, F.struct("made_at", is_approved)).over(item))
        .join(F.broadcast(pairs.select("pair", F.explode("folders").alias("folder"))), "folder")
        .groupBy("pair", "edit_id")
        .agg(F.bool_or("is_approved").alias("is_approved"), F.min("name").alias("item_name"))
    )
    is_removal = F.col("action") == SyncAction.REMOVE
    rows = losses.join(F.broadcast(pairs), "pair").join(versions, ["pair", "edit_id"], "left")
    return rows.where(~(is_removal & F.col("is_approved").eqNullSafe(True))).withColumns(
        {
            "deletion": _deletion_id(),
            "direction": F.when(is_removal, Wait.WRITE).otherwise(Wait.SEND),
            "name": F.col("identity") if has_names else F.coalesce("item_name", "identity"),
        }
    )


def _deletion_id() -> Column:
    return F.sha2(F.concat_ws("/", *_ACTION_KEY, "content"), 256)


@rule("deletion string")
def unchecked_deletions(decided: DataFrame) -> DataFrame:
    """Return the IDs that the deletions of the entries would have whose presence at the target is unknown."""
    kinds = F.explode(F.lit([str(SyncAction.DELETE), str(SyncAction.REMOVE)]))
    return decided.where(F.col("action") == SyncAction.WAIT).withColumn("action", kinds).select(_deletion_id().alias("deletion"))


@rule("pair string, action string, entries bigint, lost bigint, were_held bigint, undecided bigint, rejected bigint")
def _counts(reviewed: DataFrame) -> DataFrame:
    conditions = {
        "entries": "true", "lost": "not is_move", "were_held": "was_held and (verdict is not null or not is_move)",
        "undecided": "verdict is null", "rejected": f"verdict = '{Command.REJECT}'",
    }  # fmt: skip
    return reviewed.groupBy("pair", "action").agg(*(F.count_if(F.expr(each)).alias(name) for name, each in conditions.items()))


@rule(HELD)
def _undecided(limited: DataFrame) -> DataFrame:
    return limited.where("verdict is null")


@rule(like="actions", adds="is_approved boolean")
def _allowed(actions: DataFrame, *, limited: DataFrame) -> DataFrame:
    verdicts = limited.groupBy(*_ACTION_KEY).agg(F.bool_and(F.col("verdict").eqNullSafe(Command.APPROVE)).alias("is_approved"))
    return actions.join(verdicts, _ACTION_KEY, "left").where("is_approved is not false")


class Absences(NamedTuple):
    """The recorded entries of a pair: how many remain, how many are gone from the whole tree, and the UIDs of those."""

    pair: str
    remaining: int
    gone: int
    lowest_uid: int
    highest_uid: int


def track_emptying(sync: SyncPass, absences: Collection[Absences]) -> dict[str, int]:
    """Return, for each pair, the highest UID among the entries that vanished when the whole target was emptied.

    The target counts as emptied if several entries are gone and none remains. That is recorded, because new entries may arrive
    before somebody looks into it. A pair's record ends once none of these entries is missing any longer.
    """
    in_skipped_pairs = sum(sync.counts[sync.label(pair.path)]["known"] for pair in sync.skipped.values())
    is_emptied = not (in_skipped_pairs or any(each.remaining for each in absences)) and sum(each.gone for each in absences) > 1
    earlier = {each.id: each for each in sync.mapping.current(VanishedRecord)}
    records, ended = [], []
    for each in absences:
        record = earlier.get(each.pair)
        if each.gone and is_emptied:
            records.append(VanishedRecord(id=each.pair, highest_uid=each.highest_uid))
        elif record and each.gone and each.lowest_uid <= record.highest_uid:
            records.append(record)
        elif record:
            ended.append(record.removal())
    sync.mapping.write([*ended, *(each for each in records if each != earlier.get(each.id))])
    return {each.id: each.highest_uid for each in records}
