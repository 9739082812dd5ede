"""Suppression of PySpark's error logging, for statements whose failure the caller expects and handles."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock

LOGGERS = ("SQLQueryContextLogger", "DataFrameQueryContextLogger")
"""PySpark loggers that print each error and its stack trace to stderr before it is raised."""

_LOCK = Lock()
_BLOCKS: list[list[bool]] = []
"""For each block that is running in any thread, whether the loggers were disabled before the first of them."""


@contextmanager
def suppress_error_logs() -> Iterator[None]:
    """Disable PySpark's error logging until this block, and those of all other threads, have ended."""
    from pyspark.logger import PySparkLogger

    with _LOCK:
        loggers = [PySparkLogger.getLogger(name) for name in LOGGERS]
        _BLOCKS.append(_BLOCKS[0] if _BLOCKS else [logger.disabled for logger in loggers])
        for logger in loggers:
            logger.disabled = True
    try:
        yield
    finally:
        with _LOCK:
            previous = _BLOCKS.pop()
            for logger, disabled in () if _BLOCKS else zip(loggers, previous, strict=True):
                logger.disabled = disabled
