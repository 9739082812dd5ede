"""Remove superseded rows from the folders of all tables of a schema, including those that this site excludes or only receives.

A pass prunes only the batches that its own store keeps. A *sweep* follows some of the calls, and covers the rest. It removes all
superseded values (see `erasure`). If users have turned that off, it does so only if they outweigh a table.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from pfspark.errors import OtherWriterError, PfsparkError
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sweeps import Overdue, Sweeps, SweptTable
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.delta import table_creation
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import storable
from pfspark.sync.replicate import erasure
from pfspark.sync.replicate.folder_sweep import Copy, FolderSweep, sweep_folder
from pfspark.sync.replicate.member import GROUP
from pfspark.sync.store import AnyStore, Store
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.listing import Folder, Listing, Position, read_contents
from pfspark.sync.table.remedies import Commands, as_problem, completing_errors
from pfspark.sync.table.state.records import pairs_needing_batches, read_all_records
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)


class SweptFolder(NamedTuple):
    """The folder of a table of which the store has a replica, with the table's name and the commands for messages about it."""

    store: Store
    folder: Folder
    shown: str
    commands: Commands


@dataclass(frozen=True)
class Sweeper:
    """The folders of one sync.

    Attributes:
        read_folders: Returns them as they are now, by the names of their tables.
        renew: Extends the sync's lock.
        locked: The SQL name of a table whose lock the caller holds.
    """

    site: AnyStore
    read_folders: Callable[[], Mapping[str, SweptFolder]]
    renew: Renew
    locked: str | None = None

    def run(self, folders: Mapping[str, SweptFolder], last: Sweeps | None) -> tuple[Sweeps, bool]:
        """Sweep if that is due, and check the erasure. Return what to remember, and whether any edit was submitted.

        `folders` are those at the start of the call. A call that is not due reads nothing, unless a limit is set or exceeded.
        """
        now, settings = datetime.now(UTC), [each.folder.erase_within for each in folders.values()]
        declared = min((each for each in settings if each), default=None)
        limit = declared or (None if False in settings else erasure.DEFAULT_LIMIT)
        limit_s, interval = int(limit.total_seconds()) if limit else None, erasure.interval(limit)
        if last is None or last.limit_s != limit_s:
            tables, is_urgent = last.by_table if last and last.limit_s and limit else {}, limit and (declared or last)
            last = Sweeps(due_at=now if is_urgent else now + interval, at=now, limit_s=limit_s, by_table=tables)
        # A sweep that is due too far ahead was scheduled by a wrong clock. One on a rolled-back lake would reuse change numbers.
        is_due = not now < last.due_at <= now + interval and not self.site.runner.is_rolled_back(self.site.org)
        sweeps, has_edits = self._sweep(last, limit, now) if is_due else (last, False)
        return self._check(sweeps, folders, declared, now, is_swept=is_due) if limit else sweeps, has_edits

    def _sweep(self, last: Sweeps, limit: timedelta | None, now: datetime) -> tuple[Sweeps, bool]:
        """Sweep each folder. One that fails does not stop the others."""
        self.renew()
        has_edits, tables, unswept = False, dict[str, SweptTable](), SweptTable(at=min(last.at or now, now))
        with self.site.new_pass():
            folders = sorted(self.read_folders().items())
        forgotten = self._forgotten_copies() if limit else []
        for group in (dict(folders[first : first + GROUP]) for first in range(0, len(folders), GROUP)):
            copies = self._copies([each.folder for each in group.values()])
            positions = [_position(each.folder, copies[each.folder.id]) for each in group.values()]
            contents = read_contents(self.site.current(), positions)
            for name, (store, folder, shown, commands) in group.items():
                earlier = last.by_table.get(name, unswept)
                subject = f"Table {shown}: its deleted rows cannot be removed from the lake"
                try:
                    with completing_errors(shown, commands), reporting_failures(subject):
                        listing = contents.listing(folder)
                        of_folder = [*copies[folder.id], *(each for each in forgotten if _needs_folder(each, listing))]
                        swept, is_changed = sweep_folder(FolderSweep(store, listing, of_folder, limit, earlier, now, self.renew))
                except OtherWriterError:
                    raise
                except PfsparkError as error:
                    failure = str(error).replace(f"Table {shown} cannot be replicated", subject, 1)
                    logger.warning("%s", failure)
                    swept, is_changed = earlier.model_copy(update={"failure": storable(failure)}), True
                tables |= {name: swept} if swept else {}
                has_edits |= is_changed
        updates = {"due_at": _next_sweep(tables.values(), limit, now), "at": now, "by_table": tables}
        return last.model_copy(update=updates), has_edits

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
        """Return the records that `syncs forget` has left behind, and that keep batches in the lake."""
        tables = self.site.tables
        pairs = pairs_needing_batches(tables, self._evaluator())
        pairs -= {each.table.pair for each in sync_health.read(tables.recent_snapshot()) if each.table} if pairs else set()
        return [Copy(each, None) for each in read_all_records(tables, self._evaluator(), [*pairs]).values()] if pairs else []

    def _check(
        self, sweeps: Sweeps, folders: Mapping[str, SweptFolder], declared: timedelta | None, now: datetime, *, is_swept: bool
    ) -> Sweeps:
        """Forget the removals that maintenance has completed, and note the tables whose erasure is overdue."""
        tables = {name: erasure.after_reading(self.site, each, now) for name, each in sweeps.by_table.items()}
        starts = [since for each in tables.values() for since in (*each.awaited.values(), *(one.since for one in each.removals))]
        is_late = any(now - each > (declared or erasure.DEFAULT_LIMIT) for each in starts)
        problems = {name: each.failure for name, each in tables.items() if each.failure and name in folders}
        if declared or is_swept or is_late:
            history = table_creation.retained_history(self.site.tables)
            tables = erasure.after_maintenance(self.site, tables, history) if is_swept or is_late else tables
            problems = dict(self._delays(tables, folders, declared, history, now)) | problems
        overdue = {
            name: Overdue(since=sweeps.overdue[name].since if name in sweeps.overdue else now, problem=storable(problem))
            for name, problem in problems.items()
        }
        return sweeps.model_copy(update={"by_table": tables, "overdue": overdue})

    def _delays(
        self, tables: Mapping[str, SweptTable], folders: Mapping[str, SweptFolder], declared: timedelta | None,
        history: timedelta, now: datetime,
    ) -> Iterator[tuple[str, str]]:  # fmt: skip
        """Yield the name and the message of each table whose erasure is overdue, or cannot be in time."""
        limit = declared or erasure.default_limit(history)
        for name, each in folders.items():
            of_lake = declared and erasure.history_problem(declared, history, each.commands)
            if notice := of_lake or erasure.delay_problem(
                self.site, tables.get(name, SweptTable(at=now)), limit, now, each.commands
            ):
                yield name, as_problem(each.shown, notice)


def _position(folder: Folder, copies: Sequence[Copy]) -> Position:
    """Return from where to list a folder, so that the changes which the passes have finished with are not read."""
    return next((state.position_in(folder) for each in copies for state in each.records.states[:1]), Position(folder))


def _needs_folder(copy: Copy, listing: Listing) -> bool:
    """Return whether records are those of a listing's store, and are derived from a change set that was sent to its folder."""
    writers = {*(each.manifest.writer for each in listing.all_sets), *(listing.generation.seen if listing.generation else ())}
    stores = [generations.store_of(each.writer) for each in copy.records.states[:1]]
    return listing.folder.store in stores and copy.records.need_any_of(writers)


def _next_sweep(tables: Collection[SweptTable], limit: timedelta | None, now: datetime) -> datetime:
    """Return the time of the next sweep, which is early if one has failed or the time of a keeper ends."""
    ends = (since + erasure.patience(limit) for each in tables for since in each.awaited.values())
    regular = now + (erasure.RETRY_INTERVAL if any(each.failure for each in tables) else erasure.interval(limit))
    return min([regular, *(each for each in ends if each > now)])
