"""A lake that retains the files of one day, or of thirty days, of a thousand saves. No timing is asserted.

pytest --bench -s tests/bench/test_retention.py

It needs 10 GB of disk space. The saves add files but no rows, so the times exclude the cost of more data.

The time of a save is a median of seven runs, in which the old and the new lake alternate.
"""

import json
import os
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager
from statistics import median

import pytest

from pfspark.lake import Lake
from pfspark.model.schemas import IMAP_MAPPING, TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.storage import cleanup
from pfspark.storage.backup import backup_files
from pfspark.storage.delta import delta_rs_cache, table_creation
from pfspark.storage.delta.delta_log import SYNCED
from pfspark.storage.recovery import durability
from pfspark.storage.sidecars.sidecar_files import BACKUP
from tests.support.file_sync import contents, put
from tests.support.golden_lakes import golden_lake
from tests.support.lakes import failed_checks
from tests.support.retained_files import add_saves, without_spark
from tests.support.syncs import exchange, lake_with_stores, sync

SAVES_PER_DAY = 1_000
MAPPING_COMMITS = 6
"""The commits to `imap_mapping` for one save."""
WARM_UP, MEASURED_SAVES = 3, 7


@contextmanager
def timed(step, repeats=1):
    started, cpu = time.perf_counter(), time.process_time()
    yield range(repeats)
    elapsed, cpu = (time.perf_counter() - started) / repeats, (time.process_time() - cpu) / repeats
    print(f"{step}: {elapsed:.3f} s, with {cpu:.3f} s of CPU outside the JVM", flush=True)


def link_backup(root, target):
    """Make the first backup from hard links, because copying a million files would take most of the run."""
    row = (tables := without_spark(root)).snapshot().row
    versions = tables.log.versions(TABLES)
    target.mkdir()
    subprocess.run(["cp", "-al", *TABLES, target], cwd=root, check=True)
    for name, version in versions.items():
        (target / name / SYNCED).unlink()  # it is overwritten in place
        durability.record_synced(target / name, version)
    (target / BACKUP).write_text(json.dumps(backup_files.Manifest(row.round, row.digest, versions)._asdict()))


def time_routine_work(root):
    delta_rs_cache._cache.clear()
    with timed("open"):
        tables = without_spark(root)
    with timed("idle poll", 20) as repeats:
        for _ in repeats:
            tables.snapshot()
            tables.log.versions(("edits", "organizations", "stores", "links"))
    with timed("writer's start", 5) as repeats:
        for _ in repeats:
            with tables.writing() as writer:
                writer.open()
    with timed("append", 10) as repeats:
        for _ in repeats:
            tables.writer.append("content", rows_of("content", []))
    with timed("log cleanup"):
        cleanup.clean_logs(tables.snapshot(), ())


@pytest.mark.parametrize("days", [1, 30])
def test_work_with_retained_files(days, spark, tmp_path):
    root, target = golden_lake(7, tmp_path), tmp_path / "backup"
    try:
        add_saves(root, days * SAVES_PER_DAY, days + 1)
        with Lake.open(root, spark) as lake:
            assert failed_checks(lake) == set()
        link_backup(root, target)
        add_saves(root, SAVES_PER_DAY, 1)
        print(f"\n{sum(len(names) for _, _, names in os.walk(root)):,} files")
        time_routine_work(root)
        with Lake.open(root, spark) as lake:
            with timed("maintain"):
                lake.maintain()
            for step, verify in (("a day's backup", False), ("backup without changes", False), ("the same, verified", True)):
                with timed(step):
                    lake.backup(target, verify=verify)
    finally:
        shutil.rmtree(tmp_path)


def test_save_with_retained_files(spark, tmp_path):
    """A save goes from one store's directory to another's, alternately in a new lake and just before a nightly `maintain`."""

    def save(lake, shares):
        put(shares["A"], {"plan.txt": (text := os.urandom(500).hex())})
        started = time.perf_counter()
        sync(lake, shares["A"], "A", delete=True)
        lake.run(flush=True)
        sync(lake, shares["B"], "B", delete=True)
        seconds = time.perf_counter() - started
        assert contents(shares["B"]) == {"plan.txt": text}
        return seconds

    try:
        with ExitStack() as stack:
            sites = []
            for age in ("new", "aged"):
                shares = {store: tmp_path / age / store for store in "AB"}
                for share in shares.values():
                    share.mkdir(parents=True)
                with lake_with_stores(root := tmp_path / age / "lake", spark) as lake:
                    exchange(lake, shares)
                if age == "aged":
                    mapping_days = table_creation.MIN_HISTORY.days + 1
                    add_saves(root, mapping_days * SAVES_PER_DAY * MAPPING_COMMITS, mapping_days, (IMAP_MAPPING,))
                    add_saves(root, 31 * SAVES_PER_DAY, 31)
                sites.append((stack.enter_context(Lake.open(root, spark, ahead=True)), shares))
            pairs = [[save(*each) for each in sites] for _ in range(WARM_UP + MEASURED_SAVES)][WARM_UP:]
        new, aged = map(median, zip(*pairs, strict=True))
        print(f"\nA save after a month: {aged:.1f} s, {aged / new:.2f} times the {new:.1f} s in a new lake")
    finally:
        shutil.rmtree(tmp_path)
