"""Planning, applying and exporting organization files. Spark is needed only to run rounds or retire stores."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import tomlkit
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.config.escaping import UNSAFE_CHARACTERS
from pfspark.errors import RefusedError, ScenarioError, UsageError
from pfspark.lake import Lake
from pfspark.lake.configuration.directory import remove_link
from pfspark.lake.configuration.organizations import (
    commit_plan,
    declaration_record,
    export_declaration,
    folder_records,
    plan_declaration,
    retirement_blocker,
    update_options,
)
from pfspark.lake.configuration.planning import Plan
from pfspark.lake.record_queries import status_records
from tests.support.lakes import in_scope
from tests.support.output_validation import assert_declared

START = "2026-01-05T00:00:00Z"
FILE = """
profile = "modern"
start = 2026-01-05T00:00:00Z
[policy]
interval = "10m"
backfill_timeouts = { local = ["1m", "2m", "3m"], remote = ["2m", "3m", "4m"] }
[stores.PFS1]
site = "Redmond"
[stores.PFS2]
site = "Redmond"
preferred = true
size_limit = "300KB"
[stores.PFS3]
site = "Paris"
version = "2003"
interval = "1h"
schedule = "Sat.22:00-Sun.6:00"
[[links]]
sites = ["Redmond", "Paris"]
cost = 3
delay = "5m"
[folders."/Sales/West"]
[folders."/Sales"]
replicas = ["PFS1", "PFS3"]
age_limit = "30d"
schedule = "every 2 hours"
[folders."/Kept"]
replicas = "PFS2"
age_limit = "none"
conflict = 2
deleted_item_retention = "7d"
size_limit = "1MB"
description = "what it is for"
priority = "urgent"
"""
PLAN = [
    ("add", "organization", "main", {"profile": "modern", "start": START}),
    ("add", "option", "backfill_timeouts_local", {"value": "1m 2m 3m"}),
    ("add", "option", "backfill_timeouts_remote", {"value": "2m 3m 4m"}),
    ("add", "option", "interval", {"value": "10m"}),
    ("add", "store", "PFS1", {"site": "Redmond", "version": "2007"}),
    ("add", "store", "PFS2", {"site": "Redmond", "version": "2007", "preferred": "true", "size_limit": "300KB"}),
    ("add", "store", "PFS3", {"site": "Paris", "version": "2003", "interval": "1h", "schedule": "Sat.22:00-Sun.6:00"}),
    ("add", "link", "Redmond → Paris", {"cost": "3", "delay": "5m"}),
    ("add", "link", "Paris → Redmond", {"cost": "3", "delay": "5m"}),
    ("add", "folder", "/Sales", {"replicas": "PFS1, PFS3", "age_limit": "30d", "schedule": "every 2 hours"}),
    ("add", "folder", "/Kept", {
        "replicas": "PFS2", "age_limit": "none", "conflict": "2", "deleted_item_retention": "7d",
        "description": "what it is for", "priority": "urgent", "size_limit": "1MB",
    }),
    ("add", "folder", "/Sales/West", {"replicas": "PFS1, PFS2, PFS3"}),
]  # fmt: skip


def no_spark() -> SparkSession:
    raise AssertionError("this needs no Spark")


@pytest.fixture
def lake(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Lake]:
    """An empty lake that may use Spark only if the test requests the `spark` fixture."""
    session = request.getfixturevalue("spark") if "spark" in request.fixturenames else no_spark
    with Lake.create((tmp_path / "lake").as_uri(), session) as created:
        yield created


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "org.toml"
    path.write_text(FILE)
    return path


def summarize(plan: Plan) -> list[tuple[str, str, str, dict[str, str]]]:
    """Return the action, object type, name and new values of each plan record that is not `same`."""
    for record in plan.lines():
        assert_declared(record)
    return [
        (record["what"], record["of"], record["name"], record["after"]) for record in plan.lines() if record["what"] != "same"
    ]


def test_apply_creates_organization(lake: Lake, file: Path) -> None:
    assert summarize(plan_declaration(lake._context, file)) == PLAN
    assert lake._context.organizations == []  # planning writes nothing
    applied = lake.apply(file)
    assert (summarize(applied), applied.org, applied.store, applied.unlinked) == (PLAN, "main", "PFS1", ())
    again = plan_declaration(lake._context, file, prune=True)
    assert (summarize(again), again.is_empty) == ([], True)
    assert lake._context.all_stores() == [("main", "PFS1"), ("main", "PFS2"), ("main", "PFS3")]


@pytest.mark.integration
def test_exported_declaration_round_trips(lake: Lake, file: Path, tmp_path: Path) -> None:
    lake.apply(file)
    declaration = export_declaration(lake._context)
    assert declaration["stores"]["PFS3"] == {
        "site": "Paris",
        "version": "2003",
        "interval": "1h",
        "schedule": "Sat.22:00-Sun.6:00",
    }
    assert declaration["links"] == [{"sites": ["Paris", "Redmond"], "cost": 3, "delay": "5m"}]
    assert declaration["folders"]["/Sales"] == {"replicas": ["PFS1", "PFS3"], "age_limit": "30d", "schedule": "every 2 hours"}
    assert_declared(declaration_record(lake._context))
    back = tmp_path / "back.toml"
    back.write_text(tomlkit.dumps(declaration))
    assert plan_declaration(lake._context, back, prune=True).is_empty
    other = lake.apply({**declaration, "name": "other"}, org="other")
    assert other.count("add") == len(PLAN)
    assert {**export_declaration(lake._context, org="other"), "name": "main"} == declaration


@pytest.mark.integration
@pytest.mark.data_loss
def test_undeclared_objects_are_kept(lake: Lake, file: Path) -> None:
    lake.apply(file)
    stays = plan_declaration(lake._context, {"stores": {"PFS1": {}}})
    assert stays.is_empty
    assert [record[:3] for record in summarize(stays)] == [
        *(("stays", "option", name) for name in ("backfill_timeouts_local", "backfill_timeouts_remote", "interval")),
        *(("stays", "store", name) for name in ("PFS2", "PFS3")),
        *(("stays", "link", way) for way in ("Paris → Redmond", "Redmond → Paris")),
        *(("stays", "folder", path) for path in ("/Kept", "/Sales", "/Sales/West")),
    ]
    assert {change.says for change in stays.changes if change.what == "stays"} == {"not in the file; use --prune to remove it"}


@pytest.mark.integration
def test_apply_updates_individual_settings(lake: Lake, file: Path) -> None:
    lake.apply(file)
    declaration = {
        "suspended": True,
        "policy": {"interval": "5m"},  # the profile's default
        "stores": {"PFS3": {"schedule": "Always", "interval": "2h"}},
        "links": [{"from": "Paris", "to": "Redmond", "cost": 4}],
        "folders": {"/Sales": {"replicas": ["PFS1", "PFS2"], "age_limit": "none", "note": "n"}},
    }
    applied = lake.apply(declaration)
    records = {
        (record["of"], record["name"]): (record["what"], record["before"], record["after"])
        for record in applied.lines() if record["what"] not in ("same", "stays")
    }  # fmt: skip
    assert records == {
        ("organization", "main"): ("change", {}, {"suspended": "true"}),
        ("option", "interval"): ("remove", {"value": "10m"}, {}),
        ("store", "PFS3"): ("change", {"interval": "1h", "schedule": "Sat.22:00-Sun.6:00"}, {"interval": "2h"}),
        ("link", "Paris → Redmond"): ("change", {"cost": "3", "delay": "5m"}, {"cost": "4", "delay": "0m"}),
        ("folder", "/Sales"): (
            "change",
            {"replicas": "PFS1, PFS3", "age_limit": "30d"},
            {"replicas": "PFS1, PFS2, PFS3", "age_limit": "none", "note": "n"},
        ),
    }
    assert ("stays", "replica", "/Sales", {"replicas": "PFS3"}) in summarize(applied)
    assert plan_declaration(lake._context, declaration).is_empty
    assert export_declaration(lake._context)["folders"]["/Sales"]["schedule"] == "every 2 hours"


@pytest.mark.integration
@pytest.mark.usefixtures("spark")
def test_prune_removes_undeclared_objects(lake: Lake, file: Path) -> None:
    lake.apply(file)
    declaration = {
        "stores": {"PFS1": {"site": "Redmond"}, "PFS2": {"site": "Lyon"}},
        "folders": {"/Kept": {"replicas": ["PFS1"]}},
    }
    pruned = lake.apply(declaration, prune=True)
    assert [record[:3] for record in summarize(pruned)] == [
        *(("remove", "option", name) for name in ("backfill_timeouts_local", "backfill_timeouts_remote", "interval")),
        ("change", "store", "PFS2"),
        ("remove", "store", "PFS3"),
        ("remove", "link", "Paris → Redmond"),
        ("remove", "link", "Redmond → Paris"),
        ("change", "folder", "/Kept"),
        ("remove", "folder", "/Sales"),
        ("remove", "folder", "/Sales/West"),
    ]
    assert pruned.unlinked == ("Lyon", "Redmond")
    back = export_declaration(lake._context)
    assert (back["policy"], back["links"], [*back["folders"]]) == ({}, [], ["/Kept"])
    assert back["stores"] == {
        "PFS1": {"site": "Redmond", "version": "2007"},
        "PFS2": {"site": "Lyon", "version": "2007"},
        "PFS3": {"site": "Paris", "version": "2003", "interval": "1h", "schedule": "Sat.22:00-Sun.6:00", "retired": True},
    }
    assert back["folders"]["/Kept"]["replicas"] == ["PFS1"]
    assert back["folders"]["/Kept"]["conflict"] == 2  # a property can be changed but not unset
    assert plan_declaration(lake._context, declaration, prune=True).is_empty
    assert summarize(plan_declaration(lake._context, {"stores": {"PFS3": {}}}))[0] == (
        "change",
        "store",
        "PFS3",
        {},
    )  # declaring a store reactivates it


@pytest.mark.data_loss
@pytest.mark.integration
@pytest.mark.usefixtures("spark")
def test_replacing_a_replica_takes_two_edits(lake: Lake, file: Path) -> None:
    """The list is never empty, and the old replica stays until others have its changes (R142)."""
    lake.apply(file)
    plan = plan_declaration(
        lake._context, {"stores": {"PFS1": {"site": "Redmond"}}, "folders": {"/Kept": {"replicas": ["PFS1"]}}}, prune=True
    )
    kept = next(row for row in lake._context.current().records("edits") if ("name", "Kept") in row["properties"])
    assert [(row["action"], row["properties"]) for row in plan.rows["edits"] if row["folder"] == f"@{kept['edit_id']}"] == [
        ("set_folder", [("replica:PFS1", "listed")]),
        ("set_folder", [("replica:PFS2", "removed")]),
    ]


@pytest.mark.parametrize(
    ("declaration", "message"),
    [
        ({"store": {}}, "declaration: Unknown key 'store'. .*. Did you mean 'stores'"),
        ({"stores": {"P 1": {}}}, "stores.P 1: Invalid store name"),
        ({"stores": {"P1": {"sight": "X"}}}, "stores.P1: Unknown key 'sight'"),
        ({"stores": {"P1": {"schedule": "Mon"}}}, "stores.P1: schedule: Invalid value 'Mon'. Use"),
        ({"stores": {"P1": {"retired": "no"}}}, "stores.P1: retired: Invalid value 'no'. Use true or false"),
        ({"links": [{"sites": ["default", "Y"]}], "stores": {"P1": {}}}, "links 1: sites: Unknown site 'default'"),
        ({"folders": {"Sales": {}}}, 'folders."Sales": Invalid value'),
        ({"folders": {"/Sales": {"replicas": ["P2"]}}, "stores": {"P1": {}}}, "Unknown store 'P2'. Valid values: P1"),
        ({"folders": {"/Sales": {"age": "1d"}}}, "Unknown key 'age'"),
        ({"policy": {"intervals": "5m"}}, "Unknown option 'intervals'"),
        ({"profile": "moderne"}, "Unknown profile 'moderne'"),
        ({"start": "soon"}, "start: Invalid value 'soon'. Use a time"),
    ],
)
def test_invalid_declaration_is_rejected(lake: Lake, declaration: dict[str, Any], message: str) -> None:
    with pytest.raises((ScenarioError, UsageError), match=message):
        lake.apply(declaration)
    assert lake._context.organizations == []


@pytest.mark.integration
@pytest.mark.usefixtures("spark")
def test_refused_edit_rejects_whole_declaration(lake: Lake, file: Path) -> None:
    lake.apply(file)
    with pytest.raises(UsageError, match=r"folders.\"/A/B\": Unknown parent folder '/A'\. Declare it too"):
        lake.apply({"folders": {"/C": {}, "/A/B": {}}})
    with pytest.raises(UsageError, match=r"Unknown parent folder '/Sales'\. Declare it too"):  # because it would be pruned
        lake.apply({"stores": {"PFS1": {}}, "folders": {"/Sales/West": {}}}, prune=True)
    with pytest.raises(RefusedError, match=r"PFS2 has no hierarchy until the next round\. Use PFS1"):
        lake.apply({"folders": {"/C": {}}}, store="PFS2")
    with pytest.raises(UsageError, match=r"Unknown store 'PFS9'\. Did you mean 'PFS"):
        lake.apply({"folders": {"/C": {}}}, store="PFS9")
    deep = "".join(f"/{level}" for level in range(1, 33))
    lake.apply({"folders": {deep[: deep.index(f"/{level}") + len(f"/{level}")]: {} for level in range(1, 33)}})
    assert plan_declaration(lake._context, {"folders": {"/C": {}}}).count("add") == 1


def test_folders_require_a_store(lake: Lake) -> None:
    with pytest.raises(UsageError, match="Folder '/F' has no replicas"):
        lake.apply({"folders": {"/F": {}}})
    plan = lake.apply({"profile": "modern"})  # an organization without stores is allowed
    assert (plan.store, plan.count("add")) == (None, 1)


def test_scenario_keys_are_ignored_and_reported(lake: Lake) -> None:
    scenario_keys = {"start": START, "end": "6h", "interval": "15m", "steps": [], "seed": 3}
    plan = lake.apply({**scenario_keys, "stores": {"P1": {}}, "folders": {"/F": {"holds": "P1:1-3"}}})
    assert plan.left_out == ("end", "interval", "seed", "steps", "holds")
    assert plan_declaration(lake._context, {"stores": {"P1": {}}, "folders": {"/F": {}}}, prune=True).is_empty


def test_profile_and_options_change_together(lake: Lake) -> None:
    """The new profile is validated with the option's new value, not its old one."""
    store = {"stores": {"PFS1": {"site": "Redmond"}}}
    lake.apply({**store, "profile": "exchange_2003", "policy": {"startup_status": "all"}})
    lake.apply({"profile": "exchange_2007", "policy": {"startup_status": "off"}})
    assert export_declaration(lake._context)["profile"] == "exchange_2007" and export_declaration(lake._context)["policy"] == {}


@pytest.mark.integration
def test_invalid_stored_policy_is_replaced(lake: Lake, file: Path) -> None:
    lake.apply(file)
    entry = {**lake._context.directory("organizations")[("main",)], "options": '{"bogus": 1}'}
    lake._context.write_directory("organizations", entry)
    assert not plan_declaration(lake._context, {"stores": {"PFS1": {}}}).is_empty
    lake.apply({"stores": {"PFS1": {}}})
    assert export_declaration(lake._context)["policy"] == {}


# --- random pairs of organizations ---

NAMES = ("P1", "P2", "P3")
SITES = ("X", "Y", "Z")
PATHS = ("/A", "/A/B", "/A/B/C", "/D")


@st.composite
def any_organization(draw: st.DrawFn) -> dict[str, Any]:
    """Generate a declaration. It always has store P1, so that later declarations can be applied there."""
    stores = ["P1", *draw(st.lists(st.sampled_from(NAMES[1:]), unique=True))]
    declaration: dict[str, Any] = {
        "profile": draw(st.sampled_from(["exchange_2003", "exchange_2007", "modern"])),
        "start": draw(st.sampled_from([START, "2026-02-01T00:00:00Z"])),
        "suspended": draw(st.booleans()),
        "policy": draw(
            st.fixed_dictionaries(
                {},
                optional={
                    "interval": st.sampled_from(["5m", "15m", "1h"]),
                    "relay_status": st.booleans(),
                    "age_limit": st.sampled_from(["none", "30d"]),
                    "backfill_timeouts_local": st.just(["1m", "2m", "3m"]),
                },
            )
        ),
        "stores": {},
        "folders": {},
    }
    optional = {
        "version": st.sampled_from(["5.5", "2003", "2007"]),
        "preferred": st.booleans(),
        "interval": st.sampled_from(["15m", "2h"]),
        "size_limit": st.sampled_from(["1KB", "4MB"]),
        "schedule": st.sampled_from(["Always", "Never", "every 2 hours", "Sat.22:00-Sun.6:00"]),
    }
    for name in stores:
        declaration["stores"][name] = draw(st.fixed_dictionaries({"site": st.sampled_from(SITES)}, optional=optional))
    sites = sorted({each["site"] for each in declaration["stores"].values()})
    if len(sites) > 1:
        pair = st.permutations(sites).map(lambda found: found[:2])
        link = st.fixed_dictionaries(
            {"sites": pair, "cost": st.integers(0, 5)}, optional={"delay": st.sampled_from(["0m", "5m"])}
        )
        declaration["links"] = draw(st.lists(link, max_size=3))
    properties = {
        "age_limit": st.sampled_from(["none", "7d"]),
        "schedule": st.sampled_from(["Always", "Never", "Mon.8:00-Tue.9:15"]),
        "size_limit": st.sampled_from(["1KB", "4MB"]),
        "conflict": st.integers(0, 2),
        "note": st.text("aä\"\\'#\n", min_size=1, max_size=3).filter(str.strip),
    }
    replicas = st.lists(st.sampled_from(stores), min_size=1, unique=True)
    for path in PATHS:
        above = path.rpartition("/")[0]
        if (not above or above in declaration["folders"]) and draw(st.booleans()):
            declaration["folders"][path] = draw(st.fixed_dictionaries({}, optional={"replicas": replicas, **properties}))
    return declaration


def assert_matches(lake: OrgScope, declaration: dict[str, Any]) -> None:
    """Assert that the lake's configuration includes everything in the declaration."""
    back = lake.exported()
    assert (back["profile"], bool(back.get("suspended"))) == (declaration["profile"], declaration["suspended"])
    for name, store in declaration["stores"].items():
        assert back["stores"][name].items() >= {k: v for k, v in store.items() if v not in (False, "Always")}.items()
    for path, folder in declaration["folders"].items():
        found = back["folders"][path]
        assert found.items() >= {key: value for key, value in folder.items() if key != "replicas"}.items()
        assert set(found["replicas"]) >= set(folder.get("replicas", ()))


class OrgScope:
    """A proxy for a lake that passes one `org` to every method."""

    def __init__(self, lake: Lake, org: str) -> None:
        self._lake, self._org = lake, org

    def __getattr__(self, name: str) -> Any:
        return partial(getattr(self._lake, name), org=self._org)

    def plan(self, declaration: dict[str, Any], *, prune: bool = False) -> Any:
        return plan_declaration(self._lake._context, declaration, prune=prune, org=self._org)

    def exported(self) -> dict[str, Any]:
        return export_declaration(self._lake._context, org=self._org)


@pytest.fixture(scope="module")
def new_organizations(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Iterator[Any]]:
    """An endless series of undeclared organizations in one lake."""
    with Lake.create((tmp_path_factory.mktemp("pairs") / "lake").as_uri(), spark) as lake:
        yield (OrgScope(lake, f"org {index}") for index in count())


@pytest.mark.exhaustive
@pytest.mark.integration
@given(one=any_organization(), other=any_organization())
@settings(max_examples=20, deadline=None)
def test_second_declaration_replaces_first(new_organizations: Iterator[Any], one: dict[str, Any], other: dict[str, Any]) -> None:
    lake = next(new_organizations)
    lake.apply(one)
    assert_matches(lake, one)
    lake.apply(other)
    assert lake.plan(other).is_empty
    assert_matches(lake, other)
    lake.apply(other, prune=True)
    assert lake.plan(other, prune=True).is_empty
    assert_matches(lake, other)
    back = lake.exported()
    assert {name for name, store in back["stores"].items() if not store.get("retired")} == set(other["stores"])
    assert back["folders"].keys() == other["folders"].keys()
    for path, entry in other["folders"].items():
        assert set(back["folders"][path]["replicas"]) == set(entry.get("replicas", other["stores"]))
    assert lake.plan(tomlkit.parse(tomlkit.dumps(back)).unwrap(), prune=True).is_empty


# --- after rounds have run ---


def has_folders(pairs: list[tuple[dict[str, Any], dict[str, Any]]]) -> bool:
    """Return whether enough pairs have folders. Without this filter, Hypothesis starts with the minimal example."""
    return sum(bool(one["folders"] and other["folders"]) for one, other in pairs) > 3


@pytest.mark.exhaustive
@pytest.mark.integration
@given(st.lists(st.tuples(any_organization(), any_organization()), min_size=12, max_size=12).filter(has_folders))
@settings(max_examples=1, phases=[Phase.generate], database=None)  # each example runs dozens of rounds
def test_second_declaration_replaces_first_across_rounds(
    spark: SparkSession, pairs: list[tuple[dict[str, Any], dict[str, Any]]]
) -> None:
    """Twelve pairs run in one lake, with rounds after the first declaration, the second and the pruning.

    Undeclared replicas are then removed and erased, and stores that hold nothing are retired. These phases have one round a
    day, so that no timeout or nightly task needs a round of its own.
    """

    def for_each(action: Callable[[Any, dict[str, Any]], object]) -> None:
        for index, pair in enumerate(pairs):
            action(OrgScope(lake, f"org {index}"), pair[1])

    def applied(at: str, *, prune: bool = False) -> Callable[[Any, dict[str, Any]], object]:
        return lambda scope, declaration: scope.apply(declaration, prune=prune, at=at)

    def assert_applied(scope: Any, declaration: dict[str, Any]) -> None:
        assert scope.plan(declaration).is_empty
        assert_matches(scope, declaration)

    def assert_pruned(scope: Any, declaration: dict[str, Any]) -> None:
        assert scope.plan(declaration, prune=True).is_empty
        back = scope.exported()
        assert {name for name, store in back["stores"].items() if not store.get("retired")} == set(declaration["stores"])
        lists = {path: set(folder["replicas"]) for path, folder in back["folders"].items()}
        assert lists == {
            path: set(folder.get("replicas", declaration["stores"])) for path, folder in declaration["folders"].items()
        }

    def run_daily(days: range) -> None:
        for each in days:
            lake.round(f"2026-02-{each:02}T04:00:00Z")

    day = "2026-02-02T"
    with TemporaryDirectory() as folder, Lake.create(Path(folder) / "lake", spark) as lake:
        for index, (one, _) in enumerate(pairs):
            lake.apply(one, org=f"org {index}", at=f"{day}00:00:00Z")
        lake.run(until=f"{day}00:15:00Z")
        for index, (one, _) in enumerate(pairs):
            assert_applied(OrgScope(lake, f"org {index}"), one)
        for_each(applied(f"{day}00:15:00Z"))
        for_each(assert_applied)
        lake.run(until=f"{day}00:30:00Z")
        for_each(assert_applied)
        for_each(applied(f"{day}00:30:00Z", prune=True))
        for_each(assert_applied)
        run_daily(range(3, 17))
        for_each(applied("2026-02-17T04:00:00Z", prune=True))
        for_each(assert_pruned)
        run_daily(range(17, 23))
        for_each(assert_pruned)
        assert not lake._context.config_errors
        assert [record for record in lake.audit() if record.get("rows")] == []
        modern = {f"org {index}" for index, (_, other) in enumerate(pairs) if other["profile"] == "modern"}
        assert {record["org"] for record in status_records(lake._context) if not record["equal"]} & modern == set()


@pytest.fixture(scope="module")
def running_lake(tmp_path_factory: pytest.TempPathFactory, spark: SparkSession) -> Iterator[Lake]:
    """A lake configured from FILE after its first rounds, plus a store that has not taken part in a round yet."""
    with Lake.create(tmp_path_factory.mktemp("played") / "lake", spark) as lake:
        path = tmp_path_factory.mktemp("file") / "org.toml"
        path.write_text(FILE)
        lake.apply(path, at=START)
        lake.run(until="2026-01-05T00:40:00Z")
        lake.store("PFS9", "Redmond")
        yield lake


@pytest.mark.integration
def test_organization_matches_file_after_rounds(running_lake: Lake, tmp_path: Path) -> None:
    path = tmp_path / "org.toml"
    path.write_text(FILE)
    plan = plan_declaration(running_lake._context, path)
    assert plan.is_empty
    assert summarize(plan) == [("stays", "store", "PFS9", {"site": "Redmond", "version": "2007"})]
    assert {(row["path"], row["store"]) for row in running_lake.folders().collect()} == {
        (path, store) for path in ("/Sales", "/Sales/West", "/Kept") for store in ("PFS1", "PFS2", "PFS3")
    }
    [record] = in_scope(running_lake, folder_records, "/Sales", store="PFS3")
    assert_declared(record)
    assert record["properties"] == {"age_limit": "30d", "schedule": "every 2 hours"}
    assert record["replicas"] == {"PFS1": "active", "PFS3": "active"}
    assert [*in_scope(running_lake, folder_records, record["id"], store="PFS3")] == [record]
    with pytest.raises(UsageError, match=r"Unknown folder '/Sale'\. Did you mean '/Sales'"):
        list(in_scope(running_lake, folder_records, "/Sale"))


@pytest.mark.exhaustive
def test_object_merge_stamps_are_not_shown_as_properties(spark: SparkSession, tmp_path: Path) -> None:
    """An organization that merges whole objects, as Exchange does, is exported and planned as it was declared."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        whole = FILE.replace("[policy]", '[policy]\nhierarchy_merge = "object"')
        lake.apply(tomlkit.parse(whole), at=START)
        lake.round(START)
        [record] = in_scope(lake, folder_records, "/Kept", store="PFS1")
        assert not [name for name in record["properties"] if name.startswith("*")]
        assert plan_declaration(
            lake._context, tomlkit.parse(tomlkit.dumps(export_declaration(lake._context))), prune=True
        ).is_empty


@pytest.mark.data_loss
@pytest.mark.integration
def test_prune_keeps_store_with_replicas(running_lake: Lake) -> None:
    """The store may have the only copy, so it is removed from the replica lists first."""
    declaration = {"stores": {"PFS1": {"site": "Redmond"}, "PFS2": {"site": "Redmond"}}, "folders": {"/Sales": {}, "/Kept": {}}}
    plan = plan_declaration(running_lake._context, declaration, prune=True)
    records = {(change.of, change.name): change for change in plan.changes}
    assert records["store", "PFS3"].what == "stays"
    assert "has 2 replicas and 0 edits waiting; run `pfspark drain PFS3`" in str(records["store", "PFS3"].says)
    assert records["store", "PFS9"].what == "remove"
    assert records["folder", "/Sales"].after == {"replicas": ["PFS1", "PFS2"]}


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "store, warning", [("PFS3", "it has 2 replicas and 0 edits waiting; run `pfspark drain PFS3` to see"), ("PFS9", "")]
)
def test_retiring_store_in_file_reports_its_replicas(running_lake: Lake, store: str, warning: str) -> None:
    plan = plan_declaration(running_lake._context, {"stores": {store: {"site": "Redmond", "retired": True}}})
    [change] = (each for each in plan.changes if (each.of, each.name) == ("store", store))
    assert (change.what, change.after["retired"]) == ("change", True)
    assert (change.says or "").startswith(warning) and bool(change.says) == bool(warning)


@pytest.mark.exhaustive
def test_retired_store_gets_no_new_replicas(running_lake: Lake) -> None:
    """Its existing replicas may still be declared, because an exported declaration lists them."""
    declaration = {"stores": {"PFS3": {"site": "Paris", "retired": True}}}
    with pytest.raises(RefusedError, match="Folder '/New' lists only retired stores as replicas: PFS3"):
        plan_declaration(running_lake._context, declaration | {"folders": {"/New": {"replicas": ["PFS3"]}}})
    for path, action in (("/New", "add"), ("/Kept", "same")):
        plan = plan_declaration(running_lake._context, declaration | {"folders": {path: {"replicas": ["PFS2", "PFS3"]}}})
        records = [(change.of, change.what, change.says) for change in plan.changes if change.name == path]
        reason = "a retired store cannot take new replicas"
        assert records == [("replica", "stays", reason), ("folder", action, None)]
        assert all("replica:PFS3" not in dict(edit["properties"]) for edit in plan.rows["edits"])
    assert not plan_declaration(
        running_lake._context, declaration | {"folders": {"/Sales": {"replicas": ["PFS1", "PFS3"]}}}
    ).rows["edits"]


@pytest.mark.data_loss
@pytest.mark.integration
def test_remote_changes_are_neither_pruned_nor_recreated(running_lake: Lake, tmp_path: Path, spark: SparkSession) -> None:
    """The editing store PFS1 lacks the changes, both while they are pending at PFS3 and while they are in flight."""
    with Lake.open(shutil.copytree(running_lake._context.where, tmp_path / "lake"), spark) as lake:
        lake.folder_rename("PFS3", "/Kept", "Held", at="2026-01-05T00:41:00Z")
        lake.folder_move("PFS3", "/Sales/West", "/Kept", at="2026-01-05T00:40:00Z")
        for until in (None, "2026-01-05T00:50:00Z"):
            if until:
                lake.run(until)
            assert export_declaration(lake._context, store="PFS1")["folders"].keys() == {"/Kept", "/Sales", "/Sales/West"}
            with pytest.raises(RefusedError, match=r"'/Held' \(PFS.:.\) was renamed or moved at another store, and"):
                plan_declaration(lake._context, {"folders": {"/Held": {}}}, store="PFS1")
            declaration = export_declaration(lake._context, store="PFS1")
            declaration["folders"] = {"/Sales": {}, "/Sales/West": {}}
            pruned = plan_declaration(lake._context, declaration, store="PFS1", prune=True)
            kept = {change.name: (change.what, change.says) for change in pruned.changes if change.of == "folder"}["/Kept"]
            assert kept == ("stays", "another store added a subfolder, and the change has not reached PFS1")
            assert not [edit for edit in pruned.rows["edits"] if edit["action"] == "delete_folder"]
        for path in ("/Held", "/Kept"):  # the old and new path of the same folder
            seen = {(record["store"], record["path"]) for record in lake.lines("folders", folder=path)}
            assert seen == {("PFS1", "/Kept"), ("PFS2", "/Kept"), ("PFS3", "/Held")}
            assert [(record["store"], record["folder"]) for record in lake.lines("state", folder=path)] == [("PFS2", "/Kept")]
            assert [record["store"] for record in lake.lines("folders", folder=path, store="PFS1")] == ["PFS1"]
        lake.folder_create("PFS3", "/New", ["PFS3"], at="2026-01-05T00:51:00Z")
        with pytest.raises(RefusedError, match=r"'/New' \(@create_folder:.*was created at another store"):
            plan_declaration(lake._context, {"folders": {"/New": {}}}, store="PFS1")
        lake.folder_rename("PFS1", "/Sales", "Trade", at="2026-01-05T00:52:00Z")
        back = plan_declaration(
            lake._context, {"folders": {"/Sales": {}}}, store="PFS1"
        )  # PFS3's view is outdated, not a remote change
        assert [change.what for change in back.changes if change.name == "/Sales"] == ["add"]


@pytest.mark.data_loss
@pytest.mark.integration
def test_concurrent_apply_is_refused(running_lake: Lake, tmp_path: Path, spark: SparkSession) -> None:
    """Otherwise each folder would exist twice and its path would be ambiguous. A plan without folder edits still succeeds."""
    with Lake.open(shutil.copytree(running_lake._context.where, tmp_path / "lake"), spark) as lake:
        store_settings = ({}, {}, {"PFS9": {"site": "Rome"}})
        one, other, third = (
            plan_declaration(lake._context, {"folders": {"/New": {}}, "stores": stores}) for stores in store_settings
        )
        store_plan = plan_declaration(lake._context, {"stores": {"PFS9": {"site": "Oslo"}}})
        commit_plan(lake._context, one)
        with pytest.raises(RefusedError, match="The folders were changed by another writer"):
            commit_plan(lake._context, other)
        with pytest.raises(RefusedError, match="The folders were changed by another writer"):
            commit_plan(lake._context, third)
        commit_plan(lake._context, store_plan)
        assert export_declaration(lake._context)["stores"]["PFS9"]["site"] == "Oslo"
        assert len(lake.table("edits").where("edit_id like 'create_folder:%'").collect()) == 4
        lake.post("PFS1", "/Sales", b"one", at="2026-01-05T00:41:00Z")
        late = plan_declaration(lake._context, {"folders": {"/Later": {}}})
        lake.post("PFS1", "/Sales", b"two", at="2026-01-05T00:42:00Z")  # item edits do not conflict
        commit_plan(lake._context, late)
        assert "/Later" in export_declaration(lake._context)["folders"]


@pytest.fixture
def incoming_lake(running_lake: Lake, tmp_path: Path, spark: SparkSession) -> Iterator[Lake]:
    """A lake with two pending edits at PFS1: a folder whose replica is on PFS9, and a post."""
    with Lake.open(shutil.copytree(running_lake._context.where, tmp_path / "lake"), spark) as lake:
        assert retirement_blocker(lake._context, "PFS9") is None
        lake.folder_create("PFS1", "/Ninth", ["PFS9"], at="2026-01-05T00:41:00Z")
        lake.post("PFS1", "/Sales", b"one", at="2026-01-05T00:41:00Z")
        yield lake


@pytest.mark.data_loss
@pytest.mark.integration
def test_prune_keeps_store_with_incoming_folder(incoming_lake: Lake) -> None:
    """The exception is a plan at PFS1, which removes the list entry. PFS2 does not see that entry yet."""
    assert retirement_blocker(incoming_lake._context, "PFS9") == (
        "it has 0 replicas and 0 edits waiting, and is due to receive 1 more folder; "
        "run `pfspark drain PFS9` to see how to empty it"
    )
    file = {"stores": {each: {} for each in ("PFS1", "PFS2", "PFS3")}, "folders": {"/Sales": {}, "/Kept": {}}}
    plans = [plan_declaration(incoming_lake._context, file, store=editor, prune=True) for editor in ("PFS1", "PFS2")]
    seen, unseen = ({change.name: change for change in plan.changes if change.of == "store"}["PFS9"] for plan in plans)
    assert (seen.what, unseen.what) == ("remove", "stays")
    assert "is due to receive 1 more folder" in str(unseen.says)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_drain_reports_what_blocks_a_shutdown(
    running_lake: Lake, incoming_lake: Lake, capsys: pytest.CaptureFixture[str]
) -> None:
    """It reports incoming folders and pending edits, and does not count a retired store as another replica."""
    alone = running_lake.drain("PFS9", until=timedelta(hours=1))
    assert (alone["empty"], alone["coming"], alone["waiting"], alone["lost_now"]) == (alone["at"], [], 0, [])
    incoming_lake.close()
    assert cli.run(("drain", "PFS9", "--until", "1h", "--lake", incoming_lake._context.where)) == 0
    output = capsys.readouterr().out
    assert "PFS9 has 0 replicas; it has pending replicas of /Ninth; shutting it down now would lose" in output
    incoming_lake.store("PFS3", retired=True)
    first = incoming_lake.drain("PFS1", until=timedelta(hours=1))
    assert (first["needs_another"], first["waiting"], first["lost_now"]) == (["/Sales"], 2, [])
    incoming_lake.run("2026-01-05T00:50:00Z")
    first = incoming_lake.drain("PFS1", until=timedelta(hours=1))
    assert (first["needs_another"], first["waiting"]) == (["/Sales"], 0)
    assert {"folder": "/Sales", "numbers": "PFS1:1"} in first["lost_now"]  # PFS3 may have the change, but it is retired
    ninth = incoming_lake.drain("PFS9", until=timedelta(hours=1))
    assert (ninth["replicas"], ninth["coming"], ninth["empty"]) == (0, ["/Ninth"], None)


@pytest.mark.exhaustive
def test_editing_store_must_have_hierarchy(running_lake: Lake) -> None:
    with pytest.raises(RefusedError, match=r"PFS9 has no hierarchy until the next round\. Use PFS1"):
        plan_declaration(running_lake._context, {"folders": {"/Sales": {}}}, store="PFS9")
    first_named = plan_declaration(
        running_lake._context, {"stores": {"PFS9": {}, "PFS2": {}}, "folders": {"/New": {"replicas": ["PFS9"]}}}
    )
    assert (first_named.store, [row["store"] for row in first_named.rows["edits"]]) == ("PFS2", ["PFS2"])


@pytest.mark.data_loss
@pytest.mark.integration
def test_new_store_does_not_recreate_existing_folders(running_lake: Lake) -> None:
    """The hierarchy exists, but the file declares only the new store."""
    declaration = {"stores": {"NEW": {"site": "Redmond"}}, "folders": {"/Sales": {"replicas": ["NEW"]}}}
    with pytest.raises(RefusedError, match=r"NEW has no hierarchy until the next round\. Use PFS1 or PFS2 or PFS3"):
        plan_declaration(running_lake._context, declaration, prune=True)


@pytest.mark.exhaustive
def test_unlink_removes_link(running_lake: Lake) -> None:
    before = {(row["from_site"], row["to_site"]) for row in running_lake.lines("links")}
    assert before == {("Redmond", "Paris"), ("Paris", "Redmond")}
    remove_link(running_lake._context, "Redmond", "Paris", both=False)
    assert [(row["from_site"], row["to_site"]) for row in running_lake.lines("links")] == [("Paris", "Redmond")]
    with pytest.raises(UsageError, match=r"no link from 'Redmond' to 'Paris'\. Did you mean 'Paris Redmond'"):
        remove_link(running_lake._context, "Redmond", "Paris", both=False)
    assert running_lake.run(until="2026-01-05T01:00:00Z")
    assert not running_lake._context.config_errors
    running_lake.link("Redmond", "Paris", 3, "5m", both=False)
    assert len([*running_lake.lines("links")]) == 2


# --- the command line ---

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def pfspark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """A function that runs a command in a directory with `org.toml` and returns its exit code, stdout and stderr."""
    monkeypatch.chdir(tmp_path)
    # with Spark running, a bare path would be resolved through Spark
    monkeypatch.setenv("PFSPARK_LAKE", (tmp_path / "lake").as_uri())
    monkeypatch.setattr("pfspark.cli.options.start_session", lambda is_large: no_spark())
    Path("org.toml").write_text(FILE)

    def run(*args: str) -> tuple[int, str, str]:
        code = cli.run(args)
        return code, *capsys.readouterr()

    return run


@pytest.mark.integration
def test_init_apply_and_show(pfspark: Run) -> None:
    code, out, stderr = pfspark("init", "--from", "org.toml")
    assert (code, out.count("\n+"), "main: 12 to add; folder edits at PFS1. done" in stderr) == (0, 12, True)
    code, shown, _ = pfspark("show", "--toml")
    assert code == 0
    Path("back.toml").write_text(shown)
    code, out, stderr = pfspark("apply", "back.toml", "--prune")
    assert (code, out, stderr) == (0, "", "main: 12 unchanged. nothing to do\n")
    Path("org.toml").write_text(FILE.replace('"PFS2"', '"PFS1"').replace('version = "2003"\n', ""))
    code, out, stderr = pfspark("apply", "org.toml", "--prune", "--dry-run")
    assert [*map(str.split, out.strip().splitlines()[1:])] == [
        ["~", "store", "PFS3", "version", "2003", "→", "2007"],
        ["~", "folder", "/Kept", "replicas", "PFS2", "→", "PFS1"],
    ]
    assert stderr == "main: 2 to change, 10 unchanged; folder edits at PFS1. dry run, nothing changed\n"
    code, out, _ = pfspark("apply", "org.toml", "--prune", "--json")
    records = [*map(json.loads, out.splitlines())]
    assert [record["name"] for record in records if record["what"] == "change"] == ["PFS3", "/Kept"]
    code, out, _ = pfspark("show", "--json")
    assert_declared(record := json.loads(out))
    assert record["folders"]["/Kept"]["replicas"] == "PFS1"
    code, _, stderr = pfspark("init", "--from", "org.toml")
    assert (code, "Organization 'main' already exists" in stderr and "`pfspark apply`" in stderr) == (2, True)
    code, _, stderr = pfspark("init", "--from", "org.toml", "--profile", "modern")
    assert (code, "Cannot combine --from with --profile" in stderr) == (2, True)


@pytest.mark.data_loss
def test_apply_reads_file_only_once(lake: Lake, tmp_path: Path) -> None:
    """The file may be a pipe, so the content that was planned must be the content that is applied."""
    lake.apply(tomlkit.parse(FILE))
    os.mkfifo(pipe := tmp_path / "pipe")
    with ThreadPoolExecutor(1) as other:
        written = other.submit(pipe.write_text, FILE)
        assert cli.run(["apply", str(pipe), "--prune", "--lake", lake._context.where]) == 0
        assert written.result()
    assert lake._context.all_stores() == [("main", "PFS1"), ("main", "PFS2"), ("main", "PFS3")]
    with pytest.raises(UsageError, match="No stores are declared"):
        plan_declaration(lake._context, {}, prune=True)


@pytest.mark.integration
def test_invalid_store_and_link_values_are_not_written(lake: Lake) -> None:
    lake.apply(tomlkit.parse(FILE))
    before = export_declaration(lake._context)
    with pytest.raises(UsageError, match=r"Invalid value '0:00:00'\. Use a duration greater than zero"):
        lake.store("PFS1", interval=timedelta(0))
    with pytest.raises(UsageError, match=r"The link 'Paris to Redmond' has invalid cost .*\. Use an integer"):
        lake.link("Paris", "Redmond", cost=2**63)
    with pytest.raises(UsageError, match=r"Invalid link cost -1\. Use a non-negative integer"):
        lake.link("Paris", "Redmond", cost=-1)
    assert export_declaration(lake._context) == before
    remove_link(lake._context, "Paris", "Redmond")  # a removed link has a null cost
    assert export_declaration(lake._context) != before


@pytest.mark.integration
@pytest.mark.data_loss
def test_concurrent_directory_update_is_not_overwritten(lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second of two concurrent updates of an entry is refused, because it is based on the earlier row."""
    lake.apply(tomlkit.parse(FILE))
    other = Lake.open(Path(lake._context.where).as_uri(), no_spark)
    plan = plan_declaration(lake._context, {"policy": {"conflict": 1}, "stores": {"PFS1": {"preferred": True}}})
    update_options(other._context, {"conflict": 2})
    other.store("PFS1", interval="20m")
    before = export_declaration(other._context)
    with pytest.raises(RefusedError, match=r"The organization 'main' was changed by another writer\. Review it"):
        commit_plan(lake._context, plan)
    append = lake._context.tables.writer.append

    def append_after_other(*rows: Any, **kwargs: Any) -> None:
        other.store("PFS1", schedule="never")
        append(*rows, **kwargs)

    with (
        monkeypatch.context() as meanwhile,
        pytest.raises(RefusedError, match="The store 'PFS1' was changed by another writer"),
    ):
        meanwhile.setattr(lake._context.tables.writer, "append", append_after_other)
        lake.store("PFS1", preferred=True)
    assert export_declaration(lake._context)["stores"]["PFS1"] == {**before["stores"]["PFS1"], "schedule": "Never"}
    lake.store("PFS1", preferred=True)
    other.store("PFS2", preferred=True)  # updates of different entries do not conflict
    lake.store("PFS3", preferred=True)
    assert all(settings["preferred"] for settings in export_declaration(lake._context)["stores"].values())


@pytest.mark.integration
def test_show_escapes_invisible_characters(lake: Lake, capsys: pytest.CaptureFixture[str]) -> None:
    """Zero-width, bidirectional and line-breaking characters must survive, or the output would describe another organization."""
    lake.apply(tomlkit.parse(FILE) | {"folders": {"/So\u00adft": {"description": "two\u2028lines \u200f\x85"}}})
    capsys.readouterr()
    assert cli.run(["show", "--lake", lake._context.where]) == 0
    shown = capsys.readouterr().out
    assert not UNSAFE_CHARACTERS.search(shown.replace("\n", ""))
    assert tomlkit.parse(shown)["folders"]["/So\u00adft"]["description"] == "two\u2028lines \u200f\x85"
    assert plan_declaration(lake._context, tomlkit.parse(shown), prune=True).is_empty


@pytest.mark.parametrize(
    ("text", "code", "message"),
    [
        (FILE.replace("sites", "cites"), 1, "org.toml: links 1: Unknown key 'cites'"),
        ('profile = "modem"', 2, "Did you mean 'modern'"),
        ("policy.intervall = '5m'", 2, "Did you mean 'interval'"),
        ('stores.PFS1.site = "A"\n[folders."/Sales/West"]', 2, "/Sales"),
        ('stores.PFS1 = {site = "A", retired = true}\n[folders."/Sales"]\nreplicas = ["PFS1"]', 1, "only retired stores"),
    ],
)
def test_invalid_file_creates_no_lake(pfspark: Run, tmp_path: Path, text: str, code: int, message: str) -> None:
    Path("org.toml").write_text(text)
    exit_code, _, stderr = pfspark("init", "--from", "org.toml")
    assert (exit_code, message in stderr, (tmp_path / "lake").exists()) == (code, True, False), stderr


@pytest.mark.integration
def test_folder_named_like_hierarchy_id_needs_slash(lake: Lake) -> None:
    """Without the slash, `1-1` is the hierarchy in every query, and the hierarchy accepts no posts."""
    lake.apply({"name": "main", "stores": {"PFS1": {"site": "Redmond"}}, "folders": {"/1-1": {}, "/Sales": {}}})
    with pytest.raises(UsageError, match="Unknown folder '1-1' at PFS1"):
        lake.post("PFS1", "1-1", b"text")
    lake.post("PFS1", "/1-1", b"text")
    lake.post("PFS1", "Sales", b"text")


@pytest.mark.integration
def test_values_that_a_file_cannot_express_are_rejected(pfspark: Run, lake: Lake) -> None:
    """This guarantees that the output of `show` can be applied."""
    for args, message in (
        (("store", "add", "PFS1", "--site", "A", "--interval", "40000d"), "Use a duration of at most 36500d"),
        (("store", "add", "PFS1", "--site", "A", "--interval", "0m"), "Use a duration greater than zero"),
        (("link", "A", "B", "--delay", "999999d999999h"), "Use a duration of at most 36500d"),
    ):
        code, _, stderr = pfspark(*args)
        assert (code, message in stderr) == (2, True), stderr
    lake.apply({"name": "main"})
    for days in (-1, 0, 40_000):
        with pytest.raises(UsageError, match="Use a"):
            lake.store("PFS9", "Redmond", interval=timedelta(days=days))
    lake.store("PFS8", "Redmond", interval=timedelta(days=36_500))
    lake.store("PFS9", "Paris")
    for days in (-1, 40_000):
        with pytest.raises(UsageError, match="Use a"):
            lake.link("Redmond", "Paris", delay=timedelta(days=days))
    lake.link("Redmond", "Paris", delay=timedelta(days=36_500))
    assert plan_declaration(lake._context, export_declaration(lake._context)).is_empty


@pytest.mark.parametrize("args", [["init"], ["init", "--from", "org.toml"]])
def test_undecodable_organization_name_creates_no_lake(pfspark: Run, tmp_path: Path, args: list[str]) -> None:
    """Command-line bytes that are not valid UTF-8 arrive as lone surrogates."""
    code, _, stderr = pfspark(*args, "--org", "\udcff")
    assert (code, "Use valid UTF-8 text" in stderr, (tmp_path / "lake").exists()) == (2, True, False), stderr


@pytest.mark.integration
def test_empty_names_are_rejected(pfspark: Run, tmp_path: Path) -> None:
    """An empty organization, profile or replica name, as from an unset shell variable, does not select the default."""
    for args in (["init"], ["init", "--from", "org.toml"]):
        assert pfspark(*args, "--org", " ") == (2, "", "pfspark: organization: Invalid value ' '. Use a non-empty string.\n")
    code, _, stderr = pfspark("init", "--profile", "")
    assert (code, "Unknown profile ''" in stderr, (tmp_path / "lake").exists()) == (2, True, False)
    code, out, _ = pfspark("init", "--from", "org.toml", "--json")
    assert (code, {json.loads(record)["what"] for record in out.splitlines()}) == (0, {"add"})
    assert pfspark("apply", "org.toml", "--org", "") == (
        2,
        "",
        "pfspark: organization: Invalid value ''. Use a non-empty string.\n",
    )
    code, _, stderr = pfspark("folder", "create", "/New", "--store", "PFS1", "--replicas", "")
    assert (code, "Unknown store '' in organization 'main'" in stderr) == (2, True)
    code, _, stderr = pfspark("org", "set", "--profile", "")
    assert (code, "Unknown profile ''" in stderr) == (2, True)
    pfspark("init", "--org", "other")  # with several organizations, `--org` selects one
    code, _, stderr = pfspark("apply", "org.toml", "--org", "other", "--dry-run")
    assert (code, "other: 11 to add" in stderr) == (0, True)


@pytest.mark.integration
def test_option_link_and_suspend_commands(pfspark: Run, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    pfspark("init", "--from", "org.toml")
    code, out, _ = pfspark("org", "set", "interval=5m", "relay_status=true")
    assert (code, out) == (0, "")
    code, out, _ = pfspark("org", "show", "--json")
    records = {record["option"]: record for record in map(json.loads, out.splitlines())}
    for record in records.values():
        assert_declared(record)
    assert [name for name, record in records.items() if record["differs"]] == [
        "backfill_timeouts_local",
        "backfill_timeouts_remote",
    ]
    assert (records["backfill_timeouts_local"]["value"], records["interval"]["value"]) == ("1m 2m 3m", "5m")
    code, _, stderr = pfspark("org", "set")
    assert (code, "Specify NAME=VALUE or --profile" in stderr) == (2, True)
    assert pfspark("org", "set", "backfill_timeouts.local=1m 2m 3m")[0] == 0  # the dotted form, as in files and `whatif`
    code, _, stderr = pfspark("org", "set", "intervall=5m")
    assert (code, "Did you mean 'interval'" in stderr) == (2, True)
    assert pfspark("org", "set", "--profile", "exchange_2003")[0] == 0
    assert "suspended" not in pfspark("show")[1]
    assert [pfspark(command)[0] for command in ("suspend", "suspend")] == [0, 0]
    monkeypatch.setattr("pfspark.cli.options.start_session", lambda is_large: spark)  # `status` is a Spark query
    assert "suspended = true" in pfspark("show")[1] and "content replication is suspended" in pfspark("status")[1]
    assert pfspark("resume")[0] == 0
    assert "suspended" not in pfspark("status")[1]
    assert 'profile = "exchange_2003"\n' in (shown := pfspark("show")[1])
    assert "suspended" not in shown
    assert pfspark("link", "--cost", "7", "Paris", "Redmond", "--one-way")[0] == 0
    records = [json.loads(record) for record in pfspark("link", "list", "--json")[1].splitlines()]
    assert [(record["from_site"], record["cost"], record["delay_s"]) for record in records] == [
        ("Paris", 7, 0),
        ("Redmond", 3, 300),
    ]
    assert pfspark("link", "remove", "Paris", "Redmond")[0] == 0
    assert pfspark("link", "list")[2] == "no links\n"
    code, _, stderr = pfspark("store", "add", "PFS4", "--site", "Oslo")
    assert [record.split(",")[0] for record in stderr.splitlines()] == [
        f"Site {site} has no links" for site in ("Oslo", "Paris", "Redmond")
    ]
    code, _, stderr = pfspark("folder", "show", "/Sales")
    assert (code, stderr) == (0, "The folder is pending. Run `pfspark round` to create it.\n")
