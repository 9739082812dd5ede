"""Fault tests on real lakes: contention, stalled writers and tampering never lose or duplicate rows."""

from __future__ import annotations

import shutil
import subprocess
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.errors import LakeError, OtherWriterError
from pfspark.lake import Lake
from pfspark.storage.rounds.ledger import FORMAT
from pfspark.storage.sidecars import writer_lock
from tests.support.lakes import (
    DAY,
    CommitPoint,
    LakeCopier,
    assert_same_state,
    assert_state_is_consistent,
    copy_and_run,
    failed_checks,
    history_rows,
    ledger_rows,
    read_only,
    run_at,
    stored_state,
)
from tests.support.processes import kill
from tests.support.shared_jvm import start_attached

pytestmark = pytest.mark.integration

QUERIES = ("state", "gaps", "items", "folders", "messages", "replicas")


def query_results(lake: Lake, as_of: int | str | None = None) -> dict[str, list[dict[str, Any]]]:
    """Return the results of all `QUERIES` without round numbers."""
    return {kind: [{**record, "round": None} for record in lake.lines(kind, as_of)] for kind in QUERIES}


# Concurrent writers


CONTENDING = """
import sys, time
from pfspark.errors import OtherWriterError
from pfspark.lake import Lake
from tests.support.shared_jvm import attach
where, me, now = sys.argv[1:]

def report(*args):
    print(*args, flush=True)
    assert sys.stdin.readline()

def first_commit(point):
    lake._context.tables.hook = lambda point: None
    report("plays")

lake = Lake.open(where, attach(), hook=first_commit)
lake.status()
report("ready")
try:
    lake.round(now)
except OtherWriterError as error:
    report("refused", error.exit_code)
lake._context.tables.hook = lambda point: None
lake.close()
refused = 0
for nth in range(2):
    lake.post("PFS1", "/Sales", f"{me} {nth}".encode(), name=f"{me} {nth}", at=now, edit_id=f"{me} {nth}")
    waits = True
    while waits:
        try:
            lake.round(now)
            waits = False
        except OtherWriterError:
            refused += 1
            time.sleep(0.2)
    lake.close()
print("refused", refused, flush=True)
"""


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_only_one_of_many_writers_runs_at_a_time(
    copy_busy_lake: LakeCopier, spark: SparkSession, request: pytest.FixtureRequest, run: Callable[..., str]
) -> None:
    """`--writers` processes start together. Then each one posts and retries until it gets the lock."""
    path = copy_busy_lake("lake")
    names = [f"writer {nth}" for nth in range(request.config.getoption("--writers"))]
    children = [start_attached(spark, CONTENDING, str(path), name, f"{DAY}00:20:00Z") for name in names]
    try:
        assert {read_line(child) for child in children} == {"ready"}
        resume(children)
        # The winner pauses in its first commit until all have reported, so the others must be rejected immediately.
        assert Counter(read_line(child) for child in children) == {"plays": 1, "refused 4": len(children) - 1}
        run("round", "--lake", str(path), "--now", f"{DAY}00:20:00Z", code=4, stderr="Another writer is running rounds in")
        resume(children)
        print([read_line(child) for child in children])
        assert {child.wait() for child in children} == {0}
    finally:
        for child in children:
            kill(child)
    with Lake.open(path, spark) as lake:
        lake.run(f"{DAY}00:30:00Z")
        lake.run(timedelta(minutes=5))  # the writers' rounds may have advanced the clock further
    assert failed_checks(lake) == set()
    rows = ledger_rows(lake)
    assert [number for number, _, _ in rows] == list(range(1, len(rows) + 1))
    active_writer = ""
    for number, kind, writer in rows:
        active_writer = writer if kind in ("created", "opened") else active_writer
        assert writer == active_writer, number  # the writer that opened the ledger owns it until another one opens it
    posted = {f"{name} {nth}" for name in names for nth in range(2)}
    for table in ("edits", "changes", "receipts"):
        found = Counter(row["edit_id"] for row in lake.table(table).where("edit_id like 'writer%'").collect())
        assert found == dict.fromkeys(posted, 1), table
    for store in ("PFS1", "PFS2"):
        assert {row["name"] for row in lake.items(store, "/Sales").collect()} == {"first", "missed", "heard", "own", *posted}


def read_line(child: subprocess.Popen[str]) -> str:
    """Return the child's next output line."""
    assert child.stdout
    return child.stdout.readline().strip()


def resume(children: list[subprocess.Popen[str]]) -> None:
    for child in children:
        assert child.stdin
        child.stdin.write("\n")
        child.stdin.flush()


def overtaking(other: Lake, at: str) -> Callable[[], None]:
    """Return a function that runs a round despite another active writer, as on a file system without locks."""

    def overtake() -> None:
        with pytest.MonkeyPatch.context() as patch, other:
            patch.setattr(writer_lock, "try_lock", lambda *_: True)
            assert other.round(at).round

    return overtake


STALLS: dict[str, CommitPoint] = {
    "00:20": ("before changes", 1),  # between history tables
    "00:25": ("before in_flight", 1),  # before a state table
    "00:30": ("before rounds", 1),  # before the claim
    "00:35": ("before rounds", 2),  # before the commit
}
"""The point at which the writer of each round stalls."""


@pytest.mark.data_loss
def test_stalled_writer_commits_nothing(copy_busy_lake: LakeCopier, reference_lake: Lake, spark: SparkSession) -> None:
    """The writer can start again afterwards. Committed history only grows, so one comparison at the end covers all stalls."""
    path = copy_busy_lake("lake")
    slow, other = Lake.open(path, spark), Lake.open(path, spark)
    for clock, point in STALLS.items():
        now = f"{DAY}{clock}:00Z"
        slow._context.tables.hook = run_at(point, overtaking(other, now))
        with pytest.raises(OtherWriterError, match=r"has claimed round \d+") as refused:
            slow.round(now)
        assert refused.value.exit_code == 4
    with slow, Lake.open(shutil.copytree(reference_lake._context.where, path.with_name("undisturbed")), spark) as undisturbed:
        for lake in (slow, undisturbed):
            lake.run(f"{DAY}00:45:00Z")
            assert lake.round(f"{DAY}02:00:00Z").round  # status messages are due
    assert history_rows(slow) == history_rows(undisturbed)
    numbers = [number for number, _, _ in ledger_rows(slow)]
    assert numbers == list(range(1, len(numbers) + 1))
    assert_state_is_consistent(slow)
    assert failed_checks(slow) == set()


@pytest.mark.data_loss
def test_stalled_maintenance_keeps_rows_of_other_writers(
    copy_busy_lake: LakeCopier, reference_lake: Lake, spark: SparkSession
) -> None:
    """Rows written during the stall survive even in the tables that maintenance rewrites."""
    path = copy_busy_lake("lake")
    slow, other = Lake.open(path, spark), Lake.open(path, spark)
    slow._context.tables.hook = run_at(("before state", 1), overtaking(other, f"{DAY}00:20:00Z"))
    with slow, pytest.raises(OtherWriterError, match=r"has claimed round \d+"):
        slow.maintain(f"{DAY}00:20:00Z")
    assert query_results(slow) == query_results(reference_lake, f"{DAY}00:20:00Z")
    with slow:
        slow.run(until=f"{DAY}00:45:00Z")
    assert_same_state(stored_state(reference_lake), stored_state(slow))
    assert_state_is_consistent(slow)
    assert failed_checks(slow) == set()


# Tampering


ITEMS_OF_PFS1_AT_PFS2 = "store = 'PFS2' AND folder != '1-1' AND entry = 'applied' AND origin = 'PFS1'"


@pytest.fixture(scope="module")
def converged_lake_path(reference_lake: Lake, spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`busy_lake_path` after all replicas have converged."""
    path = tmp_path_factory.mktemp("quiet") / "lake"
    return copy_and_run(Path(reference_lake._context.where), path, spark, lambda lake: lake.run(until_quiet=True))


@pytest.fixture(scope="module")
def certified_tables(converged_lake_path: Path, spark: SparkSession) -> dict[str, Any]:
    """The entries of the certificate of `converged_lake_path`."""
    return list(Lake.open(converged_lake_path, spark).audit())[-1]["tables"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize(
    ("table", "alter", "where", "expected_checks"),
    [
        ("content", "UPDATE {} SET body = X'00'", "body = X'6F776E'", {"bodies"}),
        ("content", "DELETE FROM {}", "body = X'6F776E'", {"I18"}),
        ("rounds", "UPDATE {} SET writer = 'somebody'", "round = 4", {"ledger"}),
        ("rounds", "DELETE FROM {}", "round = 4", {"ledger", "facts", "I17"}),
        ("changes", "INSERT INTO {0} SELECT * FROM {0}", "name = 'own'", {"facts", "I5", "I17"}),
        ("changes", "DELETE FROM {}", "name = 'missed'", {"facts", "I4", "I6", "I17"}),
        ("state", "DELETE FROM {}", ITEMS_OF_PFS1_AT_PFS2, {"facts", "I2", "I3", "I4", "I8"}),
        ("state", "UPDATE {} SET cn_max = 99", ITEMS_OF_PFS1_AT_PFS2, {"facts", "I2", "I4"}),
    ],
    ids=["body", "no body", "ledger", "no ledger row", "change twice", "no change", "no state", "more state"],
)
def test_audit_detects_tampering(
    table: str,
    alter: str,
    where: str,
    expected_checks: set[str],
    converged_lake_path: Path,
    certified_tables: dict[str, Any],
    spark: SparkSession,
    tmp_path: Path,
) -> None:
    """Exactly the expected checks fail, and the certificate entries of all other tables are unchanged."""
    lake = Lake.open(shutil.copytree(converged_lake_path, tmp_path / "lake"), spark)
    spark.sql(f"{alter.format(lake._context.tables.name(table))} WHERE {where}")
    *checks, certificate = Lake.open(lake._context.where, spark).audit()
    assert {line["id"] for line in checks if line["rows"]} == expected_checks
    assert {name for name, entry in certificate["tables"].items() if entry != certified_tables[name]} <= {table}


# Read-only locations and other format versions


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize(("part", "rounds"), [("", 0), ("changes", 1)], ids=["the lake", "a table"])
def test_read_only_lake_rejects_writes_and_allows_reads(
    part: str, rounds: int, copy_busy_lake: LakeCopier, reference_lake: Lake, spark: SparkSession
) -> None:
    """Nothing is lost, and rounds continue once the lake is writable again."""
    lake = Lake.open(copy_busy_lake("lake"), spark)
    before = len(ledger_rows(lake))
    with read_only(Path(lake._context.where, part)):
        with pytest.raises(LakeError, match=r"(could not|cannot) be written: Read-only file system"):
            lake.round(f"{DAY}00:20:00Z")
        if not part:
            with pytest.raises(LakeError, match="cannot be written: Read-only file system"):
                lake.post("PFS1", "/Sales", b"lost?", name="lost?", at=f"{DAY}00:20:00Z")
        assert len(ledger_rows(lake)) == before + rounds
        assert failed_checks(lake) == set()
    with lake:
        lake.round(f"{DAY}00:20:00Z")
    assert history_rows(lake) == history_rows(reference_lake, f"{DAY}00:20:00Z")


@pytest.mark.exhaustive
def test_lake_of_newer_format_is_rejected(copy_busy_lake: LakeCopier, spark: SparkSession) -> None:
    path = copy_busy_lake("lake")
    spark.sql(f"UPDATE delta.`{path}/rounds` SET format = {FORMAT + 1} WHERE round = 3")
    with pytest.raises(LakeError, match=rf"newer pfspark .format {FORMAT + 1}; this version supports {FORMAT}.. Upgrade pfspark"):
        Lake.open(path, spark)
