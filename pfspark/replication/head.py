"""The head of a lake: its state after the last round, plus the edits and directory changes made since.

A head that was updated in memory always equals one freshly loaded from the tables, so a process may exit at any time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any

from pyspark.sql import DataFrame

from pfspark.config.schedules import RoundGrid
from pfspark.model.constants import MIN_TIME
from pfspark.model.units import time_before
from pfspark.replication.directory import DIRECTORY, changed_organizations, clock_columns, directory, policies_of
from pfspark.replication.hosts import topology
from pfspark.replication.loading import COMMITTED, INGESTED, SCANNED, Loader, of_edits, submitted_edits
from pfspark.replication.round_times import last_round_times, reconfigured_since_last_round
from pfspark.replication.state import SCHEMAS, ReplicationState, Work, times
from pfspark.rules import scheduling
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import PUSHED_KEYS
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.rounds.ledger import LedgerRow
from pfspark.storage.snapshot import Snapshot


class Head:
    """The in-memory view of a lake between rounds.

    Attributes:
        snapshot: The last round, with the versions of `edits` and the directory that have been read.
        state: The replication state.
        last_round_at: The time of each organization's last round.
        policies: The directory entry and policy of each organization that can run.
        config_errors: The configuration error of each organization that cannot run.
        directory: The directory.
        hosts: The hosts of each organization that has several.
        reconfigured: The organizations whose directory entries changed after their last round, each with the stores that
            returned from retirement.
    """

    def __init__(self, snapshot: Snapshot, versions: Mapping[str, int], materializer: Materializer) -> None:
        """Read the directory at `versions`. The state is read when it is used."""
        self.snapshot = replace(snapshot, user_table_versions=versions)
        self.state = ReplicationState(snapshot.tables.session, materializer=materializer)
        self._loader = Loader(self.snapshot, self.state.evaluator)
        self._loader.attach_to(self.state)
        self._work: dict[str, Work] | None = None
        self._next_edits: dict[str, datetime] | None = None
        self._ingested: Relation | None = None
        """The receipts of all edits, if they are cached."""
        self._may_cache_ingested = True
        self._read_directory()
        self.last_round_at = last_round_times(self.snapshot)
        self.reconfigured = reconfigured_since_last_round(self.snapshot, self.policies, self.directory)
        unchanged = self.policies.keys() - self.reconfigured.keys()
        self.state.merge_policies = {org: self.policies[org].policy.hierarchy_merge for org in unchanged}

    @property
    def is_next_due_current(self) -> bool:
        """Whether the ledger's `next_due` is up to date.

        It is not trusted in older formats, where simulations left out the stores that were down.
        """
        row = self.snapshot.row
        is_unchanged = self.snapshot.user_table_versions.items() <= row.versions.items() and not self.reconfigured
        return row.has_state_tables and is_unchanged

    def catch_up(self, versions: Mapping[str, int]) -> None:
        """Read the directory changes and edits up to `versions`.

        Raises:
            PySparkException: If the history of `edits` no longer covers these versions.
        """
        previous_versions, self.snapshot = self.snapshot.user_table_versions, replace(self.snapshot, user_table_versions=versions)
        if any(versions[name] != previous_versions[name] for name in DIRECTORY):
            previous_entries = self.directory
            self._read_directory()
            for org, stores in changed_organizations(previous_entries, self.directory).items():
                self.reconfigured.setdefault(org, set()).update(stores)
            self._work = self._next_edits = None
        if versions["edits"] > previous_versions["edits"]:
            self._next_edits = None
            if self.state.table("edits").is_cached:
                self.state.append(
                    "edits", submitted_edits(self.snapshot, self.state.evaluator, previous_versions["edits"], versions["edits"])
                )
            else:
                self.state.load_from("edits", partial(Loader(self.snapshot, self.state.evaluator).load, "edits"))

    def prefetch(self) -> None:
        """Read the tables that a round needs and that are not cached. Together, they take as many queries as one."""
        names = [name for name in (*SCANNED, "edits") if not self.state.table(name).is_cached]
        has_new_edits = self.snapshot.user_table_versions["edits"] > self.snapshot.row.cursors["edits"]
        needs_receipts = has_new_edits and self._ingested is None and self._may_cache_ingested
        self._loader.prefetch([*names, "receipts"] if needs_receipts else names)

    def mark_advanced(self, round_times: Mapping[str, datetime]) -> None:
        """Note that a round or a restore has changed the state."""
        self.last_round_at |= round_times
        self._work = self._next_edits = None

    def mark_committed(self, row: LedgerRow, receipts: Relation | None = None) -> None:
        """Advance the snapshot to the ledger row that committed this state. Uncached tables are then read from Delta.

        `receipts` are those that the round has appended. Without them, the cached receipts are dropped.
        """
        ingested = self._ingested and receipts and self._ingested.union(of_edits(receipts))
        self._ingested = ingested if ingested and ingested.is_cached else None
        self.snapshot = self.snapshot.after(row)
        loader = self._loader = Loader(self.snapshot, self.state.evaluator)
        for name in (*COMMITTED, "edits"):
            self.state.reload_from(name, partial(loader.load, name))
        self.state.replace("floors", loader.load("floors"))

    def run_with_next_work(self, rows: DataFrame) -> Relation:
        """Materialize a graph node, and find the pending work in the same execution."""
        self._work, results = self.state.summarize(self._suspended(), {"rows": rows})
        return results["rows"]

    def due_times(self, without_timeouts: Collection[str] = ()) -> dict[str, datetime]:
        """Return when work is next due, for each organization that has any. Timeouts are ignored in the given organizations."""
        work = {org: each.prompt if org in without_timeouts else each.due for org, each in self._pending_work().items()}
        due = {org: at for org, at in work.items() if at and org in self.policies}
        due |= {org: min(at, due.get(org, at)) for org, at in self._pending_edits().items()}
        return due | {org: now for org, now in self._current_times().items() if org in self.reconfigured}

    def next_cycle(self, org: str, moment: datetime) -> datetime:
        """Return the organization's first cycle that is after its last round and not before `moment`."""
        row, policy = self.policies[org]
        return RoundGrid(row["start"], policy.interval).next_round(moment, self.last_round_at.get(org))

    def is_quiet(self, org: str) -> bool:
        """Return whether the organization has no pending work except the nightly expiry."""
        work = self._pending_work().get(org)
        return not (org in self.reconfigured or org in self._pending_edits() or (work and work.busy))

    def is_erasing(self, org: str, now: datetime) -> bool:
        """Return whether a replica is due to be erased by `now`."""
        work = self._pending_work().get(org)
        return work is not None and work.erase is not None and work.erase <= now

    def has_unsent(self, org: str) -> bool:
        """Return whether changes wait for a cycle of the organization."""
        work = self._pending_work().get(org)
        return work is not None and work.send is not None

    def has_only_edits_after(self, moment: datetime) -> bool:
        """Return whether some organization has pending edits, none of which is due by then."""
        return any(due > moment for due in self._pending_edits().values())

    def time_of(self, org: str) -> datetime:
        """Return the time of the organization's last round, or its start time if it has had none."""
        return self.last_round_at.get(org) or self.policies[org].row["start"]

    def clocks_at(self, round_times: Mapping[str, datetime]) -> dict[str, dict[str, Any]]:
        """Return the `clock` columns of each organization in a round."""
        return {org: clock_columns(*self.policies[org], now, self.last_round_at.get(org)) for org, now in round_times.items()}

    def duplicate_edit_ids(self, state: ReplicationState, round_times: Mapping[str, datetime]) -> Relation:
        """Return the IDs of pending edits that were already ingested within their organization's `edit_memory`.

        An edit that another host ingested has no receipt here. It is recognized once `state` has its change. A search for
        a few IDs skips files by time, and row groups by `storage.delta.bloom_filters`.
        """
        evaluator, ids = state.evaluator, state.relation("edits").select(SCHEMAS["ingested_edit_ids"])
        if ids.is_empty:
            return ids
        windows = Relation.of(memory := list(self.edit_memory()), "org string, since timestamp")
        since = min((each["since"] for each in memory), default=MIN_TIME)

        def candidates(rows: Relation) -> Relation:
            recent = rows.select(INGESTED) if rows.is_cached else rows.select(INGESTED).where(lambda column: column("at") > since)
            return evaluator.matching(recent, ids).fetched() if ids.is_cached or ids.estimated_rows <= PUSHED_KEYS else recent

        times_with_hosts = {org: now for org, now in round_times.items() if org in self.hosts}
        receipts = self._edit_receipts()
        duplicates = scheduling.duplicate_edit_ids(
            state.node("edits"),
            receipts=candidates(receipts).node,
            changes=(candidates(state.relation("changes")) if times_with_hosts else Relation.empty(INGESTED)).node,
            memory=windows.node,
            clocks=times(times_with_hosts).node,
        )
        if ids.estimated_rows <= PUSHED_KEYS and receipts.fetch is None:  # Spark finds too few for scratch storage
            duplicates = evaluator.cache_if_small(evaluator.run_or_plan(duplicates)).node
        return evaluator.run(duplicates)

    def _edit_receipts(self) -> Relation:
        """Return the receipts of edits. A small lake caches them, which saves a scan in each round."""
        if self._ingested is not None:
            return self._ingested
        receipts = self.snapshot.relation("receipts", cache=True)
        if self._may_cache_ingested and receipts.fetch is None:
            if self.state.relation("changes").is_cached and (ingested := self._loader.edit_receipts()).is_cached:
                self._ingested = ingested
                return ingested
            self._may_cache_ingested = False
        return receipts

    def edit_memory(self) -> Iterable[dict[str, Any]]:
        """Yield the start of each organization's window for detecting duplicate edits."""
        for org, (_, policy) in self.policies.items():
            yield {"org": org, "since": time_before(self.last_round_at.get(org, MIN_TIME), policy.edit_memory)}

    def _current_times(self) -> dict[str, datetime]:
        return {org: self.time_of(org) for org in self.policies}

    def _pending_work(self) -> dict[str, Work]:
        if self._work is None:
            self.prefetch()
            self._work = self.state.next_work(self._suspended())
        return self._work

    def _suspended(self) -> list[str]:
        return [org for org, (row, _) in self.policies.items() if row["suspended"]]

    def _pending_edits(self) -> dict[str, datetime]:
        if self._next_edits is None:
            due = scheduling.next_edit(self.state.node("edits"), clocks=times(self._current_times()).node)
            self._next_edits = {row["org"]: row["due"] for row in self.state.evaluator.collect(due).to_pylist()}
        return self._next_edits

    def _read_directory(self) -> None:
        self.directory = directory(self.snapshot)
        self.policies, self.config_errors = policies_of(**self.directory)
        for name in ("stores", "links"):
            self.state.replace(name, Relation.of(self.directory[name], SCHEMAS[name]))
        self.hosts = topology.by_organization(self.directory)
        self.state.replace("remote", topology.remote_stores(self.hosts))
