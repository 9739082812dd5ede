"""Published tables show, at each of their versions, what the queries of the lake show as of that round."""

import json
import shutil
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from deltalake import DeltaTable

from pfspark import Lake
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.model.published_schemas import PUBLISHED_TABLES
from pfspark.storage import publication
from pfspark.storage.delta.delta_log import commit_name
from pfspark.storage.publication import ALL_TABLES
from tests.support.lakes import DAY, registered, run_at
from tests.support.peers import unchanged

QUERIES = {"replicas": Lake.state, "gaps": Lake.gaps, "folders": Lake.folders}


def at(time):
    return f"{DAY}{time}:00Z"


def texts(rows, name):
    """Return the published columns of Arrow rows in a comparable form."""
    return sorted(json.dumps(row, default=datetime.isoformat) for row in rows.select(PUBLISHED_TABLES[name].names).to_pylist())


def stored(target, name, version=None):
    return DeltaTable(target / name, version=version).to_pyarrow_table(engine="datafusion")


def publications(target):
    return sorted(stored(target, "publications").to_pylist(), key=lambda row: row["publication"])


def assert_shows(lake, target, row):
    for name, query in QUERIES.items():
        assert texts(stored(target, name, dict(row["versions"])[name]), name) == texts(query(lake, row["token"]).toArrow(), name)


@pytest.fixture(scope="module")
def first_round(idle_lake_template, spark, tmp_path_factory):
    """A run has published one round, in which PFS1 has posted."""
    root = tmp_path_factory.mktemp("first")
    with Lake.open(shutil.copytree(idle_lake_template, root / "lake"), spark) as lake:
        lake.post("PFS1", "/Sales", b"second", name="second", at=at("08:00"))
        lake.run(at("08:00"), publish=root / "published")
    return SimpleNamespace(lake=root / "lake", target=root / "published")


@pytest.fixture(scope="module")
def outage(idle_lake_template, spark, tmp_path_factory):
    """PFS2 misses a post, detects the gap and fills it. Meanwhile one folder is deleted, and two get its path."""
    root = tmp_path_factory.mktemp("publishing")
    target = root / "published"
    with Lake.open(shutil.copytree(idle_lake_template, root / "lake"), spark) as lake:
        lake.folder_create("PFS1", "/Old", ["PFS1"], at=at("08:00"))
        lake.post("PFS1", "/Sales", b"missed", name="missed", at=at("08:00"))
        lake.run(at("08:00"), publish=target)
        lake.post("PFS1", "/Sales", b"next", name="next", at=at("08:05"))
        lake.folder_delete("PFS1", "/Old", at=at("08:05"))
        for store in ("PFS1", "PFS2"):
            lake.folder_create(store, "/Old", [store], at=f"{DAY}08:05:01Z")
        lake.run(at("08:05"), disconnected=["PFS2"], publish=target)
        lake.run(at("08:25"), publish=target)
    return SimpleNamespace(lake=root / "lake", target=target)


@contextmanager
def copy_of(story, spark, root):
    """Yield an open copy of a story's lake, and a copy of its target."""
    with Lake.open(shutil.copytree(story.lake, root / "lake"), spark) as lake:
        yield lake, shutil.copytree(story.target, root / "published")


@pytest.fixture
def copied(outage, spark, tmp_path):
    with copy_of(outage, spark, tmp_path) as copy:
        yield copy


@pytest.fixture
def published_once(first_round, spark, tmp_path):
    with copy_of(first_round, spark, tmp_path) as copy:
        yield copy


@pytest.mark.integration
def test_run_publishes_its_round(published_once):
    lake, target = published_once
    [row] = publications(target)
    assert f"{row['at']:%H:%M}" == "08:00"
    assert_shows(lake, target, row)


@pytest.mark.exhaustive
def test_each_published_version_equals_the_queries_as_of_its_round(outage, spark):
    rows = publications(outage.target)
    with Lake.open(outage.lake, spark) as lake:
        played = lake.rounds().where(f"kind = 'played' AND round >= {rows[0]['round']}").orderBy("round").collect()
        assert [(row["round"], row["token"]) for row in rows] == [(row["round"], row["token"]) for row in played]
        assert [f"{row['at']:%H:%M}" for row in rows] == ["08:00", "08:05", "08:10", "08:15", "08:20", "08:25"]
        for row in rows:
            assert_shows(lake, outage.target, row)
    for name, version in {each for row in rows for each in row["versions"]}:
        by_spark = spark.sql(f"SELECT * FROM delta.`{outage.target}/{name}` VERSION AS OF {version}").toArrow()
        assert texts(by_spark, name) == texts(stored(outage.target, name, version), name)
    missing = [stored(outage.target, "gaps", dict(row["versions"])["gaps"]).to_pylist() for row in rows]
    assert [any(gap["folder"] == "/Sales" for gap in gaps) for gaps in missing] == [False, False, True, True, True, False]
    assert any(stored(outage.target, "replicas")["id"].to_pylist()), "the story must have an ambiguous path"


@pytest.mark.exhaustive
def test_change_feed_has_only_the_rows_that_changed(outage, spark):
    feed = spark.sql(f"SELECT * FROM table_changes('delta.`{outage.target}/folders`', 2)")
    assert {row["path"] for row in feed.collect()} == {"/Old"}
    gaps = spark.sql(f"SELECT * FROM table_changes('delta.`{outage.target}/gaps`', 1) WHERE folder = '/Sales'")
    assert [(row["_change_type"], row["attempt"]) for row in gaps.orderBy("_commit_version", "attempt").collect()] == [
        ("insert", 0), ("update_preimage", 0), ("update_postimage", 1), ("delete", 1),
    ]  # fmt: skip
    assert DeltaTable(outage.target / "hosts").version() == 0
    for name in ALL_TABLES:
        table = DeltaTable(outage.target / name)
        assert table.metadata().description and all(field.metadata["comment"] for field in table.schema().fields)


@pytest.mark.integration
def test_without_a_new_round_nothing_is_written(published_once, run):
    """A pending edit, a directory change and a claimed round number are no round."""
    lake, target = published_once
    lake.post("PFS1", "/Sales", b"pending", at=at("09:00"))
    lake.store("PFS3", "Paris")
    with lake._context.tables.writing() as writer:
        writer.open()
    with unchanged(target):
        record = json.loads(run("publish", str(target), "--lake", lake._context.where, "--json"))
    assert (record["new"], record["round"], set(record["rows"].values())) == (False, publications(target)[-1]["round"], {0})


@pytest.mark.exhaustive
def test_failed_publication_fails_no_round_and_an_idle_run_repairs_it(copied, spark, caplog):
    def fail():
        raise OSError("No space left on device")

    lake, target = copied
    before = publications(target)
    with Lake.open(lake._context.where, spark, hook=run_at(("before publications of a publication", 1), fail)) as failing:
        failing.folder_rename("PFS1", "/Sales", "Orders", at=at("08:30"))
        assert failing.run(at("08:30"), publish=target) == 1
    assert "is committed, but not published. " in caplog.text and "No space left on device" in caplog.text
    assert publications(target) == before
    assert lake.run(at("08:30"), publish=target) == 0
    assert publications(target)[-1]["round"] == lake.status()["round"]
    assert_shows(lake, target, publications(target)[-1])


@pytest.mark.integration
@pytest.mark.data_loss
def test_target_with_other_data_is_refused_and_left_alone(first_round, published_once, spark, tmp_path):
    lake, _ = published_once
    (tmp_path / "files" / "gaps").mkdir(parents=True)
    (tmp_path / "files" / "gaps" / "notes.txt").write_text("mine")
    spark.sql(f"CREATE TABLE delta.`{tmp_path}/clones/folders` SHALLOW CLONE delta.`{first_round.lake}/stores`")
    for target, message in (
        (tmp_path / "clones", "table `folders` was not created by a publication"),
        (tmp_path / "files", "table `gaps` was not created by a publication"),
        (first_round.lake, "table `replicas` was not created by a publication"),
        (tmp_path / "lake", "part of the lake"),
    ):
        with unchanged(target), pytest.raises(RefusedError, match=message):
            lake.publish(target)
    with pytest.raises(RefusedError, match="part of the lake"):
        lake.publish(tmp_path / "lake" / "published")
    with pytest.raises(UsageError, match="target is empty"):
        lake.publish("")
    with unchanged(first_round.target), pytest.raises(RefusedError, match="published by another lake"):
        Lake.create(tmp_path / "other", spark).publish(first_round.target)


@pytest.mark.exhaustive
def test_run_with_a_refused_target_commits_its_rounds_and_then_fails(copied, outage, run):
    lake, _ = copied
    lake.post("PFS1", "/Sales", b"later", name="later", at=at("08:30"))
    arguments = "--until", at("08:35"), "--publish", str(outage.lake), "--lake", lake._context.where
    run("run", *arguments, code=1, stderr="was not created by a publication")
    assert lake.read("PFS2", "/Sales", "later") == b"later"


@pytest.mark.exhaustive
def test_schema_with_a_table_of_the_same_name_is_refused(copied, spark):
    spark.sql("CREATE SCHEMA theirs")
    try:
        spark.sql("CREATE TABLE theirs.hosts USING parquet AS SELECT 1 AS n")
        with pytest.raises(RefusedError, match="table `hosts` was not created by a publication"):
            copied[0].publish("spark_catalog.theirs")
        assert [row["tableName"] for row in spark.sql("SHOW TABLES IN theirs").where("NOT isTemporary").collect()] == ["hosts"]
    finally:
        spark.sql("DROP SCHEMA theirs CASCADE")


@pytest.mark.exhaustive
def test_edited_dropped_and_damaged_tables_are_repaired_without_a_new_round(copied, spark):
    lake, target = copied
    spark.sql(f"INSERT INTO delta.`{target}/replicas` SELECT * FROM delta.`{target}/replicas`")
    shutil.rmtree(target / "folders")
    assert lake.publish(target)["new"]
    assert ["folders" in dict(row["versions"]) for row in publications(target)] == [False] * 6 + [True]
    assert_shows(lake, target, publications(target)[-1])
    for file in (target / "replicas").glob("*.parquet"):
        file.unlink()
    lake.post("PFS1", "/Sales", b"later", at=at("08:30"))
    lake.round(at("08:30"))
    with pytest.raises(LakeError, match=r"published table `replicas` .* Drop that table"):
        lake.publish(target)
    shutil.rmtree(target / "replicas")
    lake.publish(target)
    assert_shows(lake, target, publications(target)[-1])


@pytest.mark.exhaustive
def test_write_of_another_process_fails_the_publication(copied, spark):
    lake, target = copied
    lake.post("PFS1", "/Sales", b"later", at=at("08:30"))
    lake.round(at("08:30"))
    before = publications(target)
    hook = run_at(("before replicas of a publication", 1), lambda: spark.sql(f"DELETE FROM delta.`{target}/replicas`"))
    with pytest.raises(LakeError, match="Another process has written table `replicas`"):
        Lake.open(lake._context.where, spark, hook=hook).publish(target)
    assert publications(target) == before
    lake.publish(target)
    assert_shows(lake, target, publications(target)[-1])


@pytest.mark.exhaustive
def test_lake_that_went_back_publishes_its_earlier_round_without_later_directory_changes(copied, idle_lake_template, spark):
    _, target = copied
    with Lake.open(shutil.copytree(idle_lake_template, target.with_name("restored")), spark) as restored:
        restored.store("PFS2", retired=True)
        assert restored.publish(target)["round"] < publications(target)[-2]["round"]
        assert_shows(restored, target, publications(target)[-1])


@pytest.mark.exhaustive
def test_writer_that_was_replaced_publishes_the_last_round_of_the_lake(copied, spark):
    """A lake in a catalog has no lock that would keep the second writer out."""
    lake, target = copied
    with registered(spark, Path(lake._context.where), "spark_catalog.two_writers") as schema:
        writers = [Lake.open(schema, spark) for _ in range(2)]
        for writer, time in zip(writers, ("08:30", "08:35"), strict=True):
            writer.post("PFS1", "/Sales", time, at=at(time))
            last = writer.round(at(time)).round
        assert writers[0].publish(target)["round"] == last
    assert_shows(lake, target, publications(target)[-1])


@pytest.mark.exhaustive
def test_commit_that_a_power_failure_left_empty_is_set_aside(copied):
    lake, target = copied
    (target / "gaps" / commit_name(DeltaTable(target / "gaps").version() + 1)).touch()
    assert not lake.publish(target)["new"]


@pytest.mark.exhaustive
def test_tables_are_compacted_without_the_cache_and_stay_published(copied, monkeypatch):
    lake, target = copied
    monkeypatch.setattr(publication, "COMPACTION_INTERVAL", 1)
    lake.post("PFS1", "/Sales", b"later", at=at("08:30"))
    lake.round(at("08:30"))
    lake.close()
    with monkeypatch.context() as patch:
        patch.setenv("PFSPARK_CACHE_ROWS", "0")
        lake.publish(target)
    assert len(DeltaTable(target / "publications").file_uris()) == 1
    assert_shows(lake, target, publications(target)[-1])
    assert not lake.publish(target)["new"]
