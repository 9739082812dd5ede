"""A plain status line, shown while the modules for the `progress` display are still being imported."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from pfspark.config.process import PROGRESS_VARIABLE


def shows_progress() -> bool:
    """Return whether stderr is a terminal and progress is not turned off. This can run before the settings are validated."""
    return sys.stderr.isatty() and os.environ.get(PROGRESS_VARIABLE, "").lower() != "off"


@contextmanager
def show_status(message: str) -> Iterator[None]:
    """Show a message on stderr for the duration of the block, then erase it. Do nothing unless `shows_progress`."""
    if not shows_progress():
        yield
        return
    print(message, end="\r", file=sys.stderr, flush=True)
    try:
        yield
    finally:
        print(" " * len(message), end="\r", file=sys.stderr, flush=True)
