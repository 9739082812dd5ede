"""`pfspark rules`: list the rules from the Exchange documentation with their implementations and tests."""

from __future__ import annotations

import json as json_text
from collections.abc import Iterator
from typing import Annotated, Any

import typer

from pfspark.cli import options
from pfspark.cli.output import formatting, screen
from pfspark.errors import UsageError
from pfspark.model.units import counted

commands = typer.Typer()


@commands.command(rich_help_panel="Explain")
def rules(
    names: Annotated[list[str] | None, typer.Argument(help="Rules to show in detail.", metavar="[RULE]…")] = None,
    untested: Annotated[bool, typer.Option("--untested", help="Show only untested rules, with the reason.")] = False,
    json: options.Json = False,
) -> None:
    """List the Exchange replication rules with their implementations and tests.

    Locations are pfspark modules or profiles. The tests are in the source repository.
    """
    rows = [row for row in _select(names or []) if not (untested and row["tests"])]
    if json:
        for row in rows:
            screen.print_json({"kind": "rule", **row})
    elif names:
        for row in rows:
            _print_rule(row)
    else:
        screen.print_table(("rule", "description", "code", "tests"), map(_cells, rows))


UNNUMBERED_REASON = "cited by `why`; not a numbered Exchange rule"


def _read_rules() -> Iterator[dict[str, Any]]:
    from pfspark.config.resources import conf_folder

    with (conf_folder() / "rules.jsonl").open(encoding="utf-8") as lines:
        yield from map(json_text.loads, lines)


def _select(requested: list[str]) -> list[dict[str, Any]]:
    """Return the requested rules in the given order, or all rules if none is requested."""
    book = {row["rule"]: row for row in _read_rules()}
    names = [name.upper() for name in requested]
    available = {**book, **_cited()} if {*names} - {*book} else book
    for name in names:
        if name not in available:
            first, *_, last = book
            raise UsageError(f"Unknown rule {name!r}. Use a rule from {first} to {last}.")
    return [available[name] for name in names or book]


def _cited() -> dict[str, dict[str, Any]]:
    """Return the rules that `why` cites in addition to the numbered Exchange rules."""
    from pfspark.query.explain.reasons import CITED_RULES

    return {
        name: {"rule": name, "says": description, "where": [], "tests": [], "untestable": UNNUMBERED_REASON}
        for name, description in CITED_RULES.items()
    }


def _print_rule(row: dict[str, Any]) -> None:
    """Print a rule in detail, with one line per code location and test."""
    screen.print_line((row["rule"], "bold"), f"  {row['says']}")
    for location in row["where"]:
        screen.print_line("  code:      ", location)
    for test in row["tests"]:
        screen.print_line("  test:      ", test)
    if row["untestable"]:
        screen.print_line("  no test:   ", (row["untestable"], "dim"))


def _cells(row: dict[str, Any]) -> tuple[formatting.Part, ...]:
    test_count = counted(len(row["tests"]), "test")
    return row["rule"], row["says"], ", ".join(row["where"]), (row["untestable"], "dim") if row["untestable"] else test_count
