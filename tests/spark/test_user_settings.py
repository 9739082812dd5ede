"""A session that pfspark starts keeps the user's Spark settings, unless they would endanger the lake or break the session."""

import json
import os
import shlex

import pytest

from pfspark.errors import SparkStartError
from pfspark.spark import session
from pfspark.spark.runtime import user_settings
from pfspark.spark.runtime.user_settings import CATALOG, CLASS_PATH, EXTENSIONS, FILE_LOG_STORE, JARS, JAVA_OPTIONS, MEMORY
from tests.support.processes import python

WAREHOUSE = "spark.sql.warehouse.dir"


@pytest.fixture
def own(tmp_path):
    return session._settings(tmp_path, [tmp_path / "delta.jar"], small=True, lasting=False, memory="2g", app="pfspark")


@pytest.fixture
def read(tmp_path, monkeypatch):
    """A function that reads the settings for some arguments, with `tmp_path` as Spark's home and the working directory."""
    (tmp_path / "conf").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("SPARK_CONF_DIR", raising=False)

    def with_arguments(arguments):
        monkeypatch.setenv("PYSPARK_SUBMIT_ARGS", f"{arguments} pyspark-shell")
        return user_settings.read(tmp_path)

    return with_arguments


def test_sources_have_the_precedence_of_spark_submit(read, tmp_path):
    assert read("") == {}
    (tmp_path / "conf/spark-defaults.conf").write_text("spark.a defaults\nspark.b defaults")
    (tmp_path / "named").write_text("spark.b named")
    assert read("--conf spark.a=first -c 'spark.a=x=y z' --verbose") == {"spark.a": "x=y z", "spark.b": "defaults"}
    assert read(f"--driver-memory=3g --conf={MEMORY}=1g --properties-file named") == {MEMORY: "3g", "spark.b": "named"}
    assert read("--load-spark-defaults --properties-file=named") == {"spark.a": "defaults", "spark.b": "named"}
    with pytest.raises(SparkStartError, match="No closing quotation"):
        read("--conf 'spark.a=b")


def test_file_has_the_syntax_of_java_properties(read, tmp_path):
    lines = ["# spark.no \\", "spark.a = file:/a b ", "", "  spark.b:one,\\", "   two", r"spark.c	\u00e9\:\\", "spark.d"]
    (tmp_path / "conf/spark-defaults.conf").write_text("\n".join(lines))
    assert read("") == {"spark.a": "file:/a b", "spark.b": "one,two", "spark.c": "é:\\", "spark.d": ""}


def test_only_defaults_yield(own, caplog):
    assert user_settings.combine(own, {}) == own
    used = {WAREHOUSE: "/w", MEMORY: "5g", "spark.master": "local[1]", CATALOG: "io.unitycatalog.spark.UCSingleCatalog"}
    assert user_settings.combine(own, used) == own | used and not caplog.records
    ignored = {"spark.master": "yarn", "spark.driver.bindAddress": "0.0.0.0", "spark.sql.session.timeZone": "CET"}
    assert user_settings.combine(own, ignored | {CATALOG: "org.apache.iceberg.spark.SparkSessionCatalog"}) == own
    assert "iceberg" in caplog.text


def test_lists_are_joined_and_conflicts_avoided(own):
    user = {EXTENSIONS: f"a.B, {own[EXTENSIONS]}", CLASS_PATH: "a.jar", JAVA_OPTIONS: "-XX:+UseG1GC"}
    combined = user_settings.combine(own, user | {"spark.delta.logStore.class": "a.LogStore"})
    assert (combined[EXTENSIONS], combined[CLASS_PATH]) == (f"a.B,{own[EXTENSIONS]}", f"a.jar{os.pathsep}{own[CLASS_PATH]}")
    assert {*combined[JAVA_OPTIONS].split()} ^ {*own[JAVA_OPTIONS].split()} == {"-XX:+UseG1GC", "-XX:+UseParallelGC"}
    assert FILE_LOG_STORE not in combined


@pytest.mark.parametrize(
    ("arguments", "theirs"),
    [
        ("--packages a:b:1", ""),
        ("--conf spark.jars.packages=a:b:1", ""),
        ("--jars a.jar", "a.jar,"),
        ("-c spark.jars=a.jar", "a.jar,"),
    ],
)
def test_delta_shares_the_class_loader_of_the_users_jars(own, read, tmp_path, arguments, theirs):
    """Otherwise it cannot commit with an S3 connector among them."""
    combined = user_settings.combine(own, read(arguments))
    assert (combined[CLASS_PATH], combined[JARS]) == ("", theirs + (tmp_path / "delta.jar").as_uri())
    assert shlex.split(user_settings.submit_arguments(combined))[-3:] == ["--jars", combined[JARS], "pyspark-shell"]


SCRIPT = """
import json, os
from pfspark.spark.session import open_session
from pfspark.storage.locations import require_persistent

environment, spark = os.environ["PYSPARK_SUBMIT_ARGS"], open_session()
assert os.environ["PYSPARK_SUBMIT_ARGS"] == environment and "SPARK_LOCAL_DIRS" not in os.environ
require_persistent(spark, ["spark_catalog", "lake"])
spark.sql("CREATE TABLE kept (n int) USING delta")
assert os.listdir("local")
print(json.dumps([spark._jvm.System.getProperty(each) for each in ("theirs", "log4j2.contextSelector", "java.class.path")]))
"""


@pytest.mark.exhaustive
@pytest.mark.parametrize("source", ["arguments", "defaults"])
def test_session_starts_with_the_settings_of_the_user(source, spark, tmp_path):
    settings = {
        WAREHOUSE: tmp_path / "warehouse",
        "spark.local.dir": tmp_path / "local",
        "spark.delta.logStore.class": "io.delta.storage.HDFSLogStore",
    }
    class_path, options = str(tmp_path / "theirs.jar"), "-Dtheirs=kept -XX:+UseSerialGC"
    arguments = []
    if source == "arguments":
        arguments = [f"--conf={key}={value}" for key, value in settings.items()]
        arguments += ["--driver-class-path", class_path, "--driver-java-options", options]
    else:
        settings |= {CLASS_PATH: class_path, JAVA_OPTIONS: options}
        (tmp_path / "spark-defaults.conf").write_text("".join(f"{key} {value}\n" for key, value in settings.items()))
    submitted = shlex.join([*arguments, "pyspark-shell"])
    done = python(SCRIPT, cwd=tmp_path, SPARK_CONF_DIR=str(tmp_path), PYSPARK_SUBMIT_ARGS=submitted)
    assert done.returncode == 0, done.stderr
    theirs, ours, used_class_path = json.loads(done.stdout)
    assert (theirs, ours) == ("kept", session.LOG_CONTEXT_SELECTOR) and class_path in used_class_path
    assert (tmp_path / "warehouse/kept/_delta_log").is_dir()
