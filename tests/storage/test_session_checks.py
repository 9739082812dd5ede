"""Warnings about locations that can lose tables."""

import pytest
from pyspark.sql import SparkSession

from pfspark.storage.session_checks import storage_risk


@pytest.mark.integration
def test_in_memory_catalog_is_reported(spark: SparkSession) -> None:
    assert "in-memory catalog" in storage_risk("spark_catalog.lake", lambda: spark)


@pytest.mark.parametrize("where", ["/data/lake", "s3", "main.lake", "hdfs://host/lake", "s3a://bucket/lake"])
def test_other_locations_need_no_session(where: str) -> None:
    assert storage_risk(where, lambda: pytest.fail("started Spark")) is None
