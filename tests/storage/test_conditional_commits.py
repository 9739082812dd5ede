"""Conditional commits with the real S3 connector. test_process_locks.py has the cases that need no server."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from unittest import mock

import pytest

from pfspark.errors import RefusedError
from pfspark.spark.session import open_session
from pfspark.storage import conditional_commits
from pfspark.storage.backends.sessions import SessionProvider
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.process_locks import ProcessLocks
from pfspark.storage.sidecars import claims, writer_marks
from tests.storage.test_process_locks import wait_for
from tests.support import s3
from tests.support.connect import call_as_client, running_server
from tests.support.processes import SHORT_LIVED, python
from tests.support.s3 import s3_jars, s3_server

__all__ = ["s3_jars", "s3_server"]
pytestmark = [pytest.mark.s3, pytest.mark.data_loss]

DRIVERS, APPENDS, EXPIRY_S = ("first", "second"), 10, 60


def without_conditions(bucket):
    return {f"spark.hadoop.fs.s3a.bucket.{bucket}.create.conditional.enabled": "false"}


def appender(spark, bucket):
    """Return a function that appends a row to a table under the locks of a lake, with its name in the commit."""
    assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    location = Location(SessionProvider(spark), f"s3a://{bucket}/lake")
    locks = ProcessLocks(location)

    def append(name):
        with locks.holding("table"):
            location.save(spark.range(1).write.format("delta").mode("append").option("userMetadata", name), "table")

    return append


def logged(bucket):
    commits = (each for each in bucket.objects.filter(Prefix="lake/table/_delta_log/") if each.key.endswith(".json"))
    return [json.loads(each.get()["Body"].read().splitlines()[0])["commitInfo"] for each in commits]


def lock_objects(bucket):
    return {each.key.split("/")[2] for each in bucket.objects.filter(Prefix="lake/_locks/")}


def append_beside_another_driver(driver):
    """The second driver does not commit conditionally to the bucket `mixed`."""
    claims.EXPIRY, claims.RENEWAL_S = timedelta(seconds=EXPIRY_S), 5
    writer_marks.LOOK_INTERVAL_S, writer_marks.SAFE_S = 5, EXPIRY_S - 5
    spark = open_session()
    appends = {bucket: appender(spark, bucket) for bucket in ("equal", "mixed")}
    if driver == "first":
        appends["equal"]("created"), appends["mixed"]("created"), Path("created").touch()
    else:
        wait_for("created")
        started = time.monotonic()
        appends["mixed"]("marked")
        assert time.monotonic() - started > EXPIRY_S - 1
    for bucket, append in appends.items():
        for number in range(APPENDS):
            Path(f"{driver} {bucket} {number}").touch()
            for each in DRIVERS:
                wait_for(f"{each} {bucket} {number}")
            append(f"{driver} {number}")


def test_two_drivers_that_append_at_once_lose_no_commit(s3_server, s3_jars, tmp_path):
    equal, mixed = map(s3_server.create_bucket, ("equal", "mixed"))

    def run(driver):
        (directory := tmp_path / driver).mkdir()
        own = without_conditions("mixed") if driver == "second" else {}
        environment = s3.session_environment(s3.spark_settings(s3_server.endpoint) | own, s3_jars, directory)
        script = f"from tests.storage.test_conditional_commits import append_beside_another_driver as run; run({driver!r})"
        if (done := python(script, cwd=tmp_path, **environment)).returncode:
            (tmp_path / "failed").touch()
        return done.stderr[-5000:] if done.returncode else ""

    with ThreadPoolExecutor(2) as pool:
        assert [*pool.map(run, DRIVERS)] == ["", ""]
    expected = {"created", *(f"{driver} {number}" for driver in DRIVERS for number in range(APPENDS))}
    assert sorted(each["userMetadata"] for each in logged(equal)) == sorted(expected)
    assert sorted(each["userMetadata"] for each in logged(mixed)) == sorted({*expected, "marked"})
    assert (lock_objects(equal), lock_objects(mixed)) == ({"conditional"}, {"conditional", "unconditional"})
    assert any(each.get("readVersion", -1) < version - 1 for version, each in enumerate(logged(equal))), "no commits overlapped"


def probe_both_servers():
    spark = open_session()
    assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    with mock.patch.object(conditional_commits, "short_cause", side_effect=AssertionError):  # no answer is due to an error
        assert [conditional_commits.commits_conditionally(spark, f"s3a://{each}/lake") for each in ("careful", "careless")] == [
            True,
            False,
        ]


def test_server_that_ignores_the_condition_is_detected(s3_server, s3_jars, tmp_path):
    bucket = s3_server.create_bucket("careful")
    with s3.server_without_conditions() as endpoint:
        settings = s3.spark_settings(s3_server.endpoint) | {"spark.hadoop.fs.s3a.bucket.careless.endpoint": endpoint}
        script = "from tests.storage.test_conditional_commits import probe_both_servers as run; run()"
        done = python(script, cwd=tmp_path, **s3.session_environment(settings, s3_jars, tmp_path))
    assert done.returncode == 0, done.stderr[-5000:]
    assert not [*bucket.objects.all()]


def append_as_client(spark):
    appender(spark, "equal")("client")
    for bucket, cause in ("mixed", "has left s3a://mixed/lake/_locks/unconditional"), ("plain", "cannot write a lock there. "):
        with pytest.raises(RefusedError, match=cause):
            appender(spark, bucket)("refused")


def test_client_of_spark_connect_writes_if_all_commit_conditionally(s3_server, s3_jars, tmp_path, monkeypatch):
    equal, mixed, plain = map(s3_server.create_bucket, ("equal", "mixed", "plain"))
    mixed.put_object(Key="lake/_locks/unconditional")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("SPARK_DIST_CLASSPATH", f"{s3_jars[0].parent}/*")
    with running_server(tmp_path, SHORT_LIVED | s3.spark_settings(s3_server.endpoint) | without_conditions("plain")) as url:
        call_as_client(url, append_as_client)
    assert [len(logged(each)) for each in (equal, mixed, plain)] == [1, 0, 0] and lock_objects(equal) == {"conditional"}
