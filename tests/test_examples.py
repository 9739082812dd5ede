"""Run the examples in docstrings. Modules that use Spark get `spark`, `F` and `frame` as globals."""

from __future__ import annotations

import doctest
import importlib
import inspect
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import TimestampType

import pfspark.lake
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.schemas import TABLES
from pfspark.model.state_schemas import VIEWS
from pfspark.model.units import parse_time
from pfspark.spark.data.conversion import arrow, local_frame, struct

PACKAGE = Path(__file__).parents[1] / "pfspark"


def module_name(file: Path) -> str:
    return ".".join(file.relative_to(PACKAGE.parent).with_suffix("").parts)


WITH_EXAMPLES = [file for file in sorted(PACKAGE.rglob("*.py")) if ">>>" in file.read_text()]


def frame_builder(spark: SparkSession) -> Callable[..., DataFrame]:
    """Return a function that builds a DataFrame from a schema name and rows. Omitted columns are null, and times are UTC."""

    def frame(name: str, *rows: Mapping[str, Any]) -> DataFrame:
        schema = struct({**INTERMEDIATE_SCHEMAS, **TABLES, **VIEWS}[name].ddl)
        times = {field.name for field in schema if isinstance(field.dataType, TimestampType)}
        parsed = [{key: parse_time(value) if key in times else value for key, value in row.items()} for row in rows]
        return local_frame(spark, arrow(schema, parsed), schema)

    return frame


@pytest.mark.parametrize("file", WITH_EXAMPLES, ids=module_name)
def test_examples_run_as_written(file: Path, request: pytest.FixtureRequest) -> None:
    module = importlib.import_module(module_name(file))
    namespace: dict[str, Any] = {}
    if "pyspark" in file.read_text():
        from pyspark.sql import functions

        spark = request.getfixturevalue("spark")
        namespace = {"spark": spark, "F": functions, "frame": frame_builder(spark)}
    flags = doctest.NORMALIZE_WHITESPACE | doctest.ELLIPSIS
    result = doctest.testmod(module, extraglobs=namespace, optionflags=flags)
    assert result.attempted and not result.failed


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("package", "expected"),
    [
        pytest.param(pfspark, ["PFS2 has PFS1:1.", "assigns the change number", "with the steps"], marks=pytest.mark.exhaustive),
        (pfspark.lake, ["PFS1:1"]),
    ],
    ids=["pfspark", "pfspark.lake"],
)
def test_package_docstring_examples_run(
    package: ModuleType, expected: list[str], spark: SparkSession, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Run the indented lines of a package docstring as one script, on a temporary lake."""
    docstring = inspect.cleandoc(package.__doc__ or "").splitlines()
    script = "\n".join(line.removeprefix("    ") for line in docstring if line.startswith("    "))
    assert script.count('"/data/lake"') == 1
    namespace: dict[str, Any] = {}
    exec(script.replace("/data/lake", str(tmp_path / "lake")), namespace)  # noqa: S102  # the package's own docstring
    with namespace["lake"] as lake:
        assert {(line["store"], line["applied"]) for line in lake.lines("state", folder="/Sales")} == {
            ("PFS1", "PFS1:1"), ("PFS2", "PFS1:1"),
        }  # fmt: skip
    output = capsys.readouterr().out
    assert len(re.findall(r"^\| *org *\|", output, re.MULTILINE)) == script.count(".show(")
    assert [phrase for phrase in expected if phrase not in output] == []
