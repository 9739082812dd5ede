"""Results reach the driver only within a cap, or one page at a time."""

import pytest

from pfspark.errors import LakeError, UsageError
from pfspark.rules.dataframe_ops import materialized
from pfspark.spark.data import limits
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution import evaluator
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.scratch.spill import FILE_MATERIALIZER

pytestmark = pytest.mark.integration


def test_collect_refuses_more_rows_than_the_cap(spark, monkeypatch):
    monkeypatch.setattr(limits, "MAX_ROWS", 3)
    assert Evaluator(spark).collect(Relation.lazy(spark.range(3))).num_rows == 3
    with pytest.raises(LakeError, match=r"more than 3 rows.*Narrow the request"):
        Evaluator(spark).collect(Relation.lazy(spark.range(4)))


@pytest.mark.parametrize(("cap", "count"), [(15, 3), (30, 1)])
def test_pages_return_all_rows_in_order(spark, monkeypatch, cap, count):
    monkeypatch.setattr(limits, "MAX_ROWS", cap)
    monkeypatch.setattr(evaluator, "PAGE_ROWS", 10)
    shuffled = Relation.lazy(spark.range(30).selectExpr("nullif(id * 7 % 30, 0) as n"))
    pages = list(Evaluator(spark, FILE_MATERIALIZER).pages(shuffled, ["n"]))
    assert len(pages) == count
    assert [row for page in pages for row in page.to_pylist()] == [{"n": n} for n in (*range(1, 30), None)]


def test_empty_input_does_not_start_spark():
    idle = Evaluator(lambda: pytest.fail("Spark was started"))
    assert list(idle.records(materialized(Relation.of([], "n bigint").node), ["n"])) == []


@pytest.mark.parametrize("text", ["-1", "many", "100001"])
def test_invalid_cache_size_is_refused(monkeypatch, text):
    monkeypatch.setenv(limits.CACHE_VARIABLE, text)
    with pytest.raises(UsageError, match="Use a number from 0 to 100000"):
        limits.cache_rows()


def test_spooled_rows_are_complete_beyond_the_first_page(spark, monkeypatch):
    monkeypatch.setattr(evaluator, "PAGE_ROWS", 2)
    spooled = evaluator.Evaluator(spark).from_records(({"id": each} for each in range(5)), "id bigint")
    assert spooled.rows is None
    assert sorted(row["id"] for row in spooled.frame(spark).collect()) == [0, 1, 2, 3, 4]
