"""The fixed test sets: default (no marker), CI (`integration`), release (`exhaustive`), and `WITH_DOWNLOADS`."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable

import pytest

WITH_DOWNLOADS = {"s3": "--s3", "older_spark": "--older-spark"}
"""The markers of tests that download hundreds of megabytes, each with the only option that selects them."""
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""All collected tests, including the deselected ones."""


def only(*regular: object, among: Iterable[object]) -> list[object]:
    """Return test parameters of which all but the regular ones require `--exhaustive`."""
    values = list(among)
    assert all(each in values for each in regular)
    return [pytest.param(value, marks=() if value in regular else pytest.mark.exhaustive) for value in values]


def is_selected(item: pytest.Item) -> bool:
    """Return whether the command line selects the test's set, or names the test or one of its markers."""
    config, markers = item.config, {mark.name for mark in item.iter_markers()}
    if options := [option for marker, option in WITH_DOWNLOADS.items() if marker in markers]:
        return all(map(config.getoption, options))
    test_set = next((name for name in ("exhaustive", "integration") if name in markers), None)
    if test_set is None or config.getoption("--exhaustive") or config.getoption(f"--{test_set}"):
        return True
    if {test_set, *markers & {"campaign", "planted"}} & {*re.findall(r"\w+", config.getoption("-m"))}:
        return True
    name = item.nodeid.partition("::")[2]
    return any(
        requested in (name, name.partition("[")[0]) and (config.invocation_params.dir / file).samefile(item.path)
        for file, _, requested in (argument.partition("::") for argument in config.args)
    )


class RequiredGuards:
    """The plugin behind `--require-guards`: a `data_loss` test that is skipped, for example for lack of root, fails."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.skipped and item.get_closest_marker("data_loss"):
            vars(report).pop("wasxfail", None)  # pytest would not count the failure
            report.outcome, report.longrepr = "failed", f"A guard against data loss was skipped: {report.longrepr}"
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        if report.skipped:
            report.outcome, report.longrepr = "failed", f"A module that may have guards was skipped: {report.longrepr}"
        return report
