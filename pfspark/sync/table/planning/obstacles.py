"""Find the reasons for which a pass must wait for a table, for rows or for a backfill.

A *backfill* fetches the changes that a site has missed. The option `wait` is on unless the user passes --no-wait.
"""

from __future__ import annotations

from pfspark.errors import RefusedError, UsageError
from pfspark.query.state.readiness import waits
from pfspark.rules.row_decisions import Situation
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.delta.history import LoggedCommit
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.notices import Notice
from pfspark.sync.table.planning.situation import Classification
from pfspark.sync.table.remedies import Commands, keep_replicating
from pfspark.sync.table.state.commit_notes import CommitNote


def find_obstacle(observed: Observation, classified: Classification) -> Notice | None:
    """Return a notice that says why the pass cannot start yet, or None if it can.

    It waits if replicated rows that it needs have not arrived, or if the options forbid a replacement that is due. A table that
    has or has had rows also waits for this site to catch up with the others, unless the pass is a routine one.

    Raises:
        UsageError: If the table does not exist and the pass cannot create it. A watching sync gets a RefusedError, and waits.
    """
    request, options, commands = observed.request, observed.options, observed.request.commands
    situation = classified.situation
    # The table has no checkpoint to continue from, so it needs all rows of the last reseed (`is_seeded`).
    is_joining = observed.state is None and situation is not Situation.FULL_COPY
    if is_joining and (generation := observed.listing.generation) and not observed.listing.is_seeded:
        cause = f"site {generations.store_of(generation.founder)} has replaced the table, and its rows have not all arrived"
        return Notice(f"{cause}. Nothing was changed", keep_replicating(commands))
    if observed.action is Action.REPLACE and not (options.receives and options.delete):
        cause = "another site has replaced the table, but this call does not receive deletions. Nothing was changed"
        return Notice(cause, f"To replace the rows and columns of this table too, {commands.receiving(delete=True).repeat()}")
    if observed.action is Action.REFILL and (notice := _incomplete_folder(observed)):
        return notice
    if situation in (Situation.FULL_COPY, Situation.REPLACEMENT):
        return None
    if observed.table is None:
        if observed.records.states:
            TableView.find(request.store.tables.spark, request.name)  # this fails if a view has taken the table's name
        if observed.progress.abandoned is None:  # otherwise the files are those of an interrupted creation
            request.name.require_no_files(request.store.tables.spark)
        if not options.receives:
            error = RefusedError if options.watch else UsageError
            remedy = f"To create it with the replicated rows, {commands.receiving().repeat()}"
            raise error(f"Table {request.name.shown} does not exist. Check its name. {remedy}.")
        if not observed.listing.sets:
            return Notice("it does not exist, and no rows have arrived to create it from", keep_replicating(commands))
    elif options.wait and situation is not Situation.ROUTINE and (observed.tally.keys or observed.table.count_rows()):
        return _lag(observed) or _lost_arrivals(observed, classified.unrecorded_write)
    return None


def _lost_arrivals(observed: Observation, write: LoggedCommit | None) -> Notice | None:
    """Return a notice if the table has received changes that the lake has since lost, and a site with a replica is unreachable.

    A restored lake that can reach no peer believes that it is up to date. Only the note in the sync's last `write` to the table
    shows what is missing, and the unreachable site may still have that.
    """
    note, store = CommitNote.of(write) if write else None, observed.request.store
    if note is None or observed.listing.has_all_versions(note.received):
        return None
    if not (sites := sorted(observed.listing.folder.replicas.intersection(store.runner.unreachable_stores(store.org)))):
        return None
    predicate = f"waits, because the table has changes that the lake has lost, and site {' and '.join(sites)} cannot be reached"
    return _waiting_notice(predicate, observed.request.commands)


def is_caught_up(observed: Observation) -> bool:
    """Return whether this site has all changes that it can get from the others, or the user has passed --no-wait."""
    return not (observed.options.wait and (observed.request.store.is_rolled_back() or _lag(observed)))


def _incomplete_folder(observed: Observation) -> Notice | None:
    """Return a notice if a refill must wait, because it could give the table fewer rows than the other sites have.

    With --no-wait, any replicated rows are enough.
    """
    listing, commands = observed.listing, observed.request.commands
    if not listing.complete:
        return Notice("it was not refilled, because no replicated rows have arrived", keep_replicating(commands))
    if observed.options.wait and (not listing.has_all_versions(_latest_numbers(observed)) or _lag(observed)):
        cause = "it was not refilled, because some of the replicated rows have not arrived"
        return Notice(cause, f"{keep_replicating(commands)}. To take only the rows that are here, {commands.retry('--no-wait')}")
    return None


def _latest_numbers(observed: Observation) -> dict[str, int]:
    """Return the highest version number that each writer is known to have sent, which a complete refill must reach.

    It comes from the folder's listing, or from the checkpoint of the last pass if no reseed has happened since.
    """
    state, listing = observed.former_state, observed.listing
    recorded = state.folder.cursors.items() if state and state.folder.generation == listing.generation else ()
    listed = ((each.manifest.writer, each.manifest.number) for each in listing.sets)
    # After sorting, the highest number of each writer comes last, and so is the one that the dict keeps.
    return dict(sorted([*recorded, *listed]))


def find_rollback(observed: Observation, versions: int) -> Notice | None:
    """Return a notice if the pass has `versions` (a number of changes) to send, but must wait because the lake was rolled back.

    A lake that was restored from a backup lacks changes that its peers already know, and must recover these before it sends new
    ones. Return None if there is nothing to send, no rollback, or the user has passed --no-wait.
    """
    store, options = observed.request.store, observed.options
    if versions and options.wait and store.is_rolled_back():
        predicate = "waits, because the lake was rolled back, and has not recovered yet"
        return _waiting_notice(predicate, observed.request.commands, versions)
    return None


def _lag(observed: Observation) -> Notice | None:
    """Return a notice if this site has not yet caught up with the other sites' changes to the table, or None if it has.

    A pass that did not wait would take the rows that others have deleted for new ones, and bring them back.
    """
    store, folder = observed.request.store, observed.listing.folder.id
    if wait := waits(observed.lookup, store.org, store.name, [folder], store.runner.settled_stores).get(folder):
        return _waiting_notice(wait.predicate, observed.request.commands)
    return None


def _waiting_notice(predicate: str, commands: Commands, rows: int = 1) -> Notice:
    """Return the notice that says why a pass waits, with the commands to try again or to skip the wait.

    `predicate` completes a sentence that starts with "the first pass". `rows` is the number of changes that wait, if known.
    """
    at_once = f"To start at once, which can bring deleted rows back, {commands.retry('--no-wait')}"
    return Notice(f"the first pass {predicate}. Nothing was changed", f"{keep_replicating(commands)}. {at_once}", rows)
