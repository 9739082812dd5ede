"""A fingerprint tells edited items apart, but not the conversions of one item by different releases."""

import pytest

from pfspark.mail.outlook import parts, read_msg
from pfspark.mail.outlook.fingerprint import describe, is_conversion
from pfspark.mail.outlook.items import STRING8, Tag, Value
from tests.mail.outlook_files import Message, msg_bytes

POST = {Tag.MESSAGE_CLASS: "IPM.Post", Tag.SUBJECT: "Plan", Tag.INTERNET_CODE_PAGE: 65001}


@pytest.fixture
def convert(tmp_path):
    def convert(properties, attachments=()):
        (tmp_path / "item.msg").write_bytes(msg_bytes(Message({**POST, **properties}, attachments=[*attachments])))
        return read_msg(tmp_path / "item.msg").raw

    return convert


@pytest.mark.parametrize(
    ("kind", "tag", "before", "after"),
    [
        ("IPM.Post", Tag.BODY, "Встреча в понедельник", "Встреча в воскресенье"),
        ("IPM.Post", Tag.BODY, "会議は月曜日", "会議は火曜日"),
        ("IPM.Post", Tag.BODY, "Balance 1.50", "Balance -150"),
        ("IPM.Post", Tag.HTML, "<p>Grüße, bis Montag".encode(), "<p>Grüße, bis Freitag".encode()),
        ("IPM.Post", Tag.HTML, "<p>Встреча в понедельник".encode(), "<p>Встреча отменена".encode()),
        ("IPM.Contact", 0x3A08, "100", "101"),
    ],
)
def test_edit_changes_the_fingerprint(convert, kind, tag, before, after):
    assert len({describe(convert({Tag.MESSAGE_CLASS: kind, tag: value})) for value in (before, after)}) == 2


@pytest.mark.parametrize(
    ("subtype", "page", "data", "misread_as"),
    [
        ("plain", 65001, "Grüße aus Köln".encode() + b"\xff", "cp1252"),
        ("plain", 65001, "Иван привет x".encode() + b"\xd0", "cp1251"),
        ("html", 65001, "<p>Grüße aus Köln".encode() + b"\xff</p>", "cp1252"),
        ("html", 932, "<p>テスト abc ソ</p>".encode("cp932") + b"\x81<b>", "cp1252"),
        ("html", 50220, "<p>テスト 実 abc ".encode("iso2022_jp") + b"\x1b$B-!\x1b(B</p>", "utf-8"),
    ],
)
def test_body_that_an_earlier_release_garbled_has_the_same_fingerprint(convert, subtype, page, data, misread_as):
    body = {Tag.HTML: data} if subtype == "html" else {Tag.BODY: Value(STRING8, data)}
    current = convert({Tag.INTERNET_CODE_PAGE: page, **body})
    earlier = current.partition(b"Content-Type")[0] + parts.text(subtype, data.decode(misread_as, "replace"))
    assert earlier != current
    assert describe(earlier) == describe(current)


@pytest.mark.parametrize("attachments", [[], [{Tag.FILENAME: "a.bin", Tag.ATTACHMENT_DATA: b"1"}]])
def test_item_without_a_class_is_a_conversion(convert, attachments):
    assert is_conversion(convert({Tag.MESSAGE_CLASS: ""}, attachments))
    assert not is_conversion(b"Subject: Plan\n\nX-Outlook-Message-Class: IPM.Note\n")
