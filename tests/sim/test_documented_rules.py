"""Tests of the rules in the Exchange documentation, each shown by a small scenario on the engine.

All scenarios of this module run together, once.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from datetime import datetime
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import pytest

from pfspark import cntext
from pfspark.config.resources import conf_folder
from pfspark.model.output_schemas import JsonRecord
from pfspark.replication.advance import advance
from pfspark.replication.state import ReplicationState
from pfspark.sim import initial_state
from pfspark.sim.scenario import Scenario, read
from tests.sim import oracle
from tests.sim.mutations import MUTATIONS
from tests.sim.oracle_comparison import first_difference
from tests.sim.organizations import elapsed, items, listing, messages, organization, post, refused, states
from tests.support.arrow_tables import arrow_state, collected

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

RecordsByOrg = dict[str, list[JsonRecord]]
RowsByTable = dict[str, dict[str, list[dict[str, Any]]]]

SHIPPED = ("folder_made_while_cut", "restored_store", "status_after_a_day", "store_is_down", "walk_through")
WALK = "PFS1, PFS2 and PFS3, T0 to T6"
CREATED_WHILE_DISCONNECTED = "A folder PFS3 has not heard of"
RESTORED = "A store is restored"
A_DAY_LATER = "A day later the status tells"
IS_DOWN = "A source that is down is asked last"
SCENARIOS: dict[str, Scenario] = {}
TWO = ["P1", "P2"]
THREE = ["P1", "P2", "P3"]
STATE = "show", ["state"]


def shared_run_scenarios(config: pytest.Config) -> list[Scenario]:
    return [*read([conf_folder() / "scenarios" / f"{name}.toml" for name in SHIPPED], conf_folder()), *SCENARIOS.values()]


def register(name: str, stores: list[str] | dict[str, Any], steps: list[tuple[str, str, Any]], **options: Any) -> str:
    """Register a scenario and return its name. A list of stores is one site. By default, all stores hold `/F`."""
    sites = stores if isinstance(stores, dict) else dict.fromkeys(stores, "A")
    SCENARIOS[name] = organization(sites, steps, name=name, **{"folders": {"/F": [*stores]}, **options})
    return name


def hierarchies(records: list[JsonRecord], at: str) -> dict[str, dict[str, dict[str, str]]]:
    """Return each store's hierarchy at a time, as replica lists by path."""
    trees: dict[str, dict[str, dict[str, str]]] = defaultdict(dict)
    for record in records:
        if record["kind"] == "folder" and elapsed(record) == at:
            trees[record["store"]][record["path"]] = record["replicas"]
    return dict(trees)


def messages_from(records: list[JsonRecord], first: str, *types: str) -> list[str]:
    """Return the formatted messages from `first` onward."""
    formatted = messages(records, *types)
    return formatted[formatted.index(first) :]


# --- placement --------------------------------------------------------------------------------------------------------

PLACES = register(
    "places",
    THREE,
    [
        ("0m", "create_folder", {"store": "P1", "path": "/N", "replicas": ["P2"]}),
        ("0m", *post("P3")),
        ("15m", *post("P2", "/N")),
        ("30m", "rename_folder", {"store": "P3", "folder": "/F", "name": "G"}),
        ("1h", "show", ["state", "folders"]),
    ],
    folders={"/F": {"replicas": TWO, "holds": "P1:1-2"}},
    end="1h",
)


@pytest.mark.rule("R1", "R3", "R7")
def test_content_follows_replica_lists_and_hierarchy_is_everywhere(scenario_records: RecordsByOrg) -> None:
    """P1 creates /N but gets none of its content. P3 has no replica and cannot post. State covers only local replicas."""
    records = scenario_records[PLACES]
    table = {(x["store"], x["folder"]): (x["applied"], {*x["reported"]}) for x in records if x["kind"] == "state"}
    assert table == {
        ("P1", "1-1"): ("P1:1-2,P3:1", {"P2", "P3"}),
        ("P2", "1-1"): ("P1:1-2,P3:1", {"P1", "P3"}),
        ("P3", "1-1"): ("P1:1-2,P3:1", {"P1", "P2"}),
        ("P1", "/G"): ("P1:1-2", {"P2"}),
        ("P2", "/G"): ("P1:1-2", {"P1"}),
        ("P2", "/N"): ("P2:1", set()),
    }
    assert refused(records) == [("P3", "edit", 2, "no_replica_here")]


@pytest.mark.rule("R2", "R58")
def test_all_stores_see_whole_hierarchy_and_replica_lists(scenario_records: RecordsByOrg) -> None:
    records = scenario_records[PLACES]
    tree = {"/G": {"P1": "active", "P2": "active"}, "/N": {"P2": "active"}}
    assert hierarchies(records, "1h") == dict.fromkeys(THREE, tree)
    assert messages(records, "0x2") == ["0m 0x2 P1>P2,P3 P1:2", "30m 0x2 P3>P1,P2 P3:1"]


APART = register(
    "apart",
    TWO,
    [
        ("15m", "suspend", True),
        ("15m", *post("P1")),
        ("15m", "rename_folder", {"store": "P1", "folder": "/F", "name": "G"}),
        ("45m", "resume", True),
    ],
    end="2h",
)


@pytest.mark.rule("R4", "R51")
def test_content_and_hierarchy_replicate_independently(scenario_records: RecordsByOrg) -> None:
    """While content is suspended, the hierarchy change of the same cycle is still sent."""
    assert messages(scenario_records[APART]) == ["15m 0x2 P1>P2 P1:2", "45m 0x4 P1>P2 P1:1"]


@pytest.mark.rule("R5")
def test_hierarchy_replicates_as_a_folder(scenario_records: RecordsByOrg) -> None:
    """A gap in the hierarchy, folder 1-1, is detected, requested and filled like any other."""
    records = scenario_records[CREATED_WHILE_DISCONNECTED]
    kinds = [x["type"] for x in records if x["kind"] == "message" and x["folder"] == "1-1" and "PFS3" in (x["from"], *x["to"])]
    assert {"0x2", "0x8", "0x80000002"} <= set(kinds)
    assert not {"0x4", "0x80000004"} & set(kinds)
    gaps = {elapsed(x): x["missing"] for x in records if x["kind"] == "state" and (x["store"], x["folder"]) == ("PFS3", "1-1")}
    assert next(iter(gaps.values())) and not [*gaps.values()][-1]


@pytest.mark.rule("R6")
def test_state_tables_differ_but_hierarchy_converges(scenario_records: RecordsByOrg) -> None:
    cut_off = states(scenario_records[WALK], "4h15m", "/Projects")
    reported = {store: record["reported"].get("PFS2") for store, record in cut_off.items() if store != "PFS2"}
    assert reported["PFS1"] != reported["PFS3"]
    records = scenario_records[CREATED_WHILE_DISCONNECTED]
    shown = dict.fromkeys(elapsed(x) for x in records if x["kind"] == "state")
    sets = [{x["applied"] for x in states(records, at, "1-1").values()} for at in shown]
    assert len(sets[0]) > 1 and len(sets[-1]) == 1


@pytest.mark.rule("R8")
def test_reported_state_never_exceeds_applied(scenario_records: RecordsByOrg) -> None:
    """Checked in every organization and at every `show` step, for first incarnations."""
    reports = 0
    for records in scenario_records.values():
        tables: dict[tuple[str, str], dict[str, JsonRecord]] = defaultdict(dict)
        for record in records:
            if record["kind"] == "state" and record["life"] == 1:
                tables[record["at"], record["folder"]][record["store"]] = record
        for table in tables.values():
            for store, record in table.items():
                for peer in record["reported"].keys() & table.keys():
                    reported, held = cntext.parse(record["reported"][peer]), cntext.parse(table[peer]["applied"])
                    assert not cntext.subtract(reported, held), (record["org"], record["at"], store, peer)
                    reports += bool(reported)
    assert reports > 50


STATUS_REPEATS = {
    again: register(
        f"status again {again}",
        TWO,
        [("0m", "cut", ["P2"]), ("0m", *post("P1")), ("30h", "heal", ["P2"])],
        policy={"status_again": again},
        end="90h",
    )
    for again in ("off", "1h doubling to 1d")
}


@pytest.mark.rule("R9")
def test_store_computes_peer_lag_from_its_state_table(scenario_records: RecordsByOrg) -> None:
    """PFS1's state table shows the changes that PFS3 lacks. Status repeats while the table shows a lagging peer."""
    own = states(scenario_records[WALK], "5h15m", "/Projects")["PFS1"]
    behind = {
        peer: cntext.show(cntext.subtract(cntext.parse(own["applied"]), cntext.parse(reported)))
        for peer, reported in own["reported"].items()
    }
    assert behind == {"PFS2": "PFS1:17", "PFS3": "PFS1:12-17,PFS2:21-28"}
    status_times = {
        again: [x.split()[0] for x in messages(scenario_records[name], "0x10", sender="P1")]
        for again, name in STATUS_REPEATS.items()
    }
    # P2 detects the gap at 31h and requests it at 37h; P1 learns the result from P2's status a day later
    assert status_times == {"off": ["1d"], "1h doubling to 1d": ["1d", "1d1h", "1d3h", "1d7h", "1d15h", "2d7h"]}


# --- changes that produce updates -------------------------------------------------------------------------------------

FOLDER_EDITS: list[tuple[str, dict[str, Any]]] = [
    ("create_folder", {"path": "/N", "replicas": ["P1"]}),
    ("rename_folder", {"folder": "/N", "name": "M"}),
    ("add_replica", {"folder": "/M", "replica": "P2"}),
    ("move_folder", {"folder": "/M", "to": "/F"}),
    ("set_folder", {"folder": "/F/M", "permissions": "everybody"}),
    ("set_folder", {"folder": "/F/M", "description": "what it is for"}),
    ("set_folder", {"folder": "/F/M", "note": "ask Ann"}),
    ("set_folder", {"folder": "/F/M", "size_limit": "1MB"}),
    ("set_folder", {"folder": "/F/M", "age_limit": "90d"}),
    ("delete_folder", {"folder": "/F/M"}),
]
UPDATES = register(
    "updates",
    THREE,
    [
        *((f"{15 * nth}m", command, {"store": "P1", **args}) for nth, (command, args) in enumerate(FOLDER_EDITS)),
        *((at, "show", ["folders"]) for at in ("15m", "30m", "45m", "1h", "2h15m", "2h30m")),
    ],
    folders={"/F": ["P1"]},
    end="150m",
)


@pytest.mark.rule("R11", "R12", "R13", "R14", "R15", "R16", "R17", "R18", "R19", "R40")
def test_every_folder_change_is_a_hierarchy_update(scenario_records: RecordsByOrg) -> None:
    records = scenario_records[UPDATES]
    moments = ["0m", "15m", "30m", "45m", "1h", "1h15m", "1h30m", "1h45m", "2h", "2h15m"]
    assert messages(records, "0x2") == [f"{at} 0x2 P1>P2,P3 P1:{cn}" for cn, at in enumerate(moments, 2)]
    assert messages(records, "0x4") == []


@pytest.mark.rule("R11", "R12", "R13", "R14", "R15")
def test_folder_changes_reach_other_stores(scenario_records: RecordsByOrg) -> None:
    """Checked at P3, which has no replica of the folder."""
    trees = {at: hierarchies(scenario_records[UPDATES], at)["P3"] for at in ("15m", "30m", "45m", "1h", "2h15m", "2h30m")}
    one, two = {"P1": "active"}, {"P1": "active", "P2": "active"}
    top = {"/F": one}
    assert trees == {
        "15m": {**top, "/N": one},
        "30m": {**top, "/M": one},
        "45m": {**top, "/M": two},
        "1h": {**top, "/F/M": two},
        "2h15m": {**top, "/F/M": two},
        "2h30m": top,
    }


@pytest.mark.rule("R20", "R21")
def test_directory_change_produces_no_update(spark: SparkSession) -> None:
    """Changing every directory value of every store sends nothing, whereas changing a folder property does."""
    edit = "set_folder", {"store": "P1", "folder": "/F", "description": "x"}
    scenario = organization(dict.fromkeys(TWO, "A"), [("15m", *edit)], folders={"/F": TWO})
    state = ReplicationState(spark, initial_state.build(scenario))
    other = {"site": "B", "version": "2010", "preferred": True, "interval_s": 60, "size_limit": 1000, "schedule": ""}
    state.replace("stores", [{**row, **other} for row in arrow_state(state)["stores"].to_pylist()])

    def sent(now: datetime) -> list[str]:
        outputs = advance(state, {scenario.name: initial_state.clock_row(scenario, now, suspended=False)})
        return [f"{x['type']} {x['store']}" for x in collected(outputs["messages"], spark).to_pylist()]

    assert sent(scenario.start) == []
    state.append("edits", list(initial_state.edits(scenario, scenario.steps)))
    assert sent(scenario.steps[0].at) == ["0x2 P1"]


CONTENT = register(
    "content",
    THREE,
    [
        ("0m", *post("P1", item="one")),
        ("15m", "modify", {"store": "P1", "folder": "/F", "item": "one"}),
        ("30m", "delete", {"store": "P1", "folder": "/F", "item": "one"}),
        ("45m", "down", ["P2"]),
        ("1h", "up", ["P2"]),
        ("1h", "suspend", True),
        ("1h15m", "resume", True),
    ],
    folders={"/F": TWO},
    end="2h",
)


@pytest.mark.rule("R22", "R24", "R58", "R66")
def test_every_item_change_is_a_content_update(scenario_records: RecordsByOrg) -> None:
    """The update goes only to the replicas, and no hierarchy update is sent."""
    assert messages(scenario_records[CONTENT]) == ["0m 0x4 P1>P2 P1:1", "15m 0x4 P1>P2 P1:2", "30m 0x4 P1>P2 P1:3"]


PREVIOUS = register(
    "previous versions",
    TWO,
    [
        ("0m", "cut", ["P2"]),
        ("0m", "create_folder", {"store": "P1", "path": "/F/N", "replicas": TWO, "note": "x"}),
        ("0m", *post("P1", item="one")),
        ("30m", "heal", ["P2"]),
        ("30m", "rename_folder", {"store": "P1", "folder": "/F/N", "name": "M"}),
        ("30m", "modify", {"store": "P1", "folder": "/F", "item": "one", "size": 5000}),
        ("45m", "show", ["state", "folders", "items"]),
    ],
    end="45m",
)


@pytest.mark.rule("R26", "R27", "R28", "R29")
def test_update_is_complete_without_previous_version(scenario_records: RecordsByOrg) -> None:
    """P2 missed the folder's creation and the item's post. The rename and the modification carry both objects in full."""
    records = scenario_records[PREVIOUS]
    tree, content = (states(records, folder=folder)["P2"] for folder in ("1-1", "/F"))
    assert (tree["applied"], tree["missing"]) == ("P1:1:3", "P1:2")
    assert (content["applied"], content["missing"]) == ("P1:2", "P1:1")
    assert hierarchies(records, "45m")["P2"]["/F/M"] == {"P1": "active", "P2": "active"}
    assert items(records)["P2", "one"] == ("P1:2", False, False, [])
    sent = {x["type"]: x["bytes"] for x in records if x["kind"] == "message" and elapsed(x) == "30m"}
    everything = '{"name":"M","note":"x","parent":"P1:1","replica:P1":"listed","replica:P2":"listed"}'
    assert (sent["0x2"], sent["0x4"]) == (len(everything), 5000)


# --- change numbers ---------------------------------------------------------------------------------------------------

NUMBERS = register(
    "numbers",
    TWO,
    [
        ("0m", *post("P1", count=2)),
        ("0m", *post("P1", "/G")),
        ("0m", *post("P2")),
        ("15m", *post("P1")),
        ("30m", "rename_folder", {"store": "P1", "folder": "/G", "name": "H"}),
        ("45m", *STATE),
    ],
    folders={"/F": TWO, "/G": TWO},
    end="1h",
)


@pytest.mark.rule("R30", "R31", "R32", "R33", "R37", "R40", "R74")
def test_change_is_identified_by_folder_store_and_number(scenario_records: RecordsByOrg) -> None:
    """The same number in two folders, at two stores and in the hierarchy identifies four distinct changes."""
    records = scenario_records[NUMBERS]
    assert [(x["folder"], x["from"], x["carries"]) for x in records if x["kind"] == "message"] == [
        ("/F", "P1", "P1:1-2"),
        ("/G", "P1", "P1:1"),
        ("/F", "P2", "P2:1"),
        ("/F", "P1", "P1:3"),
        ("1-1", "P1", "P1:3"),
    ]
    held = {(x["store"], x["folder"]): x["applied"] for x in records if x["kind"] == "state"}
    assert held == {
        (store, folder): numbers
        for store in TWO
        for folder, numbers in {"1-1": "P1:1-3", "/F": "P1:1-3,P2:1", "/H": "P1:1"}.items()
    }


@pytest.mark.rule("R31", "R32")
@pytest.mark.data_loss
def test_numbers_are_consecutive_and_never_reused(scenario_rows: RowsByTable) -> None:
    """Checked in every organization without a mutation. A restored store issues numbers under a new incarnation's label."""
    mutated = tuple(f"{bug.name}: " for bug in MUTATIONS)
    issued: dict[tuple[str, str, str], list[tuple[Any, int]]] = defaultdict(list)
    for org, changes in scenario_rows["changes"].items():
        for row in changes if not org.startswith(mutated) else ():
            issued[org, row["folder"], row["origin"]].append((row["at"], row["cn"]))
    assert len(issued) > 50
    for numbered in issued.values():
        assert all(later - earlier == 1 for (_, earlier), (_, later) in pairwise(sorted(numbered)))
    assert {origin for org, _, origin in issued if org == RESTORED} == {"PFS1", "PFS2", "PFS2~2"}


LATE = register(
    "late",
    {"P1": "A", "P2": "B", "P3": "C"},
    [
        ("0m", *post("P1", item="one")),
        ("15m", *post("P2")),
        ("30m", *STATE),
        ("2h15m", "show", ["state", "items"]),
        ("3h", "show", ["state", "items"]),
    ],
    links=[{"from": "A", "to": "C", "delay": "3h"}],
    policy={"relay_status": False, "backfill_timeouts_remote": ["1h", "2h", "4h"]},
    end="4h",
)


@pytest.mark.rule("R34", "R35", "R77")
@pytest.mark.data_loss
def test_duplicate_delivery_is_discarded_except_its_status(scenario_records: RecordsByOrg, scenario_rows: RowsByTable) -> None:
    """P3 backfills P1's change from P2. P1's own message arrives later, adds nothing, and reports P1's state."""
    records = scenario_records[LATE]
    assert messages(records, "0x8", "0x80000004") == ["1h30m 0x8 P3>P2 P1:1", "1h45m 0x80000004 P2>P3 P1:1"]
    before, then = (states(records, at)["P3"] for at in ("2h15m", "3h"))
    assert before["applied"] == then["applied"] == "P1:1,P2:1"
    assert [x["version"] for x in records if x["kind"] == "item" and x["store"] == "P3" and x["name"] == "one"] == ["P1:1"] * 2
    assert (before["reported"]["P1"], then["reported"]["P1"]) == ("", "P1:1")
    outcomes = [
        x["outcome"] for x in scenario_rows["receipts"][LATE] if x["store"] == "P3" and (x["sender"], x["type"]) == ("P1", "0x4")
    ]
    assert outcomes == ["nothing_new"]


@pytest.mark.rule("R36", "R76", "R88", "R144")
def test_out_of_order_number_is_applied_and_reveals_gap(scenario_records: RecordsByOrg) -> None:
    """Number 17 arrives after 11. It is applied, and the skipped numbers are recorded as missing."""
    replica = states(scenario_records[WALK], "5h15m", "/Projects")["PFS3"]
    assert replica["applied"] == "PFS1:1-11:17,PFS2:1-20,PFS3:1-31"
    assert replica["missing"] == "PFS1:12-16,PFS2:21-28"
    assert states(scenario_records[WALK], "4h15m", "/Projects")["PFS3"]["missing"] == ""


COPY = register(
    "a copy under the old name",
    {"P1": "A", "P2": "B"},
    [
        ("0m", *post("P2")),  # arrives at 1h
        ("15m", "rename_folder", {"store": "P1", "folder": "/F", "name": "Old"}),
        ("1h15m", *post("P1", "/Old")),
        ("2h", "create_folder", {"store": "P1", "path": "/F", "replicas": TWO}),
        ("2h", *post("P1", count=3)),
        ("2h30m", *STATE),
        ("3h", *post("P2", "/Old")),  # arrives at 4h
        ("3h15m", "delete_folder", {"store": "P1", "folder": "/Old"}),
        ("4h", *post("P2")),
        ("5h", *STATE),
    ],
    links=[{"from": "B", "to": "A", "delay": "1h"}],
    folders={"/F": {"replicas": TWO, "holds": "P1:1-3"}},
    end="5h",
)


@pytest.mark.rule("R41", "R141")
def test_numbers_follow_folder_identity_not_name(scenario_records: RecordsByOrg) -> None:
    """A renamed folder keeps its numbers, including those in flight. A new folder with the old name has its own."""
    records = scenario_records[COPY]
    for store in TWO:
        assert states(records, "2h30m", "/Old")[store]["applied"] == "P1:1-4,P2:1"
        assert states(records, "2h30m")[store]["applied"] == "P1:1-3"


@pytest.mark.rule("R140", "R141", "R149")
def test_late_message_for_deleted_folder_does_not_affect_its_replacement(scenario_records: RecordsByOrg) -> None:
    records = scenario_records[COPY]
    assert refused(records) == [("P1", "message", None, "folder_deleted")]
    last = {(x["store"], x["folder"]): x["applied"] for x in records if x["kind"] == "state" and elapsed(x) == "5h"}
    assert last.keys() == {(store, folder) for store in TWO for folder in ("1-1", "/F")}
    assert {last[store, "/F"] for store in TWO} == {"P1:1-3,P2:1"}


# --- the sending cycle ------------------------------------------------------------------------------------------------

CYCLE = register(
    "cycle",
    {"P1": {"site": "A", "interval": "1h"}, "P2": "A", "P3": "A"},
    [
        ("5m", *post("P1")),
        ("15m", *STATE),
        ("20m", *post("P1", "/G")),
        ("20m", *post("P1", "/H")),
        ("20m", *post("P1")),
        ("30m", *listing("add", "P1", "P3")),
        ("1h10m", *post("P1")),
        ("2h10m", *listing("remove", "P1", "P2")),
        ("2h10m", *post("P1")),
    ],
    folders={"/F": TWO, "/G": ["P1"], "/H": ["P1", "P3"]},
    end="3h",
)


@pytest.mark.rule("R42", "R47")
def test_change_is_numbered_and_stored_before_sending(scenario_records: RecordsByOrg) -> None:
    by_store = states(scenario_records[CYCLE], "15m")
    assert (by_store["P1"]["applied"], by_store["P1"]["sent"], by_store["P2"]["applied"]) == ("P1:1", "", "")
    assert messages(scenario_records[CYCLE], "0x4", folder="/F")[0].startswith("1h ")


@pytest.mark.rule("R43", "R44", "R45", "R46", "R57", "R79", "R147")
def test_cycle_sends_unsent_changes_to_current_replica_list(scenario_records: RecordsByOrg) -> None:
    """Unsent changes go together and only once. A folder without another replica sends nothing."""
    sent = [x for x in scenario_records[CYCLE] if x["kind"] == "message" and x["type"] in ("0x2", "0x4") and x["from"] == "P1"]
    assert [(elapsed(x), x["folder"], x["to"], x["carries"]) for x in sent] == [
        ("1h", "1-1", ["P2", "P3"], "P1:4"),
        ("1h", "/F", ["P2", "P3"], "P1:1-2"),
        ("1h", "/H", ["P3"], "P1:1"),
        ("2h", "/F", ["P2", "P3"], "P1:3"),
        ("3h", "1-1", ["P2", "P3"], "P1:5"),
        ("3h", "/F", ["P3"], "P1:4"),
    ]


SIX = register(
    "six",
    {f"P{index}": f"S{index}" for index in range(1, 7)},
    [("0m", *post("P1")), ("15m", *STATE), ("1h", *STATE)],
    links=[{"from": "S1", "to": "S3", "delay": "1h"}],
    end="1h",
)


@pytest.mark.rule("R55", "R56", "R59")
def test_one_message_is_routed_to_each_of_five_recipients(scenario_records: RecordsByOrg) -> None:
    records = scenario_records[SIX]
    assert messages(records) == ["0m 0x4 P1>P2,P3,P4,P5,P6 P1:1"]
    lacking_early, lacking_later = (
        {store for store, x in states(records, at).items() if not x["applied"]} for at in ("15m", "1h")
    )
    assert (lacking_early, lacking_later) == ({"P3"}, set())


ALL_TYPES_ORGS = (
    "updates",
    CREATED_WHILE_DISCONNECTED,
    RESTORED,
    "each lacks something",
    "a leaver with content",
    "cut, then told",
)


@pytest.mark.rule("R48", "R69", "R106")
def test_every_message_reports_sender_state(scenario_rows: RowsByTable) -> None:
    """The status covers all changes that the sender has made or carries. These scenarios send changes immediately."""
    counts = Counter[str]()
    for org in ALL_TYPES_ORGS:
        for message in scenario_rows["messages"][org]:
            status = [x for x in message["status"] if x["about"] == message["sender"] and x["entry"] == "reported"]
            reported = {(x["origin"], cn) for x in status for cn in range(x["cn_min"], x["cn_max"] + 1)}
            issued = {(message["sender"], x["cn"]) for x in own_changes(scenario_rows, org, message)}
            assert issued <= reported, (org, message["message_id"])
            assert {(x["origin"], cn) for x in message["carries"] for cn in range(x["cn_min"], x["cn_max"] + 1)} <= reported
            counts[message["type"]] += bool(reported)
    assert counts.keys() == {"0x2", "0x4", "0x8", "0x10", "0x20", "0x80000002", "0x80000004"}
    assert min(counts.values()) > 0


def own_changes(committed_rows: RowsByTable, org: str, message: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the changes that a message's sender had made in its folder by then, in its current incarnation."""
    return [
        x
        for x in committed_rows["changes"][org]
        if (x["folder"], x["origin"]) == (message["folder"], message["sender"]) and x["at"] <= message["at"]
    ]


# --- message types ----------------------------------------------------------------------------------------------------


@pytest.mark.rule("R65", "R66", "R67", "R68", "R69", "R70")
def test_subject_and_payload_of_each_message_type(scenario_records: RecordsByOrg) -> None:
    """For each type, across this module: whether it is for the hierarchy, carries changes, and requests changes."""
    shapes = defaultdict(set)
    for org in [CREATED_WHILE_DISCONNECTED, RESTORED, A_DAY_LATER, IS_DOWN, WALK, *SCENARIOS]:
        for x in scenario_records[org]:
            if x["kind"] == "message":
                shapes[x["type"]].add((x["folder"] == "1-1", bool(x["carries"]), bool(x["asks"])))
    assert shapes == {
        "0x2": {(True, True, False)},
        "0x4": {(False, True, False)},
        "0x8": {(True, False, True), (False, False, True)},
        "0x80000002": {(True, True, False)},
        "0x80000004": {(False, True, False)},
        "0x10": {(True, False, False), (False, False, False)},
        "0x20": {(True, False, False), (False, False, False)},
    }


@pytest.mark.rule("R67", "R68", "R71")
def test_hierarchy_and_content_requests_get_matching_responses(scenario_records: RecordsByOrg) -> None:
    """A response goes only to the requester, with the requested changes. 0x8, 0x10 and 0x20 serve both kinds."""
    answered = {"0x80000002": 0, "0x80000004": 0}
    for org in (CREATED_WHILE_DISCONNECTED, RESTORED, A_DAY_LATER, WALK):
        requests = [x for x in scenario_records[org] if x.get("type") == "0x8"]
        for x in (x for x in scenario_records[org] if x.get("type") in answered):
            answered[x["type"]] += 1
            assert [x["carries"]] == [y["asks"] for y in requests if [y["from"]] == x["to"] and y["folder"] == x["folder"]][-1:]
    assert min(answered.values()) > 0
    kinds = {
        (x["type"], x["folder"] == "1-1") for records in scenario_records.values() for x in records if x["kind"] == "message"
    }
    assert kinds >= {(kind, hierarchy) for kind in ("0x8", "0x10", "0x20") for hierarchy in (True, False)}


# --- receiving, and the state table -----------------------------------------------------------------------------------

PROJECTS = register(
    "projects",
    ["A", "B"],
    [("0m", *post("A")), ("30m", *post("B")), ("25h", *STATE)],
    folders={"/F": {"replicas": ["A", "B"], "holds": "A:1-99,B:1-49"}},
    end="40h",
)


@pytest.mark.rule("R72", "R75", "R80", "R81", "R82")
def test_projects_example_state_table(scenario_records: RecordsByOrg) -> None:
    """After both stores exchange changes, each records its own sent numbers and the other's applied numbers."""
    table = states(scenario_records[PROJECTS])
    assert {store: (x["sent"], x["reported"]) for store, x in table.items()} == {
        "A": ("A:1-100", {"B": "A:1-100,B:1-50"}),
        "B": ("B:1-50", {"A": "A:1-100,B:1-50"}),
    }


RESURRECTED = register(
    "deleted before the restore",
    TWO,
    [
        ("1h", "delete_folder", {"store": "P1", "folder": "/G"}),
        ("2h", "show", ["folders"]),
        ("2h15m", "restore", {"store": "P2", "to": "30m"}),
        ("2h15m", "show", ["folders"]),
        ("12h", "show", ["folders"]),
    ],
    folders={"/F": {"replicas": TWO, "holds": "P1:1"}, "/G": TWO},
    end="12h",
)


@pytest.mark.rule("R84", "R132")
@pytest.mark.data_loss
def test_restored_store_does_not_resurrect_deleted_folder(scenario_records: RecordsByOrg) -> None:
    """After the restore, P2 sees the folder again, requests status for all its replicas, and relearns the deletion."""
    records = scenario_records[RESURRECTED]
    trees = {at: {store: [*tree] for store, tree in hierarchies(records, at).items()} for at in ("2h", "2h15m", "12h")}
    assert trees == {
        "2h": {"P1": ["/F"], "P2": ["/F"]},
        "2h15m": {"P1": ["/F"], "P2": ["/F", "/G"]},
        "12h": {"P1": ["/F"], "P2": ["/F"]},
    }
    requests = {x["folder"] for x in records if x.get("type") == "0x20" and elapsed(x) == "2h15m"}
    assert requests == {"1-1", "/F", "/G"}


# --- backfill timing --------------------------------------------------------------------------------------------------

BOTH_LACK = register(
    "each lacks something",
    TWO,
    [
        ("0m", "cut", TWO),
        ("0m", *post("P1")),
        ("0m", *post("P2")),
        ("0m", "rename_folder", {"store": "P1", "folder": "/F", "name": "G"}),
        ("30m", "heal", TWO),
        ("30m", *post("P1", "/G")),
        ("30m", "rename_folder", {"store": "P1", "folder": "/G", "name": "H"}),
        ("45m", *STATE),
        ("7h", *STATE),
    ],
    end="14h",
)
PENDING_WITH_CONTENT = register(
    "a leaver with content",
    TWO,
    [
        ("0m", "cut", ["P1"]),
        ("0m", *post("P1")),
        ("1h", "heal", ["P1"]),
        ("1h", *listing("remove", "P1", "P1")),
        ("1h15m", *STATE),
    ],
    end="2h",
)


@pytest.mark.rule("R76", "R85", "R106")
@pytest.mark.parametrize(
    ("type", "org", "at", "store", "folder", "missing"),
    [
        ("0x2", BOTH_LACK, "45m", "P2", "1-1", "P1:2"),
        ("0x4", BOTH_LACK, "45m", "P2", "/H", "P1:1"),
        ("0x8", BOTH_LACK, "7h", "P1", "/H", "P2:1"),
        ("0x10", A_DAY_LATER, "1d30m", "PFS2", "/Sales", "PFS1:1"),
        ("0x20", PENDING_WITH_CONTENT, "1h15m", "P2", "/F", "P1:1"),
    ],
)
def test_any_message_type_reveals_gaps(
    scenario_records: RecordsByOrg, type: str, org: str, at: str, store: str, folder: str, missing: str
) -> None:
    """The folder's last received message has the given type, and the gap is recorded."""
    last = [x for x in scenario_records[org] if x["kind"] == "message" and store in x["to"] and x["folder"] == folder]
    assert [x["type"] for x in last if x["at"] < states(scenario_records[org], at, folder)[store]["at"]][-1] == type
    assert states(scenario_records[org], at, folder)[store]["missing"] == missing


PLACED = register(
    "placed by another",
    TWO,
    [("0m", *listing("add", "P1", "P2")), ("45m", *STATE), ("7h15m", *STATE)],
    folders={"/F": {"replicas": ["P1"], "holds": "P1:1-4"}},
    end="8h",
)


@pytest.mark.rule("R87", "R130", "R135")
def test_new_replica_requests_status_and_backfills(scenario_records: RecordsByOrg) -> None:
    records = scenario_records[PLACED]
    assert messages(records) == [
        "0m 0x2 P1>P2 P1:2",
        "15m 0x20 P2>P1",
        "30m 0x10 P1>P2",
        "6h45m 0x8 P2>P1 P1:1-4",
        "7h 0x80000004 P1>P2 P1:1-4",
    ]
    assert [(x["reported"], x["missing"]) for x in [states(records, "45m")["P2"]]] == [({"P1": "P1:1-4"}, "P1:1-4")]
    assert (states(records, "7h15m")["P2"]["applied"], states(records, "7h15m")["P2"]["missing"]) == ("P1:1-4", "")


UNION = register(
    "nobody has all",
    THREE,
    [
        ("0m", "cut", THREE),
        ("0m", *post("P1", count=2)),
        ("0m", *post("P2", count=3)),
        ("30m", "heal", THREE),
        ("30m", *post("P1")),
        ("30m", *post("P2")),
        ("45m", *STATE),
        ("7h30m", *STATE),
    ],
    policy={"relay_status": False},
    end="8h",
)


@pytest.mark.rule("R88", "R89", "R94", "R104", "R118", "R151")
def test_missing_set_is_union_of_reports_and_split_across_sources(scenario_records: RecordsByOrg) -> None:
    """P1 and P2 each have changes that the other lacks. P3 lacks both, and requests from both at the same timeout."""
    records = scenario_records[UNION]
    assert {store: x["missing"] for store, x in states(records, "45m").items()} == {
        "P1": "P2:1-3", "P2": "P1:1-2", "P3": "P1:1-2,P2:1-3"
    }  # fmt: skip
    assert messages(records, "0x8", sender="P3") == ["6h45m 0x8 P3>P1 P1:1-2", "6h45m 0x8 P3>P2 P2:1-3"]
    assert {x["missing"] for x in states(records, "7h30m").values()} == {""}
    assert records[-1]["converged"]


AHEAD = register(
    "cut, then told",
    TWO,
    [
        ("0m", "cut", ["P2"]),
        ("0m", *post("P1")),
        ("30m", "heal", ["P2"]),
        ("30m", *post("P2")),
        ("45m", *STATE),
        ("25h", *STATE),
        ("60h", *STATE),
    ],
    end="60h",
)


@pytest.mark.rule("R89", "R138")
def test_store_that_is_not_behind_requests_nothing(scenario_records: RecordsByOrg) -> None:
    """P2 reports less than P1 has, so P1 records no gap. A day later P1's status reports more, and only P2 requests."""
    records = scenario_records[AHEAD]
    assert (states(records, "45m")["P1"]["reported"], states(records, "45m")["P1"]["missing"]) == ({"P2": "P2:1"}, "")
    assert {store: x["missing"] for store, x in states(records, "1d1h").items()} == {"P1": "", "P2": "P1:1"}
    assert [x.split()[2:] for x in messages(records, "0x8")] == [["P2>P1", "P1:1"]]
    equal = messages(records, "0x10")
    assert equal[-1].endswith("P2>P1") and messages(records)[-1] == equal[-1]  # both report the same set, and nothing follows
    assert {x["missing"] for x in states(records, "2d12h").values()} == {""}


FILLED_LATE = register(
    "struck from the array",
    {"P1": "A", "P2": "B", "P3": "C"},
    [("0m", *post("P1")), ("15m", *post("P2")), ("30m", *STATE), ("3h", *STATE)],
    links=[{"from": "A", "to": "C", "delay": "3h"}],
    end="20h",
)


@pytest.mark.rule("R90", "R93")
def test_late_arrival_clears_gap_without_request(scenario_records: RecordsByOrg) -> None:
    records = scenario_records[FILLED_LATE]
    assert [states(records, at)["P3"]["missing"] for at in ("30m", "3h")] == ["P1:1", ""]
    assert messages(records, "0x8") == []


# --- backfill sources -------------------------------------------------------------------------------------------------


@pytest.mark.rule("R98", "R105")
def test_unresponsive_source_is_ranked_last(scenario_records: RecordsByOrg) -> None:
    """PFS1 is first by name. It has not responded by the retry, so it moves to the end and PFS3 is asked."""
    assert messages(scenario_records[IS_DOWN], "0x8", "0x80000004")[:3] == [
        "7h15m 0x8 PFS2>PFS1 PFS1:1-3",
        "19h15m 0x8 PFS2>PFS3 PFS1:1-3",
        "19h30m 0x80000004 PFS3>PFS2 PFS1:1-3",
    ]


OLD_AND_NEW = {
    profile: register(
        f"near and old, far and new, {profile}",
        {"FAR": {"site": "B", "version": "2000"}, "NEAR": {"site": "A", "version": "5.5"}, "NEW": "A"},
        [("0m", *listing("add", "NEW", "NEW"))],
        folders={"/F": {"replicas": ["FAR", "NEAR"], "holds": "FAR:1-4"}},
        links=[{"sites": ["A", "B"], "cost": 4}],
        profile=profile,
        end="8h",
    )
    for profile in ("exchange_2000", "exchange_2007")
}


@pytest.mark.rule("R114", "R119", "R129")
def test_remote_new_source_versus_local_old_source(scenario_records: RecordsByOrg) -> None:
    """Both sources have everything. Exchange 2000 prefers the newer remote store, and 2007 the local one."""
    for profile, source in (("exchange_2000", "FAR"), ("exchange_2007", "NEAR")):
        records = scenario_records[OLD_AND_NEW[profile]]
        assert {x.split()[2] for x in messages(records, "0x10", folder="/F")} == {"FAR>NEW", "NEAR>NEW"}
        assert messages(records, "0x8", "0x80000004") == [
            f"6h30m 0x8 NEW>{source} FAR:1-4",
            f"6h45m 0x80000004 {source}>NEW FAR:1-4",
        ]


# --- status requests and status ---------------------------------------------------------------------------------------

FIVE = register(
    "five holders",
    {"P5": "E", "P4": "A", "P3": "B", "P2": "C", "NEW": "A"},
    [("0m", *listing("add", "NEW", "NEW"))],
    folders={"/F": {"replicas": ["P5", "P4", "P3", "P2"], "holds": "P5:1-4"}},
    links=[{"from": "A", "to": site, "cost": cost} for site, cost in (("B", 2), ("C", 3), ("E", 4))],
    profile="exchange_2000",
    end="1h",
)
QUEUE = register(
    "the queue of the own site",
    ["P1", "P2", "P3", "P4", "P5", "NEW"],
    [("0m", *listing("add", "NEW", "NEW")), ("15m", *listing("add", "NEW", "NEW", "/G"))],
    folders={path: {"replicas": ["P1", "P2", "P3", "P4", "P5"], "holds": "P1:1"} for path in ("/F", "/G")},
    profile="exchange_2000",
    end="1h",
)
ALL = register(
    "everybody must answer",
    ["P1", "P2", "P3", "P4", "P5", "NEW"],
    [("0m", "down", ["P5"]), ("0m", *post("P1")), ("1h", "up", ["P5"]), ("1h", *listing("add", "NEW", "NEW"))],
    folders={"/F": ["P1", "P2", "P3", "P4", "P5"]},
    end="2h",
)


@pytest.mark.rule("R120", "R121", "R122", "R123", "R128", "R129")
def test_exchange_2000_selects_responders(scenario_records: RecordsByOrg, scenario_rows: RowsByTable) -> None:
    """Same site first, then by cost. The oldest replica, P2's by name, is already selected. P5 does not respond."""
    (request,) = (x for x in scenario_rows["messages"][FIVE] if x["type"] == "0x20")
    assert [to["store"] for to in request["recipients"]] == ["P2", "P3", "P4", "P5"]
    assert sorted(request["responders"]) == ["P2", "P3", "P4"]
    assert [x.split()[2] for x in messages(scenario_records[FIVE], "0x10")] == ["P2>NEW", "P3>NEW", "P4>NEW"]


@pytest.mark.rule("R122", "R128")
def test_selected_responder_moves_to_back_of_queue(scenario_records: RecordsByOrg) -> None:
    """P1 is selected again because its replica is the oldest."""
    answers = {path: [x.split()[2][:2] for x in messages(scenario_records[QUEUE], "0x10", folder=path)] for path in ("/F", "/G")}
    assert answers == {"/F": ["P1", "P2", "P3"], "/G": ["P1", "P4", "P5"]}


@pytest.mark.rule("R130", "R135")
def test_replica_list_change_asks_all_holders_and_those_ahead_respond(
    scenario_records: RecordsByOrg, scenario_rows: RowsByTable
) -> None:
    """P5 was down and holds nothing, so it is named as a responder but does not respond."""
    (request,) = (x for x in scenario_rows["messages"][ALL] if x["type"] == "0x20")
    assert sorted(request["responders"]) == ["P1", "P2", "P3", "P4", "P5"]
    assert messages(scenario_records[ALL], "0x10", folder="/F") == [
        f"1h15m 0x10 {store}>NEW" for store in ("P1", "P2", "P3", "P4")
    ]


RESTORE = register(
    "restored among many",
    ["P1", "P2", "P3", "P4", "P5"],
    [("1h", *post("P2")), ("2h", "restore", {"store": "P1", "to": "0m"})],
    folders={"/F": {"replicas": ["P1", "P2", "P3", "P4", "P5"], "holds": "P1:1"}},
    end="3h",
)


@pytest.mark.rule("R132", "R135")
def test_restored_store_requests_status_for_every_replica(scenario_records: RecordsByOrg, scenario_rows: RowsByTable) -> None:
    """Three responders are named. They respond only where they hold more, which is not the case for the hierarchy."""
    requests = {x["folder"]: sorted(x["responders"]) for x in scenario_rows["messages"][RESTORE] if x["type"] == "0x20"}
    assert requests == {"1-1": ["P2", "P3", "P4"], "P1:1": ["P2", "P3", "P4"]}
    assert [(x["folder"], x["from"], x["to"]) for x in scenario_records[RESTORE] if x.get("type") == "0x10"] == [
        ("/F", store, ["P1"]) for store in ("P2", "P3", "P4")
    ]


STARTED = {
    switch: register(
        f"started with {switch}",
        ["P1", "P2", "P3", "P4", "P5"],
        [
            ("0m", "cut", ["P1"]),
            ("0m", *post("P2")),
            ("30m", "heal", ["P1"]),
            ("30m", *post("P2")),
            ("1h", "down", ["P1"]),
            ("2h", "up", ["P1"]),
        ],
        folders={path: ["P1", "P2", "P3", "P4", "P5"] for path in ("/F", "/G")},
        profile="exchange_2003",
        policy={"startup_status": switch},
        end="3h",
    )
    for switch in ("off", "seeming_gaps", "all")
}


@pytest.mark.rule("R133", "R134")
@pytest.mark.parametrize(
    ("switch", "folders"), [("off", []), ("seeming_gaps", ["1-1", "P2:1"]), ("all", ["1-1", "P2:1", "P2:2"])]
)
def test_restarted_store_requests_status_per_policy(scenario_rows: RowsByTable, switch: str, folders: list[str]) -> None:
    """P1 has a gap in /F and none in /G. Three of the four peers are named as responders."""
    requests = {x["folder"]: x["responders"] for x in scenario_rows["messages"][STARTED[switch]] if x["type"] == "0x20"}
    assert sorted(requests) == [folder.replace("P2", "P1") for folder in folders]
    assert {len(responders) for responders in requests.values()} <= {3}


QUIET = register(
    "quiet",
    THREE,
    [("0m", *post("P1")), ("23h", *post("P2"))],
    end="60h",
)


@pytest.mark.rule("R136")
def test_status_is_sent_to_all_holders_a_day_after_last_change(scenario_records: RecordsByOrg) -> None:
    """Every later change, local or received, restarts the timer."""
    assert messages(scenario_records[QUIET], "0x10") == [
        "1d23h 0x10 P2>P1,P3",
        "1d23h15m 0x10 P1>P2,P3",
        "1d23h15m 0x10 P3>P1,P2",
    ]


CHANGE_AT_DEADLINE = register("a change when the day is over", TWO, [("0m", *post("P1")), ("1d", *post("P1"))], end="1d12h")


@pytest.mark.rule("R136")
def test_change_in_round_of_status_deadline_restarts_timer(scenario_records: RecordsByOrg) -> None:
    """This holds at P1, which makes the change, and one round later at P2, which receives it."""
    assert messages(scenario_records[CHANGE_AT_DEADLINE], "0x4") == ["0m 0x4 P1>P2 P1:1", "1d 0x4 P1>P2 P1:2"]
    assert messages(scenario_records[CHANGE_AT_DEADLINE], "0x10") == []


STATUS_BEFORE_REMOVAL = register(
    "a leaver tells before it goes",
    TWO,
    [("15m", *post("P1")), ("45m", *listing("remove", "P1", "P2")), ("1h45m", *STATE)],
    policy={"status_after": "1h"},
    end="2h",
)


@pytest.mark.rule("R136")
def test_delete_pending_replica_sends_due_status_in_round_of_its_proof(scenario_records: RecordsByOrg) -> None:
    """Status is sent before removals complete."""
    assert states(scenario_records[STATUS_BEFORE_REMOVAL])["P2"]["standing"] == "delete now"
    assert messages(scenario_records[STATUS_BEFORE_REMOVAL], "0x10", sender="P2", folder="/F") == ["1h30m 0x10 P2>P1"]


UNADVERTISED_REQUEST = register(
    "asked for what it does not show",
    {"P1": "A", "P2": {"site": "A", "schedule": "Mon.02:00-Mon.02:15"}},
    [
        ("15m", *post("P2")),
        ("2h15m", *listing("add", "P1", "P1")),
        ("4h", "restore", {"store": "P2", "to": "1h"}),
        ("10h", *STATE),
    ],
    folders={"/F": ["P2"]},
    end="10h",
)


@pytest.mark.rule("R129")
@pytest.mark.data_loss
def test_restored_store_serves_previously_advertised_change(scenario_records: RecordsByOrg) -> None:
    """After the restore to 1h, P2's change is unsent and not advertised. P1 already knows of it and requests it."""
    records = scenario_records[UNADVERTISED_REQUEST]
    assert messages(records, "0x8", "0x80000004", folder="/F") == ["8h45m 0x8 P1>P2 P2:1", "9h 0x80000004 P2>P1 P2:1"]
    assert {store: record["applied"] for store, record in states(records).items()} == {"P1": "P2:1", "P2": "P2:1"}


OWN_TREES = register(
    "each its own tree",
    THREE,
    [
        ("0m", "cut", ["P2"]),
        ("0m", "rename_folder", {"store": "P1", "folder": "/F", "name": "G"}),
        ("1h", "heal", ["P2"]),
        ("1h", "restore", {"store": "P3", "to": "0m"}),
        ("1h30m", *STATE),
    ],
    policy={"answer_when": "always"},
    end="90m",
)


@pytest.mark.rule("R150")
def test_each_responder_reports_its_own_hierarchy_state(scenario_records: RecordsByOrg) -> None:
    assert states(scenario_records[OWN_TREES], folder="1-1")["P3"]["reported"] == {"P1": "P1:1-2", "P2": "P1:1"}


# --- deleting, removing, moving ---------------------------------------------------------------------------------------


def unique_content(name: str, command: str, **args: str) -> str:
    """Register a scenario in which P1 has a post that no peer received, and then performs `command`."""
    return register(
        name,
        TWO,
        [
            ("0m", "cut", ["P1"]),
            ("0m", *post("P1")),
            ("30m", "heal", ["P1"]),
            ("30m", command, {"store": "P1", "folder": "/F", **args}),
            ("30m", "show", ["folders"]),
            ("3h", "show", ["state", "folders"]),
        ],
        end="3h",
    )


KEPT = unique_content("a replica removed", "remove_replica", replica="P1")
DROPPED = unique_content("a folder deleted", "delete_folder")


@pytest.mark.rule("R140", "R148")
@pytest.mark.data_loss
def test_replica_removal_keeps_content_but_folder_deletion_does_not(scenario_records: RecordsByOrg) -> None:
    kept, dropped = scenario_records[KEPT], scenario_records[DROPPED]
    assert states(kept)["P2"]["applied"] == "P1:1"
    assert hierarchies(kept, "3h") == {store: {"/F": {"P2": "active"}} for store in TWO}
    assert [x["folder"] for x in dropped if x["kind"] == "state"] == ["1-1", "1-1"]
    assert hierarchies(dropped, "30m") == {"P2": {"/F": {"P1": "active", "P2": "active"}}} and hierarchies(dropped, "3h") == {}
    assert messages_from(dropped, "30m 0x2 P1>P2 P1:2") == ["30m 0x2 P1>P2 P1:2"]


MOVED = register(
    "moved to another server",
    ["OLD", "NEW"],
    [
        ("0m", *listing("add", "OLD", "NEW")),
        ("8h", *STATE),
        ("8h", *listing("remove", "OLD", "OLD")),
        ("27h", "show", ["state", "folders"]),
    ],
    folders={"/F": {"replicas": ["OLD"], "holds": "OLD:1-9"}},
    end="27h",
)


@pytest.mark.rule("R142")
def test_folder_moves_by_adding_then_removing_replica(scenario_records: RecordsByOrg) -> None:
    """The new replica is filled before the old one is removed, and keeps everything. Removal is a hierarchy change."""
    records = scenario_records[MOVED]
    assert states(records, "8h")["NEW"]["applied"] == "OLD:1-9"
    assert {store: x["applied"] for store, x in states(records, "1d3h").items()} == {"NEW": "OLD:1-9"}
    assert hierarchies(records, "1d3h") == {store: {"/F": {"NEW": "active"}} for store in ("OLD", "NEW")}
    assert messages(records, "0x2")[:2] == ["0m 0x2 OLD>NEW OLD:2", "8h 0x2 OLD>NEW OLD:3"]


PENDING = register(
    "delete pending",
    THREE,
    [
        ("0m", *listing("remove", "P1", "P2")),
        ("0m", *post("P1")),
        ("0m", *post("P3")),
        ("15m", *post("P2")),
        ("15m", "show", ["state", "folders"]),
        ("30m", *post("P3")),
    ],
    end="1h",
)


@pytest.mark.rule("R147")
def test_store_that_knows_of_removal_sends_no_content_to_it(scenario_records: RecordsByOrg) -> None:
    """Each store uses its own replica list: P3 does not know of the removal at first, but does half an hour later."""
    assert messages(scenario_records[PENDING], "0x4") == ["0m 0x4 P1>P3 P1:1", "0m 0x4 P3>P1,P2 P3:1", "30m 0x4 P3>P1 P3:2"]


@pytest.mark.rule("R146")
def test_delete_pending_replica_refuses_clients(scenario_records: RecordsByOrg) -> None:
    """P2 refuses the edit, and all stores see it as delete pending."""
    records = scenario_records[PENDING]
    assert refused(records) == [("P2", "edit", 4, "no_replica_here")]
    assert states(records, "15m")["P2"]["standing"] == "delete pending"
    assert {tree["/F"]["P2"] for tree in hierarchies(records, "15m").values()} == {"delete pending"}


# --- expiry -----------------------------------------------------------------------------------------------------------

KEPT_FOR_EVER = register(
    "kept for ever",
    ["P1"],
    [("0m", *post("P1", item="old")), ("0m", *post("P1", "/K", item="old")), ("30h", "show", ["items"])],
    folders={"/F": ["P1"], "/K": {"replicas": ["P1"], "age_limit": "none"}},
    policy={"age_limit": "1d"},
    end="30h",
)


def test_initial_folder_can_opt_out_of_policy_age_limit(scenario_records: RecordsByOrg) -> None:
    """An age limit of `none` overrides the policy's."""
    records = scenario_records[KEPT_FOR_EVER]
    assert [record["folder"] for record in records if record["kind"] == "item"] == ["/K"]
    assert first_difference(records, list(oracle.play(SCENARIOS[KEPT_FOR_EVER]))) is None
