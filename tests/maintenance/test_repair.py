"""The audit and repair of faults caused by external writers."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.spark.data.conversion import rows_of
from tests.support.lakes import DAY, in_scope

pytestmark = pytest.mark.integration


def failed_checks(lake: Lake) -> set[str]:
    """Return the IDs of the failed checks, and assert that each has a sample row where one exists."""
    *checks, certificate = lake.audit()
    assert {record["id"] for record in checks} == set(certificate["checks"])
    failed = {record["id"]: record for record in checks if record["rows"]}
    assert all(record["sample"] for id, record in failed.items() if id != "ledger")
    return set(failed)


def add_false_peer_report(lake: Lake) -> None:
    report = {
        "org": "main", "store": "PFS1", "folder": "PFS1:1", "entry": "reported", "about": "PFS2", "origin": "PFS2",
        "cn_min": 50, "cn_max": 60, "relayed": False,
    }  # fmt: skip
    columns = lake._context.tables.reader.read_raw("state").drop("round").schema
    last = max(record["round"] for record in lake.lines("rounds"))
    lake._context.tables.writer.append(
        "state", lake._context.tables.spark.createDataFrame([report | {"at": None}], columns), last
    )
    lake.close()


@pytest.mark.data_loss
def test_external_modifications_are_detected_and_undone(lake: Lake, tmp_path: Path) -> None:
    """Repair a false peer report, an altered body and a deleted message."""
    *_, before = lake.audit()
    bodies = {row["hash"]: bytes(row["body"]) for row in lake.table("content").collect()}
    add_false_peer_report(lake)
    lake._context.tables.spark.sql(f"UPDATE delta.`{lake._context.where}/content` SET body = X'00' WHERE size = 5")
    malformed = {"hash": "x') OR ('1'='1", "body": b"?", "size": 1, "at": datetime(2026, 1, 5, tzinfo=UTC)}
    lake._context.tables.writer.append("content", rows_of("content", [malformed]))
    with pytest.raises(LakeError, match="The body of PFS1:1 does not match its hash"):
        lake.export_mail("PFS1", "/Sales", tmp_path / "out.mbox")
    assert not (tmp_path / "out.mbox").exists()
    lake._context.tables.spark.sql(f"DELETE FROM delta.`{lake._context.where}/messages` WHERE type = '0x4'")
    *checks, after = lake.audit()
    assert {each["id"] for each in checks if each.get("rows")} == {"facts", "bodies", "I4", "I8", "I13", "I17"}
    changed = {name for name, table in after["tables"].items() if table != before["tables"][name]}
    assert changed == {"content", "messages", "state"}  # the digest covers only a body's hash; the body has its own check
    remedies = in_scope(lake, plan_repairs)
    assert {(remedy.what, remedy.target) for remedy in remedies if remedy.what == "take back"} == {
        ("take back", "state"), ("take back", "messages"),
    }  # fmt: skip
    assert {remedy.what for remedy in remedies} == {"take back", "set aside"}
    in_scope(lake, apply_repairs, remedies)
    assert {row["hash"]: bytes(row["body"]) for row in lake.table("content").collect()} == bodies
    *checks, repaired = lake.audit()
    assert not any(each.get("rows") for each in checks)
    assert repaired["tables"]["state"] == before["tables"]["state"]
    lake.close()


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_false_report_after_later_rounds_starts_new_incarnations(lake: Lake) -> None:
    """Later rounds prevent a rollback, so the affected stores start new incarnations."""
    add_false_peer_report(lake)
    lake.post("PFS2", "/Sales", b"meanwhile", at=f"{DAY}02:00:00Z")
    lake.round(f"{DAY}02:00:00Z")
    lake.close()
    assert failed_checks(lake) == {"facts", "I4", "I8"}
    remedies = in_scope(lake, plan_repairs)
    assert {(remedy.what, remedy.target) for remedy in remedies} == {("new life", "PFS1"), ("new life", "PFS2")}
    assert "pfspark restore --store PFS2 --to" in remedies[-1].command
    in_scope(lake, apply_repairs, remedies)
    lake.run(until_quiet=True)
    assert failed_checks(lake) == {"facts"}  # the false report is obsolete, but its row remains
    lake.maintain()
    assert failed_checks(lake) == set()
    lake.close()


@pytest.mark.exhaustive
def test_altered_ledger_is_detected(lake: Lake) -> None:
    """There is no repair: every ledger row is needed, and none can be derived from another."""
    lake._context.tables.spark.sql(f"UPDATE delta.`{lake._context.where}/rounds` SET writer = 'somebody' WHERE round = 3")
    assert failed_checks(lake) == {"ledger"}
    assert in_scope(lake, plan_repairs) == []
