"""A first pull from Dovecot, a pass with nothing to do and one with a new mail, beside mbsync. No timing is asserted.

pytest --bench -s tests/bench/test_imap.py [-k command] [--bench-items 5000] [--bench-bytes 1000]

It needs Debian's `dovecot-imapd` and `isync`. mbsync pulls the same 20 indexed mailboxes into empty Maildirs, with its default
durability. The rounds that ingest the pulled mail are not timed, nor is the pass after each, which finds the folders changed.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from tests.bench.test_queries import timed
from tests.support import imap_server
from tests.support.hosts import TWO, Sites
from tests.support.imap_server import PASSWORD, Server
from tests.support.mail_corpus import Corpus
from tests.support.processes import python
from tests.support.syncs import Killed, lake_with_stores, mail, subjects, sync

MAILS, MAILBOXES, STORE, FOLDER = 50_000, 20, "A", "/Shared"
MAIN_WITH_STATUS = """
from pathlib import Path
from pfspark.__main__ import main

main()
print(Path("/proc/self/status").read_text())
"""
"""The command line, followed by the status of its own process, because `getrusage` would include the JVM or the parent."""


class Source(NamedTuple):
    """A server whose mailboxes contain a corpus."""

    server: Server
    corpus: Corpus


class Passes(NamedTuple):
    """The seconds of a first pull, of a pass with nothing to do, and of one with a new mail."""

    first: float
    idle: float
    new_mail: float


@contextmanager
def filled_server(spark: SparkSession, directory: Path, mails: int, size: int) -> Iterator[Source]:
    with imap_server.running() as server:
        corpus = Corpus.generate(spark, directory, mails, size)
        for batch in corpus.batches():
            bodies = [body for _, body in batch]
            for number in range(MAILBOXES):
                server.append(f"box {number}", *bodies[number::MAILBOXES])
        yield Source(server, corpus)


@pytest.fixture(autouse=True)
def password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PFSPARK_IMAP_PASSWORD", PASSWORD)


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
    assert len([*directory.glob("Public/*/[cn][ue][rw]/*")]) == source.corpus.mails
    with new_mail(source):
        return Passes(first, idle, timed(lambda: source.server.mbsync(directory))[0])


@contextmanager
def new_mail(source: Source) -> Iterator[None]:
    source.server.append("box 0", mail("one more"))
    yield
    source.server.expunge("box 0", "one more")


def test_pull_by_command(spark: SparkSession, tmp_path: Path, source: Source, fifth: Source, mbsync: Passes) -> None:
    """Each pass is a new process, which starts its own JVM if it needs one."""
    passes, peak = pull_by_command(spark, tmp_path / "all", source)
    report("pfspark sync", source, passes, mbsync)
    _, smaller_peak = pull_by_command(spark, tmp_path / "fifth", fifth)
    print(f"Python's peak memory: {peak:,} MB, and {smaller_peak:,} MB for {fifth.corpus.mails:,} mails")


def test_pull_in_warm_session(spark: SparkSession, tmp_path: Path, source: Source, fifth: Source, mbsync: Passes) -> None:
    """A fifth of the mails, pulled into another lake, warms the session."""
    pull_in_session(spark, tmp_path / "warm-up", fifth)
    report("Lake.sync_imap", source, pull_in_session(spark, tmp_path / "all", source), mbsync)


def pull_by_command(spark: SparkSession, path: Path, source: Source) -> tuple[Passes, int]:
    """Return the times, and the peak resident megabytes of the Python process of the first pull."""
    args = ("sync", source.server.url, "--store", STORE, "--folder", FOLDER)
    env = {"PFSPARK_LAKE": str(path), "PFSPARK_IMAP_PASSWORD": PASSWORD, "PFSPARK_ENGINE": "off"}

    def run(_: Lake) -> int:
        done = python(MAIN_WITH_STATUS, *args, **env)
        assert done.returncode == 0, done.stderr[-3000:]
        return int(done.stdout.rpartition("VmHWM:")[2].split()[0]) // 1024

    passes, (peak, *_) = pull_thrice(spark, path, source, run)
    return passes, peak


def pull_in_session(spark: SparkSession, path: Path, source: Source) -> Passes:
    passes, results = pull_thrice(spark, path, source, lambda lake: sync(lake, source.server, STORE, "pull"))
    mails = source.corpus.mails
    assert results == [{"pulled": mails}, {"known": mails}, {"known": mails, "pulled": 1}]
    return passes


def pull_thrice(spark: SparkSession, path: Path, source: Source, pull: Callable[[Lake], object]) -> tuple[Passes, list]:
    """Return the times and results of the passes into a new lake."""
    with lake_with_stores(path, spark, STORE) as lake:
        os.sync()
        passes = [timed(partial(pull, lake))]
        lake.round()
        assert lake.items(STORE).count() == source.corpus.mails
        sync(lake, source.server, STORE, "pull")
        passes.append(timed(partial(pull, lake)))
        with new_mail(source):
            passes.append(timed(partial(pull, lake)))
    seconds, results = zip(*passes, strict=True)
    return Passes(*seconds), [*results]


def report(label: str, source: Source, passes: Passes, mbsync: Passes) -> None:
    print(f"\n{label}, {source.corpus.mails:,} mails")
    for name, seconds, baseline in zip(("first pull", "nothing to do", "one new mail"), passes, mbsync, strict=True):
        print(f"{name}: {seconds:.2f} s, {seconds / baseline:.2f} times the {baseline:.2f} s of mbsync")
    print(f"Load average: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")


def test_mail_from_one_watching_site_to_another(two_hosts: Sites, spark: SparkSession) -> None:
    """Both syncs share a warm session. The first mail also creates its mailbox."""
    stop = threading.Event()

    def watch(host: str, server: Server) -> None:
        def on_pass(counts: object) -> None:
            if stop.is_set():
                raise Killed

        with suppress(Killed):
            two_hosts[host].sync_imap(server.url, TWO[host][0], "/Sales", direction="both", watch=True, on_pass=on_pass)

    def deliver(subject: str) -> None:
        first.append("New", mail(subject))
        deadline = time.monotonic() + 180
        while subject not in subjects(second).get("New", ()):
            assert time.monotonic() < deadline
            time.sleep(0.5)

    with imap_server.running() as first, imap_server.running() as second, ThreadPoolExecutor() as threads:
        watchers = [threads.submit(watch, host, server) for host, server in zip(TWO, (first, second), strict=True)]
        try:
            seconds = [timed(partial(deliver, f"mail {number}"))[0] for number in range(4)]
        finally:
            stop.set()
        assert [each.result() for each in watchers] == [None, None]
    print("\nSeconds from one mailbox to the other:", ", ".join(f"{each:.0f}" for each in seconds))
