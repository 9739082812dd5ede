"""Lakes that are destroyed or rolled back, and removals that must keep the last copy.

Recoveries take many rounds, so most tests share two stories, one of three hosts and one of two. Each chapter is a fixture that
continues in the lakes of the previous one and returns what it observed. The tests read only these observations.
"""

from __future__ import annotations

import logging
import re
import time
from contextlib import contextmanager
from datetime import timedelta
from logging.handlers import BufferingHandler
from types import SimpleNamespace

import pytest

from pfspark import cntext
from pfspark.errors import RefusedError
from pfspark.lake import Lake
from pfspark.lake.record_queries import status_records
from pfspark.model.constants import HIERARCHY, MessageType, RoundKind
from tests.support.arrow_tables import arrow_state
from tests.support.host_mail import import_mail, write_mailbox
from tests.support.hosts import FEW_ROUNDS, THREE, TWO, ambiguous_numbers, named
from tests.support.lakes import SimulatedCrash, assert_same_state, crash_at, failed_checks, stored_state
from tests.support.selection import only
from tests.support.shortcuts import without_shortcuts

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

CRASH_POINTS = [("after edits", 1), ("after changes", 1), ("before rounds", 2), ("after rounds", 2)]
"""The commit points of a withdrawal. The first row of `rounds` only claims a round number."""


def replica(lake, folder="/Sales"):
    return next((each for each in lake.lines("state") if each["folder"] == folder), None)


def errors(*lakes):
    return [record["error"] for lake in lakes for record in lake.hosts() if record["error"]]


def last_row(lake):
    return lake._context.tables.snapshot().row


def rows(lake, table):
    return lake._context.tables.snapshot().arrow(table).to_pylist()


def refusal(action):
    """Return the message with which an action is refused, or an empty string."""
    try:
        action()
    except RefusedError as error:
        return str(error)
    return ""


@contextmanager
def warnings_logged():
    """Yield the list of log records, because `caplog` is not available to a module fixture."""
    logger, handler = logging.getLogger("pfspark"), BufferingHandler(capacity=1000)
    handler.setLevel(logging.WARNING)
    logger.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logger.removeHandler(handler)


def holdings(sites):
    """Observe the items of /Sales at each store, and the numbers that have several meanings."""
    items = {store: sites.bodies(store, "/Sales") for store in sites.declared["stores"]}
    return SimpleNamespace(items=items, ambiguous=ambiguous_numbers(sites))


def assert_all_hold(observed, items):
    assert observed.items == dict.fromkeys(observed.items, sorted(items))
    assert observed.ambiguous == {}


def states(lake):
    """Observe the cached state, the state tables, and the state that is rebuilt from the history."""
    return dict(arrow_state(lake._context.state())), dict(stored_state(lake)), dict(stored_state(lake, from_history=True))


def assert_consistent(cached, stored, rebuilt):
    assert_same_state(cached, stored)
    assert_same_state(cached, rebuilt)


# The story of three hosts: an unnoticed rollback, the withdrawal of the reused numbers, and a rejoin.


@pytest.fixture(scope="module")
def three(three_hosts_template, tmp_path_factory):
    with three_hosts_template.copy(tmp_path_factory.mktemp("three"), **FEW_ROUNDS) as sites:
        yield sites


@pytest.fixture(scope="module")
def mailbox(tmp_path_factory):
    return write_mailbox(tmp_path_factory.mktemp("mail") / "mail.mbox", "mail")


@pytest.fixture(scope="module")
def reuse(three, mailbox, tmp_path_factory):
    """Redmond is rolled back while Paris is unreachable, and reuses numbers. Tokyo pulls them and imports into a new folder."""
    sites, seen = three, SimpleNamespace()
    assert import_mail(sites, "PFS2", "/Sales", mailbox) == (1, 0)
    backup = sites.backup("redmond")
    sites.post("PFS1", "/Sales", "first meaning")
    sites.step("redmond", "paris")
    [imported] = (item for item in sites.bodies("PFS2", "/Sales") if b"Subject: mail" in item[1])
    seen.submitted = [imported, *named("old", "first meaning", "second meaning")]

    sites.roll_back("redmond", backup)
    with sites.unreachable("paris"):
        sites.post("PFS1", "/Sales", "second meaning")
        sites["redmond"].folder_create("PFS1", "/New", ["PFS1", "PFS3"], at=sites.now)
        sites.post("PFS1", "/New", "in a new folder")
        sites.step("redmond", "tokyo")
        seen.at_tokyo = sites.bodies("PFS3", "/Sales")
        assert import_mail(sites, "PFS3", "/New", mailbox) == (1, 0)
        sites.step("tokyo")
    seen.ambiguous, seen.round_of_tokyo = ambiguous_numbers(sites), last_row(sites["tokyo"]).round
    seen.copy = sites.copy(tmp_path_factory.mktemp("reuse"))
    with seen.copy:
        yield seen


@pytest.fixture(scope="module")
def withdrawal(three, reuse, mailbox):
    """Redmond notices the rollback. It crashes at each commit point of the withdrawal in turn, and then the hosts settle."""
    sites, seen = three, SimpleNamespace(committed=[])
    sites.stop("redmond")
    with without_shortcuts():
        for point in CRASH_POINTS:
            with pytest.raises(SimulatedCrash), Lake.open(sites.path("redmond"), sites.spark, hook=crash_at(point)) as crashing:
                crashing.round(sites.now + timedelta(minutes=1))
            with Lake.open(sites.path("redmond"), sites.spark) as crashed:
                seen.committed.append(last_row(crashed).kind == RoundKind.RESTORED)
        sites.step()
    sites.settle()
    seen.holdings = holdings(sites)
    seen.new_folder = [sites.bodies(store, "/New") for store in ("PFS1", "PFS3")]
    seen.refusal = refusal(lambda: sites["tokyo"].losses("PFS3", reuse.round_of_tokyo))
    seen.import_counts = import_mail(sites, "PFS3", "/New", mailbox)
    return seen


@pytest.fixture(scope="module")
def rejoin(three, withdrawal, mailbox):
    """Paris loses its lake and rejoins. It posts as soon as it has a replica again."""
    sites, seen = three, SimpleNamespace()
    sites.destroy("paris")
    empty_round = last_row(sites.init("paris", rejoin=True)).round
    sites.settle(until=lambda: replica(sites["paris"]))
    sites.post("PFS2", "/Sales", "after the rejoin")
    sites.settle()
    seen.holdings, seen.applied = holdings(sites), replica(sites["redmond"])["applied"]
    seen.refusal = refusal(lambda: sites["paris"].restore("PFS2", empty_round))
    seen.import_counts = import_mail(sites, "PFS2", "/Sales", mailbox)
    return seen


def test_unnoticed_rollback_spreads_a_reused_number(reuse):
    assert reuse.at_tokyo == named("old", "second meaning")
    assert [*reuse.ambiguous] == [("PFS1:1", "PFS1", 2)]


@pytest.mark.exhaustive
def test_uninterrupted_withdrawal_resubmits_the_edits_in_a_new_incarnation(reuse):
    sites = reuse.copy
    for _ in range(2):
        sites.step("redmond")
    assert replica(sites["redmond"])["applied"] == "PFS1:1,PFS1~2:1,PFS2:1"
    assert sites.bodies("PFS1", "/Sales") == sorted(item for item in reuse.submitted if item[0] != "first meaning")
    assert sites.bodies("PFS1", "/New") == named("in a new folder")
    assert_consistent(*states(sites["redmond"]))


def test_withdrawal_is_committed_only_by_its_ledger_row(withdrawal):
    assert withdrawal.committed == [False, False, False, True]


def test_reused_numbers_are_withdrawn_at_every_host_despite_crashes(reuse, withdrawal):
    assert_all_hold(withdrawal.holdings, reuse.submitted)


def test_withdrawn_folder_returns_with_only_the_items_of_its_creator(withdrawal):
    assert withdrawal.new_folder == [named("in a new folder")] * 2


def test_mail_that_a_withdrawal_undid_can_be_imported_again(withdrawal):
    assert withdrawal.import_counts == (1, 0)


def test_restore_to_before_a_withdrawal_is_refused(reuse, withdrawal):
    assert re.search(rf"Cannot restore to round {reuse.round_of_tokyo}: round \d+ withdrew changes", withdrawal.refusal)


def test_rejoined_lake_gets_all_mail_back(reuse, rejoin):
    assert_all_hold(rejoin.holdings, reuse.submitted + named("after the rejoin"))


def test_rejoined_lake_numbers_its_changes_in_the_next_incarnation(rejoin):
    assert rejoin.applied == "PFS1:1-2,PFS1~2:1,PFS2:1,PFS2~2:1"


def test_rejoined_lake_knows_the_mail_that_its_predecessor_imported(rejoin):
    assert rejoin.import_counts == (0, 1)


def test_restore_to_before_a_rejoin_is_refused(rejoin):
    assert "host paris had not rejoined yet" in rejoin.refusal


@pytest.mark.usefixtures("rejoin")
@pytest.mark.parametrize("host", only("redmond", among=THREE))
def test_audits_pass_after_a_withdrawal_and_a_rejoin(three, host):
    """The story has ended, so this test can read the lakes themselves."""
    assert failed_checks(three[host]) == set()


# The story of two hosts: rejoins without a peer, a rollback of the peer to before them, and a lake that was not lost after all.

BEFORE_THE_ROLLBACK = named("old", "before the loss", "pending in the backup", "after the backup", "after the rejoin")


@pytest.fixture(scope="module")
def two(two_hosts_template, tmp_path_factory):
    with two_hosts_template.copy(tmp_path_factory.mktemp("two"), **FEW_ROUNDS) as sites:
        yield sites


@pytest.fixture(scope="module")
def isolated_rejoins(two):
    """Paris is backed up. Then Redmond loses its lake twice, and each time rejoins while Paris is unreachable."""
    sites, seen = two, SimpleNamespace(incarnations=[two.incarnation("redmond")])
    sites.post("PFS2", "/Sales", "pending in the backup")
    seen.backup = sites.backup("paris")
    sites.post("PFS2", "/Sales", "after the backup")
    sites.post("PFS1", "/Sales", "before the loss")
    sites.step()
    for _ in range(2):
        sites.destroy("redmond")
        time.sleep(2)  # the system time, from which the incarnation is derived, must pass the two that each lake starts here
        with sites.unreachable("paris"):
            sites.init("redmond", rejoin=True)
            sites.step("redmond")
        seen.incarnations.append(sites.incarnation("redmond"))
        sites.step()
        seen.incarnations.append(sites.incarnation("redmond"))
    sites.settle(until=lambda: replica(sites["redmond"]))
    sites.post("PFS1", "/Sales", "after the rejoin")
    sites.settle()
    seen.holdings, seen.applied = holdings(sites), replica(sites["paris"])["applied"]
    return seen


@pytest.fixture(scope="module")
def rollback(two, isolated_rejoins):
    """Paris is rolled back to its backup, and can read Redmond in its next round."""
    sites, seen = two, SimpleNamespace()
    sites.roll_back("paris", isolated_rejoins.backup)
    with warnings_logged() as records:
        sites.step("redmond")
    seen.warnings = [record.getMessage() for record in records]
    sites.post("PFS2", "/Sales", "after the rollback")
    sites.step("paris")
    seen.errors = errors(sites["redmond"], sites["paris"])
    number = last_row(sites["paris"]).round
    sent = (row for row in rows(sites["paris"], "messages") if (row["round"], row["store"]) == (number, "PFS2"))
    seen.requested = {row["folder"] for row in sent if row["type"] == MessageType.STATUS_REQUEST}
    sites.settle()
    seen.errors += errors(sites["redmond"], sites["paris"])
    seen.holdings, seen.applied, seen.states = holdings(sites), replica(sites["redmond"])["applied"], states(sites["paris"])
    return seen


@pytest.fixture(scope="module")
def superseded(two, rollback):
    """A new lake rejoins as Redmond, although the old one still runs elsewhere. In the end, the old one is put back."""
    sites, seen = two, SimpleNamespace(old_incarnation=two.incarnation("redmond"))
    old = sites.backup("redmond")
    sites.destroy("redmond")
    sites.init("redmond", rejoin=True)
    sites.step()
    with Lake.open(old, sites.spark) as lake:
        lake.post("PFS1", "/Sales", b"last copy", name="last copy", at=sites.now)
        lake.round(sites.now)
        seen.errors_at_first = errors(lake)
        sites["redmond"].folder_create("PFS1", "/Other", ["PFS1"], at=sites.now)
        sites.step()
        seen.errors_once_superseded = errors(lake)
    seen.origins_at_paris = {row["origin"] for row in rows(sites["paris"], "changes")}

    sites.roll_back("redmond", old)
    sites.step("paris", "redmond")
    sites.step("paris")  # in a step of its own, or its clock would run ahead of Redmond's
    seen.errors_back_in_place = errors(sites["redmond"], sites["paris"])
    sites.settle()
    seen.holdings, seen.failed_checks = holdings(sites), failed_checks(sites["redmond"])
    return seen


@pytest.mark.exhaustive
def test_lake_rejoins_above_every_earlier_incarnation_without_a_peer(isolated_rejoins):
    incarnations = isolated_rejoins.incarnations
    assert incarnations == sorted({*incarnations})
    assert isolated_rejoins.applied == f"PFS1:1-2,{cntext.label('PFS1', incarnations[-1])}:1,PFS2:1-2"


@pytest.mark.exhaustive
def test_lake_that_rejoined_without_a_peer_gets_all_mail_back(isolated_rejoins):
    assert_all_hold(isolated_rejoins.holdings, BEFORE_THE_ROLLBACK)


@pytest.mark.exhaustive
def test_peer_warns_of_a_rollback(rollback):
    assert any("was rolled back" in message for message in rollback.warnings)


@pytest.mark.exhaustive
@pytest.mark.rule("R132")
def test_rollback_is_noticed_before_a_number_is_reused(isolated_rejoins, rollback):
    assert rollback.requested == {HIERARCHY, "PFS1:1"}
    assert rollback.applied == f"{isolated_rejoins.applied},PFS2~2:1"
    assert_consistent(*rollback.states)


@pytest.mark.exhaustive
def test_backup_older_than_the_rejoin_of_a_peer_is_accepted(rollback):
    assert rollback.errors == []


@pytest.mark.exhaustive
def test_rolled_back_lake_gets_all_mail_back_once(rollback):
    assert_all_hold(rollback.holdings, BEFORE_THE_ROLLBACK + named("after the rollback"))


@pytest.mark.exhaustive
def test_lake_rejoins_directly_above_the_incarnations_that_its_peer_knows(superseded):
    assert cntext.label("PFS1", superseded.old_incarnation + 1) in superseded.origins_at_paris


@pytest.mark.exhaustive
def test_superseded_lake_is_refused_until_it_is_back_in_place(superseded):
    assert superseded.errors_at_first == []
    [error] = superseded.errors_once_superseded
    assert "replicates with another running lake" in error and "Keep this lake" in error
    assert superseded.errors_back_in_place == []


@pytest.mark.exhaustive
def test_superseded_lake_delivers_its_last_copy_once_it_is_back(superseded):
    assert_all_hold(superseded.holdings, BEFORE_THE_ROLLBACK + named("after the rollback", "last copy"))


@pytest.mark.exhaustive
def test_audit_passes_after_several_incarnations(superseded):
    assert superseded.failed_checks == set()


# Short stories that need lakes of their own.


@pytest.fixture
def sites(two_hosts):
    return two_hosts


def test_new_lake_under_a_known_name_is_refused(sites, caplog):
    sites.destroy("redmond")
    with pytest.raises(RefusedError, match=r"knows another lake under the name redmond.*--rejoin"):
        sites.init("redmond")
    with sites.unreachable("paris"):
        sites["redmond"].apply(sites.declared, at=sites.now)
        sites.post("PFS1", "/Sales", "impostor")
        sites.step("redmond")
    sites.step()
    assert any("is not the lake that this host knows under that name" in message for message in caplog.messages)
    assert (sites.bodies("PFS1", "/Sales"), sites.bodies("PFS2", "/Sales")) == (named("impostor"), named("old"))


@pytest.mark.parametrize("slow", only("redmond", among=["redmond", "paris"]))
def test_replica_is_erased_only_while_a_peer_confirms_a_copy(sites, slow):
    sites.now += timedelta(hours=1)
    sites.behind[slow] = timedelta(hours=1)
    backup = sites.backup("paris")
    sites.post("PFS1", "/Sales", "last copy")
    sites["redmond"].replica_remove("PFS1", "/Sales", "PFS1", at=sites.time_at("redmond") + timedelta(seconds=1))
    for _ in range(8):
        sites.step()
        if replica(sites["redmond"])["standing"] == "delete now":
            break
    assert replica(sites["redmond"])["standing"] == "delete now"
    assert sites.bodies("PFS2", "/Sales") == named("old", "last copy")

    with sites.unreachable("paris"):
        sites.step("redmond", wait=timedelta(days=1))
    assert replica(sites["redmond"])["standing"] == "delete now"
    current = sites.backup("paris")
    sites.roll_back("paris", backup)
    sites.step("redmond", wait=timedelta(days=1))
    assert replica(sites["redmond"])["standing"] == "delete now"
    sites.roll_back("paris", current)
    sites.step("redmond", wait=timedelta(days=1))
    assert replica(sites["redmond"]) is None


@pytest.mark.parametrize("retiring", only(("paris",), among=[("redmond", "paris"), ("paris",)]))
def test_retired_host_is_drained_and_then_ignored(two_hosts, retiring, caplog):
    sites = two_hosts

    def status():
        [record] = status_records(sites["paris"]._context)
        return record["equal"], [peer["error"].split(",")[0] for peer in record["peers"]]

    sites.post("PFS1", "/Sales", "waiting")
    for host in retiring:
        sites[host].store("PFS1", retired=True)
    sites["paris"].replica_remove("PFS2", "/Sales", "PFS1", at=sites.now)
    sites.step("paris")
    assert status() == (False, ["Host redmond is retired"])
    with sites.unreachable("redmond"):
        assert status() == (True, [])
    sites.step("redmond")
    assert status() == (False, ["Host redmond is retired"])
    sites.step("paris")
    assert sites.bodies("PFS2", "/Sales") == named("old", "waiting")
    assert status() == (True, [])

    sites.destroy("redmond")
    sites.post("PFS2", "/Sales", "later")
    sites.step("paris")
    runner = sites["paris"]._context.runner
    [peer] = runner.exchange.peers(runner.head())
    assert (peer.record.is_gone, peer.is_awaited, peer.has_copies) == (True, False, False)
    assert not [message for message in caplog.messages if "Host redmond" in message]


@pytest.mark.exhaustive
def test_folder_change_of_a_retired_store_is_reported_until_it_is_delivered(two_hosts_template, tmp_path):
    with two_hosts_template.copy(tmp_path, **FEW_ROUNDS) as sites:
        sites["redmond"].folder_create("PFS1", "/New", ["PFS2"], at=sites.now)
        for host in TWO:
            sites[host].store("PFS1", retired=True)
        sites.step()
        assert "back in service" in errors(sites["paris"])[0]
        for host in TWO:
            sites[host].store("PFS1", retired=False)
        sites.settle(until=lambda: replica(sites["paris"], "/New"))
        assert replica(sites["paris"], "/New") is not None
