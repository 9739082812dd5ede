"""The contents and dependencies of the wheel."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
import zipfile
from functools import cache
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement

from pfspark.config.resources import conf_folder

ROOT = Path(__file__).parents[1]
NEVER_IMPORTED = {
    "smbprotocol": "imported as smbclient",
    "databricks_bundles": "provides the bundle models; imported as databricks",
    "hatchling": "builds the wheel",
    "mypy": "a command",
    "pandas": "Spark requires it to accept Arrow tables",
    "pytest_xdist": "runs tests in parallel; its module is xdist",
    "pyyaml": "reads the bundle; imported as yaml",
    "import_linter": "a command",
    "ruff": "a command",
}
"""Dependencies that are never imported under their own name, with the reason for each."""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    [built] = WheelBuilder(str(ROOT)).build(directory=str(tmp_path_factory.mktemp("wheel")), versions=["standard"])
    return Path(built)


def test_wheel_contains_package_and_conf(wheel: Path) -> None:
    contents = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}
    conf = {f"pfspark/{file.relative_to(ROOT).as_posix()}" for file in (ROOT / "conf").rglob("*") if file.is_file()}
    code = {file.relative_to(ROOT).as_posix() for file in (ROOT / "pfspark").rglob("*.py")}
    assert conf and "pfspark/spark/log4j2.properties" in contents
    assert conf | code <= contents
    assert {name.split("/")[0] for name in contents} == {"pfspark"}


def test_the_wheel_contains_the_manual(wheel: Path, tmp_path: Path) -> None:
    zipfile.ZipFile(wheel).extractall(tmp_path)
    installed, source = ({file.name for file in (root / "pfspark" / "docs").iterdir()} for root in (tmp_path, ROOT))
    assert installed == source
    command = [sys.executable, "-m", "pfspark", "docs", "tutorial"]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout.startswith("# Tutorial\n")


def test_only_extras_require_spark(wheel: Path) -> None:
    """A cluster provides its own Spark. The extras pin an exact version."""
    metadata = zipfile.ZipFile(wheel).read("pfspark-0.5.0.dist-info/METADATA").decode()
    required = re.findall(r"^Requires-Dist: (.*spark.*)$", metadata, re.MULTILINE)
    local = ("delta-spark==4.5.0", "pyspark==4.3.0")
    for_tests = (*local, "pyspark[connect]==4.3.0")
    extras = {"local": local, "test": for_tests}
    assert required == [f"{package}; extra == '{extra}'" for extra, packages in extras.items() for package in packages]


def test_constraints_pin_a_supported_version_of_every_dependency() -> None:
    lines = [line for line in (ROOT / "conf" / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    assert [line for line in lines if not re.fullmatch(r"[\w-]+==[\w.]+( ; .+)?", line)] == []
    pins = dict(line.split()[0].split("==") for line in lines)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for group in (project["dependencies"], *project["optional-dependencies"].values()):
        for requirement in map(Requirement, group):
            assert requirement.name == "pfspark" or pins[requirement.name] in requirement.specifier


@cache
def imports_in(folder: str) -> frozenset[str]:
    """Return the top-level packages imported anywhere in a directory's modules."""
    nodes = [node for file in (ROOT / folder).rglob("*.py") for node in ast.walk(ast.parse(file.read_text()))]
    modules = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    modules |= {node.module for node in nodes if isinstance(node, ast.ImportFrom) and node.module and not node.level}
    return frozenset(name.split(".")[0] for name in modules)


def imports(*folders: str) -> set[str]:
    return {package for folder in folders for package in imports_in(folder)}


def test_every_dependency_is_imported() -> None:
    """Dependencies that no command needs must be extras."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    for packages, used in (
        (project["dependencies"], imports("pfspark")),
        (extras["local"], {*imports("pfspark"), "delta_spark"}),  # its version selects the JARs
        (extras["docs"], imports("pfspark")),
        (extras["metrics"], imports("pfspark")),
        (extras["pictures"], imports("pfspark", "notebooks")),
        (extras["report"], imports("pfspark")),
        (extras["test"], imports("tests") | {"pfspark"}),
    ):
        names = {re.split(r"[^A-Za-z0-9-]", package)[0].replace("-", "_") for package in packages}
        unused = names - used - NEVER_IMPORTED.keys()
        assert not unused, f"{unused}: never imported; remove it from the dependencies"
    assert "plotly" not in " ".join(project["dependencies"])


def test_an_installed_package_finds_its_conf(wheel: Path, tmp_path: Path) -> None:
    zipfile.ZipFile(wheel).extractall(tmp_path)
    argv = [sys.executable, "-c", "from pfspark.config.resources import conf_folder; print(conf_folder())"]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert Path(done.stdout.strip()) == tmp_path / "pfspark" / "conf"


def test_a_checkout_finds_its_conf() -> None:
    assert conf_folder() == ROOT / "conf"
    assert tomllib.loads((conf_folder() / "modern.toml").read_text())
