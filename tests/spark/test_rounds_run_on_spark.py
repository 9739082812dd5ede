"""Spark's record of executed plans shows that Spark computes every round of a backfill."""

from datetime import UTC, datetime, timedelta

import pytest

from pfspark import Lake
from pfspark.spark.runtime import private_api
from tests.support.job_history import executed_queries
from tests.support.selection import only

pytestmark = pytest.mark.integration

START = datetime(2026, 1, 5, tzinfo=UTC)


@pytest.mark.parametrize("session", only("own", among=["own", "supplied", "without plan reuse"]))
def test_every_busy_round_joins_and_source_selection_uses_a_window(spark, copy_busy_lake, session):
    plans, chosen = {}, spark if session == "own" else spark.newSession()
    if session == "without plan reuse":  # as on the dedicated compute of Databricks
        chosen.conf.set(private_api.SETTING, "false")
    with Lake.open(copy_busy_lake("lake"), chosen) as lake:

        def run_round(minutes):
            with executed_queries(spark) as queries:
                result = lake.round(now=START + timedelta(minutes=minutes))
            prefix = f"pfspark round {result.round}: "
            steps = [query for query in queries if query.description.startswith(prefix) and query.jobs]
            assert any("Join" in step.plan for step in steps), f"no join in the round at minute {minutes}"
            plans.update({step.description.removeprefix(prefix): step.plan for step in steps})

        def missing():
            return [record["missing"] for record in lake.lines("state") if record["missing"]]

        run_round(20)
        assert missing() == ["PFS1:2"]
        for minutes in (25, 30, 35):  # request, response, receipt
            run_round(minutes)
        assert missing() == []
    assert "Window" in plans["compare_cnsets: backfill.coverage"]
    assert "Window [row_number()" in plans["request_backfill: source_ranking.rank"]
