"""Check the examples, links and reference tables of the README and the manual."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import typer
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.cli.commands.docs import TOPIC_GROUPS, TOPICS
from pfspark.cli.options import parse_values
from pfspark.config.policy import OPTIONS, load_profile, override
from pfspark.config.resources import conf_folder
from pfspark.model.schemas import STORED_TABLES
from pfspark.replication.pipeline import picture
from pfspark.storage.rounds.ledger import FORMAT
from tests.support.processes import environment

ROOT = Path(__file__).parents[1]
MANUAL = ROOT / "pfspark" / "docs"
PAGES = {"README": ROOT / "README.md", **{topic: MANUAL / f"{topic}.md" for topic in TOPICS}}
FENCED = re.compile(
    r"(?:^<!-- (?P<mark>[a-z ]+): (?P<says>[^\n]+?) -->\n)?^```(?P<kind>\w+)\n(?P<text>.+?)\n```$", re.MULTILINE | re.DOTALL
)
WITHOUT_SPARK = ("concepts", "architecture")
SERVER_LOG = "Event ID: 3017\nDescription:\nOutgoing message type 0x10\nMessage ID: 1-61ADB\nFolders: (1-1) IPM_SUBTREE\n"


class Block(NamedTuple):
    """A fenced code block. A preceding `command` or `not run` comment excludes it from `run_examples`."""

    kind: str
    text: str
    mark: str
    reason: str


def blocks(page: str) -> list[Block]:
    found = FENCED.finditer(PAGES[page].read_text())
    return [Block(each["kind"], each["text"], each["mark"] or "", each["says"] or "") for each in found]


def prose(file: Path) -> str:
    return FENCED.sub("", file.read_text())


def commands(text: str) -> Iterator[list[str]]:
    """Yield the arguments of each line that is a pfspark command, without comments and redirections."""
    for line in re.findall(r"^(?:\$ )?pfspark ([^>\n]+)", text, re.MULTILINE):
        yield shlex.split(line, comments=True)


def normalized(output: str) -> list[str]:
    """Split output into words, masking times that depend on the system clock."""
    return re.sub(r"\d{4}-\d\d-\d\d|\d\d:\d\d(?::\d\d)?", "TIME", output).split()


def run_in_shell(script: str) -> None:
    """Run a block verbatim, as in a terminal in which this virtual environment is active."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    env = environment(PATH=path, SPARK_LOCAL_IP="127.0.0.1")
    done = subprocess.run(["bash", "-ec", script], env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]


def run_examples(page: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> dict[str, str]:
    """Run a page's examples in order, check the output that it shows, and return the output of each command."""
    monkeypatch.setenv("COLUMNS", "120")
    outputs: dict[str, str] = {}
    namespace: dict[str, Any] = {}
    output = ""
    for block in (block for block in blocks(page) if not block.mark):
        if block.kind == "python":
            exec(block.text, namespace)  # noqa: S102
            output = capsys.readouterr().out
        elif block.kind == "sql":
            namespace["spark"].sql(block.text).show(truncate=False)
            output = capsys.readouterr().out
        elif block.kind == "text":
            assert output.strip() == block.text, page
        elif block.kind == "toml" and (file_name := re.match(r"# (\w+\.toml)\n", block.text)):
            Path(file_name[1]).write_text(block.text)
        elif block.text.startswith("spark-submit "):
            run_in_shell(block.text)
        elif block.kind in ("bash", "console"):
            for name, value in re.findall(r"^export (\w+)=(\S+)$", block.text, re.MULTILINE):
                monkeypatch.setenv(name, value)
            for args in commands(block.text):
                assert cli.run(args) == 0, (page, args, capsys.readouterr())
                output = outputs[" ".join(args)] = capsys.readouterr().out
            if block.kind == "console":
                assert normalized(output) == normalized(block.text.partition("\n")[2]), output
    return outputs


@pytest.mark.parametrize("page", WITHOUT_SPARK)
def test_examples_without_spark(page: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_examples(page, monkeypatch, capsys)


@pytest.mark.exhaustive
def test_readme_examples(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The new price reaches `eu` only through the `spark-submit` job, which downloads Delta from Maven Central."""
    (tmp_path / "conf").symlink_to(conf_folder())
    monkeypatch.chdir(tmp_path)
    try:
        run_examples("README", monkeypatch, capsys)
        for table in (f"delta.`{tmp_path / site}/sales/products`" for site in ("eu", "us")):
            assert sorted(map(tuple, spark.table(table).collect())) == [("chair", 45), ("desk", 110)]
    finally:
        spark.sql("DROP SCHEMA IF EXISTS example CASCADE")


@pytest.mark.exhaustive
def test_examples_with_spark(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The pages run in reading order in one directory, because later ones use the tutorial's lake."""
    (tmp_path / "conf").symlink_to(conf_folder())
    (tmp_path / "server.log").write_text(SERVER_LOG)
    monkeypatch.chdir(tmp_path)
    outputs: dict[str, str] = {}
    for page in TOPICS:
        outputs |= run_examples(page, monkeypatch, capsys)
    imported, exported = (sorted(Path(file).read_bytes().splitlines()) for file in ("conf/demo.mbox", "out.mbox"))
    assert exported == imported
    assert len(list(Path("sales-eml").iterdir())) == outputs["items --store PFS2 --folder /Sales"].count("/Sales") == 24
    assert "main: 4 replicas, in sync" in outputs["status"]
    assert outputs["gaps"].split() == []
    assert json.loads(outputs["log events --read server.log --replid 1=PFS1 --replid 5=PFS2 --json"])["event"] == 3017


@pytest.mark.parametrize("page", PAGES)
def test_skipped_examples_state_a_reason(page: str) -> None:
    for block in blocks(page):
        assert block.mark in ("", "command") or (block.mark == "not run" and len(block.reason) > 30)
    assert "<!-- " not in prose(PAGES[page]), "a marker must directly precede a block"


@pytest.mark.parametrize("page", PAGES)
def test_all_examples_parse(page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Includes skipped blocks and commands in running text."""
    monkeypatch.setenv("HOME", str(tmp_path))  # parsing runs eager options, and --install-completion writes there
    lines = re.findall(r"`(pfspark [^`\n]+)`", prose(PAGES[page]))
    for block in blocks(page):
        if block.kind == "python":
            compile(block.text, page, "exec")
        else:
            lines.append(block.text)
    root: Any = typer.main.get_command(cli.app())
    for args in commands("\n".join(lines)):
        command, context, rest = root, None, args
        while hasattr(command, "commands"):
            context = command.make_context("pfspark", list(rest), parent=context)
            if command.invoke_without_command and not context._protected_args:
                break
            _, command, rest = command.resolve_command(context, [*context._protected_args, *context.args])
        command.make_context(args[0], list(rest), parent=context)


@pytest.mark.parametrize("page", PAGES)
def test_links_anchors_and_paths_exist(page: str) -> None:
    file = PAGES[page]
    for path, anchor in re.findall(r"\]\(([^)#]*)#?([^)]*)\)", prose(file)):
        target = (file.parent / path).resolve() if path else file
        assert target.is_file() and target.is_relative_to(file.parent.resolve()), path
        if anchor:
            headings = re.findall(r"^#+ (.+)$", prose(target), re.MULTILINE)
            assert anchor in [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]
    for pattern in re.findall(r"`((?:conf|notebooks|pfspark|tests)/[\w./*]+)`", prose(file)):
        assert list(ROOT.glob(pattern)), pattern


@pytest.mark.parametrize("page", PAGES)
def test_cited_python_files_exist(page: str) -> None:
    """Includes comments and examples. A page may cite a file by the end of its path."""
    files = [file for folder in ("conf", "notebooks", "pfspark", "tests") for file in (ROOT / folder).rglob("*.py")]
    cited = re.findall(r"\w[\w/]*\.py\b", PAGES[page].read_text())
    assert [path for path in cited if not any(file.match(path) for file in files)] == []


def test_every_extra_is_listed() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    [table] = re.findall(r"^\| Extra \|.+?\n\n", prose(PAGES["deployment"]), re.MULTILINE | re.DOTALL)
    assert set(re.findall(r"^\| `([\w-]+)` \|", table, re.MULTILINE)) == set(extras)


def test_every_page_is_a_topic_and_listed_in_the_index() -> None:
    assert {file.stem for file in MANUAL.glob("*.md")} == set(TOPICS)
    listed = re.findall(r"^\| (?:\*\*(.+)\*\* )?\| \[([\w-]+)\]\(\2\.md\)", prose(PAGES["index"]), re.MULTILINE)
    groups = {group: [topic for topic in topics if topic != "index"] for group, topics in TOPIC_GROUPS.items()}
    assert listed == [(group if topic == topics[0] else "", topic) for group, topics in groups.items() for topic in topics]


def test_cited_topics_exist(capsys: pytest.CaptureFixture[str]) -> None:
    files = [file for folder in ("conf", "notebooks", "pfspark") for file in (ROOT / folder).rglob("*") if file.is_file()]
    texts = [file.read_text(errors="replace") for file in files if file.suffix != ".pyc"]
    cited = set(re.findall(r"pfspark docs ([a-z][\w-]+)", "\n".join(texts)))
    assert cited and cli.run(["docs", *cited]) == 0, capsys.readouterr().err


def test_manual_names_the_present_version_and_format() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert f"Version {version} reads formats 1 to {FORMAT}, and writes format {FORMAT}" in prose(PAGES["upgrades"])
    assert f"pfspark-{version}-py3-none-any.whl" in prose(PAGES["databricks"])


def test_deployment_page_has_the_options_that_the_readme_runs() -> None:
    [tested] = [block.text for block in blocks("README") if block.text.startswith("spark-submit ") and not block.mark]
    assert any(block.text.startswith(tested.partition("submit.py")[0]) for block in blocks("deployment"))


def test_every_table_is_named() -> None:
    assert set(STORED_TABLES) <= set(re.findall(r"`(\w+)`", prose(PAGES["lake-tables"])))


def test_option_table_matches_the_profiles() -> None:
    table = prose(PAGES["configuration"])
    rows = re.findall(r"^\| `(\w+)` \|" + r" (.*?) \|" * 4 + r" ?(.*?) ?\|$", table, re.MULTILINE)
    assert [name for name, *_ in rows] == [*OPTIONS]
    profiles = [load_profile(name, conf_folder()) for name in ("exchange_2000", "exchange_2003", "exchange_2007", "modern")]
    for name, *cells, others in rows:
        for profile, cell in zip(profiles, cells, strict=True):
            assert override(profile, parse_values([f"{name}={cell}"])) == profile, (name, cell)
        for other in filter(None, re.sub(r"\(.*\)", "", others).strip().split(", ")):
            assert override(profiles[0], parse_values([f"{name}={other}"])) != profiles[0]


@pytest.mark.parametrize("file", ["pfspark/docs/architecture.md", "notebooks/01_first_round.py"])
def test_round_diagram_matches_the_code(file: str) -> None:
    text = (ROOT / file).read_text().replace("# MAGIC ", "")
    [diagram] = re.findall(r"^```mermaid\n(.+?)\n```$", text, re.MULTILINE | re.DOTALL)
    assert diagram == picture()


def test_architecture_page_names_existing_files() -> None:
    paths = re.findall(r"`([\w/]+(?:\.py|/))`", (ROOT / "pfspark" / "docs" / "architecture.md").read_text())
    assert [path for path in paths if not (ROOT / path).exists() and not (ROOT / "pfspark" / path).exists()] == []
