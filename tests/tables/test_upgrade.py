"""Today's code continues the tables that earlier releases have replicated, also beside those releases.

In `golden_tables`, row 0 has a conflict, row 1 is deleted, and B has added a column. B's last pass has sent row 4, which A has
not pulled. That pass was killed after it had written rows 3 and 6. A has not sent its edit of row 5.

In `golden_schemas`, US was killed after it had appended a click, and has not sent another one. EU has sent a new price and the
deletion of the view, which US has not pulled. It has not sent the deletion of the lamp.

In `golden_holds`, the first copies of `orders` and of `visits`, which has no key, stand in for their records. US was killed after
it had appended a visit. EU holds `rebuilt`, `overwritten` and `dropped`, and has approved the rebuild of `approved` since its
last call. US holds the replacement of `replaced`, in which it has edited row 0.

In `golden_pruned`, EU has deleted four rows of each table, updated the others and pruned the former versions. US has not pulled
any of that. Its manifests have the formats 1 and 2.

In `golden_rebuilt`, EU has dropped `orders` and created it again, and has overwritten `visits`, which has no key. US has not
pulled these two change sets, whose manifests have format 3.
"""

import shutil
from contextlib import contextmanager

import pytest

from pfspark import Lake
from pfspark.lake.syncs import Syncs
from tests.support import golden_holds, golden_pruned, golden_rebuilt, golden_schemas, golden_tables
from tests.support.golden_holds import LARGE, LIMIT, LONG_VALUE
from tests.support.golden_schemas import golden_schema
from tests.support.golden_tables import RELEASE, golden_host, unpack
from tests.support.releases import check_out, earlier_host
from tests.support.selection import only
from tests.support.syncs import held, problems
from tests.support.table_sync import checksums, commits

pytestmark = pytest.mark.data_loss
MERGED = {0: "wins", 2: "wins", 3: "unconfirmed", 4: "not pulled", 5: "not sent", 6: "unconfirmed", 7: "old", 8: "old"}
CONFLICTS = [(0, "loses", "PFS1", False)]
EARLIER_HOST = """
import json, os, runpy, sys
from pathlib import Path

import pfspark
from pfspark.errors import RefusedError
from pfspark.spark.session import open_session

assert Path(pfspark.__file__).is_relative_to(os.getcwd())
with runpy.run_path(sys.argv[1])["golden_host"](open_session(), Path(sys.argv[2]), "paris") as copy:
    for line in sys.stdin:
        copy.sql(*json.loads(line))
        copy.lake.run(flush=True)
        try:
            result = copy.send()
        except RefusedError as error:
            result = str(error)
        print(json.dumps(result), flush=True)
"""
EARLIER_SCHEMA = """
import json, os, runpy, sys
from pathlib import Path

import pfspark
from pfspark.spark.session import open_session

assert Path(pfspark.__file__).is_relative_to(os.getcwd())
with runpy.run_path(sys.argv[1])["golden_schema"](open_session(), Path(sys.argv[2]), "us") as schema:
    for line in sys.stdin:
        schema.sql(*json.loads(line))
        schema.replicate()
        print(json.dumps([schema.contents(), schema.problems]), flush=True)
"""
SIX_OLD = dict.fromkeys(range(6), "old")
SETTLED = {"events": [["click"]] * 4, "products": [["chair", 45], ["desk", 110]]}


def rows(spark, path):
    """Return the rows as text, because Python has no such dates, and NaN differs from itself."""
    return sorted(text for (text,) in spark.sql(f"SELECT string(struct(*)) FROM delta.`{path}`").collect())


@pytest.mark.exhaustive
def test_table_of_an_earlier_release_goes_on_and_sends_nothing_twice(spark, tmp_path):
    """Row 6 would become a conflict if B's edit were not known to follow the unconfirmed write."""
    unpack(tmp_path)
    with golden_host(spark, tmp_path, "redmond") as a, golden_host(spark, tmp_path, "paris") as b:
        b.sql("UPDATE $t SET v = 'upgraded' WHERE id = 6")
        assert b.send() == {"pulled": 1, "known": 7}
        a.lake.run(flush=True)
        assert a.send() == {"pulled": 1, "pushed": 2, "known": 5}
        b.lake.run(flush=True)
        assert b.sync(full=True) == {"pushed": 1, "known": 7}
        assert a.values() == MERGED | {6: "upgraded"} and rows(spark, a.path) == rows(spark, b.path)
        assert a.conflicts() == b.conflicts() == CONFLICTS
        before = commits(tmp_path)
        assert (a.sync(), b.sync(), commits(tmp_path)) == ({"known": 8}, {"known": 8}, before)


@pytest.mark.exhaustive
def test_schema_of_an_earlier_release_goes_on_and_follows_a_rebuild(spark, tmp_path):
    """That release has not recorded that the copy has inherited its NOT NULL."""
    unpack(tmp_path, golden_schemas.ARCHIVE)
    with golden_schema(spark, tmp_path, "eu") as eu, golden_schema(spark, tmp_path, "us") as us:
        assert us.replicate(exclude="products") == {"events": {"rows_sent": 1, "rows_removed": 1}}
        eu.sql("CREATE OR REPLACE TABLE $s.products USING delta AS SELECT sku, nullif(price, 45) AS price FROM $s.products")
        assert eu.replicate() == {"events": {"rows_written": 1}, "products": {"rows_sent": 2}}
        assert us.replicate(tables=["*", "products"]) == {"products": {"rows_written": 2, "rows_removed": 1}}
        assert eu.contents() == us.contents() == SETTLED | {"products": [["chair", None], ["desk", 110]]}


@contextmanager
def hosts_with_holds(spark, root):
    unpack(root, golden_holds.ARCHIVE)
    with golden_schema(spark, root, "eu") as eu, golden_schema(spark, root, "us") as us:
        yield eu, us


def values(site, table):
    return dict(site.spark.table(f"{site.name}.{table}").collect())


def decide(site, **verdicts):
    """Approve or reject what some tables hold."""
    lists = golden_holds.lists(site)
    for table, verdict in verdicts.items():
        getattr(Syncs(site.lake), verdict)(lists[table])


@pytest.mark.integration
def test_first_copy_unconfirmed_write_and_holds_of_an_earlier_release_go_on(spark, tmp_path):
    with hosts_with_holds(spark, tmp_path) as (eu, us):
        eu.sql("UPDATE $s.orders SET v = 'new' WHERE id = 7"), decide(eu, overwritten="reject")
        assert eu.replicate(tables=["orders", "rebuilt", "overwritten"], **LIMIT)["orders"] == {"rows_sent": 1}
        assert us.replicate(tables=["orders", "visits", "replaced"], **LIMIT) == {"orders": {"rows_written": 1}}
        assert (eu.problems.keys(), us.problems.keys()) == ({"rebuilt"}, {"replaced"})
        assert (values(eu, "overwritten"), values(us, "replaced")[0]) == (SIX_OLD, "only here")
        assert spark.table(f"{us.name}.visits").count() == LARGE + 1


@pytest.mark.exhaustive
def test_first_copies_of_an_earlier_release_take_edits_of_both_sites(spark, tmp_path):
    large = {"tables": ["orders", "visits"]}
    with hosts_with_holds(spark, tmp_path) as (eu, us):
        eu.sql("UPDATE $s.orders SET v = 'loses' WHERE id = 1", "DELETE FROM $s.orders WHERE id = 2")
        eu.sql("DELETE FROM $s.visits WHERE id = 1")
        us.sql("UPDATE $s.orders SET v = 'wins' WHERE id IN (1, 3)", "UPDATE $s.visits SET v = 'new' WHERE id = 2")
        assert eu.replicate(**large) == {"orders": {"rows_sent": 1, "deletions_sent": 1}, "visits": {"deletions_sent": 100}}
        assert us.replicate(**large) == {
            "orders": {"rows_sent": 2, "rows_removed": 1, "conflicts": 1},
            "visits": {"rows_sent": 100, "deletions_sent": 100, "rows_removed": 100},
        }
        assert eu.replicate(**large) == {
            "orders": {"rows_written": 2, "conflicts": 1},
            "visits": {"rows_written": 100, "rows_removed": 100},
        }
        for site in eu, us:
            counts = [dict(spark.table(f"{site.name}.{each}").groupBy("v").count().collect()) for each in large["tables"]]
            assert counts == [{LONG_VALUE: LARGE - 3, "wins": 2}, {LONG_VALUE: LARGE - 200, "new": 100, "unconfirmed": 1}]
            assert site.lake.table_conflicts("orders").select("id", "v").collect() == [(1, "loses")]
            assert not site.problems and golden_holds.count_bases(site) == 2
        first, second = (site.replicate(verify=True, **large) for site in (eu, us))
        assert (
            first == second and all(each.keys() == {"checksum"} for each in first.values()) and not (eu.problems or us.problems)
        )


@pytest.mark.exhaustive
@pytest.mark.parametrize("verdict", ["approve", "reject"])
def test_verdict_settles_what_an_earlier_release_has_held(spark, tmp_path, verdict):
    is_approved, small = verdict == "approve", {"exclude": ["orders", "visits"], **LIMIT}
    expected = {
        "rebuilt": {0: "new"} if is_approved else SIX_OLD,
        "overwritten": {0: "new"} if is_approved else SIX_OLD,
        "replaced": dict.fromkeys(range(5), 3) if is_approved else SIX_OLD | {0: "only here"},
        "approved": {0: "new"},
    }
    with hosts_with_holds(spark, tmp_path) as (eu, us):
        decide(eu, rebuilt=verdict, overwritten=verdict, dropped=verdict), decide(us, replaced=verdict)
        eu.replicate(**small), us.replicate(**small), eu.replicate(**small)
        if not is_approved:  # US has reseeded in turn, and only EU has the rows of its rebuild
            decide(eu, replaced="approve"), eu.replicate(**small), us.replicate(**small)
        assert values(us, "dropped") == SIX_OLD and spark.catalog.tableExists(f"{eu.name}.dropped") != is_approved
        for site in eu, us:
            assert {name: values(site, name) for name in expected} == expected
            assert not (site.problems or golden_holds.lists(site))
            site.replicate(verify=True, **small)
            assert not site.problems


@pytest.mark.exhaustive
def test_property_that_only_an_earlier_release_has_copied_is_no_part_of_the_definition(spark, tmp_path):
    """The copy of `tuned` has inherited a platform's property. Its users have set a listed and an unlisted one."""
    with hosts_with_holds(spark, tmp_path) as (eu, us):

        def rebuild(query):
            eu.sql("DROP TABLE $s.tuned"), shutil.rmtree(eu.path / "tuned", ignore_errors=True)
            eu.sql(golden_holds.building("tuned", query))
            return eu.replicate(tables="tuned"), us.replicate(tables="tuned")

        def properties():
            return spark.sql(f"DESCRIBE DETAIL {us.name}.tuned").first()["properties"]

        before = properties()
        assert rebuild(golden_holds.numbered(7)) == ({"tuned": {"rows_sent": 1}}, {"tuned": {"rows_written": 1}})
        assert rebuild(f"SELECT *, 1 AS n FROM ({golden_holds.numbered(7)})")[1] == {"tuned": {"rows_written": 7}}
        assert properties() == before and before.keys() > {"delta.checkpointInterval", "delta.parquet.compression.codec"}


@pytest.mark.integration
@pytest.mark.parametrize("is_rejoined", only(False, among=[False, True]))
def test_tables_of_an_earlier_release_get_equal_checksums_and_recover_without_its_notes(spark, tmp_path, is_rejoined):
    unpack(tmp_path, golden_pruned.ARCHIVE)
    if is_rejoined:
        shutil.rmtree(tmp_path / "us")
        declared = {"profile": "modern", "hosts": {each: {"lake": str(tmp_path / each)} for each in golden_schemas.HOSTS}}
        with Lake.create(tmp_path / "us", spark) as lake:
            lake.apply(declared, host="us", rejoin=True)
    with golden_schema(spark, tmp_path, "eu") as eu, golden_schema(spark, tmp_path, "us") as us:
        us.sql(*(f"INSERT INTO $s.{name} VALUES (10, 'us')" for name in golden_pruned.TABLES))
        for _ in range(4 if is_rejoined else 1):
            us.replicate(), eu.replicate()
        assert eu.problems == us.problems == {} and eu.lake.table_conflicts("orders").isEmpty()
        expected = dict.fromkeys(range(4, 10), "new") | {10: "us"}
        assert all(values(site, name) == expected for site in (eu, us) for name in golden_pruned.TABLES)
        ours, theirs = (checksums(site.lake) for site in (eu, us))
        assert len(ours) == 2 and all(each.is_comparable(theirs[folder]) and each.rows == 7 for folder, each in ours.items())


@pytest.mark.integration
def test_rebuild_and_overwrite_that_an_earlier_release_has_sent_arrive_as_their_difference(spark, tmp_path):
    unpack(tmp_path, golden_rebuilt.ARCHIVE)
    with golden_schema(spark, tmp_path, "us") as us:
        assert us.replicate() == {name: {"rows_written": 1, "rows_removed": 1} for name in golden_rebuilt.TABLES}
        assert us.problems == {}
        for name in golden_rebuilt.TABLES:
            assert sorted(spark.table(f"{us.name}.{name}").collect()) == [*golden_rebuilt.REBUILT.items()]


@pytest.mark.exhaustive
def test_earlier_release_applies_change_sets_of_today_and_refuses_a_reseed(spark, tmp_path):
    unpack(tmp_path)
    table_of_b = tmp_path / "paris_table"
    earlier = earlier_host(check_out(RELEASE, tmp_path / "release"), EARLIER_HOST, golden_tables.__file__, tmp_path)
    with earlier as b_exchanges, golden_host(spark, tmp_path, "redmond") as a:

        def a_exchanges(*statements, **options):
            a.sql(*statements)
            a.lake.run(flush=True)
            return a.send(**options)

        statements = "ALTER TABLE $t ADD COLUMN amount INT", "UPDATE $t SET amount = 7 WHERE id = 7"
        assert a_exchanges(*statements) == {"pulled": 2, "pushed": 1, "known": 5}
        assert b_exchanges("UPDATE $t SET v = 'earlier' WHERE id = 8") == {"pulled": 1, "pushed": 2, "known": 5}

        # A's next change set has no version. It only announces the held deletions.
        batches = len(a.batches())
        assert a_exchanges("DELETE FROM $t WHERE id BETWEEN 2 AND 6", max_delete=1) == {"pushed": 1, "known": 2, "unkept": 5}
        assert len(a.batches()) == batches + 2 and problems(a.lake) == {"held": 5}
        before = commits(table_of_b)
        assert (b_exchanges(), commits(table_of_b)) == ({"known": 8}, before)
        Syncs(a.lake).approve(held(a.lake, a.store)[0])
        assert a_exchanges(max_delete=1) == {"deleted": 5, "known": 3}
        assert b_exchanges() == {"expunged": 5, "known": 3}
        assert a.values() == {0: "wins", 7: "old", 8: "earlier"} and rows(spark, a.path) == rows(spark, table_of_b)
        assert a.conflicts() == CONFLICTS

        before = commits(table_of_b)
        assert a_exchanges("DELETE FROM $t WHERE id = 0", "UPDATE $t SET v = 'reseeded'", reseed=True) == {"pulled": 2}
        assert "cannot be read here. Upgrade pfspark" in b_exchanges() and commits(table_of_b) == before

    with golden_host(spark, tmp_path, "paris") as b:  # the upgrade is the remedy
        assert b.sync() == {"pushed": 2, "expunged": 1} and rows(spark, b.path) == rows(spark, a.path)


@pytest.mark.exhaustive
def test_earlier_release_follows_edits_and_refuses_the_rebuilds_that_it_would_misread(spark, tmp_path):
    """It would take the difference of `products` for all its rows, and add the rebuild of `events` to its own."""
    unpack(tmp_path, golden_schemas.ARCHIVE)
    release = check_out(golden_schemas.RELEASE, tmp_path / "release")
    earlier = earlier_host(release, EARLIER_SCHEMA, golden_schemas.__file__, tmp_path)
    with golden_schema(spark, tmp_path, "eu") as eu:
        with earlier as us_replicates:
            eu.replicate()
            assert us_replicates() == [SETTLED, {}] and eu.replicate() == {"events": {"rows_written": 1}}
            eu.sql("CREATE OR REPLACE TABLE $s.products USING delta AS SELECT * FROM $s.products")
            assert eu.replicate() == {"products": {"rows_sent": 2}} and us_replicates() == [SETTLED, {}]

            eu.sql("DROP TABLE $s.products"), shutil.rmtree(eu.path / "products")
            rebuild = "CREATE OR REPLACE TABLE $s.events USING delta AS SELECT 'new' AS kind"
            eu.sql("CREATE TABLE $s.products USING delta AS VALUES ('desk', 110), ('pen', 2) AS rows(sku, price)", rebuild)
            assert eu.replicate()["products"] == {"rows_sent": 1, "deletions_sent": 1}
            contents, problems = us_replicates(rebuild)
            assert contents == SETTLED | {"events": [["new"]]} and problems.keys() == {"events", "products"}
            assert all("Upgrade pfspark" in each for each in problems.values())

        with golden_schema(spark, tmp_path, "us") as us:  # the upgrade is the remedy
            us.replicate(), eu.replicate()
            assert us.contents() == eu.contents() == {"events": [["new"]], "products": [["desk", 110], ["pen", 2]]}
            assert not (us.problems or eu.problems)
