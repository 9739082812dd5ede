"""Lakes that are destroyed or rolled back, and removals that must keep the last copy."""

from __future__ import annotations

from datetime import timedelta

import pytest

from pfspark import cntext
from pfspark.errors import RefusedError
from pfspark.lake import Lake
from tests.support.hosts import THREE, TWO, Sites, assert_one_meaning_per_number, declaration, named
from tests.support.lakes import SimulatedCrash, assert_state_is_consistent, crash_at, failed_checks

pytestmark = pytest.mark.integration


def settled(spark, root, stores):
    with Sites.create(spark, declaration(root, stores, {"/Sales": [each for [each] in stores.values()]})) as sites:
        sites.post("PFS1", "/Sales", "old")
        sites.settle()
    return sites


@pytest.fixture(scope="module")
def template(spark, tmp_path_factory):
    return settled(spark, tmp_path_factory.mktemp("hosts"), TWO)


@pytest.fixture
def sites(template, tmp_path):
    with template.copy(tmp_path) as copy:
        yield copy


def replica(lake, folder="/Sales"):
    return next((each for each in lake.lines("state") if each["folder"] == folder), None)


def errors(lake):
    return [record["error"] for record in lake.hosts() if record["error"]]


def assert_all_hold(sites, *names):
    for store in sites.declared["stores"]:
        assert sites.bodies(store, "/Sales") == named(*names), store
    assert_one_meaning_per_number(sites)


@pytest.mark.rule("R132")
def test_rollback_is_noticed_before_a_number_is_reused(sites, caplog):
    sites.post("PFS1", "/Sales", "pending in the backup")
    backup = sites.backup("redmond")
    sites.post("PFS1", "/Sales", "after the backup")
    sites.step()
    sites.roll_back("redmond", backup)
    sites.step("paris")
    assert any("was rolled back" in message for message in caplog.messages)
    sites.post("PFS1", "/Sales", "after the rollback")
    sites.settle()
    assert_all_hold(sites, "old", "pending in the backup", "after the backup", "after the rollback")
    assert replica(sites["paris"])["applied"] == "PFS1:1-3,PFS1~2:1"
    assert_state_is_consistent(sites["redmond"])


@pytest.mark.exhaustive
def test_numbers_reused_after_an_unnoticed_rollback_are_withdrawn_at_every_host(spark, tmp_path):
    with settled(spark, tmp_path, THREE) as sites:
        backup = sites.backup("redmond")
        sites.post("PFS1", "/Sales", "first meaning")
        sites.step("redmond", "paris")
        sites.roll_back("redmond", backup)
        with sites.unreachable("paris"):
            sites.post("PFS1", "/Sales", "second meaning")
            sites["redmond"].folder_create("PFS1", "/New", ["PFS1", "PFS3"], at=sites.now)
            sites.post("PFS1", "/New", "in a new folder")
            sites.step("redmond", "tokyo")
            assert sites.bodies("PFS3", "/Sales") == named("old", "second meaning")
        sites.settle()
        assert_all_hold(sites, "old", "first meaning", "second meaning")
        assert sites.bodies("PFS3", "/New") == named("in a new folder")
        assert [failed_checks(sites[host]) for host in ("redmond", "tokyo")] == [set(), set()]


@pytest.fixture(scope="module")
def reused(template, tmp_path_factory):
    """Redmond was rolled back and has reused a change number. Its next round withdraws that change."""
    with template.copy(tmp_path_factory.mktemp("reused")) as sites:
        backup = sites.backup("redmond")
        sites.post("PFS1", "/Sales", "first meaning")
        sites.step()
        sites.roll_back("redmond", backup)
        with sites.unreachable("paris"):
            sites.post("PFS1", "/Sales", "second meaning")
            sites.step("redmond")
    return sites


@pytest.mark.parametrize("point", [("after edits", 1), ("after changes", 1), ("before rounds", 2), ("after rounds", 2)])
def test_withdrawal_survives_a_crash(reused, no_result_cache, tmp_path, point):
    with reused.copy(tmp_path) as sites:
        sites["redmond"].close()
        with pytest.raises(SimulatedCrash), Lake.open(sites.path("redmond"), sites.spark, hook=crash_at(point)) as crashing:
            crashing.round(sites.now + timedelta(minutes=1))
        sites.settle()
        assert_all_hold(sites, "old", "first meaning", "second meaning")
        assert failed_checks(sites["redmond"]) == set()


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


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_reachable", [True, False])
def test_lake_rejoins_twice_above_every_known_incarnation(sites, is_reachable):
    lives = [1]
    for name in ("second life", "third life"):
        sites.destroy("redmond")
        with sites.unreachable(*[] if is_reachable else ["paris"]):
            sites.init("redmond", rejoin=True)
            sites.step("redmond")
        sites.settle()
        sites.post("PFS1", "/Sales", name)
        sites.settle()
        lives.append(replica(sites["redmond"])["life"])
    assert lives == [1, 2, 3] if is_reachable else lives == sorted({*lives})
    assert [*cntext.parse(replica(sites["paris"])["applied"])] == [cntext.label("PFS1", life) for life in lives]
    assert_all_hold(sites, "old", "second life", "third life")
    assert failed_checks(sites["redmond"]) == set()


@pytest.mark.parametrize("slow", ["redmond", "paris"])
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


def test_backup_older_than_the_rejoin_of_a_peer_is_accepted(sites):
    backup = sites.backup("paris")
    sites.post("PFS1", "/Sales", "before the loss")
    sites.step()
    sites.destroy("redmond")
    sites.init("redmond", rejoin=True)
    sites.step()
    sites.roll_back("paris", backup)
    sites.step("redmond", "paris")
    assert errors(sites["redmond"]) == errors(sites["paris"]) == []


@pytest.mark.exhaustive
def test_backup_older_than_the_rejoin_of_a_peer_converges(sites):
    backup = sites.backup("paris")
    sites.post("PFS1", "/Sales", "before the loss")
    sites.step()
    sites.destroy("redmond")
    sites.init("redmond", rejoin=True)
    sites.settle()
    sites.roll_back("paris", backup)
    sites.settle()
    assert_all_hold(sites, "old", "before the loss")
    assert errors(sites["redmond"]) == errors(sites["paris"]) == []


@pytest.mark.exhaustive
def test_superseded_lake_is_refused_until_it_is_back_in_place(sites):
    old = sites.backup("redmond")
    sites.destroy("redmond")
    sites.init("redmond", rejoin=True)
    sites.step()
    with Lake.open(old, sites.spark) as superseded:
        superseded.post("PFS1", "/Sales", b"last copy", name="last copy", at=sites.now)
        superseded.round(sites.now)
        assert errors(superseded) == []
        sites["redmond"].folder_create("PFS1", "/Other", ["PFS1"], at=sites.now)
        sites.step()
        [error] = errors(superseded)
        assert "replicates with another running lake" in error and "Keep this lake" in error
    sites.roll_back("redmond", old)
    sites.step("paris", "redmond", "paris")
    assert errors(sites["redmond"]) == errors(sites["paris"]) == []
    sites.settle()
    assert_all_hold(sites, "old", "last copy")


@pytest.mark.parametrize("retiring", [("redmond", "paris"), pytest.param(("paris",), marks=pytest.mark.exhaustive)])
def test_retired_host_is_drained_and_then_ignored(sites, retiring, caplog):
    def status():
        [record] = sites["paris"].status_lines()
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
def test_folder_change_of_a_retired_store_is_reported_until_it_is_delivered(sites):
    sites["redmond"].folder_create("PFS1", "/New", ["PFS2"], at=sites.now)
    for host in TWO:
        sites[host].store("PFS1", retired=True)
    sites.step()
    assert "back in service" in errors(sites["paris"])[0]
    for host in TWO:
        sites[host].store("PFS1", retired=False)
    sites.settle()
    assert replica(sites["paris"], "/New") is not None
