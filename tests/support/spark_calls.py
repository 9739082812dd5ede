"""Act between the statements and actions that any code runs through PySpark's public API."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps

import pytest
from pyspark.sql import DataFrameWriter, DataFrameWriterV2, SparkSession
from pyspark.sql.classic.dataframe import DataFrame

CALLS = {
    SparkSession: ("sql",),
    DataFrame: ("collect", "count", "isEmpty", "toArrow", "toLocalIterator"),
    DataFrameWriter: ("insertInto", "save", "saveAsTable"),
    DataFrameWriterV2: ("append", "create", "createOrReplace", "overwrite", "replace"),
}


@contextmanager
def before_each_call(action: Callable[[str, str], object]) -> Iterator[None]:
    """Call `action` with the method's name and any text that it gets, before each of the `CALLS` in any thread.

    The actions run one at a time. The calls that PySpark or an action makes do not count.
    """
    thread, lock = threading.local(), threading.Lock()

    def intercepted(method):
        @wraps(method)
        def call(self, *arguments, **named):
            if getattr(thread, "is_in_call", False):
                return method(self, *arguments, **named)
            thread.is_in_call = True
            try:
                with lock:
                    action(method.__name__, " ".join(each for each in arguments if isinstance(each, str)).strip())
                return method(self, *arguments, **named)
            finally:
                thread.is_in_call = False

        return call

    with pytest.MonkeyPatch.context() as patch:
        for owner, names in CALLS.items():
            for name in names:
                patch.setattr(owner, name, intercepted(getattr(owner, name)))
        yield
