"""The tables that pfspark creates have binary strings, whatever the default collation of their schema."""

import json
from datetime import timedelta
from pathlib import Path

import pytest
from deltalake import DeltaTable

from pfspark.spark.data.conversion import empty_frame
from pfspark.storage import scratch
from pfspark.storage.delta import table_creation
from pfspark.storage.publication import ALL_TABLES, PublicationTarget
from pfspark.storage.sidecars.sidecar_files import SCRATCH_PREFIX
from pfspark.storage.tables import Tables
from tests.support.connect import call_as_client

pytestmark = pytest.mark.exhaustive

SCHEMA_COLLATIONS = "spark.sql.collation.schemaLevel.enabled"


def stored_definitions(spark, lake_path, schema, clause):
    """Create a lake table, a scratch table and the published tables. Return their schemas and protocols, and their properties."""
    spark.sql(f"CREATE SCHEMA {schema} {clause}")
    try:
        tables = Tables(spark, schema)
        table_creation.create(tables, "changes", timedelta(days=30))
        _kept = scratch.Scratch(tables)._write_scratch_data(empty_frame(spark, "changes"))
        with PublicationTarget(Tables(spark, str(lake_path)), schema).opened("lake"):
            pass
        definitions, properties = [], []
        for name in (*tables.location.list_tables(SCRATCH_PREFIX), "changes", *ALL_TABLES):
            [detail] = spark.sql(f"DESCRIBE DETAIL {tables.name(name)}").collect()
            directory = Path(detail["location"].removeprefix("file:"))
            assert [each.name for each in DeltaTable(directory).schema().fields] == spark.table(tables.name(name)).columns
            lines = (directory / "_delta_log" / f"{0:020}.json").read_text().splitlines()
            actions = {kind: action for line in lines for kind, action in json.loads(line).items()}
            definitions.append((actions["metaData"]["schemaString"], actions["protocol"]))
            properties.append(actions["metaData"]["configuration"])
        return definitions, properties
    finally:
        spark.sql(f"DROP SCHEMA {schema} CASCADE")


def test_default_collation_of_a_schema_changes_no_column_and_no_protocol(spark, new_lake_path):
    spark.conf.set(SCHEMA_COLLATIONS, "true")
    try:
        plain, properties = stored_definitions(spark, new_lake_path, "spark_catalog.plain", "")
        collated, _ = stored_definitions(spark, new_lake_path, "spark_catalog.collated", "DEFAULT COLLATION UTF8_LCASE")
    finally:
        spark.conf.unset(SCHEMA_COLLATIONS)
    assert collated == plain
    assert "UTF8_" not in json.dumps([plain, properties])


def test_default_collation_is_overridden_through_connect(service, new_lake_path):
    call_as_client(service, test_default_collation_of_a_schema_changes_no_column_and_no_protocol, new_lake_path)
