"""Restoring a store: the new incarnation, backfilled changes, lost changes and resubmitted edits (R132)."""

from __future__ import annotations

from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import RefusedError
from pfspark.lake import Lake
from pfspark.lake.maintenance import plan_repairs
from pfspark.model.schemas import TABLES
from tests.support.arrow_tables import arrow_state
from tests.support.lakes import (
    CommitPoint,
    LakeCopier,
    SimulatedCrash,
    assert_same_state,
    assert_state_is_consistent,
    crash_at,
    failed_checks,
    in_scope,
    run_at,
    stored_state,
)
from tests.support.shortcuts import without_shortcuts
from tests.support.side_by_side import Organization, SharedLake, Story, at, side_by_side

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

TIMETABLE = {
    "00:30": [],
    **{clock: ["PFS1"] for clock in ("01:00", "01:05", "01:10", "01:15")},
    **{clock: [] for clock in ("01:20", "01:25", "01:30", "01:35", "04:00")},
    "04:05": ["PFS2"],
    **{clock: [] for clock in ("05:00", "05:10")},
}
"""The times at which the tests act, each with the stores that are disconnected in the rounds before it."""

BACKUP = at("00:30")
CHECKS = {
    "tables", "ledger", "facts", "bodies", "edits", "sizes", "base",
    "I1", "I2", "I3", "I4", "I5", "I6", "I8", "I9", "I10", "I12", "I13", "I14", "I15", "I17", "I18",
}  # fmt: skip


@pytest.fixture(scope="module")
def shared_lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> SharedLake:
    shared = SharedLake(tmp_path_factory.mktemp("restores") / "lake", spark)
    shared.play(request, TIMETABLE)
    return shared


def partitioned(org: Organization) -> Generator[str, None, int]:
    """Replicate one item before `BACKUP`. Then PFS1 posts and modifies another while it is disconnected, and PFS2 posts one.

    Return the last round before `BACKUP`, because finding a round by its time takes a Spark query.
    """
    org.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"], at=at("00:00"))
    org.post("PFS1", "/Sales", b"first", name="first", at=at("00:00"))
    yield "00:30"
    backup = last_round(org)
    org.post("PFS1", "/Sales", b"mine", name="mine", at=at("01:00"))
    org.post("PFS2", "/Sales", b"yours", name="yours", at=at("01:00"))
    yield "01:00"
    org.modify("PFS1", "/Sales", "mine", b"mine, better", at=at("01:05"))
    yield "01:05"
    return backup


def applied(org: Organization | Lake, as_of: int | None = None) -> dict[str, str]:
    """Return the changes that each store has applied in /Sales."""
    return {record["store"]: record["applied"] for record in org.lines("state", as_of) if record["folder"] == "/Sales"}


def at_both(numbers: str) -> dict[str, str]:
    return {"PFS1": numbers, "PFS2": numbers}


def last_round(org: Organization | Lake) -> int:
    return max(record["round"] for record in org.lines("rounds"))


def items(org: Organization) -> list[tuple[str, str, str, bytes]]:
    rows = org.items(bodies=True).select("store", "path", "name", "body").collect()
    return sorted((row["store"], row["path"], row["name"], bytes(row["body"])) for row in rows)


def assert_audit_passes(lake: Lake) -> None:
    *checks, certificate = lake.audit()
    assert [record for record in checks if record["rows"] != 0] == []
    assert {record["id"]: record["rows"] for record in checks} == certificate["checks"] == dict.fromkeys(CHECKS, 0)


# Losses and resubmission


@side_by_side
def test_resubmitted_edits_keep_their_bases_and_names(org: Organization) -> Story:
    """The second edit names a version that the restore loses, and must supersede the edit that replaces it."""
    yield from partitioned(org)
    org.modify("PFS1", "/Sales", "first", b"one", at=at("01:10"), base="PFS1:1")
    yield "01:10"
    org.modify("PFS1", "/Sales", "first", b"two", at=at("01:15"), base="PFS1:4")
    rows = org.lake._context.tables.spark.sql("SELECT 'upsert' AS action, 'mine' AS name, 'upserted' AS body")
    org.submit(rows, "PFS1", "/Sales", at=at("01:15"))
    yield "01:35"
    org.restore("PFS1", BACKUP, now=at("02:00"), resubmit_lost=True)
    yield "04:00"
    bodies = {"first": b"two", "mine": b"upserted", "yours": b"yours"}
    assert items(org) == [(store, "/Sales", *item) for store in ("PFS1", "PFS2") for item in bodies.items()]
    assert not org.items().where("conflict").count()


@side_by_side
def test_restore(org: Organization) -> Story:
    backup = yield from partitioned(org)
    yield "01:35"
    assert applied(org) == {"PFS1": "PFS1:1-3", "PFS2": "PFS1:1,PFS2:1"}
    [loss] = org.losses("PFS1", backup)
    assert (loss["folder"], loss["numbers"], loss["changes"]) == ("/Sales", "PFS1:2-3", 2)
    result = org.restore("PFS1", backup, now=at("02:00"), resubmit_lost=True)
    assert applied(org)["PFS1"] == "PFS1:1"
    assert applied(org, result.round - 1)["PFS1"] == "PFS1:1-3"  # history is not rewound
    yield "04:00"
    # Numbers 2 and 3 of the old incarnation are gone and their edits have new numbers. PFS2's change was backfilled.
    assert applied(org) == at_both("PFS1:1,PFS1~2:1-2,PFS2:1")
    bodies = {"first": b"first", "mine": b"mine, better", "yours": b"yours"}
    assert items(org) == [(store, "/Sales", *item) for store in ("PFS1", "PFS2") for item in bodies.items()]
    assert_state_is_consistent(org.lake)
    assert org.losses("PFS2", 1) == []  # PFS1 has everything that PFS2 would lose


@pytest.mark.exhaustive
@side_by_side
def test_lost_changes_stay_lost_without_resubmission(org: Organization) -> Story:
    yield from partitioned(org)
    org.restore("PFS1", BACKUP, now=at("02:00"), accepted_losses=org.losses("PFS1", BACKUP))
    assert_state_is_consistent(org.lake)
    yield "04:00"
    assert applied(org) == at_both("PFS1:1,PFS2:1")
    org.post("PFS1", "/Sales", b"next", name="next", at=at("04:10"))
    yield "05:00"
    assert applied(org)["PFS2"] == "PFS1:1,PFS1~2:1,PFS2:1"  # no number is reused


@pytest.mark.exhaustive
@side_by_side
def test_resubmission_distinguishes_folder_and_item_with_same_id(org: Organization) -> Story:
    """Numbers are per folder, so a store's first folder has the same ID as its first item in any folder."""
    both, names = ["PFS1", "PFS2"], {"/New": "two", "/New/Below": "three", "/Sales": "one"}
    org.folder_create("PFS1", "/Sales", both, at=at("00:00"))
    yield "00:30"
    for folder, name in names.items():
        if folder != "/Sales":
            org.folder_create("PFS1", folder, both, at=at("01:00"))
        org.post("PFS1", folder, name.encode(), name=name, at=at("01:00"))
    yield "01:00"
    for folder, name in names.items():
        org.modify("PFS1", folder, name, f"{name}, better".encode(), at=at("01:05"))
    yield "01:05"
    org.restore("PFS1", BACKUP, now=at("02:00"), resubmit_lost=True)
    yield "04:00"
    assert items(org) == [(store, path, name, f"{name}, better".encode()) for store in both for path, name in names.items()]
    assert org.table("receipts").where("edit_id is not null and outcome = 'refused'").collect() == []


@pytest.mark.exhaustive
@side_by_side
def test_import_recognizes_mail_in_resubmitted_folder(org: Organization) -> Story:
    """The folder has a new ID and a new creating edit, and still contains the imported mail."""
    mbox = Path(org.lake._context.where).with_name("box")
    mbox.write_bytes(b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n")
    yield "00:30"
    org.folder_create("PFS1", "/Box", at=at("01:00"))
    yield "01:00"
    org.import_mail(mbox, "PFS1", "/Box", at=at("01:05"))
    yield "01:05"
    for restored, ingested in (("01:06", "01:10"), ("01:11", "01:15")):
        assert [loss["folder"] for loss in org.losses("PFS1", BACKUP)] == ["/Box", "1-1"]
        org.restore("PFS1", BACKUP, now=at(restored), resubmit_lost=True)
        yield ingested
        assert org.import_mail(mbox, "PFS1", "/Box") == {"posted": 0, "known": 1, "unkept": 0}
    assert org.items("PFS1", "/Box").count() == 1


# Refusals


@side_by_side
def test_restore_refuses_losses_beyond_preview(org: Organization) -> Story:
    """The store makes another change between the preview and the restore."""
    backup = yield from partitioned(org)
    agreed = org.losses("PFS1", backup)
    org.post("PFS1", "/Sales", b"meanwhile", at=at("01:10"))
    yield "01:10"
    with pytest.raises(
        RefusedError, match=r"PFS1 would also lose PFS1:4 in /Sales, which the preview did not include\. Nothing was changed"
    ):
        org.restore("PFS1", backup, now=at("02:00"), accepted_losses=agreed)
    assert applied(org)["PFS1"] == "PFS1:1-4"


@pytest.mark.exhaustive
@pytest.mark.parametrize("target", ["an item", "an item by its edit", "a folder", "a parent", "a parent by its edit"])
@side_by_side
def test_restore_is_refused_until_dependent_edit_is_ingested(org: Organization, target: str) -> Story:
    """The edit was accepted, but the restored store would not know its target and would refuse it permanently."""
    yield from partitioned(org)
    yield "01:10"
    created, due = at("01:15"), at("01:20")
    if target == "an item by its edit":
        org.post("PFS1", "/Sales", b"new", name="new", at=created)
        org.modify("PFS1", "/Sales", "new", b"better", at=due)
    elif target != "an item":
        org.folder_create("PFS1", "/New", ["PFS1"], at=created)
    if target == "a parent by its edit":
        org.folder_create("PFS1", "/New/One", ["PFS1"], at=due)
    yield "01:15"
    if target == "an item":
        org.modify("PFS1", "/Sales", "mine", b"better", at=due)
    elif target == "a folder":
        org.post("PFS1", "/New", b"new", at=due)
    elif target == "a parent":
        org.folder_create("PFS1", "/New/One", ["PFS1"], at=due)
    with pytest.raises(
        RefusedError,
        match=r"pending at PFS1, which did not have PFS1:.* at the restore point and would reject it\. Nothing was changed",
    ):
        org.restore("PFS1", BACKUP, now=at("02:00"), resubmit_lost=True)
    assert "restored" not in {record["what"] for record in org.lines("rounds")}
    yield "01:35"
    org.restore("PFS1", BACKUP, now=at("02:00"), resubmit_lost=True)
    yield "05:00"
    assert org.status()["edits"] == 0
    assert org.table("receipts").where("outcome = 'refused'").collect() == []


@side_by_side
def test_change_in_flight_to_future_replica_is_not_resubmitted(org: Organization) -> Story:
    """The new replica list and the content are in flight together, so resubmitting would duplicate the item."""
    yield "01:15"
    org.folder_create("PFS1", "/New", ["PFS1"], at=at("01:20"))
    yield "01:20"
    to = last_round(org)
    org.replica_add("PFS1", "/New", "PFS2", at=at("01:25"))
    org.post("PFS1", "/New", b"one", name="one", at=at("01:25"))
    yield "01:25"
    assert [(loss["folder"], loss["numbers"]) for loss in org.losses("PFS1", to)] == [("/New", "PFS1:1")]
    with pytest.raises(
        RefusedError, match=r"PFS1:1 of /New is in flight to PFS2.*\(2026-01-05T01:25:00Z\)\. Nothing was changed"
    ):
        org.restore("PFS1", to, now=at("01:30"), resubmit_lost=True)
    yield "01:30"
    assert org.losses("PFS1", to) == []
    org.restore("PFS1", to, now=at("02:00"), resubmit_lost=True)
    yield "05:00"
    assert items(org) == [(store, "/New", "one", b"one") for store in ("PFS1", "PFS2")]


# Interrupted and repeated restores


@pytest.mark.parametrize(
    ("point", "round_between"),
    [
        (("before rounds", 2), True),
        *(pytest.param((point, 2), False, marks=pytest.mark.exhaustive) for point in ("before rounds", "after rounds")),
    ],
)
@side_by_side
def test_interrupted_restore_loses_nothing(org: Organization, point: CommitPoint, round_between: bool) -> Story:
    """The first ledger row opens the restore and the second commits it. The resubmitted edits are pending by then.

    If it is interrupted earlier, it is run again and duplicate edits are ingested once. A round in between duplicates nothing,
    because the resubmitted edits are held back.
    """
    backup = yield from partitioned(org)
    org.reopen(hook=crash_at(point))
    try:
        with without_shortcuts(), pytest.raises(SimulatedCrash):
            org.restore("PFS1", backup, now=at("01:10" if round_between else "02:00"), resubmit_lost=True)
    finally:
        org.reopen()
    is_committed = applied(org)["PFS1"] == "PFS1:1"
    assert is_committed == (point[0] == "after rounds")
    if not is_committed:
        assert len(org.losses("PFS1", backup)) == 1
        if round_between:
            yield "01:10"
            assert org.status()["at"] == {org.name: at("01:10")}
            assert applied(org)["PFS1"] == "PFS1:1-3"
        with without_shortcuts():
            org.restore("PFS1", backup, now=at("02:00"), resubmit_lost=True)
    yield "04:00"
    assert applied(org) == at_both("PFS1:1,PFS1~2:1-2,PFS2:1")
    receipts = org.table("receipts").where("edit_id LIKE 'again:%'").collect()
    assert sorted(row["outcome"] for row in receipts) == ["applied"] * 2 + ["refused"] * (0 if is_committed else 2)


@pytest.mark.exhaustive
@side_by_side
def test_repeated_restore_ignores_receipts_undone_by_first(org: Organization) -> Story:
    """Restore to after the first restore, whose status requests are still open, and then to before it."""
    yield from partitioned(org)
    yield "04:00"
    assert applied(org)["PFS1"] == "PFS1:1-3,PFS2:1"
    first = org.restore("PFS1", BACKUP, now=at("04:00")).round
    yield "04:05"
    for to, expected in ((first, "PFS1:1"), (first, "PFS1:1"), (first - 1, "PFS1:1-3,PFS2:1")):
        org.restore("PFS1", to, now=at("04:05"))
        assert applied(org)["PFS1"] == expected
        cached, rebuilt = arrow_state(org.lake._context.state()), stored_state(org.lake, from_history=True)
        assert_same_state(cached, rebuilt)
        assert sorted(map(repr, cached["peer_incarnations"].to_pylist())) == sorted(
            map(repr, rebuilt["peer_incarnations"].to_pylist())
        )
        assert_audit_passes(org.lake)
    assert in_scope(org.lake, plan_repairs) == []
    yield "05:10"
    assert_state_is_consistent(org.lake)
    assert applied(org) == at_both("PFS1:1-3,PFS2:1")


@pytest.mark.exhaustive
@side_by_side
def test_store_restored_to_before_its_creation_is_backfilled(org: Organization) -> Story:
    """It starts a new incarnation with an empty hierarchy, receives everything again and reuses no change number."""
    yield from partitioned(org)
    org.folder_create("PFS2", "/Theirs", ["PFS2", "PFS1"], at=at("01:30"))
    yield "04:05"
    before = applied(org)
    assert org.losses("PFS2", 1) == []
    org.restore("PFS2", 1, now=at("04:05"))
    assert [(record["folder"], record["applied"]) for record in org.lines("state") if record["store"] == "PFS2"] == [("1-1", "")]
    assert_state_is_consistent(org.lake)
    yield "05:00"
    assert applied(org) == before
    org.folder_create("PFS2", "/More", ["PFS1"], at=at("05:05"))
    yield "05:10"
    assert [record["id"] for record in org.lines("folders") if record["path"] == "/More"] == ["PFS2~2:1"] * 2
    assert_audit_passes(org.lake)
    assert_state_is_consistent(org.lake)


# Maintenance

Results = dict[str, list[dict[str, Any]]]


def query_results(lake: Lake, kinds: str, as_of: int | str | None = None) -> Results:
    return {kind: [*lake.lines(kind, as_of)] for kind in kinds.split()}


def replication_results(lake: Lake, as_of: int | str | None = None) -> Results:
    """Return the results that are the same in lakes with the same history, whatever their round numbers."""
    results = query_results(lake, "state gaps items folders messages replicas", as_of)
    return {kind: [record | {"round": None} for record in records] for kind, records in results.items()}


@pytest.mark.exhaustive
def test_maintenance_changes_no_query_result(copy_busy_lake: LakeCopier, reference_lake: Lake, spark: SparkSession) -> None:
    """Current and past results stay the same, and the cached state, the state tables and the history agree throughout."""
    with Lake.open(copy_busy_lake("lake"), spark) as lake:
        past = maintain_between_and_during_rounds(lake, reference_lake, spark)
        add_store_and_restore(lake, to=min(past))
        remove_rows_and_bodies(lake, spark)
        lake.post("PFS2", "/Sales", b"later", name="later", at=at("01:15"))
        lake.run(at("01:30"))
        assert applied(lake) == at_both("PFS1:1-3,PFS2:1-7")
        assert {number: replication_results(Lake.open(lake._context.where, spark), number) for number in past} == past
        assert failed_checks(lake) == set()


def maintain_between_and_during_rounds(lake: Lake, reference: Lake, spark: SparkSession) -> dict[int, Results]:
    """Run OPTIMIZE, VACUUM and time travel between and during rounds, and `maintain` between two. Return each round's results."""
    other, past = Lake.open(lake._context.where, spark), {}

    def optimize(*names: str) -> None:
        for name in names:
            other._context.tables.compactor.optimize_and_vacuum(name)

    def check_past() -> None:
        assert past and {number: replication_results(other, number) for number in past} == past

    script: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
        "00:20": (lambda: optimize(*TABLES), lambda: optimize("edits", "changes")),
        "00:25": (lambda: lake.maintain(at("00:20")), lambda: optimize("rounds", "state")),
        "00:30": (check_past, check_past),
    }
    for clock, (between, within) in script.items():
        between()
        # After `maintain`, the first row of the ledger is a new claim.
        lake._context.tables.hook = run_at(("before rounds", 2 if clock == "00:25" else 1), within)
        lake.round(at(clock))
        lake._context.tables.hook = lambda point: None
        past[last_round(lake)] = results = replication_results(lake)
        assert results == replication_results(reference, at(clock)), clock
    lake.run(at("00:45"))
    assert_same_state(stored_state(reference), stored_state(lake))
    assert_state_is_consistent(lake)
    return past


def add_store_and_restore(lake: Lake, to: int) -> None:
    """Add a store and restore another while edits are pending. Leave obsolete bodies and uncommitted rows."""
    tables = lake._context.tables
    tables.writer.append("state", tables.reader.read_raw("state").toArrow().drop_columns(["round"]), 2)  # round 2 was only opened
    for name in ("doomed", "draft"):
        lake.post("PFS2", "/Sales", name.encode(), name=name, at=at("00:50"))
    lake.post("PFS2", "/Sales", b"pending", name="pending", at=at("00:55"))
    assert_state_is_consistent(lake)
    lake.store("PFS3", "Paris")
    lake.round(at("00:50"))
    lake.delete("PFS2", "/Sales", "doomed", at=at("00:55"))
    lake.modify("PFS2", "/Sales", "draft", b"final", at=at("00:55"))
    lake.restore("PFS1", to, now=at("00:51"))
    assert_state_is_consistent(lake)
    lake.run(at("01:10"))
    assert_state_is_consistent(lake)


def remove_rows_and_bodies(lake: Lake, spark: SparkSession) -> None:
    """Maintain the lake within and after the two weeks for which the bodies of deleted items are kept."""
    *_, previous, _ = (record["round"] for record in lake.lines("rounds"))
    before = {as_of: query_results(lake, "state gaps items folders", as_of) for as_of in (None, previous, 6)}
    spark.sql(f"UPDATE delta.`{lake._context.where}/content` SET at = at - INTERVAL 2 DAYS")  # as if written long ago
    removed = lake.maintain(at("05:00"))
    assert removed["state"] > 0 and "content" not in removed
    assert lake._context.tables.reader.read_raw("state").where("round = 2").count() == 0
    assert lake.maintain() == {"content": 2}
    bodies = {bytes(row["body"]) for row in lake.table("content").collect()}
    assert bodies == {b"first", b"missed", b"heard", b"own", b"pending", b"final"}
    assert [record["what"] for record in lake.lines("rounds")][-1] == "maintained"
    assert {as_of: query_results(lake, "state gaps items folders", as_of) for as_of in before} == before
    assert_state_is_consistent(lake)
    kinds = "state items replicas folders stores messages rounds"
    assert query_results(Lake.open(lake._context.where, spark), kinds) == query_results(lake, kinds)
