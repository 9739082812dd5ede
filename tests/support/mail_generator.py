"""Seeded generator of mostly malformed e-mail, and writers for mbox, .eml and Maildir files."""

from __future__ import annotations

import base64
import os
import random
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import ANY

START = datetime(2026, 1, 5, tzinfo=UTC)
FROM_LINE = b"From jean@example.com Mon Jan  5 09:00:00 2026"


class SampleMail(NamedTuple):
    """A raw mail, its category and the expected parsed fields: None if absent, `ANY` if unspecified."""

    category: str
    raw: bytes
    subject: Any
    sent_at: datetime | None = None
    message_id: str | None = None
    in_reply_to: str | None = None
    reason: str | None = None


def sample_mails(count: int, seed: int = 5) -> Iterator[SampleMail]:
    """Yield `count` mails: first one of every category, then random ones of the lightweight categories."""
    rng = random.Random(seed)
    for number in range(count):
        generator = GENERATORS[number] if number < len(GENERATORS) else rng.choice(LIGHT)
        yield generator(number, rng)


def _mail(
    category: str,
    number: int,
    *,
    subject: bytes | None = None,
    expected_subject: Any = None,
    extra_headers: bytes = b"",
    body: bytes = b"Bonjour,\nall is well.\n",
    end: bytes = b"\n",
    reason: str | None = None,
) -> SampleMail:
    """Build a mail with ordinary headers and the given unusual parts."""
    time = START + timedelta(minutes=7 * number)
    title = b"Letter %d" % number if subject is None else subject
    lines = [
        b"From: Jean <jean@example.com>",
        b"Subject: " + title,
        b"Date: " + time.strftime("%a, %d %b %Y %H:%M:%S +0000").encode(),
        b"Message-ID: <%d@example.com>" % number,
        b"In-Reply-To: <%d@example.com>" % (number // 2),
    ]
    raw = end.join(lines) + end + extra_headers + end + body.replace(b"\n", end)
    expected = title.decode() if expected_subject is None else expected_subject
    return SampleMail(category, raw, expected, time, f"<{number}@example.com>", f"<{number // 2}@example.com>", reason)


def _prose(rng: random.Random, lines: int) -> bytes:
    words = ["sale", "Paris", "from", "From", "été", "launch", "=20", "--", "tent"]
    return "".join(" ".join(rng.choices(words, k=rng.randrange(12))) + "\n" for _ in range(lines)).encode()


def _parts(depth: int, width: int, rng: random.Random) -> bytes:
    """Build a random MIME part: a multipart, a forwarded mail or a leaf. Only siblings may share a boundary."""
    if depth == 0:
        return b"Content-Type: text/plain\n\n" + _prose(rng, 2)
    if rng.random() < 0.3:
        return b"Content-Type: message/rfc822\n\nSubject: inner\n" + _parts(depth - 1, width, rng)
    boundary = b"=_%d.%d" % (depth, rng.randrange(10))
    inside = b"".join(b"--%s\n%s\n" % (boundary, _parts(depth - 1, width, rng)) for _ in range(width))
    head = b'Content-Type: multipart/mixed;\n\tboundary="%s"\n\npreamble\n' % boundary
    return head + inside + b"--%s--\nepilogue\n" % boundary


def _nested(depth: int) -> bytes:
    head = b"Content-Type: multipart/mixed; boundary=b%d\n\n--b%d\n"
    return b"".join(head % (level, level) for level in range(depth)) + b"\ninnermost\n"


def plain(number: int, rng: random.Random) -> SampleMail:
    return _mail("plain", number, body=_prose(rng, rng.randrange(30)))


def crlf(number: int, rng: random.Random) -> SampleMail:
    return _mail("crlf", number, body=_prose(rng, 5), end=b"\r\n")


def old_mac(number: int, rng: random.Random) -> SampleMail:
    return _mail("old_mac", number, body=b"short\n", end=b"\r")


def folded(number: int, rng: random.Random) -> SampleMail:
    return _mail("folded", number, subject=b"a long\n subject\n\tin three", expected_subject="a long subject in three")


def encoded(number: int, rng: random.Random) -> SampleMail:
    expected_subject = f"Début n° {number} — 発売"
    words = base64.b64encode(expected_subject.encode())
    half = len(words) // 8 * 4
    split = b"=?UTF-8?B?%s?=\n =?utf-8?b?%s?=" % (words[:half], words[half:])
    latin = b"=?iso-8859-1?Q?D=E9but_?=%d" % number
    japanese = b"=?iso-2022-jp?b?%s?=" % base64.b64encode("発売".encode("iso-2022-jp"))
    subject, expected_subject = rng.choice([(split, expected_subject), (latin, f"Début {number}"), (japanese, "発売")])
    return _mail("encoded", number, subject=subject, expected_subject=expected_subject)


def nonsense(number: int, rng: random.Random) -> SampleMail:
    """Generate a subject with malformed encoded words or unknown charsets."""
    subject, expected_subject = rng.choice([
        (b"=?utf-8?b?abc?=", "i\ufffd"),
        (b"=?utf-8?b?a?=", "=?utf-8?b?a?="),
        (b"=?x-unknown?q?caf=C3=A9?=", "café"),
        (b"=?zip?b?eJwDAAAAAAE=?=", "x\ufffd\x03\0\0\0\0\x01"),
        (b"=?utf-16-be?q?=D8=00?=", "\ufffd"),
        (b"=?idna?q?=ff?=", "\ufffd"),
        (b"=?utf-8?q?no end", "=?utf-8?q?no end"),
        (b"=?us-ascii?q?=00=1b[2J?=", "\0\x1b[2J"),
    ])  # fmt: skip
    return _mail("nonsense", number, subject=subject, expected_subject=expected_subject)


def eight_bit(number: int, rng: random.Random) -> SampleMail:
    codec = rng.choice(["utf-8", "cp1252"])
    return _mail("eight_bit", number, subject="réunion à 9 h".encode(codec), expected_subject="réunion à 9 h")


def hostile(number: int, rng: random.Random) -> SampleMail:
    """Generate names that resemble formulas, paths or commands, or that contain a right-to-left override."""
    name = rng.choice(["=cmd|'/c calc'!A1", "../../etc/passwd", "'; DROP TABLE x; --", "\u202etxt.exe", "<script>"])
    more = b'Content-Type: text/plain; name="%s"\nContent-Disposition: attachment\n' % name.encode()
    return _mail("hostile", number, subject=name.encode(), extra_headers=more)


def endless(number: int, rng: random.Random) -> SampleMail:
    return _mail("endless", number, subject=b"=?a?q?" * 16_000, expected_subject=ANY)


def trap_message_id(number: int, rng: random.Random) -> SampleMail:
    raw = b"Message-ID: <[..@example.com]>\nIn-Reply-To: <[\nSubject: trap\n\n"
    return SampleMail("trap_message_id", raw, "trap", None, "<[..@example.com]>", "<[")


def trap_to(number: int, rng: random.Random) -> SampleMail:
    return _mail("trap_to", number, extra_headers=b"To: (c):\nCc: =?utf-8?q?\nReply-To: <<<>>\n")


def wrong_date(number: int, rng: random.Random) -> SampleMail:
    date = rng.choice([
        b"yesterday", b"", b"Mon, 32 Jan 2026 09:00:00 +0000", b"Mon, 5 Jan 99999999999999999999 9:00 +0000",
        b"5 Jan 2026 10:00:00 +999999", b"1 Jan 1000 00:00:00 +1400", b"31 Dec 9999 23:59:59 -1200", b"\xff\xfe",
        b"Mon, 5 Jan 2026 99999999999999999999:00:00 +0000", b"1 Jan 1300 00:00:00 +0000",
    ])  # fmt: skip
    return SampleMail("wrong_date", b"Subject: when\nDate: %s\n\nx\n" % date, "when")


def repeated_headers(number: int, rng: random.Random) -> SampleMail:
    more = b"Subject: second\nDate: Tue, 6 Jan 2026 00:00:00 +0000\nMessage-ID: <second@example.com>\n"
    return _mail("repeated_headers", number, extra_headers=more)


def same_message_id(number: int, rng: random.Random) -> SampleMail:
    raw = b"Message-ID: <same@example.com>\nSubject: copy %d\n\n" % number
    return SampleMail("same_message_id", raw, f"copy {number}", None, "<same@example.com>")


def same_bytes(number: int, rng: random.Random) -> SampleMail:
    return SampleMail("same_bytes", b"Subject: twice\nMessage-ID: <twice@example.com>\n\nthe very same\n", "twice", None,
                  "<twice@example.com>")  # fmt: skip


def from_lines(number: int, rng: random.Random) -> SampleMail:
    body = b"x\n\n>From the start\n>>From a to b\nFrom here on\n From there\nFrom\nFROM x\n\nFrom you"
    return _mail("from_lines", number, body=body + b"\n" * rng.randrange(3))


def blank_ends(number: int, rng: random.Random) -> SampleMail:
    return _mail("blank_ends", number, body=b"\n" * rng.randrange(6) + b"\r\n" * rng.randrange(3))


def mixed_ends(number: int, rng: random.Random) -> SampleMail:
    body = b"".join(b"line" + rng.choice([b"\n", b"\r\n", b"\r", b"\n\n", b"\r\n\r\n"]) for _ in range(9))
    return _mail("mixed_ends", number, body=body)


def nul_bytes(number: int, rng: random.Random) -> SampleMail:
    return _mail("nul_bytes", number, subject=b"a\0b", body=bytes(rng.randrange(3) for _ in range(90)) + b"\n")


def garbage(number: int, rng: random.Random) -> SampleMail:
    raw = b"\x89PNG\r\n\x1a\n" + rng.randbytes(rng.randrange(2000)).replace(b"From ", b"")
    return SampleMail("garbage", raw, None, reason="no_headers")


def empty(number: int, rng: random.Random) -> SampleMail:
    return SampleMail("empty", b"", None, reason="no_headers")


def body_only(number: int, rng: random.Random) -> SampleMail:
    raw = rng.choice([b"\nSubject: too late\n", b"no header here\n\nSubject: no\n", b"\n", b": nameless\n\n"])
    return SampleMail("body_only", raw, None, reason="no_headers")


def headers_only(number: int, rng: random.Random) -> SampleMail:
    whole = _mail("headers_only", number, body=b"")
    return whole._replace(raw=whole.raw.rstrip(b"\n"))


def multipart(number: int, rng: random.Random) -> SampleMail:
    return SampleMail("multipart", b"Subject: parts\n" + _parts(3, 3, rng), "parts")


def broken_multipart(number: int, rng: random.Random) -> SampleMail:
    head = b"Content-Type: multipart/mixed; boundary"
    body = rng.choice([b"", b"--b", b"--b--\n--b\n", b"--b\n" * 9, b"--c\n\nx\n", b"--b\n%s=b\n\n--b\n" % head])
    more = head + rng.choice([b"", b"=b", b'="b', b"=", b"*0=b", b"=\xff\0"]) + b"\n"
    return _mail("broken_multipart", number, extra_headers=more, body=body + b"\n")


def bounces(number: int, rng: random.Random) -> SampleMail:
    more = b"Content-Type: message/delivery-status\n"
    return _mail("bounces", number, extra_headers=more, body=b"Status: 5.0.0\n\n" * 3)


def long_line(number: int, rng: random.Random) -> SampleMail:
    return _mail("long_line", number, body=b"x" * 300_000 + b"\n")


def many_parts(number: int, rng: random.Random) -> SampleMail:
    more = b"Content-Type: multipart/mixed; boundary=b\n"
    return _mail("many_parts", number, extra_headers=more, body=b"--b\n\nx\n" * 50_000 + b"--b--\n", reason="too_many_parts")


def many_parts_allowed(number: int, rng: random.Random) -> SampleMail:
    more = b"Content-Type: multipart/mixed; boundary=b\n"
    return _mail("many_parts_allowed", number, extra_headers=more, body=b"--b\n\nx\n" * 999 + b"--b--\n")


def deep(number: int, rng: random.Random) -> SampleMail:
    return SampleMail("deep", b"Subject: deep\n" + _nested(5000), "deep", reason="too_deep")


def deep_allowed(number: int, rng: random.Random) -> SampleMail:
    return SampleMail("deep_allowed", b"Subject: not so deep\n" + _nested(99), "not so deep")


def forwarded_deep(number: int, rng: random.Random) -> SampleMail:
    raw = b"Subject: Fwd\n" + b"Content-Type: message/rfc822\n\n" * 5000 + b"Subject: first\n\n"
    return SampleMail("forwarded_deep", raw, "Fwd", reason="too_deep")


def long_headers(number: int, rng: random.Random) -> SampleMail:
    more = b"".join(b"X-%d: %s\n" % (line, b"y" * 60) for line in range(2000))
    return _mail("long_headers", number, extra_headers=more, reason="headers_too_long")


def long_header(number: int, rng: random.Random) -> SampleMail:
    return SampleMail("long_header", b"Subject: " + b"z" * 200_000 + b"\n\n", "z" * 4096, reason="headers_too_long")


def long_headers_inside(number: int, rng: random.Random) -> SampleMail:
    more = b"Content-Type: multipart/mixed; boundary=b\n"
    body = b"--b\nContent-Type: multipart/mixed; " + b'boundary="' * 30_000 + b"\n\n--b--\n"
    return _mail("long_headers_inside", number, extra_headers=more, body=body, reason="headers_too_long")


def large(number: int, rng: random.Random) -> SampleMail:
    return _mail("large", number, body=(b"%076d\n" % number) * 360_000, reason="too_large")


GENERATORS: list[Callable[[int, random.Random], SampleMail]] = [
    plain, crlf, old_mac, folded, encoded, nonsense, eight_bit, hostile, endless, trap_message_id, trap_to, wrong_date,
    repeated_headers, same_message_id, same_bytes, from_lines, blank_ends, mixed_ends, nul_bytes, garbage, empty,
    body_only, headers_only, multipart, broken_multipart, bounces, long_line, many_parts, many_parts_allowed, deep,
    deep_allowed, forwarded_deep, long_headers, long_header, long_headers_inside, large,
]  # fmt: skip
HEAVY = {endless, long_line, many_parts, deep, forwarded_deep, long_headers, long_header, long_headers_inside, large}
LIGHT = [generator for generator in GENERATORS if generator not in HEAVY]


def in_mbox(raw: bytes) -> bytes:
    """Return a mail as an import reads it from an mbox: with `From ` lines quoted once and a final newline."""
    quoted = (b"\n" + raw).replace(b"\nFrom ", b"\n>From ")[1:]
    return quoted if quoted.endswith(b"\n") or not quoted else quoted + b"\n"


def write_mbox(path: Path, raws: Iterable[bytes], seed: int = 5) -> None:
    """Write an mbox that mixes LF and CRLF, with and without blank lines between mails.

    A mail that ends in a blank line always gets another, because its own would be taken for the separator.
    """
    rng = random.Random(seed)
    with path.open("wb") as file:
        for raw in raws:
            end = rng.choice([b"\n", b"\r\n"])
            ends_blank = (b"\n" + raw).endswith((b"\n\n", b"\n" + end))
            file.write(FROM_LINE + end + raw + (end if ends_blank or rng.random() < 0.8 else b""))


FILE_NAMES = [
    b"-rf",
    b"=1+1",
    b" ",
    b"\xff\xfe",
    "発売".encode(),
    b"a\nb",
    b"'; --",
    b"%2F",
    b"x" * 200,
    b"\xe2\x80\xaeeml",
]


def write_folder(folder: Path, raws: Iterable[bytes]) -> list[bytes]:
    """Write each mail as an .eml file, some with unusual names, and return the paths."""
    folder.mkdir()
    paths = []
    for number, raw in enumerate(raws):
        name = b"%05d%s.eml" % (number, FILE_NAMES[number % 50] if number % 50 < len(FILE_NAMES) else b"")
        paths.append(os.path.join(os.fsencode(folder), name))
        with open(paths[-1], "wb") as file:
            file.write(raw)
    return paths


def write_maildir(folder: Path, raws: Iterable[bytes]) -> None:
    """Write a Maildir with read mails and their flags in `cur` and the rest in `new`. Names encode arrival order."""
    for part in ("cur", "new", "tmp"):
        (folder / part).mkdir(parents=True)
    for number, raw in enumerate(raws):
        name = f"{1767600000 + number}.M{number}P1.host"
        (folder / ("cur" if number % 3 else "new") / (f"{name}:2,RS" if number % 3 else name)).write_bytes(raw)


def find(paths):
    """Return the mail files under the paths, in import order."""
    from pfspark.mail.discovery import discover

    return discover(paths).sources
