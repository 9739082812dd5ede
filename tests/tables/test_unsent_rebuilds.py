"""A rebuild stays a rebuild until it is sent or undone, whichever calls come in between.

Each table is a case of its own. The tables of a test share their calls.
"""

import pytest

from pfspark.lake.syncs import Syncs
from tests.support.schemas import UNRESTRICTED, settle
from tests.support.table_sync import FEED, forget_logs
from tests.tables.test_rebuilds import KEYED, LIMIT, copy_all, letters, numbered, text_of

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

ONE_WAY = {"receiving": {"direction": "receive"}, "no deletions": {"delete": False}}


@pytest.mark.parametrize("options", ONE_WAY.values(), ids=ONE_WAY)
def test_call_that_may_not_send_a_rebuild_does_not_turn_it_into_edits(hosts, options):
    eu, us = hosts
    for name in "replaced", "overwritten":
        eu[name].create(letters("ab"))
    for name in "rejected", "rejected_overwrite", "not_yet_held", "rekeyed":
        eu[name].create(numbered(0, 6), KEYED)
    copy_all(eu, us)
    eu.rebuild("rejected", numbered(0, 1, "bad"), KEYED, keeps_log=True)
    eu["rejected_overwrite"].sql(f"INSERT OVERWRITE $t {numbered(5, 7, 'bad')}")
    eu.replicate(**LIMIT), eu.decide(rejected="reject", rejected_overwrite="reject")
    eu["not_yet_held"].sql(f"INSERT OVERWRITE $t {numbered(0, 1, 'bad')}")
    eu.rebuild("rekeyed", numbered(0, 6), {"pfspark.key": "id,v"}, keeps_log=True)
    for site in us, eu:
        site.rebuild("replaced", letters("axy"), keeps_log=True), site["overwritten"].sql(f"INSERT OVERWRITE $t {letters('axy')}")
        site.replicate(**LIMIT, **options), site.replicate(**LIMIT, **options)
    settle(eu, us, **LIMIT, **UNRESTRICTED)
    old = [(key, "old") for key in range(6)]
    assert [text_of(site[name]) for name in ("replaced", "overwritten") for site in hosts] == ["axy"] * 4
    assert [site[name].rows() for name in ("rejected", "rejected_overwrite") for site in hosts] == [old] * 4
    assert (us["not_yet_held"].rows(), eu.held().keys()) == (old, {"not_yet_held"})
    assert ["id", "v"] in [each["key"] for each in Syncs(us.lake).tables()]


def test_site_that_never_deletes_sends_only_rebuilds_that_double_nothing(hosts, mend):
    """`landing` is emptied after each load, and its copy is the archive."""
    eu, us = hosts
    for name in "both", "widened", "landing":
        eu[name].create(letters("abcd"))
    eu["keyed"].create(numbered(0, 3), KEYED)
    eu.replicate(delete=False), us.replicate(delete=False)
    for site in hosts:
        site.rebuild("both", letters("axy"), keeps_log=True)
    eu.rebuild("widened", f"SELECT *, 1 AS n FROM ({letters('abcd')})", keeps_log=True)
    eu.rebuild("keyed", numbered(2, 4, "new"), KEYED, keeps_log=True)
    eu["landing"].sql("TRUNCATE TABLE $t", f"INSERT INTO $t {letters('e')}")
    settle(eu, us, delete=False, **LIMIT)
    assert [text_of(us[name]) for name in ("both", "widened", "landing")] == ["axy", "abcd", "abcde"] and text_of(
        eu["both"]
    ) == "axy"
    assert us["keyed"].values() == {0: "old", 1: "old", 2: "new", 3: "new"}
    assert (eu.problems.keys(), us.problems.keys()) == ({"both", "widened"}, {"both"})
    eu.lake.close(), mend(eu, "widened", "a call that sends no deletions cannot send that")
    assert us.replicate(tables="widened", delete=True) and us["widened"].rows() == eu["widened"].rows()


def test_held_rebuild_outlasts_the_log(hosts, spark):
    """Overwriting the schema keeps the table's ID, so only its commit shows the rebuild."""
    eu, us = hosts
    eu["t"].create(numbered(0, 6), KEYED | {"delta.checkpointInterval": "1"})
    copy_all(eu, us)
    bad = spark.sql(f"SELECT *, 1 AS n FROM ({numbered(0, 1, 'bad')})")
    bad.write.format("delta").mode("overwrite").option("overwriteSchema", True).save(str(eu["t"].path))
    eu.replicate(direction="receive")
    eu["t"].sql("INSERT INTO $t VALUES (7, 'bad', 1)")
    for file in (eu["t"].path / "_delta_log").glob(f"{'0' * 19}[01].*"):
        file.unlink()
    forget_logs(spark)
    assert (eu.replicate(direction="both", **LIMIT), eu.held()) == ({}, {"t": ["the rebuilt table"]})


def test_new_table_is_not_taken_for_the_one_whose_drop_is_approved(hosts):
    """US has built each table again before the approval, and has sent only `sent`."""
    eu, us = hosts
    names = "recreated", "replaced", "sent", "former"
    for name in names:
        (us if name == "sent" else eu)[name].create(numbered(0, 3), KEYED)
    us.replicate(), copy_all(eu, us)
    for name in names:
        eu.drop(name)
    eu.replicate()
    us.rebuild("recreated", letters("new")), us.rebuild("sent", letters("new"))
    us.rebuild("replaced", letters("new"), FEED, keeps_log=True), us["former"].sql(f"INSERT OVERWRITE $t {numbered(0, 4)}")
    us.replicate(tables="sent")
    eu.decide(**dict.fromkeys(names, "approve")), eu.replicate()
    us.replicate(direction="receive")
    assert "cannot be verified yet" in us.lake.replicate(us.path, tables="replaced", verify=True)["replaced"]["problem"]
    settle(us, eu, direction="both")
    assert {name: text_of(eu[name]) for name in eu.contents()} == dict.fromkeys(names[:3], "enw")
    assert not (eu.problems or us.problems)


def test_table_that_is_undropped_after_the_approval_resumes_with_a_reseed(hosts, tmp_path, spark):
    eu, us = hosts
    eu["t"].create(numbered(0, 3), KEYED)
    copy_all(eu, us)
    away = eu["t"].path.rename(tmp_path / "away")
    eu.replicate(), eu.decide(t="approve"), eu.replicate(), us.replicate()
    away.rename(eu["t"].path), forget_logs(spark)
    assert eu.replicate() == {} and eu.replicate(tables="t", reseed=True) == {"t": {"rows_sent": 3}}
    us.replicate(), us.decide(t="approve"), eu["t"].sql("DELETE FROM $t WHERE id = 0")
    copy_all(eu, us)


def test_verification_excuses_only_what_the_next_call_sends(hosts):
    eu, us = hosts
    eu["rekeyed"].create(numbered(0, 4), KEYED), eu["keyed"].create(numbered(0, 4), KEYED), eu["log"].create(letters("abcd"))
    copy_all(eu, us)
    eu.rebuild(
        "rekeyed", "SELECT int(id) % 2 AS id, 'old' AS v, id AS line FROM range(4)", {"pfspark.key": "id,line"}, keeps_log=True
    )
    assert "differing" not in eu.replicate(tables="rekeyed", verify=True).get("rekeyed", {})
    assert "cannot be verified yet" in eu.problems["rekeyed"] and "--refill" not in eu.problems["rekeyed"]
    (
        us["keyed"].sql("DELETE FROM $t WHERE id < 2", "INSERT INTO $t VALUES (9, 'new')"),
        us["log"].sql("DELETE FROM $t WHERE v < 'c'"),
    )
    for _ in "before a call", "after one":
        found = [us.replicate(exclude="rekeyed", verify=True, delete=each) for each in (False, True)]
        assert [[each.get("differing") for each in result.values()] for result in found] == [[2, 2], [None, None]]
        us.replicate(delete=False)


def test_change_at_a_site_that_only_receives_is_a_problem_that_a_refill_ends(hosts, mend):
    eu, us = hosts
    eu["emptied"].create(numbered(0, 4), KEYED), eu["replaced"].create(letters("ab"))
    eu.replicate(), us.replicate(direction="receive")
    us["emptied"].sql("DELETE FROM $t"), us.rebuild("replaced", letters("x"), keeps_log=True)
    us.replicate(direction="receive", verify=True)
    problems = [*us.problems.values()]
    us.replicate(direction="receive"), us.replicate(direction="receive")
    assert ["--refill" in each.split("`")[1] for each in (*problems, *us.problems.values())] == [True] * 4
    assert "this site has only ever received it" in us.failed_check()
    us.lake.close(), mend(us, "emptied", "users have changed 4 rows", "--refill"), mend(us, "replaced", "was rebuilt", "--refill")
    assert (us.replicate(direction="receive"), us.problems, us.contents()) == ({}, {}, eu.contents())
