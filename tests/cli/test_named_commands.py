"""Each command that the source names exists, has those options, and quotes what is filled into it."""

import ast
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
import typer

import pfspark
from pfspark import cli
from pfspark.cli.commands.directory import LinkGroup

FILLED = "FILLED_IN"
"""Stands for the text of an expression."""
QUOTED = re.compile(r"`pfspark\s([^`]+)`")


def text_of(node: ast.AST) -> str:
    if isinstance(node, ast.JoinedStr):
        return "".join(map(text_of, node.values))
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else FILLED


def is_builder(function: ast.AST) -> bool:
    return ast.unparse(function) in ("run", "command_lines.run") or ast.unparse(function).endswith(".of_lake")


def named_commands(source: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line and the words of each command in a text, and of each that is built from a literal first word."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.JoinedStr | ast.Constant):
            for command in QUOTED.findall(text_of(node)):
                assert FILLED not in command and "%s" not in command, f"Line {node.lineno} needs `command_lines.run`, to quote."
                yield node.lineno, shlex.split(command)
        elif isinstance(node, ast.Call) and is_builder(node.func) and node.args and text_of(node.args[0]) != FILLED:
            yield node.lineno, [text_of(each) for each in node.args if not isinstance(each, ast.Starred)]


@cache
def root_command():
    return typer.main.get_command(cli.app())


def fault(words: list[str]) -> str | None:
    """Return why a command cannot be run. A sentence may leave out its arguments, and the values of its options."""
    command, words = root_command(), [*words]
    while words and words[0] in getattr(command, "commands", ()):
        command = command.commands[words.pop(0)]
    if isinstance(command, LinkGroup):
        command = command.commands["set"]
    options = {name: each for each in command.params for name in (*each.opts, *each.secondary_opts) if name.startswith("-")}
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    places = len(words) if any(each.nargs < 0 for each in arguments) else len(arguments)
    while words:
        word = words.pop(0)
        if word in options and not options[word].is_flag:
            words = words[1:]
        elif word.startswith("--") and word not in (*options, "--help"):
            return f"no option {word}"
        elif not word.startswith("--") and (places := places - 1) < 0:
            return f"no command or argument {word}"
    return None


def test_named_commands_exist():
    found = [
        (f"{path}:{line}", words)
        for path in Path(pfspark.__file__).parent.rglob("*.py")
        for line, words in named_commands(path.read_text())
    ]
    faults = {place: problem for place, words in found if (problem := fault(words))}
    assert len(found) > 200 and faults == {}


@pytest.mark.parametrize(
    "source", ['"Run `pfspark folders`."', 'run("tables", "list")', 'self.of_lake("audit", "--mend")', '"`pfspark why a b`"']
)
def test_wrong_command_is_found(source):
    [(_, words)] = named_commands(source)
    assert fault(words)


def test_unquoted_name_is_found():
    with pytest.raises(AssertionError, match="to quote"):
        [*named_commands('f"Run `pfspark items --folder {folder}`."')]
