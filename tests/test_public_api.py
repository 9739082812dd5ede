"""The names that the README, the manual, the notebooks and `conf/` use exist. No test here starts Spark."""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.cli import run

ROOT = Path(__file__).parents[1]
USER_DOCS = ("README.md", "pfspark/docs/*.md", "notebooks/*.py", "conf/**/*.*")
TABLE_PROPERTIES = {"pfspark.key", "pfspark.otherWriters", "pfspark.partitionTimeZone"}
LOGGERS = {"pfspark.spark.plan_reuse", "pfspark.sync.activity"}
FILE_SUFFIXES = (".py", ".service", ".timer", ".toml")
OWNERS = {"Lake": "pfspark.Lake", "lake": "pfspark.Lake", "cnset": "pfspark.cnset", "cntext": "pfspark.cntext"}


def text_of(file: Path) -> str:
    """Return a file's text, without the table in which the upgrade guide lists former names."""
    text = file.read_text(errors="replace")
    return re.sub(r"(?m)^\|.*", "", text) if file.name == "upgrades.md" else text


def references(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the qualified name of each import, dotted name and member of `OWNERS`, with the keywords that it is called with."""
    for module, names in re.findall(r"from (pfspark[\w.]*) import (\([^)]*\)|\w+(?: as \w+)?(?:, \w+(?: as \w+)?)*)", text):
        for name, alias in re.findall(r"(\w+)(?: as (\w+))?", names):
            yield f"{module}.{name}", []
            for call in re.finditer(rf"(?<![\w.]){alias or name}(?=\()", text):
                yield f"{module}.{name}", keywords(text[call.end() :])
    for match in re.finditer(rf"(?<![\w./-])(?:pfspark(?:\.\w+)+|({'|'.join(OWNERS)})\.(\w+))", text):
        name = f"{OWNERS[match[1]]}.{match[2]}" if match[1] else match[0]
        if name not in TABLE_PROPERTIES | LOGGERS and not match[0].endswith(FILE_SUFFIXES):
            yield name, keywords(text[match.end() :])


def keywords(text: str) -> list[str]:
    """Return the keywords of the argument list with which a text starts, if it starts with one."""
    if text.startswith("("):
        for end in re.finditer(r"\)", text):
            with suppress(SyntaxError):
                call = ast.parse(f"f{text[: end.end()]}".replace("…", "..."), mode="eval").body
                return [each.arg for each in call.keywords if each.arg]
    return []


def problems(text: str) -> Iterator[str]:
    for name, used in references(text):
        try:
            value = pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            yield f"{name} does not exist"
            continue
        if used:
            try:
                inspect.signature(value).bind_partial(**dict.fromkeys(used))
            except TypeError as error:
                yield f"{name}: {error}"


def test_documented_names_exist() -> None:
    texts = {file.relative_to(ROOT): text_of(file) for pattern in USER_DOCS for file in ROOT.glob(pattern)}
    assert "pfspark.Lake.replicate" in dict(references(texts[Path("README.md")]))
    assert sorted({f"{file}: {problem}" for file, text in texts.items() for problem in problems(text)}) == []


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("from pfspark.errors import UsageError, Gone", "pfspark.errors.Gone does not exist"),
        ("See `pfspark.gone.main`.", "pfspark.gone.main does not exist"),
        ("lake.gone().show()", "pfspark.Lake.gone does not exist"),
        ("lake.round(\n    now(), gone=[]\n)", "pfspark.Lake.round: got an unexpected keyword argument 'gone'"),
        (
            "from pfspark.sim.player import play\nplay(gone=1)",
            "pfspark.sim.player.play: got an unexpected keyword argument 'gone'",
        ),
    ],
)
def test_missing_name_is_reported(text: str, problem: str) -> None:
    assert [*problems(text)] == [problem]


def test_link_defaults_to_the_set_subcommand(tmp_path: Path) -> None:
    with Lake.create(tmp_path) as lake:
        lake.organization(profile="modern")
        lake.store("PFS1", "Redmond")
        lake.store("PFS2", "Paris")
    assert run(["link", "Redmond", "Paris", "--cost", "10", "--lake", str(tmp_path)]) == 0
    with Lake.open(tmp_path) as lake:
        assert {link["cost"] for link in lake.lines("links")} == {10}
