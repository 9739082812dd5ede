"""Tables that Delta's MERGE cannot write, because of the name of a column. `test_stories` has the plain cases."""

import pytest

from pfspark.sync.table.delta import unmerged_writes
from tests.support.schemas import assert_equal_without_problems
from tests.support.table_sync import FEED
from tests.tables.test_local_columns import declare

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]
ROWS = "SELECT int(id), 'old' AS v, id AS {} FROM range(0, 4, 1, 1)"


def change(row, value):
    return f"UPDATE $t SET v = '{value}' WHERE id = {row}"


def test_commit_just_before_the_write_is_kept(hosts, monkeypatch):
    """US changes a row that the pass is about to write in `raced`, and another row in the other tables."""
    eu, us = hosts
    racing = {"raced": 1, "keyed": 2, "keyless": 2}
    for name in racing:
        eu[name].create(ROWS.format("_row_dropped_"))
    eu.replicate(keys={name: name != "keyless" and "id" for name in racing}), us.replicate()
    for name in racing:
        eu[name].sql(change(1, "eu"))
    explaining_failures = unmerged_writes.explaining_failures

    def after_a_commit(table, writes):
        if (row := racing.pop(name := table.name.path.rpartition("/")[2], None)) is not None:
            us[name].sql(change(row, "us"))
        return explaining_failures(table, writes)

    monkeypatch.setattr(unmerged_writes, "explaining_failures", after_a_commit)
    eu.replicate(), us.replicate(), assert_equal_without_problems(us, eu)
    assert not racing and eu["raced"].conflicts() == [(1, "eu", "eu", False)]
    assert eu["raced"].values() == {0: "old", 1: "us", 2: "old", 3: "old"}
    assert eu["keyed"].values() == eu["keyless"].values() == {0: "old", 1: "eu", 2: "us", 3: "old"}


def test_local_column_with_a_reserved_name_keeps_its_values(hosts):
    eu, us = hosts
    declare(eu, us)
    eu["t"].create(ROWS.format("_row_dropped_")), eu.replicate(), us.replicate()
    us["t"].sql(change(1, "us"), "DELETE FROM $t WHERE id = 2", "INSERT INTO $t VALUES (9, 'us')"), us.replicate()
    assert eu.replicate() == {"t": {"rows_written": 2, "rows_removed": 1}} and eu.replicate() == {}
    assert sorted(eu["t"].rows()) == [(0, "old", 0), (1, "us", 1), (3, "old", 3), (9, "us", None)]


def test_column_named_like_the_file_metadata_is_written_beside_deletion_vectors(hosts):
    eu, us = hosts
    eu["t"].create(ROWS.format("_metadata"), FEED | {"delta.enableDeletionVectors": "true"})
    eu.replicate(keys={"t": "id"}), us.replicate()
    us["t"].sql("INSERT OVERWRITE $t SELECT id, IF(id = 1, 'us', v), id FROM $t")
    assert_equal_without_problems(us, eu)
    assert eu["t"].values()[1] == "us"
