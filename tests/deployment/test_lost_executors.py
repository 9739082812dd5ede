"""A round that loses an executor or its JVM fails without committing, and a retry gives the normal result."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType

from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.scratch import spill
from pfspark.storage.rounds.ledger import HISTORY_TABLES
from tests.support.lakes import DAY, LakeCopier, failed_checks, history_rows, ledger_rows
from tests.support.processes import python
from tests.support.selection import only

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss, pytest.mark.usefixtures("as_shipped")]

AT = f"{DAY}00:20:00Z"
CACHE_ROWS = 100
"""Row count above which a result stays on the executors."""
FIRST_NEEDED_SPILL = 3
"""The number of a spilled result that a later step of the round reads."""


@contextmanager
def cache_limit(*, is_lowered: bool) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if not is_lowered:
            patch.delenv("PFSPARK_CACHE_ROWS")
        yield


class ExecutorLoss:
    """Tracks the spill files of materialized results, and can delete them all to simulate a lost executor."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Lower the cache limit so that even small results are spilled."""
        self.spilled: list[Path] = []
        self.lose_at = 0
        original = spill._read

        def watched(spark: SparkSession, directory: Path, schema: StructType) -> DataFrame:
            frame = original(spark, directory, schema)
            self.spilled.append(directory)
            if len(self.spilled) == self.lose_at:
                for file in (each for directory in self.spilled for each in directory.glob("*.parquet")):
                    file.unlink()
            return frame

        monkeypatch.setenv("PFSPARK_CACHE_ROWS", str(CACHE_ROWS))
        monkeypatch.setattr(spill, "_read", watched)

    def during(self, action: Callable[[], object], lose_at: int = 0) -> int:
        """Run `action` and return how many results it spilled. Delete them all when that number reaches `lose_at`."""
        self.spilled.clear()
        self.lose_at = lose_at
        action()
        return len(self.spilled)


@pytest.mark.parametrize("points", only("one point", among=("one point", "all points")))
def test_round_with_lost_executor_is_not_committed(
    copy_one_round_lake: LakeCopier, spark: SparkSession, monkeypatch: pytest.MonkeyPatch, points: str
) -> None:
    """With one point, only the round that fails leaves its results on the executors. test_submit.py completes such a round."""
    path = copy_one_round_lake("disturbed")
    with Lake.open(path, spark) as lake:
        lake._context.tables.writer.append("edits", rows_of("edits", posts()))
    undisturbed = shutil.copytree(path, path.with_name("undisturbed"))
    executors, is_exhaustive = ExecutorLoss(monkeypatch), points == "all points"
    with Lake.open(undisturbed, spark) as reference, cache_limit(is_lowered=is_exhaustive):
        spills = executors.during(lambda: reference.round(AT))
    moments = range(1, spills // 2 + 1) if is_exhaustive else [FIRST_NEEDED_SPILL]
    assert len(moments) > is_exhaustive, "results should have been spilled"
    lake = Lake.open(path, spark)
    last, _, _ = ledger_rows(lake)[-1]
    before = history_rows(lake)
    for nth, moment in enumerate(moments, 1):
        print(f"lost when {moment} results were spilled")
        lake._context.runner.due()  # scheduling precedes the round, and materializes its result too
        with pytest.raises(LakeError, match=r"The round failed: .+ It was not committed"):
            executors.during(lambda: lake.round(AT), moment)
        number, kind, _ = ledger_rows(lake)[-1]
        assert (number, kind) == (last + nth, "opened"), "the failed round must not be committed"
        assert history_rows(lake) == before
        assert {
            name: lake._context.tables.reader.read_raw(name).where(f"round > {last}").count() for name in HISTORY_TABLES
        } == dict.fromkeys(HISTORY_TABLES, 0)
    with lake, cache_limit(is_lowered=is_exhaustive):
        executors.during(lambda: lake.round(AT))
    assert ledger_rows(lake)[-1][1] == "played"
    assert history_rows(lake) == history_rows(reference) != before
    assert failed_checks(lake) == set()


def posts() -> list[dict[str, Any]]:
    """Return more post edits than fit in the cache."""
    at = datetime.fromisoformat(AT)
    common = {"org": "main", "store": "PFS1", "folder": "PFS1:1", "action": "post", "size": 4, "at": at, "written": at}
    return [{**common, "edit_id": f"post {position}", "place": position} for position in range(CACHE_ROWS + 2)]


KILL_JVM = """
import logging
import sys
from pfspark.spark.session import open_session
from pfspark.errors import LakeError
from pfspark.spark.execution.scheduler import Execution
from pfspark.lake import Lake

logging.getLogger().addHandler(logging.NullHandler())  # as in the CLI: py4j logs calls to a dead JVM
spark, run, steps = open_session(), Execution._materialize, iter(range(30, -1, -1))

def ending(*args):
    if not next(steps, True):
        java = spark.sparkContext._gateway.proc
        java.kill()
        java.wait()
    return run(*args)

Execution._materialize = ending
with Lake.open(sys.argv[1], spark) as lake:
    try:
        lake.round(sys.argv[2])
    except LakeError as error:
        print(error)
"""


def test_round_with_killed_jvm_is_not_committed(copy_one_round_lake: LakeCopier, spark: SparkSession) -> None:
    """The failure is reported in one line, and the next process runs the round."""
    path = copy_one_round_lake("ended")
    with Lake.open(path, spark) as lake:
        before = history_rows(lake)
    done = python(KILL_JVM, str(path), AT)
    [line] = done.stdout.splitlines()
    assert line.startswith("The round failed: The JVM exited (")
    assert "It was not committed" in line
    assert (done.returncode, done.stderr) == (0, "")
    with Lake.open(path, spark) as lake:
        assert history_rows(lake) == before
        assert lake.round(AT).round
        assert not failed_checks(lake)
