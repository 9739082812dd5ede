"""pfspark as a Spark Connect client, which has its own DataFrame class."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import uuid4

import pytest

from pfspark.config.resources import conf_folder
from pfspark.lake import Lake
from pfspark.maintenance.audit import content_violations
from pfspark.sim.player import play
from pfspark.sim.scenario import read
from tests.support.connect import FOR_SMALL_LAKES
from tests.support.golden_lakes import golden_lake
from tests.support.lakes import DAY
from tests.support.processes import ROOT, pfspark, python

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SCENARIO = """
name = "A post reaches the other store"
profile = "exchange_2007"
start = 2026-01-05T00:00:00Z
end = "45m"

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
at = "45m"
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
    "08_databricks": ("now", {"PFS1": 2, "PFS2": 2}),
    "09_losing_a_site": ("sorted(rebuilt)", ["invoice", "offer", "reply"]),
    "10_dataframes_and_mail": ("[after['units'].tolist(), int(chart['count'].sum())]", [[3, 4, 1], 32]),
}
"""An expression to evaluate after each notebook, and its expected value."""
RUN = """
import json, runpy, sys
seen = runpy.run_path(sys.argv[1])
print(type(seen["spark"]).__module__)
print(json.dumps(eval(sys.argv[2], seen)))
"""


@pytest.mark.parametrize("name", FOR_SMALL_LAKES)
def test_recommended_server_settings_match_manual_and_own_session(spark: SparkSession, name: str) -> None:
    assert f"`{name}={FOR_SMALL_LAKES[name]}`" in MANUAL
    assert spark.conf.get(name) == FOR_SMALL_LAKES[name]


@pytest.mark.exhaustive
def test_spark_reads_a_lake_table_through_connect(service: str, tmp_path: Path) -> None:
    with Lake.create(tmp_path / "lake") as lake:
        lake.organization(profile="modern")
        lake.store("PFS1", "Redmond")
    # Lake.table would read such a small local table with delta-rs.
    script = """
import sys
from pfspark.storage.tables import Tables
from pfspark.spark.session import open_session
stores = Tables(open_session(), sys.argv[1]).read_raw("stores")
print(type(stores).__module__, *(row["store"] for row in stores.collect()))
"""
    done = python(script, str(tmp_path / "lake"), SPARK_REMOTE=service)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["pyspark.sql.connect.dataframe", "PFS1"]


@pytest.mark.exhaustive
def test_scenario_through_connect_matches_classic_session(server: str, spark: SparkSession, tmp_path: Path) -> None:
    """The output records are identical, and the server can read the tables back."""
    lake, scenario_file = str(tmp_path / "lake"), tmp_path / "story.toml"
    scenario_file.write_text(SCENARIO)

    def records(*args: str) -> list[dict[str, object]]:
        return [json.loads(line) for line in pfspark(*args, "--json", SPARK_REMOTE=server)]

    assert records("play", str(scenario_file), "--lake", lake) == list(play(read([scenario_file], conf_folder()), spark))
    held = {(row["store"], row["applied"]) for row in records("state", "--lake", lake) if row["folder"] == "/Sales"}
    assert held == {("PFS1", "PFS1:1-5"), ("PFS2", "PFS1:1-5")}


CATALOG_LAKE = """
import json, sys
from pfspark import Lake
from tests.support.connect_requests import RequestCounter
from tests.support.lakes import DAY, two_stores
url, schema, backup = sys.argv[1:]
requests, seen = RequestCounter(url), {}
with Lake.create(schema, requests.spark) as lake:
    two_stores(lake)
    lake.round(f"{DAY}00:00:00Z")
with Lake.open(schema, requests.spark) as lake, Lake.open(schema, requests.spark) as other:
    lake.run(f"{DAY}00:30:00Z")
    items = lake.items("PFS2", "/Sales")
    seen["items"] = [type(items).__module__, [row["name"] for row in items.collect()], lake.status()["converged"]]

    def post(lake, store, name):
        return requests.during(lambda: lake.post(store, "/Sales", name, name=name, at=f"{DAY}00:40:00Z"))[1]

    post(other, "PFS1", "cold")
    seen["post"] = [post(other, "PFS2", "by another process"), post(lake, "PFS1", "by the writer")]
    result, seen["round"] = requests.during(lambda: lake.round(f"{DAY}00:45:00Z"))
    seen["counts"] = result.counts
    post(lake, "PFS1", "pending")
    lake.backup(backup, verify=False)
print(json.dumps(seen))
"""


@pytest.fixture(scope="module")
def catalog_run(service: str, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """What a client saw of a catalog lake. delta-rs cannot open its tables, so every read and write goes through the server."""
    backup = tmp_path_factory.mktemp("connect") / "backup"
    done = python(
        CATALOG_LAKE, service, f"spark_catalog.connect_{uuid4().hex}", str(backup), cwd=ROOT, SPARK_CONNECT_MODE_ENABLED="1"
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1]) | {"backup": backup}


@pytest.mark.integration
def test_catalog_lake_replicates_and_is_backed_up_through_connect(catalog_run: dict[str, Any], spark: SparkSession) -> None:
    assert catalog_run["items"] == ["pyspark.sql.connect.dataframe", ["first"], True]
    with Lake.open(catalog_run["backup"], spark) as restored:
        assert content_violations(restored._context.tables, restored._context.runner.materializer) == []
        restored.run(f"{DAY}01:15:00Z")
        names = sorted(row["name"] for row in restored.items("PFS2", "/Sales").collect())
    assert names == ["by another process", "by the writer", "cold", "first", "pending"]


@pytest.mark.integration
def test_warm_post_runs_at_most_8_queries(catalog_run: dict[str, Any]) -> None:
    for requests in catalog_run["post"]:
        assert 2 <= requests["ExecutePlan"] <= 8, requests


@pytest.mark.integration
def test_small_sending_round_runs_at_most_45_queries_and_20_other_requests(catalog_run: dict[str, Any]) -> None:
    requests, counts = Counter(catalog_run["round"]), catalog_run["counts"]
    assert counts["changes"] == 3
    assert counts["messages"] >= 2
    assert 0 < requests["ExecutePlan"] <= 45, requests
    assert requests["AnalyzePlan"] + requests["Config"] <= 20, requests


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


@pytest.mark.integration
def test_catalog_ledger_of_format_1_opens_and_a_missing_one_logs_nothing(service: str, tmp_path: Path) -> None:
    schema = f"spark_catalog.connect_{uuid4().hex}"
    done = python(OLD_AND_MISSING_LEDGER, schema, str(golden_lake(1, tmp_path)), SPARK_REMOTE=service)
    assert done.stdout.split() == ["missing", "1"], done.stderr
    assert "TABLE_OR_VIEW_NOT_FOUND" not in done.stderr
    assert "UNRESOLVED_COLUMN" not in done.stderr


CHILD_SESSION = """
import json, sys
from pyspark.sql import SparkSession
from pfspark.spark import connect_child
from pfspark.spark.small import SINGLE_PARTITION
spark = SparkSession.builder.remote(sys.argv[1]).getOrCreate()
name = "spark.sql.autoBroadcastJoinThreshold"
spark.conf.set(name, "7")

def setting():
    return connect_child.run(spark, lambda session: session.conf.get(name))

seen = [setting(), spark.conf.get(name)]
connect_child.run(spark, lambda child: child.client.release_session())
seen += [setting(), setting()]
connect_child._CHILDREN.clear()
SINGLE_PARTITION["spark.sql.warehouse.dir"] = "a static setting, which the server refuses"
print(json.dumps([*seen, setting(), spark.range(3).count()]))
"""


@pytest.mark.integration
def test_child_session_has_its_own_settings_and_is_replaced_or_omitted_if_the_server_requires(service: str) -> None:
    done = python(CHILD_SESSION, service, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == ["-1", "7", "7", "-1", "7", 3]


WITHOUT_PRIVATE_API = """
import json, logging, sys
from pyspark.sql import SparkSession
from pfspark import Lake
from pfspark.spark import connect
from tests.support.lakes import DAY, two_stores
logging.basicConfig()
logging.getLogger("pfspark").setLevel("INFO")

def changed_in_a_later_release(frame):
    raise AttributeError("_to_table")

connect.fetch = changed_in_a_later_release
with Lake.create(sys.argv[2], SparkSession.builder.remote(sys.argv[1]).getOrCreate()) as lake:
    two_stores(lake)
    lake.run(f"{DAY}00:30:00Z")
    print(lake.read("PFS2", "/Sales", "first").decode())
"""


@pytest.mark.exhaustive
def test_client_that_fails_the_self_check_uses_the_public_api(service: str) -> None:
    done = python(WITHOUT_PRIVATE_API, service, f"spark_catalog.connect_{uuid4().hex}", cwd=ROOT)
    assert (done.returncode, done.stdout.strip()) == (0, "first"), done.stderr
    assert done.stderr.count("Using only the public API") == 1


def api_script(directory: Path) -> str:
    """Return a script that creates a lake, disconnects a store, and prints the gaps, their causes and an audit."""
    return f"""
from pathlib import Path
from pfspark import Lake
place, day = Path({str(directory)!r}), "2026-01-05T"
with Lake.create(place / "lake") as lake:
    lake.organization(profile="modern", start=day + "00:00:00Z")
    lake.store("PFS1", "Redmond"), lake.store("PFS2", "Paris"), lake.link("Redmond", "Paris", delay="5m")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=day + "00:00:00Z")
    lake.run(day + "00:30:00Z")
    print(lake.import_mail(place / "in.mbox", "PFS1", "/Sales", at=day + "00:31:00Z"))
    lake.round(day + "00:45:00Z", cut=["PFS2"])
    print(lake.import_mail(place / "in.mbox", "PFS1", "/Sales", at=day + "00:46:00Z"))
    lake.post("PFS1", "/Sales", b"after", name="after", at=day + "00:50:00Z")
    lake.run(day + "01:06:00Z")
    print([(line["store"], line["missing"], line["since"]) for line in lake.lines("gaps")])
    print([(line["store"], line["item"], line["cause"]) for line in lake.why_lines()])
    lake.modify("PFS1", "/Sales", "after", b"later", at=day + "01:07:00Z")
    lake.run(day + "01:45:00Z")
    print(sorted((row["name"], row["deleted"]) for row in lake.items("PFS2", "/Sales").collect()))
    print(sorted((row["store"], row["applied"]) for row in lake.state().where("folder = '/Sales'").collect()))
    print(lake.export_mail("PFS2", "/Sales", place / "out", "eml"), lake.gaps().count())
    print(lake.maintain(), [line["id"] for line in lake.audit() if line.get("rows")])
"""


@pytest.mark.exhaustive
def test_lake_api_through_connect_matches_classic_session(
    service: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("classic", "server"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "in.mbox").write_bytes(b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n")
    exec(api_script(tmp_path / "classic"), {})  # noqa: S102  # this file's own script
    done = python(api_script(tmp_path / "server"), SPARK_REMOTE=service)
    assert (done.returncode, done.stderr) == (0, "")
    printed = [capsys.readouterr().out.splitlines(), done.stdout.splitlines()]
    assert printed[0] == printed[1]
    assert len(printed[0]) == 8 and printed[0][4] == "[('after', False), ('one', False)]"


@pytest.mark.exhaustive
@pytest.mark.parametrize("notebook", [file.stem for file in NOTEBOOKS])
def test_notebook_runs_through_connect(notebook: str, service: str, tmp_path: Path) -> None:
    expression, expected = EXPECTED[notebook]
    done = python(RUN, str(ROOT / "notebooks" / f"{notebook}.py"), expression, cwd=tmp_path, SPARK_REMOTE=service)
    assert done.returncode == 0, done.stderr
    assert "Warning" not in done.stderr
    kind, actual = done.stdout.splitlines()[-2:]
    assert (kind, json.loads(actual)) == ("pyspark.sql.connect.session", expected)
