"""What other sites do to the rows whose deletion is held neither releases the rest nor defeats a verdict.

Each table is a case of its own. The tables of a test share their calls.
"""

import pytest

from pfspark.lake.syncs import Syncs
from tests.support.failures import rejoin
from tests.support.schemas import settle
from tests.support.syncs import Killed
from tests.support.table_sync import kill
from tests.tables.test_rebuilds import KEYED, LIMIT, copy_all, numbered

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

OVERWRITE = f"INSERT OVERWRITE $t {numbered(9, 10, 'new')}"
LATER_ROW = "INSERT INTO $t VALUES (8, 'us')"
"""Any further change makes a pass look at its hold again."""


@pytest.mark.exhaustive
def test_hold_outlasts_other_calls_a_kill_and_the_loss_of_its_list(hosts, monkeypatch, as_shipped):
    """A call that only receives is the first to see `received`. The updates of `keyless` delete rows that EU has deleted too."""
    eu, us = hosts
    names = ["forgotten", "keyless", "killed", "loaded", "received"]
    for name in names:
        eu[name].create(numbered(0, 8), *[KEYED] * (name != "keyless"))
    copy_all(eu, us)
    for name in names:
        eu[name].sql("TRUNCATE TABLE $t"), us[name].sql("UPDATE $t SET v = 'us' WHERE id >= 3")
    us.replicate(), eu.replicate(tables=["loaded", "received"], direction="receive", **LIMIT)
    assert "5 rows not overwritten" in eu.problems["received"]
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr("pfspark.sync.table.applying.compaction.compact", lambda *_: kill())
        eu.replicate(tables="killed", **LIMIT)
    eu.replicate(max_delete=1, direction="both")
    Syncs(eu.lake).forget(eu.status()["forgotten"]["sync"])
    eu["loaded"].sql(f"INSERT INTO $t {numbered(0, 8)}")
    for name in names:
        us[name].sql(LATER_ROW)
    expected = us.contents()
    us.replicate(), eu.replicate(delete=False, **LIMIT), settle(eu, us, delete=True, **LIMIT)
    names.remove("loaded")
    assert (us.contents(), sorted(eu.held())) == (expected, names)
    eu.decide(**dict.fromkeys(names, "reject")), settle(eu, us, **LIMIT)
    assert (eu.contents(), us.contents(), eu.problems, us.problems) == (expected, expected, {}, {})


@pytest.mark.exhaustive
def test_verdict_counts_although_another_site_has_changed_all_deleted_rows(hosts):
    """Before the TRUNCATE, `emptied` has got a row that was never sent. After the verdict, users delete a row of `keyless`."""
    eu, us = hosts
    eu["keyless"].create(numbered(0, 8))
    for name in "approved", "emptied", "raised":
        eu[name].create(numbered(0, 8), KEYED)
    copy_all(eu, us)
    for name in "approved", "emptied", "raised":
        us[name].sql("UPDATE $t SET v = 'us'")
    for name in "approved", "keyless", "raised":
        eu[name].sql(OVERWRITE)
    eu["emptied"].sql("INSERT INTO $t VALUES (20, 'eu')", "TRUNCATE TABLE $t")
    us["keyless"].sql("DELETE FROM $t WHERE id < 8", f"INSERT INTO $t {numbered(30, 38, 'us')}")
    expected = us.contents()
    us.replicate(), eu.replicate(**LIMIT)
    eu.decide(approved="approve", emptied="reject", keyless="reject")
    eu["keyless"].sql("DELETE FROM $t WHERE id = 30")
    eu.replicate(tables="raised", max_delete=8), settle(eu, us, **LIMIT)
    expected |= {name: [*expected[name], (9, "new")] for name in ("approved", "raised")}
    expected |= {"emptied": sorted([*expected["emptied"], (20, "eu")], key=str), "keyless": expected["keyless"][1:]}
    assert (eu.contents(), us.contents(), eu.problems, us.problems) == (expected, expected, {}, {})


@pytest.mark.exhaustive
def test_deletions_of_another_site_release_no_overwrite(hosts):
    """The loss is just over half of each table. In `kept`, US also deletes rows that the overwrite has kept."""
    eu, us = hosts
    for name in "kept", "replaced":
        eu[name].create(numbered(0, 12), KEYED)
    copy_all(eu, us)
    eu["kept"].sql(f"INSERT OVERWRITE $t {numbered(0, 2, 'bad')} UNION ALL {numbered(2, 5)}")
    eu["replaced"].sql(f"INSERT OVERWRITE $t {numbered(20, 25, 'bad')}")
    us["kept"].sql("DELETE FROM $t WHERE id BETWEEN 3 AND 6"), us["replaced"].sql("DELETE FROM $t WHERE id < 2")
    us.replicate(), eu.replicate(**LIMIT)
    for name in "kept", "replaced":
        us[name].sql("INSERT INTO $t VALUES (30, 'us')")
    expected = us.contents()
    us.replicate(), eu.replicate(**LIMIT), us.replicate()
    assert (us.contents(), sorted(eu.held())) == (expected, ["kept", "replaced"])


@pytest.mark.exhaustive
def test_no_row_waits_for_a_verdict_that_will_not_be_asked_for(hosts):
    """`loaded` does not shrink, the job that sends `keyless` and `purged` deletes nothing, and EU may not send `copy`."""
    eu, us = hosts
    for name in "copy", "keyless", "loaded", "purged":
        eu[name].create(numbered(0, 8), *[KEYED] * (name != "keyless"))
    copy_all(eu, us)
    for site in hosts:
        site.declare(tables={"copy": {"writers": ["us"]}})
    eu["loaded"].sql(f"INSERT OVERWRITE $t {numbered(10, 18, 'new')}")
    for name in "copy", "keyless", "purged":
        eu[name].sql("DELETE FROM $t WHERE id < 6")
    for name in "copy", "loaded", "purged":
        us[name].sql("UPDATE $t SET v = 'us' WHERE id = 0")
    us.replicate(), eu.replicate(direction="receive", **LIMIT)
    assert [name for name, problem in eu.problems.items() if "not overwritten" in problem] == ["purged"]
    eu["keyless"].sql("INSERT INTO $t VALUES (0, 'old')")
    eu.replicate(tables=["keyless", "purged"], direction="send", delete=False, **LIMIT), us.replicate()
    eu.replicate(direction="receive", **LIMIT)
    assert ([eu[name].values().get(0) for name in ("copy", "loaded", "purged")], len(us["keyless"].rows())) == (["us"] * 3, 9)


@pytest.mark.exhaustive
def test_recovery_does_not_take_a_waiting_update_for_written(hosts):
    """VACUUM removes the version of EU's last write, so only the note of that commit tells what the table had."""
    eu, us = hosts
    eu["t"].create(numbered(0, 8), KEYED)
    copy_all(eu, us)
    eu["t"].sql("DELETE FROM $t WHERE id < 6"), us["t"].sql("UPDATE $t SET v = 'us' WHERE id IN (0, 7)")
    us.replicate(), eu.replicate(**LIMIT)
    eu["t"].sql("UPDATE $t SET v = 'eu' WHERE id > 5")
    live = {each.rpartition("/")[2] for each in eu["t"].spark.table(eu["t"].name).inputFiles()}
    for file in (each for each in eu["t"].path.glob("*.parquet") if each.name not in live):
        file.unlink()
    rejoin(eu, keeps_tables=True), settle(eu, us, **LIMIT)
    eu.decide(**dict.fromkeys(eu.held(), "approve")), settle(eu, us, **LIMIT)
    assert (eu["t"].values().get(0), us["t"].values().get(0)) == ("us", "us")
