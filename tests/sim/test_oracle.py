"""Tests of the oracle against the examples in the Exchange documentation, the rule book's vectors and random scenarios."""

from __future__ import annotations

import json
import random
from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import permutations
from typing import Any

import pytest

from pfspark.config.resources import conf_folder
from pfspark.model.constants import HIERARCHY
from pfspark.model.units import show_duration
from pfspark.sim.scenario import Scenario, parse
from tests.sim.oracle import JsonRecord, ReplicaStatus, Simulation, play, rounds
from tests.sim.organizations import elapsed, items, listing, messages, organization, post, refused, states
from tests.sim.random_scenarios import ACTIVE_MINUTES, random_scenario
from tests.support.selection import only

pytestmark = pytest.mark.integration

# --- the worked tables of the Exchange documentation ------------------------------------------------------------------

TABLES = {  # applied(1), applied(2), applied(3), known(2,1), known(3,1), known(1,2), known(3,2), known(1,3), known(2,3)
    "T0": "10|20|30 " * 9,
    "T1": "11|20|30 " + "10|20|30 " * 8,
    "T2": "11|20|30 " * 5 + "10|20|30 " * 4,
    "T3": "11|20|30 11|20|30 11|20|31 11|20|30 11|20|30 " + "10|20|30 " * 4,
    "T4": "11|20|31 11|20|31 11|20|31 11|20|30 11|20|30 10|20|30 10|20|30 11|20|31 11|20|31",
    "T5": "16|28|31 16|28|31 11|20|31 16|20|31 11|20|30 16|28|31 10|20|30 11|20|31 11|20|31",
    "T6": "17|28|31 17|28|31 1-11:17|20|31 17|28|31 17|28|31 16|28|31 16|28|31 11|20|31 11|20|31",
}
SENT = {"T0": "10|20|30", "T1": "10|20|30", "T2": "11|20|30", "T3": "11|20|30", "T4": "11|20|31", "T5": "16|28|31"}
MOMENTS = {"0m": "T0", "15m": "T1", "1h15m": "T2", "1h30m": "T3", "2h15m": "T4", "3h30m": "T5", "4h15m": "T6"}


def cell(text: str) -> str:
    parts = (part if "-" in part else f"1-{part}" for part in text.split("|"))
    return ",".join(f"PFS{index}:{part}" for index, part in enumerate(parts, 1))


@pytest.fixture(scope="module", params=[True, False], ids=["relayed", "sender only"])
def worked(request: pytest.FixtureRequest) -> tuple[bool, list[JsonRecord]]:
    """The scenario of the worked tables. PFS1 and PFS3 send hourly, so a change is visible before it is sent."""
    stores = {"PFS1": {"site": "R", "interval": "1h"}, "PFS2": "R", "PFS3": {"site": "P", "interval": "1h"}}
    steps = [
        ("15m", *post("PFS1")),
        ("1h30m", *post("PFS3")),
        ("2h30m", "cut", ["PFS3"]),
        ("2h30m", *post("PFS1", count=5)),
        ("3h15m", *post("PFS2", count=8)),
        ("3h45m", "heal", ["PFS3"]),
        ("3h45m", *post("PFS1")),
        *((moment, "show", ["state"]) for moment in MOMENTS),
    ]
    folder = {"replicas": ["PFS1", "PFS2", "PFS3"], "holds": "PFS1:1-10,PFS2:1-20,PFS3:1-30"}
    scenario = organization(stores, steps, folders={"/F": folder}, policy={"relay_status": request.param}, end="30h")
    return request.param, list(play(scenario))


@pytest.mark.parametrize("moment", MOMENTS)
def test_worked_tables_match_in_every_cell(worked: tuple[bool, list[JsonRecord]], moment: str) -> None:
    relayed, records = worked
    table = states(records, moment)
    expected = TABLES[MOMENTS[moment]].split()
    if not relayed and MOMENTS[moment] == "T6":
        expected[6] = "10|20|30"  # PFS3 received no report about PFS2
    known = [table[f"PFS{by}"]["reported"][f"PFS{of}"] for of, by in ("12", "13", "21", "23", "31", "32")]
    assert [*(table[f"PFS{n}"]["applied"] for n in (1, 2, 3)), *known] == [cell(each) for each in expected]
    sent = SENT.get(MOMENTS[moment], "17|28|31").split("|")
    assert [table[f"PFS{n}"]["sent"] for n in (1, 2, 3)] == [f"PFS{n}:1-{sent[n - 1]}" for n in (1, 2, 3)]
    missing = "PFS1:12-16,PFS2:21-28" if MOMENTS[moment] == "T6" else ""
    assert [table[f"PFS{n}"]["missing"] for n in (1, 2, 3)] == ["", "", missing]


def test_missing_set_is_requested_and_filled(worked: tuple[bool, list[JsonRecord]]) -> None:
    _, records = worked
    assert messages(records, "0x8", "0x80000004") == [  # R95; 12 h after 4h15m, PFS1 is in another site
        "16h15m 0x8 PFS3>PFS1 PFS1:12-16,PFS2:21-28",
        "16h30m 0x80000004 PFS1>PFS3 PFS1:12-16,PFS2:21-28",
    ]
    assert records[-1] == {
        "org": "test",
        "at": "2026-01-06T06:00:00Z",
        "kind": "end",
        "rounds": 121,
        "converged": True,
        "missing": 0,
        "violations": 0,
    }


# --- timers and counts ------------------------------------------------------------------------------------------------


def silent_source(site: str) -> list[JsonRecord]:
    """Run a scenario in which PFS1 detects a gap at 45m, and its source PFS2 never responds."""
    steps = [
        ("0m", "cut", ["PFS2"]),
        ("0m", *post("PFS2")),
        ("30m", "heal", ["PFS2"]),
        ("30m", *post("PFS2")),
        ("1h", "down", ["PFS2"]),
    ]
    stores = {"PFS1": "R", "PFS2": site}
    return list(play(organization(stores, steps, folders={"/F": ["PFS1", "PFS2"]}, end="190h")))


@pytest.mark.parametrize(
    ("site", "hours"),
    [("R", [6, 18, 42, 66, 90, 114, 138, 162, 186]), ("P", [12, 36, 84, 132, 180])],
    ids=["local", "remote"],
)
def test_retry_times_for_unresponsive_source(site: str, hours: list[int]) -> None:
    requests = [elapsed(line) for line in silent_source(site) if line["kind"] == "message" and line["type"] == "0x8"]
    assert requests == [show_duration(timedelta(hours=hour, minutes=45)) for hour in hours]


@pytest.mark.parametrize(
    ("delay", "requests"),
    [("6h1m", []), ("6h2m", []), ("6h3m", ["6h2m 0x8 PFS1>PFS2 PFS3:1"])],
    ids=["at 5:59", "at 6:00", "at 6:01"],
)
def test_number_arriving_before_timeout_is_not_requested(delay: str, requests: list[str]) -> None:
    """PFS1 learns of the number from PFS2 at 2m, while PFS3's own message is delayed."""
    stores = {name: {"site": name, "interval": "1m"} for name in ("PFS1", "PFS2", "PFS3")}
    links = [{"from": "PFS3", "to": "PFS1", "delay": delay}]
    six = ["6h", "12h", "24h"]
    scenario = organization(
        stores,
        [("0m", *post("PFS3")), ("1m", *post("PFS2"))],
        folders={"/F": ["PFS1", "PFS2", "PFS3"]},
        links=links,
        policy={"backfill_timeouts_remote": six},
        interval="1m",
        end="7h",
    )
    assert messages(list(play(scenario)), "0x8") == requests


@pytest.mark.parametrize(
    ("profile", "posts", "expected"),
    [
        ("exchange_2003", ["14m"], ["1d15m"]),
        ("exchange_2003", ["16m"], ["1d12h15m"]),
        ("exchange_2007", ["0m", "23h"], ["1d23h"]),
        ("exchange_2007", ["0m"], ["1d"]),
    ],
    ids=["before the check", "after the check", "timer restarted", "once"],
)
def test_unsolicited_status_times(profile: str, posts: list[str], expected: list[str]) -> None:
    steps = [(moment, *post("PFS1")) for moment in posts]
    stores = {"PFS1": {"site": "R", "interval": "1m"}, "PFS2": "R"}
    scenario = organization(stores, steps, folders={"/F": ["PFS1", "PFS2"]}, profile=profile, interval="1m", end="80h")
    records = list(play(scenario))
    assert messages(records, "0x10", sender="PFS1") == [f"{moment} 0x10 PFS1>PFS2" for moment in expected]


@pytest.mark.parametrize(
    ("sizes", "sent"),
    [
        ([51200] * 6, ["PFS1:1-6"]),
        ([51200] * 7, ["PFS1:1-6", "PFS1:7"]),
        ([51200, 1048576, 51200], ["PFS1:1", "PFS1:2", "PFS1:3"]),
        ([100, 200000, 200000, 100], ["PFS1:1-2", "PFS1:3-4"]),
    ],
)
def test_packing_under_the_size_limit(sizes: list[int], sent: list[str]) -> None:
    steps = [("0m", *post("PFS1", size=size)) for size in sizes]
    records = list(play(organization({"PFS1": "R", "PFS2": "R"}, steps, folders={"/F": ["PFS1", "PFS2"]}, end="1h")))
    assert [line.split()[-1] for line in messages(records, "0x4")] == sent
    assert records[-1]["converged"]


def test_one_message_per_folder_and_one_for_hierarchy() -> None:
    both = ["PFS1", "PFS2"]
    steps = [
        ("0m", *post("PFS1", "/F", count=5)),
        ("0m", *post("PFS1", "/G", count=3)),
        ("0m", "rename_folder", {"store": "PFS1", "folder": "/H", "name": "H1"}),
        ("0m", "rename_folder", {"store": "PFS1", "folder": "/I", "name": "I1"}),
    ]
    scenario = organization({"PFS1": "R", "PFS2": "R"}, steps, folders={"/F": both, "/G": both, "/H": both, "/I": both}, end="1h")
    records = list(play(scenario))
    assert messages(records) == ["0m 0x2 PFS1>PFS2 PFS1:5-6", "0m 0x4 PFS1>PFS2 PFS1:1-5", "0m 0x4 PFS1>PFS2 PFS1:1-3"]
    body = '{"name":"H1","parent":"","replica:PFS1":"listed","replica:PFS2":"listed"}'
    assert [line["bytes"] for line in records[:3]] == [2 * len(body), 5 * 1024, 3 * 1024]


def test_hierarchy_message_folder_limit_before_2003() -> None:
    steps = [("0m", "create_folder", {"store": "PFS1", "path": f"/N{n}", "replicas": ["PFS1"]}) for n in range(25)]
    stores = {"PFS1": "R", "PFS2": "R"}
    records = list(play(organization(stores, steps, profile="exchange_2000", end="30m")))
    assert messages(records, "0x2") == ["0m 0x2 PFS1>PFS2 PFS1:1-20", "0m 0x2 PFS1>PFS2 PFS1:21-25"]


def test_lost_message_causes_backfill_at_every_recipient() -> None:
    names = [f"PFS{n:02}" for n in range(1, 21)]
    steps = [("0m", "cut", ["PFS01"]), ("0m", *post("PFS01")), ("1h", "heal", ["PFS01"])]
    records = list(play(organization(dict.fromkeys(names, "R"), steps, folders={"/F": names}, end="32h")))
    assert [len(messages(records, type)) for type in ("0x4", "0x8", "0x80000004")] == [1, 19, 19]
    assert messages(records, "0x10", sender="PFS01") == ["1d 0x10 PFS01>" + ",".join(names[1:])]
    assert records[-1]["converged"]


# --- adding and removing a replica ------------------------------------------------------------------------------------


def test_adding_a_replica_a1_to_a9() -> None:
    steps = [
        ("0m", *listing("add", "EX01", "EX01")),
        ("0m", "show", ["folders", "state"]),
        ("15m", "show", ["folders"]),
        ("30m", "show", ["state"]),
        ("6h45m", "show", ["state"]),
        ("7h", "show", ["state"]),
    ]
    folder = {"replicas": ["EX02"], "holds": "EX02:1-400"}
    records = list(play(organization({"EX01": "R", "EX02": "R"}, steps, folders={"/F": folder}, end="8h")))
    lists = [(elapsed(x), x["store"], x["replicas"]) for x in records if x["kind"] == "folder"]
    one, both = {"EX02": "active"}, {"EX01": "active", "EX02": "active"}
    assert lists == [("0m", "EX01", both), ("0m", "EX02", one), ("15m", "EX01", both), ("15m", "EX02", both)]
    assert messages(records) == [
        "0m 0x2 EX01>EX02 EX01:2",
        "0m 0x20 EX01>EX02",
        "15m 0x10 EX02>EX01",
        "6h30m 0x8 EX01>EX02 EX02:1-400",
        "6h45m 0x80000004 EX02>EX01 EX02:1-300",
        "6h45m 0x80000004 EX02>EX01 EX02:301-400",
    ]
    assert states(records, "0m")["EX01"]["reported"] == {"EX02": ""}
    assert states(records, "30m")["EX01"]["reported"] == {"EX02": "EX02:1-400"}
    assert states(records, "30m")["EX01"]["missing"] == "EX02:1-400"
    assert states(records, "7h")["EX01"]["applied"] == "EX02:1-400"


def test_retry_can_choose_another_source_a10() -> None:
    """The first source goes down and is unavailable when the retry is due, so the next one is asked."""
    steps = [("0m", *listing("add", "EX01", "EX01")), ("11h", "down", ["EX02"])]
    folder = {"replicas": ["EX02", "EX03"], "holds": "EX02:1-9"}
    links = [{"sites": ["A", "B"], "cost": 1}, {"sites": ["A", "C"], "cost": 5}]
    stores = {"EX01": "A", "EX02": "B", "EX03": "C"}
    records = list(play(organization(stores, steps, folders={"/F": folder}, links=links)))
    assert messages(records, "0x8", "0x80000004") == [
        "12h30m 0x8 EX01>EX02 EX02:1-9",
        "1d12h30m 0x8 EX01>EX03 EX02:1-9",
        "1d12h45m 0x80000004 EX03>EX01 EX02:1-9",
    ]


def test_removing_a_replica() -> None:
    """EX02 lacks EX01:10, so its first response is no proof. It backfills after five minutes, and EX01 asks again."""
    steps = [
        ("0m", "cut", ["EX02"]),
        ("0m", *post("EX01")),
        ("1h", "heal", ["EX02"]),
        ("1h", *listing("remove", "EX01", "EX01")),
        ("1h15m", *post("EX01")),
        ("1h15m", "show", ["folders", "state"]),
        ("2h15m", "show", ["folders", "state"]),
        ("2h30m", "show", ["folders"]),
        ("26h", "show", ["folders", "state"]),
    ]
    folder = {"replicas": ["EX01", "EX02"], "holds": "EX01:1-9,EX02:1-9"}
    records = list(play(organization({"EX01": "R", "EX02": "R"}, steps, folders={"/F": folder}, end="26h")))
    assert messages([x for x in records if elapsed(x) != "0m"], folder="/F")[:6] == [
        "1h 0x20 EX01>EX02",
        "1h15m 0x10 EX02>EX01",
        "1h30m 0x8 EX02>EX01 EX01:10",
        "1h45m 0x80000004 EX01>EX02 EX01:10",
        "1h45m 0x20 EX01>EX02",
        "2h 0x10 EX02>EX01",
    ]
    assert messages(records, "0x2") == ["1h 0x2 EX01>EX02 EX01:2", "2h15m 0x2 EX01>EX02 EX01:3"]
    assert refused(records) == [("EX01", "edit", 5, "no_replica_here")]
    lists = {(elapsed(x), x["store"]): x["replicas"] for x in records if x["kind"] == "folder"}
    assert lists["1h15m", "EX02"] == {"EX01": "delete pending", "EX02": "active"}
    assert lists["2h15m", "EX02"] == {"EX01": "delete pending", "EX02": "active"}
    assert lists["2h15m", "EX01"] == lists["2h30m", "EX02"] == {"EX02": "active"}
    statuses = {moment: states(records, moment)["EX01"]["standing"] for moment in ("1h15m", "2h15m")}
    assert statuses == {"1h15m": "delete pending", "2h15m": "delete now"}
    assert list(states(records, "1d2h")) == ["EX02"]  # erased by maintenance
    assert states(records, "1d2h")["EX02"]["applied"] == "EX01:1-10,EX02:1-9"


@pytest.mark.parametrize(("rule", "standing"), [("one_holds_all", "delete pending"), ("union_holds_all", "delete now")])
def test_removal_rule_decides_proof(rule: str, standing: str) -> None:
    """PFS2 and PFS3 each received a different one of PFS1's numbers, and neither backfills the other in time."""
    steps = [
        ("0m", "cut", ["PFS3"]),
        ("0m", *post("PFS1")),
        ("30m", "heal", ["PFS3"]),
        ("30m", "cut", ["PFS2"]),
        ("30m", *post("PFS1")),
        ("1h", "heal", ["PFS2"]),
        ("1h", "suspend", True),
        ("1h", *listing("remove", "PFS1", "PFS1")),
        ("1h45m", "show", ["state"]),
    ]
    stores = dict.fromkeys(["PFS1", "PFS2", "PFS3"], "R")
    policy = {"removal_rule": rule, "delete_pending_timeout": "5h"}
    records = list(play(organization(stores, steps, folders={"/F": list(stores)}, policy=policy, end="2h")))
    assert states(records)["PFS1"]["standing"] == standing


def test_delete_pending_replica_without_responses_stays() -> None:
    steps = [
        ("0m", *listing("remove", "PFS1", "PFS1")),
        ("0m", "down", ["PFS2"]),
        ("100h", "show", ["state"]),
    ]
    stores = {"PFS1": "R", "PFS2": "R"}
    records = list(play(organization(stores, steps, folders={"/F": ["PFS1", "PFS2"]}, end="100h")))
    assert states(records)["PFS1"]["standing"] == "delete pending"
    requests = [line.split()[0] for line in messages(records, "0x20")]
    assert requests == ["0m", "6h", "18h", "1d18h", "2d18h", "3d18h"]  # repeated indefinitely, at the backfill timeouts


def test_readding_replica_before_and_after_erasure() -> None:
    """A replica re-added before erasure keeps its incarnation. After erasure it starts a new one and backfills."""
    steps = [
        ("0m", *listing("remove", "PFS1", "PFS2")),
        ("45m", *listing("add", "PFS1", "PFS2")),
        ("3h", "show", ["state"]),
        ("3h", *listing("remove", "PFS1", "PFS2")),
        ("30h", *listing("add", "PFS1", "PFS2")),
        ("31h", *post("PFS2")),
        ("40h", "show", ["state"]),
    ]
    folder = {"replicas": ["PFS1", "PFS2"], "holds": "PFS1:1-3,PFS2:1-3"}
    records = list(play(organization({"PFS1": "R", "PFS2": "R"}, steps, folders={"/F": folder})))
    early, late = (states(records, moment)["PFS2"] for moment in ("3h", "1d16h"))
    assert (early["life"], early["standing"], early["applied"]) == (1, "active", "PFS1:1-3,PFS2:1-3")
    assert (late["life"], late["standing"], late["applied"]) == (2, "active", "PFS1:1-3,PFS2:1-3,PFS2~2:1")
    assert states(records, "1d16h")["PFS1"]["reported"] == {"PFS2": "PFS2~2:1"}  # reports of the first incarnation are dropped
    assert records[-1]["converged"]


@pytest.mark.data_loss
def test_concurrent_removals_keep_one_replica() -> None:
    """Two stores remove each other. Both edits are accepted, but the later removal has no effect."""
    steps = [
        ("0m", "cut", ["PFS1"]),
        ("0m", *listing("remove", "PFS1", "PFS2")),
        ("0m", *listing("remove", "PFS1", "PFS1")),
        ("15m", *listing("remove", "PFS2", "PFS1")),
        ("1h", "heal", ["PFS1"]),
        ("60h", "show", ["folders", "state"]),
    ]
    policy = {"hierarchy_merge": "property", "status_again": "1h doubling to 1d"}
    stores = {"PFS1": "R", "PFS2": "R"}
    folder = {"replicas": ["PFS1", "PFS2"], "holds": "PFS1:1-3,PFS2:1-3"}
    records = list(play(organization(stores, steps, folders={"/F": folder}, policy=policy, end="60h")))
    assert refused(records) == [("PFS1", "edit", 3, "last_replica")]
    assert [x["replicas"] for x in records if x["kind"] == "folder"] == [{"PFS1": "active"}] * 2
    assert {name: line["applied"] for name, line in states(records).items()} == {"PFS1": "PFS1:1-3,PFS2:1-3"}


def test_delete_pending_replica_advertises_unsent_changes() -> None:
    """P1's cycle is hours away, but P2 learns of P1:1 from the status request and backfills it after five minutes."""
    steps = [("5m", *post("P1")), ("15m", *listing("remove", "P2", "P1"))]
    stores = {"P1": {"site": "A", "interval": "6h"}, "P2": "A"}
    records = list(play(organization(stores, steps, folders={"/F": ["P1", "P2"]}, end="6h")))
    assert messages(records, "0x20", "0x8", "0x80000004") == [
        "30m 0x20 P1>P2",
        "1h 0x8 P2>P1 P1:1",
        "1h15m 0x80000004 P1>P2 P1:1",
        "1h15m 0x20 P1>P2",
    ]


def test_new_content_is_not_sent_to_delete_pending_replica() -> None:
    steps = [("0m", *listing("remove", "P1", "P2")), ("0m", *post("P1")), ("0m", *post("P3"))]
    records = list(play(organization(dict.fromkeys(["P1", "P2", "P3"], "A"), steps, folders={"/F": ["P1", "P2", "P3"]})))
    assert messages(records, "0x4") == ["0m 0x4 P1>P3 P1:1", "0m 0x4 P3>P1,P2 P3:1"]  # each sender uses its own replica list


def test_delete_pending_replica_does_not_acknowledge() -> None:
    """P2 is also delete pending. P1 does not know yet, because P2's hierarchy message waits for its cycle."""
    steps = [
        ("0m", "down", ["P3"]),
        ("5m", *listing("remove", "P2", "P2")),
        ("15m", *listing("remove", "P1", "P1")),
        ("2h", "show", ["state"]),
    ]
    stores = {"P1": "A", "P2": {"site": "A", "interval": "6h"}, "P3": "A"}
    records = list(play(organization(stores, steps, folders={"/F": ["P1", "P2", "P3"]}, end="2h")))
    assert "30m 0x10 P2>P1" in messages(records)
    assert states(records)["P1"]["standing"] == states(records)["P2"]["standing"] == "delete pending"


@pytest.mark.data_loss
def test_erasure_is_deferred_for_last_copy() -> None:
    """P2 acknowledges P1's changes and then loses them in a restore. P1 is re-added and supplies them again."""
    steps = [
        ("30m", *post("P1")),
        ("3h", *listing("remove", "P1", "P1")),
        ("5h", "restore", {"store": "P2", "to": "15m"}),
        ("27h", "show", ["state"]),
        ("27h", *listing("add", "P2", "P1")),
        ("48h", "show", ["state"]),
    ]
    records = list(play(organization({"P1": "A", "P2": "A"}, steps, folders={"/F": ["P1", "P2"]})))
    early, late = states(records, "1d3h"), states(records, "2d")
    assert (early["P1"]["standing"], early["P1"]["applied"], early["P2"]["applied"]) == ("delete now", "P1:1", "")
    assert (late["P1"]["standing"], late["P1"]["life"], late["P2"]["applied"]) == ("active", 1, "P1:1")


# --- conflicts --------------------------------------------------------------------------------------------------------


def run_concurrent_edits(delays: tuple[str, ...], edits: str, policy: dict[str, Any]) -> list[JsonRecord]:
    """Run concurrent edits of one item at A, B and C, whose changes reach D after the given delays."""
    stores = {name: name for name in "ABCD"}
    links = [{"from": name, "to": "D", "delay": delay} for name, delay in zip("ABC", delays, strict=True)]
    target = {"folder": "/F", "item": "one"}
    parsed = [edit.split() for edit in edits.split(", ")]
    steps = [("0m", *post("D", item="one")), *((at, command, {"store": name, **target}) for at, command, name in parsed)]
    scenario = organization(
        stores,
        [*steps, ("5h", "show", ["items"]), ("6h", "modify", {"store": "B", **target}), ("12h", "show", ["items"])],
        folders={"/F": [*stores]},
        links=links,
        policy=policy,
        end="12h",
    )
    return list(play(scenario))


@pytest.mark.parametrize("delays", [*permutations(["0m", "1h", "2h"])])
@pytest.mark.parametrize(
    ("edits", "winner"),
    [
        ("28m modify A, 29m modify B, 30m modify C", ("C:1", False, True, ["A:1", "B:1"])),
        ("30m modify A, 29m modify B, 28m modify C", ("A:1", False, True, ["B:1", "C:1"])),
        ("30m modify A, 30m modify B, 30m modify C", ("C:1", False, True, ["A:1", "B:1"])),
        ("28m modify A, 29m delete B, 30m delete C", ("A:1", False, True, ["B:1", "C:1"])),
        ("30m delete A, 29m delete B", ("A:1", True, True, ["B:1"])),
        ("30m delete A", ("A:1", True, False, [])),
    ],
    ids=["latest", "latest is first", "tie", "modified and deleted", "deleted twice", "deleted"],
)
def test_conflict_winner_is_independent_of_arrival_order(
    delays: tuple[str, ...], edits: str, winner: tuple[str, bool, bool, list[str]]
) -> None:
    records = run_concurrent_edits(delays, edits, {})
    before = items([x for x in records if x["kind"] == "item" and elapsed(x) == "5h"])
    assert before == {(store, "one"): winner for store in "ABCD"}
    assert [reason for _, _, _, reason in refused(records)] == ["item_deleted"] * winner[1]
    if not winner[1]:  # the next modification derives from all versions, which resolves the conflict
        assert items(records) == {(store, "one"): ("B:2", False, False, []) for store in "ABCD"}
    assert records[-1]["converged"]


def test_conflict_method_one_keeps_the_losers_without_a_flag() -> None:
    records = run_concurrent_edits(("0m", "0m", "0m"), "28m modify A, 29m modify B, 30m modify C", {"conflict": 1})
    shown = items([x for x in records if x["kind"] == "item" and elapsed(x) == "5h"])
    assert shown["D", "one"] == ("C:1", False, False, ["A:1", "B:1"])


# --- the hierarchy ----------------------------------------------------------------------------------------------------


def run_folder_edits(merge: str, *edits: tuple[str, dict[str, Any]]) -> list[JsonRecord]:
    """Run concurrent folder edits at different stores in one round. The greater origin has the higher stamp."""
    steps = [("0m", command, value) for command, value in edits]
    stores = dict.fromkeys(["PFS1", "PFS2", "PFS3"], "R")
    folders = {path: ["PFS1"] for path in ("/F", "/G", "/G/H")}
    scenario = organization(
        stores, [*steps, ("2h", "show", ["folders"])], folders=folders, policy={"hierarchy_merge": merge}, end="2h"
    )
    return list(play(scenario))


def paths(records: list[JsonRecord]) -> dict[str, str]:
    by_id = defaultdict(set)
    for record in records:
        if record["kind"] == "folder":
            by_id[record["id"]].add(record["path"])
    return {
        folder: "".join(folder_paths) if len(folder_paths) == 1 else str(folder_paths) for folder, folder_paths in by_id.items()
    }


@pytest.mark.parametrize(("merge", "path"), [("property", "/G/R"), ("object", "/G/F")])
def test_concurrent_rename_and_move(merge: str, path: str) -> None:
    records = run_folder_edits(
        merge,
        ("rename_folder", {"store": "PFS1", "folder": "/F", "name": "R"}),
        ("move_folder", {"store": "PFS2", "folder": "PFS1:1", "to": "/G"}),
    )
    assert paths(records)["PFS1:1"] == path
    assert records[-1]["converged"]


@pytest.mark.parametrize("merge", ["property", "object"])
def test_folder_deletion_is_final_and_includes_subfolders(merge: str) -> None:
    records = run_folder_edits(
        merge,
        ("delete_folder", {"store": "PFS1", "folder": "/G"}),
        ("rename_folder", {"store": "PFS2", "folder": "PFS1:2", "name": "R"}),
    )
    assert paths(records) == {"PFS1:1": "/F"}
    assert records[-1]["converged"]


def test_folders_in_a_cycle_are_shown_under_root() -> None:
    records = run_folder_edits(
        "property",
        ("move_folder", {"store": "PFS1", "folder": "/F", "to": "/G"}),
        ("move_folder", {"store": "PFS2", "folder": "PFS1:2", "to": "PFS1:1"}),
    )
    assert paths(records) == {"PFS1:1": "/F", "PFS1:2": "/G", "PFS1:3": "/H"}


def test_content_arriving_before_its_folder_is_backfilled() -> None:
    """A folder's ID is its change number. Content that arrives before the folder is refused, and backfilled later."""
    steps = [
        ("0m", "create_folder", {"store": "PFS2", "path": "/N", "replicas": ["PFS2", "PFS1"]}),
        ("0m", *post("PFS2", "/N", item="first")),
        ("0m", *post("PFS3", "/N")),
        ("15m", "cut", ["PFS1"]),
        ("30m", "heal", ["PFS1"]),
        ("30m", *post("PFS2", "/N")),
        ("40h", "show", ["items", "state"]),
    ]
    stores = dict.fromkeys(["PFS1", "PFS2", "PFS3"], "R")
    policy = {"status_again": "1h doubling to 1d"}
    records = list(play(organization(stores, steps, policy=policy, end="40h")))
    assert messages(records, "0x2", "0x4")[:2] == ["0m 0x2 PFS2>PFS1,PFS3 PFS2:1", "0m 0x4 PFS2>PFS1 PFS2:1"]
    assert refused(records) == [("PFS3", "edit", 3, "unknown_folder"), ("PFS1", "message", None, "unknown_folder")]
    assert items(records)["PFS1", "first"] == ("PFS2:1", False, False, [])
    assert states(records, folder="/N")["PFS1"]["applied"] == "PFS2:1-2"


def test_refusal_reasons() -> None:
    steps = [
        ("0m", *post("PFS1", item="one")),
        ("0m", *post("PFS3")),
        ("0m", "modify", {"store": "PFS2", "folder": "/F", "item": "one"}),
        ("0m", "delete", {"store": "PFS1", "folder": "/F", "item": "one"}),
        ("0m", "modify", {"store": "PFS1", "folder": "/F", "item": "one"}),
        ("0m", *listing("remove", "PFS1", "PFS3")),
        ("0m", *post("PFS1", "PFS1:9")),
        ("0m", "delete_folder", {"store": "PFS1", "folder": "/F"}),
        ("0m", *post("PFS1", "PFS1:1")),
        ("0m", "set_folder", {"store": "PFS1", "folder": "PFS1:1", "description": "x"}),
    ]
    stores = dict.fromkeys(["PFS1", "PFS2", "PFS3"], "R")
    records = list(play(organization(stores, steps, folders={"/F": ["PFS1", "PFS2"]}, end="1h")))
    assert [(step, reason) for _, _, step, reason in refused(records)] == [
        (5, "item_deleted"),
        (6, "not_listed"),
        (7, "unknown_folder"),
        (9, "folder_deleted"),
        (10, "folder_deleted"),
        (3, "unknown_item"),
        (2, "no_replica_here"),
    ]


# --- sources ----------------------------------------------------------------------------------------------------------


def first_request(profile: str, stores: dict[str, Any], folder: dict[str, Any], **options: Any) -> list[str]:
    """Return the first backfill requests of a new replica at NEW."""
    steps = [("0m", *listing("add", "NEW", "NEW")), *options.pop("steps", [])]
    scenario = organization({**stores, "NEW": "A"}, steps, folders={"/F": folder}, profile=profile, **options)
    records = messages(list(play(scenario)), "0x8")
    return [line.split(" ", 2)[2] for line in records if line.split()[0] == records[0].split()[0]]


@pytest.mark.parametrize(("profile", "source"), [("exchange_2000", "FAR"), ("exchange_2007", "NEAR")])
def test_local_old_source_versus_remote_new_source(profile: str, source: str) -> None:
    stores = {"FAR": {"site": "B", "version": "2000"}, "NEAR": {"site": "A", "version": "5.5"}}
    folder = {"replicas": ["FAR", "NEAR"], "holds": "FAR:1-4"}
    requests = first_request(profile, stores, folder, links=[{"sites": ["A", "B"], "cost": 4}])
    assert requests == [f"NEW>{source} FAR:1-4"]


@pytest.mark.parametrize(
    ("change", "source"),
    [
        ({}, "P2"),  # cheaper
        ({"P1": {"preferred": True}}, "P1"),
        ({"P2": {"site": "C"}}, "P3"),  # same cost, newer version
        ({"P2": {"site": "C"}, "P3": {"version": "2003"}}, "P1"),  # equal except for the name
    ],
)
def test_source_ranking_keys(change: dict[str, dict[str, Any]], source: str) -> None:
    stores: dict[str, dict[str, Any]] = {
        "P1": {"site": "C", "version": "2003"},
        "P2": {"site": "B", "version": "2003"},
        "P3": {"site": "C", "version": "2007"},
    }
    stores |= {name: stores[name] | values for name, values in change.items()}
    links = [{"sites": ["A", "B"], "cost": 2}, {"sites": ["A", "C"], "cost": 3}]
    links = [link for link in links if any(store["site"] == link["sites"][1] for store in stores.values())]
    requests = first_request("exchange_2007", stores, {"replicas": [*stores], "holds": "P1:1-4"}, links=links)
    assert requests == [f"NEW>{source} P1:1-4"]


def test_source_with_more_missing_changes_is_preferred() -> None:
    """Only P2 has the changes that it posted while disconnected. P1 would be first by name."""
    steps = [
        ("0m", "cut", ["P2"]),
        ("0m", *post("P2", count=3)),
        ("15m", "heal", ["P2"]),
        ("1h", *listing("add", "NEW", "NEW")),
    ]
    folder = {"replicas": ["P1", "P2"], "holds": "P1:1"}
    policy = {"relay_status": False, "backfill_timeouts_local": ["3h", "6h", "12h"]}
    records = list(play(organization(dict.fromkeys(["P1", "P2", "NEW"], "A"), steps, folders={"/F": folder}, policy=policy)))
    assert messages(records, "0x8", sender="NEW") == ["4h30m 0x8 NEW>P2 P1:1,P2:1-3"]


def test_any_message_makes_a_source_available_again() -> None:
    """P2, the cheaper source, stops responding and P3 is asked. After a message from P2, the next request goes to P2."""
    steps = [
        ("0m", *listing("add", "NEW", "NEW")),
        ("1h20m", "down", ["P2"]),
        ("5h", "up", ["P2"]),
        ("5h", *post("P2")),
        ("6h", "cut", ["NEW"]),
        ("6h", *post("P3")),
        ("6h30m", "heal", ["NEW"]),
        ("7h", *post("P2")),
    ]
    links = [{"sites": ["A", "B"], "cost": 1}, {"sites": ["A", "C"], "cost": 5}]
    folder = {"replicas": ["P2", "P3"], "holds": "P2:1-3"}
    policy = {"backfill_timeouts_remote": ["1h", "2h", "24h"]}
    stores = {"P2": "B", "P3": "C", "NEW": "A"}
    records = list(play(organization(stores, steps, folders={"/F": folder}, links=links, policy=policy, end="9h")))
    assert messages(records, "0x8") == [
        "1h30m 0x8 NEW>P2 P2:1-3",
        "3h30m 0x8 NEW>P3 P2:1-3",
        "8h15m 0x8 NEW>P2 P3:1",
    ]


def test_restore_keeps_peer_contact_times() -> None:
    """P2 responded after NEW's restore point. NEW repeats the request without treating P2 as unavailable."""
    steps = [("0m", *listing("add", "NEW", "NEW")), ("5h", "restore", {"store": "NEW", "to": "1h30m"})]
    links = [{"sites": ["A", "B"], "cost": 1}, {"sites": ["A", "C"], "cost": 5}]
    folder = {"replicas": ["P2", "P3"], "holds": "P2:1-3"}
    policy = {"backfill_timeouts_remote": ["1h", "2h", "24h"]}
    stores = {"P2": "B", "P3": "C", "NEW": "A"}
    records = list(play(organization(stores, steps, folders={"/F": folder}, links=links, policy=policy, end="9h")))
    assert messages(records, "0x8") == ["1h30m 0x8 NEW>P2 P2:1-3", "5h 0x8 NEW>P2 P2:1-3"]


@pytest.mark.parametrize(
    ("profile", "requests"),
    [
        ("exchange_2007", ["NEW>P1 P1:1-2", "NEW>P2 P2:1-3"]),
        ("exchange_2000", ["NEW>P1 P1:1-2", "NEW>P2 P2:1-3"]),
    ],
)
def test_request_is_split_when_no_source_has_everything(profile: str, requests: list[str]) -> None:
    """Both replicas post while disconnected, and status is not relayed (R104, R118)."""
    steps = [
        ("0m", "cut", ["P1", "P2"]),
        ("0m", *post("P1", count=2)),
        ("0m", *post("P2", count=3)),
        ("15m", "heal", ["P1", "P2"]),
        ("1h", *listing("add", "NEW", "NEW")),
    ]
    policy = {"relay_status": False, "backfill_timeouts_local": ["3h", "6h", "12h"]}
    stores = {"P1": "A", "P2": "A", "NEW": "A"}
    scenario = organization(stores, steps, folders={"/F": ["P1", "P2"]}, profile=profile, policy=policy)
    assert [x.split(" ", 2)[2] for x in messages(list(play(scenario)), "0x8", sender="NEW")][:2] == requests


def test_exchange_2000_responders_r120_to_r128() -> None:
    """Same site first, then by cost, plus the oldest replica. Only the named stores respond."""
    stores = {"P1": "D", "P2": "C", "P3": "B", "P4": "A", "NEW": "A"}
    links = [{"from": "A", "to": site, "cost": cost} for site, cost in (("B", 2), ("C", 3), ("D", 4))]
    folder = {"replicas": ["P1", "P2", "P3", "P4"], "holds": "P1:1-4"}
    scenario = organization(
        stores,
        [("0m", *listing("add", "NEW", "NEW"))],
        folders={"/F": folder},
        links=links,
        profile="exchange_2000",
        end="1h",
    )
    records = list(play(scenario))
    assert messages(records, "0x20") == ["0m 0x20 NEW>P1,P2,P3,P4"]
    assert [line.split()[2] for line in messages(records, "0x10")] == ["P1>NEW", "P2>NEW", "P3>NEW", "P4>NEW"]
    stores["P5"] = "E"
    folder["replicas"] = ["P5", "P4", "P3", "P2"]
    scenario = organization(
        stores,
        [("0m", *listing("add", "NEW", "NEW"))],
        folders={"/F": folder},
        links=links,
        profile="exchange_2000",
        end="1h",
    )
    assert [x.split()[2] for x in messages(list(play(scenario)), "0x10")] == ["P2>NEW", "P3>NEW", "P4>NEW"]


def test_a_chosen_responder_goes_to_the_back_of_the_queue_r122() -> None:
    names = ["P1", "P2", "P3", "P4", "P5"]
    steps = [("0m", *listing("add", "NEW", "NEW", "/F")), ("15m", *listing("add", "NEW", "NEW", "/G"))]
    folders = {path: {"replicas": names, "holds": "P1:1"} for path in ("/F", "/G")}
    stores = dict.fromkeys([*names, "NEW"], "A")
    records = list(play(organization(stores, steps, folders=folders, profile="exchange_2000", end="1h")))
    answers = {path: [x.split()[2][:2] for x in messages(records, "0x10", folder=path)] for path in folders}
    assert answers == {"/F": ["P1", "P2", "P3"], "/G": ["P1", "P4", "P5"]}


# --- status -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("when", "answers"), [("has_more", 1), ("always", 2)])
def test_answer_when_option_selects_responses_r135(when: str, answers: int) -> None:
    """P1 responds immediately. P2 has nothing that the new replica lacks, so under `has_more` it is asked again."""
    steps = [("0m", "down", ["P2"]), ("0m", *post("P1")), ("1h", "up", ["P2"]), ("1h", *listing("add", "NEW", "NEW"))]
    scenario = organization(
        {"P1": "A", "P2": "A", "NEW": "A"}, steps, folders={"/F": ["P1", "P2"]}, policy={"answer_when": when}, end="90h"
    )
    records = list(play(scenario))
    first = [x for x in messages(records, "0x10", folder="/F") if x.startswith("1h15m")]
    assert len(first) == answers
    again = ["7h 0x20 NEW>P2", "19h 0x20 NEW>P2"] if when == "has_more" else []  # P2's unsolicited status follows after a day
    assert messages(records, "0x20", sender="NEW") == ["1h 0x20 NEW>P1,P2", *again]


def test_status_request_is_repeated_three_times() -> None:
    steps = [("0m", "down", ["P2"]), ("0m", *listing("add", "NEW", "NEW"))]
    stores = {"P1": "A", "P2": "A", "NEW": "A"}
    folder = {"replicas": ["P1", "P2"], "holds": "P1:1"}
    records = list(play(organization(stores, steps, folders={"/F": folder}, end="200h")))
    assert messages(records, "0x20") == [
        "0m 0x20 NEW>P1,P2",
        "6h 0x20 NEW>P2",
        "18h 0x20 NEW>P2",
        "1d18h 0x20 NEW>P2",
    ]


@pytest.mark.parametrize(("again", "learned"), [("off", False), ("1h doubling to 1d", True)])
def test_repeated_status_reaches_store_after_long_outage(again: str, learned: bool) -> None:
    """A store that misses Exchange's single status message may never detect its gap. Repeated status reaches it."""
    steps = [("0m", "cut", ["P2"]), ("0m", *post("P1")), ("30h", "heal", ["P2"])]
    stores = {"P1": "A", "P2": "A"}
    scenario = organization(stores, steps, folders={"/F": ["P1", "P2"]}, policy={"status_again": again}, end="90h")
    records = list(play(scenario))
    assert records[-1]["converged"] == learned
    status_times = [line.split()[0] for line in messages(records, "0x10", sender="P1")]
    # P2 detects the gap at 31h and requests it at 37h; P1 learns the result from P2's status a day later
    assert status_times == (["1d", "1d1h", "1d3h", "1d7h", "1d15h", "2d7h"] if learned else ["1d"])


@pytest.mark.parametrize(("switch", "expected_folders"), [("off", []), ("seeming_gaps", ["1-1"]), ("all", ["1-1", "/F"])])
def test_restarted_store_requests_status_per_policy_r133_r134(switch: str, expected_folders: list[str]) -> None:
    steps = [("0m", "down", ["P2"]), ("1h", "up", ["P2"])]
    scenario = organization(
        {"P1": "A", "P2": "A"},
        steps,
        folders={"/F": ["P1", "P2"]},
        profile="exchange_2003",
        policy={"startup_status": switch},
        end="2h",
    )
    requests = [x["folder"] for x in play(scenario) if x["kind"] == "message" and x["type"] == "0x20"]
    assert sorted(requests) == sorted(expected_folders)


def test_unsent_changes_are_not_advertised() -> None:
    steps = [("5m", *post("P1")), ("15m", *listing("add", "NEW", "NEW")), ("45m", "show", ["state"])]
    stores = {"P1": {"site": "A", "interval": "1h"}, "NEW": "A"}
    scenario = organization(stores, steps, folders={"/F": {"replicas": ["P1"], "holds": "P1:1-2"}}, end="1h")
    shown = states(list(play(scenario)))
    assert (shown["P1"]["applied"], shown["P1"]["sent"]) == ("P1:1-3", "P1:1-2")
    assert (shown["NEW"]["reported"], shown["NEW"]["missing"]) == ({"P1": "P1:1-2"}, "P1:1-2")


def test_late_message_from_old_incarnation_applies_content_but_not_status() -> None:
    """P1's message to P3 takes five hours. Meanwhile P1 is restored, and P3 learns of its new incarnation from P2."""
    steps = [
        ("0m", "down", ["P2", "P3"]),
        ("0m", *post("P4")),
        ("15m", *post("P1")),
        ("45m", "up", ["P2", "P3"]),
        ("1h", "restore", {"store": "P1", "to": "0m"}),
        ("1h15m", *post("P1")),
        ("1h30m", *post("P2")),
        ("5h15m", "show", ["state"]),
    ]
    stores = {name: name for name in ("P1", "P2", "P3", "P4")}
    links = [{"from": "P1", "to": "P3", "delay": "5h"}]
    scenario = organization(stores, steps, folders={"/F": [*stores]}, links=links, end="6h")
    replica = states(list(play(scenario)))["P3"]
    # only the late message relayed P4's state to P3
    assert (replica["applied"], replica["missing"]) == ("P1:1,P2:1", "P1~2:1")
    assert replica["reported"]["P4"] == ""


# --- schedules, suspension, restore, expiry ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("store", "folder", "sent"),
    [
        ({}, {}, ["15m 0x2", "15m 0x4"]),
        ({"interval": "1h"}, {}, ["1h 0x2", "1h 0x4"]),
        ({"interval": "100m"}, {}, ["1h45m 0x2", "1h45m 0x4"]),
        ({"schedule": "Mon.02:00-Mon.03:00"}, {}, ["15m 0x2", "2h 0x4"]),
        ({"schedule": "never"}, {}, ["15m 0x2"]),
        ({"schedule": "never"}, {"schedule": "always"}, ["15m 0x2", "15m 0x4"]),
        ({}, {"schedule": "never"}, ["15m 0x2"]),
    ],
)
def test_cycles_and_schedules(store: dict[str, str], folder: dict[str, str], sent: list[str]) -> None:
    steps = [("5m", *post("P1")), ("5m", "set_folder", {"store": "P1", "folder": "/F", "note": "x"})]
    folders = {"/F": {"replicas": ["P1", "P2"], **folder}}
    scenario = organization({"P1": {"site": "A", **store}, "P2": "A"}, steps, folders=folders, end="20h")
    assert [" ".join(x.split()[:2]) for x in messages(list(play(scenario)), "0x2", "0x4")] == sent


def test_delete_pending_replica_ignores_schedule() -> None:
    steps = [("0m", *post("P1")), ("1h", *listing("remove", "P2", "P1")), ("30h", "show", ["state"])]
    scenario = organization({"P1": {"site": "A", "schedule": "never"}, "P2": "A"}, steps, folders={"/F": ["P1", "P2"]}, end="30h")
    records = list(play(scenario))
    assert messages(records, "0x4") == ["1h15m 0x4 P1>P2 P1:1"]
    assert {name: line["applied"] for name, line in states(records).items()} == {"P2": "P1:1"}


def test_suspension_holds_back_only_content() -> None:
    """P2's backfill request and P1's new change both wait until replication resumes."""
    steps = [
        ("0m", "cut", ["P2"]),
        ("0m", *post("P1")),
        ("30m", "heal", ["P2"]),
        ("30m", *post("P1")),
        ("6h", "suspend", True),
        ("6h", *post("P1")),
        ("6h", "rename_folder", {"store": "P1", "folder": "/F", "name": "G"}),
        ("9h", "resume", True),
    ]
    records = list(play(organization({"P1": "A", "P2": "A"}, steps, folders={"/F": ["P1", "P2"]}, end="10h")))
    assert [x for x in messages(records) if "h" in x.split()[0]] == [
        "6h 0x2 P1>P2 P1:2",
        "9h 0x4 P1>P2 P1:3",
        "9h 0x8 P2>P1 P1:1",
        "9h15m 0x80000004 P1>P2 P1:1",
    ]


def test_request_received_during_suspension_is_answered_after_resume() -> None:
    steps = [
        ("0m", "cut", ["P2"]),
        ("0m", *post("P1")),
        ("30m", "heal", ["P2"]),
        ("30m", *post("P1")),
        ("6h50m", "suspend", True),
        ("9h", "resume", True),
    ]
    records = list(play(organization({"P1": "A", "P2": "A"}, steps, folders={"/F": ["P1", "P2"]}, end="10h")))
    assert messages(records, "0x8", "0x80000004") == ["6h45m 0x8 P2>P1 P1:1", "9h 0x80000004 P1>P2 P1:1"]


@pytest.mark.data_loss
def test_restored_store_starts_new_incarnation_and_backfills_own_changes() -> None:
    """One change that no peer holds is lost, and its number is not reused."""
    steps = [
        ("0m", *post("P1", count=2)),
        ("1h", *post("P1", count=2)),
        ("2h", "cut", ["P1"]),
        ("2h", *post("P1")),
        ("3h", "restore", {"store": "P1", "to": "30m"}),
        ("3h", "heal", ["P1"]),
        ("3h", "show", ["state"]),
        ("4h", *post("P1")),
        ("20h", "show", ["state"]),
    ]
    records = list(play(organization({"P1": "A", "P2": "A"}, steps, folders={"/F": ["P1", "P2"]}, end="20h")))
    assert (states(records, "3h")["P1"]["applied"], states(records, "3h")["P1"]["life"]) == ("P1:1-2", 2)
    assert messages(records, "0x20") == ["3h 0x20 P1>P2", "3h 0x20 P1>P2", "9h 0x20 P1>P2"]
    # the hierarchy has nothing new, so the request repeats
    assert [x["folder"] for x in records if x.get("type") == "0x20"] == ["/F", "1-1", "1-1"]
    end = states(records, "20h")
    assert end["P1"]["applied"] == end["P2"]["applied"] == "P1:1-4,P1~2:1"
    assert end["P1"]["sent"] == "P1:1-4,P1~2:1"
    assert end["P2"]["reported"] == {"P1": "P1:1-2,P1~2:1"}  # as P1 reported at 4h


def test_expired_numbers_stay_applied_as_empty() -> None:
    """A new replica records a number that expired everywhere as empty, without requesting it."""
    steps = [
        ("0m", *post("P1", item="old")),
        ("0m", *post("P1", item="deleted")),
        ("0m", "delete", {"store": "P1", "folder": "/F", "item": "deleted"}),
        ("20h", *post("P1", item="new")),
        ("27h", "show", ["state", "items"]),
        ("28h", *listing("add", "P3", "P3")),
        ("40h", "show", ["state", "items"]),
    ]
    folder = {"replicas": ["P1", "P2"], "age_limit": "1d"}
    records = list(play(organization(dict.fromkeys(["P1", "P2", "P3"], "A"), steps, folders={"/F": folder})))
    early = states(records, "1d3h")
    assert [(early[name]["applied"], early[name]["empty"]) for name in ("P1", "P2")] == [("P1:1-4", "P1:1")] * 2
    assert set(items(records)) == {(store, name) for store in ("P1", "P2", "P3") for name in ("deleted", "new")}
    late = states(records, "1d16h")["P3"]
    assert (late["applied"], late["empty"], late["missing"]) == ("P1:1-4", "P1:1", "")
    assert messages(records, "0x8") == ["1d10h30m 0x8 P3>P1 P1:2-4"]


def test_request_for_expired_change_is_answered_with_status() -> None:
    steps = [("0m", *post("P1")), ("20h", *listing("add", "NEW", "NEW")), ("27h", "show", ["state"])]
    folder = {"replicas": ["P1"], "age_limit": "1d"}
    records = list(play(organization({"P1": "A", "NEW": "A"}, steps, folders={"/F": folder}, end="27h")))
    assert messages(records, "0x8", "0x80000004") == ["1d2h30m 0x8 NEW>P1 P1:1"]
    assert messages(records, "0x10", folder="/F")[-1] == "1d2h45m 0x10 P1>NEW"
    assert (states(records)["NEW"]["applied"], states(records)["NEW"]["empty"]) == ("P1:1", "P1:1")


def test_gap_that_no_peer_reports_is_lost() -> None:
    """P2 learns of P1:1, and P1 is then restored to before that change, so no store has it."""
    steps = [
        ("0m", "cut", ["P2"]),
        ("1h", *post("P1")),
        ("2h", "heal", ["P2"]),
        ("2h", *post("P1")),
        ("3h", "restore", {"store": "P1", "to": "30m"}),
        ("4h", "show", ["state"]),
    ]
    records = list(play(organization({"P1": "A", "P2": "A"}, steps, folders={"/F": ["P1", "P2"]}, end="4h")))
    replica = states(records)["P2"]
    assert (replica["applied"], replica["missing"], replica["lost"]) == ("P1:2", "", "P1:1")


def test_single_replica_marks_changes_sent_without_messages() -> None:
    steps = [("0m", *post("P1")), ("0m", "show", ["state"])]
    records = list(play(organization({"P1": "A"}, steps, folders={"/F": ["P1"]})))
    assert states(records)["P1"]["sent"] == "P1:1"
    assert messages(records) == []


def test_superseded_versions_and_deletions_are_sent_without_body() -> None:
    target = {"store": "P1", "folder": "/F", "item": "one"}
    steps = [
        ("0m", *post("P1", item="one", size=1000)),
        ("0m", "modify", {**target, "size": 500}),
        ("15m", "delete", target),
    ]
    records = list(play(organization({"P1": "A", "P2": "A"}, steps, folders={"/F": ["P1", "P2"]}, end="1h")))
    assert [(x["carries"], x["bytes"]) for x in records if x["kind"] == "message"] == [("P1:1-2", 500), ("P1:3", 0)]


# --- random scenarios -------------------------------------------------------------------------------------------------

SEEDS_PER_CASE = 20
"""The number of random scenarios in one test case."""


class UnreliableSimulation(Simulation):
    """A simulation that drops, duplicates, delays and shuffles messages in the active period, and reorders the stores."""

    def __init__(self, scenario: Scenario, seed: int) -> None:
        super().__init__(scenario)
        self.rng = random.Random(seed)
        self.loss, self.copies, self.late = (self.rng.choice([0, chance]) for chance in (0.3, 0.3, 0.3))
        self.servers = dict(self.rng.sample([*self.servers.items()], len(self.servers)))

    def deliver(self) -> None:
        if self.now < self.scenario.start + timedelta(minutes=ACTIVE_MINUTES):
            self.in_flight = [each for flight in self.in_flight for each in self._with_faults(flight)]
        super().deliver()
        for server in self.servers.values():
            self.rng.shuffle(server.inbox)

    def _with_faults(self, delivery: tuple[datetime, str, Any]) -> Iterator[tuple[datetime, str, Any]]:
        due, to, message = delivery
        if due > self.now:
            yield delivery
        elif self.rng.random() >= self.loss:
            delays = [self.rng.randint(1, 9) if self.rng.random() < self.late else 0]
            delays += [self.rng.randint(1, 9)] if self.rng.random() < self.copies else []
            yield from ((self.now + delay * timedelta(minutes=30), to, message) for delay in delays)


Sets = dict[tuple[str, str], Any]  # (folder, label) -> numbers


def check_round(simulation: Simulation, ever: Sets, held: Sets) -> None:
    """Check that applied sets only grow within an incarnation, own numbers have no gaps, and reports were once true."""
    for server in simulation.servers.values():
        for folder, replica in server.replicas.items():
            if replica.status != ReplicaStatus.ERASED:
                key = folder, replica.label
                assert held.get(key, frozenset()) <= replica.applied, f"{key} lost numbers"
                held[key] = replica.applied
                ever[key] |= replica.applied
                own = {cn for origin, cn in replica.applied if origin == replica.label}
                assert own == set(range(1, replica.issued + 1)), f"{key} has gaps among its own numbers"
                assert replica.empty <= replica.applied and replica.sent <= replica.applied
    for server in simulation.servers.values():
        for folder, replica in server.live_replicas():
            for about, (numbers, empty) in replica.reported.items():
                assert empty <= numbers <= ever[folder, about], f"{server.name} has a false report of {about}"
    assert simulation.violations() == 0


def run(simulation: Simulation) -> list[JsonRecord]:
    """Run a simulation, checking it after every round, and return its records."""
    records: list[JsonRecord] = []
    ever: Sets = defaultdict(set)
    held: Sets = {}
    check_round(simulation, ever, held)
    steps = list(simulation.scenario.steps)
    for now in rounds(simulation.scenario):
        due = [step for step in steps if step.at <= now]
        del steps[: len(due)]
        records += simulation.round(now, due)
        check_round(simulation, ever, held)
    return [*records, simulation.end()]


def check_end(simulation: Simulation, end: JsonRecord, *, all_kept: bool) -> None:
    """Check that replicas converged and no removal is pending.

    With `all_kept`, also check that an active replica holds every change of every folder that was not deleted.
    """
    assert (end["converged"], end["missing"], end["violations"]) == (True, 0, 0)
    server = next(iter(simulation.servers.values()))
    statuses = [r.status for each in simulation.servers.values() for r in each.replicas.values()]
    assert ReplicaStatus.DELETE_PENDING not in statuses
    for folder, number in simulation.changes if all_kept else ():
        assert folder == HIERARCHY or folder in server.tree
        if folder == HIERARCHY or not server.tree[folder].deleted:
            replicas = [each.replicas[folder] for each in simulation.servers.values() if folder in each.replicas]
            holders = [r for r in replicas if r.status == ReplicaStatus.ACTIVE and number in r.applied]
            assert holders, f"{number} of {folder} is lost"


@pytest.mark.parametrize("first", only(0, among=range(0, 80, SEEDS_PER_CASE)))
@pytest.mark.data_loss
def test_random_scenarios_converge_without_loss(first: int) -> None:
    for seed in range(first, first + SEEDS_PER_CASE):
        plain = Simulation(parse(random_scenario(seed), f"world {seed}", conf_folder()))
        check_end(plain, run(plain)[-1], all_kept=True)


@pytest.mark.exhaustive
@pytest.mark.parametrize("first", only(80, among=range(80, 160, SEEDS_PER_CASE)))
@pytest.mark.data_loss
def test_random_scenarios_converge_without_loss_on_unreliable_transport(first: int) -> None:
    for seed in range(first, first + SEEDS_PER_CASE):
        unreliable = UnreliableSimulation(parse(random_scenario(seed), f"world {seed}", conf_folder()), seed)
        check_end(unreliable, run(unreliable)[-1], all_kept=True)


@pytest.mark.exhaustive
@pytest.mark.parametrize("first", only(160, among=range(160, 240, SEEDS_PER_CASE)))
@pytest.mark.data_loss
def test_random_scenarios_with_restores_converge(first: int) -> None:
    """Changes that only the restored store held are lost, and everything else converges."""
    for seed in range(first, first + SEEDS_PER_CASE):
        unreliable = UnreliableSimulation(parse(random_scenario(seed, restores=True), f"world {seed}", conf_folder()), seed)
        check_end(unreliable, run(unreliable)[-1], all_kept=False)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(240, 250))
def test_results_are_independent_of_store_and_message_order(seed: int) -> None:
    scenario = parse(random_scenario(seed, restores=True), f"world {seed}", conf_folder())
    shuffled = UnreliableSimulation(scenario, seed)
    shuffled.loss = shuffled.copies = shuffled.late = 0
    assert sorted(map(json.dumps, run(shuffled))) == sorted(map(json.dumps, play(scenario)))
