"""The README's examples run in order and print what it shows, without a download."""

from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.config.resources import conf_folder
from pfspark.spark.runtime.installation import jar_files
from tests.support.processes import DELTA, SHORT_LIVED
from tests.test_docs import run_examples

IVY_SETTINGS = """
<ivysettings>
  <settings defaultResolver="session"/>
  <resolvers><filesystem name="session"><artifact pattern="{jars}/[artifact]-[revision].[ext]"/></filesystem></resolvers>
</ivysettings>
"""


def write_spark_defaults(directory: Path) -> None:
    """Let `--packages` resolve from the JARs of the test session, and tune the job. The README must supply the Delta settings."""
    delta_spark, delta_storage = jar_files()
    directory.mkdir()
    (directory / "ivysettings.xml").write_text(IVY_SETTINGS.format(jars=delta_spark.parent))
    settings = {name: value for name, value in SHORT_LIVED.items() if name not in DELTA} | {
        "spark.jars": delta_storage,  # a dependency of the package, whose POM is not among the JARs
        "spark.jars.ivy": directory / "ivy",
        "spark.jars.ivySettings": directory / "ivysettings.xml",
    }
    (directory / "spark-defaults.conf").write_text("".join(f"{name} {value}\n" for name, value in settings.items()))


@pytest.mark.integration
def test_examples_print_what_the_readme_shows(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The new price reaches `eu` only through the `spark-submit` job. `test_docs` repeats this with Spark's own defaults."""
    write_spark_defaults(tmp_path / "spark")
    monkeypatch.setenv("SPARK_CONF_DIR", str(tmp_path / "spark"))
    (tmp_path / "conf").symlink_to(conf_folder())
    monkeypatch.chdir(tmp_path)
    try:
        run_examples("README", monkeypatch, capsys)
        for table in (f"delta.`{tmp_path / site}/sales/products`" for site in ("eu", "us")):
            assert sorted(map(tuple, spark.table(table).collect())) == [("chair", 45), ("desk", 110)]
    finally:
        spark.sql("DROP SCHEMA IF EXISTS example CASCADE")
