"""Record how far the peers have read this lake. An idle lake runs no round that would, and keeps what seems unread."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pfspark.replication.head import Head
from pfspark.replication.hosts.peers import Peer, PeerReader
from pfspark.storage.rounds import cursors


def read_awaited_peers(reader: PeerReader, head: Head) -> list[Peer]:
    """Return the peers of the organizations in which some peer has yet to confirm a message, according to the ledger."""
    recorded = head.snapshot.row.cursors
    records = {org: [cursors.peer_record(recorded, org, each) for each in hosts.peers] for org, hosts in head.hosts.items()}
    awaited = {org: head.hosts[org] for org, of_org in records.items() if any(each.sent > each.acknowledged for each in of_org)}
    return reader.read(awaited, recorded)


def with_acknowledgements(recorded: cursors.Cursors, peers: Sequence[Peer]) -> cursors.Cursors:
    """Return a ledger's cursors with what the `peers` had read. A round that has recorded anything since knows better."""
    for peer in peers:
        if peer.acknowledged > peer.record.acknowledged and cursors.peer_record(recorded, peer.org, peer.host) == peer.record:
            recorded = cursors.with_peer_record(
                recorded, peer.org, peer.host, replace(peer.record, acknowledged=peer.acknowledged)
            )
    return recorded
