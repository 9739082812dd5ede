"""`pfspark docs` lists every JSON record and table, and recorded output matches the declarations."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
import typer

from pfspark import cli
from pfspark.cli.commands.docs import TOPIC_GROUPS, TOPIC_LIST, TOPICS
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.model.schemas import OPTIONAL_TABLES, TABLES
from tests.support.output_validation import assert_declared

GOLDEN = sorted((Path(__file__).parents[1] / "golden").glob("*.jsonl"))


def reference(capsys: pytest.CaptureFixture[str], *args: str, code: int = 0) -> str:
    assert cli.run(["docs", *args]) == code
    captured = capsys.readouterr()
    return captured.err if code else captured.out


def test_reference_lists_every_record_and_table(capsys: pytest.CaptureFixture[str]) -> None:
    text = reference(capsys)
    assert re.findall(r"^## JSON record `(\w+)`$", text, re.MULTILINE) == [*RECORD_SCHEMAS]
    assert re.findall(r"^## Table `(\w+)`$", text, re.MULTILINE) == [*TABLES, *OPTIONAL_TABLES]
    columns = [
        column
        for each in (*RECORD_SCHEMAS.values(), *(TABLES | OPTIONAL_TABLES).values())
        for column in getattr(each, "keys", None) or each.columns
    ]
    rows = re.findall(r"^\| `([a-z_]+\??)` \| `(.+?)` \| (.+) \|$", text, re.MULTILINE)
    assert rows == [(column.name, column.type, column.description) for column in columns]


def test_reference_json_output(capsys: pytest.CaptureFixture[str]) -> None:
    records = [*map(json.loads, reference(capsys, "--json").splitlines())]
    for record in records:
        assert_declared(record)
    assert [record["name"] for record in records] == [*RECORD_SCHEMAS, *TABLES, *OPTIONAL_TABLES]
    [state_record, state_table] = map(json.loads, reference(capsys, "state", "--json").splitlines())
    assert (state_record["is"], state_record["written_by"], state_table["is"]) == ("line", ["state", "play", "demo"], "table")
    assert state_record["columns"][0] == {"name": "org", "type": "string", "says": "organization name"}


@pytest.mark.parametrize(("name", "suggestion"), [("stat", "state"), ("../tutorial", "tutorial")])
def test_unknown_name_gets_a_suggestion(name: str, suggestion: str, capsys: pytest.CaptureFixture[str]) -> None:
    expected = f"pfspark: Unknown topic, table or JSON record {name!r}. Did you mean {suggestion!r}? {TOPIC_LIST}\n"
    assert reference(capsys, name, code=2) == expected


@pytest.mark.parametrize("topic", TOPICS)
def test_topic_prints_its_page(topic: str, capsys: pytest.CaptureFixture[str]) -> None:
    page = (Path(__file__).parents[2] / "pfspark" / "docs" / f"{topic}.md").read_text()
    assert reference(capsys, topic).splitlines() == [line for line in page.splitlines() if not line.startswith("<!--")]
    assert topic in reference(capsys, "--help")


def test_terminal_lists_the_topics_by_group(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert cli.run(["docs"]) == 0
    listed = re.findall(r"^  (.+): (.+)$", capsys.readouterr().err, re.MULTILINE)
    assert {group: tuple(topics.split(", ")) for group, topics in listed} == TOPIC_GROUPS


def test_topic_combines_with_tables_but_not_with_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert reference(capsys, "lake-tables", "rounds") == reference(capsys, "lake-tables") + reference(capsys, "rounds")
    assert "Omit --json." in reference(capsys, "lake-tables", "--json", code=2)


@pytest.mark.parametrize("file", GOLDEN, ids=lambda file: str(file.stem))
def test_golden_output_matches_declarations(file: Path) -> None:
    """Keys may be added but never removed or renamed. The golden files predate the declarations."""
    for line in file.read_text().splitlines():
        assert_declared(json.loads(line))


def commands(group: typer.core.TyperGroup, *parents: str) -> dict[str, typer.core.TyperCommand]:
    found = {}
    for name, command in group.commands.items():
        path = (*parents, name)
        found |= commands(command, *path) if hasattr(command, "commands") else {}
        if getattr(command, "invoke_without_command", True):
            found[" ".join(path)] = command
    return found


COMMANDS = commands(typer.main.get_command(cli.app()))
WITHOUT_RECORDS = {
    "store add", "store set", "link set", "link remove", "org set", "suspend", "resume", "wait", "report", "cat",
    "syncs approve", "syncs reject", "syncs forget",
}  # fmt: skip
"""The commands that print no JSON records. They report on stderr or write other output, such as the page of `report`."""


def test_every_printing_command_declares_its_records() -> None:
    printing = {name for schema in RECORD_SCHEMAS.values() for name in schema.commands}
    assert printing == COMMANDS.keys() - WITHOUT_RECORDS
    for name, command in COMMANDS.items():
        options = {option for each in command.params for option in each.opts}
        assert ("--json" in options) == (name not in WITHOUT_RECORDS), name


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_and_parameter_has_help(command: str) -> None:
    help_text = COMMANDS[command].help or ""
    assert re.match(r"[A-Z].{10,}?[.:]", help_text, re.DOTALL), command
    undocumented = [each.name for each in COMMANDS[command].params if not (getattr(each, "help", "") or each.name == "help")]
    assert not undocumented, f"{command}: {undocumented}"


@pytest.mark.parametrize("fields", [{}, {"edit": 1}, {"edit": "a", "x": 1}, {"edit": "a", "kind": "edits"}])
def test_undeclared_record_is_detected(fields: dict[str, object]) -> None:
    record = {"kind": "edit"} | fields
    with pytest.raises(AssertionError, match=r"absent|declare|is not of type string"):
        assert_declared(record)
