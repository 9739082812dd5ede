"""`replicate` keeps the schemas of several hosts equal, including their new, rebuilt and dropped tables."""

import json
import logging
from contextlib import ExitStack
from datetime import timedelta

import pytest

from pfspark import Lake
from pfspark.errors import OtherWriterError, RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from pfspark.spark import connect
from pfspark.storage.rounds import round_commit
from pfspark.sync.control.watch import Rounds
from pfspark.sync.replicate import call, schema_sync
from pfspark.sync.table.delta import layouts
from tests.support.clocks import clock_ahead
from tests.support.schemas import schemas, settle
from tests.support.syncs import Killed, held, watching
from tests.support.table_sync import MAPPING, commits
from tests.support.thresholds import at_any_size

KEYS = {"products": "sku"}
PRODUCTS = """
    CREATE TABLE $t (
        sku STRING NOT NULL COMMENT 'it\\'s the key', region STRING, price INT DEFAULT 7,
        doubled INT GENERATED ALWAYS AS (2 * price), number BIGINT GENERATED ALWAYS AS IDENTITY
    ) USING delta PARTITIONED BY (region) COMMENT 'for sale'
    TBLPROPERTIES (delta.feature.allowColumnDefaults = 'supported', delta.logRetentionDuration = 'interval 50 days')"""


@pytest.mark.integration
@pytest.mark.data_loss
@at_any_size
def test_schema_is_copied_with_its_layout_and_follows_edits_rebuilds_and_drops(hosts, tmp_path, caplog, monkeypatch):
    eu, us = hosts
    eu["products"].sql(PRODUCTS, "ALTER TABLE $t ADD CONSTRAINT positive CHECK (price > 0)")
    eu["products"].sql("INSERT INTO $t (sku, region, price) VALUES ('desk', 'EU', 120), ('lamp', 'US', 15)")
    eu["events"].create("SELECT 'click' AS kind FROM range(0, 3, 1, 1)")
    eu["empty"].sql("CREATE TABLE $t (id INT) USING delta CLUSTER BY (id) TBLPROPERTIES (pfspark.key = 'id')")
    eu["tmp_1"].create("SELECT 1 AS id")
    (eu.path / "notes").mkdir()
    options = {"keys": KEYS, "exclude": "tmp_*"}
    assert eu.replicate(**options) == {"products": {"rows_sent": 2}, "events": {"rows_sent": 3}}
    assert us.replicate() == {"products": {"rows_written": 2}, "events": {"rows_written": 3}}
    assert us.contents() == {name: rows for name, rows in eu.contents().items() if name != "tmp_1"}
    assert not (eu.problems or us.problems) and caplog.text.count("has no key") == 1

    detail, copy = us["products"].detail(), us["products"]
    assert (detail["partitionColumns"], detail["description"], us["empty"].detail()["clusteringColumns"]) == (
        ["region"],
        "for sale",
        ["id"],
    )
    assert {"delta.constraints.positive": "price > 0", "delta.logRetentionDuration": "interval 50 days"}.items() <= detail[
        "properties"
    ].items()
    sku = copy.spark.table(copy.name).schema["sku"]
    assert (sku.nullable, sku.metadata) == (False, {"comment": "it's the key"})
    copy.sql("INSERT INTO $t (sku, region, number) VALUES ('pen', 'US', 100)")
    assert ("pen", "US", 7, 14, 100) in copy.rows()

    eu.drop("events")
    eu["events"].create("SELECT 'view' AS type FROM range(0, 2, 1, 1)")
    eu.drop("empty")
    assert us.replicate() == {"products": {"rows_sent": 1}}
    assert eu.replicate(**options) == {"events": {"rows_sent": 2}}
    assert "GENERATED ALWAYS AS IDENTITY" in eu.problems["products"] and "was dropped" in eu.problems["empty"]
    assert eu.status()["products"]["lag_s"] > 0 and any("products" in each for each in eu.lake.overdue(timedelta(0)))
    Syncs(eu.lake).approve(held(eu.lake, "eu")[0])
    eu.replicate(**options)
    assert us.replicate() == {"events": {"rows_written": 2, "rows_removed": 3}} and us.contents()["events"] == [("view",)] * 2

    statements, describe_all = [], connect.describe_all
    monkeypatch.setattr(connect, "describe_all", lambda *args: statements.extend(args[1]) or describe_all(*args))
    before = commits(tmp_path)
    assert (us.replicate(), us.problems, commits(tmp_path), len(statements)) == ({}, {}, before, 3)
    assert (caplog.text.count("can be dropped"), caplog.text.count(f"Skipping {eu.path}/notes"), us.contents()["empty"]) == (
        1,
        1,
        [],
    )
    facts = us.status()["products"]
    assert (facts["rows"], facts["conflicts"], facts["lag_s"], eu.status().keys()) == (3, 0, 0, {"sales", "products", "events"})


@pytest.mark.integration
@pytest.mark.data_loss
@at_any_size
def test_sites_that_start_at_once_pair_their_rows_and_verify_finds_a_hidden_change(hosts, run):
    eu, us = hosts
    for each in hosts:
        each["log"].create(f"SELECT explode(array('same', 'same', '{each.host}')) AS v")
    with eu.sites.unreachable("us"):
        eu.replicate()
    with eu.sites.unreachable("eu"):
        us.replicate()
    settle(us, eu)
    [joining] = (each for each in hosts if each.held())
    assert "would overwrite 0 rows here, remove 0, add 1, and send 1" in joining.problems["log"]
    joining.decide(log="approve"), settle(us, eu)
    assert eu.contents() == us.contents() == {"log": [("eu",), ("same",), ("same",), ("us",)]}
    assert eu["log"].conflicts("v") == [] and us.status().keys() == {"sales", "log"}

    checksum = eu.replicate(verify=True)["log"]["checksum"]
    assert us.replicate(verify=True) == {"log": {"checksum": checksum}} and us.status()["log"]["checksum"] == checksum
    us["log"].alter_file("v", "evil")
    us["log"].sql("INSERT INTO $t VALUES ('pending')")
    us.lake.close()
    record = json.loads(
        run("replicate", str(us.path), "--verify", "--json", "--lake", us.lake._context.where, code=3, stderr="1 table: log")
    )
    assert record["differing"] == 2 and "1 extra row (v=evil); 1 missing row (v=" in record["problem"]
    assert ("evil",) in us["log"].rows()


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_rebuild_is_refused_if_it_loses_most_rows_or_another_site_writes(hosts):
    eu, us = hosts
    for name in "nightly", "shared", "dropped":
        eu[name].create("SELECT int(id), 'old' AS v FROM range(0, 4, 1, 1)")
    options = {"keys": dict.fromkeys(("nightly", "shared", "dropped"), "id"), "max_delete": 1}
    eu.replicate(**options), us.replicate()
    us["shared"].sql("UPDATE $t SET v = 'us' WHERE id = 0")
    us.replicate()
    for name, rows in ("nightly", 1), ("shared", 4):
        eu.drop(name), eu[name].create(f"SELECT int(id), 'new' AS w FROM range(0, {rows}, 1, 1)")
    us.drop("dropped")
    assert (
        eu.replicate(**options) == {} and "has lost 3 of 4 rows" in eu.problems["nightly"] and "--reseed" in eu.problems["shared"]
    )
    eu["nightly"].sql("INSERT INTO $t VALUES (1, 'new'), (2, 'new')")
    assert eu.replicate(**options) == {"nightly": {"rows_sent": 3}}
    assert us.replicate() == {"nightly": {"rows_written": 3, "rows_removed": 1}} and us.problems.keys() == {"dropped"}
    Syncs(us.lake).reject(held(us.lake, "us")[0])
    eu["nightly"].sql(MAPPING, "ALTER TABLE $t RENAME COLUMN w TO x")
    assert eu.replicate(tables="shared", reseed=True) == {"shared": {"rows_sent": 4}}
    assert eu.replicate(**options) == {"nightly": {"rows_sent": 3}}
    assert us.replicate() == {"nightly": {"rows_written": 3}, "dropped": {"rows_written": 4}} and us.problems.keys() == {"shared"}
    assert us.status()["shared"]["lag_s"] > 0

    eu.drop("dropped"), eu.replicate()
    Syncs(eu.lake).approve(held(eu.lake, "eu")[0]), Syncs(us.lake).approve(held(us.lake, "us")[0])
    eu.replicate(), us.replicate()
    eu["dropped"].create("SELECT 'again' AS v")
    settle(eu, us)
    assert us.held() == {"dropped": ["the former table"]}
    us.decide(dropped="approve"), us.replicate()
    assert eu.contents() == us.contents() and us.contents()["dropped"] == [("again",)] and not (eu.problems or us.problems)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_copy_of_a_superseded_folder_brings_no_deleted_row_back(spark, tmp_path):
    """EU and US create the table at once. Asia copies that of US, which then deletes a row, and moves to the folder of EU."""
    with schemas(spark, tmp_path, "eu", "us", "asia") as (eu, us, asia):
        eu["products"].create("SELECT 'eu' AS sku"), us["products"].create("SELECT explode(array('us', 'deleted')) AS sku")
        with eu.sites.unreachable("us", "asia"):
            eu.replicate(keys=KEYS)
        with eu.sites.unreachable("eu"):
            us.replicate(keys=KEYS), asia.replicate()
        assert asia.contents() == {"products": [("deleted",), ("us",)]}
        us["products"].sql("DELETE FROM $t WHERE sku = 'deleted'")
        settle(us, asia, eu)
        assert eu.contents() == us.contents() == asia.contents() == {"products": [("eu",), ("us",)]}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_site_waits_for_the_first_rows_and_a_rebuilt_lake_takes_no_table_back(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", backfill_timeouts_remote=["1s", "1h", "1h"]) as (eu, us):
        eu["log"].create("SELECT 'same' AS v"), us["log"].create("SELECT 'same' AS v")
        eu["Dropped"].create("SELECT 'old' AS v"), eu["nightly"].create("SELECT 'monday' AS v")
        eu.replicate(keys={"log": "misspelled"})
        assert [each["rows"] for each in eu.status().values() if each["problems"]] == [None]
        assert us.replicate(direction="pull") == {} and us.problems.keys() == {"log"} and "--no-wait" in us.problems["log"]

        eu.drop("Dropped")
        assert eu.replicate() == {"log": {"rows_sent": 1}} and "was dropped" in eu.problems["dropped"]
        Syncs(eu.lake).approve(held(eu.lake, "eu")[0])
        eu.replicate(), us.replicate(direction="both")
        assert eu.contents() == us.contents() == {"log": [("same",)], "nightly": [("monday",)]}

        eu.sites.destroy("eu"), eu.sites.init("eu", rejoin=True)
        eu.drop("nightly"), eu["nightly"].create("SELECT 'tuesday' AS v"), eu["dropped"].create("SELECT 'new' AS v")
        settle(eu, us)
        assert eu.problems.keys() == {"nightly"} and "--reseed" in eu.problems["nightly"]
        eu.replicate(tables="nightly", reseed=True), us.replicate()
        assert eu.contents() == us.contents() == {"log": [("same",)], "nightly": [("tuesday",)], "dropped": [("new",)]}


@pytest.mark.exhaustive
def test_facts_reach_the_commands_the_metrics_the_report_and_a_publication(hosts, run, tmp_path):
    eu, us = hosts
    eu["products"].create("SELECT 'desk' AS sku, 1 AS price")
    assert eu.replicate(keys=KEYS, dry_run=True) == {"products": {"rows_sent": 1}} and eu.status() == {}
    eu.replicate(keys=KEYS), us.replicate()
    us["products"].sql("UPDATE $t SET price = 2"), eu["products"].sql("UPDATE $t SET price = 3")
    eu.replicate(), us.lake.run(flush=True), us.lake.close()
    lake, target = ("--lake", us.lake._context.where), tmp_path / "published"

    def published(*columns):
        us.lake.publish(target)
        return us.lake._context.tables.spark.read.format("delta").load(str(target / "tables")).selectExpr(*columns).collect()

    assert published("rows", "conflicts", "lag_since is not null", "problem") == [(1, 0, True, None)]
    assert not us.lake.publish(target)["new"]
    run("status", "--check", "--max-age", "1h", *lake)
    with clock_ahead(timedelta(hours=3)):
        run("status", "--check", "--max-age", "2h", *lake, code=3, stderr="overdue")
        overdue = "\n".join(us.lake.overdue(timedelta(hours=2)))
        assert "the table lacks a change that is 3h" in overdue and "`replicate` has not run for 3h" in overdue
    assert "products" in run("replicate", str(us.path), "--no-rounds", *lake, stderr="1 new conflict")
    assert published("conflicts", "lag_since") == [(1, None)]
    assert "1 row, 1 conflict, lag none" in " ".join(run("syncs", "list", *lake).split())
    gauges = {each["name"]: each["value"] for each in map(json.loads, run("metrics", "--json", *lake).splitlines())}
    assert [gauges[f"pfspark_table_{name}"] for name in ("rows", "conflicts", "lag_seconds")] == [1, 1, 0]
    run("report", str(tmp_path / "report.html"), *lake, stderr="report.html")
    assert "Replicated tables" in (tmp_path / "report.html").read_text()

    copy = us["products"]
    assert copy.sync(verify=True) == {"known": 1}
    copy.alter_file("sku", "sofa")
    assert copy.sync(verify=True)["differing"] == 2 and "sku=desk; sku=sofa" in copy.notices[0]
    Syncs(us.lake).forget(us.status()["sales"]["sync"])
    assert us.status() == {}


@pytest.mark.exhaustive
def test_bad_arguments_and_foreign_names_are_reported(copies, run, tmp_path, caplog):
    """The lake is in the directory of the tables, and has several stores."""
    a, _, _ = copies
    lake, other = a.lake, tmp_path / "other"
    for options, message in [
        ({}, "stores A, B, C. Name one with --store"),
        ({"store": "A", "reseed": True}, "Name the tables with --table"),
        ({"store": "A", "verify": True, "watch": True}, "only compares"),
        ({"store": "A", "folder": "A:1"}, "Specify a path"),
    ]:
        with pytest.raises(UsageError, match=message):
            lake.replicate(tmp_path, **options)
    run("replicate", str(tmp_path), "--key", "a", "--lake", lake._context.where, code=2, stderr="Use TABLE=COLUMN")
    a.spark.range(1).write.parquet(str(tmp_path / "plain"))
    for name in "Twice", "twice":
        a.spark.range(1).write.format("delta").save(str(tmp_path / name))
    with caplog.at_level(logging.WARNING):
        results = lake.replicate(tmp_path, store="A", folder="/Shared", keys={"a": "di", "b": "id"})
    assert "no key column 'di'" in results["a"]["problem"] and "letter case" in results["twice"]["problem"]
    assert all(
        each in caplog.text
        for each in (f"Skipping {tmp_path}/lake", f"Skipping {tmp_path}/plain", "has no table b to give a key")
    )

    lake.replicate(tmp_path, store="A", folder="/Shared", keys={"a": "id"})
    a.spark.range(1).write.parquet(str(other / "a"))
    assert "not a Delta table" in lake.replicate(other, store="B", folder="/Shared")["a"]["problem"]
    assert lake.replicate(f"file://{tmp_path / 'new'}", store="C", folder="/Shared")["a"]["rows_written"] == 10


@pytest.mark.exhaustive
def test_what_this_spark_cannot_create_is_reported(copies, monkeypatch):
    a, b, _ = copies
    a.sql("ALTER TABLE $t ADD CONSTRAINT known CHECK (id >= 0)")

    def with_unknown_parts(table, read_layout=layouts.read_layout):
        layout = read_layout(table)
        columns = {"v": {"default": "'x') USING parquet --", "comment": "kept"}}
        return layout.model_validate(
            layout.model_dump() | {"properties": layout.properties | {"delta.targetFileSize": "1gb"}, "columns": columns}
        )

    monkeypatch.setattr(layouts, "read_layout", with_unknown_parts)
    a.send(key="id")
    assert (
        b.sync() == {"pushed": 10, "unkept": 2}
        and "without the default of v" in b.notices[0]
        and "targetFileSize" in b.notices[1]
    )
    assert "delta.constraints.known" in b.detail()["properties"] and b.sync() == {"known": 10}


@pytest.mark.integration
@pytest.mark.data_loss
def test_call_beside_another_writer_sends_its_changes_or_fails(hosts, spark, tmp_path, monkeypatch):
    """The call for `hr` runs inside one for `sales`, and a third writer takes the lake between its pass and its last flush."""
    eu, _ = hosts
    spark.range(1).write.format("delta").save(str(tmp_path / "hr/people"))
    eu.lake.folder_create("eu", "/pending", ["eu"])  # so that the first flush takes the writer lock
    make_call, postpone = schema_sync.make_call, Rounds._postpone
    with Lake.open(eu.lake._context.where, spark) as other, ExitStack() as third:

        def call_and_lock(*args):
            result = make_call(*args)
            third.enter_context(other._context.tables.writing())
            return result

        def replicate_hr(*args):
            with monkeypatch.context() as patch:
                patch.setattr(schema_sync, "make_call", call_and_lock)
                patch.setattr(Rounds, "_postpone", lambda *args: (postpone(*args), third.close()))
                assert other.replicate(tmp_path / "hr")["people"]["rows_sent"] == 1
            assert other.status()["edits"] == 0 and not other._context.runner.head().has_unsent("main")
            raise Killed

        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr(schema_sync, "make_call", replicate_hr)
            eu.replicate()

        eu.lake.folder_create("eu", "/later", ["eu"])
        monkeypatch.setattr(round_commit, "MAX_WAIT", timedelta(0))
        with eu.lake._context.tables.writing(), pytest.raises(OtherWriterError, match=r"has not finished.*--no-rounds"):
            other.replicate(tmp_path / "hr")


@pytest.mark.exhaustive
def test_watch_follows_new_tables_and_makes_a_requested_reseed(hosts, monkeypatch):
    eu, us = hosts
    monkeypatch.setattr(schema_sync, "MIN_PAUSE_S", 0)
    monkeypatch.setattr(call, "GROUP", 1)
    eu["products"].create("SELECT 'desk' AS sku")
    eu.replicate(keys=KEYS)
    with watching(us.lake, lambda lake: lake.replicate(us.path, watch=True)) as until:
        until(lambda: us.status().get("products", {}).get("rows"))
        us["Events"].create("SELECT 'click' AS kind")
        until(lambda: eu.replicate() == {"events": {"rows_written": 1}})
        with pytest.raises(OtherWriterError):
            us.replicate()
        assert us.replicate(tables="*", reseed=True) == {"products": {"rows_sent": 1}, "events": {"rows_sent": 1}}
        assert all(each["watching"] and not each["problems"] for each in us.status().values())
    assert [each["problem"] for record in us.status().values() for each in record["problems"]] == ["stopped"]


@pytest.mark.exhaustive
def test_repair_that_a_watch_leaves_unfinished_names_each_remaining_table(hosts, mend, monkeypatch):
    eu, _ = hosts
    for name in "abc":
        eu[name].create("SELECT 0 AS id", {"pfspark.key": "id"})
    eu.replicate()
    answers = {"a": {"/sales/a": {"pulled": 1}}, "c": None}

    def stop_during_b(store, *_):
        if store.root_path == "/sales/b":
            raise RefusedError("The running sync has stopped.")
        return answers[store.root_path[-1]]

    with monkeypatch.context() as patch:
        patch.setattr(schema_sync, "delegate_reset", stop_during_b)
        assert eu.replicate(tables="*", reseed=True) == {"a": {"rows_sent": 1}}
    assert [*eu.problems] == ["b", "c"] and all(f"--table {name} --reseed" in eu.problems[name] for name in "bc")
    assert mend(eu, "c", "has stopped before its turn").out.split()[-6:] == ["c", "1", "0", "0", "0", "0"]
