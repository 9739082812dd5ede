"""Queries about one folder in an earlier round."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import redirect_stdout
from io import StringIO

import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.config.resources import conf_folder
from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.query.json_records import RecordFilter
from pfspark.replication.loading import Loader
from pfspark.spark.data.relation import Relation

pytestmark = pytest.mark.exhaustive


@pytest.fixture(scope="module")
def moved(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    """A lake of thirteen rounds in which a folder moves twice and its old parent is deleted."""
    path = tmp_path_factory.mktemp("moved") / "lake"
    with redirect_stdout(StringIO()):
        assert cli.run(["play", str(conf_folder() / "scenarios" / "move_and_delete_folder.toml"), "--lake", str(path)]) == 0
    with Lake.open(path, spark) as lake:
        yield lake


@pytest.mark.parametrize("kind", ["state", "replicas", "items", "folders", "gaps", "referrals"])
def test_folder_filter_matches_any_path_or_id(moved: Lake, kind: str) -> None:
    """In round 4, the stores see a moved folder at different paths."""
    ids = {record["path"]: record["id"] for record in moved.lines("folders", 4)}
    assert ids.keys() == {"/New", "/New/Plans", "/Old", "/Old/Plans"} and ids["/New/Plans"] == ids["/Old/Plans"]
    for as_of, folder in ((4, "/Old/Plans"), (4, "/New/Plans"), (9, "/New/Plans"), (9, ids["/Old/Plans"])):
        expected = [record for record in moved.lines(kind, as_of) if (record.get("folder") or record["path"]).endswith("/Plans")]
        assert [*moved.lines(kind, as_of, folder=folder)] == expected, (as_of, folder)
    with pytest.raises(UsageError, match="Unknown folder '/Nowhere'"):
        moved.lines(kind, 9, folder="/Nowhere")


def test_only_the_needed_tables_are_loaded(reference_lake: Lake, spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    loaded, load = set(), Loader.load

    def recording(self: Loader, name: str) -> Relation:
        loaded.add(name)
        return load(self, name)

    monkeypatch.setattr(Loader, "load", recording)
    with Lake.open(reference_lake._context.where, spark) as lake:
        reader = open_reader(lake._context, 9)
        assert not loaded
        assert {record["store"] for record in reader.state(RecordFilter(folder="/Sales"))} == {"PFS1", "PFS2"}
    assert "state" in loaded and loaded.isdisjoint({"changes", "in_flight", "agenda"})
