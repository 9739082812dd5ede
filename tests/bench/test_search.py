"""`pfspark search` compared with a bare Spark scan that uses the same parser. No timing is asserted.

pytest --bench -s tests/bench/test_search.py [--bench-items 2000] [--bench-bytes 1000]

The bare scan reads `content`, parses each row in `mapInArrow` and keeps the newest matches. It does not find the visible
versions, verify the bodies or skip duplicates.
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.search import Criteria, search_mail
from pfspark.mail.contents import parse_contents
from pfspark.spark.runtime import tuning
from tests.bench.test_hosts import FOLDER, INTERVAL, SOURCE, STORES, loaded_sites
from tests.bench.test_queries import timed
from tests.support.mail_corpus import Corpus

MAILS, LIMIT, RUNS = 100_000, 50, 3


def search(lake: Lake, word: str) -> list[str]:
    found = search_mail(lake._context, Criteria([word]), STORES[SOURCE], FOLDER, limit=LIMIT)
    return [record["message_id"] for record in found.records]


def bare_scan(spark: SparkSession, content: Path, word: str) -> list[str]:
    def matches(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:  # nested, to be pickled by value
        schema = pa.schema({"message_id": pa.string(), "sent_at": pa.timestamp("us", "UTC")})
        for batch in batches:
            mails = map(parse_contents, batch["body"].to_pylist())
            found = [mail for mail in mails if word in mail.subject.lower() or word in mail.text.lower()]
            yield pa.record_batch([[mail.message_id for mail in found], [mail.sent_at for mail in found]], schema=schema)

    bodies = tuning.session_for_rows(spark, MAILS).read.format("delta").load(str(content)).select("body")
    rows = bodies.mapInArrow(matches, "message_id string, sent_at timestamp").orderBy("sent_at", ascending=False)
    return [row["message_id"] for row in rows.limit(LIMIT).collect()]


def test_search_against_a_bare_scan(spark: SparkSession, tmp_path: Path, pytestconfig: pytest.Config) -> None:
    """Alternate between both after a warm-up, and print the medians."""
    mails = min(MAILS, pytestconfig.getoption("--bench-items"))
    corpus = Corpus.generate(spark, tmp_path / "corpus", mails, pytestconfig.getoption("--bench-bytes"))
    word = max(parse_contents(next(corpus.batches(1))[0][1]).subject.split(), key=len)
    with loaded_sites(spark, tmp_path / "lakes", corpus) as sites:
        sites.step(SOURCE, wait=INTERVAL)
        times = []
        for _ in range(1 + RUNS):
            searching, found = timed(lambda: search(sites[SOURCE], word))
            scanning, expected = timed(lambda: bare_scan(spark, sites.path(SOURCE) / "content", word))
            assert found == expected != []
            times.append((searching, scanning))
    searching, scanning = map(statistics.median, zip(*times[1:], strict=True))
    print(f"\nsearch of {mails:,} mails: {searching:.1f} s, {searching / scanning:.2f} times the {scanning:.1f} s of a bare scan")
    print(f"Load average: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
