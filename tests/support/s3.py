"""An S3 server on loopback, which is MinIO if that is on the PATH and otherwise moto, and what Spark needs to use it."""

from __future__ import annotations

import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.connect import free_port, wait_for_port
from tests.support.processes import SPARK_HOME
from tests.support.slow_link import in_thread

KEY, REGION = "test-key", "us-east-1"
"""Every client is given these, so that none looks for credentials or a region elsewhere."""
FEWER_REQUESTS = {
    "spark.hadoop.fs.s3a.create.performance": "true",
    "spark.hadoop.spark.sql.streaming.checkpointFileManagerClass": (
        "org.apache.spark.internal.io.cloud.AbortableStreamBasedCheckpointFileManager"
    ),
}
"""The settings that the manual recommends for a session that writes only to S3."""
CLOUD_VERSION = "4.3.0"
"""The version of `spark-hadoop-cloud`, which has the class above."""
REQUEST_LINE = re.compile(rb"(GET|HEAD|PUT|POST|DELETE) (/\S*) HTTP/1\.1\r\n")


@dataclass(frozen=True)
class S3Server:
    endpoint: str
    process: subprocess.Popen[bytes]

    def create_bucket(self, name: str) -> Any:
        import boto3

        keys = {"aws_access_key_id": KEY, "aws_secret_access_key": KEY}
        return boto3.resource("s3", endpoint_url=self.endpoint, region_name=REGION, **keys).create_bucket(Bucket=name)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()


@pytest.fixture
def s3_server(tmp_path: Path) -> Iterator[S3Server]:
    port = free_port()
    command = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    if minio := shutil.which("minio"):
        options = {"ROOT_USER": KEY, "ROOT_PASSWORD": KEY, "UPDATE": "off", "BROWSER": "off"}
        command = ["env", *(f"MINIO_{name}={value}" for name, value in options.items()), minio, "server"]
        command += ["--address", f"127.0.0.1:{port}", "--certs-dir", str(tmp_path / "certs"), str(tmp_path / "minio")]
    with (tmp_path / "s3.log").open("w") as log:
        server = S3Server(f"http://127.0.0.1:{port}", subprocess.Popen(command, stdout=log, stderr=log))
        try:
            wait_for_port(port, server.process)
            yield server
        finally:
            server.stop()


@contextmanager
def server_without_conditions() -> Iterator[str]:
    """Yield the endpoint of a server that ignores the condition of a write, and has the bucket `careless`."""
    from moto.server import create_backend_app
    from werkzeug.serving import make_server

    application = create_backend_app("s3")
    application.test_client().put("/careless")

    def ignoring(request: dict[str, Any], respond: Any) -> Any:
        return application({name: value for name, value in request.items() if name != "HTTP_IF_NONE_MATCH"}, respond)

    with make_server("127.0.0.1", 0, ignoring, threaded=True) as server:
        in_thread(server.serve_forever)
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture
def s3_jars(pytestconfig: pytest.Config) -> list[Path]:
    """Hadoop's S3 connector with its dependencies (about 700 MB), and Spark's cloud module, downloaded into pytest's cache."""
    cache = pytestconfig.cache.mkdir("hadoop-aws")
    version = next(SPARK_HOME.glob("jars/hadoop-client-api-*.jar")).stem.rpartition("-")[2]
    ivy = ["java", "-cp", next(SPARK_HOME.glob("jars/ivy-*.jar")), "org.apache.ivy.Main", "-warn", "-cache", cache / "ivy"]
    for group, name, *wanted in (
        ("org.apache.hadoop", "hadoop-aws", version),
        ("org.apache.spark", "spark-hadoop-cloud_2.13", CLOUD_VERSION, "-notransitive"),
    ):
        if not (cache / "jars" / f"{name}.jar").exists():
            target = ["-confs", "default", "-retrieve", cache / "jars" / "[artifact].[ext]"]
            subprocess.run([*ivy, *target, "-dependency", group, name, *wanted], check=True)
    return sorted(cache.glob("jars/*.jar"))


def spark_settings(endpoint: str) -> dict[str, str]:
    """Return the Spark settings that direct `s3a://` paths to the server at `endpoint`."""
    options = {
        "endpoint": endpoint, "endpoint.region": REGION, "path.style.access": "true", "input.stream.type": "classic",
        "access.key": KEY, "secret.key": KEY,
        "aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
    }  # fmt: skip
    return {f"spark.hadoop.fs.s3a.{name}": value for name, value in options.items()}


def session_environment(settings: Mapping[str, str], jars: Sequence[Path], directory: Path) -> dict[str, str]:
    """Return the environment variables under which a new process starts Spark with these settings and the connector.

    Spark loads the connector as it would load a package.
    """
    (file := directory / "spark.conf").write_text("".join(f"{name} {value}\n" for name, value in settings.items()))
    arguments = shlex.join(
        ["--properties-file", str(file), "--jars", ",".join(f"local:{each}" for each in jars), "pyspark-shell"]
    )
    return {"PYSPARK_SUBMIT_ARGS": arguments, "AWS_EC2_METADATA_DISABLED": "true"}


@contextmanager
def counting_proxy(port: int, server_port: int, on_request: Callable[[str, str], object]) -> Iterator[None]:
    """Relay a port on loopback to the server's, and report the method and target of each request. A listing is `LIST`."""

    def relay(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while packet := source.recv(1 << 20):
                if request := REQUEST_LINE.match(packet):  # the connector sends no request before the last has been answered
                    method, path = (each.decode() for each in request.groups())
                    on_request("LIST" if "list-type=" in path else method, path)
                target.sendall(packet)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
        source.close()

    def serve() -> None:
        with suppress(OSError):
            while True:
                client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", server_port))
                for end in client, server:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                in_thread(relay, client, server), in_thread(relay, server, client)

    with socket.create_server(("127.0.0.1", port)) as listener:
        in_thread(serve)
        yield
