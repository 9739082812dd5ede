"""The lasting marks by which the writers of a lake on S3 find out whether all of them commit conditionally, and need no claims.

Each kind of writer leaves its mark among the claims, and then looks for that of the other kind, so at least one sees the other.
A conditional writer that sees the other mark makes claims too. An unconditional writer that sees the other mark waits until its
own is as old as an expired claim (see `claims`). By then, each commit without a claim has ended, or will not be acknowledged.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.errors import LakeError
from pfspark.spark.runtime.file_systems import PATTERN_CHARACTERS, HadoopApi, has_hadoop_access
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.sidecars.claims import EXPIRY
from pfspark.storage.sidecars.sidecar_files import CONDITIONAL_MARK, UNCONDITIONAL_MARK

LOOK_INTERVAL_S = 60.0
"""How long after a look at the marks a statement may start without another look."""
SAFE_S = EXPIRY.total_seconds() - 30
"""How long after a look no unconditional writer can commit. The margin allows for the imprecise times of the store."""


class WriterMarks:
    """The marks in a `directory` of claims, for a session that commits conditionally."""

    def __init__(self, spark: SparkSession, directory: str) -> None:
        self._spark, self._directory, self._guard = spark, directory, threading.Lock()
        self._looked_at, self._has_own, self._has_other = 0.0, False, False

    def without_claim(self, table: str) -> AbstractContextManager[None] | None:
        """Return the context in which to commit to a table without a claim, or None if it needs one.

        It does beside an unconditional writer, and while another process has claimed the table to keep appends out of its way.
        Spark's errors are raised as they are. The context raises LakeError if the block's commits may have been replaced.
        """
        with self._guard:
            if not self._has_own and not self._finds_other():
                self._leave_own()
                self._looked_at, self._has_own = 0.0, True
            if _seconds_since(self._looked_at) > LOOK_INTERVAL_S:
                self._finds_other()
            looked_at, has_other = self._looked_at, self._has_other
        return None if has_other or self._is_claimed(table) else self._verifying(table, looked_at)

    def _is_claimed(self, table: str) -> bool:
        """A client of Spark Connect could not wait its turn, so it does not look."""
        if not has_hadoop_access(self._spark):
            return False
        api = HadoopApi(self._spark)
        listed = api.file_system(self._directory).listStatus(api.path(self._directory))
        return any(name.startswith(f"{table}@") for name in api.names(listed))

    @contextmanager
    def _verifying(self, table: str, looked_at: float) -> Iterator[None]:
        yield
        if _seconds_since(looked_at) <= SAFE_S:
            return
        try:
            with self._guard:
                if not self._finds_other():
                    return
            cause = "a process without conditional commits has meanwhile begun to write there"
        except SPARK_ERRORS as error:
            cause = f"{self._directory} cannot be read: {short_cause(error)}"
        raise LakeError(
            f"Cannot confirm a long write to table `{table}` in {self._directory.rpartition('/')[0]}, because {cause}. The write "
            "has probably been committed. Check that before you repeat an edit; anything else can simply be run again."
        )

    def _finds_other(self) -> bool:
        if not self._has_other:
            started = time.time()
            self._has_other, self._looked_at = self._exists(UNCONDITIONAL_MARK), started
        return self._has_other

    def _exists(self, mark: str) -> bool:
        path = f"{self._directory}/{mark}"
        if has_hadoop_access(self._spark):
            api = HadoopApi(self._spark)
            return bool(api.file_system(path).exists(api.path(path)))
        try:
            with suppress_error_logs():
                return bool(self._spark.read.format("binaryFile").load(PATTERN_CHARACTERS.sub(r"\\\g<0>", path)).columns)
        except PySparkException as error:
            if error.getCondition() != "PATH_NOT_FOUND":
                raise
            return False

    def _leave_own(self) -> None:
        path = f"{self._directory}/{CONDITIONAL_MARK}"
        if not has_hadoop_access(self._spark):  # a query can write only a directory, which serves as well
            self._spark.range(0).selectExpr("'' AS value").write.mode("ignore").text(path)
        elif not self._exists(CONDITIONAL_MARK):
            api = HadoopApi(self._spark)
            api.put_empty(api.file_system(path), api.path(path))


def _seconds_since(moment: float) -> float:
    """The monotonic clock would not count the time for which the machine was suspended."""
    return abs(time.time() - moment)
