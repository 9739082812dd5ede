"""Classify the situation of a pass, and find out which versions the table has sent before.

A pass *recovers* if its records may lack something that the table has sent or received, as after a restore of the lake. It finds
its writer again by the `Manifest.source`, and takes all change sets as incoming. The table is known to have had its own versions,
and those that equal its rows just after the sync's last commit (`row_recovery.proven_versions`). The records are rebuilt from
these, and from the rows that no user has edited (`comparing.recovery`). A row that still differs is paired with an equal version
if there is one, and is otherwise sent so that it loses conflicts.

A pass that was killed after it had sent needs no recovery. The next one finds that change set above its own cursor, unless
it has been pruned since.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Situation
from pfspark.sync.table.change_sets import forks, generations
from pfspark.sync.table.change_sets.manifests import Link, Manifest
from pfspark.sync.table.delta.history import LoggedCommit, Match
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation

NUMBERS_PER_COMMIT = 1 << 16
"""A version's number is that of its commit, times this. A restored lake that sends a row again therefore repeats a version,
instead of making a newer one. The numbers in between are for passes that send rows which an earlier pass has held back."""


@dataclass(frozen=True)
class Writer:
    """The table as a sender of versions.

    Attributes:
        label: The `Manifest.writer` of its change sets.
        change_sets: Its complete change sets in the folder.
        previous: The number up to which the folder has all its versions.
        floor: The highest number that it is known to have used.
        number: The number of the change set that this pass may send.
        chain: The `Manifest.chain` of that change set. One that repeats lost versions has none, because it overlaps later ones.
    """

    label: str
    change_sets: Sequence[Manifest]
    previous: int
    floor: int
    number: int
    chain: tuple[Link, ...]

    def has_sent_beyond(self, cursors: Mapping[str, int]) -> bool:
        """Return whether this writer has sent a change set above the records' `cursors`, as happens if a pass is interrupted."""
        return any(each.follows(cursors) for each in self.change_sets)

    def lacks_proof(self, cursors: Mapping[str, int]) -> bool:
        """Return whether a change set of this writer above the records' `cursors` has been pruned.

        The folder then no longer proves that the table has sent those rows, so they look like new edits.
        """
        return any(each.superseded_by is not None and each.follows(cursors) for each in self.change_sets)


@dataclass(frozen=True)
class Classification:
    """The situation of a pass. `unrecorded_write` is the sync's last commit to the table, if the records know nothing of it."""

    situation: Situation
    writer: Writer
    unrecorded_write: LoggedCommit | None


def classify(observed: Observation) -> Classification:
    """Return what kind of pass this is, such as a routine one, a first one or a recovery, and how it numbers what it sends.

    The observation must already have the action and the generation of the pass, which `reseeding.enter_generation` sets.
    """
    writer, unrecorded_write = _writer(observed), _unrecorded_write(observed)
    if observed.action is Action.RESEED:
        situation = Situation.FULL_COPY
    elif observed.outdated_table:
        situation = Situation.REPLACEMENT
    elif observed.options.reset:
        situation = Situation.RESET
    elif observed.options.sends and writer.previous < writer.floor:
        # The folder has lost some of the versions that this table has sent.
        situation = Situation.RESEND
    elif unrecorded_write or _are_records_outdated(observed, writer):
        situation = Situation.RECOVERY
    else:
        situation = Situation.ROUTINE if observed.state else Situation.FIRST
    return Classification(situation, writer, unrecorded_write)


def _are_records_outdated(observed: Observation, writer: Writer) -> bool:
    """Return whether the records may lack something that the table has sent or received.

    That is so if the table has sent changes but has no state, if the outcome of an earlier write is unrecorded or uncertain, if
    the site has recovered from a loss since the last pass, or if the table can no longer send under its recorded label.
    Records that may have withdrawn versions are outdated too.
    """
    state, abandoned = observed.state, observed.progress.abandoned
    # An earlier pass has made its write, but could not find it in the table's history, and so has not confirmed its records.
    if abandoned and abandoned.intention and abandoned.intention.is_made:
        return True
    if state is None:
        return bool(writer.change_sets)
    if writer.lacks_proof(state.folder.cursors):  # a killed pass has sent versions, which have been pruned since
        return True
    if observed.listing.withdrawn_from(state.folder.cursors):
        return True
    is_write_in_doubt = state.is_in_doubt or (abandoned is not None and not observed.has_all_commits)
    return is_write_in_doubt or state.folder.incarnation != observed.incarnation or state.folder.writer != writer.label


def _unrecorded_write(observed: Observation) -> LoggedCommit | None:
    """Return the sync's latest commit to the table that the records know nothing of, as after a restore of the lake.

    Such a commit looks like a user's, but has this sync's marker for the current generation. Return None if there is none, or in
    a reset.
    """
    request = observed.request
    commits = () if observed.options.reset else observed.user_commits
    return next((each for each in commits if request.is_own_marker(each.marker, observed.listing.generation)), None)


def _writer(observed: Observation) -> Writer:
    """Return the label under which the table sends its changes, what it has sent so far, and the number to use next.

    A reseed uses the label that founds its generation. Any other pass keeps the earlier label if it can, and otherwise gets a new
    one. The next number derives from the table's version, but is always above those already used.
    """
    request, table, generation = observed.request, observed.table, observed.listing.generation
    if generation and observed.action is Action.RESEED:
        label = generation.founder
    else:
        label = _earlier_label(observed) or generations.new_writer(request.store.name)
    # `floor` is the highest number ever used, and `last` the highest that the folder has without a gap. `START` means none.
    own = [each for each in observed.listing.sets if each.manifest.writer == label]
    floor = max((observed.cursors.get(label, START), *(each.manifest.number for each in own)))
    last = max((Link(each.manifest.number, each.manifest.token) for each in own if each.is_linked), default=Link(START, ""))
    number = max(table.commit.version * NUMBERS_PER_COMMIT if table else 0, floor + 1)
    return Writer(
        label=label,
        change_sets=[each.manifest for each in own if each.is_complete and not observed.listing.is_forked(each.manifest)],
        previous=last.number,
        floor=floor,
        number=number,
        chain=(last, Link(number, forks.new_token())) if last.number == floor else (),
    )


def _earlier_label(observed: Observation) -> str | None:
    """Return the writer label under which the table has sent changes before, or None if it needs a new one.

    The label comes from the state or, without one, from this table's change sets in the folder. It is not reused in a reset, or
    if the last unrecorded change set came from a commit that the table does not have, as after its files were restored. A commit
    that has merely expired from the log is no obstacle.
    """
    if observed.table is None or observed.options.reset:
        return None
    listed = [each.manifest for each in observed.listing.sets if not observed.listing.is_forked(each.manifest)]
    if observed.state:
        label: str | None = observed.state.folder.writer
    else:
        label = next((each.writer for each in reversed(listed) if each.source == observed.source), None)
    unrecorded = [each for each in listed if each.writer == label and each.follows(observed.cursors)]
    if not unrecorded:
        return label
    last = max(unrecorded, key=lambda each: each.number).commit
    history = observed.table.with_history_of(last).history
    is_cleaned_up = history.at(last.version) is None and history.latest.version > last.version
    return label if is_cleaned_up or history.match(last) is Match.SAME else None
