"""Names, signatures, commands and flags of earlier versions keep working."""

from __future__ import annotations

import inspect
import pkgutil
import re
from abc import ABC
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta
from importlib import import_module
from operator import attrgetter
from pathlib import Path

import pytest

import pfspark
from pfspark import cntext
from pfspark.aliases import ALIASES, RENAMED_ARGUMENTS
from pfspark.cli import run
from pfspark.config.resources import conf_folder
from pfspark.errors import DamageError, OtherWriterError, UsageError
from pfspark.lake import Lake
from pfspark.replication.advance import advance
from pfspark.replication.state import ReplicationState
from pfspark.sim.player import Played
from pfspark.sim.run_state import ScenarioRun
from pfspark.sim.scenario import FOLDER_PROPERTIES, Folder, read
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.tables import Tables
from tests.support.processes import python
from tests.support.public_api import current, describe, incompatibilities, recorded, resolve


def test_recorded_api_is_still_supported() -> None:
    entries = recorded()
    assert {"pfspark:Lake.post", "pfspark round"} <= {name for name, _ in entries}
    problems = {f"{name} {problem}" for name, entry in entries for problem in incompatibilities(entry, current(name))}
    assert not problems, "\n".join(sorted(problems))


@pytest.mark.parametrize(
    ("alias", "target"),
    [
        ("pfspark.cnset:line", "pfspark.cnset:coverage"),
        ("pfspark.edge.cli:main", "pfspark.cli:main"),
        ("pfspark.edge.runner:Played", "pfspark.replication.round_result:RoundResult"),
        ("pfspark.tables:VIEWS", "pfspark.model.state_schemas:VIEWS"),
        ("pfspark.edge.report:picture", "pfspark.edge.pictures:picture"),
    ],
)
def test_alias_resolves_to_its_target(alias: str, target: str) -> None:
    assert resolve(alias) is resolve(target)


def test_every_alias_has_an_existing_target(tmp_path: Path) -> None:
    tables = Tables(pytest.fail, f"file:{tmp_path}")
    for alias, targets in ALIASES.items():
        if alias.startswith("storage.backends.backend:Backend.") and targets.startswith("."):  # a member of one of its parts
            assert getattr(tables, alias.rpartition(".")[2]) == attrgetter(targets[1:])(tables), alias
        elif targets.startswith("."):
            source = inspect.getsource(resolve(f"pfspark.{alias.rpartition('.')[0]}"))
            assert re.search(rf"^    (def )?{targets[1:]}[:(]|^        self\{targets}\b", source, re.MULTILINE), alias
        elif alias.startswith("lake:Lake.") or "=" in targets:  # adapted, so not the same object
            assert resolve(f"pfspark.{alias}").__doc__ == resolve(f"pfspark.{targets.split()[0]}").__doc__ is not None
        elif ":" in alias:
            assert resolve(f"pfspark.{alias}") is resolve(f"pfspark.{targets}")
        else:
            names = {name for target in targets.split() for name in getattr(import_module(f"pfspark.{target}"), "__all__", ())}
            assert names <= set(dir(import_module(f"pfspark.{alias}")))


def test_former_storage_methods_take_their_released_arguments(tmp_path: Path) -> None:
    tables = Tables.create(pytest.fail, f"file:{tmp_path}/lake")
    rows = tables.conform("content", rows_of("content", [{"hash": "1", "size": 1, "body": b"1"}]), None)
    tables.append_with_delta_rs("content", rows, None)
    assert [tables.append_once("content", rows, "job", 1) for _ in range(2)] == [True, False]
    assert tables.count("content") == 2 and tables.local_path("content") == tmp_path / "lake" / "content"
    assert tables.contains(tables) and not tables.contains(Tables(pytest.fail, f"file:{tmp_path}"))
    tables.check_ledger_rollback()
    with pytest.raises(OtherWriterError):
        tables.require_writer_role(2)


def test_aliases_hide_no_current_module() -> None:
    current_modules = {module.name for module in pkgutil.walk_packages(pfspark.__path__, "pfspark.")}
    assert current_modules.isdisjoint(f"pfspark.{alias}" for alias in ALIASES)


def test_released_import_forms_work_in_a_new_process() -> None:
    script = """
import pfspark.edge.config
from pfspark import settings, words
from pfspark.edge import session
from pfspark.words import *
print(pfspark.edge.config.conf_folder().name, words.MessageType is MessageType, Standing.ACTIVE, session.open_session.__name__)
"""
    assert python(script).stdout == "conf True active open_session\n"


def test_former_method_is_callable_but_not_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(ALIASES, "replication.state:ReplicationState.lookup", "replication.state:ReplicationState.table")
    state = ReplicationState(lambda: pytest.fail("Spark is not needed"))
    assert state.lookup("edits") is ReplicationState.lookup(state, "edits") is state.table("edits")
    assert state.play.__func__ is advance
    assert {"lookup", "play"}.isdisjoint(dir(state))
    with pytest.raises(AttributeError, match="'ReplicationState' has no attribute 'missing'"):
        _ = state.missing


FORMER_MEMBERS = {alias.removeprefix("lake:Lake.") for alias in ALIASES if alias.startswith("lake:Lake.")}


@pytest.fixture
def lake(tmp_path: Path) -> Lake:
    lake = Lake.create(tmp_path)
    lake.organization(profile="modern")
    lake.store("PFS1", "Redmond")
    return lake


def test_released_lake_members_resolve_on_instances(lake: Lake) -> None:
    """`test_recorded_api_is_still_supported` checks them on the class."""
    entries = [(name.removeprefix("pfspark:Lake."), entry) for name, entry in recorded() if name.startswith("pfspark:Lake.")]
    assert len(FORMER_MEMBERS) > 30 and {name for name, _ in entries} > FORMER_MEMBERS
    assert {name: [*incompatibilities(entry, describe(getattr(lake, name)))] for name, entry in entries if "named" in entry} == {
        name: [] for name, entry in entries if "named" in entry
    }
    assert FORMER_MEMBERS.isdisjoint(dir(lake))


def test_former_lake_properties_are_read(lake: Lake, tmp_path: Path) -> None:
    assert (lake.where, lake.organizations, lake.unfit) == (str(tmp_path), ["main"], {})
    assert Lake.where.fget(lake) == lake.where


def test_former_lake_methods_take_their_released_keywords(lake: Lake) -> None:
    plan = lake.plan(said={"stores": {"PFS2": {"site": "Paris"}}}, called="settings")
    Lake.carry_out(lake, made=plan)
    assert lake.stores_by_name() == Lake.stores_by_name(lake) == [("main", "PFS1"), ("main", "PFS2")]
    with pytest.raises(TypeError, match="'made'"):
        lake.carry_out(plan=plan)


def test_former_lake_methods_check_argument_types(lake: Lake) -> None:
    with pytest.raises(UsageError, match=r"Invalid value '5' for Lake.last_edits\(most=…\). Use an integer."):
        lake.last_edits("5")
    with pytest.raises(UsageError, match=r"Invalid value 1 for Lake.accepted\(edits=…\). Use a string."):
        Lake.accepted(lake, "post:1", 1)


@pytest.mark.exhaustive
def test_former_record_methods_agree_with_the_dataframes(gap_lake: Lake) -> None:
    [record], [row] = gap_lake.why_lines(), gap_lake.why().toArrow().to_pylist()
    assert (row["item"], row["cause"]) == (record["item"], record["cause"]) == ("PFS2:1", "waiting_to_ask")
    assert row["next"]["at"] == datetime.fromisoformat(record["next"]["at"])
    differences = gap_lake.diff(1).where("folder = '/Sales'").select("store", "what", "after").collect()
    assert differences == [(each["store"], each["what"], each["after"]) for each in gap_lake.diff_lines(1, folder="/Sales")] != []


def test_former_lake_members_work_in_a_subclass(lake: Lake) -> None:
    class Custom(Lake, ABC):
        def suspend(self) -> str:
            Lake.suspend(self)
            return "suspended"

    for opened in (Custom.examine(lake.where), Custom.open(lake.where).examine(where=lake.where)):
        assert type(opened) is Custom and opened.suspend() == "suspended"


def test_former_attributes_are_readable(tmp_path: Path) -> None:
    with Lake.create(tmp_path) as lake:
        lake.organization(profile="modern")
        lake.store("PFS1", "Redmond")
        reader = lake.answers(as_of=1)
        snapshot = reader.snapshot
        assert snapshot.people is snapshot.user_table_versions and snapshot.people["edits"] == 0
        assert (snapshot.void, snapshot.as_found, snapshot.tables.folder) == (frozenset(), False, tmp_path)
        assert snapshot.is_at_hand("edits") and snapshot.untouched("changes")
        assert lake.answers().views["main"].members == ["PFS1"]
        assert {"people", "void", "is_at_hand"}.isdisjoint(dir(snapshot))


def test_former_method_accepts_its_former_keywords() -> None:
    [scenario] = read([conf_folder() / "scenarios" / "post_and_replicate.toml"], conf_folder())
    simulation = ScenarioRun(scenario)
    assert (simulation.place, simulation.to_come) == (-1, list(scenario.steps))
    assert simulation.take_steps(place=1000) == list(scenario.steps)
    assert (simulation.place, simulation.to_come) == (1000, [])


@pytest.mark.parametrize("name", [name for name in RENAMED_ARGUMENTS if not name.startswith("model.")])
def test_renamed_arguments_match_their_function(name: str) -> None:
    """`tests/test_table_aliases.py` covers the classes whose fields are tables."""
    function, keywords = resolve(f"pfspark.{name}"), RENAMED_ARGUMENTS[name]
    parameters = inspect.signature(function).parameters.keys()
    assert function.released_keywords == keywords
    assert parameters >= {*keywords.values()} and parameters.isdisjoint(keywords)


@pytest.mark.filterwarnings("error")
def test_renamed_arguments_work_under_both_names(lake: Lake) -> None:
    assert cntext.label("PFS1", life=2) == cntext.label("PFS1", incarnation=2) == "PFS1~2"
    assert DamageError(said="lost", table="t", file="f").args == DamageError(message="lost", table="t", file="f").args
    lake.apply(said={"stores": {"PFS2": {"site": "Redmond"}}})
    lake.apply(document={"stores": {"PFS3": {"site": "Redmond"}}})
    assert [store for _, store in lake.stores_by_name()] == ["PFS1", "PFS2", "PFS3"]
    with pytest.raises(TypeError, match="got both 'incarnation' and its former name 'life'"):
        cntext.label("PFS1", life=2, incarnation=3)


@pytest.mark.parametrize("keyword", ["cut", "disconnected"])
def test_renamed_argument_is_type_checked(lake: Lake, keyword: str) -> None:
    with pytest.raises(UsageError, match=r"Invalid value 'PFS1' for Lake.round\(disconnected=…\)"):
        lake.round(**{keyword: "PFS1"})


def test_renamed_field_can_be_passed_read_and_replaced() -> None:
    result = Played({}, made="first")
    assert result == Played({}, outputs="first") and result.made == "first"
    assert replace(result, made="second").outputs == replace(result, outputs="second").made == "second"


def test_link_defaults_to_the_set_subcommand(tmp_path: Path) -> None:
    """The golden file records the flags of `link SITE SITE` under `link set`."""
    with Lake.create(tmp_path) as lake:
        lake.organization(profile="modern")
        lake.store("PFS1", "Redmond")
        lake.store("PFS2", "Paris")
    assert run(["link", "Redmond", "Paris", "--cost", "10", "--lake", str(tmp_path)]) == 0
    with Lake.open(tmp_path) as lake:
        assert {link["cost"] for link in lake.lines("links")} == {10}


def test_folder_property_parsers() -> None:
    assert FOLDER_PROPERTIES["age_limit"]("2d") == timedelta(days=2)
    assert FOLDER_PROPERTIES["note"]("archived") == "archived"


def test_folder_properties_are_keywords_and_attributes() -> None:
    properties = {"schedule": "Always", "size_limit": 100, "age_limit": timedelta(days=1), "conflict": 0}
    folder = Folder("/Sales", ("PFS1",), **properties)
    assert folder == Folder("/Sales", ("PFS1",), properties)
    assert {name: getattr(folder, name) for name in properties} == properties
    assert replace(folder, size_limit=5).properties == properties | {"size_limit": 5}


@pytest.mark.parametrize(("intervals", "count"), [(0, 1), (2, 3), (2.5, 3)])
def test_scenario_rounds_stop_at_the_end(intervals: float, count: int) -> None:
    [scenario] = read([conf_folder() / "scenarios" / "post_and_replicate.toml"], conf_folder())
    rounds = replace(scenario, end=scenario.start + intervals * scenario.interval).rounds()
    assert [(time - scenario.start) / scenario.interval for time in rounds] == list(range(count))


@pytest.mark.parametrize("name", ["pfspark.missing:main", "pfspark:Lake.missing", "pfspark store missing"])
def test_removal_is_detected(name: str) -> None:
    assert list(incompatibilities({}, current(name))) == ["was removed"]


@pytest.mark.parametrize(
    ("changed", "compatible"),
    [
        pytest.param(lambda a, b=0, d=0, *, c=0, e=0: None, True, id="optional parameters added"),
        pytest.param(lambda a=0, b=0, c=0: None, True, id="parameters relaxed"),
        pytest.param(lambda a, b=0: None, False, id="keyword removed"),
        pytest.param(lambda x, b=0, *, c=0: None, False, id="renamed"),
        pytest.param(lambda b=0, a=0, *, c=0: None, False, id="reordered"),
        pytest.param(lambda a, b, *, c=0: None, False, id="default removed"),
        pytest.param(lambda a, *, b=0, c=0: None, False, id="made keyword-only"),
        pytest.param(lambda a, /, b=0, *, c=0: None, False, id="made positional-only"),
        pytest.param(lambda a, b=0, *, c=0, d: None, False, id="required parameter added"),
    ],
)
def test_signature_change_is_classified(changed: Callable[..., None], compatible: bool) -> None:
    problems = list(incompatibilities(describe(lambda a, b=0, *, c=0: None), describe(changed)))
    assert (not problems) == compatible
