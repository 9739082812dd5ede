"""Storage errors fall back to Spark and are logged; programming errors propagate."""

from __future__ import annotations

import logging
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from pfspark.storage.delta import delta_rs

SCHEMA = pa.schema([("n", pa.int64())])


@pytest.fixture
def table(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Path:
    caplog.set_level(logging.INFO, logger="pfspark")
    delta_rs.create(tmp_path, SCHEMA, {"n": "A number."}, "Numbers.", {"delta.enableChangeDataFeed": "true"})
    for n in range(2):
        delta_rs.append(tmp_path, pa.table({"n": [n]}), None)
    return tmp_path


def test_healthy_table_needs_no_fallback(table: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert [(commit["version"], commit["operation"]) for commit in delta_rs.commits(table, 2)] == [(2, "WRITE"), (1, "WRITE")]
    assert delta_rs.read(table, SCHEMA, row_filter=pc.field("n") > 0).to_pylist() == [{"n": 1}]
    assert delta_rs.read_appended(table, SCHEMA, 1, 2).to_pylist() == [{"n": 1}]
    assert delta_rs.optimize_and_vacuum(table)
    assert (delta_rs.count(table), delta_rs.file_count(table)) == (2, 1)
    assert caplog.messages == []


@pytest.mark.parametrize("keep", [None, pc.field("n") > 0], ids=["all rows", "filtered"])
@pytest.mark.parametrize(("files", "cause"), [("*.parquet", "ArrowInvalid"), ("_delta_log/*.json", "DeltaError")])
def test_fallback_logs_its_cause(
    table: Path, files: str, cause: str, keep: pc.Expression | None, caplog: pytest.LogCaptureFixture
) -> None:
    for file in table.glob(files):
        file.write_bytes(file.read_bytes()[:50])
    assert delta_rs.read(table, SCHEMA, row_filter=keep) is None
    [message] = caplog.messages
    assert str(table) in message and cause in message


def test_programming_error_propagates(table: Path) -> None:
    with pytest.raises(TypeError):
        delta_rs.commits(table, "two")
    with pytest.raises(AttributeError):
        delta_rs.read_appended(table, None, 0, 2)
