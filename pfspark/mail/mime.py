"""Extract the headers of a message, locate its MIME parts and check it against the parsing limits.

Only the first 100 KiB of headers are parsed, and irregular lines are skipped. MIME parts are scanned in one pass without copying
their content. Any input therefore produces a result in linear time.
"""

from __future__ import annotations

import logging
import re
from dataclasses import dataclass
from datetime import datetime
from email.message import Message
from email.policy import compat32  # policy.default fails on `Message-ID: <[..@example.com]>` and on `To: (c):`
from enum import StrEnum
from typing import NamedTuple

from pfspark.mail.charsets import decode_raw, decode_words, wide_mail_codec
from pfspark.mail.dates import parse_date
from pfspark.model.decoding import decode_as

logger = logging.getLogger(__name__)

KIB, MIB = 2**10, 2**20

# Documented parsing limits. A message that exceeds one is stored whole, with a reason, and not parsed further.
MAIL_BYTES = 25 * MIB
HEADER_BYTES = 100 * KIB
PARTS = 1000
LEVELS = 100

# Header values are truncated so that an unterminated encoded word is cheap to decode. The raw bytes are not affected.
TEXT_CHARS = 4096
# The text part comes first, so the search for its charset need not scan the attachments.
CHARSET_BYTES = 32 * KIB


class Reason(StrEnum):
    """The reason why a message could not be parsed completely."""

    TOO_LARGE = "too_large"
    HEADERS_TOO_LONG = "headers_too_long"
    NO_HEADERS = "no_headers"
    TOO_MANY_PARTS = "too_many_parts"
    TOO_DEEP = "too_deep"
    UNPARSABLE = "unparsable"
    TOO_LARGE_TO_KEEP = "too_large_to_keep"
    """The message exceeds `KEPT_BYTES`, the limit for one row, so `raw` is null."""
    UNREADABLE = "unreadable"
    """The file is a link, not a regular file, missing, empty or not readable, so `raw` is null."""
    NO_BODY = "no_body"
    """The item has no body, like the items of a scenario."""
    PLACEHOLDER = "placeholder"
    """An IMAP server keeps its own data in this entry of an mbox. An import skips it."""


class ParsedHeaders(NamedTuple):
    """The values extracted from a message's headers. A missing or unparsable header gives None."""

    subject: str | None = None
    sender: str | None = None
    sent_at: datetime | None = None
    message_id: str | None = None
    in_reply_to: str | None = None
    reason: Reason | None = None


@dataclass(slots=True, eq=False)
class Part:
    """A MIME part, or the whole message. Its headers are `raw[start:body]` and its content is `raw[body:end]`.

    Attributes:
        kind: The lower-case content type, or the default type of its container. It is empty if there is neither.
        parent: The multipart or embedded message that contains it.
    """

    kind: bytes
    start: int
    body: int
    end: int
    parent: Part | None


class Outline(NamedTuple):
    """The result of scanning a message.

    Attributes:
        raw: The message, converted to UTF-8 if it was UTF-16 or UTF-32.
        fields: The lower-case name and the value of each header, in order.
        headers: The first value of each header.
        charset: The label with which to decode 8-bit headers; it may be empty.
        parts: The message and its parts, each before its own parts. It is incomplete if there is a `reason`.
    """

    raw: bytes
    fields: list[tuple[bytes, bytes]]
    headers: dict[bytes, bytes]
    charset: str
    parts: list[Part]
    reason: Reason | None


HEAD_END = re.compile(rb"\r\r\n?|^(?:\r?\n|\r|--)", re.M)  # an empty line, or a boundary that comes before one
CONTENT_TYPE = re.compile(rb"^content-type[ \t]*:[ \t\r\n]*([^\s;]*).*(?:\n[ \t].*)*", re.I | re.M)
# Byte order marks, white space and envelope lines, possibly quoted, before the first header.
PREAMBLE = re.compile(rb"(?:\xef\xbb\xbf|\s|>*From (?![ \t]*:)[^\r\n]*)*+")
EMPTY_LINE = re.compile(rb"\n\r{0,2}\n|\r\r(?!\n)")  # CR CR LF is one line ending that was converted twice
# A bare CR ends a line only if a header follows it.
BARE_CR = re.compile(rb"\r(?=[!-9;-~]+[ \t]*:)")
FIELD = re.compile(rb"^(?:\xef\xbb\xbf)?([!-9;-~]+)[ \t]*:(.*(?:\n[ \t].*)*)", re.M)
COMMON_FIELDS = frozenset(b"from to date subject received return-path message-id in-reply-to mime-version content-type".split())
CHARSET = re.compile(rb"""[;\s]charset\s*=[\s"']*([\w.:-]{1,40})""", re.I)
FOLD = re.compile(r"[\r\n]+[ \t]*")
MESSAGE_ID = re.compile(r"<[^<>\s]+>")


def parse_headers(raw: bytes) -> ParsedHeaders:
    r"""Extract the headers of a message, and the reason if it could not be parsed. Never raises.

    The first of repeated headers wins, and lines that are not headers are skipped. Values are unfolded, decoded (see `charsets`)
    and truncated to `TEXT_CHARS`. Times are in UTC.

    >>> parse_headers(b"Subject: =?utf-8?q?Lancement_=C3=A0_Paris?=\r\nMessage-ID: <1@example.com>\r\n\r\nBonjour")[:4]
    ('Lancement à Paris', None, None, '<1@example.com>')
    """
    return read_headers(raw)[0]


def read_headers(raw: bytes) -> tuple[ParsedHeaders, dict[bytes, bytes]]:
    """Return the result of `parse_headers`, and the first value of each header by lower-case name. Never raises."""
    try:
        _, _, headers, charset, _, reason = outline(raw)
        parsed = ParsedHeaders(
            header_text(headers.get(b"subject"), charset),
            header_text(headers.get(b"from"), charset),
            parse_date(headers.get(b"date", b"")),
            header_id(headers.get(b"message-id")),
            header_id(headers.get(b"in-reply-to")),
            reason,
        )
    except Exception as error:  # the email package raises arbitrary types on malformed input; one mail must not fail the job
        logger.info("Could not parse the message headers: %r", error)
        return ParsedHeaders(reason=Reason.UNPARSABLE), {}
    return parsed, headers


def outline(raw: bytes) -> Outline:
    """Find the headers and parts of a message without decoding them. Malformed input may raise any exception."""
    size = len(raw)
    if codec := wide_mail_codec(raw):
        raw = decode_as(raw[:MAIL_BYTES], codec).text.encode()
    preamble = PREAMBLE.match(raw, 0, HEADER_BYTES)
    start = preamble.end() if preamble else 0
    fields, complete = _fields(raw, start)
    parts: list[Part] = []
    if size > MAIL_BYTES:
        reason: Reason | None = Reason.TOO_LARGE
    elif not fields:
        reason = Reason.NO_HEADERS
    elif not complete:
        reason = Reason.HEADERS_TOO_LONG
    else:
        parts, reason = _structure(raw, start)
    headers = dict(reversed(fields))
    return Outline(raw, fields, headers, _declared_charset(headers.get(b"content-type", b""), raw), parts, reason)


def _fields(raw: bytes, start: int) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Return the lower-case name and the value of each header, and whether the headers end within HEADER_BYTES."""
    end = EMPTY_LINE.search(raw, start, HEADER_BYTES)
    complete = end is not None or len(raw) <= HEADER_BYTES
    last_line = len(raw) if complete else raw.rfind(b"\n", 0, HEADER_BYTES) + 1 or HEADER_BYTES
    head = raw[start : end.start() if end else last_line]
    head = BARE_CR.sub(b"\n", head) if b"\n" in head else head.replace(b"\r", b"\n")
    if b"\n--" in head and (boundary := _content_type(head)[1]):  # the first part may follow without an empty line
        head, found, _ = head.partition(b"\n--" + boundary)
        complete = complete or bool(found)
    fields = [(name.lower(), value) for name, value in FIELD.findall(head)]
    # Any text or binary file can have a line with a colon, so an irregular start needs more evidence.
    starts_blank = raw[:1].isspace()
    if (starts_blank or not FIELD.match(head)) and COMMON_FIELDS.isdisjoint(dict(fields)):
        return [], complete
    if starts_blank and len(dict(fields)) == 1 and end is None:  # empty headers and a one-line body
        return [], complete
    return fields, complete


def _declared_charset(content_type: bytes, raw: bytes) -> str:
    """Return the charset label of the body or of the first part that has one, or an empty string."""
    found = CHARSET.search(content_type)
    if found is None and b"multipart/" in content_type.lower():
        found = next(filter(None, (CHARSET.search(part[0]) for part in CONTENT_TYPE.finditer(raw, 0, CHARSET_BYTES))), None)
    return found[1].decode() if found else ""


def _structure(raw: bytes, at: int) -> tuple[list[Part], Reason | None]:
    """Scan the MIME parts in linear time. Stop at the first limit that the message exceeds, and return that too.

    The standard parser is not used, because it takes seconds for 50,000 parts and is quadratic in the nesting depth.
    """
    # The open containers, outermost first. The key is the delimiter line of a multipart or the offset of an embedded message.
    containers: dict[bytes | int, Part] = {}
    parts: list[Part] = []
    while at >= 0:
        if len(parts) >= PARTS:
            return parts, Reason.TOO_MANY_PARTS
        if len(containers) >= LEVELS:
            return parts, Reason.TOO_DEEP
        end = HEAD_END.search(raw, at, at + HEADER_BYTES)
        if end is None and len(raw) - at > HEADER_BYTES:
            return parts, Reason.HEADERS_TOO_LONG
        body = len(raw) if end is None else end.start() if end[0] == b"--" else end.end()
        kind, boundary = _content_type(raw[at : end.start() if end else body])
        parent = next(reversed(containers.values()), None)
        if not kind and parent and parent.kind == b"multipart/digest":
            kind = b"message/rfc822"
        parts.append(part := Part(kind, at, body, len(raw), parent))
        if kind.startswith(b"message/"):
            containers[at] = part
            at = body
            continue
        if kind.startswith(b"multipart/") and boundary:
            containers[b"--" + boundary] = part
        at = _next_part(raw, part, containers)
    return parts, None


def _content_type(head: bytes) -> tuple[bytes, bytes]:
    """Return the lower-case content type and the boundary. Each is empty if absent."""
    found = CONTENT_TYPE.search(head)
    if found is None:
        return b"", b""
    kind = found[1].lower()
    if not kind.startswith(b"multipart/"):
        return kind, b""
    message = Message(compat32)
    message["Content-Type"] = found[0][:TEXT_CHARS].decode("latin-1").partition(":")[2].strip()
    return kind, (message.get_boundary() or "").encode("latin-1", "replace")


def _next_part(raw: bytes, part: Part, containers: dict[bytes | int, Part]) -> int:
    """Return the offset of the next part's headers, or -1. Set the end of `part`, and close the containers that end with it."""
    at = raw.find(b"\n--", max(part.body - 1, 0)) if containers else -1
    while at >= 0:
        line_end = raw.find(b"\n", at + 1)
        line = raw[at + 1 : line_end if line_end >= 0 else len(raw)].rstrip()
        closes = line not in containers and line.endswith(b"--") and line[:-2] in containers
        if closes or line in containers:
            delimiter = line[:-2] if closes else line
            end = at - raw.endswith(b"\r", 0, at)  # the line break belongs to the delimiter
            while next(reversed(containers)) != delimiter:
                containers.popitem()[1].end = end
            part.end = min(part.end, end)
            if not closes:
                return line_end + 1 if line_end >= 0 else len(raw)
            containers.popitem()
        at = raw.find(b"\n--", line_end) if line_end >= 0 else -1
    return -1


def header_text(value: bytes | None, charset: str = "") -> str | None:
    """Unfold and decode a header. The result can always be encoded as UTF-8."""
    if value is None:
        return None
    text = FOLD.sub(" ", decode_raw(value, charset)).strip()[:TEXT_CHARS]
    if "=?" in text:
        text = decode_words(text, charset)
    return text.encode("utf-8", "replace").decode("utf-8")


def header_id(value: bytes | None) -> str | None:
    """Return the first `<…>` in the header, otherwise its text, or None if it is empty."""
    text = header_text(value)
    found = MESSAGE_ID.search(text or "")
    return found[0] if found else text or None
