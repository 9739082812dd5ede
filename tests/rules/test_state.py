"""Tests of the replication state table."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.model.constants import Entry
from pfspark.model.table import RANGE, STATUS_RANGE
from pfspark.rules import state, status
from tests.support.frames import frame_of

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

KEY = "org string, store string, folder string"


@pytest.mark.rule("R96", "R97")
def test_sources_are_the_other_current_holders(spark: SparkSession) -> None:
    """Gone replicas, unlisted stores, outdated incarnations and the store itself are excluded."""
    listed = {"ME": "listed", "NEAR": "listed", "FAR": "listed", "LEAVER": "removed", "GONE": "gone", "REBORN": "listed"}
    about = [*listed, "STRANGER"]
    reports = [("o", "ME", "/F", "reported", peer, "FAR", 1, 4) for peer in about]
    lists = [("o", "ME", "/F", peer, listing) for peer, listing in listed.items()]
    stores = [("o", peer, "far" if peer == "FAR" else "here") for peer in about]
    sources = state.source_ranges(
        frame_of(spark, reports, f"{KEY}, entry string, about string, origin string, cn_min bigint, cn_max bigint"),
        holders=status.holders(frame_of(spark, lists, f"{KEY}, peer string, listing string")),
        incarnations=frame_of(spark, [("o", "ME", "/F", "REBORN", 2)], f"{KEY}, peer string, life bigint"),
        stores=frame_of(spark, stores, "org string, store string, site string"),
    )
    found = {
        row["peer"]: (row["is_same_site"], row["is_delete_pending"], row["cn_min"], row["cn_max"]) for row in sources.collect()
    }
    assert found == {"NEAR": (True, False, 1, 4), "FAR": (False, False, 1, 4), "LEAVER": (True, True, 1, 4)}


SPAN = "cn_min bigint, cn_max bigint"
RANGES = f"{KEY}, origin string, {SPAN}"
REPORTS = f"{KEY}, entry string, about string, origin string, {SPAN}"
STATE = f"{REPORTS}, relayed boolean"
REPLICAS = f"{KEY}, life bigint, standing string"
INCARNATIONS = f"{KEY}, peer string, life bigint"
MESSAGES = (
    "org string, message_id string, recipient string, store string, folder string, sender string, "
    f"carries array<{RANGE}>, asks array<{RANGE}>"
)
STATUSES = f"org string, message_id string, status array<{STATUS_RANGE}>"
Status = list[tuple[str, str, str, int, int]]
ME = ("o", "ME", "F")


def make_messages(spark: SparkSession, *messages: tuple[str, str, Status], folder: str = "F") -> tuple[DataFrame, DataFrame]:
    """Build the deliveries and the status parts of messages given as (sender, recipient, status)."""
    rows: list[Any] = [
        ("o", f"m{nth}", to, sender.partition("~")[0], folder, sender, [], []) for nth, (sender, to, _) in enumerate(messages)
    ]
    statuses = [("o", f"m{nth}", status) for nth, (_, _, status) in enumerate(messages)]
    return frame_of(spark, rows, MESSAGES), frame_of(spark, statuses, STATUSES)


def ranges(rows: DataFrame, *columns: str) -> set[tuple[object, ...]]:
    """Return the given columns followed by `cn_min` and `cn_max`, and assert that there are no duplicates."""
    found = [tuple(row[name] for name in (*columns, "cn_min", "cn_max")) for row in rows.collect()]
    assert len(found) == len({*found}), "duplicate rows"
    return {*found}


@pytest.mark.rule("R48", "R75", "R77", "R83", "R106", "R145")
def test_store_records_new_reports_about_peers(spark: SparkSession) -> None:
    """A range is relayed unless its holder reports it too. Own and outdated reports are ignored."""
    reported = "reported"
    accepted, statuses = make_messages(
        spark,
        (
            "B",
            "ME",
            [("B", reported, "A", 1, 9), ("B", "empty", "A", 2, 2), ("C", reported, "A", 1, 5), ("ME", reported, "A", 1, 99)],
        ),
        ("B", "ME", [("B", reported, "A", 1, 9)]),  # a repeated report is recorded once
        ("C", "ME", [("C", reported, "A", 4, 6), ("D", reported, "A", 1, 1), ("D~2", reported, "A", 3, 3)]),
    )
    recorded = [(*ME, reported, "B", "A", 1, 4), (*ME, reported, "C", "A", 1, 1), ("o", "ME", "G", reported, "B", "A", 1, 9)]
    reports = state.received_reports(accepted, statuses=statuses, recorded=frame_of(spark, recorded, REPORTS))
    new = state.new_reports(
        reports, recorded=frame_of(spark, recorded, REPORTS), incarnations=frame_of(spark, [(*ME, "D", 2)], INCARNATIONS)
    )
    assert {row["store"] for row in new.collect()} == {"ME"}
    assert expand(ranges(new, "about", "entry", "relayed")) == {
        ("B", reported, False): {5, 6, 7, 8, 9}, ("B", "empty", False): {2},
        ("C", reported, True): {2, 3}, ("C", reported, False): {4, 5, 6}, ("D~2", reported, True): {3},
    }  # fmt: skip
    before = frame_of(spark, recorded, REPORTS)
    after = state.with_new_reports(before, new)
    assert after.columns == before.columns
    assert expand(ranges(after.where("folder = 'F'"), "about", "entry"))["B", reported] == {*range(1, 10)}


@pytest.mark.rule("R48")
def test_received_reports_skip_ranges_already_recorded(spark: SparkSession) -> None:
    """Each recipient gets its own messages' ranges, whole if they extend a recorded one, and none about itself."""
    reported = "reported"
    accepted, statuses = make_messages(
        spark,
        ("B", "ME", [("B", reported, "A", 2, 5), ("C", reported, "A", 2, 6)]),
        ("C", "D", [("C", reported, "A", 2, 6), ("B", reported, "A", 2, 5), ("D", reported, "A", 1, 9)]),
        ("D", "ME", [("C", reported, "A", 2, 6), ("B", "empty", "A", 2, 5)]),
    )
    recorded = [(*ME, reported, "B", "A", 1, 9), (*ME, reported, "C", "A", 3, 9), ("o", "D", "G", reported, "B", "A", 1, 9)]
    reports = state.received_reports(accepted, statuses=statuses, recorded=frame_of(spark, recorded, REPORTS))
    assert ranges(reports, "store", "sender", "about", "entry") == {
        ("ME", "B", "C", reported, 2, 6), ("ME", "D", "C", reported, 2, 6), ("ME", "D", "B", "empty", 2, 5),
        ("D", "C", "C", reported, 2, 6), ("D", "C", "B", reported, 2, 5),
    }  # fmt: skip


def expand(found: set[tuple[Any, ...]]) -> dict[tuple[object, ...], set[int]]:
    """Expand ranges to sets of numbers, so that comparisons ignore how they are split."""
    numbers: dict[tuple[object, ...], set[int]] = {}
    for *key, first, last in found:
        numbers.setdefault(tuple(key), set()).update(range(first, last + 1))
    return numbers


def test_unknown_own_numbers_start_a_new_incarnation(spark: SparkSession) -> None:
    """Only a live replica's current incarnation is checked, and only against its highest applied number."""
    reports = {"BEHIND": ("ME~2", 6, 7), "HELD": ("ME~2", 1, 5), "OLDER": ("ME", 1, 99), "OTHER": ("B", 1, 99),
             "NOTHING": ("ME~2", 1, 1), "GOING": ("ME~2", 9, 9), "LEAVING": ("ME~2", 9, 9)}  # fmt: skip
    rows: list[Any] = [("o", name, "ME", "B", name, "B", [], []) for name in reports]
    statuses = [("o", name, [("C", "reported", *report)]) for name, report in reports.items()]
    held = [("o", "ME", name, "ME~2", 1, 5) for name in reports if name != "NOTHING"]
    overrides = {"GOING": "delete now", "LEAVING": "delete pending"}
    replicas = [("o", "ME", name, 2, overrides.get(name, "active")) for name in reports]
    found = state.detect_rollbacks(
        frame_of(spark, rows, MESSAGES),
        statuses=frame_of(spark, statuses, STATUSES),
        applied=frame_of(spark, [*held, ("o", "ME", "HELD", "ME", 1, 3)], RANGES),
        replicas=frame_of(spark, replicas, REPLICAS),
    )
    assert {(row["folder"], row["life"], row["standing"]) for row in found.collect()} == {
        ("BEHIND", 3, "active"), ("NOTHING", 3, "active"), ("LEAVING", 3, "delete pending"),
    }  # fmt: skip


def test_new_incarnation_inherits_own_ranges(spark: SparkSession) -> None:
    """Rows about peers and about earlier incarnations are not copied."""
    rows = [(*ME, "applied", "ME~2", "A", 1, 5, False), (*ME, "empty", "ME~2", "A", 2, 2, False),
            (*ME, "applied", "ME", "A", 9, 9, False), (*ME, "reported", "B", "A", 1, 7, True),
            ("o", "ME", "G", "applied", "ME~2", "A", 1, 1, False)]  # fmt: skip
    started = frame_of(spark, [(*ME, 3, "active")], REPLICAS)
    copied = state.inherited_rows(frame_of(spark, rows, STATE), restarted=started)
    assert ranges(copied, "store", "folder", "entry", "about", "origin", "relayed") == {
        ("ME", "F", "applied", "ME~3", "A", False, 1, 5), ("ME", "F", "empty", "ME~3", "A", False, 2, 2),
    }  # fmt: skip


@pytest.mark.rule("R7")
def test_state_rows_split_into_own_ranges_and_peer_reports(spark: SparkSession) -> None:
    """Own rows belong to the current incarnation. Folders without a replica are excluded."""
    data = [
        (*ME, "applied", "ME~2", "A", 1, 9, False), (*ME, "empty", "ME~2", "A", 3, 4, False),
        (*ME, "sent", "ME~2", "ME~2", 1, 1, False), (*ME, "applied", "ME", "A", 20, 29, False),
        (*ME, "reported", "B", "A", 1, 7, True), (*ME, "empty", "B", "A", 5, 5, False),
        ("o", "ME", "ERASED", "applied", "ME", "A", 1, 1, False), ("o", "ME", "ERASED", "reported", "B", "A", 1, 1, False),
        ("o", "ME", "NONE", "reported", "B", "A", 1, 1, False), ("o", "ME", "GOING", "reported", "B", "A", 8, 8, False),
    ]  # fmt: skip
    rows = frame_of(spark, data, STATE)
    statuses = {"F": (2, "active"), "ERASED": (1, "erased"), "GOING": (1, "delete now")}
    replicas = frame_of(spark, [("o", "ME", folder, *status) for folder, status in statuses.items()], REPLICAS)
    reports = state.peer_reports(rows, replicas=replicas)
    assert ranges(reports, "folder", "entry", "about", "origin") == {
        ("F", "reported", "B", "A", 1, 7), ("F", "empty", "B", "A", 5, 5), ("GOING", "reported", "B", "A", 8, 8),
    }  # fmt: skip
    own = state.own_rows(rows, replicas=replicas)
    applied, empty = (state.ranges_of(own, entry=entry) for entry in (Entry.APPLIED, Entry.EMPTY))
    assert ranges(applied, "folder", "origin") == {("F", "A", 1, 9)}
    assert ranges(empty, "folder", "origin") == {("F", "A", 3, 4)}
    with_content = {("F", "A", 1, 2), ("F", "A", 5, 9)}
    assert ranges(state.contents(applied, empty=empty), "folder", "origin") == with_content
    assert ranges(state.contents_of(rows, replicas=replicas), "folder", "origin") == with_content


@pytest.mark.rule("R75")
def test_gained_ranges_are_merged_per_replica(spark: SparkSession) -> None:
    issued = frame_of(spark, [(*ME, "ME", 1, 2, 2)], f"{RANGES}, change_count bigint")
    received, empty = (frame_of(spark, rows, RANGES) for rows in ([(*ME, "A", 1, 3)], [(*ME, "A", 4, 4), (*ME, "A", 9, 9)]))
    gained = state.gained_ranges(received, empty, issued)
    before = frame_of(spark, [(*ME, "A", 2, 2), ("o", "ME", "G", "A", 4, 4), ("o", "B", "F", "A", 5, 5)], RANGES)
    assert ranges(state.canonical(gained.unionByName(before)), "store", "folder", "origin") == {
        ("ME", "F", "A", 1, 4), ("ME", "F", "A", 9, 9), ("ME", "F", "ME", 1, 2), ("ME", "G", "A", 4, 4), ("B", "F", "A", 5, 5),
    }  # fmt: skip


def test_unsent_ranges_are_not_advertised(spark: SparkSession) -> None:
    """Without hidden ranges, the whole applied set is advertised."""
    applied = frame_of(spark, [(*ME, "ME", 1, 9), (*ME, "A", 1, 9), ("o", "ME", "G", "ME", 1, 9)], RANGES)
    found = state.advertised(applied, unadvertised=frame_of(spark, [(*ME, "ME", 6, 9)], RANGES))
    assert ranges(found, "folder", "origin") == {("F", "ME", 1, 5), ("F", "A", 1, 9), ("G", "ME", 1, 9)}
    assert ranges(state.advertised(applied, unadvertised=applied.limit(0)), "folder", "origin") == ranges(
        applied, "folder", "origin"
    )


@pytest.mark.rule("R7", "R48")
def test_status_includes_peer_reports_only_when_relaying(spark: SparkSession) -> None:
    """The status covers only the message's folder."""
    senders = [(org, "ME", "F", "ME~2") for org in ("relays", "silent")]
    numbers = frame_of(spark, [(org, "ME", folder, "A", 1, 9) for org in ("relays", "silent") for folder in ("F", "G")], RANGES)
    reports = [(org, "ME", "F", "A", "B", "B", True, False, "reported", 1, 5) for org in ("relays", "silent")]
    schema = (
        f"{KEY}, origin string, peer string, about string, is_same_site boolean, is_delete_pending boolean, entry string, {SPAN}"
    )
    rows = state.build_status(
        frame_of(spark, senders, f"{KEY}, sender string"),
        advertised=numbers,
        empty=frame_of(spark, [("relays", "ME", "F", "A", 2, 2)], RANGES),
        reports=frame_of(spark, reports, schema),
        clock=frame_of(spark, [("relays", True), ("silent", False)], "org string, relay_status boolean"),
    ).collect()
    own = ("ME~2", "reported", "A", 1, 9)
    assert {(row["org"], row["folder"]): [tuple(each) for each in row["status"]] for row in rows} == {
        ("relays", "F"): [("B", "reported", "A", 1, 5), ("ME~2", "empty", "A", 2, 2), own], ("silent", "F"): [own],
    }  # fmt: skip


def test_empty_reports_cancel_content_reports(spark: SparkSession) -> None:
    schema = f"{RANGES}, is_same_site boolean, is_delete_pending boolean, entry string"
    reports = [(*ME, "A", 1, 9, True, False, "reported"), (*ME, "A", 2, 2, True, False, "empty"),
            (*ME, "A", 1, 5, False, True, "reported"), (*ME, "A", 4, 4, False, True, "empty")]  # fmt: skip
    layers = state.report_layer(frame_of(spark, reports, schema))
    assert ranges(layers, "source_count", "empty_count", "same_site_count", "delete_pending_count") == {
        (1, 0, 1, 0, 1, 9), (-1, 1, -1, 0, 2, 2), (1, 0, 0, 1, 1, 5), (-1, 1, 0, -1, 4, 4),
    }  # fmt: skip


@pytest.mark.rule("R79", "R80", "R81")
def test_record_writes_each_range_under_its_entry(spark: SparkSession) -> None:
    """Own ranges get the current incarnation's label, reports are unchanged, and all rows get the round's time."""
    now = datetime(2026, 1, 5, 12, tzinfo=UTC)
    gained, sending, expired, empty, returned = (frame_of(spark, [(*ME, "A", nth, nth)], RANGES) for nth in range(1, 6))
    without_replica = frame_of(spark, [("o", "ME", "NONE", "A", 1, 1)], RANGES)
    found = state.new_rows(
        gained.unionByName(without_replica), sending, expired, frame_of(spark, [(*ME, "reported", "B", "A", 1, 7, True)], STATE),
        empty=empty, returned=returned, replicas=frame_of(spark, [(*ME, 2, "active")], REPLICAS),
        clock=frame_of(spark, [("o", now)], "org string, now timestamp"),
    )  # fmt: skip
    assert {row["at"].replace(tzinfo=UTC) for row in found.collect()} == {now}
    assert ranges(found, "folder", "entry", "about", "origin", "relayed") == {
        ("F", "applied", "ME~2", "A", False, 1, 1), ("F", "sent", "ME~2", "A", False, 2, 2),
        ("F", "empty", "ME~2", "A", False, 3, 3), ("F", "empty", "ME~2", "A", False, 4, 4),
        ("F", "sent", "ME~2", "A", False, 5, 5), ("F", "reported", "B", "A", True, 1, 7),
    }  # fmt: skip


def test_peer_incarnations_are_read_from_every_label(spark: SparkSession) -> None:
    """The highest incarnation above the first is kept, and messages from older ones are dropped."""
    labels = {"S": "S~3", "T": "T~2", "O": "O~4", "C": "C~5", "K": "K~6"}
    rows = [
        ("o", "m0", "ME", "S", "F", labels["S"], [(labels["C"], 1, 1)], [(labels["K"], 1, 1)]),
        ("o", "m1", "ME", "S", "F", "S~2", [], []), ("o", "m2", "ME", "S", "F", "S", [], []),
        ("o", "m3", "ME", "S", "G", "S", [], []),
    ]  # fmt: skip
    status_parts = {
        "m0": [(labels["T"], "reported", labels["O"], 1, 1), ("B", "reported", "B", 1, 1)],
        "m1": [],
        "m2": [],
        "m3": [],
    }
    delivered, statuses = (
        frame_of(spark, rows, MESSAGES),
        frame_of(spark, [("o", *each) for each in status_parts.items()], STATUSES),
    )
    before = frame_of(spark, [(*ME, "T", 7), (*ME, "OLD", 2), (*ME, "S", 2)], INCARNATIONS)
    incarnations = state.peer_incarnations(delivered, statuses=statuses, incarnations=before)
    newest = {(row["store"], row["folder"], row["peer"]): row["life"] for row in incarnations.collect()}
    assert newest == {(*ME[1:], peer): incarnation for peer, incarnation in dict(S=3, T=7, O=4, C=5, K=6, OLD=2).items()}
    current = state.from_current_replicas(delivered, incarnations=incarnations)
    assert sorted(current.columns) == sorted(delivered.columns)
    assert {(row["store"], row["recipient"], row["folder"], row["sender"]) for row in current.collect()} == {
        ("S", "ME", "F", "S~3"), ("S", "ME", "G", "S"),
    }  # fmt: skip
