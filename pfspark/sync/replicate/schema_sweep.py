"""Give the sweeps all folders of a schema, including the superseded ones and those of the tables that a call leaves out."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from pfspark.errors import PfsparkError
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.query.syncs.sync_health import Health
from pfspark.sync.control.health import sync_id
from pfspark.sync.replicate.member import Member, Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.sweep import Sweeper, SweptFolder
from pfspark.sync.store import SchemaFolders, TableFolder
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.state import moves
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)


def note_folders(request: SchemaRequest, shared: Shared, folders: SchemaFolders, last: Sweeps | None) -> Sweeps:
    """Return what to remember before a call edits the replica lists, so that the erasure of a table that leaves is checked."""
    schema = _Schema(request, shared)
    return schema.sweeper(folders).note(schema.swept(folders), last, datetime.now(UTC))


def sweep_after_call(
    request: SchemaRequest, shared: Shared, folders: SchemaFolders, members: Sequence[Member], last: Sweeps | None
) -> tuple[Sweeps, bool]:
    """Sweep a schema if that is due. Return what to remember, and whether any edit was submitted.

    The `members` include the tables that have got their replica since the `folders` were read.
    """
    schema = _Schema(request, shared)
    of_members = {each.name: SweptFolder(each.request.store, each.folder, (), is_left_out=False) for each in members}
    return schema.sweeper(folders).run(of_members | schema.swept(folders), last)


@dataclass(frozen=True)
class _Schema:
    """The tables of a schema as a `SweptSync`."""

    request: SchemaRequest
    shared: Shared

    def sweeper(self, folders: SchemaFolders) -> Sweeper:
        return Sweeper(self.request.site, self, self.shared.renew, erase_within=folders.erase_within)

    def swept(self, folders: SchemaFolders) -> dict[str, SweptFolder]:
        """Return the folders of which the store has a replica."""
        return {
            name: SweptFolder(each.store, each.folder, each.superseded, is_left_out=not self.request.selects(name))
            for name, each in folders.by_table.items()
            if each.folder
        }

    def read(self) -> Mapping[str, SweptFolder]:
        return self.swept(self.request.site.read_folders())

    def former_folders(self) -> Mapping[str, str]:
        return self.request.site.former_folders()

    def describe(self, name: str) -> tuple[str, Commands]:
        return self.request.schema.show(name), self.request.commands_for(name)

    def delete_superseded(self) -> bool:
        """Delete this store's superseded folders whose table still exists here, and return whether there were any.

        A pass normally does so after the table has moved to the winning folder, but the table may be excluded, or its first pass
        held. The table's former records stay, because they tell its first pass what its users have changed.
        """
        site = self.request.site
        with site.new_pass():
            by_table = site.read_folders().by_table
        own = {name: ids for name, each in by_table.items() if (ids := each.superseded_of(site.name))}
        if spare := [each for name, ids in own.items() if self._has_former_table(name, by_table[name]) for each in ids]:
            site.delete_folders(spare)
        return bool(spare)

    def _has_former_table(self, name: str, present: TableFolder) -> bool:
        """Return whether the table that was synchronized with another folder than its `present` one still exists."""
        of_table = (each for each in self.shared.of_tables if self.request.schema.name_in(each.target).lower() == name)
        return any(self._exists(each) for each in of_table if each.id != sync_id(present.store, each.target))

    def _exists(self, table: Health) -> bool:
        try:
            with reporting_failures(f"Table {table.target} cannot be read"):
                return moves.open_named(self.request.site, table.target) is not None
        except PfsparkError as error:
            logger.info("Keeping the superseded folder: %s", error)
            return False
