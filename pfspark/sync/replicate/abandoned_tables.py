"""Find the tables that all sites leave out. No deletion reaches their rows, which would stay in the lakes for good."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from functools import partial

from pydantic import ValidationError

from pfspark.errors import LakeError
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health
from pfspark.replication.hosts.access import PeerError, read_peer
from pfspark.sync.replicate.exclusions import is_excluded
from pfspark.sync.store import AnyStore
from pfspark.sync.table.change_sets.listing import Folder
from pfspark.sync.table.remedies import Commands

logger = logging.getLogger(__name__)


def find(site: AnyStore, folders: Mapping[str, Folder]) -> set[str]:
    """Return the names of those of some tables that no site replicates. A site that cannot be read may replicate any."""
    if not folders or (syncs := _syncs_of_all_sites(site)) is None:
        return set()
    return {name for name, folder in folders.items() if not any(_replicates(each, name, folder) for each in syncs)}


def problem(folder: Folder, commands: Commands) -> str:
    """Return a clause and a remedy for such a table."""
    cause = "no site replicates it, but its rows are still in the lakes, where no deletion reaches them"
    delete = commands.of_lake("folder", "delete", folder.id, "--store", folder.store, "--org", folder.org)
    return f"{cause}. Replicate it again, or keep excluding it at all sites. To take it out of all lakes, but no table, {delete}"


def _syncs_of_all_sites(site: AnyStore) -> Sequence[Health] | None:
    """Return the syncs of the stores in service, or None if some are unknown."""
    head, org = site.runner.last_head(), site.org
    syncs = sync_health.read(site.tables.recent_snapshot(), org=org)
    if (hosts := head.hosts.get(org)) is None:
        return syncs
    for peer in site.runner.exchange.reader.read({org: hosts}, head.snapshot.row.cursors):
        if peer.is_retired:
            continue
        if peer.error or peer.snapshot is None:
            return None
        try:
            syncs += read_peer(site.tables, peer, partial(sync_health.read, peer.snapshot, org=org))
        except (PeerError, LakeError, ValidationError) as error:
            logger.info("Cannot tell which tables %s replicates: %s", peer.host, error)
            return None
    return [each for each in syncs if each.store not in hosts.retired]


def _replicates(sync: Health, name: str, folder: Folder) -> bool:
    """Return whether a sync is that of the table alone, or that of a schema which does not leave it out."""
    if sync.table:
        return not sync.parent and (sync.table.folder == folder.id or sync.folder.lower() == folder.path.lower())
    return sync.folder.lower() == folder.path.rpartition("/")[0].lower() and not is_excluded(sync, name)
