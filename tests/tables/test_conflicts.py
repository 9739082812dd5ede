"""New conflicts are counted and fail the check, are shown beside their winners, and can be settled either way."""

import json
import shlex

import pytest

from pfspark import cli
from pfspark.errors import RefusedError, UsageError
from pfspark.sync.table.change_sets.batches import BatchReader
from tests.support.schemas import Schema, assert_equal_without_problems, schemas, settle
from tests.support.table_sync import commits

ROWS = "SELECT int(id), 'old' AS v, 0 AS n FROM range(0, 4, 1, 1)"


def start_conflicts(eu, us):
    """US wins the rows 1 and 9, and brings back row 2, which EU has deleted."""
    eu["t"].create(ROWS), eu.replicate(keys={"t": "id"}), us.replicate()
    eu["t"].sql("UPDATE $t SET v = 'eu' WHERE id = 1", "DELETE FROM $t WHERE id = 2", "INSERT INTO $t VALUES (9, 'eu', 1)")
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id IN (1, 2)", "INSERT INTO $t VALUES (9, 'us', 2)")
    eu.replicate()
    assert [us.replicate()["t"]["conflicts"], eu.replicate()["t"]["conflicts"]] == [3, 3]


def command(site, *arguments):
    return cli.run(["tables", "conflicts", *arguments, "--lake", str(site.sites.path(site.host))])


@pytest.mark.integration
@pytest.mark.data_loss
def test_conflicts_fail_the_check_until_either_side_is_kept(hosts):
    eu, us = hosts
    start_conflicts(eu, us)
    assert not eu.problems and "3 unsettled conflicts" in eu.failed_check()
    listed = eu.lake.table_conflicts("t", winners=True).select("id", "v", "_winner.v", "_winner._store", "_differs")
    assert sorted(map(tuple, listed.collect())) == [
        (1, "eu", "us", "us", ["v"]),
        (2, None, "us", "us", []),
        (9, "eu", "us", "us", ["v", "n"]),
    ]
    assert [command(eu, "t", "--keep", "winner", "--where", each) for each in ("", " ")] == [2, 2]
    assert [eu.lake.settle_conflicts("t", "loser", "id < 9 AND length('${x}') = 4"), eu.lake.settle_conflicts("t")] == [2, 1]
    assert eu.replicate() == us.replicate() == {"t": {"rows_written": 1, "rows_removed": 1}}
    assert eu["t"].values() == us["t"].values() == {0: "old", 1: "eu", 3: "old", 9: "us"}
    assert eu.failed_check() == us.failed_check() == ""


@pytest.mark.exhaustive
def test_command_shows_both_versions_and_its_advice_changes_no_table(hosts, capsys):
    eu, us = hosts
    start_conflicts(eu, us)
    assert command(us) == 0
    shown = capsys.readouterr()
    assert [line.split()[:3] for line in shown.out.splitlines() if " 9 " in line] == [["winner", "9", "us"], ["loser", "9", "eu"]]
    assert "--keep winner" in shown.err and command(us, "--json") == 0
    records = [json.loads(line)["values"] for line in capsys.readouterr().out.splitlines()]
    assert {(each["_table"], each["_winner"]["v"]) for each in records} == {(str(us.path / "t"), "us")} and len(records) == 3
    for arguments in ("t", "--keep", "both"), ("t", "--keep", "loser", "--where", "nothing = 1"), ("--where", "true"):
        assert command(us, *arguments) == 2
    before = commits(eu.path, us.path)
    assert command(us, "--keep", "winner") == 0 and us["t"].conflicts() == []
    assert_equal_without_problems(us, eu)
    assert commits(eu.path, us.path) == before and eu["t"].conflicts() == [] and eu.lake.settle_conflicts("t") == 0
    assert [each.replicate(verify=True)["t"].keys() for each in hosts] == [{"checksum"}] * 2


@pytest.mark.exhaustive
def test_keeping_the_winner_yields_to_edits_that_it_has_not_seen(hosts):
    """Only the edit that was sent before the settlement arrived becomes a conflict."""
    eu, us = hosts
    start_conflicts(eu, us)
    us["t"].sql("DELETE FROM $t WHERE id = 2"), us.replicate()
    us["t"].sql("UPDATE $t SET v = 'unsent' WHERE id = 1")
    assert eu.lake.settle_conflicts("t") == 3
    eu["t"].sql("UPDATE $t SET v = 'later' WHERE id = 9"), settle(eu, us)
    assert eu["t"].values() == us["t"].values() == {0: "old", 1: "unsent", 3: "old", 9: "later"}
    assert eu["t"].conflicts() == [(2, "us", "eu", False)]
    assert [each.lake.settle_conflicts("t") for each in hosts] == [1, 1]
    assert_equal_without_problems(eu, us)
    assert 2 not in eu["t"].values()


@pytest.mark.exhaustive
def test_kept_winner_still_wins_against_an_earlier_edit_that_arrives_later(spark, tmp_path):
    with schemas(spark, tmp_path, "ap", "eu", "us") as (ap, eu, us):
        eu["t"].create(ROWS), eu.replicate(keys={"t": "id"}), settle(us, ap)
        for each in ap, eu, us:
            each["t"].sql(f"UPDATE $t SET v = '{each.host}' WHERE id = 1")
        us.replicate(), eu.replicate()
        assert eu.lake.settle_conflicts("t") == 1
        settle(eu, ap, us)
        assert [each["t"].values()[1] for each in (ap, eu, us)] == ["us"] * 3 and eu["t"].conflicts() == [(1, "ap", "ap", False)]


@pytest.mark.exhaustive
def test_one_of_several_losers_must_be_chosen_at_a_site_that_sends(spark, tmp_path, capsys):
    with schemas(spark, tmp_path, "eu", "us", "ap", "ro") as (*writers, ro):
        eu, us, _ = writers
        eu["t"].create(ROWS), eu.replicate(keys={"t": "id"}), ro.replicate(direction="receive"), settle(*writers)
        eu["t"].sql("ALTER TABLE $t ADD COLUMN added int", "UPDATE $t SET added = 7 WHERE id = 1")
        for each in writers:
            each["t"].sql(f"UPDATE $t SET v = '{each.host}' WHERE id = 1")
        settle(*writers, ro)
        with pytest.raises(RefusedError, match="only receives"):
            ro.lake.settle_conflicts("t")
        assert command(ro) == 0 and "only receives" in (printed := capsys.readouterr().err) and "--keep" not in printed
        with pytest.raises(RefusedError, match="several versions have lost: id=1"):
            us.lake.settle_conflicts("t", "loser")
        with pytest.raises(UsageError, match="Invalid condition"):
            us.lake.settle_conflicts("t", "loser", "_store =")
        assert us.lake.settle_conflicts("t", "loser", "_store = 'us'") == 1
        assert_equal_without_problems(us, ro, *writers)
        assert (1, "us", 0, 7) in ro["t"].rows()


@pytest.mark.exhaustive
def test_conflicts_of_a_table_without_a_key_are_settled(hosts):
    """US merges a copy with two rows that EU has deleted."""
    eu, us = hosts
    eu["t"].create(ROWS), us["t"].create(ROWS), eu.replicate(keys={"t": False})
    eu["t"].sql("DELETE FROM $t WHERE id < 2"), eu.replicate(), us.replicate()
    us.decide(t="approve"), settle(us, eu)
    assert eu["t"].conflicts() == [(0, "old", "us", False), (1, "old", "us", False)]
    assert [us.lake.settle_conflicts("t", "loser", "id = 1"), us.lake.settle_conflicts("t")] == [1, 1]
    assert_equal_without_problems(us, eu)
    assert eu["t"].values().keys() == {1, 2, 3}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_conflicts_of_a_large_table_decode_its_first_copy_only_if_that_has_one(hosts, low_thresholds, monkeypatch):
    """In `edited`, both sites change rows of the first copy. In `merged`, US starts with a row that differs from the copy's."""
    eu, us = hosts
    low_thresholds(MAX_CHANGE_SETS=100, MIN_SUPERSEDED=100)
    for name in "edited", "merged":
        eu[name].create("SELECT int(id), 'old' AS v FROM range(0, 40, 1, 1)")
    us["merged"].create("SELECT 1 AS id, 'us' AS v")
    eu.replicate(keys=dict.fromkeys(("edited", "merged"), "id")), us.replicate(), us.decide(merged="approve")
    eu["edited"].sql("UPDATE $t SET v = 'eu' WHERE id IN (1, 3)", "DELETE FROM $t WHERE id = 2")
    us["edited"].sql("UPDATE $t SET v = 'us' WHERE id IN (1, 2, 4)")
    eu.replicate(), us.replicate()
    decoded, with_values = [], BatchReader.with_values
    monkeypatch.setattr(BatchReader, "with_values", lambda reader: (decoded.append(reader.count), with_values(reader))[1])

    def listed(name):
        decoded.clear()
        return sorted(map(tuple, us.lake.table_conflicts(name, winners=True).select("id", "v", "_winner.v").collect()))

    assert listed("edited") == [(1, "eu", "us"), (2, None, "us")] and max(decoded) == 6
    assert listed("merged") == [(1, "us", "old")] and max(decoded) == 41
    assert [us.lake.settle_conflicts(name, "loser") for name in ("edited", "merged")] == [2, 1]
    assert_equal_without_problems(us, eu)
    unchanged = dict.fromkeys(range(40), "old")
    assert eu["merged"].values() == unchanged | {1: "us"}
    assert eu["edited"].values() == {id: v for id, v in (unchanged | {1: "eu", 3: "eu", 4: "us"}).items() if id != 2}
    assert listed("edited") == listed("merged") == []


def superseded(site, table="t"):
    """Return the key of each superseded loser, its site, and the value that the listed version of that site's table has."""
    listed = site.lake.table_conflicts(table).where("_superseded_key IS NOT NULL")
    assert listed.where("v IS NOT NULL").isEmpty()
    found = []
    for each in listed.select("id", "_superseded_key", "_store", "_table_version").collect():
        there = Schema(site.sites, each._store)[table]
        rows = there.spark.sql(f"SELECT v FROM {there.name} VERSION AS OF {each._table_version} WHERE {each._superseded_key}")
        found.append((each.id, each._store, *(v for (v,) in rows.collect())))
    return sorted(found, key=str)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_loser_that_an_edit_supersedes_stays_listed_until_it_is_settled(hosts, capsys):
    """Both sites change row 9 again, and EU writes the loser of row 1 itself."""
    eu, us = hosts
    start_conflicts(eu, us)
    eu["t"].sql("UPDATE $t SET v = IF(id = 1, 'eu', 'later') WHERE id IN (1, 9)")
    us["t"].sql("UPDATE $t SET v = 'last' WHERE id IN (2, 9)")
    with eu.sites.unreachable("us"):
        eu.replicate()
    assert "2 unsettled conflicts" in eu.failed_check()
    with us.sites.unreachable("eu"):
        us.replicate()
    settle(eu, us)
    assert superseded(eu) == superseded(us) == [(2, "eu"), (9, "eu", "eu")]
    assert all("3 unsettled conflicts" in each.failed_check() and not each.checked_problems() for each in hosts)
    with pytest.raises(RefusedError, match="Cannot keep 2 losers that a later change"):
        us.lake.settle_conflicts("t", "loser")
    assert us.lake.settle_conflicts("t", "winner", "NOT array_contains(_differs, 'v') AND id = 9") == 0  # nobody knows that
    assert us.lake.settle_conflicts("t", "winner", "_deleted") == 1 and command(us) == 0
    shown = capsys.readouterr()
    assert [line.split()[0] for line in shown.out.splitlines() if "id=9" in line] == ["loser"]
    for each in reversed([line for line in shown.err.splitlines() if line.startswith("  pfspark")]):
        assert cli.run(shlex.split(each)[1:]) == 0
    settle(us, eu)
    assert eu["t"].values()[9] == "later" and eu.failed_check() == us.failed_check() == ""
    assert eu.lake.table_conflicts("t").columns == ["id", "v", "n", "_store", "_at", "_deleted"] and eu["t"].conflicts() == []


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_loser_outlasts_reseeds_but_no_drop(hosts):
    """EU reseeds `unseen` before it has heard of the loser, and `settled` before a pass has applied the settlement."""
    eu, us = hosts
    names = "retyped", "unseen", "settled", "dropped"
    for name in names:
        eu[name].create(ROWS)
    eu.replicate(keys=dict.fromkeys(names, "id")), us.replicate()
    for site in us, eu:
        for name in names:
            site[name].sql(f"INSERT INTO $t VALUES (50, '{site.host}', 0)")
    eu.replicate(), us.replicate(), eu.replicate(tables=["retyped", "settled", "dropped"])
    assert eu.lake.settle_conflicts("settled") == 1
    eu.rebuild("retyped", f"SELECT string(id) AS id, v FROM {eu['retyped'].name}", keeps_log=True)
    eu.replicate(tables=names, reseed=True), settle(us, eu)
    for site in hosts:
        assert superseded(site, "retyped") == [(None, "us", "us")] and superseded(site, "unseen") == [(50, "us", "us")]
        assert site["settled"].conflicts() == [] and site.failed_check().count("1 unsettled conflict") == 3
    eu.drop("dropped"), eu.replicate(), eu.decide(dropped="approve"), eu.replicate()
    eu["dropped"].create(ROWS), eu.replicate(keys={"dropped": "id"})
    assert eu["dropped"].conflicts() == [] and "dropped" not in eu.failed_check()
