"""Queries that are filtered by folder or store."""

from __future__ import annotations

from typing import cast

import pytest
from pyspark.sql import SparkSession

from pfspark.config.policy import load_profile
from pfspark.config.resources import conf_folder
from pfspark.query import json_records
from pfspark.query.folders.folder_names import FolderNames
from pfspark.query.reader import SnapshotReader
from pfspark.replication.state import ReplicationState
from pfspark.storage.snapshot import Snapshot
from tests.query.test_item_lookup import NOW, change, replica, span
from tests.support.arrow_tables import arrow_state

pytestmark = pytest.mark.exhaustive

KINDS = {"state": SnapshotReader.state, "replicas": SnapshotReader.replicas, "items": SnapshotReader.items}


@pytest.fixture
def reader(spark: SparkSession) -> SnapshotReader:
    """A reader of two stores with three folders each. PFS2 lacks the last change of every folder."""
    folders = ("F", "G", "H")
    changes = [
        {**change("o", "PFS1", cn, f"PFS1:{cn}", "post", f"{cn}"), "folder": folder} for folder in folders for cn in (1, 2)
    ]
    replicas = [replica("o", store, folder=folder) for store in ("PFS1", "PFS2") for folder in folders]
    ranges = [
        span("o", store, store, "applied", "PFS1", 1, last, folder)
        for store, last in (("PFS1", 2), ("PFS2", 1))
        for folder in folders
    ]
    stores = [{"org": "o", "store": store, "site": "here", "retired": False} for store in ("PFS1", "PFS2")]
    state = ReplicationState(spark, {"changes": changes, "replicas": replicas, "state": ranges, "stores": stores})
    return SnapshotReader(
        cast(Snapshot, None), state, folder_names={"o": FolderNames(state, "o")}, at={"o": NOW}, has_run={"o": True},
        policies={"o": load_profile("modern", conf_folder())}, organizations={"o": {}}, load_next_due=dict,
    )  # fmt: skip


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("store", "folder"), [(None, "G"), ("PFS2", None), ("PFS2", "H"), (None, "none")])
def test_filter_reads_only_its_folders(reader: SnapshotReader, kind: str, store: str | None, folder: str | None) -> None:
    record_filter = json_records.RecordFilter(store, folder)
    inputs = arrow_state(reader.selection(record_filter).state)
    for name in ("state", "changes"):
        assert {*inputs[name]["folder"].to_pylist()} <= ({folder} if folder else {"F", "G", "H"})
    found = list(KINDS[kind](reader, record_filter))
    assert found == [*filter(record_filter.matches, KINDS[kind](reader))]
    assert bool(found) == (folder != "none")
