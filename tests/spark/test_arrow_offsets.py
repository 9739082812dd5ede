"""Arrow data in which an empty inner list has no offsets, as Spark 4.0 sends it."""

import pyarrow as pa
import pytest

from pfspark.spark.data.arrow_offsets import repairer
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import conformed

SCHEMA = struct("outer array<struct<inner:array<string>>>, n bigint")


@pytest.mark.parametrize("repair", [lambda rows: conformed(pa.table(rows), SCHEMA), lambda rows: pa.table(repairer()(rows))])
def test_inner_list_gets_its_offsets(repair):
    strings = pa.array([], pa.string())
    inner = pa.Array.from_buffers(pa.list_(pa.string()), 0, [None, pa.py_buffer(b"")], children=[strings])
    outer = pa.ListArray.from_arrays([0, 0, 0], pa.StructArray.from_arrays([inner], ["inner"]))
    repaired = repair(pa.record_batch({"outer": outer, "n": [1, 2]}))
    assert repaired["outer"].chunk(0).values.field("inner").buffers()[1].size >= 4
    assert repaired.to_pylist() == [{"outer": [], "n": 1}, {"outer": [], "n": 2}]
