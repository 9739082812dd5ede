"""A deterministic corpus of valid mails, kept in Parquet files, and a fingerprint to verify its copies."""

from __future__ import annotations

import base64
import random
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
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

from pfspark.spark.data import row_groups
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
TEXT_BYTES = 2_000
"""The size of the headers and the text of a mail with an attachment."""
BATCH_BYTES = 50 << 20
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

        blocks = tuning.session_for_rows(spark, mails).range(-(-mails // BLOCK))
        return cls._write(blocks.mapInArrow(write_blocks, "id bigint, body binary"), directory, {})

    @classmethod
    def with_attachments(cls, spark: SparkSession, directory: Path, sizes: Sequence[int], seed: int = 0) -> Corpus:
        """Write mails of these sizes. Each has `TEXT_BYTES` of prose, followed by lines of random Base64 like an attachment."""
        texts = cls.generate(spark, directory.with_name(f"{directory.name} texts"), len(sizes), TEXT_BYTES, seed)

        def attach(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:  # nested, to be pickled by value
            for batch in (each.slice(first, 50) for each in batches for first in range(0, each.num_rows, 50)):
                bodies = []
                for number, text in zip(batch["id"].to_pylist(), batch["body"].to_pylist(), strict=True):
                    encoded = base64.encodebytes(np.random.default_rng([seed, number]).bytes(sizes[number] * 3 // 4))
                    bodies.append(
                        (text + encoded.replace(b"\n", b"\r\n"))[: sizes[number] - 2].rstrip().ljust(sizes[number] - 2, b"=")
                        + b"\r\n"
                    )
                yield pa.record_batch({"id": batch["id"], "body": pa.array(bodies, pa.binary())})

        rows = texts.rows(spark).select("id", "body").mapInArrow(attach, "id bigint, body binary")
        corpus = cls._write(rows, directory, row_groups.PARQUET_SETTINGS)
        shutil.rmtree(texts.directory)
        return corpus

    @classmethod
    def _write(cls, rows: DataFrame, directory: Path, options: Mapping[str, str]) -> Corpus:
        mails = rows.selectExpr("id", "sha2(body, 256) as hash", "body", "bigint(length(body)) as size")
        mails.write.options(**options).parquet(str(directory))
        return cls(directory, Fingerprint.of_rows(rows.sparkSession.read.parquet(str(directory)), "hash"))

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
        """Yield the hashes and bodies, without holding the whole corpus in memory. A batch has about `BATCH_BYTES` at most."""
        rows = min(rows, max(1, BATCH_BYTES * self.mails // self.stored_bytes))
        for file in sorted(self.directory.glob("*.parquet")):
            with pq.ParquetFile(file) as reader:
                for batch in reader.iter_batches(rows, columns=["hash", "body"]):
                    yield list(zip(batch["hash"].to_pylist(), batch["body"].to_pylist(), strict=True))


def real_sizes(mails: int, mean: int, largest: int, large_mails: int) -> list[int]:
    """Return log-normal sizes, among which `large_mails` have the `largest` size. The mean of the others is adjusted to it."""
    spread = np.random.default_rng(0).lognormal(sigma=1.2, size=mails)
    large = np.linspace(0, mails, large_mails + 2, dtype=int)[1:-1]
    spread[large] = 0
    attached = mails * (mean - TEXT_BYTES) - large_mails * (largest - TEXT_BYTES)
    assert attached > 0, "The large mails alone exceed the mean. Increase --bench-items."
    sizes = TEXT_BYTES + (spread * attached / spread.sum()).astype(int)
    sizes[large] = largest
    return sizes.tolist()


def _vocabulary() -> list[str]:
    """Return invented words of 2 to 12 letters by rank. Frequent words are shorter."""
    rng = random.Random(0)
    return [
        "".join(rng.choices(LETTERS, k=2 + rank.bit_length() // 3 + rng.randrange(2 + rank.bit_length() // 4)))
        for rank in range(WORDS)
    ]
