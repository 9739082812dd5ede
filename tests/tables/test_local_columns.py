"""The columns that a site's file does not list stay out of every lake, and keep their values."""

import json
from datetime import timedelta

import pytest
from delta.tables import DeltaTable, IdentityGenerator
from pyspark.sql.types import StructType

from pfspark.model.constants import ROW_BATCH
from pfspark.query.syncs import sync_health
from pfspark.sync.table.delta.details import replicated_properties
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.view import TableView
from tests.support.clocks import clock_ahead
from tests.support.failures import Snapshot, rejoin
from tests.support.lake_contents import in_any_file, in_bodies
from tests.support.schemas import settle
from tests.support.table_sync import FEED, MAPPING

pytestmark = pytest.mark.data_loss

SECRET = "s3cr3t"
"""Starts every value of a local column, and every text in its definition."""
DEFAULT = f"{SECRET} default"
PROPERTIES = "TBLPROPERTIES (delta.enableChangeDataFeed = true, delta.feature.allowColumnDefaults = 'supported')"


def declare(*sites, columns=("id", "v"), key="id", **settings):
    table = {"columns": columns and [*columns], "key": key, **settings}
    for each in sites:
        each.declare(tables={"t": {name: value for name, value in table.items() if value is not None}}, prune=True)


def create_source(site, rows=4):
    """Create a table whose local columns have values, a comment, a default, a constraint, statistics and partitions."""
    site["t"].sql(
        f"""CREATE TABLE $t (id INT, Tax STRING NOT NULL DEFAULT '{DEFAULT}' COMMENT '{SECRET} comment', V STRING, extra STRING,
        area STRING) USING delta PARTITIONED BY (area) {PROPERTIES}""",
        f"ALTER TABLE $t ADD CONSTRAINT known CHECK (tax != '{SECRET} check' AND v != 'refused')",
        f"INSERT INTO $t SELECT id, '{SECRET} ' || id, 'listed', 'leaving ' || id, '{SECRET}' || id % 2 FROM range({rows})",
    )
    return {each: f"{SECRET} {each}" for each in range(rows)}


def add_notes(site):
    """Give a copy a local column of its own, and return its values."""
    site["t"].sql("ALTER TABLE $t ADD COLUMN note STRING", f"UPDATE $t SET note = '{SECRET} note ' || id")
    return site["t"].values("note")


def in_lakes(sites, *texts):
    return {(each.host, text): file for each in sites for text, file in in_any_file(each.sites.path(each.host), texts).items()}


def assert_private(*sites):
    """The search must find a value of a listed column in each lake, and nothing of a local one."""
    assert in_lakes(sites, "listed", SECRET).keys() == {(each.host, "listed") for each in sites}, in_lakes(sites, SECRET)


def assert_agree(*sites, columns=("id", "v")):
    settle(*sites)
    assert [each.problems for each in sites] == [{}] * len(sites)
    assert all(each["t"].rows(*columns) == sites[0]["t"].rows(*columns) for each in sites)


def names(site):
    return [each.lower() for each in site["t"].spark.table(site["t"].name).columns]


def facts(site):
    [table] = (each.table for each in sync_health.read(site.lake._context.tables.snapshot()) if each.table)
    return table


def assert_refused(site, cause, **options):
    """A call must have a problem, and leave the table and the replicated rows as they are."""
    before = site["t"].version
    assert site.replicate(**options) == {} and cause in site.problems["t"], site.problems
    assert site["t"].version == before


@pytest.mark.parametrize(
    ("expression", "is_kept"),
    [
        ("id > 0", True), ("year(at) > 2000 AND `id` < 9", True), ("address.city != 'year'", True), ("id > year", False),
        ("id > `YEAR`", False), ('id > "year"', False), ("id > added_since", False), ("id > 0 -- year", False),
    ],
)  # fmt: skip
def test_constraint_is_stored_only_if_it_certainly_reads_listed_columns(expression, is_kept):
    schema = StructType().add("id", "integer").add("at", "date").add("address", StructType().add("city", "string"))
    properties = {"delta.constraints.c": expression, "delta.dataSkippingStatsColumns": "`year`, ID,address.city"}
    kept = replicated_properties(properties, schema, ["Year"])
    assert kept.pop("delta.dataSkippingStatsColumns") == "ID,address.city" and bool(kept) == is_kept


@pytest.mark.integration
def test_local_columns_enter_no_lake_and_keep_their_values(hosts):
    eu, us = hosts
    declare(eu, us)
    taxes = create_source(eu)
    eu.replicate(), us.replicate()
    assert names(us) == ["id", "v"] and facts(eu).local_columns == ["Tax", "extra", "area"]
    assert {json.loads(each[ROW_BATCH])["format"] for each in us["t"].batches()} == {5}
    notes = add_notes(us)
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id = 0", f"INSERT INTO $t VALUES (9, 'new', '{SECRET} new')")
    eu["t"].sql(f"UPDATE $t SET extra = '{SECRET} edit' WHERE id = 0")
    assert us.replicate() == {"t": {"rows_sent": 2}} and eu.replicate() == {"t": {"rows_written": 2}}
    assert eu["t"].values("tax") == taxes | {9: DEFAULT} and eu["t"].values("extra")[0] == f"{SECRET} edit"
    us["t"].sql("UPDATE $t SET v = 'discarded' WHERE id = 1")
    us.replicate(tables=["t"], refill=True)
    assert us["t"].values() == eu["t"].values() and us["t"].values("note") == notes | {9: f"{SECRET} new"}
    assert_private(eu, us)


@pytest.mark.exhaustive
@pytest.mark.parametrize("size", ["large"], indirect=True)
def test_local_columns_through_the_life_of_a_table(hosts, size):
    eu, us = hosts
    declare(eu, us, columns=("id", "v", "extra"))
    taxes = create_source(eu, rows=24)
    eu.replicate(), us.replicate()
    notes = add_notes(us)

    def check(columns=("id", "v", "extra")):
        assert_agree(eu, us, columns=columns)
        assert eu["t"].values("tax") == taxes and us["t"].values("note") == notes
        assert_private(eu, us)

    # A rebuild with another type replaces the copy.
    eu["t"].sql(
        f"""CREATE OR REPLACE TABLE $t USING delta PARTITIONED BY (area) {PROPERTIES}
        AS SELECT bigint(id) AS id, tax, v, extra, area FROM $t WHERE id < 23""",
        f"ALTER TABLE $t ALTER COLUMN tax SET DEFAULT '{DEFAULT}'",
        f"ALTER TABLE $t ADD CONSTRAINT known CHECK (tax != '{SECRET} check' AND v != 'refused')",
    )
    del taxes[23], notes[23]
    check()

    # Edits at both sites, and a conflict.
    eu["t"].sql("UPDATE $t SET v = 'eu' WHERE id IN (0, 1)", "DELETE FROM $t WHERE id = 22")
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id IN (1, 2)", "INSERT INTO $t (id, v) VALUES (30, 'new')")
    del taxes[22], notes[22]
    taxes[30], notes[30] = DEFAULT, None
    eu.replicate(), us.replicate(), eu.replicate()
    assert eu["t"].conflicts() == [(1, "eu", "eu", False)]
    eu.lake.settle_conflicts("t", keep="loser")

    # A constraint on a local column refuses a row.
    us["t"].sql("UPDATE $t SET v = 'refused' WHERE id = 3"), us.replicate(), eu.replicate()
    assert "DELTA_VIOLATE_CONSTRAINT_WITH_VALUES" in eu.problems["t"]
    us["t"].sql("UPDATE $t SET v = 'accepted' WHERE id = 3"), us.replicate()
    check()
    assert us["t"].values()[1] == "eu"

    # A verification finds damage, and a refill repairs it.
    us["t"].alter_file("v", "x", compression="zstd", write_statistics=False)
    assert us.replicate(verify=True)["t"]["differing"] == 1
    us.replicate(tables=["t"], refill=True), eu.replicate(tables=["t"], refill=True)
    assert "differing" not in us.replicate(verify=True)["t"]
    check()

    for site in (us, eu):
        site["t"].sql(f"UPDATE $t SET v = 'reseed of {site.host}' WHERE id = 4"), site.replicate(tables=["t"], reseed=True)
        check()

    # A restore of the lake, and a rejoin.
    snapshot = Snapshot(eu)
    eu["t"].sql("UPDATE $t SET v = 'after the backup' WHERE id = 5"), eu.replicate(), us.replicate()
    snapshot.restore_lake(), settle(eu, us)
    rejoin(us, keeps_tables=True), declare(us, columns=("id", "v", "extra")), settle(us, eu)
    check()
    assert us["t"].values()[5] == "after the backup"

    declare(eu, us)
    check(columns=("id", "v"))
    assert names(us) == ["id", "v", "note"] and eu["t"].values("extra")[0] == "leaving 0"


@pytest.mark.exhaustive
@pytest.mark.parametrize("first", ["source", "copy"])
def test_new_list_is_a_rebuild_whichever_site_applies_it_first(hosts, first):
    eu, us = hosts
    eu["t"].create("SELECT int(id), 'listed' AS v, 'leaving' AS extra FROM range(3)", FEED | {"pfspark.key": "id"})
    eu["t"].sql("ALTER TABLE $t ADD CONSTRAINT filled CHECK (extra != '')")
    eu.replicate(), us.replicate()
    early, late = (eu, us) if first == "source" else (us, eu)
    declare(early)
    early["t"].sql(f"ALTER TABLE $t ADD COLUMN own_{early.host} STRING", f"UPDATE $t SET own_{early.host} = '{SECRET}'")
    eu.replicate()
    if first == "source":  # its file has no list yet
        us["t"].sql("ALTER TABLE $t ADD COLUMN own_us STRING", f"UPDATE $t SET own_us = '{SECRET}'")
        assert_refused(us, "Apply the same file at all sites", tables=["t"], reseed=True)
    assert_refused(us, "Apply the same file at all sites")
    assert_refused(us, "Apply the same file at all sites", tables=["t"], refill=True)
    declare(late)
    eu["t"].sql(f"UPDATE $t SET extra = '{SECRET}'")
    assert_agree(eu, us)
    assert us["t"].rows() == [(each, "listed", SECRET) for each in range(3)] and names(us) == ["id", "v", "own_us"]
    assert {*eu["t"].values("extra").values()} == {SECRET}
    assert_private(eu, us)
    assert all(in_bodies(each.sites.path(each.host), ["leaving"]) for each in hosts)
    for day in range(20, 80, 20):  # the days pass only for pfspark, so the files of earlier versions stay
        with clock_ahead(timedelta(days=day)):
            for each in hosts:
                each.replicate(), each.lake.maintain()
    assert not any(in_bodies(each.sites.path(each.host), ["leaving"]) for each in hosts)


@pytest.mark.exhaustive
def test_wider_list_replaces_no_local_values_unasked(hosts):
    eu, us = hosts
    declare(eu, us)
    eu["t"].create("SELECT int(id), 'listed' AS v, 'eu' AS note, 'eu' AS extra FROM range(3)")
    eu.replicate(), us.replicate()
    notes = add_notes(us)
    declare(eu, us, columns=("id", "v", "extra")), eu.replicate(), us.replicate()
    assert us.problems == {} and us["t"].values("note") == notes and us["t"].values("extra") == eu["t"].values("extra")
    # An edit of a column that then leaves the list is a row that only this site has, and makes the column stay.
    us["t"].sql(f"UPDATE $t SET extra = '{SECRET}' WHERE id = 0")
    declare(eu, us), eu.replicate()
    assert_refused(us, "lacks changes made here")
    us.decide(t="approve"), us.replicate()
    assert us["t"].values("extra")[0] == SECRET and us["t"].values("note") == notes
    declare(eu, us, columns=None), eu.replicate()
    assert_refused(us, "its own columns (note, extra)")
    us.decide(t="approve")
    assert_agree(us, eu, columns=("id", "v", "note", "extra"))
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_list_must_suit_the_table_and_its_key(hosts):
    eu, us = hosts
    eu["t"].create(f"SELECT int(id), 'listed' AS v, 1 AS n, '{SECRET}' AS tax FROM range(3)").sql(MAPPING)
    declare(eu, us, key=None)
    assert_refused(eu, "only one site may write it")
    eu["t"].sql("ALTER TABLE $t SET TBLPROPERTIES (pfspark.key = 'tax')")
    assert_refused(eu, "do not list tax")
    declare(eu, us, columns=("id", "v", "n"))
    eu.replicate(), us.replicate()
    eu["t"].sql("ALTER TABLE $t ADD COLUMN added STRING", f"UPDATE $t SET added = '{SECRET}'", "ALTER TABLE $t DROP COLUMN tax")
    batches = eu["t"].batches()
    assert eu.replicate() == {} and eu.problems == {} and eu["t"].batches() == batches
    eu["t"].sql("ALTER TABLE $t DROP COLUMN n")
    assert_refused(eu, "lacks the column n")
    assert_refused(eu, "lacks the column n", tables=["t"], reseed=True)
    declare(eu, us), eu.replicate(), us.replicate()
    assert names(us) == ["id", "v"]
    us["t"].sql("UPDATE $t SET v = 'us' WHERE id = 0"), us.replicate(), eu.replicate()
    declare(eu, us, columns=("id",))
    assert_refused(eu, "only if no other site has written rows")
    eu.replicate(tables=["t"], reseed=True), us.replicate()
    assert us.problems == {} and us["t"].values()[0] == eu["t"].values()[0] == "us"
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_rows_without_a_key_keep_their_local_values(hosts):
    eu, us = hosts
    declare(eu, us, columns=("v",), key=False, writers=["eu"])
    eu["t"].create(f"SELECT int(id), IF(id < 3, 'listed', 'other') AS v, '{SECRET}' AS tax FROM range(4)")
    eu.replicate(), us.replicate()
    us["t"].sql("ALTER TABLE $t ADD COLUMN note STRING", f"UPDATE $t SET note = '{SECRET}'")
    eu["t"].sql(f"UPDATE $t SET tax = '{SECRET} 2'")
    assert eu.replicate() == {}
    eu["t"].sql("DELETE FROM $t WHERE id = 0", "INSERT INTO $t VALUES (9, 'new', '')"), eu.replicate(), us.replicate()
    expected = [("listed", SECRET), ("listed", SECRET), ("new", None), ("other", SECRET)]
    assert us["t"].rows() == expected and us.problems == {}
    us.replicate(tables=["t"], refill=True)
    assert us["t"].rows() == expected and us.problems == {}
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_new_schema_keeps_the_definition_of_local_columns(hosts):
    eu, us = hosts
    declare(eu, us)
    us["t"].create("SELECT int(id), 'listed' AS v FROM range(4)"), us.replicate()
    taxes = create_source(eu)
    eu.replicate()
    us.rebuild("t", "SELECT id, 'listed' AS v FROM range(1, 5)"), us.replicate(), eu.replicate()
    del taxes[0]
    assert eu.problems == {} and eu["t"].values("tax") == taxes | {4: DEFAULT}
    assert names(eu) == ["id", "tax", "v", "extra", "area"] and eu["t"].detail().partitionColumns == ["area"]
    assert eu["t"].spark.table(eu["t"].name).schema["Tax"].metadata["comment"] == f"{SECRET} comment"
    eu["t"].sql("INSERT INTO $t (id, v) VALUES (5, 'new')")
    assert eu["t"].values("tax")[5] == DEFAULT
    for tax in "NULL", f"'{SECRET} check'":
        with pytest.raises(Exception, match="CONSTRAINT"):
            eu["t"].sql(f"INSERT INTO $t (id, v, tax) VALUES (6, 'new', {tax})")
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_what_cannot_keep_local_values_is_refused(hosts, mend):
    eu, us = hosts
    declare(eu, us)
    eu["t"].sql(
        "CREATE TABLE $t (id INT, v STRING, tax STRING NOT NULL) USING delta",
        f"INSERT INTO $t VALUES (0, 'listed', '{SECRET}'), (1, 'listed', '{SECRET}')",
    )
    eu.replicate(), us.replicate()
    us["t"].sql("INSERT INTO $t VALUES (2, 'new')"), us.replicate()
    assert_refused(eu, "its local column tax is NOT NULL and has no default")
    mend(eu, "t", "has no default"), eu.replicate()
    assert eu["t"].values("tax") == {0: SECRET, 1: SECRET, 2: None}
    eu["t"].sql(f"INSERT INTO $t VALUES (1, 'listed', '{SECRET} 2')")
    assert_refused(eu, "several of its rows have the same key", tables=["t"], refill=True)
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_local_columns_that_delta_generates(hosts):
    eu, us = hosts
    declare(eu, us)
    for site, generator in (eu, f"'{SECRET} ' || v"), (us, IdentityGenerator()):
        table = DeltaTable.create(site["t"].spark).location(str(site["t"].path)).addColumn("id", "INT").addColumn("v", "STRING")
        table.addColumn("own", "STRING" if site is eu else "BIGINT", generatedAlwaysAs=generator).execute()
    eu["t"].sql("INSERT INTO $t (id, v) VALUES (0, 'listed'), (1, 'listed')"), eu.replicate(), us.replicate()
    numbers = us["t"].values("own")
    eu["t"].sql("UPDATE $t SET v = 'new' WHERE id = 0"), eu.replicate(), us.replicate()
    assert us["t"].values() == {0: "new", 1: "listed"} and us["t"].values("own") == numbers
    assert_refused(us, "own is an identity column", tables=["t"], refill=True)
    eu["t"].sql("UPDATE $t SET v = 'discarded'"), eu.replicate(tables=["t"], refill=True)
    assert eu.problems == {} and eu["t"].values("own") == {0: f"{SECRET} new", 1: f"{SECRET} listed"}
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_failed_read_does_not_store_the_path_of_a_local_partition(hosts):
    eu, us = hosts
    declare(eu, us)
    create_source(eu)
    eu.replicate(), us.replicate()
    for file in eu["t"].path.glob(f"area={SECRET}0/*.parquet"):
        file.unlink()
    for options in {"verify": True}, {"tables": ["t"], "reseed": True}, {"tables": ["t"], "refill": True}:
        eu.replicate(**options)
        assert "FAILED_READ_FILE" in eu.problems["t"] and SECRET not in eu.problems["t"]
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_later_edit_of_a_local_column_wins_no_conflict(hosts):
    eu, us = hosts
    declare(eu, us)
    create_source(eu)
    eu.replicate(), us.replicate()
    eu["t"].sql("UPDATE $t SET v = 'earlier' WHERE id = 0")
    us["t"].sql("UPDATE $t SET v = 'later' WHERE id < 2")
    eu["t"].sql(f"UPDATE $t SET extra = '{SECRET}'")
    eu.replicate(), us.replicate()
    assert us["t"].conflicts() == [(0, "earlier", "eu", False)] and us["t"].values()[1] == "later"


@pytest.mark.exhaustive
def test_mapped_and_clustered_copy_keeps_its_local_columns_when_the_list_changes(hosts):
    eu, us = hosts
    declare(eu, us, columns=("id", "v", "extra"))
    us["t"].sql(
        """CREATE TABLE $t (id INT NOT NULL, `my note` VARCHAR(12), v STRING, extra STRING, tags MAP<STRING, INT>) USING delta
        CLUSTER BY (`my note`) TBLPROPERTIES (delta.columnMapping.mode = 'name', delta.enableChangeDataFeed = true)"""
    )
    create_source(eu)
    eu.replicate(), us.replicate()
    us["t"].sql(f"UPDATE $t SET `my note` = '{SECRET}' || id, tags = map('{SECRET}', id)")
    local, [clustering] = us["t"].rows("id", "`my note`", "tags"), us["t"].detail().clusteringColumns
    for columns in ("id", "v"), ("id", "v", "extra"):
        declare(eu, us, columns=columns), eu.replicate(), us.replicate()
        assert us.problems == {} and {*names(us)} == {*columns, "my note", "tags"}
        assert us["t"].rows("id", "`my note`", "tags") == local and us["t"].detail().clusteringColumns == [clustering]
        with pytest.raises(Exception, match="EXCEED"):
            us["t"].sql("UPDATE $t SET `my note` = repeat('x', 13)")
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_update_without_a_key_discards_no_local_value_unasked(hosts, mend):
    eu, us = hosts
    declare(eu, us, columns=("v",), key=False, writers=["eu"])
    eu["t"].create("SELECT string(id) AS v FROM range(2)"), eu.replicate(), us.replicate()
    us["t"].sql("ALTER TABLE $t ADD COLUMN note STRING", "UPDATE $t SET note = 'kept'"), us.replicate()
    eu["t"].sql("UPDATE $t SET v = 'new' WHERE v = '0'"), eu.replicate()
    assert_refused(us, "cannot keep the values")
    mend(us, "t", "cannot keep the values", "--refill")
    assert us["t"].rows() == [("1", "kept"), ("new", None)]


@pytest.mark.exhaustive
def test_new_list_keeps_a_column_that_was_never_sent_and_follows_the_switched_writer(hosts, mend):
    eu, us = hosts
    declare(eu, us, columns=None, writers=["eu"])
    eu["t"].create("SELECT int(id), 'listed' AS v, 'leaving' AS extra FROM range(2)"), eu.replicate(), us.replicate()
    notes = add_notes(us)
    us.replicate()
    declare(eu, us, columns=("id", "v", "extra"), writers=["eu"])
    eu.replicate(), us.replicate(tables="t", refill=True)
    assert us["t"].values("note") == notes
    declare(eu, us, writers=["us"])
    assert_refused(eu, "When a writer has sent the table")
    us.replicate(), mend(us, "t", "A new list is a rebuild", "--reseed")
    assert_agree(us, eu)
    assert us["t"].values("note") == notes and eu["t"].values("extra") == dict.fromkeys(notes, "leaving")
    assert_private(eu, us)


@pytest.mark.exhaustive
def test_local_time_partition_counts_for_the_check_of_the_time_zone(hosts, spark):
    eu, _ = hosts
    eu["t"].sql("CREATE TABLE $t (id INT, v STRING, at TIMESTAMP) USING delta PARTITIONED BY (at)")
    assert TableView.find(spark, TableName("t", eu["t"].name, str(eu["t"].path)).with_columns(["id", "v"])).time_partitions
