"""Two hosts with catalog lakes replicate tables along the code path of serverless compute, where each query takes a second."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.support import compute
from tests.support.processes import environment

MAX_QUERIES = {"sending pass": 30, "sending round": 30, "pulling round": 40, "writing pass": 28, "idle pass": 10}
"""The limits for one changed row. Each has two to spare: a new cycle takes a commit, and a slow step another check."""


def run_script(service, name, *arguments, kind="serverless"):
    command = compute.command(kind, service, Path(compute.__file__).with_name(name), *arguments)
    done = subprocess.run(command, env=environment(), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-5000:]
    print(done.stdout)
    return json.loads(done.stdout.splitlines()[-1])


@pytest.fixture(scope="module")
def seen(service):
    return run_script(service, "catalog_hosts.py")


@pytest.fixture(scope="module")
def copied(service, request):
    """The observations of `catalog_schema.py`. The table `orders` and code generation are added if a selected test needs them."""
    if any("orders" in item.fixturenames for item in request.session.items if item.path == request.path):
        return run_script(service, "catalog_schema.py", "orders")
    return run_script(service, "catalog_schema.py", kind="interpreting")


@pytest.fixture
def orders(copied):
    return copied["orders"]


@pytest.mark.integration
def test_table_of_a_schema_is_copied_and_updated(copied):
    assert copied["results"] == [{"rows_sent": 3}, {"rows_written": 3}, {"rows_sent": 1}, {"rows_written": 1}]
    assert copied["rows"] == [[0, "old", "[1]"], [1, "new", "[1]"], [2, "old", "[1]"]]


@pytest.mark.exhaustive
def test_single_table_is_copied_and_updated(seen):
    assert seen["counts"] == [{"pulled": 3}, {"pushed": 3}, {"pulled": 1, "known": 2}, {"pushed": 1, "known": 2}, {"known": 3}]
    assert seen["rows"] == [[0, "old", "[1]"], [1, "new", "[1]"], [2, "old", "[1]"]]


@pytest.mark.exhaustive
@pytest.mark.parametrize("step", MAX_QUERIES)
def test_changed_row_takes_few_queries(seen, step):
    assert 0 < seen["queries"][step] <= MAX_QUERIES[step], seen["queries"]


@pytest.mark.exhaustive
def test_schema_is_replicated_and_an_unchanged_table_takes_one_query(seen):
    assert seen["results"] == [{"events": {"rows_sent": 2}}, {"events": {"rows_written": 2}}, {}, {}]
    assert seen["events"] == [["click", 1], ["click", 1]]
    assert seen["queries"]["idle call"] - seen["queries"]["idle call without a table"] == 1, seen["queries"]


@pytest.mark.exhaustive
def test_tables_and_conflicts_are_listed_by_name(seen):
    assert seen["tables"] == [[f"{seen['schema']}.events", [], 2, 0], [f"{seen['schema']}.products", ["id"], 3, 1]]
    assert seen["conflicts"] == [[0, "eu", "eu"]]


@pytest.mark.exhaustive
def test_loser_is_shown_beside_the_winner_and_kept(seen):
    assert seen["settled"] == [["eu", "us", ["v"]], 1, {"products": {"rows_written": 1}}]


@pytest.mark.exhaustive
def test_wait_reads_the_other_lake_as_a_share(seen):
    """At first, the other site excludes `events` and lacks an update of `products`."""
    assert seen["lacking"] == [["eu", False, False], ["eu", False, True]]
    assert seen["arrived"] == [[True, 0], [True, 1]]


@pytest.mark.exhaustive
def test_large_tables_store_only_the_records_of_changed_rows_and_erase_their_values(service):
    seen = run_script(service, "catalog_large_tables.py")
    *results, verified_eu, verified_us = seen["results"]
    assert verified_eu == verified_us and [[*each] for each in verified_us.values()] == [["checksum"]] * 2
    assert results == [
        {name: {"rows_sent": 100_000} for name in ("keyed", "log")},
        {name: {"rows_written": 100_000} for name in ("keyed", "log")},
        {"keyed": {"rows_sent": 1}, "log": {"rows_sent": 1, "deletions_sent": 1}},
        {"keyed": {"rows_written": 1}, "log": {"rows_written": 1, "rows_removed": 1}},
        *[{"keyed": {}, "log": {}}] * 2,
    ]
    assert seen["erasure"] == [[2, 2], [0, 2], [0, 2]]
    assert (seen["differing"], seen["records"]) == ([0, 0], [3, 3])


@pytest.mark.exhaustive
def test_declared_sites_writers_and_columns_hold(service):
    seen = run_script(service, "catalog_sharing.py")
    assert seen["results"] == [{"rows_sent": 1}, {"rows_written": 1}, {}, {"rows_sent": 1}, {"rows_written": 1}, *[{}] * 4]
    assert seen["rows"] == {"eu": [[1, "DE", "secret"]], "us": [[1, "DE"]]} and seen["records"] == 0


@pytest.mark.exhaustive
def test_copy_has_the_types_defaults_and_constraints_of_its_source(orders):
    assert not any(orders["problems"]) and orders["refused"] == [True, True, False]
    assert orders["rows"] == [[code, "2026-01-05 12:00:00", 7] for code in ("AB  ", "CD  ")]
