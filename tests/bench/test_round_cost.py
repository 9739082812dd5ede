"""One more mail between two hosts, in full lakes and after many rounds, compared with empty lakes. No timing is asserted.

pytest --bench -s tests/bench/test_round_cost.py [-k full] --bench-items 300000

The measured lakes alternate with new ones. The figures are medians of 11 mails, or of the last 30 rounds.
"""

from datetime import timedelta
from itertools import count
from statistics import median

import pytest

from tests.bench.test_queries import timed
from tests.hosts.test_long_ledgers import jobs_of_one_mail
from tests.support.aged_lakes import lengthen_ledger
from tests.support.hosts import TWO

CYCLE = timedelta(minutes=15)
ROUNDS, MEASURED_ROUNDS, WARM_UP = 300, 30, 3
NUMBERS = count()


def one_more_mail(sites):
    """Return the seconds of the source's round and the pull."""
    sites["redmond"].post("PFS1", "/Sales", f"mail {next(NUMBERS)}".ljust(1000), at=sites.now)
    seconds, rounds = timed(lambda: sites.step(wait=CYCLE))
    assert rounds == 2
    return seconds


@pytest.fixture
def compare_with_new_lakes(two_hosts_template, tmp_path):
    """A function that alternates between some lakes and new ones, so that both meet the same JIT compiler and machine load."""

    def compare(label, sites, times):
        with two_hosts_template.copy(tmp_path / "new") as new:
            pairs = [(one_more_mail(sites), one_more_mail(new)) for _ in range(WARM_UP + times)][WARM_UP:]
        seconds, baseline = map(median, zip(*pairs, strict=True))
        print(f"\nOne more mail after {label}: {seconds:.2f} s, {seconds / baseline:.2f} times the {baseline:.2f} s of new lakes")

    return compare


def test_one_more_mail_in_full_lakes(two_hosts, compare_with_new_lakes, spark, pytestconfig):
    mails = pytestconfig.getoption("--bench-items")
    rows = spark.range(mails).selectExpr("binary(repeat(sha2(string(id), 256), 16)) as body")
    two_hosts["redmond"].submit(rows, "PFS1", "/Sales", at=two_hosts.now)
    assert two_hosts.step(wait=CYCLE) == 2
    compare_with_new_lakes(f"{mails:,} mails", two_hosts, 11)


def test_one_more_mail_after_many_rounds(two_hosts, compare_with_new_lakes, two_hosts_template, tmp_path):
    """This also checks that a generated ledger of the same length can stand in for one that has really aged."""
    for _ in range(ROUNDS - MEASURED_ROUNDS):
        one_more_mail(two_hosts)
    compare_with_new_lakes(f"{ROUNDS} rounds", two_hosts, MEASURED_ROUNDS)
    with two_hosts_template.copy(tmp_path / "generated") as generated:
        generated.step()
        for host in TWO:
            lengthen_ledger(generated[host], two_hosts[host]._context.tables.last_round())
        real_jobs, generated_jobs = ([jobs_of_one_mail(sites, name) for name in "ab"][-1] for sites in (two_hosts, generated))
    assert real_jobs == generated_jobs
