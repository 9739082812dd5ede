"""The bytes that erasure makes the other site pull: for one deleted row, and then for updates that are scattered over the table.

pytest --bench -s tests/bench/test_erasure.py [--bench-items 100000]

The table is that of `test_tables`. The figure is the growth of all files of the receiving lake's `content` and `changes`, which a
pull fills. On two EPYC cores, allow six minutes for 10,000,000 rows.
"""

import json
import sys
from datetime import timedelta
from pathlib import Path

from pfspark.spark.runtime.tuning import BULK_ROWS, session_for_rows
from pfspark.spark.session import open_session
from tests.bench.test_queries import timed
from tests.bench.test_schemas import FEED
from tests.bench.test_tables import fingerprint, rows_query, size_of
from tests.support.clocks import clock_ahead
from tests.support.processes import ROOT, python
from tests.support.schemas import schemas

MAX_PULLED_MB = 20


def main():
    root, rows = Path(sys.argv[1]), int(sys.argv[2])
    with schemas(spark := open_session(lasting=True), root, "eu", "us") as (eu, us):
        bulk, ids = session_for_rows(spark, BULK_ROWS), f"range(0, {rows}, 1, {max(1, rows // 100_000)})"
        bulk.sql(f"CREATE TABLE {eu['t'].name} USING delta {FEED} AS {rows_query(ids)}")
        eu.lake.maintain(history=timedelta(days=7))
        first_copy, _ = timed(lambda: (eu.replicate(keys={"t": "id"}, erase_within="30d"), us.replicate()))
        us.lake.maintain(history=timedelta(days=7))

        def pulled_mb():
            return sum(size_of(root / "us" / name) for name in ("content", "changes")) / 1e6

        before = pulled_mb()
        eu["t"].sql(f"DELETE FROM $t WHERE id = {rows // 2}")
        assert (eu.replicate(), us.replicate()) == ({"t": {"deletions_sent": 1}}, {"t": {"rows_removed": 1}})
        with clock_ahead(timedelta(days=4)):
            erasure, _ = timed(lambda: (eu.replicate(), us.replicate()))
        assert not eu.problems | us.problems and fingerprint(bulk, eu["t"].name) == fingerprint(bulk, us["t"].name)
        assert "rewritten_by" in str(us["t"].batches())
        result = {"pulled_mb": pulled_mb() - before, "lake_mb": before, "erasure_s": erasure, "first_copy_s": first_copy}

        with clock_ahead(timedelta(days=5)):
            bulk.sql(f"UPDATE {eu['t'].name} SET quantity = quantity + 1 WHERE id % 1000 = 7")
            eu.replicate(), us.replicate()
        before = pulled_mb()
        with clock_ahead(timedelta(days=8)):
            result["scattered_s"], _ = timed(lambda: (eu.replicate(), us.replicate()))
        assert not eu.problems | us.problems and fingerprint(bulk, eu["t"].name) == fingerprint(bulk, us["t"].name)
        print(json.dumps(result | {"scattered_mb": pulled_mb() - before}))


def test_erasing_one_row_transfers_one_batch(tmp_path, pytestconfig):
    rows = 10 * pytestconfig.getoption("--bench-items")
    done = python("from tests.bench.test_erasure import main; main()", str(tmp_path), str(rows), cwd=ROOT, PFSPARK_MEMORY="")
    assert done.returncode == 0, done.stdout + done.stderr
    result = json.loads(done.stdout.splitlines()[-1])
    print(f"\n{rows:,} rows: {result['pulled_mb']:.1f} MB pulled, of {result['lake_mb']:.0f} MB")
    print(
        f"The sweeps take {result['erasure_s']:.0f} s, {result['erasure_s'] / result['first_copy_s']:.2f} times the first copy."
    )
    ratio = result["scattered_s"] / result["first_copy_s"]
    print(f"One row in 1,000 is updated: {result['scattered_mb']:.0f} MB pulled, in {ratio:.2f} times the first copy's time.")
    assert result["pulled_mb"] <= MAX_PULLED_MB
