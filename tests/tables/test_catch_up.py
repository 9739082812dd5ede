"""A new or rejoined site has its tables after four calls without the clock advancing, and says until then for whom it waits."""

import logging
import threading

import pytest

from pfspark.lake.syncs import Syncs
from pfspark.sync.control import activity
from pfspark.sync.replicate import member
from tests.support.failures import rejoin
from tests.support.schemas import Schema, assert_equal_without_problems, schemas
from tests.support.syncs import watching

KEYS = {"t": "id"}
ROWS = "SELECT int(id), 'old' AS v FROM range(0, 3, 1, 1)"


def add_host(site: Schema, host: str) -> Schema:
    """Add a host to the organization at all sites, and return its schema."""
    sites, earlier = site.sites, site.sites.declared["hosts"]
    sites.declared = {**sites.declared, "hosts": {**earlier, host: {"lake": str(sites.path(site.host).with_name(host))}}}
    for each in earlier:
        sites[each].apply(sites.declared, host=each)
    sites.init(host)
    return Schema(sites, host)


def assert_waits(site: Schema, peer: str, *names: str) -> None:
    """Make a call, which must write nothing and have a problem for each of the `names`, also in the lake's status."""
    assert site.replicate(keys=KEYS) == {} and site.problems.keys() == {*names}, site.problems
    assert all("waits" in each and f"site {peer}" in each for each in site.problems.values()), site.problems
    assert f"site {peer}" in site.failed_check() and any(each["problems"] for each in site.status().values())


@pytest.mark.data_loss
@pytest.mark.integration
def test_site_that_is_lost_with_its_tables_has_them_after_four_calls(hosts, caplog):
    eu, us = hosts
    eu["t"].create(ROWS)
    eu.replicate(keys=KEYS), us.replicate(), eu.replicate()
    assert eu.problems == us.problems == {}
    rejoin(us)
    for name in "*", "t", "t":
        assert_waits(us, "eu", name)
        eu.replicate()
    assert us.replicate() == {"t": {"rows_written": 3}} and us.contents() == eu.contents()
    assert (us.problems, us.failed_check()) == ({}, "") and "to give a key" not in caplog.text


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_rejoined_site_that_has_its_tables_sends_its_edits_and_brings_no_deleted_row_back(hosts):
    eu, us = hosts
    eu["t"].create(ROWS)
    eu.replicate(keys=KEYS), us.replicate()
    eu["t"].sql("DELETE FROM $t WHERE id = 0"), eu.replicate()
    us["t"].sql("INSERT INTO $t VALUES (7, 'us')")
    rejoin(us, keeps_tables=True)
    for names in ("*", "t"), "t", "t":
        assert_waits(us, "eu", *names)
        eu.replicate()
    us.replicate(), eu.replicate()
    assert eu.contents() == us.contents() == {"t": [(1, "old"), (2, "old"), (7, "us")]}


@pytest.mark.exhaustive
@pytest.mark.parametrize("method", ["round", "run"])
def test_site_is_disconnected_only_during_the_call_that_says_so(hosts, method):
    eu, us = hosts
    eu["t"].create(ROWS)
    eu.replicate(keys=KEYS), us.replicate()
    getattr(us.lake, method)("now" if method == "run" else None, disconnected=["us"])
    eu["t"].sql("INSERT INTO $t VALUES (7, 'eu')"), eu.replicate()
    assert us.replicate() == {"t": {"rows_written": 1}} and us.contents() == eu.contents()


@pytest.mark.exhaustive
def test_third_site_catches_up_while_the_table_is_written(hosts):
    eu, us = hosts
    eu["t"].create(ROWS), us["log"].create("SELECT 'us' AS v")
    eu.replicate(keys=KEYS), us.replicate(), eu.replicate()
    asia = add_host(eu, "asia")
    for number in range(3):
        asia.replicate()
        assert asia.problems.keys() == ({"t", "log"} if number else {"*"})
        assert all("site eu" in each for each in asia.problems.values()), asia.problems
        eu["t"].sql(f"INSERT INTO $t VALUES ({10 + number}, 'new')")
        eu.replicate(), us.replicate()
    asia.replicate()
    assert asia.problems == {} and asia.contents() == eu.contents() == us.contents() and len(asia.contents()["t"]) == 6


@pytest.mark.exhaustive
def test_new_site_names_unreachable_peers_and_catches_up_from_the_one_that_returns(hosts, paste):
    """The status of US relays that EU has the rows too, and EU would be the first choice."""
    eu, us = hosts
    eu["t"].create(ROWS)
    eu.replicate(keys=KEYS), us.replicate(), eu.replicate()
    asia = add_host(eu, "asia")
    with eu.sites.unreachable("eu"):
        with eu.sites.unreachable("us"):
            assert_waits(asia, "eu or us", "*")
            assert "Site eu and us cannot be reached" in asia.problems["*"] and paste(asia.problems["*"]).out
            assert [each["table"] for each in Syncs(asia.lake).tables()] == [f"{asia.path}/*"]
        for _ in range(2):
            us.replicate(), assert_waits(asia, "eu or us", "t")
        us.replicate()
        assert asia.replicate() == {"t": {"rows_written": 3}} and asia.problems == {}


@pytest.mark.exhaustive
def test_sites_that_start_together_do_not_wait_for_each_other(hosts):
    eu, us = hosts
    for each in hosts:
        assert each.replicate() == {} and each.problems == {}
        each[each.host].create(ROWS)
    assert_equal_without_problems(eu, us)
    assert eu.contents().keys() == {"eu", "us"}
    for each in hosts:
        rejoin(each, keeps_tables=True)
    for _ in range(3):
        eu.replicate(), us.replicate()
    assert_equal_without_problems(eu, us)


@pytest.mark.exhaustive
def test_site_with_an_exchange_policy_waits_for_the_timeout_and_says_so(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", catch_up="after_timeout") as (eu, us):
        eu["t"].create(ROWS)
        eu.replicate(keys=KEYS), us.replicate()
        rejoin(us)
        for _ in range(3):
            assert_waits(us, "eu", "*")
            eu.replicate()
        assert [each["attempt"] for each in us.lake.lines("gaps")] == [0]


@pytest.mark.exhaustive
def test_only_a_key_that_resembles_a_new_table_is_taken_for_a_misspelling(hosts, caplog):
    eu, _ = hosts
    eu["orders"].create(ROWS), eu["products"].create(ROWS)
    eu.replicate(keys={"readings": "id", "prodcuts": "id"}, dry_run=True)
    assert "no table readings to give a key. That is expected" in caplog.text
    assert "no table prodcuts to give a key. Did you mean 'products'?" in caplog.text


@pytest.mark.exhaustive
def test_watch_logs_a_pass_that_is_still_running(hosts, caplog, monkeypatch):
    eu, _ = hosts
    eu["t"].create(ROWS)
    may_continue, run_pass = threading.Event(), member.run_pass
    monkeypatch.setattr(activity, "PROGRESS_INTERVAL_S", 0.2)
    monkeypatch.setattr(member, "run_pass", lambda *arguments: may_continue.wait() and run_pass(*arguments))
    caplog.set_level(logging.INFO, activity.logger.name)
    with watching(eu.lake, lambda lake: lake.replicate(eu.path, watch=True)) as until:
        try:
            until(lambda: f"Still replicating {eu.path}/t after" in caplog.text)
        finally:
            may_continue.set()
        until(lambda: "3 rows stored" in caplog.text)


@pytest.mark.exhaustive
def test_no_wait_ends_the_wait_for_a_site_that_is_gone(hosts):
    eu, us = hosts
    eu["t"].create(ROWS)
    eu.replicate(keys=KEYS), us.replicate()
    rejoin(us, keeps_tables=True)
    us.replicate(), eu.replicate(), us.replicate()
    eu.sites.destroy("eu")
    assert_waits(us, "eu", "t")
    assert "--no-wait" in us.problems["t"]
    assert (us.replicate(keys=KEYS, wait=False), us.problems) == ({"t": {"rows_sent": 3}}, {})
    assert (us.replicate(), us.problems) == ({}, {})
