"""What a store holds and expects, as a `drain` record."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted
from pfspark.query.folders import folder_refs
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.json_records import format_time
from pfspark.query.reader import SnapshotReader
from pfspark.query.state import drain, hosts, store_state
from pfspark.replication.recovery import store_keys
from pfspark.replication.state import ReplicationState, organizations
from pfspark.rules.dataframe_ops import keys_of, union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule


class Holdings:
    """The replicas and changes of one store.

    Attributes:
        replicas: The rows of `drain.hosted_folders`, sorted by path.
    """

    def __init__(self, state: ReplicationState, org: str, store: str, names: FolderNames, viewer: str | None = None) -> None:
        """Read the store's replicas from the state of its organization.

        If the state does not cover the store, set `viewer` to the store whose paths are shown. The replica lists and reports of
        the other stores are then used.

        Raises:
            RefusedError: If the store is retired and still has replicas.
        """
        self._state, self._org, self._store, self._names = state, org, store, names
        self._viewer, self._is_read = viewer or store, viewer is None
        self._keys = store_keys({org: [store]})
        self._directory = {"draining": self._keys.node, "stores": state.node("stores")}
        lists, replicas, self._content = state.node("replica_lists"), store_state.replicas(state), store_state.content(state)
        if not self._is_read:
            lists = drain.presumed_lists(lists, unread=self._keys.node)
            replicas, self._content = keys_of(lists), union_all(self._content, self._reported_by(self._keys.node))
        self.replicas = [*state.evaluator.records(drain.hosted_folders(replicas, lists=lists, **self._directory), ["folder"])]
        if self.replicas and store not in names.active_stores:
            raise RefusedError(
                f"Cannot drain {store}: it is retired with {counted(len(self.replicas), 'replica')}. "
                f"First {run('store', 'set', store, '--not-retired')}."
            )
        names.prefetch(row["folder"] for row in self.replicas)
        self.replicas.sort(key=self._path)

    def record(self, at: datetime, end: datetime, released: Sequence[JsonRecord]) -> JsonRecord:
        """Return the `drain` record at a time, given the replicas that would be `released` by `end`."""
        incoming, now = self._incoming(), format_time(at)
        is_emptied = self._is_read and len(released) == len(self.replicas) and not incoming
        return {
            "org": self._org,
            "at": now,
            "kind": "drain",
            "store": self._store,
            "until": format_time(end),
            "replicas": len(self.replicas),
            "empty": max((each["at"] for each in released), default=now) if is_emptied else None,
            "released": [{"folder": each["folder"], "at": each["at"]} for each in released],
            "needs_another": [self._path(row) for row in self.replicas if not row["has_peer"]],
            "coming": incoming,
            "waiting": pending_edits(self._state, self._keys)["count"] if self._is_read else None,
            "lost_now": self._by_path(drain.sole_copies(self._content, **self._directory)),
        }

    def unconfirmed(self) -> list[JsonRecord]:
        """Return the part of `lost_now` that the other stores outside the state last reported having."""
        reported = self._reported_by(self._state.node("remote"))
        return self._by_path(drain.unconfirmed_copies(self._content, reported=reported, **self._directory))

    def _reported_by(self, stores: DataFrame) -> DataFrame:
        return drain.reported_content(store_state.reported_ranges(self._state), unread=stores)

    def _incoming(self) -> list[str]:
        evaluator, present = self._state.evaluator, {row["folder"] for row in self.replicas}
        planned = evaluator.matching(evaluator.run(drain.planned_replicas(self._state)), self._keys)
        viewers = {row["folder"]: row["viewer"] for row in evaluator.records(planned, ["folder"]) if row["folder"] not in present}
        return sorted({*_paths(self._state, self._org, viewers)})

    def _by_path(self, changes: DataFrame) -> list[JsonRecord]:
        rows = self._state.evaluator.records(changes, ["folder"])
        return [{"folder": self._path(row), "numbers": row["numbers"]} for row in rows]

    def _path(self, row: JsonRecord) -> str:
        return self._names.path(self._viewer, row["folder"])


def drain_at_host(reader: SnapshotReader, org: str, store: str, end: datetime) -> JsonRecord:
    """Return the `drain` record of a store at any host, without a forecast."""
    state = reader.with_peers({*hosts.HOLDINGS, *hosts.PLACEMENT, "folder_properties"}, organizations([org]))
    topology, unread, names = reader.hosts[org], hosts.unread_stores(state, org), FolderNames(state, org)
    viewer = next((each for each in names.active_stores if each not in unread), store) if store in unread else None
    holdings = Holdings(state, org, store, names, viewer)
    return holdings.record(reader.at[org], end, []) | {
        "host": topology.stores[store],
        "unread": sorted({host for each, host in unread.items() if each == store or each not in topology.retired}),
        "reported": holdings.unconfirmed(),
    }


def pending_edits(state: ReplicationState, keys: Relation) -> JsonRecord:
    """Return the `count` of the pending edits that match `keys`, and the time of the `latest`."""
    rows: list[JsonRecord] = state.evaluator.collect(_edit_totals(state.restricted(keys).node("edits"))).to_pylist()
    return rows[0] if rows else {"count": 0, "latest": None}


@rule("count bigint, latest timestamp")
def _edit_totals(edits: DataFrame) -> DataFrame:
    return edits.agg(F.count("*").alias("count"), F.max("at").alias("latest"))


def _paths(state: ReplicationState, org: str, viewers: Mapping[str, str]) -> Iterator[str]:
    """Yield each folder's path at the store that `viewers` maps it to, or its ID if it has no path there."""
    for viewer in {*viewers.values()}:
        folders = [folder for folder, store in viewers.items() if store == viewer]
        paths = {each: path for path, ids in folder_refs.paths_of(state, org, viewer, folders).items() for each in ids}
        yield from (paths.get(folder, folder) for folder in folders)
