"""Queries on a lake as of one round, returned as JSON records by organization."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property, partial
from itertools import islice
from operator import itemgetter
from typing import Any

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.config.policy import OPTIONS, Policy, load_profile, text_of
from pfspark.config.resources import conf_folder
from pfspark.config.schedules import RoundGrid
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import show_span, time_before
from pfspark.query import edits, json_records, records
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.paging import history, paged
from pfspark.query.state import gaps, hosts, peer_status, status, store_state
from pfspark.query.syncs import sync_health, table_status
from pfspark.replication.directory import clock_columns
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.hosts.topology import Hosts
from pfspark.replication.state import ReplicationState, organizations
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.storage.rounds.ledger import LedgerRow
from pfspark.storage.snapshot import Snapshot

PEER_SUMMARY = ("host", "reachable", "read_until", "lag_rounds", "lag_s", "awaited", "error")
"""The keys of a `host` record that a `status` record repeats."""


@dataclass(frozen=True)
class SnapshotReader:
    """A reader of a lake as of one round. Nothing is loaded until it is queried."""

    snapshot: Snapshot
    replication: ReplicationState
    """The state of all organizations. Its tables are read on first use."""
    folder_names: Mapping[str, FolderNames]
    """The stores and folder paths of each selected organization."""
    at: Mapping[str, datetime]
    """The time of each organization's last round, or its start time if it has had none."""
    has_run: Mapping[str, bool]
    """Whether each organization has had a round."""
    policies: Mapping[str, Policy]
    organizations: Mapping[str, JsonRecord]
    """The directory row of each organization."""
    load_next_due: Callable[[], Mapping[str, datetime]]
    hosts: Mapping[str, Hosts] = field(default_factory=dict)
    """The hosts of each selected organization that has several."""
    read_peers: Callable[[], Sequence[Peer]] = tuple

    @cached_property
    def peers(self) -> Sequence[Peer]:
        """The other hosts, as their lakes are now. They are not read for a past round."""
        return self.read_peers()

    def host_records(self, org: str | None = None) -> Iterator[JsonRecord]:
        """Yield a record for each host of one organization or of all."""
        for name in sorted(self.hosts) if org is None else {org} & self.hosts.keys():
            for record in hosts.records(name, self.hosts[name], self.snapshot, self.peers):
                yield record | {"error": self._undrained[name].get(record["host"], record["error"])}

    @cached_property
    def _undrained(self) -> Mapping[str, Mapping[str, str]]:
        return {org: hosts.undrained(self.replication, org, each, self.peers) for org, each in self.hosts.items()}

    def peer_records(self, org: str) -> list[JsonRecord]:
        """Return the `host` records of the other hosts that have a store in service, or that are retired and not drained."""
        return [each for each in self.host_records(org) if each["host"] in (*self.hosts[org].peers, *self._undrained[org])]

    def with_peers(self, tables: Collection[str], scope: Relation) -> ReplicationState:
        """Return the state within `scope`, with `tables` extended by the readable peers; see `hosts.with_peers`."""
        return hosts.with_peers(self.replication, self.peers, tables, scope)

    def equal_everywhere(self, org: str) -> bool | None:
        """Return whether the replicas of an organization's hosts are in sync, or None if a peer cannot be read."""
        return not self._undrained[org] and hosts.equal_everywhere(self.replication, org, self.hosts[org], self.peers)

    @cached_property
    def next_due(self) -> Mapping[str, datetime]:
        """When work is next due, for each organization that has any."""
        return self.load_next_due()

    @cached_property
    def selected(self) -> ReplicationState:
        """The state of the selected organizations."""
        return self.replication.restricted(organizations(self.folder_names))

    @property
    def conflict_methods(self) -> dict[str, int]:
        """Each organization's conflict method for the folders that set none."""
        return {org: policy.conflict for org, policy in self.policies.items()}

    def selection(self, asked: json_records.RecordFilter = json_records.ALL) -> records.Selection:
        """Return the stores and folders that match a filter, for the queries in `query.records`."""
        selection = asked.selection(self.replication, self.at)
        if self.hosts:
            selection.load_everywhere = partial(self.with_peers, hosts.HOLDINGS)
        return selection

    def state(self, asked: json_records.RecordFilter = json_records.ALL) -> Iterator[JsonRecord]:
        """Yield each replica's CNSets, reported peer state and missing changes."""
        return json_records.state(self.replication, self.at, asked)

    def replicas(self, asked: json_records.RecordFilter = json_records.ALL) -> Iterator[JsonRecord]:
        """Yield how far each replica and its peers are behind."""
        yield from json_records.of_query("replica", records.replicas(self.selection(asked)))

    def folders(self, asked: json_records.RecordFilter = json_records.ALL) -> Iterator[JsonRecord]:
        """Yield each folder as each store sees it."""
        return json_records.folders(self.replication, self.at, asked)

    def stores(self) -> Iterator[JsonRecord]:
        """Yield the stores of the directory."""
        return self._directory("stores", "store", "store")

    def _directory(self, table: str, kind: str, *key: str) -> Iterator[JsonRecord]:
        for row in self.replication.evaluator.records(self.replication.relation(table), ("org", *key)):
            if row["org"] in self.folder_names:
                yield {**row, "kind": kind, "at": json_records.format_time(self.at[row["org"]])}

    def summary(self) -> dict[str, Mapping[str, Any]]:
        """Return each organization's row of `store_state.summary`."""
        return self._by_organization(store_state.summary(self.selected))

    def _by_organization(self, totals: DataFrame) -> dict[str, Mapping[str, Any]]:
        rows = {row["org"]: row for row in self.replication.evaluator.collect(totals).to_pylist()}
        return {org: rows.get(org, store_state.EMPTY_SUMMARY) for org in self.folder_names}

    def status(self, now: datetime | None) -> Iterator[JsonRecord]:
        """Yield the status of each organization. With the system time `now`, it includes how far the clock is ahead."""
        for org, totals in self._by_organization(store_state.totals(self.selected)).items():
            at, has_run, due = self.at[org], self.has_run[org], self._next_round_time(org)
            record: JsonRecord = {
                "org": org, "at": json_records.format_time(at), "kind": "status", "replicas": totals["replicas"],
                "played": has_run, "suspended": bool(self.organizations[org]["suspended"]), "equal": has_run and totals["equal"],
                "waiting": totals["waiting"], "missing": totals["missing"], "lost": totals["lost"],
                "due": json_records.format_optional_time(due),
                "ahead": show_span(at - now) if has_run and now and at > now else None,
            }  # fmt: skip
            if org in self.hosts:
                all_equal = record["equal"] and self.equal_everywhere(org)
                peers = [{key: each[key] for key in PEER_SUMMARY} for each in self.peer_records(org)]
                record |= {
                    "host": self.hosts[org].local, "equal_locally": record["equal"], "equal_everywhere": all_equal,
                    "equal": bool(all_equal), "kept": hosts.kept_replicas(self.replication, org, self.peers), "peers": peers,
                }  # fmt: skip
            if problems := sync_health.problems(self.snapshot, org):
                record["sync_problems"] = problems
            yield record

    def due(self, org: str) -> datetime | None:
        """Return when a task, message or pending edit is next due, or None if there is none."""
        return min((at for at in (self.next_due.get(org), self._first_edits.get(org)) if at), default=None)

    @cached_property
    def _first_edits(self) -> Mapping[str, datetime | None]:
        return status.first_pending_edits(self.selected)

    def _next_round_time(self, org: str) -> datetime | None:
        """Return the time of the next round, or None if nothing is due.

        Work that was due at or before the last round came too late for it, and waits for the next one.
        """
        due = self.due(org)
        if due is None or due > self.at[org] or not self.has_run[org] or org not in self.policies:
            return due
        return self.grid(org).next_round(due, self.at[org])

    def grid(self, org: str) -> RoundGrid:
        """Return the round schedule of an organization."""
        return RoundGrid(self.organizations[org]["start"], self.policies[org].interval)

    def overdue(self, age: timedelta, now: datetime | None) -> Iterator[str]:
        """Yield a message for each gap, pending edit, round or problem of a sync that is overdue by more than `age`.

        If `now` is None, each organization's own clock is used. A host also reports each peer that it cannot replicate with, and
        messages that have not been pulled, in either direction, for `age`.
        """
        deadlines = {org: time_before(now or self.at[org], age) for org in self.folder_names}
        late_rounds = (
            (org, f"a round has been due since {json_records.format_time(due)}")
            for org, deadline in deadlines.items()
            if (due := self.due(org)) and due < deadline
        )
        late = status.overdue_gaps(self.selected, deadlines), status.overdue_edits(self.selected, deadlines), late_rounds
        late_peers = (
            (org, message)
            for org in sorted(self.hosts)
            for peer in self.peer_records(org)
            for message in peer_status.overdue(peer, age, self.snapshot.tables.where)
        )
        late_syncs = (
            (org, sync_health.describe(problem))
            for org in sorted(self.folder_names)
            for problem in sync_health.problems(self.snapshot, org)
            if problem["age_s"] is None or problem["age_s"] >= age.total_seconds()
        )
        late_tables = (
            (org, message)
            for org in sorted(self.folder_names)
            for message in table_status.overdue(self.snapshot, self.replication, org, age)
        )
        for org, message in heapq.merge(*late, late_peers, late_syncs, late_tables, key=itemgetter(0)):
            yield f"{org}: {message}"

    def edits(self) -> Iterator[JsonRecord]:
        """Yield the edits and their outcomes, by organization and time."""
        for org in self.folder_names:
            yield from self._edits(org, newest_first=False)

    def last_edits(self, some: Callable[[JsonRecord], bool], most: int) -> Iterator[JsonRecord]:
        """Yield the last `most` edits of each organization that match the filter `some`."""
        for org in self.folder_names:
            yield from reversed([*islice(filter(some, self._edits(org, newest_first=True)), most)])

    def _edits(self, org: str, *, newest_first: bool) -> Iterator[JsonRecord]:
        evaluator = self.replication.evaluator
        tables = {name: history(self.snapshot, evaluator, name, org).node for name in edits.SOURCES}
        return edits.records(evaluator, tables, self.folder_names[org], newest_first=newest_first)

    def links(self) -> Iterator[JsonRecord]:
        """Yield the links between sites."""
        return self._directory("links", "link", "from_site", "to_site")

    def options(self) -> Iterator[JsonRecord]:
        """Yield each option with its effective value and the value in its profile."""
        for org, policy in self.policies.items():
            value, profile = policy.texts(), load_profile(policy.profile, conf_folder()).texts()
            for name, description in OPTIONS.items():
                yield {
                    "org": org, "at": json_records.format_time(self.at[org]), "kind": "option", "option": name,
                    "value": text_of(value[name]), "profile": text_of(profile[name]),
                    "differs": value[name] != profile[name], "says": description,
                }  # fmt: skip

    def clock(self, at: Mapping[str, datetime]) -> pa.Table:
        """Return the `clock` view for a round of each organization at its time in `at`."""
        rows = ({"org": org, **clock_columns(self.organizations[org], policy, at[org])} for org, policy in self.policies.items())
        return rows_of("clock", rows)

    def gaps(self, asked: json_records.RecordFilter = json_records.ALL) -> Iterator[JsonRecord]:
        """Yield each missing range, with its last request and the time of the next."""
        if not self.replication.relation("backfill_array").is_empty:
            yield from json_records.of_query("gap", self.gap_query(self.selection(asked)))

    def gap_query(self, selection: records.Selection) -> records.Query:
        """Return the query behind `gaps`."""
        clock = Relation.of(self.clock(self.at), schema_of("clock"))
        return gaps.query(selection, backfill_events=self.snapshot.relation("backfill", cache=True).node, clock=clock.node)

    def items(self, asked: json_records.RecordFilter = json_records.ALL) -> Iterator[JsonRecord]:
        """Yield each item as each store sees it."""
        return json_records.items(self.replication, self.at, self.conflict_methods, asked)

    def messages(self) -> Iterator[JsonRecord]:
        """Yield all messages, by organization and round."""
        sent = self.replication.evaluator.matching(
            self.snapshot.relation("messages", cache=True), organizations(self.folder_names)
        )
        return json_records.messages(self.replication, sent)

    def referrals(
        self, folders: Collection[str] | None = None, *, asked: json_records.RecordFilter = json_records.ALL
    ) -> Iterator[JsonRecord]:
        """Yield the stores to which each store refers clients. The IDs in `folders` replace the folder filter of `asked`."""
        selection = self.selection(asked) if folders is None else self.selection_by_id(asked.store, folders)
        yield from json_records.of_query("referral", records.referrals(selection))

    def selection_by_id(self, store: str | None, folders: Collection[str] | None) -> records.Selection:
        """Select a store and folder IDs. None selects all."""
        keys = None if folders is None else [(org, folder) for org in self.folder_names for folder in folders]
        return records.Selection(self.replication, self.at, store, keys)

    def rounds(self) -> Iterator[JsonRecord]:
        """Yield the rows of the ledger, which is read in pages."""
        pages = (page.to_pylist() for page in paged(self.snapshot, self.replication.evaluator, "rounds"))
        for row in (LedgerRow.read(each) for rows in pages for each in rows):
            yield {
                "kind": "round", "round": row.round, "what": row.kind, "writer": row.writer,
                "turns": {org: json_records.format_time(now) for org, now in row.turns.items()},
                "began": json_records.format_time(row.began), "ended": json_records.format_time(row.ended), "counts": row.counts,
                "next_due": {org: json_records.format_time(due) for org, due in row.next_due.items()},
            }  # fmt: skip
