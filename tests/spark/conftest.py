"""These tests cover how steps run, so each step is a job."""

import pytest

from tests.support.inline_tasks import scheduling_tasks


@pytest.fixture(autouse=True)
def scheduled_tasks():
    with scheduling_tasks():
        yield
