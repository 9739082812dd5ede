"""Key lookups in Arrow tables."""

from __future__ import annotations

import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st

from pfspark.spark.data.arrow_keys import anti_join, semi_join


def test_lookups_keep_order_and_nested_columns():
    table = pa.table({"org": ["o", "o", "p", "o", None], "folder": ["F", "G", "F", "F", "F"], "n": [[1], [2], [3], [], None]})
    keys = pa.table({"folder": ["F", "F", None], "org": ["o", "o", None]})
    assert semi_join(table, keys, ("org", "folder"))["n"].to_pylist() == [[1], []]
    assert anti_join(table, keys, ("org", "folder"))["n"].to_pylist() == [[2], [3], None]
    assert semi_join(table, keys.slice(0, 0), ["org"]).num_rows == 0
    assert anti_join(table, keys.slice(0, 0), ["org"]) is table
    assert semi_join(table.slice(0, 2), keys, ["org"]).num_rows == 2


KEYS = st.lists(st.tuples(st.sampled_from(["", "a", "ç", None]), st.sampled_from([1, 2, None])))


@given(KEYS, KEYS)
def test_lookups_agree_with_python_sets(rows, keys):
    def table(pairs):
        return pa.Table.from_pylist([{"a": a, "b": b} for a, b in pairs], pa.schema({"a": pa.string(), "b": pa.int64()}))

    wanted = {key for key in keys if None not in key}
    chunked = pa.concat_tables([table(rows[:2]), table(rows[2:])])
    assert semi_join(chunked, table(keys), "ab").equals(table(row for row in rows if row in wanted))
    assert anti_join(chunked, table(keys), "ab").equals(table(row for row in rows if row not in wanted))
