"""Lake metrics as Prometheus gauges."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from pfspark.errors import UsageError
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import time_before
from pfspark.query.reader import SnapshotReader
from pfspark.query.reporting import overview
from pfspark.query.state import store_state
from pfspark.query.syncs import sync_health, table_status
from pfspark.replication.state import ReplicationState, times
from pfspark.storage.snapshot import Snapshot

if TYPE_CHECKING:
    from prometheus_client import Metric

STALE_AFTER = timedelta(days=1)
"""The age at which a peer's reported state counts as stale.

In a `modern` organization, a lagging store is sent an unsolicited status this often (R136). Two stores with nothing to exchange
do not hear from each other, which is not a fault.
"""
GAUGES: Mapping[str, tuple[str, tuple[str, ...]]] = {
    "replicas": ("Number of replicas, excluding erased ones.", ("org",)),
    "missing_numbers": ("Changes that the store is missing and that a peer reports having.", ("org", "store")),
    "lost_numbers": ("Changes that the store is missing and that no peer still reports having.", ("org", "store")),
    "oldest_hole_seconds": ("Age of the oldest gap by the organization's clock, or 0 if there are no gaps.", ("org",)),
    "mail_in_flight": ("Message deliveries in flight.", ("org",)),
    "edits_waiting": ("Edits waiting to be ingested by a round.", ("org",)),
    "old_beliefs": ("Store pairs in which one store has received nothing from the other for over a day.", ("org",)),
    "clock_seconds": ("The organization's clock, as Unix time.", ("org",)),
    "due_seconds": ("Unix time when work is next due. Absent if no work is pending.", ("org",)),
    "rounds": ("Number of the last committed round.", ()),
    "round_seconds": ("Duration of the last round in seconds.", ()),
}
"""The help text and label names of each gauge, by name. At a host, they describe this lake and its own stores."""
PEER_GAUGES: Mapping[str, tuple[str, str]] = {
    "peer_reachable": ("1 if the ledger of the other host can be read, otherwise 0.", "reachable"),
    "peer_error": ("1 if the other host is unreachable, refused or configured differently, otherwise 0.", "error"),
    "peer_lag_rounds": ("Rounds of the other host with messages that this lake has not pulled. Absent if unknown.", "lag_rounds"),
    "peer_lag_seconds": ("Age of the first round that this lake has not pulled, or 0. Absent if unknown.", "lag_s"),
    "peer_awaited_seconds": ("Age of the first message that the other host is not known to have pulled, or 0.", "awaited_s"),
}
"""The help text and the key of the `host` record for each gauge that only hosts have. The labels are `org` and `peer`."""
SYNC_GAUGES: Mapping[str, tuple[str, str]] = {
    "sync_problems": (
        "Number of held deletions, skipped entries or differing keys, or 1 for a sync that is stopped or blocked.",
        "count",
    ),
    "sync_problem_seconds": ("Age of that problem. Absent if the state of the syncs cannot be read.", "age_s"),
}
"""The help text and the key of the problem's record for each gauge that exists while a sync has a problem."""
SYNC_LABELS = ("org", "store", "sync", "target", "folder", "problem")
"""`store`, `sync` and `target` differ between sites. The path of the `folder` is the same at all of them."""
TABLE_GAUGES: Mapping[str, tuple[str, str]] = {
    "table_last_pass_seconds": ("Unix time of the table's last pass with work, or of the last sign of life.", "last_pass"),
    "table_rows": ("Number of rows in the table after that pass.", "rows"),
    "table_conflicts": ("Number of losing versions after that pass.", "conflicts"),
    "table_lag_seconds": ("Age of the oldest change that the lake has or misses and the table lacks, or 0.", "lag_s"),
}
"""The help text and the key of the `sync_status` record for each gauge of a replicated table. Unknown values are absent."""
TABLE_LABELS = SYNC_LABELS[:-1]


def gauge_values(reader: SnapshotReader) -> Iterator[tuple[str, Mapping[str, str], float]]:
    """Yield the name, labels and value of each gauge of the replication."""
    row, state = reader.snapshot.row, reader.replication
    yield "rounds", {}, row.round
    yield "round_seconds", {}, (row.ended - row.began).total_seconds()
    cutoffs = times({org: time_before(at, STALE_AFTER) for org, at in reader.at.items()})
    contacts = overview.stale_contacts(state.node("peer_contacts"), stores=state.node("stores"), cutoffs=cutoffs.node)
    stale = {each["org"]: each["count"] for each in state.evaluator.collect(contacts).to_pylist()}
    totals = {each["org"]: each for each in state.evaluator.collect(store_state.totals(state)).to_pylist()}
    for org, at in reader.at.items():
        labels, counts = {"org": org}, totals.get(org, store_state.EMPTY_SUMMARY)
        yield "replicas", labels, counts["replicas"]
        yield "mail_in_flight", labels, counts["in_flight"]
        yield "edits_waiting", labels, counts["waiting"]
        yield "clock_seconds", labels, at.timestamp()
        yield "old_beliefs", labels, stale.get(org, 0)
        if (due := reader.due(org)) is not None:
            yield "due_seconds", labels, due.timestamp()
    yield from _gaps(reader)
    yield from _peers(reader)


def samples(reader: SnapshotReader) -> Iterator[JsonRecord]:
    """Yield the value of each gauge as a JSON record."""
    for name, labels, value in (*gauge_values(reader), *_syncs(reader.snapshot, reader.replication, reader.at)):
        yield {
            "kind": "metric",
            "name": f"pfspark_{name}",
            "org": labels.get("org"),
            "store": labels.get("store"),
            **labels,
            "value": value,
        }


def _gaps(reader: SnapshotReader) -> Iterator[tuple[str, Mapping[str, str], float]]:
    """Yield the gauges for each organization's oldest gap, and for the missing and lost changes of each local store."""
    state = reader.replication
    rows = state.evaluator.collect(overview.gaps_by_store(store_state.gaps(state))).to_pylist()
    by_store = {(row["org"], row["store"]): row for row in rows}
    for org, names in reader.folder_names.items():
        hosts = reader.hosts.get(org)
        stores = hosts.stores_of(hosts.local) if hosts else names.stores
        at, gaps = reader.at[org], {store: by_store.get((org, store), {}) for store in stores}
        oldest = min([at, *(row.get("missing_since") or at for row in gaps.values())])
        yield "oldest_hole_seconds", {"org": org}, (at - oldest).total_seconds()
        for store, row in gaps.items():
            yield "missing_numbers", {"org": org, "store": store}, row.get("missing", 0)
            yield "lost_numbers", {"org": org, "store": store}, row.get("lost", 0)


def _peers(reader: SnapshotReader) -> Iterator[tuple[str, Mapping[str, str], float]]:
    """Yield the `PEER_GAUGES` of each peer host, omitting unknown values."""
    for org in sorted(reader.hosts):
        for peer in reader.peer_records(org):
            if peer["reachable"] is None:  # peers are not read for a past round
                continue
            values = {**peer, "error": peer["error"] is not None}
            for name, (_, key) in PEER_GAUGES.items():
                if values[key] is not None:
                    yield name, {"org": org, "peer": peer["host"]}, int(values[key])


def _syncs(snapshot: Snapshot, state: ReplicationState, orgs: Collection[str]) -> Iterator[tuple[str, Mapping[str, str], float]]:
    for problem in (each | {"org": org} for org in orgs for each in sync_health.problems(snapshot, org)):
        for name, (_, key) in SYNC_GAUGES.items():
            if problem[key] is not None:
                yield name, {label: problem[label] for label in SYNC_LABELS}, int(problem[key])
    for table in (each for org in orgs for each in table_status.tables(snapshot, state, org)):
        values = table | {"last_pass": table["last_pass"] and datetime.fromisoformat(table["last_pass"]).timestamp()}
        for name, (_, key) in TABLE_GAUGES.items():
            if values[key] is not None:
                yield name, {label: table[label] for label in TABLE_LABELS}, values[key]


class Metrics:
    """A Prometheus registry with the gauge values of the last update."""

    def __init__(self) -> None:
        """Create the gauges.

        Raises:
            UsageError: If prometheus-client is not installed.
        """
        try:
            from prometheus_client import CollectorRegistry
        except ImportError:
            raise UsageError(
                "Metrics require prometheus-client. Run `pip install '.[metrics]'` in a clone of the repository."
            ) from None
        self._gauges: Mapping[str, tuple[str, object]] = {**SYNC_GAUGES, **TABLE_GAUGES, **GAUGES}
        self._values: list[tuple[str, Mapping[str, str], float]] = [("rounds", {}, 0), ("round_seconds", {}, 0)]
        self._syncs: tuple[Snapshot, ReplicationState, list[str]] | None = None
        self.registry = CollectorRegistry()
        self.registry.register(self)

    def update(self, reader: SnapshotReader) -> None:
        """Set the gauges to the reader's values, and remove the series that no longer exist."""
        self._syncs = reader.snapshot, reader.replication.copy(), [*reader.at]
        if reader.hosts:
            self._gauges = {**self._gauges, **PEER_GAUGES}
        self._values = [*gauge_values(reader)]  # reading the peers can be slow, and scrapes continue meanwhile

    def collect(self) -> Iterator[Metric]:
        """Yield the gauges for a scrape. Those of syncs are read now, because a pass that writes or fails causes no round."""
        from prometheus_client.core import GaugeMetricFamily

        values = [*(_syncs(*self._syncs) if self._syncs else ()), *self._values]
        families = {name: GaugeMetricFamily(f"pfspark_{name}", text) for name, (text, _) in self._gauges.items()}
        for name, labels, value in values:
            families[name].add_sample(f"pfspark_{name}", dict(labels), value)
        yield from families.values()

    def text(self) -> str:
        """Return the metrics in the Prometheus text format."""
        from prometheus_client import generate_latest

        return generate_latest(self.registry).decode()

    def serve(self, port: int) -> None:
        """Serve the metrics on localhost in a background thread until the process exits.

        Raises:
            UsageError: If the port is in use.
        """
        from prometheus_client import start_http_server

        try:
            start_http_server(port, addr="127.0.0.1", registry=self.registry)
        except OSError as error:
            raise UsageError(f"Cannot serve metrics on port {port}: {error.strerror}. Choose another port.") from None
