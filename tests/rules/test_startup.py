"""The replicas and tasks of a store that starts for the first time."""

import pytest

from pfspark.model.units import parse_time
from pfspark.rules import startup
from tests.support.frames import frame_of

NOW = parse_time("2026-01-05T00:00:00Z")


@pytest.mark.rule("R86")
def test_new_store_gets_a_hierarchy_replica_and_requests_status(spark):
    """The first store of an organization has nobody to ask, and a retired store does not start."""
    rows = [("grown", "old", False), ("grown", "new", False), ("grown", "retired", True), ("founded", "first", False)]
    stores = frame_of(spark, rows, "org string, store string, retired boolean")
    nobody = frame_of(spark, [], "org string, store string")
    inputs = {
        "hierarchies": frame_of(spark, [("grown", "old")], "org string, store string"),
        "clocks": frame_of(spark, [("grown", NOW), ("founded", NOW)], "org string, now timestamp"),
    }
    floors = frame_of(spark, [("grown", 2)], "org string, life bigint")

    replicas = startup.new_hierarchy_replicas(stores, floors=floors, **inputs).select("store", "folder", "life")
    assert sorted(map(tuple, replicas.collect())) == [("first", "1-1", 1), ("new", "1-1", 3)]
    requests = startup.join_requests(stores, remote=nobody, reactivated=nobody, **inputs).select("store", "folder", "why")
    assert [*map(tuple, requests.collect())] == [("new", "1-1", "ask")]
