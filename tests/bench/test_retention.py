"""A lake that retains the files of one day, or of thirty days, of a thousand saves. No timing is asserted.

pytest --bench -s tests/bench/test_retention.py

It needs 10 GB of disk space. The saves add files but no rows, so the times exclude the cost of more data.
"""

import json
import os
import shutil
import subprocess
import time
from contextlib import contextmanager

import pytest

from pfspark.lake import Lake
from pfspark.model.schemas import TABLES
from pfspark.spark.data.conversion import rows_of
from pfspark.storage import cleanup
from pfspark.storage.backup import backup_files
from pfspark.storage.delta import delta_rs_cache
from pfspark.storage.delta.delta_log import SYNCED
from pfspark.storage.recovery import durability
from pfspark.storage.sidecars.sidecar_files import BACKUP
from tests.support.golden_lakes import golden_lake
from tests.support.lakes import failed_checks
from tests.support.retained_files import add_saves, without_spark

SAVES_PER_DAY = 1_000


@contextmanager
def timed(step, repeats=1):
    started, cpu = time.perf_counter(), time.process_time()
    yield range(repeats)
    elapsed, cpu = (time.perf_counter() - started) / repeats, (time.process_time() - cpu) / repeats
    print(f"{step}: {elapsed:.3f} s, with {cpu:.3f} s of CPU outside the JVM", flush=True)


def link_backup(root, target):
    """Make the first backup from hard links, because copying a million files would take most of the run."""
    row = (tables := without_spark(root)).snapshot().row
    versions = tables.versions(TABLES)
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
            tables.versions(("edits", "organizations", "stores", "links"))
    with timed("writer's start", 5) as repeats:
        for _ in repeats:
            with tables.writing() as writer:
                writer.open()
    with timed("append", 10) as repeats:
        for _ in repeats:
            tables.append("content", rows_of("content", []))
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
