"""Conversion of PST and MSG files to MIME.

To test files written by Outlook, copy the `.pst` and `.msg` test documents of the GitHub repositories `apache/tika` and
`rjohnsondev/java-libpst` into a directory, and run:

pytest tests/mail/test_outlook.py --outlook-samples=DIRECTORY
"""

import email
import email.policy
import hashlib
import random
import sys
from datetime import UTC, datetime
from functools import partial
from struct import pack

import pytest

from pfspark.errors import MailError
from pfspark.mail.outlook import conversion, pst_folders, read_msg, read_pst, rtf
from pfspark.mail.outlook.items import STRING8, Tag, Value
from tests.mail.outlook_files import Folder, Message, compound_file, crc, msg_bytes, msg_streams, pst_bytes

SENT = datetime(2009, 3, 2, 10, 15, tzinfo=UTC)
DATA = bytes(range(256)) * 40
SUBJECT = "Отчёт за март " * 8 + "📎"
FILENAME = "Übersicht " * 9 + ".pdf"


def tags(**properties):
    return {Tag[name.upper()]: value for name, value in properties.items()}


def note(*attachments, recipients=(), **properties):
    return Message(tags(**{"message_class": "IPM.Note", "subject": "Orders", **properties}), [*recipients], [*attachments])


def file(name, data=b"data", **properties):
    return tags(**{"attachment_method": 1, "filename": name, "attachment_data": data, **properties})


def uncompressed(document):
    return pack("<II4sI", len(document) + 12, len(document), b"MELA", 0) + document


COMPLETE = note(
    file("logo.png", content_id="logo", mime_type="image/png"),
    file(FILENAME, DATA),
    file("empty.txt", b""),
    note(file("inner.txt"), subject="Inner", body="Inside"),
    recipients=[tags(recipient_type=kind, display_name="Büro, Nord", address=f"r{kind}@example.com") for kind in (1, 2, 3)],
    subject=SUBJECT,
    body="Grüße\r\nFrom June",
    html=b'<img src="cid:logo">',
    submit_time=SENT,
    sender_name='Sales "North"',
    sender_address="/O=EXAMPLE/CN=SALES NORTH",
)


def write(path, message):
    path.write_bytes(msg_bytes(message) if path.suffix == ".msg" else pst_bytes(Folder("Top", [message])))


def read(path):
    return [read_msg(path)] if path.suffix == ".msg" else [item for name in pst_folders(path) for item in read_pst(path, name)]


def convert_file(path, message):
    write(path, message)
    (converted,) = read(path)
    return converted


def parse(converted, problem=None):
    assert problem in converted.problem if problem else converted.problem is None
    message = email.message_from_bytes(converted.raw, policy=email.policy.default)
    assert not any(part.defects for part in message.walk())
    return message


@pytest.fixture(params=["msg", "pst"])
def path(request, tmp_path):
    return tmp_path / f"mail.{request.param}"


@pytest.fixture
def convert(path):
    return partial(convert_file, path)


def test_headers_bodies_and_attachments_are_kept(convert):
    message = parse(convert(COMPLETE))
    assert (message["Subject"], message["Date"].datetime) == (SUBJECT, SENT)
    assert message["From"] == r'"Sales \"North\"" </O=EXAMPLE/CN=SALES+20NORTH@outlook.invalid>'
    assert [message[name] for name in ("To", "Cc", "Bcc")] == [f'"Büro, Nord" <r{n}@example.com>' for n in (1, 2, 3)]
    assert message.get_body(["plain"]).get_content() == "Grüße\nFrom June"
    assert message.get_body(["related"]).get_payload(1)["Content-ID"] == "<logo>"
    files = {part.get_filename(): part.get_content() for part in message.walk() if part.get_filename()}
    assert files == {"logo.png": b"data", FILENAME: DATA, "empty.txt": b"", "inner.txt": b"data"}
    assert message.get_payload(3).get_content()["Subject"] == "Inner"


def test_output_is_stable(convert):
    assert hashlib.sha256(convert(COMPLETE).raw).hexdigest()[:16] == "18daeff82bb8947f"


def test_transport_headers_take_precedence(convert):
    stored = (
        "Microsoft Mail Internet Headers Version 2.0\r\nReceived: from a\r\n\tby b\r\nSubject: Original\r\n"
        "Content-Type: multipart/mixed;\r\n boundary=x\r\n\r\n--x\r\nContent-ID: <part>\r\n"
    )
    message = parse(convert(note(transport_headers=stored, subject="Original", submit_time=SENT, body="Text")))
    assert (message["Received"], message.get_all("Subject"), message["Content-ID"]) == ("from a\tby b", ["Original"], None)
    assert (message["Date"].datetime, message.get_content()) == (SENT, "Text")


def test_line_breaks_in_properties_do_not_add_headers(convert):
    text = "a\r\nX-Added: b"
    message = note(file(text, mime_type=text, content_id=text), subject=text, sender_address=text, message_id=text)
    assert b"\nX-Added" not in convert(message).raw


@pytest.mark.parametrize(
    ("text", "codec", "declared"),
    [
        ("會議記錄", "cp950", {"locale": 0x404}),
        ("ประชุม", "cp874", {"message_code_page": 874}),
        ("Отчёт", "cp1251", {"internet_code_page": 20866}),
        ("会議①", "cp932", {"internet_code_page": 50220}),
        ("Отчёт", "utf-8", {"internet_code_page": 65001}),
        ("précédentes", "cp1252", {"internet_code_page": 65001}),
        ("5 €", "cp1252", {}),
    ],
)
def test_code_pages_of_strings(convert, text, codec, declared):
    value = Value(STRING8, text.encode(codec) + b"\0")
    message = parse(convert(note(file(value), subject=value, body=value, **declared)))
    assert message["Subject"] == message.get_body().get_content() == message.get_payload(1).get_filename() == text


@pytest.mark.parametrize("declared", [{"internet_code_page": 20866}, {}])
def test_code_page_of_html(convert, declared):
    message = parse(convert(note(html="<meta charset=koi8-r>Отчёт".encode("koi8-r"), **declared)))
    assert message.get_content() == "<meta charset=utf-8>Отчёт"


@pytest.mark.parametrize(
    ("page", "html", "expected", "problem"),
    [
        (50220, b"\x1b$B2q-!5D\x1b(B!", "会①議!", None),
        (50221, b"\x1b$By!\x1b(I1\x1b(B\xb2", "纊ｱｲ", None),
        (51932, b"\xb2\xf1\xad\xa1\xb5\xc4", "会①議", None),
        (0, b"<meta charset=iso-2022-jp>\x1b$B-!\x1b(B", "<meta charset=utf-8>①", None),
        (20127, "Łódź".encode(), "Łódź", None),
        (50220, b"\x1b$B2q/!5D\x1b(B", "会\ufffd議", "were replaced"),
        (51932, b"\xb2\xf1\xaf\xa1\xb5\xc4", "会\ufffd議", "were replaced"),
        (1253, "Γειά".encode("cp1253") + b"\xff", "Γειά\ufffd", "were replaced"),
        (65001, "Grüße".encode() + b"\xff", "Grüße\ufffd", "were replaced"),
        (0, "Grüße".encode() + b"\xff", "Grüße\ufffd", "were replaced"),
        (0, b"<meta charset=windows-1253>\xc3\xff", "<meta charset=utf-8>Γ\ufffd", "were replaced"),
        (65001, "Grüße".encode("cp1252"), "Grüße", "was read in code page 1252"),
        (57002, b"\xe4", "ä", "unknown code page 57002"),
    ],
)
def test_invalid_bytes_do_not_garble_html(convert, page, html, expected, problem):
    assert parse(convert(note(html=html, internet_code_page=page)), problem).get_content() == expected


def test_invalid_bytes_do_not_garble_text(convert):
    message = note(body=Value(STRING8, "Grüße".encode() + b"\xff"), internet_code_page=65001)
    assert parse(convert(message), "were replaced").get_content() == "Grüße\ufffd"


def test_rtf_is_kept_with_its_text(convert):
    document = (
        rb"{\rtf1\ansicpg1251{\fonttbl{\f1\fcharset128 Gothic;}}\'c4\'e0\par{\f1\'89\'ef}\u-10179?\u-9010?\{{\pict\bin1 }}}"
    )
    plain, rich = parse(convert(note(rtf=uncompressed(document)))).iter_parts()
    assert (plain.get_content(), rich.get_payload(decode=True)) == ("Да\n会📎{", document)


def test_html_is_extracted_from_rtf(convert):
    document = rb"{\rtf1\fromhtml1{\*\mhtmltag1 <x>}{\*\htmltag1 <p>}\htmlrtf no\htmlrtf0 B\'fcro{\*\htmltag1 </p>}}"
    assert parse(convert(note(rtf=uncompressed(document)))).get_body(["html"]).get_content() == "<p>Büro</p>"


def test_rtf_references_use_the_dictionary_and_can_overlap():
    data = b"\x19" + pack(">H2sHH", 4, b"ab", 213 << 4 | 2, 219 << 4)
    assert rtf.decompress(pack("<II4sI", len(data) + 12, 12, b"LZFu", crc(data)) + data) == rb"{\rtf1ababab"


def test_signed_content_is_unchanged(convert):
    signed = b"Content-Type: multipart/signed; boundary=x\r\n\r\n--x\r\n\r\nText\r\n--x--\r\n"
    converted = convert(note(file("smime.p7m", signed, mime_type="multipart/signed"), message_class="IPM.Note.SMIME"))
    assert parse(converted).get_content_type() == "multipart/signed" and converted.raw.endswith(signed)


@pytest.mark.parametrize(
    ("last_byte", "properties", "declared", "expected"),
    [
        (2, {}, "", "signed-data"),
        (3, {}, "", "enveloped-data"),
        (2, {}, '; smime-type="certs-only"', "certs-only"),
        (2, {"transport_headers": "Content-Type: application/pkcs7-mime;\r\n smime-type=signed-receipt"}, "", "signed-receipt"),
        (9, {}, "", None),
    ],
)
def test_smime_type(convert, last_byte, properties, declared, expected):
    content = bytes.fromhex("308006092a864886f70d0107") + bytes([last_byte])
    attachment = file("smime.p7m", content, mime_type=f"application/pkcs7-mime{declared}")
    message = parse(convert(note(attachment, message_class="IPM.Note.SMIME", **properties)))
    assert (message.get_param("smime-type"), message.get_content()) == (expected, content)


@pytest.mark.parametrize("subtype", ["delivery-status", "disposition-notification", "feedback-report"])
@pytest.mark.parametrize(
    ("properties", "is_report"),
    [
        ({"message_class": "REPORT.IPM.Note.NDR"}, True),
        ({"transport_headers": "Content-Type: multipart/report"}, True),
        ({}, False),
    ],
)
def test_reports_keep_their_types(convert, subtype, properties, is_report):
    status = b"Reporting-MTA: dns;hub.example.org\r\n\r\nStatus: 5.1.1\r\n"
    converted = convert(note(file("", status, mime_type=f"message/{subtype}"), note(), **properties))
    message = parse(converted)
    expected = ("multipart/report", subtype) if is_report else ("multipart/mixed", None)
    assert (message.get_content_type(), message.get_param("report-type")) == expected and status in converted.raw
    assert [part.get_content_type() for part in message.iter_parts()] == ["text/plain", f"message/{subtype}", "message/rfc822"]


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        ("message/delivery-status", "application/octet-stream"),
        ('Text/Calendar; name=x; method=REQUEST; charset="utf-8"', 'text/calendar; method="REQUEST"; charset="utf-8"'),
    ],
)
def test_media_type_of_a_file(convert, declared, expected):
    assert parse(convert(note(file("a", mime_type=declared)))).get_payload(1)["Content-Type"] == expected


@pytest.mark.parametrize("kind", ["IPM.Post", "ipm.post.Custom", "IPM.Document.txtfile", "REPORT.IPM.Note.NDR"])
def test_posts_documents_and_reports_are_mail(convert, kind):
    assert parse(convert(note(file("a.txt"), message_class=kind))).get_payload(1).get_content() == b"data"


@pytest.mark.parametrize(
    ("kind", "added"), [("IPM.Contact", ["text/vcard"]), ("IPM.Task.Custom", ["text/calendar"]), ("IPM.Poster", [])]
)
@pytest.mark.parametrize("is_attached", [False, True])
def test_every_class_keeps_its_subject_body_and_attachments(convert, kind, added, is_attached):
    item = note(file("a.bin"), message_class=kind, body="Text", message_flags=8)
    converted = convert(note(item) if is_attached else item)
    message = parse(converted).get_payload(1).get_content() if is_attached else parse(converted)
    assert (message["Subject"], message["X-Outlook-Message-Class"], message.get_body().get_content()) == ("Orders", kind, "Text")
    assert [part.get_content_type() for part in message.iter_attachments()] == [*added, "application/octet-stream"]
    assert not converted.delivery.flags  # only mail is a draft


def test_a_contact_without_a_subject_is_named(convert):
    assert parse(convert(note(message_class="IPM.Contact", subject="", display_name="Ida Brook")))["Subject"] == "Ida Brook"


def test_fields_count_towards_the_size_limit(convert, monkeypatch):
    monkeypatch.setattr(conversion, "CONTENT_BYTES", 1000)
    message = parse(convert(note(file("a"), message_class="IPM.Contact", display_name="a" * 1000)), "fields omitted: too large")
    assert [part.get_filename() for part in message.iter_attachments()] == ["a"]


@pytest.mark.parametrize(
    ("message", "problem"),
    [
        (note(file("a.doc", attachment_method=2)), "('a.doc') omitted: it is a link"),
        (note(rtf=b"broken"), "RTF body omitted"),
        (note(message_class="IPM.Schedule.Meeting.Request"), "meeting fields omitted"),
        (note(body=Value(STRING8, b"\xff"), message_code_page=57002), "code page 57002"),
    ],
)
def test_partial_loss_is_reported(convert, message, problem):
    assert parse(convert(message), problem)["Subject"] == "Orders"


def test_attachments_share_the_size_limit(convert, monkeypatch):
    monkeypatch.setattr(conversion, "CONTENT_BYTES", len(DATA) + 1000)
    message = parse(convert(note(file("a", DATA), file("b", DATA), file("c"))), "('b') omitted: too large")
    assert [part.get_filename() for part in message.iter_attachments()] == ["a", "c"]


def test_nesting_is_limited(convert):
    message = note()
    for _ in range(30):
        message = note(message)
    parse(convert(message), "nested more than")


def test_pst_folders(tmp_path):
    path = tmp_path / "mail.pst"
    top = Folder("Top", [note()], [Folder("Sales", [note()], [Folder("24/7")]), Folder("Sales", [note()])])
    path.write_bytes(
        pst_bytes(
            top,
            Folder("Views", [note(message_class="IPM.Microsoft.WunderBar.Link")]),
            Folder("Recoverable", folders=[Folder("Purges", [note(message_class="IPM.Contact")])]),
        )
    )
    assert [(folder, [item.position for item in read_pst(path, folder) if item.raw]) for folder in pst_folders(path)] == [
        ((), [0]),
        (("Sales",), [0, 1]),
        (("Sales", "24/7"), []),
        (("Recoverable",), []),
        (("Recoverable", "Purges"), [0]),
    ]


def test_a_damaged_pst_item_does_not_hide_the_next(tmp_path):
    path = tmp_path / "mail.pst"
    path.write_bytes(pst_bytes(Folder("Top", [note(html=b"first"), note(subject="Second")])).replace(b"first", b"wrong"))
    items = read(path)
    assert parse(items[1])["Subject"] == "Second" and any("damaged" in (item.problem or "") for item in items)


def test_any_absent_stream_is_reported_and_costs_only_its_own_content(tmp_path):
    recipients = [tags(address=f"r{n}@example.com") for n in (1, 2)]
    attachment = file("a.txt", mime_type="text/plain", content_id="cid", content_location="here")
    message = note(attachment, recipients=recipients, body="Text", sender_address="ida@example.org", transport_headers="X-A: b")
    contents = [b"Orders", b"IPM.Note", b"Text", b"ida@example.org", b"X-A: b", b"r1@", b"r2@", b"<cid>", b"here", b"a.txt"]
    streams, path = msg_streams(message), tmp_path / "mail.msg"
    for storage in streams, streams["__recip_version1.0_#00000000"], streams["__attach_version1.0_#00000000"]:
        for name in [name for name in storage if name.startswith("__substg") and "3701" not in name]:
            content = storage.pop(name)
            path.write_bytes(compound_file(streams))
            storage[name] = content
            converted = read_msg(path)
            assert parse(converted, "omitted").get_payload(1).get_payload(decode=True) == b"data"
            assert all(
                text in converted.raw for text in contents if text.strip(b"<>").decode() not in content.decode("utf-16-le")
            )


def test_a_damaged_recipient_does_not_hide_the_next(tmp_path):
    streams, path = msg_streams(COMPLETE), tmp_path / "mail.msg"
    del streams["__recip_version1.0_#00000000"]["__properties_version1.0"]
    path.write_bytes(compound_file(streams))
    assert "r2@example.com" in parse(read_msg(path), "recipients omitted")["Cc"]


def test_attached_items_are_not_confused_by_their_ids(tmp_path):
    path, inner = tmp_path / "mail.pst", [note(subject=f"Inner {n}") for n in range(3)]
    other = note(subject="Private")
    inner[0].pst_id = inner[1].pst_id = 0x400004
    inner[2].pst_id = other.pst_id = 0x400024
    path.write_bytes(pst_bytes(Folder("Top", [note(*inner)], [Folder("Other", [other])])))
    message = parse(read(path)[0], "attachment 3 ('') omitted: the attached item has the ID of another item")
    assert [part.get_content()["Subject"] for part in message.iter_attachments()] == ["Inner 0", "Inner 1"]


def test_other_office_files_are_reported(tmp_path):
    path = tmp_path / "letter.msg"
    path.write_bytes(compound_file({"WordDocument": b"text"}))
    assert "no Outlook message" in read_msg(path).problem


@pytest.mark.integration
def test_random_damage_gives_a_result_or_a_mail_error(path, request):
    write(path, COMPLETE)
    original, expected, generator = path.read_bytes(), read(path), random.Random(request.config.getoption("--seed"))
    used = [offset for offset, byte in enumerate(original) if byte]
    for case in range(200):
        data = bytearray(original if case % 10 else original[: generator.randrange(1, len(original))])
        data[generator.choice(used) % len(data)] = generator.randrange(256)
        damaged = path.with_stem(str(case))
        damaged.write_bytes(data)
        try:
            items = read(damaged)
        except MailError:
            continue
        assert items and all(item.raw or item.problem for item in items)
        if path.suffix == ".pst":  # MSG files have no checksums
            assert items == expected or any(item.problem for item in items)


def test_missing_extra_gives_an_install_hint(path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pypff", None)
    with pytest.raises(MailError, match=r"pip install '\.\[outlook\]'"):
        read(path)


def test_public_samples(request):
    directory = request.config.getoption("--outlook-samples")
    if directory is None:
        pytest.skip("requires --outlook-samples")
    counts = {"testPST.pst": 7, "testPST_variousBodyTypes.pst": 4, "dist-list.pst": 3, "testMSG_Post.msg": 1}
    paths = [*directory.glob("*.pst"), *directory.glob("*.msg")]
    assert paths
    for path in paths:
        items = read(path)
        messages = [parse(item, item.problem) for item in items]
        assert items == read(path) and counts.get(path.name, len(messages)) == len(messages)
