"""`cat`, `Lake.read` and `items --limit`."""

from __future__ import annotations

import shutil
from datetime import datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from pfspark import cli
from pfspark.errors import LakeError, RefusedError
from pfspark.lake import Lake
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.delta import delta_rs
from tests.support.lakes import GOLDEN_LAKES

pytestmark = pytest.mark.integration

BINARY = bytes(range(256)) + b"\r\n"
FIRST, SECOND = "2026-01-05T00:31:00Z", "2026-01-05T00:46:00Z"


@pytest.fixture
def lake_path(tmp_path):
    shutil.unpack_archive(GOLDEN_LAKES[max(GOLDEN_LAKES)], tmp_path / "lake")
    return tmp_path / "lake"


def test_cat_prints_the_visible_version(spark, lake_path, capsysbinary, monkeypatch):
    with Lake.open(lake_path, spark) as lake:
        bodies = [("binary", BINARY), ("gone", b"old"), ("twice", b"1"), ("twice", b"")]
        edits = [lake.post("PFS1", "/Sales", body, name, at=FIRST) for name, body in bodies]
        [row] = lake.table("edits").where("name = 'gone'").toArrow().to_pylist()
        lake._context.tables.writer.append("edits", rows_of("edits", [row | {"edit_id": "bare", "name": "bare", "hash": None}]))
        with pytest.raises(RefusedError, match="is pending"):
            lake.read("PFS1", "/Sales", "binary")
        lake.round(FIRST)
        lake.modify("PFS1", "/Sales", "binary", b"new", at=SECOND)
        lake.delete("PFS1", "/Sales", "gone", at=SECOND)
        assert lake.read("PFS1", "/Sales", "binary") == BINARY
        lake.round(SECOND)
        assert lake.read("PFS1", "/Sales", f"@{edits[-1]}") == b""
        assert lake.read("PFS1", "/Sales", "gone", as_of=datetime.fromisoformat(FIRST)) == b"old"
        errors = {"gone": "is deleted", "twice": "2 items are named", "bare": "has no body", "binar": "Did you mean 'binary'"}
        for item, message in errors.items():
            with pytest.raises(RefusedError, match=message):
                lake.read("PFS1", "/Sales", item)
        assert (
            cli.run(["cat", "binary", "--store", "PFS1", "--folder", "/Sales", "--lake", str(lake_path), "--as-of", FIRST]) == 0
        )
        assert capsysbinary.readouterr().out == BINARY
        monkeypatch.setattr(delta_rs, "IS_INSTALLED", False)
        assert lake.read("PFS1", "/Sales", "binary") == b"new"


@pytest.mark.parametrize(("body", "message"), [(b"altered", "does not match its hash"), (None, "is missing")])
def test_read_rejects_a_damaged_body(spark, lake_path, body, message):
    for file in (lake_path / "content").glob("*.parquet"):
        rows = pq.read_table(file)
        pq.write_table(rows.drop(["body"]).append_column("body", pa.array([body] * len(rows), pa.binary())), file)
    with Lake.open(lake_path, spark) as lake, pytest.raises(LakeError, match=message):
        lake.read("PFS1", "/Sales", "PFS1:1")


def test_limit_reports_only_real_truncation(run, lake_path):
    command = ("items", "--lake", str(lake_path), "--json")
    rows = run(*command).splitlines()
    for limit in (0, 1, len(rows), 10**30):
        assert run(*command, "--limit", str(limit), stderr="truncated" if limit < len(rows) else "").splitlines() == rows[:limit]
    run(*command, "--limit", "-1", code=2, stderr="--limit")
