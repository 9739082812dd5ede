"""Creating a local lake, submitting edits and idle rounds need no JVM. Rounds and queries of the state do."""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.query import json_records
from pfspark.storage.tables import Tables
from tests.support.lakes import DAY
from tests.support.processes import NO_JAVA, PFSPARK, ROOT, environment, python, run_batch

pytestmark = pytest.mark.integration


@pytest.fixture
def with_spark(run: Callable[..., str]) -> Callable[..., str]:
    """Run a command on a lake in this process, which has a session."""
    return lambda lake, *args, **expected: run(*args, "--lake", str(lake), **expected)


def test_idle_round_needs_no_jvm(idle_lake_path: Path, spark: SparkSession) -> None:
    """An idle round writes nothing and needs no JVM. Posting needs none either, but the round that ingests the post does."""
    with Lake.open(idle_lake_path, spark) as lake:
        now = (open_reader(lake._context).at["main"] + timedelta(seconds=1)).isoformat()
    before = sorted(file.name for file in (idle_lake_path / "rounds" / "_delta_log").iterdir())
    round_output, run_output = run_without_java(idle_lake_path, ("round", "--now", now), ("run", "--until-quiet"))
    assert "nothing to do" in round_output
    assert "0 rounds completed" in run_output
    assert sorted(file.name for file in (idle_lake_path / "rounds" / "_delta_log").iterdir()) == before
    post = ("post", "--store", "PFS1", "--folder", "/Sales", "--text", "due", "--now", now)
    _, refused = run_without_java(idle_lake_path, post, (1, "round", "--now", now))
    assert "Java" in refused
    with Lake.open(idle_lake_path, spark) as lake:
        assert lake.round(now).counts["changes"] == 1


@pytest.mark.exhaustive
def test_post_needs_no_jvm_after_an_interrupted_round(
    with_spark: Callable[..., str], idle_lake_path: Path, spark: SparkSession
) -> None:
    """The post reveals a gap, which is backfilled over a link with a delay."""
    with Lake.open(idle_lake_path, spark) as lake:
        lake.store("PFS2", "Paris")
        lake.link("Redmond", "Paris", cost=3, delay="1m")
        start = open_reader(lake._context).at["main"]
        lake.round(start + timedelta(minutes=5))
        lake.post("PFS1", "/Sales", b"lost", name="lost", at=start + timedelta(minutes=10))
        lake.round(start + timedelta(minutes=10), disconnected=["PFS2"])
        lake.round(start + timedelta(minutes=15), disconnected=["PFS2"])
    tables = Tables.open(spark, idle_lake_path)
    with tables.writing() as writer:
        writer.open()
    post = ("post", "--store", "PFS1", "--folder", "/Sales", "--text", "2", "--now", (start + timedelta(minutes=20)).isoformat())
    listing = ("items", "--store", "PFS2", "--folder", "/Sales", "--json")
    run_without_java(idle_lake_path, post)
    items = with_spark(idle_lake_path, *listing)
    assert "lost" not in [record["name"] for record in parse_records(items)]
    with Lake.open(idle_lake_path, spark) as lake:
        lake.run(until=start + timedelta(minutes=55))
        sent = [(record["from"], record["to"], record["type"]) for record in lake.lines("messages")]
    assert ("PFS2", ["PFS1"], "0x8") in sent and ("PFS1", ["PFS2"], "0x80000004") in sent
    items = with_spark(idle_lake_path, *listing)
    assert "lost" in [record["name"] for record in parse_records(items)]


def run_without_java(lake: Path, *commands: Sequence[str | int]) -> list[str]:
    """Run commands in order without Java, and return their output. One that should fail starts with its exit code."""
    codes, args = zip(*((each[0], each[1:]) if isinstance(each[0], int) else (0, each) for each in commands), strict=True)
    results = run_batch([(each, ROOT, {}) for each in args], environment(PFSPARK_LAKE=str(lake), **NO_JAVA))
    assert [code for code, _, _ in results] == [*codes], results
    return [out + err for _, out, err in results]


def parse_records(output: str) -> list[dict[str, Any]]:
    """Parse a command's JSON Lines output."""
    return [json.loads(line) for line in output.splitlines()]


@pytest.fixture(scope="module")
def without_java(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake that was created without Java."""
    path = tmp_path_factory.mktemp("made") / "lake"
    stores = (("PFS1", "Redmond"), ("PFS2", "Paris"), ("PFS3", "Paris"))
    run_without_java(
        path,
        ("init", "--profile", "modern"),
        *(("store", "add", name, "--site", site) for name, site in stores),
        ("store", "set", "PFS3", "--retired"),
        ("link", "Redmond", "Paris", "--cost", "3"),
        ("folder", "create", "/Sales", "--store", "PFS1", "--replicas", "PFS1,PFS2"),
        ("post", "--store", "PFS1", "--folder", "/Sales", "--name", "offer", "--text", "hello"),
    )
    return path


def test_lake_is_created_and_queried_without_java(with_spark: Callable[..., str], without_java: Path) -> None:
    stores, rounds, unknown, second_init, round = run_without_java(
        without_java,
        ("store", "list", "--json"),
        ("log", "rounds", "--json"),
        (2, "post", "--store", "PFS2", "--folder", "/Sales", "--text", "hello"),
        (2, "init"),
        (1, "round"),
    )
    assert [(row["store"], row["site"], row["retired"]) for row in parse_records(stores)] == [
        ("PFS1", "Redmond", False), ("PFS2", "Paris", False), ("PFS3", "Paris", True),
    ]  # fmt: skip
    assert "2 edits waiting" in with_spark(without_java, "status")
    [created] = parse_records(rounds)
    assert (created["round"], created["what"]) == (1, "created")
    assert "Unknown folder '/Sales' at PFS2" in unknown
    assert "Organization 'main' already exists" in second_init
    assert "Java" in round


IN_PYTHON = """
import sys
from pfspark import Lake
from pfspark.errors import SparkStartError

with Lake.create(sys.argv[1] + "/new") as lake:
    lake.organization(profile="modern")
    lake.store("PFS1", "Redmond")
    print(lake)
with Lake.open(sys.argv[1] + "/played") as lake:
    lake.post("PFS1", "/Sales", b"new", at=sys.argv[2])
    for needs_spark in (lambda: lake.items("PFS1"), lambda: lake.round(sys.argv[2])):
        try:
            needs_spark()
        except SparkStartError as error:
            print(str(error)[:9])
"""


@pytest.mark.exhaustive
def test_python_api_opens_a_lake_without_java(idle_lake_path: Path, spark: SparkSession) -> None:
    """Operations that need Spark raise SparkStartError."""
    with Lake.open(idle_lake_path, spark) as lake:
        now = (open_reader(lake._context).at["main"] + timedelta(minutes=5)).isoformat()
    path = idle_lake_path.rename(idle_lake_path.with_name("played"))
    done = python(IN_PYTHON, str(path.parent), now, **NO_JAVA)
    assert done.returncode == 0, done.stderr
    first, *rest = done.stdout.splitlines()
    assert first.endswith("new') after round 1") and rest[-2:] == ["No `java`", "No `java`"]
    assert Lake.open(path, spark).status()["edits"] == 1


@pytest.mark.data_loss
def test_mail_is_imported_without_java(with_spark: Callable[..., str], without_java: Path, tmp_path: Path) -> None:
    lake = Path(shutil.copytree(without_java, tmp_path / "lake"))
    args = ("import", str(ROOT / "conf" / "demo.mbox"), "--store", "PFS1", "--folder", "/Sales", "--json")
    imported = run_without_java(lake, args, args)
    assert [*map(json.loads, imported)] == [
        {"kind": "import", "posted": 24 - known, "known": known, "unkept": 0} for known in (0, 24)
    ]
    assert "26 edits waiting" in with_spark(lake, "status")


@pytest.mark.data_loss
def test_edit_after_an_import_is_ordered_after_it(with_spark: Callable[..., str], without_java: Path, tmp_path: Path) -> None:
    """This holds at the same time and for any number of files. Otherwise a delete could precede the post of its item."""
    lake = Path(shutil.copytree(without_java, tmp_path / "lake"))
    files = [tmp_path / f"{nth}.eml" for nth in range(3)]
    for nth, file in enumerate(files):
        file.write_text(f"From: a@example.com\nSubject: mail {nth}\n\nhello\n")
    where = ("--store", "PFS1", "--folder", "/Sales", "--now", f"{DAY}08:00:00Z")
    post = ("post", *where, "--name", "later", "--text", "hello")
    run_without_java(lake, ("import", *map(str, files), *where), post)
    edits = with_spark(lake, "log", "edits", "--json")
    names = [record["name"] for record in parse_records(edits) if record["at"] == f"{DAY}08:00:00Z"]
    assert names == ["mail 0", "mail 1", "mail 2", "later"]


@pytest.mark.exhaustive
def test_lake_created_without_java_works_with_spark(
    with_spark: Callable[..., str], without_java: Path, spark: SparkSession, tmp_path: Path
) -> None:
    """Its tables have their comments, and completion and edits still need no JVM after rounds have run."""
    path = Path(shutil.copytree(without_java, tmp_path / "lake"))
    detail = spark.sql(f"DESCRIBE DETAIL delta.`{path}/stores`").collect()[0]
    assert detail["description"] == "the configuration of a store; the latest row per key is current"
    comments = {row["col_name"]: row["comment"] for row in spark.sql(f"DESCRIBE delta.`{path}/stores`").collect()}
    assert comments["site"] == "site of the store; cost and delay within a site are 0"
    with Lake.open(path, spark) as lake:
        lake.run(until_quiet=True)
        assert {record["rows"] for record in lake.audit() if record["kind"] == "check"} == {0}
    assert lake.items("PFS2", "/Sales").select("name").collect()[0]["name"] == "offer"
    completion = {"_PFSPARK_COMPLETE": "complete_bash", "COMP_WORDS": "pfspark items --folder /S", "COMP_CWORD": "3"}
    offered = python(PFSPARK, PFSPARK_LAKE=str(path), **NO_JAVA, **completion)
    assert (offered.returncode, offered.stdout, offered.stderr) == (0, "/Sales\n", "")
    state, messages = with_spark(path, "state", "--json"), with_spark(path, "log", "messages")
    ran, posted = run_without_java(
        path,
        ("run", "--until", "now"),
        ("post", "--store", "PFS2", "--folder", "/Sales", "--text", "two"),
    )
    assert {(row["store"], row["folder"]): row["applied"] for row in parse_records(state) if row["folder"] == "/Sales"} == {
        ("PFS1", "/Sales"): "PFS1:1", ("PFS2", "/Sales"): "PFS1:1",
    }  # fmt: skip
    assert "0x4 content" in messages
    assert "0 rounds completed" in ran
    assert posted.startswith("edit post:")


@pytest.mark.exhaustive
def test_edits_of_existing_items_look_them_up_with_spark(
    with_spark: Callable[..., str], capsys: pytest.CaptureFixture[str], reference_lake: Lake, spark: SparkSession, tmp_path: Path
) -> None:
    """An item is identified by its name, its ID, or the edit that posted it."""
    path = Path(shutil.copytree(reference_lake._context.where, tmp_path / "lake"))
    with Lake.open(path, spark) as lake:
        for store, body in (("PFS1", b"mine"), ("PFS2", b"yours")):
            lake.modify(store, "/Sales", "first", body, at=f"{DAY}00:50:00Z")
        posted = lake.post("PFS1", "/Sales", b"posted", name="posted", at=f"{DAY}00:50:00Z")
        lake.run(until=f"{DAY}00:55:00Z")
    at = ("--store", "PFS1", "--folder", "/Sales", "--now", f"{DAY}00:56:00Z")
    items = ("items", "--store", "PFS1", "--folder", "/Sales", "--json")
    shown = with_spark(path, *items)
    seen = {record["name"]: record for record in parse_records(shown)}
    first, heard, own, deleted = (seen[name] for name in ("first", "heard", "own", "posted"))
    assert first["conflict"] and len(first["losers"]) == 1 and not heard["conflict"]
    command = partial(with_spark, path)
    command("delete", "hear", *at, code=1, stderr="Unknown item 'hear' in this folder at PFS1. Did you mean 'heard'")

    def submit(*args: str) -> None:
        assert cli.run((*args, *at, "--lake", str(path))) == 0
        capsys.readouterr()

    submit("modify", "heard", "--text", "by name")
    submit("modify", own["item"], "--text", "by id")
    submit("delete", f"@{posted}")
    deleted_error = f"Item {deleted['item']} is deleted at PFS1 and cannot be changed"
    command("modify", deleted["item"], "--text", "gone", *at, code=1, stderr=deleted_error)
    command("delete", "posted", *at, code=1, stderr="Unknown item 'posted'")
    command("resolve", "heard", "--keep", "all", *at, code=2, stderr=f"{heard['item']} has no conflict at PFS1")
    choices = f"{first['item']} has no conflicting version 'PFS9:9'. Use {first['version']}, {first['losers'][0]}, or `all`"
    command("resolve", "first", "--keep", "PFS9:9", *at, code=2, stderr=choices)
    submit("resolve", "first", "--keep", first["losers"][0])
    edits = Tables.open(spark, path).driver.arrow("edits")
    changes = Tables.open(spark, path).driver.arrow("changes")
    assert edits is not None and changes is not None
    hashes = {f"{row['origin']}:{row['cn']}": row["hash"] for row in changes.to_pylist() if row["folder"] != "1-1"}
    bodies = [hashlib.sha256(text).hexdigest() for text in (b"by name", b"by id")]
    submitted = [row for row in edits.to_pylist() if json_records.format_time(row["at"]) == at[-1]]
    assert [(row["action"], row["item"], row["hash"]) for row in sorted(submitted, key=lambda row: row["place"])] == [
        ("modify", heard["item"], bodies[0]), ("modify", own["item"], bodies[1]), ("delete", deleted["item"], None),
        ("modify", first["item"], hashes[first["losers"][0]]),
    ]  # fmt: skip
    assert with_spark(path, *items) == shown  # pending edits are not visible yet
    [output] = run_without_java(path, (1, "delete", "heard", *at))
    assert "Java" in output
