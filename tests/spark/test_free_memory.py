"""A service returns the memory that its allocators keep. A release changes their settings, so it runs in a new process."""

import platform

import pytest

from pfspark.spark.runtime import free_memory
from tests.support.processes import python
from tests.support.syncs import Killed, lake_with_stores, sync

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")

PRELUDE = """
import resource
from concurrent.futures import ThreadPoolExecutor
from pfspark.spark.runtime import free_memory

def resident_mb():
    return int(open("/proc/self/statm").read().split()[1]) * resource.getpagesize() >> 20
"""
BETWEEN_LIVE_BLOCKS = """
blocks = [b"x" * 50_000 for _ in range(600)][::20]

def work():
    pass
"""
IN_A_THREAD = """
bytearray(30 << 20)  # freeing a large block makes glibc keep smaller ones
worker = ThreadPoolExecutor(1)  # both turns need the same heap, and a new thread may get another one

def work():
    worker.submit(lambda: len(bytearray(28 << 20))).result()
"""
TWO_TURNS = """
periodic = free_memory.PeriodicRelease()
for interval in (3600, 0):
    free_memory.RELEASE_INTERVAL_S = interval
    periodic.run_if_due()
    work()
    print(resident_mb())
"""


@pytest.mark.parametrize("case", [BETWEEN_LIVE_BLOCKS, IN_A_THREAD], ids=["between live blocks", "in a thread"])
def test_free_memory_is_released_when_due(case):
    result = python(PRELUDE + case + TWO_TURNS)
    assert result.returncode == 0, result.stderr
    before, after = map(int, result.stdout.split())
    assert before - after > 20


@pytest.mark.exhaustive
def test_continuous_run_and_watching_sync_release_free_memory(spark, tmp_path, monkeypatch):
    def stop(_):
        raise Killed

    releases = []
    monkeypatch.setattr(free_memory, "RELEASE_INTERVAL_S", 0)
    monkeypatch.setattr(free_memory, "release", lambda: releases.append(service))
    (share := tmp_path / "share").mkdir()
    with lake_with_stores(tmp_path / "lake", spark, "A") as lake:
        services = {"run": lambda: lake.run(on_idle=stop), "sync": lambda: sync(lake, share, watch=True, on_pass=stop)}
        for service in services:
            with pytest.raises(Killed):
                services[service]()
    assert {*releases} == {"run", "sync"}
