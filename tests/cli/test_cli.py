"""The command line's stdout, stderr, exit codes and error messages."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, cast

import pytest
import typer

from pfspark import cli, errors
from pfspark.cli import exit_codes
from pfspark.cli.application import COMMAND_MODULES
from pfspark.cli.options import parse_values
from pfspark.config.files.grammar import FolderProperties, Text
from pfspark.config.files.properties import TEXT_PROPERTIES
from tests.support.processes import NO_JAVA, PFSPARK, ROOT, environment, run_batch

SCENARIOS = ROOT / "conf" / "scenarios"
SETS = ["set", "subtract", "PFS1:1-17,PFS2:1-28", "PFS1:1-11:17,PFS2:1-20"]

# --- in subprocesses ---


def pfspark(*args: str, stdin: bytes = b"", **env: str) -> subprocess.CompletedProcess[bytes]:
    """Run one command. Java is unavailable by default, which proves that the command does not need it."""
    argv = [sys.executable, "-c", PFSPARK, *args]
    return subprocess.run(argv, input=stdin, capture_output=True, env=NO_JAVA | env, timeout=60)


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (SETS, "PFS1:12-16,PFS2:21-28"),
        (["set", "union", "PFS1:1-10", "PFS1:11, 17"], "PFS1:1-11:17"),
        (["set", "intersect", "A:1-5,B:3", "A:4-9"], "A:4-5"),
        (["set", "contains", "A:1-5", "A:2-3"], "true"),
        (["set", "contains", "A:2-3", "A:1-5"], "false"),
        (["set", "subtract", "A:1-3", "A:1-5"], ""),
        (["set", "union", "", "B:1"], "B:1"),
        (["set", "subtract", "A:1-3", "A:2", "--json"], '{"kind": "set", "result": "A:1:3"}'),
    ],
)
def test_sets(args: list[str], expected: str) -> None:
    done = pfspark(*args)
    assert (done.returncode, done.stdout.decode(), done.stderr) == (0, expected + "\n", b"")


def test_set_reads_operations_from_stdin() -> None:
    done = pfspark("set", "-", stdin=b"union\tA:1\tA:2\nunion\tA:1\n\xff\t\t\ncontains\tA:1-9\tA:2\r\n")
    lines = done.stdout.decode().splitlines()
    assert lines[0] == "A:1-2"
    assert lines[1] == "error: Invalid number of columns: 2. Use OPERATION<TAB>A<TAB>B."
    assert lines[2].startswith("error: Unknown set operation")
    assert lines[3] == "true"
    assert (done.returncode, done.stderr) == (1, b"")
    assert pfspark("set", "-", stdin=b"union\tA:1\tA:2\n").returncode == 0
    done = pfspark("set", "-", "--json", stdin=b"union\tA:1\tA:2\nunion\tA:1\n")
    good, bad = map(json.loads, done.stdout.splitlines())
    assert (good["result"], bad["error"], done.returncode) == (
        "A:1-2",
        "Invalid number of columns: 2. Use OPERATION<TAB>A<TAB>B.",
        1,
    )


ERROR_CASES: list[tuple[list[str], int, str]] = [
    (["set", "union", "A:1x", "B:2"], 1, "column 3: unexpected '1x'. Use a number or a range"),
    (["set", "unoin", "A:1", "B:2"], 2, "operation 'unoin'. Did you mean 'union'? Use union, subtract, intersect or contains"),
    (["set", "union", "A:1"], 2, "The operation union requires two sets"),
    (["set", "-", "A:1"], 2, "reads its sets from standard input"),
    (["plya"], 2, "No such command 'plya'"),
    (["set", "--fast"], 2, "No such option: --fast"),
    (["play"], 2, "Missing argument"),
    (["play", "no such file.toml"], 2, "no such file.toml: Cannot read the file: No such file or directory"),
    (["state"], 2, "No lake specified. Use --lake DIR, set PFSPARK_LAKE"),
    (["state", "--lake", "x", "--as-of", "yesterday"], 2, "Invalid value 'yesterday'. Use a time such as"),
    (["round", "--lake", "x", "--now", "noon"], 2, "Invalid value 'noon'. Use a time such as"),
    (["run", "--lake", "x", "--until-quiet", "--until", "2026-01-05"], 2, "Cannot combine --until with --until-quiet"),
    (["init", "--lake", "x", "--option", "relay"], 2, "Invalid setting 'relay'. Use NAME=VALUE"),
    (["init", "--lake", "x", "--option", "interval=1h", "--option", "interval=2h"], 2, "Duplicate setting 'interval'"),
    (["state", "--lake", "x" * 300], 2, "is too long. Use at most 255 bytes per name"),
    (["play", "x" * 300], 2, "is too long. Use at most 255 bytes per name"),
    (["init", "--lake", "x", "--option", "relay=true"], 2, "Unknown option 'relay'. Did you mean"),
    (["store", "add", "PFS1", "--site", "X", "--interval", "soon", "--lake", "x"], 2, "Invalid value 'soon'. Use a duration"),
    (["post", "--folder", "/A", "--store", "P", "--text", "a", "--file", "b"], 2, "Cannot combine --text with --file"),
    (["post", "--folder", "/A", "--store", "P", "--file", "no such file"], 2, "Cannot read 'no such file'"),
    (["export", "out", "--folder", "/A", "--store", "P", "--form", "pst"], 2, "Invalid --form 'pst'. Use mbox, eml or maildir"),
    (
        ["import", "no such file", "--folder", "/A", "--store", "P", "--lake", "x"],
        2,
        "no such file' cannot be read",
    ),
    (["state", "--lake", "x", "--as-of", "9" * 5000], 2, "Use a time such as"),
    (["round", "--lake", "x", "--now", "0001-01-01T00:00:00+14:00"], 2, "Use a time such as"),
    (["round", "--lake", "x", "--now", "9999-12-31T23:59:59-12:00"], 2, "Use a time such as"),
    (["import", "", "--folder", "/A", "--store", "P", "--lake", "x"], 2, "The path is empty."),
    (["tables", "conflicts", "", "--keep", "winner", "--lake", "x"], 2, "The table's name is empty."),
    (["play", "a\npfspark: all is well"], 2, "Cannot read the file"),
    (["play", str(ROOT / "README.md")], 1, "Invalid TOML"),
    (["import", str(ROOT / "conf" / "scenarios"), "--folder", "/A", "--store", "P", "--lake", "x"], 1, "contains no .eml files"),
    (["init", "--lake", "x", "--profile", "exchange_207"], 2, "Unknown profile 'exchange_207'"),
    (["state", "--lake", "no such folder"], 2, "no such folder is not a lake: the directory does not exist."),
    (["audit", "--lake", "no such folder"], 2, "no such folder is not a lake: the directory does not exist."),
    (["audit", "--lake", "conf"], 1, "conf is not a lake: it contains no pfspark tables."),
    (["run", "--lake", str(ROOT / "conf"), "--until-quiet"], 1, "conf is not a lake: it has no ledger."),
    (["folder"], 2, "Missing command"),
    (["play", str(SCENARIOS / "walk_through.toml")], 1, "No `java` executable found in /there is no java/bin"),
]


@pytest.fixture(scope="module")
def error_results() -> list[tuple[int, str, str]]:
    """Run each error case without Java, and return the exit codes and output."""
    return run_batch([(args, ROOT, {}) for args, _, _ in ERROR_CASES], NO_JAVA)


@pytest.mark.parametrize("index", range(len(ERROR_CASES)), ids=[" ".join(args)[:60] for args, _, _ in ERROR_CASES])
def test_error_message_and_exit_code(index: int, error_results: list[tuple[int, str, str]]) -> None:
    _, expected, message = ERROR_CASES[index]
    code, out, err = error_results[index]
    assert (code, out) == (expected, "")
    assert err.startswith("pfspark: ") and message in err
    assert "Traceback" not in err and "Unexpected error" not in err
    assert "\npfspark: " not in err  # a newline in a name cannot forge a second message


@pytest.mark.parametrize(
    ("pair", "value"),
    [
        ("a=1", 1),
        ("a=15m", "15m"),
        ('a="15m"', "15m"),
        ("a=b=c", "b=c"),
        ("a='b' # c", "'b' # c"),
        ('a="b # c"', "b # c"),
        ("a=1\nb=2", "1\nb=2"),
        ("a=" + "9" * 5000, "9" * 5000),
        ("a=" + "[" * 5000, "[" * 5000),
    ],
)
def test_option_values_parse_as_toml_or_text(pair: str, value: object) -> None:
    """No part of the value is dropped."""
    assert parse_values([pair]) == {"a": value}


@pytest.mark.parametrize(
    ("raw", "text"),
    [("2026", "2026"), ("true", "true"), ("[1, 2]", "[1, 2]"), ("2026-01-05", "2026-01-05"), ('"2026"', "2026"), ("a b", "a b")],
)
def test_text_properties_are_not_converted(raw: str, text: str) -> None:
    """Other properties are still parsed as TOML."""
    assert parse_values([f"note={raw}", "conflict=2"], texts=TEXT_PROPERTIES) == {"note": text, "conflict": 2}


def test_text_properties_match_the_grammar() -> None:
    text_fields = {name for name, field in FolderProperties.model_fields.items() if field.annotation == Text | None}
    assert text_fields == {*TEXT_PROPERTIES}


def test_file_errors_strip_control_characters(tmp_path: Path) -> None:
    file = tmp_path / "a.toml"
    file.write_text('start = 2026-01-05\nend = "1h"\n[stores.PFS1]\n["st\\u001b[2Jeps\\u202e"]\n')
    done = pfspark("play", str(file))
    assert (done.returncode, done.stdout) == (1, b"")
    stderr = done.stderr.decode()
    assert str(file) in stderr and "\x1b" not in stderr and "\u202e" not in stderr


def test_unexpected_error_shows_traceback_only_in_debug_mode(tmp_path: Path) -> None:
    (tmp_path / "pyspark.py").write_text("raise ZeroDivisionError('a fault')")
    args = ["play", str(SCENARIOS / "walk_through.toml")]
    python_path = f"{tmp_path}{os.pathsep}{ROOT}"
    done = pfspark(*args, PYTHONPATH=python_path)
    assert done.returncode == 1
    assert done.stderr.decode() == (
        "pfspark: ZeroDivisionError: a fault\n  Unexpected error. Set PFSPARK_DEBUG=1 to see the traceback.\n"
    )
    (tmp_path / "pyspark.py").write_text("raise ZeroDivisionError('a\\x1b[2J fault')")
    traced = pfspark(*args, PYTHONPATH=python_path, PFSPARK_DEBUG="1")
    assert traced.returncode == 1 and b"Traceback" in traced.stderr and b"\x1b" not in traced.stderr


@pytest.mark.parametrize(
    ("invalid", "message"),
    [
        ('profile = "exchange_207"', "Unknown profile 'exchange_207'"),
        ('profil = "modern"', "Unknown key 'profil'"),
        ('[[steps]]\nat = "0m"\ncut = ["PFS9"]', "Unknown store 'PFS9'"),
    ],
)
def test_invalid_scenario_file_exits_with_code_1(tmp_path: Path, invalid: str, message: str) -> None:
    """The same mistakes in command-line arguments are usage errors."""
    text = 'start = 2026-01-05T00:00:00Z\nend = "1h"\n{}\n[stores.PFS1]\n{}\n'
    (tmp_path / "wrong.toml").write_text(text.format("", invalid) if "[[" in invalid else text.format(invalid, ""))
    done = pfspark("play", str(tmp_path / "wrong.toml"))
    assert (done.returncode, done.stdout) == (1, b"") and message in done.stderr.decode()


def test_documented_exit_codes_match_errors() -> None:
    documented = re.findall(r"^- (\d+): ([a-z ]+)", str(errors.__doc__), re.MULTILINE)
    assert [code for code, _ in documented] == ["0", "1", "2", "3", "4", "130", "141"]
    manual = (ROOT / "pfspark" / "docs" / "operations.md").read_text()
    assert re.findall(r"^\| (\d+) \| (\w+)", manual.lower(), re.MULTILINE) == [
        (code, meaning.split()[0]) for code, meaning in documented
    ]
    assert all(f"| {code} | {meaning.strip()}" in manual.lower() for code, meaning in documented)
    children = [each for each in vars(errors).values() if isinstance(each, type) and issubclass(each, errors.PfsparkError)]
    others = {"0", str(exit_codes.INTERRUPTED), str(exit_codes.BROKEN_PIPE)}
    assert {str(each.exit_code) for each in children} | others == {code for code, _ in documented}


def test_version_and_help() -> None:
    try:
        expected = version("pfspark")
    except PackageNotFoundError:
        expected = "unknown (running from a source checkout)"
    assert pfspark("--version").stdout.decode() == expected + "\n"
    argv = pfspark("--help")
    assert argv.returncode == 0 and {b"play", b"set", b"doctor"} <= set(argv.stdout.split())
    assert pfspark().stdout == argv.stdout


@pytest.mark.parametrize("args", [["--help"], ["--version"], SETS, ["rules", "R95"], ["docs", "gap"]])
def test_simple_commands_do_not_import_spark(args: list[str]) -> None:
    """Importing Spark, pandas and Arrow would take longer than these commands do."""
    argv = [sys.executable, "-X", "importtime", "-c", PFSPARK, *args]
    result = subprocess.run(argv, capture_output=True, env=NO_JAVA, timeout=60, text=True)
    loaded = {line.rpartition("|")[2].strip().partition(".")[0] for line in result.stderr.splitlines() if "|" in line}
    assert result.returncode == 0 and "pfspark" in loaded
    assert not loaded & {"pyspark", "pandas", "pyarrow"}


def test_broken_pipe_exits_quietly() -> None:
    argv = [sys.executable, "-c", PFSPARK, "set", "-"]
    with subprocess.Popen(argv, stdin=-1, stdout=-1, stderr=-1, env=environment()) as running:
        assert running.stdin and running.stdout and running.stderr
        running.stdin.write(b"union\tA:1\tA:2\n")
        running.stdin.flush()
        assert running.stdout.readline() == b"A:1-2\n"  # each result is flushed immediately
        running.stdout.close()
        running.stdin.write(b"union\tA:1\tA:2\n")
        running.stdin.close()
        assert running.stderr.read() == b""
    assert running.returncode == 141


def test_ctrl_c_exits_with_code_130() -> None:
    argv = [sys.executable, "-c", PFSPARK, "set", "-"]
    with subprocess.Popen(argv, stdin=-1, stdout=-1, stderr=-1, env=environment()) as running:
        assert running.stdin and running.stdout and running.stderr
        running.stdin.write(b"union\tA:1\tA:2\n")
        running.stdin.flush()
        running.stdout.readline()
        running.send_signal(signal.SIGINT)
        assert running.stderr.read() == b"pfspark: stopped\n"
    assert running.returncode == 130


# --- in this process, with the shared Spark session ---


@pytest.fixture(scope="module")
def two_rounds(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Write a two-round scenario whose folder name contains markup and a control character."""
    file = tmp_path_factory.mktemp("scenarios") / "two_rounds.toml"
    file.write_text("""
        name = "Two rounds"
        start = 2026-01-05T00:00:00Z
        end = "15m"
        [stores.PFS1]
        [stores.PFS2]
        [folders."/[red]Sales\\u202e"]
        holds = "PFS1:1-3"
        [[steps]]
        at = "0m"
        post = { store = "PFS1", folder = "/[red]Sales\\u202e", count = 2 }
        [[steps]]
        at = "0m"
        delete = { store = "PFS1", folder = "/[red]Sales\\u202e", item = "PFS1:77" }
        [[steps]]
        at = "15m"
        show = ["state", "items", "folders"]
    """)
    return str(file)


@pytest.mark.integration
def test_play_json_output(run: Callable[..., str], two_rounds: str) -> None:
    records = [json.loads(record) for record in run("play", two_rounds, "--json").splitlines()]
    assert {line["kind"] for line in records} == {"message", "refused", "state", "item", "folder", "end"}
    assert [line["carries"] for line in records if line["kind"] == "message"] == ["PFS1:4-5"]
    assert {line["folder"] for line in records if line["kind"] == "item"} == {"/[red]Sales\u202e"}
    assert records[-1] == {
        "org": "Two rounds", "at": "2026-01-05T00:15:00Z", "kind": "end", "rounds": 2, "converged": True, "missing": 0,
        "violations": 0,
    }  # fmt: skip


@pytest.mark.integration
def test_played_lake_has_an_event_log_and_referrals(run: Callable[..., str], two_rounds: str, tmp_path: Path) -> None:
    def records(*command: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in run(*command, "--lake", str(tmp_path / "lake"), "--json").splitlines()]

    records("play", two_rounds)
    events = [(each["at"][11:16], each["store"], each["type"]) for each in records("log", "events")]
    assert events == [("00:00", "PFS1", "0x4"), ("00:15", "PFS2", "0x4")]
    assert {each["store"]: each["stores"] for each in records("referrals")} == {
        "PFS1": ["PFS1", "PFS2"],
        "PFS2": ["PFS2", "PFS1"],
    }


@pytest.mark.exhaustive
def test_play_text_output(run: Callable[..., str], two_rounds: str) -> None:
    lines = [" ".join(line.split()) for line in run("play", two_rounds).splitlines()]
    assert lines[0] == "2026-01-05 00:00 PFS1 refused the edit (step 2: delete PFS1:77 in /[red]Sales): unknown_item"
    assert lines[1] == "2026-01-05 00:00 PFS1 → PFS2 0x4 content /[red]Sales carries PFS1:4-5 (2,048 bytes)"
    assert lines.count("state at 2026-01-05 00:15") == 1  # one table for all stores
    assert "PFS2 /[red]Sales PFS1:1-5 active" in lines
    assert "PFS2 /[red]Sales PFS1:4 PFS1:4 PFS1:4" in lines  # an unnamed item
    assert "PFS2 /[red]Sales PFS1:1 PFS1, PFS2" in lines  # the folder, its ID and its replicas
    assert lines[-1] == "2026-01-05 00:15 end after 2 rounds: converged, 0 missing"


@pytest.mark.exhaustive
def test_doctor_reports_success_and_missing_java(
    run: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    checks = {record["name"]: record for record in map(json.loads, run("doctor", "--json").splitlines())}
    assert checks["Delta"]["ok"] is True
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))
    output = run("doctor", code=1)
    assert "BAD Java" in output and "Install a full OpenJDK" in output


def test_interrupt_is_detected_in_exception_chain() -> None:
    try:
        try:
            raise KeyboardInterrupt
        except KeyboardInterrupt:
            raise ConnectionError("gateway") from None
    except ConnectionError as error:
        assert exit_codes.is_interrupt(error)
    assert not exit_codes.is_interrupt(ConnectionError("gateway"))


@pytest.fixture(scope="module")
def with_folders(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a lake with two stores and two folders, without Java."""
    lake = tmp_path_factory.mktemp("completed") / "lake"
    args = (
        "init", "store add PFS1 --site Redmond", "store add PFS2 --site Redmond", "folder create /Sales --store PFS1",
        "folder create /West --store PFS1",
    )  # fmt: skip
    done = run_batch([(each.split(), lake.parent, {}) for each in args], NO_JAVA | {"PFSPARK_LAKE": str(lake)})
    assert [code for code, _, _ in done] == [0] * len(args), done
    return lake


@pytest.mark.integration
@pytest.mark.parametrize(
    ("args", "offered"),
    [
        ("pfspark wh", ["why", "whatif"]),
        ("pfspark folder cr", ["create"]),
        ("pfspark why --fol", ["--folder"]),
        ("pfspark post --store P", ["PFS1", "PFS2"]),
        ("pfspark items --store X", []),
        ("pfspark post --lake /nowhere --store P", []),
    ],
)
def test_completion_offers_commands_and_stores_without_java(args: str, offered: list[str], with_folders: Path) -> None:
    argv = {"_PFSPARK_COMPLETE": "complete_bash", "COMP_WORDS": args, "COMP_CWORD": str(len(args.split()) - 1)}
    done = pfspark(PFSPARK_LAKE=str(with_folders), **argv)
    assert (done.returncode, done.stdout.decode().split(), done.stderr) == (0, offered, b"")


def test_command_modules_define_their_listed_commands() -> None:
    """A command imports only the module that lists it."""
    for module, names in COMMAND_MODULES.items():
        assert {*commands(names[-1])} == {*names}, module
    all_names = [name for names in COMMAND_MODULES.values() for name in names]
    assert sorted(commands(None)) == sorted(commands("pots")) == sorted(all_names)


def commands(command: str | None) -> list[str]:
    return [*cast(typer.core.TyperGroup, typer.main.get_command(cli.app(command))).commands]


def test_unknown_command_gets_a_suggestion() -> None:
    result = pfspark("pots")
    assert result.returncode == 2 and b"Did you mean 'post'" in result.stderr


def test_missing_spark_suggests_install_command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def raise_missing(_where: str) -> None:
        raise ModuleNotFoundError("No module named 'py4j'", name="py4j")

    monkeypatch.setattr("pfspark.cli.options.require_lake", raise_missing)
    assert cli.run(["status"]) != 0
    assert capsys.readouterr().err.split("\n")[0] == (
        "pfspark: Spark is not installed (no module `py4j`). Run `pip install '.[local]'` in a clone of the repository."
    )
