"""Every rule from the Exchange documentation is implemented, and a test fails without it.

`conf/rules.jsonl` ships with the package. Rule descriptions and the reasons for untested rules are edited directly. Code
locations and tests are generated from the sources by `python -m tests.test_rulebook`.
"""

from __future__ import annotations

import ast
import importlib
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
BOOK = ROOT / "conf" / "rules.jsonl"
RULES = [f"R{number}" for number in range(1, 153)]
REGENERATE_HINT = "run python -m tests.test_rulebook to regenerate conf/rules.jsonl"
CITED = re.compile(r"\bR(\d{1,3})(?:[-–]R?(\d{1,3}))?\b")
HELP_EXAMPLES = ROOT / "pfspark" / "cli" / "usage.py"
ORACLE_TESTS = ROOT / "tests" / "sim" / "test_oracle.py"
"""The tests of the reference implementation, which do not count as tests of a rule."""


def book() -> list[dict[str, Any]]:
    return [json.loads(line) for line in BOOK.read_text().splitlines()]


def cited(text: str) -> Iterator[str]:
    """Yield the rules that a text cites, expanding ranges."""
    for first, last in CITED.findall(text):
        yield from (f"R{number}" for number in range(int(first), int(last or first) + 1))


def locations() -> dict[str, list[str]]:
    """Return the functions that cite each rule, or the module if none of its functions does, and the profiles."""
    found: dict[str, set[str]] = defaultdict(set)
    for file in sorted({*(ROOT / "pfspark").rglob("*.py")} - {HELP_EXAMPLES}):
        name = file.relative_to(ROOT / "pfspark").as_posix()
        within = {line: f"{name}:{function}" for function, lines in functions(ast.parse(file.read_text())) for line in lines}
        for number, line in enumerate(file.read_text().splitlines(), 1):
            for rule in cited(line):
                found[rule].add(within.get(number, name))
    for profile in sorted((ROOT / "conf").glob("*.toml")):
        for rule in cited(profile.read_text()):
            found[rule].add(f"conf/{profile.name}")
    return {rule: sorted(narrowest(cites), key=functions_first) for rule, cites in found.items()}


def narrowest(cites: set[str]) -> set[str]:
    """Drop each module that also has a function in the set."""
    return cites - {location.partition(":")[0] for location in cites if ":" in location}


def functions_first(location: str) -> tuple[bool, bool, str]:
    """Return a sort key that orders `rules/` first, and functions before modules and profiles."""
    return not location.startswith("rules/"), ":" not in location, location


def functions(tree: ast.Module) -> Iterator[tuple[str, range]]:
    """Yield the name and line range of each function and method in a module."""
    for node in tree.body:
        methods = node.body if isinstance(node, ast.ClassDef) else [node]
        for each in methods:
            if isinstance(each, ast.FunctionDef):
                name = f"{node.name}.{each.name}" if isinstance(node, ast.ClassDef) else each.name
                yield name, range(each.lineno, (each.end_lineno or each.lineno) + 1)


def markers() -> dict[str, list[str]]:
    """Return the tests marked with `@pytest.mark.rule(...)`, by rule."""
    found: dict[str, list[str]] = defaultdict(list)
    for file in sorted((ROOT / "tests").rglob("test_*.py")):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.FunctionDef):
                for rule in marked(node):
                    found[rule].append(f"{file.relative_to(ROOT).as_posix()}::{node.name}")
    return found


def marked(test: ast.FunctionDef) -> Iterator[str]:
    for mark in test.decorator_list:
        if isinstance(mark, ast.Call) and ast.unparse(mark.func) == "pytest.mark.rule":
            yield from (ast.literal_eval(rule) for rule in mark.args)


def regenerated() -> list[dict[str, Any]]:
    """Return the rule book with its locations and tests updated from the sources."""
    where, tests = locations(), markers()
    return [
        {**row, "where": where.get(row["rule"], []), "tests": sorted(tests.get(row["rule"], [])), "untestable": row["untestable"]}
        for row in book()
    ]


def test_the_book_has_every_rule_once_and_in_order() -> None:
    assert [row["rule"] for row in book()] == RULES
    assert all(row.keys() == {"rule", "says", "where", "tests", "untestable"} and row["says"] for row in book())


def test_every_rule_is_implemented_and_tested() -> None:
    """A rule is exempt if the book states why it cannot be implemented or tested."""
    tests, where = markers(), locations()
    reasons = {row["rule"]: row["untestable"] for row in book()}
    assert tests.keys() | where.keys() <= set(RULES)
    untested = [rule for rule in RULES if not (tests.get(rule) or reasons[rule])]
    assert not untested, f"{untested}: mark a test that fails without the rule, as @pytest.mark.rule({untested[0]!r})"
    uncited = [rule for rule in RULES if not (where.get(rule) or reasons[rule])]
    assert not uncited, f"{uncited}: cite it in the docstring of its implementation"
    both = [rule for rule in RULES if tests.get(rule) and reasons[rule]]
    assert not both, f"{both}: the rule has a test; remove its reason from conf/rules.jsonl"


def test_default_set_tests_every_rule() -> None:
    def is_in_default_set(test: str) -> bool:
        file, _, name = test.partition("::")
        module = importlib.import_module(file.removesuffix(".py").replace("/", "."))
        of_module = getattr(module, "pytestmark", [])
        marks = [*getattr(module, name).pytestmark, *(of_module if isinstance(of_module, list) else [of_module])]
        return not {mark.name for mark in marks} & {"integration", "exhaustive", "s3"}

    assert [rule for rule, tests in markers().items() if not any(map(is_in_default_set, tests))] == []


def test_oracle_tests_have_no_rule_markers() -> None:
    assert "mark.rule" not in ORACLE_TESTS.read_text(), "mark a test of the engine instead; the oracle is only a reference"


def test_rule_book_is_up_to_date() -> None:
    stale = [row["rule"] for row, current in zip(book(), regenerated(), strict=True) if row != current]
    assert not stale, f"{stale}: {REGENERATE_HINT}"


if __name__ == "__main__":
    BOOK.write_text("".join(json.dumps(row, ensure_ascii=False) + "\n" for row in regenerated()))
