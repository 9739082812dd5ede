"""A session that is started on first use, with settings that suit the size of the work."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

Check = Callable[[], bool]


class LazySession:
    """A function that starts Spark. The checks run only then, so a command that needs no JVM does not pay for them.

    Attributes:
        checks: Each returns whether one part of the work is large.
    """

    def __init__(self, start: Callable[[Check], SparkSession], *checks: Check) -> None:
        """`start` receives a function that returns whether any part is large."""
        self._start, self.checks = start, [*checks]

    def __call__(self) -> SparkSession:
        """Start the session."""
        return self._start(lambda: any(check() for check in self.checks))
