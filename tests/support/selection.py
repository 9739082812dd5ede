"""The fixed test sets: default (no marker), `integration`, the optional long tests (`lakes`), and `s3`."""

from __future__ import annotations

import re
from collections.abc import Iterable

import pytest


def only(default: object, *, among: Iterable[object]) -> list[object]:
    """Return test parameters of which one is in the default set and the others require `--lakes`."""
    values = list(among)
    assert default in values
    return [pytest.param(value, marks=() if value == default else pytest.mark.lakes) for value in values]


def is_selected(item: pytest.Item) -> bool:
    """Return whether the command line selects the test's set or names the test. The closest marker determines the set."""
    config = item.config
    if item.get_closest_marker("s3"):  # they need extra packages, so nothing else selects them
        return bool(config.getoption("--s3"))
    marker = next((mark.name for mark in item.iter_markers() if mark.name in ("integration", "lakes")), None)
    if marker is None or config.getoption("--lakes") or config.getoption(f"--{marker}"):
        return True
    if marker in re.findall(r"\w+", config.getoption("-m")):
        return True
    name = item.nodeid.partition("::")[2]
    return any(
        requested in (name, name.partition("[")[0]) and (config.invocation_params.dir / file).samefile(item.path)
        for file, _, requested in (argument.partition("::") for argument in config.args)
    )
