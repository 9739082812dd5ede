"""A sync compacts `edits` as it submits, including the edits that no round has read yet."""

import json
from datetime import UTC, datetime
from uuid import uuid4

import pytest

from pfspark import Lake
from pfspark.lake.editing import sync_store
from pfspark.model.constants import Action
from pfspark.model.edit_rows import edit_row
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.session import open_session
from pfspark.storage.backends.local import compactor as local_compactor
from pfspark.storage.backends.spark import compactor as spark_compactor
from pfspark.storage.delta import delta_log, delta_rs, delta_rs_cache
from pfspark.storage.recovery import file_repair
from tests.support.processes import ROOT, python

pytestmark = pytest.mark.data_loss

POSTS = ["a", "b", "c", "d"]
ORGANIZATION = {"profile": "modern", "stores": {"A": {"site": "S"}}, "folders": {"/Shared": {"replicas": ["A"]}}}
IN_A_CATALOG = """
import json, sys
from tests.storage.test_edit_compaction import ingest_in_catalog
print(json.dumps(ingest_in_catalog(sys.argv[1])))
"""


def submit(lake, edit_ids):
    """Submit one post at a time, as a sync does."""
    store = sync_store._open(lake._context, None, "A", "/Shared")
    for place, edit_id in enumerate(edit_ids):
        post = edit_row(store.org, store.name, Action.POST, store.root, edit_id, datetime.now(UTC), place)
        store.submit(rows_of("edits", [post]), None)


@pytest.fixture
def tables(tmp_path, monkeypatch):
    """The tables of a lake to which a sync has submitted `POSTS`, with a compaction before each but the first."""
    monkeypatch.setattr(local_compactor, "MAX_LEDGER_FILES", 1)
    with Lake.create(tmp_path / "lake") as lake:
        lake.apply(ORGANIZATION)
        submit(lake, POSTS)
        yield lake._context.tables


def posts(edits):
    return sorted(row["edit_id"] for row in edits.to_pylist() if row["action"] == Action.POST)


def test_compacted_edits_are_pending_once(tables):
    assert delta_rs.file_count(tables.location.delta_rs_path("edits")) == 2
    assert posts(tables.reader.edits_between(0, tables.log.version("edits")).rows) == POSTS


def test_repair_of_a_compaction_doubles_no_edit(tables):
    log = delta_log.Log(tables.location.delta_rs_path("edits"))
    first = min(version for version in log.commits if log.commit(version).info["operation"] == "OPTIMIZE")
    (log.table / delta_log.commit_name(first)).write_bytes(b"")
    file_repair.apply(tables.location.path, file_repair.plan(tables.location.path))
    delta_rs_cache._cache.clear()  # a cached table has read the commit before its damage
    assert posts(tables.driver.arrow("edits")) == POSTS


def ingest_in_catalog(schema):
    """Return the number of compactions, and the posts that have a receipt. The second half is ingested by a new `Lake`."""
    spark_compactor.REMOTE_COMPACTION_ROUNDS, spark = 2, open_session()
    with Lake.create(schema, spark) as lake:
        lake.apply(ORGANIZATION)
        submit(lake, POSTS[:2])
        lake.round()
        submit(lake, POSTS[2:])
    with Lake.open(schema, spark) as lake:
        lake.round()
        compactions = spark.sql(f"DESCRIBE HISTORY {schema}.edits").where("operation = 'OPTIMIZE'").count()
        return compactions, sorted(row["edit_id"] for row in lake.table("receipts").collect() if row["edit_id"] in POSTS)


@pytest.mark.exhaustive
def test_compacted_edits_of_a_catalog_lake_are_ingested_once_through_connect(service):
    done = python(IN_A_CATALOG, f"spark_catalog.edits_{uuid4().hex}", cwd=ROOT, SPARK_REMOTE=service)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1]) == [2, POSTS]
