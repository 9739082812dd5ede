"""Read what the other sites have recorded about their syncs."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial

from pydantic import ValidationError

from pfspark.config.schema_specs import SchemaSpec, specs_of
from pfspark.errors import LakeError
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health
from pfspark.replication.hosts.access import PostponedError, read_peer
from pfspark.replication.hosts.peers import Peer
from pfspark.storage.remote.tables import pinning_latest
from pfspark.storage.snapshot import Snapshot
from pfspark.sync.store import AnyStore

logger = logging.getLogger(__name__)


def syncs_of_others(store: AnyStore, *, may_postpone: bool = False) -> dict[str, list[Health] | None]:
    """Return the syncs of each other store in service, or None for one whose lake cannot be read.

    A store of this lake that has no sync is left out. With `may_postpone`, a silent peer is awaited only briefly.
    """
    runner, org, found = store.runner, store.org, dict[str, list[Health] | None]()
    hosts = runner.last_head().hosts.get(org)
    if hosts is None or len(hosts.stores_of(hosts.local)) > 1:
        local = sync_health.read(store.tables.recent_snapshot(), org=org)
        found |= dict.fromkeys({each.store for each in local} - {store.name}, local)
    if hosts:
        for peer in (each for each in runner.recent_peers(org) if not each.is_retired):
            found |= dict.fromkeys(hosts.stores_of(peer.host), _syncs_of_peer(store, peer, may_postpone))
    return {
        name: syncs and [each for each in syncs if each.store == name]
        for name, syncs in found.items()
        if not (hosts and name in hosts.retired)
    }


def declarations_of_peers(store: AnyStore) -> dict[str, dict[str, SchemaSpec]]:
    """Return the schemas that the file of each other host's store now declares, if its lake can be read. This takes no query."""
    runner, found = store.runner, dict[str, dict[str, SchemaSpec]]()
    if hosts := runner.last_head().hosts.get(store.org):
        for peer in (each for each in runner.recent_peers(store.org) if each.has_copies):
            with suppress(LakeError):  # its own calls report that
                found |= dict.fromkeys(hosts.stores_of(peer.host), specs_of({"schemas": peer.schemas}))
    return found


def _syncs_of_peer(store: AnyStore, peer: Peer, may_postpone: bool) -> list[Health] | None:
    if not (peer.snapshot and peer.has_copies):  # the rounds report that
        return None
    try:
        return read_peer(store.tables, peer, partial(_read_syncs, peer.snapshot, peer.org), may_postpone=may_postpone)
    except PostponedError:
        return None
    except (LakeError, ValidationError) as error:
        logger.warning("The tables cannot be compared with those of host %s: %s", peer.host, error)
        return None


def _read_syncs(snapshot: Snapshot, org: str) -> list[Health]:
    return sync_health.read(pinning_latest(snapshot, IMAP_MAPPING), org=org)
