"""A session that is started on first use, with settings that suit the size of the work."""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

    from pfspark.spark.data.conversion import Session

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


class SessionHolder:
    """Holds a session, or the function that starts one. Threads may share an instance."""

    def __init__(self, spark: Session, prepare: Callable[[SparkSession], SparkSession] = lambda spark: spark) -> None:
        """`prepare` is applied to the session once: now, or when it is started."""
        self._spark = spark if callable(spark) else prepare(spark)
        self._prepare, self._session_lock = prepare, Lock()

    @property
    def spark(self) -> SparkSession:
        """The session, started when it is first needed."""
        with self._session_lock:
            if callable(self._spark):
                self._spark = self._prepare(self._spark())
            return self._spark

    @property
    def session(self) -> Session:
        """The session, or a function that starts it if it has not been needed yet."""
        return (lambda: self.spark) if callable(self._spark) else self._spark
