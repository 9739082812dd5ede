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
TAGS = {
    "catalog_tags(catalog_name, tag_name, tag_value)": "VALUES ('main', 'tier', 'secret'), ('main', 'owner', '')",
    "schema_tags(catalog_name, schema_name, tag_name, tag_value)": "VALUES ('main', 'sales', 'tier', 'open')",
    "table_tags(catalog_name, schema_name, table_name, tag_name, tag_value)": "VALUES ('main', 'sales', 'u', 'tier', 'secret')",
    "column_tags(catalog_name, schema_name, table_name, column_name, tag_name, tag_value)": (
        "VALUES ('main', 'sales', 't', 'mail', 'pii', ''), ('main', 'sales', 'u', 'number', 'card', '')"
    ),
    "columns(table_catalog, table_schema, table_name, column_name)": (
        "VALUES ('main', 'sales', 't', 'id'), ('main', 'sales', 't', 'Mail')"
    ),
}
"""The queries that stand in for the views of the information schema."""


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
    masked = f"{grant}, ('hide', 'COLUMN_MASK')"
    session = answering(spark, monkeypatch, grant, masked, *["TABLE denied"] * 2, failing("503"), grant)
    policies.require_no_policies(session, NAME)
    with pytest.raises(RefusedError, match="has the policies hide, which"):
        policies.require_no_policies(session, NAME)
    for _ in range(2):
        with pytest.raises(RefusedError, match=r"cannot be listed.*Grant READ METADATA"):
            policies.require_no_policies(session, NAME)
    policies.require_no_policies(session, NAME)


def with_policies(spark, monkeypatch, listed, described, tags=TAGS):
    """Return a session on Databricks, and the statements that it runs. Its user is a member of `account users` and `jobs`.

    `described` has the fields of each policy that may be read, by the end of the statement that describes it.
    """
    session, statements = spark.newSession(), []
    sql, views = session.sql, "`main`.`information_schema`."
    common = ", ".join(f"{name} AS ({query})" for name, query in tags.items())

    def answer(text):
        statements.append(text)
        if text.startswith("SHOW EFFECTIVE"):
            return sql(f"VALUES {', '.join(listed)}")
        if text.startswith("DESCRIBE POLICY"):
            fields = described.get(text.removeprefix("DESCRIBE POLICY "))
            return sql(f"VALUES {', '.join(map(repr, fields.items()))}" if fields else "TABLE denied")
        if views in text:
            return sql(f"WITH {common} {text.replace(views, '')}")
        return sql(text.replace("is_account_group_member(", "array_contains(array('account users', 'jobs'), "))

    monkeypatch.setattr(session, "sql", answer, raising=False)
    monkeypatch.setenv("DATABRICKS_RUNTIME_VERSION", "19.0")
    return session, statements


@pytest.mark.exhaustive
def test_inherited_policy_refuses_a_table_only_if_it_may_apply(spark, monkeypatch):
    [(user,)] = spark.sql("SELECT current_user()").collect()
    everyone = {"To Principals": "account users"}
    described = {
        "`other_tag` ON CATALOG `main`": everyone | {"Match Columns": "has_tag('card') AS c", "  On Column": "c"},
        "`overridden` ON SCHEMA `main`.`sales`": everyone | {"When Condition": "has_tag_value('tier', 'secret')"},
        "`other_users` ON METASTORE": {"To Principals": "analysts, a@example.com"},
        "`spares_group` ON TABLE `main`.`sales`.`t`": everyone | {"Except Principals": "admins, jobs"},
        "`spares_user` ON CATALOG `main`": everyone | {"Except Principals": user},
        "`mask` ON CATALOG `main`": everyone | {"When Condition": "has_tag('owner')", "Match Columns": "hasTag('pii') AS c"},
    }
    scopes = {"overridden": "'main', 'sales', NULL", "other_users": "NULL, NULL, NULL", "spares_group": "'main', 'sales', 't'"}

    def check(*names, tags=TAGS, **options):
        listed = [f"('{each}', 'COLUMN_MASK', {scopes.get(each, "'main', NULL, NULL")}, '')" for each in names]
        session, statements = with_policies(spark, monkeypatch, ["('d', 'DENY', 'main', '', '', '')", *listed], described, tags)
        policies.require_no_policies(session, NAME, **options)
        return statements

    assert len(check()) == len(check(is_exempt=True)) == 1
    statements = check("other_tag", "overridden")
    assert sum("information_schema" in each for each in statements) == 1
    for options in {}, {"is_exempt": True}:
        with pytest.raises(RefusedError, match=r"has the policies mask\. They apply"):
            check("mask", "unreadable", **options)
    hidden = {name: f"{query} LIMIT 0" for name, query in TAGS.items()}
    undecided = [(each, TAGS) for each in ("unreadable", "other_users", "spares_group", "spares_user")]
    for name, tags in *undecided, ("other_tag", hidden), ("other_tag", {"denied": "SELECT 1"}):
        with pytest.raises(RefusedError, match=f"has the policies {name}, which may filter or mask it"):
            check(name, tags=tags)
        check(name, tags=tags, is_exempt=True)


@pytest.mark.exhaustive
def test_exemption_covers_no_failure_that_may_pass(spark, monkeypatch):
    timeout = failing("Read timed out")
    session = answering(spark, monkeypatch, "TABLE denied", timeout, "VALUES ('hide', 'ROW_FILTER')", timeout)
    policies.require_no_policies(session, NAME, is_exempt=True)
    for _ in range(2):
        with pytest.raises(Exception, match="Read timed out"):
            policies.require_no_policies(session, NAME, is_exempt=True)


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
