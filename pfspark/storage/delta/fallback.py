"""Separate storage failures, which have a fallback, from programming errors, which must propagate."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pyarrow as pa

logger = logging.getLogger(__name__)


class DeltaRsUnsupportedError(Exception):
    """delta-rs does not support a feature of the table, such as clustering, or its file system. Nothing was written."""


def is_storage_error(error: Exception) -> bool:
    """Return whether delta-rs or Arrow raises this error for a table that is missing, damaged, unwritable or unsupported."""
    # deltalake is optional and slow to import. If it is not loaded, it did not raise the error.
    if "deltalake" in sys.modules:
        from deltalake.exceptions import DeltaError

        # delta-rs raises a plain Exception for Rust errors that it does not classify.
        if isinstance(error, DeltaError) or type(error) is Exception:
            return True
    # Malformed metadata causes ValueError, and a version that is out of range causes OverflowError.
    return isinstance(error, DeltaRsUnsupportedError | OSError | pa.ArrowException | ValueError | OverflowError)


@contextmanager
def attempt(action: str, path: Path | str) -> Iterator[None]:
    """Log and suppress a storage error, so that the caller can fall back to Spark or skip optional work.

    The level is INFO because fallbacks are routine for some tables, and Spark reports real damage to the user.

    Args:
        action: Verb phrase for the log message, such as "read the history of".
        path: The table or file.
    """
    try:
        yield
    except Exception as error:
        if not is_storage_error(error):
            raise
        logger.info("Could not %s %r without Spark: %r", action, str(path), error)
