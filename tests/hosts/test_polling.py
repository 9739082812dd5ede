"""What a continuous run opens at its peers, as the kernel sees it, and how it goes on without one that hangs."""

import errno
import os
import threading
import time
from datetime import UTC, datetime, timedelta

import pytest

from pfspark.model.constants import RoundKind
from pfspark.replication.hosts import exchange, polling
from pfspark.storage.delta.delta_log import commit_name, latest_version
from pfspark.storage.remote.files import MountedFiles
from pfspark.storage.rounds.ledger import LedgerRow
from tests.support.hosts import named
from tests.support.job_history import completed_stages
from tests.support.peers import blocking, opened_paths

pytestmark = pytest.mark.integration


def poll(sites, host):
    """Run a round like one of a continuous run, but on the clock of the test. Return whether it had work."""
    runner = sites[host]._context.runner
    now = max(sites.now, runner.last_snapshot().latest_round_time) + timedelta(seconds=1)
    with runner.exchange.continuously():
        return runner.round(now).round is not None


def send(sites, name, store="PFS1"):
    sites.post(store, "/Sales", name)
    assert sites.step(sites.declared["stores"][store]["host"])


def test_remembered_digest_is_used_only_below_its_direct_successor():
    def row(number, before, writer="first"):
        now = datetime.now(UTC)
        unsealed = LedgerRow(round=number, kind=RoundKind.PLAYED, writer=writer, began=now, ended=now, versions={}, cursors={})
        return unsealed.sealed(before)

    seen, after_rollback = row(5, "fourth"), row(5, "fourth", writer="second")
    assert polling._proven_digest(row(6, seen.digest), seen) == {5: seen.digest}
    for other in (after_rollback, row(6, after_rollback.digest), row(7, seen.digest)):
        assert polling._proven_digest(other, seen) == {}


def check_requests(sites):
    peer = sites.path("redmond")
    send(sites, "before")
    assert poll(sites, "paris")
    with opened_paths(peer) as opened, completed_stages(sites.spark) as stages:
        assert not poll(sites, "paris")
    assert (opened, stages) == (set(), [])

    old = {peer, *peer.rglob("*")}
    send(sites, "new")
    with opened_paths(peer) as opened:
        assert poll(sites, "paris")
    assert not opened & old
    assert {path.relative_to(peer).parts[0] for path in opened} == {"rounds", "messages", "changes", "content"}
    assert ("new", b"new") in sites.bodies("PFS2", "/Sales")


@pytest.mark.parametrize("rounds", [0, pytest.param(300, marks=pytest.mark.exhaustive)])
def test_poll_opens_nothing_and_a_pull_only_new_files(two_hosts, rounds):
    while two_hosts["redmond"]._context.tables.last_round() < rounds:
        send(two_hosts, str(two_hosts.now))
        two_hosts["redmond"]._context.runner.release_writer()  # as a watching sync does
    check_requests(two_hosts)


@pytest.mark.exhaustive
def test_peer_at_a_url_is_read_in_the_same_way(two_hosts, spark):
    link = "fs.viewfs.mounttable.peers.link./redmond"
    spark.conf.set(link, two_hosts.path("redmond").as_uri())
    try:
        two_hosts["paris"].apply({"hosts": two_hosts.declared["hosts"] | {"redmond": {"lake": "viewfs://peers/redmond"}}})
        check_requests(two_hosts)
    finally:
        spark.conf.unset(link)


@pytest.mark.parametrize("table", [pytest.param("rounds", marks=pytest.mark.exhaustive), "content"])
def test_peer_that_hangs_holds_up_no_other_and_is_logged_once(three_hosts_template, tmp_path, monkeypatch, caplog, table):
    """With this timeout, the test would not end if a round waited for the peer."""
    monkeypatch.setenv("PFSPARK_PEER_TIMEOUT", "1d")
    monkeypatch.setattr(exchange, "FIRST_RETRY_S", 0)
    with three_hosts_template.copy(tmp_path) as sites:
        send(sites, "from redmond")
        send(sites, "from paris", "PFS2")
        directory = sites.path("paris") / table
        with blocking(directory / commit_name(latest_version(directory))):
            assert poll(sites, "tokyo") and not caplog.messages
            assert sites.bodies("PFS3", "/Sales") == named("old", "from redmond")
            with monkeypatch.context() as patch:
                patch.setenv("PFSPARK_PEER_TIMEOUT", "3s")
                # The outage takes one round, which finds out what Redmond has of Paris.
                assert [bool(poll(sites, "tokyo")) for _ in range(4)].count(True) == 1
        assert any(poll(sites, "tokyo") or time.sleep(1) for _ in range(30))
        assert sites.bodies("PFS3", "/Sales") == named("old", "from redmond", "from paris")
    assert [each.split(" at ")[0] for each in caplog.messages] == ["Host paris is unreachable", "Host paris is reachable again."]


def test_read_that_hangs_and_then_fails_is_an_outage(two_hosts, caplog):
    runner, ledger = two_hosts["paris"]._context.runner, two_hosts.path("redmond") / "rounds"

    def read():
        with runner.exchange.continuously():
            return runner.exchange.peers(runner.head())[0]

    def fail_late(*args):
        released.wait()
        raise OSError(errno.EIO, os.strerror(errno.EIO), ledger)

    released = threading.Event()
    assert read().error is None
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MountedFiles, "status", fail_late)
        assert read().is_postponed
    released.set()
    assert any(read().error is None or time.sleep(0.1) for _ in range(100))
    assert [each.split(" at ")[0] for each in caplog.messages] == [
        "Host redmond is unreachable",
        "Host redmond is reachable again.",
    ]
