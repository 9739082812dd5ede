"""`pfspark set`: set operations on CNSets in text form."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from typing import Annotated

import typer

from pfspark import cntext
from pfspark.cli import options
from pfspark.cli.output import screen
from pfspark.errors import UsageError

commands = typer.Typer()

SET_HELP = "A set such as 'PFS1:1-11:17,PFS2:1-20'."
MAX_LINE_CHARACTERS = 8_000_000
"""The longest line of standard input. It holds up to a million ranges, which take about 350 MB of memory."""


@commands.command("set", rich_help_panel="Change numbers")
def sets(
    verb: Annotated[str, typer.Argument(help="union, subtract, intersect, contains, or - for standard input.")],
    a: Annotated[str | None, typer.Argument(help=SET_HELP)] = None,
    b: Annotated[str | None, typer.Argument(help=SET_HELP)] = None,
    json: options.Json = False,
) -> None:
    """Combine or compare two sets of change numbers (CNSets).

    `contains A B` tests whether B is a subset of A.

    `pfspark set -` reads `verb<TAB>A<TAB>B` lines and prints a result or `error: …` for each.
    """
    if verb == "-":
        if a is not None:
            raise UsageError(f"Unexpected argument {a!r}. `pfspark set -` reads its sets from standard input.")
        raise typer.Exit(_run_from_stdin(json))
    if a is None or b is None:
        raise UsageError(f"Missing argument. The operation {verb} requires two sets, such as PFS1:1-5 PFS1:3.")
    _print_result(cntext.run_set(verb, a, b), json)


def _run_from_stdin(json: bool) -> int:
    if isinstance(sys.stdin, io.TextIOWrapper):
        sys.stdin.reconfigure(errors="replace")  # invalid bytes fail one line, not the whole command
    code = 0
    for result in cntext.run_lines(_input_lines()):
        _print_result(result, json)
        code |= result.startswith("error: ")
    return code


def _input_lines() -> Iterator[str]:
    """Yield the lines of standard input. An overlong line raises UsageError instead of being skipped, because it may not end."""
    while line := sys.stdin.readline(MAX_LINE_CHARACTERS + 1):
        if len(line.removesuffix("\n")) > MAX_LINE_CHARACTERS:
            raise UsageError(
                f"A line has more than {MAX_LINE_CHARACTERS:,} characters. Split its sets by origin, or use `pfspark.cnset` on "
                "DataFrames."
            )
        yield line


def _print_result(result: str, json: bool) -> None:
    """Print a set, a Boolean or an error. In JSON, errors use the key `error` instead of `result`."""
    if json:
        kind = "error" if result.startswith("error: ") else "result"
        screen.print_json({"kind": "set", kind: result.removeprefix("error: ")})
    else:
        print(result, flush=True)
