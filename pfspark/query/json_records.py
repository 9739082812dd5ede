"""Query results as JSON records."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.model.constants import Flag, Outcome
from pfspark.model.keys import EDIT_KEY
from pfspark.model.output_schemas import RECORD_SCHEMAS, JsonRecord
from pfspark.query import records
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.folders.paths import with_paths
from pfspark.query.folders.remote_paths import local_viewers, paths_at_all_stores
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

TYPE_ORDER = {kind: index for index, kind in enumerate(("0x2", "0x4", "0x8", "0x80000002", "0x80000004", "0x10", "0x20"))}


def set_of(ranges: Iterable[Mapping[str, Any]]) -> cntext.CnSet:
    """Convert rows with origin, cn_min and cn_max to a set that `cntext.show` can format."""
    spans: dict[str, list[tuple[int, int]]] = defaultdict(list)
    for row in ranges:
        spans[row["origin"]].append((row["cn_min"], row["cn_max"]))
    return {label: cntext.canonical(ranges) for label, ranges in spans.items()}


def format_time(at: datetime) -> str:
    """Format a time for a JSON record: `2026-01-05T00:15:00Z`."""
    return at.replace(tzinfo=None).isoformat() + "Z"


def format_optional_time(at: datetime | None) -> str | None:
    """Format a time like `format_time`, or return None for None."""
    return None if at is None else format_time(at)


def format_reason(name: str) -> str:
    """Format the name of a reason for display: `no replica here`."""
    return name.replace("_", " ")


def format_number(row: Mapping[str, Any]) -> str:
    """Format the change number of a row: `PFS1:7`."""
    return f"{row['origin']}:{row['cn']}"


@dataclass(frozen=True)
class RecordFilter:
    """A filter of records by store and folder. None matches everything."""

    store: str | None = None
    folder: str | None = None
    """The folder's path or ID."""
    aliases: Collection[tuple[str, str, str]] = ()
    """The other paths or IDs under which stores report the folder, as (org, store, name)."""

    def matches(self, record: JsonRecord) -> bool:
        """Return whether a record passes the filter. A message matches its sender and each recipient."""
        if self.store not in (None, record.get("store"), record.get("from"), *record.get("to", ())):
            return False
        if self.folder is None or self.folder in (record.get("folder"), record.get("path"), record.get("id")):
            return True
        names = [record["id"]] if record.get("id") else [record.get("folder"), record.get("path")]
        viewer = str(record.get("org")), str(record.get("store") or record.get("from"))
        return any((*viewer, name) in self.aliases for name in names if name)

    def selection(self, replication: ReplicationState, at: Mapping[str, datetime]) -> records.Selection:
        """Apply the filter to the organizations in `at`."""
        if self.folder is None:
            return records.Selection(replication, at, self.store)
        ids = {(org, name) for org, _, name in self.aliases if not name.startswith("/")}
        return records.Selection(replication, at, self.store, ids | {(org, self.folder) for org in at})


ALL = RecordFilter()


def of_query(kind: str, query: records.Query) -> Iterator[JsonRecord]:
    """Stream the rows of a query as records of one kind."""
    return (of_row(kind, row) for row in query.rows())


def of_row(kind: str, row: Mapping[str, Any]) -> JsonRecord:
    """Convert a row to a record with the keys that its kind declares. An optional key is left out if it is null."""
    record: JsonRecord = {"org": None, "at": None, "kind": kind}  # these keys come first
    for key in RECORD_SCHEMAS[kind].keys:
        name = key.name.removesuffix("?")
        if row[name] is not None or name == key.name:
            record[name] = _json_value(dict(row[name]) if key.type.startswith("map<") else row[name])
    return record


def _json_value(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _json_value(each) for name, each in value.items()}
    if isinstance(value, list):
        return [*map(_json_value, value)]
    return format_time(value) if isinstance(value, datetime) else value


def state(replication: ReplicationState, at: Mapping[str, datetime], record_filter: RecordFilter = ALL) -> Iterator[JsonRecord]:
    """Yield the CNSets of each replica, by organization, store and path. `at` has the organizations and their times."""
    yield from of_query("state", records.cnsets(record_filter.selection(replication, at)))


def folders(replication: ReplicationState, at: Mapping[str, datetime], record_filter: RecordFilter = ALL) -> Iterator[JsonRecord]:
    """Yield the live folders of each store with their replica lists, for the organizations in `at`."""
    yield from of_query("folder", records.folders(record_filter.selection(replication, at)))


def items(
    replication: ReplicationState,
    at: Mapping[str, datetime],
    conflict_methods: Mapping[str, int],
    record_filter: RecordFilter = ALL,
) -> Iterator[JsonRecord]:
    """Yield the items at each store, for the organizations in `at`. `conflict_methods` has the `Policy.conflict` of each."""
    yield from of_query("item", records.items(record_filter.selection(replication, at), conflict_methods))


def messages(
    replication: ReplicationState, sent: Relation, names: Mapping[str, FolderNames] | None = None
) -> Iterator[JsonRecord]:
    """Yield a record for each message in `sent`, by organization, round, sender, type, path and first change number."""
    numbered = sent if "round" in sent.columns.names else sent.with_constant("round", 0)
    projected = numbered.select(schema_of("messages", ("status",)))
    for row in (
        _cached_messages(replication, projected, names) if projected.is_cached else _streamed_messages(replication, projected)
    ):
        if Flag.COPY in row["flags"]:
            continue
        yield {
            "org": row["org"],
            "at": format_time(row["at"]),
            "kind": "message",
            "type": row["type"],
            "from": row["store"],
            "to": [to["store"] for to in row["recipients"]],
            "folder": row["path"],
            **({"id": row["id"]} if row["id"] else {}),
            "carries": cntext.show(set_of(row["carries"])),
            "asks": cntext.show(set_of(row["asks"])),
            "bytes": row["bytes"],
            **({} if row["priority"] in (None, "normal") else {"priority": row["priority"]}),
        }


def _cached_messages(
    replication: ReplicationState, sent: Relation, names: Mapping[str, FolderNames] | None
) -> Iterator[dict[str, Any]]:
    """Add folder paths to messages that are on the driver, and sort the messages there.

    Only the needed paths are looked up, so that printing a small round does not traverse the hierarchy.
    """

    def order(row: Mapping[str, Any]) -> tuple[Any, ...]:
        first = row["carries"][0]["cn_min"] if row["carries"] else 0
        recipients = [to["store"] for to in row["recipients"]]
        tie = row["folder"], len(row["message_id"]), row["message_id"]  # the ID ends in a sequence number
        return row["org"], row["round"], row["store"], TYPE_ORDER[row["type"]], row["path"], first, recipients, tie

    named = _with_folder_names(replication, replication.evaluator.collect(sent).to_pylist(), names)
    return iter(sorted(named, key=order))


def _with_folder_names(
    replication: ReplicationState, page: Sequence[Mapping[str, Any]], names: Mapping[str, FolderNames] | None = None
) -> Iterator[dict[str, Any]]:
    """Add the `path` and `id` of `folder_paths` to a page of rows with org, store and folder. The folder may be null."""
    wanted: dict[str, set[str]] = defaultdict(set)
    for row in page:
        if row["folder"] is not None:
            wanted[row["org"]].add(row["folder"])
    names = names or {org: FolderNames(replication, org) for org in wanted}
    for org, ids in wanted.items():
        names[org].prefetch(ids)
    viewers = local_viewers(replication) if wanted else {}
    for row in page:
        viewer = viewers.get((row["org"], row["store"]), row["store"])
        fields = {} if row["folder"] is None else names[row["org"]].json_fields(viewer, row["folder"])
        yield {**row, "path": fields.get("folder"), "id": fields.get("id")}


def _streamed_messages(replication: ReplicationState, sent: Relation) -> Iterator[dict[str, Any]]:
    rows = _sortable_messages(with_paths(sent.node, paths=paths_at_all_stores(replication)))
    order = "org", "round", "store", "position", "path", "first", "to", "folder", "id_length", "message_id"
    return replication.evaluator.records(rows, order)


@rule(like="sent", adds="position bigint, first bigint, to string, id_length int")
def _sortable_messages(sent: DataFrame) -> DataFrame:
    """Add the columns by which Spark sorts messages into the same order as `_cached_messages`."""
    return sent.withColumns(
        {
            "position": F.array_position(F.lit([*TYPE_ORDER]), F.col("type")),
            "first": F.coalesce(F.get("carries", 0)["cn_min"], F.lit(0)),
            "to": F.array_join("recipients.store", "\0"),  # sorts like the list
            "id_length": F.length("message_id"),
        }
    )


def refusals(replication: ReplicationState, receipts: Relation, load_edits: Callable[[], Relation]) -> Iterator[JsonRecord]:
    """Yield the edits and messages that `receipts` records as refused. The `edits` table is read only if there are any."""
    evaluator = replication.evaluator
    refused = evaluator.run(_refused(receipts.node))
    if refused.is_empty:
        return
    edits = evaluator.matching(load_edits(), evaluator.run(_edit_keys(refused.node)))
    order = "org", "at", "place", "store", "edit_id", "message_id"
    for page in evaluator.pages(_with_items(refused.node, edits=edits.node), order):
        for row in _with_folder_names(replication, page.to_pylist()):
            yield {
                "org": row["org"], "at": format_time(row["at"]), "kind": "refused", "store": row["store"],
                "what": "edit" if row["edit_id"] else "message", "edit": row["edit_id"], "reason": row["reason"],
                "type": row["type"], "folder": row["path"], "item": row["item"],
            }  # fmt: skip


@rule(like="receipts")
def _refused(receipts: DataFrame) -> DataFrame:
    return receipts.where(F.col("outcome") == Outcome.REFUSED).fillna({"place": 0})


@rule("org string, edit_id string")
def _edit_keys(receipts: DataFrame) -> DataFrame:
    return receipts.where("edit_id is not null").select(*EDIT_KEY).distinct()


@rule(like="receipts", adds="item string")
def _with_items(receipts: DataFrame, *, edits: DataFrame) -> DataFrame:
    """Add the name of each edit's item, or else its ID. Among duplicate edits, the one written last is used."""
    item = F.when(F.col("name") != "", F.col("name")).otherwise(F.col("item"))
    latest = F.max(F.struct("written", item.alias("item")))["item"]
    return receipts.join(edits.groupBy(*EDIT_KEY).agg(latest.alias("item")), list(EDIT_KEY), "left")
