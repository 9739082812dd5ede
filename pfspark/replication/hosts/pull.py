"""Pull a peer's messages, with the change rows and bodies that this lake lacks. The rules are in `rules.transfer`."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial

from pyspark.sql import DataFrame

from pfspark.content.body_transfer import (
    HASHES,
    Period,
    copy_bodies,
    copy_from_period,
    lacking_hashes,
    offered_content,
    stored_hashes,
)
from pfspark.content.stored_blocks import hashes_of, in_pages, lacking_blocks, listed_blocks
from pfspark.errors import DamageError, LakeError
from pfspark.model import blocks
from pfspark.model.constants import MAX_TIME, Entry, Flag, MessageType, Reason
from pfspark.model.keys import MESSAGE_KEY
from pfspark.replication.hosts.access import PeerError, is_local_failure, read_peer
from pfspark.replication.hosts.peer_state import committed_state
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.polling import READ_ERRORS, REMEDY, sealed_rounds
from pfspark.replication.hosts.topology import Hosts
from pfspark.replication.hosts.verification import CNSET_TABLES, Rounds, Verified, intact_rows, require_intact, rounds_of
from pfspark.replication.recovery import store_keys
from pfspark.replication.state import SCHEMAS, ReplicationState, organizations, times
from pfspark.replication.tree_rebuild import of_hierarchy
from pfspark.rules import addressing, receiving, sending, status, transfer, transitions
from pfspark.rules import state as state_rules
from pfspark.rules.blocks import large_bodies
from pfspark.rules.dataframe_ops import BY_RANGES, in_ranges, materialized, union_all
from pfspark.spark.data.conversion import schema_of, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import EAGER_ROWS, PUSHED_KEYS, Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.graph.pushdown import narrowed
from pfspark.spark.jobs.watchdog import report_progress
from pfspark.storage.failures import as_damage_error, is_inaccessible, short_cause
from pfspark.storage.rounds import cursors
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)

MESSAGES = schema_of("messages", ("round",))
CHANGE_ROUNDS = struct("org string, folder string, origin string, cn bigint, round bigint")
ROUND_TIMES = struct("round bigint, kind string, turns array<struct<org:string,now:timestamp>>, began timestamp, ended timestamp")
EARLIER_ROUNDS = 1_000
"""How far back a peer's ledger is read to date its bodies. Those that this misses are searched by hash alone."""


@dataclass(frozen=True)
class Offer:
    """A peer's unread messages, before anything is copied.

    Attributes:
        peer: The peer.
        snapshot: The round up to which the messages were read.
        messages: The messages to local stores, with the peer's round numbers and times, and any statuses that were read.
        replies: Those of them that answer a delete-pending replica.
        wanted: The ranges that the messages carry and that the recipients have not applied.
        announced: The hierarchy changes in these ranges.
    """

    peer: Peer
    snapshot: Snapshot
    messages: Relation
    replies: Relation
    wanted: Relation
    announced: Relation


@dataclass(frozen=True)
class Pulled:
    """The rows that a round adds to three tables. The bodies of the carried changes are already committed."""

    messages: Relation
    changes: Relation
    in_flight: Relation


class Puller:
    """Pulls for one round of one organization. Run each method through `access.read_peer`, which attributes its failures."""

    def __init__(
        self, snapshot: Snapshot, state: ReplicationState, org: str, hosts: Hosts, now: datetime, *, dry_run: bool
    ) -> None:
        """`snapshot` and `state` are this lake's. A dry run verifies bodies without writing them, and reads no blocks."""
        self._snapshot, self._state, self._evaluator, self._dry_run = snapshot, state, state.evaluator, dry_run
        self._org, self._hosts, self._clocks = org, hosts, times({org: now}).node
        self._local = store_keys({org: hosts.stores_of(hosts.local)}).node

    def offer(self, peer: Peer) -> Offer:
        """Read a peer's unread messages and, in an outage, its status. Raises one of `READ_ERRORS` if either lake fails."""
        assert peer.snapshot is not None
        peer_stores = store_keys({self._org: self._hosts.stores_of(peer.host)}).node
        unread = self._unread_messages(peer)
        addressed = transfer.addressed_to_local(unread.node, local=self._local, hosted=peer_stores)
        messages, carriers = _output_and_input(addressed, unread)
        own_entries = state_rules.own_rows(self._state.node("state"), replicas=self._state.node("replicas"))
        applied = state_rules.ranges_of(own_entries, entry=Entry.APPLIED)
        wanted = receiving.new_ranges(transfer.carried_ranges(carriers), applied=applied)
        replies = transfer.of_type(messages, type=MessageType.STATUS, flag=Flag.DELETE_PENDING)
        results = self._evaluator.run_all(
            {"messages": messages, "replies": replies, "wanted": wanted, "hierarchy": of_hierarchy(wanted)}
        )
        hierarchy = results.pop("hierarchy")
        announced = self._evaluator.run_or_plan(in_ranges(self._offered_changes(peer, hierarchy).rows.node, hierarchy.node))
        offer = Offer(peer, peer.snapshot, announced=self._evaluator.run(announced.node), **results)
        # A backfill of the hierarchy can add replicas, which an earlier status has not covered.
        if peer.has_new_outage or (peer.outages and not offer.announced.is_empty and self._has_responses(offer)):
            statuses = self._read_statuses(offer, held=union_all(applied, offer.wanted.node))
            read = transfer.addressed_to_local(statuses.node, local=self._local, hosted=peer_stores)
            return replace(offer, messages=self._evaluator.run(union_all(offer.messages.node, read)))
        return offer

    def _read_statuses(self, offer: Offer, held: DataFrame) -> Relation:
        """Return a status from each of the peer's replicas that has changes which are not `held` here.

        A status request would reveal the same, but only after the peer's next round. Until then, this host would show no gap.
        """
        source, local = offer.snapshot, self._state
        receivers = transfer.receiving_replicas(local.node("replicas"), offer.announced.node, local=self._local)
        try:
            require_intact(self._evaluator, source, CNSET_TABLES)
            state = committed_state(source, local.materializer).restricted(organizations([self._org]))
            return self._evaluator.run(statuses_of(state, receivers=receivers, held=held, clocks=self._clocks))
        except READ_ERRORS as error:
            if is_local_failure(error, self._snapshot.tables, source.tables) or is_inaccessible(error):
                raise
            source.tables.last_round()  # fails if a file is missing only because the whole lake is
            logger.warning(
                "Cannot find out which changes of an unreachable host are at host %s: %s. They are backfilled after its next "
                "status message.", offer.peer.host, short_cause(error),
            )  # fmt: skip
            return Relation.empty(MESSAGES)

    def copy_offer(self, offer: Offer, offers: Sequence[Offer], sources: Sequence[Peer]) -> Pulled:
        """Copy and verify what an offer carries. Raises one of `READ_ERRORS` if either lake fails.

        Args:
            offer: The offer.
            offers: All offers of the round, whose hierarchy changes may add replicas.
            sources: The other readable peers, which may have a row or body that a backfill response lacks.
        """
        evaluator, state = self._evaluator, self._state
        announced = union_all(*(each.announced.node for each in offers))
        replicas = transfer.receiving_replicas(state.node("replicas"), announced, local=self._local)
        needed = evaluator.run(transfer.at_replicas(offer.wanted.node, replicas=replicas))
        known = evaluator.run(self._changes_in(state.relation("changes"), needed))
        lacking = needed if known.is_empty else self._lacking(needed, known)
        offered, damage = self._offered_changes(offer.peer, lacking)
        if damage:
            logger.warning("Refusing changes from host %s: %s. %s.", offer.peer.host, damage, REMEDY)
        added = from_sender = self._new_changes(offered, lacking, known)
        if sources and not lacking.is_empty and self._has_responses(offer):
            for peer in sources:
                added = added.union(self._changes_if_readable(peer, self._lacking(lacking, added), known))
        changes = added.union(known).node
        is_bulk = added.rows is None and added.estimated_rows > PUSHED_KEYS  # then a later shuffle removes repeats
        results = evaluator.run_all(
            {
                **({} if is_bulk else {"hashes": transfer.body_hashes(changes)}),
                "large": large_bodies(changes, threshold=blocks.LAYOUT.threshold),
                "incomplete": transfer.incomplete_ranges(needed.node, changes=changes),
                "without_replica": transfer.outside_replicas(offer.wanted.node, needed=needed.node),
            }
        )
        hashes = evaluator.plan(transfer.referenced_hashes(changes)) if is_bulk else results["hashes"]
        # The bodies of known changes are usually stored already, however recently the peer added them.
        new = needed if known.is_empty and added.count == from_sender.count else None
        failed = self._copy_bodies(offer, hashes, sources, new)
        failed = union_all(failed, self._copy_large_bodies(offer, results["large"], sources, new).node)
        checked = transfer.split_refused(
            transfer.refuse_without_replica(offer.messages.node, without_replica=results["without_replica"].node),
            refused=self._refused_ranges(needed.node, results["incomplete"].node, changes, failed),
        )
        arrived = transfer.mark_arrived(checked, stale=self._stale_replies(offer), clocks=self._clocks)
        messages, deliverable = _output_and_input(arrived, offer.messages)
        in_flight = transitions.in_flight_update(deliverable, Relation.empty(schema_of("receipts")).node)
        pulled = evaluator.run_all({"messages": messages, "in_flight": in_flight})
        return Pulled(pulled["messages"].select(MESSAGES), added, pulled["in_flight"])

    def _unread_messages(self, peer: Peer) -> Relation:
        """Return the intact messages after the cursor. An unreadable file fails the pull, because the peer can repair that."""
        assert peer.snapshot is not None
        rounds = Rounds(peer.unread_after + 1, peer.snapshot.row.round)
        try:
            unread, damage = intact_rows(self._evaluator, peer.snapshot, "messages", rounds)
        except READ_ERRORS as error:
            if (unreadable := self._damage_at(peer.snapshot, "messages", error)) is None:
                raise
            raise LakeError(f"its file messages/{unreadable.file} is missing or corrupt. {REMEDY}") from None
        if damage:  # waiting would hold up all later messages, and the protocol recovers from lost ones
            logger.warning("Refusing messages from host %s: %s. Their changes will be backfilled. %s.", peer.host, damage, REMEDY)
        return unread

    def _changes_in(self, changes: Relation, ranges: Relation) -> DataFrame:
        """Select by ranges. The input is narrowed here, so that cached rows and lazy plans benefit too."""
        return in_ranges(narrowed(changes.select(SCHEMAS["changes"]), ranges, BY_RANGES).node, ranges.node)

    def _lacking(self, ranges: Relation, changes: Relation) -> Relation:
        """Return the parts of the ranges that have no row in `changes`."""
        incomplete = transfer.incomplete_ranges(ranges.node, changes=changes.node)
        return self._evaluator.run(transfer.without_changes(incomplete, changes=changes.node)).select(ranges.columns)

    def _has_responses(self, offer: Offer) -> bool:
        """The source ranking knows nothing about damage, so every retry of a backfill could choose the same damaged copy."""
        kinds = MessageType.CONTENT_RESPONSE, MessageType.HIERARCHY_RESPONSE
        responses = union_all(*(transfer.of_type(offer.messages.node, type=kind) for kind in kinds))
        return not self._evaluator.run(responses).is_empty

    def _offered_changes(self, peer: Peer, ranges: Relation) -> Verified:
        """Return a peer's intact changes in the ranges, possibly with others of the same rounds.

        A large result is a plan, so that only the new changes go to scratch storage.
        """
        assert peer.snapshot is not None
        evaluator, nothing = self._evaluator, Relation.empty(schema_of("changes"))
        try:
            if ranges.is_empty or (rounds := peer.snapshot.optimistically(partial(self._locate, peer, ranges))) is None:
                return Verified(nothing, None)
            rows, damage = intact_rows(evaluator, peer.snapshot, "changes", rounds)
        except READ_ERRORS as error:
            if (unreadable := self._damage_at(peer.snapshot, "changes", error)) is None:
                raise
            return Verified(nothing, f"its file changes/{unreadable.file} is missing or corrupt")
        # A filter on uncached rows would read them from the peer again.
        return Verified(narrowed(rows, ranges, BY_RANGES) if rows.is_cached else rows, damage)

    def _locate(self, peer: Peer, ranges: Relation, source: Snapshot) -> Rounds | None:
        """Find the rounds of a peer's changes. Most are sent as soon as they are made, and then no older file is opened."""
        report_progress()  # a query that failed because it was cancelled must not be repeated
        changes = source.relation("changes").select(CHANGE_ROUNDS)
        if changes.can_fetch:
            unread = changes.where(lambda column: column("round") > peer.unread_after)
            if (recent := narrowed(unread, ranges, BY_RANGES).fetched()).is_cached:
                incomplete = _incomplete_among(ranges.node, changes=recent.node)
                results = self._evaluator.run_all({"found": in_ranges(recent.node, ranges.node), "incomplete": incomplete})
                if results["incomplete"].is_empty:
                    return rounds_of(self._evaluator, results["found"])
        found = self._evaluator.run_or_plan(in_ranges(narrowed(changes, ranges, BY_RANGES).fetched().node, ranges.node))
        return rounds_of(self._evaluator, found)

    def _new_changes(self, offered: Relation, ranges: Relation, known: Relation) -> Relation:
        return self._evaluator.run(_new_in_ranges(offered.node, ranges=ranges.node, known=known.node, clocks=self._clocks))

    def _changes_if_readable(self, peer: Peer, ranges: Relation, known: Relation) -> Relation:
        def read() -> Relation:
            return self._new_changes(self._offered_changes(peer, ranges).rows, ranges, known)

        try:
            if not ranges.is_empty:
                return read_peer(self._snapshot.tables, peer, read)
        except PeerError as error:
            logger.info("Cannot take changes from host %s instead: %s", peer.host, error)
        return Relation.empty(SCHEMAS["changes"])

    def _damage_at(self, source: Snapshot, table: str, error: Exception) -> DamageError | None:
        """Return the damage that an error shows in this table of a peer, or None if it has another cause."""
        damage = as_damage_error(error, table)
        if damage is None or damage.table != table or is_inaccessible(error):
            return None
        if is_local_failure(error, self._snapshot.tables, source.tables):
            return None
        source.tables.last_round()  # fails if the file is missing only because the whole lake is
        return damage

    def _copy_bodies(self, offer: Offer, hashes: Relation, sources: Sequence[Peer], new: Relation | None) -> DataFrame:
        """Copy the bodies that this lake lacks. Return the hashes of those that could not be copied, each with the reason.

        `new` has the ranges of their changes, if all are new here. Then a few bodies can be found without scanning all hashes.
        """
        evaluator = self._evaluator
        if hashes.is_empty:
            return transfer.failure_reasons(hashes.node, offered=hashes.node)
        try:
            if new is not None and hashes.estimated_rows <= PUSHED_KEYS:
                hashes = self._copy_recent(offer, hashes, new)
            failed = self._copy(offer.snapshot, lacking_hashes(evaluator, self._snapshot, hashes))
            offered = evaluator.run(stored_hashes(evaluator, offer.snapshot, failed).node)
        except (*READ_ERRORS, OverflowError) as error:
            invalid_time = f"a time in its `content` or ledger is out of range. {REMEDY}."
            damage = invalid_time if isinstance(error, OverflowError) else self._damage_at(offer.snapshot, "content", error)
            if damage is None:
                raise
            logger.warning("Refusing bodies from host %s as %s: %s", offer.peer.host, Reason.DAMAGED_BODY, damage)
            failed = offered = lacking_hashes(evaluator, self._snapshot, hashes)
        if not failed.is_empty and self._has_responses(offer):
            for peer in sources:
                failed = self._copy_if_readable(peer, failed)
        return transfer.failure_reasons(failed.select(HASHES).node, offered=offered.node)

    def _copy_large_bodies(self, offer: Offer, bodies: Relation, sources: Sequence[Peer], new: Relation | None) -> Relation:
        """Copy the blocks of the lists that `_copy_bodies` has stored. Return the incomplete bodies, each with the reason."""
        large = () if self._dry_run else self._evaluator.records(bodies, ["hash"])
        results = ({"hash": row["hash"], "reason": self._copy_blocks(offer, row["hash"], sources, new)} for row in large)
        return Relation.of((each for each in results if each["reason"]), f"{transfer.HASHES}, reason string")

    def _copy_blocks(self, offer: Offer, digest: str, sources: Sequence[Peer], new: Relation | None) -> str | None:
        """Copy the blocks of one body that this lake lacks. Return the reason if any is still missing."""
        evaluator = self._evaluator
        listed = listed_blocks(evaluator, offered_content(self._snapshot), digest)
        if not listed:  # without a list, the body is one row or has failed already
            return None if listed is None else str(Reason.DAMAGED_BODY)
        lacking = lacking_blocks(evaluator, self._snapshot, listed)
        if shortage := self._snapshot.tables.files.shortage(len(lacking) * blocks.LAYOUT.block_bytes):
            logger.warning("Refusing a file from host %s, because %s. Backfill will request it again.", offer.peer.host, shortage)
            return str(Reason.NO_SPACE)
        failures = (self._copy_bodies(offer, hashes_of(page), sources, new) for page in in_pages(lacking))
        return min((reason for each in failures for reason in evaluator.collect(each)["reason"].to_pylist()), default=None)

    def _copy_recent(self, offer: Offer, hashes: Relation, ranges: Relation) -> Relation:
        """Copy the bodies that the peer stored together with the changes in `ranges`. Return the other hashes."""
        if self._snapshot.fits_cache("content"):
            hashes = lacking_hashes(self._evaluator, self._snapshot, hashes)
        periods = self._likely_periods(offer, ranges)
        while not hashes.is_empty and (period := next(periods, None)):
            report_progress()  # a step that was cancelled must not begin to write
            hashes = copy_from_period(self._evaluator, offer.snapshot, self._snapshot, hashes, period, dry_run=self._dry_run)
        return hashes

    def _likely_periods(self, offer: Offer, ranges: Relation) -> Iterator[Period]:
        """Yield the times, by the peer's clock, at which it may have stored some bodies. The first costs no query."""
        yield cursors.from_micros(offer.peer.record.read_at), MAX_TIME
        yield offer.snapshot.optimistically(partial(self._ingestion_period, offer, ranges))

    def _ingestion_period(self, offer: Offer, ranges: Relation, source: Snapshot) -> Period:
        report_progress()  # a query that failed because it was cancelled must not be repeated
        changes = narrowed(source.relation("changes").select(CHANGE_ROUNDS), ranges, BY_RANGES).fetched()
        pulled = self._evaluator.run_or_plan(in_ranges(changes.node, ranges.node))
        known = rounds_of(self._evaluator, changes) if changes.is_cached else None
        first, last, _ = known or Rounds(offer.peer.unread_after, source.row.round)
        ledger = source.relation(LEDGER).where(Rounds(first - EARLIER_ROUNDS, last).condition).select(ROUND_TIMES).fetched()
        period = transfer.ingestion_period(pulled.node, ledger=ledger.node)
        [bounds] = self._evaluator.collect(self._evaluator.run_few(period, max_rows=1)).to_pylist()
        return bounds["first"], bounds["last"]

    def _copy(self, source: Snapshot, hashes: Relation) -> Relation:
        return copy_from(self._evaluator, source, self._snapshot, hashes, dry_run=self._dry_run)

    def _copy_if_readable(self, peer: Peer, hashes: Relation) -> Relation:
        assert peer.snapshot is not None
        try:
            return read_peer(self._snapshot.tables, peer, partial(self._copy, peer.snapshot, hashes))
        except (PeerError, OverflowError) as error:
            logger.info("Cannot take bodies from host %s instead: %s", peer.host, error)
            return hashes

    def _refused_ranges(self, needed: DataFrame, incomplete: DataFrame, changes: DataFrame, failed: DataFrame) -> DataFrame:
        """Return the needed ranges whose change row or body is unavailable, each with the reason."""
        absent = transfer.without_changes(incomplete, changes=changes)
        versions = transfer.changes_without_body(changes, failed=failed)
        bodyless = transfer.at_recipients(versions, needed=needed)
        held = state_rules.contents_of(self._state.node("state"), replicas=self._state.node("replicas"))
        revisions = union_all(*(sending.revisions(each, items=versions) for each in (changes, self._state.node("changes"))))
        contents = transfer.usable_ranges(union_all(held, needed), unusable=union_all(bodyless, absent))
        superseded = sending.superseded(revisions, ranges=bodyless, changes=versions, contents=contents)
        return union_all(absent, transfer.unless_superseded(bodyless, superseded=superseded))

    def _stale_replies(self, offer: Offer) -> DataFrame:
        replies = offer.replies
        # A reply whose ledger row is damaged has no echo, and counts as stale.
        rounds = {row["round"] for row in self._evaluator.records(replies, MESSAGE_KEY)}
        ledger = Relation.of((row.to_dict() for row in sealed_rounds(offer.snapshot, rounds)), schema_of(LEDGER))
        echo_key = cursors.key("echo", self._org, self._hosts.local)
        return transfer.stale_replies(replies.node, ledger=ledger.node, echo_key=echo_key, replicas=self._state.node("replicas"))


def statuses_of(peer: ReplicationState, *, receivers: DataFrame, held: DataFrame, clocks: DataFrame) -> DataFrame:
    """Return the messages that tell the local `receivers` what a peer's replicas can supply, if they lack any of it."""
    replicas = status.live_replicas(peer.node("replicas"))
    own = materialized(state_rules.own_rows(peer.node("state"), replicas=replicas))
    applied, empty, sent = (state_rules.ranges_of(own, entry=each) for each in (Entry.APPLIED, Entry.EMPTY, Entry.SENT))
    unsent = sending.unadvertised(sending.pending(applied, sent=sent, returned=sent, replicas=replicas), replicas=replicas)
    # An empty range is left out: without the relayed status of the others, it would be settled although they have its content.
    offered = materialized(state_rules.advertised(state_rules.contents(applied, empty=empty), unadvertised=unsent))
    recipients = transfer.lacking_recipients(offered, receivers=receivers, held=held)
    return addressing.read_status(recipients, offered=offered, replicas=replicas, clocks=clocks)


@rule(like="known", needs=("offered", "ranges"))
def _new_in_ranges(offered: DataFrame, *, ranges: DataFrame, known: DataFrame, clocks: DataFrame) -> DataFrame:
    """Select the new changes in one step, so that those in the ranges take no query and no scratch storage of their own."""
    return transfer.new_changes(in_ranges(offered, ranges).drop("round"), known=known, clocks=clocks)


@rule("ranges", needs=("ranges",))
def _incomplete_among(ranges: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return the incomplete ranges, given `changes` that may lie outside them, without waiting for a step that selects these."""
    return transfer.incomplete_ranges(ranges, changes=in_ranges(changes, ranges))


def _output_and_input(step: DataFrame, source: Relation) -> tuple[DataFrame, DataFrame]:
    """Return an inline step on the rows of `source` as a graph output, and as the input of another step.

    A few rows are computed twice, so that the other step need not wait for a query.
    """
    output = materialized(step)
    return output, step if source.is_cached and source.estimated_rows <= EAGER_ROWS else output


def copy_from(evaluator: Evaluator, source: Snapshot, target: Snapshot, hashes: Relation, *, dry_run: bool = False) -> Relation:
    """Run `copy_bodies` as part of a step of `access.read_peer`."""
    report_progress()  # a step that was cancelled must not begin to write
    return copy_bodies(evaluator, source, target, hashes, dry_run=dry_run)
