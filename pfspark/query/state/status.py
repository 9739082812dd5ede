"""The status of an organization, and its overdue work."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.model.units import counted
from pfspark.query import json_records
from pfspark.query.folders.paths import folder_paths, with_paths
from pfspark.query.state import peer_status, store_state
from pfspark.query.syncs import sync_health
from pfspark.replication.state import ReplicationState, times
from pfspark.spark.graph.dag import rule


def describe(record: Mapping[str, Any]) -> str:
    """Format a status record as text."""
    sync_state = ("equal" if record["equal"] else "not equal") if record["played"] else "no rounds yet"
    if record["played"] and peer_status.is_sync_unknown(record):
        sync_state = peer_status.SYNC_UNKNOWN
    replicas = counted(record["replicas"], "replica") + (f" at host {record['host']}" if "host" in record else "")
    amounts = [f"{record[name]:,} {name}" for name in ("missing", "lost") if record[name]]
    suspension = ["content suspended"] if record["suspended"] else []
    edits = [f"{counted(record['waiting'], 'edit')} waiting"] if record["waiting"] else []
    summary = ", ".join([replicas, sync_state, *suspension, *amounts, *edits, f"at {record['at']}"])
    return "; ".join([summary, *describe_peers(record), *map(sync_health.describe, record.get("sync_problems", ()))])


def describe_peers(record: Mapping[str, Any]) -> list[str]:
    """Format each peer of a status record as text. An organization that runs in one lake has none."""
    return [f"{peer['host']}: {peer_status.describe(peer, is_in_sync=record['equal'])}" for peer in record.get("peers", ())]


def first_pending_edits(state: ReplicationState) -> dict[str, datetime | None]:
    """Return the time of the oldest pending edit of each organization that has one."""
    return {row["org"]: row["oldest"] for row in state.evaluator.collect(_backlog(state.node("edits"))).to_pylist()}


def last_pending_edit(state: ReplicationState) -> datetime | None:
    """Return the time of the newest pending edit in any organization."""
    newest: list[datetime] = state.evaluator.collect(_backlog(state.node("edits")))["newest"].drop_null().to_pylist()
    return max(newest, default=None)


def overdue_gaps(state: ReplicationState, deadlines: Mapping[str, datetime]) -> Iterator[tuple[str, str]]:
    """Yield (org, message) in sorted order for each replica with a gap that was detected before the deadline."""
    late = state.evaluator.run(_late_replicas(store_state.gaps(state), deadlines=times(deadlines).node))
    if late.is_empty:
        return
    for row in state.evaluator.records(with_paths(late.node, paths=folder_paths(state)), (*STORE_KEY, "path", "folder")):
        missing = f"{counted(row['size'], 'change')} in {row['path']}"
        yield row["org"], f"{row['store']} is missing {missing}, the oldest since {json_records.format_time(row['oldest'])}"


def overdue_edits(state: ReplicationState, deadlines: Mapping[str, datetime]) -> Iterator[tuple[str, str]]:
    """Yield (org, message) in sorted order for each organization with edits pending since before its deadline."""
    late = _late_edits(state.node("edits"), deadlines=times(deadlines).node)
    for row in state.evaluator.records(_backlog(late), ["org"]):
        yield row["org"], f"{counted(row['size'], 'edit')} waiting, the oldest since {row['oldest']:%Y-%m-%dT%H:%M:%SZ}"


@rule("keys", adds="size bigint, oldest timestamp")
def _late_replicas(gaps: DataFrame, *, deadlines: DataFrame) -> DataFrame:
    """Return the replicas whose oldest gap was detected (`heard`) before `deadlines.now`. Lost gaps are ignored."""
    size = F.sum(F.col("cn_max") - F.col("cn_min") + 1)
    missing = gaps.where("not lost").groupBy(*REPLICA_KEY).agg(size.alias("size"), F.min("heard").alias("oldest"))
    return missing.join(deadlines, "org").where("oldest < now").drop("now")


@rule(like="edits", inline=True)
def _late_edits(edits: DataFrame, *, deadlines: DataFrame) -> DataFrame:
    return edits.join(deadlines, "org").where(F.col("at") < F.col("now")).drop("now")


@rule("org string, size bigint, oldest timestamp, newest timestamp")
def _backlog(edits: DataFrame) -> DataFrame:
    return edits.groupBy("org").agg(F.count(F.lit(1)).alias("size"), F.min("at").alias("oldest"), F.max("at").alias("newest"))
