"""pfspark as a Spark Connect client, which has its own DataFrame class. test_connect_features.py covers catalog lakes."""

from __future__ import annotations

import json
import os
import pickle
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest import mock
from uuid import uuid4

import pytest

from pfspark.config.resources import conf_folder
from pfspark.lake import Lake
from pfspark.lake.diagnostics import why_records
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from pfspark.spark.session import open_session
from tests.support import cluster
from tests.support.connect import FOR_SMALL_LAKES
from tests.support.golden_lakes import golden_lake
from tests.support.lakes import failed_checks, in_scope
from tests.support.processes import ROOT, environment, python, run_batch

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SCENARIO = """
name = "A post reaches the other store"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "15m"

[stores.PFS1]
site = "Redmond"
[stores.PFS2]
site = "Redmond"

[folders."/Sales"]
replicas = ["PFS1", "PFS2"]
holds = "PFS1:1-3"

[[steps]]
at = "0m"
post = { store = "PFS1", folder = "/Sales", count = 2 }
[[steps]]
at = "15m"
show = ["state", "items"]
"""
MANUAL = (ROOT / "pfspark" / "docs" / "deployment.md").read_text()
NOTEBOOKS = sorted((ROOT / "notebooks").glob("*.py"))
EXPECTED: dict[str, tuple[str, object]] = {
    "01_first_round": ("sorted(set(sets.values()))", ["PFS1:1-25"]),
    "02_change_numbers": ("tables['T6'].loc['PFS2', 'PFS3']", "PFS1:1-16,PFS2:1-28,PFS3:1-31"),
    "03_three_generations": ("moments['equal'].to_dict()", {"2000": 2910, "2003": 2910, "2007": 2240, "modern": 155}),
    "04_adding_and_removing_replicas": ("sales.iloc[-1][['store', 'applied']].tolist()", ["PFS2", "PFS1:1-43"]),
    "05_restore": ("held_at_the_end", dict.fromkeys(("PFS1", "PFS2"), "PFS2:1-5:8,PFS2~2:1")),
    "06_why_is_it_not_here": ("list(story['cause'])", ["not_heard", "waiting_to_ask", "waiting_to_ask", "asked", "here"]),
    "07_what_if": ("list(outcomes['variant'])", ["baseline", "extra post", "post and outage", "post and 1h timeout"]),
    "09_losing_a_site": ("sorted(rebuilt)", ["invoice", "offer", "reply"]),
    "10_dataframes_and_mail": ("[after['units'].tolist(), int(chart['count'].sum())]", [[3, 4, 1], 32]),
    "11_replicating_a_table": ("list(restored.values())", [{"chair": 45, "desk": 110, "shelf": 80}] * 2),
}
"""An expression to evaluate after each notebook, and its expected value. test_workspace_check.py runs the Databricks one."""
RUN = """
import json, runpy, sys
seen = runpy.run_path(sys.argv[1])
print(type(seen["spark"]).__module__)
print(json.dumps(eval(sys.argv[2], seen)))
"""


@pytest.mark.integration
@pytest.mark.parametrize("name", FOR_SMALL_LAKES)
def test_recommended_server_settings_match_manual_and_own_session(spark: SparkSession, name: str) -> None:
    assert f"`{name}={FOR_SMALL_LAKES[name]}`" in MANUAL
    assert spark.conf.get(name) == FOR_SMALL_LAKES[name]


@pytest.mark.exhaustive
def test_scenario_through_connect_matches_classic_session(server: str, spark: SparkSession, tmp_path: Path) -> None:
    """The output records are identical, and the server can read the tables back."""
    lake, scenario_file = str(tmp_path / "lake"), tmp_path / "story.toml"
    scenario_file.write_text(SCENARIO)
    commands = [([*args, "--lake", lake, "--json"], tmp_path, {}) for args in (["play", str(scenario_file)], ["state"])]
    results = run_batch(commands, environment(SPARK_REMOTE=server))
    assert [(code, stderr) for code, _, stderr in results] == [(0, "")] * 2
    played, state = ([*map(json.loads, stdout.splitlines())] for _, stdout, _ in results)
    assert played == list(play(read([scenario_file], conf_folder()), spark))
    held = {(row["store"], row["applied"]) for row in state if row["folder"] == "/Sales"}
    assert held == {("PFS1", "PFS1:1-5"), ("PFS2", "PFS1:1-5")}


OLD_AND_MISSING_LEDGER = """
import sys
from pfspark.errors import NoLakeError
from pfspark.spark.session import open_session
from pfspark.storage.tables import Tables
spark, (schema, directory) = open_session(), sys.argv[1:]
spark.sql(f"CREATE SCHEMA {schema}")
try:
    Tables.open(spark, schema)
except NoLakeError:
    print("missing")
spark.sql(f"CREATE TABLE {schema}.rounds USING delta LOCATION '{directory}/rounds'")
print(Tables.open(spark, schema).snapshot().row.format)
"""


@pytest.mark.exhaustive
def test_catalog_ledger_of_format_1_opens_and_a_missing_one_logs_nothing(service: str, tmp_path: Path) -> None:
    schema = f"spark_catalog.connect_{uuid4().hex}"
    done = python(OLD_AND_MISSING_LEDGER, schema, str(golden_lake(1, tmp_path)), SPARK_REMOTE=service)
    assert done.stdout.split() == ["missing", "1"], done.stderr
    assert "TABLE_OR_VIEW_NOT_FOUND" not in done.stderr
    assert "UNRESOLVED_COLUMN" not in done.stderr


CHILD_SESSION = """
import gc, json, sys, threading, time, weakref
from pyspark.sql import SparkSession
from pfspark.spark import connect_child
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.small import SINGLE_PARTITION
spark = SparkSession.builder.remote(sys.argv[1]).getOrCreate()
name = "spark.sql.autoBroadcastJoinThreshold"
spark.conf.set(name, "7")

def setting():
    return connect_child.run(spark, lambda session: session.conf.get(name))

seen = [setting(), spark.conf.get(name)]
connect_child.run(spark, lambda child: child.client.release_session())
seen += [setting(), setting()]

def expire(child):
    clients.add(child.client)
    assert cached.frame(child).count() == 1
    child.client.release_session()
    assert setting() == "7"  # another query finds it expired
    time.sleep(2 * connect_child.CHECK_INTERVAL_S)
    assert not child.is_stopped, "a query is still using it"

cached, clients = Relation.of([{"n": 1}], "n int"), weakref.WeakSet()
for _ in range(2):
    connect_child.run(spark, expire)
for thread in [each for each in threading.enumerate() if each.name == "pfspark-connect-child"]:
    thread.join(60)
    assert not thread.is_alive()
assert connect_child.run(spark, lambda child: cached.frame(child).count()) == 1
gc.collect()
assert not clients

other = SparkSession.builder.remote(sys.argv[1]).create()
other.range(1).count()  # the server knows a session from its first request
child = connect_child.run(other, lambda session: session)
assert child is not other
other.stop()
while not child.is_stopped:
    time.sleep(0.1)
try:
    SparkSession.builder.remote(f"{sys.argv[1]}/;session_id={child.session_id}").create().range(1).count()
except Exception as error:
    seen.append("SESSION_CLOSED" in str(error))

connect_child._CHILDREN.clear()
SINGLE_PARTITION["spark.sql.warehouse.dir"] = "a static setting, which the server refuses"
print(json.dumps([*seen, setting(), spark.range(3).count()]))
"""


@pytest.mark.exhaustive
def test_child_session_has_its_own_settings_ends_with_its_parent_and_is_replaced_or_omitted(service: str) -> None:
    done = python(CHILD_SESSION, service, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == ["-1", "7", "7", "-1", True, "7", 3]


def use_directory_lake(directory: Path) -> dict[str, Any]:
    """Use the API on a copy of `with_gaps` in the active session. Keep the lake after its first round as `backfilling`."""
    spark, (_, second, third), seen = open_session(), cluster.BACKFILL_ROUNDS, {}
    (directory / "in.mbox").write_bytes(b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n")
    with Lake.open(directory / "lake", spark) as lake:
        stores = lake._context.tables.reader.read_raw("stores")  # `Lake.table` would read such a small local table with delta-rs
        seen["module"], seen["stores"] = type(stores).__module__, sorted(row["store"] for row in stores.collect())
        seen["gaps"] = [(line["store"], line["cn_min"], line["cn_max"], line["heard"]) for line in lake.lines("gaps")]
        seen["why"] = [(line["store"], line["item"], line["cause"]) for line in in_scope(lake, why_records)]
    with mock.patch.dict(os.environ, cluster.SMALL_CACHE):
        cluster.run_backfill(directory / "lake", spark, rounds=1)
    shutil.copytree(directory / "lake", directory / "backfilling")
    with Lake.open(directory / "lake", spark) as lake:
        seen["imports"] = [lake.import_mail(directory / "in.mbox", "PFS1", "/Mail", at=second)]
        lake.post("PFS1", "/Mail", b"after", name="after", at=second)
        lake.round(second)
        seen["imports"].append(lake.import_mail(directory / "in.mbox", "PFS1", "/Mail", at=third))
        lake.modify("PFS1", "/Mail", "after", b"later", at=third)
        lake.round(third, disconnected=["PFS1"])
        seen["items"] = sorted((row["name"], row["deleted"]) for row in lake.items("PFS2", "/Mail").collect())
        seen["state"] = sorted((row["store"], row["folder"], row["applied"]) for row in lake.state().collect())
        seen["export"], seen["remaining gaps"] = lake.export_mail("PFS2", "/Mail", directory / "out", "eml"), lake.gaps().count()
        seen["maintain"], seen["audit"] = lake.maintain(), failed_checks(lake)
    return seen


USE_DIRECTORY_LAKE = """
import pathlib, pickle, sys
from tests.deployment.test_connect import use_directory_lake
directory = pathlib.Path(sys.argv[1])
(directory / "seen.pickle").write_bytes(pickle.dumps(use_directory_lake(directory)))
"""


@pytest.fixture(scope="module")
def used_through_connect(with_gaps: Path, service: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory in which a client has run `use_directory_lake`."""
    directory = tmp_path_factory.mktemp("connect")
    shutil.copytree(with_gaps, directory / "lake")
    done = python(USE_DIRECTORY_LAKE, str(directory), cwd=ROOT, SPARK_REMOTE=service)
    assert (done.returncode, done.stderr) == (0, "")
    return directory


@pytest.mark.exhaustive
def test_backfill_through_connect_gives_the_same_tables(
    used_through_connect: Path, backfilled: Path, spark: SparkSession
) -> None:
    cluster.assert_same_lake(used_through_connect / "backfilling", backfilled, spark)


@pytest.mark.exhaustive
def test_lake_api_through_connect_matches_classic_session(used_through_connect: Path, with_gaps: Path, tmp_path: Path) -> None:
    seen = pickle.loads((used_through_connect / "seen.pickle").read_bytes())
    assert (seen["module"], seen["stores"]) == ("pyspark.sql.connect.dataframe", ["PFS1", "PFS2"])
    assert seen["gaps"] and seen["why"] and seen["items"] == [("after", False), ("one", False)]
    shutil.copytree(with_gaps, tmp_path / "lake")
    assert use_directory_lake(tmp_path) == seen | {"module": "pyspark.sql.classic.dataframe"}


@pytest.mark.exhaustive
@pytest.mark.parametrize("notebook", [file.stem for file in NOTEBOOKS if file.stem != "08_databricks"])
def test_notebook_runs_through_connect(notebook: str, service: str, tmp_path: Path) -> None:
    expression, expected = EXPECTED[notebook]
    done = python(RUN, str(ROOT / "notebooks" / f"{notebook}.py"), expression, cwd=tmp_path, SPARK_REMOTE=service)
    assert done.returncode == 0, done.stderr
    assert "Warning" not in done.stderr
    kind, actual = done.stdout.splitlines()[-2:]
    assert (kind, json.loads(actual)) == ("pyspark.sql.connect.session", expected)
