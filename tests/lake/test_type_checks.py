"""The methods of `Lake` reject arguments of the wrong type, and get the others unchanged. No test here starts Spark."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from types import MappingProxyType
from typing import Any

import pytest

from pfspark import Lake
from pfspark.errors import UsageError
from pfspark.lake.wrappers.type_checks import ListOf, type_checked

POST = {"store": "PFS1", "folder": "/Sales", "body": b""}
METHODS = [name for name, _ in inspect.getmembers(Lake, inspect.isfunction) if not name.startswith("_")]


@pytest.fixture(scope="module")
def lake(tmp_path_factory: pytest.TempPathFactory) -> Lake:
    return Lake.create((tmp_path_factory.mktemp("types") / "lake").as_uri(), lambda: pytest.fail("Spark is not needed"))


@pytest.mark.parametrize(
    ("method", "arguments", "value", "parameter", "expected"),
    [
        ("store", {"site": "x"}, 5, "name", "a valid string"),
        ("folder_create", {"store": "PFS1", "path": "/x"}, "PFS1", "replicas", "a valid list"),
        ("round", {}, "PFS1", "disconnected", "a valid list"),
        ("post", POST, True, "at", "a valid datetime, a valid string or a valid integer"),
        ("post", POST, ["x"], "properties", "a valid dictionary"),
        ("run", {}, 3.5, "until", "a valid datetime, a valid string, a valid integer or a valid timedelta"),
        ("overdue", {}, "6h", "age", "a valid timedelta"),
        ("organization", {}, "no", "suspended", "a valid boolean"),
    ],
)
def test_wrong_type_raises_usage_error(
    lake: Lake, method: str, arguments: dict[str, Any], value: object, parameter: str, expected: str
) -> None:
    version = lake._context.version()
    with pytest.raises(UsageError) as raised:
        getattr(lake, method)(**arguments, **{parameter: value})
    assert str(raised.value) == f"Invalid value {value!r} for Lake.{method}({parameter}=…). It must be {expected}."
    assert lake._context.version() == version


def test_error_names_a_positional_argument_and_the_value_inside_a_mapping(lake: Lake) -> None:
    with pytest.raises(UsageError, match=r"Invalid value 1 for Lake.post\(properties=…\). It must be a valid string."):
        lake.post("PFS1", "/Sales", b"", "name", {"size": 1})


@pytest.mark.parametrize("method", METHODS)
def test_wrong_call_raises_type_error(lake: Lake, method: str) -> None:
    """The first call also resolves the method's annotations, so their types must be imported at run time."""
    with pytest.raises(TypeError, match="positional argument"):
        getattr(lake, method)(*[None] * 30)


def test_method_gets_the_values_of_its_caller() -> None:
    @type_checked
    class Echo:
        def echo(self, names: ListOf[str], options: Mapping[str, str], path: Path, age: timedelta, text: str) -> tuple[Any, ...]:
            return names, options, path, age, text

    values = iter("ab"), MappingProxyType({"\udc80": "\udc80"}), Path("x"), timedelta(days=1), "\udc80"
    assert [*map(id, Echo().echo(*values))] == [*map(id, values)]
    assert [*values[0]] == ["a", "b"]
