"""A table goes from one host to another, and is then updated. No timing is asserted.

pytest --bench -s tests/bench/test_tables.py [-k "first_copy | overwrites"] [--bench-items 100000]

The table has ten times `--bench-items` rows of about 100 bytes, half of them random. Both hosts run in one new process with the
default heap, which a small table has warmed up. Times include the passes and the rounds of both hosts. The baselines run in the
session of pfspark's large steps:

- For the first copy, `CREATE TABLE AS SELECT`.
- For an update, a `MERGE` of the change feed into that copy.
"""

import json
import shutil
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pfspark.maintenance import compaction
from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows
from pfspark.spark.session import open_session
from tests.bench.test_hosts import python_peak
from tests.bench.test_queries import timed
from tests.support.hosts import TWO, Sites, declaration
from tests.support.processes import ROOT, python
from tests.support.table_sync import Copy

WARM_UP_ROWS, OVERWRITES = 200_000, 10
FOLDERS = ("/Warm", "/Table")


def rows_query(ids, seed=0):
    random = f"substring(unhex(sha2(concat({seed}, ' ', id), 512)), 1, 50)"
    return (
        f"SELECT id, int(id % 1000) AS quantity, timestamp_seconds(1767225600 + id) AS updated, "
        f"concat('product of the category ', lpad(id % 5000, 6, '0')) AS name, {random} AS payload FROM {ids}"
    )


def size_of(path):
    return sum(each.stat().st_size for each in Path(path).rglob("*") if each.is_file())


@contextmanager
def hosts(spark, root):
    declared = declaration(root, TWO, {each: ["PFS1", "PFS2"] for each in FOLDERS})
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        for host in TWO:
            sites.init(host).run(flush=True)
        yield sites


def tables_of(sites, root, folder):
    return [Copy(sites[host], store, root / f"{store}{folder[1:]}", folder) for host, [store] in TWO.items()]


def carry(source, target, expected, key="id"):
    """Return the seconds of each stage of one replication."""
    stages, counts = {}, {}
    stages["sending pass"], counts["pulled"] = timed(lambda: source.sync(key=key)["pulled"])
    stages["send"], _ = timed(lambda: source.lake.run(flush=True))
    stages["pull"], _ = timed(lambda: target.lake.run(flush=True))
    stages["writing pass"], counts["pushed"] = timed(lambda: target.sync()["pushed"])
    assert counts == {"pulled": expected, "pushed": expected}
    return stages


def fingerprint(spark, name):
    return spark.sql(f"SELECT count(*), bit_xor(xxhash64(*)) FROM {name}").first()


def replicate(sites, root, folder, rows):
    """Return the stages and the baseline of each workload, and the size of each lake as a multiple of the table's."""
    bulk, (source, target), bare = session_for_rows(sites.spark, BULK_ROWS), tables_of(sites, root, folder), root / folder[1:]
    query = rows_query(f"range({rows})")
    bulk.sql(f"CREATE TABLE {source.name} USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {query}")
    baseline, _ = timed(lambda: bulk.sql(f"CREATE TABLE delta.`{bare}` USING delta AS SELECT * FROM {source.name}"))
    before = [size_of(each.lake._context.where) for each in (source, target)]
    times = {"first copy": (carry(source, target, rows), baseline)}
    sizes = [
        (size_of(each.lake._context.where) - old) / size_of(source.path)
        for each, old in zip((source, target), before, strict=True)
    ]
    for workload, condition, count in ("1% updated", "id % 100 = 0", rows // 100), ("one row updated", f"id = {rows // 2}", 1):
        bulk.sql(f"UPDATE {source.name} SET quantity = quantity + 1 WHERE {condition}")
        feed = bulk.read.format("delta").option("readChangeFeed", True).option("startingVersion", source.version)
        feed.load(str(source.path)).where("_change_type = 'update_postimage'").createOrReplaceTempView("feed")
        actions = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
        merge = f"MERGE INTO delta.`{bare}` AS t USING feed ON t.id = feed.id {actions}"
        baseline, _ = timed(lambda merge=merge: bulk.sql(merge).collect())
        times[workload] = carry(source, target, count), baseline
    idle_s, _ = timed(source.sync)
    assert fingerprint(bulk, source.name) == fingerprint(bulk, target.name)
    return {"times": times, "sizes": sizes, "idle_s": idle_s, "table_mb": size_of(source.path) / 1e6}


def main():
    root, rows = Path(sys.argv[1]), int(sys.argv[2])
    with hosts(open_session(lasting=True), root) as sites:
        replicate(sites, root, FOLDERS[0], min(rows, WARM_UP_ROWS))
        print(json.dumps(replicate(sites, root, FOLDERS[1], rows) | {"peak_mb": python_peak()}))


def measure(root, rows):
    done = python("from tests.bench.test_tables import main; main()", str(root), str(rows), cwd=ROOT, PFSPARK_MEMORY="")
    assert done.returncode == 0, done.stdout + done.stderr
    shutil.rmtree(root)
    result = json.loads(done.stdout.splitlines()[-1])
    print(f"\n{rows:,} rows: Python peaks at {result['peak_mb']:.0f} MB. An idle pass takes {result['idle_s']:.1f} s.")
    print("The lakes have", " and ".join(f"{each:.2f}" for each in result["sizes"]), "times the size of the table.")
    for workload, (stages, baseline) in result["times"].items():
        total, parts = sum(stages.values()), ", ".join(f"{name} {seconds:.1f} s" for name, seconds in stages.items())
        print(f"{workload}: {total:.1f} s ({parts}), {total / baseline:.1f} times the baseline's {baseline:.1f} s", flush=True)
    return result


def test_first_copy_and_updates(tmp_path, pytestconfig):
    rows = 10 * pytestconfig.getoption("--bench-items")
    small, large = (measure(tmp_path / str(each), each) for each in (rows // 10, rows))
    assert large["peak_mb"] <= 1.5 * small["peak_mb"] and max(large["sizes"]) <= 3


def test_overwrites_leave_no_history_after_the_retention(spark, tmp_path, pytestconfig, monkeypatch):
    """The table has a tenth of `--bench-items` rows. Files have no retention, and that of bodies ends in a later round."""
    rows = pytestconfig.getoption("--bench-items") // 10
    monkeypatch.setattr(compaction, "BODY_GRACE", timedelta(0))
    with hosts(spark, tmp_path) as sites:
        source, target = tables_of(sites, tmp_path, FOLDERS[1])
        table_size = size_of(source.create(rows_query(f"range({rows})")).path)
        carry(source, target, rows)
        for seed in range(1, OVERWRITES + 1):
            source.sql(f"INSERT OVERWRITE $t {rows_query(f'range({rows})', seed)}")
            carry(source, target, rows)
        assert fingerprint(spark, source.name) == fingerprint(spark, target.name)
        source.lake.run(flush=True)  # it learns that the peer has pulled everything
        for lake in source.lake, target.lake:
            tables, before = lake._context.tables, size_of(lake._context.where)
            for name in "content", "table_records":
                tables.settings.update(name, {"delta.deletedFileRetentionDuration": "interval 0 hours"})
            lake._context.allow_ahead = True
            lake.maintain(datetime.now(UTC) + timedelta(days=31))
            ratio = size_of(lake._context.where) / table_size
            print(f"\nThe lake has {before / table_size:.1f} times the table's size, and {ratio:.2f} times after maintenance.")
            assert ratio <= 5
