"""Hold a whole pass until an administrator decides: a replacement, a first pass, updates that double rows, or stray edits."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from pfspark.rules.row_decisions import Situation, Wait
from pfspark.spark.data.relation import Relation
from pfspark.sync.control.holds import MERGE, REPLACEMENT_EFFECTS, Holds
from pfspark.sync.control.requests import Command
from pfspark.sync.records import digest
from pfspark.sync.table.life import Action, key_choice, verdicts
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Kind, Notice
from pfspark.sync.table.planning.plan import Plan


class Write(Enum):
    """A kind of write that can be held as a whole. Each value tells the user what an approval and a rejection do."""

    REPLACEMENT = REPLACEMENT_EFFECTS
    FIRST_PASS = (
        "Approving merges both sides, and lists the rows that this overwrites or removes as conflicts. Rejecting changes no row, "
        "and leaves this table out of the calls that do not name it"
    )
    UPDATES = (
        "Approving keeps the new rows of both sites, and rejecting replaces the tables of the other sites with this one, where "
        "that is held in turn"
    )
    STRAY_EDITS = "Approving sends them, each with its own time, and rejecting gives these rows their replicated values again"

    @property
    def direction(self) -> str:
        """The `direction` under which this write appears in the list of held changes."""
        return str(Wait.WRITE) if self is Write.REPLACEMENT else MERGE

    def select_holds(self, holds: Holds) -> Holds:
        """Return the `holds` that a review of this write reads and updates.

        A replacement concerns all of them. The other writes have a hold of their own, so their review releases no held deletion.
        """
        return holds if self is Write.REPLACEMENT else holds.of_merging()

    def is_held(self, holds: Holds) -> bool:
        """Return whether the table has a hold of this kind."""
        held = holds.health.holds.get(self.direction)
        return held is not None and held.effects == self.value


class Review(NamedTuple):
    """Why a `write` does not go ahead.

    Attributes:
        hold: The notice that it waits for a verdict, or None if it is rejected.
        entries: The changes to list as held, which `subject` describes. None if it is rejected, or they are listed already.
    """

    write: Write
    hold: Notice | None
    entries: Relation | None = None
    subject: str = ""


def write_to_review(plan: Plan) -> Write | None:
    """Return the kind of write that this pass may have to hold, or None. A repair is never held: the user has chosen it."""
    observed = plan.observed
    if observed.action is Action.REPLACE:
        return Write.REPLACEMENT
    if plan.situation is Situation.FIRST and observed.table:
        return Write.FIRST_PASS
    merges_edits = plan.situation is Situation.ROUTINE or plan.situation.is_recovery
    return Write.UPDATES if merges_edits and plan.may_write and observed.table and plan.lacks_key else None


def standing_review(plan: Plan, holds: Holds) -> Review | None:
    """Return the review of an earlier pass if its write is still held, or None if there is none or it must be repeated.

    A review can read the whole table, so it is not repeated until either side changes or a verdict arrives.
    """
    if (write := write_to_review(plan)) is None or holds.request or Write.STRAY_EDITS.is_held(holds):
        return None
    held = write.select_holds(holds).current.get(write.direction)
    if held is None or held.basis != basis_of(plan.observed):
        return None
    return Review(write, _notice(plan.observed, write, held.subject, held.count))


def review(observed: Observation, write: Write, entries: Relation, subject: str, holds: Holds) -> Review | None:
    """Apply any verdict to a write. Return None if it may go ahead, or else a `Review` that holds or rejects it.

    `entries` are the changes that need an approval, and `subject` is a phrase that describes them. The write goes ahead if there
    are none, or all are approved. A rejection that this pass cannot carry out leaves it held.
    """
    verdict = verdicts.on_all(observed.lookup.evaluator, entries, write.select_holds(holds))
    if entries.is_empty or verdict is Command.APPROVE:
        return None
    if verdict is Command.REJECT and _can_reject(observed, write, holds):
        return Review(write, None)
    return Review(write, _notice(observed, write, subject, entries.estimated_rows), entries, subject)


def _can_reject(observed: Observation, write: Write, holds: Holds) -> bool:
    """Return whether this call may carry out a rejection. Except in a first pass, that sends this table to replace the others."""
    options = observed.options
    if write is Write.UPDATES:  # it must not send the deletions that are held or postponed here
        return options.sends and options.delete and not (Wait.SEND in holds.current or observed.is_repaired)
    return options.sends or write is Write.FIRST_PASS


def _notice(observed: Observation, write: Write, subject: str, entries: int) -> Notice:
    """Return the notice that a write waits for a verdict on this many `entries`, with any other commands that end the hold."""
    commands, repairs = observed.request.commands, []
    if write is Write.FIRST_PASS:
        repairs.append(f"To discard its rows instead, and take the replicated ones, {commands.repeat('--refill')}")
        repairs.append(f"To replace the tables of the other sites with it, {commands.reseed()}")
    elif write is Write.UPDATES:
        repairs.append(f"If its rows may repeat, {commands.with_key(()).repeat()}")
        repairs.append(f"Otherwise give it a key. {key_choice.how_to_add_key(observed.request, observed.table)}")
    cause = f"it is unchanged, and waits for a decision about {subject or 'its replacement'}"
    return Notice(cause, ". ".join([write.value, *repairs, commands.decide()]), entries, Kind.HOLD)


def basis_of(observed: Observation) -> str:
    """Return a digest of the table's version and the folder's contents. A review stays valid while it is unchanged."""
    table = observed.written_table
    return digest(table and (table.detail.id, table.commit.version), observed.listing.digest)
