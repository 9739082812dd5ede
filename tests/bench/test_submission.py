"""`Lake.submit` on separate executors: driver memory, and time against a bare job that hashes and appends the same rows.

    pytest --bench -s tests/bench/test_submission.py

Each size runs in a new process. The rows have distinct bodies of 1 KB, and are read from Parquet files.

    pytest --bench -s tests/bench/test_submission.py -k upserts

This compares a round that upserts existing keys with the round that posted them, in the session of the tests.

The times of `submit` are medians of three. Its appends take little longer than the bare job. The rest is the cost of evaluating
the input only once: rows go to scratch storage, and are reread for validation and to find equal bodies.
"""

import json
import shutil
import sys
import time
from datetime import timedelta
from pathlib import Path
from statistics import median

from pyspark.sql import functions as F

from pfspark.lake import Lake
from pfspark.spark.runtime.tuning import BULK_SETTINGS
from tests.bench.test_bulk import START, STORES, empty_folder
from tests.support import cluster
from tests.support.processes import ROOT, python

SCRIPT = "from tests.bench.test_submission import measure; measure()"
REPEATS = 3
KEYS = 100_000


def write_rows(spark, path, count):
    words = F.transform(F.sequence(F.lit(1), F.lit(16)), lambda part: F.sha2(F.concat_ws(" ", "id", part), 256))
    rows = spark.range(0, count, 1, 4).select(
        F.concat(F.lit("row "), "id").alias("name"), F.array_join(words, "").cast("binary").alias("body")
    )
    rows.write.parquet(str(path))
    return spark.read.parquet(str(path))


def hash_and_append(rows, directory):
    """Append the bodies and an edit for each, without validation. Both writes evaluate the input."""
    hashed = rows.withColumns({"hash": F.sha2("body", 256), "size": F.length("body"), "at": F.current_timestamp()})
    edits = hashed.drop("body").withColumn("place", F.monotonically_increasing_id())
    tables = {"content": hashed.drop("name"), "edits": edits.withColumn("edit_id", F.concat(F.lit("post "), "place"))}
    for name, frame in tables.items():
        frame.write.format("delta").mode("append").save(str(directory / name))


def seconds(action, *args, **kwargs):
    began = time.perf_counter()
    action(*args, **kwargs)
    return time.perf_counter() - began


def measure():
    directory, count = Path(sys.argv[1]), int(sys.argv[2])
    spark = cluster.start_cluster(directory / "events", settings=BULK_SETTINGS)
    rows, times = write_rows(spark, directory / "rows", count), {"submit": [], "bare": []}
    for _ in range(REPEATS):
        for name in ("lake", "bare"):
            shutil.rmtree(directory / name, ignore_errors=True)
        times["bare"].append(seconds(hash_and_append, rows, directory / "bare"))
        lake = Lake.open(shutil.copytree(directory.parent / "empty", directory / "lake"), spark)
        times["submit"].append(seconds(lake.submit, rows, STORES[0], "/Sales", batch_id="load", at=START + timedelta(hours=1)))
    assert lake.submit(rows, STORES[0], "/Sales", batch_id="load").known == count
    for hour in (2, 3):
        lake.round(START + timedelta(hours=hour))
    returned = lake.items(STORES[1], "/Sales", bodies=True)
    digests = [each.select("name", F.md5("body")) for each in (rows, returned)]
    counts = digests[0].withColumn("side", F.lit(1)).union(digests[1].withColumn("side", F.lit(-1))).toDF("name", "md5", "side")
    assert counts.groupBy("name", "md5").sum("side").where("`sum(side)` != 0").isEmpty()
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    spark.stop()
    print(json.dumps({**{name: median(each) for name, each in times.items()}, "peak_mb": int(status["VmHWM"].split()[0]) / 1024}))


def test_a_million_rows_go_in_and_come_out_equal(spark, tmp_path):
    with Lake.create(tmp_path / "empty", spark) as lake:
        empty_folder(lake)

    def run(count):
        (directory := tmp_path / str(count)).mkdir()
        done = python(SCRIPT, str(directory), str(count), cwd=ROOT)
        assert done.returncode == 0, done.stderr[-3000:]
        result = json.loads(done.stdout)
        print(f"\n{count:,} rows: {result}; submit takes {result['submit'] / result['bare']:.2f} times the bare job", flush=True)
        shutil.rmtree(directory)
        return result

    large, small = run(1_000_000), run(100_000)
    print(f"peak memory, 1,000,000 against 100,000: {large['peak_mb'] / small['peak_mb']:.2f}")
    assert large["peak_mb"] <= 1.3 * small["peak_mb"]


def test_round_of_upserts_against_round_of_posts(spark, tmp_path):
    with Lake.create(tmp_path / "empty", spark) as lake:
        empty_folder(lake)
    times = {"post": [], "upsert": []}
    for _ in range(REPEATS):
        with Lake.open(shutil.copytree(tmp_path / "empty", tmp_path / "lake"), spark) as lake:
            for hour, action in ((1, "post"), (4, "upsert")):
                rows = spark.range(KEYS).selectExpr("concat('row ', id) as name", f"concat('{action} ', id) as body")
                lake.submit(rows.withColumn("action", F.lit(action)), STORES[0], "/Sales", at=START + timedelta(hours=hour))
                times[action].append(seconds(lake.round, START + timedelta(hours=hour + 1)))
                lake.round(START + timedelta(hours=hour + 2))  # delivers the messages, which the next timed round would do
            updated = lake.items(STORES[1], "/Sales", bodies=True).groupBy(F.col("body").cast("string").startswith("upsert"))
            assert [tuple(row) for row in updated.count().collect()] == [(True, KEYS)]
        shutil.rmtree(tmp_path / "lake")
    posts, upserts = map(median, times.values())
    print(f"\n{KEYS:,} rows: posts {posts:.1f} s, upserts {upserts:.1f} s; upserts take {upserts / posts:.2f} times as long")
