"""Return the driver's free native memory to the operating system.

Arrow and delta-rs allocate in many threads, and the allocators keep what each thread has freed. A service would come to hold
the sum of all its threads' peaks.
"""

from __future__ import annotations

import sys
import time

import pyarrow as pa

RELEASE_INTERVAL_S = 60.0
M_TRIM_THRESHOLD = -1
"""The `mallopt` parameter for the free space that glibc keeps at the end of each heap. By default, that rises to 64 MiB."""
TRIM_THRESHOLD_BYTES = 1 << 20


def release() -> None:
    """Release the free pages of Arrow's allocator and of glibc's, and limit what glibc keeps from now on."""
    pa.default_memory_pool().release_unused()
    if sys.platform == "linux":
        import ctypes  # most commands start faster without it

        libc = ctypes.CDLL(None)
        if hasattr(libc, "malloc_trim"):  # only glibc has it
            libc.malloc_trim(ctypes.c_size_t(0))
            libc.mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)  # `malloc_trim` skips the ends of the threads' heaps


class PeriodicRelease:
    """Releases free memory from a service's loop, at an interval that makes the cost of new pages negligible."""

    def __init__(self) -> None:
        self._released_at = time.monotonic()

    def run_if_due(self) -> None:
        """Release free memory if the interval has passed."""
        if time.monotonic() - self._released_at >= RELEASE_INTERVAL_S:
            release()
            self._released_at = time.monotonic()
