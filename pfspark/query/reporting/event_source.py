"""Query the replication events of a lake. Spark selects and orders them; the driver formats one event at a time."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.eventlog.event import NEW_INCARNATION, REMOVED, Event, event_id_for
from pfspark.model.constants import HIERARCHY, PARENT, Flag, MessageType, Outcome, ReplicaStatus
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.table import PREDECESSOR, RANGE
from pfspark.query.paging import history
from pfspark.query.reporting import event_log
from pfspark.replication.state import organizations
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule

if TYPE_CHECKING:
    from pfspark.query.folders.folder_names import FolderNames
    from pfspark.query.reader import SnapshotReader

SOURCES = ("messages", "receipts", "changes", "replicas")
_KEY = ("at", "store", "outgoing", "event", "message_id", "folder")
_EVENT = (
    "at timestamp, store string, outgoing boolean, event int, message_id string, folder string, type string, server string, "
    f"carries array<{RANGE}>, asks array<{RANGE}>"
)
_CHANGE = (
    "origin string, cn bigint, object string, action string, name string, parent string, size bigint, made_at timestamp, "
    f"predecessors array<{PREDECESSOR}>"
)


def logs(reader: SnapshotReader) -> Iterator[event_log.EventLog]:
    """Yield the event log of each organization. Its events are read page by page."""
    evaluator = reader.replication.evaluator
    for org, names in reader.folder_names.items():
        tables = {name: history(reader.snapshot, evaluator, name, org).node for name in SOURCES}
        incarnations = evaluator.collect(_first_incarnations(tables["replicas"])).to_pylist()
        origins = evaluator.collect(_first_origins(tables["changes"], tables["messages"])).to_pylist()
        events = read_events(
            evaluator, tables, names, remote=evaluator.matching(reader.replication.relation("remote"), organizations([org])).node
        )
        yield event_log.EventLog(org, event_log.replids(incarnations, origins), events)


def event_records(reader: SnapshotReader) -> Iterator[JsonRecord]:
    """Yield the replication events as JSON records."""
    return (record for log in logs(reader) for record, _ in log.lines())


def read_events(
    evaluator: Evaluator, tables: Mapping[str, DataFrame], names: FolderNames, *, remote: DataFrame
) -> Iterator[Event]:
    """Yield the events of one organization by time and store, incoming ones first. `tables` has a node for each of `SOURCES`.

    The organization's `remote` stores log their messages at their own hosts, so a pulled message has only an incoming event.
    """
    logged = _at_local_stores(_message_events(tables["messages"], receipts=tables["receipts"]), remote=remote)
    result = _with_changes(logged, _replica_events(tables["replicas"]), changes=tables["changes"])

    def rows() -> Iterator[JsonRecord]:
        for page in evaluator.pages(result, [*_KEY, "origin", "cn"]):
            page_rows = page.to_pylist()
            names.prefetch({(row["folder"] == HIERARCHY and row["object"]) or row["folder"] for row in page_rows})
            yield from page_rows

    for _, group in groupby(rows(), itemgetter(*_KEY)):
        parts = list(group)
        changes = [row for row in parts if row["cn"] is not None]
        yield from (event_log.event(row, changes, names) for row in parts if row["cn"] is None)


@rule("store string, life bigint, round bigint")
def _first_incarnations(replicas: DataFrame) -> DataFrame:
    return replicas.groupBy("store", "life").agg(F.min("round").alias("round"))


@rule("origin string, round bigint")
def _first_origins(changes: DataFrame, messages: DataFrame) -> DataFrame:
    ranges = messages.select("round", F.inline(F.concat("carries", "asks"))).select("origin", "round")
    return changes.select("origin", "round").union(ranges).groupBy("origin").agg(F.min("round").alias("round"))


@rule(_EVENT)
def _message_events(messages: DataFrame, *, receipts: DataFrame) -> DataFrame:
    """Return an event for the sender of each message and for each recipient that accepted it."""
    content = ("message_id", "folder", "type", "carries", "asks")
    source = F.when(F.col("type") == MessageType.BACKFILL_REQUEST, F.get("recipients", 0)["store"])
    sent = messages.where(~F.array_contains("flags", Flag.COPY)).select("at", "store", *content, source.alias("server"))
    accepted = receipts.where((F.col("outcome") != Outcome.LOST) & F.col("reason").isNull()).select("at", "store", "message_id")
    received = accepted.join(messages.select(*content, F.col("store").alias("server")), "message_id")
    return sent.withColumns(_direction(incoming=False)).unionByName(received.withColumns(_direction(incoming=True)))


@rule(needs=("logged", "remote"), amends="logged", inline=True)
def _at_local_stores(logged: DataFrame, *, remote: DataFrame) -> DataFrame:
    return logged.join(remote, "store", "left_anti")


def _direction(*, incoming: bool) -> dict[str, Column]:
    def event_id(*, hierarchy: bool) -> Column:
        pairs = ((str(kind), event_id_for(kind, incoming=incoming, hierarchy=hierarchy)) for kind in MessageType)
        return F.create_map(*(F.lit(value) for pair in pairs for value in pair))[F.col("type")]

    event = F.when(F.col("folder") == HIERARCHY, event_id(hierarchy=True)).otherwise(event_id(hierarchy=False))
    return {"outgoing": F.lit(not incoming), "event": event}


@rule("at timestamp, store string, outgoing boolean, event int, folder string")
def _replica_events(replicas: DataFrame) -> DataFrame:
    """Return an event for each erasure, and for each new incarnation that does not follow one."""
    erased = F.col("standing") == ReplicaStatus.ERASED
    order = Window.partitionBy("store", "folder").orderBy("at", "life", "round", erased, "standing")
    restarted = ~F.lag(erased).over(order) & (F.col("life") > F.lag("life").over(order))
    event = F.when(erased, REMOVED).when(restarted, NEW_INCARNATION)
    events = replicas.select("at", "store", F.lit(True).alias("outgoing"), event.alias("event"), "folder")
    return events.where(F.col("event").isNotNull())


@rule(f"{_EVENT}, {_CHANGE}")
def _with_changes(message_events: DataFrame, replica_events: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return the events, plus one row per change listed in an event. Separate rows keep the page size bounded."""
    listing = message_events.where(F.col("outgoing") | ~F.col("type").isin(*event_log.CONTENT_TYPES))
    parent = F.get(F.filter("properties", lambda each: each["name"] == PARENT), 0)["value"].alias("parent")
    details = changes.select("folder", "origin", "cn", "object", "action", "name", parent, "size", "made_at", "predecessors")
    listed = cnset.within(details, listing.select(*_KEY, F.inline("carries")), ["folder", "origin"])
    return message_events.unionByName(replica_events, allowMissingColumns=True).unionByName(listed, allowMissingColumns=True)
