"""Decoding of whole messages. No Spark is needed."""

from __future__ import annotations

import base64
import email
import email.policy
import hashlib
import random
from datetime import UTC, datetime
from email.message import EmailMessage

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pfspark.mail.contents import Attachment, Contents, parse_contents
from pfspark.mail.html_text import html_text
from tests.support.mail_generator import GENERATORS, HEAVY


def attachment(name: str | None, media_type: str, data: bytes) -> Attachment:
    return Attachment(name, media_type, len(data), hashlib.sha256(data).hexdigest())


def multipart(subtype: str, *parts: bytes) -> bytes:
    boundary = subtype.encode()
    head = b"Content-Type: multipart/%s; boundary=%s\n\npreamble\n" % (boundary, boundary)
    return head + b"".join(b"--%s\n%s\n" % (boundary, part) for part in parts) + b"--%s--\nepilogue" % boundary


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r", b"\r\r\n"])
def test_every_field_is_decoded(newline: bytes) -> None:
    mail, data = EmailMessage(), bytes(range(256))
    mail["From"], mail["To"] = "René Müller <Rene@example.com>", '"Doe, Jane" <jane@example.com>, bob@example.com'
    mail["Cc"], mail["Bcc"], mail["Subject"] = "Team: a@example.com, b@example.com;", "c@example.com", "Lancement à Paris"
    mail["Date"], mail["Message-ID"], mail["In-Reply-To"] = "Mon, 5 Jan 2026 10:00:00 +0100", "<3@x>", "<2@x>"
    mail["References"] = "<1@x> <2@x>"
    mail.set_content("Grüße\nà tous\n", charset="iso-8859-1", cte="quoted-printable")
    mail.add_alternative("<p>other</p>", subtype="html")
    mail.add_attachment(data, "application", "pdf", filename="Prévisions de vente pour l'année prochaine, version définitive.pdf")
    assert parse_contents(mail.as_bytes().replace(b"\n", newline)) == Contents(
        "<3@x>", "<2@x>", ["<1@x>", "<2@x>"], "Lancement à Paris", "Rene@example.com", "René Müller",
        ["jane@example.com", "bob@example.com"], ["a@example.com", "b@example.com"], ["c@example.com"],
        datetime(2026, 1, 5, 9, tzinfo=UTC), "Grüße\nà tous\n",
        [attachment("Prévisions de vente pour l'année prochaine, version définitive.pdf", "application/pdf", data)],
        recipient_names=["Doe, Jane"],
    )  # fmt: skip


@pytest.mark.parametrize(
    ("header", "address", "name"),
    [
        (b"jane@example.com", "jane@example.com", None),
        (b"<jane@example.com>", "jane@example.com", None),
        (b"jane@example.com (Jane Doe)", "jane@example.com", "Jane Doe"),
        (b"Doe, Jane <jane@example.com>", "jane@example.com", "Doe, Jane"),
        (b"Jane Q.\r\n Doe <jane@example.com>", "jane@example.com", "Jane Q. Doe"),
        (b'"boss@example.org" <jane@example.com>', "jane@example.com", "boss@example.org"),
        (b"boss@example.org <jane@example.com>", "jane@example.com", "boss@example.org"),
        (b"=?utf-8?q?<boss@example.org>?= <jane@example.com>", "jane@example.com", "<boss@example.org>"),
        (b"=?utf-8?q?Ren=C3=A9_<rene@example.com>?=", "rene@example.com", "René"),
        (b"Ren\xe9 <rene@example.com>", "rene@example.com", "René"),
        (b"jane at example.com (Jane)", "jane@example.com", "Jane"),
        (b"Mail Delivery System", None, "Mail Delivery System"),
        (b'"Jane \\"J\\" Doe" <jane@example.com>', "jane@example.com", 'Jane "J" Doe'),
        (b'"Jane <jane@example.com>', "jane@example.com", "Jane"),
        (b'"jane doe"@example.com', '"jane doe"@example.com', None),
        (b"jane@[IPv6:::1] (Jane (home))", "jane@[IPv6:::1]", "Jane (home)"),
        (b"MAILER-DAEMON <>", None, "MAILER-DAEMON"),
        (b"Cron <root>", "root", "Cron"),
        (b"", None, None),
    ],
)
def test_sender_is_split_into_address_and_name(header: bytes, address: str | None, name: str | None) -> None:
    mail = parse_contents(b"From: " + header + b"\nSubject: x\n\n")
    assert (mail.sender, mail.sender_name) == (address, name)


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        (b"(c):", []),
        (b"undisclosed-recipients:;", []),
        (b"root", ["root"]),
        (b"a@x.org; B <b@x.org>;", ["a@x.org", "b@x.org"]),
        (b"a@x.org,,\n\tb@x.org\nTO: c@x.org", ["a@x.org", "b@x.org", "c@x.org"]),
        (b'"a, <b@x.org>" <c@x.org>', ["c@x.org"]),
        (b"a@x.org <a@x.org>, b@x.org", ["a@x.org", "b@x.org"]),
        (b", ".join(b"u%d@x.org" % n for n in range(1000)), [f"u{n}@x.org" for n in range(1000)]),
    ],
    ids=range(8),
)
def test_recipients_are_bare_addresses(header: bytes, expected: list[str]) -> None:
    assert parse_contents(b"To: " + header + b"\n\n").to == expected


@pytest.mark.parametrize(
    ("label", "data", "text"),
    [
        ("koi8-r", "Привет".encode("koi8-r"), "Привет"),
        ("iso-8859-1", b"\x80 5", "€ 5"),
        ("iso-2022-jp", "日本語".encode("iso-2022-jp"), "日本語"),
        ("utf-16", "été".encode("utf-16"), "été"),
        ("utf-7", b"+AOk-t+AOk- +2AA-", "été ?"),
        ("us-ascii", "été".encode(), "été"),
        ("utf-8", "été".encode("latin-1"), "été"),
        ("utf-8", "été".encode()[:-1], "ét\ufffd"),
        ("no-such-charset", b"\xef\xbb\xbfplain", "plain"),
    ],
)
def test_text_is_decoded_despite_a_wrong_label(label: str, data: bytes, text: str) -> None:
    head = f"Content-Type: text/plain; charset={label}\nContent-Transfer-Encoding: BASE64\n\n"
    assert parse_contents(head.encode() + base64.b64encode(data)).text == text


HTML, NOTE = b"Content-Type: text/html\n\n<p>html", b"Subject: inner\n\nforwarded"
SIGNATURE = b"Content-Type: application/pgp-signature\n\nsigned"
STRUCTURES = {
    "alternative": (multipart("alternative", b"\nplain", multipart("related", HTML)), "plain", []),
    "blank alternative": (multipart("alternative", b"\n ", HTML), "html", []),
    "html with a footer": (multipart("mixed", HTML, b"\nfooter"), "html\nfooter", []),
    "charset of the html": (b'Content-Type: text/html\n\n<meta charset="koi8-r">\xe4\xc1', "Да", []),
    "signed": (multipart("signed", b"\ntext", SIGNATURE), "text", []),
    "inline patch": (
        multipart("mixed", b"\na", b"Content-Type: text/x-diff\nContent-Disposition: inline; filename=p\n\nb"), "a\nb", [],
    ),
    "named text": (
        multipart("mixed", b'Content-Type: text/plain; name="=?utf-8?q?=C3=A9.txt?="\n\nb'), "",
        [attachment("é.txt", "text/plain", b"b")],
    ),
    "inline image": (multipart("related", HTML, b"Content-Type: IMAGE/PNG\n\nx"), "html", [attachment(None, "image/png", b"x")]),
    "inline message": (multipart("mixed", b"\nsee", b"Content-Type: message/rfc822\n\n" + NOTE), "see\nforwarded", []),
    "attached message": (
        multipart("mixed", b"Content-Type: message/rfc822\nContent-Disposition: attachment\n\n" + multipart("related", HTML)), "",
        [attachment(None, "message/rfc822", multipart("related", HTML))],
    ),
    "digest": (multipart("digest", b"\n" + NOTE, b"\n" + NOTE), "forwarded\nforwarded", []),
    "empty part": (multipart("mixed", b"Content-Type: image/png\n"), "", [attachment(None, "image/png", b"")]),
    "truncated": (b"Content-Type: multipart/mixed; boundary=b\n\n--b\nContent-Transfer-Encoding: base64\n\nYWJjZ", "abc", []),
    "footer after base64": (b"Subject: x\nContent-Transfer-Encoding: base64\n\nSGVsbG8=\n-- \nList footer here", "Hello", []),
    "missing boundary": (b"Content-Type: multipart/mixed; boundary=b\n\ntext", "text", []),
    "flowed": (b"Content-Type: text/plain; format=flowed; delsp=yes\n\nrepli \ncation  \nworks\n", "replication works\n", []),
    "no body": (b"Subject: x", "", []),
}  # fmt: skip


@pytest.mark.parametrize(("raw", "text", "attachments"), STRUCTURES.values(), ids=STRUCTURES)
def test_each_part_is_text_or_an_attachment(raw: bytes, text: str, attachments: list[Attachment]) -> None:
    mail = parse_contents(raw)
    assert (mail.text, mail.attachments) == (text, attachments)


@pytest.mark.parametrize(
    ("html", "text"),
    [
        ("<html><head><title>t</title><style>p {}</style><body>a<br>b<script>c<d</script>e", "a\nbe"),
        ("<![if x]>a<![endif]><![unknown]>b<!-- c -->", "ab"),
        ("repli&shy;cation &lt;3 AT&T", "replication <3 AT&T"),
        pytest.param("a" + "<a " * 200_000, "a", id="unterminated tags"),
    ],
)
def test_html_is_reduced_to_visible_text(html: str, text: str) -> None:
    assert html_text(html) == text


@pytest.mark.parametrize("raw", [b"", b"Hello", b"Note: buy milk\n\nsoon", b'{"a": 1}', b"%PDF-1.7\n\xff\0", b"a,b\n1,2\n"])
def test_documents_are_unparsed(raw: bytes) -> None:
    assert parse_contents(raw) == Contents(unparsed="no_headers")


@pytest.mark.parametrize("generator", GENERATORS, ids=lambda generator: generator.__name__)
def test_headers_and_limits_are_those_of_the_importer(generator) -> None:
    rng = random.Random(5)
    for sample in (generator(number, rng) for number in range(1 if generator in HEAVY else 20)):
        mail = parse_contents(sample.raw)
        if sample.reason:
            assert mail == Contents(unparsed=sample.reason)
        else:
            assert (mail.subject, mail.sent_at, mail.message_id) == (sample.subject, sample.sent_at, sample.message_id)


@pytest.mark.integration
@given(st.lists(st.binary(max_size=200), max_size=4), st.text(st.characters(categories=["L", "N"]), min_size=1, max_size=90))
def test_attachments_written_by_the_standard_library_are_recovered(files: list[bytes], text: str) -> None:
    mail = EmailMessage(email.policy.SMTP)
    mail.set_content(text)
    for data in files:
        mail.add_attachment(data, "application", "octet-stream", filename=text)
    parsed = parse_contents(mail.as_bytes())
    assert (parsed.text, parsed.attachments) == (f"{text}\n", [attachment(text, "application/octet-stream", d) for d in files])


PIECES = [
    *b"To: From: References: Content-Type: Content-Disposition: Content-Transfer-Encoding: base64 quoted-printable".split(),
    *b"multipart/mixed message/rfc822 text/html ;boundary=b --b --b-- ;name*=utf-7''+2AA- ;name*0*=%ff ;name= ;charset=".split(),
    *b"utf-16 =?utf-7?q?+2AA-?= =? ?= a@b <![ &#xD800; <!-- : ; , \" < > ( \\ \0 \xff".split(),
    b"\n", b"\r\n", b"\r", b" ", b"\n\n",
]  # fmt: skip


@given(st.lists(st.sampled_from(PIECES), max_size=40).map(b"".join))
def test_any_bytes_give_text_that_arrow_accepts(raw: bytes) -> None:
    mail = parse_contents(b"Subject: x\n" + raw)
    texts = [*mail, *(mail.to or ()), *(mail.references or ()), *(each.name for each in mail.attachments or ())]
    assert mail.unparsed is None
    assert all(text.encode().decode() == text for text in texts if isinstance(text, str))
