"""The plugin behind `--journal`: record the outcome of each test as it ends, so that a run that is killed loses none."""

from __future__ import annotations

import json
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.cpu_time import cpu_seconds_of

SUFFIX = ".jsonl"


class Entry(NamedTuple):
    """A test that has ended. `outcome` is `passed`, `failed` or `skipped`, and `detail` has the failure or the reason.

    Both times include the fixtures that the test was the first to use. `cpu_seconds` also counts the JVMs and other processes.
    """

    test: str
    outcome: str
    seconds: float
    cpu_seconds: float
    detail: str


def read_entries(directory: Path) -> dict[str, Entry]:
    """Return the last entry of each test in the journals of a directory, whose names sort in the order of their runs."""
    entries = {}
    for file in sorted(directory.glob(f"*{SUFFIX}")):
        for line in file.read_text().splitlines():
            with suppress(json.JSONDecodeError):  # a run was killed within the line, so that test runs again
                entry = Entry(**json.loads(line))
                entries[entry.test] = entry
    return entries


class Journal:
    """Writes in the process that has the terminal, which receives the reports of all workers."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._reports = defaultdict[str, list[pytest.TestReport]](list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports[report.nodeid].append(report)
        if report.when in ("setup", "call"):  # a teardown follows, or the report of a crashed worker
            return
        reports = self._reports.pop(report.nodeid)
        worst = min(reports, key=lambda each: ("failed", "skipped", "passed").index(each.outcome))
        seconds = sum(each.duration for each in reports)
        entry = Entry(report.nodeid, worst.outcome, seconds, cpu_seconds_of(report), worst.longreprtext)
        with self._file.open("a") as journal:
            print(json.dumps(entry._asdict()), file=journal)
