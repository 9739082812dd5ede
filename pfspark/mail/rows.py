"""Split mail files into ranges and parse them into Arrow batches, on executors or in local processes."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

import pyarrow as pa

from pfspark.errors import MailError
from pfspark.mail import delivery
from pfspark.mail.arrival import stated_arrival
from pfspark.mail.batching import batched
from pfspark.mail.delivery import Delivery
from pfspark.mail.files import Kind, RawMessage, Source, extracted_message, read_eml, read_emlx, split_mbox, split_offsets
from pfspark.mail.flag_headers import header_flags
from pfspark.mail.identity import canonical
from pfspark.mail.maildir_names import with_file_name
from pfspark.mail.mime import MIB, ParsedHeaders, Reason, read_headers

RANGE_BYTES = 8 * MIB
BATCH_BYTES = 128 * MIB
BATCH_ROWS = 1000
FOLDER_STATE = re.compile(rb"\s*\d+\s+\d+")
"""The start of the `X-IMAP` header, in which UW-IMAP, Pine and Dovecot keep the UID validity and last UID of an mbox."""

MAIL_SCHEMA = pa.schema(
    [
        ("no", pa.int64()),
        ("source", pa.string()),
        ("position", pa.int64()),
        ("raw", pa.binary()),
        ("envelope", pa.binary()),
        ("sha256", pa.string()),
        ("size", pa.int64()),
        ("subject", pa.string()),
        ("sender", pa.string()),
        ("sent_at", pa.timestamp("us", tz="UTC")),
        ("message_id", pa.string()),
        ("in_reply_to", pa.string()),
        ("reason", pa.string()),
        ("identity", pa.string()),
        ("deleted", pa.bool_()),
        ("problem", pa.string()),
        *((name, pa.string()) for name in delivery.PROPERTIES),
        ("fingerprint", pa.string()),
        ("original_subject", pa.string()),
    ]
)
RANGE_SCHEMA = pa.schema([
    ("no", pa.int64()), ("path", pa.binary()), ("kind", pa.string()), ("first", pa.int64()), ("end", pa.int64()),
    ("size", pa.int64()), ("gzipped", pa.bool_()), ("deleted", pa.bool_()), ("member", pa.list_(pa.string())),
])  # fmt: skip


class Range(NamedTuple):
    """A unit of work: the messages that start in a byte range of source `no`, which had `size` bytes at discovery."""

    no: int
    path: bytes
    kind: str
    first: int
    end: int
    size: int
    gzipped: bool
    deleted: bool
    member: Sequence[str]


def split_ranges(sources: Iterable[Source], range_bytes: int) -> list[Range]:
    """Split the sources into ranges of about `range_bytes`. Only an uncompressed mbox can have several."""
    return [
        Range(
            no, os.fsencode(source.path), str(source.kind), first, end, source.size, source.gzipped, source.deleted, source.member
        )
        for no, source in enumerate(sources)
        for first, end in pairwise(split_offsets(source, range_bytes))
    ]


def total_bytes(ranges: Iterable[Range]) -> int:
    """Return the total size of the ranges in bytes."""
    return sum(each.end - each.first for each in ranges)


def grouped_ranges(sources: Iterable[Source], range_bytes: int, group_bytes: int) -> list[list[Range]]:
    """Return the `split_ranges` in groups of at least `group_bytes`. The last group may be smaller."""
    return [*batched(split_ranges(sources, range_bytes), lambda each: each.end - each.first, group_bytes)]


def as_arrow(rows: Iterable[tuple[object, ...]], schema: pa.Schema) -> pa.RecordBatch:
    """Convert rows to an Arrow batch with the given schema."""
    columns = list(zip(*rows, strict=True)) or [()] * len(schema)
    return pa.record_batch([pa.array(column, field.type) for column, field in zip(columns, schema, strict=True)], schema=schema)


def parse(batches: Iterable[pa.RecordBatch], batch_bytes: int) -> Iterator[pa.RecordBatch]:
    """Parse batches of ranges into `MAIL_SCHEMA` batches of about `batch_bytes`. The last batch may be empty."""
    rows: list[tuple[object, ...]] = []
    buffered_bytes = 0
    for each, (position, envelope, raw, size, reason, problem, deleted, delivered, identity) in _raw_messages(batches):
        source = each.path.decode("utf-8", "backslashreplace")
        sha256, flagged = None, False
        headers, fields = (ParsedHeaders(reason=reason), {}) if raw is None else read_headers(raw)
        if each.kind == Kind.MBOX and position == 0 and FOLDER_STATE.match(fields.get(b"x-imap", b"")):
            raw, headers = None, ParsedHeaders(reason=Reason.PLACEHOLDER)
        converted = _describe_converted(raw) if identity and raw is not None else (None, None)
        if raw is not None:
            delivered = _delivery(each, delivered, fields, envelope or raw)
            sha256, canonical_hash, flagged = _hashes(raw, envelope)
            identity = identity or canonical_hash
        state = identity, each.deleted or deleted or flagged, problem and problem.encode(errors="backslashreplace").decode()
        rows.append((each.no, source, position, raw, envelope, sha256, size, *headers, *state, *delivered.encoded(), *converted))
        buffered_bytes += len(raw or b"")
        if buffered_bytes >= batch_bytes or len(rows) >= BATCH_ROWS:
            yield as_arrow(rows, MAIL_SCHEMA)
            rows, buffered_bytes = [], 0
    yield as_arrow(rows, MAIL_SCHEMA)


def _hashes(raw: bytes, envelope: bytes | None) -> tuple[str, str, bool]:
    """Return the hashes of a message and of its `canonical` form, and its deletion flag. That form is freed before the batch."""
    message, flagged = canonical(raw, envelope)
    sha256 = hashlib.sha256(raw).hexdigest()
    return sha256, sha256 if message == raw else hashlib.sha256(message).hexdigest(), flagged


def _delivery(part: Range, stored: Delivery, fields: Mapping[bytes, bytes], start: bytes) -> Delivery:
    """Complete the state that a file stores beside a message from its headers, its `From ` line and the file's name."""
    received_at = stored.received_at or stated_arrival(fields, start)
    if part.kind not in (Kind.MBOX, Kind.EML):  # Outlook and Apple Mail do not update the flags in headers
        return stored._replace(received_at=received_at)
    stated = Delivery(received_at, *header_flags(fields))
    return with_file_name(part.path, stated) if part.kind == Kind.EML else stated


def _describe_converted(raw: bytes) -> tuple[str | None, str | None]:
    """Return the `fingerprint` and `original_subject` of a converted Outlook item."""
    from pfspark.mail.outlook.fingerprint import describe  # parser processes start faster without it

    return describe(raw)


def _raw_messages(batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[Range, RawMessage]]:
    """Yield each message with its range. A read error yields one entry that describes the problem."""
    for batch in batches:
        for each in (Range(**row) for row in batch.to_pylist()):
            position = each.first
            try:
                for message in _read(each):
                    yield each, message
                    position = message.position + (
                        (message.size or 0) + len(message.envelope or b"") if each.kind == Kind.MBOX else 1
                    )
            except OSError as error:
                yield each, extracted_message(position, None, error.strerror or str(error))
            except MailError as error:
                yield each, extracted_message(position, None, str(error))


def _read(part: Range) -> Iterable[RawMessage]:
    if part.kind == Kind.MBOX:
        return split_mbox(part.path, part.first, None if part.gzipped else part.end, part.size, gzipped=part.gzipped)
    if part.kind == Kind.EML:
        return [read_eml(part.path, gzipped=part.gzipped)]
    if part.kind == Kind.EMLX:
        return [read_emlx(part.path, gzipped=part.gzipped)]
    from pfspark.mail import outlook  # parser processes start faster without it

    path = os.fsdecode(part.path)
    return outlook.read_pst(path, tuple(part.member)) if part.kind == Kind.PST else [outlook.read_msg(path)]
