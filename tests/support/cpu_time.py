"""The CPU time of this process and all its descendants: the driver, the JVM and its Python workers. It needs Linux's `/proc`.

PySpark's daemon does not wait for its workers, so the kernel adds their time to no parent, and it is gone when Spark ends an idle
one. A thread therefore samples each process while it lives.
"""

import os
import threading
import time
from collections import defaultdict
from contextlib import suppress
from functools import cache
from os import listdir  # some tests replace `os.listdir`, while the thread goes on
from pathlib import Path

import pytest

INTERVAL_S = 0.25
"""The most time that is missed of a process that ends while it is busy. Spark ends only idle workers."""


class _Sampler:
    def __init__(self) -> None:
        self._ticks: dict[tuple[int, int], int] = {}
        """The last sampled time of each process, by its ID and start time. It excludes children, which have their own entries."""
        self._strangers: set[int] = set()
        """The running processes that are no descendants. Reading them all each time would slow down the tests."""
        self._lock = threading.Lock()
        threading.Thread(target=self._keep_sampling, daemon=True).start()

    def sample(self) -> float:
        with self._lock:
            children, running = defaultdict(list), {*map(int, filter(str.isdigit, listdir("/proc")))}
            for process in running - self._strangers:
                with suppress(FileNotFoundError, ProcessLookupError):  # it has ended since the listing
                    fields = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
                    parent = None if process == os.getpid() else int(fields[1])
                    children[parent].append((process, int(fields[19]), int(fields[11]) + int(fields[12])))
            pending = children[None]
            while pending:
                process, started, ticks = pending.pop()
                self._ticks[process, started] = ticks
                running.remove(process)
                pending += children[process]
            self._strangers = running
            return sum(self._ticks.values()) / os.sysconf("SC_CLK_TCK")

    def _keep_sampling(self) -> None:
        while True:
            time.sleep(INTERVAL_S)
            self.sample()


_sampler = cache(_Sampler)


def cpu_seconds() -> float:
    """Return a counter of user and system time. Only the difference between two calls has a meaning."""
    return _sampler().sample()


class CpuTimes:
    """The plugin that adds to the last report of each test the CPU time that its worker has used since the previous test."""

    def __init__(self) -> None:
        self._counted = 0.0

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        if report.when == "teardown":
            previous, self._counted = self._counted, cpu_seconds()
            report.cpu_seconds = self._counted - previous
        return report


def cpu_seconds_of(report: pytest.TestReport) -> float:
    """Return the time that `CpuTimes` has added to a report, or 0."""
    return getattr(report, "cpu_seconds", 0)
