"""`tables wait` succeeds once the other sites have every row, and never before."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest

from pfspark import Lake, cli
from pfspark.errors import NotArrivedError, UsageError
from pfspark.lake.syncs import Syncs
from tests.support import golden_schemas
from tests.support.clocks import clock_ahead
from tests.support.golden_schemas import golden_schema
from tests.support.golden_tables import unpack
from tests.support.output_validation import assert_declared
from tests.support.releases import check_out, earlier_host
from tests.support.schemas import UNRESTRICTED, schemas, settle
from tests.support.table_sync import FEED, commits
from tests.tables.test_oversized_rows import LARGE, low_limit
from tests.tables.test_rebuilds import KEYED, LIMIT, numbered
from tests.tables.test_upgrade import EARLIER_SCHEMA
from tests.test_docs import blocks, commands

__all__ = ["low_limit"]

pytestmark = pytest.mark.data_loss

RELEASE_WITHOUT_WAIT = "08adb6a3"


def last_part(record):
    return record["table"].replace("/", ".").rpartition(".")[2]


def missing(site, *tables, **options):
    """Read the sites once, and return what is missing by the name of the table."""
    try:
        records = site.lake.wait_for_tables(tables or None, at_most=timedelta(0), **options)
    except NotArrivedError as error:
        records = error.records
        assert all(each["table"] in str(error) and each["missing"] in str(error) for each in records if not each["arrived"])
    else:
        assert all(each["arrived"] for each in records)
    for each in records:
        assert_declared(each)
    return {last_part(each): each["missing"] for each in records if not each["arrived"]}


def assert_missing(site, other, **causes):
    """Check that exactly these tables are reported, each with its cause, and that the others are equal at both sites."""
    found = missing(site, sites=other.host)
    assert found.keys() == causes.keys() and all(cause in found[name] for name, cause in causes.items()), found
    ours, theirs = site.contents(), other.contents()
    assert all(theirs[name] == rows for name, rows in ours.items() if name not in causes)


@pytest.mark.integration
def test_wait_ends_only_once_every_row_has_arrived(hosts, tmp_path):
    eu, us = hosts
    eu["orders"].create(f"{numbered(0, 3)} UNION ALL SELECT 1, 'twice'", KEYED)
    eu.replicate(), us.replicate()
    assert_missing(eu, us, orders="null or not unique")

    eu["orders"].sql("DELETE FROM $t WHERE v = 'twice'")
    steps, done = iter([eu.replicate, us.replicate]), []

    def make_next_call(arrived, total):
        """The writer commits again after each call."""
        done.append(arrived)
        if step := next(steps, None):
            step(), eu["orders"].sql(f"INSERT INTO $t VALUES ({len(done) + 10}, 'later')")

    [record] = eu.lake.wait_for_tables(at_most="10m", progress=make_next_call)
    assert (done, record["site"], us["orders"].values()) == ([0, 0, 1], "us", dict.fromkeys(range(3), "old"))

    eu["new"].create(numbered(0, 1))
    before = commits(tmp_path)
    assert_missing(eu, us, orders="up to version 3", new="not replicated it yet")
    assert commits(tmp_path) == before


@pytest.mark.exhaustive
def test_rows_that_this_site_keeps_back_have_not_arrived(hosts, low_limit):
    eu, us = hosts
    names = "held", "null_key", "oversized", "rebuilt", "dropped", "optimized"
    for name in names:
        eu[name].create(numbered(0, 6), KEYED)
    eu.replicate()
    assert_missing(eu, us, **dict.fromkeys(names, "has no copy yet"))
    us.replicate()
    eu["optimized"].sql("VACUUM $t")
    assert_missing(eu, us)

    eu["held"].sql("DELETE FROM $t WHERE id > 0"), eu["null_key"].sql("INSERT INTO $t VALUES (NULL, 'new'), (7, 'new')")
    eu["oversized"].sql(f"INSERT INTO $t SELECT 7, {LARGE}"), eu.rebuild("rebuilt", numbered(0, 1, "new"), KEYED)
    eu.drop("dropped")
    assert_missing(eu, us, **dict.fromkeys(names[:4], "has not sent its commits"), dropped="does not exist")
    eu.replicate(**LIMIT), us.replicate()
    assert_missing(eu, us, held="held for", null_key="null or not", oversized="MiB", rebuilt="a rebuild", dropped="the drop")
    lags = {last_part(each): each["lag_s"] for each in Syncs(eu.lake).peers()}
    assert lags.pop("optimized") == 0 and None not in lags.values(), lags

    eu.decide(held="approve", rebuilt="approve", dropped="approve")
    eu["null_key"].sql("DELETE FROM $t WHERE id IS NULL"), eu["oversized"].sql("UPDATE $t SET v = 'short' WHERE id = 7")
    eu.replicate(**LIMIT)
    assert missing(eu).keys() >= {"held", "oversized", "rebuilt"}
    us.replicate()
    assert_missing(eu, us)
    assert "Site eu has dropped it" in missing(us)["dropped"]


@pytest.mark.exhaustive
def test_rows_that_the_other_site_does_not_write_have_not_arrived(hosts, tmp_path):
    eu, us = hosts
    names = "refused", "twice", "dropped", "replaced", "excluded", "append_only"
    for name in names:
        eu[name].create(numbered(0, 3), KEYED)
    eu.replicate(), us.replicate()
    us["refused"].sql("ALTER TABLE $t ADD CONSTRAINT is_old CHECK (v = 'old')"), us.drop("dropped")
    us["append_only"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.appendOnly = true)")
    us["twice"].sql("INSERT INTO $t VALUES (1, 'twice')"), us["replaced"].sql("INSERT INTO $t VALUES (7, 'only here')")
    for name in "refused", "twice", "append_only":
        eu[name].sql("UPDATE $t SET v = 'new' WHERE id = 1")
    eu.rebuild("replaced", "SELECT 1 AS id, 2 AS amount", KEYED)
    eu.replicate(), us.replicate(exclude="ex*")
    causes = {"refused": "is_old", "twice": "not unique", "dropped": "the drop", "replaced": "held", "append_only": "append-only"}
    assert_missing(eu, us, excluded="Site us excludes it", **causes)

    us.replicate(tables="excluded"), us.replicate(tables="excluded")
    before = commits(tmp_path)
    us.replicate(tables="excluded")
    assert commits(tmp_path) == before and missing(eu, "excluded") == {}

    us.decide(dropped="approve"), us.replicate(tables="dropped")
    assert missing(eu, "dropped").keys() == {"dropped"}
    eu.replicate(tables="dropped")
    assert "Site us has dropped it" in missing(eu)["dropped"]


@pytest.mark.exhaustive
def test_tables_of_a_nightly_job_are_awaited_and_an_excluded_one_that_was_dropped_is_not(hosts):
    eu, us = hosts
    eu["big_1"].create(numbered(0, 2)), eu["tmp_1"].create(numbered(0, 2))
    frequent = {"exclude": ["big_*", "tmp_*"]}
    for options in {}, frequent, {"tables": "big_*"}:
        eu.replicate(**options), us.replicate(**options)
    eu.drop("tmp_1"), eu["big_1"].sql("INSERT INTO $t VALUES (7, 'new')"), eu["big_2"].create(numbered(0, 2))
    with clock_ahead(timedelta(hours=20)):
        eu.replicate(**frequent), us.replicate(**frequent)
        assert "has not sent its commits" in missing(eu)["big_1"] and missing(eu).keys() == {"big_1"}
        assert "This site excludes it" in missing(eu, "big_2")["big_2"]  # it stays local until a call names it
        eu.replicate(tables="big_1"), us.replicate(tables="big_1")
    with clock_ahead(timedelta(days=9)):
        eu.replicate(**frequent), us.replicate(**frequent)
        found = missing(eu)
        assert found.keys() == {"big_1"} and "Site us excludes it" in found["big_1"]


@pytest.mark.exhaustive
def test_options_that_keep_changes_back_and_a_lost_conflict(hosts, caplog):
    eu, us = hosts
    eu["orders"].create(numbered(0, 5), KEYED), eu["tmp_1"].create(numbered(0, 1))
    options = {"exclude": "sales/tmp_*"}
    eu.replicate(**options), us.replicate()
    assert missing(eu) == {} and "Leaving out" in caplog.text and "This site excludes it" in missing(eu, "tmp_1")["tmp_1"]
    eu.drop("tmp_1")

    started = datetime.now(UTC)
    eu["orders"].sql("DELETE FROM $t WHERE id = 0")
    committed = datetime.now(UTC)
    for limit in {"direction": "receive"}, {"delete": False}:
        eu.replicate(**UNRESTRICTED | limit), us.replicate()
        assert_missing(eu, us, orders="has not sent its changes of 1 row")
    eu.replicate(**UNRESTRICTED)
    for limit, cause in ({"direction": "send"}, "lacks changes of this site"), ({"delete": False}, "has not written"):
        us.replicate(**UNRESTRICTED | limit)
        assert_missing(eu, us, orders=cause)
        if "direction" in limit:
            least, [record] = datetime.now(UTC) - committed, Syncs(eu.lake).peers()
            assert int(least.total_seconds()) <= record["lag_s"] <= (datetime.now(UTC) - started).total_seconds()
    us.replicate(direction="receive", delete=True)
    assert_missing(eu, us)

    for site in eu, us:
        site["orders"].sql(f"UPDATE $t SET v = '{site.host}' WHERE id = 1")
    eu.replicate(), us.replicate(direction="receive")
    assert_missing(eu, us, orders="not overwritten")
    us.replicate(direction="both")
    [record] = eu.lake.wait_for_tables("orders", sites="us", at_most="0m")
    assert (record["conflicts"], us["orders"].values()[1]) == (1, "us") and "where it has 1 conflict" in caplog.text

    for arguments in {"tables": "order"}, {"sites": "asia"}, {"sites": "eu"}, {"at_most": "soon"}:
        with pytest.raises(UsageError):
            eu.lake.wait_for_tables(**arguments)


@pytest.mark.exhaustive
def test_wait_follows_rebuilds_that_the_other_site_skips_and_rejects_replaced_files(hosts):
    eu, us = hosts
    eu["orders"].create(numbered(0, 2), KEYED), eu["log"].create(numbered(0, 2), FEED)
    eu.replicate(), us.replicate()
    eu["orders"].sql("INSERT INTO $t VALUES (7, 'new')"), eu["log"].sql("INSERT INTO $t VALUES (7, 'new')")
    turns, done = count(), []

    def rebuild_and_call(arrived, total):
        done.append(arrived)
        if (turn := next(turns)) < 2:
            eu.rebuild("orders", f"SELECT *, 1 AS n{turn} FROM ({numbered(0, 3)})", KEYED)
            eu.rebuild("log", numbered(0, 3, f"turn {turn}"), keeps_log=True)
            eu.replicate()
        elif turn == 2:
            us.replicate()

    eu.lake.wait_for_tables(at_most="20m", progress=rebuild_and_call)
    assert done == [0, 0, 0, 2] and eu.contents() == us.contents()

    eu.rebuild("log", numbered(5, 6))  # its version is now below that of the last pass
    assert_missing(eu, us, log="has not sent its commits")


@pytest.mark.exhaustive
def test_changes_of_a_third_site_must_arrive_too(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["orders"].create(numbered(0, 1), KEYED)
        settle(eu, us, asia)
        asia["orders"].sql("UPDATE $t SET v = 'first'"), asia.replicate(), eu.replicate()
        assert_missing(eu, asia), assert_missing(eu, us, orders="lacks changes of site asia")
        us.replicate()
        eu["orders"].sql("INSERT INTO $t VALUES (7, 'awaited'), (8, 'awaited'), (9, 'awaited')"), eu.replicate()
        lake_of_asia, away, done = asia.sites.path("asia"), tmp_path / "away", []

        def receive_only_pruned_changes():
            """ASIA supersedes the awaited rows, and so EU removes them from its change set. US then cannot reach ASIA."""
            asia.replicate()
            asia["orders"].sql("DELETE FROM $t WHERE id > 7", "UPDATE $t SET v = 'second'"), asia.replicate()
            eu.replicate()
            lake_of_asia.rename(away), us.replicate(), away.rename(lake_of_asia)
            assert us["orders"].values() == {0: "first"} and "may lack rows that site asia has changed" in us.problems["orders"]

        steps = iter([receive_only_pruned_changes, us.replicate])
        eu.lake.wait_for_tables(
            sites="us", at_most="20m", progress=lambda arrived, _: (done.append(arrived), next(steps, tuple)())
        )
        assert (done, us["orders"].values()) == ([0, 0, 1], {0: "second", 7: "second"}) and not us.problems


@pytest.mark.exhaustive
def test_single_table_is_awaited_at_the_stores_of_one_lake(pair):
    a, b = pair
    assert missing(a, str(a.path), sites="B") == {} and "Site C has no copy yet" in missing(a, str(a.path))["a"]
    a.sql("DELETE FROM $t WHERE id = 0"), a.send()
    assert "lacks changes of this site" in missing(a, str(a.path), sites="B")["a"]
    b.sync()
    assert missing(a, sites=["A", "B"]) == {}


@pytest.mark.exhaustive
def test_site_of_an_older_release_counts_only_after_its_upgrade(spark, tmp_path):
    unpack(tmp_path, golden_schemas.ARCHIVE)
    release = check_out(RELEASE_WITHOUT_WAIT, tmp_path / "release")
    earlier = earlier_host(release, EARLIER_SCHEMA, golden_schemas.__file__, tmp_path)
    with golden_schema(spark, tmp_path, "eu") as eu:
        with earlier as us_replicates:
            eu.replicate()
            contents, problems = us_replicates()
            eu.replicate()
            assert (contents, problems) == (eu.contents(), {})
        older = "Site us runs an older release of pfspark. Upgrade it there."
        assert missing(eu) == {"events": older, "products": older}
        with golden_schema(spark, tmp_path, "us") as us:
            assert us.replicate() == {} and missing(eu) == {}


@pytest.mark.exhaustive
def test_procedures_of_the_manual(spark, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    exec(blocks("replicate")[0].text, {})  # noqa: S102
    show_lag, wait, fail_over, come_back = (each.text for each in blocks("switchover"))
    tables = {site: f"delta.`{tmp_path}/{site}/sales/products`" for site in ("eu", "us")}

    def run(text, code=0):
        capsys.readouterr()
        assert {cli.run(each) for each in commands(text)} == {code}, capsys.readouterr()
        printed = capsys.readouterr()
        return " ".join(f"{printed.out} {printed.err}".split())

    def call(*sites):
        for site in sites:
            with Lake.open(f"{site}/lake", spark) as lake:
                lake.replicate(f"{site}/sales")

    def prices(site):
        return dict(spark.table(tables[site]).collect())

    spark.sql(f"UPDATE {tables['eu']} SET price = 110 WHERE sku = 'desk'")
    assert "has not sent its commits up to version 1" in run(show_lag)
    assert "Table eu/sales/products at site us: This site" in run(wait.replace("30m", "0m"), code=1)
    with ThreadPoolExecutor(1) as pool:
        schedule = pool.submit(call, "eu", "us")
        assert "eu/sales/products us none 0" in run(wait) and prices("us") == {"desk": 110, "chair": 45}
        schedule.result()
    assert json.loads(run("pfspark tables --lake eu/lake --json wait products"))["arrived"]

    spark.sql(f"UPDATE {tables['eu']} SET price = price + 1")
    (tmp_path / "eu").rename(tmp_path / "away")
    assert "unreachable" in run(fail_over)
    spark.sql(f"UPDATE {tables['us']} SET price = 90 WHERE sku = 'desk'")
    assert "Host eu is unreachable" in run("pfspark tables wait --at-most 0m --lake us/lake", code=1)
    call("us")
    (tmp_path / "away").rename(tmp_path / "eu")
    assert "desk 111 eu" in run(come_back) and prices("eu") == prices("us") == {"desk": 90, "chair": 46}
