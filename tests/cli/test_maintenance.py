"""The output of `restore`, `maintain` and `audit`."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.lakes import DAY

pytestmark = pytest.mark.integration


def test_maintenance_commands_json_output(run: Callable[..., str], partitioned_lake_path: Path, tmp_path: Path) -> None:
    """The `run` fixture checks every record against its declaration."""
    lake = shutil.copytree(partitioned_lake_path, tmp_path / "lake")

    def run_json(*args: str, stderr: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in run(*args, "--lake", str(lake), "--json", stderr=stderr).splitlines()]

    args = ("restore", "--store", "PFS1", "--to", f"{DAY}00:30:00Z", "--now", f"{DAY}02:00:00Z", "--again")
    loss, restored = run_json(*args, stderr="will be reapplied")
    assert (loss["kind"], loss["numbers"]) == ("loss", "PFS1:2-3")
    assert (restored["kind"], restored["what"], restored["turns"]) == ("round", "restored", {"main": f"{DAY}02:00:00Z"})
    [counts] = run_json("maintain", "--now", f"{DAY}03:00:00Z", stderr="")
    assert counts.pop("kind") == "maintain" and sum(counts.values()) > 0
    *checks, certificate = run_json("audit", stderr="round")
    assert {line["kind"] for line in checks} == {"check"} and certificate["kind"] == "certificate"
    assert [line["what"] for line in run_json("log", "rounds", stderr="")][-4:] == ["restored", "opened", "opened", "maintained"]
