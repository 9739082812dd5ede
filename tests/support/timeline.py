"""The plugin behind `--timeline`: print each failure at once, and the time and rounds of each file when it ends.

pytest prints failures and durations at the end, so a run that hits a time limit would show neither.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass

import pytest

from pfspark.replication import advance
from tests.support.cpu_time import cpu_seconds_of


@dataclass
class FileCost:
    file: str
    seconds: float = 0
    cpu_seconds: float = 0
    rounds: int = 0


class Timeline:
    """Counts rounds in the process that runs the tests, and prints in the one that has the terminal."""

    def __init__(self, config: pytest.Config) -> None:
        self._config, self._rounds = config, 0
        self._current: dict[object, FileCost] = {}
        """The file that each xdist worker is running."""
        preview, patch = advance.preview, pytest.MonkeyPatch()

        def counted(*args: object) -> object:
            self._rounds += 1
            return preview(*args)

        patch.setattr(advance, "preview", counted)
        config.add_cleanup(patch.undo)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        report.rounds, self._rounds = self._rounds, 0
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        worker, file = getattr(report, "node", None), report.nodeid.partition("::")[0]
        if worker in self._current and self._current[worker].file != file:
            self._print_cost(self._current.pop(worker))
        cost = self._current.setdefault(worker, FileCost(file))
        cost.seconds += report.duration
        cost.cpu_seconds += cpu_seconds_of(report)
        cost.rounds += getattr(report, "rounds", 0)  # xdist makes the report of a crashed worker
        if report.failed:
            self._print(f"FAILED {report.nodeid}\n{report.longreprtext[-1500:]}")

    def pytest_sessionfinish(self) -> None:
        for cost in self._current.values():
            self._print_cost(cost)

    def _print_cost(self, cost: FileCost) -> None:
        if cost.seconds >= 5:
            self._print(f"{cost.file}: {cost.seconds:.0f} s, {cost.cpu_seconds:.0f} CPU s, {cost.rounds} rounds")

    def _print(self, text: str) -> None:
        if not hasattr(self._config, "workerinput"):
            terminal = self._config.pluginmanager.get_plugin("terminalreporter")
            terminal.write(f"\n{text}\n", flush=True)
