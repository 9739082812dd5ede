"""A peer in a catalog whose tables allow only what a Delta Share `WITH HISTORY` does: `SELECT`, also `VERSION AS OF`.

No sharing server is involved. Any other statement on the peer's tables goes to a table that does not exist, so Spark refuses it.
"""

import re
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path
from unittest import mock

from pfspark import Lake
from pfspark.lake.record_queries import status_records
from pfspark.spark.runtime.external_session import is_classic
from tests.support.hosts import FEW_ROUNDS, START, TWO, declaration, named
from tests.support.lakes import registered

ALLOWED = re.compile(r"SELECT (?!.*table_changes)|SHOW TABLES ")
PEER = {"redmond": "paris", "paris": "redmond"}


@contextmanager
def shared(spark, schema):
    """Restrict a schema for the duration of the block, and yield the list of refused statements."""
    refused, mention = [], re.compile(rf"\b{schema.rpartition('.')[2]}\b")

    def restrict(owner, method, is_allowed, replacement):
        original = getattr(owner, method)

        def restricted(self, text, *args, **kwargs):
            if mention.search(text) and not is_allowed(text):
                refused.append(text)
                text = replacement
            return original(self, text, *args, **kwargs)

        return mock.patch.object(owner, method, restricted)

    if is_classic(spark):
        statements = type(spark), "sql"
    else:
        from pyspark.sql.connect.plan import SQL

        statements = SQL, "__init__"
    with (
        restrict(*statements, ALLOWED.match, "DESCRIBE HISTORY not_shared.any"),
        restrict(type(spark.read), "table", lambda _: False, "not_shared.any"),  # the change feed
        restrict(type(spark.range(0).write), "saveAsTable", lambda _: False, "not_shared.any"),
    ):
        yield refused


def two_workspaces(spark, root):
    """Connect two new catalog hosts, replicate, backfill a lost message, and run each command that reads peers."""
    declared = declaration(Path(root), TWO, {"/Sales": ["PFS1", "PFS2"]}, **FEW_ROUNDS)
    schemas = {host: f"spark_catalog.workspace_{host}" for host in TWO}
    declared["hosts"] = {host: {"lake": schema} for host, schema in schemas.items()}
    lakes, refused, now = {}, [], START

    @contextmanager
    def at(host):
        with shared(spark, schemas[PEER[host]]) as statements:
            yield lakes[host]
        refused.extend(statements)

    def step(*hosts, disconnected=()):
        nonlocal now
        for host in hosts:
            now += timedelta(minutes=5)
            with at(host) as lake:
                lake.round(now, disconnected=disconnected)

    def post(host, name):
        with at(host) as lake:
            lake.post(TWO[host][0], "/Sales", name.encode(), name=name, at=now)

    def equal_everywhere(host):
        with at(host) as lake:
            [status] = status_records(lake._context)
        assert [peer["error"] for peer in status["peers"]] == [None]
        return status["equal_everywhere"]

    with ExitStack() as stack:
        for host, schema in schemas.items():
            Lake.create(Path(root) / host, spark).close()
            lakes[host] = stack.enter_context(Lake.open(stack.enter_context(registered(spark, Path(root) / host, schema)), spark))
        for host in TWO:
            with at(host) as lake:
                lake.apply(declared, host=host, at=now)
        with at("redmond") as lake:
            assert [each["reachable"] for each in lake.hosts()] == [True, True], "a peer is read before its first round"

        post("redmond", "first")
        step("redmond", "paris", "redmond", "paris")
        post("redmond", "lost")
        step("redmond")
        step("paris", disconnected=["PFS2"])
        post("redmond", "next")
        post("paris", "reply")
        step("redmond", "paris")
        with at("paris") as lake:
            assert [(gap["cn_min"], gap["cn_max"]) for gap in lake.gaps().collect()] == [(2, 2)]
        assert equal_everywhere("redmond") is False
        step("paris", "redmond", "paris")

        for host, [store] in TWO.items():
            assert equal_everywhere(host) is True
            with at(host) as lake:
                items = lake.items(store, "/Sales", bodies=True).select("name", "body").collect()
                assert sorted(map(tuple, items)) == named("first", "lost", "next", "reply")
        with at("paris") as lake:
            checks = [each for each in lake.audit(peers=True) if each["kind"] == "check"]
            assert "peers" in [each["id"] for each in checks] and {each["rows"] for each in checks} == {0}
            lake.publish(Path(root) / "published")
            hosts = spark.sql(f"SELECT host, reachable, error FROM delta.`{root}/published/hosts` ORDER BY host").collect()
            assert [*map(tuple, hosts)] == [("paris", True, None), ("redmond", True, None)]
        with at("redmond") as lake:
            lake.apply({"folders": {"/Support": {"replicas": ["PFS1", "PFS2"]}}}, at=now)
            assert lake.status()["edits"] == 1
        assert equal_everywhere("paris") is False, "the peer has a pending edit"
    assert refused and all(statement.startswith("DESCRIBE HISTORY") for statement in refused), refused
