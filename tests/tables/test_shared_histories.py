"""The tables of a call share the query for their histories, without sharing its failures or acting on an outdated result."""

import pytest

from pfspark.spark import connect
from pfspark.sync.replicate import member
from tests.support.schemas import assert_equal_without_problems
from tests.tables.test_rebuilds import KEYED, copy_all, numbered

pytestmark = pytest.mark.exhaustive


def test_tables_share_the_query_for_their_histories_unless_one_is_gone(hosts, monkeypatch):
    eu, us = hosts
    for name in "abc":
        eu[name].create("SELECT 0 AS id", {"pfspark.key": "id"})
    eu.replicate(), us.replicate()
    queries, describe_all = [], connect.describe_all
    monkeypatch.setattr(connect, "describe_all", lambda *args: queries.append(len(args[1])) or describe_all(*args))
    assert (eu.replicate(), queries) == ({}, [3])
    eu["b"].sql("INSERT INTO $t VALUES (1)")
    assert eu.replicate() == {"b": {"rows_sent": 1}}
    eu.drop("a"), eu["c"].sql("INSERT INTO $t VALUES (1), (2)")
    assert eu.replicate() == {"c": {"rows_sent": 2}} and [*eu.problems] == ["a"] and "was dropped" in eu.problems["a"]
    assert us.replicate() == {"b": {"rows_written": 1}, "c": {"rows_written": 2}}
    queries.clear(), eu.replicate()
    assert max(queries) == 2, "A table whose drop is held must not make the shared query fail again."


def test_lack_of_memory_in_the_shared_query_stops_no_table(spark, hosts, monkeypatch):
    eu, _ = hosts
    eu["a"].create(numbered(0, 1), KEYED), eu.replicate(), eu["a"].sql("UPDATE $t SET v = 'new'")
    failing = "SELECT raise_error('java.lang.OutOfMemoryError: Java heap space')"
    monkeypatch.setattr(member, "read_histories", lambda *_: spark.sql(failing).collect())
    assert (eu.replicate(), eu.problems) == ({"a": {"rows_sent": 1}}, {})


def test_table_that_is_replaced_after_the_shared_query_is_not_taken_for_another(hosts, monkeypatch):
    eu, us = hosts
    eu["a"].create(numbered(0, 3), KEYED), copy_all(eu, us)
    us["a"].sql("UPDATE $t SET v = 'us' WHERE id = 0"), us.replicate(), eu.replicate()
    eu["a"].sql("UPDATE $t SET v = 'eu' WHERE id = 1")

    def read_and_replace(*given, read=member.read_histories):
        histories = read(*given)
        eu.rebuild("a", f"SELECT * FROM {eu['a'].name} UNION ALL {numbered(3, 4)}", KEYED, keeps_log=True)
        return histories

    with monkeypatch.context() as patch:
        patch.setattr(member, "read_histories", read_and_replace)
        assert (eu.replicate(), eu.problems) == ({"a": {"rows_sent": 2}}, {})
    assert_equal_without_problems(us, eu)
