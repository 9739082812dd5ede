"""The state that the parts of `Lake` share: open tables, the directory, replication state and name resolution.

The directory is the configuration stored in the `organizations`, `stores` and `links` tables.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.wrappers.recent_checks import recent
from pfspark.model.command_lines import run
from pfspark.model.constants import MAX_TIME, REPLICA_PREFIX, REVISION_ACTIONS
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.round_tokens import parse_round
from pfspark.model.units import TICK, check_not_ahead, did_you_mean, parse_time, unknown_name
from pfspark.query import pending
from pfspark.query.folders import folder_refs
from pfspark.query.lookup import Lookup
from pfspark.replication.directory import DIRECTORY, entry_errors, latest
from pfspark.replication.hosts.topology import Hosts, hosts_of
from pfspark.replication.loading import load_state
from pfspark.replication.runner import Runner
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.scratch import leases
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

if TYPE_CHECKING:
    from pfspark.replication.head import Head
    from pfspark.storage.rounds.ledger import AsOf


When = datetime | str | int | None

_PINNED: ContextVar[tuple[LakeContext, Head] | None] = ContextVar("_PINNED", default=None)


class LakeContext:
    """An open lake: its tables, its runner and its caches.

    A `Lake` holds one as `_context`. Operations that are not part of the public API are functions that take it first.
    """

    def __init__(self, tables: Tables, *, ahead: bool = False) -> None:
        """Wrap open tables. `ahead` allows timestamps more than one day in the future."""
        self.tables = tables
        self.allow_ahead = ahead
        self.runner = Runner(tables)
        self._past: tuple[str, ReplicationState] | None = None
        """The most recently queried past state, cached with the digest of its round."""
        self._latest: Lookup | None = None
        self._entries: dict[str, tuple[int, dict[tuple[str, ...], JsonRecord]]] = {}

    @contextmanager
    def pinned(self, head: Head | None = None) -> Iterator[None]:
        """Check the lake for changes once, and answer this thread's lookups in the block from that state.

        Each check of a catalog lake takes several queries. The block must not read what it has written. With a `head`,
        the lake is not checked at all.
        """
        token = _PINNED.set((self, head or self.head()))
        try:
            yield
        finally:
            _PINNED.reset(token)

    def _pinned_head(self) -> Head | None:
        pinned = _PINNED.get()
        return pinned[1] if pinned and pinned[0] is self else None

    def head(self) -> Head:
        """Return the state after the last round, with the edits and directory changes made since."""
        if head := self._pinned_head():
            return head
        head = recent(self.tables, "head", self.runner.head)
        return head if self.runner.is_cached(head) else self.runner.head()

    def close(self) -> None:
        """Drop the cached state and the scratch data, and release the writer lock. The instance remains usable."""
        self._latest = self._past = None
        self.runner.invalidate()
        if leases.end(self.runner.materializer):
            gc.collect()  # reference cycles may hold the scratch data too
        self.runner.close()

    @property
    def where(self) -> str:
        """The directory or `catalog.schema` that contains the tables."""
        return self.tables.where

    @property
    def organizations(self) -> list[str]:
        """The sorted names of the organizations."""
        return sorted(name for (name,) in self.directory("organizations"))

    @property
    def config_errors(self) -> Mapping[str, str]:
        """The organizations skipped because of invalid directory entries, each mapped to the reason."""
        return self.runner.config_errors

    def version(self) -> tuple[int, ...]:
        """Return a token that changes with every round, edit or directory update: the versions of their tables."""
        return tuple(self.tables.log.version(name) for name in ("rounds", "edits", *DIRECTORY))

    def all_stores(self) -> list[tuple[str, str]]:
        """Return the sorted `(organization, store)` pairs of all stores, including retired ones."""
        return sorted((str(org), str(store)) for org, store in self.directory("stores"))

    def state(self, as_of: When = None, org: str | None = None) -> ReplicationState:
        """Return the replication state, now or as of a round or an organization's time. Tables are read on first use."""
        self._check_settings()
        if as_of is None:
            return self.head().state.copy()
        snapshot = self.tables.snapshot(round_or_time(as_of), org)
        if self._past is None or self._past[0] != snapshot.row.digest:
            self._past = snapshot.row.digest, load_state(snapshot, self.runner.materializer)
        return self._past[1].copy()

    def current(self) -> Lookup:
        """Return a `Lookup` for the current state. The same instance is returned until the lake changes."""
        with self.runner.lock:
            head, latest = self.head(), self._latest
            if latest is None or latest.evaluator is not head.state.evaluator or latest.snapshot != head.snapshot:
                latest = self._latest = Lookup(head.state.copy(), head)
            return latest

    def lookup(self, as_of: When, org: str | None) -> Lookup:
        """Return a `Lookup` for the state as of a round or time, or for the current state if `as_of` is None."""
        if as_of is not None:
            return Lookup(self.state(as_of, org))
        self._check_settings()
        return self.current()

    def _check_settings(self) -> None:
        """Check the session before a query, because a cached state has DataFrames that were built under earlier settings."""
        recent(self.tables, "settings", self.tables.location.sessions.check_read_settings)

    def default_time(
        self,
        org: str,
        store: str,
        folder: str | None,
        item: str | None = None,
        parent: str | None = None,
        *,
        is_update: bool = False,
        base: str | None = None,
    ) -> datetime:
        """Return the default time of an edit: the system time, or just after the pending edits on which it depends.

        An edit depends on the pending edits that create its folder, parent, item or base, or add the store to the replica
        list. Set `is_update` if it modifies or deletes an existing item or folder. It is then also ordered after pending changes
        to that object, in case the system clock was set back. Changes that were explicitly dated ahead are ignored.
        """
        lookup, now = self.current(), datetime.now(UTC)
        refs = [each for each in (folder, item, parent, base) if each]
        creation_ids = [each[1:] for each in refs if each.startswith("@")]
        dependencies = list(lookup.records("edits", "edit_id", "at", org=org, store=store, edit_id=creation_ids))
        folder_edits = lookup.where(pending.hierarchy_edits(lookup, org), store=store, folder=refs)
        dependencies += (
            row for row in lookup.records(folder_edits) if f"{REPLICA_PREFIX}{store}" in dict(row["properties"] or ())
        )
        if is_update and folder:
            same_object = folder_edits
            if item is not None:
                same_object = lookup.where(pending.edits(lookup, org, store=store, action=REVISION_ACTIONS), item=item)
            rows = lookup.table(same_object, "edit_id", "at", "place", folder=folder)
            is_default_time = pc.less_equal(rows["at"].cast(pa.int64()), pc.divide(rows["place"], 1000))
            dependencies += rows.filter(is_default_time).to_pylist()
        # A round ingests the earliest row of an ID, such as the copy that corrects a wrong clock's time.
        earliest = dict(sorted(((row["edit_id"], row["at"]) for row in dependencies if row["at"]), reverse=True))
        last: datetime | None = max(earliest.values(), default=None)
        return now if last is None or last + TICK > MAX_TIME else max(now, last + TICK)

    def directory(self, name: str, snapshot: Snapshot | None = None) -> dict[tuple[str, ...], JsonRecord]:
        """Return the current rows of a directory table by key."""
        if snapshot is None and (head := self._pinned_head()):
            snapshot = head.snapshot
        version = snapshot.user_table_versions.get(name) if snapshot else None
        if version is None:
            version = recent(self.tables, name, lambda: self.tables.log.version(name))
        if name not in self._entries or self._entries[name][0] != version:
            at_version = replace(snapshot or self.tables.recent_snapshot(), user_table_versions={name: version})
            rows = latest(at_version, [name])[name].to_pylist()
            self._entries[name] = version, {tuple(row[key] for key in DIRECTORY[name]): row for row in rows}
        return self._entries[name][1]

    def organization_entry(self, org: str | None) -> JsonRecord:
        """Return the directory row of the named organization, or of the only one if `org` is None."""
        orgs = self.directory("organizations")
        names = sorted(name for (name,) in orgs)
        if not orgs:
            raise UsageError(f"The lake at {self.where} has no organization yet. Create one with Lake.organization().")
        if org is None and len(orgs) > 1:
            raise UsageError(f"The lake at {self.where} has several organizations. Specify one of: {', '.join(names)}.")
        if org is not None and org not in names:
            raise unknown_name("the organization", org, names)
        return orgs[org or names[0],]

    def resolve_org(self, org: str | None, *stores: str | None) -> str:
        """Resolve an organization name and check that the stores belong to it. Stores that are None are skipped."""
        name = str(self.organization_entry(org)["org"])
        members = [store for owner, store in self.directory("stores") if owner == name]
        for store in stores:
            if store is not None and store not in members:
                hint = did_you_mean(store, members) or " Add it with `pfspark store add` or Lake.store()."
                raise UsageError(f"Unknown store {store!r} in organization {name!r}.{hint}")
        return name

    def write_directory(self, name: str, *rows: JsonRecord) -> None:
        """Append rows to a directory table, timestamped so that each becomes current even if the system clock was set back.

        Raises:
            UsageError: If a store or link is invalid. No row is written.
            RefusedError: If a row is based on an existing entry (it has that entry's `at`) that another writer has since changed.
                Writing it would silently undo that change.
        """
        for row in rows:
            if name == "stores" or (name == "links" and row["cost"] is not None):  # a removed link has no values to validate
                for problem in entry_errors(name, row):
                    raise UsageError(problem)
        existing, now = self.directory(name), datetime.now(UTC)
        previous = [existing.get(tuple(row[key] for key in DIRECTORY[name])) for row in rows]
        times = (max(now, each["at"] + TICK) if each else now for each in previous)
        table = rows_of(name, [{**row, "at": when} for row, when in zip(rows, times, strict=True)])

        def check_unchanged() -> None:
            current = self.directory(name) if any("at" in row for row in rows) else {}
            for row in rows:
                key = tuple(row[column] for column in DIRECTORY[name])
                if "at" in row and row["at"] != current[key]["at"]:
                    subject = f"The {name.removesuffix('s')} {' to '.join(key[1:] or key)!r}"
                    raise RefusedError(f"{subject} was changed by another writer. Review it and try again.")

        self.tables.writer.append(name, table, precondition=check_unchanged)

    def check_not_retired(self, org: str, *stores: str) -> None:
        """Raise RefusedError if one of the stores is retired."""
        for store in stores:
            if self.directory("stores")[org, store]["retired"]:
                command = run("store", "set", store, "--not-retired")
                raise RefusedError(f"Store {store} is retired. Use another store. To reactivate it, {command}.")

    def hosts(self, org: str) -> Hosts | None:
        """Return the hosts of an organization, or None if it runs in one lake or does not exist."""
        entry = self.directory("organizations").get((org,))
        return hosts_of(entry, self.directory("stores").values()) if entry else None

    def check_local(self, org: str, store: str) -> None:
        """Raise RefusedError if another host runs the store, so that this lake has neither its data nor its edits."""
        hosts = self.hosts(org)
        if hosts and (host := hosts.stores.get(store, hosts.local)) != hosts.local:
            local = ", ".join(hosts.stores_of(hosts.local)) or "none"
            if host not in hosts.lakes:
                raise RefusedError(f"Store {store} was removed with host {host}. Use a local store ({local}).")
            raise RefusedError(
                f"Store {store} belongs to host {host}, and this lake is host {hosts.local}. Use the lake of {host} at "
                f"{hosts.lakes[host]}, or a local store ({local})."
            )

    def checked_time(self, value: When) -> datetime | None:
        """Parse a time argument, and reject one in the far future unless the lake was opened with `ahead`."""
        at = time_of(value)
        return at and check_not_ahead(at, ahead=self.allow_ahead)

    def resolve_folder(self, org: str, store: str, folder: str) -> str:
        """Resolve a folder path at a store (R149) to its ID, or to `@EDIT_ID` if its creation is pending."""
        self.check_local(org, store)
        [folder_id] = folder_refs.resolve_folders(self.current(), org, store, folder)
        return folder_id


def time_of(value: When) -> datetime | None:
    """Parse an optional time argument."""
    return None if value is None else parse_time(value if isinstance(value, datetime) else str(value))


def round_or_time(value: When) -> AsOf:
    """Parse an `as_of` argument as a round number, a round token or a time."""
    number = parse_round(value) if isinstance(value, str) else value
    return number if isinstance(number, int) else time_of(value)
