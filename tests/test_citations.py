"""Comments, docstrings and descriptions cite only IDs that the repository defines."""

from __future__ import annotations

import io
import re
import tokenize

import pytest

from tests.test_rulebook import ROOT, book, cited

DIRECTORIES = ("pfspark", "conf", "notebooks", "tests")
SUFFIXES = (".html", ".jsonl", ".md", ".py", ".toml", ".yaml", ".yml")
CITATION = re.compile(r"""(?:^|(?<=[\s(])|(?<="{3}))[ACDFQVX]\d{1,2}(?=[\s,;)]|[.:](?!\w)|-[A-Z]\d{1,2}\b|$)""")
"""A letter and a number in running text. Quoted values, paths, hex escapes, lint codes and KB article numbers do not match."""
INVALID_RULE_EXAMPLES = {"tests/cli/test_rules_command.py": {"R0", "R153"}}
"""Rule numbers that tests pass as invalid input, by file."""


def undefined_citations(name: str, text: str) -> list[str]:
    """Return the citations in a file as `name:line: ID`. Python identifiers are not citations."""
    found = [(number, match) for number, line in enumerate(text.split("\n"), 1) for match in CITATION.finditer(line)]
    identifiers: set[tuple[int, int]] = set()
    if found and name.endswith(".py"):
        identifiers = {
            token.start for token in tokenize.generate_tokens(io.StringIO(text).readline) if token.type == tokenize.NAME
        }
    return [f"{name}:{number}: {match[0]}" for number, match in found if (number, match.start()) not in identifiers]


@pytest.fixture(scope="module")
def texts() -> dict[str, str]:
    """Return the text files by name, without golden files and this module."""
    files = (file for directory in DIRECTORIES for file in (ROOT / directory).rglob("*") if file.suffix in SUFFIXES)
    names = {file.relative_to(ROOT).as_posix() for file in files} - {"tests/test_citations.py"}
    return {name: (ROOT / name).read_text() for name in sorted(names) if not name.startswith("tests/golden/")}


@pytest.mark.parametrize("text", ["# F60", '"""Erase it (R142, D8)."""', "# see Q20.", "# (D1-D10)", '"""V34: six changes."""'])
def test_citation_is_detected(text: str) -> None:
    assert undefined_citations("example.py", text)


@pytest.mark.parametrize("text", ["# R88, I5", "# noqa: D105, F821", "# KB Q188651", 'rule = "F27"', '"/F0 =D8 A1:9"', "x = V38"])
def test_other_codes_are_not_citations(text: str) -> None:
    assert not undefined_citations("example.py", text)


def test_no_undefined_id_is_cited(texts: dict[str, str]) -> None:
    found = [citation for name, text in texts.items() for citation in undefined_citations(name, text)]
    assert not found, f"{found}: give the reason in words, or cite a rule from conf/rules.jsonl"


def test_every_cited_rule_exists(texts: dict[str, str]) -> None:
    rules = {row["rule"] for row in book()}
    unknown = {name: set(cited(text)) - rules - INVALID_RULE_EXAMPLES.get(name, set()) for name, text in texts.items()}
    assert {name: numbers for name, numbers in unknown.items() if numbers} == {}
