"""`Lake.sink` in Structured Streaming."""

import pickle
import shutil

import pytest
from pyspark.errors import StreamingQueryException

from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs
from pfspark.lake.submission import bulk
from pfspark.lake.submission import sink as sink_module
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.delta.table_creation import add_tables


@pytest.fixture
def lake(idle_lake_path, spark):
    with Lake.open(idle_lake_path, spark) as opened:
        yield opened


def streamed(lake):
    edits = lake._context.tables.driver.arrow("edits", columns=["name", "batch_id"]).to_pylist()
    return sorted((row["batch_id"], row["name"]) for row in edits if row["batch_id"])


def run_stream(spark, directory, function, checkpoint="first"):
    """The bodies differ in each evaluation, so only the query ID shows that a micro-batch is a replay."""
    rows = spark.readStream.text(str(directory / "source")).selectExpr("value as name", "uuid() as body")
    writer = rows.writeStream.foreachBatch(function).option("checkpointLocation", str(directory / checkpoint))
    writer.trigger(availableNow=True).start().awaitTermination()


def calling(*functions):
    return lambda batch, number: [function(batch, number) for function in functions]


def stop(_batch, _number):
    raise OSError("stopped")


def row(spark, name):
    return spark.sql(f"SELECT '{name}' AS name, '' AS body")


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.usefixtures("as_shipped")
def test_restart_after_a_failure_before_the_checkpoint_adds_nothing(lake, spark, tmp_path):
    """The stream feeds two folders with one app_id, and fails between them."""
    (source := tmp_path / "source").mkdir()
    lake.folder_create("PFS1", "/Copy", ["PFS1"])
    sales, copy = (lake.sink("PFS1", folder, app_id="orders") for folder in ("/Sales", "/Copy"))
    (source / "1").write_text("a\nb\n")
    with pytest.raises(StreamingQueryException, match="stopped"):
        run_stream(spark, tmp_path, calling(sales, stop))
    (source / "2").write_text("c\n")
    run_stream(spark, tmp_path, calling(sales, copy))
    expected = sorted([("stream:orders:0", "a"), ("stream:orders:0", "b"), ("stream:orders:1", "c")] * 2)
    assert streamed(lake) == expected
    edits = [each for each in lake._context.tables.driver.arrow("edits").to_pylist() if each["batch_id"]]
    assert len({(each["folder"], each["name"]) for each in edits}) == len({each["edit_id"] for each in edits}) == 6

    with pytest.raises(StreamingQueryException, match="Micro-batch 0 of app_id 'orders' was submitted before, but it now has 3"):
        run_stream(spark, tmp_path, sales, "second")
    assert streamed(lake) == expected


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.usefixtures("as_shipped")
def test_second_call_with_a_folder_column_is_not_taken_for_a_replay(lake, spark, tmp_path):
    (tmp_path / "source").mkdir()
    (tmp_path / "source" / "1").write_text("a\n")
    lake.folder_create("PFS1", "/Copy", ["PFS1"])
    sink = lake.sink("PFS1", app_id="orders")

    def to(folder, name):
        return lambda batch, number: sink(batch.selectExpr("body", f"'{name}' AS name", f"'{folder}' AS folder"), number)

    for _restart in range(2):
        with pytest.raises(StreamingQueryException, match="Two calls of a sink write to the same folder"):
            run_stream(spark, tmp_path, calling(to("/Sales", "first"), to("Sales", "refused")))
    with pytest.raises(StreamingQueryException, match="stopped"):
        run_stream(spark, tmp_path, calling(to("/Copy", "replay that computes another folder"), stop))
    run_stream(spark, tmp_path, calling(to("/Sales", "replay"), to("/Copy", "second")))
    assert [name for _, name in streamed(lake)] == ["first", "second"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_sinks_continue_an_older_stream_and_follow_a_renamed_folder(lake, spark, caplog):
    """An older release has submitted micro-batch 0 for the first sink only, with a record that names no sink."""
    context, batch = lake._context, row(spark, "a")
    lake.submit(batch, "PFS1", "/Sales", batch_id="stream:orders:0")
    digest = bulk.stage(context, batch, "PFS1", "/Sales", org=None, at=None).digest
    record = {
        "org": lake._context.organizations[0],
        "app_id": "orders",
        "number": 0,
        "batch_id": "stream:orders:0",
        "digest": digest,
    }
    add_tables(context.tables, ["micro_batches"])
    context.tables.writer.append("micro_batches", rows_of("micro_batches", [record]))
    lake.folder_create("PFS1", "/New", ["PFS1"])
    targets = [("PFS2", "/Sales"), ("PFS1", "/Sales"), ("PFS1", "/New")]
    for store, folder in targets[::2]:
        caplog.clear()
        assert lake.submit(batch, store, folder, batch_id="stream:orders:0").known == 1
        assert "to another store or folder, use a new batch_id" in caplog.text

    sinks = [lake.sink(*each, app_id="orders") for each in targets]
    calling(*sinks, *sinks)(batch, 0)
    assert len(streamed(lake)) == 3
    lake.folder_rename("PFS1", "/New", "Renamed")
    lake.round()
    assert [lake.items("PFS1", folder).where("name = 'a'").count() for folder in ("/Sales", "/Renamed")] == [1, 1]
    renamed = lake.sink("PFS1", "/Renamed", app_id="orders")
    calling(sinks[2], renamed)(batch, 0)
    assert len(streamed(lake)) == 3

    sinks[1](row(spark, "b"), 1)
    with pytest.raises(RefusedError, match=r"lacks micro-batch 1 of .* Only the sink \(PFS1, "):
        renamed(batch, 2)
    renamed(batch.limit(0), 1)
    renamed(row(spark, "c"), 2)
    assert [name for _, name in streamed(lake)] == [*"aaabc"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_sink_with_a_folder_column_reports_the_micro_batch_that_only_it_lacks(lake, spark):
    def routed(name):
        return row(spark, name).selectExpr("*", "'/Copy' AS folder")

    lake.folder_create("PFS1", "/Copy", ["PFS1"])
    first, second = lake.sink("PFS1", "/Sales", app_id="orders"), lake.sink("PFS1", app_id="orders")
    first(row(spark, "a"), 0)
    second(routed("b"), 0)
    first(row(spark, "c"), 1)
    sink_module._calls.cache_clear()  # the stream continues in a new process
    with pytest.raises(RefusedError, match=r"lacks micro-batch 1 of .* Only the sink \(PFS1, \*\)"):
        second(routed("e"), 2)
    second(routed("d"), 1)
    second(routed("e"), 2)
    assert [name for _, name in streamed(lake)] == [*"abcde"]


@pytest.mark.exhaustive
def test_stream_may_call_one_of_its_sinks_for_each_micro_batch(lake, spark):
    for number, store in enumerate(("PFS1", "PFS2", "PFS1")):
        lake.sink(store, "/Sales", app_id="orders")(row(spark, "a"), number)
    assert len(streamed(lake)) == 3


@pytest.mark.exhaustive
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


@pytest.mark.integration
@pytest.mark.data_loss
def test_restored_lake_reports_missing_micro_batches_until_they_are_replayed(lake, spark, tmp_path):
    """The backup ends with an empty micro-batch. It has the edits of the next one, but not yet its record."""

    def batch(*names):
        return spark.createDataFrame([(name, "") for name in names], "name string, body string")

    sink = lake.sink("PFS1", "/Sales", app_id="orders")
    sink(batch(), 7)
    lake.backup(tmp_path / "backup", verify=False)
    sink(batch("a"), 8)
    shutil.copytree(f"{lake._context.where}/edits", tmp_path / "backup" / "edits", dirs_exist_ok=True)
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


@pytest.mark.integration
def test_arguments_are_checked_before_the_stream_starts(lake):
    for store, folder, app_id in (("PFS9", "/Sales", "a"), ("PFS1", "/Sale", "a"), ("PFS1", "/Sales", "")):
        with pytest.raises(UsageError):
            lake.sink(store, folder, app_id=app_id)
