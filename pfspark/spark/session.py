"""Creation of the Spark session, or reuse of an existing one.

On a cluster, under `spark-submit`, with Spark Connect or if a session is already active, that session is used. It must
support Delta and use UTC. Otherwise a tuned local session is started, which binds to the loopback interface and logs to a file.
Its ports require authentication, its temporary files are private, and its JVM gets none of this process's capabilities.
`runtime.user_settings` decides which of the user's settings replace or extend those of that session.

One setting of a supplied session is changed, to allow reading old table versions. Unless `runtime.private_api` forbids it, rounds
also patch PySpark and Py4J for the rest of the process. The patches act only in pfspark's threads, except for a faster decoder of
the byte arrays that Py4J receives.
"""

from __future__ import annotations

import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from pfspark.config import capabilities, presence
from pfspark.config.process import current_umask, defer_interrupts
from pfspark.errors import SparkStartError
from pfspark.spark.jobs.labels import CALL_SITE
from pfspark.spark.runtime import private_api, user_settings
from pfspark.spark.runtime.external_session import external_session_variable, is_classic
from pfspark.spark.runtime.installation import class_archive, delta_jars, find_java, last_lines, require_pyspark, spark_home
from pfspark.spark.runtime.lazy_pandas import enable_pandas
from pfspark.spark.runtime.quiet_logging import LOGGERS, suppress_error_logs
from pfspark.spark.runtime.requirements import TIME_TRAVEL_SETTINGS, prepare_session, require_arrow
from pfspark.spark.runtime.temp_dirs import all_exist, create_temp_dir, sweep
from pfspark.spark.runtime.tuning import SMALL_SETTINGS

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

logger = logging.getLogger(__name__)

DELTA_SETTINGS = {
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
}
# The error conditions that a Delta statement raises in a session without the Delta JARs or extension.
NO_DELTA_ERRORS = ("PARSE_SYNTAX_ERROR", "DELTA_CONFIGURE_SPARK_SESSION_WITH_EXTENSION_AND_CATALOG")

CHECKPOINTING_PACKAGE = "org.apache.spark.sql.execution.streaming.checkpointing"
DEFAULT_MEMORY = "2g"
"""The default JVM heap size of a session that pfspark starts."""
CACHED_DELTA_LOGS = 100
"""The tables whose snapshot Delta keeps, at 2 MB of heap or more each. By default it keeps 10,000 for up to an idle hour."""
JIT_THRESHOLD_FACTOR = 20
JIT_OPTIONS = " ".join(
    f"-XX:Tier4{counter}Threshold={JIT_THRESHOLD_FACTOR * calls}"
    for counter, calls in {"Invocation": 5000, "MinInvocation": 600, "Compile": 15000, "BackEdge": 40000}.items()
)
"""JVM options that multiply the thresholds of the optimizing JIT compiler by `JIT_THRESHOLD_FACTOR`.

With the defaults, compilation took a third of the CPU time of two cores in a round of a million edits, and a quarter in many
small rounds. These options at least halve that while hot code is still optimized, and the large round takes 10% less time.
A factor of 100 or more is slower.
"""
LOG_CONTEXT_SELECTOR = "org.apache.logging.log4j.core.selector.BasicContextSelector"
"""The default selector walks the stack whenever a logger is looked up, which Spark does for every plan that it analyzes."""
MEMORY_VARIABLE = "PFSPARK_MEMORY"
LOCAL_DIRS_VARIABLE = "SPARK_LOCAL_DIRS"
EXIT_WAIT_S = 0.5
"""Seconds to wait for the exit status of a JVM whose connection has already failed."""


def open_session(
    *,
    small: bool = True,
    lasting: bool = False,
    memory: str | None = None,
    app: str = "pfspark",
    archive_into: Path | None = None,
) -> SparkSession:
    """Return the active or externally managed Spark session, or start a local one.

    The arguments apply only to a new session.

    Args:
        small: Tune for small data (a few organizations, thousands of rows): few partitions, fast startup and no adaptive
            execution.
        lasting: Keep the optimizing JIT compiler enabled in a small session that will run for minutes. The first minute is
            slower, and after the second it is 25% faster.
        memory: The JVM heap size, such as "2g". Defaults to `PFSPARK_MEMORY`, the user's `spark.driver.memory` or
            `DEFAULT_MEMORY`, in that order. A size in `PYSPARK_SUBMIT_ARGS` overrides all of these.
        app: The Spark application name.
        archive_into: The file to which the JVM writes its loaded classes at exit (`cli/class_archive.py`).

    Raises:
        SparkStartError: If Spark cannot start, or the existing session is unsuitable.
    """
    require_arrow()
    enable_pandas()
    require_pyspark()
    if has_existing_session():
        return _existing_session()
    capabilities.withhold_from_children()
    configured = user_settings.read(spark_home())
    if memory or os.environ.get(MEMORY_VARIABLE):
        configured.pop(user_settings.MEMORY, None)
    java = find_java()
    jars = delta_jars(java.path)
    sweep()
    temp_dir = create_temp_dir()
    settings = _settings(temp_dir, jars, small=small, lasting=lasting, memory=_heap(memory), app=app)
    archive = class_archive(java)
    if archive_into or presence.is_file(archive):
        classes = f"ArchiveClassesAtExit={archive_into}" if archive_into else f"SharedArchiveFile={archive}"
        settings["spark.driver.extraJavaOptions"] += f' "-XX:{classes}"'
    local_dirs = os.environ.get(LOCAL_DIRS_VARIABLE) or configured.get("spark.local.dir")
    return _start(user_settings.combine(settings, configured), local_dirs, temp_dir / "java.log")


def _heap(memory: str | None) -> str:
    """Return the configured heap size, or raise SparkStartError if it is not a valid JVM size."""
    heap = memory or os.environ.get(MEMORY_VARIABLE) or DEFAULT_MEMORY
    if not re.fullmatch(r"[1-9][0-9]{0,9}[kmgt]", heap, re.IGNORECASE):
        raise SparkStartError(f"Invalid heap size {heap!r}. Set PFSPARK_MEMORY to a value such as 4g.")
    return heap


def _jvm_process() -> subprocess.Popen[bytes] | None:
    """Return the JVM that this process launched, or None: spark-submit and Spark Connect launch their own."""
    from pyspark import SparkContext

    return getattr(SparkContext._gateway, "proc", None)


def stop_session(spark: SparkSession) -> None:
    """Stop a session that pfspark started, and wait for its JVM to exit."""
    from pyspark import SparkContext

    gateway, process = SparkContext._gateway, _jvm_process()
    spark.stop()
    if gateway is not None and process is not None:
        gateway.shutdown()
        process.communicate()  # the JVM exits when its standard input is closed


def jvm_is_healthy() -> bool:
    """Return whether the JVM that this process launched is running and its temporary directories still exist."""
    process = _jvm_process()
    return process is not None and process.poll() is None and all_exist()


def jvm_has_exited() -> bool:
    """Return whether this process launched a JVM that has exited. Wait briefly, in case it was just killed."""
    process = _jvm_process()
    if process is None:
        return False
    with suppress(subprocess.TimeoutExpired):
        process.wait(EXIT_WAIT_S)
        return True
    return False


def interrupt_jvm(*, at_once: bool) -> None:
    """Cancel all running Spark jobs or, with `at_once`, kill the JVM to also stop work outside jobs, such as a commit."""
    from py4j.protocol import Py4JError
    from pyspark import SparkContext
    from pyspark.errors import PySparkException

    process, context = _jvm_process(), SparkContext._active_spark_context
    if at_once and process is not None:
        process.kill()
        process.wait()
    elif context is not None:
        try:
            context.cancelAllJobs()
        except (Py4JError, PySparkException, OSError) as error:  # the JVM may already be shutting down
            logger.info("Could not cancel the running Spark jobs: %r", error)


def has_existing_session() -> bool:
    """Return whether a session is already active or is managed externally."""
    return external_session_variable() is not None or _session_is_active()


def _session_is_active() -> bool:
    require_pyspark()
    from pyspark import SparkContext
    from pyspark.sql import SparkSession

    # The active session is thread-local. The context also reveals a session that another thread started.
    return SparkSession.getActiveSession() is not None or SparkContext._active_spark_context is not None


def _existing_session() -> SparkSession:
    """Return the active or externally managed session. Raise SparkStartError if it does not support Delta."""
    from pyspark.errors import PySparkException
    from pyspark.sql import SparkSession

    spark = prepare_session(SparkSession.builder.getOrCreate())
    if _has_delta_settings(spark):
        return spark
    try:
        with suppress_error_logs():
            spark.sql("OPTIMIZE delta.`/there is no such table`")  # parses only with Delta, and always fails
    except PySparkException as error:
        if error.getCondition() in NO_DELTA_ERRORS:
            raise SparkStartError(
                f"The Spark session is not configured for Delta Lake ({error.getCondition()}). Start it with the Delta JARs, "
                "spark.sql.extensions=io.delta.sql.DeltaSparkSessionExtension and "
                "spark.sql.catalog.spark_catalog=org.apache.spark.sql.delta.catalog.DeltaCatalog, or stop it and let pfspark "
                "start its own."
            ) from error
    return spark


def _has_delta_settings(spark: SparkSession) -> bool:
    """Return whether a classic session names Delta's classes and has them. That saves a new JVM the cost of a Delta statement."""
    from py4j.java_gateway import JavaClass

    can_look_up = is_classic(spark) and private_api.is_allowed(spark)
    return can_look_up and all(
        name in (spark.conf.get(key, None) or "").split(",") and isinstance(getattr(spark._jvm, name), JavaClass)
        for key, name in DELTA_SETTINGS.items()
    )


def _settings(temp_dir: Path, jars: list[Path], *, small: bool, lasting: bool, memory: str, app: str) -> dict[str, str]:
    """Return the settings of a local session whose files go under `temp_dir`. Each was measured on small organizations."""
    log_config = (Path(__file__).parent / "log4j2.properties").as_uri()
    # The default code cache is too small for the many classes that Spark generates.
    # A job hangs if a task result does not fit into the heap, so exit on OutOfMemoryError.
    java_options = (
        f"-Dlog4j2.configurationFile={log_config} -Duser.timezone=UTC -XX:ReservedCodeCacheSize=512m -XX:+ExitOnOutOfMemoryError "
        f"{JIT_OPTIONS} -Dlog4j2.contextSelector={LOG_CONTEXT_SELECTOR}"
    )
    settings = {
        "spark.app.name": app,
        "spark.databricks.delta.snapshotPartitions": "1",  # a snapshot is rebuilt after each append
        "spark.databricks.delta.allFilesInCrc.enabled": "false",  # listing them takes jobs in a commit, and no read uses the list
        "spark.databricks.delta.delta.log.cacheSize": str(CACHED_DELTA_LOGS),
        **DELTA_SETTINGS,
        **TIME_TRAVEL_SETTINGS,
        # The default implementations fork a process per file to check for symbolic links, 16 times per append. These do not.
        # Neither prevents concurrent commits; `Tables` and `LedgerWriter` do that for a lake.
        "spark.delta.logStore.file.impl": "io.delta.storage.LocalLogStore",
        "spark.hadoop.spark.sql.streaming.checkpointFileManagerClass": (
            f"{CHECKPOINTING_PACKAGE}.FileSystemBasedCheckpointFileManager"
        ),
        "spark.driver.bindAddress": "127.0.0.1",
        # Not `spark.jars`: Spark loads those with a custom class loader, whose classes the JVM does not archive.
        # `user_settings.combine` moves them there if they must see the user's JARs.
        "spark.driver.extraClassPath": os.pathsep.join(map(str, jars)),
        "spark.driver.host": "127.0.0.1",
        "spark.driver.memory": memory,
        "spark.hadoop.fs.permissions.umask-mode": f"{current_umask():03o}",  # Hadoop ignores the umask of the process
        "spark.hadoop.hadoop.tmp.dir": str(temp_dir / "hadoop"),  # S3A buffers uploads there, by default readable by all
        "spark.local.dir": str(temp_dir),
        "spark.master": "local[*]",
        "spark.sql.codegen.cache.maxEntries": "5000",  # 100 entries, the default, thrash within one round
        # Transfer a larger table once, instead of embedding it in every plan and sending it row by row to every task.
        "spark.sql.execution.arrow.localRelationThreshold": "2m",
        "spark.sql.execution.arrow.pyspark.enabled": "true",
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.ui.explainMode": "simple",  # every plan is rendered for the UI, even though it is disabled
        "spark.sql.warehouse.dir": (temp_dir / "warehouse").as_uri(),
        # Otherwise every column expression calls the JVM several times to record its call site, which is 75% of a round.
        "spark.python.sql.dataFrameDebugging.enabled": "false",
        "spark.sql.dataFrameQueryContext.enabled": "false",  # the JVM's own record of it, which only shows Py4J's frames
        # Spark measures heartbeats by the system clock. After a suspension or a step of that clock, it would drop the only
        # executor, which is this JVM, and exit ten minutes later.
        "spark.storage.blockManagerHeartbeatTimeoutMs": "36500d",
        "spark.ui.enabled": "false",
        # Spark sorts its records of past work whenever it drops the oldest, even without a UI.
        "spark.sql.ui.retainedExecutions": "200",
        "spark.ui.retainedJobs": "200",
        "spark.ui.retainedStages": "200",
        "spark.ui.showConsoleProgress": "false",
    }
    if small:
        # Halves the time to start and to run the first read. Parallel GC on two cores takes a quarter of the serial time.
        java_options += " -XX:+UseParallelGC" + (" -XX:TieredStopAtLevel=1" if not lasting else "")
        settings |= {
            # Every join and sort allocates and zeroes a page, 32 MB by default, even for a few rows.
            "spark.buffer.pageSize": "256k",
            "spark.broadcast.blockSize": "64k",
            "spark.broadcast.compress": "false",  # every stage broadcasts its tasks, here within one process
            "spark.default.parallelism": "2",
            # Parallel GC's old generation is two thirds of the heap, and must hold both a large sort and the prepared plans.
            # With the default of 0.6, a sort fills it before it spills, and then spends most of its time in full collections.
            "spark.memory.fraction": "0.4",
            **SMALL_SETTINGS,
            "spark.sql.sources.parallelPartitionDiscovery.parallelism": "4",
        }
    return settings | {"spark.driver.extraJavaOptions": java_options}


def _private_local_dirs(configured: str) -> str:
    """Create a private subdirectory in each of the user's local directories, because shuffle files follow the umask."""
    private = []
    for parent in configured.split(","):
        try:
            os.makedirs(parent, exist_ok=True)
            sweep(parent)
            private.append(str(create_temp_dir(parent)))
        except OSError as error:  # Spark also continues without a failed disk
            logger.warning("Not using Spark's local directory %r: %s. Make it a writable directory.", parent, error.strerror)
    return ",".join(private) or str(create_temp_dir())


@contextmanager
def _launch_environment(settings: Mapping[str, str], local_dirs: str | None) -> Iterator[None]:
    """Set the variables that override the settings of a new JVM, and restore the user's afterwards."""
    variables = {LOCAL_DIRS_VARIABLE: _private_local_dirs(local_dirs)} if local_dirs else {}
    variables[user_settings.SUBMIT_VARIABLE] = user_settings.submit_arguments(settings)
    previous = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(previous)


def _start(settings: dict[str, str], local_dirs: str | None, log: Path) -> SparkSession:
    """Start a session whose JVM output goes to `log`. If startup fails, the error includes the end of the log."""
    from py4j.protocol import Py4JError
    from pyspark import SparkConf, SparkContext
    from pyspark.errors import PySparkException
    from pyspark.java_gateway import launch_gateway
    from pyspark.logger import PySparkLogger
    from pyspark.sql import SparkSession

    from pfspark.spark.runtime.jvm_lookups import cache_lookups

    os.environ["PYSPARK_PYTHON"] = sys.executable  # otherwise workers use `python3`, which may lack our packages
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    for name in LOGGERS:
        PySparkLogger.getLogger(name).disabled = True
    # `spark-submit` adds the JARs of packages to the list of JARs, which a value here would replace.
    conf = SparkConf().setAll([each for each in settings.items() if each[0] != user_settings.JARS])
    try:
        # Defer interrupts: the JVM exits with its parent only once it is watching its standard input. If the parent exits
        # earlier, the JVM cannot report its port and stays alive forever.
        with log.open("a") as log_file, _launch_environment(settings, local_dirs), defer_interrupts():
            gateway = SparkContext._gateway or launch_gateway(conf, {"stdout": log_file, "stderr": log_file})
        # Every local user can reach a loopback port. With a local master, Spark generates the secret and keeps it in memory.
        # As a launch option, this would also apply to a later session of the user's in this JVM, whose master may need a secret.
        conf.set("spark.authenticate", "true")
        context = SparkContext(conf=conf, gateway=gateway)
        for key in CALL_SITE:
            context.setLocalProperty(key, settings["spark.app.name"])
        spark = SparkSession.builder.getOrCreate()
        if private_api.is_allowed(spark):
            cache_lookups(gateway.jvm)
            # If the JVM is killed, the waiting call already fails, so do not also print the lost accumulator connection.
            context._accumulatorServer.handle_error = lambda *_: None  # type: ignore[method-assign]
        return spark
    except (PySparkException, Py4JError) as error:
        log_tail = last_lines(log.read_text() or str(error))
        raise SparkStartError(f"Spark did not start. Check the end of its log:\n{log_tail}") from error
