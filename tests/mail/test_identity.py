"""A message is imported once, whatever transported or converted it and whichever release imported it."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest

from pfspark.mail import rows
from pfspark.mail.identity import identify
from pfspark.mail.outlook import parts, read_msg
from pfspark.mail.outlook.items import STRING8, Tag, Value
from tests.mail.outlook_files import Folder, Message, msg_bytes, pst_bytes

pytestmark = pytest.mark.data_loss

GOLDEN = Path(__file__).parents[1] / "golden" / "outlook"
"""`ITEMS` as b9fe019 converted them. Importing these files gives the edit IDs and bodies that it stored."""
LINE = b"From a@example.com Mon Jan  5 08:00:00 2026\n"
MAIL = b"Subject: x\nMessage-ID: <1@example.com>\n\ntext\n"
CRLF = MAIL.replace(b"\n", b"\r\n")
SENT = {Tag.MESSAGE_CLASS: "IPM.Note", Tag.SUBMIT_TIME: datetime(2009, 3, 2, 9, 15, tzinfo=UTC), Tag.BODY: "Text"}
HEADERS = "Subject: help\r\nDate: Mon, 2 Mar 2009 4:05 PM +0100\r\n"
REPORT = {Tag.FILENAME: "details.txt", Tag.MIME_TYPE: "message/delivery-status", Tag.ATTACHMENT_DATA: b"Reporting-MTA: dns; a\n"}
ITEMS = {
    "edited": Message({**SENT, Tag.SUBJECT: "Closed", Tag.TRANSPORT_HEADERS: HEADERS + "Message-ID: <2@example.com>\r\n"}),
    "edited-without-id": Message({**SENT, Tag.SUBJECT: "Closed", Tag.TRANSPORT_HEADERS: HEADERS}),
    "post": Message({**SENT, Tag.MESSAGE_CLASS: "IPM.Post", Tag.SUBJECT: "Prices", 0x0036: 3, 0x0070: "Prices"}),
    "file": Message({**SENT, Tag.SUBJECT: "Prices"}, attachments=[{Tag.FILENAME: "a.bin", Tag.ATTACHMENT_DATA: b"\0\1"}]),
    "report": Message({**SENT, Tag.MESSAGE_CLASS: "REPORT.IPM.Note.NDR", Tag.SUBJECT: "Undeliverable"}, attachments=[REPORT]),
    "garbled": Message({**SENT, Tag.BODY: "", Tag.INTERNET_CODE_PAGE: 65001, Tag.HTML: "<p>Grüße".encode() + b"\xff"}),
    "was-blank": Message({**SENT, Tag.SUBJECT: "Named", Tag.TRANSPORT_HEADERS: "Subject: \r\nMessage-ID: <3@example.com>\r\n"}),
    "nec-euc": Message({**SENT, Tag.MESSAGE_CODE_PAGE: 51932, Tag.BODY: Value(STRING8, b"a \xb2\xf1\xad\xa1\xb5\xc4 b")}),
    "nec-jis": Message({**SENT, Tag.MESSAGE_CODE_PAGE: 50220, Tag.BODY: Value(STRING8, b"c \x1b$B2q-!5D\x1b(B d")}),
    "nec-html": Message({**SENT, Tag.BODY: "", Tag.INTERNET_CODE_PAGE: 50220, Tag.HTML: b"<p>e \x1b$B2q-!5D\x1b(B f"}),
    "meeting": Message(
        {**SENT, Tag.MESSAGE_CLASS: "IPM.Schedule.Meeting.Request", Tag.SUBJECT: "Review", 0x0060: SENT[Tag.SUBMIT_TIME]}
    ),
}


def posted(lake, directory: Path, files: dict[str, bytes]) -> int:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for name, content in files.items():
        (directory / name).write_bytes(content)
    counts = lake.import_mail(sorted(directory.iterdir()), "A", "/F")
    assert counts["unkept"] == 0
    return counts["posted"]


def msg_files(items: dict[str, Message]) -> dict[str, bytes]:
    return {f"{name}.msg": msg_bytes(item) for name, item in items.items()}


@pytest.mark.parametrize(
    "variant",
    [
        CRLF,
        MAIL.replace(b"\n", b"\r\r\n"),
        b"X-TUID: 0123456789ab\r\n" + CRLF,
        b"X-OfflineIMAP: 1-2\n" + MAIL,
        CRLF[:-1],
        MAIL[:-1],
        MAIL.replace(b"\n", b"\r"),
        MAIL.replace(b"text", b"te\rxt"),
    ],
)
def test_transport_differences_do_not_change_the_identity(variant):
    assert identify(variant) == identify(MAIL)


def test_content_differences_change_the_identity():
    variants = [MAIL, MAIL + b"X-TUID: 1\n", MAIL + b"\n", MAIL.replace(b"text", b"te\0xt")]
    assert len(set(map(identify, variants))) == len(variants)


def test_stored_bytes_are_those_of_the_first_import(lake, tmp_path):
    assert posted(lake, tmp_path / "in", {"1.eml": b"X-TUID: a\r\n" + CRLF}) == 1
    assert posted(lake, tmp_path / "in", {"1.eml": b"X-TUID: b\n" + MAIL}) == 0
    assert lake._context.tables.driver.arrow("content")["body"].to_pylist() == [b"X-TUID: a\r\n" + CRLF]


@pytest.mark.integration
def test_copies_that_an_earlier_identity_told_apart_are_all_known(lake, tmp_path, monkeypatch):
    box = b"".join(LINE + message + b"\n" for message in (CRLF, MAIL, b"X-TUID: a\n" + MAIL))
    with monkeypatch.context() as patch:
        patch.setattr(rows, "canonical", lambda raw, envelope: (raw, False))
        assert posted(lake, tmp_path / "in", {"box": box}) == 3
    assert posted(lake, tmp_path / "in", {"box": box}) == 0
    assert posted(lake, tmp_path / "in", {"box": box.replace(b"TUID: a", b"TUID: b")}) == 0
    assert [posted(lake, tmp_path / "in", {"box": box + LINE + MAIL}) for _ in range(2)] == [1, 0]


@pytest.mark.integration
def test_outlook_items_that_an_earlier_release_converted_are_known(lake, tmp_path):
    assert posted(lake, tmp_path / "in", {file.name: file.read_bytes() for file in GOLDEN.iterdir()}) == len(ITEMS)
    assert posted(lake, tmp_path / "in", msg_files(ITEMS)) == 0
    assert posted(lake, tmp_path / "in", {"all.pst": pst_bytes(Folder("Top", list(ITEMS.values())))}) == 0
    similar = {
        "text": Message({**ITEMS["post"].properties, Tag.BODY: "Other"}),
        "file": Message(ITEMS["file"].properties, attachments=[{Tag.FILENAME: "a.bin", Tag.ATTACHMENT_DATA: b"\0\2"}]),
    }
    assert posted(lake, tmp_path / "in", msg_files(similar)) == 2


@pytest.mark.integration
def test_outlook_item_is_known_after_the_conversion_changes_and_as_its_own_export(lake, tmp_path, monkeypatch):
    assert posted(lake, tmp_path / "msg", msg_files(ITEMS)) == len(ITEMS)
    exports = {f"{file.stem}.eml": read_msg(file).raw for file in (tmp_path / "msg").iterdir()}
    assert posted(lake, tmp_path / "in", exports) == 0
    monkeypatch.setattr(parts, "text", lambda subtype, content: b"\nconverted differently\n")
    assert posted(lake, tmp_path / "in", msg_files(ITEMS)) == 0
    renamed = Message({**ITEMS["edited"].properties, Tag.SUBJECT: "Reopened"})
    assert posted(lake, tmp_path / "in", msg_files({"renamed": renamed})) == 1


def test_outlook_identity_is_fixed_and_covers_fields_but_not_state(tmp_path):
    def identity(properties: dict) -> str:
        (tmp_path / "item.msg").write_bytes(msg_bytes(Message(properties)))
        return read_msg(tmp_path / "item.msg").identity

    contact = {**SENT, Tag.MESSAGE_CLASS: "IPM.Contact", Tag.SUBJECT: "Help desk", 0x3A08: "100"}
    # Stored edit IDs contain this value.
    assert identity(contact) == "outlook-5b4bcc586d9fb4d06e23a67d7290ca7df8edb9611cc6f699955cdeaa94541a24"
    assert identity({**contact, 0x0E07: 1, 0x1090: 2, Tag.CREATION_TIME: datetime.now(UTC)}) == identity(contact)
    assert identity({**contact, 0x3A08: "101"}) != identity(contact)
