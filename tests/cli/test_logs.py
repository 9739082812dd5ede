"""`pfspark log` with `--since`, `--limit` and `--follow`, `status --check`, and file output."""

from __future__ import annotations

import csv
import io
import json
import shutil
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.cli import exit_codes
from pfspark.cli.commands import inspection, logs, play
from pfspark.cli.output import file_formats, progress, screen
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.model.units import TICK
from pfspark.query import edits
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from tests.support.lakes import GOLDEN_LAKES
from tests.support.output_validation import assert_declared

AT = datetime(2026, 1, 5, tzinfo=UTC)


def edit(edit_id: str, **fields: Any) -> dict[str, Any]:
    row = {"org": "main", "store": "P1", "at": AT, "action": "post", "edit_id": edit_id}
    return row | {"properties": []} | fields


@pytest.mark.integration
def test_edit_log_reports_each_outcome(spark: SparkSession) -> None:
    """A refused duplicate does not affect the original edit.

    An edit that is ingested again shows its first result, but references to it resolve to its latest result.
    """
    submitted = [
        edit("late", at=AT + timedelta(hours=1), folder="@made", action="modify", item="@sent", place=2),
        edit("made", action="create_folder", properties=[("name", "Sales"), ("parent", "")]),
        edit("sent", folder="@made", name="first", place=1),
        edit("sent", folder="@made", name="again", place=3),
        edit("no", folder="P1:9", name="x", place=4),
        edit("never", at=None, folder="@unknown"),
    ]
    receipts = [
        {"edit_id": "sent", "outcome": "refused", "reason": "already_taken_in", "round": 5},
        {"edit_id": "made", "outcome": "applied", "reason": None, "round": 3},
        {"edit_id": "sent", "outcome": "applied", "reason": None, "round": 3},
        {"edit_id": "no", "outcome": "refused", "reason": "unknown_folder", "round": 4},
    ]
    main = {"org": "main", "at": AT}
    changes = [
        {**main, "edit_id": "made", "folder": "1-1", "object": "P1:7", "origin": "P1", "cn": 7},
        {**main, "edit_id": "sent", "folder": "P1:7", "object": "A1:9", "origin": "A1", "cn": 9, "at": AT + timedelta(days=9)},
        {**main, "edit_id": "sent", "folder": "P1:7", "object": "P1:1", "origin": "P1", "cn": 1},
    ]
    stores: Any = SimpleNamespace(path=lambda store, folder: {"P1:7": "/Sales"}.get(folder, f"/{folder}"), prefetch=list)
    sources = zip(edits.SOURCES, (submitted, [main | row for row in receipts], changes), strict=True)
    tables = {name: Relation.of(rows, schema_of(name)).node for name, rows in sources}
    records = list(edits.records(Evaluator(spark), tables, stores))
    assert list(edits.records(Evaluator(spark), tables, stores, newest_first=True)) == records[::-1]
    for record in records:
        assert_declared(record)
    assert [
        (record["edit"], record["folder"], record["item"], record["name"], record["outcome"], record["number"])
        for record in records
    ] == [
        ("made", "/Sales", None, "Sales", "applied", "P1:7"),
        ("sent", "/Sales", "P1:1", "first", "applied", "P1:1"),
        ("no", "/P1:9", None, "x", "refused", None),
        ("late", "/Sales", "A1:9", None, "waiting", None),
        ("never", "/@unknown", None, None, "waiting", None),
    ]
    assert [(record["reason"], record["round"]) for record in records] == [
        (None, 3),
        (None, 3),
        ("unknown_folder", 4),
        *[(None, None)] * 2,
    ]


@pytest.fixture(scope="module")
def lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Create a lake with two stores and a folder. PFS1 missed an email while disconnected and has detected the gap PFS2:1."""
    where = tmp_path_factory.mktemp("log") / "lake"
    shutil.unpack_archive(GOLDEN_LAKES[max(GOLDEN_LAKES)], where)
    with Lake.open(where, spark) as opened:
        opened.post("PFS1", "/Sales", b"waits", name="third", at="2026-01-05T00:31:00Z")
    return str(where)


JsonRunner = Callable[..., list[dict[str, Any]]]


@pytest.fixture
def run_json(lake: str, capsys: pytest.CaptureFixture[str]) -> JsonRunner:
    def run(*args: str) -> list[dict[str, Any]]:
        assert cli.run([*args, "--lake", lake, "--json"]) == 0
        return [json.loads(line) for line in capsys.readouterr().out.splitlines()]

    return run


@pytest.mark.exhaustive
def test_edit_log_and_filters(run_json: JsonRunner) -> None:
    records = run_json("log", "edits")
    assert [(record["store"], record["action"], record["name"], record["outcome"], record["number"]) for record in records] == [
        ("PFS1", "create_folder", "Sales", "applied", "PFS1:1"),
        ("PFS1", "post", "first", "applied", "PFS1:1"),
        ("PFS2", "post", "one", "applied", "PFS2:1"),
        ("PFS2", "post", "second", "applied", "PFS2:2"),
        ("PFS1", "post", "third", "waiting", None),
    ]
    assert {record["folder"] for record in records} == {"/Sales"}
    assert run_json("log", "edits", "--refused") == []
    assert run_json("log", "edits", "--store", "PFS2") == records[2:4]


@pytest.mark.exhaustive
def test_limit_does_not_read_earlier_edits(run_json: JsonRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    records, visited = run_json("log", "edits"), []
    original = edits._record
    monkeypatch.setattr(edits, "_record", lambda row, stores: (visited.append(row["name"]), original(row, stores))[1])
    assert run_json("log", "edits", "--limit", "2") == records[-2:] and visited == ["third", "second"]
    assert run_json("log", "edits", "--limit", "1", "--store", "PFS2") == records[3:4]
    assert run_json("log", "edits", "--limit", "9", "--folder", "/Sales") == records
    assert run_json("log", "edits", "--limit", "0") == run_json("log", "edits", "--limit", "3", "--refused") == []


@pytest.mark.exhaustive
def test_status_of_many_replicas_lists_only_unsettled_ones(
    lake: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def status(*args: str) -> tuple[list[list[str]], str]:
        assert cli.run(["status", *args, "--lake", lake]) == 0
        captured = capsys.readouterr()
        return [line.split()[:2] for line in captured.out.splitlines() if line.startswith(" PFS")], captured.err

    all_replicas = [["PFS1", "/Sales"], ["PFS1", "hierarchy"], ["PFS2", "/Sales"], ["PFS2", "hierarchy"]]
    assert status() == (all_replicas, "")
    monkeypatch.setattr(inspection, "MAX_LISTED_REPLICAS", 3)
    assert status() == (all_replicas[::2], "2 other replicas in sync. Use --store, --folder or --json to list them.\n")
    assert status("--store", "PFS1") == (all_replicas[:2], "")


@pytest.mark.exhaustive
def test_a_long_table_is_printed_in_blocks(
    lake: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each block repeats the header, so that the first rows appear without waiting for the last."""
    monkeypatch.setattr(screen, "BLOCK_ROWS", 3)
    assert cli.run(["state", "--lake", lake]) == 0
    out = capsys.readouterr().out
    assert (out.count("state at "), out.count(" store "), out.count("\n PFS")) == (1, 2, 4)


@pytest.mark.exhaustive
def test_since_and_limit_filter_logs(run_json: JsonRunner) -> None:
    messages = run_json("log", "messages")
    assert run_json("log", "messages", "--limit", "2") == messages[-2:]
    assert run_json("log", "messages", "--limit", "0") == []
    times = [record["at"] for record in messages]
    late = [record for record in messages if record["at"] >= "2026-01-05T00:15:00Z"]
    assert (len(late), times == sorted(times)) == (2, True)
    assert run_json("log", "messages", "--since", "2026-01-05T00:15") == late
    assert run_json("log", "messages", "--since", "10m") == late  # relative to the last entry
    assert run_json("log", "messages", "--since", "1h", "--limit", "1") == messages[-1:]
    rounds = run_json("log", "rounds")
    assert run_json("log", "rounds", "--since", rounds[-2]["ended"]) == rounds[-2:]
    assert run_json("log", "rounds", "--limit", "1") == rounds[-1:]
    completed = [record for record in rounds if record["turns"]]
    assert run_json("log", "rounds", "--org", "main") == completed != rounds
    events = run_json("log", "events")
    assert [record["event"] for record in events[-3:]] == [3020, 3020, 3025]
    assert [record["at"][11:16] for record in events[-3:]] == ["00:15", "00:25", "00:30"]
    assert run_json("log", "events", "--since", "2026-01-05T00:20") == events[-2:]
    assert run_json("log", "events", "--since", "20m", "--limit", "1") == events[-1:]


def test_since_drops_entries_without_time() -> None:
    """Both edits in a lake and events in a server log can lack a time."""

    def kept_indexes(since: datetime | timedelta | None, limit: int | None, *times: datetime | None) -> list[int]:
        return [index for index, _ in logs.tail(enumerate(times), since, limit, at=lambda each: each[1])]

    later = AT + timedelta(hours=2)
    assert kept_indexes(None, None, AT, None, later) == kept_indexes(None, 10**20, AT, None, later) == [0, 1, 2]
    assert kept_indexes(AT, None, AT, None, later) == [0, 2]
    assert kept_indexes(timedelta(hours=1), None, AT, None, later) == [2]
    assert kept_indexes(timedelta(hours=2), 1, AT, None, later) == [2]
    assert kept_indexes(timedelta(hours=1), None, None) == [0]  # without a latest time, there is no cutoff
    assert kept_indexes(timedelta(hours=1), None) == []


def test_tail_applies_per_organization() -> None:
    """The organizations' clocks can be years apart."""
    entries = [("first", AT + timedelta(days=day)) for day in (0, 1)] + [
        ("second", AT.replace(year=1999) + timedelta(days=day)) for day in (0, 1)
    ]

    def last(since: datetime | timedelta | None, limit: int | None, follow: bool) -> list[tuple[str, datetime]]:
        polls = logs._batches(
            fake_lake, lambda: entries, since, limit, follow, at=lambda each: each[1], org_of=lambda each: each[0]
        )
        return list(next(polls))

    fake_lake: Any = SimpleNamespace(_context=SimpleNamespace(version=lambda: 1))
    for follow in (False, True):
        assert last(None, None, follow) == entries and last(AT, None, follow) == entries[:2]
        assert last(None, 1, follow) == last(timedelta(hours=2), None, follow) == [entries[1], entries[3]]


def test_server_log_filters_and_usage_errors(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """`--read` opens no lake."""
    (tmp_path / "log").write_text("".join(
        f"Event ID: 3017\nDate: 1/{day}/2026\nTime: 09:00:00 AM\nComputer: PFS1\nDescription:\n"
        f"An outgoing replication message was issued.\nType: 0x20\nMessage ID: 1-{day}\nFolders: (1-1) IPM_SUBTREE\n\n"
        for day in (5, 6, 7)
    ))  # fmt: skip

    def days(*args: str) -> list[str]:
        assert cli.run(["log", "events", "--read", str(tmp_path / "log"), "--replid", "1=PFS1", "--json", *args]) == 0
        return [json.loads(line)["at"][:10] for line in capsys.readouterr().out.splitlines()]

    assert days() == ["2026-01-05", "2026-01-06", "2026-01-07"]
    assert days("--since", "1d") == days("--since", "2026-01-06") == days("--limit", "2") == ["2026-01-06", "2026-01-07"]
    assert days("--org", "main") == days()  # `pfspark.toml` may set the organization for every command
    refused = {
        ("--follow",): "Cannot combine --read with",
        ("--as-of", "3"): "Cannot combine --read with",
        ("--replid", "1=PFS2"): "one origin for each REPLID",
        ("--replid", "2=PFS1"): "one origin for each REPLID",
    }
    for args, message in refused.items():
        assert cli.run(["log", "events", "--read", "log", "--replid", "1=PFS1", *args]) == 2
        assert message in capsys.readouterr().err


@pytest.mark.exhaustive
def test_invalid_option_combinations_are_rejected(lake: str, capsys: pytest.CaptureFixture[str]) -> None:
    for args, message in {
        ("log", "rounds", "--follow", "--as-of", "3"): "Cannot combine --follow with --as-of",
        ("log", "events", "--follow", "--as-of", "3"): "Cannot combine --follow with --as-of",
        ("status", "--watch", "--check"): "Cannot combine --watch with --check",
        ("log", "rounds", "--follow", "--format", "csv"): "Cannot use --follow with CSV",
        ("log", "rounds", "--since", "soon"): "Invalid value 'soon'. Use a time",
        ("run", "--until", "5x"): "'5x'. Use a time such as 2026-01-05T00:00:00Z. You can also use a duration such as 2h",
        ("drain", "PFS1", "--until", "5x"): "You can also use a duration such as 2h",
        ("status", "--check", "--max-age", "old"): "Invalid value 'old'. Use a duration",
        ("status", "--max-age", "1h"): "--max-age requires --check",
        ("why", "", "--all"): "Cannot combine item '' with --all",
        ("why", "", "--folder", "/Sales", "--store", "PFS1"): "Unknown item or change number ''",
        ("state", "--json", "--format", "csv"): "Cannot combine --json with --format csv",
        ("play", "--list"): "Cannot combine --list with files or --lake",
    }.items():
        assert cli.run([*args, "--lake", lake]) == 2
        assert message in capsys.readouterr().err


@pytest.mark.exhaustive
@pytest.mark.parametrize("kind", ["store", "folder", "organization"])
def test_empty_name_is_rejected(lake: str, capsys: pytest.CaptureFixture[str], kind: str) -> None:
    """A script with an empty variable must get an error, not a report that nothing is missing."""
    option = {"organization": "--org"}.get(kind, f"--{kind}")
    commands = [
        "state",
        "gaps",
        "items",
        "referrals",
        "why --all",
        "diff 1 2",
        "log messages",
        "log edits",
        "log events",
        "status",
    ]
    for command in commands:
        assert cli.run([*command.split(), option, "", "--lake", lake]) == 2, command
        out, err = capsys.readouterr()
        assert out == "" and f"Unknown {kind} ''" in err, command


@pytest.mark.integration
def test_status_check_reports_overdue_work(lake: str, capsys: pytest.CaptureFixture[str], spark: SparkSession) -> None:
    """Age is measured by system time, or by the organization's clock with `--as-of`."""
    code = cli.run(["status", "--check", "--max-age", "6h", "--lake", lake])
    assert (code, capsys.readouterr().err.splitlines()) == (3, [
        "main: PFS1 is missing 1 change in /Sales, the oldest since 2026-01-05T00:30:00Z",
        "main: 1 edit waiting, the oldest since 2026-01-05T00:31:00Z",
        "main: a round has been due since 2026-01-05T00:31:00Z",
        f"pfspark: 3 checks overdue by more than 6h. For the causes, run `pfspark why --all --lake {lake}`.",
    ])  # fmt: skip
    with Lake.open(lake, spark) as opened:
        last = open_reader(opened._context).snapshot.row.round
        assert opened.overdue(timedelta(hours=6), as_of=last) == []
        assert opened.overdue(timedelta(0), as_of=last) == []
        opened.store("PFS3", "Redmond", interval=timedelta(seconds=1))
        store = opened._context.directory("stores")["main", "PFS3"]
        invalid = {**store, "interval_s": 0, "at": store["at"] + TICK}
        opened._context.tables.writer.append("stores", rows_of("stores", [invalid]))  # simulate an external writer
        assert "The store 'PFS3' has invalid interval_s 0" in opened.overdue(timedelta(hours=6))[0]
        opened.store("PFS3", interval=timedelta(hours=1), retired=True)
    assert cli.run(["status", "--check", "--as-of", str(last), "--lake", lake]) == 0


@pytest.mark.exhaustive
def test_follow_and_watch_print_changes(
    lake: str, spark: SparkSession, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A poll that finds no change prints nothing."""
    polls: list[int] = []

    def sleep(seconds: float) -> None:
        polls.append(len(polls))
        if len(polls) == 2:
            with Lake.open(lake, spark) as other:
                for name in ("fourth", "fifth"):
                    other.post("PFS1", "/Sales", b"new", name=name, at="2026-01-05T00:32:00Z")
        if len(polls) == 4:
            raise KeyboardInterrupt

    # patch only this module, because other threads also sleep
    monkeypatch.setattr(progress, "time", SimpleNamespace(sleep=sleep))
    assert cli.run(["log", "edits", "--follow", "--limit", "1", "--json", "--lake", lake]) == exit_codes.INTERRUPTED
    assert [json.loads(line)["name"] for line in capsys.readouterr().out.splitlines()] == ["third", "fourth", "fifth"]
    polls.clear()
    assert cli.run(["status", "--watch", "--json", "--lake", lake]) == exit_codes.INTERRUPTED
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["waiting"] for line in lines if line["kind"] == "status"] == [3, 5]


def test_file_takes_precedence_over_builtin_scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hole_and_backfill").touch()
    assert play._resolve_scenario("hole_and_backfill") == "hole_and_backfill"


def test_builtin_scenarios_are_listed_and_resolved(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["play", "--list", "--json"]) == 0
    records = {record["name"]: record for record in map(json.loads, capsys.readouterr().out.splitlines())}
    for line in records.values():
        assert_declared(line)
    scenario = records["hole_and_backfill"]
    assert (scenario["profile"], scenario["lasts"]) == ("exchange_2007", "10h")
    assert scenario["says"].startswith(
        "One message is lost, and the next one reveals the gap. Six hours later PFS2 requests exactly"
    )
    assert Path(scenario["file"]).name == "hole_and_backfill.toml"
    assert play._resolve_scenario("hole_and_backfill") == scenario["file"] and Path(scenario["file"]).is_file()
    assert cli.run(["play", "hole_and_backfil"]) == 2
    assert "Unknown file or scenario 'hole_and_backfil'. Did you mean 'hole_and_backfill'?" in capsys.readouterr().err
    assert cli.run(["play"]) == 2
    assert cli.run(["play", "no/such.toml"]) == 2


@pytest.mark.integration
def test_csv_and_parquet_match_json(lake: str, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    """Parquet stores times as timestamps."""
    output = stdout_of(capfdbinary, "state", "--json", "--lake", lake)
    records = [json.loads(line) for line in output.splitlines()]
    assert stdout_of(capfdbinary, "state", "--format", "json", "--lake", lake) == output
    rows = [*csv.DictReader(io.StringIO(stdout_of(capfdbinary, "state", "--format", "csv", "--lake", lake).decode()))]
    assert [(row["store"], row["folder"], row["applied"], int(row["life"])) for row in rows] == [
        (line["store"], line["folder"], line["applied"], line["life"]) for line in records
    ]
    assert [json.loads(row["reported"]) for row in rows] == [line["reported"] for line in records]
    table = pq.read_table(pa.BufferReader(stdout_of(capfdbinary, "state", "--format", "parquet", "--lake", lake)))
    assert table["at"].type == pa.timestamp("us", "UTC")
    assert table["at"].to_pylist()[0] == AT + timedelta(minutes=30)
    assert [dict(cell) for cell in table["reported"].to_pylist()] == [line["reported"] for line in records]


@pytest.mark.exhaustive
def test_empty_file_output_has_columns(lake: str, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    """A scheduled consumer must be able to read an empty result."""
    empty_query = ("log", "edits", "--refused", "--lake", lake, "--format")
    table = pq.read_table(pa.BufferReader(stdout_of(capfdbinary, *empty_query, "parquet")))
    names = [key.name.removesuffix("?") for key in RECORD_SCHEMAS["edit"].keys]
    assert (table.num_rows, table.column_names) == (0, names)
    assert table["at"].type == pa.timestamp("us", "UTC")
    assert stdout_of(capfdbinary, *empty_query, "csv").decode() == ",".join(names) + "\n"
    empty = stdout_of(capfdbinary, "why", "--all", "--lake", lake, "--format", "parquet")
    assert pq.read_table(pa.BufferReader(empty)).column_names == [
        key.name.removesuffix("?") for key in RECORD_SCHEMAS["cause"].keys
    ]


def stdout_of(capture: pytest.CaptureFixture[bytes], *args: str) -> bytes:
    assert cli.run(args) == 0
    return capture.readouterr().out


def test_csv_cells_are_never_formulas(capsys: pytest.CaptureFixture[str]) -> None:
    """Names and subjects are untrusted, but negative numbers stay numbers."""
    names = ['=HYPERLINK("http://x","y")', "+1", "-1", "@a", "\tb", "plain", ""]
    file_formats.write([{"kind": "link", "from_site": name, "cost": -1} for name in names], file_formats.Format.CSV, "link")
    rows = [*csv.DictReader(io.StringIO(capsys.readouterr().out, newline=""))]
    assert [row["from_site"] for row in rows] == [f"'{name}" for name in names[:5]] + names[5:]
    assert {row["cost"] for row in rows} == {"-1"}
