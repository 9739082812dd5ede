"""Equal rows of a table without a key are told apart."""

import pytest

from pfspark.rules import row_instances


@pytest.mark.data_loss
def test_each_of_any_number_of_equal_rows_gets_its_own_position(spark):
    """The hash of a row is the number of its copies."""
    rows = spark.createDataFrame([(copies,) for copies in range(1, 5) for _ in range(copies)], row_instances.HASHES)
    expected = [(copies, position) for copies in range(1, 5) for position in range(1, copies + 1)]
    in_place = row_instances.with_positions_in_place(rows, row_instances.repeated_hashes(rows))
    assert sorted(in_place.collect()) == sorted(row_instances.with_positions(rows).collect()) == expected
