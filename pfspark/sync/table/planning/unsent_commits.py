"""Find the commits of a table whose rows the folder may lack, from its history and the folder's manifests alone."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby, takewhile
from typing import NamedTuple

from pfspark.rules.row_decisions import Wait
from pfspark.sync.table.delta.history import Commit, LoggedCommit, Match
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life.observation import SEARCHED_COMMITS, Observation
from pfspark.sync.table.planning.plan import is_created_by_sync
from pfspark.sync.table.planning.situation import NUMBERS_PER_COMMIT
from pfspark.sync.table.state.commit_notes import CommitNote


class UnsentCommits(NamedTuple):
    """Some `commits`, newest first, and the `table` with a history that has them."""

    table: TableView
    commits: Sequence[LoggedCommit]

    @property
    def spans(self) -> list[tuple[int, int]]:
        """A pair of table versions (before, after) for each series of these commits that no other change of rows interrupts.

        Comparing the two versions of a pair shows what its commits have changed. The oldest pair comes first.
        """
        wanted = {each.commit.version for each in self.commits}
        changes = (each.commit.version for each in reversed(self.table.history.commits) if each.changes_rows)
        series = ([*versions] for is_wanted, versions in groupby(changes, wanted.__contains__) if is_wanted)
        return [(each[0] - 1, each[-1]) for each in series]


def find_unsent_commits(observed: Observation, table: TableView) -> UnsentCommits | None:
    """Return the table's commits whose rows the folder may lack, or None if the history does not show them all.

    These are the users' commits that are not known to be sent. They also include the sync's latest writes, if the folder has lost
    the versions that these writes have applied.
    """
    request, listing = observed.request, observed.listing
    table = table.with_history_from(table.commit.version - SEARCHED_COMMITS)
    writes = [each for each in table.history.commits if request.is_own_marker(each.marker, listing.generation)]
    # The sync's newest writes, back to the last one whose applied versions the folder still has.
    lost_writes = [*takewhile(lambda each: (note := CommitNote.of(each)) and not listing.has_all_applied(note.received), writes)]
    if (sent := _last_sent_version(observed, table, writes)) is None:
        return None
    start = min([sent, *(each.commit.version - 1 for each in lost_writes)])
    if len(commits := table.history.after(start)) < table.commit.version - start:
        return None
    intact_writes = {each.commit.version for each in writes[len(lost_writes) :]}
    changing = (each for each in commits if each.changes_rows and each.operation != "CREATE TABLE")
    return UnsentCommits(table, [each for each in changing if each.commit.version not in intact_writes])


def partly_sent_version(observed: Observation, table: TableView) -> int | None:
    """Return the last version of the table that a reseed has seen, if its pass may have left edits unsent, such as a large row.

    The commits up to it do not count as unsent, because repeating them would also bring back what the reseed has replaced.
    """
    if (state := observed.state or observed.former_state) is None:
        return None
    # The reseed has deleted the change sets that it had seen. The table's own overwrite can still tell if it was sent, and
    # otherwise the state can.
    own = (each.manifest for each in observed.listing.all_sets if each.manifest.writer == state.folder.writer)
    has_omissions = any(each.overwrite and each.overwrite.follows_omissions for each in own)
    unsent = state.table.unsent_rebuild
    has_omissions |= unsent.follows_edits if unsent else bool(state.tally.waiting.get(Wait.SEND))
    return next(_seen_by_reseed(observed, table), None) if has_omissions else None


def _last_sent_version(observed: Observation, table: TableView, writes: Sequence[LoggedCommit]) -> int | None:
    """Return the latest version of the table up to which the folder has all its edits, or None if none is known.

    The evidence is the notes of the sync's `writes` (newest first), the manifests, the state, and what a reseed has seen.
    Without any, the result is -1 for a table that the sync has created and whose whole history is known, so that every commit
    is examined.
    """
    notes = (note for each in writes if (note := CommitNote.of(each)) and note.sent_up_to is not None)
    noted = next((each.sent_up_to for each in notes if observed.listing.has_all_applied(each.cursors)), None)
    sent = [each.version for each in _sent_commits(observed) if table.history.match(each) is Match.SAME]
    if versions := [*sent, *_seen_by_reseed(observed, table), *([] if noted is None else [noted])]:
        return max(versions)
    return -1 if table.history.at(0) and is_created_by_sync(table) else None


def _seen_by_reseed(observed: Observation, table: TableView) -> Iterator[int]:
    """Yield the version up to which the reseeding table had this table's edits, if the state is from before that reseed.

    The folder has lost these edits only because the reseed has replaced them.
    """
    state, generation = observed.state or observed.former_state, observed.listing.generation
    if not (state and generation) or state.folder.generation == generation or state.table.table_id != table.detail.id:
        return
    if (number := generation.seen.get(state.folder.writer)) is not None:
        yield number // NUMBERS_PER_COMMIT


def _sent_commits(observed: Observation) -> Iterator[Commit]:
    """Yield the commits at which a pass has left no edit unsent, according to the folder or to the last state."""
    listing, state = observed.listing, observed.state or observed.former_state
    for each in (each.manifest for each in listing.sets if each.is_linked and each.manifest.has_all_edits):
        if each.source == observed.source or (state and each.writer == state.folder.writer):
            yield each.commit
    if state and state.table.commit and state.has_sent_all_edits and listing.has_all_applied(state.folder.cursors):
        yield state.table.commit
