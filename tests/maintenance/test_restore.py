"""Restoring a store: the new incarnation, backfilled changes, lost changes and resubmitted edits (R132)."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import LakeError, RefusedError
from pfspark.lake import Lake
from tests.support.lakes import (
    DAY,
    CommitPoint,
    SimulatedCrash,
    assert_same_state,
    assert_state_is_consistent,
    crash_at,
    stored_state,
)
from tests.support.selection import only

pytestmark = pytest.mark.integration


def applied(lake: Lake, store: str) -> str:
    return next(record["applied"] for record in lake.lines("state") if (record["store"], record["folder"]) == (store, "/Sales"))


def test_restore(lake: Lake) -> None:
    assert (applied(lake, "PFS1"), applied(lake, "PFS2")) == ("PFS1:1-3", "PFS1:1,PFS2:1")
    [loss] = lake.losses("PFS1", f"{DAY}00:30:00Z")
    assert (loss["folder"], loss["numbers"], loss["changes"]) == ("/Sales", "PFS1:2-3", 2)
    result = lake.restore("PFS1", f"{DAY}00:30:00Z", now=f"{DAY}02:00:00Z", again=True)
    assert applied(lake, "PFS1") == "PFS1:1"
    before = {
        record["store"]: record["applied"] for record in lake.lines("state", result.round - 1) if record["folder"] == "/Sales"
    }
    assert before["PFS1"] == "PFS1:1-3"  # history is not rewound
    lake.run(f"{DAY}04:00:00Z")
    # Numbers 2 and 3 of the old incarnation are gone and their edits have new numbers. PFS2's change was backfilled.
    assert applied(lake, "PFS1") == applied(lake, "PFS2") == "PFS1:1,PFS1~2:1-2,PFS2:1"
    bodies = {row["hash"]: bytes(row["body"]) for row in lake.table("content").collect()}
    for store in ("PFS1", "PFS2"):
        seen = {row["name"]: bodies[row["hash"]] for row in lake.items(store, "/Sales").collect()}
        assert seen == {"first": b"first", "mine": b"mine, better", "yours": b"yours"}
    assert_state_is_consistent(lake)
    assert [record["numbers"] for record in lake.losses("PFS2", 1)] == []  # PFS1 has everything that PFS2 would lose


def test_restore_refuses_losses_beyond_preview(lake: Lake, spark: SparkSession) -> None:
    """The store makes another change between the preview and the restore."""
    to = f"{DAY}00:30:00Z"
    agreed = lake.losses("PFS1", to)
    lake.close()
    with Lake.open(lake.where, spark) as other:
        other.post("PFS1", "/Sales", b"meanwhile", at=f"{DAY}01:10:00Z")
        other.round(f"{DAY}01:10:00Z", cut=["PFS1"])
    number = lake.status()["round"]
    with pytest.raises(
        RefusedError, match=r"PFS1 would also lose PFS1:4 in /Sales, which the preview did not include\. Nothing was changed"
    ):
        lake.restore("PFS1", to, now=f"{DAY}02:00:00Z", agreed=agreed)
    assert applied(lake, "PFS1") == "PFS1:1-4"
    lake.restore("PFS1", to, now=f"{DAY}02:00:00Z", agreed=lake.losses("PFS1", to))
    assert applied(lake, "PFS1") == "PFS1:1" and lake.status()["round"] > number


TARGETS = ["an item", "an item by its edit", "a folder", "a parent", "a parent by its edit"]


def submit_dependent_edit(lake: Lake, target: str) -> None:
    """Leave an edit pending at PFS1 whose target was created after 00:30."""
    first_at, second_at = f"{DAY}01:10:00Z", f"{DAY}01:15:00Z"
    match target:
        case "an item":
            lake.modify("PFS1", "/Sales", "mine", b"better", at=first_at)
        case "an item by its edit":
            lake.post("PFS1", "/Sales", b"new", name="new", at=first_at)
            lake.modify("PFS1", "/Sales", "new", b"better", at=second_at)
        case _:
            lake.folder_create("PFS1", "/New", ["PFS1"], at=first_at)
    if target == "a parent by its edit":
        lake.folder_create("PFS1", "/New/One", ["PFS1"], at=second_at)
    if target != "an item":
        lake.round(first_at, cut=["PFS1"])
    if target == "a folder":
        lake.post("PFS1", "/New", b"new", at=second_at)
    elif target == "a parent":
        lake.folder_create("PFS1", "/New/One", ["PFS1"], at=second_at)


def assert_restore_is_refused(lake: Lake) -> None:
    with pytest.raises(
        RefusedError,
        match=r"pending at PFS1, which did not have PFS1:.* at the restore point and would reject it\. Nothing was changed",
    ):
        lake.restore("PFS1", f"{DAY}00:30:00Z", now=f"{DAY}02:00:00Z", again=True)
    assert lake.rounds().where("kind = 'restored'").count() == 0


@pytest.mark.parametrize("target", TARGETS)
def test_restore_refuses_to_invalidate_pending_edit(lake: Lake, target: str) -> None:
    """The edit was accepted, but the restored store would not know its target and would refuse it permanently."""
    submit_dependent_edit(lake, target)
    assert_restore_is_refused(lake)


@pytest.mark.parametrize("target", only("a parent by its edit", among=TARGETS))
def test_refused_restore_succeeds_once_the_edit_is_ingested(lake: Lake, target: str) -> None:
    submit_dependent_edit(lake, target)
    assert_restore_is_refused(lake)
    lake.run(f"{DAY}01:30:00Z")
    lake.restore("PFS1", f"{DAY}00:30:00Z", now=f"{DAY}02:00:00Z", again=True)
    lake.run(until_quiet=True)
    assert lake.table("receipts").where("outcome = 'refused'").count() == 0


def test_change_in_flight_to_future_replica_is_not_resubmitted(lake: Lake) -> None:
    """The new replica list and the content are in flight together, so resubmitting would duplicate the item."""
    lake.folder_create("PFS1", "/New", ["PFS1"], at=f"{DAY}01:10:00Z")
    lake.round(f"{DAY}01:10:00Z")
    to = lake.status()["round"]
    lake.replica_add("PFS1", "/New", "PFS2", at=f"{DAY}01:15:00Z")
    lake.post("PFS1", "/New", b"one", name="one", at=f"{DAY}01:15:00Z")
    lake.round(f"{DAY}01:15:00Z")
    assert [(loss["folder"], loss["numbers"]) for loss in lake.losses("PFS1", to)] == [("/New", "PFS1:1")]
    with pytest.raises(
        RefusedError, match=r"PFS1:1 of /New is in flight to PFS2.*\(2026-01-05T01:15:00Z\)\. Nothing was changed"
    ):
        lake.restore("PFS1", to, now=f"{DAY}01:20:00Z", again=True)
    lake.round(f"{DAY}01:30:00Z")
    assert lake.losses("PFS1", to) == []
    lake.restore("PFS1", to, now=f"{DAY}02:00:00Z", again=True)
    lake.run(until_quiet=True)
    assert [lake.items(store, "/New").count() for store in ("PFS1", "PFS2")] == [1, 1]


def test_import_recognizes_mail_in_resubmitted_folder(lake: Lake, tmp_path: Path) -> None:
    """The folder has a new ID and a new creating edit, and still contains the imported mail."""
    (tmp_path / "box").write_bytes(b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n")
    to = lake.status()["round"]
    lake.folder_create("PFS1", "/Box", at=f"{DAY}01:10:00Z")
    lake.round(f"{DAY}01:10:00Z", cut=["PFS1"])
    lake.import_mail(tmp_path / "box", "PFS1", "/Box", at=f"{DAY}01:15:00Z")
    lake.round(f"{DAY}01:15:00Z", cut=["PFS1"])
    for hour in (2, 3):
        lake.restore("PFS1", to, now=f"{DAY}0{hour}:00:00Z", again=True)
        lake.round(f"{DAY}0{hour}:05:00Z", cut=["PFS1"])
        assert lake.import_mail(tmp_path / "box", "PFS1", "/Box") == {"posted": 0, "known": 1, "unkept": 0}
    assert lake.items("PFS1", "/Box").count() == 1


@pytest.mark.parametrize(
    ("point", "round_between"), [(("before rounds", 2), False), (("before rounds", 2), True), (("after rounds", 2), False)]
)
def test_interrupted_restore_loses_nothing(lake: Lake, spark: SparkSession, point: CommitPoint, round_between: bool) -> None:
    """The first ledger row opens the restore and the second commits it. The resubmitted edits are pending by then.

    If it is interrupted earlier, it is run again and duplicate edits are ingested once. A round in between duplicates nothing,
    because the resubmitted edits are held back.
    """
    args = {"now": f"{DAY}02:00:00Z", "again": True}
    lake._context.tables.hook = crash_at(point)
    with pytest.raises(SimulatedCrash):
        lake.restore("PFS1", f"{DAY}00:30:00Z", **args)
    lake.close()
    with Lake.open(lake.where, spark) as later:
        is_committed = applied(later, "PFS1") == "PFS1:1"
        assert is_committed == (point[0] == "after rounds")
        if not is_committed:
            assert len(later.losses("PFS1", f"{DAY}00:30:00Z")) == 1
            if round_between:
                later.round(f"{DAY}02:05:00Z", cut=["PFS1"])
                assert applied(later, "PFS1") == "PFS1:1-3"
                args["now"] = f"{DAY}02:10:00Z"
            later.restore("PFS1", f"{DAY}00:30:00Z", **args)
        later.run(f"{DAY}04:00:00Z")
        assert applied(later, "PFS1") == applied(later, "PFS2") == "PFS1:1,PFS1~2:1-2,PFS2:1"
        receipts = later.table("receipts").where("edit_id LIKE 'again:%'").collect()
        assert sorted(row["outcome"] for row in receipts) == ["applied"] * 2 + ["refused"] * (0 if is_committed else 2)


@pytest.mark.exhaustive
def test_repeated_restore_ignores_receipts_undone_by_first(lake: Lake) -> None:
    """Restore to after the first restore, whose status requests are still open, and then to before it."""
    lake.run(f"{DAY}08:00:00Z")
    assert applied(lake, "PFS1") == "PFS1:1-3,PFS2:1"
    first = lake.restore("PFS1", f"{DAY}00:30:00Z", now=f"{DAY}08:30:00Z").round
    lake.round(f"{DAY}08:30:00Z", cut={"PFS2"})
    for to, expected in ((first, "PFS1:1"), (first, "PFS1:1"), (first - 1, "PFS1:1-3,PFS2:1")):
        lake.restore("PFS1", to, now=f"{DAY}08:35:00Z")
        assert applied(lake, "PFS1") == expected
        cached, rebuilt = lake._context.state().tables, stored_state(lake, from_history=True)
        assert_same_state(cached, rebuilt)
        assert sorted(map(repr, cached["peer_incarnations"].to_pylist())) == sorted(
            map(repr, rebuilt["peer_incarnations"].to_pylist())
        )
        assert [record["sample"] for record in lake.audit() if record.get("rows")] == []
    lake.run(f"{DAY}12:00:00Z")
    assert_state_is_consistent(lake)
    assert applied(lake, "PFS1") == applied(lake, "PFS2")


@pytest.mark.exhaustive
def test_store_restored_to_before_its_creation_is_backfilled(lake: Lake) -> None:
    """It starts a new incarnation with an empty hierarchy, receives everything again and reuses no change number."""
    lake.folder_create("PFS2", "/Theirs", ["PFS2", "PFS1"], at=f"{DAY}01:30:00Z")
    lake.run(f"{DAY}02:30:00Z")
    before = {store: applied(lake, store) for store in ("PFS1", "PFS2")}
    assert lake.losses("PFS2", 1) == []
    lake.restore("PFS2", 1, now=f"{DAY}03:00:00Z")
    assert [
        (record["store"], record["folder"], record["applied"]) for record in lake.lines("state") if record["store"] == "PFS2"
    ] == [("PFS2", "1-1", "")]
    assert_state_is_consistent(lake)
    lake.run(f"{DAY}06:00:00Z")
    assert {store: applied(lake, store) for store in ("PFS1", "PFS2")} == before
    lake.folder_create("PFS2", "/More", ["PFS1"], at=f"{DAY}06:00:00Z")
    lake.run(f"{DAY}07:00:00Z")
    [folder_id] = {record["id"] for record in lake.lines("folders") if record["path"] == "/More"}
    assert folder_id == "PFS2~2:1"
    assert [record["id"] for record in lake.audit() if record.get("rows")] == []
    assert_state_is_consistent(lake)


def test_resubmission_distinguishes_folder_and_item_with_same_id(spark: SparkSession, tmp_path: Path) -> None:
    """Numbers are per folder, so a store's first folder has the same ID as its first item in any folder."""
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
        lake.store("PFS1", "Redmond")
        lake.store("PFS2", "Redmond")
        both, at = ["PFS1", "PFS2"], f"{DAY}01:00:00Z"
        lake.folder_create("PFS1", "/Sales", both, at=f"{DAY}00:00:00Z")
        lake.run(until_quiet=True)
        to = lake.status()["round"]
        lake.post("PFS1", "/Sales", b"one", name="one", at=at)
        lake.folder_create("PFS1", "/New", both, at=at)
        lake.folder_create("PFS1", "/New/Below", both, at=at)
        lake.post("PFS1", "/New", b"two", name="two", at=at)
        lake.post("PFS1", "/New/Below", b"three", name="three", at=at)
        lake.round(at, cut={"PFS1"})
        for folder, name in (("/Sales", "one"), ("/New", "two"), ("/New/Below", "three")):
            lake.modify("PFS1", folder, name, f"{name}, better".encode(), at=f"{DAY}01:05:00Z")
        lake.round(f"{DAY}01:05:00Z", cut={"PFS1"})
        lake.restore("PFS1", to, now=f"{DAY}02:00:00Z", again=True)
        lake.run(f"{DAY}04:00:00Z")
        bodies = {row["hash"]: bytes(row["body"]) for row in lake.table("content").collect()}
        seen = [(row["store"], row["path"], row["name"], bodies[row["hash"]]) for row in lake.items().collect()]
        assert sorted(seen) == [
            (store, path, name, f"{name}, better".encode())
            for store in both for path, name in (("/New", "two"), ("/New/Below", "three"), ("/Sales", "one"))
        ]  # fmt: skip
        refused = lake.table("receipts").where("edit_id is not null and outcome = 'refused'").collect()
        assert refused == []


def test_lost_changes_stay_lost_without_resubmission(lake: Lake) -> None:
    lake.restore("PFS1", f"{DAY}00:30:00Z", now=f"{DAY}02:00:00Z")
    assert_state_is_consistent(lake)
    lake.run(f"{DAY}04:00:00Z")
    assert applied(lake, "PFS1") == applied(lake, "PFS2") == "PFS1:1,PFS2:1"
    lake.post("PFS1", "/Sales", b"next", name="next", at=f"{DAY}04:00:00Z")
    lake.run(f"{DAY}05:00:00Z")
    assert applied(lake, "PFS2") == "PFS1:1,PFS1~2:1,PFS2:1"  # no number is reused


def test_restore_recovers_deleted_bodies(lake: Lake, tmp_path: Path) -> None:
    """Maintenance has removed the body of a deleted item. An export of the earlier round finds it too."""
    lake.folder_create("PFS1", "/Alone", ["PFS1"], at=f"{DAY}08:00:00Z")
    lake.post("PFS1", "/Alone", b"one mail", name="one", at=f"{DAY}08:00:00Z")
    to = lake.round(f"{DAY}08:00:00Z").round
    lake.delete("PFS1", "/Alone", "one", at=f"{DAY}08:05:00Z")
    lake.round(f"{DAY}08:05:00Z")
    lake._context.tables.spark.sql(f"UPDATE delta.`{lake.where}/content` SET at = at - INTERVAL 2 DAYS")  # as if written long ago
    lake.run("2026-01-20T00:00:00Z")
    assert lake.maintain("2026-01-25T04:00:00Z")["content"] > 0
    assert b"one mail" not in {bytes(row["body"]) for row in lake.table("content").collect()}
    assert lake.export_mail("PFS1", "/Alone", tmp_path / "then", "eml", as_of=to) == 1
    lake.restore("PFS1", to, now="2026-01-25T05:00:00Z")
    assert lake.export_mail("PFS1", "/Alone", tmp_path / "now", "eml") == 1
    assert [record["id"] for record in lake.audit() if record.get("rows")] == []
    lake._context.tables.delete("content", "length(body) = 8")
    with pytest.raises(LakeError, match="The body of PFS1:1 is missing"):
        lake.export_mail("PFS1", "/Alone", tmp_path / "gone")


@pytest.mark.exhaustive
def test_maintenance_changes_no_query_result(lake: Lake) -> None:
    """Uncommitted rows, superseded backfill events and bodies are removed. Current and past results stay the same."""
    # round 2 was only opened: uncommitted
    lake._context.tables.append("state", lake._context.tables.read_raw("state").toArrow().drop_columns(["round"]), 2)
    lake.post("PFS1", "/Sales", b"doomed", name="doomed", at=f"{DAY}02:00:00Z")
    lake.round(f"{DAY}02:00:00Z")
    lake.delete("PFS1", "/Sales", "doomed", at=f"{DAY}02:05:00Z")
    lake.run(f"{DAY}04:00:00Z")
    rounds = [record["round"] for record in lake.lines("rounds")]
    kinds = ("state", "gaps", "items", "folders")
    before = {(kind, when): list(lake.lines(kind, when)) for when in (None, rounds[-2], 6) for kind in kinds}
    lake._context.tables.spark.sql(f"UPDATE delta.`{lake.where}/content` SET at = at - INTERVAL 2 DAYS")  # as if written long ago
    removed = lake.maintain(f"{DAY}05:00:00Z")
    assert removed["state"] > 0 and "content" not in removed
    removed = lake.maintain("2026-01-20T04:00:00Z")  # past the two weeks that bodies of deleted items are kept
    assert removed == {"content": 2}  # the deleted item and the superseded version
    bodies = {bytes(row["body"]) for row in lake.table("content").collect()}
    assert bodies == {b"first", b"yours", b"mine, better"}
    assert [record["what"] for record in lake.lines("rounds")][-1] == "maintained"
    after = {key: list(lake.lines(*key)) for key in before}
    for key, found in before.items():
        assert after[key] == found, key
    assert_state_is_consistent(lake)
    lake.post("PFS2", "/Sales", b"later", name="later", at="2026-01-20T05:00:00Z")
    lake.run("2026-01-20T06:00:00Z")
    assert applied(lake, "PFS1") == applied(lake, "PFS2") == "PFS1:1-5,PFS2:1-2"
