"""Tests of detecting a changed merge policy and of rebuilding trees."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pytest

from pfspark.config.resources import conf_folder
from pfspark.model.constants import NAME, WHOLE_OBJECT
from pfspark.replication.recovery import follow_merge_policy
from pfspark.replication.state import ReplicationState, organizations
from pfspark.replication.tree_rebuild import outdated
from pfspark.sim import initial_state
from pfspark.sim.scenario import parse
from pfspark.spark.data.relation import Relation
from tests.support.arrow_tables import arrow_state
from tests.support.frames import values

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

pytestmark = pytest.mark.exhaustive

TREES = """
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "1h"
[policy]
hierarchy_merge = "{merge}"
[stores.PFS1]
site = "Redmond"
[stores.PFS2]
site = "Paris"
[folders."/Sales"]
[folders."/Sales/2025"]
replicas = ["PFS2"]
age_limit = "7d"
"""


def test_outdated_finds_trees_built_with_the_other_policy(spark: SparkSession) -> None:
    """Each store is checked, because one may have been restored. An organization without folders is never outdated."""
    trees = {
        "a": {"PFS1": [NAME], "PFS2": [NAME]},
        "b": {"PFS1": [NAME, WHOLE_OBJECT]},
        "c": {"PFS1": [NAME, WHOLE_OBJECT], "PFS2": [NAME]},
    }
    rows = [(org, store, name) for org, stores in trees.items() for store, names in stores.items() for name in names]
    tree = pa.table([*map(pa.array, zip(*rows, strict=True))], names=["org", "store", "property"])

    def found(merge: str) -> set[str]:
        by_object = organizations("abcd" if merge == "object" else "")
        others = outdated(Relation.of(tree, "org string, store string, property string").node, by_object=by_object.node)
        return {org for (org,) in values(spark, others, "org")}

    assert found("object") == {"a", "c"}
    assert found("property") == {"b", "c"}


@pytest.mark.parametrize("merge", ["object", "property"])
def test_initial_tree_equals_the_rebuilt_tree(spark: SparkSession, merge: str) -> None:
    """A simulation therefore needs no rebuild before its first round."""
    scenario = parse(TREES.format(merge=merge), "trees", conf_folder())
    state = ReplicationState(spark, initial_state.build(scenario))
    follow_merge_policy(state, {scenario.name: merge})
    assert state.take_unsaved() == {}

    def snapshot() -> dict[str, list[Any]]:
        return {
            name: sorted(map(repr, arrow_state(state)[name].to_pylist()))
            for name in ("folder_properties", "hierarchy", "replica_lists")
        }

    initial = snapshot()
    follow_merge_policy(state, {scenario.name: "property" if merge == "object" else "object"})
    assert snapshot() != initial
    follow_merge_policy(state, {scenario.name: merge})
    assert snapshot() == initial
    assert sum(WHOLE_OBJECT in row for row in initial["folder_properties"]) == 4 * (merge == "object")
