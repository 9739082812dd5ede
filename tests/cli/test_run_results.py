"""The `--results` file, which summarizes a run's rounds and outcome."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.lake import Lake
from tests.support.lakes import GOLDEN_LAKES
from tests.support.output_validation import assert_declared

pytestmark = pytest.mark.integration


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    shutil.unpack_archive(GOLDEN_LAKES[max(GOLDEN_LAKES)], tmp_path / "lake")
    monkeypatch.setenv("PFSPARK_LAKE", str(tmp_path / "lake"))
    return tmp_path


def test_results_list_rounds_of_successful_run(workspace: Path, spark: SparkSession, capsys: pytest.CaptureFixture[str]) -> None:
    file = workspace / "run_results.json"
    assert cli.run(["run", "--until", "2026-01-05T00:40:00Z", "--results", str(file)]) == 0
    assert_declared(summary := json.loads(file.read_text()))
    assert (summary["status"], summary["exit_code"], summary["message"], summary["refused"]) == ("success", 0, None, 0)
    assert summary["lake"] == str(workspace / "lake")
    with Lake.open(workspace / "lake", spark) as lake:
        ledger = {record["round"]: record for record in lake.lines("rounds")}
    last = summary["rounds"][-1]
    assert (last["round"], last["at"]) == (max(ledger), ledger[max(ledger)]["turns"]["main"])
    assert last["rows"] == sum(ledger[last["round"]]["counts"].values())
    assert 0 < sum(each["took_ms"] for each in summary["rounds"]) <= summary["took_ms"]
    assert [path.name for path in workspace.iterdir() if path.name != "lake"] == ["run_results.json"]


@pytest.mark.exhaustive
def test_results_record_failed_run(
    workspace: Path, spark: SparkSession, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    file = workspace / "run_results.json"
    monkeypatch.setenv("PFSPARK_RESULTS", str(file))
    with Lake.open(workspace / "lake", spark) as other:
        other.round("2026-01-05T00:35:00Z")
        assert cli.run(["round", "--now", "2026-01-05T00:40:00Z"]) == 4
    assert_declared(summary := json.loads(file.read_text()))
    assert (summary["status"], summary["exit_code"], summary["rounds"]) == ("error", 4, [])
    assert summary["message"] in capsys.readouterr().err.replace("\n", " ")
    assert cli.run(["run", "--until", "now", "--lake", str(workspace / "none")]) == 2
    for args in (["round", "--now", "nonsense"], ["run", "--until", "nonsense"], ["run", "--until", "now", "--until-quiet"]):
        file.write_text('{"status": "success"}')  # left by an earlier run
        assert cli.run(args) == 2
        assert json.loads(file.read_text())["exit_code"] == 2
    file.unlink()
    assert cli.run(["round", "--results", str(workspace / "no" / "such.json")]) == 2
    assert "does not exist. Create it first." in capsys.readouterr().err
