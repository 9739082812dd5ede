"""Remove superseded rows from the folders of all tables of a schema, including those that this site excludes or only receives.

A pass prunes only the batches that its own store keeps. A *sweep* follows some of the calls, and covers the rest. If the schema
has a limit for the erasure (see `erasure`), it removes all superseded values. Otherwise it does so only if they outweigh a table.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from pfspark.errors import OtherWriterError, PfsparkError
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sweeps import Overdue, Sweeps, SweptTable
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.delta import table_creation
from pfspark.sync.control.exclusion import Renew
from pfspark.sync.control.health import storable
from pfspark.sync.replicate import erasure
from pfspark.sync.replicate.discovery import Schema
from pfspark.sync.replicate.folder_sweep import Copy, FolderSweep, sweep_folder
from pfspark.sync.replicate.member import GROUP
from pfspark.sync.store import Site, TableFolder
from pfspark.sync.table.change_sets import generations
from pfspark.sync.table.change_sets.listing import Folder, Listing, Position, read_contents
from pfspark.sync.table.remedies import Commands, as_problem, completing_errors
from pfspark.sync.table.state.records import pairs_needing_batches, read_all_records
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Sweeper:
    """The schema to sweep. `renew` extends the lock on it."""

    site: Site
    schema: Schema
    commands: Commands
    renew: Renew

    def run(self, folders: Mapping[str, TableFolder], last: Sweeps | None) -> tuple[Sweeps, bool]:
        """Sweep if that is due, and check the erasure. Return what to remember, and whether any edit was submitted.

        `folders` has those of all tables at the start of the call. A call that is not due and has no limit reads nothing.
        """
        now = datetime.now(UTC)
        replicated = {name: each.folder for name, each in folders.items() if each.folder}
        limit = min((each.erase_within for each in replicated.values() if each.erase_within), default=None)
        limit_s, interval = int(limit.total_seconds()) if limit else None, erasure.interval(limit)
        if last is None or last.limit_s != limit_s:
            tables = last.by_table if last and last.limit_s and limit else {}
            last = Sweeps(due_at=now if limit else now + interval, limit_s=limit_s, by_table=tables)
        # A sweep that is due too far ahead was scheduled by a wrong clock. One on a rolled-back lake would reuse change numbers.
        is_due = not now < last.due_at <= now + interval and not self.site.runner.is_rolled_back(self.site.org)
        sweeps, has_edits = self._sweep(last, limit, now) if is_due else (last, False)
        return self._check(sweeps, replicated.keys(), limit, now, is_swept=is_due) if limit else sweeps, has_edits

    def _commands_for(self, name: str) -> Commands:
        return replace(self.commands, table=name)

    def _sweep(self, last: Sweeps, limit: timedelta | None, now: datetime) -> tuple[Sweeps, bool]:
        """Sweep each folder of which the store has a replica. One that fails does not stop the others."""
        self.renew()
        has_edits, tables = bool(limit) and self.site.set_retention(erasure.RETENTION), dict[str, SweptTable]()
        with self.site.new_pass():
            folders = [(name, each.store, each.folder) for name, each in sorted(self.site.table_folders().items()) if each.folder]
        forgotten = self._forgotten_copies() if limit else []
        for group in (folders[first : first + GROUP] for first in range(0, len(folders), GROUP)):
            copies = self._copies([folder for _, _, folder in group])
            contents = read_contents(self.site.current(), [_position(folder, copies[folder.id]) for _, _, folder in group])
            for name, store, folder in group:
                earlier, shown = last.by_table.get(name, SweptTable(at=now)), self.schema.show(name)
                subject = f"Table {shown}: its deleted rows cannot be removed from the lake"
                try:
                    with completing_errors(shown, self._commands_for(name)), reporting_failures(subject):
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
        return last.model_copy(update={"due_at": _next_sweep(tables.values(), limit, now), "by_table": tables}), has_edits

    def _evaluator(self) -> Evaluator:
        return Evaluator(self.site.tables.session, self.site.runner.materializer)

    def _copies(self, folders: Sequence[Folder]) -> dict[str, list[Copy]]:
        """Return the tables that this store has synchronized with some folders, by the ID of the folder."""
        site, ids = self.site, {each.path.lower(): each.id for each in folders}
        syncs = sync_health.read(site.tables.recent_snapshot(), org=site.org, store=site.name)
        pairs = {each.table.pair: each for each in syncs if each.table and each.folder.lower() in ids}
        copies: dict[str, list[Copy]] = {each.id: [] for each in folders}
        for pair, records in read_all_records(site.tables, self._evaluator(), [*pairs]).items() if pairs else ():
            copies[ids[pairs[pair].folder.lower()]].append(Copy(records, pairs[pair].target))
        return copies

    def _forgotten_copies(self) -> list[Copy]:
        """Return the records that `syncs forget` has left behind, and that keep batches in the lake."""
        tables = self.site.tables
        pairs = pairs_needing_batches(tables, self._evaluator())
        pairs -= {each.table.pair for each in sync_health.read(tables.recent_snapshot()) if each.table} if pairs else set()
        return [Copy(each, None) for each in read_all_records(tables, self._evaluator(), [*pairs]).values()] if pairs else []

    def _check(self, sweeps: Sweeps, names: Collection[str], limit: timedelta, now: datetime, *, is_swept: bool) -> Sweeps:
        """Forget the removals that maintenance has completed, and note the tables whose erasure is overdue."""
        history, tables = table_creation.retained_history(self.site.tables), sweeps.by_table
        if is_swept or any(now - each.since > limit for table in tables.values() for each in table.removals):
            tables = erasure.after_maintenance(self.site, tables, history, postponed_to=sweeps.due_at if is_swept else None)
        overdue = {
            name: Overdue(since=sweeps.overdue[name].since if name in sweeps.overdue else now, problem=storable(problem))
            for name, problem in self._problems(tables, names, limit, history, now)
        }
        return sweeps.model_copy(update={"by_table": tables, "overdue": overdue})

    def _problems(
        self, tables: Mapping[str, SweptTable], names: Collection[str], limit: timedelta, history: timedelta, now: datetime
    ) -> Iterator[tuple[str, str]]:
        """Yield the name and the message of each table whose erasure is overdue, has failed or cannot be in time."""
        of_lake = erasure.history_problem(limit, history, self.commands)
        for name in names:
            table = tables.get(name, SweptTable(at=now))
            if table.failure:
                yield name, table.failure
            elif notice := of_lake or erasure.delay_problem(self.site, table, limit, now, self._commands_for(name)):
                yield name, as_problem(self.schema.show(name), notice)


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
