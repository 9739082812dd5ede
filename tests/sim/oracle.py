"""A reference implementation of the replication rules on Python sets. The Spark engine's output must match it exactly.

It is written from the Exchange documentation, the rule book and the contracts, independently of the engine. A CNSet is a
frozenset of `(origin label, cn)`, and each phase of a round is a method. Every store acts only on its own state and on the
messages that it received. The code favors clarity over speed, and is meant for a few stores and a few thousand changes.

    records = play(scenario)

Where the sources leave the behavior open, it is interpreted as follows.

Delivery and sending:

- Whether a store is disconnected or down is evaluated in the sending round for the sender, and in the delivery round for the
  recipient.
- A change is due at a slot of its store's cycle, whichever round first reaches that slot. The schedule, the replica list and
  suspension are evaluated in that round.
- Under the schedule Never, a change is assigned no slot. Once the schedule has slots, the change is treated as ingested then.
- A folder's holders are its listed replicas and the delete-pending replicas that are not yet gone. 0x4 and delete-pending
  requests go to the listed replicas. Unsolicited 0x10 and 0x20 go to all holders, and 0x20 names the responders. A repeated
  request goes only to the stores that have not answered.
- A message relays nothing about a holder without reported state, not even its incarnation.
- A message for a folder without a live local replica produces a `refused` record if it carries content, and is otherwise ignored.

Backfill:

- Folders choose their sources independently. All of them use the last-requested times from before the round.
- Missing numbers that are empty at every holder that has them are settled immediately, without a request.
- If a delete-pending replica has a range, only the first timeout is shortened (to 5 minutes after the gap was detected).
- A source becomes unavailable when the first retry timeout of any request to it, in any folder, expires without a message from
  it.
- Under `catch_up = at_once`, an active replica requests the numbers that it has never requested from the peers that answer its
  status request in that round. A status request for the hierarchy also requests all that its sender has not reported.
- Full match and amount are computed over the whole open backfill array, but only the ranges that are due are requested.

Status:

- A store receives one 0x10 response per folder and round, however many requests it sent. A store without a live replica does not
  respond.
- A repeated status goes to all holders. Its timer starts whenever no timer is running and a listed replica is reported to lack
  changes that this replica advertises.
- On startup, whether a replica seems to have gaps is decided before that round's messages are applied.

Removal:

- A delete-pending replica that obtains its proof in a round requests nothing more in that round. Any replica that was active when
  it responded can provide proof, and numbers settled as empty in that round need none. A response is proof only in the round in
  which it is received, so several responses combine only within one round. A replica without proof asks again.
- A delete-pending request is repeated at the backfill timeouts to stores that have not responded, and `delete_pending_timeout`
  after a response that lacks changes. Stores that leave the replica list are no longer asked, and stores that
  rejoin it are asked from the start. A replica that is itself delete pending responds with a plain status.
- A replica that is listed again before erasure becomes active in the same incarnation and requests status. A delete-now replica
  accepts and answers nothing.
- A deleted folder's replicas are erased immediately, without preserving their content.
- Erasure requires that active or delete-pending replicas elsewhere hold every number that is not empty in the erased replica.
- `gone` overrides any earlier-stamped value of that replica's entry, whichever change contains it. If a store holds only
  automatic changes of a folder, the newest one is the folder's object. A replica list that would be empty keeps the entry with
  the highest stamp, preferring removed entries to gone ones.
- A delete-pending replica that its replica list does not show as removed (a whole-object merge overrode the entry, or the store
  was restored to before it was gone) records its removal as an automatic change, before the round's edits. Otherwise no peer
  would treat it as a holder.
- Suspension does not hold back messages from a delete-pending replica, or requests to a replica that was delete pending when the
  round began. Other content requests wait at the recipient, and are lost if it is disconnected or down. Suspension does hold back
  a delete-pending replica's requests to the remaining replicas.
- A delete-pending replica that restarts asks the remaining replicas again if the policy requests status on startup. While it
  awaits erasure, unsolicited and repeated status messages are dropped, not deferred.

Items and properties:

- An item expires as a whole, by the time of its winning version. Deletions never expire.
- Maintenance is the last phase of a round. A store that was down runs the missed maintenance when it comes up, for the folders
  that already had an age limit. A limit set in the maintenance round applies. A new replica's first maintenance is the next one
  after its creation.
- An edit with a base derives only from that version. The base may be any version of the item, even one that the store lacks.
  A version of the same round can be named only at its own store, and only by its step.
- An edit by name changes nothing if its store holds a newer version of that name that it made itself.
- A conflict is more than one undominated version, including deletions. Under conflict method 1 the flag is not set, but the
  losers are still listed.
- Properties are text: sizes in bytes, durations such as `2d`, `none`, and `deleted` = `true`. The root is the empty parent.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any

from pfspark import cntext
from pfspark.cntext import label
from pfspark.config.schedules import Schedule, format_slots, parse_schedule
from pfspark.errors import UsageError
from pfspark.model.constants import (
    BIGINT_LIMIT,
    CHANGE_MESSAGE_TYPES,
    DELETED,
    HIERARCHY,
    LIVE,
    MAX_DURATION_S,
    MAX_FOLDER_DEPTH,
    NAME,
    PARENT,
    PRIORITIES,
    REPLICA_PREFIX,
    ROOT,
    Action,
    Flag,
    Listing,
    MessageType,
    Reason,
    ReplicaStatus,
)
from pfspark.model.units import parse_duration, show_duration
from pfspark.sim.scenario import Scenario
from pfspark.sim.steps import Step

JsonRecord = dict[str, Any]
Number = tuple[str, int]
Numbers = frozenset[Number]
ReportedSets = dict[str, tuple[Numbers, Numbers]]  # replica label -> (applied numbers, empty numbers)
Stamp = tuple[datetime, tuple[bytes, int], int]
Properties = dict[str, tuple[str, Stamp]]

NONE: Numbers = frozenset()
TICK = timedelta(microseconds=1)
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MESSAGE_ORDER = tuple(MessageType(code) for code in ("0x2", "0x4", "0x8", "0x80000002", "0x80000004", "0x10", "0x20"))
STATUS_REQUEST_REPEATS = 3  # for an ordinary status request, not a delete-pending one
label_key, split_label = cache(cntext.label_key), cache(cntext.split_label)


def play(scenario: Scenario) -> Iterator[JsonRecord]:
    """Run a scenario and yield its JSON records in time order."""
    simulation = Simulation(scenario)
    steps = list(scenario.steps)
    for time in rounds(scenario):
        due = [step for step in steps if step.at <= time]
        del steps[: len(due)]
        yield from simulation.round(time, due)
    yield simulation.end()


def rounds(scenario: Scenario) -> Iterator[datetime]:
    """Yield the round times: start + k × interval, up to and including the end."""
    moment = scenario.start
    while moment <= scenario.end:
        yield moment
        moment += scenario.interval


# --- state ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, eq=False)
class Change:
    """A numbered change to an item or a folder (R26-R32)."""

    folder: str
    number: Number
    object: str
    action: Action
    made_at: datetime
    size: int = 0
    predecessors: Mapping[str, int] = field(default_factory=dict)
    properties: Properties = field(default_factory=dict)
    automatic: bool = False

    @property
    def stamp(self) -> Stamp:
        return self.made_at, label_key(self.number[0]), self.number[1]

    def covers(self, other: Change) -> bool:
        """Return whether this change is derived from `other`, directly or indirectly."""
        return self.predecessors.get(other.number[0], 0) >= other.number[1]


@dataclass(eq=False)
class Message:
    """A replication message. Every message includes the sender's state (R48)."""

    type: MessageType
    folder: str
    to: tuple[str, ...]
    carries: Numbers = NONE
    asks: Numbers = NONE
    responders: tuple[str, ...] = ()
    flags: frozenset[Flag] = frozenset()
    bytes: int = 0
    nth: int = 0  # sequence number among messages with the same sender, time, folder and type
    sender: str = ""
    label: str = ""
    at: datetime = datetime.min
    status: ReportedSets = field(default_factory=dict)


@dataclass
class BackfillEntry:
    """A missing number in the backfill array: its detection time, request count and last request time."""

    detected_at: datetime
    attempt: int = 0
    requested_at: datetime | None = None


@dataclass
class PendingStatusRequest:
    """A status request that awaits one responder."""

    requested_at: datetime
    attempts: int = 1
    answered_at: datetime | None = None


@dataclass
class Contact:
    """One store's record of a peer. A restore keeps the receive times and resets the request times."""

    last_received: datetime | None = None
    active: bool = False  # has sent changes (R123)
    last_requested: datetime | None = None  # the last backfill request to this peer (R108)
    last_requested_before: datetime | None = None  # the same as of the start of the round, so that folders choose independently
    unanswered_since: datetime | None = None  # the first unanswered request
    unavailable_at: datetime | None = None  # when the peer becomes unavailable unless it responds (R105)

    @property
    def awaits_response(self) -> bool:
        return self.unanswered_since is not None and (self.last_received is None or self.last_received <= self.unanswered_since)


@dataclass
class Replica:
    """A store's copy of a folder, with its replication state, backfill array and timers (R7, R79-R84).

    State reported by earlier incarnations of peers is kept but never read.
    """

    label: str
    status: ReplicaStatus = ReplicaStatus.ACTIVE
    status_before: ReplicaStatus = ReplicaStatus.ERASED  # the status at the start of the round
    issued: int = 0
    applied: Numbers = NONE
    empty: Numbers = NONE
    sent: Numbers = NONE
    ingested_at: dict[Number, datetime] = field(default_factory=dict)
    reported: ReportedSets = field(default_factory=dict)
    incarnations: dict[str, int] = field(default_factory=dict)
    array: dict[Number, BackfillEntry] = field(default_factory=dict)
    responder_rule: str = ""  # the responders option of a status request that is waiting to be sent
    status_requests: dict[str, PendingStatusRequest] = field(default_factory=dict)
    awaited: frozenset[str] = frozenset()  # the keys of `status_requests` at the start of the round
    pending_since: datetime | None = None
    responses: dict[str, tuple[str, Numbers, datetime]] = field(default_factory=dict)
    status_due: datetime | None = None
    proven: bool = False  # whether other replicas hold all content of this delete-pending replica
    removal_announced_at: datetime | None = None
    gone_since: datetime | None = None
    repeat_due: datetime | None = None
    repeat_wait: timedelta = timedelta(0)
    has_age_limit: bool = False  # as of the last round that the store ran

    @property
    def incarnation(self) -> int:
        return split_label(self.label)[1]

    @property
    def live(self) -> bool:
        return self.status in LIVE

    def own(self, numbers: Numbers) -> Numbers:
        """Return the numbers that this store issued, in any incarnation."""
        store = split_label(self.label)[0]
        return frozenset(number for number in numbers if split_label(number[0])[0] == store)

    @property
    def unsent(self) -> Numbers:
        """The store's own numbers that no message has carried yet (R80)."""
        return self.own(self.applied - self.sent)

    @property
    def advertised(self) -> Numbers:
        """The advertised CNSet. A delete-pending replica also advertises its unsent changes."""
        return self.applied - self.unsent if self.status == ReplicaStatus.ACTIVE else self.applied

    def mark_delete_now(self) -> None:
        """Enter the delete-now status: wait for maintenance and make no more requests."""
        self.status = ReplicaStatus.DELETE_NOW
        self.array, self.status_requests, self.repeat_due = {}, {}, None

    def current_label(self, name: str) -> str:
        """Return the label of the latest known incarnation of a peer's replica."""
        return label(name, self.incarnations.get(name, 1))

    def reported_by(self, name: str) -> tuple[Numbers, Numbers]:
        return self.reported.get(self.current_label(name), (NONE, NONE))

    def available_from(self, name: str) -> Numbers:
        held, empty = self.reported_by(name)
        return held - empty


@dataclass(frozen=True)
class FolderView:
    """A folder as one store sees it."""

    properties: Properties
    listing: dict[str, Listing]
    path: str
    deleted: bool

    def text(self, name: str) -> str | None:
        return self.properties[name][0] if name in self.properties else None


@dataclass
class Server:
    """A store: its replicas, its view of the hierarchy and its peer contacts."""

    name: str
    replicas: dict[str, Replica] = field(default_factory=dict)
    contacts: dict[str, Contact] = field(default_factory=lambda: defaultdict(Contact))
    tree: dict[str, FolderView] = field(default_factory=dict)
    edits: list[Step] = field(default_factory=list)
    inbox: list[Message] = field(default_factory=list)
    outbox: list[Message] = field(default_factory=list)
    maintained: datetime = datetime.min
    cut: bool = False
    down: bool = False
    started: bool = False

    def live_replicas(self) -> list[tuple[str, Replica]]:
        return [(folder, replica) for folder, replica in self.replicas.items() if replica.live]

    def backup(self) -> tuple[Any, ...]:
        """Return a copy of the state that a restore replaces."""
        return deepcopy((self.replicas, self.contacts))


class Refused(Exception):
    """An edit that the rules reject."""


# --- the organization -------------------------------------------------------------------------------------------------


class Simulation:
    """One simulated organization, with a method for each phase of a round."""

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.policy = scenario.policy
        self.now = self.time = scenario.start  # `now` is the organization's clock; `time` is scenario time
        self.skew = timedelta(0)
        self.rounds = 0
        self.suspended = False
        self.directory = {store.name: store for store in scenario.stores}
        self.links = {(link.from_site, link.to_site): link for link in scenario.links}
        self.servers = {name: Server(name) for name in sorted(self.directory, key=str.encode)}
        self.changes: dict[tuple[str, Number], Change] = {}
        self.versions: dict[tuple[str, str], list[Change]] = defaultdict(list)
        self.trees: dict[Numbers, dict[str, FolderView]] = {}
        self.names: dict[tuple[str, str], str] = {}
        self.created: dict[int, str] = {}  # step number -> ID of the folder or item that it created
        self.revised: dict[tuple[int, str], str] = {}  # the version that a step made of an item
        self.made_in: dict[tuple[str, Number], datetime] = {}  # the time of each change's round, by folder and number
        self.max_incarnation: dict[tuple[str, str], int] = {}  # by (store, folder)
        self.automatic: set[Stamp] = set()
        self.in_flight: list[tuple[datetime, str, Message]] = []
        self.backups: dict[int, tuple[Any, ...]] = {}  # restore step number -> the state to restore
        self.records: list[JsonRecord] = []
        self._initialize()

    def _initialize(self) -> None:
        """Build the initial state, in which all changes are fully replicated and all stores know it."""
        first = self.scenario.stores[0].name
        ids = {folder.path: f"{first}:{cn}" for cn, folder in enumerate(self.scenario.folders, 1)}
        for place, folder in enumerate(self.scenario.folders, 1):
            parent, _, name = folder.path.rpartition("/")
            values = {NAME: name, PARENT: ids.get(parent, ROOT), **folder.properties}
            values |= {REPLICA_PREFIX + store: Listing.LISTED for store in folder.replicas}
            self._record_folder(ids[folder.path], (first, place), Action.CREATE_FOLDER, self.now, {}, values)
            for number in _to_numbers(folder.holds):
                self._record(Change(ids[folder.path], number, _id(number), Action.POST, self.now, size=1024))
            self._add_initial_replicas(ids[folder.path], folder.replicas, _to_numbers(folder.holds))
        everywhere = tuple(self.servers)
        self._add_initial_replicas(HIERARCHY, everywhere, frozenset((first, place) for place in range(1, len(ids) + 1)))
        for server in self.servers.values():
            server.tree = self.hierarchy_at(server)
            server.maintained = self._last_maintenance()
            self._record_age_limits(server)
        self.night = self._last_maintenance()
        self._take_backups()

    def _take_backups(self) -> None:
        for step in self.scenario.steps:
            if step.verb == "restore" and (self.rounds == 0 or step.args["to"] >= self.time):
                self.backups[step.number] = self.servers[step.args["store"]].backup()

    def _add_initial_replicas(self, folder: str, stores: Iterable[str], held: Numbers) -> None:
        incarnations: dict[str, int] = {}
        for name, incarnation in (split_label(origin) for origin, _ in held):
            incarnations[name] = max(incarnation, incarnations.get(name, 1))
        for name in stores:
            replica = Replica(label(name, incarnations.get(name, 1)), applied=held, incarnations=dict(incarnations))
            replica.sent = replica.unsent
            replica.issued = max((cn for origin, cn in held if origin == replica.label), default=0)
            replica.reported = {replica.current_label(other): (held, NONE) for other in stores if other != name}
            self.servers[name].replicas[folder] = replica
            self.max_incarnation[name, folder] = replica.incarnation

    def round(self, time: datetime, steps: list[Step]) -> list[JsonRecord]:
        """Run the round at scenario time `time` and return its records."""
        self.time = time
        self.skew = [self.skew, *(step.args["wrong"] for step in steps if step.verb == "clock")][-1]
        # a clock that was set back advances one tick
        self.now = max(time + self.skew, self.now + TICK if self.rounds else self.now)
        steps = [replace(step, at=step.at + self.skew) for step in steps]
        self.faults = self.scenario.fault_effects(self.time)
        self.rounds += 1
        self.records = []
        shows = [table for step in steps for table in self.apply_step(step)]
        for contact in (contact for server in self.servers.values() for contact in server.contacts.values()):
            contact.last_requested_before = contact.last_requested
        for replica in (replica for server in self.servers.values() for replica in server.replicas.values()):
            replica.status_before, replica.awaited = replica.status, frozenset(replica.status_requests)
        self.deliver()
        running = [server for server in self.servers.values() if not server.down]
        before_sending = (
            self.request_startup_status,
            self.apply_messages,
            self.record_reported,
            self.announce_removals,
            self.intake,
            self.collect_proofs,
            self.detect_gaps,
            self.request_backfill,
            self.answer,
            self.exchange_status,
        )
        for phase in (*before_sending, self.complete_removals, self.pack, self.repeat_status, self.dispatch, self.maintain):
            for server in running:
                phase(server)
        self.night = self._last_maintenance()
        self._take_backups()
        refused = sorted((record for record in self.records if record["kind"] == "refused"), key=_refused_order)
        messages = [record for record in self.records if record["kind"] == "message"]
        return refused + sorted(messages, key=_message_order) + self.show(shows)

    # --- scenario steps ---------------------------------------------------------------------------------------------------

    def apply_step(self, step: Step) -> tuple[str, ...]:
        """Apply a fault or administrative step, or queue an edit at its store. Return the tables to show."""
        named = [self.servers[name] for name in step.args.get("stores", ())]
        match step.verb:
            case "cut" | "heal":
                for server in named:
                    server.cut = step.verb == "cut"
            case "down" | "up":
                for server in named:
                    server.started |= server.down and step.verb == "up"
                    server.down = step.verb == "down"
            case "suspend" | "resume":
                self.suspended = step.verb == "suspend"
            case "restore":
                self.restore(self.servers[step.args["store"]], self.backups[step.number])
            case "show":
                return tuple(step.args["what"])
            case "clock" | "why":
                pass
            case _:
                self.servers[step.args["store"]].edits.append(step)
        return ()

    def restore(self, server: Server, backup: tuple[Any, ...]) -> None:
        """Restore a store from a backup. Every replica starts a new incarnation and requests status (R132)."""
        contacts = server.contacts
        server.replicas, server.contacts = backup
        for name, contact in contacts.items():
            server.contacts[name].last_received, server.contacts[name].active = contact.last_received, contact.active
        for folder, replica in server.replicas.items():
            if replica.status != ReplicaStatus.ERASED:
                self._new_incarnation(server, folder, replica)
                replica.responder_rule = self.policy.responders_restore
        server.tree = self.hierarchy_at(server)

    def _new_incarnation(self, server: Server, folder: str, replica: Replica) -> None:
        self.max_incarnation[server.name, folder] = self.max_incarnation.get((server.name, folder), 0) + 1
        replica.label = label(server.name, self.max_incarnation[server.name, folder])
        replica.issued = 0
        delete_pending = replica.status == ReplicaStatus.DELETE_PENDING
        replica.pending_since, replica.responses, replica.status_requests = self.now if delete_pending else None, {}, {}

    # --- phases of a round ------------------------------------------------------------------------------------------------

    def deliver(self) -> None:
        """Deliver the messages that are due. Those for a store that is disconnected or down are lost (R59, R64)."""
        due = [delivery for delivery in self.in_flight if delivery[0] <= self.now]
        self.in_flight = [delivery for delivery in self.in_flight if delivery[0] > self.now]
        for server in self.servers.values():
            server.inbox = []
        for delivery in due:
            _, recipient, message = delivery
            server = self.servers[recipient]
            if server.down or server.cut:
                continue
            if self._is_deferred(server, message):
                self.in_flight.append(delivery)
            else:
                server.inbox.append(message)
                contact = server.contacts[message.sender]
                contact.last_received = self.now  # R105: any message makes the sender available again
                contact.active |= message.type in CHANGE_MESSAGE_TYPES

    def _is_deferred(self, server: Server, message: Message) -> bool:
        """Return whether suspension defers a message: a content request, unless its recipient is delete pending."""
        replica = server.replicas.get(message.folder)
        delete_pending = replica is not None and replica.status_before == ReplicaStatus.DELETE_PENDING
        asks_content = message.type == MessageType.BACKFILL_REQUEST and message.folder != HIERARCHY
        return self.suspended and asks_content and not delete_pending

    def request_startup_status(self, server: Server) -> None:
        """Request status after a restart if the policy requires it, using the state before delivery (R133, R134)."""
        if server.started and self.policy.startup_status != "off":
            for folder, replica in server.live_replicas():
                if folder == HIERARCHY or self.policy.startup_status == "all" or replica.array:
                    replica.responder_rule = replica.responder_rule or self.policy.responders_restore
        server.started = False

    def apply_messages(self, server: Server) -> None:
        """Apply hierarchy messages, then content against the updated hierarchy. Discard duplicates (R34, R73)."""
        for message in server.inbox:
            if message.folder == HIERARCHY:
                self._apply(server, message)
        self.refresh(server)
        accepted = []
        for message in server.inbox:
            reason = self._refusal_reason(server, message.folder)
            if not reason:
                accepted.append(message)
                if message.folder != HIERARCHY:
                    self._apply(server, message)
            elif message.type in CHANGE_MESSAGE_TYPES:
                self._refuse(server, "message", None, reason)
        server.inbox = accepted

    def _apply(self, server: Server, message: Message) -> None:
        replica = server.replicas[message.folder]
        fresh = message.carries - replica.applied
        replica.applied |= fresh
        replica.sent |= replica.own(message.carries)
        if fresh:
            self._restart_status_timer(replica)

    def _refusal_reason(self, server: Server, folder: str) -> Reason | None:
        """Return why the store accepts nothing for a folder, or None if it has a live replica."""
        if folder == HIERARCHY:
            return None
        if folder not in server.tree:
            return Reason.UNKNOWN_FOLDER
        if server.tree[folder].deleted:
            return Reason.FOLDER_DELETED
        replica = server.replicas.get(folder)
        return None if replica and replica.live else Reason.NO_REPLICA_HERE

    def record_reported(self, server: Server) -> None:
        """Record the state that messages report for their senders and relay for other stores (R75-R78)."""
        for message in server.inbox:
            incarnations = server.replicas[message.folder].incarnations
            numbers = [message.carries, message.asks, *(held for held, _ in message.status.values())]
            origins = {origin for each in numbers for origin, _ in each}
            for name, incarnation in map(split_label, {message.label, *message.status, *origins}):
                incarnations[name] = max(incarnation, incarnations.get(name, 1))
        for message in server.inbox:
            replica = server.replicas[message.folder]
            if message.label == replica.current_label(message.sender):
                for about, (held, empty) in message.status.items():
                    if split_label(about)[0] != server.name:
                        before = replica.reported.get(about, (NONE, NONE))
                        replica.reported[about] = before[0] | held, before[1] | empty

    def announce_removals(self, server: Server) -> None:
        """Record the removal of delete-pending replicas whose list entry was overridden by a merge or a restore.

        If this would leave the replica list empty, the replica that the list keeps stays active.
        """
        for folder, replica in server.live_replicas():
            if replica.status == ReplicaStatus.DELETE_PENDING:
                value, _ = server.tree[folder].properties.get(REPLICA_PREFIX + server.name, ("", None))
                if value != Listing.REMOVED:
                    self._set_own_listing(server, folder, Listing.REMOVED, self._newest_stamp(server, folder))
                    replica.removal_announced_at = self.now
        self.refresh(server)

    def intake(self, server: Server) -> None:
        """Apply pending edits in timestamp order, each against the current hierarchy and replica status (R11-R30).

        A clock that was set back can make this order differ from the order of submission.
        """
        for step in sorted(server.edits, key=lambda step: (step.at, step.number)):
            try:
                if not _has_valid_values(step):
                    raise Refused(Reason.BAD_VALUE)
                if step.verb in ("post", "modify", "delete", "upsert", "delete_by_name"):
                    self._edit_item(server, step)
                else:
                    self._edit_folder(server, step)
                    self.refresh(server)
            except Refused as refusal:
                self._refuse(server, "edit", step.number, refusal.args[0])
        server.edits = []

    def _edit_item(self, server: Server, step: Step) -> None:
        folder = self._folder_id(step.args["folder_ref"])
        if folder == HIERARCHY:
            raise Refused(Reason.UNKNOWN_FOLDER)
        reason = self._refusal_reason(server, folder)
        if reason or server.replicas[folder].status != ReplicaStatus.ACTIVE:  # clients are refused
            raise Refused(reason or Reason.NO_REPLICA_HERE)
        replica = server.replicas[folder]
        if step.verb == "post":
            for nth in range(1, step.args["count"] + 1):
                number = self._next_number(replica)
                self._ingest(replica, Change(folder, number, _id(number), Action.POST, step.at, step.args["size"]))
                self.created.setdefault(step.number, _id(number))
                if name := step.args["item"]:
                    self.names[folder, _id(number)] = f"{name} {nth}" if nth > 1 else name
            return
        if step.verb in ("upsert", "delete_by_name"):
            self._edit_by_name(server, step, folder)
            return
        ref = step.args["item_ref"]
        self._revise(step, replica, folder, ref if isinstance(ref, str) else self.created.get(ref, ""), Action(step.verb))

    def _edit_by_name(self, server: Server, step: Step, folder: str) -> None:
        replica, name = server.replicas[folder], step.args["name"]
        named = [item for item in self._items(replica, folder) if self.names.get((folder, item), item) == name]
        held = (each for item in named for each in self._held(replica, folder, item))
        if any(split_label(each.number[0])[0] == server.name and each.made_at > step.at for each in held):
            return
        live = [item for item in named if self.heads(replica, folder, item)[0].action != Action.DELETE]
        if step.verb == "upsert" and not live:
            item = _id(number := self._next_number(replica))
            self._ingest(replica, Change(folder, number, item, Action.POST, step.at, step.args["size"]))
            self.names[folder, item], self.revised[step.number, item] = name, item
        for item in live:
            if step.verb != "upsert" or item != live[0]:
                self._revise(step, replica, folder, item, Action.DELETE)
            elif self.heads(replica, folder, item)[0].size != step.args["size"]:
                self._revise(step, replica, folder, item, Action.MODIFY)

    def _revise(self, step: Step, replica: Replica, folder: str, item: str, action: Action) -> None:
        heads = self.heads(replica, folder, item)
        if not heads:
            raise Refused(Reason.UNKNOWN_ITEM)
        if step.args.get("base") is not None:
            heads = [self._base_of(step, replica, folder, item)]
        if heads[0].action == Action.DELETE:
            raise Refused(Reason.ITEM_DELETED)
        predecessors: dict[str, int] = {}
        for head in heads:  # without a base, derived from all undominated versions, which resolves a conflict
            for origin, cn in (*head.predecessors.items(), head.number):
                predecessors[origin] = max(cn, predecessors.get(origin, 0))
        size = 0 if action == Action.DELETE else step.args["size"]
        number = self._next_number(replica)
        self._ingest(replica, Change(folder, number, item, action, step.at, size, predecessors))
        self.revised[step.number, item] = _id(number)

    def _base_of(self, step: Step, replica: Replica, folder: str, item: str) -> Change:
        """Return the version that an edit names as its base, unless the replica has itself made a version since."""
        named = step.args["base"]
        wanted = named
        if named.startswith("step "):
            made_by = int(named.removeprefix("step "))
            wanted = self.revised.get((made_by, item), self.created.get(made_by))
        base = next((each for each in self.versions[folder, item] if _id(each.number) == wanted), None)
        is_own_edit = base is not None and base.number[0] == replica.label and named.startswith("step ")
        if base is None or (self.made_in.get((folder, base.number)) == self.now and not is_own_edit):
            raise Refused(Reason.UNKNOWN_BASE)
        own = (each for each in self._held(replica, folder, item) if each.number[0] == replica.label)
        if any(each is not base and not base.covers(each) for each in own):
            raise Refused(Reason.STALE_BASE)
        return base

    def _edit_folder(self, server: Server, step: Step) -> None:
        replica = server.replicas[HIERARCHY]
        args = step.args
        if step.verb == "create_folder":
            parent = ROOT if args["parent_ref"] is None else self._require_folder(server, args["parent_ref"])
            self._check_depth(server, parent, 1)
            number = self._next_number(replica)
            self.created[step.number] = folder = _id(number)
            values = {NAME: args["name"], PARENT: parent} | args["properties"]
            values |= {REPLICA_PREFIX + name: Listing.LISTED for name in args["replicas"]}
            self._record_folder(folder, number, Action.CREATE_FOLDER, self.now, {}, values)
            self._apply_own_number(replica, number)
            return
        folder = self._require_folder(server, args["folder_ref"])
        values = {}
        match step.verb:
            case "rename_folder":
                values = {NAME: args["name"]}
            case "move_folder":
                values = {PARENT: ROOT if args["to_ref"] is None else self._require_folder(server, args["to_ref"])}
                self._check_depth(server, values[PARENT], self._height(server, folder))
            case "delete_folder":
                values = {DELETED: True}
            case "set_folder":
                values = args["properties"]
            case "add_replica":
                values = {REPLICA_PREFIX + args["replica"]: Listing.LISTED}
            case "remove_replica":
                listed = self.listed(server, folder)
                if args["replica"] not in listed:
                    raise Refused(Reason.NOT_LISTED)
                if len(listed) == 1:
                    raise Refused(Reason.LAST_REPLICA)
                values = {REPLICA_PREFIX + args["replica"]: Listing.REMOVED}
        action = Action.DELETE_FOLDER if step.verb == "delete_folder" else Action.SET_FOLDER
        self._change_folder(server, folder, action, values)

    def _check_depth(self, server: Server, parent: str, levels: int) -> None:
        """Refuse the edit if `levels` more levels below `parent` would exceed the maximum depth."""
        alive = {folder: view.text(PARENT) or ROOT for folder, view in server.tree.items() if not view.deleted}
        record: list[str] = []
        while parent in alive and parent not in record:
            record.append(parent)
            parent = alive[parent]
        if len(record) + levels > MAX_FOLDER_DEPTH:
            raise Refused(Reason.TOO_DEEP)

    def _height(self, server: Server, folder: str) -> int:
        """Return the number of levels in a folder's subtree, ignoring deleted folders."""
        alive = {each: view.text(PARENT) for each, view in server.tree.items() if not view.deleted}
        visited, level, levels = {folder}, {folder}, 1
        while level := {each for each, parent in alive.items() if parent in level} - visited:
            visited |= level
            levels += 1
        return levels

    def _change_folder(
        self, server: Server, folder: str, action: Action, values: Mapping[str, Any], stamped: datetime | None = None
    ) -> None:
        """Record a folder change. Passing `stamped`, the time of the triggering decision, makes it automatic."""
        replica = server.replicas[HIERARCHY]
        made_at = stamped or max(self.now, self._newest_stamp(server, folder) + TICK)
        number = self._next_number(replica)
        before = server.tree[folder].properties
        self._record_folder(folder, number, action, made_at, before, values, automatic=stamped is not None)
        self._apply_own_number(replica, number)

    def _newest_stamp(self, server: Server, folder: str) -> datetime:
        """Return the time of the newest stamp that the store holds for a folder."""
        held = self._held(server.replicas[HIERARCHY], HIERARCHY, folder)
        return max(stamp[0] for change in held for _, stamp in [("", change.stamp), *change.properties.values()])

    def detect_gaps(self, server: Server) -> None:
        """Add reported but unapplied numbers to the backfill array, keeping each one's detection time (R76, R88)."""
        for folder, replica in server.live_replicas():
            missing = self.missing(server, folder)
            available = NONE.union(*(replica.available_from(name) for name in self.peers(server, folder)))
            settled = missing - available
            replica.applied |= settled
            replica.empty |= settled
            replica.sent |= replica.own(settled)
            for number in missing - settled:
                replica.array.setdefault(number, BackfillEntry(self.now))
            for number in replica.array.keys() & replica.applied:
                del replica.array[number]  # R90

    def request_backfill(self, server: Server) -> None:
        """Request each range whose timeout has expired from its best source (R91-R118, R151)."""
        for folder, replica in server.live_replicas():
            if replica.proven:
                continue
            missing = self.missing(server, folder)
            offers = {name: replica.available_from(name) & missing for name in self.peers(server, folder)}
            due = frozenset(number for number in missing if self._due(server, folder, number, offers) <= self.now)
            shares = self._assign_sources(server, missing, due, offers) if due else {}
            if answered := {name: offers[name] for name in offers if self._is_asked_at_once(server, folder, name)}:
                early = frozenset(number for number in missing - due if replica.array[number].attempt == 0)
                for source, asks in self._assign_sources(server, missing, early, answered).items():
                    shares[source] = shares.get(source, NONE) | asks
            for source, asks in shares.items():
                delete_pending = folder != HIERARCHY and server.tree[folder].listing[source] == Listing.REMOVED
                if delete_pending or folder == HIERARCHY or not self.suspended:
                    self._send_request(server, folder, source, asks, offers)

    def _is_asked_at_once(self, server: Server, folder: str, name: str) -> bool:
        """Return whether a peer answers a status request now, and the policy does not wait for the timeout after that."""
        replica = server.replicas[folder]
        answers = any(message.folder == folder and message.label == replica.current_label(name) for message in server.inbox)
        is_awaited = replica.status == ReplicaStatus.ACTIVE and name in replica.awaited
        return self.policy.catch_up == "at_once" and is_awaited and answers

    def _due(self, server: Server, folder: str, number: Number, offers: Mapping[str, Numbers]) -> datetime:
        """Return when a number is next requested. This is recomputed in every round."""
        replica = server.replicas[folder]
        entry = replica.array[number]
        holders = [name for name in offers if number in offers[name]]
        if entry.requested_at is None and not set(holders) <= set(self.listed(server, folder)):
            return entry.detected_at + self.policy.delete_pending_timeout
        local = any(self._same_site(server, name) for name in holders)
        return (entry.requested_at or entry.detected_at) + self._timeout(local, entry.attempt)

    def _timeout(self, local: bool, attempt: int) -> timedelta:
        timeouts = self.policy.backfill_timeouts_local if local else self.policy.backfill_timeouts_remote
        return timeouts[min(attempt, 2)]

    def _send_request(self, server: Server, folder: str, source: str, asks: Numbers, offers: Mapping[str, Numbers]) -> None:
        replica = server.replicas[folder]
        for number in asks:
            entry = replica.array[number]
            entry.attempt, entry.requested_at = entry.attempt + 1, self.now
        contact = server.contacts[source]
        contact.last_requested = self.now
        retry_at = min(self._due(server, folder, number, offers) for number in asks)
        if not contact.awaits_response:
            contact.unanswered_since, contact.unavailable_at = self.now, retry_at
        contact.unavailable_at = min(contact.unavailable_at or retry_at, retry_at)
        server.outbox.append(Message(MessageType.BACKFILL_REQUEST, folder, (source,), asks=asks))

    def _assign_sources(
        self, server: Server, missing: Numbers, due: Numbers, offers: Mapping[str, Numbers]
    ) -> dict[str, Numbers]:
        """Assign each due number to the highest-ranked source that has it (R97-R118)."""
        ranked = sorted((name for name in offers if offers[name]), key=lambda name: self._rank(server, name, offers[name]))
        if self.policy.partial_sources == "last_group_then_cover":
            full = [name for name in ranked if offers[name] >= missing]
            last = max((self._group(server, name) for name in ranked), default=0)
            ranked = full[:1] or [name for name in ranked if self._group(server, name) == last] + ranked
        shares: dict[str, Numbers] = {}
        for name in ranked:
            if share := due & offers[name]:
                shares[name] = share
                due -= share
        return shares

    def _rank(self, server: Server, name: str, amount: Numbers) -> tuple[tuple[Any, ...], ...]:
        """Return a source's sort key, with one element per row of the policy's source order."""
        rank: list[tuple[Any, ...]] = []
        for row in self.policy.source_keys:
            *conditions, key = row.split()
            meets = all(self._meets(server, name, condition) for condition in conditions)
            rank.append((0, self._key(server, name, key, amount)) if meets else (1,))
        return tuple(rank)

    def _group(self, server: Server, name: str) -> int:
        """Return the index of the first group in the source order that the store belongs to (R108-R113)."""
        for index, row in enumerate(self.policy.source_keys):
            conditions = row.split()[:-1]
            if conditions and all(self._meets(server, name, condition) for condition in conditions):
                return index
        return 0

    def _meets(self, server: Server, name: str, condition: str) -> bool:
        same, link = self._same_site(server, name), self._link(server, name)
        return {
            "since_2000": self._version(name) >= 2000,
            "before_2000": self._version(name) < 2000,
            "same_site": same,
            "affinity": not same and link is not None,
            "no_affinity": not same and link is None,
        }[condition]

    def _key(self, server: Server, name: str, key: str, amount: Numbers) -> Any:
        contact = server.contacts[name]
        link = self._link(server, name)
        remote = not self._same_site(server, name)
        return {
            "unavailable": contact.awaits_response and contact.unavailable_at is not None and contact.unavailable_at <= self.now,
            "not_preferred": not self.directory[name].preferred,
            "cost": (link.cost if link else 1) if remote else 0,
            "delay": link.delay if link and remote else timedelta(0),
            "older_version": -self._version(name),
            "fewer": -len(amount),
            "longest_ago": _none_first(contact.last_requested_before),
            "store": name.encode(),
        }[key]

    def answer(self, server: Server) -> None:
        """Answer the backfill and status requests of current incarnations (R135, R67-R70)."""
        received = [message for message in server.inbox if server.replicas[message.folder].live]
        requests = [m for m in received if m.label == server.replicas[m.folder].current_label(m.sender)]
        asks: dict[tuple[str, str], Numbers] = {}
        for message in requests:
            if message.type == MessageType.BACKFILL_REQUEST:
                key = message.folder, message.label
                asks[key] = asks.get(key, NONE) | message.asks
            is_responder = message.type == MessageType.STATUS_REQUEST and server.name in message.responders
            if is_responder and message.folder == HIERARCHY and self.policy.catch_up == "at_once":
                key, hierarchy = (HIERARCHY, message.label), server.replicas[HIERARCHY]
                if lacking := hierarchy.advertised - hierarchy.reported_by(message.sender)[0]:
                    asks[key] = asks.get(key, NONE) | lacking
        answers: dict[tuple[str, str], set[Flag]] = {}
        for (folder, requester), requested in asks.items():
            replica, (peer, _) = server.replicas.get(folder), split_label(requester)
            if replica is None or not replica.live or requester != replica.current_label(peer):
                continue
            if available := requested & (replica.applied - replica.empty):
                type = MessageType.HIERARCHY_RESPONSE if folder == HIERARCHY else MessageType.CONTENT_RESPONSE
                self._send_changes(server, folder, type, (peer,), available)
            else:
                answers.setdefault((folder, peer), set())
        for message in requests:
            if message.type == MessageType.STATUS_REQUEST and server.name in message.responders:
                replica = server.replicas[message.folder]
                delete_pending = Flag.DELETE_PENDING in message.flags
                ahead = replica.advertised - replica.reported_by(message.sender)[0]
                if ahead or delete_pending or self.policy.answer_when == "always":
                    flags = answers.setdefault((message.folder, message.sender), set())
                    if delete_pending and replica.status == ReplicaStatus.ACTIVE:
                        flags.add(Flag.DELETE_PENDING)
                        if message.status[message.label][0] <= replica.applied:
                            flags.add(Flag.ACKNOWLEDGE)
        for (folder, peer), flags in answers.items():
            server.outbox.append(Message(MessageType.STATUS, folder, (peer,), flags=frozenset(flags)))

    def exchange_status(self, server: Server) -> None:
        """Send first and repeated status requests, and timer-driven status messages (R130-R137)."""
        for folder, replica in server.live_replicas():
            if replica.status == ReplicaStatus.DELETE_PENDING:
                self._poll_delete_pending(server, folder, replica)
            else:
                self._poll_active(server, folder, replica)
            self._send_unsolicited_status(server, folder, replica)
        for replica in server.replicas.values():
            if replica.status == ReplicaStatus.DELETE_NOW and replica.status_due and replica.status_due <= self.now:
                replica.status_due = None  # dropped, not deferred

    def _poll_active(self, server: Server, folder: str, replica: Replica) -> None:
        others = self.peers(server, folder)
        if replica.responder_rule:
            names = self._responders(server, folder, replica.responder_rule)
            replica.status_requests = {name: PendingStatusRequest(self.now) for name in names}
            replica.responder_rule = ""
            self._request_status(server, folder, others, names)
            return
        answered = {message.sender for message in server.inbox if message.folder == folder}
        replica.status_requests = {
            name: request for name, request in replica.status_requests.items() if name in others and name not in answered
        }
        silent = [name for name in replica.status_requests if self._timed_out(server, replica.status_requests[name], name)]
        for name in silent:
            request = replica.status_requests[name]
            replica.status_requests[name] = PendingStatusRequest(self.now, request.attempts + 1)
            if request.attempts == STATUS_REQUEST_REPEATS:
                del replica.status_requests[name]
        self._request_status(server, folder, silent, silent)

    def _timed_out(self, server: Server, request: PendingStatusRequest, name: str) -> bool:
        wait = self._timeout(self._same_site(server, name), request.attempts - 1)
        return request.requested_at + wait <= self.now

    def _poll_delete_pending(self, server: Server, folder: str, replica: Replica) -> None:
        """Poll the remaining replicas until one of them holds all changes."""
        if replica.responder_rule:  # restarted: responses sent in the meantime were lost
            replica.status_requests, replica.responder_rule = {}, ""
        replica.pending_since = replica.pending_since or self.now
        remaining = [name for name in self.listed(server, folder) if name != server.name]
        replica.status_requests = {name: request for name, request in replica.status_requests.items() if name in remaining}
        to_request = {}
        for name in remaining:
            request = replica.status_requests.get(name)
            if request is None:
                to_request[name] = PendingStatusRequest(self.now)
            elif request.answered_at is None and self._timed_out(server, request, name):
                to_request[name] = PendingStatusRequest(self.now, request.attempts + 1)
            elif request.answered_at and request.answered_at + self.policy.delete_pending_timeout <= self.now:
                to_request[name] = PendingStatusRequest(self.now)
        replica.status_requests |= to_request
        self._request_status(server, folder, to_request, to_request, Flag.DELETE_PENDING)

    def collect_proofs(self, server: Server) -> None:
        """Record the remaining replicas' responses to delete-pending requests."""
        for message in sorted(server.inbox, key=lambda message: message.at):
            replica = server.replicas[message.folder]
            is_response = message.type == MessageType.STATUS and Flag.DELETE_PENDING in message.flags
            request = replica.status_requests.get(message.sender)
            current = message.label == replica.current_label(message.sender)
            if is_response and current and replica.pending_since and message.at > replica.pending_since:
                replica.responses[message.sender] = message.label, message.status[message.label][0], self.now
                if request:
                    request.answered_at = self.now
        for _, replica in server.live_replicas():  # runs before unavailable numbers are settled, which need no proof
            replica.proven = replica.status == ReplicaStatus.DELETE_PENDING and self._proven(replica)

    def _proven(self, replica: Replica) -> bool:
        """Return whether active replicas have confirmed that they hold all of this replica's changes.

        A confirming replica that is later removed needs its own proof, so the changes stay safe.
        """
        use_union = self.policy.removal_rule == "union_holds_all"
        held = [
            numbers
            for name, (about, numbers, received_at) in replica.responses.items()
            if about == replica.current_label(name) and received_at == self.now
        ]
        if use_union:
            held = [NONE.union(*held)] if held else []
        return any(replica.applied <= numbers for numbers in held)

    def _request_status(self, server: Server, folder: str, to: Iterable[str], responders: Iterable[str], *flags: Flag) -> None:
        if to := tuple(to):
            type = MessageType.STATUS_REQUEST
            message = Message(type, folder, to, responders=tuple(responders), flags=frozenset(flags))
            server.outbox.append(message)

    def _responders(self, server: Server, folder: str, rule: str) -> list[str]:
        """Return the stores that must respond: all holders, the three best sources, or the list of R120-R128."""
        peers = self.peers(server, folder)
        replica = server.replicas[folder]
        missing = self.missing(server, folder)
        if rule == "three":
            return sorted(peers, key=lambda name: self._rank(server, name, replica.available_from(name) & missing))[:3]
        if rule == "all" or not peers:
            return peers
        near = [name for name in peers if self._same_site(server, name)]
        linked = [name for name in peers if self._meets(server, name, "affinity")]
        far = [name for name in peers if name not in near]
        near.sort(key=lambda name: (_none_first(server.contacts[name].last_requested_before), name.encode()))
        linked.sort(key=lambda name: (self._key(server, name, "cost", NONE), name.encode()))
        far.sort(key=lambda name: (self._key(server, name, "delay", NONE), name.encode()))
        active = [name for name in linked if server.contacts[name].active]
        chosen = list(dict.fromkeys([*near, *active, *linked, *far]))[:3]
        for name in chosen:
            if name in near:
                server.contacts[name].last_requested = self.now  # R122: move it to the back of the queue
        oldest = min(peers, key=lambda name: (self._listed_at(server, folder, name), name.encode()))
        return list(dict.fromkeys([*chosen, oldest]))

    def _listed_at(self, server: Server, folder: str, name: str) -> datetime:
        """Return when a replica was added, according to the replica list."""
        return self.scenario.start if folder == HIERARCHY else server.tree[folder].properties[REPLICA_PREFIX + name][1][0]

    def _send_unsolicited_status(self, server: Server, folder: str, replica: Replica) -> None:
        """Send the unsolicited status that is due after the last change (R136)."""
        if replica.status_due and replica.status_due <= self.now:
            replica.status_due = None
            self._status_to_all(server, folder)

    def repeat_status(self, server: Server) -> None:
        """Repeat the status while a peer is reported to lack advertised changes, including those sent in this round."""
        for folder, replica in server.live_replicas() if self.policy.status_again else ():
            self._repeat(server, folder, replica)

    def _repeat(self, server: Server, folder: str, replica: Replica) -> None:
        assert self.policy.status_again
        first, longest = self.policy.status_again
        peers = [name for name in self.listed(server, folder) if name != server.name]
        lacking = any(replica.advertised - replica.reported_by(name)[0] for name in peers)
        if replica.status_due or not lacking:
            replica.repeat_due = None
        elif replica.repeat_due is None:
            replica.repeat_due, replica.repeat_wait = self.now + first, first
        elif replica.repeat_due <= self.now:
            self._status_to_all(server, folder)
            replica.repeat_wait = min(2 * replica.repeat_wait, longest)
            replica.repeat_due = self.now + replica.repeat_wait

    def _status_to_all(self, server: Server, folder: str) -> None:
        if to := self.peers(server, folder):
            server.outbox.append(Message(MessageType.STATUS, folder, tuple(to)))

    def complete_removals(self, server: Server) -> None:
        """Move delete-pending replicas with proof to delete now, and mark them gone in the replica list.

        The entry is marked gone again if a store that did not know resets it to removed.
        """
        for folder, view in sorted(server.tree.items()):
            if (
                (server.name, folder) not in self.max_incarnation
                or REPLICA_PREFIX + server.name not in view.properties
                or view.deleted
            ):
                continue
            _, stamp = view.properties[REPLICA_PREFIX + server.name]
            replica = server.replicas.get(folder)  # None if the store was restored to before it had the replica
            if replica is None or not replica.live:
                if view.listing[server.name] == Listing.REMOVED:
                    self._set_own_listing(server, folder, Listing.GONE, stamp[0])
            elif replica.status == ReplicaStatus.DELETE_PENDING and replica.removal_announced_at != self.now and replica.proven:
                replica.mark_delete_now()
                replica.gone_since = self.now
                self._set_own_listing(server, folder, Listing.GONE, stamp[0])
        server.tree = self.hierarchy_at(server)

    def _set_own_listing(self, server: Server, folder: str, listing: Listing, decided: datetime) -> None:
        """Change the store's own list entry automatically, stamped just after the triggering decision."""
        values = {REPLICA_PREFIX + server.name: listing}
        self._change_folder(server, folder, Action.SET_FOLDER, values, stamped=decided + TICK)

    def pack(self, server: Server) -> None:
        """Send the store's unsent changes at its replication cycle (R43-R58)."""
        for folder, replica in server.live_replicas():
            unsent = replica.unsent  # after a missed cycle, everything that is waiting is sent
            if not any(self._slot_passed(server, folder, number) for number in unsent) or self._held_back(folder, replica):
                continue
            peers = tuple(name for name in self.listed(server, folder) if name != server.name)
            if peers:  # R45
                type = MessageType.HIERARCHY if folder == HIERARCHY else MessageType.CONTENT
                self._send_changes(server, folder, type, peers, unsent - replica.empty)
            replica.sent |= unsent

    def _slot_passed(self, server: Server, folder: str, number: Number) -> bool:
        """Return whether a cycle slot that the schedule allows has passed since the number was ingested."""
        replica = server.replicas[folder]
        store = self.directory[server.name]
        interval = store.interval or self.policy.interval
        schedule = parse_schedule(store.schedule or "always")
        if folder == HIERARCHY:
            schedule = parse_schedule("always")  # no schedule applies to the hierarchy, not even Never
        elif own := server.tree[folder].text("schedule"):
            schedule = parse_schedule(own)
        if not schedule and replica.status != ReplicaStatus.DELETE_PENDING:
            replica.ingested_at.pop(number, None)  # Never has no slots; the wait restarts once the schedule has some
            return False
        slots = -((self.scenario.start - replica.ingested_at.setdefault(number, self.now)) // interval)  # rounded up
        slot = self.scenario.start + slots * interval
        while slot <= self.now:
            if replica.status == ReplicaStatus.DELETE_PENDING or _is_open(schedule, slot):
                return True
            slot += interval
        return False

    def _send_changes(self, server: Server, folder: str, type: MessageType, to: tuple[str, ...], numbers: Numbers) -> None:
        """Pack changes next-fit in number order. An update above the size limit is sent alone (R49-R54)."""
        limit = self.directory[server.name].size_limit or self.policy.size_limit
        if folder != HIERARCHY and (own := server.tree[folder].text("size_limit")):
            limit = int(own)
        max_folders = self.policy.folders_per_hierarchy_message if folder == HIERARCHY else None
        batches: list[list[tuple[Change, int]]] = []
        for number in sorted(numbers, key=_number_order):
            change = self.changes[folder, number]
            size = self._size(server, change)
            batch = batches[-1] if batches else []
            folders = {each.object for each, _ in batch} | {change.object}
            if batch and sum(each for _, each in batch) + size <= limit and (max_folders is None or len(folders) <= max_folders):
                batch.append((change, size))
            else:
                batches.append([(change, size)])
        for batch in batches:
            carries = frozenset(change.number for change, _ in batch)
            server.outbox.append(Message(type, folder, to, carries, bytes=sum(size for _, size in batch)))

    def _size(self, server: Server, change: Change) -> int:
        """Return the body size of a change as sent, which is 0 for deletions and superseded versions."""
        if change.folder == HIERARCHY:
            return change.size
        held = self._held(server.replicas[change.folder], change.folder, change.object)
        return 0 if any(other.covers(change) for other in held) else change.size

    def dispatch(self, server: Server) -> None:
        """Attach the sender's end-of-round state to each message, and send them all together (R48, R57)."""
        sequence: Counter[tuple[str, MessageType]] = Counter()
        for message in sorted(server.outbox, key=_send_order):
            replica = server.replicas[message.folder]
            message.sender, message.label, message.at = server.name, replica.label, self.now
            sequence[message.folder, message.type] += 1
            message.nth = sequence[message.folder, message.type]
            message.status = {replica.label: (replica.advertised, replica.empty & replica.advertised)}
            if self.policy.relay_status:
                for name in self.peers(server, message.folder):
                    if any(replica.reported_by(name)):
                        message.status[replica.current_label(name)] = replica.reported_by(name)
            for name in message.to:
                if not server.cut:
                    link = self._link(server, name) if not self._same_site(server, name) else None
                    due = self.now + (link.delay if link else timedelta(0))
                    for late in self._delivery_delays(message, name):
                        self.in_flight.append((max(due + late, self.now + TICK), name, message))
            self.records.append(
                self._json_record("message", type=str(message.type))
                | {"from": server.name, "to": sorted(message.to, key=str.encode)}
                | self._folder_fields(server, message.folder)
                | {"carries": _text(message.carries)}
                | {"asks": _text(message.asks), "bytes": message.bytes}
                | self._priority(server, message.folder)
            )
        server.outbox = []

    def _delivery_delays(self, message: Message, recipient: str) -> Iterator[timedelta]:
        """Yield the extra delay of each delivered copy of a message, or nothing if it is lost in transit (R59, R64)."""
        lost, twice, late = self.faults.get((message.sender, recipient), (0, 0, timedelta(0)))
        id = f"{(self.now - EPOCH) // TICK:018d}/{message.label}/{message.type}/{message.folder}/{message.nth}"
        prefix = f"{self.scenario.seed}/{id}/{recipient}/"

        def draw(purpose: str) -> float:
            return int(hashlib.md5((prefix + purpose).encode()).hexdigest()[:8], 16) / 2**32

        if draw("lost") >= lost:
            for purpose in ("late", "late again") if draw("twice") < twice else ("late",):
                yield timedelta(seconds=int(draw(purpose) * (int(late.total_seconds()) + 1)))

    def _priority(self, server: Server, folder: str) -> JsonRecord:
        """Return the `priority` field of a message record, which is omitted for normal priority."""
        priority = server.tree[folder].text("priority") if folder in server.tree else None
        return {"priority": priority} if priority not in (None, "normal") else {}

    def maintain(self, server: Server) -> None:
        """Run the nightly maintenance: expire items and erase delete-now replicas."""
        is_night = self.night < self._last_maintenance()
        expirable = {
            folder for folder, replica in server.replicas.items() if folder != HIERARCHY and (replica.has_age_limit or is_night)
        }
        self._record_age_limits(server)
        if server.maintained >= self._last_maintenance():
            return
        server.maintained = self._last_maintenance()
        for folder, replica in server.replicas.items():
            # otherwise it waits for the next night
            if replica.status == ReplicaStatus.DELETE_NOW and replica.gone_since != self.now:
                others = [each.replicas[folder] for each in self.servers.values() if folder in each.replicas]
                elsewhere = NONE.union(*(other.applied for other in others if other.live))
                if server.tree[folder].deleted or replica.applied - replica.empty <= elsewhere:
                    server.replicas[folder] = Replica(replica.label, ReplicaStatus.ERASED)
            elif (
                replica.live and replica.status_before in LIVE and folder in expirable
            ):  # a new replica also waits for the next night
                replica.empty |= self._expired(server, folder, replica)

    def _record_age_limits(self, server: Server) -> None:
        for folder, replica in server.live_replicas():
            replica.has_age_limit = folder != HIERARCHY and self._age_limit(server, folder) is not None

    def _age_limit(self, server: Server, folder: str) -> timedelta | None:
        text = server.tree[folder].text("age_limit")
        return self.policy.age_limit if text is None else None if text == "none" else parse_duration(text)

    def _expired(self, server: Server, folder: str, replica: Replica) -> set[Number]:
        limit = self._age_limit(server, folder)
        expired: set[Number] = set()
        for item in self._items(replica, folder) if limit else ():
            winner = self.heads(replica, folder, item)[0]
            if winner.action != Action.DELETE and limit and winner.made_at + limit <= self.now:
                held = self._held(replica, folder, item)
                expired |= {change.number for change in held if change.action != Action.DELETE}
        return expired

    # --- a store's view of the hierarchy and items ------------------------------------------------------------------------

    def hierarchy_at(self, server: Server) -> dict[str, FolderView]:
        """Return the hierarchy that results from the store's hierarchy changes (R2, R5)."""
        numbers = server.replicas[HIERARCHY].applied
        if numbers not in self.trees:
            self.trees[numbers] = self._tree(numbers)
        return self.trees[numbers]

    def _tree(self, numbers: Numbers) -> dict[str, FolderView]:
        held: dict[str, list[Change]] = defaultdict(list)
        for number in numbers:
            change = self.changes[HIERARCHY, number]
            held[change.object].append(change)
        merged = {folder: self._merged(changes) for folder, changes in held.items()}
        tree = {}
        for folder, properties in merged.items():
            record = [folder]
            while (parent := merged[record[-1]][PARENT][0]) in merged and parent not in record:
                record.append(parent)
            names = [merged[each][NAME][0] for each in record]
            path = "/".join(["", *reversed(names)]) if parent == ROOT else f"/{names[0]}"
            deleted = any(DELETED in merged[each] for each in record)
            tree[folder] = FolderView(properties, _listing(properties), path, deleted)
        return tree

    def _merged(self, changes: list[Change]) -> Properties:
        """Merge changes by whole object or by property. Deletions and automatic changes apply in either mode."""
        whole = changes
        if self.policy.hierarchy_merge == "object":
            decided = [change for change in changes if not change.automatic] or changes
            whole = [max(decided, key=lambda change: change.stamp)]
        merged: Properties = {}
        for change in changes:
            for name, (value, stamp) in change.properties.items():
                applies = stamp in self.automatic or name == DELETED or change in whole
                if applies and (name not in merged or stamp > merged[name][1]):
                    merged[name] = value, stamp
        return merged

    def refresh(self, server: Server) -> None:
        """Recompute the store's hierarchy, and update the status of its replicas from it (R87)."""
        server.tree = self.hierarchy_at(server)
        for folder, view in server.tree.items():
            listed = view.listing.get(server.name) == Listing.LISTED
            replica = server.replicas.get(folder)
            if view.deleted:
                if replica and replica.status != ReplicaStatus.ERASED:
                    server.replicas[folder] = Replica(replica.label, ReplicaStatus.ERASED)  # R140: nothing is preserved
            elif listed and (replica is None or replica.status == ReplicaStatus.ERASED):
                server.replicas[folder] = replica = Replica("", responder_rule=self.policy.responders_list_change)
                self._new_incarnation(server, folder, replica)
            elif replica and listed and replica.status != ReplicaStatus.ACTIVE:
                replica.status = ReplicaStatus.ACTIVE
                replica.responder_rule = self.policy.responders_list_change
                replica.pending_since, replica.responses, replica.status_requests = None, {}, {}
            elif replica and not listed and replica.status == ReplicaStatus.ACTIVE:
                replica.status = ReplicaStatus.DELETE_PENDING
                replica.status_requests = {}

    def listed(self, server: Server, folder: str) -> list[str]:
        """Return the replica list as the store sees it. For the hierarchy, this is every store."""
        if folder == HIERARCHY:
            return list(self.servers)
        listing = server.tree[folder].listing
        return [name for name in self.servers if listing.get(name) == Listing.LISTED]

    def peers(self, server: Server, folder: str) -> list[str]:
        """Return the other holders: the listed replicas, and the delete-pending ones that are not yet gone."""
        if folder == HIERARCHY:
            return [name for name in self.servers if name != server.name]
        listing = server.tree[folder].listing
        return [n for n in self.servers if n != server.name and listing.get(n) in (Listing.LISTED, Listing.REMOVED)]

    def missing(self, server: Server, folder: str) -> Numbers:
        """Return the numbers that peers' current incarnations report and the store's live replica lacks (R88)."""
        replica = server.replicas[folder]
        reported = NONE.union(*(replica.reported_by(name)[0] for name in self.peers(server, folder)))
        return reported - replica.applied if replica.live else NONE

    def heads(self, replica: Replica, folder: str, item: str) -> list[Change]:
        """Return an item's undominated versions, winner first. Empty if the replica lacks the item."""
        held = self._held(replica, folder, item)
        heads = [change for change in held if not any(other.covers(change) for other in held)]
        return sorted(heads, key=lambda change: (change.action != Action.DELETE, *change.stamp), reverse=True)

    def _held(self, replica: Replica, folder: str, item: str) -> list[Change]:
        versions = self.versions.get((folder, item), [])
        return [each for each in versions if each.number in replica.applied and each.number not in replica.empty]

    def _items(self, replica: Replica, folder: str) -> list[str]:
        items = {self.changes[folder, number].object for number in replica.applied - replica.empty}
        return sorted(items, key=_id_order)

    # --- helpers ----------------------------------------------------------------------------------------------------------

    def _record(self, change: Change) -> None:
        self.changes[change.folder, change.number] = change
        self.versions[change.folder, change.object].append(change)

    def _record_folder(
        self,
        folder: str,
        number: Number,
        action: Action,
        made_at: datetime,
        before: Properties,
        values: Mapping[str, Any],
        automatic: bool = False,
    ) -> None:
        """Record a hierarchy change with all properties, each stamped by the change that set it (R27)."""
        stamp = made_at, label_key(number[0]), number[1]
        properties = before | {name: (_property(value), stamp) for name, value in values.items()}
        body = json.dumps(
            {name: _stored_text(name, value) for name, (value, _) in properties.items()},
            sort_keys=True,
            separators=(",", ":"),
            ensure_ascii=False,
        )
        size = len(body.encode())
        self.automatic |= {stamp} if automatic else set()
        self._record(Change(HIERARCHY, number, folder, action, made_at, size, {}, properties, automatic))

    def _next_number(self, replica: Replica) -> Number:
        replica.issued += 1
        return replica.label, replica.issued

    def _ingest(self, replica: Replica, change: Change) -> None:
        self._record(change)
        self.made_in[change.folder, change.number] = self.now
        self._apply_own_number(replica, change.number)

    def _apply_own_number(self, replica: Replica, number: Number) -> None:
        replica.applied |= {number}
        replica.ingested_at[number] = self.now
        self._restart_status_timer(replica)

    def _restart_status_timer(self, replica: Replica) -> None:
        """Restart the timer of the unsolicited status (R136, R137)."""
        due = self.now + self.policy.status_after
        if clock := self.policy.status_clock:
            days = [due, due + timedelta(days=1)]
            slots = [datetime.combine(day.date(), time, due.tzinfo) for day in days for time in clock]
            due = min(slot for slot in slots if slot >= due)
        replica.status_due = due

    def _held_back(self, folder: str, replica: Replica) -> bool:
        """Return whether suspension holds back a replica's content. Delete-pending replicas are exempt."""
        return self.suspended and folder != HIERARCHY and replica.status != ReplicaStatus.DELETE_PENDING

    def _folder_id(self, ref: tuple[str, Any]) -> str:
        kind, value = ref
        if kind == "initial":
            return f"{self.scenario.stores[0].name}:{value + 1}"
        return self.created.get(value, "") if kind == "step" else str(value)

    def _require_folder(self, server: Server, ref: tuple[str, Any]) -> str:
        folder = self._folder_id(ref)
        if folder not in server.tree:
            raise Refused(Reason.UNKNOWN_FOLDER)
        if server.tree[folder].deleted:
            raise Refused(Reason.FOLDER_DELETED)
        return folder

    def _same_site(self, server: Server, name: str) -> bool:
        return self.directory[server.name].site == self.directory[name].site

    def _link(self, server: Server, name: str) -> Any:
        return self.links.get((self.directory[server.name].site, self.directory[name].site))

    def _version(self, name: str) -> float:
        return float(self.directory[name].version)

    def _last_maintenance(self) -> datetime:
        """Return the latest maintenance time at or before now."""
        today = datetime.combine(self.now.date(), self.policy.maintenance_at, self.now.tzinfo)
        return today if today <= self.now else today - timedelta(days=1)

    def _path(self, server: Server, folder: str) -> str:
        return folder if folder == HIERARCHY else server.tree[folder].path

    def _folder_fields(self, server: Server, folder: str) -> dict[str, str]:
        """Return a record's folder fields: the path, and the ID if the store sees two live folders with that path."""
        path = self._path(server, folder)
        same_path = [view for view in server.tree.values() if not view.deleted and view.path == path]
        return {"folder": path} | ({"id": folder} if len(same_path) > 1 else {})

    # --- output records ---------------------------------------------------------------------------------------------------

    def _json_record(self, kind: str, **values: Any) -> JsonRecord:
        return {"org": self.scenario.name, "at": _time(self.now), "kind": kind, **values}

    def _refuse(self, server: Server, subject: str, step: int | None, reason: Reason) -> None:
        self.records.append(self._json_record("refused", store=server.name, what=subject, step=step, reason=str(reason)))

    def show(self, tables: list[str]) -> list[JsonRecord]:
        """Return the records of `show`: state, items and folders, each sorted by store and path."""
        builders = {"state": self._state_records, "items": self._item_records, "folders": self._folder_records}
        servers = self.servers.values()
        return [record for table in builders if table in tables for server in servers for record in builders[table](server)]

    def _by_path(self, server: Server, folders: Iterable[str]) -> list[str]:
        return sorted(folders, key=lambda folder: (self._path(server, folder).encode(), folder))

    def _state_records(self, server: Server) -> list[JsonRecord]:
        records = []
        for folder in self._by_path(server, server.replicas):
            replica = server.replicas[folder]
            if replica.status == ReplicaStatus.ERASED:
                continue
            others = self.peers(server, folder)
            missing = self.missing(server, folder)
            records.append(
                self._json_record(
                    "state",
                    store=server.name,
                    **self._folder_fields(server, folder),
                    applied=_text(replica.applied),
                    empty=_text(replica.empty),
                    sent=_text(replica.sent),
                    reported={name: _text(replica.reported_by(name)[0]) for name in others},
                    missing=_text(missing),
                    lost=_text(replica.array.keys() - missing - replica.applied),
                    life=replica.incarnation,
                    standing=str(replica.status),
                )
            )
        return records

    def _item_records(self, server: Server) -> list[JsonRecord]:
        records = []
        active = [f for f, r in server.replicas.items() if f != HIERARCHY and r.status == ReplicaStatus.ACTIVE]
        for folder in self._by_path(server, active):
            replica = server.replicas[folder]
            for item in self._items(replica, folder):
                winner, *losers = self.heads(replica, folder, item)
                silent = (server.tree[folder].text("conflict") or str(self.policy.conflict)) == "1"
                records.append(
                    self._json_record(
                        "item",
                        store=server.name,
                        **self._folder_fields(server, folder),
                        item=item,
                        name=self.names.get((folder, item), item),
                        version=_id(winner.number),
                        deleted=winner.action == Action.DELETE,
                        conflict=bool(losers) and not silent,
                        losers=[_id(number) for number in sorted((each.number for each in losers), key=_number_order)],
                    )
                )
        return records

    def _folder_records(self, server: Server) -> list[JsonRecord]:
        statuses = {Listing.LISTED: str(ReplicaStatus.ACTIVE), Listing.REMOVED: str(ReplicaStatus.DELETE_PENDING)}
        return [
            self._json_record(
                "folder",
                store=server.name,
                path=view.path,
                id=folder,
                replicas={name: statuses[view.listing[name]] for name in self.servers if view.listing.get(name) in statuses},
            )
            for folder in self._by_path(server, server.tree)
            if not (view := server.tree[folder]).deleted
        ]

    def end(self) -> JsonRecord:
        """Return the `end` record: whether the stores converged, and how many changes are still missing."""
        missing = sum(len(self.missing(server, f)) for server in self.servers.values() for f, _ in server.live_replicas())
        summary = {"converged": self.converged(), "missing": missing, "violations": self.violations()}
        return self._json_record("end", rounds=self.rounds, **summary) | {"at": _time(max(self.scenario.end, self.now))}

    def converged(self) -> bool:
        """Return whether all stores have the same hierarchy, and all active replicas the same CNSets and winners."""
        first, *rest = self.servers.values()
        if any(server.tree != first.tree for server in rest):
            return False
        views: dict[str, tuple[Any, ...]] = {}
        for server in self.servers.values():
            for folder, replica in server.replicas.items():
                if replica.status == ReplicaStatus.ACTIVE:
                    winners = {} if folder == HIERARCHY else self._winners(replica, folder)
                    if views.setdefault(folder, (replica.applied, winners)) != (replica.applied, winners):
                        return False
        return True

    def _winners(self, replica: Replica, folder: str) -> dict[str, Number]:
        return {item: self.heads(replica, folder, item)[0].number for item in self._items(replica, folder)}

    def violations(self) -> int:
        """Count the reported CNSets that exceed what the peer's current incarnation has applied (R8)."""
        count = 0
        for server in self.servers.values():
            for folder, replica in server.live_replicas():
                for name in self.peers(server, folder):
                    other = self.servers[name].replicas.get(folder)
                    if other and other.live and other.label == replica.current_label(name):
                        count += not replica.reported_by(name)[0] <= other.applied
        return count


# --- formatting and ordering ------------------------------------------------------------------------------------------


def _to_numbers(cnset: cntext.CnSet) -> Numbers:
    ranges = ((origin, low, high) for origin in cnset for low, high in cnset[origin])
    return frozenset((origin, cn) for origin, low, high in ranges for cn in range(low, high + 1))


def _text(numbers: Iterable[Number]) -> str:
    ranges: dict[str, list[tuple[int, int]]] = defaultdict(list)
    for origin, cn in numbers:
        ranges[origin].append((cn, cn))
    return cntext.show(ranges)


def _id(number: Number) -> str:
    return f"{number[0]}:{number[1]}"


def _id_order(text: str) -> tuple[tuple[bytes, int], int]:
    origin, cn = text.rsplit(":", 1)
    return _number_order((origin, int(cn)))


def _number_order(number: Number) -> tuple[tuple[bytes, int], int]:
    return label_key(number[0]), number[1]


def _time(moment: datetime) -> str:
    return moment.isoformat().replace("+00:00", "Z")


def _none_first(moment: datetime | None) -> tuple[bool, datetime]:
    return moment is not None, moment or datetime.min


def _property(value: Any) -> str:
    match value:
        case None:
            return "none"
        case bool():
            return str(value).lower()
        case timedelta():
            return show_duration(value)
    return str(value)


def _stored_text(name: str, text: str) -> str:
    """Return a property's text as the tables store it, which determines its size."""
    match name:
        case "schedule":
            return format_slots(parse_schedule(text))
        case "age_limit" if text != "none":
            return str(int(parse_duration(text).total_seconds()))
    return text


def _has_valid_values(step: Step) -> bool:
    """Return whether all values of an edit are valid. External writers bypass validation and can write anything."""
    validators: dict[str, Callable[[Any], bool]] = {
        "schedule": _is_schedule,
        "size_limit": lambda value: 0 <= value < BIGINT_LIMIT,
        "age_limit": lambda value: value is None or timedelta(0) < value <= timedelta(seconds=MAX_DURATION_S),
        "deleted_item_retention": lambda value: timedelta(0) <= value <= timedelta(seconds=MAX_DURATION_S),
        "conflict": lambda value: value in (0, 1, 2),
        "priority": lambda value: value in PRIORITIES,
        DELETED: lambda value: False,
    }
    properties = step.args.get("properties", {})
    return 0 <= step.args.get("size", 0) < BIGINT_LIMIT and all(
        validators[name](properties[name]) for name in validators.keys() & properties.keys()
    )


def _is_open(schedule: Schedule, moment: datetime) -> bool:
    """Return whether the schedule allows sending. The week starts on Sunday at 00:00, and slots include their start."""
    minute = moment.isoweekday() % 7 * 1440 + moment.hour * 60 + moment.minute
    return any(start <= minute < end for start, end in schedule)


def _is_schedule(text: str) -> bool:
    try:
        parse_schedule(text)
    except UsageError:
        return False
    return True


def _listing(properties: Properties) -> dict[str, Listing]:
    """Return the replica list. If merging would leave it empty, one replica stays listed."""
    entries = {name.removeprefix(REPLICA_PREFIX): each for name, each in properties.items() if name.startswith(REPLICA_PREFIX)}
    listing = {name: Listing(value) for name, (value, _) in entries.items()}
    if entries and Listing.LISTED not in listing.values():
        listing[max(entries, key=lambda name: (listing[name] != Listing.GONE, entries[name][1]))] = Listing.LISTED
    return listing


def _refused_order(record: JsonRecord) -> tuple[Any, ...]:
    return record["store"].encode(), record["what"], record["step"] or 0, record["reason"]


def _send_order(message: Message) -> tuple[Any, ...]:
    """Order messages by recipients, then by carried numbers. Delete-pending responses follow plain status messages."""
    flags = [flag for flag in (Flag.DELETE_PENDING, Flag.ACKNOWLEDGE) if flag in message.flags]
    return sorted(message.to, key=str.encode), sorted(map(_number_order, message.carries))[:1], flags


def _message_order(record: JsonRecord) -> tuple[Any, ...]:
    rank = MESSAGE_ORDER.index(MessageType(record["type"]))
    return record["from"].encode(), rank, record["folder"].encode(), record["carries"], record["asks"], record["to"]
