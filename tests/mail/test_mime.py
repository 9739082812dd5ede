"""Tests for header extraction, including that no input makes it fail or hang."""

from __future__ import annotations

import base64
import email
import random
import time
from datetime import UTC, datetime
from email.policy import compat32

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pfspark.mail import mime
from pfspark.mail.mime import KIB, MIB, ParsedHeaders, Reason, parse_headers
from tests.support.mail_generator import GENERATORS, HEAVY


@pytest.mark.parametrize("generator", GENERATORS, ids=lambda sort: sort.__name__)
def test_generated_messages_have_expected_headers(generator):
    rng = random.Random(5)
    for number in range(3 if generator in HEAVY else 100):
        sample = generator(number, rng)
        assert parse_headers(sample.raw)._replace(sender=None) == ParsedHeaders(
            subject=sample.subject,
            sent_at=sample.sent_at,
            message_id=sample.message_id,
            in_reply_to=sample.in_reply_to,
            reason=sample.reason,
        )


@pytest.mark.parametrize(
    ("header", "sender"),
    [
        (b"From: Jean <jean@example.com>", "Jean <jean@example.com>"),
        (b"FROM:jean@example.com", "jean@example.com"),
        (b"From: =?utf-8?q?Zo=C3=A9?= <zoe@example.com>", "Zoé <zoe@example.com>"),
        (b"From: Ren\xe9 <r@example.com>", "René <r@example.com>"),
        (b"From:", ""),
        (b"Sender: jean@example.com", None),
    ],
)
def test_sender_is_decoded(header, sender):
    assert parse_headers(header + b"\n\n").sender == sender


@pytest.mark.parametrize(
    ("subject", "expected"),
    [
        (rb"=?utf-8?q?caf=C3=A9?= C:\users\x", r"café C:\users\x"),
        (rb"\u0041 =?utf-8?b?w6k=?= \n \\", r"\u0041 é \n \\"),
        ("Zoé =?utf-8?q?=C3=A9?= 日本 \\u".encode(), r"Zoé é 日本 \u"),
        (rb"=?utf-8?q?caf=C3=A9 C:\users", r"=?utf-8?q?caf=C3=A9 C:\users"),
        (rb"=?utf-8?b?w6k?= C:\u", r"é C:\u"),
        (rb"=?utf-8?q?=5Cusers?=", r"\users"),
    ],
)
def test_text_next_to_encoded_words_is_unchanged(subject, expected):
    assert parse_headers(b"Subject: " + subject + b"\n\n").subject == expected


@pytest.mark.parametrize(
    ("date", "sent_at"),
    [
        (b"Mon, 5 Jan 2026 10:00:00 +0100", datetime(2026, 1, 5, 9, tzinfo=UTC)),
        (b"5 Jan 26 09:00 GMT (afternoon)", datetime(2026, 1, 5, 9, tzinfo=UTC)),
        (b"Mon, 05 Jan 2026 09:00:00 -0000", datetime(2026, 1, 5, 9, tzinfo=UTC)),
        (b"Wed, 31 Dec 1969 23:59:59 +0000", None),
        (b"Wed, 1 Jan 2200 00:00:00 +0000", None),
    ],
)
def test_dates_are_utc_and_within_supported_years(date, sent_at):
    assert parse_headers(b"Date: " + date + b"\n\n").sent_at == sent_at


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (b"<a@example.com>", "<a@example.com>"),
        (b"Your mail of Monday <a@example.com>\n <b@example.com>", "<a@example.com>"),
        (b"a@example.com", "a@example.com"),
        (b"", None),
    ],
)
def test_first_message_id_in_header_is_used(value, expected):
    assert parse_headers(b"In-Reply-To: " + value + b"\n\n").in_reply_to == expected


HEADERS = [b"Subject: Plan", b"From: a@example.com", b"Date: 5 Jan 2026 09:00 GMT", b"Message-ID: <1@example.com>"]
EXPECTED = ParsedHeaders("Plan", "a@example.com", datetime(2026, 1, 5, 9, tzinfo=UTC), "<1@example.com>")
BODY = [b"", b"In-Reply-To: <body@example.com>", b""]
ENVELOPE = b"From b@example.com Mon Jan  5 09:00:00 2026"
BOM = b"\xef\xbb\xbf"


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r", b"\r\r\n"])
def test_irregular_lines_do_not_hide_headers(newline):
    for line in (ENVELOPE, b">" + ENVELOPE, b"no colon", b": no name", b"X Y: z", b"\xe9: x", b"-- x", b"X: a\rb", b"\0"):
        for at in range(len(HEADERS) + 1):
            raw = newline.join([*HEADERS[:at], line, *HEADERS[at:], *BODY])
            assert parse_headers(raw) == EXPECTED, raw
    mail = newline.join(HEADERS + BODY)
    for prefix in (BOM, b" ", newline * 3, BOM + newline, (ENVELOPE + newline) * 2, ENVELOPE + newline + BOM):
        assert parse_headers(prefix + mail) == EXPECTED, prefix
    assert parse_headers(mail.replace(b": ", b" \t: ")) == EXPECTED
    for codec in ("utf-16", "utf-16-le", "utf-16-be", "utf-32"):
        assert parse_headers(mail.decode().encode(codec)) == EXPECTED, codec


def test_headers_of_a_part_do_not_belong_to_the_message():
    assert parse_headers(b"Content-Type: multipart/mixed; boundary=b\n--b\nSubject: inner\n\n--b--\n") == ParsedHeaders()


@pytest.mark.parametrize(
    ("label", "codec", "text"),
    [
        ("gb2312", "gb18030", "會議記錄😀"), ("windows-874", "cp874", "ประชุม"), ("ks_c_5601-1987", "cp949", "똠방"),
        ("iso-8859-1", "cp1252", "“5 €”"), ("latin_1", "cp1252", "5 €"), ("x-sjis", "cp932", "①発売"),
        ("iso-8859-8-i", "iso8859-8", "שלום"), ("KOI8-R*ru", "koi8-r", "Отчёт"), ("win-1251", "cp1251", "Отчёт"),
        ("cp-850", "cp850", "Büro"), ("iso-2022-kr", "iso2022_kr", "회의"), ("unicode-1-1-utf-7", "utf-7", "Büro"),
        ("big5", "cp950", "會議€"), ("euc-jp", "euc_jis_2004", "①発売"), ("iso-2022-jp", "iso2022_jp_ext", "ｱ発売"),
        ("utf-16", "utf-16", "Büro"), ("unknown-8bit", "cp1252", "Büro"), ("utf8", "utf-8", "発売"),
    ],
)  # fmt: skip
def test_charset_labels_with_text_split_at_every_byte(label, codec, text):
    data = text.encode(codec)
    for at in range(len(data)):
        words = [b"=?%s?B?%s?=" % (label.encode(), base64.b64encode(half)) for half in (data[:at], data[at:])]
        assert parse_headers(b"Subject: " + b"\n ".join(words) + b"\n\n").subject == text


@pytest.mark.parametrize(
    ("subject", "content_type", "text"),
    [
        ("Отчёт".encode("koi8-r"), b'text/plain;\n CHARSET="koi8-r"', "Отчёт"),
        ("Отчёт".encode(), b"text/plain; charset=koi8-r", "Отчёт"),
        ("Отчёт".encode("cp1251"), b"multipart/mixed; boundary=b\n\n--b\nContent-Type: text/plain; charset=cp1251", "Отчёт"),
        (b"B\xfcro", b"text/plain; charset=utf-8", "Büro"),
        (b"B\xfcro", b"text/plain; charset=zip", "Büro"),
        (b"caf\xe9", b"text/plain", "café"),
        (b"R\xe9union \xe0 10h", b"text/plain", "Réunion à 10h"),
        (b"\x1b$B-!H/Gd\x1b(B", b"text/plain", "①発売"),
        (b"=?iso-8859-1?q?B\xfcro_=E9?=", b"text/plain", "Büro é"),
        (b"=?utf-8?b?a?= =?utf-8?b?w6k?=", b"text/plain", "=?utf-8?b?a?= é"),
    ],
)
def test_raw_and_malformed_header_text(subject, content_type, text):
    assert parse_headers(b"Subject: %s\nContent-Type: %s\n\n" % (subject, content_type)).subject == text


LIMITS = {
    "size": (mime.MAIL_BYTES, lambda size: b"Subject: x\n\n".ljust(size, b"x"), Reason.TOO_LARGE),
    "headers": (100 * KIB, lambda size: b"Subject: x\nX: ".ljust(size, b"x"), Reason.HEADERS_TOO_LONG),
}


@pytest.mark.parametrize(("limit", "build", "reason"), list(LIMITS.values()), ids=list(LIMITS))
def test_limit_is_exceeded_by_one_more_byte(limit, build, reason):
    assert parse_headers(build(limit)).reason is None
    assert parse_headers(build(limit + 1)).reason == reason
    assert parse_headers(build(limit + 1)).subject == "x"


def test_limits_match_documentation():
    assert (mime.MAIL_BYTES, mime.LEVELS, mime.PARTS, mime.HEADER_BYTES) == (25 * 2**20, 100, 1000, 100 * 2**10)


# --- part scanning, compared with the standard library ---


def part(inside: tuple[str, list[bytes]], number: int) -> bytes:
    kind, parts = inside
    if kind == "message":
        return b"Content-Type: message/rfc822\n\nX: y\n" + parts[0]
    boundary = f"{kind}={number}".encode()
    body = b"".join(b"--%s\n%s\n" % (boundary, each) for each in parts)
    return b'Content-Type: multipart/%s;\n boundary="%s"\n\n%s--%s--\n' % (kind.encode(), boundary, body, boundary)


LEAVES = st.sampled_from([b"Content-Type: text/plain\n\nx\n", b"\nno headers\n--\n-- \nxx\n", b"X: y", b"", b"\n\n--9"])
TREES = st.recursive(
    LEAVES,
    lambda inner: st.builds(
        part,
        st.tuples(st.sampled_from(["mixed", "alternative", "digest", "message"]), st.lists(inner, min_size=1, max_size=4)),
        st.integers(0, 10**9),
    ),
    max_leaves=30,
)


def part_levels(message: email.message.Message, level: int = 1) -> list[int]:
    """Return the nesting level of every part according to the standard library."""
    inner = message.get_payload() if message.is_multipart() else []
    return [level, *(deeper for each in inner for deeper in part_levels(each, level + 1))]


@pytest.mark.integration
@example(b"Content-Type: multipart/mixed; boundary=b\n\n--b\n\nx\n--b--\nepilogue\n--b\n\nno part\n", False)
@example(b'Content-Type: MULTIPART/Mixed; BOUNDARY = "b b"; x\n\n--b b  \n\n--b\n\n--b b-- \n', False)
@example(b'Content-Type: multipart/mixed; x-boundary=z; name="boundary=z"; boundary=b\n\n--b\n\nx\n--b--\n', False)
@example(b"Content-Type: multipart/mixed; boundary*=utf-8''b\n\n--b\n\nx\n--b--\n", False)
@example(b"Content-Type: multipart/mixed; boundary*0=b; boundary*1=c\n\n--bc\n\nx\n--bc--\n", False)
@example(b'Content-Type: multipart/mixed; boundary="b\\"c"\n\n--b"c\n\nx\n--b"c--\n', False)
@given(TREES, st.booleans())
def test_part_count_and_depth_match_standard_library(mail, crlf):
    raw = b"Subject: x\n" + mail
    raw = raw.replace(b"\n", b"\r\n") if crlf else raw
    levels = part_levels(email.message_from_bytes(raw, policy=compat32))
    with pytest.MonkeyPatch.context() as patch:
        for parts, deepest, reason in [
            (len(levels), max(levels), None),
            (len(levels) - 1, max(levels), Reason.TOO_MANY_PARTS),
            (len(levels), max(levels) - 1, Reason.TOO_DEEP),
        ]:
            patch.setattr(mime, "PARTS", parts)
            patch.setattr(mime, "LEVELS", deepest)
            assert parse_headers(raw).reason == reason


# --- robustness ---

WORDS = b"Subject Date From Content-Type multipart/mixed message/rfc822 boundary=b --b -- utf-8 =? ?q? ?=".split()
DELIMITERS = [b":", b";", b"\n", b"\r\n", b"\r", b" ", b"\t", b"\n\n", b'"', b"<", b">", b"\0", b"\xff"]


@example(b"Subject: =?us-ascii?q?x?= \\ud800\n\n")
@given(st.one_of(st.binary(), st.lists(st.sampled_from(WORDS + DELIMITERS)).map(b"".join)))
def test_any_bytes_give_utf8_encodable_headers(raw):
    headers = parse_headers(raw)
    assert headers.reason != Reason.UNPARSABLE
    for text in (headers.subject, headers.sender, headers.message_id, headers.in_reply_to):
        assert text is None or text.encode("utf-8").decode("utf-8") == text


def test_unicode_escape_charset_emits_no_warning():
    assert parse_headers(b"Subject: =?unicode_escape?q?=5Cd?=\nFrom: a\n\n")[:2] == ("\\d", "a")


def test_parser_exception_marks_message_unparsable(monkeypatch):
    monkeypatch.setattr(mime, "_structure", lambda raw, at: [].pop())
    assert parse_headers(b"Subject: x\n\n") == ParsedHeaders(reason=Reason.UNPARSABLE)


TOP = b"Content-Type: multipart/mixed; boundary=b\n\n"
SLOW = {
    "parts": TOP + b"--b\n\nx\n" * 3_000_000,
    "closed parts": TOP + b"--b--\n" * 2_000_000,
    "lines like boundaries": TOP + b"--\n" * 4_000_000,
    "empty lines": TOP + b"\n" * (24 * MIB),
    "one line": TOP + b"-" * (24 * MIB),
    "depth": b"".join(b"Content-Type: multipart/mixed; boundary=b%d\n\n--b%d\n" % (i, i) for i in range(100_000)),
    "forwards": b"Content-Type: message/rfc822\n\n" * 500_000,
    "boundaries": (TOP + b"--b\nContent-Type: multipart/x; " + b'boundary="' * 9000 + b"\n\n") * 250,
    "parameters": b'Content-Type: multipart/mixed; boundary="' + b";" * (99 * KIB) + b"\n\n",
    "words": b"Subject: " + b"=?a?q?" * (16 * KIB) + b"\n\n",
    "comments": b"Date: " + b"(" * (99 * KIB) + b"\n\n",
    "angles": b"Message-ID: " + b"<" * (99 * KIB) + b"\n\n",
    "folds": b"Subject: x\n" + b" \n" * (49 * KIB) + b"\n",
    "names": b"a:\n" * (33 * KIB) + b"\n",
}


@pytest.mark.integration
@pytest.mark.parametrize("raw", list(SLOW.values()), ids=list(SLOW))
def test_pathological_message_parses_within_seconds(raw):
    start = time.process_time()
    parse_headers(raw)
    assert time.process_time() - start < 10
