"""Tests for parsing scenario files, resolving their steps and reporting errors."""

from __future__ import annotations

import pickle
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from pfspark.config import policy
from pfspark.config.files.grammar import COMMANDS
from pfspark.config.files.properties import DEFAULT_SITE
from pfspark.config.files.topology import Link
from pfspark.errors import ScenarioError, UsageError
from pfspark.model.units import CENTURY
from pfspark.sim.scenario import Folder, Scenario, Store, parse, read
from pfspark.sim.steps import Step, _PathResolver
from tests.sim.oracle import rounds

CONF = Path(__file__).parents[2] / "conf"
START = datetime(2026, 1, 5, tzinfo=UTC)
MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)

HEAD = """
name = "N"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "4h"
interval = "15m"
[stores.PFS1]
[stores.PFS2]
[folders."/Sales"]
replicas = ["PFS1", "PFS2"]
[folders."/Sales/North"]
replicas = ["PFS1"]
"""


def step(at: str, command: str) -> str:
    return f'[[steps]]\nat = "{at}"\n{command}\n'


def scenario(*steps: str, head: str = HEAD) -> Scenario:
    return parse(head + "".join(steps), "n.toml", CONF)


def args(*steps: str) -> list[dict[str, Any]]:
    """Return the resolved arguments of the steps, in file order."""
    return [dict(each.args) for each in sorted(scenario(*steps).steps, key=lambda each: each.number)]


def refused(*steps: str, head: str = HEAD) -> str:
    with pytest.raises(ScenarioError) as caught:
        scenario(*steps, head=head)
    assert str(caught.value).startswith("n.toml")
    return str(caught.value)


# --- a whole file -----------------------------------------------------------------------------------------------------

CONTRACT = """
name = "PFS3 is cut off and catches up"
profile = "exchange_2007"              # exchange_2000 | exchange_2003 | exchange_2007 | modern
start = 2026-01-05T00:00:00Z
end = "48h"                            # offset from start; the last round is the last one not after it
interval = "15m"

[policy]                               # overrides of single options of the profile
relay_status = true

[stores.PFS1]
site = "Redmond"                       # version = "2007", preferred = false, interval, size_limit = "300KB", schedule
[stores.PFS2]
site = "Redmond"
[stores.PFS3]
site = "Paris"

[[links]]
sites = ["Redmond", "Paris"]           # both directions; `from` and `to` for one direction
cost = 10
delay = "0m"

[folders."/Sales"]
replicas = ["PFS1", "PFS2", "PFS3"]    # schedule, size_limit, age_limit, conflict (0, 1, 2) may be set here
holds = "PFS1:1-10,PFS2:1-20,PFS3:1-30"

[[steps]]
at = "0m"
post = { store = "PFS1", folder = "/Sales" }               # count = 1, size = "1KB", item = "a name for later steps"
[[steps]]
at = "30m"
cut = ["PFS3"]                         # lost: what a cut store sends, and what would reach it while cut
[[steps]]
at = "45m"
post = { store = "PFS1", folder = "/Sales", count = 5 }
[[steps]]
at = "2h"
heal = ["PFS3"]
[[steps]]
at = "2h15m"
show = ["state"]                       # after that round
"""


def test_contract_example_is_parsed() -> None:
    found = scenario(head=CONTRACT)
    assert (found.name, found.profile, found.policy.profile, found.file) == (
        "PFS3 is cut off and catches up",
        "exchange_2007",
        "exchange_2007",
        "n.toml",
    )
    assert (found.start, found.end, found.interval) == (START, START + 48 * HOUR, 15 * MINUTE)
    assert found.policy.relay_status is True
    assert found.stores == (Store("PFS1", "Redmond"), Store("PFS2", "Redmond"), Store("PFS3", "Paris"))
    assert found.links == (Link("Redmond", "Paris", 10), Link("Paris", "Redmond", 10))
    assert found.folders == (
        Folder("/Sales", ("PFS1", "PFS2", "PFS3"), {}, holds={"PFS1": ((1, 10),), "PFS2": ((1, 20),), "PFS3": ((1, 30),)}),
    )
    posted = {"store": "PFS1", "folder": "/Sales", "folder_ref": ("initial", 0), "size": 1024, "item": None}
    assert found.steps == (
        Step(1, START, "post", posted | {"count": 1}),
        Step(2, START + 30 * MINUTE, "cut", {"stores": ("PFS3",)}),
        Step(3, START + 45 * MINUTE, "post", posted | {"count": 5}),
        Step(4, START + 2 * HOUR, "heal", {"stores": ("PFS3",)}),
        Step(5, START + 2 * HOUR + 15 * MINUTE, "show", {"what": ("state",)}),
    )
    assert pickle.loads(pickle.dumps(found)) == found


def test_documented_example_parses_and_step_table_is_complete() -> None:
    manual = (Path(__file__).parents[2] / "pfspark" / "docs" / "scenarios.md").read_text()
    [example] = re.findall(r"^```toml\n(name = .+?)^```$", manual, re.MULTILINE | re.DOTALL)
    found = scenario(head=example)
    assert (found.name, len(found.stores), len(found.links), len(found.faults)) == ("Paris is slow, then off", 2, 2, 1)
    [table] = re.findall(r"^\| Step \|.+?\n\n", manual, re.MULTILINE | re.DOTALL)
    assert set(re.findall(r"`(\w+)`", table)) - {"true"} == set(COMMANDS)


def test_last_round_is_at_or_before_end() -> None:
    head = HEAD.replace('"4h"', '"1h10m"')
    assert [moment - START for moment in rounds(scenario(head=head))] == [15 * MINUTE * index for index in range(5)]
    assert list(rounds(scenario(head=HEAD.replace('"4h"', '"0m"')))) == [START]


def test_step_after_last_round_never_runs() -> None:
    steps = [f'[[steps]]\nat = "{at}"\ncut = ["PFS1"]\n' for at in ("1h", "1h10m", "1h15m", "1h16m")]
    assert [step.number for step in scenario(*steps, head=HEAD.replace('"4h"', '"1h20m"')).skipped_steps()] == [4]


def test_all_store_link_and_folder_options_are_parsed() -> None:
    found = scenario(
        head="""
start = 2026-01-05T01:00:00+01:00
end = 2026-01-06
[policy]
backfill_timeouts = { local = ["1h", "2h", "3h"] }
interval = "5m"
[stores.A]
site = "X"
version = 5.5
preferred = true
interval = "1h"
size_limit = "4MB"
schedule = "Sun.11:30 PM-Mon.1:30 AM"
[stores.B]
site = "Y"
version = "2000"
[stores."c.d_e-1"]
[[links]]
from = "X"
to = "Y"
cost = 3
delay = "20m"
[[links]]
from = "Y"
to = "X"
[[links]]
from = "X"
to = "Y"
cost = 4
[folders."/F/G"]
replicas = "A"
schedule = ["Mon.8:00-Mon.9:00", "Tue.8:00-Tue.9:00"]
size_limit = 2048
age_limit = "30d"
conflict = 2
holds = "A~2:1-3, 7"
[folders."/F/"]
age_limit = "none"
"""
    )
    assert (found.name, found.profile, found.interval) == ("n", "exchange_2007", 5 * MINUTE)
    assert (found.start, found.end) == (START, START + 24 * HOUR)
    assert found.policy.backfill_timeouts_local == (HOUR, 2 * HOUR, 3 * HOUR)
    assert found.stores == (
        Store("A", "X", "5.5", True, HOUR, 4 * 1024**2, "Sun.11:30 PM-Mon.1:30 AM"),
        Store("B", "Y", "2000"),
        Store("c.d_e-1", DEFAULT_SITE),
    )
    assert found.links == (Link("X", "Y", 4), Link("Y", "X", 1, timedelta(0)))
    properties = {"schedule": "Mon.8:00-Mon.9:00,Tue.8:00-Tue.9:00", "size_limit": 2048, "age_limit": 720 * HOUR, "conflict": 2}
    assert found.folders == (
        Folder("/F/G", ("A",), properties, {"A~2": ((1, 3), (7, 7))}),
        Folder("/F", ("A", "B", "c.d_e-1"), {"age_limit": None}, {}),
    )


def test_overlapping_faults_use_maximum_values() -> None:
    faults = """
[stores.PFS3]
[[faults]]
from = "PFS1"
until = "2h"
lost = 0.2
late = "1h"
[[faults]]
from = "PFS1"
to = "PFS2"
since = "1h"
lost = 1
twice = 0.5
"""
    found = scenario(faults, head="seed = 3" + HEAD)
    assert found.seed == 3 and scenario().seed == 0
    mild, both, alone = (0.2, 0.0, HOUR), (1.0, 0.5, HOUR), (1.0, 0.5, timedelta(0))
    assert found.fault_effects(START) == {("PFS1", "PFS2"): mild, ("PFS1", "PFS3"): mild}
    assert found.fault_effects(START + HOUR) == {("PFS1", "PFS2"): both, ("PFS1", "PFS3"): mild}
    assert found.fault_effects(START + 2 * HOUR) == {("PFS1", "PFS2"): alone}
    assert found.fault_effects(found.end) == {}


def test_ineffective_faults_are_reported() -> None:
    """A fault is ineffective if it is from a store to itself, outside the simulated period, or has no effect set."""
    faults = """
[[faults]]
from = "PFS1"
to = "PFS1"
lost = 1
[[faults]]
to = "PFS1"
lost = 1
[[faults]]
since = "9d"
until = "10d"
lost = 1
[[faults]]
from = "PFS1"
to = "PFS2"
[[faults]]
since = "9d"
lost = 1
"""
    assert scenario(faults).idle_faults() == [1, 3, 4, 5]


@pytest.mark.parametrize(
    ("period", "effective"), [('since = "4h"', False), ('since = "4h"\nuntil = "5h"', True), ('since = "3h"', True)]
)
def test_fault_starting_at_end_is_effective_only_if_it_lasts(period: str, effective: bool) -> None:
    assert scenario(f"[[faults]]\n{period}\nlost = 1\n").idle_faults() == [1] * (not effective)


def test_steps_are_sorted_by_time_then_file_order() -> None:
    found = scenario(
        step("30m", 'cut = "PFS1"'),
        step("0m", "suspend = true"),
        step("30m", 'heal = ["PFS1"]'),
        step("15m", 'show = ["items", "folders", "items"]'),
        step("0m", "resume = true"),
    )
    assert [(each.number, each.verb) for each in found.steps] == [
        (2, "suspend"),
        (5, "resume"),
        (4, "show"),
        (1, "cut"),
        (3, "heal"),
    ]
    assert found.steps[2].args == {"what": ("items", "folders")}
    assert found.steps[0].args == {}


def test_every_command_has_typed_arguments() -> None:
    found = args(
        step("0m", 'post = { store = "PFS1", folder = "/Sales", count = 3, size = "50KB" }'),
        step("0m", 'post = { store = "PFS1", folder = "/Sales", item = "a" }'),
        step("1m", 'modify = { store = "PFS2", folder = "/Sales", item = "a", size = 7 }'),
        step("2m", 'delete = { store = "PFS2", folder = "/Sales", item = "PFS1:12" }'),
        step(
            "3m",
            'set_folder = { store = "PFS1", folder = "/Sales", age_limit = "30d", size_limit = "1MB", note = "x" }',
        ),
        step("3m", 'set_folder = { store = "PFS1", folder = "/Sales", age_limit = "none", schedule = "never" }'),
        step("4m", 'add_replica = { store = "PFS1", folder = "/Sales/North", replica = "PFS2" }'),
        step("5m", 'remove_replica = { store = "PFS1", folder = "PFS1:2", replica = "PFS1" }'),
        step("3h", 'restore = { store = "PFS2", to = "2h" }'),
        step("3h", 'down = ["PFS1", "PFS2"]'),
        step("3h30m", 'up = ["PFS1"]'),
        step("4h", 'clock = "1h30m"'),
        step("4h", 'clock = "-36h"'),
    )
    sales = {"store": "PFS1", "folder": "/Sales", "folder_ref": ("initial", 0)}
    assert found[0] == sales | {"count": 3, "size": 51_200, "item": None}
    assert found[1] == sales | {"count": 1, "size": 1024, "item": "a"}
    assert found[2] == sales | {"store": "PFS2", "item": "a", "item_ref": 2, "size": 7, "base": None}
    assert found[3] == sales | {"store": "PFS2", "item": "PFS1:12", "item_ref": "PFS1:12", "base": None}
    assert found[4] == sales | {"properties": {"age_limit": 720 * HOUR, "size_limit": 1024**2, "note": "x"}}
    assert found[5] == sales | {"properties": {"age_limit": None, "schedule": "never"}}
    assert found[6] == {"store": "PFS1", "folder": "/Sales/North", "folder_ref": ("initial", 1), "replica": "PFS2"}
    assert found[7] == {"store": "PFS1", "folder": "PFS1:2", "folder_ref": ("initial", 1), "replica": "PFS1"}
    assert found[8] == {"store": "PFS2", "to": START + 2 * HOUR}
    assert found[9:11] == [{"stores": ("PFS1", "PFS2")}, {"stores": ("PFS1",)}]
    assert found[11:] == [{"wrong": 90 * MINUTE}, {"wrong": -36 * HOUR}]


# --- path resolution --------------------------------------------------------------------------------------------------


def test_later_step_resolves_new_path() -> None:
    found = args(
        step("0m", 'create_folder = { store = "PFS1", path = "/New", replicas = ["PFS1", "PFS2"], conflict = 1 }'),
        step("1m", 'create_folder = { store = "PFS2", path = "/New/Sub" }'),
        step("2m", 'rename_folder = { store = "PFS1", folder = "/New", name = "Newer" }'),
        step("3m", 'post = { store = "PFS2", folder = "/Newer/Sub" }'),
        step("4m", 'move_folder = { store = "PFS1", folder = "/Newer/Sub", to = "/Sales/North" }'),
        step("5m", 'post = { store = "PFS2", folder = "/Sales/North/Sub" }'),
        step("6m", 'move_folder = { store = "PFS1", folder = "/Sales/North/Sub", to = "/" }'),
        step("7m", 'post = { store = "PFS2", folder = "/Sub/" }'),
    )
    assert found[0] == {
        "store": "PFS1",
        "path": "/New",
        "name": "New",
        "parent_ref": None,
        "replicas": ("PFS1", "PFS2"),
        "properties": {"conflict": 1},
    }
    assert found[1] == {
        "store": "PFS2",
        "path": "/New/Sub",
        "name": "Sub",
        "parent_ref": ("step", 1),
        "replicas": ("PFS2",),
        "properties": {},
    }
    assert found[2]["folder_ref"] == ("step", 1)
    assert found[4]["to_ref"] == ("initial", 1)
    assert found[6]["to_ref"] is None
    assert [found[index]["folder_ref"] for index in (3, 5, 7)] == [("step", 2)] * 3


def test_paths_resolve_in_time_order_not_file_order() -> None:
    later, earlier = args(
        step("2m", 'post = { store = "PFS1", folder = "/New" }'),
        step("1m", 'create_folder = { store = "PFS1", path = "/New" }'),
    )
    assert later["folder_ref"] == ("step", 2)
    assert earlier["parent_ref"] is None
    assert "Unknown folder '/New' at that time" in refused(
        step("1m", 'post = { store = "PFS1", folder = "/New" }'),
        step("2m", 'create_folder = { store = "PFS1", path = "/New" }'),
    )


def test_former_path_resolves_until_reused() -> None:
    found = args(
        step("1m", 'rename_folder = { store = "PFS1", folder = "/Sales", name = "Deals" }'),
        step("2m", 'post = { store = "PFS2", folder = "/Sales" }'),  # PFS2 may not know of the rename
        step("2m", 'post = { store = "PFS2", folder = "/Sales/North" }'),
        step("3m", 'create_folder = { store = "PFS1", path = "/Sales" }'),
        step("4m", 'post = { store = "PFS2", folder = "/Sales" }'),
        step("4m", 'post = { store = "PFS2", folder = "/Deals/North" }'),
    )
    assert [found[index]["folder_ref"] for index in (1, 2, 4, 5)] == [
        ("initial", 0),
        ("initial", 1),
        ("step", 4),
        ("initial", 1),
    ]


def test_deleted_folder_still_resolves() -> None:
    found = args(
        step("1m", 'delete_folder = { store = "PFS1", folder = "/Sales" }'),
        step("2m", 'post = { store = "PFS1", folder = "/Sales/North" }'),
        step("3m", 'create_folder = { store = "PFS1", path = "/Sales" }'),
        step("4m", 'post = { store = "PFS1", folder = "/Sales" }'),
        step("5m", 'create_folder = { store = "PFS1", path = "/Sales/North/Deep" }'),
    )
    assert found[1]["folder_ref"] == ("initial", 1)
    assert found[3]["folder_ref"] == ("step", 3)
    assert found[4]["parent_ref"] == ("initial", 1)


def test_folder_created_under_concurrently_deleted_parent_resolves() -> None:
    """A store that does not know of the deletion sees the folder at that path."""
    found = args(
        step("1m", 'delete_folder = { store = "PFS1", folder = "/Sales" }'),
        step("1m", 'create_folder = { store = "PFS2", path = "/Sales/New" }'),
        step("1m", 'post = { store = "PFS2", folder = "/Sales/New" }'),
    )
    assert found[2]["folder_ref"] == ("step", 2)


def test_folders_in_a_cycle_resolve_under_root() -> None:
    """As in `show`, the cycle's folders and their subfolders appear under the root. Their former paths still resolve."""
    found = args(
        step("1m", 'create_folder = { store = "PFS1", path = "/Other" }'),
        step("2m", 'move_folder = { store = "PFS1", folder = "/Sales", to = "/Other" }'),
        step("2m", 'move_folder = { store = "PFS2", folder = "/Other", to = "/Sales" }'),
        step("3m", 'post = { store = "PFS1", folder = "/Sales" }'),
        step("3m", 'post = { store = "PFS1", folder = "/North" }'),
        step("3m", 'post = { store = "PFS1", folder = "/Sales/North" }'),
        step("4m", 'move_folder = { store = "PFS1", folder = "/Sales", to = "/" }'),
        step("5m", 'post = { store = "PFS1", folder = "/Sales/Other" }'),
    )
    assert [found[index]["folder_ref"] for index in (3, 4, 5, 7)] == [
        ("initial", 0), ("initial", 1), ("initial", 1), ("step", 1),
    ]  # fmt: skip


def test_initial_folder_resolves_equally_by_path_and_id() -> None:
    """The first store numbers the initial folders in file order."""
    found = args(
        step("1m", 'post = { store = "PFS1", folder = "/Sales", item = "n" }'),
        step("2m", 'modify = { store = "PFS2", folder = "PFS1:1", item = "n" }'),
        step("3m", 'rename_folder = { store = "PFS1", folder = "PFS1:1", name = "Trade" }'),
        step("4m", 'move_folder = { store = "PFS1", folder = "/Trade/North", to = "/" }'),
        step("5m", 'move_folder = { store = "PFS1", folder = "PFS1:1", to = "PFS1:2" }'),
        step("6m", 'post = { store = "PFS1", folder = "/North/Trade" }'),
        step("6m", 'post = { store = "PFS1", folder = "PFS1:3" }'),
    )
    assert [found[index]["folder_ref"] for index in (1, 3, 5, 6)] == [
        ("initial", 0), ("initial", 1), ("initial", 0), ("id", "PFS1:3"),
    ]  # fmt: skip
    assert (found[1]["item_ref"], found[4]["to_ref"]) == (1, ("initial", 1))
    twice = refused(
        step("1m", 'post = { store = "PFS1", folder = "/Sales", item = "n" }'),
        step("2m", 'post = { store = "PFS1", folder = "PFS1:1", item = "n" }'),
    )
    assert "Item name 'n' is already used by step 1" in twice


def test_why_accepts_hierarchy_and_any_item_name() -> None:
    """A name that parses as a CNSet refers to the item of that name, if there is one."""
    found = args(
        step("1m", 'post = { store = "PFS1", folder = "/Sales", item = "X:1,A:2" }'),
        step("2m", 'why = { store = "PFS2", folder = "1-1", item = "PFS1:1" }'),
        step("2m", 'why = { store = "PFS2", folder = "/Sales", item = "X:1,A:2" }'),
    )
    assert (found[1]["folder_ref"], found[2]["item"]) == (("id", "1-1"), "X:1,A:2")
    assert "Unknown store 'A'" in refused(step("2m", 'why = { store = "PFS2", folder = "/Sales", item = "X:1,A:2" }'))
    assert "Invalid value '1-1'. Use a path" in refused(step("2m", 'post = { store = "PFS2", folder = "1-1" }'))


def test_folder_name_may_be_blank() -> None:
    head = HEAD.replace('"/Sales/North"', '"/ "')
    assert scenario(step("1m", 'post = { store = "PFS1", folder = "/ " }'), head=head).folders[1].path == "/ "
    assert "Use a path" in refused(step("1m", 'create_folder = { store = "PFS1", path = "//" }'))
    assert "Invalid value ''. Use a non-empty string" in refused(
        step("1m", 'rename_folder = { store = "PFS1", folder = "/Sales", name = "" }')
    )


def test_time_may_be_written_without_hyphens() -> None:
    parsed = scenario(
        step("20260105T010000Z", 'post = { store = "PFS1", folder = "/Sales" }'), head=HEAD.replace("4h", "20260106T000000Z")
    )
    assert (parsed.end - START, parsed.steps[0].at - START) == (timedelta(days=1), HOUR)
    assert scenario(head=HEAD.replace("4h", "20260107")).end == START + timedelta(days=2)


@pytest.mark.parametrize("name", ["NOBODY~1:7", "PFS1~99999999999:7", "PFS1:9999999999999999999"])
def test_impossible_id_is_rejected(name: str) -> None:
    error = refused(step("1m", f'post = {{ store = "PFS1", folder = "{name}" }}'))
    assert f"Invalid value '{name}'. Use a path such as /Sales" in error


def test_interval_is_limited_to_a_century() -> None:
    assert policy.positive_duration("36500d") == CENTURY
    with pytest.raises(UsageError, match=r"Invalid value '36501d'\. Use a duration of at most 36500d"):
        policy.positive_duration("36501d")


@pytest.mark.parametrize(
    "option", ['interval = "36501d"', 'status_after = "999999d"', 'backfill_timeouts = { local = ["6h", "12h", "36501d"] }']
)
def test_policy_durations_are_limited_to_a_century(option: str) -> None:
    """A longer duration could overflow a timestamp, which would fail the rounds of every organization in the lake."""
    assert "Use a duration of at most 36500d" in refused(head=HEAD.replace("[stores.PFS1]", f"[policy]\n{option}\n[stores.PFS1]"))


def test_store_prefers_own_folder_at_ambiguous_path() -> None:
    found = args(
        step("1m", 'create_folder = { store = "PFS1", path = "/New" }'),
        step("1m", 'create_folder = { store = "PFS2", path = "/New" }'),
        step("2m", 'post = { store = "PFS1", folder = "/New" }'),
        step("2m", 'post = { store = "PFS2", folder = "/New" }'),
    )
    assert [each["folder_ref"] for each in found[2:]] == [("step", 1), ("step", 2)]


def test_live_folder_is_preferred_to_deleted_one_at_same_path() -> None:
    found = args(
        step("1m", 'create_folder = { store = "PFS2", path = "/New" }'),
        step("2m", 'delete_folder = { store = "PFS2", folder = "/New" }'),
        step("3m", 'create_folder = { store = "PFS1", path = "/New" }'),
        step("4m", 'post = { store = "PFS2", folder = "/New" }'),
    )
    assert found[3]["folder_ref"] == ("step", 3)


def test_move_into_own_subtree_is_left_to_rules() -> None:
    found = args(
        step("1m", 'move_folder = { store = "PFS1", folder = "/Sales", to = "/Sales/North" }'),
        step("2m", 'post = { store = "PFS1", folder = "/Sales/North" }'),
    )
    assert found[0]["to_ref"] == ("initial", 1)
    assert found[1]["folder_ref"] == ("initial", 1)


def test_item_names_belong_to_their_folder() -> None:
    found = args(
        step("0m", 'post = { store = "PFS1", folder = "/Sales", item = "a" }'),
        step("0m", 'post = { store = "PFS1", folder = "/Sales/North", item = "a" }'),
        step("1m", 'rename_folder = { store = "PFS1", folder = "/Sales/North", name = "South" }'),
        step("2m", 'modify = { store = "PFS1", folder = "/Sales/South", item = "a" }'),
        step("3m", 'delete = { store = "PFS1", folder = "/Sales", item = "a" }'),
        step("4m", 'delete = { store = "PFS1", folder = "/Sales", item = "a" }'),  # refused at run time
    )
    assert [each["item_ref"] for each in found[3:]] == [2, 1, 1]
    assert found[3]["size"] == 1024


def test_item_name_may_look_like_cnset() -> None:
    """`Notes:1-2` is an item name, whereas `PFS2:9` is an item ID."""
    found = args(
        step("0m", 'post = { store = "PFS1", folder = "/Sales", item = "Notes:1-2" }'),
        step("1m", 'modify = { store = "PFS1", folder = "/Sales", item = "Notes:1-2" }'),
        step("2m", 'delete = { store = "PFS1", folder = "/Sales", item = "PFS2:9" }'),
    )
    assert [each["item_ref"] for each in found[1:]] == [1, "PFS2:9"]


# --- errors -----------------------------------------------------------------------------------------------------------

POST = 'post = { store = "PFS1", folder = "/Sales"'

STEP_ERRORS = r"""
psot = { store = "PFS1" }
    step 1: Unknown key 'psot'. Valid values: at, post,
psot = { store = "PFS1" }
    Did you mean 'post'
post = { stroe = "PFS1", folder = "/Sales" }
    step 1: post: Unknown key 'stroe'. Valid values: store, folder, item, count, size. Did you mean 'store'
post = { store = "PSF1", folder = "/Sales" }
    step 1: post: store: Unknown store 'PSF1'. Valid values: PFS1, PFS2. Did you mean 'PFS
post = { folder = "/Sales" }
    step 1: post: Missing required key 'store'
post = 3
    step 1: post: Invalid value 3. Use a table with the keys store, folder, item, count, size
post = { store = "PFS1", folder = "/Sale" }
    step 1 (at 1h): post: folder: Unknown folder '/Sale' at that time. Valid values: /Sales, /Sales/North. Did you mean
post = { store = "PFS1", folder = "/" }
    folder: The root '/' is not a folder
post = { store = "PFS1", folder = "Sales" }
    folder: Invalid value 'Sales'. Use a path such as /Sales
post = { store = "PFS1", folder = "/Sales", count = 0 }
    count: Invalid value 0. Use an integer from 1 to 1,000,000
post = { store = "PFS1", folder = "/Sales", count = 1000001 }
    count: Invalid value 1000001. Use an integer from 1 to 1,000,000
restore = { store = "PFS1", to = "-1h" }
    to: Invalid value '-1h'. Use a time such as 2026-01-05T00:00:00Z. You can also use an offset from the start, such as 15m or 6h
post = { store = "PFS1", folder = "/Sales", size = "1XB" }
    size: Invalid value '1XB'. Use a size
post = { store = "PFS1", folder = "/Sales", count = 2, item = "a" }
    item: Cannot give 2 items the same name
post = { store = "PFS1", folder = "/Sales", item = "PFS1:3" }
    item: Item name 'PFS1:3' has the form of an item ID
delete = { store = "PFS1", folder = "/Sales" }
    delete: Missing required key 'item'
modify = { store = "PFS1", folder = "/Sales", item = "x" }
    item: Unknown item 'x' in /Sales at that time. Valid values: an item ID
create_folder = { store = "PFS1", path = "/Slaes/x" }
    path: Unknown folder '/Slaes' at that time. Valid values: /Sales, /Sales/North. Did you mean '/Sales'
create_folder = { store = "PFS1", path = "/" }
    path: Invalid value '/'. Use a path
create_folder = { store = "PFS1", path = "/A", replicas = [] }
    replicas: The list is empty
create_folder = { store = "PFS1", path = "/A", replicas = ["PFS9"] }
    replicas: Unknown store 'PFS9'
rename_folder = { store = "PFS1", folder = "/Sales", name = "a/b" }
    name: Invalid value 'a/b'. Use a folder name
rename_folder = { store = "PFS1", folder = "/Sales", name = "a\u0007" }
    Use a folder name without / or control characters
move_folder = { store = "PFS1", folder = "/Sales", to = "/Nwo" }
    to: Unknown folder '/Nwo'
set_folder = { store = "PFS1", folder = "/Sales" }
    set_folder: No property is set. Set at least one of: schedule
set_folder = { store = "PFS1", folder = "/Sales", conflict = 3 }
    conflict: Invalid value 3. Use 0, 1 or 2
set_folder = { store = "PFS1", folder = "/Sales", schedule = "Monday" }
    schedule: Invalid value 'Monday'. Use Always
cut = ["PFS3"]
    cut: Unknown store 'PFS3'
cut = []
    cut: The list is empty. Specify at least one
show = ["staet"]
    show: Unknown table 'staet'. Valid values: state, items, folders. Did you mean 'state'
suspend = false
    suspend: Invalid value False. Use true
clock = "soon"
    clock: Invalid value 'soon'. Use a duration such as 15m
clock = "- "
    clock: Invalid value ' '. Use a duration
clock = -36
    clock: Invalid value -36. Use a duration
restore = { store = "PFS1", to = "2h" }
    restore: to: Restore time 2026-01-05T02:00:00Z is after this step
restore = { store = "PFS1", to = 2026-01-04T00:00:00Z }
    restore: to: Restore time 2026-01-04T00:00:00Z is before the start
post = { store = "PFS1", folder = "ZZZ:1" }
    post: folder: Unknown store 'ZZZ'
move_folder = { store = "PFS1", folder = "/Sales", to = "ZZZ:1" }
    move_folder: to: Unknown store 'ZZZ'
modify = { store = "PFS1", folder = "/Sales", item = "ZZZ~2:1" }
    modify: item: Unknown store 'ZZZ'
why = { store = "PFS1", folder = "/Sales", item = "PFS1:1,ZZZ:1-9" }
    why: item: Unknown store 'ZZZ'
restore = { store = "PFS1" }
    restore: Missing required key 'to'
suspend = true; resume = true
    step 1: The step specifies suspend and resume. Use exactly one of
"""

FILE_ERRORS = r"""
name = "N" ⇒ nmae = "N"
    n.toml: Unknown key 'nmae'. Valid values: name, profile
name = "N" ⇒ name = 3
    n.toml: name: Invalid value 3. Use a non-empty string
name = "N" ⇒ name = "N
    n.toml:2: Invalid TOML: Illegal character
exchange_2007 ⇒ exchange_2010
    n.toml: profile: Unknown profile 'exchange_2010'. Valid values: exchange_2000, exchange_2003, exchange_2007, modern
start = 2026-01-05T00:00:00Z ⇒
    n.toml: Missing required key 'start'
2026-01-05T00:00:00Z ⇒ "5 January"
    start: Invalid value '5 January'. Use a time such as 2026
"4h" ⇒ 2026-01-04T00:00:00Z
    Invalid value 2026-01-04 00:00:00+00:00. Use a time at or after the start, 2026-01-05T00:00:00Z
"4h" ⇒ 30
    n.toml: end: Invalid value 30. Use a time such as 2026-01-05T00:00:00Z. You can also use an offset from the start, such as 15m
"4h" ⇒ "4"
    n.toml: end: Invalid value '4'. Use a duration
end = "4h" ⇒
    n.toml: Missing required key 'end'
"15m" ⇒ "0m"
    interval: Invalid value '0m'. Use a duration greater than zero
[stores.PFS1] ⇒ [policy]; relay = true; [stores.PFS1]
    n.toml: policy: Unknown option 'relay'. Did you mean 'relay_status'
[stores.PFS1] ⇒ [policy]; interval = 15; [stores.PFS1]
    n.toml: policy: option interval: Invalid value 15. Use a duration
[stores.PFS1] ⇒ [stores.PFS1]; sitr = "X"
    n.toml: stores.PFS1: Unknown key 'sitr'. Valid values: site, version, preferred, interval, size_limit, schedule. Did
[stores.PFS1] ⇒ [stores.PFS1]; version = "old"
    stores.PFS1: version: Invalid value 'old'. Use a version
[stores.PFS1] ⇒ [stores.PFS1]; schedule = "now"
    stores.PFS1: schedule: Invalid value 'now'. Use Always
[stores.PFS1] ⇒ [stores.PFS1]; preferred = 1
    stores.PFS1: preferred: Invalid value 1. Use true or false
[stores.PFS1] ⇒ [stores."PFS~1"]
    stores.PFS~1: Invalid store name
[stores.PFS1] ⇒ [stores.PFS1]; [stores.PFS1]
    n.toml:8: Invalid TOML: Cannot declare
"PFS2"] ⇒ "PFS3"]
    folders."/Sales": replicas: Unknown store 'PFS3'
["PFS1"] ⇒ []
    folders."/Sales/North": replicas: The list is empty
["PFS1"] ⇒ ["PFS1"]; holds = "PFS1:1-x"
    folders."/Sales/North": holds: Invalid CNSet at column 6
["PFS1"] ⇒ ["PFS1"]; holds = "PFS3:1"
    folders."/Sales/North": holds: Unknown store 'PFS3'
["PFS1"] ⇒ ["PFS1"]; holds = "PFS1:9223372036854775807"
    holds: CNSet 'PFS1:9223372036854775807' leaves too few change numbers for PFS1. Use numbers up to 9,223,372,0
["PFS1"] ⇒ ["PFS1"]; holds = "PFS1:9223372036854775805"
    leaves too few change numbers for PFS1
["PFS1"] ⇒ ["PFS1"]; holds = "PFS1~2147483647:1"
    leaves too few change numbers for PFS1
["PFS1"] ⇒ ["PFS1"]; holds = ["PFS1:1"]
    holds: Invalid value ['PFS1:1']. Use a CNSet such as
["PFS1"] ⇒ ["PFS1"]; conflict = 5
    conflict: Invalid value 5. Use 0, 1 or 2
["PFS1"] ⇒ ["PFS1"]; replica = ["PFS1"]
    Unknown key 'replica'
"/Sales/North" ⇒ "/Sale/North"
    Unknown parent folder '/Sale'. Declare it too. Did you mean '/Sales'
"/Sales/North" ⇒ "Sales/North"
    Invalid value 'Sales/North'. Use a path
"/Sales/North" ⇒ "/Sales//North"
    Invalid value ''. Use a non-empty string
"/Sales/North" ⇒ "/Sales/"
    folders."/Sales/": Folder /Sales is declared twice
[stores.PFS2] ⇒ [stores.PFS2]; site = "X"; [[links]]; sites = ["X", "Y"]
    links 1: sites: Unknown site 'Y'. Valid values: X, default
[stores.PFS2] ⇒ [stores.PFS2]; site = "X"; [[links]]; sites = ["X", "X"]
    links 1: A link needs two different sites. Use sites = ["A", "B"] for both directions
[stores.PFS2] ⇒ [stores.PFS2]; [[faults]]; from = "PFS7"
    n.toml: faults 1: from: Unknown store 'PFS7'. Valid values: PFS1, PFS2
[stores.PFS2] ⇒ [stores.PFS2]; [[faults]]; lost = 20
    faults 1: lost: Invalid value 20. Use a fraction from 0 to 1, such as 0.2
[stores.PFS2] ⇒ [stores.PFS2]; [[faults]]; twice = true
    faults 1: twice: Invalid value True. Use a fraction
[stores.PFS2] ⇒ [stores.PFS2]; [[faults]]; late = 5
    faults 1: late: Invalid value 5. Use a duration
[stores.PFS2] ⇒ [stores.PFS2]; [[faults]]; since = "2h"; until = "1h"
    faults 1: The fault ends at 2026-01-05T01:00:00Z but starts at 2026-01-05T02:00:00Z
[stores.PFS2] ⇒ [stores.PFS2]; [[faults]]; loses = 0.1
    faults 1: Unknown key 'loses'. Valid values: from, to, since, until, lost, twice, late
name = "N" ⇒ name = "N"; seed = -1
    seed: Invalid value -1. Use an integer from 0 to
[stores.PFS2] ⇒ [stores.PFS2]; site = "X"; [[links]]; from = "X"
    links 1: A link needs two different sites. Use sites = ["A", "B"] for both directions
[stores.PFS2] ⇒ [stores.PFS2]; site = "X"; [[links]]; sites = ["X", "default"]; cost = -1
    links 1: cost: Invalid value -1. Use an integer from 0 to
[stores.PFS2] ⇒ [stores.PFS2]; [links]; cost = 1
    links: Invalid value {'cost': 1}. Use a list of tables
"""


def pairs(text: str) -> list[tuple[str, str]]:
    lines = [line.strip() for line in text.strip().splitlines()]
    return list(zip(lines[::2], lines[1::2], strict=True))


@pytest.mark.parametrize(("command", "message"), pairs(STEP_ERRORS))
def test_step_errors(command: str, message: str) -> None:
    assert message in refused(step("1h", command.replace("; ", "\n")))


@pytest.mark.parametrize("value", ["1" * 5000, "[" * 5000])
def test_toml_parser_limits_are_reported(value: str) -> None:
    assert "n.toml: Cannot parse the TOML" in refused(f"at = {value}")


@pytest.mark.parametrize(("change", "message"), pairs(FILE_ERRORS))
def test_file_errors(change: str, message: str) -> None:
    old, new = (each.strip() for each in change.split("⇒"))
    assert old in HEAD
    assert message in refused(head=HEAD.replace(old, new.replace("; ", "\n")))


def test_errors_involving_several_steps() -> None:
    named = POST + ', item = "ab" }'
    modify = 'modify = { store = "PFS1", folder = "/Sales", item = "%s" }'
    assert "step 2 (at 1m): post: item: Item name 'ab' is already used by step 1" in refused(step("0m", named), step("1m", named))
    assert "step 2 (at 1m): modify: item: Unknown item 'ac' in /Sales at that time. Valid values: ab or an item ID" in refused(
        step("0m", named), step("1m", modify % "ac")
    )
    assert "step 2 (at 0m): modify: item: Unknown item 'ab'" in refused(step("1m", named), step("0m", modify % "ab"))


def test_step_time_errors() -> None:
    assert "step 1: Missing required key 'at'" in refused("[[steps]]\nsuspend = true")
    assert "step 1: The step specifies no action. Use exactly one of: post, modify" in refused(step("0m", ""))
    assert "step 1: at: Invalid value 'soon'. Use a duration" in refused(step("soon", "suspend = true"))
    early = "2026-01-04T23:59:59Z"
    assert f"step 1: at: Invalid value '{early}'. Use a time at or after the start" in refused(step(early, "suspend = true"))


def test_a_name_may_have_255_characters() -> None:
    rename = 'rename_folder = {{ store = "PFS1", folder = "/Sales", name = "{}" }}'
    assert args(step("0m", rename.format("x" * 255)))[0]["name"] == "x" * 255
    assert "at most 255" in refused(step("0m", rename.format("x" * 256)))


def test_names_keep_outer_blanks_and_reject_control_characters() -> None:
    head = HEAD + '[folders."/Sales "]\n[folders."/\u00a0x"]\n'
    assert [folder.path for folder in scenario(head=head).folders[2:]] == ["/Sales ", "/\u00a0x"]
    post = 'post = {{ store = "PFS1", folder = "/Sales", item = {} }}'
    assert [step["item"] for step in args(step("0m", post.format('"a"')), step("0m", post.format('" a"')))] == ["a", " a"]
    for odd in ("\\u0000", "\\u001b[2J", "\\u009b2J", "a/b", "a\\nb"):
        rename = f'rename_folder = {{ store = "PFS1", folder = "/Sales", name = "{odd}" }}'
        assert "Use a folder name without / or control characters" in refused(step("0m", rename))
    assert "\n" not in refused(head='start = 2026-01-05\nend = "1h"\n[stores."x\\nall is well"]')


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ('start = "0001-01-01T00:00:00+14:00"', "start: Invalid value '0001-01-01T00:00:00+14:00'. Use a time such as"),
        ('start = "9999-12-31T23:59:59-12:00"', "start: Invalid value '9999-12-31T23:59:59-12:00'. Use a time such as"),
        ('end = "9999-12-31T00:00:00Z"', "end: Invalid value '9999-12-31T00:00:00Z'. Use a time such as"),
        (f"seed = {10**30}", f"seed: Invalid value {10**30}. Use an integer from 0 to"),
        ("policy = { conflict = 1.0 }", "Invalid value 1.0"),
        ('policy = { size_limit = "999999999999999GB" }', "Invalid value '999999999999999GB'. Use a size such as"),
    ],
)
def test_out_of_range_values_are_rejected(setting: str, message: str) -> None:
    settings = {"start": "start = 8000-01-01", "end": 'end = "1h"', **{setting.partition(" ")[0]: setting}}
    assert message in refused(head="\n".join([*settings.values(), "[stores.PFS1]"]))


def test_end_offset_beyond_year_9000_is_rejected() -> None:
    long = 'start = 8000-01-01\nend = "999999d"\n[stores.PFS1]'
    assert "end: Invalid value '999999d'. Use an offset that ends before the year 9000" in refused(head=long)


def test_float_conflict_method_is_rejected() -> None:
    assert "conflict: Invalid value 1.0. Use 0, 1 or 2" in refused(head=HEAD + "conflict = 1.0")


def test_unterminated_file_reports_last_line() -> None:
    assert refused(head='name = "N"\nstart = """\nend').startswith("n.toml:3: Invalid TOML: ")


FOREIGN_EDITS = {
    "add": 'add_replica = { store = "PFS1", folder = "/Sales/North", replica = "PFS2" }',
    "remove": 'remove_replica = { store = "PFS1", folder = "/Sales/North", replica = "PFS2" }',
    "restore": 'restore = { store = "PFS2", to = "0m" }',
    "post": 'post = { store = "PFS2", folder = "/Sales/North", count = 2 }',
    "delete": 'delete = { store = "PFS2", folder = "PFS1:2", item = "PFS1:1" }',
    "other_store": 'post = { store = "PFS1", folder = "/Sales/North" }',
    "other_folder": 'post = { store = "PFS2", folder = "/Sales" }',
}


def with_holds(holds: str, actions: str, at: str = "1h") -> str:
    """Return `holds` for /Sales/North, whose only initial replica is PFS1, followed by the named steps."""
    return f'holds = "{holds}"\n' + "".join(step(at, FOREIGN_EDITS[action]) for action in actions.split())


@pytest.mark.parametrize(
    ("holds", "actions", "number"),
    [
        ("PFS2:1-3", "add post", "PFS2:1"),
        ("PFS1:1,PFS2:1", "add delete", "PFS2:1"),
        ("PFS2:4", "add post post", "PFS2:4"),
        ("PFS2~2:1", "add remove add post", "PFS2~2:1"),
        ("PFS2~2:1", "add restore post", "PFS2~2:1"),
        ("PFS2:9,PFS2~2:1", "add post", "PFS2~2:1"),
    ],
)
def test_holds_that_an_added_replica_can_reissue_are_refused(holds: str, actions: str, number: str) -> None:
    message = f'folders."/Sales/North": holds: Step {len(actions.split())} could issue change number {number} a second time'
    assert message in refused(with_holds(holds, actions))


@pytest.mark.parametrize(
    "text",
    [
        with_holds("PFS2:1-3", "post"),
        with_holds("PFS2:1-3", "add other_store other_folder"),
        with_holds("PFS2:1-3", "add post", at="5h"),
        with_holds("PFS1:1-3", "add post other_store"),
        with_holds("PFS2:3", "add post"),
        with_holds("PFS2~2:1", "add post"),
    ],
    ids=["never added", "never edits", "after the end", "initial replica", "higher number", "later incarnation"],
)
def test_holds_that_cannot_be_reissued_are_accepted(text: str) -> None:
    assert scenario(text).folders[1].holds


def test_no_stores() -> None:
    assert "stores: No stores are declared. Add at least one" in refused(head='start = 2026-01-05\nend = "1h"\n[stores]')


# --- files ------------------------------------------------------------------------------------------------------------


def test_names_are_unique_among_the_files(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text(HEAD)
    (tmp_path / "b.toml").write_text(HEAD)
    with pytest.raises(ScenarioError, match=r"b\.toml: name: Scenario name 'N' is already used by .*a\.toml"):
        read([tmp_path / "a.toml", tmp_path / "b.toml"], CONF)


def test_files_and_directories_are_read(tmp_path: Path) -> None:
    (tmp_path / "b.toml").write_bytes(b"\xef\xbb\xbf" + HEAD.replace('"N"', '"B"').encode())
    (tmp_path / "a.toml").write_text(HEAD.replace('name = "N"', ""))
    assert [each.name for each in read([str(tmp_path)], CONF)] == ["a", "B"]


@pytest.mark.parametrize("kind", ["absent", "empty", "binary"])
def test_files_that_cannot_be_read(tmp_path: Path, kind: str) -> None:
    path = {"absent": tmp_path / "x.toml", "empty": tmp_path, "binary": tmp_path / "y.txt"}[kind]
    (tmp_path / "y.txt").write_bytes(b"\xff\xfe\x00")
    expected = {
        "absent": (UsageError, "x.toml: Cannot read the file: No such file or directory"),
        "empty": (ScenarioError, "no scenario files"),
        "binary": (ScenarioError, "Cannot decode the file"),
    }
    error, message = expected[kind]
    with pytest.raises(error, match=message):
        read([path], CONF)


SHIPPED = sorted((CONF / "scenarios").glob("*.toml"))


def test_the_shipped_scenarios_can_be_read_together() -> None:
    found = read([CONF / "scenarios"], CONF)
    assert len(found) == len(SHIPPED) >= 14
    assert {each.profile for each in found} >= {"exchange_2000", "exchange_2007", "modern"}
    for each in found:
        assert each.end - each.start <= 72 * HOUR, each.file
        assert len(each.stores) <= 6, each.file
        assert any(step.verb == "show" for step in each.steps), each.file
        assert all(step.at <= each.end for step in each.steps), each.file


@pytest.mark.parametrize("path", SHIPPED, ids=lambda path: path.stem)
def test_shipped_scenario_starts_with_description(path: Path) -> None:
    comment = path.read_text().split("\n\n", 1)[0]
    assert all(line == "#" or line.startswith("# ") for line in comment.splitlines())
    assert comment.rstrip().endswith((".", ")."))


MINIMAL = 'start = 2026-01-05T00:00:00Z\nend = "1h"\n[stores.P]\n[folders."/F"]\n'
POSTS = '[[steps]]\nat = "0m"\npost = { store = "P", folder = "/F", count = 1000000 }\n'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (".".join("a" * 100_000) + " = 1", "f.toml:1: A dotted key has more than 32 parts"),
        ("\n\n[" + ".".join(['"\\""'] * 33) + "]", "f.toml:3: A dotted key has more than 32 parts"),
        ("#" * 2**24 + "\n", "f.toml: The file is larger than 16 MiB"),
        (MINIMAL + 'holds = "P:1-9223372032559808511"', "Too many items: 9,223,372,032,559,808,511 in `holds` and 0 posted"),
        (MINIMAL + f'age_limit = "{"x" * 100_000}"', "x…. Use a duration"),
        (MINIMAL + f"{'k' * 100_000} = 1", "k…. Valid values: schedule"),
        (MINIMAL + POSTS * 2, "Too many items: 0 in `holds` and 2,000,000 posted"),
        (MINIMAL + 'holds = "P:1"\n' + POSTS, "Too many items: 1 in `holds` and 1,000,000 posted"),
        (MINIMAL + f'[folders."{"/a" * 33}"]', "The path is 33 levels deep. Use at most 32"),
    ],
    ids=lambda each: each[:20],
)
def test_oversized_input_is_rejected_early(text: str, message: str) -> None:
    with pytest.raises(ScenarioError) as refusal:
        parse(text, "f.toml", CONF)
    assert message in str(refusal.value) and len(str(refusal.value)) < 1000


def test_folder_creation_does_not_reindex_tree(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reindexing on every creation is quadratic: a minute for 4,000 folders, and hours for 40,000."""
    reindex, calls = _PathResolver._reindex, []
    monkeypatch.setattr(_PathResolver, "_reindex", lambda tree: (calls.append(tree), reindex(tree)))
    creations = "".join(f'[[steps]]\nat = "1m"\ncreate_folder = {{ store = "P", path = "/{nth}" }}\n' for nth in range(4000))
    assert len(parse(MINIMAL + creations, "f.toml", CONF).steps) == 4000 and len(calls) == 1  # only for the initial folders


def test_input_at_the_limits_is_accepted() -> None:
    """The maximum number of posts, a name with many dots, and a tree of maximum depth."""
    deep = "".join(f'[folders."{"/a" * level}"]\n' for level in range(2, 33))
    text = f'name = "{".".join("a" * 31)}"\n{MINIMAL}[folders."/a"]\n{deep}{POSTS}'
    assert parse(text, "f.toml", CONF).steps[0].args["count"] == 1_000_000


def test_reading_stops_at_file_size_limit() -> None:
    with pytest.raises(ScenarioError, match="/dev/zero: The file is larger than 16 MiB"):
        read(["/dev/zero"], CONF)
