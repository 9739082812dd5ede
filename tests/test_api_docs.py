"""Public docstrings match their signatures, and the manual lists the members of `Lake`. No test here starts Spark."""

from __future__ import annotations

import inspect
import pydoc
import re
import subprocess
import sys
from pathlib import Path

import pytest

from pfspark import Lake, cnset, cntext

PUBLIC = {
    f"{owner.__name__}.{name}": function
    for owner in (Lake, cnset, cntext)
    for name, function in inspect.getmembers(owner, inspect.isroutine)
    if not name.startswith("_") and function.__module__.startswith("pfspark.") and name in getattr(owner, "__all__", [name])
}
MEMBERS = {name for name in dir(Lake) if not name.startswith("_")}
PAGE = Path(__file__).parents[1] / "pfspark" / "docs" / "python-api.md"


@pytest.mark.parametrize("name", PUBLIC)
def test_parameters_and_result_are_documented(name: str) -> None:
    signature = inspect.signature(PUBLIC[name])
    summary, *sections = (inspect.getdoc(PUBLIC[name]) or "").split("\n\n")
    args = "".join(section for section in sections if section.startswith("Args:\n"))
    assert summary.endswith(".")
    assert re.findall(r"^    \**(\w+): \S", args, re.MULTILINE) == [each for each in signature.parameters if each != "self"]
    assert any(section.startswith("Returns:\n") for section in sections) == (signature.return_annotation != "None")


def test_help_shows_each_public_member_of_lake() -> None:
    assert {*re.findall(r"^ \|  ([a-z]\w*)\(", pydoc.plain(pydoc.render_doc(Lake)), re.MULTILINE)} == MEMBERS


def test_manual_lists_each_member_once_with_its_parameters() -> None:
    rows = re.findall(r"^\| `(?:Lake\.)?(\w+)\((.*?)\)` \|", PAGE.read_text(), re.MULTILINE)
    assert sorted(name for name, _ in rows) == sorted(MEMBERS)
    for name, arguments in rows:
        parameters = inspect.signature(getattr(Lake, name)).parameters
        assert {*re.findall(r"\w+", arguments)} <= {*parameters}, name
        positional, _, keywords = (re.findall(r"\w+|…", part) for part in re.sub(r"\*\*\w+", "", arguments).partition("*"))
        actual = " ".join(key for key, each in parameters.items() if each.kind == each.POSITIONAL_OR_KEYWORD and key != "self")
        assert re.match(" ".join(positional).replace("…", ".+") + r"( |$)", actual) or not positional, name
        assert all(parameters[key].kind == inspect.Parameter.KEYWORD_ONLY for key in keywords), name
        required = {key for key, each in parameters.items() if each.default is each.empty and each.kind != each.VAR_KEYWORD}
        assert required - {"self"} <= {*positional, *keywords}, name


def test_parts_of_lake_are_flat_and_share_only_the_context() -> None:
    parts = Lake.__bases__
    assert {part.__bases__ for part in parts} == {(object,)}
    assert [name for part in parts for name in vars(part) if re.match("_[a-z]", name)] == []


def test_package_import_does_not_load_pyspark() -> None:
    script = "import sys, pfspark; pfspark.cntext, pfspark.errors; assert 'pyspark' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)
