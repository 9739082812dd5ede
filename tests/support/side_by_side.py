"""Tests that run side by side, each as one organization of the same lake, because a round costs the same for all of them.

Such a test is a generator. It takes its `Organization`, and yields a time of the timetable to wait for the rounds up to then.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.lake import Lake
from tests.support.lakes import DAY

Story = Iterator[str]


def at(clock: str) -> str:
    """Return the timestamp of a time of day such as 01:05."""
    return f"{DAY}{clock}:00Z"


def side_by_side(story: Callable[..., Story]) -> Callable[..., None]:
    """Turn a generator into a test that reports how it ended. The module's fixture `shared_lake` plays it."""

    def test(shared_lake: SharedLake, request: pytest.FixtureRequest, **parameters: object) -> None:
        if error := shared_lake.errors[request.node.name]:
            raise error

    _, *parameters = inspect.signature(story).parameters.values()
    *fixtures, _ = inspect.signature(test).parameters.values()
    test.__name__, test.__doc__, test.__module__ = story.__name__, story.__doc__, story.__module__
    vars(test).update(story=story, __signature__=inspect.Signature([*fixtures, *parameters]))
    return test


class SharedLake:
    """A new lake with one organization per test, each with the stores PFS1 and PFS2 in one site."""

    def __init__(self, path: Path, spark: SparkSession) -> None:
        self.path, self.spark, self.lake = path, spark, Lake.create(path, spark)
        self.errors: dict[str, BaseException | None] = {}
        """The failure of each test that has ended, or None if it passed."""

    def play(self, request: pytest.FixtureRequest, timetable: Mapping[str, Sequence[str]]) -> None:
        """Play the selected tests of the requesting module.

        Args:
            request: The request of a module fixture.
            timetable: The times at which tests may act, each with the stores that are disconnected in the rounds before it.
        """
        waiting: dict[str, dict[str, Story]] = {clock: {} for clock in timetable}

        def resume(name: str, story: Story) -> None:
            try:
                waiting[next(story)][name] = story
            except StopIteration:
                self.errors[name] = None
            except (Exception, pytest.fail.Exception) as error:
                self.errors[name] = error

        for number, item in enumerate(request.session.items):
            if item.path == request.path and hasattr(item.function, "story"):
                parameters = item.callspec.params if hasattr(item, "callspec") else {}
                resume(item.name, item.function.story(Organization(self, f"org{number}"), **parameters))
        for clock, cut in timetable.items():
            if not any(waiting.values()):
                break
            self.lake.run(at(clock), disconnected=cut)
            for name, story in waiting.pop(clock).items():
                resume(name, story)
        self.lake.close()


class Organization:
    """One organization of a shared lake. It has the methods of `Lake`, with `org` filled in."""

    def __init__(self, shared: SharedLake, name: str) -> None:
        self._shared, self.name = shared, name
        self.organization(profile="modern", start=at("00:00"))
        for store in ("PFS1", "PFS2"):
            self.store(store, "Redmond")

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return partial(getattr(self.lake, name), org=self.name)

    @property
    def lake(self) -> Lake:
        """The whole lake."""
        return self._shared.lake

    def table(self, name: str) -> DataFrame:
        """Return this organization's rows of a table."""
        return self.lake.table(name).where(F.col("org") == self.name)

    def reopen(self, **options: Any) -> None:
        """Continue as a new process would, with these options of `Lake.open`."""
        self.lake.close()
        self._shared.lake = Lake.open(self._shared.path, self._shared.spark, **options)
