"""Record the public API and compare it with an earlier record.

To record a release, run `python -m tests.support.public_api` in its checkout.
The command adds entries to the golden file and never removes any.
"""

from __future__ import annotations

import inspect
import json
import pkgutil
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

import typer

ROOT = Path(__file__).parents[2]
GOLDEN = ROOT / "tests" / "golden" / "public_api.txt"
MODULES = ("pfspark.cnset", "pfspark.cntext", "pfspark.errors", "pfspark.sim.player", "pfspark.sim.scenario")
"""Modules in which every definition without a leading underscore is public."""

Entry = dict[str, Any]
"""A Python name or a command. `positional` and `named` list its parameters, `required` those without a default.

`renamed` maps each released keyword that is still accepted to the current name.
"""


def resolve(name: str) -> Any:
    """Return the object called `module:attribute`, as `from module import attribute` would."""
    module, _, attribute = name.partition(":")
    __import__(module, fromlist=attribute.split(".")[:1])
    return pkgutil.resolve_name(name)


def documented_imports() -> Iterator[str]:
    """Yield the names that the README, the manual, the notebooks and the configuration files import."""
    for file in (ROOT / "README.md", *ROOT.glob("pfspark/docs/*.md"), *ROOT.glob("notebooks/*.py"), *ROOT.glob("conf/**/*.*")):
        for module, names in re.findall(r"from (pfspark[\w.]*) import (\w+(?:, \w+)*)", file.read_text(errors="replace")):
            yield from (f"{module}:{name}" for name in names.split(", "))


def public_names() -> Iterator[str]:
    """Yield the documented imports, the definitions in MODULES and the members of their classes."""
    names = set(documented_imports())
    for module in MODULES:
        source = inspect.getsource(import_module(module))
        defined = re.findall(r"^(?:(?:def|class) ([^\W_]\w*)|([^\W_]\w*)(?:: .+?)? = )", source, re.MULTILINE)
        names |= {f"{module}:{definition or variable}" for definition, variable in defined}
    yield from names
    for name in names - {"pfspark.lake:Lake"}:  # its members are recorded under pfspark:Lake
        if inspect.isclass(value := resolve(name)):
            members = {member for base in value.__mro__ if base.__module__.startswith("pfspark") for member in vars(base)}
            yield from (f"{name}.{member}" for member in members if member[0] != "_" or member == "__enter__")


def describe(value: Any) -> Entry:
    """Describe the signature of a function or constructor, and the base classes of an exception."""
    entry: Entry = {}
    if inspect.isclass(value) and issubclass(value, Exception):
        entry["bases"] = [base.__name__ for base in value.__mro__[1:-2]]
    function = value.__init__ if inspect.isclass(value) else inspect.unwrap(value)
    if not (inspect.isfunction(function) or inspect.ismethod(function)) or function.__module__ == "enum":
        return entry
    entry |= {"positional": [], "named": [], "required": []}
    if keywords := getattr(value.__init__ if inspect.isclass(value) else value, "released_keywords", None):
        entry["renamed"] = keywords
    for name, parameter in inspect.signature(function).parameters.items():
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            kind, marker = ("positional", "*") if parameter.kind == parameter.VAR_POSITIONAL else ("named", "**")
            entry[kind].append(marker)
        elif name != "self":
            if parameter.kind != parameter.KEYWORD_ONLY:
                entry["positional"].append(name)
            if parameter.kind != parameter.POSITIONAL_ONLY:
                entry["named"].append(name)
            if parameter.default is parameter.empty:
                entry["required"].append(name)
    return entry


def describe_commands(command: Any, name: str = "pfspark") -> Iterator[tuple[str, Entry]]:
    """Describe a command and its subcommands. Arguments are numbered because users do not type their names."""
    entry: Entry = {"positional": [], "named": [], "required": []}
    for parameter in command.params:
        is_option = parameter.param_type_name == "option"
        spellings = [*parameter.opts, *parameter.secondary_opts] if is_option else [f"argument {len(entry['positional']) + 1}"]
        entry["named" if is_option else "positional"] += spellings
        if parameter.required:
            entry["required"].append(spellings[0])
    yield name, entry
    for word, subcommand in getattr(command, "commands", {}).items():
        yield from describe_commands(subcommand, f"{name} {word}")


@cache
def commands() -> dict[str, Entry]:
    return dict(describe_commands(typer.main.get_command(resolve("pfspark.cli:app")())))


def current(name: str) -> Entry | None:
    """Describe a Python name or a command as it is now, or return None if it does not exist."""
    if ":" not in name:
        return commands().get(name)
    try:
        return describe(resolve(name))
    except (ImportError, AttributeError):
        return None


def incompatibilities(old: Entry, new: Entry | None) -> Iterator[str]:
    """Yield each change that would break a caller of `old`."""
    if new is None:
        yield "was removed"
        return
    if ("named" in old) != ("named" in new):
        yield "is no longer callable" if "named" in old else "became callable"
        return
    yield from (f"no longer extends {base}" for base in old.get("bases", ()) if base not in new.get("bases", ()))
    if "named" in old:
        renamed = new.get("renamed", {})
        yield from (f"no longer accepts {name}" for name in old.get("renamed", ()) if name not in renamed)
        old = {key: [renamed.get(name, name) for name in old[key]] for key in ("positional", "named", "required")}
        if new["positional"][: len(old["positional"])] != old["positional"]:
            yield f"changed its positional parameters from {old['positional']} to {new['positional']}"
        yield from (f"no longer accepts {name}" for name in old["named"] if name not in new["named"])
        yield from (f"now requires {name}" for name in new["required"] if name not in old["required"])


def recorded() -> list[tuple[str, Entry]]:
    """Read the golden file. A name has one entry for each signature that it has had."""
    rows = (line.split("\t") for line in GOLDEN.read_text().splitlines())
    return [(name, json.loads(entry)) for name, entry in rows]


def record() -> None:
    """Add the current API to the golden file."""
    entries = [*recorded(), *((name, current(name)) for name in (*public_names(), *commands()))]
    GOLDEN.write_text("".join(sorted({f"{name}\t{json.dumps(entry)}\n" for name, entry in entries})))


if __name__ == "__main__":
    record()
