"""A time zone other than UTC neither stops a copy nor changes what its readers see."""

import pytest

from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import session_setting
from tests.tables.test_rebuilds import copy_all, numbered
from tests.tables.test_unfit_definitions import NIGHT, NOON, define, in_tokyo

pytestmark = pytest.mark.data_loss

DATED = "at TIMESTAMP, day DATE GENERATED ALWAYS AS (CAST(at AS DATE))"


def without_zones(spark):
    return session_setting(spark, "spark.databricks.delta.write.utcTimestampPartitionValues", "false")


def seen_in_tokyo(table):
    with in_tokyo(table.spark):
        return dict(table.spark.sql(f"SELECT id, CAST(at AS STRING) FROM {table.name}").collect())


def insert(table, key, at):
    with in_tokyo(table.spark):
        table.sql(f"INSERT INTO $t (id, at) VALUES ({key}, {at})")


@pytest.mark.integration
def test_partition_without_a_zone_shifts_no_row(spark, hosts, mend):
    eu, us = hosts
    define(eu["t"], "at TIMESTAMP, v STRING", "PARTITIONED BY (at)")
    with without_zones(spark):
        insert(eu["t"], 1, NOON), insert(eu["t"], 2, NOON)
    eu.replicate()
    with in_tokyo(spark):
        mend(eu, "t", "without a time zone", "UPDATE")
    eu.replicate(), us.replicate()
    us["t"].sql("UPDATE $t SET v = 'new' WHERE id = 1"), us.replicate(), eu.replicate()
    assert seen_in_tokyo(eu["t"]) == seen_in_tokyo(us["t"]) == dict.fromkeys((1, 2), "2026-01-05 12:00:00")
    assert (eu.problems, us.problems) == ({}, {})


@pytest.mark.exhaustive
@pytest.mark.parametrize("feature", ["delta.columnMapping.mode = 'name'", "delta.checkpointPolicy = 'v2'"])
def test_zoneless_partition_is_found_in_a_later_commit_and_in_a_checkpoint(spark, hosts, mend, feature):
    eu, us = hosts
    for name in "later", "old":
        define(eu[name], "at TIMESTAMP, local TIMESTAMP_NTZ", "PARTITIONED BY (at, local)")
        eu[name].sql(f"ALTER TABLE $t SET TBLPROPERTIES ({feature}, delta.checkpointInterval = 1)")
        eu[name].sql(f"INSERT INTO $t VALUES (1, {NOON}, {NOON})")
    with without_zones(spark):
        eu["old"].sql(f"INSERT INTO $t VALUES (2, {NIGHT}, {NOON})")
    eu["old"].sql(f"INSERT INTO $t VALUES (3, {NOON}, {NOON})", f"INSERT INTO $t VALUES (4, {NOON}, {NOON})")
    for file in (eu["old"].path / "_delta_log").glob("0" * 19 + "[0-3].*"):
        file.unlink()
    eu.replicate()
    assert eu.problems.keys() == {"old"}
    with without_zones(spark):
        eu["later"].sql(*[f"INSERT INTO $t VALUES ({key}, {NIGHT}, {NOON})" for key in (2, 3)], "OPTIMIZE $t")
    for name in "later", "old":
        eu.replicate()
        mend(eu, name, "without a time zone", "pfspark.partitionTimeZone")
    assert_equal_without_problems(eu, us)


@pytest.mark.exhaustive
def test_copy_is_not_replaced_unasked_if_that_could_lose_rows(hosts):
    eu, us = hosts
    for name in "edited", "emptied":
        define(eu[name], DATED)
        eu[name].sql(f"INSERT INTO $t (id, at) SELECT id, {NOON} FROM ({numbered(0, 20)})")
    copy_all(eu, us)
    insert(us["edited"], 100, NOON), eu["emptied"].sql("DELETE FROM $t")
    insert(eu["edited"], 101, NIGHT), insert(eu["emptied"], 101, NIGHT), eu.replicate()
    before = us.contents()
    us.replicate(direction="receive", max_delete=5)
    assert us.contents() == before and all("in the time zone UTC" in us.problems[each] for each in before)
    assert not us.held()
    for _ in range(2):  # the second call finds the edit sent
        us.replicate(direction="both", max_delete=100)
        assert us.problems.keys() == {"edited"} and us["emptied"].rows() == eu["emptied"].rows()
