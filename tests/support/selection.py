"""The fixed test sets: default (no marker), `integration`, longer variants (`exhaustive`), and `WITH_DOWNLOADS`."""

from __future__ import annotations

import re
from collections.abc import Iterable

import pytest

WITH_DOWNLOADS = {"s3": "--s3", "older_spark": "--older-spark"}
"""The markers of tests that download hundreds of megabytes, each with the only option that selects them."""
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""All collected tests, including the deselected ones."""


def only(regular: object, *, among: Iterable[object]) -> list[object]:
    """Return test parameters of which all but one require `--exhaustive`."""
    values = list(among)
    assert regular in values
    return [pytest.param(value, marks=() if value == regular else pytest.mark.exhaustive) for value in values]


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
