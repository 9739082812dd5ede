"""A site returns to a snapshot or loses its lake, while the others prune what it would have needed."""

from datetime import timedelta

import pytest

from tests.support.failures import Snapshot, arrivals, misdate_last_commit, rejoin
from tests.support.schemas import assert_equal_without_problems, schemas, settle
from tests.support.selection import only
from tests.support.table_sync import FEED

pytestmark = pytest.mark.data_loss

YEAR = timedelta(days=365)
KEYED = FEED | {"pfspark.key": "id"}


def numbered(count):
    return f"SELECT int(id), 'old' AS v FROM range(0, {count}, 1, 1)"


def recover(*sites):
    """Let the sites take turns until none has a problem, and then until they have exchanged what has resulted."""
    for _ in range(6):
        for each in sites:
            each.replicate()
        if not any(each.problems for each in sites):
            break
    assert_equal_without_problems(*sites)


@pytest.mark.integration
def test_machine_that_returns_to_a_snapshot_during_an_outage_loses_no_row(hosts):
    """Both lives of the machine use the ID 2, and send it under the same version of the table."""
    eu, us = hosts
    eu["t"].create(numbered(2), KEYED), eu.replicate(), us.replicate()
    snapshot = Snapshot(eu)
    eu["t"].sql("INSERT INTO $t VALUES (2, 'first life'), (3, 'first life')"), eu.replicate(), us.replicate()
    snapshot.restore_machine()
    eu["t"].sql("INSERT INTO $t VALUES (2, 'second life'), (4, 'second life')")
    with eu.sites.unreachable("us"):
        assert eu.replicate() == {"t": {"rows_sent": 2}}
    for _ in range(6):
        eu.replicate(), us.replicate()
        if not arrivals(eu)["t", "us"]:
            break
    assert eu["t"].values() == us["t"].values() == {0: "old", 1: "old", 2: "first life", 3: "first life", 4: "second life"}
    assert us["t"].conflicts() == [(2, "second life", "eu", False)] and eu.problems == us.problems == {}


@pytest.mark.exhaustive
def test_restored_machine_that_has_pruned_meanwhile_keeps_the_rows_from_before_its_snapshot(hosts):
    eu, us = hosts
    eu["t"].create(numbered(6), KEYED), eu.replicate(), us.replicate()
    snapshot = Snapshot(eu)
    eu["t"].sql("INSERT INTO $t VALUES (7, 'first life')"), eu.replicate(), us.replicate()
    snapshot.restore_machine()
    with eu.sites.unreachable("us"):
        eu["t"].sql("DELETE FROM $t WHERE id = 5", "UPDATE $t SET v = 'new 0' WHERE id = 1"), eu.replicate()
        eu["t"].sql("UPDATE $t SET v = 'new 1' WHERE id > 0"), eu.replicate()
        assert len(eu["t"].batches()) == 2  # the first copy is merged with the change set that follows the snapshot
    recover(eu, us)
    assert us["t"].values() == {0: "old", 7: "first life"} | dict.fromkeys(range(1, 5), "new 1") and us["t"].conflicts() == []


@pytest.mark.exhaustive
def test_restored_machine_adds_no_rerun_to_its_load_and_keeps_an_approved_deletion(hosts):
    """It first only receives, and its table `t` gets another writer before it hears of the first life."""
    eu, us = hosts
    eu["load"].create(numbered(4), FEED), eu["t"].create(numbered(8), KEYED), eu["other"].create(numbered(1), KEYED)
    eu.replicate(max_delete=2), us.replicate()
    snapshot = Snapshot(eu)
    eu["load"].sql("INSERT OVERWRITE $t SELECT id, 'first life' FROM $t"), eu["t"].sql("INSERT INTO $t VALUES (8, 'first life')")
    eu["other"].sql("INSERT INTO $t VALUES (1, 'first life')"), eu.replicate(max_delete=2), us.replicate()
    snapshot.restore_machine()
    eu["load"].sql("INSERT OVERWRITE $t SELECT id, 'second life' FROM $t"), eu["t"].sql("DELETE FROM $t WHERE id > 1")
    eu["other"].sql("INSERT INTO $t VALUES (2, 'second life')")
    with eu.sites.unreachable("us"):
        eu.replicate(max_delete=2), eu.decide(t="approve"), eu.replicate(max_delete=2)
        eu.replicate(tables="other", refill=True)
    for _ in range(3):
        eu.replicate(direction="receive"), us.replicate()
    assert all("it was restored" in each.problems["t"] for each in hosts)
    eu.replicate(max_delete=2, direction="both"), us.replicate(), eu.replicate(max_delete=2)
    assert eu.problems == us.problems == {}
    assert (
        eu.contents()
        == us.contents()
        == {
            "load": [(id, "second life") for id in range(4)],
            "t": [(0, "old"), (1, "old"), (8, "first life")],
            "other": [(0, "old"), (1, "first life"), (2, "second life")],
        }
    )


@pytest.mark.exhaustive
def test_row_that_a_restored_lake_has_sent_twice_is_deleted_once_and_for_all(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        eu["log"].create(numbered(1), FEED), eu["t"].create(numbered(1), {"pfspark.key": "id"})
        eu.replicate(), us.replicate(), ap.replicate()
        snapshot, tables = Snapshot(eu), ("log", "t")
        for name in tables:
            eu[name].sql("INSERT INTO $t VALUES (1, 'twice')")
        eu.replicate(), ap.replicate()
        with eu.sites.unreachable("ap"):
            snapshot.restore_lake()
            for name in tables:
                eu[name].sql("INSERT INTO $t VALUES (2, 'once')")
            eu.replicate(), us.replicate()
            for name in tables:
                us[name].sql("DELETE FROM $t WHERE id = 1")
            us.replicate()
        recover(eu, us, ap)
        assert eu.contents() == {name: [(0, "old"), (2, "once")] for name in tables} and eu["t"].conflicts() == []


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_restored_again", [False, True])
def test_second_life_keeps_its_conflict_and_survives_another_restore(spark, tmp_path, is_restored_again):
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        eu["t"].create(numbered(2), KEYED), eu.replicate(), us.replicate(), ap.replicate()
        snapshot = Snapshot(eu)
        eu["t"].sql("INSERT INTO $t VALUES (2, 'first life')"), eu.replicate(), ap.replicate()
        with eu.sites.unreachable("ap"):
            snapshot.restore_machine()
            eu["t"].sql("UPDATE $t SET v = 'second life'"), us["t"].sql("UPDATE $t SET v = 'us' WHERE id = 0")
            eu.replicate(), us.replicate()
            assert us["t"].conflicts() == [(0, "second life", "eu", False)]
            eu.replicate()
        for _ in range(3 if is_restored_again else 0):  # the lakes catch up, but no call sends
            for each in eu, us, ap:
                each.lake.run(flush=True)
        if is_restored_again:
            snapshot.restore_machine()
        recover(eu, us, ap)
        assert ap["t"].values() == {0: "us", 1: "second life", 2: "first life"}
        assert ap["t"].conflicts() == [(0, "second life", "eu", False)]


@pytest.mark.exhaustive
def test_restored_lake_that_reads_no_peer_sends_nothing_that_its_table_has_received(hosts):
    eu, us = hosts
    eu["t"].create(numbered(3), {"pfspark.key": "id"}), eu.replicate(), us.replicate()
    snapshot = Snapshot(us)
    eu["t"].sql("UPDATE $t SET v = 'new'"), eu.replicate(), us.replicate()
    eu["t"].sql("DELETE FROM $t WHERE id = 0", "UPDATE $t SET v = 'newer' WHERE id = 1"), eu.replicate()
    snapshot.restore_lake()
    us["t"].sql("INSERT INTO $t VALUES (3, 'us')")
    with us.sites.unreachable("eu"):
        assert us.replicate() == {} and "site eu cannot be reached" in us.problems["t"]
    recover(us, eu)
    assert eu["t"].values() == {1: "newer", 2: "new", 3: "us"} and eu["t"].conflicts() == []


@pytest.mark.integration
def test_rejoined_site_tells_old_rows_from_edits_although_their_versions_are_pruned(hosts):
    """The copy also has a constraint that the pruned change sets no longer show."""
    eu, us = hosts
    eu["t"].create(numbered(10), KEYED).sql("ALTER TABLE $t ADD CONSTRAINT small CHECK (id < 20)")
    eu.replicate(), us.replicate()
    eu["t"].sql("ALTER TABLE $t DROP CONSTRAINT small", "DELETE FROM $t WHERE id < 4", "INSERT INTO $t VALUES (20, 'new')")
    eu.replicate()
    eu["t"].sql("UPDATE $t SET v = 'newer'"), eu.replicate()
    assert len(eu["t"].batches()) == 2
    us["t"].sql("INSERT INTO $t VALUES (10, 'us')")
    rejoin(us, keeps_tables=True)
    for _ in range(3):
        us.replicate(), eu.replicate()
    assert us.replicate() == {"t": {"rows_sent": 1, "rows_written": 7, "rows_removed": 4}} and us.problems == {}
    assert us["t"].values() == dict.fromkeys([*range(4, 10), 20], "newer") | {10: "us"} and us["t"].conflicts() == []


@pytest.mark.exhaustive
def test_rejoined_site_sends_an_edit_as_such_if_its_earlier_version_cannot_be_read(hosts):
    eu, us = hosts
    eu["t"].create(numbered(3), KEYED), eu.replicate(), us.replicate()
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id = 0", "DELETE FROM $t WHERE id = 1")
    for each in us["t"].spark.sql(f"SELECT * FROM {us['t'].name} VERSION AS OF 0").inputFiles():
        (us["t"].path / each.rpartition("/")[2]).unlink()
    rejoin(us, keeps_tables=True), recover(us, eu)
    assert eu["t"].values() == {0: "us", 2: "old"} and eu["t"].conflicts() == []


@pytest.mark.exhaustive
def test_verification_waits_for_the_deletions_that_a_pruned_change_set_relies_on(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        eu["t"].create(numbered(20), KEYED), eu.replicate(), us.replicate(), ap.replicate(), eu.replicate()
        ap["t"].sql("DELETE FROM $t WHERE id < 15"), ap.replicate(), eu.replicate()
        with us.sites.unreachable("ap"):
            us.lake.run(flush=True)
            assert "differing" not in us.replicate(verify=True).get("t", {}) and "cannot be verified yet" in us.problems["t"]
        settle(us, eu, ap)
        assert len(us["t"].rows()) == 5 and not any(arrivals(us).values()) and us.failed_check() == ""


@pytest.mark.parametrize("lead", only(YEAR, among=[YEAR, timedelta(seconds=40)]))
@pytest.mark.integration
def test_commit_under_a_wrong_clock_decides_no_later_conflict(pair, lead):
    a, b = pair
    a.sql("UPDATE $t SET v = 'misdated' WHERE id = 0"), misdate_last_commit(a, lead)
    a.sql("UPDATE $t SET v = 'earlier' WHERE id = 1")
    b.sql("UPDATE $t SET v = 'later' WHERE id IN (1, 2)")
    a.sql("UPDATE $t SET v = 'latest' WHERE id = 2")
    a.send(), b.sync()
    assert b.conflicts() == [(1, "earlier", "A", False), (2, "later", "B", False)]
