"""Listing the hosts of an organization, and checking a declaration against the peers."""

from __future__ import annotations

import logging
from dataclasses import replace

from pfspark.errors import RefusedError
from pfspark.lake.configuration.host_planning import Hosting
from pfspark.lake.context import LakeContext
from pfspark.lake.reading.snapshots import open_reader
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.state import hosts as host_queries
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.storage.failures import short_cause

logger = logging.getLogger(__name__)


class HostQueries:
    """The `Lake` method that reads the lakes of other hosts."""

    _context: LakeContext

    def hosts(self, *, org: str | None = None) -> list[JsonRecord]:
        """List the hosts of each organization, reading the ledger of every peer.

        Args:
            org: Limit the result to this organization.

        Returns:
            One `host` record per host, including this lake, with whether it is reachable, the last round read from it, the lag
            and the error, if any. An organization that runs in one lake has none.

        Raises:
            UsageError: If the organization is unknown.
        """
        return list(open_reader(self._context, org=org).host_records())


def _read_peers(context: LakeContext, org: str, hosting: Hosting) -> list[Peer]:
    """Read the peers in service. The folders that only a retired host knows may never arrive."""
    if (hosts := hosting.hosts) is None:
        return []
    in_service = {store: host for store, host in hosts.stores.items() if store not in hosts.retired}
    return context.runner.exchange.reader.read({org: replace(hosts, stores=in_service)}, {})


def check_peers(context: LakeContext, org: str, hosting: Hosting, *, is_new: bool) -> Hosting:
    """Check a new host against the reachable peers. It adopts their profile, and creates no folders if they have some.

    Raises:
        RefusedError: If a peer knows another lake under this host's name, and this one does not rejoin.
    """
    if not is_new or (hosts := hosting.hosts) is None:
        return hosting
    peers = _read_peers(context, org, hosting)
    hosting = replace(hosting, peer_profile=next((peer.profile for peer in peers if peer.profile), None))
    if hosts.rejoined:
        return hosting
    for peer in peers:
        if peer.knows_another_lake:
            raise RefusedError(peer.error)
    if not hosting.skips_folders and (peer_name := _peer_with_unknown_folders(context, org, peers)):
        return replace(hosting, skips_folders=f"host {peer_name} already has folders, which arrive by replication")
    return hosting


def check_hierarchy_is_current(context: LakeContext, org: str, hosting: Hosting) -> None:
    """Raise RefusedError if creating or pruning folders could duplicate or delete folders that have not arrived yet."""
    peers = _read_peers(context, org, hosting)
    name = _peer_with_unknown_folders(context, org, peers)
    has_rejoined = hosting.hosts is not None and hosting.hosts.rejoined
    if name is None and has_rejoined and not context.current().exists(context.current().where("hierarchy", org=org)):
        name = next((peer.host for peer in peers if peer.snapshot is None), None)
    if name is not None:
        raise RefusedError(
            f"Host {name} may have folders that have not reached this lake. Run rounds at both hosts, then apply again."
        )


def _peer_with_unknown_folders(context: LakeContext, org: str, peers: list[Peer]) -> str | None:
    for peer in peers:
        try:
            if peer.snapshot is not None and host_queries.has_unknown_folders(context.state(), peer.snapshot, org):
                return peer.host
        except READ_ERRORS as error:
            logger.warning("Cannot compare folders with host %s: %s", peer.host, short_cause(error))
    return None
