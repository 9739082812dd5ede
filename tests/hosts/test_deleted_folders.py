"""Posts and modifications in a folder that another store deletes: the warning, and the command that it names."""

from __future__ import annotations

import logging
import re
import shlex
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.editing import deletion_warnings
from pfspark.maintenance import compaction, purging
from pfspark.query.items import lost_posts
from pfspark.spark.data.conversion import input_schema
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from tests.support.hosts import START, TWO, Sites, declaration, named
from tests.support.lakes import DAY, LakeCopier

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

WARNING = re.compile(r"Folder (\S+) was deleted at (\w+), which had not seen (\d+) items? .* such as '(.*)'\. .*`pfspark (.*)`\.")


def take_warnings(caplog: pytest.LogCaptureFixture) -> tuple[list[tuple[str, str, int, str]], list[list[str]]]:
    """Return the folder, deleting store, count and example of each new warning, and the arguments of its command."""
    messages = [each.getMessage() for each in caplog.records if each.name.startswith("pfspark") and each.levelname == "WARNING"]
    caplog.clear()
    matches = [WARNING.fullmatch(message) for message in messages]
    assert all(matches), messages
    return sorted((each[1], each[2], int(each[3]), each[4]) for each in matches), [shlex.split(each[5]) for each in matches]


@pytest.mark.parametrize(
    ("has_replica", "last_read", "expected"),
    [(True, 0, {2, 3, 5}), (False, 2, {3, 4, 5}), (False, None, {4, 5})],
    ids=["by applied ranges", "by round and time", "by time"],
)
def test_posts_that_the_deleting_store_made_or_saw_are_dropped(
    spark: SparkSession, has_replica: bool, last_read: int | None, expected: set[int]
) -> None:
    """Change 4 is dated after the deletion but was applied before it, 5 was refused, and 6 is the deleting store's own."""
    key, later = {"org": "o", "folder": "F"}, START + timedelta(hours=1)
    cases = [("B", 1, START), ("B", 2, START), ("B", 3, START), ("B", 1, later), ("B", None, START), ("A", None, later)]
    posts = (
        {**key, "store": store, "origin": store, "cn": cn, "round": number, "made_at": at}
        for cn, (store, number, at) in enumerate(cases, 1)
    )
    deletions = ({**key, "store": store, "deleter": "A", "deleted_at": later, "last_read": last_read} for store in "AB")
    applied = ({**key, "store": "A", "origin": "B", "cn_min": cn, "cn_max": cn} for cn in (1, 4))
    unseen = lost_posts.unseen(
        Relation.of(posts, lost_posts.POSTS).node,
        deletions=Relation.of(deletions, lost_posts.DELETIONS).node,
        replicas=Relation.of([{**key, "store": "A" if has_replica else "B"}], input_schema("replicas")).node,
        applied=Relation.of(applied, input_schema("state")).node,
    )
    assert set(Evaluator(spark).collect(unseen)["cn"].to_pylist()) == expected


@pytest.mark.exhaustive
def test_warnings_cover_modifications_and_subfolders_but_not_seen_items(
    spark: SparkSession,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    run: Callable[..., str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    folders = dict.fromkeys(("/Sales", "/Sales/Sales"), ("PFS1", "PFS2"))
    with Sites.create(spark, declaration(tmp_path, TWO, folders, interval="5m")) as sites:
        redmond, paris = sites["redmond"], sites["paris"]
        sites.step()
        sites.post("PFS2", "/Sales", "seen", "draft", "memo")
        sites.step("paris", "redmond")
        assert len(sites.bodies("PFS1", "/Sales")) == 3

        # These are ingested, and are older than the deletion.
        sites.post("PFS2", "/Sales/Sales", "ingested", "retracted")
        paris.delete("PFS2", "/Sales/Sales", "retracted", at=sites.now + timedelta(seconds=1))
        paris.modify("PFS2", "/Sales", "draft", b"second draft", at=sites.now)
        sites.step("paris")
        sites.post("PFS1", "/Sales", "own")
        redmond.folder_delete("PFS1", "/Sales", at=sites.now + timedelta(seconds=1))
        sites.step("redmond")
        assert take_warnings(caplog) == ([], [])

        # These are pending when the deletion arrives.
        sites.post("PFS2", "/Sales", "pending")
        paris.modify("PFS2", "/Sales", "memo", b"second memo", at=sites.now)
        for path in ("/Sales/Sales/New", "/Sales/Sales/New/Deep"):
            paris.folder_create("PFS2", path, at=sites.now)
        sites.post("PFS2", "/Sales/Sales/New/Deep", "deep")
        result = paris.round(sites.now + timedelta(minutes=5))
        warnings, commands = take_warnings(caplog)
        assert warnings == [("/Sales", "PFS1", 3, "draft"), ("/Sales/Sales", "PFS1", 2, "ingested")]

        with sites.unreachable("redmond"), caplog.at_level(logging.INFO, deletion_warnings.__name__):
            deletion_warnings.warn_about_lost_posts(paris._context, result)
        assert "Comparing times" in caplog.text and "redmond is unreachable" in caplog.text
        assert take_warnings(caplog)[0] == [("/Sales", "PFS1", 2, "memo"), ("/Sales/Sales", "PFS1", 1, "deep")]

        with monkeypatch.context() as patch:
            patch.setattr(lost_posts, "discarded", None)
            deletion_warnings.warn_about_lost_posts(paris._context, result)
        assert f"Round {result.round} is committed, but it could not be checked" in caplog.text

        head = paris._context.runner.head()
        for days, is_kept in ((13, True), (15, False)):
            needed = purging.needed_bodies(head, sites.now + timedelta(days=days))
            hashes = {each for query in needed for each in head.state.evaluator.collect(query)["hash"].to_pylist()}
            bodies = {row["body"] for row in paris._context.tables.driver.arrow("content").to_pylist() if row["hash"] in hashes}
            refused = {b"pending", b"second memo", b"deep"}
            assert bodies & refused == (refused if is_kept else set())

        for command in commands:
            run(*command)
        paris.round(datetime.now(UTC))
        changed = [("draft", b"second draft"), ("memo", b"second memo")]
        assert sites.bodies("PFS2", "/Sales recovered") == changed + named("pending", "seen")
        assert sites.bodies("PFS2", "/Sales recovered 2") == named("deep", "ingested")


def test_posts_in_a_new_subfolder_are_recovered_after_maintenance(
    spark: SparkSession, copy_new_lake: LakeCopier, caplog: pytest.LogCaptureFixture, run: Callable[..., str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # fmt: skip
    monkeypatch.setattr(compaction, "BODY_GRACE", timedelta(0))
    with Lake.open(copy_new_lake("lake"), spark) as lake:
        lake.store("PFS2", "Paris")
        lake.link("Redmond", "Paris", 1, "20m")
        lake.round(f"{DAY}00:00:00Z")
        lake.folder_delete("PFS1", "/Sales", at=f"{DAY}01:15:00Z")
        lake.round(f"{DAY}01:15:00Z")
        # The deletion is in flight, so the subfolder is younger than the round of the deletion.
        lake.folder_create("PFS2", "/Sales/New", at=f"{DAY}01:20:00Z")
        lake.post("PFS2", "/Sales/New", b"ingested", name="ingested", at=f"{DAY}01:20:00Z")
        lake.round(f"{DAY}01:20:00Z")
        lake.post("PFS2", "/Sales/New", b"pending", name="pending", at=f"{DAY}01:45:00Z")
        lake.round(f"{DAY}01:45:00Z", dry_run=True)
        assert take_warnings(caplog) == ([], [])
        lake.run(f"{DAY}01:45:00Z")
        warnings, [command, repeated] = take_warnings(caplog)  # the pending post is due a round after the deletion arrives
        assert warnings == [("/Sales/New", "PFS1", 1, "ingested"), ("/Sales/New", "PFS1", 1, "pending")]
        assert command == repeated
        lake.maintain("2026-01-18T00:00:00Z")
        run(*command, "--now", f"{DAY}02:00:00Z")
        lake.run(f"{DAY}02:00:00Z")
        assert {row["name"] for row in lake.items("PFS2", "/New recovered").collect()} == {"ingested", "pending"}
        lake._context.tables.writer.delete(
            "content", "body = cast('pending' as binary)"
        )  # as `maintain` does after the retention
        run(*command, "--name", "Late", "--now", f"{DAY}02:15:00Z", stderr="Warning: The copy lacks 1 refused edit")
        lake.run(f"{DAY}02:15:00Z")
        assert [row["name"] for row in lake.items("PFS2", "/Late").collect()] == ["ingested"]
