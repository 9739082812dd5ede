"""A filter that is pushed into a scan changes no result."""

import pytest
from pyspark.sql.connect import functions as connect

from pfspark.rules import round_invariants
from pfspark.rules.dataframe_ops import BY_RANGES, in_ranges
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph import pushdown

pytestmark = pytest.mark.integration

ORIGIN = {"org": "main", "folder": "PFS1:1", "origin": "PFS1"}
CHANGES = "org string, folder string, origin string, cn bigint"
RANGES = "org string, store string, folder string, origin string, cn_min bigint, cn_max bigint"
STORED = Relation.of([{**ORIGIN, "origin": origin, "cn": cn} for origin in ("PFS1", "PFS2") for cn in range(1, 6)], CHANGES)


def ranges(*bounds):
    return Relation.of([{**ORIGIN, "store": "PFS1", "cn_min": low, "cn_max": high} for low, high in bounds], RANGES)


def test_cached_rows_are_narrowed_by_few_keys_or_by_their_folders(monkeypatch):
    assert pushdown.narrowed(STORED, ranges((1, 1), (4, 9)), BY_RANGES).rows.to_pylist() == [
        {**ORIGIN, "cn": n} for n in (1, 4, 5)
    ]
    monkeypatch.setattr(pushdown, "MAX_PUSHED_ROWS", 1)
    with_other_folder = STORED.union(Relation.of([{**ORIGIN, "folder": "PFS1:2", "cn": 1}], CHANGES))
    assert pushdown.narrowed(with_other_folder, ranges((1, 1), (4, 9)), BY_RANGES).rows == STORED.rows


def test_spark_connect_can_encode_the_longest_filter():
    conditions = [connect.col("cn") == number for number in range(pushdown.MAX_PUSHED_ROWS)]
    encoded = pushdown.any_of(conditions)._expr.to_plan(None)
    assert str(encoded).count('"cn"') == pushdown.MAX_PUSHED_ROWS


def test_files_outside_the_ranges_are_not_opened(spark, tmp_path):
    STORED.frame(spark).write.partitionBy("cn").parquet(str(tmp_path / "changes"))
    scan = Relation.lazy(spark.read.schema(CHANGES).parquet(str(tmp_path / "changes")))
    [unwanted] = (tmp_path / "changes" / "cn=3").glob("*.parquet")
    unwanted.unlink()
    found = Evaluator(spark).collect(in_ranges(scan.node, ranges((1, 2), (5, 5)).node))
    assert sorted((row["origin"], row["cn"]) for row in found.to_pylist()) == [("PFS1", 1), ("PFS1", 2), ("PFS1", 5)]


@pytest.mark.parametrize(("first", "checks"), [(1, ["I5"]), (5, ["I5"]), (6, []), (7, ["I6"])])
def test_reused_and_skipped_numbers_are_found_in_a_scan(spark, first, checks):
    issued = ranges((first, first)).with_constant("change_count", 1).with_constant("distinct_count", 1).node
    last = round_invariants.last_assigned(Relation.lazy(STORED.frame(spark)).node, issued=issued)
    assert Evaluator(spark).collect(round_invariants.misnumbered(issued, last_assigned=last))["check"].to_pylist() == checks
