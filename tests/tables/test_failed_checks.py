"""A check that cannot be made stops the pass. Databricks is imitated by giving this Spark its answers about policies."""

from uuid import uuid4

import pytest

from pfspark.errors import LakeError, RefusedError
from pfspark.sync.table.applying import confirmation
from pfspark.sync.table.delta import policies
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.names import TableName
from tests.support.table_sync import OLD, at_write

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

NAME = TableName("sales.t", "`main`.`sales`.`t`", None)


def failing(message):
    return f"SELECT raise_error('{message}')"


def answering(spark, monkeypatch, *queries):
    """Return a session on Databricks that runs these queries in place of its next statements."""
    session, remaining = spark.newSession(), iter(queries)
    monkeypatch.setattr(session, "sql", lambda _text: spark.sql(next(remaining)), raising=False)
    monkeypatch.setenv("DATABRICKS_RUNTIME_VERSION", "19.0")
    return session


def test_table_is_refused_if_it_has_policies_or_these_cannot_be_listed(spark, monkeypatch):
    grant = "VALUES ('readers', 'GRANT')"
    session = answering(spark, monkeypatch, grant, f"{grant}, ('hide', 'COLUMN_MASK')", "TABLE denied", failing("503"), grant)
    policies.require_no_policies(session, NAME)
    with pytest.raises(RefusedError, match="has the policies hide\\."):
        policies.require_no_policies(session, NAME)
    for _ in range(2):
        with pytest.raises(RefusedError, match=r"cannot be listed.*Grant READ METADATA"):
            policies.require_no_policies(session, NAME)
    policies.require_no_policies(session, NAME)


@pytest.mark.exhaustive
@pytest.mark.parametrize("answer", ["SHOW EFFECTIVE POLICIES ON TABLE t", failing("[UC_NOT_ENABLED] Not on this cluster")])
def test_platform_without_policies_is_asked_once(spark, monkeypatch, answer):
    session = answering(spark, monkeypatch, answer)
    policies.require_no_policies(session, TableName("t", "`hive_metastore`.`sales`.`t`", None))
    policies.require_no_policies(session, NAME), policies.require_no_policies(session, NAME)


@pytest.mark.exhaustive
def test_nothing_is_sent_until_the_policies_can_be_listed(hosts, spark, monkeypatch):
    eu, us = hosts
    schema, sql = f"spark_catalog.filtered_{uuid4().hex}", type(spark).sql
    spark.sql(f"CREATE SCHEMA {schema}")
    spark.sql(f"CREATE TABLE {schema}.t USING delta TBLPROPERTIES (pfspark.key = 'id') AS SELECT id FROM range(4)")
    eu.lake.replicate(schema, folder="/sales"), us.replicate()
    spark.sql(f"DELETE FROM {schema}.t WHERE id = 0")
    monkeypatch.setattr(policies, "is_databricks", lambda _spark: True)
    monkeypatch.setattr(
        type(spark), "sql", lambda self, text, **named: sql(self, "TABLE denied" if "POLICIES" in text else text, **named)
    )
    [result] = eu.lake.replicate(schema, folder="/sales").values()
    assert "cannot be listed" in result["problem"] and result["problem"].endswith("`.") and us.replicate() == {}
    assert eu.lake.replicate(schema, folder="/sales", policy_exempt=True)["t"]["deletions_sent"] == 1
    spark.sql(f"DROP SCHEMA {schema} CASCADE")


@pytest.mark.exhaustive
def test_only_a_lasting_failure_selects_the_alternative(spark):
    for cause in "FileNotFoundException", "Permission denied", "HttpException: Forbidden":
        assert try_read(spark.sql(failing(cause)).collect, "Comparing all rows") is None
    with pytest.raises(Exception, match="Read timed out"):
        try_read(spark.sql(failing("Read timed out")).collect, "Comparing all rows")


@pytest.mark.exhaustive
def test_write_that_cannot_be_checked_now_is_checked_by_the_next_pass(pair, monkeypatch):
    a, b = pair
    a.sql("UPDATE $t SET v = 'a' WHERE id = 1"), a.send()
    with monkeypatch.context() as patch, pytest.raises(LakeError):
        for check in "is_as_intended", "compare_versions":
            patch.setattr(confirmation, check, lambda *_, **__: b.spark.sql(failing("Permission denied")).collect())
        b.sync(progress=at_write(lambda: b.sql("INSERT INTO $t VALUES (10, 'b')"), after=True))
    assert b.send()["pulled"] == 1 and b.values() == OLD | {1: "a", 10: "b"}
