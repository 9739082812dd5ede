"""Turn off the shortcuts that the `spark` fixture takes, for tests of crashes.

A retry that got the cached rows of its first attempt could not reveal a nondeterministic rule. What a crash leaves behind also
depends on the jobs and threads that are running at that moment.
"""

from contextlib import contextmanager

import pytest

from pfspark.spark.execution import scheduler
from tests.support import inline_tasks, step_results

SHIPPED_THREADS = scheduler.MAX_CONCURRENT_STEPS


@contextmanager
def without_shortcuts():
    """Compute every step of the block, as a Spark job and with as many threads as pfspark uses."""
    with pytest.MonkeyPatch.context() as patch, step_results.computing_every_step(), inline_tasks.scheduling_tasks():
        patch.setattr(scheduler, "MAX_CONCURRENT_STEPS", SHIPPED_THREADS)
        yield


@pytest.fixture
def as_shipped():
    """Run a whole test `without_shortcuts`."""
    with without_shortcuts():
        yield


def assert_no_shortcuts():
    """Fail unless the caller runs `without_shortcuts`."""
    is_shipped = step_results.results is None and not inline_tasks.is_enabled
    assert is_shipped, "a test of a crash needs the `as_shipped` fixture or `without_shortcuts`"
