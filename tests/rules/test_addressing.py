"""Tests of message drafts, addressing and message IDs."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.table import RANGE, STATUS_RANGE
from pfspark.rules import addressing
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

KEY = "org string, store string, folder string"
DRAFTS = f"""{KEY}, type string, peers array<string>, carries array<{RANGE}>, asks array<{RANGE}>, responders array<string>,
flags array<string>, bytes bigint"""


@pytest.mark.rule("R48")
@pytest.mark.parametrize("zone", ["UTC", "America/New_York"])
def test_message_id_is_independent_of_session_time_zone(spark: SparkSession, zone: str) -> None:
    """The time is ambiguous in New York. Origins sort by store and incarnation, not as strings."""
    now = datetime(2026, 11, 1, 5, 30, tzinfo=UTC)
    key = ("o", "P1", "P1:1")
    batches = [[("P1~2", 1, 2)], [("P1", 8, 9), ("P1~2", 3, 3)], [("P1", 1, 7)], [("P10", 1, 1)]]
    drafts: list[Any] = [(*key, "0x4", ["P2"], carries, [], [], [], 0) for carries in batches]
    spark.conf.set("spark.sql.session.timeZone", zone)
    try:
        rows = addressing.address(
            frame_of(spark, drafts, DRAFTS),
            status=frame_of(spark, [], f"{KEY}, status array<{STATUS_RANGE}>"),
            limits=frame_of(spark, [], f"{KEY}, priority string"),
            replicas=frame_of(spark, [(*key, 2)], f"{KEY}, life bigint"),
            delays=frame_of(spark, [], "org string, store string, delays map<string,bigint>"),
            conditions=frame_of(spark, [], "org string, store string, cut boolean"),
            clock=frame_of(spark, [("o", now)], "org string, now timestamp"),
        ).collect()
    finally:
        spark.conf.set("spark.sql.session.timeZone", "UTC")
    found = {row["message_id"]: (row["carries"][0]["origin"], row["carries"][0]["cn_min"]) for row in rows}
    prefix = "001793511000000000/P1~2/0x4/P1:1"
    assert found == {f"{prefix}/1": ("P1", 1), f"{prefix}/2": ("P1", 8), f"{prefix}/3": ("P1~2", 1), f"{prefix}/4": ("P10", 1)}


ME = ("o", "ME", "F")
SPAN = "cn_min bigint, cn_max bigint"
Draft = tuple[str, list[str], list[str], list[str], list[str], list[str]]


def peers(spark: SparkSession, **by_folder: str) -> DataFrame:
    """Return the other holders of each folder of ME, unsorted."""
    rows = [("o", "ME", folder, peer) for folder, names in by_folder.items() for peer in names.split()]
    return frame_of(spark, rows, f"{KEY}, peer string")


def summarize(drafts: DataFrame) -> dict[tuple[str, ...], Draft]:
    """Map each folder and first recipient to the type, recipients, carried and requested ranges, responders and flags."""
    found: dict[tuple[str, ...], Draft] = {}
    for row in drafts.collect():
        carries, asks = (
            [f"{one['origin']}:{one['cn_min']}-{one['cn_max']}" for one in row[part]] for part in ("carries", "asks")
        )
        assert (row["org"], row["store"]) == ("o", "ME")
        key = (row["folder"], row["peers"][0])
        assert key not in found, "expected one message for all recipients"
        found[key] = (row["type"], row["peers"], carries, asks, row["responders"], row["flags"])
    return found


@pytest.mark.rule("R45", "R55", "R56", "R58", "R65", "R66", "R68")
def test_changes_go_to_all_holders_and_responses_to_the_requester(spark: SparkSession) -> None:
    """A folder without other holders sends no changes, but still responds to requests."""
    carries = [("ME", 1, 3)]
    packed = frame_of(
        spark,
        [("o", "ME", folder, requester, carries, 7) for folder in ("1-1", "F", "LONELY") for requester in (None, "Z")],
        f"{KEY}, requester string, carries array<{RANGE}>, bytes bigint",
    )
    holders = peers(spark, **{"1-1": "C B A", "F": "B A", "G": "X"})
    own = addressing.changes(packed, recipients=holders)
    assert summarize(own) == {
        ("1-1", "A"): ("0x2", ["A", "B", "C"], ["ME:1-3"], [], [], []), ("F", "A"): ("0x4", ["A", "B"], ["ME:1-3"], [], [], []),
    }  # fmt: skip
    responses = addressing.backfill_responses(packed)
    assert summarize(responses) == {
        ("1-1", "Z"): ("0x80000002", ["Z"], ["ME:1-3"], [], [], []), ("F", "Z"): ("0x80000004", ["Z"], ["ME:1-3"], [], [], []),
        ("LONELY", "Z"): ("0x80000004", ["Z"], ["ME:1-3"], [], [], []),
    }  # fmt: skip
    assert {row["bytes"] for row in own.unionByName(responses).collect()} == {7}


@pytest.mark.rule("R67", "R71", "R151")
def test_one_backfill_request_per_folder_and_source(spark: SparkSession) -> None:
    """Adjacent ranges are merged."""
    ranges = [("F", "B", "X", 4, 6), ("F", "B", "X", 1, 3), ("F", "B", "A", 9, 9), ("F", "C", "X", 7, 8), ("1-1", "B", "X", 1, 1)]
    requested = frame_of(spark, [("o", "ME", *span) for span in ranges], f"{KEY}, peer string, origin string, {SPAN}")
    assert summarize(addressing.backfill_requests(requested)) == {
        ("F", "B"): ("0x8", ["B"], [], ["A:9-9", "X:1-6"], [], []), ("F", "C"): ("0x8", ["C"], [], ["X:7-8"], [], []),
        ("1-1", "B"): ("0x8", ["B"], [], ["X:1-1"], [], []),
    }  # fmt: skip


@pytest.mark.rule("R69", "R70", "R130", "R135", "R136")
def test_status_replies_and_requests_have_the_right_recipients(spark: SparkSession) -> None:
    """Replies go to the requester and unsolicited status to all holders. A delete-pending request is flagged."""
    answered = frame_of(spark, [(*ME, "B", ["acknowledge"])], f"{KEY}, peer string, flags array<string>")
    answers = addressing.status_replies(answered, peers(spark, F="C"))
    assert summarize(answers) == {
        ("F", "B"): ("0x10", ["B"], [], [], [], ["acknowledge"]),
        ("F", "C"): ("0x10", ["C"], [], [], [], []),
    }
    folders = frame_of(spark, [ME, ("o", "ME", "LONELY")], KEY)
    unsolicited = addressing.unsolicited_status(folders, recipients=peers(spark, F="C B", G="D"))
    assert summarize(unsolicited) == {("F", "B"): ("0x10", ["B", "C"], [], [], [], [])}
    rows = [("F", "C", True, True, False), ("F", "B", True, False, False), ("F", "D", False, True, False),
            ("G", "B", True, True, True)]  # fmt: skip
    inquiries = frame_of(
        spark,
        [("o", "ME", *row) for row in rows],
        f"{KEY}, peer string, send_now boolean, must_respond boolean, is_delete_pending boolean",
    )
    assert summarize(addressing.status_requests(inquiries)) == {
        ("F", "B"): ("0x20", ["B", "C"], [], [], ["C"], []), ("G", "B"): ("0x20", ["B"], [], [], ["B"], ["delete_pending"]),
    }  # fmt: skip


@pytest.mark.rule("R48", "R56", "R57")
def test_address_adds_delivery_times_status_and_priority(spark: SparkSession) -> None:
    """All deliveries from a disconnected store are lost. The priority defaults to normal."""
    now = datetime(2026, 1, 5, 12, tzinfo=UTC)
    senders = ("ME", "CUT", "MUTE")
    drafts: list[Any] = [("o", store, "F", "0x4", ["NEAR", "FAR"], [("ME", 1, 1)], [], ["FAR"], ["copy"], 9) for store in senders]
    status = [("ME~2", "reported", "A", 1, 9)]
    rows = addressing.address(
        frame_of(spark, drafts, DRAFTS),
        status=frame_of(spark, [("o", "ME", "F", status), ("o", "MUTE", "G", status)], f"{KEY}, status array<{STATUS_RANGE}>"),
        limits=frame_of(spark, [("o", "ME", "F", "urgent"), ("o", "MUTE", "G", "urgent")], f"{KEY}, priority string"),
        replicas=frame_of(spark, [("o", store, "F", 1 + (store == "ME")) for store in senders], f"{KEY}, life bigint"),
        delays=frame_of(spark, [("o", "ME", {"FAR": 60})], "org string, store string, delays map<string,bigint>"),
        conditions=frame_of(spark, [("o", "CUT", True), ("o", "MUTE", False)], "org string, store string, cut boolean"),
        clock=frame_of(spark, [("o", now)], "org string, now timestamp"),
    ).toArrow().to_pylist()  # fmt: skip
    found = {row["store"]: row for row in rows}
    assert len(rows) == len(found) == 3
    assert {name: [(to["store"], to["due"], to["lost"]) for to in row["recipients"]] for name, row in found.items()} == {
        "ME": [("FAR", now + timedelta(minutes=1), None), ("NEAR", now, None)],
        "CUT": [("FAR", now, "cut_off"), ("NEAR", now, "cut_off")], "MUTE": [("FAR", now, None), ("NEAR", now, None)],
    }  # fmt: skip
    assert {name: (row["sender"], len(row["status"]), row["priority"]) for name, row in found.items()} == {
        "ME": ("ME~2", 1, "urgent"), "CUT": ("CUT", 0, "normal"), "MUTE": ("MUTE", 0, "normal"),
    }  # fmt: skip
    assert {(row["type"], row["bytes"], *row["flags"], *row["responders"], row["at"]) for row in rows} == {
        ("0x4", 9, "copy", "FAR", now)
    }


def test_delay_follows_the_link_between_sites(spark: SparkSession) -> None:
    """Links are directed. There is no delay within a site or without a link, and a store without a name is ignored."""
    sites = {"A1": "A", "A2": "A", "B1": "B", "C1": "C"}
    stores = [("o", store, site) for store, site in sites.items()] + [("p", "A1", "A"), ("p", "B1", "B"), ("o", None, "B")]
    links = [("o", "A", "B", 60), ("o", "B", "A", 0), ("o", "A", "A", 99), ("o", "C", "A", -5), ("o", "A", "C", 7)]
    found = addressing.delays(
        frame_of(spark, stores, "org string, store string, site string"),
        frame_of(spark, links, "org string, from_site string, to_site string, delay_s bigint"),
    ).collect()
    assert {(row["org"], row["store"]): row["delays"] for row in found} == {
        ("o", "A1"): {"B1": 60, "C1": 7}, ("o", "A2"): {"B1": 60, "C1": 7},
    }  # fmt: skip
    folders = frame_of(spark, [ME, ("o", "ME", "NONE")], KEY)
    senders = addressing.senders(folders, replicas=frame_of(spark, [(*ME, 2)], f"{KEY}, life bigint"))
    assert [(row["folder"], row["sender"]) for row in senders.collect()] == [("F", "ME~2")]


def test_link_delay_applies_only_within_bounds(spark: SparkSession) -> None:
    """A store without a site has no links."""
    delays = {"null": None, "shortest": 1, "longest": 10**11, "too long": 10**11 + 1}
    stores = [("o", "ME", "home"), ("o", "no site", None), *(("o", name, name) for name in delays)]
    links = [("o", "home", None, 5), *(("o", "home", *link) for link in delays.items())]
    found = addressing.delays(
        frame_of(spark, stores, "org string, store string, site string"),
        frame_of(spark, links, "org string, from_site string, to_site string, delay_s bigint"),
    )
    assert [(row["store"], row["delays"]) for row in found.collect()] == [("ME", {"shortest": 1, "longest": 10**11})]
