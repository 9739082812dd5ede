"""Requirements on the PyArrow version."""

from __future__ import annotations

import tomllib
from functools import partial
from typing import TYPE_CHECKING

import pyarrow as pa
import pyspark
import pytest

from pfspark.errors import SparkStartError
from pfspark.lake import Lake
from pfspark.spark.runtime.requirements import MIN_ARROW_VERSION, require_arrow
from pfspark.spark.session import open_session
from pfspark.storage.tables import Tables
from tests.support.processes import ROOT

if TYPE_CHECKING:
    pass


@pytest.mark.parametrize(
    ("library", "version", "message"),
    [
        (pa, "9.0.0", r"PyArrow 9.0.0 is installed, but 19 or newer.*pyarrow>=19"),
        (pa, "18.1.0", r"PyArrow 18.1.0 is installed, but 19 or newer.*pyarrow>=19"),
        (pyspark, "3.5.0.dev0", r"PySpark 3.5.0.dev0 is installed, but 4.0 or newer.*serverless environment version 4"),
    ],
)
def test_unsupported_library_is_rejected(spark, library, version, message, tmp_path, monkeypatch):
    """Every entry point checks the version, even one that starts no session."""
    require_arrow()
    monkeypatch.setattr(library, "__version__", version)
    path = tmp_path / "lake"
    opened = [partial(Tables, session, path) for session in (spark, lambda: spark)]
    for entry_point in (open_session, partial(Lake.create, path), *opened):
        with pytest.raises(SparkStartError, match=message):
            entry_point()
    assert not path.exists()


def test_declared_dependency_matches_minimum_arrow_version() -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert f"pyarrow>={MIN_ARROW_VERSION}" in dependencies
