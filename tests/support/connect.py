"""Spark Connect endpoints on loopback: a server process, and a service inside the JVM of the test session."""

import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from pyspark.sql import SparkSession

from pfspark.spark.runtime.tuning import SMALL_SETTINGS
from tests.support.processes import SHORT_LIVED, SPARK_HOME, environment, python, spark_submit

SERVER = "org.apache.spark.sql.connect.service.SparkConnectServer"
STARTUP_TIMEOUT = 120
FOR_SMALL_LAKES = {
    "spark.databricks.delta.snapshotPartitions": "1",
    "spark.sql.sources.parallelPartitionDiscovery.parallelism": "4",
}
"""Server settings that the manual recommends. By default, reading a Delta log takes 50 tasks and a VACUUM 10,000."""


@pytest.fixture(scope="module")
def server(spark: object, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a Spark Connect server with Delta. Depends on `spark`, which downloads the jars."""
    with running_server(tmp_path_factory.mktemp("server"), SHORT_LIVED | SMALL_SETTINGS | FOR_SMALL_LAKES) as url:
        yield url


@contextmanager
def running_server(directory: Path, settings: dict[str, str]) -> Iterator[str]:
    """Start a Spark Connect server with Delta, and yield its URL."""
    port = free_port()
    settings = settings | {
        "spark.connect.grpc.binding.address": "127.0.0.1",
        "spark.connect.grpc.binding.port": str(port),
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.host": "127.0.0.1",
    }  # fmt: skip
    command = spark_submit("--class", SERVER, "spark-internal", settings=settings)
    env = environment(SPARK_HOME=str(SPARK_HOME))
    with (directory / "server.log").open("w") as log:
        process = subprocess.Popen(command, env=env, cwd=directory, stdout=log, stderr=log)
        try:
            wait_for_port(port, process)
            yield f"sc://127.0.0.1:{port}"
        finally:
            process.terminate()
            process.wait()


@pytest.fixture(scope="session")
def service(spark: SparkSession) -> Iterator[str]:
    """The URL of a Spark Connect service in the shared test JVM, which avoids starting another JVM."""
    port = free_port()
    context, java = spark._jsc.sc(), spark._jvm
    settings = {"spark.connect.grpc.binding.address": "127.0.0.1", "spark.connect.grpc.binding.port": str(port)}
    for name, value in settings.items():
        context.conf().set(name, value)
    connect_service = java.org.apache.spark.sql.connect.service.SparkConnectService
    connect_service.start(context)
    try:
        yield f"sc://127.0.0.1:{port}"
    finally:
        connect_service.stop(java.scala.Option.empty(), java.scala.Option.empty())
        for name in settings:
            context.conf().remove(name)


def call_as_client(url: str, function: Callable[..., None], *args: object) -> None:
    """Call a function of a test module with a Spark Connect session and with `args` as strings.

    It runs in another process, because PySpark cannot have a classic session and a remote one at once.
    """
    script = (
        f"import runpy, sys; from pyspark.sql import SparkSession; module = runpy.run_path({function.__code__.co_filename!r}); "
        f"module[{function.__name__!r}](SparkSession.builder.getOrCreate(), *sys.argv[1:])"
    )
    done = python(script, *map(str, args), SPARK_REMOTE=url)
    assert done.returncode == 0, done.stderr


def free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return int(free.getsockname()[1])


def wait_for_port(port: int, server: subprocess.Popen[bytes]) -> None:
    for _ in range(STARTUP_TIMEOUT):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        assert server.poll() is None, "the server exited before it opened its port"
        time.sleep(1)
    pytest.fail(f"no server after {STARTUP_TIMEOUT} seconds")
