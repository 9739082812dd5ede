"""The schedule by which deleted values leave the lakes within a limit, and the reasons why they may not.

With a call and a `maintain` per day at each site, a superseded value goes through these stages:

1. A sweep at the site that keeps its batch rewrites that batch. Sweeps are `interval` apart.
2. If that site has not done so after `patience`, any other does.
3. The other sites receive the rewrite, which takes up to a day.
4. After `BATCH_RETENTION`, `maintain` deletes the former body from `content`.
5. After the lake's history, `maintain` deletes the file that has it.

The key of a deleted row goes the same way, and each site's own sweep also erases it from that site's records.

The last two stages count only with the `Evidence` that `maintain` has left.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from datetime import datetime, timedelta
from functools import partial

from pfspark.errors import RefusedError
from pfspark.maintenance.evidence import Evidence
from pfspark.model.command_lines import run
from pfspark.model.constants import MIN_TIME
from pfspark.model.units import MAX_AHEAD, show_duration
from pfspark.query.syncs.sweeps import Removal, SweptTable
from pfspark.storage.delta import table_creation
from pfspark.storage.rounds import cursors
from pfspark.sync.store import AnyStore, Site
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.remedies import Commands

DAY = timedelta(days=1)
DEFAULT_LIMIT = timedelta(days=60)
"""The limit if nobody has set one. It is the shortest that Delta's default history of 30 days allows."""
MIN_INTERVAL = timedelta(hours=12)
RETRY_INTERVAL = timedelta(hours=1)
"""The time after which a sweep that has failed is repeated."""
DELAYS = timedelta(days=8)
"""The time that the stages take besides two intervals and the history, because each may have to wait for the next day."""
MIN_LIMIT = DELAYS + table_creation.MIN_HISTORY
MAX_REMOVALS = 32
"""The most removals that a table remembers apart. It has more only if the lake is not maintained."""


def interval(limit: timedelta | None) -> timedelta:
    """Return the time between two sweeps: as long as the erasure `limit` allows, so that one rewrite covers many changes.

    Two intervals, the `DELAYS` and the lake's history must fit into the limit. The longest allowed history is assumed, because a
    site does not know that of the other lakes.
    """
    return max(MIN_INTERVAL, (limit - longest_history(limit) - DELAYS) / 2) if limit else MIN_INTERVAL


def patience(limit: timedelta | None) -> timedelta:
    """Return how long the other sites leave a superseded value to the keeper of its change set, before they prune it."""
    return 2 * interval(limit) + 3 * DAY


def longest_history(limit: timedelta) -> timedelta:
    """Return the longest Delta history that a lake may keep, and still erase deleted values within `limit`."""
    return min(limit - DELAYS, limit / 2)


def default_limit(history: timedelta) -> timedelta:
    """Return the erasure limit that applies if nobody has set one, given how long the lake keeps its Delta `history`."""
    return max(DEFAULT_LIMIT, 2 * min(history, table_creation.MAX_HISTORY))


def history_problem(limit: timedelta, history: timedelta, lake: str, set_limit: Callable[[str], str]) -> str | None:
    """Return a clause and a remedy if a lake's history does not allow a limit, and otherwise None.

    `set_limit` returns the instruction that sets the limit to a given duration.
    """
    if limit < MIN_LIMIT:
        shortest = show_duration(MIN_LIMIT)
        cause = f"deleted rows cannot be erased within {show_duration(limit)}, because that takes at least {shortest}"
        return f"{cause}. To allow that time, {set_limit(shortest)}"
    if history <= longest_history(limit):
        return None
    kept = "for ever" if history > table_creation.MAX_HISTORY else f"for {show_duration(history)}"
    cause = f"deleted rows cannot be erased within {show_duration(limit)}, because this lake keeps its history {kept}"
    shorten = run("maintain", "--history", show_duration(longest_history(limit) // DAY * DAY), "--lake", lake)
    return f"{cause}. To shorten that, which also limits time travel, {shorten}"


def call_problem(limit: timedelta, history: timedelta, commands: Commands) -> str | None:
    """Return the `history_problem` for a call of `replicate`."""
    return history_problem(limit, history, commands.lake, partial(commands.repeat, "--erase-within"))


def store_limit(site: Site, limit: timedelta | None, commands: Commands, *, dry_run: bool) -> bool:
    """Make all sites erase within a limit, or stop that if it is None. Return whether this has submitted an edit.

    Raises:
        RefusedError: If this lake's history does not allow the limit.
    """
    if limit and (problem := call_problem(limit, table_creation.retained_history(site.tables), commands)):
        raise RefusedError(f"Nothing was changed: {problem}.")
    return not dry_run and site.set_erase_within(limit)


def is_unread(store: AnyStore, round: int) -> bool:
    """Return whether some peer has yet to confirm this site's messages up to a `round`. Until then, their bodies must stay.

    Rounds record these confirmations in the ledger, and so does `maintain`, because an idle site runs no round.
    """
    head = store.runner.last_head()
    peers = head.hosts[store.org].peers if store.org in head.hosts else ()
    records = (cursors.peer_record(head.snapshot.row.cursors, store.org, each) for each in peers)
    return any(each.acknowledged < min(each.sent, round) for each in records)


def with_removal(store: AnyStore, table: SweptTable, since: datetime, now: datetime) -> SweptTable:
    """Return a table's sweep status with a new `Removal`, because batches have just left its folder.

    `since` is the earliest time at which their values can have been superseded.
    """
    return including(table, Removal(since=since, at=now, round=store.runner.last_snapshot().row.round, is_unread=True))


def including(table: SweptTable, removal: Removal) -> SweptTable:
    """Return a table's sweep status with a further removal. Beyond `MAX_REMOVALS`, the newest ones are merged with it."""
    kept, newest = table.removals[: MAX_REMOVALS - 1], [*table.removals[MAX_REMOVALS - 1 :], removal]
    merged = Removal(
        since=min(each.since for each in newest),
        at=max(each.at for each in newest),
        round=max(each.round for each in newest),
        is_unread=any(each.is_unread for each in newest),
    )
    return table.model_copy(update={"removals": [*kept, merged]})


def with_folders(
    store: AnyStore, table: SweptTable, last: SweptTable, folder: str | None, superseded: Collection[str]
) -> SweptTable:
    """Return a table's sweep status with its present `folder` and its `superseded` ones.

    Any other folder that the table had at the `last` sweep has since been deleted with its batches, which counts as a removal.
    """
    # For each folder of the last sweep, the earliest time at which its values can have been superseded.
    own = folder if folder and last.folder and is_pending(last.folder) else last.folder
    earlier = {**({own: earliest(last)} if own else {}), **last.superseded}
    if gone := [since for each, since in earlier.items() if each not in (folder, *superseded)]:
        table = with_removal(store, table, min(gone), table.at)
    return table.model_copy(update={"folder": folder, "superseded": {each: earlier.get(each, last.at) for each in superseded}})


def earliest(table: SweptTable) -> datetime:
    """Return the earliest time at which any value that a table's folder had after its last sweep can have been superseded."""
    return min([table.at, *table.awaited.values(), *([table.postponement.since] if table.postponement else [])])


def is_pending(folder: str) -> bool:
    """Return whether a folder's ID is the temporary one that it has until a round creates it."""
    return folder.startswith("@")


def without_future_dates(table: SweptTable, limit: timedelta | None, now: datetime) -> SweptTable:
    """Return a table's sweep status with each future time replaced, because a wrong clock has stored it.

    Values whose age is thus unknown get the earliest time, so they count as overdue until they have left the lake.
    """

    def known(time: datetime, otherwise: datetime) -> datetime:
        return time if time <= now + MAX_AHEAD else otherwise

    postponed = table.postponement
    changes = {
        "postponement": postponed and postponed.model_copy(update={"since": known(postponed.since, MIN_TIME)}),
        "at": known(table.at, now - interval(limit) - DAY),  # even a wrong clock has kept to the schedule
        "awaited": {each: known(since, MIN_TIME) for each, since in table.awaited.items()},
        "superseded": {each: known(since, MIN_TIME) for each, since in table.superseded.items()},
        "removals": [
            each.model_copy(update={"since": known(each.since, MIN_TIME), "at": known(each.at, now)}) for each in table.removals
        ],
    }
    return table.model_copy(update=changes)


def after_reading(store: AnyStore, table: SweptTable, now: datetime) -> SweptTable:
    """Return a table's sweep status in which each removal that all peers have now confirmed starts its retention `now`."""
    removals = [
        each.model_copy(update={"at": now, "is_unread": False}) if each.is_unread and not is_unread(store, each.round) else each
        for each in table.removals
    ]
    return table.model_copy(update={"removals": removals})


def after_maintenance(store: AnyStore, table: SweptTable, evidence: Callable[[], Evidence]) -> SweptTable:
    """Return a table's sweep status without the removals that all peers have confirmed and `maintain` has erased."""

    def remaining() -> Iterator[Removal]:
        for each in table.removals:
            if is_unread(store, each.round):
                yield each.model_copy(update={"is_unread": True})
            elif each.at > evidence().erased_before:
                yield each

    return table.model_copy(update={"removals": [*remaining()]})


def delay_problem(
    store: AnyStore, table: SweptTable, limit: timedelta, now: datetime, commands: Commands, evidence: Callable[[], Evidence]
) -> str | None:
    """Return a clause and a remedy if a table's deleted values may have stayed longer than the limit, and otherwise None."""
    overdue = f"rows that were deleted over {show_duration(limit)} ago may still be in the lake"
    if stores := sorted({generations.store_of(each) for each, since in table.awaited.items() if now - since > limit}):
        cause = f"{overdue}, because some changes of {' and '.join(stores)} have not arrived in full"
        return f"{cause}. Keep replicating there. If that site is gone, replace all copies with this table: {commands.reseed()}"
    if folders := sorted(each for each, since in table.superseded.items() if now - since > limit):
        cause = f"{overdue}, among those that a site has sent before it knew that another had a table of this name"
        delete = commands.of_lake("folder", "delete", folders[0], "--store", store.name, "--org", store.org)
        return f"{cause}. Replicate the table at all sites. If that site or its table is gone, and its rows may go too, {delete}"
    if (postponed := table.postponement) and now - postponed.since > limit:
        cause = f"the keys of {overdue}, because {' and '.join(postponed.sites)} runs an older release, which needs them"
        return f"{cause}. Upgrade pfspark there, and make one call. Then {commands.repeat()}"
    if not (late := [each for each in table.removals if now - each.since > limit]):
        return None
    if hosts := store.runner.unread_by(store.org, late[0].round) if late[0].is_unread else []:
        cause = f"{overdue}, because {' and '.join(hosts)} has not received them. Its own lake is not erased either"
        return f"{cause}. Replicate there, or retire that site and delete its lake. To see it, {commands.of_lake('status')}"
    return overdue + _missing_evidence(evidence(), commands)


def _missing_evidence(evidence: Evidence, commands: Commands) -> str:
    """Return the end of the message about overdue rows: why `maintain` has not erased them, and the remedy."""
    maintain = commands.of_lake("maintain")
    if evidence.set_aside:
        cause = f", because a repair has moved files to {evidence.set_aside}"
        return f"{cause}. Delete that directory. After the next call, {commands.of_lake('status', '--check')}"
    if evidence.misdated:
        cause = f", because it was maintained under a wrong clock, whose files Delta keeps beyond {evidence.misdated:%Y-%m-%d}"
        return f"{cause}. Replace the lake. The section 'A wrong clock' has the steps: {run('docs', 'recovery')}"
    if evidence.has_undeleted_files:
        cause = ", because VACUUM has not deleted some of its expired files"
        return f"{cause}. Allow it to delete files there. To try again, and to see which are left, {maintain}"
    if evidence.is_refused:
        cause = ", because its catalog refuses VACUUM or REORG of a table of the lake"
        remedy = "Let the catalog run VACUUM every day. If that table has deletion vectors, turn them off and let it run REORG"
        return f"{cause}. {remedy}. Every day, {maintain}"
    return f". They leave its files once it has been maintained for as long as it keeps its history. Every day, {maintain}"
