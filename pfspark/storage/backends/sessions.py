"""The Spark session of a lake, which is started only when it is needed."""

from __future__ import annotations

from pfspark.spark.data.conversion import Session
from pfspark.spark.lazy_session import Check, LazySession, SessionHolder
from pfspark.spark.runtime.requirements import READ_SETTINGS, prepare_session, validate_session


class SessionProvider(SessionHolder):
    """Holds a session whose settings are validated."""

    def __init__(self, spark: Session) -> None:
        """Raise `SparkStartError` for a session that is unsupported."""
        super().__init__(spark, prepare_session)

    def check_read_settings(self) -> None:
        """Raise `SparkStartError` if the session has started, and now has a setting that falsifies reads."""
        if not callable(self._spark):
            validate_session(self._spark, READ_SETTINGS)

    def size_by(self, check: Check) -> None:
        """Add a check for much work, if pfspark is still to start the session."""
        if isinstance(self._spark, LazySession):
            self._spark.checks.append(check)
