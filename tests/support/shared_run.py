"""Two scenario runs shared by many tests, because a round costs about the same for one organization as for fifty.

In `scenario_run`, every round reads all folders, as in a small lake. In `scoped_run`, every round reads only the folders in its
scope, as in a large one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime
from typing import TYPE_CHECKING, Any

import pytest

from pfspark.replication import advance
from pfspark.sim import player
from pfspark.spark.data import limits
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.sim.oracle_comparison import by_org
from tests.support.arrow_tables import collected

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

    from pfspark.replication.state import ReplicationState
    from pfspark.spark.data.relation import Relation

Row = dict[str, Any]
RECORDED_TABLES = ("changes", "messages", "receipts", "replicas", "backfill", "state")


class RowRecorder:
    """Recorder of the rows that rounds write, by table and organization, for details that output records omit."""

    def __init__(self, spark: SparkSession) -> None:
        self._spark = spark
        self.rows: dict[str, dict[str, list[Row]]] = defaultdict(lambda: defaultdict(list))

    def begin(self, rows: Mapping[str, Sequence[Row]]) -> None:
        """See `player.Record`."""

    def restored(self, org: str, store: str, to: datetime, now: datetime, state: ReplicationState) -> None:
        """See `player.Record`."""

    def round(
        self,
        round_times: Mapping[str, datetime],
        edits: Sequence[Row],
        outputs: Mapping[str, Relation],
        *_: Any,
    ) -> None:
        """See `player.Record`."""
        for name in RECORDED_TABLES:
            for row in collected(outputs[name], self._spark).to_pylist():
                self.rows[name][row["org"]].append(row)


def play_together(request: pytest.FixtureRequest, spark: SparkSession, prefix: str) -> tuple[dict[str, list[Row]], RowRecorder]:
    """Run the scenarios of all selected modules that use a fixture, and return their output records and committed rows.

    A module lists its scenarios in `<prefix>_scenarios(config)`. It can wrap the run in `<prefix>_context(config)`.
    """
    modules = dict.fromkeys(item.module for item in request.session.items if request.fixturename in item.fixturenames)

    def results_of(hook: str) -> list[Any]:
        return [getattr(module, hook)(request.config) for module in modules if hasattr(module, hook)]

    scenarios = {scenario.name: scenario for each in results_of(f"{prefix}_scenarios") for scenario in each}
    recorder = RowRecorder(spark)
    with ExitStack() as stack:
        for context in results_of(f"{prefix}_context"):
            stack.enter_context(context)
        return by_org(player.play([scenarios[name] for name in sorted(scenarios)], spark, recorder, FILE_MATERIALIZER)), recorder


@pytest.fixture(scope="session")
def scenario_run(request: pytest.FixtureRequest, spark: SparkSession) -> tuple[dict[str, list[Row]], RowRecorder]:
    """The result of all `shared_run_scenarios`, in rounds without a scope."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(advance, "UNSCOPED_ROWS", limits.MAX_ROWS)
        patch.setattr(advance, "find_scope", lambda: pytest.fail("A round of the unscoped run computed a scope."))
        return play_together(request, spark, "shared_run")


@pytest.fixture(scope="session")
def scoped_run(request: pytest.FixtureRequest, spark: SparkSession) -> tuple[dict[str, list[Row]], RowRecorder]:
    """The result of all `scoped_run_scenarios`, in rounds that each compute a scope."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(advance, "UNSCOPED_ROWS", 0)
        return play_together(request, spark, "scoped_run")


@pytest.fixture(scope="session")
def scoped_records(scoped_run: tuple[dict[str, list[Row]], RowRecorder]) -> dict[str, list[Row]]:
    """The output records of each organization in `scoped_run`."""
    return scoped_run[0]


@pytest.fixture(scope="session")
def scenario_records(scenario_run: tuple[dict[str, list[Row]], RowRecorder]) -> dict[str, list[Row]]:
    """The output records of each organization."""
    return scenario_run[0]


@pytest.fixture(scope="session")
def scenario_rows(scenario_run: tuple[dict[str, list[Row]], RowRecorder]) -> dict[str, dict[str, list[Row]]]:
    """The rows of `RECORDED_TABLES`, by table and organization."""
    return scenario_run[1].rows
