"""Try a read of a user's table for which a pass has a slower alternative."""

from __future__ import annotations

import logging
from collections.abc import Callable

from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, is_temporary, short_cause

logger = logging.getLogger(__name__)


def try_read[T](read: Callable[[], T], consequence: str) -> T | None:
    """Return the result of `read`. If Spark cannot compute it, log the `consequence` with the cause, and return None.

    A failure of this process or its cluster, such as a lack of memory, is raised instead. So is a temporary one,
    because some alternatives decide on less evidence, which the next pass would have.
    """
    try:
        with suppress_error_logs():
            return read()
    except SPARK_ERRORS as error:
        if is_process_failure(error) or is_temporary(error):
            raise
        logger.info("%s: %s", consequence, short_cause(error))
        return None
