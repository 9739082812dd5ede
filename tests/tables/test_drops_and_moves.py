"""Tables that are dropped, moved or replaced by views, and schemas that are absent or share a folder."""

import json
import shutil
from uuid import uuid4

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from pfspark.errors import RefusedError
from pfspark.lake.syncs import Syncs
from tests.support.schemas import schemas, settle
from tests.support.table_sync import FEED, OLD, Copy, forget_logs
from tests.support.thresholds import at_any_size

pytestmark = pytest.mark.data_loss

KEYED = FEED | {"pfspark.key": "id"}
ROWS = "SELECT int(id), 'old' AS v FROM range(0, 3, 1, 1)"


@pytest.mark.integration
@at_any_size
def test_former_table_neither_returns_nor_is_replaced_and_a_moved_one_keeps_its_edits(hosts, tmp_path, run):
    eu, us = hosts
    eu["former"].create(ROWS, KEYED), eu["moved"].create(ROWS, KEYED)
    eu.replicate(), us.replicate()
    eu.drop("former"), eu.replicate()
    eu.decide(former="approve"), eu.replicate()

    development = shutil.copytree(us.path, tmp_path / "development" / "sales")
    with pytest.raises(RefusedError, match="give this one another --folder"):
        us.lake.replicate(development)
    us["moved"].sql("UPDATE $t SET v = 'unsent' WHERE id = 1", "DELETE FROM $t WHERE id = 2")
    away = us["former"].path.rename(tmp_path / "away")
    us["moved"].path.rename(us.path / "Moved"), forget_logs(us["moved"].spark)
    assert us.replicate() == {"moved": {"rows_sent": 1, "deletions_sent": 1}}
    away.rename(us["former"].path), forget_logs(us["moved"].spark)
    assert (us.replicate(), us.problems) == ({}, {})

    eu["former"].create("SELECT 'unrelated' AS name")
    assert eu.replicate() == {"former": {"rows_sent": 1}, "moved": {"rows_written": 1, "rows_removed": 1}}
    assert (us.replicate(), us.held(), len(us["former"].rows())) == ({}, {"former": ["the former table"]}, 3)
    us.lake.close()
    [entry] = map(
        json.loads, run("syncs", "held", "--json", "--lake", us.lake._context.where, stderr="holds the replacement").splitlines()
    )
    run("syncs", "approve", entry["list"], "--lake", us.lake._context.where, stderr="Approved the replacement of a dropped table")


@pytest.mark.exhaustive
def test_unapproved_rebuild_that_succeeds_a_drop_takes_no_rows_from_a_third_site(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["t"].create(ROWS, KEYED)
        eu.replicate(), us.replicate(), asia.replicate()
        eu.rebuild("t", "SELECT 7 AS id, 'new' AS v", KEYED), us.drop("t")
        eu.replicate(max_delete=1), us.replicate()
        assert eu.held() == {"t": ["the rebuilt table"]}
        us.decide(t="approve"), settle(us, eu, asia, max_delete=1)
        assert eu["t"].rows() == us["t"].rows() == [(7, "new")]
        assert (asia.held(), len(asia["t"].rows())) == ({"t": ["the former table"]}, 3)


@pytest.mark.exhaustive
def test_site_that_has_missed_a_drop_keeps_the_former_table_until_it_decides(spark, tmp_path):
    """EU brings its dropped table back from a backup. That does not replicate, unlike the new table that follows it."""
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["t"].create(ROWS, KEYED)
        eu.replicate(), us.replicate(), asia.replicate()
        backup = eu["t"].path.rename(tmp_path / "backup")
        eu.replicate(), eu.decide(t="approve"), eu.replicate(), asia.replicate()
        backup.rename(eu["t"].path), asia.drop("t"), forget_logs(spark)
        assert (eu.replicate(), eu.problems, asia.replicate(), asia.problems) == ({}, {}, {}, {})
        for value in "first", "second":
            eu.rebuild("t", f"SELECT 7 AS id, '{value}' AS v", KEYED), eu.replicate()
        assert (asia.replicate(), us.replicate(), us.held()) == ({"t": {"rows_written": 1}}, {}, {"t": ["the former table"]})
        us.decide(t="approve")
        assert (
            us.replicate() == {"t": {"rows_written": 1, "rows_removed": 3}} and eu.contents() == us.contents() == asia.contents()
        )


@pytest.mark.exhaustive
def test_absent_schema_is_no_drop_and_a_moved_one_keeps_its_records(hosts, tmp_path):
    eu, us = hosts
    for name in "edited", "rebuilt", "held":
        eu[name].create(ROWS, KEYED)
    eu.replicate(), us.replicate()
    (
        eu["edited"].sql("UPDATE $t SET v = 'unsent' WHERE id = 1", "DELETE FROM $t WHERE id = 2"),
        eu["held"].sql("DELETE FROM $t WHERE id > 0"),
    )
    eu.replicate(tables="held", max_delete=1)
    us["new"].create(ROWS, KEYED), us.replicate()
    moved = shutil.copytree(eu.path, tmp_path / "moved" / "sales", copy_function=shutil.copy)
    shutil.rmtree(eu.path)
    assert (eu.replicate(), eu.held().keys(), eu.path.exists()) == ({}, {"held"}, False)
    assert eu.problems.keys() == {"edited", "rebuilt", "held", "new"} and "does not exist" in eu.failed_check()
    with pytest.raises(RefusedError, match="give this one another --folder"):
        eu.lake.replicate(tmp_path / "unrelated" / "sales")

    eu.path = moved
    eu.rebuild("rebuilt", "SELECT 1 AS id, 'new' AS w", KEYED)
    assert eu.replicate(max_delete=1) == {"edited": {"rows_sent": 1, "deletions_sent": 1}, "new": {"rows_written": 3}}
    eu.decide(held="approve", rebuilt="approve"), eu.replicate(max_delete=1), us.replicate()
    assert eu.contents() == us.contents() and not (eu.failed_check() or us.failed_check() or us.problems)
    assert {each["target"].partition("/sales/")[0] for each in Syncs(eu.lake).status()} == {f"`delta`.`file:{moved.parent}"}


@pytest.mark.exhaustive
def test_single_table_keeps_its_records_when_it_is_moved_but_not_when_it_is_copied(pair, tmp_path):
    a, b = pair
    b.sql("UPDATE $t SET v = 'unsent' WHERE id = 1", "DELETE FROM $t WHERE id = 2")
    moved = Copy(b.lake, "B", b.path.rename(tmp_path / "moved"))
    assert (moved.send(), a.sync()) == ({"pulled": 1, "deleted": 1, "known": 8}, {"pushed": 1, "expunged": 1, "known": 8})
    copied = Copy(b.lake, "B", shutil.copytree(moved.path, tmp_path / "copied"))
    moved.sql("DELETE FROM $t WHERE id = 3")
    assert (copied.sync(), moved.sync()) == ({"known": 9}, {"deleted": 1, "known": 8}) and a.values()[1] != OLD[1]


@pytest.mark.exhaustive
def test_view_that_takes_the_name_of_a_table_is_a_drop(hosts, spark):
    """This runs on tables of the catalog, of which one is also rebuilt with another partitioning."""
    eu, us = hosts
    names = {each: f"spark_catalog.views_{uuid4().hex}" for each in hosts}

    def call(site):
        results = site.lake.replicate(names[site], folder="/sales")
        return {name: each["problem"] for name, each in results.items() if each["problem"]}

    def sql(site, statement):
        return spark.sql(statement.replace("$s", names[site]))

    sql(eu, "CREATE SCHEMA $s"), sql(eu, f"CREATE TABLE $s.model USING delta AS {ROWS}")
    sql(eu, f"CREATE TABLE $s.daily USING delta PARTITIONED BY (v) AS {ROWS}")
    assert (call(eu), call(us)) == ({}, {})
    sql(eu, "DROP TABLE $s.model"), sql(eu, f"CREATE VIEW $s.model AS {ROWS}"), sql(eu, "DROP TABLE $s.daily")
    sql(eu, "CREATE TABLE $s.daily USING delta PARTITIONED BY (day) AS SELECT 1 AS day, 'new' AS v, 5 AS id")
    assert "was dropped" in call(eu)["model"] and eu.held() == {"model": ["the whole table"]}
    eu.decide(model="reject")
    assert "is a view" in call(eu)["model"] and eu.held() == {"model": ["the whole table"]}
    eu.decide(model="approve")
    assert (call(eu), call(eu), call(us), sql(us, "TABLE $s.model").count()) == ({}, {}, {}, 3)
    assert sql(us, "TABLE $s.daily").collect() == sql(eu, "TABLE $s.daily").collect()
    assert sql(us, "DESCRIBE DETAIL $s.daily").first()["partitionColumns"] == ["day"]

    sql(eu, "DROP VIEW $s.model"), sql(eu, f"CREATE TABLE $s.model USING delta AS {ROWS} LIMIT 1")
    assert call(eu) == {} and call(us).keys() == {"model"}
    us.decide(model="approve")
    assert (call(us), sql(us, "TABLE $s.model").count(), eu.failed_check(), us.failed_check()) == ({}, 1, "", "")
    for site in hosts:
        sql(site, "DROP SCHEMA $s CASCADE")


@pytest.mark.exhaustive
def test_every_directory_is_replicated_or_named_and_every_problem_is_recorded(hosts, tmp_path, caplog):
    eu, us = hosts
    eu.path.mkdir(parents=True)
    for name in "_raw_users", "x[1]", "a:b", "t${x}", "Twice", "twice", "salaries", ".hidden", "spaced":
        write_deltalake(tmp_path / "new", pa.table({{"spaced": "Order Id", "salaries": "pay"}.get(name, "id"): [1]}))
        (tmp_path / "new").rename(eu.path / name)
    (eu.path / "_dlt_loads").mkdir(), (eu.path / "_dlt_loads" / "1.jsonl").write_text("{}")
    for _ in range(2):
        eu.replicate(exclude=["sales.salaries", "tmp_*"])
    assert eu.problems.keys() == {"twice", "t${x}"} and "Spark would replace ${x}" in eu.problems["t${x}"]
    [problem] = eu.status()["sales"]["problems"]
    assert problem["count"] == 2 and eu.failed_check()
    skipped = (f"Skipping {eu.path / name}." for name in ("_dlt_loads", ".hidden"))
    for text in *skipped, "excluded pattern sales.salaries", "excluded pattern tmp_*":
        assert caplog.text.count(text) == 1, text
    assert us.replicate() == {name: {"rows_written": 1} for name in ("_raw_users", "x[1]", "a:b", "spaced")} and not us.problems
    assert caplog.text.count("spaced gets column mapping") == 1

    eu.drop("Twice"), eu.drop("t${x}"), eu["x[1]"].sql("INSERT INTO $t VALUES (2)")
    settle(eu, us, exclude="salaries")
    assert not (eu.failed_check() or us.failed_check()) and us["x[1]"].rows() == [(1,), (2,)]
