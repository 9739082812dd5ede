"""An S3 server on loopback, and what Spark needs to use it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.connect import free_port, wait_for_port
from tests.support.processes import SPARK_HOME

KEY, REGION = "test", "us-east-1"
"""Every client is given these, so that none looks for credentials or a region elsewhere."""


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
    with (tmp_path / "s3.log").open("w") as log:
        server = S3Server(f"http://127.0.0.1:{port}", subprocess.Popen(command, stdout=log, stderr=log))
        try:
            wait_for_port(port, server.process)
            yield server
        finally:
            server.stop()


@pytest.fixture
def s3_jars(pytestconfig: pytest.Config) -> list[Path]:
    """Hadoop's S3 connector and its dependencies (about 700 MB), downloaded once into pytest's cache."""
    cache = pytestconfig.cache.mkdir("hadoop-aws")
    if not (cache / "jars").exists():
        version = next(SPARK_HOME.glob("jars/hadoop-client-api-*.jar")).stem.rpartition("-")[2]
        ivy = ["java", "-cp", next(SPARK_HOME.glob("jars/ivy-*.jar")), "org.apache.ivy.Main", "-warn", "-cache", cache / "ivy"]
        wanted = ["-confs", "default", "-dependency", "org.apache.hadoop", "hadoop-aws", version]
        subprocess.run([*ivy, *wanted, "-retrieve", cache / "jars" / "[artifact].[ext]"], check=True)
    return sorted(cache.glob("jars/*.jar"))


def spark_settings(endpoint: str) -> dict[str, str]:
    """Return the Spark settings that direct `s3a://` paths to the server at `endpoint`."""
    options = {
        "endpoint": endpoint, "endpoint.region": REGION, "path.style.access": "true", "input.stream.type": "classic",
        "access.key": KEY, "secret.key": KEY,
        "aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
    }  # fmt: skip
    return {f"spark.hadoop.fs.s3a.{name}": value for name, value in options.items()}
