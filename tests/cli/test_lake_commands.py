"""The lake commands and the demo. Each command reopens the lake."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark import cli

pytestmark = pytest.mark.integration

SCENARIOS = Path(__file__).parents[2] / "conf" / "scenarios"


def run_json(run: Callable[..., str], *args: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in run(*args, "--json").splitlines()]


@pytest.fixture(scope="module")
def lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Create a lake with two stores and a replicated folder, as in the tutorial."""
    where = tmp_path_factory.mktemp("lakes") / "lake"
    mbox = where.parent / "mail.mbox"
    mbox.write_bytes(b"From a@b Mon Jan  5 07:42:11 2026\nSubject: one\n\nHello\n\n" * 2)
    for args in (
        "init --profile modern --option relay_status=false --start 2026-01-05",
        "store add PFS1 --site Redmond",
        "store add PFS2 --site Paris --version 2003 --schedule Sun.8:00-Sun.9:00",
        "store set PFS2 --preferred",
        "link Redmond Paris --cost 10",
        "folder create /Sales --store PFS1 --replicas PFS1,PFS2 --now 2026-01-05T08:00 --set size_limit=1MB",
        f"import {mbox} --store PFS1 --folder /Sales --now 2026-01-05T08:01",
        "post --store PFS1 --folder /Sales --name hello --text Hello --now 2026-01-05T08:02",
        "run --until 2026-01-05T08:30",
    ):
        assert cli.run([*args.split(), "--lake", str(where)]) == 0, args
    return str(where)


def test_state(run: Callable[..., str], lake: str) -> None:
    applied = {record["store"]: record["applied"] for record in run_json(run, "state", "--lake", lake, "--folder", "/Sales")}
    assert applied == {"PFS1": "PFS1:1-3", "PFS2": "PFS1:1-3"}
    output = run("state", "--lake", lake, "--store", "PFS2")
    assert "PFS2    /Sales   PFS1:1-3" in output and "PFS1    /Sales" not in output


def test_as_of_queries_past_rounds(run: Callable[..., str], lake: str) -> None:
    rounds = run_json(run, "log", "rounds", "--lake", lake)
    assert [record["what"] for record in rounds[:3]] == ["created", "opened", "played"]
    assert [line for line in run_json(run, "state", "--lake", lake, "--as-of", "2") if line["folder"] == "/Sales"] == []
    first = next(line["turns"]["main"] for line in rounds if "changes" in line["counts"])
    assert {line["store"] for line in run_json(run, "folder", "list", "--lake", lake, "--as-of", first)} == {"PFS1"}
    assert {line["store"] for line in run_json(run, "folder", "list", "--lake", lake)} == {"PFS1", "PFS2"}
    run("state", "--lake", lake, "--as-of", "999", code=1, stderr="has no round 999")


def test_items_messages_and_stores(run: Callable[..., str], lake: str) -> None:
    items = run_json(run, "items", "--lake", lake, "--store", "PFS2")
    assert [(record["item"], record["name"]) for record in items] == [("PFS1:1", "one"), ("PFS1:2", "one"), ("PFS1:3", "hello")]
    messages = run_json(run, "log", "messages", "--lake", lake, "--folder", "/Sales")
    assert [line["carries"] for line in messages if line["type"] == "0x4"] == ["PFS1:1-3"]
    stores = run_json(run, "store", "list", "--lake", lake)
    assert [(line["store"], line["version"], line["preferred"]) for line in stores] == [
        ("PFS1", "2007", False),
        ("PFS2", "2003", True),  # `store set` keeps omitted settings
    ]
    assert stores[1]["schedule"] == "480-540"


@pytest.mark.exhaustive
def test_backdated_edit_and_misspelled_item_are_reported(run: Callable[..., str], lake: str) -> None:
    at_sales = ("--lake", lake, "--folder", "/Sales", "--store", "PFS1")
    warning = "before the last round. Its age counts from that date, and later changes take precedence."
    run("delete", "hallo", *at_sales, "--now", "2025-01-05T07:30", code=1, stderr=warning)
    run(
        "why",
        "hallo",
        *at_sales,
        code=2,
        stderr="Unknown item or change number 'hallo' in /Sales. Did you mean 'hello'? To list the items, run `pfspark items",
    )
    assert {line["store"] for line in run_json(run, "folder", "list", "--store", "PFS2", "--lake", lake)} == {"PFS2"}


@pytest.mark.data_loss
def test_export_preserves_imported_mail(run: Callable[..., str], lake: str, tmp_path: Path) -> None:
    mbox = Path(lake).parent / "mail.mbox"
    args = ("import", str(mbox), "--lake", lake, "--store", "PFS1", "--folder", "/Sales")
    assert run_json(run, *args) == [{"kind": "import", "posted": 0, "known": 2, "unkept": 0}]
    run("export", str(tmp_path / "out"), "--lake", lake, "--store", "PFS2", "--folder", "/Sales", "--form", "eml")
    assert (tmp_path / "out" / "hello.eml").read_bytes() == b"Hello"
    assert (tmp_path / "out" / "one~2.eml").read_bytes() == b"Subject: one\n\nHello\n"


def test_a_dry_run_changes_nothing(run: Callable[..., str], lake: str) -> None:
    before = run("log", "rounds", "--lake", lake, "--json")
    lines = [*map(json.loads, run("round", "--dry-run", "--now", "2026-02-01", "--lake", lake, "--json").splitlines())]
    assert lines[-1] | {"counts": {}} == {
        "kind": "round", "round": None, "what": "dry run", "turns": {"main": "2026-02-01T00:00:00Z"}, "counts": {},
    }  # fmt: skip
    [idle] = run_json(run, "round", "--now", "2026-01-05T08:31", "--lake", lake)
    assert idle == {"kind": "round", "round": None, "what": "idle", "turns": {}, "counts": {}}
    assert run("log", "rounds", "--lake", lake, "--json") == before


def test_status_of_synchronized_lake(run: Callable[..., str], lake: str) -> None:
    status, *replicas = run_json(run, "status", "--lake", lake)
    assert [(each["store"], each["folder"], each["holds"], each["lacks"]) for each in replicas if each["folder"] != "1-1"] == [
        ("PFS1", "/Sales", 3, 0),
        ("PFS2", "/Sales", 3, 0),
    ]
    assert (status["equal"], status["waiting"], status["missing"], status["lost"]) == (True, 0, 0, 0)
    run("wait", "--lake", lake, "--at-most", "0m")
    assert run_json(run, "gaps", "--lake", lake) == []


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        ("post --store PFS9 --folder /Sales --text x", 2, "Unknown store 'PFS9'"),
        ("post --store PFS1 --folder /Sale --text x", 2, "Did you mean '/Sales'"),
        ("state --org nobody", 2, "Unknown organization 'nobody'"),
        ("items --store PFS7", 2, "Unknown store 'PFS7'"),
        ("gaps --folder /Sale", 2, "Did you mean '/Sales'"),
        ("state --as-of 2020-01-01", 1, "has no round at or before 2020-01-01T00:00:00Z"),
        ("store add PFS1 --site X", 2, "Store 'PFS1' already exists"),
        ("store set PFS3 --site X", 2, "Did you mean"),
        ("init", 2, "Organization 'main' already exists"),
        ("folder set /Sales colour=red --store PFS1", 2, "Unknown folder property 'colour'"),
        ("whatif --cut PFS9", 2, "Unknown store 'PFS9'"),
        ("whatif --down PFS9@1h..2h", 2, "Did you mean"),
        ("whatif --add-replica /Sales=PFS9", 2, "Unknown store 'PFS9'"),
        ("whatif --remove-replica /Sale=PFS1", 2, "Did you mean '/Sales'"),
        ("whatif --profile=", 2, "pfspark: profile: Invalid value ''"),
        ("whatif --profile moderm", 2, "Did you mean 'modern'"),
        ("whatif --interval=", 2, "pfspark: policy: option interval: Invalid value ''"),
    ],
)
def test_invalid_input_is_rejected(run: Callable[..., str], lake: str, args: str, code: int, message: str) -> None:
    assert run(*args.split(), "--lake", lake, code=code, stderr=message) == ""


def test_demo_text_output_matches_tutorial(run: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "lake").mkdir()
    output = run("demo", "--lake", str(tmp_path / "lake"), stderr="starting Spark")
    lines = [" ".join(line.split()) for line in output.splitlines()]
    assert lines.count("/Launch is in sync") == 1 and lines.count("/Launch is not in sync") == 2
    assert any("PFS3 → PFS2 0x8 backfill request /Launch requests PFS2:1-9" in line for line in lines)
    [gap] = [line for line in lines if "not yet" in line]
    assert gap == "PFS3 /Launch PFS2:1-9 2026-01-06 00:00 not yet 2026-01-06 12:00"
    actual = [line.rstrip() for line in output.splitlines() if line.strip()]
    text = (SCENARIOS.parents[1] / "pfspark/docs/tutorial.md").read_text()
    [excerpt] = re.findall(r"compares this with the demo -->\n```console\n(.+?)\n```", text, re.DOTALL)
    expected = [line.rstrip() for line in excerpt.splitlines() if line.strip()]
    first = actual.index(expected[0])
    assert expected == actual[first : first + len(expected)]
    past = lines[lines.index("6. Query a past round") :]
    assert "PFS3 Paris PFS1:1-14 14 emails" in past  # as of the last disconnected round
    suggestions = [shlex.split(line) for line in lines if line.startswith("pfspark ")][-3:]
    monkeypatch.chdir(tmp_path)
    assert all(run(*args[1:]) for args in suggestions)
    assert (tmp_path / "lake-2" / "rounds").is_dir()  # the name was taken
    assert (tmp_path / "paris.mbox").read_bytes().count(b"\nMessage-ID:") == 24


@pytest.mark.exhaustive
def test_demo_json_output(run: Callable[..., str], tmp_path: Path) -> None:
    records = [
        json.loads(line) for line in run("demo", "--json", "--lake", str(tmp_path / "lake"), stderr="starting Spark").splitlines()
    ]
    assert [line["posted"] for line in records if "posted" in line] == [14, 9, 1]
    assert {line["kind"] for line in records} == {"import", "message", "state", "gap"}
    assert [line["missing"] for line in records if line["kind"] == "state" and line["store"] == "PFS3"] == ["", "", "", ""]
    *_, past = records
    assert (past["store"], past["applied"], past["at"]) == ("PFS3", "PFS1:1-14", "2026-01-05T23:45:00Z")


@pytest.mark.exhaustive
def test_play_into_a_lake(run: Callable[..., str], tmp_path: Path) -> None:
    """The lake holds the scenario's final state, and replication continues from it."""
    where = str(tmp_path / "lake")
    file = tmp_path / "into_a_lake.toml"
    file.write_text((SCENARIOS / "hole_and_backfill.toml").read_text().replace('end = "10h"', 'end = "45m"'))
    output = run("play", str(file), "--lake", where, "--json", stderr="step 6 is after the last round and will not run")
    records = [json.loads(line) for line in output.splitlines()]
    simulated = [line for line in records if line["kind"] == "state"]
    assert [line["missing"] for line in simulated].count("PFS1:4-5") == 1
    assert run_json(run, "state", "--lake", where) == simulated
    assert [line["carries"] for line in run_json(run, "log", "messages", "--lake", where)] == ["PFS1:4-5", "PFS1:6"]
    [gap] = run_json(run, "gaps", "--lake", where)
    assert (gap["store"], gap["cn_min"], gap["cn_max"], gap["due"]) == ("PFS2", 4, 5, "2026-01-05T06:45:00Z")
    resumed = [
        *map(json.loads, run("run", "--until", "2026-01-05T08:00", "--lake", where, "--json", stderr="completed").splitlines())
    ]
    assert [line["type"] for line in resumed if line["kind"] == "message"] == ["0x8", "0x80000004"]
    run("play", str(file), "--lake", where, code=1, stderr="A lake already exists")
    args = ("export", str(tmp_path / "out"), "--store", "PFS1", "--folder", "/Sales", "--lake", where)
    run(*args, code=1, stderr="Not exported: PFS1:1 (it has no body)")  # scenario items have sizes but no bodies
    assert (tmp_path / "out").read_bytes() == b""


@pytest.mark.exhaustive
def test_play_writes_restore_into_lake(run: Callable[..., str], tmp_path: Path) -> None:
    """Rows that the restore discarded are ignored, so the state read from the tables equals the simulated one."""
    where, file = str(tmp_path / "lake"), tmp_path / "restored.toml"
    text = (SCENARIOS / "restored_store.toml").read_text()
    file.write_text(text.replace('end = "14h"', 'end = "5h"').replace('at = "13h"', 'at = "5h"'))
    records = [json.loads(line) for line in run("play", str(file), "--lake", where, "--json").splitlines()]
    at = max(line["at"] for line in records if line["kind"] == "state")
    simulated = [line for line in records if line["kind"] == "state" and line["at"] == at]
    assert {line["store"]: line["life"] for line in simulated} == {"PFS1": 1, "PFS2": 2}
    assert run_json(run, "state", "--lake", where) == simulated
    assert "restored" in {line["what"] for line in run_json(run, "log", "rounds", "--lake", where)}
