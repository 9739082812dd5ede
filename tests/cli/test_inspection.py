"""`log events` and `referrals` on a lake in which a replica is removed."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.cli import exit_codes
from pfspark.cli.output import progress
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader

pytestmark = pytest.mark.exhaustive

SCENARIO = Path(__file__).parents[2] / "conf" / "scenarios" / "replica_removed.toml"
REPLIDS = ("--replid", "2=PFS1", "--replid", "3=PFS2")


def run_json(run: Callable[..., str], *args: str) -> list[dict[str, Any]]:
    return [json.loads(raw) for raw in run(*args, "--json").splitlines()]


@pytest.fixture(scope="module")
def lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> str:
    where = tmp_path_factory.mktemp("lakes") / "lake"
    assert cli.run(["play", str(SCENARIO), "--lake", str(where)]) == 0
    return str(where)


def test_event_log_of_replica_removal(run: Callable[..., str], lake: str) -> None:
    """A replica removal as logged by two servers. A lost message does not appear in the recipient's log."""
    records = run_json(run, "log", "events", "--lake", lake)
    assert [(record["at"][11:16], record["store"], record["event"], record["type"]) for record in records] == [
        ("20:00", "PFS1", 3020, "0x4"),
        ("20:30", "PFS1", 3017, "0x20"),
        ("20:30", "PFS1", 3018, "0x2"),
        ("20:45", "PFS2", 3027, "0x20"),
        ("20:45", "PFS2", 3028, "0x2"),
        ("20:45", "PFS2", 3017, "0x10"),
        ("21:00", "PFS1", 3027, "0x10"),
        ("21:00", "PFS2", 3016, "0x8"),
        ("21:15", "PFS1", 3026, "0x8"),
        ("21:15", "PFS1", 3017, "0x20"),
        ("21:15", "PFS1", 3021, "0x80000004"),
        ("21:30", "PFS2", 3027, "0x20"),
        ("21:30", "PFS2", 3031, "0x80000004"),
        ("21:30", "PFS2", 3017, "0x10"),
        ("21:45", "PFS1", 3027, "0x10"),
        ("21:45", "PFS1", 3018, "0x2"),
        ("22:00", "PFS2", 3028, "0x2"),
        ("02:00", "PFS1", 3005, ""),
    ]


def test_text_event_log_round_trips(run: Callable[..., str], lake: str, spark: SparkSession, tmp_path: Path) -> None:
    with Lake.open(lake, spark) as opened:
        records = list(opened.lines("events"))
        assert [(record["store"], record["stores"]) for record in opened.lines("referrals")] == [
            ("PFS1", ["PFS2"]),
            ("PFS2", ["PFS2"]),
        ]
    text = run("log", "events", "--lake", lake, stderr="2 PFS1, 3 PFS2")
    assert '\nFolder: (2-1) IPM_SUBTREE\\Sales\nDatabase "PFS1"\nCNSET: 2-6,2-8\nCNSET (FAI): {0}\nMessage IDs: 3\n' in text
    for encoding in ("utf-8", "utf-16"):
        (tmp_path / "log").write_text(text, encoding, newline="\r\n")
        parsed = run_json(run, "log", "events", "--read", str(tmp_path / "log"), "--date-order", "mdy", *REPLIDS)
        assert parsed[:-1] == [{**record, "org": ""} for record in records[:-1]]
        assert parsed[-1] == {**records[-1], "org": "", "folder": ""}  # event 3005 has no folder path
    assert run("log", "events", "--read", str(tmp_path / "log"), *REPLIDS, stderr="2 PFS1") == text.replace(records[0]["org"], "")


def test_event_log_filters_and_usage_errors(run: Callable[..., str], lake: str) -> None:
    hierarchy_events = run_json(run, "log", "events", "--lake", lake, "--store", "PFS2", "--folder", "1-1")
    assert [record["event"] for record in hierarchy_events] == [3028, 3028]
    early = run_json(run, "log", "events", "--lake", lake, "--as-of", "2026-01-05T20:30")
    assert [record["event"] for record in early] == [3020, 3017, 3018]
    run("log", "events", "--lake", lake, "--replid", "2=PFS1", code=2, stderr="--read and --replid must be used together")
    run("log", "events", "--read", "no such file", "--replid", "2=PFS1", code=2, stderr="Cannot read 'no such file'")
    run("log", "events", "--read", str(SCENARIO), "--replid", "PFS1", code=2, stderr="Use HEX=ORIGIN")


def test_follow_prints_new_events(
    lake: str, spark: SparkSession, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`--limit` applies only to existing events, and the REPLID table is printed once."""
    copy = shutil.copytree(lake, tmp_path / "lake")
    polls: list[int] = []
    events: list[dict[str, Any]] = []

    def sleep(seconds: float) -> None:
        polls.append(len(polls))
        if len(polls) == 2:
            with Lake.open(copy, spark) as other:
                events.extend(other.lines("events"))
                at = open_reader(other._context).at[events[0]["org"]]
                other.folder_create("PFS2", "/New", ["PFS1", "PFS2"], at=at)
                other.run(until=at + timedelta(minutes=30))
                events[:] = [*events[-1:], *list(other.lines("events"))[len(events) :]]
        if len(polls) == 4:
            raise KeyboardInterrupt

    monkeypatch.setattr(progress, "time", SimpleNamespace(sleep=sleep))
    assert cli.run(["log", "events", "--follow", "--limit", "1", "--lake", str(copy)]) == exit_codes.INTERRUPTED
    captured = capsys.readouterr()
    assert captured.err.count("REPLIDs") == 1
    numbers = [int(number) for number in re.findall("^Event ID: ([0-9]+)$", captured.out, re.MULTILINE)]
    assert numbers == [record["event"] for record in events]
    assert numbers[0] == 3005 and {3017, 3018, 3028} <= {*numbers[1:]}


@pytest.mark.rule("R10", "R146")
def test_referrals_follow_each_stores_replica_list(run: Callable[..., str], lake: str) -> None:
    """While only PFS1 knows of the removal, PFS2 still refers clients to PFS1, but PFS1 no longer serves them."""

    def referrals(as_of: str, *args: str) -> dict[str, list[str]]:
        records = run_json(run, "referrals", "--lake", lake, "--as-of", as_of, *args)
        assert {record["folder"] for record in records} == {"/Sales"}
        return {record["store"]: record["stores"] for record in records}

    assert referrals("2026-01-05T20:15") == {"PFS1": ["PFS1", "PFS2"], "PFS2": ["PFS2", "PFS1"]}
    assert referrals("2026-01-05T20:30", "--site", "Redmond") == {"PFS1": ["PFS2"], "PFS2": ["PFS2", "PFS1"]}
    assert referrals("2026-01-05T20:45", "--store", "PFS2", "--folder", "/Sales") == {"PFS2": ["PFS2"]}
    run("referrals", "--lake", lake, "--folder", "/Sale", code=2, stderr="Did you mean '/Sales'")
    run("referrals", "--lake", lake, "--site", "Redmon", code=2, stderr="Did you mean 'Redmond'")
    output = run("referrals", "--lake", lake, "--as-of", "2026-01-05T20:30", "--store", "PFS2")
    assert "PFS2        /Sales   PFS2 (0)       PFS1 (0)" in output
