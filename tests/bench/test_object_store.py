"""Count the S3 requests of two hosts that keep their lakes and a table of two rows in buckets.

pytest --bench -s tests/bench/test_object_store.py [-k "default | recommended"] [--bench-baseline CHECKOUT]

It needs what the S3 set needs. A proxy counts the requests of one process that serves both hosts. The table has as many commits
as a pass reads of its history. The counted change is the second, because the first also starts to follow the logs.
"""

import json
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from pfspark import Lake
from pfspark.spark.session import open_session
from tests.support import s3
from tests.support.connect import free_port
from tests.support.processes import ROOT, python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]

HOSTS, CHANGES, POLLS = ("eu", "us"), 2, 5
ORGANIZATION = {
    "profile": "modern",
    "hosts": {host: {"lake": f"s3a://{host}-data/lake"} for host in HOSTS},
    "stores": {host: {"site": host, "host": host} for host in HOSTS},
    "folders": {"/Products": {"replicas": [*HOSTS]}},
}
TABLE = "delta.`s3a://eu-data/products`"


def sync(lake, host, **options):
    return lake.sync_table(f"s3a://{host}-data/products", host, "/Products", direction="both", key="id", **options)["/Products"]


def carry(eu, us):
    sync(eu, "eu"), eu.run(flush=True), us.run(flush=True)
    return sync(us, "us")["pushed"]


def idle_poll(lake, requests):
    """Watch the table without pauses, and return the requests between the last two."""
    polls, sleep, watcher = [], time.sleep, threading.current_thread()

    def pause(seconds):
        if threading.current_thread() is not watcher or seconds < 10:
            return sleep(seconds)
        polls.append(len(requests))
        if len(polls) == POLLS:
            raise KeyboardInterrupt
        return None

    with patch("time.sleep", pause), suppress(KeyboardInterrupt):
        sync(lake, "eu", watch=True)
    return requests[polls[-2] : polls[-1]]


def idle_pass(lake, requests):
    """Return the requests of the median of three passes. One may include the full check of a log, due every five minutes."""
    passes = []
    for _ in range(3):
        requests.clear()
        sync(lake, "eu")
        passes.append([*requests])
    return sorted(passes, key=len)[1]


def measure(spark, requests, eu, us):
    for lake, host in zip((eu, us), HOSTS, strict=True):
        lake.apply(ORGANIZATION, host=host)
    for lake in eu, us, eu:
        lake.run(flush=True)
    feed = "TBLPROPERTIES (delta.enableChangeDataFeed = true)"
    spark.sql(f"CREATE TABLE {TABLE} USING delta {feed} AS SELECT id, 0 AS price FROM range(0, 2, 1, 1)")
    for number in range(6):
        spark.sql(f"ALTER TABLE {TABLE} SET TBLPROPERTIES (revision = {number})")
    assert carry(eu, us) == 2
    for _ in range(CHANGES):
        spark.sql(f"UPDATE {TABLE} SET price = price + 1 WHERE id = 1")
        requests.clear()
        assert carry(eu, us) == 1
    change = [*requests]
    eu.run(flush=True), sync(eu, "eu")
    idle = idle_pass(eu, requests)
    requests.clear()
    with Lake.open(ORGANIZATION["hosts"]["eu"]["lake"], spark) as reopened:
        sync(reopened, "eu")
    return {"change": change, "idle pass": idle, "opening and idle pass": [*requests], "idle poll": idle_poll(eu, requests)}


def main():
    requests, (port, server_port) = [], map(int, sys.argv[1:3])
    with s3.counting_proxy(port, server_port, lambda method, _: requests.append(method)), ExitStack() as stack:
        spark = open_session()
        assert spark.conf.get("spark.hadoop.fs.s3a.endpoint") == f"http://127.0.0.1:{port}"  # otherwise the connector uses AWS
        lakes = [stack.enter_context(Lake.create(each["lake"], spark)) for each in ORGANIZATION["hosts"].values()]
        print(json.dumps(measure(spark, requests, *lakes)))


def count_requests(checkout: Path, settings, server, jars, directory: Path):
    """Run `main` with the package of a checkout, in new buckets."""
    buckets, port = [server.create_bucket(f"{host}-data") for host in HOSTS], free_port()
    environment = s3.session_environment(s3.spark_settings(f"http://127.0.0.1:{port}") | settings, jars, directory)
    environment["SPARK_DIST_CLASSPATH"] = f"{jars[0].parent}/*"  # for a baseline that keeps Delta on the class path
    script = (
        "import sys; sys.path.insert(0, sys.argv[3]); import pfspark; sys.path.pop(0); "
        "from tests.bench.test_object_store import main; main()"
    )
    done = python(script, str(port), server.endpoint.rpartition(":")[2], str(checkout), cwd=directory, **environment)
    assert done.returncode == 0, done.stdout + done.stderr[-5000:]
    for bucket in buckets:
        bucket.objects.delete()
    result = json.loads(done.stdout.splitlines()[-1])
    for occasion, methods in result.items():
        by_method = ", ".join(f"{methods.count(each)} {each}" for each in sorted({*methods}))
        print(f"\n{checkout.name}, {occasion}: {len(methods)} requests ({by_method})", end="")
    return {occasion: len(methods) for occasion, methods in result.items()}


@pytest.mark.parametrize(("settings", "per_change"), [({}, 1_050), (s3.FEWER_REQUESTS, 800)], ids=["default", "recommended"])
def test_requests(settings, per_change, s3_server, s3_jars, tmp_path, pytestconfig):
    counts = count_requests(ROOT, settings, s3_server, s3_jars, tmp_path)
    if baseline := pytestconfig.getoption("--bench-baseline"):
        count_requests(baseline, settings, s3_server, s3_jars, tmp_path)
    assert 0 < counts["idle poll"] <= 15 and counts["idle pass"] <= 40 and counts["change"] <= per_change
