"""A service returns the memory that its allocators keep."""

import platform
import resource
from pathlib import Path

import pytest

from pfspark.spark.runtime import free_memory

BLOCK_BYTES, BLOCKS = 60_000, 2_000


def resident_bytes():
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_memory_between_live_blocks_is_released_when_due(monkeypatch):
    periodic = free_memory.PeriodicRelease()
    blocks = [b"x" * BLOCK_BYTES for _ in range(BLOCKS)]
    blocks[:] = blocks[::20]  # by itself, glibc returns only the end of its heap
    periodic.run_if_due()
    before = resident_bytes()
    monkeypatch.setattr(free_memory, "RELEASE_INTERVAL_S", 0)
    periodic.run_if_due()
    assert before - resident_bytes() > BLOCK_BYTES * BLOCKS / 2
