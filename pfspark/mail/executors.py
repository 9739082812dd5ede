"""Read mail into DataFrames. Parsing runs on the executors, which need access to the files."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING

import pyarrow as pa

from pfspark.mail.files import Source
from pfspark.mail.rows import (
    BATCH_BYTES,
    MAIL_SCHEMA,
    RANGE_BYTES,
    RANGE_SCHEMA,
    Range,
    as_arrow,
    grouped_ranges,
    parse,
    total_bytes,
)

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession


def read_batches(
    spark: SparkSession,
    sources: Iterable[Source],
    *,
    batch_bytes: int = BATCH_BYTES,
    progress: Callable[[int, int], object] = lambda done_bytes, total_bytes: None,
) -> Iterator[DataFrame]:
    r"""Yield one row per message, keyed by `no` and `position`, as DataFrames of about `batch_bytes` of input each.

    Columns:
        no: The zero-based index of the source.
        source: The file path, with invalid UTF-8 bytes shown as \xff.
        position: The byte offset of the message in the file.
        raw: The message bytes, or null if they are unreadable, empty, too large for a row or an IMAP server's placeholder.
        envelope: The mbox framing around the message, or null for other formats.
        sha256: The hex digest of `raw`.
        size: The length of `raw` in bytes, or null if the message is unreadable.
        subject, sender, sent_at, message_id, in_reply_to: The headers, as returned by `mime.parse_headers`.
        reason: Why the message could not be parsed (`mime.Reason`), or null.
        identity: The hash of the message without client flags and mbox quoting.
        deleted: Whether the client flagged the message as deleted.
        problem: Why the message is unreadable, or what is missing from it.
        received, flags, keywords: The item properties of these names (`delivery.Delivery`).
        fingerprint, original_subject: The values that recognize an earlier conversion of an Outlook item, or null.

    The batches bound memory use. The files are parsed each time a DataFrame is evaluated. A malformed message never fails
    the job.

    `progress(done_bytes, total_bytes)` is called each time the caller finishes a DataFrame and requests the next.
    """
    range_bytes = min(batch_bytes, RANGE_BYTES)
    groups = grouped_ranges(sources, range_bytes, batch_bytes)
    done, total = 0, sum(map(total_bytes, groups))
    for batch in groups:
        yield _read_ranges(spark, batch, range_bytes)
        done += total_bytes(batch)
        progress(done, total)


def _read_ranges(spark: SparkSession, ranges: list[Range], batch_bytes: int) -> DataFrame:
    from pyspark.sql.pandas.types import from_arrow_schema

    df = spark.createDataFrame(pa.Table.from_batches([as_arrow(ranges, RANGE_SCHEMA)]))
    return df.mapInArrow(partial(parse, batch_bytes=batch_bytes), from_arrow_schema(MAIL_SCHEMA))
