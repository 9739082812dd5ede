"""Makes building plans cheaper in pfspark's worker threads, without an effect on the other threads of a supplied session.

PySpark records the call site of every column expression for its error messages, which takes about ten calls to the JVM. Its
switch is static and applies to the whole process, so this module puts a check of the current thread in front of it.
"""

from __future__ import annotations

import logging
from contextvars import ContextVar
from functools import cache

from pyspark.errors import utils

IS_OWN: ContextVar[bool] = ContextVar("IS_OWN", default=False)
"""Whether the patches apply to the current thread: pfspark started it, so it runs no code of the user, and they are allowed."""


def adopt_thread() -> None:
    """Mark the current thread as one that pfspark started. This patches PySpark, so check `private_api.is_enabled` first."""
    _skip_call_sites()
    IS_OWN.set(True)


@cache
def _skip_call_sites() -> None:
    if is_enabled := getattr(utils, "is_debugging_enabled", None):
        utils.is_debugging_enabled = lambda: not IS_OWN.get() and is_enabled()
    else:
        logging.getLogger(__name__).info("This PySpark has no is_debugging_enabled, so it may record the call sites of rules.")
