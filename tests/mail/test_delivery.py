"""Read arrival times, flags and keywords from mail files, and export them."""

import gzip
import mailbox
import plistlib
from datetime import UTC, datetime

import pytest

from pfspark import Lake
from pfspark.mail import rows
from pfspark.mail.delivery import Delivery
from pfspark.mail.files import Kind, Source
from pfspark.mail.maildir import write_maildir
from pfspark.mail.mime import Reason
from pfspark.mail.writing import Message, write_eml, write_mbox
from tests.support.mail_generator import find

SENT, RECEIVED, FILED = (datetime(2009, 3, 2, hour, 5, tzinfo=UTC) for hour in (14, 15, 16))
MAIL = b"Subject: Order\nDate: Mon, 2 Mar 2009 15:05:00 +0100\n\nText\n"
HOPS = b"Received: from a (b; c)\n\tby d; Mon, 2 Mar 2009 07:05:00 -0800 (PST)\nReceived: by a; 2 Mar 2009 14:06:00 -0000\n"
ENVELOPE = b"From ida@example.org Mon Mar  2 16:05:00 2009\n"
SECONDS = int(FILED.timestamp())


def parsed(sources):
    ranges = rows.as_arrow(rows.split_ranges(sources, 100), rows.RANGE_SCHEMA)
    return [row for batch in rows.parse([ranges], rows.BATCH_BYTES) for row in batch.to_pylist()]


def read(path, content, kind=Kind.EML):
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content)
    return parsed([Source(str(path), kind, len(content), gzipped=path.suffix == ".gz")])


def marked(flags="", *keywords, at=None):
    return Delivery(at, frozenset(flags.split()), keywords)


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        (ENVELOPE + HOPS, RECEIVED),
        (ENVELOPE + b"Received: by a; 2 Mar 2009 15:05:00 +0000 (b; c)\n", RECEIVED),
        (ENVELOPE + b"Received: by a; 2 Mar 2009 15:05:00 (IST; c)\n", FILED),
        (ENVELOPE + b"Received: by a; 1 Jan 1970 00:03:00 +0000\n", FILED),
        (ENVELOPE + b"Received: by a\n" + HOPS, FILED),
        (b"\xef\xbb\xbf\r\nFrom - Mon Mar 02 16:05:00 2009\r\n", FILED),
        (b"From 1@xxx Mon Mar 02 17:05:00 +0100 2009\n", FILED),
        (b"From ida at example.org  Mon Mar  2 16:05:00 2009\n", FILED),
        (b'From "Ida B"@example.org Mon Mar  2 11:05 EST 2009 remote from hub\n', FILED),
        (b"From  Mon Mar  2 16:05:00 2009\n", FILED),
        (b"From ida Mon Mar  2 16:05:00 IST 2009\n", None),
        (b"From MAILER-DAEMON Thu Jan  1 01:00:00 1970\n", None),
        (b"From - Mon Jan  1 00:00:00 2001\n", None),
        (b"From 0123abc Mon Sep 17 00:00:00 2001\n", None),
        (b"From ida\n", None),
    ],
)
def test_arrival_time_in_mbox(tmp_path, start, expected):
    [row] = read(tmp_path / "box", start + MAIL, Kind.MBOX)
    assert Delivery.of(row).received_at == expected


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ("Status: RO\nX-Status: AFT\nX-Keywords: Paid $Junk   ", marked("seen answered flagged draft", "$Junk", "Paid")),
        ("Status: O\nX-Keywords: To do,\\Starred\nX-Label: Key account", marked("flagged", "Key account", "To do")),
        ("Status: RESOLVED\nX-Status: FAILED\nX-Mozilla-Status: none", marked()),
        ("X-Mozilla-Status: 1007\nX-Mozilla-Keys: $label1 b   ", marked("seen answered flagged", "$Forwarded", "$label1", "b")),
        ("X-Mozilla-Status: 0000\nX-Mozilla-Keys:     \nStatus: RO", marked()),
        ("X-Evolution: 0000002a-0019", marked("seen answered flagged")),
        ('X-Gmail-Labels: Inbox,Starred,"a, b",Key\n account', marked("seen flagged", "Inbox", "Key account", "a, b")),
        ("X-Gmail-Labels: Opened,Unread,Drafts", marked("draft")),
        ("X-Gmail-Labels: =?UTF-8?Q?Ungelesen,B=C3=BCro?=", marked("", "Büro", "Ungelesen")),
        ('X-GM-Labels: "\\\\Starred" "To do" Paid', marked("flagged", "Paid", "To do")),
        ("X-Unsent: 1\n\nStatus: RO", marked("draft")),
    ],
)
@pytest.mark.parametrize("line_end", [b"\n", b"\r\n"])
def test_flags_in_headers(tmp_path, headers, expected, line_end):
    [row] = read(tmp_path / "a.eml", (headers.encode() + b"\n" + MAIL).replace(b"\n", line_end))
    assert Delivery.of(row) == expected


@pytest.mark.parametrize(
    ("name", "headers", "expected"),
    [
        (f"cur/{SECONDS}.M1.hub:2,FRSa", b"", marked("flagged answered seen", "Paid", at=FILED)),
        (f"cur/{SECONDS}.M1.hub,S=9!2,DPbc", HOPS, marked("draft", "$Forwarded", "Büro", "unknown-1", at=RECEIVED)),
        (f"cur/{SECONDS}.1_1.hub,U=1:2,S", b"X-Keywords: Due\n", marked("seen", "Due")),
        (f"cur/{SECONDS}.M1.hub:2,", b"Status: RO\n", marked(at=FILED)),
        (f"new/{SECONDS}.M1.hub", b"Status: RO\n", marked(at=FILED)),
        (f"cur/{SECONDS}123456.eml", b"X-Mozilla-Status: 0001\n", marked("seen")),
        ("cur/0000000001.0123456789abcdef.pfspark,S=9:2,", b"", marked()),
        (f"saved/{SECONDS}.M1.hub", b"", marked()),
        ("saved/a.eml", ENVELOPE, marked(at=FILED)),
    ],
)
def test_state_in_file_names(tmp_path, name, headers, expected):
    (tmp_path / "dovecot-keywords").write_bytes("\ufeff0 Paid\r\ndamaged\n\n2 Büro".encode())
    [row] = read(tmp_path / name, headers + MAIL)
    assert Delivery.of(row) == expected


def test_changed_keywords_file_is_read_again(tmp_path):
    for keyword in ("Paid", "Overdue"):
        (tmp_path / "dovecot-keywords").write_text(f"0 {keyword}\n")
        assert read(tmp_path / "cur/1:2,a", MAIL)[0]["keywords"] == f'["{keyword}"]'


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ({"flags": 2**33 + 0x155, "date-received": SECONDS}, marked("seen answered flagged draft", "$Forwarded", at=FILED)),
        ({"flags": 0, "date-received": SECONDS + 0.5}, marked(at=FILED)),
        ({"date-received": 0}, marked(at=RECEIVED)),
    ],
)
def test_state_in_emlx(tmp_path, state, expected):
    raw = HOPS + b"Status: RO\n" + MAIL
    [row] = read(tmp_path / "1.emlx", b"%d\n" % len(raw) + raw + plistlib.dumps(state), Kind.EMLX)
    assert Delivery.of(row) == expected


def test_only_first_entry_with_x_imap_is_placeholder(tmp_path):
    placeholder, mail = (ENVELOPE + name + b": 1235984400 0000000001\n" + MAIL + b"\n" for name in (b"X-IMAP", b"X-IMAPbase"))
    first, second = read(tmp_path / "box", placeholder * 2, Kind.MBOX)
    assert (first["reason"], first["raw"], first["sha256"], second["reason"]) == (Reason.PLACEHOLDER, None, None, None)
    assert read(tmp_path / "box", mail, Kind.MBOX)[0]["subject"] == read(tmp_path / "a.eml", placeholder)[0]["subject"] == "Order"


@pytest.mark.parametrize("content", [b"", b" \r\n\t\n", b"\xef\xbb\xbf\n", "\r\n".encode("utf-16")])
def test_empty_message_file_is_unreadable(tmp_path, content):
    found = [
        *read(tmp_path / "a.eml", content),
        *read(tmp_path / "cur/1.gz", gzip.compress(content)),
        *read(tmp_path / "1.emlx", b"%d\n" % len(content) + content + plistlib.dumps({}), Kind.EMLX),
    ]
    assert [(row["raw"], row["reason"], "is empty" in row["problem"]) for row in found] == [(None, Reason.UNREADABLE, True)] * 3


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        (Message("a", None, HOPS + MAIL, Delivery(FILED)), FILED),
        (Message("a", None, HOPS + MAIL), RECEIVED),
        (Message("a", None, MAIL), SENT),
    ],
)
def test_every_format_exports_arrival_time(tmp_path, item, expected):
    write_mbox([item], tmp_path / "box")
    write_eml([item], tmp_path / "eml")
    write_maildir([item], tmp_path)
    [file] = (tmp_path / "cur").iterdir()
    assert (tmp_path / "box").read_text().startswith(f"From MAILER-DAEMON {expected.ctime()}\n")
    assert (tmp_path / "eml/a.eml").stat().st_mtime == file.stat().st_mtime == int(file.name[:10]) == expected.timestamp()


def test_maildir_round_trips_state_whatever_headers_say(tmp_path):
    stale = HOPS + b"Status: RO\nX-Keywords: Stale\n" + MAIL
    keywords = ("$Forwarded", "Büro 1", "a=20b", "a=b", 'b"]\\\n')
    items = [
        Message("", None, b"Subject: Undated\n\n", marked("draft")),
        Message("", None, stale, marked("answered flagged", *keywords, at=datetime(1985, 1, 1, tzinfo=UTC))),
        Message("", None, stale, marked("", "a=b", at=FILED)),
        Message("", None, MAIL, marked("seen", at=FILED)),
    ]
    write_maildir(items, tmp_path)
    assert [Message("", None, row["raw"], Delivery.of(row)) for row in parsed(find([tmp_path]))] == items
    assert sorted(each.get_flags() for each in mailbox.Maildir(tmp_path)) == ["D", "FRabcde", "S", "d"]


def test_mbox_item_without_properties_exports_its_own_state(tmp_path):
    keywords = b" ".join(b"k%02d" % number for number in range(27))
    raw, losses = b"Status: RO\nX-Keywords: " + keywords + b"\n" + MAIL, []
    write_maildir([Message("Order", ENVELOPE, raw, left_out=losses.append)], tmp_path)
    [file] = (tmp_path / "cur").iterdir()
    assert (file.stat().st_mtime, file.name.partition(":2,")[2]) == (SECONDS, "Sabcdefghijklmnopqrstuvwxyz")
    assert losses == ["its keywords 'k26', because a Maildir folder can have only 26"]


@pytest.mark.data_loss
@pytest.mark.integration
def test_state_survives_import_and_export(spark, tmp_path):
    at = "2026-01-05T00:00:00Z"
    read(tmp_path / f"cur/{SECONDS}.M1.hub:2,FRSa", MAIL)
    (tmp_path / "dovecot-keywords").write_text("0 Paid\n")
    box = ENVELOPE + HOPS + b"Status: RO\nX-Keywords: " + b" ".join(b"k%02d" % number for number in range(26)) + b"\n" + MAIL
    (tmp_path / "mbox").write_bytes(box)
    sources, out = [source.path for source in find([tmp_path])], tmp_path / "out"
    with Lake.create(out / "lake", spark) as lake:
        lake.organization(profile="modern", start=at)
        lake.store("A", "Site")
        lake.folder_create("A", "/F", ["A"], at=at)
        for source in sources:
            lake.import_mail(source, "A", "/F", at=at)
        lake.run(until="2026-01-05T00:01:00Z")
        losses = []
        lake.export_mail("A", "/F", out / "maildir", "maildir", left_out=lambda *loss: losses.append(loss))
        lake.export_mail("A", "/F", out / "box")
    assert [Delivery.of(row) for row in parsed(find([out / "maildir"]))] == [
        marked("seen", *(f"k{number:02}" for number in range(25)), at=RECEIVED),
        marked("answered flagged seen", "Paid", at=FILED),
    ]
    assert losses == [("A:2", "its keywords 'k25', because a Maildir folder can have only 26")]
    assert (out / "box").read_bytes() == f"From MAILER-DAEMON {FILED.ctime()}\n".encode() + MAIL + b"\n" + box
