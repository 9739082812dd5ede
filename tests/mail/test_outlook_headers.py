"""Subjects, addresses, threading and flags of converted Outlook items."""

from datetime import UTC, datetime
from functools import partial
from struct import pack

import pytest

from pfspark.mail.delivery import Delivery
from pfspark.mail.outlook.items import STRING8, Tag, Value
from pfspark.mail.outlook.pim.keys import CATEGORIES
from tests.mail.outlook_files import Message
from tests.mail.test_outlook import SENT, convert_file, note, parse, tags

IDA, TOM = "/O=EXAMPLE/CN=IDA", "/O=EXAMPLE/CN=TOM"
CREATOR_NAME, CREATOR_ADDRESS, CREATOR_ENTRY, CREATOR_SMTP = 0x3FF8, 0x4023, 0x3FF9, 0x5D0A
AUTHOR_ENTRY, AUTHOR_KEY, RECIPIENT_ENTRY, RECIPIENT_KEY = 0x0041, 0x003B, 0x0FFF, 0x300B


@pytest.fixture(params=["msg", "pst"])
def convert(request, tmp_path):
    return partial(convert_file, tmp_path / f"mail.{request.param}")


def one_off(name, address, codec="utf-16-le"):
    flags = 0x8001 if codec == "utf-16-le" else 1
    return (
        bytes.fromhex("00000000812b1fa4bea310199d6e00dd010f5402")
        + pack("<HH", 0, flags)
        + f"{name}\0SMTP\0{address}\0".encode(codec)
    )


def directory_entry(address):
    return bytes.fromhex("00000000dca740c8c042101ab4b908002b2fe1820100000000000000") + address.encode() + b"\0"


def entry_list(*entries):
    data = b"".join(pack("<I", len(entry)) + entry + bytes(-len(entry) % 4) for entry in entries)
    return pack("<II", len(entries), len(data)) + data


@pytest.mark.parametrize("subject", ["Case 4711 closed", "Büro", ""])
def test_edited_subject_replaces_the_stored_one(convert, subject):
    stored = "  =?iso-8859-1?q?B=FCro?=\r\n\thelp "
    converted = convert(note(subject=subject, transport_headers=f"To: a@example.org\r\nSUBJECT:{stored}\r\n"))
    assert parse(converted).get_all("Subject", [""]) == [subject]
    assert converted.raw.startswith(f"X-Original-Subject:{stored}\n".replace("\r", "").encode())


@pytest.mark.parametrize(
    ("stored", "subject"),
    [
        ("=?iso-8859-1?q?B=FCro?=\r\n\t Nord", "Büro Nord "),
        ("RE: Orders", "\x01\x05RE: Orders"),
        ("=?utf-8?b?5Lya6K2w?= 2", Value(STRING8, b"?? 2")),
        ("word " * 60, ("word " * 60)[:252] + "..."),
        ("Orders", None),
    ],
)
def test_subject_that_outlook_only_normalized_is_not_edited(convert, stored, subject):
    message = note(subject=subject, transport_headers=f"Subject: {stored}\r\n")
    if subject is None:
        del message.properties[Tag.SUBJECT]
    raw = convert(message).raw
    assert raw.startswith(f"Subject: {stored}\n".replace("\r", "").encode()) and raw.count(b"Subject:") == 1


@pytest.mark.parametrize(("level", "expected"), [(0, None), (1, "Personal"), (2, "Private"), (3, "Company-Confidential")])
def test_sensitivity_and_threading(convert, level, expected):
    message = parse(convert(note(sensitivity=level, conversation_topic="Büro", conversation_index=b"\x01\xff\xfe")))
    assert (message["Sensitivity"], message["Thread-Topic"], message["Thread-Index"]) == (expected, "Büro", "Af/+")


def test_reply_recipients(convert):
    entries = entry_list(one_off("Büro", "b@example.org", "cp1252"), one_off("Pay", "p@example.org"), directory_entry(IDA))
    message = note(reply_entries=entries, reply_names="Büro; Pay; Ida", sender_address=IDA, sender_smtp_address="i@example.org")
    assert parse(convert(message))["Reply-To"] == "Büro <b@example.org>, Pay <p@example.org>, Ida <i@example.org>"


def test_damaged_reply_list_falls_back_to_the_names(convert):
    message = note(reply_entries=entry_list(one_off("Pay", "p@example.org"))[:30], reply_names="p@example.org")
    assert parse(convert(message), "reply addresses omitted")["Reply-To"] == "p@example.org"


@pytest.mark.parametrize(
    ("properties", "expected"),
    [
        ({AUTHOR_ENTRY: one_off("Ida", "ida@example.org")}, "ida@example.org"),
        ({AUTHOR_KEY: b"SMTP:IDA@EXAMPLE.ORG\0"}, "ida@example.org"),
        (tags(author_smtp_address=IDA, author_address="'ida@example.org'"), "ida@example.org"),
        (tags(author_name="ida@example.org"), "ida@example.org"),
        (tags(sender_address=IDA.lower(), sender_smtp_address="ida@example.org"), "ida@example.org"),
        ({CREATOR_ADDRESS: IDA, CREATOR_SMTP: "ida@example.org"}, "ida@example.org"),
        ({CREATOR_ENTRY: directory_entry(IDA), CREATOR_SMTP: "ida@example.org"}, "ida@example.org"),
        ({CREATOR_NAME: "Ida", CREATOR_SMTP: "ida@example.org"}, "ida@example.org"),
        ({CREATOR_NAME: "Ida", CREATOR_ADDRESS: TOM, CREATOR_SMTP: "tom@example.org"}, f"{IDA}@outlook.invalid"),
        ({CREATOR_SMTP: "tom@example.org"}, f"{IDA}@outlook.invalid"),
        (tags(sender_name="Tom", sender_address=TOM, sender_smtp_address="tom@example.org"), f"{IDA}@outlook.invalid"),
        (tags(author_address=f"{IDA}@NORTH"), f"{IDA}+40NORTH@outlook.invalid"),
    ],
)
def test_author_has_only_an_address_of_the_same_person(convert, properties, expected):
    message = note(author_name="Ida", author_address=IDA)
    message.properties |= properties
    assert parse(convert(message))["From"].addresses[0].addr_spec == expected


@pytest.mark.parametrize(
    "properties",
    [{RECIPIENT_ENTRY: one_off("Tom", "tom@example.org")}, {RECIPIENT_KEY: b"SMTP:TOM@EXAMPLE.ORG\0"}, tags(address=TOM)],
)
def test_smtp_address_of_a_recipient(convert, properties):
    message = note(recipients=[{Tag.DISPLAY_NAME: "Tom", **properties}])
    message.properties |= {0x0076: TOM, 0x5D07: "tom@example.org"}  # received by
    assert parse(convert(message))["To"] == "Tom <tom@example.org>"


def test_stored_mailboxes_without_an_address_are_completed(convert):
    people = [("Vale, Tom", "tom"), ("Sales", "north"), ("Sales", "south"), ("Desk", "desk")]
    message = note(
        recipients=[tags(display_name=name, smtp_address=f"{local}@example.org") for name, local in people],
        transport_headers=f'From: Ida <{IDA}>\r\nTO: "Vale, Tom",\r\n\tSales, Desk <old@example.org>\r\n',
        sender_name="Ida",
        sender_address=IDA,
        sender_smtp_address="ida@example.org",
    )
    expected = b'From: "Ida" <ida@example.org>\nTO: "Vale, Tom" <tom@example.org>,\n\tSales, Desk <old@example.org>\n'
    assert convert(message).raw.startswith(expected)


@pytest.mark.parametrize(
    ("properties", "flags"),
    [
        (tags(message_flags=0x11), {"seen"}),
        (tags(message_flags=0x8), {"draft"}),
        (tags(last_verb=103, flag_status=2), {"answered", "flagged"}),
        (tags(icon=0x105), {"answered"}),
        (tags(message_status=0x200), {"answered"}),
        (tags(last_verb=104, flag_status=1), set()),
    ],
)
def test_flags_and_categories_are_kept_beside_the_message(convert, properties, flags):
    plain = note(delivery_time=SENT)
    marked = convert(Message({**plain.properties, **properties, CATEGORIES: ["Paid", "Büro, Nord", "", "Paid"]}))
    assert (marked.delivery, marked.raw) == (Delivery(SENT, frozenset(flags), ("Paid", "Büro, Nord")), convert(plain).raw)


def test_implausible_delivery_time_is_absent(convert):
    assert convert(note(delivery_time=datetime(1899, 12, 30, tzinfo=UTC))).delivery == Delivery()
