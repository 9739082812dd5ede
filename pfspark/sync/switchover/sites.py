"""Read what the lakes of this site and of the others record about some tables."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from pydantic import ValidationError

from pfspark.config.schema_specs import TableSpec
from pfspark.errors import LakeError
from pfspark.model.constants import MIN_TIME
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.paths import unescape_name
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health, Problem, TableSum
from pfspark.replication.hosts.access import PeerError, read_peer
from pfspark.replication.hosts.peers import Peer, PeerReader, unreachable
from pfspark.replication.hosts.topology import Hosts
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables
from pfspark.sync.table.state.pass_state import State
from pfspark.sync.table.state.records import read_all_records


@dataclass(frozen=True)
class Report:
    """What a site has recorded about one table.

    Attributes:
        health: That of its sync, if it has one.
        states: The `Records.unsettled_states`. The table has one of them.
        problems: Its problems as in `sync_status` records, including those of its schema that affect it.
        spec: What the site's file has declared about it at its last call.
        is_older_release: Whether the site runs a release that does not record its exclusions.
    """

    health: Health | None
    states: Sequence[State]
    problems: Sequence[JsonRecord]
    is_excluded: bool
    spec: TableSpec
    is_older_release: bool

    @property
    def confirmed(self) -> State | None:
        """The last state that the table has certainly reached."""
        return next((each for each in self.states if not each.is_intended), None)

    @property
    def sum(self) -> TableSum | None:
        """The checksum that the site has published, if any."""
        return self.health.table.sum if self.health and self.health.table else None

    @property
    def explanation(self) -> str:
        """The problems as sentences, which can be none."""
        return " ".join(each["says"] for each in self.problems)


class LakeView:
    """The syncs of one lake, with the states of those that replicate the folders of some tables."""

    def __init__(self, snapshot: Snapshot, evaluator: Evaluator, org: str, tables: Collection[Health]) -> None:
        """Read the lake. `tables` has the health that each table has at this site."""
        assert isinstance(snapshot.tables, Tables)
        self._snapshot, syncs = snapshot, sync_health.read(snapshot, org=org)
        self._schemas = [each for each in syncs if each.call]
        wanted = {name for each in tables for name in each.folder_names}
        relevant = [each for each in syncs if each.table and wanted & each.folder_names]
        self._by_folder = defaultdict[tuple[str, str], list[Health]](list)
        for each in relevant:
            for name in each.folder_names:
                self._by_folder[each.store, name].append(each)
        self._verified = sync_health.read_verifications(snapshot, relevant)
        pairs = [each.table.pair for each in relevant if each.table]
        self._records = read_all_records(snapshot.tables, evaluator, pairs) if pairs else {}

    def report(self, store: str, table: Health, target: str | None = None) -> Report:
        """Return what a store has recorded about its table in the same folder as `table`, or only about that with an SQL name.

        A store has several healths for a folder while a table moves. The latest one counts.
        """
        found = (each for name in table.folder_names for each in self._by_folder[store, name] if target in (None, each.target))
        health = max(found, key=lambda each: each.row_at or MIN_TIME, default=None)
        parent, _, escaped = table.folder.lower().rpartition("/")
        schemas = [each for each in self._schemas if (each.store, each.folder.lower()) == (store, parent)]
        if health:
            schemas = [each for each in self._schemas if each.id == health.parent]
        schema, name = max(schemas, key=lambda each: each.row_at or MIN_TIME, default=None), unescape_name(escaped)
        call, facts = schema and schema.call, health and health.table
        return Report(
            health,
            self._records[facts.pair].unsettled_states if facts else (),
            [*(self._problems(health) if health else ()), *(self._inherited_problems(schema, name) if schema else ())],
            is_excluded=schema is not None and schema.excludes(name),
            spec=schema.limits.spec.of(name) if schema and schema.limits else TableSpec(),
            is_older_release=call.exclude is None if call else bool(facts and not facts.can_be_awaited),
        )

    def _problems(self, health: Health) -> list[JsonRecord]:
        """Return the problems of a sync's passes. A watch that has stopped takes no row from a table, so it is left out."""
        record = sync_health.record(self._snapshot, health.model_copy(update={"process": None}), self._verified.get(health.id))
        return [*record["problems"]]

    def _inherited_problems(self, schema: Health, name: str) -> Iterator[JsonRecord]:
        """Yield the failure of a schema's last call, and the reason for which that call has kept a table from its pass."""
        yield from (each for each in self._problems(schema) if each["problem"] == Problem.BLOCKED)
        if schema.call and (text := schema.call.problems.get(name)):
            yield {"problem": str(Problem.SKIPPED), "since": None, "says": f"{Problem.SKIPPED}: {text}"}


class Sites:
    """The `stores` of an organization whose tables are compared with those of this lake."""

    def __init__(self, tables: Tables, materializer: Materializer, org: str, hosts: Hosts | None, stores: Sequence[str]) -> None:
        """Nothing is read yet. `hosts` is None if all stores are in this lake."""
        self.tables, self.org, self.stores = tables, org, stores
        self._materializer, self._reader = materializer, PeerReader(tables)
        self._hosts = hosts and replace(hosts, stores={store: hosts.stores[store] for store in stores})

    @property
    def poll_interval_s(self) -> float:
        """The seconds between two readings that take no time."""
        return self.tables.poll_interval_s(map(self.lake_of, self.stores))

    def lake_of(self, store: str) -> str:
        """Return the location of a store's lake."""
        hosts = self._hosts
        return hosts.lakes[hosts.stores[store]] if hosts and hosts.stores[store] != hosts.local else self.tables.where

    def read_local(self, tables: Collection[Health]) -> LakeView:
        """Read this lake."""
        return self._view(self.tables.recent_snapshot(), tables)  # no round pins the tables of syncs

    def read_remote(self, tables: Collection[Health]) -> Mapping[str, LakeView | str]:
        """Return the lake of each store of another host, or else a message that says why it proves nothing."""
        if (hosts := self._hosts) is None:
            return {}
        peers = self._reader.read({self.org: hosts}, self.tables.snapshot().row.cursors)
        by_host = {peer.host: self._read_peer(peer, tables) for peer in peers}
        return {store: by_host[host] for store, host in hosts.stores.items() if host != hosts.local}

    def _read_peer(self, peer: Peer, tables: Collection[Health]) -> LakeView | str:
        if peer.error or peer.snapshot is None:
            return str(peer.error)
        if peer.is_ahead:  # its cursors may stand for other changes than this lake's
            return "This lake was rolled back, and has not recovered yet. Keep replicating at all sites."
        try:
            return read_peer(self.tables, peer, partial(self._view, peer.snapshot, tables))
        except PeerError as error:
            return str(unreachable(peer, str(error)).error)

    def _view(self, snapshot: Snapshot, tables: Collection[Health]) -> LakeView:
        try:
            return LakeView(snapshot, Evaluator(self.tables.session, self._materializer), self.org, tables)
        except ValidationError as error:
            raise LakeError(f"The state of the tables in {snapshot.tables.where} cannot be parsed. Upgrade pfspark.") from error
