"""A deterministic corpus of valid mails of one size, kept in Parquet files, and a fingerprint to verify its copies."""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.sql import DataFrame, SparkSession

from pfspark.spark.runtime import tuning

MIN_BYTES = 400
"""The smallest size that leaves room for text after the headers."""
DIGITS = 15
"""The leading hexadecimal digits of a hash that count in a fingerprint. They fit into a signed 64-bit integer."""
BLOCK = 1000
"""Mails per random seed, so that the corpus does not depend on the number of tasks."""
WORDS, WORDS_PER_LINE = 30_000, 10
LETTERS = "e" * 12 + "t" * 9 + "ao" * 8 + "in" * 7 + "shr" * 6 + "dl" * 4 + "cu" * 3 + "mwfgyp" * 2 + "bvk"
"""Letters in about their English proportions."""
FIRST_DATE = datetime(2025, 1, 1, tzinfo=UTC)


class Fingerprint(NamedTuple):
    """The number of some mails and the sum of their SHA-256 prefixes, which does not depend on their order."""

    mails: int
    total: int

    @classmethod
    def of_bodies(cls, bodies: Iterable[bytes]) -> Fingerprint:
        prefixes = [int(sha256(body).hexdigest()[:DIGITS], 16) for body in bodies]
        return cls(len(prefixes), sum(prefixes))

    @classmethod
    def of_rows(cls, rows: DataFrame, digest: str = "sha2(body, 256)") -> Fingerprint:
        """Aggregate an SQL expression for the hash on the executors. By default, the hash is recomputed from the body."""
        prefix = f"cast(conv(left({digest}, {DIGITS}), 16, 10) as decimal(38))"
        [(mails, total)] = rows.selectExpr("count(*)", f"coalesce(sum({prefix}), 0)").collect()
        return cls(mails, int(total))

    def plus(self, other: Fingerprint) -> Fingerprint:
        return Fingerprint(self.mails + other.mails, self.total + other.total)


@dataclass(frozen=True)
class Corpus:
    """Parquet files with the columns `id`, `hash`, `body` and `size`."""

    directory: Path
    fingerprint: Fingerprint

    @classmethod
    def generate(cls, spark: SparkSession, directory: Path, mails: int, size: int, seed: int = 0) -> Corpus:
        """Write distinct RFC 5322 mails of exactly `size` bytes, whose words follow Zipf's law like those of prose."""
        assert size >= MIN_BYTES, f"A mail needs at least {MIN_BYTES} bytes. Increase --bench-bytes."
        vocabulary = _vocabulary()

        def write_blocks(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:  # nested, to be pickled by value
            words = np.array(vocabulary, dtype=object)
            separators = np.array([" "] * (WORDS_PER_LINE - 1) + [".\r\n"], dtype=object)
            columns = words[:, None] + separators
            lines = size // (3 * WORDS_PER_LINE) + 1  # a word takes at least three bytes with its separator
            for block in (block for batch in batches for block in batch["id"].to_pylist()):
                ids = range(block * BLOCK, min(mails, (block + 1) * BLOCK))
                ranks = (WORDS ** np.random.default_rng([seed, block]).random((len(ids), lines + 1, WORDS_PER_LINE))).astype(int)
                texts = columns[ranks[:, 1:], np.arange(WORDS_PER_LINE)].reshape(len(ids), -1).tolist()
                bodies = []
                for number, (sender, recipient, *subject), text in zip(ids, words[ranks[:, 0, :7]].tolist(), texts, strict=True):
                    headers = (
                        f"From: {sender}@example.com\r\nTo: {recipient}@example.org\r\nSubject: {' '.join(subject)}\r\n"
                        f"Date: {format_datetime(FIRST_DATE + timedelta(seconds=29 * number))}\r\n"
                        f"Message-ID: <{number}.{seed}@example.com>\r\n\r\n"
                    )
                    bodies.append(f"{(headers + ''.join(text))[: size - 3].rstrip():.<{size - 2}}\r\n".encode())
                yield pa.record_batch({"id": pa.array(ids, pa.int64()), "body": pa.array(bodies, pa.binary())})

        session = tuning.session_for_rows(spark, mails)
        rows = session.range(-(-mails // BLOCK)).mapInArrow(write_blocks, "id bigint, body binary")
        rows.selectExpr("id", "sha2(body, 256) as hash", "body", "bigint(length(body)) as size").write.parquet(str(directory))
        return cls(directory, Fingerprint.of_rows(session.read.parquet(str(directory)), "hash"))

    @property
    def mails(self) -> int:
        return self.fingerprint.mails

    @property
    def stored_bytes(self) -> int:
        """The size of the compressed files."""
        return sum(file.stat().st_size for file in self.directory.glob("*.parquet"))

    def rows(self, spark: SparkSession) -> DataFrame:
        return tuning.session_for_rows(spark, self.mails).read.parquet(str(self.directory))

    def batches(self, rows: int = 10_000) -> Iterator[list[tuple[str, bytes]]]:
        """Yield the hashes and bodies, without holding the whole corpus in memory."""
        for file in sorted(self.directory.glob("*.parquet")):
            with pq.ParquetFile(file) as reader:
                for batch in reader.iter_batches(rows, columns=["hash", "body"]):
                    yield list(zip(batch["hash"].to_pylist(), batch["body"].to_pylist(), strict=True))


def _vocabulary() -> list[str]:
    """Return invented words of 2 to 12 letters by rank. Frequent words are shorter."""
    rng = random.Random(0)
    return [
        "".join(rng.choices(LETTERS, k=2 + rank.bit_length() // 3 + rng.randrange(2 + rank.bit_length() // 4)))
        for rank in range(WORDS)
    ]
