"""Mail flows in both directions when the peer is read-only, on S3 or in a catalog schema."""

import logging
import os
import shlex
import sys
from contextlib import contextmanager, nullcontext
from datetime import timedelta
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.replication.hosts.polling import TIMEOUT_VARIABLE
from pfspark.spark.runtime.installation import jar_files
from pfspark.spark.session import open_session
from pfspark.storage.backends.spark import compactor as spark_compactor
from tests.support import s3
from tests.support.hosts import TWO, Sites, declaration, named
from tests.support.job_history import completed_stages
from tests.support.lakes import failed_checks, read_only, registered
from tests.support.peers import unchanged
from tests.support.processes import kill, start_python
from tests.support.s3 import s3_jars, s3_server
from tests.support.share import shared

__all__ = ["s3_jars", "s3_server"]

PEER = {"redmond": "paris", "paris": "redmond"}
EXIT_TIMEOUT_S = 600
"""Turns a hang into a failure."""


def two_hosts(spark, root, paris=None):
    """Create redmond in a directory under `root`, and paris there or at the given location."""
    declared = declaration(root, TWO, {"/Sales": ["PFS1", "PFS2"]})
    if paris:
        declared["hosts"]["paris"]["lake"] = paris
    return Sites.create(spark, declared)


def exchange_mail(sites, around_round=lambda host: nullcontext()):
    """Send one mail in each direction in four rounds, and check that each lake holds both bodies."""

    def step(host):
        with around_round(host):
            assert sites.step(host)

    sites.post("PFS1", "/Sales", "from redmond")
    step("redmond")
    step("paris")
    sites.post("PFS2", "/Sales", "from paris")
    step("paris")
    step("redmond")
    for host, [store] in TWO.items():
        items = sites[host].items(store, "/Sales").select("name", "hash").join(sites[host].table("content"), "hash")
        assert sorted(map(tuple, items.select("name", "body").collect())) == named("from paris", "from redmond")


def host_warnings(caplog):
    return [text for name, level, text in caplog.record_tuples if level >= logging.WARNING and "hosts" in name.split(".")]


@pytest.mark.exhaustive
@pytest.mark.parametrize("reader", ["cache", "spark"])
def test_pull_needs_only_read_access(spark, tmp_path, caplog, monkeypatch, reader):
    @contextmanager
    def read_only_peer(host):
        peer = sites.path(PEER[host])
        with unchanged(peer), read_only(peer):
            assert not os.access(peer / "content", os.W_OK)
            yield

    if reader == "spark":
        monkeypatch.setenv("PFSPARK_CACHE_ROWS", "0")
    with two_hosts(spark, tmp_path) as sites:
        exchange_mail(sites, read_only_peer)
        # The mount would hide a write whose failure is ignored.
        sites.post("PFS1", "/Sales", "writable")
        for host in TWO:
            with unchanged(sites.path(PEER[host])):
                assert sites.step(host)
        assert sites.bodies("PFS2", "/Sales") == named("from paris", "from redmond", "writable")
    assert host_warnings(caplog) == []


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_host_in_a_catalog_pulls_and_is_pulled(two_hosts_template, spark, tmp_path, caplog, monkeypatch):
    """It compacts its ledger before the round, which the peer must not take for a rollback. The peer reads it as a share."""
    monkeypatch.setattr(spark_compactor, "REMOTE_COMPACTION_ROUNDS", 1)
    with two_hosts_template.copy(tmp_path) as sites:
        sites.post("PFS1", "/Sales", "from redmond")
        sites.post("PFS2", "/Sales", "from paris")
        sites.step("redmond")
        hosts = sites.declared["hosts"] | {"paris": {"lake": "spark_catalog.registered_paris"}}
        for host in TWO:
            sites[host].apply({"hosts": hosts})
        sites.stop("paris")
        with registered(spark, sites.path("paris"), hosts["paris"]["lake"]) as schema, Lake.open(schema, spark) as paris:
            assert paris.round(sites.now).round
            with shared(spark, schema):
                assert sites.step("redmond") and sites["redmond"].status()["converged"]
            paris.post("PFS2", "/Sales", b"pending", at=sites.now)
            with shared(spark, schema) as refused:
                assert not sites["redmond"].status()["converged"] and refused
            assert "OPTIMIZE" in {row["operation"] for row in spark.sql(f"DESCRIBE HISTORY {schema}.rounds LIMIT 3").collect()}
        assert sites.bodies("PFS1", "/Sales") == sites.bodies("PFS2", "/Sales") == named("from paris", "from redmond", "old")
    assert host_warnings(caplog) == []


@pytest.mark.exhaustive
def test_host_in_a_catalog_schema(spark, tmp_path, caplog):
    schema = "spark_catalog.paris"
    try:
        with two_hosts(spark, tmp_path, schema) as sites:
            exchange_mail(sites)
            assert failed_checks(sites["redmond"]) == set()
            sites["paris"].store("PFS2", preferred=True)  # a remote directory is read as of the peer's last round
            assert [each["differences"] for each in sites["redmond"].hosts()] == [[], []]
    finally:
        spark.sql(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
    assert host_warnings(caplog) == []


def replicate_with_s3(root):
    """Exchange mail with a lake on S3, wait until the server is stopped, and run another round. Print the warnings."""
    handler = logging.StreamHandler(sys.stdout)
    logging.getLogger("pfspark.replication").addHandler(handler)
    spark = open_session()
    assert spark.conf.get("spark.hadoop.fs.s3a.endpoint").startswith("http://127.0.0.1:")  # otherwise the connector uses AWS
    with two_hosts(spark, Path(root), "s3a://mail/paris") as sites:
        exchange_mail(sites)
        for host in TWO:  # the peer of one is on S3, and the other's own lake is
            sites[host].round(sites.now + timedelta(seconds=1))  # for what has become due since its last step
            sites[host]._context.runner.release_writer()
            assert sites[host].round(sites.now + timedelta(seconds=2)).round is None, host
            with completed_stages(spark) as stages:
                assert sites[host].round(sites.now + timedelta(seconds=3)).round is None, host
            assert not stages, (host, stages)
        print("exchanged", flush=True)
        sys.stdin.readline()
        os.environ[TIMEOUT_VARIABLE] = "5s"
        sites.post("PFS1", "/Sales", "during the outage")
        assert sites.step("redmond")
        assert {record["host"]: record["reachable"] for record in sites["redmond"].hosts()} == {"paris": False, "redmond": True}


@pytest.mark.s3
def test_host_on_s3_and_its_outage(s3_server, s3_jars, spark, tmp_path, monkeypatch):
    """The hosts run in another process, because the connector must be on the class path when the JVM starts."""
    bucket = s3_server.create_bucket("mail")
    settings = [f"--conf={name}={value}" for name, value in s3.spark_settings(s3_server.endpoint).items()]
    class_path = os.pathsep.join(map(str, (*jar_files(), *s3_jars)))
    monkeypatch.setenv("PYSPARK_SUBMIT_ARGS", shlex.join([*settings, "--driver-class-path", class_path, "pyspark-shell"]))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    script = "import sys; from tests.hosts.test_locations import replicate_with_s3; replicate_with_s3(sys.argv[1])"
    child = start_python(script, str(tmp_path))
    try:
        assert child.stdout.readline() == "exchanged\n"
        assert any(each.key.endswith(".parquet") for each in bucket.objects.filter(Prefix="paris/content/part-"))
        s3_server.stop()
        output, _ = child.communicate("\n", timeout=EXIT_TIMEOUT_S)
    finally:
        kill(child)
    assert child.returncode == 0
    [warning] = output.splitlines()
    assert warning.startswith("Host paris is unreachable at s3a://mail/paris: ")
    with Sites(spark, declaration(tmp_path, TWO, {})) as sites:
        assert sites.bodies("PFS1", "/Sales") == named("during the outage", "from paris", "from redmond")
