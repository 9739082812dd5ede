"""A first pull from Dovecot and a pass with nothing to do, compared with mbsync. No timing is asserted.

pytest --bench -s tests/bench/test_imap.py [-k command] [--bench-items 5000] [--bench-bytes 1000]

It needs Debian's `dovecot-imapd` and `isync`. mbsync pulls the same indexed mailbox into an empty Maildir, with its default
durability. The round that ingests the pulled mail runs between the two passes and is not timed.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from tests.bench.test_queries import timed
from tests.support import imap_server
from tests.support.imap_server import PASSWORD, Server
from tests.support.mail_corpus import Corpus
from tests.support.processes import python

MAILS, STORE, FOLDER = 50_000, "A", "/Shared"
NO_CHANGES = {"pushed": 0, "deleted": 0, "expunged": 0, "unkept": 0}
MAIN_WITH_STATUS = """
from pathlib import Path
from pfspark.__main__ import main

main()
print(Path("/proc/self/status").read_text())
"""
"""The command line, followed by the status of its own process, because `getrusage` would include the JVM or the parent."""


class Source(NamedTuple):
    """A server whose root mailbox contains a corpus."""

    server: Server
    corpus: Corpus


class Passes(NamedTuple):
    """The seconds of a first pull, and of a second pass with nothing to do."""

    first: float
    idle: float


@contextmanager
def filled_server(spark: SparkSession, directory: Path, mails: int, size: int) -> Iterator[Source]:
    with imap_server.running() as server:
        corpus = Corpus.generate(spark, directory, mails, size)
        for batch in corpus.batches():
            server.append("", *(body for _, body in batch))
        yield Source(server, corpus)


@pytest.fixture(scope="module")
def source(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Iterator[Source]:
    mails, size = min(MAILS, pytestconfig.getoption("--bench-items")), pytestconfig.getoption("--bench-bytes")
    with filled_server(spark, tmp_path_factory.mktemp("source") / "corpus", mails, size) as filled:
        yield filled


@pytest.fixture(scope="module")
def fifth(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config, source: Source):
    mails, size = max(1, source.corpus.mails // 5), pytestconfig.getoption("--bench-bytes")
    with filled_server(spark, tmp_path_factory.mktemp("fifth") / "corpus", mails, size) as filled:
        yield filled


@pytest.fixture(scope="module")
def mbsync(source: Source, tmp_path_factory: pytest.TempPathFactory) -> Passes:
    directory = tmp_path_factory.mktemp("mbsync")
    os.sync()
    first, _ = timed(lambda: source.server.mbsync(directory))
    os.sync()
    idle, _ = timed(lambda: source.server.mbsync(directory))
    assert sum(len(os.listdir(directory / "Public" / name)) for name in ("cur", "new")) == source.corpus.mails
    print(f"\nmbsync, {source.corpus.mails:,} mails: first pull {first:.1f} s, nothing to do {idle:.2f} s")
    return Passes(first, idle)


def test_pull_by_command(spark: SparkSession, tmp_path: Path, source: Source, fifth: Source, mbsync: Passes) -> None:
    """Each pass is a new process, which starts its own JVM."""
    passes, peak = pull_by_command(spark, tmp_path / "all", source)
    report("pfspark sync", source, passes, mbsync)
    _, smaller_peak = pull_by_command(spark, tmp_path / "fifth", fifth)
    print(f"Python's peak memory: {peak:,} MB, and {smaller_peak:,} MB for {fifth.corpus.mails:,} mails")


def test_pull_in_warm_session(
    spark: SparkSession, tmp_path: Path, source: Source, fifth: Source, mbsync: Passes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A fifth of the mails, pulled into another lake, warms the session."""
    monkeypatch.setenv("PFSPARK_IMAP_PASSWORD", PASSWORD)
    pull_in_session(spark, tmp_path / "warm-up", fifth)
    report("Lake.sync_imap", source, pull_in_session(spark, tmp_path / "all", source), mbsync)


def pull_by_command(spark: SparkSession, path: Path, source: Source) -> tuple[Passes, int]:
    """Return the times, and the peak resident megabytes of the Python process of the first pull."""
    args = ("sync", source.server.url, "--store", STORE, "--folder", FOLDER)
    env = {"PFSPARK_LAKE": str(path), "PFSPARK_IMAP_PASSWORD": PASSWORD, "PFSPARK_ENGINE": "off"}

    def sync(_: Lake) -> int:
        done = python(MAIN_WITH_STATUS, *args, **env)
        assert done.returncode == 0, done.stderr[-3000:]
        return int(done.stdout.rpartition("VmHWM:")[2].split()[0]) // 1024

    passes, (peak, _) = pull_twice(spark, path, source, sync)
    return passes, peak


def pull_in_session(spark: SparkSession, path: Path, source: Source) -> Passes:
    passes, (first, idle) = pull_twice(spark, path, source, lambda lake: lake.sync_imap(source.server.url, STORE, FOLDER))
    assert first == {FOLDER: {"pulled": source.corpus.mails, "known": 0, **NO_CHANGES}}
    assert idle == {FOLDER: {"pulled": 0, "known": source.corpus.mails, **NO_CHANGES}}
    return passes


def pull_twice(spark: SparkSession, path: Path, source: Source, sync: Callable[[Lake], object]) -> tuple[Passes, list]:
    """Return the times and results of two passes into a new lake. After each, the store must have one item per mail."""
    seconds, results = [], []
    with Lake.create(path, spark) as lake:
        lake.organization(profile="modern")
        lake.store(STORE, site="Redmond")
        lake.folder_create(STORE, FOLDER, replicas=[STORE])
        lake.round()
    for _ in Passes._fields:
        with Lake.open(path, spark) as lake:
            os.sync()
            elapsed, result = timed(partial(sync, lake))
            lake.round()
            assert lake.items(STORE, FOLDER).count() == source.corpus.mails
        seconds.append(elapsed)
        results.append(result)
    return Passes(*seconds), results


def report(label: str, source: Source, passes: Passes, mbsync: Passes) -> None:
    print(f"\n{label}, {source.corpus.mails:,} mails")
    for name, seconds, baseline in zip(("first pull", "nothing to do"), passes, mbsync, strict=True):
        print(f"{name}: {seconds:.1f} s, {seconds / baseline:.2f} times the {baseline:.2f} s of mbsync")
    print(f"Load average: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
