"""Fetch bodies from the lakes of other hosts for a repair or a restore."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial

from pfspark.replication.hosts.access import PeerError, read_peer
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.pull import copy_from
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)


def fetch(evaluator: Evaluator, target: Snapshot, hashes: Relation, peers: Sequence[Peer]) -> None:
    """Append each body from the first peer that has an intact copy. A peer that fails or stalls is skipped with a warning.

    A peer whose messages are refused is still a source, because every body is verified against its hash.
    A local failure is raised.
    """
    for peer in {each.lake: each for each in peers}.values():
        if peer.snapshot is None:  # reading the peers has reported it
            continue
        try:
            hashes = read_peer(target.tables, peer, partial(copy_from, evaluator, peer.snapshot, target, hashes))
        except PeerError as error:
            logger.warning(
                "Cannot fetch bodies from host %s: %s. If any are still missing, fix the cause and run `pfspark audit --repair`.",
                peer.host, error,
            )  # fmt: skip
