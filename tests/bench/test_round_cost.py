"""One more mail between two hosts, in full lakes and after many rounds, compared with empty lakes. No timing is asserted.

pytest --bench -s tests/bench/test_round_cost.py [-k full] --bench-items 300000
"""

from datetime import timedelta
from itertools import count
from statistics import median

from tests.bench.test_queries import timed
from tests.support.step_results import computing_every_step

CYCLE, ROUNDS = timedelta(minutes=15), 300
NUMBERS = count()


def one_more_mail(sites, times):
    """Return the median seconds of the source's round and the pull."""
    seconds = []
    with computing_every_step():
        for _ in range(times):
            sites["redmond"].post("PFS1", "/Sales", f"mail {next(NUMBERS)}".ljust(1000), at=sites.now)
            elapsed, rounds = timed(lambda: sites.step(wait=CYCLE))
            assert rounds == 2
            seconds.append(elapsed)
    return median(seconds)


def test_one_more_mail_in_full_lakes(two_hosts, spark, pytestconfig):
    mails = pytestconfig.getoption("--bench-items")
    one_more_mail(two_hosts, 5)
    empty = one_more_mail(two_hosts, 7)
    rows = spark.range(mails).selectExpr("binary(repeat(sha2(string(id), 256), 16)) as body")
    two_hosts["redmond"].submit(rows, "PFS1", "/Sales", at=two_hosts.now)
    assert two_hosts.step(wait=CYCLE) == 2
    one_more_mail(two_hosts, 2)
    full = one_more_mail(two_hosts, 7)
    print(f"\nOne more mail after {mails:,}: {full:.2f} s, {full / empty:.2f} times the {empty:.2f} s of empty lakes")


def test_one_more_mail_after_many_rounds(two_hosts):
    one_more_mail(two_hosts, 5)
    first, *_, last = (one_more_mail(two_hosts, 30) for _ in range(ROUNDS // 30))
    print(f"\nOne more mail after {ROUNDS} rounds: {last:.2f} s, {last / first:.2f} times the first {first:.2f} s")
