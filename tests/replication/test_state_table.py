"""A state table has the same content whether it is cached, partly cached or layered over stored rows."""

import pytest

from pfspark.model.keys import FOLDER_KEY
from pfspark.replication.state_table import MAX_LAYERS, StateTable, current_rows
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.support.frames import values
from tests.support.job_history import executed_queries

pytestmark = pytest.mark.integration

COLUMNS = "org string, folder string, n bigint"


def update(**rows):
    """Return an update that sets the value of each folder. None deletes the folder."""
    marked = [{"org": "o", "folder": folder, "n": n, "deleted": n is None} for folder, n in rows.items()]
    return Relation.of(marked, f"{COLUMNS}, deleted boolean")


def folders(*names):
    return Relation.of([{"org": "o", "folder": name} for name in names], "org string, folder string")


def table_of(spark, names, key=FOLDER_KEY):
    return StateTable(Evaluator(spark, FILE_MATERIALIZER), key, Relation.of(update(**dict.fromkeys(names, 0)).rows, COLUMNS))


@pytest.mark.data_loss
@pytest.mark.parametrize("cap", [0, 2, 100])
def test_updates_give_the_same_rows_at_any_cap(spark, monkeypatch, cap):
    monkeypatch.setenv(limits.CACHE_VARIABLE, str(cap))
    table = original = table_of(spark, "abc")
    for rows in ({"a": 1}, {"a": None}, {"b": None}, {"a": 2, "d": 3}):
        table = table.updated(update(**rows))
    assert values(spark, table.whole(), "folder", "n") == [("a", 2), ("c", 0), ("d", 3)]
    assert len(table.updates) <= MAX_LAYERS
    assert table.is_cached == (cap == 100)
    assert values(spark, original.whole(), "folder", "n") == [("a", 0), ("b", 0), ("c", 0)]


@pytest.mark.parametrize(("key", "expected"), [(FOLDER_KEY, [(1,)]), ((), [(0,), (1,)])])
def test_working_set_follows_updates_without_a_query(spark, monkeypatch, key, expected):
    monkeypatch.setenv(limits.CACHE_VARIABLE, "4")
    table = table_of(spark, "abcde", key)
    assert values(spark, table.in_folders(folders("a")), "n") == [(0,)]
    with executed_queries(spark) as queries:
        table = table.updated(update(a=1, b=1))
        committed = table.reloaded(table.whole)
        assert values(spark, committed.in_folders(folders("a")), "n") == expected
    assert queries == []
    assert values(spark, committed.in_folders(folders("b")), "n") == expected
    assert limits.can_cache(*committed.working_set)


def test_large_update_discards_the_working_set_and_a_shrunken_table_is_cached_again(spark, monkeypatch):
    monkeypatch.setenv(limits.CACHE_VARIABLE, "2")
    table = table_of(spark, "abc")
    table.in_folders(folders("a"))
    table = table.updated(update(a=1, b=None, c=None))
    assert table.working_set is None
    assert values(spark, table.materialized(), "folder", "n") == [("a", 1)]
    assert table.is_cached


@pytest.mark.data_loss
def test_current_rows_are_the_same_from_the_cache_and_from_spark(spark):
    log = update(a=1, b=1, c=None, d=1).with_constant("round", 1)
    for rows in (update(a=2, b=None, c=2), update(a=3)):
        log = log.union(rows.with_constant("round", 2))
    for stored in (log, Relation.lazy(log.frame(spark))):
        current = current_rows(Evaluator(spark), stored, FOLDER_KEY)
        assert values(spark, current, "folder", "n") == [("a", 2), ("a", 3), ("c", 2), ("d", 1)]
