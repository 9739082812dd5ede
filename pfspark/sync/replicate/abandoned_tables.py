"""Find the tables that all sites leave out. No deletion reaches their rows, which would stay in the lakes for good."""

from __future__ import annotations

from collections.abc import Mapping

from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health
from pfspark.sync.control.other_sites import syncs_of_others
from pfspark.sync.store import AnyStore
from pfspark.sync.table.change_sets.listing import Folder
from pfspark.sync.table.remedies import Commands


def find(site: AnyStore, folders: Mapping[str, Folder]) -> set[str]:
    """Return the names in `folders` whose tables no site replicates. If a site cannot be read, none counts: it may use any."""
    if not folders or None in (others := [*syncs_of_others(site).values()]):
        return set()
    own = sync_health.read(site.tables.recent_snapshot(), org=site.org, store=site.name)
    syncs = [*own, *(each for of_store in others for each in of_store or ())]
    return {name for name, folder in folders.items() if not any(_replicates(each, name, folder) for each in syncs)}


def problem(folder: Folder, commands: Commands) -> str:
    """Return the cause and the remedy for a table that no site replicates."""
    cause = "no site replicates it, but its rows are still in the lakes, where no deletion reaches them"
    delete = commands.of_lake("folder", "delete", folder.id, "--store", folder.store, "--org", folder.org)
    return f"{cause}. Replicate it again, or keep excluding it at all sites. To take it out of all lakes, but no table, {delete}"


def _replicates(sync: Health, name: str, folder: Folder) -> bool:
    """Return whether a sync replicates the table `name` in `folder`, either alone or in a schema that does not exclude it."""
    if sync.table:  # a table with a `parent` belongs to a schema, whose own health decides
        return not sync.parent and (sync.table.folder == folder.id or sync.folder.lower() == folder.path.lower())
    return sync.folder.lower() == folder.path.rpartition("/")[0].lower() and not sync.excludes(name)
