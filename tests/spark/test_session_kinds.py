"""Child sessions are created only from a classic session."""

from types import SimpleNamespace

import pytest
from pyspark.sql import SparkSession

from pfspark.spark import small
from pfspark.spark.runtime import tuning


def test_connect_client_that_offers_new_session_is_used_as_it_is(spark: SparkSession) -> None:
    """No released client has `newSession` yet, so a stand-in has the attributes of a later one."""
    client = SimpleNamespace(newSession=lambda: pytest.fail("created a session"), conf=spark.conf)
    assert small._session_for_small_steps(client) is client
    assert tuning.session_for_rows(client, tuning.BULK_ROWS) is client
    assert small._session_for_small_steps(spark) is not spark
