"""A single-page offline HTML report of a lake: replica placement, missing changes and message history."""

from __future__ import annotations

import html
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from pyspark.sql import DataFrame

from pfspark import cntext
from pfspark.config.escaping import terminal_safe
from pfspark.errors import UsageError
from pfspark.model.constants import HIERARCHY, MessageType
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import show_span
from pfspark.query import json_records
from pfspark.query.explain import lake_queries
from pfspark.query.explain.reasons import counted
from pfspark.query.folders.paths import folder_paths, with_paths
from pfspark.query.paging import history
from pfspark.query.reader import SnapshotReader
from pfspark.query.reporting import overview, traffic
from pfspark.query.state import hosts, peer_status, store_state
from pfspark.query.syncs import sync_health, table_status
from pfspark.replication.state import ReplicationState, organizations
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.snapshot import Snapshot

ReportData = dict[str, Any]
MAX_LISTED_FOLDERS = 10_000
"""The maximum number of folders in the status table. The totals cover all folders."""
CHART_BUCKETS = 2_000
"""Resolution of the chart of missing changes."""
MAX_PLOTTED_FOLDERS = 30
"""The maximum number of folders whose CNSets are plotted. Those that lack the most changes are chosen."""
MAX_PLOTTED_DELIVERIES = 3_000
"""The maximum number of deliveries in the timeline. The latest are chosen."""
MAX_CAUSES = 20
TYPES = list(MessageType)
PEER_TABLES = (*hosts.HOLDINGS, "backfill_array", "replica_lists", "peer_incarnations", "folder_properties")
"""The tables that a host reads from its peers for the status table."""


@dataclass(frozen=True)
class Page:
    """An HTML page that a notebook can display."""

    html: str

    def _repr_html_(self) -> str:
        frame = html.escape(self.html, quote=True)
        return f'<iframe srcdoc="{frame}" sandbox="allow-scripts" style="width: 100%; height: 48rem; border: 0"></iframe>'


def page(reader: SnapshotReader, org: str) -> Page:
    """Build the report of an organization."""
    return render(report_data(reader, org))


def render(data: Mapping[str, Any]) -> Page:
    """Render report data as a page that loads no external resources and escapes all text from the lake.

    Raises:
        UsageError: If jinja2 is not installed.
    """
    try:
        from jinja2 import Environment, FileSystemLoader, StrictUndefined
    except ImportError:
        raise UsageError("The report requires jinja2. Run `pip install '.[report]'` in a clone of the repository.") from None
    templates = Environment(
        loader=FileSystemLoader(Path(__file__).parent), autoescape=True, undefined=StrictUndefined, trim_blocks=True,
        lstrip_blocks=True,
    )  # fmt: skip
    return Page(templates.get_template("report.html").render(_sanitize(data)))


def _sanitize(value: Any) -> Any:
    """Escape terminal and bidirectional control characters in all strings, including those nested in lists and dicts."""
    if isinstance(value, str):
        return terminal_safe(value)
    if isinstance(value, Mapping):
        return {name: _sanitize(each) for name, each in value.items()}
    return [_sanitize(each) for each in value] if isinstance(value, list | tuple) else value


def report_data(reader: SnapshotReader, org: str) -> ReportData:
    """Return the template variables of the report as JSON-serializable values."""
    at, row = reader.at[org], reader.snapshot.row
    local = reader.replication.restricted(organizations([org]))
    all_hosts = reader.with_peers(PEER_TABLES, organizations([org])) if org in reader.hosts else local
    gaps = local.evaluator.run(store_state.gaps(all_hosts)).node
    local_gaps = gaps if all_hosts is local else store_state.gaps(local)
    return {
        "org": org,
        "at": json_records.format_time(at),
        "span": [int(each.timestamp()) for each in (reader.organizations[org]["start"], at)],
        "round": row.round,
        "digest": row.digest,
        **_status_table(reader, all_hosts, org, gaps),
        **_totals(reader, local, org, local_gaps),
        **_problems(reader, org),
        **_history(reader, local, org),
        **_hosts(reader, all_hosts, org),
    }


def _status_table(reader: SnapshotReader, all_hosts: ReplicationState, org: str, gaps: DataFrame) -> ReportData:
    """Return the table of folders by store, and the CNSets that are plotted for its worst folders."""
    evaluator, stores = reader.replication.evaluator, reader.folder_names[org].stores
    replicas = with_paths(store_state.replicas(all_hosts), paths=folder_paths(all_hosts))
    folders = evaluator.run(overview.folders(replicas, gaps=gaps, unequal=store_state.out_of_sync(all_hosts)))
    listed = _folders(evaluator, folders.node, stores, reader.at[org])
    return {
        "stores": stores,
        "folders": list(listed.values()),
        "unlisted": (folders.count or 0) - len(listed),
        "sets": list(_plotted_ranges(evaluator, listed, stores, store_state.held(all_hosts), gaps)),
    }


def _totals(reader: SnapshotReader, local: ReplicationState, org: str, gaps: DataFrame) -> ReportData:
    """Return whether the organization is in sync, the totals of this lake's replicas, and the age of their oldest gap."""
    [totals] = local.evaluator.collect(store_state.totals(local)).to_pylist() or [store_state.EMPTY_SUMMARY]
    gap_times = local.evaluator.collect(overview.gaps_by_store(gaps))["missing_since"].drop_null().to_pylist()
    return {
        "equal": reader.has_run[org] and totals["equal"] and (org not in reader.hosts or reader.equal_everywhere(org)),
        **{name: totals[name] for name in ("replicas", "missing", "lost", "waiting")},
        "oldest": show_span(reader.at[org] - min(gap_times)) if gap_times else None,
    }


def _problems(reader: SnapshotReader, org: str) -> ReportData:
    """Return the problems of syncs, the replicated tables, the last audit, and the causes of missing changes."""
    why = lake_queries.why_records(reader, lake_queries.why(reader, org))
    return {
        "sync_problems": [*map(sync_health.describe, sync_health.problems(reader.snapshot, org))],
        "tables": [
            table_status.published(each)
            | {
                "target": sync_health.plain_name(each["target"]),
                "last_pass": each["last_pass"],
                "lag": table_status.describe_lag(each),
            }
            for each in table_status.tables(reader.snapshot, reader.replication, org)
        ],
        "audit": last_audit(reader.snapshot),
        "causes": [each | {"folder": _shown(each["folder"])} for each in list(counted(why))[:MAX_CAUSES]],
    }


def _shown(path: str) -> str:
    """Return a folder's path, or a name for the hierarchy, which has only an ID."""
    return "hierarchy" if path == HIERARCHY else path


def _hosts(reader: SnapshotReader, all_hosts: ReplicationState, org: str) -> ReportData:
    """Return this host, its peers, and the stores that `all_hosts` does not cover. One lake has none of them."""
    if org not in reader.hosts:
        return {"host": None, "peers": [], "unread": []}
    topology = reader.hosts[org]
    return {
        "host": {"name": topology.local, "stores": topology.stores_of(topology.local)},
        "peers": [
            {**peer, "state": peer_status.describe(peer), "is_current": peer_status.is_current(peer)}
            for peer in reader.peer_records(org)
        ],
        "unread": sorted(hosts.unread_stores(all_hosts, org).keys() - topology.retired),
    }


def last_audit(snapshot: Snapshot) -> JsonRecord | None:
    """Return the last saved audit result, if any: its time, its round, and the checks that failed or could not run."""
    certificate = snapshot.tables.sidecars.certificate()
    if certificate is None:
        return None
    rows = ledger_queries.rows_of_rounds(snapshot.tables, [certificate["round"]], ["digest"]).to_pylist()
    return {
        "at": json_records.format_time(datetime.fromisoformat(certificate["at"])),
        "round": certificate["round"],
        "checks": len(certificate["checks"]),
        "broken": {id: rows for id, rows in certificate["checks"].items() if rows},
        "unread": [id for id, rows in certificate["checks"].items() if rows is None],
        "is_of_this_ledger": [row["digest"] for row in rows] == [certificate.get("ledger")],
    }


def _folders(evaluator: Evaluator, folders: DataFrame, stores: Sequence[str], at: datetime) -> dict[str, JsonRecord]:
    """Return the rows of the status table by folder ID. A store without a replica has None as its cell."""
    rows = {}
    for row in evaluator.records(overview.worst(folders, limit=MAX_LISTED_FOLDERS), ["rank"]):
        cells = {
            cell["store"]: {
                "standing": cell["standing"], "missing": cell["missing"], "lost": cell["lost"],
                "age_s": cell["heard"] and int((at - cell["heard"]).total_seconds()),
            }
            for cell in row["cells"]
        }  # fmt: skip
        rows[row["folder"]] = {
            "folder": _shown(row["path"]),
            "id": row["id"],
            "equal": row["equal"],
            "cells": [*map(cells.get, stores)],
        }
    return rows


def _plotted_ranges(
    evaluator: Evaluator, folders: Mapping[str, JsonRecord], stores: Sequence[str], held: DataFrame, gaps: DataFrame
) -> Iterator[JsonRecord]:
    """Yield the held and missing ranges of the first out-of-sync folders, by origin."""
    chosen = [folder for folder, row in folders.items() if not row["equal"]][:MAX_PLOTTED_FOLDERS]
    keys = Relation.of(({"folder": folder} for folder in chosen), "folder string")
    ranges_by_folder: dict[str, dict[str, list[JsonRecord]]] = {folder: defaultdict(list) for folder in chosen}
    for each in evaluator.records(overview.ranges(keys.node, held=held, gaps=gaps), ["folder", "origin", "store", "cn_min"]):
        ranges_by_folder[each["folder"]][each["origin"]].append(each)
    for folder, by_origin in ranges_by_folder.items():
        row = folders[folder]
        holders = [store for store, cell in zip(stores, row["cells"], strict=True) if cell]
        for origin in sorted(by_origin, key=cntext.label_key):
            ranges, bars = by_origin[origin], defaultdict(list)
            for each in ranges:
                bars[each["store"], each["kind"]].append((each["cn_min"], each["cn_max"]))
            yield {
                "folder": row["folder"], "id": row["id"], "origin": origin,
                "first": min(each["cn_min"] for each in ranges), "last": max(each["cn_max"] for each in ranges),
                "stores": [{"store": store, "held": bars[store, "held"], "missing": bars[store, "missing"]} for store in holders],
            }  # fmt: skip


def _history(reader: SnapshotReader, state: ReplicationState, org: str) -> ReportData:
    """Return the missing changes over time, the latest deliveries and the traffic on each link."""
    evaluator, names = state.evaluator, reader.folder_names[org]

    def read(name: str) -> DataFrame:
        return history(reader.snapshot, evaluator, name, org).node

    sent = traffic.deliveries(read("messages"))
    points = traffic.missing_over_time(read("backfill"), read("state"), read("replicas"))
    missing_points = evaluator.records(traffic.downsampled(points, buckets=CHART_BUCKETS), ["at"])
    by_link = traffic.by_link(sent, stores=state.node("stores"), links=state.node("links"))
    links = list(evaluator.records(by_link, ["from_site", "to_site"]))
    latest = evaluator.collect(
        evaluator.plan(traffic.with_losses(traffic.latest(sent, limit=MAX_PLOTTED_DELIVERIES), read("receipts")))
    )
    names.prefetch(latest["folder"].unique().to_pylist())
    return {
        "open": [[int(row["at"].timestamp()), row["open"]] for row in missing_points],
        "links": [{name: row[name] for name in ("from_site", "to_site", "cost", "letters", "bytes")} for row in links],
        "letters": [
            [
                int(row["at"].timestamp()), row["store"], row["peer"], TYPES.index(row["type"]),
                _shown(names.path(row["store"], row["folder"])), row["lost"],
            ]
            for row in latest.sort_by([("at", "ascending"), ("message_id", "descending"), ("peer", "descending")]).to_pylist()
        ],
        "sent": sum(row["letters"] for row in links), "types": [str(kind) for kind in TYPES],
    }  # fmt: skip
