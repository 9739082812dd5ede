"""`Lake.sink` in Structured Streaming."""

import pickle
import shutil

import pytest
from pyspark.errors import StreamingQueryException

from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs

pytestmark = pytest.mark.integration


@pytest.fixture
def lake(idle_lake_path, spark):
    with Lake.open(idle_lake_path, spark) as opened:
        yield opened


def streamed(lake):
    edits = lake._context.tables.arrow("edits", columns=["name", "batch_id"]).to_pylist()
    return sorted((row["batch_id"], row["name"]) for row in edits if row["batch_id"])


@pytest.mark.data_loss
@pytest.mark.usefixtures("as_shipped")
def test_restart_after_a_failure_before_the_checkpoint_adds_nothing(lake, spark, tmp_path):
    """The bodies differ in each evaluation, so only the query ID shows that the micro-batch is a replay."""
    (source := tmp_path / "source").mkdir()
    sink = lake.sink("PFS1", "/Sales", app_id="orders")

    def fail_after_writing(batch, number):
        sink(batch, number)
        raise OSError("stopped")

    def run(function, checkpoint):
        rows = spark.readStream.text(str(source)).selectExpr("value as name", "uuid() as body")
        writer = rows.writeStream.foreachBatch(function).option("checkpointLocation", str(tmp_path / checkpoint))
        writer.trigger(availableNow=True).start().awaitTermination()

    (source / "1").write_text("a\nb\n")
    with pytest.raises(StreamingQueryException, match="stopped"):
        run(fail_after_writing, "first")
    (source / "2").write_text("c\n")
    run(sink, "first")
    expected = [("stream:orders:0", "a"), ("stream:orders:0", "b"), ("stream:orders:1", "c")]
    assert streamed(lake) == expected

    with pytest.raises(StreamingQueryException, match="Micro-batch 0 of app_id 'orders' was submitted before, but it now has 3"):
        run(sink, "second")
    assert streamed(lake) == expected


@pytest.mark.data_loss
def test_pickled_sink_compares_the_rows_of_a_repeated_micro_batch(lake, spark, caplog):
    sink = pickle.loads(pickle.dumps(lake.sink("PFS1", "/Sales", app_id="orders")))
    batch = spark.sql("SELECT 'a' AS name, '' AS body, map('k', 'v') AS properties")
    sink(batch, 0)
    sink(batch, 0)
    assert "Micro-batch 0 of app_id 'orders' is skipped" in caplog.text
    for other in (batch.union(batch), batch.selectExpr("'b' as name", "body", "properties"), batch.drop("properties")):
        with pytest.raises(RefusedError, match="choose a new app_id"):
            sink(other, 0)
    assert streamed(lake) == [("stream:orders:0", "a")]


@pytest.mark.data_loss
def test_restored_lake_reports_missing_micro_batches_until_they_are_replayed(lake, spark, tmp_path):
    """The backup ends with an empty micro-batch. It has the edits of the next one, but not yet its record."""

    def batch(*names):
        return spark.createDataFrame([(name, "") for name in names], "name string, body string")

    sink = lake.sink("PFS1", "/Sales", app_id="orders")
    sink(batch(), 7)
    lake.backup(tmp_path / "backup", verify=False)
    sink(batch("a"), 8)
    shutil.copytree(f"{lake.where}/edits", tmp_path / "backup" / "edits", dirs_exist_ok=True)
    with Lake.open(tmp_path / "backup", spark) as restored:
        sink = restored.sink("PFS1", "/Sales", app_id="orders")
        with pytest.raises(RefusedError, match=r"lacks micro-batches 9 to 10 of app_id 'orders'.*files numbered 9 and higher"):
            sink(batch("c"), 11)
        for number, names in ((9, "b"), (10, ""), (11, "c")):
            sink(batch(*names), number)
        assert [name for _, name in streamed(restored)] == ["c", "a", "b"]
    for file in (tmp_path / "backup" / "micro_batches").glob("*.parquet"):
        file.unlink()
    apply_repairs(restored._context, remedies := plan_repairs(restored._context, unreadable=True))
    assert [each.what for each in remedies] == ["discard micro-batches"]
    assert restored.table("micro_batches").count() == 0


def test_arguments_are_checked_before_the_stream_starts(lake):
    for store, folder, app_id in (("PFS9", "/Sales", "a"), ("PFS1", "/Sale", "a"), ("PFS1", "/Sales", "")):
        with pytest.raises(UsageError):
            lake.sink(store, folder, app_id=app_id)
