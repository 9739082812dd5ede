"""What one changed row costs at both sites together, in commits and in Spark jobs, and the checks that must stay all the same."""

from collections import Counter

import pytest

from pfspark.query.syncs import sync_health
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.sync.table.state.records import read_records
from tests.support.job_history import counted_jobs
from tests.support.table_sync import commits

AT_BOTH_SITES = ("content", "changes", "messages", "receipts", "state", "rounds", "imap_mapping")
COMMITS = Counter({**dict.fromkeys(AT_BOTH_SITES, 2), "edits": 1, "peer_contacts": 1, "table_records": 3, "t0": 1})


def change(spark, eu, us, names):
    """Update a row in each of some tables, and return the commits by table and the jobs that replicate these."""
    for name in names:
        eu[name].sql("UPDATE $t SET v = v + 1 WHERE id = 1")
    root = eu.sites.path("eu").parent
    before = commits(root)
    with counted_jobs(spark) as jobs:
        sent, written = eu.replicate(), us.replicate()
    assert (sent, written) == tuple({name: {count: 1} for name in names} for count in ("rows_sent", "rows_written"))
    return Counter(each.parents[1].name for each in commits(root) - before), jobs()


@pytest.mark.exhaustive
def test_changed_row_takes_few_commits_and_jobs(hosts, spark):
    """The first change prepares the plans. A change that is the first of its cycle also writes `agenda`, hence the minimum."""
    eu, us = hosts
    names = ["t0", "t1", "t2"]
    for name in names:
        eu[name].create("SELECT id, 0 AS v FROM range(0, 1000, 1, 1)")
    eu.replicate(keys=dict.fromkeys(names, "id")), us.replicate(), eu.replicate(), us.replicate()
    change(spark, eu, us, names)
    costs = [change(spark, eu, us, names[:1]) for _ in range(2)]
    tables, one = min(costs, key=lambda cost: cost[0].total())
    _, three = change(spark, eu, us, names)
    print(f"One row: {tables.total()} commits and {one} jobs. Each further table: {(three - one) / 2} jobs.")
    assert tables == COMMITS and tables.total() == 20
    assert one <= 90 and three - one <= 2 * 35


@pytest.mark.integration
@pytest.mark.data_loss
def test_records_are_outdated_by_a_new_state_and_by_the_loss_of_the_step_that_they_confirm(pair):
    """A process that has taken over a lease discards the intended step of another, which may have confirmed it meanwhile."""
    _, b = pair
    tables = b.lake._context.tables
    [health] = sync_health.read(tables.snapshot(), store=b.store)

    def read():
        return read_records(tables, Evaluator(tables.session), health.table.pair)

    records = read()
    confirmed, intended = records.states
    assert confirmed.confirms == intended.step and not records.is_outdated()
    records.append(confirmed.in_doubt())
    assert records.is_outdated()
    records = read()
    assert not records.is_outdated()
    records.discard(intended)
    assert records.is_outdated()
