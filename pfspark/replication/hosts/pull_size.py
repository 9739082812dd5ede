"""Estimate of the next pull, read from the peers' unread messages before Spark starts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import wait
from functools import partial

from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import PATIENCE_S
from pfspark.replication.hosts.topology import Hosts
from pfspark.spark.data.matches import GreaterThan, Matches
from pfspark.spark.jobs.watchdog import in_background
from pfspark.storage import backlog

BATCH_ROWS = 1_000
"""The messages that become Python objects at a time."""


def is_large(peers: Sequence[Peer], hosts: Mapping[str, Hosts]) -> bool:
    """Return whether the unread messages to this host carry many changes or large bodies.

    A peer that stalls or fails counts as having none. The pull that follows reports it.
    """
    reads = [in_background(partial(_unread, peer, hosts[peer.org])) for peer in peers if peer.has_unread]
    amounts = [read.result() for read in wait(reads, PATIENCE_S).done if read.exception() is None]
    return backlog.is_large_amount(sum(changes for changes, _ in amounts), sum(size for _, size in amounts))


def _unread(peer: Peer, hosts: Hosts) -> tuple[int, int]:
    """Return the number of changes and the size of the bodies, up to a large amount, or zeros if the read needs Spark."""
    if peer.snapshot is None:
        return 0, 0
    unread: Matches = {"org": peer.org, "round": GreaterThan(peer.unread_after)}
    messages = peer.snapshot.relation("messages", ["recipients", "carries", "bytes"], where=unread, avoid_spark=True).rows
    if messages is None:
        return 0, 0
    local, changes, size = {*hosts.stores_of(hosts.local)}, 0, 0
    for message in (row for batch in messages.to_batches(BATCH_ROWS) for row in batch.to_pylist()):
        if any(each["store"] in local for each in message["recipients"]):
            changes += sum(each["cn_max"] - each["cn_min"] + 1 for each in message["carries"] or ())
            size += message["bytes"] or 0
            if backlog.is_large_amount(changes, size):
                break
    return changes, size
