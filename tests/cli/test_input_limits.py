"""Input that is too large or too deeply nested is refused before a lake is opened."""

from __future__ import annotations

import gzip
import io
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pfspark import Lake, cli
from pfspark.cli import options
from pfspark.cli.commands import items, sets
from pfspark.config.files.documents import MAX_DEPTH, load_document, parse_toml
from pfspark.errors import ScenarioError, UsageError
from pfspark.mail.files import split_mbox
from pfspark.model.constants import MAX_BODY_BYTES

PLACE = ["--store", "PFS1", "--folder", "/Sales"]


@pytest.fixture
def endless_stdin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with open("/dev/zero") as zeros:
        monkeypatch.setattr(sys, "stdin", zeros)
        yield


@pytest.mark.usefixtures("endless_stdin")
@pytest.mark.parametrize("source", [[], ["--file", "-"], ["--file", "/dev/zero"]])
@pytest.mark.parametrize("command", [["post"], ["modify", "offer"]])
def test_endless_body_is_refused(command: list[str], source: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run([*command, *PLACE, *source]) == 2
    assert "larger than 64 MiB. Split it" in capsys.readouterr().err


def test_body_at_the_limit_is_read(tmp_path: Path) -> None:
    with (file := tmp_path / "body").open("wb") as opened:
        opened.truncate(MAX_BODY_BYTES)
    assert len(items._read_body(None, str(file))) == MAX_BODY_BYTES


@pytest.mark.usefixtures("endless_stdin")
def test_endless_set_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["set", "-"]) == 2
    assert "more than 8,000,000 characters. Split" in capsys.readouterr().err


def test_line_limit_applies_to_each_line(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    line = "union\tA:1\tA:2".ljust(sets.MAX_LINE_CHARACTERS)
    monkeypatch.setattr(sys, "stdin", io.StringIO(f"{line}\n{line}\n{line} \n"))
    assert cli.run(["set", "-"]) == 2
    assert capsys.readouterr().out == "A:1-2\nA:1-2\n"


@pytest.mark.parametrize(
    "value", ["{a.a.a.a.a.a.a.a.a.a=" * 200 + "1" + "}" * 200, "[" * 40 + "]" * 40, "[" * 5000], ids=["tables", "lists", "open"]
)
@pytest.mark.parametrize("command", [["init", "--lake", "lake", "--from"], ["play"]])
def test_deeply_nested_file_is_refused(
    command: list[str], value: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("deep.toml").write_text(f"[stores.PFS1]\nsite = {value}")
    assert cli.run([*command, "deep.toml"]) == ScenarioError.exit_code
    assert "nested more than 32 levels deep. Remove" in capsys.readouterr().err


def test_mapping_has_the_same_nesting_limit() -> None:
    deepest = parse_toml("a = " + "[" * (MAX_DEPTH - 1) + "]" * (MAX_DEPTH - 1), "deep.toml")
    assert load_document(deepest)[0] is deepest
    with pytest.raises(ScenarioError, match="declaration: A value is nested more than 32 levels"):
        load_document({"policy": deepest})


def test_endless_event_log_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["log", "events", "--read", "/dev/zero", "--replid", "1=PFS1"]) == 2
    assert "larger than 256 MiB. Export" in capsys.readouterr().err


def test_excessive_gzip_expansion_is_refused(tmp_path: Path) -> None:
    (file := tmp_path / "mbox.gz").write_bytes(gzip.compress(b"text\n" * 2**20) * 1000)
    with pytest.raises(OSError, match="expands more than 100 times"):
        list(split_mbox(file, gzipped=True))


def test_deeply_nested_option_stays_text() -> None:
    value = "{a.a.a.a.a.a.a.a.a.a=" * 200 + "1" + "}" * 200
    assert options.parse_policy([f"interval={value}"]) == {"interval": value}


def test_oversized_body_is_refused_by_the_api(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="larger than 64 MiB"):
        Lake.create(tmp_path / "lake").post("A", "/F", bytes(MAX_BODY_BYTES + 1))
