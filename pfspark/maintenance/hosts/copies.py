"""Which changes survive at other hosts. A change that is missing from one lake is lost only if no peer has or will get it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.maintenance.hosts.outbox import unpulled
from pfspark.query.state import store_state
from pfspark.query.state.hosts import readable_states
from pfspark.replication import losses, resubmission
from pfspark.replication.head import Head
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.replication.hosts.verification import CNSET_TABLES, require_intact
from pfspark.replication.state import ReplicationState
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.relation import Relation
from pfspark.storage.failures import short_cause

logger = logging.getLogger(__name__)

PeerSource = Callable[[], Sequence[Peer]]
"""Reads the peers. It is called only if they are needed, because an unreachable one can take a minute."""


@dataclass(frozen=True)
class PeerCopies:
    """The copies at the other hosts of an organization.

    Attributes:
        ranges: The rows of `losses.copies` for each peer that was read, including the messages that it has yet to pull.
        changes: The `changes` of each of these peers.
        unread: The hosts whose copies are unknown.
    """

    ranges: tuple[DataFrame, ...] = ()
    changes: tuple[DataFrame, ...] = ()
    unread: tuple[str, ...] = ()


def read_copies(head: Head, org: str, read_peers: PeerSource) -> PeerCopies:
    """Read the committed state of an organization's other hosts. Without hosts, nothing is read."""
    if org not in head.hosts:
        return PeerCopies()
    by_host: dict[str, tuple[DataFrame, DataFrame]] = {}
    for peer in read_peers():
        try:
            for peer_state in readable_states(head.state, org, [peer]).values():
                assert peer.snapshot is not None
                require_intact(head.state.evaluator, peer.snapshot, (*CNSET_TABLES, "in_flight", "changes"))
                # The peer's cursor and state come from one round, so each message is counted exactly once.
                copies = _copies(peer_state, unpulled(head, org, peer.host, peer.acknowledged))
                by_host[peer.host] = head.state.evaluator.run(copies).node, peer_state.node("changes")
        except READ_ERRORS as error:
            logger.warning("The replication state of host %s cannot be read: %s", peer.host, short_cause(error))
    unread = tuple(host for host in head.hosts[org].peers if host not in by_host)
    return PeerCopies(tuple(ranges for ranges, _ in by_host.values()), tuple(changes for _, changes in by_host.values()), unread)


def lost_edits(head: Head, org: str, ingested: Relation, changes: Relation, read_peers: PeerSource) -> Relation:
    """Return the `ingested` edit IDs of which no change remains at any host. `changes` has this lake's changes with these IDs.

    While a peer cannot be read, no edit counts as lost, because submitting it again could create a duplicate.
    """
    evaluator = head.state.evaluator
    absent = evaluator.run(resubmission.without_copy(ingested.node, changes=(changes.node,), copies=(_copies(head.state),)))
    if absent.is_empty:
        return absent
    peers = read_copies(head, org, read_peers)
    cause = f"host {' and '.join(peers.unread)} cannot be read"
    if not peers.unread:
        try:
            known = (changes.node, *peers.changes)
            return evaluator.run(resubmission.without_copy(absent.node, changes=known, copies=peers.ranges))
        except READ_ERRORS as error:
            cause = f"the changes of a peer cannot be read ({short_cause(error)})"
    logger.warning(
        "Some of these edits were submitted before, and a restore may have lost them. They are skipped, because %s. Submit them "
        "again when all hosts are reachable.", cause,
    )  # fmt: skip
    return Relation.empty(absent.columns)


def _copies(state: ReplicationState, *incoming: DataFrame) -> DataFrame:
    return losses.copies(state.node("state"), union_all(state.node("in_flight"), *incoming), replicas=store_state.replicas(state))
