"""Warnings about locations that can lose tables or commits. No test contacts S3."""

import pytest
from pyspark.sql import SparkSession

from pfspark.storage.session_checks import storage_risk


@pytest.mark.integration
def test_in_memory_catalog_is_reported(spark: SparkSession) -> None:
    assert "in-memory catalog" in storage_risk("spark_catalog.lake", lambda: spark)


@pytest.mark.parametrize("where", ["/data/lake", "s3", "main.lake", "hdfs://host/lake"])
def test_other_locations_need_no_session(where: str) -> None:
    assert storage_risk(where, lambda: pytest.fail("started Spark")) is None


@pytest.mark.integration
@pytest.mark.parametrize(("store", "warns"), [(None, True), ("S3SingleDriverLogStore", True), ("S3DynamoDBLogStore", False)])
def test_s3_needs_a_multi_driver_log_store(spark: SparkSession, store: str | None, warns: bool) -> None:
    setting = "spark.delta.logStore.s3a.impl"
    if store:
        spark.conf.set(setting, f"io.delta.storage.{store}")
    try:
        risk = storage_risk("s3a://bucket/lake", lambda: spark) or ""
        for part in ("can lose commits", "delta-storage-s3-dynamodb", "aws-java-sdk-bundle", "even in readers"):
            assert (part in risk) == warns
    finally:
        spark.conf.unset(setting)
