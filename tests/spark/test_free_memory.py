"""A service returns the memory that its allocators keep. Each case has a new process, because it changes their settings."""

import platform

import pytest

from tests.support.processes import python

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")

PRELUDE = """
import resource, threading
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

def work():
    thread = threading.Thread(target=bytearray, args=(28 << 20,))
    thread.start()
    thread.join()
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
