"""Tests for building events from table rows: the logging store, the listed changes and REPLID assignment."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import pytest
from pyspark.sql import SparkSession

from pfspark.eventlog import read
from pfspark.eventlog.event import DeletionEntry, Event, FolderEntry, ItemEntry
from pfspark.eventlog.writing import write
from pfspark.model.constants import HIERARCHY, MessageType
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.reporting.event_log import EventLog, replids
from pfspark.query.reporting.event_source import SOURCES, read_events
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from tests.support.event_text import describe

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("spark")]

START = datetime(2026, 1, 5, 8, tzinfo=UTC)
SALES = "PFS1:1"


class FakeFolderNames:
    """A stub for `FolderNames` in which PFS2 has a different folder name than the other stores."""

    def prefetch(self, folders: object) -> None:
        pass

    def path(self, viewer: str, folder: str) -> str:
        return folder if folder == HIERARCHY else {"PFS2": "/Verkauf"}.get(viewer, f"/Folder {folder.split(':')[1]}")


def at(minutes: int) -> datetime:
    return START + timedelta(minutes=minutes)


def cn_range(origin: str, low: int, high: int) -> dict[str, Any]:
    return {"origin": origin, "cn_min": low, "cn_max": high}


def message(type: MessageType, store: str = "PFS1", folder: str = SALES, to: tuple[str, ...] = ("PFS2",), **parts: Any) -> Any:
    identity = {"message_id": f"{store}/{type}/{folder}", "type": str(type), "store": store, "folder": folder}
    defaults = {"carries": [], "asks": [], "recipients": [{"store": each} for each in to], "flags": [], "at": at(0), "round": 1}
    return {**identity, **defaults, **parts}


def receipt(
    message: Any, store: str = "PFS2", outcome: str = "applied", minutes: int = 15, reason: str | None = None
) -> dict[str, Any]:
    return {"message_id": message["message_id"], "store": store, "outcome": outcome, "reason": reason, "at": at(minutes)}


def change(ref: str, object: str, action: str, predecessor: str = "", folder: str = SALES, **parts: Any) -> dict[str, Any]:
    """Return a change row with a number such as `PFS1:7`, optionally derived from `predecessor`."""
    origin, cn = ref.split(":")
    predecessors = [{"origin": predecessor.split(":")[0], "cn": int(predecessor.split(":")[1])}] if predecessor else []
    fields = {"folder": folder, "origin": origin, "cn": int(cn), "object": object, "action": action, "predecessors": predecessors}
    return {"name": object, "properties": [], "size": 100, "made_at": at(int(cn)), "round": 1, **fields, **parts}


def build_events(messages: Any = (), receipts: Any = (), changes: Any = (), replicas: Any = ()) -> list[Event]:
    inputs = zip(SOURCES, (messages, receipts, changes, replicas), strict=True)
    tables = {name: Relation.of(rows, schema_of(name)).node for name, rows in inputs}
    remote = Relation.empty(schema_of("remote")).node
    return list(read_events(Evaluator(SparkSession.active()), tables, cast(FolderNames, FakeFolderNames()), remote=remote))


# --- listed changes ---


def test_hierarchy_lists_each_folder_once_with_its_last_change() -> None:
    """As in Exchange, two changes of a folder give one entry. A deleted folder is listed with its deletion's change number."""
    parent = [{"name": "parent", "value": "PFS1:1"}]
    top = [{"name": "parent", "value": ""}, {"name": "name", "value": "x"}]
    in_hierarchy = {"folder": HIERARCHY}
    changes = [
        change("PFS1:1", "PFS1:1", "create_folder", properties=top, size=28, **in_hierarchy),
        change("PFS1:2", "PFS1:2", "create_folder", properties=parent, size=40, **in_hierarchy),
        change("PFS1:3", "PFS1:1", "set_folder", properties=top, size=30, **in_hierarchy),
        change("PFS1:4", "PFS2:4", "delete_folder", properties=parent, **in_hierarchy),
        change("PFS1:5", "PFS2:4", "set_folder", properties=parent, **in_hierarchy),  # no effect after the deletion
        change("PFS1:6", "PFS1:6", "create_folder", properties=parent, **in_hierarchy),  # in another message
    ]
    sent = message(MessageType.HIERARCHY, folder=HIERARCHY, carries=[cn_range("PFS1", 1, 5)])
    first, second = build_events([sent], [receipt(sent)], changes)
    assert (first.event, first.store, first.cn_min, first.cn_max, first.cnset) == (3018, "PFS1", "PFS1:1", "PFS1:5", "")
    assert first.folders == (FolderEntry("PFS1:2", "PFS1:1", 0, "/Folder 2"), FolderEntry("PFS1:1", HIERARCHY, 40, "/Folder 1"))
    assert (first.rfis, first.deleted) == (2, (DeletionEntry("PFS2:4", "PFS1:4"),))
    assert (second.event, second.store, second.server, second.at) == (3028, "PFS2", "PFS1", at(15))
    assert [sent.path for sent in second.folders] == ["/Verkauf", "/Verkauf"]


def test_content_lists_only_versions_not_superseded_in_message() -> None:
    changes = [
        change("PFS1:1", "PFS1:1", "post"),
        change("PFS1:2", "PFS1:1", "modify", predecessor="PFS1:1", name="new\r\nname"),
        change("PFS2:1", "PFS1:1", "modify", predecessor="PFS1:1"),  # concurrent with PFS1:2
        change("PFS1:3", "PFS1:3", "post"),
        change("PFS1:4", "PFS1:3", "delete", predecessor="PFS1:3"),
        change("PFS1:5", "PFS1:5", "post", folder="PFS1:9"),  # the same numbers in another folder
    ]
    sent = message(MessageType.CONTENT_RESPONSE, carries=[cn_range("PFS1", 1, 2), cn_range("PFS1", 4, 5), cn_range("PFS2", 1, 1)])
    [event] = build_events([sent], [], changes)
    assert (event.cnset, event.cn_min, event.database, event.message_ids) == ("PFS1:1-2:4-5,PFS2:1", "", "PFS1", 2)
    assert event.items == (ItemEntry("PFS1:1", "PFS1:2", "new name", at(2)), ItemEntry("PFS1:1", "PFS2:1", "PFS1:1", at(1)))
    assert event.deleted == (DeletionEntry("PFS1:3", "PFS1:4"),)


def test_cn_bounds_span_incarnations() -> None:
    sent = message(MessageType.CONTENT, carries=[cn_range("PFS1~2", 1, 3), cn_range("PFS1", 7, 9)])
    [event] = build_events([sent])
    assert (event.event, event.cn_min, event.cn_max) == (3020, "PFS1:7", "PFS1~2:3")


# --- logging stores ---

CARRIED = {"carries": [cn_range("PFS1", 1, 2)]}
REQUESTED = {"asks": [cn_range("PFS1", 1, 2)]}


@pytest.mark.rule("R65", "R66", "R67", "R68", "R69", "R70", "R71")
@pytest.mark.parametrize(
    ("type", "number", "folder", "parts", "outgoing_id", "incoming_id"),
    [
        (MessageType.HIERARCHY, "0x2", HIERARCHY, CARRIED, 3018, 3028),
        (MessageType.CONTENT, "0x4", SALES, CARRIED, 3020, 3025),
        (MessageType.BACKFILL_REQUEST, "0x8", SALES, REQUESTED, 3016, 3026),
        (MessageType.BACKFILL_REQUEST, "0x8", HIERARCHY, REQUESTED, 3014, 3024),
        (MessageType.STATUS, "0x10", SALES, {}, 3017, 3027),
        (MessageType.STATUS, "0x10", HIERARCHY, {}, 3017, 3027),
        (MessageType.STATUS_REQUEST, "0x20", SALES, {}, 3017, 3027),
        (MessageType.STATUS_REQUEST, "0x20", HIERARCHY, {}, 3017, 3027),
        (MessageType.HIERARCHY_RESPONSE, "0x80000002", HIERARCHY, CARRIED, 3019, 3029),
        (MessageType.CONTENT_RESPONSE, "0x80000004", SALES, CARRIED, 3021, 3031),
    ],
)
def test_event_ids_for_sender_and_recipient(
    type: MessageType, number: str, folder: str, parts: dict[str, Any], outgoing_id: int, incoming_id: int
) -> None:
    sent = message(type, folder=folder, **parts)
    outgoing, incoming = build_events([sent], [receipt(sent)])
    assert (outgoing.event, outgoing.type, outgoing.store, outgoing.at) == (outgoing_id, number, "PFS1", at(0))
    assert (incoming.event, incoming.type, incoming.store, incoming.at, incoming.server) == (
        incoming_id,
        number,
        "PFS2",
        at(15),
        "PFS1",
    )
    assert outgoing.server == ("PFS2" if parts == REQUESTED else "")
    table = {"PFS1": 2}
    for event in (outgoing, incoming):
        assert f"type {number}" in describe(event, table).lower().replace("type: ", "type ")
        assert list(read(write(event, table), {2: "PFS1"})) == [event]


def test_lost_and_refused_deliveries_are_not_logged_by_recipient() -> None:
    sent = message(MessageType.CONTENT, to=("PFS2", "PFS3", "PFS4", "PFS5"), carries=[cn_range("PFS1", 1, 1)])
    outcomes = {
        "PFS2": ("refused", "no_replica_here"),
        "PFS3": ("lost", "loss"),
        "PFS4": ("nothing_new", None),
        "PFS5": ("applied", None),
    }
    found = build_events([sent], [receipt(sent, store, outcome, reason=reason) for store, (outcome, reason) in outcomes.items()])
    assert [(event.event, event.store) for event in found] == [(3020, "PFS1"), (3025, "PFS4"), (3025, "PFS5")]


def test_refused_status_is_logged_only_by_sender() -> None:
    """A status always has the outcome `nothing_new`; only its `reason` shows that the recipient has no replica."""
    sent = message(MessageType.STATUS, to=("PFS2", "PFS3"))
    found = build_events(
        [sent], [receipt(sent, "PFS2", "nothing_new", reason="no_replica_here"), receipt(sent, "PFS3", "nothing_new")]
    )
    assert [(event.event, event.store) for event in found] == [(3017, "PFS1"), (3027, "PFS3")]


def test_duplicate_from_transport_is_logged_only_by_recipient() -> None:
    copy = message(MessageType.CONTENT, carries=[cn_range("PFS1", 1, 1)], flags=["copy"])
    assert [(event.event, event.store) for event in build_events([copy], [receipt(copy)])] == [(3025, "PFS2")]


def test_erased_replica_logs_removal() -> None:
    steps = [("active", 0), ("delete pending", 15), ("delete now", 30), ("erased", 45)]
    rows = [{"store": "PFS2", "folder": SALES, "life": 1, "standing": status, "at": at(when)} for status, when in steps]
    [event] = build_events(replicas=rows)
    assert (event.event, event.store, event.at, event.folder) == (3005, "PFS2", at(45), "/Verkauf")
    assert describe(event, {"PFS1": 2}) == "A replica of public folder (2-1) was removed."


def test_new_incarnation_is_logged() -> None:
    """Re-adding an erased replica and cancelling a pending deletion log no such event."""
    steps = [("active", 1), ("delete pending", 1), ("active", 1), ("active", 2), ("erased", 2), ("active", 3)]
    rows = [
        {"store": "PFS2", "folder": SALES, "life": incarnation, "standing": status, "at": at(15 * nth)}
        for nth, (status, incarnation) in enumerate(steps)
    ]
    events = build_events(replicas=reversed(rows))
    assert [(event.event, event.at) for event in events] == [(3006, at(45)), (3005, at(60))]
    assert describe(events[0], {"PFS1": 2}) == "A replica of public folder (2-1) begins a new life."
    assert list(read(write(events[0], {"PFS1": 2}), {2: "PFS1"})) == [replace(events[0], folder="")]


def test_events_are_ordered_by_time_and_store_with_incoming_first() -> None:
    early = message(MessageType.CONTENT, carries=[cn_range("PFS1", 1, 1)])
    late = message(MessageType.STATUS, "PFS2", at=at(15))
    other = message(MessageType.STATUS, "PFS1", message_id="later", at=at(15))
    found = build_events([late, other, early], [receipt(early)])
    assert [(event.event, event.store) for event in found] == [(3020, "PFS1"), (3017, "PFS1"), (3025, "PFS2"), (3017, "PFS2")]
    assert found == build_events([early, other, late], [receipt(early)])


# --- REPLID assignment ---


def test_replids_start_at_2_in_order_of_appearance() -> None:
    """No folder ID can be written as 1-1, and later origins do not change earlier REPLIDs."""
    replicas = [
        {"store": store, "life": incarnation, "round": round}
        for store, incarnation, round in [("B", 1, 3), ("A", 1, 3), ("A", 10, 9), ("A", 2, 9), ("0", 1, 12), ("B", 1, 1)]
    ]
    assert replids(replicas) == {"B": 2, "A": 3, "A~2": 4, "A~10": 5, "0": 6}
    for round in (1, 3, 9):
        early = replids(row for row in replicas if row["round"] <= round)
        assert list(early.items()) == list(replids(replicas).items())[: len(early)]
    changes = [change("D:1", "D:1", "post", round=2), {**cn_range("C", 1, 1), "round": 2}]
    assert replids(replicas[:2], changes) == {"C": 2, "D": 3, "A": 4, "B": 5}


def test_log_yields_json_records_and_text() -> None:
    sent = message(MessageType.STATUS, folder=HIERARCHY)
    [(record, text)] = EventLog("main", {"PFS1": 2}, build_events([sent])).lines()
    assert (record["org"], record["at"], record["kind"], record["event"]) == ("main", "2026-01-05T08:00:00Z", "event", 3017)
    expected = ["Computer: PFS1", "Description:", "Outgoing message type 0x10", "Message ID: PFS1/0x10/1-1"]
    assert text.endswith("\n".join([*expected, "Folders: (1-1) IPM_SUBTREE"]))
