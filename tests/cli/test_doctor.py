"""The doctor's checks on a healthy machine and for each kind of problem."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.cli import environment_checks
from pfspark.cli.environment_checks import Check
from pfspark.spark.runtime import installation, tuning


def by_name(lake: str | None = None) -> dict[str, Check]:
    return {check.name: check for check in environment_checks.run_checks(lake)}


@pytest.mark.integration
def test_healthy_machine_passes_all_checks(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PFSPARK_JARS", str(installation.jar_files()[0].parent))
    monkeypatch.setenv("HOME", str(tmp_path))  # ignore this machine's local Maven repository
    checks = list(environment_checks.run_checks())
    assert [check.name for check in checks] == [
        "Python", "Spark", "Java", "Delta's jars", "local Maven folder", "class archive", "session", "Delta", "plan reuse",
    ]  # fmt: skip
    assert [check for check in checks if check.name != "class archive" and (not check.ok or check.todo)] == []
    assert checks[1].saw.startswith("pyspark 4.3.0, delta-spark 4.5.0")


@pytest.mark.exhaustive
def test_session_tuning_is_described(spark: SparkSession) -> None:
    assert tuning.describe_tuning(spark) == "tuned for small rounds (bulk settings apply from 30,000 rows)"
    assert tuning.describe_tuning(tuning.session_for_rows(spark, tuning.BULK_ROWS)) == "using its existing settings"


@pytest.mark.exhaustive
def test_lake_check_reports_last_round_or_missing_ledger(new_lake_path: Path, spark: SparkSession, tmp_path: Path) -> None:
    assert by_name(str(new_lake_path))["lake"] == Check("lake", True, f"{new_lake_path}, last round 1")
    not_a_lake = by_name(str(new_lake_path / "rounds"))["lake"]
    assert not_a_lake.ok is False
    assert not_a_lake.saw.endswith("rounds is not a lake: it has no ledger")
    assert not_a_lake.todo == "Create a lake with `pfspark init`."
    assert by_name("spark_catalog.no_schema")["lake"].saw == "spark_catalog.no_schema is not a lake: it has no ledger"


@pytest.mark.exhaustive
def test_pom_without_jar_is_reported(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pom = tmp_path / ".m2/repository/io/delta/delta-storage/4.5.0/delta-storage-4.5.0.pom"
    pom.parent.mkdir(parents=True)
    pom.touch()
    monkeypatch.setenv("HOME", str(tmp_path))
    assert by_name()["local Maven folder"].saw == f"POM without a JAR: {pom.parent}"
    pom.with_suffix(".jar").touch()
    assert by_name()["local Maven folder"].ok is True


@pytest.mark.exhaustive
def test_missing_jars_are_not_a_failure(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PFSPARK_JARS", str(tmp_path))
    checks = by_name()["Delta's jars"]
    assert checks.ok is None
    assert "delta-storage-4.5.0.jar" in checks.saw


@pytest.mark.exhaustive
def test_java_failure_does_not_stop_other_checks(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))
    checks = by_name()
    assert checks["Java"].ok is False
    assert checks["Java"].saw == f"No `java` executable found in {tmp_path}/bin (JAVA_HOME), but Spark requires Java"
    assert checks["Java"].todo.startswith("Install a full OpenJDK 17 or newer")
    assert checks["Delta"].ok is True


@pytest.mark.exhaustive
def test_session_failure_skips_dependent_checks(spark: SparkSession) -> None:
    spark.conf.set("spark.sql.session.timeZone", "Asia/Tokyo")
    try:
        checks = by_name("anywhere")
    finally:
        spark.conf.set("spark.sql.session.timeZone", "UTC")
    assert checks["session"].ok is False
    assert checks["Delta"] == Check("Delta", None, "skipped: no Spark session")
    assert "lake" not in checks


@pytest.mark.exhaustive
def test_external_spark_skips_installation_checks(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABRICKS_RUNTIME_VERSION", "18.0")
    checks = by_name()
    assert list(checks) == ["Python", "Spark", "session", "Delta", "plan reuse"]
    assert (checks["Spark"].ok, checks["session"].ok, checks["Delta"].ok) == (None, True, None)


@pytest.mark.integration
def test_plan_reuse_that_is_off_is_reported_with_its_cause(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABRICKS_RUNTIME_VERSION", "18.0")
    check = by_name()["plan reuse"]
    assert check.ok is None and check.saw.startswith("off")
    assert "not tested on Databricks Runtime 18.0. To try it, set spark.pfspark.planReuse.enabled to true" in check.todo


def test_error_without_message_is_reported_by_type() -> None:
    def silent() -> str:
        raise TimeoutError

    assert environment_checks._check("Spark", silent) == Check(
        "Spark", False, "TimeoutError: no error message", "Fix this error and try again."
    )
