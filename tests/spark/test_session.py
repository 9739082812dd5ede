"""Session startup: tuned settings, no log output, and clear errors if Spark cannot start."""

from __future__ import annotations

import contextlib
import gc
import os
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from weakref import ref

import pyarrow as pa
import pyspark.errors.utils
import pytest
from py4j.java_gateway import JavaPackage, JVMView, java_import
from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from pfspark.cli import exit_codes
from pfspark.errors import SparkStartError
from pfspark.lake import Lake
from pfspark.spark import session
from pfspark.spark.data.conversion import SINGLE_PARTITION_ROWS, local_frame, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution import small
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.execution.small import child_session
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.runtime import installation, temp_dirs, tuning
from pfspark.spark.runtime.jvm_lookups import cache_lookups_in_own_threads
from pfspark.spark.scratch.spill import FILE_MATERIALIZER
from tests.support.processes import DELTA, TEST_HEAP, environment, kill, python, start_python, with_delta
from tests.support.spark_env import part_of_env

pytestmark = pytest.mark.integration


def fake_java_home(script: str, folder: Path) -> Path:
    """Create a Java home whose `java` only runs one shell command."""
    java = folder / "bin" / "java"
    java.parent.mkdir(parents=True)
    java.write_text(f"#!/bin/sh\n{script}\n")
    java.chmod(0o755)
    return folder


@pytest.fixture
def jar_dir(spark: SparkSession) -> Path:
    """The directory of the Delta JARs, which exist because a session has been opened."""
    return installation.jar_files()[0].parent


def test_temporary_files_of_spark_are_private(spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    private = Path(spark.conf.get("spark.local.dir"))
    assert private in Path(spark._jsc.hadoopConfiguration().get("fs.s3a.buffer.dir")).parents
    monkeypatch.setattr(temp_dirs, "_DIRECTORIES", [])
    monkeypatch.setenv("SPARK_LOCAL_DIRS", configured := f"{tmp_path}/first,{os.devnull}/unusable,{tmp_path}/second")
    with session._launch_environment(dict(spark.sparkContext.getConf().getAll()), configured):
        used = [*map(Path, os.environ["SPARK_LOCAL_DIRS"].split(","))]
    assert [each.parent.name for each in used] == ["first", "second"] and os.environ["SPARK_LOCAL_DIRS"] == configured
    assert {stat.S_IMODE(each.stat().st_mode) for each in (private, *used)} == {0o700}


def test_port_of_spark_requires_the_secret(spark: SparkSession) -> None:
    package, port = spark._jvm.org.apache.spark, int(spark.conf.get("spark.driver.port"))
    running = part_of_env(spark, "conf", "SparkConf"), part_of_env(spark, "securityManager", "SecurityManager")

    def look_up_endpoint(conf, security):
        client = package.rpc.RpcEnv.create("test", "127.0.0.1", 0, conf, security, True)
        try:
            return client.setupEndpointRefByURI(f"spark://HeartbeatReceiver@127.0.0.1:{port}").name()
        finally:
            client.shutdown()

    assert look_up_endpoint(*running) == "HeartbeatReceiver"
    # These are the settings that a later session of the user would get.
    defaults = package.SparkConf()
    anonymous = package.SecurityManager(defaults, spark._jvm.scala.Option.empty(), None)
    with pytest.raises((Py4JJavaError, PySparkException), match="Expected SaslMessage"):
        look_up_endpoint(defaults, anonymous)


def test_session_is_tuned_and_bound_to_loopback(spark: SparkSession) -> None:
    expected = {
        "spark.authenticate": "true",
        "spark.databricks.delta.snapshotPartitions": "1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.memory": TEST_HEAP,
        "spark.sql.adaptive.enabled": "false",
        "spark.sql.codegen.cache.maxEntries": "5000",
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.shuffle.partitions": "2",
        "spark.ui.enabled": "false",
    }
    assert {name: spark.conf.get(name) for name in expected} == expected


def test_heap_size_comes_from_the_argument_the_environment_or_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PFSPARK_MEMORY", raising=False)
    assert session._heap(None) == "2g"
    monkeypatch.setenv("PFSPARK_MEMORY", "3g")
    assert (session._heap(None), session._heap("4g")) == ("3g", "4g")


def test_jvm_listens_only_on_loopback(spark: SparkSession) -> None:
    """No listening socket uses a Spark UI port either."""
    gateway = spark.sparkContext._gateway
    assert gateway is not None
    java = Path("/proc") / str(gateway.proc.pid)
    own = {os.readlink(each) for each in (java / "fd").iterdir() if each.is_symlink()}
    rows = [line.split() for name in ("tcp", "tcp6") for line in (java / "net" / name).read_text().splitlines()[1:]]
    listening = {row[1] for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in own}
    assert listening
    loopback = {"0100007F", "0000000000000000FFFF00000100007F", "00000000000000000000000001000000"}
    assert {address.split(":")[0] for address in listening} <= loopback
    assert not {int(address.split(":")[1], 16) for address in listening} & set(range(4040, 4056))


def test_merge_and_time_travel_work_on_a_delta_table(spark: SparkSession, tmp_path: Path) -> None:
    table = f"delta.`{tmp_path}`"
    spark.range(3).write.format("delta").save(str(tmp_path))
    spark.sql(
        f"MERGE INTO {table} AS old USING (SELECT id FROM range(2, 5)) AS new ON old.id = new.id "
        "WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT *"
    )
    now = spark.sql(f"SELECT id FROM {table} ORDER BY id").collect()
    before = spark.sql(f"SELECT id FROM {table} VERSION AS OF 0 ORDER BY id").collect()
    assert [row.id for row in now] == [0, 1, 3, 4]
    assert [row.id for row in before] == [0, 1, 2]


@pytest.mark.parametrize(("rows", "exchanges"), [(0, 0), (1, 0), (SINGLE_PARTITION_ROWS, 0), (SINGLE_PARTITION_ROWS + 1, 1)])
def test_grouping_a_small_local_relation_needs_no_shuffle(
    spark: SparkSession, capsys: pytest.CaptureFixture[str], rows: int, exchanges: int
) -> None:
    table = pa.table({"id": pa.array(range(rows), pa.int64())})
    grouped = local_frame(spark, table, struct("id bigint")).groupBy("id").count()
    grouped.explain()
    assert capsys.readouterr().out.count("Exchange") == exchanges
    assert grouped.count() == rows


def test_small_session_has_a_bulk_child_session(spark: SparkSession) -> None:
    """The child is reused and the parent is unchanged."""

    def settings_of(spark_session: SparkSession) -> dict[str, str | None]:
        return {name: spark_session.conf.get(name) for name in tuning.BULK_SETTINGS}

    assert tuning.session_for_rows(spark, tuning.BULK_ROWS - 1) is spark
    bulk = tuning.session_for_rows(spark, tuning.BULK_ROWS)
    assert (settings_of(spark), settings_of(bulk)) == (tuning.SMALL_SETTINGS, tuning.BULK_SETTINGS)
    assert bulk.conf.get("spark.sql.session.timeZone") == "UTC"
    assert tuning.session_for_rows(spark, 2 * tuning.BULK_ROWS) is bulk


def test_supplied_local_session_has_a_child_with_its_settings(spark: SparkSession) -> None:
    """The child follows later changes. A default applies only if the user has no value, and never to the user's session."""
    timestamps, custom = "spark.sql.parquet.outputTimestampType", "fs.example.key"
    supplied = child_session(spark, tuning.BULK_SETTINGS | {custom: "first"})
    settings = supplied.conf.getAll
    child = tuning.session_for_rows(supplied, 0)
    defaults = {timestamps: "TIMESTAMP_MICROS", "spark.sql.maxConcurrentOutputFileWriters": "3"}
    assert child.conf.getAll == settings | defaults != settings == supplied.conf.getAll
    assert tuning.session_for_rows(supplied, tuning.BULK_ROWS) is tuning.session_for_rows(child, 0) is child
    supplied.conf.set(custom, "second")
    assert tuning.session_for_rows(supplied, 0).conf.get(custom) == "second"
    supplied._jsparkSession.sessionState().conf().setConfString("spark.executor.memory", "7g")  # as a second `getOrCreate` does
    assert supplied.conf.get("spark.executor.memory") == "7g"
    assert tuning.session_for_rows(supplied, 0).conf.get(custom) == "second"
    supplied.conf.unset(custom)
    assert tuning.session_for_rows(supplied, 0) is child, "a job that changes a setting per batch must not collect sessions"
    assert child.conf.get(custom, None) is None
    supplied.conf.set(timestamps, "INT96"), supplied.conf.set("spark.sql.maxConcurrentOutputFileWriters", "0")
    assert tuning.session_for_rows(supplied, 0) is supplied
    released = ref(child)
    del supplied, child
    gc.collect()
    assert released() is None


def test_dataframe_for_users_belongs_to_their_session(spark: SparkSession) -> None:
    """Otherwise their SQL could not see a temporary view of it."""
    evaluator = Evaluator(spark, FILE_MATERIALIZER)
    in_child = Relation.lazy(tuning.session_for_rows(spark, tuning.BULK_ROWS).range(3))
    evaluator.user_dataframe(in_child).createOrReplaceTempView("from_child")
    assert spark.sql("SELECT sum(id) FROM from_child").first()[0] == 3
    spark.catalog.dropTempView("from_child")


def test_excluded_optimizer_rules_exist(spark: SparkSession) -> None:
    """Spark silently ignores unknown rule names."""
    assert spark._jvm is not None
    for rule in small.SKIPPED_RULES + small.JOIN_PUSHDOWNS:
        spark._jvm.java.lang.Class.forName(f"org.apache.spark.sql.{rule}$")  # raises if the class does not exist
    plan = spark.range(3).where("id > 1 and true")._jdf.queryExecution().optimizedPlan().toString()
    assert " AND true" in plan, "the rules are excluded"


@pytest.mark.exhaustive
def test_delta_statements_work_with_excluded_optimizer_rules(spark: SparkSession, tmp_path: Path) -> None:
    """Uses deletion vectors, which Delta writes with typed Dataset plans."""
    table = f"delta.`{tmp_path / 'table'}`"

    def rows() -> list[tuple[int, str]]:
        return sorted((row["id"], row["said"]) for row in spark.table(table).collect())

    numbers = spark.range(8).selectExpr("id", "'old' AS said").coalesce(1)
    numbers.write.format("delta").option("delta.enableDeletionVectors", "true").save(str(tmp_path / "table"))
    spark.sql(f"DELETE FROM {table} WHERE id % 4 = 0")
    spark.sql(f"UPDATE {table} SET said = 'new' WHERE id IN (1, 2)")
    spark.sql(
        f"MERGE INTO {table} AS ours USING (SELECT id FROM RANGE(5, 10)) AS theirs ON ours.id = theirs.id "
        "WHEN MATCHED AND theirs.id > 6 THEN UPDATE SET said = 'met' WHEN MATCHED THEN DELETE "
        "WHEN NOT MATCHED THEN INSERT (id, said) VALUES (theirs.id, 'theirs')"
    )
    expected = [(1, "new"), (2, "new"), (3, "old"), (7, "met"), (8, "theirs"), (9, "theirs")]
    assert rows() == expected
    for statement in ("OPTIMIZE {} ZORDER BY (id)", "REORG TABLE {} APPLY (PURGE)", "VACUUM {}"):
        spark.sql(statement.format(table))
        assert rows() == expected
    spark.sql(f"RESTORE TABLE {table} TO VERSION AS OF 1")
    assert rows() == [(each, "old") for each in (1, 2, 3, 5, 6, 7)]


def test_delta_is_recognized_from_the_settings_only_if_its_classes_exist(spark: SparkSession, monkeypatch) -> None:
    assert session._has_delta_settings(spark)
    other = small.child_session(spark, {"spark.sql.catalog.spark_catalog": "no.such.Catalog"})
    assert not session._has_delta_settings(other)
    monkeypatch.setitem(session.DELTA_SETTINGS, "spark.sql.catalog.spark_catalog", "no.such.Catalog")
    assert not session._has_delta_settings(other)


def test_active_session_is_reused(spark: SparkSession) -> None:
    assert session.open_session(small=False, memory="1g", app="another") is spark
    assert spark.conf.get("spark.app.name") == "pfspark"


@pytest.mark.parametrize(
    ("name", "other"),
    [
        ("spark.sql.session.timeZone", "Europe/Paris"),
        ("spark.sql.timestampType", "TIMESTAMP_NTZ"),
        ("spark.sql.execution.arrow.useLargeVarTypes", "true"),
    ],
)
def test_session_settings_are_validated_on_every_use(spark: SparkSession, tmp_path: Path, name: str, other: str) -> None:
    """Nights, digests, column types and Arrow transfers depend on them, so they are checked on opening and in each round."""
    before = spark.conf.get(name)
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start="2026-01-05T00:00:00Z")
        lake.store("PFS1", "X")
        spark.conf.set(name, other)
        try:
            for use in (session.open_session, lambda: Lake.create(tmp_path / "other", spark), lambda: lake.run(until_quiet=True)):
                with pytest.raises(SparkStartError, match=f"has {name} set to {other}, but pfspark requires {before}: "):
                    use()
            assert {each.name for each in tmp_path.iterdir()} == {"lake"}
        finally:
            spark.conf.set(name, before)
        lake.run(until_quiet=True)
        assert lake.status()["round"] is not None


@pytest.mark.exhaustive
def test_spark_prints_nothing(tmp_path: Path) -> None:
    """Only the program prints during startup, I/O, a Python worker, failing jobs, a restart and a killed JVM.

    The JVM's files also respect the umask, and its exit is detected.
    """
    script = """
import logging, os
os.umask(0o027)
logging.getLogger().addHandler(logging.NullHandler())  # like the CLI: Py4J logs calls to a dead JVM
from pfspark.cli import exit_codes as ends
from pfspark.spark.session import jvm_has_exited, open_session
from pyspark.errors import PySparkException
from pyspark.sql.functions import col
spark = open_session(memory="1g", app="quiet")
spark.range(3).write.format("delta").save("table")
print(spark.read.format("delta").load("table").mapInArrow(lambda batches: batches, "id long").count())
for failing in (spark.sql("SELECT cast('x' AS int)"), spark.range(1).select(col("id") / 0)):
    try:
        failing.collect()
    except PySparkException as error:
        print(error.getCondition())
print(spark.conf.get("spark.driver.memory"), spark.conf.get("spark.app.name"))
spark.range(1).write.format("delta").saveAsTable("named")
spark.stop()
table = open_session().read.format("delta").load("table")
print(table.count(), jvm_has_exited())
spark.sparkContext._gateway.proc.kill()
try:
    table.count()
except Exception as error:
    print(jvm_has_exited(), ends.translate(error))
"""
    done = python(script, cwd=tmp_path)
    assert (done.stderr, done.returncode) == ("", 0)
    assert done.stdout.split("\n") == [
        "3", "CAST_INVALID_INPUT", "DIVIDE_BY_ZERO", "1g quiet", "3 False", f"True {exit_codes.JVM_EXITED_MESSAGE}", "",
    ]  # fmt: skip
    assert os.listdir(tmp_path) == ["table"]
    assert {stat.S_IMODE(file.stat().st_mode) for file in tmp_path.rglob("*") if file.is_file()} == {0o640}


@pytest.mark.exhaustive
def test_old_generation_holds_a_large_sort_and_the_prepared_plans(tmp_path: Path) -> None:
    script = """
from pfspark.spark.execution.prepared import CAPACITY
from pfspark.spark.session import open_session
from tests.support.spark_env import part_of_env
spark = open_session()
jvm = spark._jvm
print(CAPACITY * (2 << 20))  # the tests' own session raises the capacity
print(part_of_env(spark, "memoryManager", "memory.MemoryManager").maxOnHeapStorageMemory())
# The pools' own class is not public. The largest pool is the old generation.
usage = jvm.java.lang.Class.forName("java.lang.management.MemoryPoolMXBean").getMethod("getUsage", None)
print(max(usage.invoke(pool, None).getMax() for pool in jvm.java.lang.management.ManagementFactory.getMemoryPoolMXBeans()))
"""
    done = python(script, cwd=tmp_path, PFSPARK_MEMORY="")
    assert done.returncode == 0, done.stderr
    plans, spark_memory, old_generation = map(int, done.stdout.split())
    assert plans + spark_memory < old_generation


@pytest.mark.exhaustive
def test_jvm_exits_when_out_of_memory(tmp_path: Path) -> None:
    """Otherwise a job whose result does not fit would hang. The heap size comes from the environment."""
    script = """
import logging
logging.getLogger().addHandler(logging.NullHandler())
from pfspark import Lake
from pfspark.cli import exit_codes as ends
from pfspark.errors import PfsparkError
from pfspark.spark.session import open_session
spark = open_session()
print(spark.conf.get("spark.driver.memory"))
lake = Lake.create("lake", spark)
try:
    spark._jvm.java.util.ArrayList(500_000_000)  # fatal in any thread, including one that fetches task results
except Exception as error:
    print(ends.translate(error))
try:
    lake.sql("SELECT 1")
except PfsparkError as error:
    print(error)
"""
    done = python(script, cwd=tmp_path, PFSPARK_MEMORY="700m")
    assert (done.stdout.splitlines(), done.stderr) == (["700m", *[exit_codes.JVM_EXITED_MESSAGE] * 2], "")
    with pytest.raises(SparkStartError, match=r"Invalid heap size '4 GB'\. Set PFSPARK_MEMORY to a value such as 4g"):
        session._heap("4 GB")


@pytest.mark.exhaustive
def test_external_session_is_not_reconfigured(tmp_path: Path, jar_dir: Path) -> None:
    """It is rejected if it lacks the Delta extension, and otherwise used unchanged."""
    script = """
import sys
from pyspark.sql import SparkSession
from pfspark.spark.session import open_session
from pfspark.errors import SparkStartError
try:
    open_session(app="ignored")
except SparkStartError as error:
    print(f"refused: {error}")
there = SparkSession.getActiveSession()
said = there._jvm.java.lang.System.setProperty
there.stop()
for pair in sys.argv[1:]:
    said(*pair.split("="))
spark = open_session(app="ignored")
print(spark.conf.get("spark.app.name"), spark.conf.get("spark.sql.shuffle.partitions"), spark.conf.get("spark.master"))
"""
    theirs = "--master local[1] --name theirs --conf spark.ui.enabled=false --conf spark.sql.session.timeZone=UTC"
    external = {"DATABRICKS_RUNTIME_VERSION": "18.0", "SPARK_LOCAL_IP": "127.0.0.1"}
    delta_settings = [f"{name}={value}" for name, value in DELTA.items()]
    submitted = f"{theirs} {' '.join(with_delta({}))} pyspark-shell"
    done = python(script, *delta_settings, cwd=tmp_path, **external, PYSPARK_SUBMIT_ARGS=submitted)
    assert done.returncode == 0, done.stderr
    refused, accepted = done.stdout.splitlines()
    assert refused.startswith("refused: The Spark session is not configured for Delta Lake (PARSE_SYNTAX_ERROR).")
    assert accepted == "theirs 200 local[1]"


def test_startup_failure_includes_the_jvm_output(tmp_path: Path) -> None:
    script = """
from pfspark.spark.session import open_session
from pfspark.errors import SparkStartError
try:
    open_session(memory="9999999t")
except SparkStartError as error:
    print(error)
"""
    done = python(script, cwd=tmp_path)
    assert done.stdout.startswith("Spark did not start. Check the end of its log:\n")
    assert "Could not reserve enough space" in done.stdout
    assert done.stderr == ""


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("echo java.base@11.0.2; echo jdk.incubator.vector@11.0.2", "is Java 11; Spark needs 17 or newer"),
        (
            "echo 'Unrecognized option: --list-modules' >&2; exit 1",
            "older than Java 9 or not a working Java runtime (Unrecognized option",
        ),
        (
            "echo 'Properties init: no working directory.'; exit 1",
            "older than Java 9 or not a working Java runtime (Properties init: no working directory",
        ),
        ("echo java.base@21.0.1; echo java.sql@21.0.1", "lacks the module jdk.incubator.vector"),
    ],
)
def test_unsupported_java_is_rejected(script: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JAVA_HOME", str(fake_java_home(script, tmp_path)))
    with pytest.raises(SparkStartError) as refusal:
        installation.find_java()
    assert expected in str(refusal.value)
    assert str(refusal.value).endswith("or set JAVA_HOME.")


def test_supported_java_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home = fake_java_home("echo java.base@21.0.1; echo jdk.incubator.vector@21.0.1", tmp_path)
    monkeypatch.setenv("JAVA_HOME", str(home))
    assert installation.find_java() == (home / "bin" / "java", 21)


def test_missing_java_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))
    with pytest.raises(SparkStartError, match=r"No `java` executable found in .*bin \(JAVA_HOME\)"):
        installation.find_java()
    monkeypatch.delenv("JAVA_HOME")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SparkStartError, match="No `java` executable found in PATH"):
        installation.find_java()


def test_mismatched_spark_home_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "jars").mkdir()
    (tmp_path / "jars" / "spark-core_2.12-3.5.1.jar").touch()
    monkeypatch.setenv("SPARK_HOME", str(tmp_path))
    with pytest.raises(SparkStartError, match=r"does not contain Spark .* Unset SPARK_HOME"):
        installation.spark_home()


def write_ivy_settings(folder: Path, settings: Path) -> None:
    """Write an Ivy settings file whose only repository is a local directory."""
    pattern = f"{folder}/[artifact]-[revision].[ext]"
    settings.write_text(
        f'<ivysettings><settings defaultResolver="here"/><resolvers><filesystem name="here">'
        f'<artifact pattern="{pattern}"/></filesystem></resolvers></ivysettings>'
    )


@pytest.mark.exhaustive
def test_jars_are_fetched_from_the_configured_mirror(jar_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_ivy_settings(jar_dir, tmp_path / "ivy.xml")
    monkeypatch.setenv("PFSPARK_IVY_SETTINGS", str(tmp_path / "ivy.xml"))
    monkeypatch.setenv("PFSPARK_JARS", str(tmp_path / "jars"))
    fetched = installation.delta_jars(installation.find_java().path)
    assert sorted(os.listdir(tmp_path / "jars")) == sorted(jar.name for jar in fetched)
    assert [jar.read_bytes() for jar in fetched] == [(jar_dir / jar.name).read_bytes() for jar in fetched]


def test_existing_jars_are_not_fetched(jar_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for jar in installation.jar_files():
        shutil.copy(jar, tmp_path)
    monkeypatch.setenv("PFSPARK_JARS", str(tmp_path))
    assert installation.delta_jars(Path("no java here")) == installation.jar_files()


@pytest.mark.parametrize(
    ("spark", "delta", "jar"),
    [
        ("4.3.0", "4.5.0", "delta-spark_4.3_2.13-4.5.0.jar"),
        ("4.1.0", "4.1.0", "delta-spark_4.1_2.13-4.1.0.jar"),
        ("4.0.1", "4.0.1", "delta-spark_2.13-4.0.1.jar"),
    ],
)
def test_jar_name_matches_the_spark_version(spark: str, delta: str, jar: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation, "installed_version", {"pyspark": spark, "delta-spark": delta}.__getitem__)
    assert [each.name for each in installation.jar_files()] == [jar, f"delta-storage-{delta}.jar"]


def test_failed_jar_download_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_ivy_settings(tmp_path / "empty", tmp_path / "ivy.xml")
    monkeypatch.setenv("PFSPARK_IVY_SETTINGS", str(tmp_path / "ivy.xml"))
    monkeypatch.setenv("PFSPARK_JARS", str(tmp_path / "jars"))
    with pytest.raises(SparkStartError) as refusal:
        installation.delta_jars(installation.find_java().path)
    assert "Could not download delta-spark_4.3_2.13-4.5.0.jar" in str(refusal.value)
    assert f"put the file into {tmp_path / 'jars'}" in str(refusal.value)
    assert "io.delta#delta-spark_4.3_2.13;4.5.0: not found" in str(refusal.value)
    assert os.listdir(tmp_path / "jars") == []


def test_missing_package_is_reported() -> None:
    with pytest.raises(SparkStartError, match=r"no-such-package is not installed\. .*'\.\[local\]'"):
        installation.installed_version("no-such-package")


def test_pyspark_of_another_distribution_is_found(tmp_path: Path) -> None:
    """databricks-connect installs the module without a distribution called pyspark, and without jars."""
    (tmp_path / "pyspark").mkdir()
    (tmp_path / "pyspark" / "__init__.py").touch()
    script = "from pfspark.spark.runtime import installation as installed; installed.require_pyspark(); installed.spark_home()"
    env = {"PYTHONPATH": str(Path(installation.__file__).parents[3])}
    for cwd, message in ((tmp_path, "is a Spark Connect client"), (tmp_path / "pyspark", "pyspark is not installed")):
        done = subprocess.run([sys.executable, "-S", "-c", script], cwd=cwd, env=env, capture_output=True, text=True)
        assert message in done.stderr.splitlines()[-1]


OWNER = """
import sys
from pfspark.spark.runtime import temp_dirs as temporary
print(temporary.create_temp_dir(), flush=True)
sys.stdin.readline()
"""


def test_sweep_removes_directories_of_killed_processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Directories that are in use, or that pfspark did not create, are kept."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    others = [tmp_path / "pfspark-of-somebody", tmp_path / "else"]
    for directory in others:
        directory.mkdir()
    children = [start_python(OWNER), start_python(OWNER)]
    killed, alive = (Path(child.stdout.readline().strip()) for child in children if child.stdout)
    assert killed.parent == alive.parent == tmp_path
    try:
        temp_dirs.sweep()
        assert set(tmp_path.iterdir()) == {*others, killed, alive}
        kill(children[0])
        assert killed.is_dir()
        temp_dirs.sweep()
        assert set(tmp_path.iterdir()) == {*others, alive}
        children[1].communicate("go\n", timeout=60)
        assert set(tmp_path.iterdir()) == set(others)  # a normal exit removes the directory
    finally:
        for child in children:
            kill(child)


@pytest.mark.exhaustive
def test_interrupt_during_startup_leaves_no_jvm(tmp_path: Path) -> None:
    """After an early Ctrl-C, the JVM could not report its port and would run forever."""
    command = [sys.executable, "-c", "from pfspark.spark.session import open_session; open_session()"]
    with subprocess.Popen(command, env=environment(TMPDIR=str(tmp_path)), stderr=subprocess.PIPE, text=True) as child:
        java = next(pid for _ in iter(int, 1) if (pid := _java_of(child.pid)))
        time.sleep(0.05)
        child.send_signal(signal.SIGINT)
        assert child.stderr is not None and "KeyboardInterrupt" in child.stderr.read()
    deadline = time.monotonic() + 20
    while Path(f"/proc/{java}").exists() and time.monotonic() < deadline:
        time.sleep(0.1)
    survived = Path(f"/proc/{java}").exists()
    if survived:
        os.kill(java, signal.SIGKILL)
    assert not survived


def _java_of(pid: int) -> int | None:
    """Return the PID of a process's child JVM, once it has replaced the launcher script."""
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with contextlib.suppress(OSError):
            if b"SparkSubmit" in Path(f"/proc/{child}/cmdline").read_bytes():
                return int(child)
    return None


def test_removed_temp_directory_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A session cannot work once its directory is removed or replaced."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(temp_dirs, "_DIRECTORIES", [])
    directory = temp_dirs.create_temp_dir()
    assert temp_dirs.all_exist()
    shutil.rmtree(directory)
    assert not temp_dirs.all_exist()
    directory.mkdir()
    (directory / temp_dirs.LOCK_FILE).touch()
    assert not temp_dirs.all_exist()


def test_persisted_falls_back_to_recomputation(spark: SparkSession, monkeypatch: pytest.MonkeyPatch) -> None:
    """Serverless compute does not support `persist`."""
    frame = spark.range(3)
    with tuning.persisted(frame) as result:
        assert result.is_cached and result.count() == 3
    assert not frame.is_cached

    def refused(frame: object) -> object:
        raise PySparkException("[NOT_SUPPORTED_WITH_SERVERLESS] PERSIST TABLE is not supported on serverless compute.")

    monkeypatch.setattr(type(frame), "persist", refused)
    with tuning.persisted(frame) as result:
        assert result is frame and result.count() == 3


def test_jvm_lookups_are_cached_except_for_fields_and_unknown_classes(spark: SparkSession) -> None:
    jvm = spark._jvm
    assert jvm.java.lang.Math.abs is jvm.java.lang.Math.abs and jvm.java.lang.Math.abs(-3) == 3
    assert jvm.java.lang.Integer.MAX_VALUE == 2**31 - 1 and "MAX_VALUE" not in vars(jvm.java.lang.Integer)
    assert isinstance(jvm.Adler32, JavaPackage)
    java_import(jvm, "java.util.zip.Adler32")
    assert jvm.Adler32().getValue() == 1


def test_supplied_gateway_caches_lookups_and_skips_call_sites_only_in_own_threads(spark: SparkSession, monkeypatch) -> None:
    jvm = JVMView(spark.sparkContext._gateway._gateway_client, jvm_name="default", id="rj")
    cache_lookups_in_own_threads(jvm)
    monkeypatch.setattr(pyspark.errors.utils, "_enable_debugging_cache", True)

    def observe():
        return jvm.functions.col("a") is jvm.functions.col("a"), pyspark.errors.utils.is_debugging_enabled()

    with inheriting_thread_pool(spark, 1) as pool:
        assert pool.submit(observe).result() == (True, False)
    assert observe() == (False, True)


@pytest.mark.exhaustive
def test_delta_keeps_a_bounded_number_of_logs(spark: SparkSession, tmp_path: Path) -> None:
    """Spark silently ignores an unknown setting."""
    logs = getattr(getattr(spark._jvm, "org.apache.spark.sql.delta.DeltaLog$"), "MODULE$")
    for number in range(session.CACHED_DELTA_LOGS + 1):
        logs.forTable(spark._jsparkSession, str(tmp_path / str(number)))
    assert 0 < logs.cacheSize() <= session.CACHED_DELTA_LOGS
