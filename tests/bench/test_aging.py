"""Hosts after a year of use, and during maintenance. No timing is asserted.

pytest --bench -s tests/bench/test_aging.py

The generated rounds write only the ledger, so their rows are smaller than real ones. Warm times are medians of seven runs, in
which the old and the new hosts alternate.
"""

import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from itertools import count
from statistics import median

from pfspark.spark.data.conversion import rows_of
from tests.bench.test_lakes import report_ratio, time_command
from tests.bench.test_queries import timed
from tests.hosts.test_long_ledgers import jobs_of_one_mail, stages_of_one_mail
from tests.support.aged_lakes import lengthen_ledger
from tests.support.hosts import TWO
from tests.support.processes import PFSPARK, environment

LEDGER_ROWS, ITEMS, REPEATS, WARM_UP = 1_000_000, 300_000, 7, 2
BODY_FILES, BODIES_PER_FILE, BODY_BYTES = 64, 32, 1 << 20
NUMBERS = count()


def one_mail(sites):
    """Return the seconds of each stage. Like a watching sync, each host gives up the writer role after its round."""
    seconds = {}
    for stage, action in stages_of_one_mail(sites, f"mail {next(NUMBERS)}").items():
        seconds[stage], rounds = timed(action)
        assert bool(rounds) == stage.endswith("round")
        for host in TWO:
            sites[host]._context.runner.release_writer()
    return seconds


def first_round_of_a_process(sites):
    sites.post("PFS1", "/Sales", "for a new process")
    sites.now += timedelta(minutes=5)
    return time_command(sites.path("redmond"), "round", "--now", sites.now.isoformat())


def test_long_ledger(two_hosts_template, spark, tmp_path):
    with two_hosts_template.copy(tmp_path / "aged") as aged, two_hosts_template.copy(tmp_path / "new") as new:
        aged["redmond"].submit(spark.range(ITEMS).selectExpr("binary(string(id)) as body"), "PFS1", "/Sales", at=aged.now)
        assert aged.step() == 2
        new.step()
        for host in TWO:
            lengthen_ledger(aged[host], LEDGER_ROWS)
        pairs = [(one_mail(aged), one_mail(new)) for _ in range(WARM_UP + REPEATS)]
        print(f"\nThe first mail after an upgrade and a long absence: {sum(pairs[0][0].values()):.1f} s")
        for stage in pairs[0][0]:
            report_ratio(stage, *(median(pair[side][stage] for pair in pairs[WARM_UP:]) for side in (0, 1)), "of a new lake")
        jobs = [jobs_of_one_mail(each, "counted") for each in (aged, new)]
        print(f"Spark jobs of these stages: {jobs[0]}, and {jobs[1]} in a new lake")
        report_ratio("The first round of a process", *map(first_round_of_a_process, (aged, new)), "of a new lake")
    assert jobs[0] == jobs[1]


def test_mail_during_maintenance(two_hosts):
    """The sender has 2 GB of bodies, and every eighth file of them has an expired one."""
    tables, now = two_hosts["redmond"]._context.tables, datetime.now(UTC)
    for file in range(BODY_FILES):
        times = [now - timedelta(days=9, seconds=file) if file % 8 == 0 else now, *[now] * (BODIES_PER_FILE - 1)]
        bodies = ({"hash": os.urandom(32).hex(), "body": os.urandom(BODY_BYTES), "size": BODY_BYTES, "at": at} for at in times)
        tables.writer.append("content", rows_of("content", bodies))
    usual = median([sum(one_mail(two_hosts).values()) for _ in range(2 * WARM_UP + 1)][WARM_UP:])
    command, during = [sys.executable, "-c", PFSPARK, "maintain", "--lake", tables.where], []
    with subprocess.Popen(command, env=environment(PFSPARK_MEMORY="")) as maintenance:
        while maintenance.poll() is None:
            during.append(sum(one_mail(two_hosts).values()))
            print(f"A mail: {during[-1]:.1f} s", flush=True)
    assert maintenance.returncode == 0
    print(f"\n{len(during)} mails in {sum(during):.0f} s of maintenance")
    report_ratio("The median mail", median(during), usual, "without maintenance")
    report_ratio("The slowest mail", max(during), usual, "without maintenance")
