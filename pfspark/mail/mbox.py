"""The mbox dialects: separator lines, Content-Length, byte order marks and `>From` quoting."""

from __future__ import annotations

import io
import re
import time
from codecs import BOM_UTF8 as BOM
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime

from pfspark.mail.arrival import export_time
from pfspark.mail.mime import HEADER_BYTES, KIB

BLOCK_BYTES = 256 * KIB
LINE_BYTES = 1000
"""A longer `From ` line is never a separator."""
LOOKAHEAD_BYTES = 32 * KIB
"""The number of bytes after a `From ` line that are searched for headers."""
_QUOTING_BYTES = 4 * KIB

_DATED = (
    rb'(?:"[^"\n]*")?\S*+(?: at \S++)?[ \t]*+(?:[A-Z][a-z]{2} +)?[A-Z][a-z]{2} +\d\d? +\d\d?:\d\d(?::\d\d)?'
    rb"(?: +[A-Z+-][A-Z\d:+-]*+){0,2} +\d{4}(?: +[A-Z+-][A-Z\d:+-]*+| remote from \S+)?[ \t\r]*+(?:\n|\Z)"
)
# A lone sender, an address and a number, or any date and time. Prose can look like these, so headers must follow.
_IRREGULAR = rb"(?:\S*+[ \t\r]*+|(?:-|MAILER-DAEMON|[^\s@]++@\S++) (?=.*\d).*+|(?=.*\d:\d\d)(?=.*(?:\d{4}|:\d\d:)).*+)"
_HEADERS = (
    rb"(?:>From .*\n)?(?:[!-9;-~]++:.*+\n(?:[ \t].*+\n)*+)*?"
    rb"(?i:from|to|date|subject|received|return-path|delivered-to|message-id|mime-version|content-type|x-[\w-]++) ?:"
)
_FROM = rb"From (?=.{0,%d}+(?:\n|\Z))" % LINE_BYTES
SEPARATOR = re.compile(_FROM + rb"(?:" + _DATED + rb"|" + _IRREGULAR + rb"(?<![:,])(?<![:,]\r)\n" + _HEADERS + rb")")
PREAMBLE = re.compile(rb"(?:\xef\xbb\xbf)?(?:[ \t\r]{0,20}\n){0,100}")
OPENING = re.compile(PREAMBLE.pattern + _FROM + rb".*\n?")
CLOSING = re.compile(rb"(?:\r?\n)?(?:\xef\xbb\xbf)?")
GAP = re.compile(rb"(?:\r?\n){0,3}(?:\xef\xbb\xbf)?")
BLANK_LINE = re.compile(rb"\n\r?\n")
CONTENT_LENGTH = re.compile(rb"\n(?i:content-length):[ \t]*(\d{1,12})[ \t\r]*\n")
QUOTED = re.compile(rb"^>(?=>*+From )", re.M)
QUOTABLE = re.compile(rb"^(?=>*+From )", re.M)
LINE_STARTS = (b"\n", b"\n" + BOM)


def looks_like_mbox(head: bytes) -> bool:
    """Return whether a file starts with a `From ` line, after an optional byte order mark and blank lines."""
    opening = OPENING.match(head)
    # A file with bare CR line ends is one long line, and `From :` is an obsolete spelling of the header.
    return opening is not None and b"\r" not in opening[0].removeprefix(BOM).strip() and not head.startswith(b"From :")


def message_bytes(raw: bytes, envelope: bytes | None) -> bytes:
    """Return a stored body as a standalone message, without one level of `>From` quoting if it came from an mbox."""
    if not _is_quoted(raw, envelope):
        return raw
    message = io.BytesIO()  # unlike `join`, it does not hold the blocks beside the result
    message.writelines(message_blocks(raw, envelope))
    return message.getvalue()


def message_blocks(raw: bytes, envelope: bytes | None) -> Iterable[bytes]:
    """Return `message_bytes` in blocks of whole lines, without a copy of the whole message."""
    blocks = _blocks(raw)
    return (QUOTED.sub(b"", block) for block in blocks) if _is_quoted(raw, envelope) else blocks


def _is_quoted(raw: bytes, envelope: bytes | None) -> bool:
    if envelope is None or b">From " not in raw:
        return False
    # mboxcl2 never quotes, so the author wrote the `>`.
    return not (b"\nFrom " in raw and CONTENT_LENGTH.search(b"\n" + raw[: header_length(raw)]))


def _blocks(raw: bytes) -> Iterator[bytes]:
    """Yield a few lines at a time, because a substitution takes about 200 bytes for each match until it ends."""
    start = 0
    while start < len(raw):
        end = raw.find(b"\n", start + _QUOTING_BYTES) + 1 or len(raw)
        yield raw[start:end]
        start = end


def header_length(message: bytes) -> int:
    """Return the length of the header lines, up to the parsing limit."""
    if message.startswith((b"\n", b"\r\n")):
        return 0
    blank = BLANK_LINE.search(message, 0, HEADER_BYTES)
    return blank.start() + 1 if blank else min(len(message), HEADER_BYTES)


def unwrap(entry: bytes) -> tuple[bytes, bytes, bytes]:
    """Split an mbox entry into its `From ` line, the message and the closing blank line."""
    found = OPENING.match(entry)
    opening = found[0] if found else b""
    mark = BOM if entry.endswith(b"\n" + BOM) else b""  # left by concatenating files
    rest = entry[len(opening) : len(entry) - len(mark)]
    for blank in (b"\n", b"\r\n") if opening.endswith(b"\r\n") else (b"\n",):
        if rest == blank or rest.endswith(b"\n" + blank):
            return opening, rest[: -len(blank)], blank + mark
    return opening, rest, mark


def wrap(envelope: bytes | None, raw: bytes, *, first: bool = True, received_at: datetime | None = None) -> Iterator[bytes]:
    """Reverse `unwrap`, and yield the entry in parts.

    A message that would not be read back as one entry gets a new envelope and mboxrd quoting.
    Only the `first` entry of a file may have a preamble, or a `From ` line that is not a valid separator.
    """

    def new_opening(line_end: bytes) -> bytes:
        # The format requires a time. The last resort is fixed, so that the same messages always give the same file.
        at = received_at or export_time(raw, envelope)
        return b"From MAILER-DAEMON " + time.asctime(at.utctimetuple() if at else time.gmtime(0)).encode() + line_end

    if envelope is not None:
        found = OPENING.match(envelope)
        opening = found[0] if found else b""
        closing = envelope[len(opening) :]
        if not first:
            opening = opening[opening.find(b"From ") :]
            if not SEPARATOR.match(opening + raw[:LOOKAHEAD_BYTES]):
                opening = new_opening(b"\r\n" if opening.endswith(b"\r\n") else b"\n")
        entry = opening + raw + closing
        if CLOSING.fullmatch(closing) and unwrap(entry)[0] == opening and _is_single(entry):
            yield from (opening, raw, closing)
            return
    yield new_opening(b"\n")
    yield from (QUOTABLE.sub(b">", block) for block in message_blocks(raw, envelope))
    yield b"\n" if raw.endswith(b"\n") else b"\n\n"


def _is_single(entry: bytes) -> bool:
    if not any(start + b"From " in entry for start in LINE_STARTS):  # splitting copies the entry twice
        return True
    return next(Splitter(io.BytesIO(entry).read, len(entry)).entries())[0] == len(entry)


class Splitter:
    """A splitter of an mbox stream into entries. It never seeks, and buffers at most about `limit` bytes.

    The stream must start at the beginning of an entry.
    """

    def __init__(self, read: Callable[[int], bytes], limit: int) -> None:
        self._read = read
        self._limit = limit
        self._buffer = bytearray()
        self._error: OSError | None = None
        self._exhausted = False

    def entries(self) -> Iterator[tuple[int, bytes]]:
        """Yield the length and bytes of each entry. The bytes of an entry larger than the limit are truncated."""
        buffer = self._buffer
        while self._fill(HEADER_BYTES + LOOKAHEAD_BYTES):
            opening = OPENING.match(buffer)
            start = opening.end() if opening else 1
            end, dropped = self._next_separator(start)
            if not dropped:
                end = self._declared_end(start, end) or end
            if self._error and end == len(buffer):
                break
            yield end + dropped, bytes(buffer[: end if end + dropped <= self._limit else min(end, LOOKAHEAD_BYTES)])
            del buffer[:end]
        if self._error:
            raise self._error

    def _fill(self, size: int) -> int:
        """Buffer `size` bytes if the stream has them, and return the buffered length."""
        while len(self._buffer) < size and not self._exhausted:
            try:
                block = self._read(BLOCK_BYTES)
            except OSError as error:  # raised after the complete entries that precede the damage
                self._error, block = error, b""
            self._buffer += block
            self._exhausted = not block
        return len(self._buffer)

    def _is_separator(self, at: int) -> bool:
        if not self._buffer.endswith(LINE_STARTS, 0, at):
            return False
        self._fill(at + LOOKAHEAD_BYTES)
        return SEPARATOR.match(self._buffer, at, at + LOOKAHEAD_BYTES) is not None

    def _next_separator(self, at: int) -> tuple[int, int]:
        """Return the offset of the next separator or the end, and how many bytes of an oversized entry were dropped."""
        buffer, dropped = self._buffer, 0
        while True:
            if at > self._limit + 2 * LOOKAHEAD_BYTES:
                del buffer[LOOKAHEAD_BYTES : at - LOOKAHEAD_BYTES]
                dropped, at = dropped + at - 2 * LOOKAHEAD_BYTES, 2 * LOOKAHEAD_BYTES
            found = buffer.find(b"From ", at)
            if found >= 0:
                if self._is_separator(found):
                    return found, dropped
                at = found + 1
            elif self._exhausted:
                return len(buffer), dropped
            else:
                at = max(at, len(buffer) - len(b"From"))
                self._fill(len(buffer) + 1)

    def _declared_end(self, start: int, separator: int) -> int | None:
        """Return the end of an entry according to its Content-Length header, or None if that cannot be used.

        The header is often stale, so it is trusted only if it points to a separator or the end of the file.
        """
        buffer = self._buffer
        blank = BLANK_LINE.search(buffer, start - 1, min(separator, HEADER_BYTES))
        length = blank and CONTENT_LENGTH.search(buffer, start - 1, blank.end())
        if not blank or not length:
            return None
        end = blank.end() + int(length[1])
        if not separator < end <= self._limit or self._fill(end + LOOKAHEAD_BYTES) < end:
            return None
        if gap := GAP.match(buffer, end):
            end = gap.end()
        return end if end == len(buffer) or self._is_separator(end) else None
