"""The backfill that the deployment tests repeat in each environment."""

import shutil

import pytest

from pfspark.lake import Lake
from tests.support import cluster
from tests.support.templates import built_once


@pytest.fixture(scope="session")
def with_gaps(spark, tmp_path_factory):
    """The lake before `cluster.BACKFILL_ROUNDS`. Tests modify only copies."""
    return built_once(tmp_path_factory, "with gaps", lambda path: cluster.create_lake_with_gaps(path, spark))


@pytest.fixture(scope="session")
def backfilled(with_gaps, spark, tmp_path_factory):
    """`with_gaps` after those rounds in the test session."""

    def build(path):
        cluster.run_backfill(shutil.copytree(with_gaps, path), spark, rounds=1)
        with Lake.open(path, spark) as lake:
            sent = lake.table("messages").where(f"round = {lake._context.tables.last_round()}").collect()
            assert {"0x4", "0x8", "0x80000004"} <= {row["type"] for row in sent}
            assert lake.status()["missing"] == (len(cluster.FOLDERS) - 1) * cluster.ITEMS
            lake.run(cluster.BACKFILL_ROUNDS[-1])

    return built_once(tmp_path_factory, "backfilled", build)
