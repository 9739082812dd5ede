"""A verdict covers only what was listed, and overwrites are told from each other whatever way they were made.

Each table is a case of its own. The tables of a test share their calls.
"""

from datetime import UTC, datetime
from uuid import uuid4

import pytest

from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.view import TableView
from tests.support.schemas import schemas, settle
from tests.support.syncs import Killed
from tests.support.table_sync import FEED, MAPPING, kill, session_setting
from tests.tables.test_rebuilds import KEYED, LIMIT, copy_all, letters, numbered, text_of

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

OVERWRITE_MODE = "spark.sql.sources.partitionOverwriteMode"


@pytest.mark.exhaustive
def test_reseed_with_duplicate_keys_is_refused_and_a_receiving_site_has_no_excuse(hosts):
    eu, us = hosts
    eu["t"].create(numbered(0, 6), KEYED)
    copy_all(eu, us)
    eu["t"].sql(f"INSERT INTO $t {numbered(0, 4)}"), us["t"].sql("DELETE FROM $t WHERE id = 0")
    eu.replicate(tables="t", reseed=True, **LIMIT)
    assert "8 of its 10 rows is null or not unique" in eu.problems["t"]
    assert us.replicate(direction="push", verify=True)["t"]["differing"] == 1


@pytest.mark.exhaustive
@pytest.mark.parametrize("properties", [KEYED, FEED], ids=["key", "no key"])
def test_rejection_undoes_only_the_listed_overwrite(hosts, properties):
    """The rejection of `split` is carried out by a call that only sends, and one that only receives."""
    eu, us = hosts
    names = "rerun", "edited_before_listing", "deleted_since", "split"
    for name in names:
        eu[name].create(numbered(0, 8), properties)
    copy_all(eu, us)
    before = us["split"].rows()
    for name in names:
        eu[name].sql(f"INSERT OVERWRITE $t {numbered(7, 9, 'bad')} UNION ALL {numbered(0, 1)}")
    eu["edited_before_listing"].sql("UPDATE $t SET v = 'later' WHERE id = 8")
    eu.replicate(**LIMIT), eu.decide(**dict.fromkeys(names, "reject"))
    eu["rerun"].sql(f"INSERT OVERWRITE $t {numbered(1, 12)}"), eu["deleted_since"].sql("DELETE FROM $t WHERE id = 0")
    eu.replicate(tables="split", direction="send", **LIMIT), us.replicate()
    assert eu.replicate(tables="split", direction="receive", verify=True)["split"].keys() == {"checksum"}
    eu.replicate(tables="split", direction="receive", max_delete=0), eu.replicate(direction="both", **LIMIT), us.replicate()
    assert us.contents() == {
        "rerun": sorted(((key, "old") for key in range(1, 12)), key=str),
        "edited_before_listing": [*before, (8, "later")],
        "deleted_since": before,
        "split": before,
    }
    assert eu.held().keys() == eu.problems.keys() == {"deleted_since"}
    eu.decide(deleted_since="reject"), eu.replicate(**LIMIT)
    copy_all(eu, us)
    assert us["deleted_since"].rows() == before


@pytest.mark.exhaustive
def test_replacement_keeps_the_rows_of_a_third_site_and_follows_several_missed_reseeds(spark, tmp_path):
    """US is lost after only Asia has received its last row."""
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["t"].create(numbered(0, 3), KEYED), eu["missed"].create(numbered(0, 3), KEYED)
        copy_all(eu, us), us["t"].sql("INSERT INTO $t VALUES (9, 'us')"), us.replicate(), asia.replicate()
        with eu.sites.unreachable("us"):
            with eu.sites.unreachable("asia"):
                for number in 1, 2, 3:
                    eu.rebuild("missed", f"SELECT *, 1 AS n{number} FROM ({numbered(0, 3)})", KEYED), eu.replicate()
                eu.replicate(tables="t", reseed=True)
            asia.replicate()
        assert (asia.held(), asia["t"].values()[9], asia["missed"].rows()) == ({"t": ["id=9"]}, "us", eu["missed"].rows())


@pytest.mark.exhaustive
def test_refill_does_not_make_a_table_a_copy(hosts):
    """Both sites create the tables while they cannot read each other. US refills `early` before they can, and `late` after."""
    eu, us = hosts
    for site, other in (eu, us), (us, eu):
        site["early"].create(letters(site.host)), site["late"].create(letters(site.host))
        with eu.sites.unreachable(other.host):
            site.replicate()
            site is us and us.replicate(tables="early", refill=True)
    eu.replicate(), us.replicate(tables="late", refill=True)
    assert "it was not refilled" in us.problems["late"]
    settle(eu, us)
    us.decide(early="approve", late="approve"), settle(us, eu)
    assert [text_of(site[name]) for site in hosts for name in ("early", "late")] == ["esu"] * 4


def send_rival_overwrites(eu, us, names):
    """Let each site overwrite some tables and send them while the other is unreachable, US last."""
    for site, other, text in (eu, us, "cdefghi"), (us, eu, "xy"):
        for name in names:
            site[name].sql(f"INSERT OVERWRITE $t {letters(text)}")
        with eu.sites.unreachable(other.host):
            site.replicate(**LIMIT)


@pytest.mark.exhaustive
def test_overwrite_of_a_partition_is_no_rebuild(spark):
    name = f"default.partitioned_{uuid4().hex}"
    writer = spark.range(1).selectExpr("id", "1 AS day").write.format("delta").partitionBy("day").mode("overwrite")
    writer.saveAsTable(name), writer.saveAsTable(name)
    with session_setting(spark, OVERWRITE_MODE, "dynamic"):
        writer.saveAsTable(name), spark.sql(f"INSERT OVERWRITE {name} VALUES (1, 1)")
    writer.option("replaceWhere", "day = 1").saveAsTable(name)
    table = TableView.read(spark, TableName(name, name, None))
    assert [table.is_overwritten_by(each) for each in table.history.after(0)][::-1] == [True, False, False, False]
    spark.sql(f"DROP TABLE {name}")


@pytest.mark.exhaustive
def test_former_and_unfilled_tables_replace_nothing_and_a_lost_reseed_stops_nothing(spark, tmp_path, monkeypatch, as_shipped):
    with schemas(spark, tmp_path, "eu", "us") as (eu, us):
        eu["former"].create(letters("ab")), eu["contested"].create(numbered(0, 3), KEYED)
        eu["unfilled"].create(numbered(0, 3), KEYED), eu["restored"].create(numbered(0, 3), KEYED).sql(MAPPING)
        copy_all(eu, us)
        us["restored"].sql("INSERT INTO $t VALUES (3, 'old')"), us.replicate()
        eu.drop("former"), eu.drop("unfilled"), eu.replicate(), eu.decide(former="approve", unfilled="reject")
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr("pfspark.sync.table.deciding.compare_rows", lambda *_: kill())
            eu.replicate(tables="unfilled")
        eu["unfilled"].sql("INSERT INTO $t VALUES (9, 'new')"), eu["restored"].sql("ALTER TABLE $t DROP COLUMN v")
        after_drop = datetime.now(UTC).isoformat()
        eu["restored"].sql("DELETE FROM $t WHERE id = 0", f"RESTORE TABLE $t TO TIMESTAMP AS OF '{after_drop}'")
        eu.replicate(), us.replicate()

        us.replicate(tables="contested", reseed=True)
        eu.rebuild("contested", numbered(0, 4), KEYED), eu["former"].create(letters("new"), FEED)
        with eu.sites.unreachable("us"):
            eu.replicate()
        us["former"].sql(f"INSERT OVERWRITE $t {letters('x')}")
        settle(us, eu)
        assert (eu.problems.keys(), eu.held(), us.held().get("former")) == ({"unfilled", "restored"}, {}, ["the former table"])
        assert (us["unfilled"].rows(), us["restored"].values()[0]) == ([(0, "old"), (1, "old"), (2, "old")], "old")
        assert us.held()["contested"] == ["the reseeded table"]
        us.decide(contested="approve")
        us.replicate()
        assert us["contested"].rows() == eu["contested"].rows()


@pytest.mark.exhaustive
def test_call_that_only_sends_carries_out_a_rejection(hosts):
    """Otherwise the rows that return would count as new, and the copies as nearly empty."""
    eu, us = hosts
    eu["log"].create(numbered(0, 8)), eu["t"].create(numbered(0, 8), KEYED)
    copy_all(eu, us)
    before, sending = us.contents(), {"direction": "send", **LIMIT}
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id = 7"), us.replicate()
    for name in before:
        eu[name].sql(f"INSERT OVERWRITE $t {numbered(9, 10, 'bad')}")
    eu.replicate(**sending), eu.decide(log="reject", t="reject"), eu.replicate(**sending)
    assert (eu.contents(), eu.problems) == (before, {})
    eu["log"].sql(f"INSERT OVERWRITE $t {numbered(0, 8)}"), eu.replicate(**sending), us.replicate()
    assert us["log"].rows() == before["log"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("properties", [KEYED, FEED], ids=["key", "no key"])
def test_rejection_keeps_unsent_rows_that_the_overwrite_has_only_copied(hosts, properties, caplog):
    eu, us = hosts
    names = "before", "between"
    for name in names:
        eu[name].create(numbered(0, 8), properties)
    copy_all(eu, us)
    expected = [*us["before"].rows(), (9, "new")]
    purge = "INSERT OVERWRITE $t SELECT * FROM $t WHERE id IN (7, 9) UNION ALL VALUES (10, 'bad')"
    eu["between"].sql(purge), eu.replicate(**LIMIT)
    for name in names:
        eu[name].sql("INSERT INTO $t VALUES (9, 'new')", purge)
    eu.replicate(**LIMIT), eu.decide(**dict.fromkeys(names, "reject")), eu.replicate(**LIMIT), us.replicate()
    assert eu.contents() == us.contents() == dict.fromkeys(names, expected)
    assert "may have had unsent edits" not in caplog.text


@pytest.mark.exhaustive
def test_rows_that_a_receiving_call_writes_do_not_release_a_held_overwrite(hosts):
    eu, us = hosts
    eu["t"].create(numbered(0, 10), KEYED)
    copy_all(eu, us)
    eu["t"].sql(f"INSERT OVERWRITE $t {numbered(0, 3)} UNION ALL VALUES (10, 'bad')"), eu.replicate(**LIMIT)
    us["t"].sql(f"INSERT INTO $t {numbered(20, 25)}"), us.replicate()
    eu.replicate(direction="receive"), eu.replicate(direction="both", **LIMIT), us.replicate()
    assert ([*eu.held()], len(us["t"].rows())) == (["t"], 15)


@pytest.mark.exhaustive
def test_rival_that_has_repeated_its_rebuild_still_wins(hosts):
    eu, us = hosts
    eu["t"].create(letters("abc"))
    copy_all(eu, us)
    eu.rebuild("t", letters("abx"), keeps_log=True)
    with eu.sites.unreachable("eu"):
        for _ in range(2):
            us.rebuild("t", letters("aby"), keeps_log=True), us.replicate()
    with eu.sites.unreachable("us"):
        eu.replicate()
    settle(us, eu), eu.decide(t="approve"), settle(eu, us)
    assert (text_of(eu["t"]), text_of(us["t"]), eu.problems, us.problems) == ("aby", "aby", {}, {})


@pytest.mark.exhaustive
def test_rejection_discards_no_sent_row_that_a_reseed_has_not_seen(hosts, mend):
    eu, us = hosts
    eu["t"].create(numbered(0, 6), KEYED)
    copy_all(eu, us)
    us["t"].sql("INSERT INTO $t VALUES (9, 'us')"), us.replicate()
    with eu.sites.unreachable("us"):
        eu.replicate(tables="t", reseed=True)
    with eu.sites.unreachable("eu"):
        us["t"].sql("DELETE FROM $t WHERE id = 0"), us.replicate()
        us.rebuild("t", numbered(0, 1, "bad"), KEYED, keeps_log=True), us.replicate(**LIMIT)
    us.decide(t="reject"), eu.replicate(), us.replicate(**LIMIT), us.replicate(**LIMIT)
    mend(us, "t", "without having seen all changes of this site", "RESTORE")
    us.replicate(**LIMIT)
    assert (us["t"].values()[9], us.held()) == ("us", {"t": ["id=0", "id=9"]})


@pytest.mark.exhaustive
def test_second_reseed_releases_no_hold_on_the_rows_of_a_lost_site(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["t"].create(numbered(0, 3), KEYED)
        copy_all(eu, asia), asia["t"].sql("INSERT INTO $t VALUES (8, 'asia')"), asia.replicate(), eu.replicate()
        eu.replicate(tables="t", reseed=True), settle(asia, us, eu)
        asia["t"].sql("INSERT INTO $t VALUES (9, 'asia')"), asia.replicate(), us.replicate()
        with eu.sites.unreachable("asia"):
            for _ in range(2):
                with eu.sites.unreachable("us"):
                    eu.replicate(tables="t", reseed=True)
                us.replicate()
                assert (us.held(), us["t"].values()[9]) == ({"t": ["id=9"]}, "asia")
