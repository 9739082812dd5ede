"""When a site is unreachable, the others count what they have of it as lag at their next call, and exchange it."""

from datetime import timedelta

import pytest

from tests.support.lakes import assert_state_is_consistent, failed_checks
from tests.support.schemas import Schema, schemas

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

ROW = "SELECT 1 AS id, 'old' AS v"
OLD, NEW = {"t": [(1, "old")]}, {"t": [(1, "new")]}


@pytest.fixture
def three(spark, tmp_path):
    """The sites `eu`, `us` and `ap`, which have one row in the table `t`."""
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        eu["t"].create(ROW)
        eu.replicate(keys={"t": "id"}), us.replicate(), ap.replicate()
        yield eu, us, ap


def change(site: Schema) -> None:
    site["t"].sql("UPDATE $t SET v = 'new'"), site.replicate()


def lags(site: Schema) -> bool:
    return site.status()["t"]["lag_s"] > 0


def assert_idle(*sites: Schema) -> None:
    """Check that calls commit nothing, also in new processes."""
    before = [each.lake._context.version() for each in sites]
    for each in sites:
        each.sites.stop(each.host)
        assert each.replicate() == {} and each.problems == {}
    assert [each.lake._context.version() for each in sites] == before


def test_last_change_of_a_lost_site_is_lag_until_a_third_site_has_supplied_it(three):
    eu, us, ap = three
    change(eu), ap.replicate()
    eu.sites.destroy("eu")
    us.replicate()
    assert lags(us) and us.contents() == OLD
    ap.replicate(), us.replicate()
    assert us.contents() == NEW and not lags(us)
    assert_idle(ap, us)


@pytest.mark.exhaustive
def test_change_that_is_only_in_the_lake_of_a_third_site_arrives_if_that_site_calls_first(three):
    eu, us, ap = three
    change(eu), ap.lake.run(flush=True)
    eu.sites.destroy("eu")
    assert ap.contents() == OLD
    ap.replicate(), us.replicate()
    assert lags(us) and not lags(ap)
    ap.replicate(), us.replicate()
    assert us.contents() == ap.contents() == NEW
    assert_idle(ap, us)
    assert_state_is_consistent(us.lake)
    assert failed_checks(us.lake) == set()


@pytest.mark.exhaustive
def test_change_that_a_third_site_pulls_during_the_outage_arrives(three):
    eu, us, ap = three
    with eu.sites.unreachable("eu"):
        us.replicate()
        assert not lags(us)
    change(eu), ap.replicate()
    with eu.sites.unreachable("eu"):
        us.replicate()
        assert lags(us)
        ap.replicate(), us.replicate()
    assert us.contents() == NEW


@pytest.mark.exhaustive
def test_last_table_of_a_lost_site_arrives_after_three_calls(three):
    eu, us, ap = three
    eu["last"].create(ROW), eu.replicate(), ap.replicate()
    eu.sites.destroy("eu")
    us.replicate()
    assert [*us.lake.lines("gaps")]
    for _ in range(2):
        ap.replicate(), us.replicate()
    assert us.contents() == ap.contents() == {**OLD, "last": [(1, "old")]} and us.problems == {}


@pytest.mark.exhaustive
def test_site_with_an_exchange_policy_commits_nothing_for_an_outage(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "ap", catch_up="after_timeout") as (eu, us, ap):
        eu["t"].create(ROW)
        eu.replicate(keys={"t": "id"}), us.replicate(), ap.replicate(), us.replicate()
        change(eu), ap.replicate()
        eu.sites.destroy("eu")
        assert_idle(us)


def test_first_call_sends_although_maintenance_has_changed_the_new_lakes(hosts):
    eu, _ = hosts
    for each in hosts:
        each.lake.maintain(history=timedelta(days=7))
    eu["t"].create(ROW)
    assert (eu.replicate(), eu.problems) == ({"t": {"rows_sent": 1}}, {})
