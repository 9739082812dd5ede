"""Programs that use the released names of the state tables, such as `mail` for `in_flight`, keep working."""

from __future__ import annotations

from dataclasses import fields, replace
from importlib import import_module
from types import SimpleNamespace

import pytest

from pfspark.config.resources import conf_folder
from pfspark.lake import Lake
from pfspark.model import schemas
from pfspark.replication.state import SCHEMAS, ReplicationState
from pfspark.sim import player
from pfspark.sim.scenario import read
from pfspark.spark.data.conversion import input_schema, schema_of
from pfspark.spark.data.relation import Relation

STORED = {
    "folders": "hierarchy", "tree": "folder_properties", "lists": "replica_lists", "array": "backfill_array",
    "mail": "in_flight", "deferred": "deferred_edits", "contacts": "peer_contacts", "lives": "peer_incarnations",
}  # fmt: skip
RENAMED = STORED | {"letters": "in_flight_statuses", "taken": "ingested_edit_ids"}
RELEASED_INPUTS = [
    "stores", "links", "conditions", "faults", "edits", "taken", "changes", "mail", "letters", "tree", "folders", "lists",
    "replicas", "state", "array", "agenda", "contacts", "lives", "remote", "confirmed", "floors",
]  # fmt: skip
RELEASED_OUTPUTS = [
    "changes", "messages", "receipts", "state", "replicas", "backfill", "named", "agenda", "tree", "folders", "lists", "array",
    "dirty", "contacts", "lives", "violations",
]  # fmt: skip


def state_of(rows=None):
    return ReplicationState(lambda: pytest.fail("Spark is not needed"), rows)


def orgs(table):
    return table["org"].to_pylist()


def scenario():
    [found] = read([conf_folder() / "scenarios" / "post_and_replicate.toml"], conf_folder())
    return found


def test_stored_names_are_still_mapped():
    assert schemas.STORED_AS == import_module("pfspark.tables").STORED_AS == STORED
    assert tuple(schemas.STORED_AS.values()) == schemas.STATE_TABLES


@pytest.mark.parametrize("released", sorted(RENAMED.keys() - {"deferred", "taken"}))
def test_released_name_selects_the_view(released):
    tables, current = import_module("pfspark.tables"), RENAMED[released]
    assert released in tables.VIEWS and released not in tables.TABLES
    assert tables.VIEWS[released] is tables.VIEWS.get(released) is tables.EVERY[released] is tables.VIEWS[current]
    assert schema_of(released) == input_schema(current) == SCHEMAS[released]
    assert schema_of(current).names == [*schema_of(released).names, *(("deleted", "round") if released in STORED else ())]


def test_unknown_view_is_missing():
    views = import_module("pfspark.tables").VIEWS
    for name in ("post", "taken"):
        assert name not in views and views.get(name, "default") == "default"
        with pytest.raises(KeyError, match=name):
            views[name]


@pytest.mark.parametrize(("released", "current"), RENAMED.items())
def test_state_methods_take_released_names(released, current):
    def rows(org):
        return Relation.of([{"org": org}], SCHEMAS[current])

    state = state_of({released: [{"org": "created"}]})
    state.append(released, rows("appended"))
    assert state.table(released) is state.table(current)
    assert orgs(state.relation(released).rows) == ["created", "appended"]
    state.replace(released, rows("replaced"))
    assert orgs(state.relation(current).rows) == ["replaced"]
    state.load_from(released, lambda: rows("loaded"))
    state.reload_from(released, lambda: rows("reloaded"))
    assert orgs(state.relation(current).rows) == ["reloaded"]
    state.replace(current, ())
    state.update({released: rows("updated")})
    assert orgs(state.relation(current).rows) == ["updated"]
    assert [*state.take_unsaved()] == [current] * (released in STORED)


def test_state_tables_list_released_names_and_take_both():
    tables = state_of({"in_flight": [{"org": "o"}]}).tables
    assert [*tables] == RELEASED_INPUTS and "in_flight" in tables and "deferred" not in tables
    assert orgs(dict(tables)["mail"]) == orgs(tables["in_flight"]) == orgs(tables.relation("mail").rows) == ["o"]
    for name in ("mail", "in_flight"):
        assert orgs(state_of({**tables, name: [{"org": "p"}]}).tables["mail"]) == ["p"]


@pytest.mark.parametrize(
    ("name", "released"), [("World", RELEASED_INPUTS), ("Results", RELEASED_OUTPUTS), ("Trees", ["tree", "folders", "lists"])]
)
def test_round_data_takes_released_field_names(name, released):
    cls = getattr(import_module("pfspark.world"), name)
    data = cls(**{each: each for each in released})
    assert data == cls(*released)
    assert [getattr(data, each) for each in released] == released
    assert [each.name for each in fields(cls)] == [RENAMED.get(each, each) for each in released]
    assert replace(data, tree="new").folder_properties == replace(data, folder_properties="new").tree == "new"


def test_record_callbacks_get_released_keys(spark):
    initial, rounds = [], []
    record = SimpleNamespace(begin=initial.append, round=lambda turns, edits, made, due, suspended: rounds.append(made))
    next(player.play([scenario()], spark, record))
    [rows] = initial
    assert rows["tree"] and dict(rows)["tree"] is rows["folder_properties"] and rows["mail"] == []
    assert all([*made][: len(RELEASED_OUTPUTS)] == RELEASED_OUTPUTS for made in rounds)
    assert "deleted" in rounds[-1]["in_flight"].column_names and "deleted" not in rounds[-1]["tree"].column_names


def test_round_result_and_plans_keep_their_keys(gap_lake_path, spark):
    with Lake.open(gap_lake_path, spark) as lake:
        plans = lake.explain_round("2026-01-08")
        result = lake.round("2026-01-08")
        made, world = dict(result.made), dict(result.world)
        assert result.world["backfill_array"] == world["array"]
    assert [[*plan["inputs"]] for plan in plans] == [
        ["reports", "holders", "incarnations", "stores", "held", "carried", "array", "replicas", "clock"],
        ["missing", "gives", "stores", "links", "contacts", "clock"],
    ]
    assert [*world] == RELEASED_INPUTS and made.keys() >= {*RELEASED_OUTPUTS} - {"named"}
    assert made["array"]["attempt"].to_pylist() == world["array"]["attempt"].to_pylist() == [1]
    assert made["backfill_array"].column_names == [*made["array"].column_names, "deleted"]
    assert "0x8" in world["mail"]["type"].to_pylist()
