"""A commit is judged by what it did, where its entry in the log says something else."""

import json

import pytest

from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import forget_logs
from tests.tables.test_rebuilds import KEYED, copy_all, numbered

pytestmark = pytest.mark.data_loss

GENERATED = r"\"metadata\":{\"delta.generationExpression\":\"string(id)\"}}]"
"""The end of a logged schema whose last column is generated."""


def log_file(table, name):
    return table.path / "_delta_log" / name


def edit_last_commit(table, edit):
    file = log_file(table, f"{table.version:020}.json")
    actions = [json.loads(each) for each in file.read_text().splitlines()]
    edit(actions[0]["commitInfo"])
    file.write_text("".join(f"{json.dumps(each)}\n" for each in actions))
    file.with_name(f".{file.name}.crc").unlink()
    forget_logs(table.spark)


@pytest.mark.integration
def test_overwrite_that_claims_to_change_no_data_is_sent(spark, hosts):
    eu, us = hosts
    eu["t"].create(numbered(0, 2, " old"), KEYED)
    eu.replicate()
    rows = spark.table(eu["t"].name).selectExpr("id", "trim(v) AS v")
    rows.write.format("delta").mode("overwrite").option("dataChange", "false").save(str(eu["t"].path))
    eu.replicate(), us.replicate()
    assert us["t"].values() == {0: "old", 1: "old"} and (eu.problems, us.problems) == ({}, {})


@pytest.mark.exhaustive
def test_deletions_without_a_logged_predicate_are_no_rival_overwrites(hosts):
    eu, us = hosts
    eu["t"].sql("CREATE TABLE $t USING delta PARTITIONED BY (part) AS SELECT id, id % 3 AS part FROM range(6)")
    copy_all(eu, us)
    for part, site in enumerate(hosts):
        site["t"].sql(f"DELETE FROM $t WHERE part = {part}")
        edit_last_commit(site["t"], lambda info: info["operationParameters"].pop("predicate"))
    assert_equal_without_problems(eu, us)
    assert eu["t"].rows() == [(2, 2), (5, 2)]


@pytest.mark.exhaustive
def test_outdated_compacted_log_supplies_no_schema(hosts):
    eu, us = hosts
    eu["t"].sql(
        "CREATE TABLE $t (id INT, v STRING) USING delta TBLPROPERTIES (delta.checkpointInterval = 1)",
        "ALTER TABLE $t ALTER COLUMN v COMMENT 'old'",
        "INSERT INTO $t VALUES (1, 'a')",
    )
    outdated = log_file(eu["t"], f"{0:020}.json").read_text().replace(r"\"metadata\":{}}]", GENERATED)
    for each in (*(f"{version:020}.json" for version in (0, 1)), f"{2:020}.crc"):
        log_file(eu["t"], each).unlink()
    assert "generationExpression" in outdated
    log_file(eu["t"], f"{0:020}.{0:020}.compacted.json").write_text(outdated)
    forget_logs(eu["t"].spark)
    copy_all(eu, us)
    us["t"].sql("INSERT INTO $t VALUES (2, 'b')")
    assert us["t"].values() == {1: "a", 2: "b"}
