"""Session settings that would make Spark or Delta drop rows. They change after the lake has been opened."""

from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlparse

import pytest

from pfspark.errors import SparkStartError
from pfspark.lake import Lake
from pfspark.spark.execution.small import child_session
from pfspark.spark.runtime.requirements import READ_SETTINGS
from pfspark.spark.scratch import spill
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.recovery import damage
from pfspark.storage.tables import Tables
from tests.support.lakes import failed_checks, registered
from tests.support.processes import ROOT, python

IGNORE_MISSING = {"spark.sql.files.ignoreMissingFiles": "true"}
TRANSACTION = {"spark.databricks.delta.write.txnAppId": "job", "spark.databricks.delta.write.txnVersion": "1"}
HARMLESS = {
    "spark.sql.sources.partitionOverwriteMode": "dynamic",
    "spark.databricks.delta.schema.autoMerge.enabled": "true",
    "spark.databricks.delta.commitInfo.userMetadata": "20260105",
    "spark.sql.jsonGenerator.ignoreNullFields": "false",
    "spark.sql.ansi.enabled": "false",
    "spark.sql.caseSensitive": "true",
    "spark.sql.parquet.binaryAsString": "true",
    "spark.sql.parquet.writeLegacyFormat": "true",
}
NOON = "2026-01-05T12:00:00Z"


@contextmanager
def configured(spark, settings):
    before = {name: spark.conf.get(name, None) for name in settings}
    try:
        for name, value in settings.items():
            spark.conf.set(name, value)
        yield
    finally:
        for name, value in before.items():
            spark.conf.unset(name) if value is None else spark.conf.set(name, value)


def assert_refused(spark, settings, *actions):
    with configured(spark, settings):
        for action in actions:
            with pytest.raises(SparkStartError, match=f"has {next(iter(settings))} set to"):
                action()


@pytest.mark.parametrize(("value", "is_valid"), [("0", True), ("0MS", True), ("05s", False), ("1h", False)])
def test_staleness_limit_must_be_zero(value, is_valid):
    assert READ_SETTINGS["spark.databricks.delta.stalenessLimit"].accepts(value) == is_valid


@pytest.mark.integration
@pytest.mark.data_loss
def test_settings_that_drop_rows_are_refused(idle_lake_path, spark):
    with Lake.open(idle_lake_path, spark) as lake:
        tables, last = lake._context.tables, lake._context.tables.last_round()
        rows = tables.reader.read_raw("edits")
        writes = (lambda: tables.writer.append("edits", rows), lambda: tables.writer.delete("edits", "true"))
        assert_refused(spark, TRANSACTION, *writes)
        lake._context.state(last)  # a cached state plans no new read
        reads = (lambda: lake.items("PFS1", "/Sales", as_of=last), lambda: tables.reader.read_raw("changes"))
        for settings in (
            IGNORE_MISSING,
            {"spark.sql.files.ignoreCorruptFiles": "TRUE"},
            {"spark.databricks.delta.stalenessLimit": "1h"},
            {"spark.sql.parquet.outputTimestampType": "TIMESTAMP_MILLIS"},
            {"spark.sql.parser.escapedStringLiterals": "true"},
        ):
            assert_refused(spark, settings, *reads, *writes, lambda: tables.writer.restore_version("edits", 0))


CLIENT = """
import sys
from pfspark import Lake
from pfspark.spark.session import open_session
from tests.storage.test_session_settings import submit_under_settings
submit_under_settings(Lake.open(sys.argv[1], spark := open_session()), spark)
"""


def submit_under_settings(lake, spark):
    def submit():
        lake.submit(spark.sql("SELECT 'new' AS name, 'x' AS body, map('k', 'v') AS properties"), "PFS1", "/Sales", at=NOON)

    assert_refused(spark, TRANSACTION, submit)
    with configured(spark, HARMLESS):
        submit()
        assert_refused(spark, TRANSACTION, lambda: lake.round(NOON))
        last = lake.round(NOON).round
        with configured(spark, TRANSACTION):  # a reader may need them for its own MERGE
            assert [row["body"] for row in lake.items("PFS1", "/Sales", bodies=True).where("name = 'new'").collect()] == [b"x"]
    assert_refused(spark, IGNORE_MISSING, lambda: lake.items("PFS1", "/Sales", as_of=last), lake.maintain)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_catalog_lake_stores_or_refuses_through_connect(idle_lake_path, spark, service):
    with registered(spark, idle_lake_path, "spark_catalog.settings") as schema:
        done = python(CLIENT, schema, cwd=ROOT, SPARK_REMOTE=service)
    assert done.returncode == 0, done.stderr
    with Lake.open(idle_lake_path, spark) as lake:
        assert not failed_checks(lake)


@pytest.mark.exhaustive
def test_options_override_the_session(idle_lake_path, spark):
    tables = Tables.open(spark, idle_lake_path)
    with configured(spark, HARMLESS):
        tables.writer.delete("changes", "true")
        assert damage.lost_ledger_commit(idle_lake_path, tables.snapshot().row) is None  # the commit's userMetadata is no round
        tables.writer.save("edits", tables.reader.read_raw("edits").limit(0), "overwrite", {})
    assert tables.reader.count("edits") == 0

    scratch = spill.keep(spark.range(3))  # its files last as long as this object
    for file in scratch.frame.inputFiles():
        Path(urlparse(file).path).unlink()
    with configured(spark, IGNORE_MISSING), pytest.raises(SPARK_ERRORS, match="FILE_NOT_EXIST"):
        scratch.frame.collect()
    assert not child_session(spark, IGNORE_MISSING | TRANSACTION).conf.getAll.keys() & (IGNORE_MISSING | TRANSACTION).keys()
