"""Run a process under Debian's `libfaketime`, which shifts its system clock by the offset in a file, such as `+1d`."""

from pathlib import Path

import pytest

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
needs_faketime = pytest.mark.skipif(LIBRARY is None, reason="needs the Debian package faketime")
MEND_SLEEP = "import select, time; time.sleep = lambda seconds: select.select([], [], [], seconds)"
"""The first statement of its Python script, because the library rejects the call that `time.sleep` uses."""


def under_clock(file: Path) -> dict[str, str]:
    """Return the environment variables for such a process. Its monotonic clock and the times of files stay real."""
    return {
        "LD_PRELOAD": str(LIBRARY), "FAKETIME_TIMESTAMP_FILE": str(file), "FAKETIME_CACHE_DURATION": "1", "NO_FAKE_STAT": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }  # fmt: skip
