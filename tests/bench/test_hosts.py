"""Replication of mail from one lake to two others, compared with a bare Delta copy, PostgreSQL and Dovecot.

pytest --bench -s tests/bench/test_hosts.py [-k 100k | million | real] [--bench-items 2000] [--bench-bytes 1000]

`--bench-items` caps all sizes. All contenders get the same mails. Loading the source and verifying the copies are not timed.
The test of real sizes has 50,000 mails that average 50 KB, of which one in 10,000 has 20 MB. It needs 25 GB of disk space.

- pfspark: the source's round, which numbers and sends the posts, then one round at each target, which pulls them.
- Bare copy: for each target in turn, one Spark job that reads the source's `content`, checks the hashes and appends.
- PostgreSQL (Debian's `postgresql`): see `tests.support.postgres.replicate`.
- Dovecot (Debian's `dovecot-core`): see `tests.support.dovecot.sync`. It is slow, so it fills only one target.

All contenders call fsync. Task time is the sum of the run times of Spark's tasks.

One local session serves all hosts, after a warm-up with 100,000 other mails. Each size takes about 8 minutes. PostgreSQL's two
subscribers run concurrently, and pfspark's targets in turn. The time for one more mail is a median of five.

With a local master, the driver first copies a mounted peer's rows to temporary files, which does not count as task time. A pull
also writes the change rows twice, first to scratch storage so that a failing peer cannot fail the commit.
"""

from __future__ import annotations

import os
import shutil
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest
from pyspark.sql import DataFrame, SparkSession

from pfspark.rules.transfer import INTACT
from pfspark.spark.data import row_groups
from pfspark.spark.runtime import tuning
from pfspark.storage.delta import quoting
from pfspark.storage.recovery import durability
from tests.support import dovecot, postgres
from tests.support.hosts import THREE, Sites, declaration
from tests.support.job_history import Stage, completed_stages
from tests.support.mail_corpus import Corpus, Fingerprint, real_sizes

SMALL, LARGE = 100_000, 1_000_000
REAL_MAILS, REAL_MEAN_BYTES, REAL_LARGEST_BYTES, MAILS_PER_LARGE_MAIL = 50_000, 50_000, 20_000_000, 10_000
SOURCE, *TARGETS = THREE
STORES = {host: store for host, [store] in THREE.items()}
FOLDER = "/Sales"
SINGLE_MAILS = 5
INTERVAL = timedelta(minutes=15)
"""The simulated time between the source's rounds, in which a replication cycle becomes due."""
MB = 2**20


@dataclass(frozen=True)
class Timing:
    """The seconds of the source's round and of each target's round, and the Spark stages of each round in the same order."""

    source: float
    pulls: list[float]
    stages: list[list[Stage]]

    @property
    def total(self) -> float:
        return self.source + sum(self.pulls)

    def __str__(self) -> str:
        pulls = " + ".join(f"{seconds:.2f}" for seconds in self.pulls)
        return f"{self.total:.2f} s (source round {self.source:.2f} s, pulls {pulls} s)"


@pytest.fixture(scope="module")
def single_mails(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> list[bytes]:
    """Mails that are in no other corpus."""
    size = pytestconfig.getoption("--bench-bytes")
    corpus = Corpus.generate(spark, tmp_path_factory.mktemp("single") / "corpus", SINGLE_MAILS, size, seed=1)
    return [body for batch in corpus.batches() for _, body in batch]


@pytest.fixture(scope="module")
def warm_jvm(
    spark: SparkSession, single_mails: list[bytes], tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config
) -> None:
    """Run both Spark contenders once at the smaller size, on other mails and in other lakes."""
    mails = min(SMALL, pytestconfig.getoption("--bench-items"))
    directory = tmp_path_factory.mktemp("warm-up")
    corpus = Corpus.generate(spark, directory / "corpus", mails, pytestconfig.getoption("--bench-bytes"), seed=2)
    with loaded_sites(spark, directory / "lakes", corpus) as sites:
        report(f"\nWarm-up with {mails:,} mails: pfspark {run_rounds(sites)}")
        report(f"Warm-up: bare Delta copy {bare_copy(sites, directory / 'bare', corpus)[0]:.2f} s")
        for body in single_mails:
            post_one(sites, body)
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def costs_by_size() -> dict[int, dict[str, float]]:
    """The costs that should not grow with the lake, for each size that has run."""
    return {}


@pytest.mark.usefixtures("warm_jvm")
@pytest.mark.parametrize("size", [SMALL, LARGE], ids=["100k", "million"])
def test_mail_from_one_source_to_two_targets(
    spark: SparkSession,
    tmp_path: Path,
    size: int,
    single_mails: list[bytes],
    costs_by_size: dict[int, dict[str, float]],
    pytestconfig: pytest.Config,
) -> None:
    """Time each contender, verify its copies, and print how pfspark compares."""
    mails, mail_bytes = min(size, pytestconfig.getoption("--bench-items")), pytestconfig.getoption("--bench-bytes")
    if mails in costs_by_size:
        pytest.skip(f"--bench-items caps both sizes at {mails:,} mails")
    corpus = Corpus.generate(spark, tmp_path / "corpus", mails, mail_bytes)
    assert corpus.mails == mails
    report(f"\n{mails:,} mails of {mail_bytes:,} bytes, {corpus.stored_bytes / mails:,.0f} bytes each in Parquet")

    with loaded_sites(spark, tmp_path / "lakes", corpus) as sites:
        reset_memory_peak(spark)
        timing = run_rounds(sites)
        report(f"pfspark, two targets: {timing}, {len(TARGETS) * mails / timing.total:,.0f} copies/s")
        costs = report_memory(spark)
        verify_targets(sites, corpus.fingerprint)
        compare_with_bare_copy(*bare_copy(sites, tmp_path / "bare", corpus), timing)

        singles = [post_one(sites, body) for body in single_mails]
        costs["one more mail"] = median = statistics.median(each.total for each in singles)
        report(f"One more mail, two targets: median {median:.2f} s of", *(f"  {each}" for each in singles))
        verify_targets(sites, corpus.fingerprint.plus(Fingerprint.of_bodies(single_mails)))
    for other, earlier in costs_by_size.items():
        report(
            f"Compared with {other:,} mails: " + ", ".join(f"{name} {costs[name] / earlier[name]:.2f} times" for name in costs)
        )
    costs_by_size[mails] = costs

    compare_with_postgres(corpus, timing)
    compare_with_dovecot(corpus, timing)
    shutil.rmtree(corpus.directory)


@pytest.mark.usefixtures("warm_jvm")
def test_real_mail_sizes(spark: SparkSession, tmp_path: Path, pytestconfig: pytest.Config) -> None:
    """Time pfspark, the bare copy and PostgreSQL on mails whose bodies outweigh their metadata."""
    assert durability.is_enabled(), f"The contenders must all sync. Unset {durability.VARIABLE}."
    mails = min(REAL_MAILS, pytestconfig.getoption("--bench-items"))
    sizes = real_sizes(mails, REAL_MEAN_BYTES, REAL_LARGEST_BYTES, -(-mails // MAILS_PER_LARGE_MAIL))
    corpus = Corpus.with_attachments(spark, tmp_path / "corpus", sizes)
    assert corpus.rows(spark).selectExpr("count(*)", "sum(size)").collect() == [(mails, sum(sizes))]
    report(
        f"\n{mails:,} mails of {statistics.mean(sizes):,.0f} bytes on average, median {statistics.median(sizes):,.0f}, "
        f"{sizes.count(REAL_LARGEST_BYTES)} of {REAL_LARGEST_BYTES:,}; {corpus.stored_bytes / MB:,.0f} MB in Parquet"
    )
    with loaded_sites(spark, tmp_path / "lakes", corpus) as sites:
        reset_memory_peak(spark)
        timing = run_rounds(sites)
        report(f"pfspark, two targets: {timing}, {len(TARGETS) * sum(sizes) / MB / timing.total:,.0f} MB/s")
        report_memory(spark)
        verify_targets(sites, corpus.fingerprint)
        # With Parquet's default row groups, these bodies do not fit into the heap.
        compare_with_bare_copy(*bare_copy(sites, tmp_path / "bare", corpus, row_groups.PARQUET_SETTINGS), timing)
    compare_with_postgres(corpus, timing)
    shutil.rmtree(corpus.directory)


def compare_with_bare_copy(seconds: float, stages: Sequence[Stage], timing: Timing) -> None:
    """Print the ratio of the wall times, and that of each round's task time to one copy's, with the most expensive steps."""
    compare("Bare Delta copy, two targets", seconds, timing)
    bare = sum(stage.task_seconds for stage in stages) / len(TARGETS)
    report(f"Task time of one bare copy: {bare:.1f} s")
    for host, round_stages in zip((SOURCE, *TARGETS), timing.stages, strict=True):
        steps: Counter[str] = Counter()
        for stage in round_stages:
            step = "Delta log" if stage.description.startswith("Delta: ") else stage.description.rpartition(": ")[2]
            steps[step or "unlabeled"] += stage.task_seconds
        largest = ", ".join(f"{step} {seconds:.1f}" for step, seconds in steps.most_common(8))
        name = "source round" if host == SOURCE else f"pull at {host}"
        report(f"Task time of the {name}: {steps.total():.1f} s, {steps.total() / bare:.2f} times the bare copy ({largest})")


def compare_with_postgres(corpus: Corpus, timing: Timing) -> None:
    if programs := postgres.find_programs():
        for way, seconds in postgres.replicate(programs, corpus):
            compare(f"PostgreSQL logical replication, {way}, two targets", seconds, timing)
    else:
        report("PostgreSQL: skipped, because initdb was not found. Install the postgresql package.")


def compare_with_dovecot(corpus: Corpus, timing: Timing) -> None:
    if corpus.mails > SMALL:
        report(f"Dovecot: skipped, because it takes too long for more than {SMALL:,} mails.")
    elif doveadm := shutil.which("doveadm"):
        compare("Dovecot doveadm sync, ONE target (pfspark: two)", dovecot.sync(doveadm, corpus), timing)
    else:
        report("Dovecot: skipped, because doveadm was not found. Install the dovecot-core package.")


def report(*lines: str) -> None:
    print(*lines, sep="\n", flush=True)


def compare(contender: str, seconds: float, timing: Timing) -> None:
    """Print a contender's time, and pfspark's as a multiple of it."""
    total, pulls = timing.total / seconds, sum(timing.pulls) / seconds
    report(f"{contender}: {seconds:.2f} s; pfspark takes {total:.3g} times as long, its pulls alone {pulls:.3g} times")


@contextmanager
def loaded_sites(spark: SparkSession, root: Path, corpus: Corpus) -> Iterator[Sites]:
    """Yield three lakes that share one folder, with the corpus in the source's pending edits. Delete them afterwards."""
    with Sites.create(spark, declaration(root, THREE, {FOLDER: list(STORES.values())})) as sites:
        sites.settle()
        mails = corpus.rows(spark).selectExpr("body", "concat('mail ', id) as name")
        sites[SOURCE].submit(mails, STORES[SOURCE], FOLDER, at=sites.now)
        os.sync()
        yield sites
    shutil.rmtree(root)


def run_rounds(sites: Sites) -> Timing:
    """Time one round at the source and then one at each target."""
    sites.now += INTERVAL
    seconds, stages = [], []
    for host in (SOURCE, *TARGETS):
        with completed_stages(sites.spark) as round_stages:
            began = time.perf_counter()
            result = sites[host].round(sites.now)
            seconds.append(time.perf_counter() - began)
        stages.append(round_stages)
        assert result.round is not None, f"{host} had nothing to do"
        assert "changes" in result.counts, f"{host} added no changes"
    return Timing(seconds[0], seconds[1:], stages)


def post_one(sites: Sites, body: bytes) -> Timing:
    """Post a mail at the source, and time the rounds that replicate it."""
    sites[SOURCE].post(STORES[SOURCE], FOLDER, body, at=sites.now)
    return run_rounds(sites)


def verify_targets(sites: Sites, expected: Fingerprint) -> None:
    """Check that each target's store shows exactly the expected items, and that its own lake has their bodies."""
    for host in TARGETS:
        assert Fingerprint.of_rows(sites[host].items(STORES[host], FOLDER).where("not deleted"), "hash") == expected
        assert Fingerprint.of_rows(read(sites.spark, sites.path(host) / "content").where(INTACT), "hash") == expected


def bare_copy(
    sites: Sites, directory: Path, corpus: Corpus, properties: Mapping[str, str] | None = None
) -> tuple[float, list[Stage]]:
    """Append the source's intact bodies to two empty tables, then verify and delete these. Return the seconds and the stages."""
    spark, source = sites.spark, sites.path(SOURCE) / "content"
    for host in TARGETS:
        append(read(spark, source).limit(0), directory / host)
        if properties:
            spark.sql(f"ALTER TABLE delta.`{directory / host}` SET {quoting.table_properties(properties)}")
    os.sync()
    with completed_stages(spark) as stages:
        began = time.perf_counter()
        for host in TARGETS:
            append(read(spark, source).where(INTACT), directory / host)
            durability.sync_table(directory / host)
        seconds = time.perf_counter() - began
    for host in TARGETS:
        assert Fingerprint.of_rows(read(spark, directory / host)) == corpus.fingerprint
    shutil.rmtree(directory)
    return seconds, stages


def read(spark: SparkSession, table: Path) -> DataFrame:
    """Read a Delta table with pfspark's bulk settings."""
    return tuning.session_for_rows(spark, tuning.BULK_ROWS).read.format("delta").load(str(table))


def append(rows: DataFrame, table: Path) -> None:
    rows.write.format("delta").mode("append").save(str(table))


def reset_memory_peak(spark: SparkSession) -> None:
    """Print the memory that earlier work has left behind, and restart Python's peak from there."""
    Path("/proc/self/clear_refs").write_text("5")
    report(f"Memory before the rounds: Python {python_peak():,.0f} MB, JVM heap after GC {live_heap(spark):,.0f} MB")


def report_memory(spark: SparkSession) -> dict[str, float]:
    """Print and return the driver's memory in MB. In local mode, the JVM also contains the executor and its cached blocks."""
    memory = {"Python peak": python_peak(), "JVM heap after GC": live_heap(spark)}
    listed = ", ".join(f"{name} {megabytes:,.0f} MB" for name, megabytes in memory.items())
    report(f"Memory after the rounds: {listed} (heap limit {spark.conf.get('spark.driver.memory')})")
    return memory


def python_peak() -> float:
    """Return the peak resident memory of this process in MB."""
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    return int(status["VmHWM"].split()[0]) * 1024 / MB


def live_heap(spark: SparkSession) -> float:
    """Return the JVM's heap in MB after a full garbage collection."""
    runtime = spark.sparkContext._jvm.java.lang.Runtime.getRuntime()
    runtime.gc()
    return (runtime.totalMemory() - runtime.freeMemory()) / MB
