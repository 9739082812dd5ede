"""Child sessions are created only from a classic session."""

from types import SimpleNamespace

import pytest
from pyspark.sql import SparkSession

from pfspark.spark.execution import small
from pfspark.spark.graph.step import Input, Step
from pfspark.spark.runtime import tuning


def test_connect_client_that_offers_new_session_is_used_as_it_is(spark: SparkSession) -> None:
    """No released client has `newSession` yet, so a stand-in has the attributes of a later one."""
    client = SimpleNamespace(newSession=lambda: pytest.fail("created a session"), conf=spark.conf)
    step = Step("key", [Input(None, None, lambda session: session)], lambda frames: SimpleNamespace(toArrow=lambda: frames[0]))
    assert small.collect(client, step) is client
    assert tuning.session_for_rows(client, tuning.BULK_ROWS) is client
