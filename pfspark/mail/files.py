"""Mail file formats and the boundaries of the messages in them."""

from __future__ import annotations

import errno
import gzip
import os
import re
import stat
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from typing import BinaryIO, NamedTuple

from pfspark.mail import mbox
from pfspark.mail.arrival import from_seconds
from pfspark.mail.delivery import Delivery
from pfspark.mail.flag_headers import FORWARDED, flags_of_bits
from pfspark.mail.mime import MIB, Reason
from pfspark.model.constants import MAX_BODY_BYTES

KEPT_BYTES = MAX_BODY_BYTES
"""Larger messages are not imported."""
MAX_EXPANSION = 100
"""How many times its size a gzip file may expand to, beyond `SPARE_BYTES`. Mail expands about five times."""
SPARE_BYTES = 4 * MAX_BODY_BYTES
"""Room for messages that compress unusually well, so that an oversized one is reported and those after it are read."""
PST_POSITIONS = 2**22
"""Positions reserved for the items of one PST folder, which are numbered consecutively."""
EMLX_LENGTH = re.compile(rb"(?:\xef\xbb\xbf)?[ \t]*(\d{1,12})[ \t\r]*\n")
EMLX_TRAILER = re.compile(rb"\s*(?:<\?xml|<!DOCTYPE plist|<plist|\Z)")
EMLX_FLAGS = re.compile(rb"<key>flags</key>\s*<integer>\s*(-?\d{1,20})")
EMLX_RECEIVED = re.compile(rb"<key>date-received</key>\s*<(?:integer|real)>\s*(\d{1,20})(?:\.\d*)?\s*<")
EMLX_DELETED = 0x2
EMLX_FORWARDED = 0x100
EMLX_FLAG_BITS = {0x1: "seen", 0x4: "answered", 0x10: "flagged", 0x40: "draft"}
BLANK = re.compile(rb"(?:\xef\xbb\xbf)?\s*+|\xff\xfe(?:\s\0)*+|\xfe\xff(?:\0\s)*+")

Path = str | os.PathLike[str]


class Kind(StrEnum):
    """The format of a mail file."""

    MBOX = "mbox"
    EML = "eml"
    EMLX = "emlx"
    MSG = "msg"
    PST = "pst"


class Source(NamedTuple):
    """A mail file: its absolute path, its format, and its size in bytes at discovery.

    `folder` is the destination, relative to the import's folder. `deleted` is set if the file name flags the message as deleted.
    `member` is the folder to read inside a PST file.
    """

    path: str
    kind: Kind
    size: int
    folder: tuple[str, ...] = ()
    gzipped: bool = False
    deleted: bool = False
    member: tuple[str, ...] = ()


class RawMessage(NamedTuple):
    """One unparsed message and its position in the file or the PST folder. If `raw` is None, `reason` gives the cause."""

    position: int
    envelope: bytes | None
    raw: bytes | None
    size: int | None
    reason: Reason | None = None
    problem: str | None = None
    """Why the message is unreadable or, if `raw` is set, what is missing from it."""
    deleted: bool = False
    delivery: Delivery = Delivery()
    """What the file holds beside the message."""
    identity: str | None = None
    """The identity of a converted item, which does not depend on `raw`."""


def open_regular(path: Path | bytes, dir_fd: int | None = None) -> BinaryIO:
    """Open a regular file for reading. Raise OSError for a link or a special file, since a pipe might never end."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=dir_fd)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(errno.EINVAL, "Not a regular file")
    return open(descriptor, "rb")


@contextmanager
def _stream(path: Path | bytes, gzipped: bool, first: int = 0, size: int = 0) -> Iterator[Callable[[int], bytes]]:
    """Yield a function that reads the file from offset `first`, decompressing it if `gzipped` is set.

    The function raises OSError if the file is damaged, is shorter than `size` or exceeds `MAX_EXPANSION`.
    """
    with open_regular(path) as file, gzip.GzipFile(fileobj=file, mode="rb") as unpacked:

        def read(count: int) -> bytes:
            try:
                block = unpacked.read1(count) if gzipped else file.read(count)
            except (EOFError, zlib.error, gzip.BadGzipFile) as error:
                raise OSError(errno.EIO, f"Damaged gzip data: {error}") from error
            if gzipped and unpacked.tell() > SPARE_BYTES + MAX_EXPANSION * file.tell():
                raise OSError(errno.EFBIG, f"The gzip data expands more than {MAX_EXPANSION} times. Unpack the file first")
            if os.fstat(file.fileno()).st_size < size:
                raise OSError(errno.EIO, "File was truncated during the import")
            return block

        file.seek(first)
        yield read


def extent(source: Source) -> int:
    """Return an upper bound for the positions of the messages in a source."""
    if source.kind == Kind.PST:
        return PST_POSITIONS
    if source.kind != Kind.MBOX or not source.gzipped:
        return source.size
    size = 0
    with suppress(OSError), _stream(source.path, gzipped=True) as read:  # reading the messages reports the error
        while block := read(MIB):
            size += len(block)
    return size


def split_offsets(source: Source, step: int) -> list[int]:
    """Return offsets about `step` bytes apart between which a source can be read independently.

    An mbox is scanned from its start, because an earlier Content-Length can turn any separator into body text.
    """
    offsets, position = [0], 0
    if source.kind == Kind.MBOX and not source.gzipped and source.size > step:
        with suppress(OSError), _stream(source.path, gzipped=False, size=source.size) as read:  # reported when parsing
            for length, _ in mbox.Splitter(read, KEPT_BYTES).entries():
                position += length
                if offsets[-1] + step <= position < source.size:
                    offsets.append(position)
    return offsets if source.kind == Kind.MBOX and not source.size else [*offsets, source.size]


def split_mbox(
    path: Path | bytes, first: int = 0, end: int | None = None, size: int = 0, *, gzipped: bool = False
) -> Iterator[RawMessage]:
    """Yield the messages of an mbox between two `split_offsets`. Every byte belongs to one message or its envelope.

    Raises OSError if the file cannot be read or has become shorter than `size`.
    """
    position = first
    with _stream(path, gzipped, first, size) as read:
        for length, entry in mbox.Splitter(read, KEPT_BYTES).entries():
            opening, raw, closing = mbox.unwrap(entry)
            if length > KEPT_BYTES:
                yield RawMessage(position, opening, None, length - len(opening), Reason.TOO_LARGE_TO_KEEP)
            else:
                yield RawMessage(position, opening + closing, raw, len(raw))
            position += length
            if end is not None and position >= end:
                return


def read_eml(path: bytes, *, gzipped: bool = False) -> RawMessage:
    """Read a file that holds one message."""
    raw, size = bytearray(), os.lstat(path).st_size
    with _stream(path, gzipped, size=size) as read:
        while block := read(64 * 1024):
            raw += block
            if len(raw) > KEPT_BYTES:
                return RawMessage(0, None, None, None if gzipped else size, Reason.TOO_LARGE_TO_KEEP)
    if BLANK.fullmatch(raw):
        return extracted_message(0, None, "The file is empty")
    return RawMessage(0, None, bytes(raw), len(raw))


def read_emlx(path: bytes, *, gzipped: bool = False) -> RawMessage:
    """Read an Apple Mail file: a line with the length, the message, and a property list with its state."""
    file = read_eml(path, gzipped=gzipped)
    if file.raw is None:
        return file
    length = EMLX_LENGTH.match(file.raw)
    if length is None:
        return extracted_message(0, None, "The .emlx file does not start with the message length")
    end = length.end() + int(length[1])
    if end > len(file.raw) or not EMLX_TRAILER.match(file.raw, end):
        # Converting the line ends invalidates the length, but the property list still marks the end.
        end = file.raw.rfind(b"<?xml")
        if end < 0 or not file.raw.rstrip().endswith(b"</plist>"):
            return extracted_message(0, None, "The .emlx file is truncated or states a wrong length")
    if BLANK.fullmatch(file.raw, length.end(), end):
        return extracted_message(0, None, "The message in the .emlx file is empty")
    flags, received = EMLX_FLAGS.search(file.raw, end), EMLX_RECEIVED.search(file.raw, end)
    bits = int(flags[1]) if flags else 0
    delivery = Delivery(
        from_seconds(int(received[1])) if received else None,
        flags_of_bits(bits, EMLX_FLAG_BITS),
        (FORWARDED,) if bits & EMLX_FORWARDED else (),
    )
    partial = b".partial.emlx" in os.path.basename(path).lower()
    problem = "Apple Mail stores its attachments separately. Use Mailbox > Export Mailbox to include them" if partial else None
    return extracted_message(0, file.raw[length.end() : end], problem)._replace(
        deleted=bool(bits & EMLX_DELETED), delivery=delivery
    )


def extracted_message(position: int, raw: bytes | None, problem: str | None) -> RawMessage:
    """Return a message that was extracted from another format, applying the size limit to the result."""
    if raw is None:
        return RawMessage(position, None, None, None, Reason.UNREADABLE, problem)
    if len(raw) > KEPT_BYTES:
        return RawMessage(position, None, None, len(raw), Reason.TOO_LARGE_TO_KEEP)
    return RawMessage(position, None, raw, len(raw), None, problem)
