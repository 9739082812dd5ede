"""CI runs every test marked `data_loss`, and a variant of every other test that `only_optional.txt` does not list."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.selection import COLLECTED, WITH_DOWNLOADS

ONLY_OPTIONAL = set((Path(__file__).parent / "only_optional.txt").read_text().split())
"""The optional tests that have no variant in CI. Merge them into tests in CI; do not add any."""


def problems(items: Iterable[pytest.Item]) -> Iterator[str]:
    """Yield a message for each test function that CI should run in some form, but does not."""
    cases = defaultdict(list)
    for item in items:
        cases[item.nodeid.partition("[")[0]].append({mark.name: mark for mark in item.iter_markers()})
    optional = {"exhaustive", *WITH_DOWNLOADS}
    in_ci = {
        name
        for name, each in cases.items()
        if not name.startswith("tests/bench/") and any(optional.isdisjoint(marks) for marks in each)
    }
    files = {name.partition("::")[0] for name in cases}
    for name in sorted(ONLY_OPTIONAL & in_ci):
        yield f"{name} runs in CI, so remove it from only_optional.txt"
    for name in sorted(cases.keys() - in_ci):
        marks = cases[name][0]
        if any("data_loss" in each for each in cases[name]):
            yield f"{name} guards against data loss, so it must run in CI"
        elif "exhaustive" in marks and WITH_DOWNLOADS.keys().isdisjoint(marks) and name not in ONLY_OPTIONAL:
            original = marks["exhaustive"].kwargs.get("variant_of")
            if original is None:
                yield f"{name} is optional, so `variant_of` must name the test in CI of which it is a longer variant"
            elif original.partition("::")[0] in files and original not in in_ci:
                yield f"{name} is a variant of {original}, which CI does not run"


def test_ci_runs_every_data_loss_test_and_a_variant_of_every_other(pytestconfig: pytest.Config) -> None:
    """Checks the collected tests, which are all tests unless the command line names some."""
    assert [*problems(pytestconfig.stash[COLLECTED])] == []


def case(name: str, *marks: pytest.MarkDecorator) -> SimpleNamespace:
    return SimpleNamespace(nodeid=f"a.py::{name}", iter_markers=lambda: marks)


@pytest.mark.parametrize(
    ("marks", "message"),
    [
        ([pytest.mark.data_loss, pytest.mark.exhaustive(variant_of="a.py::short")], "must run in CI"),
        ([pytest.mark.data_loss, pytest.mark.s3], "must run in CI"),
        ([pytest.mark.exhaustive], "`variant_of` must name"),
        ([pytest.mark.exhaustive(variant_of="a.py::missing")], "which CI does not run"),
        ([pytest.mark.exhaustive(variant_of="a.py::long")], "which CI does not run"),
    ],
)
def test_optional_test_is_reported(marks: list[pytest.MarkDecorator], message: str) -> None:
    [problem] = problems([case("short"), case("long", *marks)])
    assert message in problem


def test_longer_variants_are_accepted() -> None:
    seeds = [case("seeds[1]", pytest.mark.data_loss), case("seeds[2]", pytest.mark.data_loss, pytest.mark.exhaustive)]
    assert [*problems([*seeds, case("long", pytest.mark.exhaustive(variant_of="a.py::seeds"))])] == []
