"""The Spark session of a lake, which is started only when it is needed."""

from __future__ import annotations

from threading import Lock

from pyspark.sql import SparkSession

from pfspark.spark.data.conversion import Session
from pfspark.spark.lazy_session import Check, LazySession
from pfspark.spark.runtime.requirements import READ_SETTINGS, prepare_session, validate_session


class SessionProvider:
    """Holds a session, or the function that starts one. Threads may share an instance."""

    def __init__(self, spark: Session) -> None:
        """Raise `SparkStartError` for a session that is unsupported."""
        self._spark = spark if callable(spark) else prepare_session(spark)
        self._lock = Lock()

    @property
    def spark(self) -> SparkSession:
        """The session, started when it is first needed."""
        with self._lock:
            if callable(self._spark):
                self._spark = prepare_session(self._spark())
            return self._spark

    @property
    def session(self) -> Session:
        """The session, or a function that starts it if it has not been needed yet."""
        return (lambda: self.spark) if callable(self._spark) else self._spark

    def check_read_settings(self) -> None:
        """Raise `SparkStartError` if the session has started, and now has a setting that falsifies reads."""
        if not callable(self._spark):
            validate_session(self._spark, READ_SETTINGS)

    def size_by(self, check: Check) -> None:
        """Add a check for much work, if pfspark is still to start the session."""
        if isinstance(self._spark, LazySession):
            self._spark.checks.append(check)
