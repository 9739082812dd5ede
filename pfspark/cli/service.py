"""Run a command as a service: log with times, wait for the lake, and end cleanly on SIGTERM."""

from __future__ import annotations

import logging
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from pfspark.cli.output import screen
from pfspark.errors import NoLakeError

logger = logging.getLogger(__name__)

LAKE_POLL_S = 2.0


class _LinePrinter(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        screen.print_line(record.getMessage())


@contextmanager
def logging_activity(source: logging.Logger) -> Iterator[None]:
    """Print the INFO records of a logger, and start them and all notices with the time."""
    handler, level = _LinePrinter(), source.level
    source.addHandler(handler)
    source.setLevel(logging.INFO)
    try:
        with screen.timestamps():
            yield
    finally:
        source.setLevel(level)
        source.removeHandler(handler)


@contextmanager
def ending_on_sigterm() -> Iterator[None]:
    """On SIGTERM, interrupt the block as Ctrl-C would, but end without an error."""
    if threading.current_thread() is not threading.main_thread():  # which alone can handle signals
        yield
        return
    is_terminated = False

    def interrupt(number: int, frame: FrameType | None) -> None:
        nonlocal is_terminated
        is_terminated = True
        raise KeyboardInterrupt

    previous = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    except BaseException as error:  # an interrupted call to the JVM, which may have got the signal too, can raise anything
        if not is_terminated:
            raise
        logger.info("Interrupted by SIGTERM: %r", error)
        screen.note("Stopped.")
    finally:
        signal.signal(signal.SIGTERM, previous)


def wait_for_lake(where: str) -> None:
    """Return once a directory holds a lake. At boot, its volume may be mounted after the service has started."""
    from pfspark.storage.tables import Tables

    has_waited = False
    while True:
        try:
            Tables.require_lake(where)
            break
        except NoLakeError:
            if not has_waited:
                logger.warning("Waiting for the lake at %s. Mount its volume, or create it with `pfspark init`.", where)
        has_waited = True
        time.sleep(LAKE_POLL_S)
    if has_waited:
        logger.warning("The lake at %s is available.", where)
