"""The sizes at which the sync of a table changes its method, lowered so that a table of a few rows counts as a large one."""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Callable
from functools import cache
from types import ModuleType

import pytest

from pfspark.spark.data import limits
from pfspark.spark.runtime import tuning
from pfspark.sync import table

LOW = {
    "UNMERGED_RECORDS": 5,
    "BATCH_BYTES": 1_800,
    "BROADCAST_KEYS": 2,
    "BULK_ROWS": 2,
    "FETCHED_BYTES": 0,
    "FEW_BATCHES": 1,
    "FEW_ROWS": 2,
    "MAX_BOUNDS": 2,
    "MAX_CHANGE_SETS": 2,
    "MAX_NAMED_BODIES": 2,
    "MAX_RANGES": 2,
    "MAX_SETTLED_RANGES": 1,
    "MAX_WRITES": 4,
    "MIN_LOCATED_BYTES": 0,
    "MIN_SUPERSEDED": 0,
    "NAMED_KEYS": 1,
    "ROWS_PER_FILE": 50,
    "ROWS_PER_TASK": 0,
}
"""The value of each threshold in `pfspark.sync.table`. A batch has room for ten narrow rows."""

at_any_size = pytest.mark.parametrize("size", ["small", pytest.param("large", marks=pytest.mark.exhaustive)], indirect=True)
"""Marks the main path of a feature, which the release set repeats with `low_thresholds`."""


@cache
def _table_modules() -> list[ModuleType]:
    return [importlib.import_module(each.name) for each in pkgutil.walk_packages(table.__path__, f"{table.__name__}.")]


def lowered_thresholds(monkeypatch: pytest.MonkeyPatch, pytestconfig: pytest.Config) -> Callable[..., None]:
    """Lower all thresholds, and return a function with which a test that counts batches or files sets some by name.

    With `--exhaustive`, the steps that read a table also generate code, and leave their results in scratch files.
    """

    def set_thresholds(**values: int) -> None:
        for name, value in values.items():
            modules = [each for each in _table_modules() if hasattr(each, name)]  # including those that import it
            assert modules, f"No module has a threshold {name}."
            for each in modules:
                monkeypatch.setattr(each, name, value)

    set_thresholds(**LOW)
    if pytestconfig.getoption("--exhaustive"):
        monkeypatch.setattr(tuning, "BULK_ROWS", LOW["BULK_ROWS"])
        monkeypatch.setattr(limits, "FETCH_BYTES", 0)
    return set_thresholds


@pytest.fixture
def low_thresholds(monkeypatch, pytestconfig) -> Callable[..., None]:
    """Apply `lowered_thresholds` to one test."""
    return lowered_thresholds(monkeypatch, pytestconfig)


@pytest.fixture(autouse=True)
def size(request) -> None:
    """Apply the parameter of `at_any_size`, before any other fixture makes a first copy."""
    if getattr(request, "param", None) == "large":
        request.getfixturevalue("low_thresholds")
