"""A pass holds what would overwrite, remove or double rows unasked: a first pass, a repair's deletions and rival updates."""

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from pfspark import cli
from pfspark.lake.syncs import Syncs
from tests.support.failures import rejoin
from tests.support.schemas import UNRESTRICTED, assert_equal_without_problems, schemas, settle
from tests.support.table_sync import OLD, commits, forget_logs, session_setting

KEYS = {"t": "id"}


def rows(first, last, value="eu", files=1):
    return f"SELECT int(id), '{value}' AS v FROM range({first}, {last}, 1, {files})"


def lose_a_file(copy):
    """Delete a data file, and remove it from the log as delta-rs does."""
    min(copy.path.glob("*.parquet")).unlink()
    DeltaTable(copy.path).repair()
    forget_logs(copy.spark)


def effects(site):
    return {each["effects"] for each in Syncs(site.lake).held()}


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["id", False])
def test_old_copy_brings_no_deleted_row_back_until_it_is_approved(hosts, key):
    """EU has deleted three rows before it began to replicate, so the folder has no marks for them."""
    eu, us = hosts
    eu["t"].create(rows(3, 10)), us["t"].create(rows(0, 10))
    eu.replicate(keys={"t": key})
    eu["t"].sql("DELETE FROM $t WHERE id = 9"), eu.replicate()
    assert us.replicate() == {} and "overwrite 0 rows here, remove 1, add 0, and send 3" in us.problems["t"]
    before = commits(us.sites.path("us"), us.path)
    assert us.replicate() == {} and commits(us.sites.path("us"), us.path) == before and "held" in us.failed_check()
    us.decide(t="approve"), us["t"].sql("INSERT INTO $t VALUES (20, 'later')")
    assert us.replicate() == {} and "send 4" in us.problems["t"]
    us.decide(t="approve"), settle(us, eu)
    assert eu["t"].values().keys() == us["t"].values().keys() == {*range(9), 20} and not us.held() and not us.problems


@pytest.mark.exhaustive
def test_first_pass_needs_no_approval_for_equal_or_unknown_rows(hosts):
    eu, us = hosts
    for name, own in {"equal": rows(0, 5), "part": rows(1, 3), "apart": rows(5, 8)}.items():
        eu[name].create(rows(0, 5)), us[name].create(own)
    eu.replicate(keys=dict.fromkeys(("equal", "part", "apart"), "id"))
    assert us.replicate() == {"part": {"rows_written": 3}, "apart": {"rows_sent": 3, "rows_written": 5}} and not us.problems


@pytest.mark.exhaustive
def test_first_pass_holds_rows_that_were_deleted_here_and_differing_ones_without_a_key(hosts):
    eu, us = hosts
    eu["older"].create(rows(0, 5)), us["older"].create(rows(0, 5)), us["older"].sql("DELETE FROM $t WHERE id < 2")
    for name in "keyless", "log":
        eu[name].create(rows(0, 3)), us[name].create(rows(0, 3, "us"))
    eu.replicate(keys={"older": "id", "log": False})
    assert us.replicate() == {"log": {"rows_sent": 3, "rows_written": 3}} and us.held().keys() == {"older", "keyless"}


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["id", False])
def test_rejecting_a_repair_keeps_the_edits_that_have_followed_it(hosts, key):
    eu, us = hosts
    eu["t"].create(rows(0, 8, files=4)), eu.replicate(keys={"t": key}), us.replicate(), lose_a_file(eu["t"])
    first, second, third, fourth, *_ = sorted(eu["t"].values())
    for updated, deleted in (first, second), (third, fourth):
        eu["t"].sql(f"UPDATE $t SET v = 'new' WHERE id = {updated}", f"DELETE FROM $t WHERE id = {deleted}")
        eu.replicate(), us.replicate()
        assert len(eu.held()["t"]) == 2 and us["t"].values()[updated] == "new"
    assert eu.replicate(tables="t", reseed=True) == {} and "it has lost rows" in eu.problems["t"]
    eu.decide(t="reject"), assert_equal_without_problems(eu, us)
    assert eu["t"].values() == dict.fromkeys({*range(8)} - {second, fourth}, "eu") | {first: "new", third: "new"}


@pytest.mark.exhaustive
def test_each_way_out_of_a_held_first_pass(hosts, mend, capsys):
    eu, us = hosts
    names = "approved", "rejected", "refilled", "reseeded", "reset"
    for name in names:
        eu[name].create(rows(0, 3)), us[name].create(rows(1, 4, "us"))
    eu.replicate(keys=dict.fromkeys(names, "id")), us.replicate(direction="receive", delete=False)
    assert us.held().keys() == {*names} and us.replicate(direction="both", delete=True) == {}
    assert cli.run(["syncs", "held", "--lake", str(us.sites.path("us"))]) == 0
    assert "Rejecting changes no row" in capsys.readouterr().err
    mend(us, "refilled", "its first pass", "--refill"), mend(us, "reseeded", "its first pass", "--reseed")
    us.decide(approved="approve", rejected="reject"), us.replicate(tables="reset", reset=True), settle(us, eu)
    eu.decide(reseeded="approve"), settle(eu, us)
    at_eu, at_us = dict.fromkeys(range(3), "eu"), dict.fromkeys(range(1, 4), "us")
    merged = {"approved": at_eu | {3: "us"}, "reset": at_eu | {3: "us"}, "refilled": at_eu, "reseeded": at_us}
    assert {name: eu[name].values() for name in names} == merged | {"rejected": at_eu}
    assert {name: us[name].values() for name in names} == merged | {"rejected": at_us}
    assert eu["approved"].conflicts() == [(1, "us", "us", False), (2, "us", "us", False)]
    assert not (us.held() or us.problems or eu.problems) and "rejected" not in us.failed_check()
    assert us.replicate(tables="rejected") == {} and "it waits for the rows of site eu" in us.problems["rejected"]
    settle(eu, us, tables="rejected")  # US has given up its replica, and must get it again
    assert us.held().keys() == {"rejected"} and us["rejected"].values() == at_us


@pytest.mark.exhaustive
def test_first_pass_of_a_single_table_is_held_with_the_default_options(pair, copies):
    a, _, c = copies
    c.create(rows(8, 12, "c"))
    assert c.sync(direction="send", delete=False) == {"unkept": 1} and "its first pass" in c.notices[0]
    Syncs(c.lake).approve(next(Syncs(c.lake).held())["list"])
    assert c.send(direction="send", delete=False) == {"pulled": 4, "conflicts": 2} and not [*Syncs(c.lake).held()]
    assert a.sync()["pushed"] == 2 and a.values() == OLD | {10: "c", 11: "c"}


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["id", False])
def test_deletions_of_a_repair_stay_held_through_other_calls_and_edits(hosts, key):
    eu, us = hosts
    eu["t"].create(rows(0, 8, files=4))
    eu.replicate(keys={"t": key}), us.replicate(), lose_a_file(eu["t"])
    [first, _] = sorted({*range(8)} - eu["t"].values().keys())
    eu.replicate(delete=False), eu.replicate(direction="receive", delete=True), eu.replicate(max_delete=1000, **UNRESTRICTED)
    assert "2 deletions held" in eu.problems["t"] and "rejecting brings them back" in eu.problems["t"]
    eu["t"].sql(f"INSERT INTO $t VALUES ({first}, 'eu')"), eu.replicate(), us.replicate()
    assert len(eu.held()["t"]) == 1 and len(us["t"].rows()) == 8
    eu.decide(t="approve"), settle(eu, us)
    eu["t"].sql(f"DELETE FROM $t WHERE id = {first}")
    assert_equal_without_problems(eu, us)
    assert len(us["t"].rows()) == 6


@pytest.mark.exhaustive
def test_rows_that_a_compaction_or_a_rebuild_of_a_damaged_table_loses_are_held(hosts, spark):
    eu, us = hosts
    eu["compacted"].create(rows(0, 8, files=4)), eu["rebuilt"].create(rows(0, 8, files=4))
    eu.replicate(keys={"compacted": "id", "rebuilt": "id"}), us.replicate()
    min(eu["compacted"].path.glob("*.parquet")).unlink()
    with session_setting(spark, "spark.sql.files.ignoreMissingFiles", "true"):
        eu["compacted"].sql("OPTIMIZE $t")
    eu["compacted"].sql("INSERT INTO $t VALUES (8, 'eu')", "UPDATE $t SET v = 'new' WHERE id = 8"), lose_a_file(eu["rebuilt"])
    eu.rebuild("rebuilt", f"SELECT * FROM {eu['rebuilt'].name}", keeps_log=True)
    eu.replicate(), us.replicate()
    assert eu.held().keys() == {"compacted", "rebuilt"} and [*map(len, (us["compacted"].rows(), us["rebuilt"].rows()))] == [9, 8]
    eu.decide(compacted="reject", rebuilt="reject")
    assert_equal_without_problems(eu, us)
    assert [*map(len, (eu["compacted"].rows(), eu["rebuilt"].rows()))] == [9, 8]


def update_at(*sites, table="t"):
    for each in sites:
        each[table].sql(f"UPDATE $t SET v = 'by {each.host}' WHERE id = 1")


@pytest.mark.exhaustive
def test_rival_updates_are_held_at_every_site_and_approved_once_there(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        eu["t"].create(rows(0, 3)), settle(eu, us, ap), update_at(eu, us)
        eu.replicate(), ap.replicate(), us.replicate(direction="receive")
        assert "would double 1 row" in us.problems["t"] and "Approving keeps the new rows" in effects(us).pop()
        us["t"].sql("INSERT INTO $t VALUES (9, 'later')"), settle(us, eu, ap, direction="both")
        assert [each["t"].values()[1] for each in (eu, us, ap)] == ["by eu", "by us", "by eu"]
        for each in (eu, us, ap):
            each.decide(t="approve")
        assert_equal_without_problems(eu, us, ap)
        assert ap["t"].rows() == [(0, "eu"), (1, "by eu"), (1, "by us"), (2, "eu"), (9, "later")]


@pytest.mark.exhaustive
def test_rival_updates_end_with_a_key_a_rejection_or_a_declaration(hosts, mend):
    eu, us = hosts
    names = "keyed", "rejected", "declared"
    for name in names:
        eu[name].create(rows(0, 3))
    settle(eu, us)
    for name in names:
        update_at(eu, us, table=name)
    settle(eu, us)
    mend(us, "keyed", "would double", "--reseed"), mend(us, "declared", "would double", "--no-key")
    us.decide(rejected="reject"), us["declared"].sql("INSERT INTO $t VALUES (9, 'later')"), settle(us, eu)
    assert eu.held().keys() == {"keyed", "rejected"} and eu["keyed"].values()[1] == "by eu"
    eu.decide(keyed="approve", rejected="approve")
    assert_equal_without_problems(eu, us)
    assert [eu["keyed"].values()[1], eu["rejected"].values()[1], len(eu["declared"].rows())] == ["by us", "by us", 5]


@pytest.mark.exhaustive
def test_rival_updates_stay_held_if_one_is_sent_in_two_calls_and_after_a_rejoin(hosts):
    eu, us = hosts
    eu["t"].create(rows(0, 3)), settle(eu, us), update_at(eu, us)
    eu.replicate(delete=False), eu.replicate(delete=True), us.replicate(), eu.replicate()
    assert eu.held().keys() == us.held().keys() == {"t"}
    rejoin(us, keeps_tables=True), settle(us, eu)
    assert us.held().keys() == {"t"} and [each["t"].values()[1] for each in hosts] == ["by eu", "by us"]


@pytest.mark.exhaustive
def test_rejection_of_updates_beside_a_repair_brings_the_lost_rows_back_first(hosts):
    eu, us = hosts
    us["t"].create(rows(2, 8, files=3)), us["t"].sql("INSERT INTO $t VALUES (1, 'eu')"), settle(us, eu)
    next(each for each in us["t"].path.glob("*.parquet") if pq.read_table(each).num_rows == 2).unlink()
    DeltaTable(us["t"].path).repair(), forget_logs(us["t"].spark), update_at(eu, us), settle(eu, us)
    us.decide(t="reject"), settle(us, eu), eu.decide(t="approve"), assert_equal_without_problems(eu, us)
    assert eu["t"].values() == dict.fromkeys(range(2, 8), "eu") | {1: "by us"}


@pytest.mark.exhaustive
def test_log_that_both_sites_roll_and_an_update_against_a_deletion_are_not_held(hosts):
    eu, us = hosts
    eu["log"].create(rows(0, 3)), eu["t"].create(rows(0, 3)), settle(eu, us)
    for each in hosts:
        each["log"].sql("DELETE FROM $t WHERE id = 0", f"INSERT INTO $t VALUES (3, '{each.host}')")
    update_at(eu), us["t"].sql("DELETE FROM $t WHERE id = 1")
    assert_equal_without_problems(eu, us)
    assert len(us["log"].rows()) == 4 and us["t"].values() == {0: "eu", 1: "by eu", 2: "eu"}
