"""Today's code continues the tables of version 0.4.0, also beside a site that still runs it with Delta 4.4.

In `golden_last_release`, each table began at EU with six old rows. All calls of EU had a `max_delete` of 2, and its later ones
excluded `salaries` and `forked`. All calls of US named their tables, which never included its `drafts`.

| Table | State |
|---|---|
| `deleted`, `deleted_log` | EU holds its deletion of five rows. The second has no key. |
| `approved` | Likewise, but EU has approved it since its last call. |
| `arriving` | EU holds the deletion of five rows by US. |
| `overwritten`, `rebuilt`, `dropped` | EU holds that. The first two have one new row. |
| `repaired` | EU holds the loss of rows 0 and 1 with their file. |
| `doubled` | It has no key. Both sites have updated row 1, and hold the other's update. |
| `replaced` | US has updated row 0 of its five numbers, and holds their replacement with strings. |
| `former` | EU has dropped it, and created another one. US holds its replacement. |
| `first` | US holds its first pass, over its own rows 5 and 6. |
| `forked` | US has sent rows 0 and 1 in two histories, and withdrawn the second in format 4. EU has applied only the first. |
| `conflicting` | The update of row 1 by US has won against that of EU. |
| `unconfirmed` | It has no key. US was killed after it had appended row 6. |
| `coded` | Its constraint uses `split_part`. EU has sent row 0, which US has not pulled. |
| `listed` | Likewise, in format 5, and US has not sent row 1. Each site has a local column. |
| `one_way` | Likewise, and only EU is a writer, but users of US have updated row 1. |
"""

import json
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime

import pytest

from tests.support.golden_holds import KEYED, lists, numbered
from tests.support.golden_last_release import ARCHIVE, HELD_AT_EU, HELD_AT_US, RELEASE, SECRET, TABLES, formats
from tests.support.golden_schemas import HOSTS, golden_schema
from tests.support.golden_tables import unpack
from tests.support.hosts import Sites
from tests.support.lake_contents import in_any_file
from tests.support.releases import check_out, earlier_host, find_python, virtual_environment
from tests.support.schemas import Schema
from tests.support.table_sync import checksums, forget_logs
from tests.tables.test_refused_constraints import as_delta_4_4
from tests.tables.test_upgrade import SIX_OLD, decide

pytestmark = pytest.mark.data_loss

EARLIER_SITE = """
import json, os, sys
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path

import pfspark
from pfspark.spark.session import open_session
from tests.support.hosts import Sites
from tests.support.schemas import Schema

assert Path(pfspark.__file__).is_relative_to(os.getcwd()) and version("delta-spark") == "4.4.0"
with Sites(open_session(), json.loads(sys.argv[1]), datetime.now(UTC)) as sites:
    sites.init("us")
    site = Schema(sites, "us")
    for line in sys.stdin:
        for table, statement in json.loads(line):
            site[table].sql(statement)
        print(json.dumps([site.replicate(), site.problems]), flush=True)
"""
NO_ERASURE = {"erase_within": False}
"""The archive is over a year old, so the erasure of most of its tables would be overdue."""
ARRIVED = {
    "forked": SIX_OLD | {0: "first", 1: "second"},
    "conflicting": SIX_OLD | {0: "eu", 1: "us"},
    "unconfirmed": SIX_OLD | {6: "once"},
    "coded": SIX_OLD | {0: "sent"},
    "listed": SIX_OLD | {0: "sent", 1: "unsent"},
    "approved": {0: "old"},
}
"""The rows with which both sites end, without a further verdict."""
AFTER_VERDICT = {
    "approve": {
        **{name: {0: "old"} for name in ("deleted", "deleted_log", "arriving")},
        **{name: {0: "new"} for name in ("overwritten", "rebuilt", "former")},
        "repaired": dict.fromkeys(range(2, 6), "old"),
        "doubled": [(1, "eu"), *(SIX_OLD | {0: "eu", 1: "us"}).items()],
        "replaced": dict.fromkeys(range(5), "new"),
        "first": SIX_OLD | {6: "us"},
    },
    "reject": {
        **dict.fromkeys(("deleted", "deleted_log", "arriving", "overwritten", "rebuilt", "former", "repaired"), SIX_OLD),
        "doubled": SIX_OLD | {0: "eu", 1: "us"},
        "replaced": dict.fromkeys(range(5), 3) | {0: 9},
        "dropped": SIX_OLD,
    },
}


@contextmanager
def upgraded_hosts(spark, root):
    unpack(root, ARCHIVE)
    with ExitStack() as stack:
        with as_delta_4_4(spark):  # the catalogs had the tables before the upgrade, and Delta 4.5 would not register `coded`
            hosts = [stack.enter_context(golden_schema(spark, root, each)) for each in HOSTS]
        yield hosts


def assert_rows(site, **expected):
    """Compare lists of rows, in which one that has arrived twice shows."""
    found = {name: sorted(site.spark.table(f"{site.name}.{name}").select("id", "v").collect()) for name in expected}
    assert found == {name: sorted(rows.items() if isinstance(rows, dict) else rows) for name, rows in expected.items()}


def assert_local_values_stay(eu, us):
    for site, host, column in (eu, "eu", "tax"), (us, "us", "note"):
        local = site.spark.table(f"{site.name}.listed").drop("v")
        assert local.columns == ["id", column] and sorted(local.collect()) == [(id, f"{SECRET} {host} {id}") for id in range(6)]
        assert not in_any_file(site.path.with_name(host), {SECRET})


def all_but(*tables):
    return sorted({*TABLES} - {*tables})


@pytest.mark.integration
def test_holds_stay_changes_arrive_once_and_local_values_stay(spark, tmp_path):
    """Neither call names a table or has a `max_delete`, so both depend on the stored limits."""
    with upgraded_hosts(spark, tmp_path) as (eu, us):
        before = lists(eu), lists(us)
        counts = us.replicate(exclude=all_but("listed", "unconfirmed", "former"), **NO_ERASURE)
        assert counts == {"listed": {"rows_sent": 1, "rows_written": 1}}
        assert eu.replicate(exclude=all_but("listed", "forked", "deleted")).keys() == {"listed", "forked"}
        assert (eu.problems.keys(), us.problems.keys()) == ({"deleted"}, {"former", "drafts"})
        assert "--table" in us.problems["drafts"] and (lists(eu), lists(us)) == before
        assert_rows(eu, listed=ARRIVED["listed"], forked=ARRIVED["forked"])
        assert_rows(us, listed=ARRIVED["listed"], unconfirmed=ARRIVED["unconfirmed"], former=SIX_OLD)
        assert_local_values_stay(eu, us)


@pytest.mark.exhaustive
@pytest.mark.parametrize("verdict", AFTER_VERDICT)
def test_every_hold_stays_until_a_verdict_settles_it(spark, tmp_path, verdict):
    is_approved, expected = verdict == "approve", ARRIVED | AFTER_VERDICT[verdict]
    with upgraded_hosts(spark, tmp_path) as (eu, us):
        assert 4 in formats(eu, "forked") and formats(eu, "listed") == {5}
        at_eu, at_us = lists(eu), lists(us)
        assert eu.replicate(**NO_ERASURE).keys() == {"forked", "approved"}
        assert us.replicate() == {
            "listed": {"rows_sent": 1, "rows_written": 1},
            "one_way": {"rows_written": 1},
            "coded": {"rows_written": 1},
            "approved": {"rows_removed": 5},
        }
        assert (lists(eu), lists(us)) == ({name: at_eu[name] for name in HELD_AT_EU}, at_us)
        announced = {"deleted", "deleted_log", "overwritten", "repaired"}
        assert (eu.problems.keys(), us.problems.keys()) == (HELD_AT_EU, HELD_AT_US | announced | {"one_way", "coded", "drafts"})
        assert "goes on without the constraint coded" in us.problems["coded"]

        # If both sites rejected the updates of `doubled`, each would replace the other's table.
        decide(eu, **dict.fromkeys(HELD_AT_EU if is_approved else HELD_AT_EU - {"doubled"}, verdict))
        decide(us, **dict.fromkeys(HELD_AT_US, verdict))
        eu.replicate(), us.replicate(), eu.replicate()
        if is_approved:
            assert_rows(us, dropped=SIX_OLD)
            assert not spark.catalog.tableExists(f"{eu.name}.dropped")
        else:  # US has reseeded, and EU holds that in turn
            decide(eu, **dict.fromkeys(HELD_AT_US & lists(eu).keys(), "approve")), eu.replicate()
            assert_rows(eu, first=SIX_OLD), assert_rows(us, first={5: "us", 6: "us"})
        assert (eu.problems, us.problems.keys(), lists(eu), lists(us)) == ({}, {"one_way", "drafts"}, {}, {})
        assert_rows(eu, **expected, one_way=SIX_OLD | {0: "sent"})
        assert_rows(us, **expected, one_way=SIX_OLD | {0: "sent", 1: "unsent"})
        assert_local_values_stay(eu, us)
        for site in eu, us:
            assert site.lake.table_conflicts("conflicting").select("id", "v").collect() == [(1, "eu")]


@pytest.mark.older_spark
def test_site_with_the_last_release_and_its_delta_takes_part_and_is_upgraded(spark, tmp_path):
    if (base := find_python("3.12", "3.13", "3.14")) is None:
        pytest.skip("That release needs Python 3.12, 3.13 or 3.14.")
    release = check_out(RELEASE, tmp_path / "release")
    python = virtual_environment(tmp_path / "venv", base, "-c", release / "conf/constraints.txt", f"{release}[local]", "pytest")
    declared = {"profile": "modern", "hosts": {each: {"lake": str(tmp_path / each)} for each in HOSTS}}

    def building(query, verb="CREATE"):
        return f"{verb} TABLE $t USING delta TBLPROPERTIES ({KEYED}) AS {query}"

    def editing(host, updated, deleted, inserted):
        return (
            f"UPDATE $t SET v = '{host}' WHERE id IN (0, {updated})",
            f"DELETE FROM $t WHERE id = {deleted}",
            f"INSERT INTO $t VALUES ({inserted}, '{host}')",
        )

    with Sites(spark, declared, datetime.now(UTC)) as sites:
        sites.init("eu")
        eu, us = (Schema(sites, each) for each in HOSTS)
        with earlier_host(release, EARLIER_SITE, json.dumps(declared), python=python) as us_replicates:
            assert us_replicates(("of_us", building(numbered(3)))) == [{"of_us": {"rows_sent": 3}}, {}]
            eu["orders"].sql(building(numbered(6))), eu["log"].create(numbered(3))
            assert eu.replicate() == {"orders": {"rows_sent": 6}, "log": {"rows_sent": 3}, "of_us": {"rows_written": 3}}
            assert us_replicates() == [{"orders": {"rows_written": 6}, "log": {"rows_written": 3}}, {}]

            eu["orders"].sql(*editing("eu", 1, 2, 6)), eu.rebuild("log", "SELECT 1L AS id, 7 AS v", keeps_log=True)
            assert eu.replicate() == {"orders": {"rows_sent": 3, "deletions_sent": 1}, "log": {"rows_sent": 1}}
            rebuild = "of_us", building("SELECT 1 AS id, 8 AS v", "CREATE OR REPLACE")
            counts, problems = us_replicates(*(("orders", each) for each in editing("us", 3, 4, 7)), rebuild)
            assert (counts["orders"]["conflicts"], problems) == (1, {})
            eu.replicate()
            assert us_replicates() == [{}, {}] and not eu.problems

        forget_logs(spark)
        orders = [(0, "us"), (1, "eu"), (3, "us"), (5, "old"), (6, "eu"), (7, "us")]
        assert eu.contents() == us.contents() == {"orders": orders, "log": [(1, 7)], "of_us": [(1, 8)]}
        ours, theirs = (checksums(site.lake) for site in (eu, us))
        assert len(ours) == 3 and all(each.is_comparable(theirs[folder]) for folder, each in ours.items())
        assert not any(each.contradicts(theirs[folder]) for folder, each in ours.items())

        us["orders"].sql("DELETE FROM $t WHERE id = 7"), eu["log"].sql("INSERT INTO $t VALUES (2, 9)")
        assert us.replicate() == {"orders": {"deletions_sent": 1}}
        assert eu.replicate() == {"orders": {"rows_removed": 1}, "log": {"rows_sent": 1}}
        assert us.replicate() == {"log": {"rows_written": 1}} and not (eu.problems or us.problems)
        assert eu.contents() == us.contents()
        assert eu["orders"].conflicts() == us["orders"].conflicts() == [(0, "eu", "eu", False)]
