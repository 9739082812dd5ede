"""Hold back the deletions that suggest a mistake, and carry out an administrator's verdict on them (`sync.control.holds`).

Deletions are limited separately in each direction: `Wait.SEND` stands for those that this site sends, and `Wait.WRITE` for those
that it receives.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.model.units import counted
from pfspark.query.syncs import sync_health
from pfspark.rules import row_checks, row_recovery
from pfspark.rules.row_decisions import Allowed, Wait
from pfspark.rules.row_totals import CONDITIONS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.holds import HELD, STILL_HELD, Holds
from pfspark.sync.control.requests import Command
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.comparing.decisions import Decisions, decide
from pfspark.sync.table.comparing.lost_rows import Damage, deleted_since
from pfspark.sync.table.comparing.overwritten_rows import written_by
from pfspark.sync.table.life import Loss, verdicts
from pfspark.sync.table.life.observation import Observation, Rebuild
from pfspark.sync.table.rows.sizing import NO_KEYS
from pfspark.sync.table.state.parts import UnsentRebuild

_INSEPARABLE = (
    "the rejected overwrite is too old to tell its rows from other edits. Approve it, or discard all of these with --refill"
)


class Limit(NamedTuple):
    """What decides whether the deletions of a pass are held.

    Attributes:
        rows: The option `max_delete`.
        rebuild: The unsent rebuild or overwrite of the table, if any. `receives_rebuild` is whether it applies another site's.
        rows_before_hold: For each direction that an earlier pass has held, the table's number of rows when that hold began,
            or 0 if an earlier release has not recorded it.
        path: The path of the folder, under which held deletions are listed.
        damage: Any loss of the table's rows, which is never sent without an approval.
        needless_deletions: How many of the held deletions of this site other sites have made too, since the hold began.
        is_left_to_sender: Whether another call is going to apply the limit to the deletions that this one does not send.
    """

    rows: int
    rebuild: Rebuild | None
    receives_rebuild: bool
    rows_before_hold: Mapping[Wait, int]
    path: str
    damage: Damage | None
    needless_deletions: int
    is_left_to_sender: bool

    def cause(self, direction: Wait, deletions: int, loss: Loss) -> str | None:
        """Return why this many `deletions`, which cause the net `loss`, need an approval, or None if they need none."""
        if direction is Wait.SEND and self.damage and deletions:
            return "rows have left the table although no statement has deleted them, as after the repair of a lost file"
        if not loss.exceeds(self.rows):
            return None
        where = "at the other sites" if direction is Wait.SEND else "here"
        # `loss` is (lost rows, rows before). `max` avoids a message such as "12 of 10 rows".
        return f"the limit is {self.rows:,}, and they would delete {loss.rows:,} of {counted(max(loss), 'row')} {where}"


class Hold(NamedTuple):
    """The number of deletions that are held in one direction, the cause, and how many rows the table had before them."""

    deletions: int
    cause: str
    rows_before: int


@dataclass(frozen=True)
class Held:
    """The deletions that a pass holds back, and what follows from that for the rest of the pass.

    Attributes:
        by_direction: The directions in which it holds deletions back.
        rows: These deletions, one row each, as `pfspark syncs held` lists them.
        sends_approved: Whether an administrator has approved the deletions that the pass sends.
        withholds_rows: Whether an overwrite waits as a whole, although the options would let the pass send its rows.
        has_lost_rows: Whether deletions that may be damage remain unsent.
        rows_before: If unsent deletions need a verdict, now or once a call sends, how many rows the table had before them.
    """

    by_direction: Mapping[Wait, Hold] = field(default_factory=dict)
    rows: Relation = Relation.empty(struct(HELD))
    sends_approved: bool = False
    withholds_rows: bool = False
    has_lost_rows: bool = False
    rows_before: int | None = None


def require_valid_keys(decisions: Decisions, observed: Observation) -> None:
    """Raise RefusedError if a user's reseed would leave out too many rows, because their key is null or not unique.

    Too many is more than the deletion limit and half of the table. If the key differs from the one before the reseed, one
    row is too many.
    """
    request, former = observed.request, observed.former_state
    loss = Loss(decisions.totals.invalid_rows, decisions.implied_rows)
    is_wrong_key = loss.rows and former and former.table.key != decisions.subject.key  # a new key must identify every row
    if observed.options.reseed and (is_wrong_key or loss.exceeds(observed.options.limit)):
        raise RefusedError(
            f"Table {request.name.shown} was not reseeded, because the key ({', '.join(decisions.subject.key)}) of "
            f"{loss.rows:,} of its {counted(loss.before, 'row')} is null or not unique, so the other sites would lose them. "
            f"Nothing was changed. Correct or delete these rows, or choose another --key, and then {request.commands.reseed()}."
        )


def limit_deletions(decisions: Decisions, limit: Limit, holds: Holds) -> tuple[Decisions, Held]:
    """Hold back mass deletions in each direction, and return the remaining decisions and a description of what is held.

    Deletions are held if they exceed the limit and half of the table. A verdict, a higher limit or refilling the table
    releases them. If the pass sends a rebuild whose loss was already checked as a whole, only the received deletions are limited.
    """
    rebuild = limit.rebuild
    held = Held(sends_approved=bool(rebuild and rebuild.is_approved))
    if rebuild and not rebuild.is_sendable and decisions.mode.sends is not Allowed.NOTHING:
        decisions, held = _sending_nothing(decisions), replace(held, withholds_rows=True)
    sends_deletions = decisions.mode.sends is Allowed.ROWS_AND_DELETIONS
    # Sent deletions are limited one by one, unless they belong to an `unsent` overwrite,
    # or were checked as a whole (`is_counted`).
    if rebuild is None or not (rebuild.is_counted or rebuild.unsent):
        decisions, held = _limit_each_deletion(decisions, limit, held, Wait.SEND, holds)
    elif rebuild.unsent and not rebuild.is_counted:
        decisions, held = _limit_overwrite(decisions, limit, rebuild.unsent, holds) or (decisions, held)
    if (rows_before := _rows_before_unsent(decisions, limit, held, is_reviewed=sends_deletions)) is not None:
        decisions, held = _keeping_deletions(decisions), replace(held, rows_before=rows_before)
    decisions, held = _limit_each_deletion(decisions, limit, held, Wait.WRITE, holds)
    return decisions, replace(held, has_lost_rows=bool(limit.damage) and (Wait.SEND in held.by_direction or not sends_deletions))


def _rows_before_unsent(decisions: Decisions, limit: Limit, held: Held, *, is_reviewed: bool) -> int | None:
    """Return how many rows the table had before the unsent deletions that need a verdict, or None if there are none.

    Unless the pass has applied the limit to them (`is_reviewed`), they are those of an earlier hold, or of one that is to come.
    """
    if is_reviewed:
        return hold.rows_before if (hold := held.by_direction.get(Wait.SEND)) else None
    if not limit.is_left_to_sender:
        return None
    if Wait.SEND in limit.rows_before_hold:
        return limit.rows_before_hold[Wait.SEND]
    if not decisions.subject.key:  # no edit of another site can undo a deletion
        return None
    totals = decisions.totals
    # The new keys of a rebuild make up for its deletions.
    count = min(totals.new_deletions, totals.rows_before - totals.rows_in_table) if limit.rebuild else totals.new_deletions
    loss = _loss(decisions, limit, Wait.SEND, count, None)
    return loss.before if limit.cause(Wait.SEND, count, loss) else None


def _keeping_deletions(decisions: Decisions) -> Decisions:
    """Decide again if the edits of other sites would undo unsent deletions, so that these edits wait for the verdict.

    Each row that came back would make the loss smaller, until the remaining deletions were sent without an approval.
    """
    mode = replace(decisions.mode, awaits_verdict=True)
    return decide(decisions.subject, decisions.inputs, mode) if decisions.totals.undone_deletions else decisions


class _Excess(NamedTuple):
    """Deletions that need a verdict.

    Attributes:
        decisions: Those of the pass, now materialized.
        reviewed: One row per deletion, as `Holds.review` returns it, with its `verdict` if it has one.
        hold: The number of these rows, and why they need a verdict.
    """

    decisions: Decisions
    reviewed: Relation
    hold: Hold


def _limit_each_deletion(decisions: Decisions, limit: Limit, held: Held, direction: Wait, holds: Holds) -> tuple[Decisions, Held]:
    """Let the approved deletions of a direction go ahead, undo the rejected ones, and add the rest to those that are `held`."""
    if (excess := _find_excess(decisions, limit, direction, holds)) is None:
        return decisions, held
    undecided, approved, rejected = (
        decisions.evaluator.run(_with_verdict(excess.reviewed.node, verdict=each))
        for each in (None, Command.APPROVE, Command.REJECT)
    )
    hold = {} if undecided.is_empty else {direction: excess.hold._replace(deletions=undecided.estimated_rows)}
    held = replace(
        held,
        by_direction={**held.by_direction, **hold},
        rows=held.rows.union(undecided),
        sends_approved=held.sends_approved or (direction is Wait.SEND and not approved.is_empty),
    )
    if undecided.is_empty and rejected.is_empty:
        return excess.decisions, held
    if direction is Wait.WRITE and approved.is_empty and rejected.is_empty and _has_local_columns(decisions):
        # The insertions may be the same rows under new keys.
        return decide(decisions.subject, decisions.inputs, replace(decisions.mode, writes=Allowed.NOTHING)), held
    return _decide_without_deletions(excess.decisions, direction, approved, rejected), held


def _limit_overwrite(decisions: Decisions, limit: Limit, overwrite: UnsentRebuild, holds: Holds) -> tuple[Decisions, Held] | None:
    """Apply the limit to an unsent overwrite, which is sent, undone or held as a whole. Return None if it needs no verdict."""
    if excess := _find_excess(decisions, limit, Wait.SEND, holds, overwrite):
        return _decide_overwrite(excess.decisions, overwrite, excess.reviewed, excess.hold, holds)
    # None of the listed deletions may be left, as when other sites have made them too. A rejection must still discard new rows.
    earlier = holds.current.get(Wait.SEND)
    if not earlier or verdicts.on_overwrite(decisions.evaluator, overwrite, holds) is not Command.REJECT:
        return None
    if (discarded := written_by(overwrite, decisions.materialized())) is not None:
        return decide(decisions.subject, replace(decisions.inputs, discarded=discarded), decisions.mode), Held()
    entries = holds.listed.where(lambda column: column("direction") == str(Wait.SEND))
    hold = Hold(earlier.count, _INSEPARABLE, _loss(decisions, limit, Wait.SEND, 0, earlier).before)
    return _sending_nothing(decisions), _overwrite_held(hold, entries)


def _find_excess(
    decisions: Decisions, limit: Limit, direction: Wait, holds: Holds, overwrite: UnsentRebuild | None = None
) -> _Excess | None:
    """Return the deletions of a direction that need a verdict, because of the limit, damage or an earlier hold, or else None.

    Given an unsent `overwrite`, the ID of each deletion names it, so that a verdict does not cover another overwrite.
    """
    evaluator, earlier = decisions.evaluator, holds.current.get(direction)
    count = decisions.totals.deleted_rows if direction is Wait.SEND else decisions.totals.received_deletions
    loss = _loss(decisions, limit, direction, count, earlier)
    # Enough rows have come back to make the loss smaller than what was held, and no verdict (`holds.request`) is pending.
    is_filled_again = earlier is not None and loss.rows < earlier.count and not holds.request
    stays_held = count and earlier and not is_filled_again
    if not (limit.cause(direction, count, loss) or stays_held):  # the totals suffice, so no deletion is read
        return None
    decisions = decisions.materialized()
    if direction is Wait.SEND:
        # Deletions that users made after the damage are exempt only if nothing but the damage calls for a verdict.
        is_only_damage = not (overwrite or loss.exceeds(limit.rows))
        paired, exempt = NO_KEYS, _exempt_from_sending(decisions, limit.damage if is_only_damage else None)
    else:
        paired = exempt = _replaced_by_equal_rows(decisions)
    deletions = _deletions(
        decisions.rows.node,
        exempt=exempt.node,
        approvals=_approvals([] if _has_local_columns(decisions) else decisions.inputs.reader.listing.complete).node,
        direction=direction,
        statement=verdicts.overwrite_id(overwrite) if overwrite else None,
        path=limit.path,
        name=decisions.subject.identity.name,
    )
    reviewed = evaluator.run(holds.review(deletions))
    [totals] = evaluator.collect(_totals(reviewed.node)).to_pylist()
    # Check again without the exempt deletions. The `paired` ones still count, because `_loss` subtracts their new rows.
    loss = _loss(decisions, limit, direction, totals["limited"] + paired.estimated_rows, earlier)
    cause = limit.cause(direction, totals["limited"], loss) or (STILL_HELD if totals["were_held"] else None)
    return _Excess(decisions, reviewed, Hold(reviewed.estimated_rows, cause, loss.before)) if cause else None


def _exempt_from_sending(decisions: Decisions, damage: Damage | None) -> Relation:
    """Return the keys whose deletion needs no verdict: users made it after the `damage`, or it was withdrawn and is resent."""
    exempt = deleted_since(damage, decisions) if damage else NO_KEYS
    if decisions.mode.situation.is_recovery:
        return exempt.union(decisions.evaluator.run(row_recovery.repeated_deletions(decisions.inputs.records.node)))
    return exempt


def _replaced_by_equal_rows(decisions: Decisions) -> Relation:
    """In a table without a key, return the generated keys of the rows that another site has deleted and inserted again.

    These deletions are never held, because rejecting one would leave the row twice.
    """
    if decisions.subject.key or not decisions.totals.written:
        return NO_KEYS
    return decisions.evaluator.run(row_checks.replaced_by_equal_rows(decisions.rows.node))


def _decide_overwrite(
    decisions: Decisions, overwrite: UnsentRebuild, deletions: Relation, hold: Hold, holds: Holds
) -> tuple[Decisions, Held]:
    """Send, undo or hold an overwrite as a whole, given its `deletions` and the `hold` that describes them.

    A rejection brings the deleted rows back, and discards those that the overwrite has written. It keeps the other edits, so the
    overwrite stays held if they cannot be told apart.
    """
    verdict = verdicts.on_all(decisions.evaluator, deletions, holds)
    if verdict is Command.APPROVE:
        return decisions, Held(sends_approved=True)
    if verdict is Command.REJECT:
        if (discarded := written_by(overwrite, decisions)) is not None:
            undoing = replace(decisions, inputs=replace(decisions.inputs, discarded=discarded))
            return _decide_without_deletions(undoing, Wait.SEND, Relation.empty(deletions.columns), deletions), Held()
        hold = hold._replace(cause=_INSEPARABLE)
    return _sending_nothing(decisions), _overwrite_held(hold, deletions)


def _overwrite_held(hold: Hold, entries: Relation) -> Held:
    """Return the `Held` for an overwrite that is held as a whole. `entries` are its rows in the list of held deletions."""
    return Held({Wait.SEND: hold}, entries.select(struct(HELD)), withholds_rows=True)


def _sending_nothing(decisions: Decisions) -> Decisions:
    """Decide again, so that all edits of the table wait."""
    return decide(decisions.subject, decisions.inputs, replace(decisions.mode, sends=Allowed.NOTHING))


def _decide_without_deletions(decisions: Decisions, direction: Wait, approved: Relation, rejected: Relation) -> Decisions:
    """Decide again, so that only the `approved` deletions of one direction go ahead, and the `rejected` ones are undone."""
    inputs = replace(decisions.inputs, approved=decisions.inputs.approved.union(approved))
    if not rejected.is_empty:
        records = decisions.evaluator.run(_undo_rejected_deletions(inputs.records.node, rejected=rejected.node))
        # Even a call that only sends writes these rows. Their records would otherwise lack rows that the other sites have.
        restored = rejected.select(struct("key string")) if direction is Wait.SEND else inputs.restored
        inputs = replace(inputs, records=records, restored=restored)
    mode = decisions.mode
    limited = replace(mode, sends=Allowed.ROWS) if direction is Wait.SEND else replace(mode, writes=Allowed.ROWS)
    return decide(decisions.subject, inputs, limited)


def _loss(decisions: Decisions, limit: Limit, direction: Wait, deletions: int, earlier: sync_health.Hold | None) -> Loss:
    """Return by how many rows these deletions shrink the other sites' tables (SEND) or this one (WRITE), and the size before.

    New rows make up for deleted ones in a rebuild, and in a table without a key, where an update is a deletion and an insertion.
    The new rows of a received rebuild do not make up for the deletions of an `earlier` hold, whose rows only this site still has.
    Nor do they make up for rows with local columns, whose values go with their keys.
    While deletions are held, the size is the one at which the hold began. If that is unknown (0), it is at most `deletions`.
    """
    totals = decisions.totals
    if direction is Wait.SEND:
        rows, inserted, is_rebuild = totals.rows_before, totals.sent_insertions, limit.rebuild is not None
    else:
        rows, inserted, is_rebuild = totals.rows_in_table, totals.written - totals.overwritten, limit.receives_rebuild
    # The rows that the pass has not compared, plus those that the compared keys had on the side that loses rows.
    before = decisions.untouched_rows + rows
    if direction in limit.rows_before_hold:  # the rows that were inserted since then must not dilute the loss
        before = limit.rows_before_hold[direction] or min(before, deletions)
    if earlier and direction is Wait.WRITE and is_rebuild:
        inserted = min(inserted, max(deletions - earlier.count, 0))
    if direction is Wait.WRITE and _has_local_columns(decisions):
        inserted = 0
    lost = deletions - inserted if is_rebuild or not decisions.subject.key else deletions
    # Deletions that other sites have made too still count, or the rest would seem to be a small part of the table.
    return Loss(lost + limit.needless_deletions if direction is Wait.SEND and lost > limit.rows else lost, before)


def _has_local_columns(decisions: Decisions) -> bool:
    """Return whether a received deletion may discard values that its sender, and whoever has approved it there, cannot see."""
    return bool(decisions.subject.table and decisions.subject.table.detail.local_columns)


def _approvals(manifests: Iterable[Manifest]) -> Relation:
    """Return the deletions that were approved at the site that sent them, as ranges of version numbers.

    Each row has the sender (`writer`) and a range that excludes `above` and includes `last`. Deletions in these ranges need no
    second approval here.
    """
    rows = ({"writer": each.writer, "above": above, "last": last} for each in manifests for above, last in each.approved)
    return Relation.of(rows, "writer string, above bigint, last bigint")


@rule(f"key string, {HELD}, is_exempt boolean")
def _deletions(
    decisions: DataFrame, *, approvals: DataFrame, exempt: DataFrame, direction: Wait, statement: str | None, path: str, name: str
) -> DataFrame:
    """Return one row for each deletion of a direction, in the columns of the list of held deletions.

    `deletion` is the ID to which a verdict applies. For a received deletion it includes the version, so that the verdict does not
    cover a later deletion of the same key, and for that of an overwrite the `statement`. `is_exempt` is true if the sending site
    has approved it, and for the `exempt` keys. `name` is the SQL expression that describes the row to the user.
    """
    is_incoming = F.lit(direction is Wait.WRITE)
    # A version is identified by its sender (`origin`) and its number (`cn`).
    covers = is_incoming & F.expr("winner.origin = writer and winner.cn > above and winner.cn <= last")
    is_deletion = CONDITIONS["received_deletions" if direction is Wait.WRITE else "deleted_rows"]
    rows = decisions.where(is_deletion).join(F.broadcast(approvals.distinct()), covers, "left")
    rows = rows.join(exempt.distinct().withColumn("is_listed", F.lit(True)), "key", "left")
    version = F.when(is_incoming, F.concat_ws(":", "winner.origin", "winner.cn"))
    return rows.select(
        "key", F.concat_ws(" ", F.lit(str(direction)), "key", version, F.lit(statement).cast("string")).alias("deletion"),
        F.lit(str(direction)).alias("direction"), F.lit(path).alias("path"), F.expr(name).alias("name"),
        F.expr("writer is not null or is_listed is not null").alias("is_exempt"),
    )  # fmt: skip


@rule("limited bigint, were_held bigint")
def _totals(reviewed: DataFrame) -> DataFrame:
    """Count the deletions that are not exempt from the limit (`limited`), and those of them that were held before."""
    return reviewed.where("not is_exempt").agg(F.count("*").alias("limited"), F.count_if("was_held").alias("were_held"))


@rule(like="reviewed")
def _with_verdict(reviewed: DataFrame, *, verdict: Command | None) -> DataFrame:
    """Return the deletions with the given verdict, or the undecided ones for None. Exempt ones count as approved."""
    return reviewed.where(F.when(F.col("is_exempt"), Command.APPROVE).otherwise(F.col("verdict")).eqNullSafe(F.lit(verdict)))


@rule(amends="records", needs=("records", "rejected"))
def _undo_rejected_deletions(records: DataFrame, *, rejected: DataFrame) -> DataFrame:
    """Return the records, changed so that the next decision brings back the rows whose deletion was rejected.

    Their recorded hash is cleared, as if the table had never had them. A row that a user has deleted here is then written again.
    One that another site has deleted is sent as an insertion, which supersedes that deletion.
    """
    rows = records.join(rejected.select("key", "direction"), "key", "left")
    # `direction` is null for the keys that were not rejected. `seen` has the versions of the key that the table has had.
    cleared = {
        "hash": F.when(F.col("direction").isNull(), F.col("hash")),
        "seen": F.when(~F.col("direction").eqNullSafe(Wait.WRITE), F.col("seen")),
    }
    return rows.withColumns(cleared).select(*records.columns)
