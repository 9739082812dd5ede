"""The audit of damaged and tampered tables, and the errors that other commands report for damaged ones."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from pyspark.sql import SparkSession

from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.maintenance.integrity import mismatches
from pfspark.model.schemas import TABLES
from pfspark.spark.execution.evaluator import Evaluator
from tests.support.lakes import DAY, LakeCopier, failed_checks

pytestmark = pytest.mark.integration


def data_file(root: Path, table: str) -> Path:
    return next((root / table).glob("part-*.parquet"))


def delete_file(file: Path) -> None:
    file.unlink()


def truncate_file(file: Path) -> None:
    file.with_name(f".{file.name}.crc").unlink(missing_ok=True)
    file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])


def corrupt_columns(file: Path) -> None:
    """Overwrite all column chunks except the last one, `round`. The footer stays readable."""
    file.with_name(f".{file.name}.crc").unlink(missing_ok=True)
    group = pq.read_metadata(file).row_group(0)
    first = min(group.column(0).data_page_offset, group.column(0).dictionary_page_offset or group.column(0).data_page_offset)
    last = next(group.column(nth) for nth in range(group.num_columns) if group.column(nth).path_in_schema == "round")
    end = min(last.data_page_offset, last.dictionary_page_offset or last.data_page_offset)
    with file.open("r+b") as stream:
        stream.seek(first)
        stream.write(b"\xff" * (end - first))


DAMAGES: dict[str, tuple[Callable[[Path], Path], Callable[[Path], None]]] = {
    "data file deleted": (lambda root: data_file(root, "changes"), delete_file),
    "data file truncated": (lambda root: data_file(root, "messages"), truncate_file),
    "data file corrupted": (lambda root: data_file(root, "receipts"), corrupt_columns),
    "log file deleted": (lambda root: root / "edits" / "_delta_log" / f"{1:020}.json", delete_file),
    "log file truncated": (lambda root: root / "stores" / "_delta_log" / f"{1:020}.json", truncate_file),
    "ledger log file deleted": (lambda root: root / "rounds" / "_delta_log" / f"{1:020}.json", delete_file),
    "last ledger commit deleted": (lambda root: max((root / "rounds" / "_delta_log").glob("*.json")), delete_file),
}


READERS = {"changes": ["log", "edits"], "receipts": ["log", "edits"], "edits": ["log", "edits"], "messages": ["log", "messages"]}
"""A command that reads each history table."""


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("damage", DAMAGES)
def test_damaged_file_is_reported(damage: str, copy_one_round_lake: LakeCopier, run: Callable[..., str]) -> None:
    """The audit names the file and runs the other checks. Other commands fail with a short error."""
    root = copy_one_round_lake("lake")
    select_file, damage_file = DAMAGES[damage]
    file = select_file(root)
    damage_file(file)
    table = file.relative_to(root).parts[0]
    output = run("audit", "--lake", str(root), "--json", code=3, stderr=file.name)
    records = {record.get("id"): record for record in map(json.loads, output.splitlines())}
    assert records["tables"]["rows"] == 1 and table in records["tables"]["sample"]
    if table != "rounds":
        assert records["bodies"]["rows"] == records["ledger"]["rows"] == 0
    if damage == "last ledger commit deleted":
        run("round", "--lake", str(root), "--now", f"{DAY}00:05:00Z", code=1, stderr=file.name)
    else:
        run(*READERS.get(table, ["state"]), "--lake", str(root), code=1, stderr=f"`{table}` in {root} cannot be read: its file ")


MIN_ROUND = -(2**63)
"""The lowest round number that the column can hold."""
FORGED = hashlib.sha256(b"forged").hexdigest()


@pytest.mark.data_loss
@pytest.mark.parametrize(
    ("statements", "expected_checks"),
    [
        ([f"UPDATE {{changes}} SET hash = '{FORGED}', size = 6 WHERE name = 'first'",
          f"UPDATE {{content}} SET hash = '{FORGED}', body = X'{b'forged'.hex()}', size = 6"], {"facts", "edits"}),
        pytest.param(["UPDATE {changes} SET name = 'other' WHERE name = 'first'"], {"facts", "edits"},
                     marks=pytest.mark.exhaustive),
        pytest.param(["DELETE FROM {edits}"], {"edits"}, marks=pytest.mark.exhaustive),
        (["UPDATE {messages} SET priority = 'urgent'", "UPDATE {changes} SET size = 7, made_at = at WHERE name = 'first'"],
         {"facts", "edits", "sizes"}),
        pytest.param(["UPDATE {folder_properties} SET value = 'other' WHERE property = 'name'"], {"facts"},
                     marks=pytest.mark.exhaustive),
    ],
    ids=["a body and its change", "a name", "all edits", "a message and a size", "a state table"],
)  # fmt: skip
def test_tampering_is_detected(
    statements: list[str], expected_checks: set[str], copy_one_round_lake: LakeCopier, spark: SparkSession
) -> None:
    lake = Lake.open(copy_one_round_lake("lake"), spark)
    for statement in statements:
        spark.sql(statement.format_map({name: lake._context.tables.name(name) for name in TABLES}))
    assert failed_checks(lake) == expected_checks


@pytest.mark.exhaustive
@pytest.mark.parametrize("compacted", [False, True], ids=["appended", "compacted"])
def test_rows_with_invalid_round_number_are_detected(
    compacted: bool, copy_one_round_lake: LakeCopier, spark: SparkSession
) -> None:
    """Every snapshot would include these rows, because they precede the first round."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        if compacted:
            lake.maintain(f"{DAY}00:00:00Z")
        number = max(record["round"] for record in lake.lines("rounds"))
        rows = lake._context.tables.driver.arrow("state")
        assert rows is not None and rows.num_rows
        lake._context.tables.writer.append("state", rows.slice(0, 1).drop_columns("round"), MIN_ROUND)
        forged = next(record for record in lake.audit() if record.get("id") == "facts")
        expected = {"table": "state", "round": number if compacted else MIN_ROUND}
        assert (forged["rows"], json.loads(forged["sample"])) == (1, expected)


@pytest.mark.exhaustive
def test_rows_of_round_in_progress_are_not_a_mismatch(copy_one_round_lake: LakeCopier, spark: SparkSession) -> None:
    """A concurrent writer commits its ledger row last. No writer can have started a round after that one."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake, Lake.open(lake._context.where, spark) as other:
        before = replace(lake._context.tables.snapshot(), reads_latest=True)
        lake.post("PFS1", "/Sales", b"second", at=f"{DAY}00:05:00Z")
        lake.round(f"{DAY}00:05:00Z")
        rows = lake._context.tables.driver.arrow("messages")
        assert rows is not None and mismatches(before, Evaluator(spark)) == []
        for ahead, found in ((1, []), (2, [("messages", lake._context.tables.snapshot().row.round + 2, 1)])):
            number = lake._context.tables.snapshot().row.round + ahead
            other._context.tables.writer.append("messages", rows.slice(0, 1).drop_columns("round"), number)
            assert mismatches(before, Evaluator(spark)) == found


@pytest.mark.exhaustive
def test_compaction_records_digests_of_rewritten_tables(copy_one_round_lake: LakeCopier, spark: SparkSession) -> None:
    """A compacted row that is altered later is reported under the maintenance round. Later rounds are checked separately."""
    with Lake.open(copy_one_round_lake("lake"), spark) as lake:
        lake.maintain(f"{DAY}00:00:00Z")
        lake.round(f"{DAY}00:05:00Z")
    assert failed_checks(lake) == set()
    number = max(record["round"] for record in lake.lines("rounds") if record["what"] == "maintained")
    spark.sql(f"UPDATE {lake._context.tables.name('state')} SET at = at + INTERVAL 1 SECOND WHERE round < {number}")
    forged = next(record for record in lake.audit() if record.get("id") == "facts")
    assert (forged["rows"], json.loads(forged["sample"])) == (1, {"table": "state", "round": number})


def test_audit_runs_when_it_is_called(lake: Lake) -> None:
    with pytest.raises(UsageError, match="Cannot compare a past round"):
        lake.audit(1, peers=True)
