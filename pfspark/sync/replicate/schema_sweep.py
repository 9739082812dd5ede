"""Give the sweeps all folders of a schema, including the superseded ones and those of the tables that a call leaves out."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from pfspark.errors import PfsparkError
from pfspark.query.syncs.sweeps import Sweeps, SweptTable
from pfspark.query.syncs.sync_health import Health
from pfspark.sync.control.health import sync_id
from pfspark.sync.replicate import erasure
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.replicate.sweep import Sweeper, SweptFolder
from pfspark.sync.store import SchemaFolders, TableFolder
from pfspark.sync.table.remedies import Commands
from pfspark.sync.table.state import moves
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)


def sweep_after_call(request: SchemaRequest, shared: Shared, folders: SchemaFolders, last: Sweeps | None) -> tuple[Sweeps, bool]:
    """Sweep a schema if that is due. Return what to remember, and whether any edit was submitted."""
    schema = _Schema(request, shared)
    return Sweeper(request.site, schema, shared.renew).run(schema.swept(folders), last)


def with_unswept_folders(sweeps: Sweeps, store: str, before: SchemaFolders, after: SchemaFolders) -> Sweeps:
    """Add the folders that no sweep has seen, so that the erasure of their rows is checked even if they leave the store first.

    `before` and `after` are the folders around a call's edits of the replica lists. A folder that the `store` has created is only
    added when it leaves, because its ID is pending in the call that creates it, and an idle call must not commit.
    """
    if not (sweeps.limit_s and sweeps.at):
        return sweeps
    tables, staying = dict(sweeps.by_table), {name for name, each in after.by_table.items() if each.folder}
    for name, each in before.by_table.items():
        table = tables.get(name, SweptTable(at=sweeps.at))
        if each.folder and not table.folder and (each.creator != store or name not in staying):
            tables[name] = table.model_copy(update={"folder": erasure.lasting_id(each.folder.id)})
    return sweeps.model_copy(update={"by_table": tables})


@dataclass(frozen=True)
class _Schema:
    """The tables of a schema as a `SweptSync`."""

    request: SchemaRequest
    shared: Shared

    def swept(self, folders: SchemaFolders) -> dict[str, SweptFolder]:
        """Return the folders of which the store has a replica."""
        return {
            name: SweptFolder(each.store, each.folder, each.superseded, is_left_out=not self.request.selects(name))
            for name, each in folders.by_table.items()
            if each.folder
        }

    def read(self) -> Mapping[str, SweptFolder]:
        return self.swept(self.request.site.read_folders())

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
