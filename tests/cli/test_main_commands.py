"""A quick check of the main commands on a real lake."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from tests.support.lakes import DAY, LakeCopier


def test_posted_item_is_replicated(run: Callable[..., str], copy_one_round_lake: LakeCopier, tmp_path: Path) -> None:
    lake = ("--lake", str(copy_one_round_lake("lake")))
    sales = ("--folder", "/Sales", *lake)
    run("post", "--store", "PFS1", "--name", "hello", "--text", "Hello", "--now", f"{DAY}00:05:00Z", *sales, "--json")
    run("run", "--until", f"{DAY}00:10:00Z", *lake, "--json", stderr="completed")
    items = map(json.loads, run("items", "--store", "PFS2", *sales, "--json").splitlines())
    assert [(record["item"], record["name"]) for record in items] == [("PFS1:1", "first"), ("PFS1:2", "hello")]
    run("export", str(tmp_path / "out"), "--store", "PFS2", "--form", "eml", *sales, "--json")
    assert (tmp_path / "out" / "hello.eml").read_bytes() == b"Hello"


def test_state_and_status_show_that_a_store_lags(run: Callable[..., str], one_round_lake_path: Path) -> None:
    lake = ("--lake", str(one_round_lake_path))
    [state] = map(json.loads, run("state", "--folder", "/Sales", *lake, "--json").splitlines())
    assert (state["store"], state["applied"]) == ("PFS1", "PFS1:1")
    status, *_ = map(json.loads, run("status", *lake, "--json").splitlines())
    assert (status["equal"], status["waiting"]) == (False, 0)


def test_no_lake(run: Callable[..., str], tmp_path: Path) -> None:
    run("state", "--lake", str(tmp_path), code=1, stderr="is not a lake")
