"""A sync compacts `edits` as it submits, including the edits that no round has read yet."""

from datetime import UTC, datetime

import pytest

from pfspark import Lake
from pfspark.lake.editing import sync_store
from pfspark.model.constants import Action
from pfspark.model.edit_rows import edit_row
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.delta import delta_log, delta_rs, delta_rs_cache, table_io
from pfspark.storage.recovery import file_repair

pytestmark = pytest.mark.data_loss

POSTS = ["a", "b", "c", "d"]


@pytest.fixture
def tables(tmp_path, monkeypatch):
    """The tables of a lake to which a sync has submitted `POSTS`, with a compaction before each but the first."""
    monkeypatch.setattr(table_io, "MAX_LEDGER_FILES", 1)
    with Lake.create(tmp_path / "lake") as lake:
        lake.apply({"profile": "modern", "stores": {"A": {"site": "S"}}, "folders": {"/Shared": {"replicas": ["A"]}}})
        store = sync_store._open(lake._context, None, "A", "/Shared")
        for place, edit_id in enumerate(POSTS):
            post = edit_row(store.org, store.name, Action.POST, store.root, edit_id, datetime.now(UTC), place)
            store.submit(rows_of("edits", [post]), None)
        yield store.tables


def posts(edits):
    return sorted(row["edit_id"] for row in edits.to_pylist() if row["action"] == Action.POST)


def test_compacted_edits_are_pending_once(tables):
    assert delta_rs.file_count(tables.local_path("edits")) == 2
    assert posts(tables.edits_between(0, tables.version("edits")).rows) == POSTS


def test_repair_of_a_compaction_doubles_no_edit(tables):
    log = delta_log.Log(tables.local_path("edits"))
    first = min(version for version in log.commits if log.commit(version).info["operation"] == "OPTIMIZE")
    (log.table / delta_log.commit_name(first)).write_bytes(b"")
    file_repair.apply(tables.local_dir, file_repair.plan(tables.local_dir))
    delta_rs_cache._cache.clear()  # a cached table has read the commit before its damage
    assert posts(tables.arrow("edits")) == POSTS
