"""Hosts whose ledgers have grown beyond the driver's limits."""

from contextlib import ExitStack
from datetime import timedelta

import pytest

from pfspark import Lake
from pfspark.spark.data import limits
from tests.support.aged_lakes import lengthen_ledger
from tests.support.hosts import TWO, named
from tests.support.job_history import executed_queries
from tests.support.lakes import failed_checks, registered

pytestmark = pytest.mark.exhaustive


def stages_of_one_mail(sites, name):
    """Return the actions in order. The clock stays on the cycles, because a post between two would wait for the next."""
    return {
        "A post": lambda: sites.post("PFS1", "/Sales", name),
        "The sending round": lambda: sites.step("redmond"),
        "The receiving round": lambda: sites.step("paris", wait=timedelta(0)),
        "An idle poll": lambda: sites["paris"].round(sites.now + timedelta(seconds=1)).round,
    }


def jobs_of_one_mail(sites, name):
    """Count the Spark jobs of each stage, each by a new writer."""
    scheduler, counts = sites.spark.sparkContext._jsc.sc().dagScheduler(), []
    for action in stages_of_one_mail(sites, name).values():
        with executed_queries(sites.spark):
            before = scheduler.numTotalJobs()
            action()
            counts.append(scheduler.numTotalJobs() - before)
        for host in TWO:
            sites[host]._context.runner.release_writer()
    return counts


@pytest.mark.parametrize("in_catalog", [False, True])
def test_long_ledger_takes_the_jobs_of_a_short_one(two_hosts_template, tmp_path, spark, in_catalog, as_shipped):
    """The first mail is the first round after an earlier release, and the first pull after a long absence."""
    jobs = {}
    for rows in (30, limits.MAX_ROWS + 10_000):
        with two_hosts_template.copy(tmp_path / str(rows)) as sites, ExitStack() as stack:
            sites.step()
            token = sites["redmond"].rounds().selectExpr("max_by(token, round)").first()[0]
            for host in TWO:
                lengthen_ledger(sites[host], rows)
            if in_catalog:
                schema = stack.enter_context(registered(spark, sites.path("redmond"), f"spark_catalog.long_{rows}"))
                sites.lakes["redmond"] = Lake.open(schema, spark)
                for host in TWO:
                    sites[host].apply({"hosts": sites.declared["hosts"] | {"redmond": {"lake": schema}}})
            jobs_of_one_mail(sites, "first")
            jobs[rows] = jobs_of_one_mail(sites, "second")
            assert sites.bodies("PFS2", "/Sales") == named("old", "first", "second")
            assert [row["name"] for row in sites["redmond"].items(as_of=token).collect()] == ["old"]
    print(jobs, flush=True)
    short, long = jobs.values()
    assert long == short and all(short[1:3])
    if not in_catalog:
        assert failed_checks(sites["paris"]) == set()
