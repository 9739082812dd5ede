"""Remove superseded rows from the folders of all tables of a schema, including those that this site excludes or only receives.

A pass prunes only the batches that its own store keeps. A *sweep* follows some of the calls, and covers the rest. It removes all
superseded values (see `erasure`). If users have turned that off, it does so only if they outweigh a table.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from typing import Literal, NamedTuple, Protocol

from pfspark.errors import OtherWriterError, PfsparkError
from pfspark.maintenance import evidence
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sweeps import Overdue, Sweeps, SweptTable
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.delta import table_creation
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import storable
from pfspark.sync.control.other_sites import syncs_of_others
from pfspark.sync.replicate import abandoned_tables, erasure, former_folders
from pfspark.sync.replicate.folder_sweep import Copy, FolderSweep, sweep_folder
from pfspark.sync.replicate.member import GROUP
from pfspark.sync.store import AnyStore, Store
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.listing import Folder, Listing, Position, creator_of, read_contents
from pfspark.sync.table.remedies import Commands, as_problem, completing_errors
from pfspark.sync.table.state.records import read_all_records, stored_pairs
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)


class SweptFolder(NamedTuple):
    """The folder of a table of which the store has a replica.

    Attributes:
        superseded: The IDs of the other folders that the table has had.
        is_left_out: Whether the call does not replicate the table.
    """

    store: Store
    folder: Folder
    superseded: Collection[str]
    is_left_out: bool


class SweptSync(Protocol):
    """The tables of one sync."""

    def read(self) -> Mapping[str, SweptFolder]:
        """Return their folders as they are now, by the names of the tables."""

    def former_folders(self) -> Mapping[str, str]:
        """Return the name of the table of each folder that is deleted, or of which the store has no replica, by its ID."""

    def describe(self, name: str) -> tuple[str, Commands]:
        """Return how messages show a table, and their commands. The table may have no folder any more."""

    def delete_superseded(self) -> bool:
        """Delete the superseded folders that nobody needs, and return whether there were any."""


@dataclass(frozen=True)
class Sweeper:
    """Sweeps the folders of one sync.

    Attributes:
        renew: Extends the sync's lock.
        locked: The SQL name of a table whose lock the caller holds.
        erase_within: The setting of the schema's folder, which still applies when its last table has left.
    """

    site: AnyStore
    sync: SweptSync
    renew: Renew
    locked: str | None = None
    erase_within: timedelta | Literal[False] | None = None

    def note(self, folders: Mapping[str, SweptFolder], last: Sweeps | None, now: datetime) -> Sweeps:
        """Return the `last` status with the present limit and `folders`. This reads nothing."""
        declared, limit = self._limits(folders)
        limit_s = int(limit.total_seconds()) if limit else None
        if last is None or last.limit_s != limit_s:  # start a new schedule
            tables = last.by_table if last and last.limit_s and limit else {}
            is_urgent = limit and (declared or last)  # a limit that a user has set or changed takes effect at once
            last = Sweeps(due_at=now if is_urgent else now + erasure.interval(limit), at=now, limit_s=limit_s, by_table=tables)
        return _as_known(last, folders, limit, now)

    def run(self, folders: Mapping[str, SweptFolder], last: Sweeps | None) -> tuple[Sweeps, bool]:
        """Sweep if that is due, and check the erasure. Return what to remember, and whether any edit was submitted.

        `folders` are those at the start of the call. A call that is not due reads nothing, unless a limit is set or exceeded.
        """
        now, (declared, limit) = datetime.now(UTC), self._limits(folders)
        last, interval = self.note(folders, last, now), erasure.interval(limit)
        # A sweep that is due too far ahead was scheduled by a wrong clock. One on a rolled-back lake would reuse change numbers.
        is_due = not now < last.due_at <= now + interval or _has_lost_folder(last, folders)
        is_due = is_due and not self.site.runner.is_rolled_back(self.site.org)
        sweeps, has_edits = self._sweep(last, limit, now) if is_due else (last, False)
        return self._check(sweeps, folders, declared, now, is_swept=is_due) if limit else sweeps, has_edits

    def _limits(self, folders: Mapping[str, SweptFolder]) -> tuple[timedelta | None, timedelta | None]:
        """Return the limit that a user has declared, and the one that applies. The latter is None if erasure is turned off."""
        settings = [each.folder.erase_within for each in folders.values()] or [self.erase_within]
        declared = min((each for each in settings if each), default=None)
        return declared, declared or (None if False in settings else erasure.DEFAULT_LIMIT)

    def _sweep(self, last: Sweeps, limit: timedelta | None, now: datetime) -> tuple[Sweeps, bool]:
        """Sweep each folder, and return the new status and whether any edit was submitted. A failure affects only its table."""
        self.renew()
        has_edits, unswept = self.sync.delete_superseded(), _unswept(last, limit, now)
        with self.site.new_pass():
            folders, round = sorted(self.sync.read().items()), self.site.runner.last_snapshot().row.round
            unseen = former_folders.removals(self.site, self._unseen_folders(last), last, now) if limit else []
        tables = dict(self._without_folders(last, {name for name, _ in folders}, now)) if limit else {}
        forgotten, others = self._forgotten_copies() if limit else [], cache(partial(syncs_of_others, self.site))
        for group in (dict(folders[first : first + GROUP]) for first in range(0, len(folders), GROUP)):
            copies = self._copies([each.folder for each in group.values()])
            positions = [_position(each.folder, copies[each.folder.id]) for each in group.values()]
            contents = read_contents(self.site.current(), positions)
            for name, (store, folder, superseded, is_left_out) in group.items():
                earlier, (shown, commands) = last.by_table.get(name, unswept), self.sync.describe(name)
                subject = f"Table {shown}: its deleted rows cannot be removed from the lake"
                try:
                    with completing_errors(shown, commands), reporting_failures(subject):
                        listing = contents.listing(folder)
                        of_folder = [*copies[folder.id], *(each for each in forgotten if _is_of_folder(each, listing))]
                        sweep = FolderSweep(store, listing, of_folder, limit, earlier, now, self.renew, others)
                        swept, is_changed = sweep_folder(sweep)
                    if swept and limit:
                        may_be_abandoned = is_left_out and any(each.manifest.versions for each in listing.all_sets)
                        swept = erasure.with_folders(store, swept, earlier, folder.id, superseded)
                        swept = swept.model_copy(update={"is_abandoned": may_be_abandoned})  # `_check` asks the other sites
                except OtherWriterError:
                    raise
                except PfsparkError as error:
                    failure = str(error).replace(f"Table {shown} cannot be replicated", subject, 1)
                    logger.warning("%s", failure)
                    swept, is_changed = earlier.model_copy(update={"failure": storable(failure)}), True
                tables |= {name: swept} if swept else {}
                has_edits |= is_changed
        for name, removal in unseen:
            tables[name] = erasure.including(tables.get(name, SweptTable(at=now)), removal)
        updates = {"due_at": _next_sweep(tables.values(), limit, now), "at": now, "round": round, "by_table": tables}
        return last.model_copy(update=updates), has_edits

    def _unseen_folders(self, last: Sweeps) -> dict[str, str]:
        """Return the former folders that the `last` status does not watch, such as one that came and went between two calls."""
        watched = {each for table in last.by_table.values() for each in (table.folder, *table.superseded)}
        return {each: name for each, name in self.sync.former_folders().items() if each not in watched}

    def _without_folders(self, last: Sweeps, names: Collection[str], now: datetime) -> Iterator[tuple[str, SweptTable]]:
        """Yield the name and status of each table whose folder is gone, for as long as its rows may be in the lake's files."""
        for name, earlier in last.by_table.items():
            if name not in names and (earlier.folder or earlier.superseded or earlier.removals):
                yield name, erasure.with_folders(self.site, SweptTable(at=now, removals=earlier.removals), earlier, None, ())

    def _evaluator(self) -> Evaluator:
        return Evaluator(self.site.tables.session, self.site.runner.materializer)

    def _copies(self, folders: Sequence[Folder]) -> dict[str, list[Copy]]:
        """Return the tables that this store has synchronized with some folders, by the ID of the folder."""
        site, ids = self.site, {each.path.lower(): each.id for each in folders}
        syncs = sync_health.read(site.tables.recent_snapshot(), org=site.org, store=site.name)
        pairs = {each.table.pair: each for each in syncs if each.table and each.folder.lower() in ids}
        copies: dict[str, list[Copy]] = {each.id: [] for each in folders}
        for pair, records in read_all_records(site.tables, self._evaluator(), [*pairs]).items() if pairs else ():
            target = pairs[pair].target
            copies[ids[pairs[pair].folder.lower()]].append(Copy(records, None if target == self.locked else target))
        return copies

    def _forgotten_copies(self) -> list[Copy]:
        """Return the records that `syncs forget` has left behind, which may keep batches or deleted keys in the lake."""
        tables = self.site.tables
        pairs = stored_pairs(tables, self._evaluator())
        pairs -= {each.table.pair for each in sync_health.read(tables.recent_snapshot()) if each.table} if pairs else set()
        return [Copy(each, None) for each in read_all_records(tables, self._evaluator(), [*pairs]).values()] if pairs else []

    def _check(
        self, sweeps: Sweeps, folders: Mapping[str, SweptFolder], declared: timedelta | None, now: datetime, *, is_swept: bool
    ) -> Sweeps:
        """Return the status without the removals that maintenance has completed, and with each table's erasure problem.

        A problem is a failed sweep, a table that no site replicates, or an overdue erasure. The last is looked for only if a user
        has `declared` a limit, a sweep has just run, or some value is older than the limit.
        """
        tables = {name: erasure.after_reading(self.site, each, now) for name, each in sweeps.by_table.items()}
        left_out = {name: each.folder for name, each in folders.items() if each.is_left_out}
        suspects = {name: left_out[name] for name, each in tables.items() if each.is_abandoned and name in left_out}
        abandoned = abandoned_tables.find(self.site, suspects)
        tables = {name: each.model_copy(update={"is_abandoned": name in abandoned}) for name, each in tables.items()}
        is_late = any(now - start > (declared or erasure.DEFAULT_LIMIT) for each in tables.values() for start in each.starts())
        problems = {name: each.failure for name, each in tables.items() if each.failure and name in folders}
        for name in abandoned - problems.keys():
            shown, commands = self.sync.describe(name)
            problems[name] = as_problem(shown, abandoned_tables.problem(left_out[name], commands))
        if declared or is_swept or is_late:
            proved = cache(partial(evidence.read, self.site.tables, now))
            if is_swept or is_late:
                tables = {name: erasure.after_maintenance(self.site, each, proved) for name, each in tables.items()}
            problems = dict(self._delays(dict.fromkeys(folders, SweptTable(at=now)) | tables, declared, proved, now)) | problems
        since = {name: min(each.since, now) for name, each in sweeps.overdue.items()}
        overdue = {name: Overdue(since=since.get(name, now), problem=storable(each)) for name, each in problems.items()}
        return sweeps.model_copy(update={"by_table": tables, "overdue": overdue})

    def _delays(
        self, tables: Mapping[str, SweptTable], declared: timedelta | None, proved: Callable[[], evidence.Evidence], now: datetime
    ) -> Iterator[tuple[str, str]]:
        """Yield the name and the message of each table whose erasure is overdue, or cannot be in time."""
        history = table_creation.retained_history(self.site.tables)
        limit = declared or erasure.default_limit(history)
        for name, each in tables.items():
            shown, commands = self.sync.describe(name)
            of_lake = declared and erasure.call_problem(declared, history, commands)
            if notice := of_lake or erasure.delay_problem(self.site, each, limit, now, commands, proved):
                yield name, as_problem(shown, notice)


def _unswept(last: Sweeps, limit: timedelta | None, now: datetime) -> SweptTable:
    """Return the initial status of a table that no sweep has seen. Its values count from the sync's last sweep or first call."""
    return erasure.without_future_dates(SweptTable(at=last.at or now), limit, now)


def _as_known(last: Sweeps, folders: Mapping[str, SweptFolder], limit: timedelta | None, now: datetime) -> Sweeps:
    """Return the `last` status without future dates, and with the tables' present and superseded folders added.

    These are noted on every call, because they may be deleted before the next sweep sees them.
    """
    tables = {name: erasure.without_future_dates(each, limit, now) for name, each in last.by_table.items()}
    for name, table in tables.items():
        # A temporary ID stands for any present folder of this store, so it must not be taken for one that replaces it.
        present = folders[name].folder if name in folders else None
        is_own = present is not None and creator_of(present.id, present.store) == present.store
        if table.folder and erasure.is_pending(table.folder) and not is_own:
            tables[name] = table.model_copy(update={"folder": None, "superseded": {table.folder: table.at} | table.superseded})
    for name, each in folders.items() if limit else ():
        table = tables.get(name) or _unswept(last, limit, now)
        superseded = dict.fromkeys(each.superseded, table.at) | table.superseded
        tables[name] = table.model_copy(update={"folder": table.folder or each.folder.id, "superseded": superseded})
    return last.model_copy(update={"by_table": tables, "knows_erased_keys": True})


def _has_lost_folder(last: Sweeps, folders: Mapping[str, SweptFolder]) -> bool:
    """Return whether a superseded folder of an overdue table was deleted, so that a sweep now may end its problem.

    After a failed sweep, the result is False, so that the retry keeps to its schedule.
    """
    known = ((name, each) for name, table in last.by_table.items() if name in last.overdue for each in table.superseded)
    is_any_gone = any(name not in folders or each not in folders[name].superseded for name, each in known)
    return is_any_gone and not any(each.failure for each in last.by_table.values())


def _position(folder: Folder, copies: Sequence[Copy]) -> Position:
    """Return from where to list a folder, so that the changes which the passes have finished with are not read."""
    return next((state.folder.position_in(folder) for each in copies for state in each.records.states[:1]), Position(folder))


def _is_of_folder(copy: Copy, listing: Listing) -> bool:
    """Return whether a forgotten copy's records belong to the listing's store, and to its folder or have their base there."""
    writers = {*(each.manifest.writer for each in listing.all_sets), *(listing.generation.seen if listing.generation else ())}
    stores = [generations.store_of(each.folder.writer) for each in copy.records.states[:1]]
    folders = [each.folder.id for each in copy.records.states[:1]]
    return listing.folder.store in stores and (listing.folder.id in folders or copy.records.need_any_of(writers))


def _next_sweep(tables: Collection[SweptTable], limit: timedelta | None, now: datetime) -> datetime:
    """Return the time of the next sweep. It comes early after a failure, or when the `patience` with some keeper ends."""
    ends = (since + erasure.patience(limit) for each in tables for since in each.awaited.values())
    regular = now + (erasure.RETRY_INTERVAL if any(each.failure for each in tables) else erasure.interval(limit))
    return min([regular, *(each for each in ends if each > now)])
