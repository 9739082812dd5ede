"""Superseded values leave the lakes: all of them with `erase_within`, and most of them without it.

The days pass only for pfspark here, so these tests stop at the latest version of `content`. `test_erasure_days` checks the files.
"""

import json
from datetime import timedelta
from operator import itemgetter

import pytest

from pfspark.errors import RefusedError
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import ROW_BATCH
from pfspark.query.syncs import sync_health, table_overview
from pfspark.rules.change_sets import VERSION_COUNT
from pfspark.sync.replicate import schema_sync  # noqa: F401 - only loaded modules get the clock
from pfspark.sync.table.applying import compaction
from tests.support.clocks import clock_ahead
from tests.support.lake_contents import bodies, in_any_file, in_bodies, rows_of
from tests.support.schemas import schemas, settle
from tests.support.selection import only
from tests.support.syncs import Killed
from tests.support.table_sync import commits, kill
from tests.tables.test_catch_up import rejoin

LIMIT, HISTORY = timedelta(days=30), timedelta(days=7)
PEOPLE = "SELECT int(id), format_string('name-%03d', id) AS v FROM range(0, 40, 1, 1)"


def day(number):
    return clock_ahead(timedelta(days=number))


def lake_of(site):
    return site.sites.path(site.host)


def manifests(site, table="t"):
    return [*map(json.loads, {each[ROW_BATCH] for each in site[table].batches()})]


def live_bodies(site, table="t"):
    items = site.lake.items(site.host, f"/sales/{table}").where("not deleted")
    return {each for (each,) in items.select("hash").collect()}


def rows_in_batches(site, table="t"):
    """Return the number of versions in the store's batches that are not deletion marks."""
    stored = bodies(lake_of(site))
    return sum(len(rows["hash"].drop_null()) for each in live_bodies(site, table) if (rows := rows_of(stored[each])).num_rows)


def overdue_tables(site):
    [schema] = [each for each in sync_health.read(site.lake._context.tables.recent_snapshot(), store=site.host) if each.call]
    return {*schema.sweeps.overdue}


def start_erasing(first, *others, key="id", query=PEOPLE):
    first["t"].create(query)
    first.lake.maintain(history=HISTORY)
    first.replicate(keys={"t": key}, erase_within=LIMIT)
    for each in others:
        each.lake.maintain(history=HISTORY)
    settle(*others, first)
    assert all(each["t"].rows() == first["t"].rows() for each in others)


def kill_after_sending(site, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr("pfspark.sync.table.applying.exchange.write", lambda *_: kill())
        site.replicate()
    site.lake.run(flush=True)


def assert_verified(*sites):
    for each in sites:
        assert each.replicate(verify=True)["t"].keys() == {"checksum"} and not each.problems, each.problems


@pytest.mark.integration
@pytest.mark.data_loss
def test_erasure_rewrites_only_the_affected_batches_and_changes_no_table_or_conflict(hosts, low_thresholds):
    """US deletes a row of EU's first copy, and then excludes the table, whose records that copy stands in for."""
    eu, us = hosts
    low_thresholds(BATCH_BYTES=600, MAX_CHANGE_SETS=32, MAX_WIDE_READS=100, BATCHES_PER_KEY=100, MIN_SUPERSEDED=100)
    start_erasing(eu, us)
    first_copy = live_bodies(eu)
    us["t"].sql("DELETE FROM $t WHERE id = 3", "UPDATE $t SET v = 'loser' WHERE id = 5")
    eu["t"].sql("UPDATE $t SET v = 'winner' WHERE id = 5")
    eu.replicate(), us.replicate(), eu.replicate()
    erased, kept, rows = {"name-003", "name-005"}, {"name-004", "name-039", "loser", "winner"}, eu["t"].rows()
    assert in_bodies(lake_of(us), erased) == erased and len(first_copy) > 2

    with day(4):
        assert (eu.replicate(), us.replicate(exclude="t"), eu.replicate()) == ({}, {}, {})
    assert len(first_copy - live_bodies(us)) == 1
    with day(5):
        eu.lake.maintain(), us.lake.maintain()
        assert [in_bodies(lake_of(each), erased | kept) for each in hosts] == [kept, kept]
        assert us.replicate(tables="t") == {} and not eu.problems | us.problems
        assert us.replicate(tables="t", refill=True)["t"]["rows_written"] == 39
        assert eu["t"].rows() == us["t"].rows() == rows and us["t"].conflicts() == [(5, "loser", "us", False)]
        assert_verified(eu)


@pytest.mark.exhaustive
def test_limit_needs_a_short_history_at_every_site_and_can_be_ended(hosts, paste, mend):
    eu, us = hosts
    eu["t"].create(PEOPLE)
    with pytest.raises(RefusedError, match="keeps its history for 30d") as refusal:
        eu.replicate(erase_within=LIMIT)
    paste(str(refusal.value), "--history 15d")
    with pytest.raises(RefusedError, match="takes at least 10d"):
        eu.replicate(erase_within="9d")
    eu.replicate(erase_within="30d", keys={"t": "id"})
    us.replicate()  # a site that has never replicated a table gives up its replica when it excludes it
    us.replicate(exclude="t"), eu.replicate(), us.replicate(exclude="t")
    assert "overdue" in us.failed_check() and not eu.problems
    context = us.lake._context
    [listed] = table_overview.records(context.tables.snapshot(), context.state(), context.resolve_org(None))
    assert [each["problem"] for each in listed["problems"]] == ["overdue"]
    mend(us, "t", "keeps its history for 30d")
    us.replicate(exclude="t")
    assert not us.problems and not us.failed_check()

    us.replicate(erase_within=False), eu.lake.maintain(history=timedelta(days=40)), eu.replicate()
    eu["t"].sql("DELETE FROM $t WHERE id = 3"), eu.replicate()
    with day(100):
        assert eu.replicate() == {} and not eu.problems and not any(each.get("rewritten_by") for each in manifests(eu))


@pytest.mark.exhaustive
def test_rows_of_a_table_that_leaves_before_its_first_sweep_are_watched_until_they_are_erased(hosts):
    """US has pulled the rows before its first call excludes the table."""
    eu, us = hosts
    eu["t"].create(PEOPLE), eu.replicate(keys={"t": "id"})
    us.replicate(exclude="t"), eu.replicate(), us.replicate(exclude="t")
    assert in_bodies(lake_of(us), {"name-003"}) and not us.failed_check()
    for number in 12, 61:
        with day(number):
            us.replicate(exclude="t"), eu.replicate(), us.replicate(exclude="t")
            assert ("pfspark maintain" in us.failed_check()) == (number == 61)
    with day(62):
        us.lake.maintain()
    assert not in_bodies(lake_of(us), {"name-003"})


@pytest.mark.exhaustive
def test_creator_watches_the_rows_of_a_table_that_another_site_removes_before_the_first_sweep(hosts):
    """The folder is gone when EU's next call reads the lake. `again` has a new one by the time of the sweep."""
    eu, us = hosts
    for name in "again", "stays", "t":
        eu[name].create(PEOPLE)
    eu.replicate(), us.replicate()
    eu.declare(exclude=["again", "t"]), us.declare(exclude=["again", "t"])
    us.replicate(), eu.replicate()
    eu.declare(exclude=["t"], include=["again"]), us.declare(exclude=["t"], include=["again"])
    eu.replicate(), us.replicate(), eu.replicate()
    for number in 12, 61:
        with day(number):
            eu.replicate(), us.replicate(), eu.replicate()
    assert overdue_tables(eu) == {"again", "t"} and "pfspark maintain" in eu.failed_check()


@pytest.mark.exhaustive
def test_creator_watches_the_rows_of_a_folder_that_another_site_replaces_between_two_calls(hosts):
    eu, us = hosts
    eu["stays"].create(PEOPLE), eu["t"].create(PEOPLE), eu.replicate(), us.replicate()
    us.declare(exclude=["t"]), us.replicate()
    us["t"].sql("DELETE FROM $t WHERE id = 3")
    us.declare(exclude=[]), us.replicate()
    for number in 0, 12, 61:
        with day(number):
            eu.replicate(), us.replicate(), eu.replicate()
    assert overdue_tables(eu) == {"t"}


@pytest.mark.exhaustive
def test_rows_are_watched_although_the_call_that_gives_up_their_replica_is_killed(hosts, monkeypatch, as_shipped):
    eu, us = hosts
    eu["t"].create(PEOPLE), eu["u"].create(PEOPLE), eu.replicate()
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr("pfspark.sync.replicate.call.find_members", lambda *_: kill())
        us.replicate(exclude="t")
    for number in 0, 12, 61:
        with day(number):
            us.replicate(exclude="t"), eu.replicate(), us.replicate(exclude="t")
    assert overdue_tables(us) == {"t"} and not overdue_tables(eu)


@pytest.mark.exhaustive
def test_limit_holds_for_the_rows_of_a_schema_s_last_table(hosts):
    eu, us = hosts
    start_erasing(eu, us)
    eu.declare(exclude=["t"]), us.declare(exclude=["t"])
    for number in 0, 12, 31:
        with day(number):
            eu.replicate(), us.replicate(), eu.replicate()
            assert [overdue_tables(each) for each in hosts] == [{"t"} if number == 31 else set()] * 2
    assert "over 30d ago" in eu.failed_check()


@pytest.mark.exhaustive
def test_limit_counts_from_before_the_sweep_of_the_call_that_removes_a_new_table(hosts):
    eu, us = hosts
    eu["stays"].create(PEOPLE), eu["t"].create(PEOPLE), eu.replicate(), us.replicate()
    eu.declare(exclude=["t"]), us.declare(exclude=["t"])
    for number in 12, 24, 61:
        with day(number):
            eu.replicate(), us.replicate(), eu.replicate()
    assert overdue_tables(eu) == {"t"}


@pytest.mark.exhaustive
def test_quiet_schema_is_erased_by_default_without_a_false_alarm(hosts):
    """US has nothing to send after it has pulled the rewrite, so EU runs no further round."""
    eu, us = hosts
    eu["t"].create(PEOPLE), eu["untouched"].create(PEOPLE.replace("name-", "other-"))
    eu.replicate(keys={"t": "id", "untouched": "id"}), us.replicate()
    untouched = live_bodies(eu, "untouched")
    eu["t"].sql("DELETE FROM $t WHERE id = 3"), eu.replicate(), us.replicate()
    for number in 11, 12, 13, 14, 46, 61:
        with day(number + 0.01):
            for each in hosts:
                assert each.replicate() == {} and not each.problems, (number, each.problems)
                each.lake.maintain()
            if number >= 14:
                assert [in_bodies(lake_of(each), {"name-003", "name-004"}) for each in hosts] == [{"name-004"}] * 2
    assert live_bodies(us, "untouched") == untouched and not any(each.get("rewritten_by") for each in manifests(us, "untouched"))


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("key", only(False, among=["id", False]))
def test_single_table_is_erased_by_default(copies, low_thresholds, key):
    """The rewritten first copy has stood in for the records. Without them, the rows would be sent again."""
    a, _, _ = copies
    low_thresholds(MAX_CHANGE_SETS=32, MIN_SUPERSEDED=100)  # so that only the sweep rewrites anything
    a.sql("UPDATE $t SET v = 'erase me' WHERE id = 3"), a.send(key=key), a.sql("DELETE FROM $t WHERE id = 3"), a.send()
    with day(12):
        assert a.send() == {"known": 9}
    with day(13):
        a.lake.maintain()
        assert a.sync(full=True) == {"known": 9}
    assert in_bodies(a.path.with_name("lake"), {"erase me", "old"}) == {"old"}


@pytest.mark.exhaustive
def test_erasure_is_overdue_without_maintenance_and_while_a_site_is_gone(hosts):
    eu, us = hosts
    start_erasing(eu, us)
    eu["t"].sql("DELETE FROM $t WHERE id = 3")
    for number in 1, 4, 8:
        with day(number):
            eu.replicate(), us.replicate(), eu.replicate()
    with day(29):
        assert (eu.replicate(), eu.problems) == ({}, {})
    with day(31):
        eu.replicate()
        assert "pfspark maintain" in eu.problems["t"] and "overdue" in eu.failed_check()
        eu.lake.maintain(), us.replicate()
    with day(38.5):
        eu.lake.maintain(), us.replicate(), eu.replicate()
        assert (eu.problems, eu.failed_check()) == ({}, "")
        eu["t"].sql("DELETE FROM $t WHERE id = 4")
    for number in 39, 43, 47, 55, 63, 71:
        with day(number):
            eu.replicate(), eu.lake.maintain()
    with day(72):
        eu.replicate()
        assert "because us has not received them" in eu.problems["t"] and "overdue" in eu.failed_check()


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("key", ["id", False])
def test_two_sites_rewrite_the_batches_of_a_silent_one_whose_last_pass_was_killed(spark, tmp_path, monkeypatch, key, as_shipped):
    """EU has sent the row without recording that. It must not send the row again when it finds its version gone."""
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        start_erasing(eu, us, ap, key=key)
        eu["t"].sql("INSERT INTO $t VALUES (100, 'erased'), (101, 'kept')")
        kill_after_sending(eu, monkeypatch), us.replicate()
        us["t"].sql("DELETE FROM $t WHERE id IN (3, 100)")
        us.replicate(), ap.replicate()
        with day(4):
            us.replicate(), ap.replicate()
        assert rows_in_batches(us) == 42
        with day(11):
            us.replicate(rounds=False), ap.replicate(rounds=False)
            settle(us, ap)
        assert sorted(each["rewritten_by"] for each in manifests(us) if each["writer"].startswith("eu")) == ["ap", "us"]
        with day(15):
            settle(us, ap)
            assert len([each for each in manifests(us) if each["writer"].startswith("eu")]) == 1 and rows_in_batches(us) == 40
            settle(eu, us, ap)
            assert eu["t"].rows() == us["t"].rows() == ap["t"].rows() and len(eu["t"].rows()) == 40
            assert_verified(eu, us, ap)


@pytest.mark.exhaustive
def test_dropped_column_leaves_a_site_that_excludes_the_table_or_has_forgotten_it(spark, tmp_path, low_thresholds):
    with schemas(spark, tmp_path, "eu", "us", "ap") as (eu, us, ap):
        start_erasing(eu, us, ap)
        us["t"].sql("INSERT INTO $t VALUES (100, 'unseen')"), us.replicate()
        Syncs(ap.lake).forget(ap.status()["t"]["sync"])
        eu.rebuild("t", "SELECT int(id) FROM range(40)")
        eu.replicate(tables="t", reseed=True, rounds=False)
        values = {"name-007", "unseen"}
        assert in_bodies(lake_of(us), values) == values
        for number in 1, 4, 11, 12, 13:
            with day(number):
                eu.replicate(), us.replicate(exclude="t"), ap.replicate(exclude="t")
        with day(14):
            for each in eu, us, ap:
                each.lake.maintain()
                assert in_bodies(lake_of(each), values) == set() and not each.problems
            us.replicate(tables="t")
            assert "replacement" in us.problems["t"] and (100, "unseen") in us["t"].rows()


@pytest.mark.exhaustive
def test_table_without_a_key_leaves_no_value_in_the_descriptions_of_its_batches(hosts, low_thresholds):
    eu, us = hosts
    start_erasing(eu, us, key=False, query="SELECT 2882400000 + id AS salary FROM range(0, 40, 1, 1)")
    eu["t"].sql("DELETE FROM $t WHERE salary = 2882400000")
    assert (eu.replicate(), us.replicate()) == ({"t": {"deletions_sent": 1}}, {"t": {"rows_removed": 1}})
    assert in_any_file(lake_of(us), [f"{(1 << 63) + 2882400000:X}", "2882400001"]).keys() == {"2882400001"}


@pytest.mark.exhaustive
def test_maintenance_rewrites_the_files_in_which_deletion_vectors_hide_bodies(hosts, spark):
    eu, us = hosts
    content = f"delta.`{lake_of(eu)}/content`"
    spark.sql(f"ALTER TABLE {content} SET TBLPROPERTIES (delta.enableDeletionVectors = true)")
    start_erasing(eu, us)
    eu["t"].sql("DELETE FROM $t WHERE id = 3")
    for number in 1, 4, 5, 6:
        with day(number):
            eu.replicate(), us.replicate(), eu.lake.maintain()
    stored = spark.read.parquet(*spark.table(content).inputFiles()).select("body").collect()
    names = {each for (body,) in stored if body for each in rows_of(body)["c1"].to_pylist()}
    assert "name-004" in names and "name-003" not in names


@pytest.mark.exhaustive
@pytest.mark.parametrize("deleter", ["source", "copy", "copy, with the source gone"])
def test_batches_of_a_rolling_log_have_at_most_about_twice_its_rows(hosts, deleter):
    eu, us = hosts
    eu["t"].create("SELECT id, int(id DIV 10) AS day FROM range(0, 120, 1, 1)")
    eu.replicate(), us.replicate()
    writer, other = (eu, us) if deleter == "source" else (us, eu)
    for number in range(1, 8):
        with day(number):
            writer["t"].sql(f"DELETE FROM $t WHERE day < {3 * number}")
            writer["t"].sql(f"INSERT INTO $t SELECT id, int(id DIV 10) FROM range({90 + 30 * number}, {120 + 30 * number})")
            writer.replicate()
            if "gone" not in deleter:
                other.replicate(direction="receive"), writer.replicate()
    with day(12):
        writer.replicate()
        assert 120 <= rows_in_batches(writer) <= 240
        other.replicate(direction="both")
        settle(eu, us)
        assert eu["t"].rows() == us["t"].rows() and len(us["t"].rows()) == 120
        assert_verified(eu, us)


@pytest.mark.integration
@pytest.mark.data_loss
def test_rows_that_another_site_has_pruned_break_no_rebuild_and_no_unrecorded_pass(hosts, monkeypatch, as_shipped):
    """US deletes and erases a row of each table, while EU is silent.

    EU has sent its rebuild of `t` as a difference to the rows with the erased one, and must then send it in full. It has sent the
    erased row of `log` without recording that. The equal rows that both sites then insert must stay distinct.
    """
    eu, us = hosts
    eu["t"].create(PEOPLE), eu["log"].create(PEOPLE)
    eu.replicate(keys={"t": "id", "log": False})
    eu["log"].sql("INSERT INTO $t VALUES (100, 'erased')"), kill_after_sending(eu, monkeypatch), us.replicate()
    eu.rebuild("t", f"{PEOPLE} UNION ALL SELECT 100, 'new'")
    assert eu.replicate(tables="t", rounds=False) == {"t": {"rows_sent": 1}}
    us["t"].sql("DELETE FROM $t WHERE id = 3"), us["log"].sql("DELETE FROM $t WHERE id = 100")
    for each in hosts:
        each["log"].sql("INSERT INTO $t VALUES (200, 'equal')")
    us.replicate()
    with day(26):
        us.replicate()
        assert (rows_in_batches(us), rows_in_batches(us, "log")) == (39, 41)
        eu.replicate(), us.replicate()
        us.replicate(tables="t", refill=True)
        assert (tables := eu.contents()) == us.contents() and len(tables["t"]) == 41
        assert [each for each in tables["log"] if each[0] >= 100] == [(200, "equal")] * 2


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("key", only(False, among=["id", False]))
def test_rejoined_site_does_not_bring_an_erased_row_back(hosts, key):
    """The history of US's table shows that its users have not written the row, so it does not return as a conflict either."""
    eu, us = hosts
    eu["t"].create(PEOPLE), eu.replicate(keys={"t": key}), us.replicate()
    eu["t"].sql("DELETE FROM $t WHERE id = 3"), eu.replicate()
    with day(12):
        eu.replicate()
        assert rows_in_batches(eu) == 39
        eu.sites.now += timedelta(days=12)
        rejoin(us, keeps_tables=True)
        for _ in range(4):
            us.replicate(), eu.replicate()
        assert eu["t"].rows() == us["t"].rows() and len(eu["t"].rows()) == 39
        assert eu["t"].conflicts() == [] and rows_in_batches(eu) == 39


@pytest.mark.integration
@pytest.mark.data_loss
def test_merge_does_not_claim_the_rows_of_a_rewrite_that_has_arrived_in_part(pair, monkeypatch):
    """The rewrite covers the first copy, which the merge leaves out because it is large."""
    a, b = pair
    a.sql("INSERT INTO $t VALUES (10, 'a')"), a.send()
    first, second = sorted((json.loads(each[ROW_BATCH]) for each in a.batches()), key=itemgetter("number"))
    rewrite = second | {"id": "rewrite", "previous": first["previous"], "versions": 2, "rewritten_by": "C"}
    a.lake.post("A", a.folder, b"part", "batch", {ROW_BATCH: json.dumps(rewrite), VERSION_COUNT: "1"})
    monkeypatch.setattr(compaction, "MAX_CHANGE_SETS", 2)
    a.sql("INSERT INTO $t VALUES (11, 'a')"), a.send()
    merged = max((json.loads(each[ROW_BATCH]) for each in a.batches()), key=itemgetter("number"))
    assert (merged["previous"], merged["versions"]) == (first["number"], 2)
    assert b.sync()["pushed"] == 2 and a.rows() == b.rows()


@pytest.mark.exhaustive
def test_dry_run_does_not_sweep(hosts, tmp_path):
    eu, us = hosts
    start_erasing(eu, us)
    eu["t"].sql("DELETE FROM $t WHERE id = 3"), eu.replicate()
    with day(4):
        before = commits(tmp_path)
        assert eu.replicate(dry_run=True) == {} and commits(tmp_path) == before
