"""Discover the folder trees of mail programs, and account for every file."""

import gzip
import os

import pytest

from pfspark.errors import MailError
from pfspark.mail.discovery import discover

EML = b"From: a@example.com\nSubject: x\n\nText\n"
MBOX = b"From a@example.com Mon Mar  2 10:15:00 2009\n" + EML
EMLX = b"%d   \n%b<plist/>" % (len(EML), EML)
INDEX, OTHER = (b"\0\1", "ignored"), (b"\0\1", "unreadable")
APPLE = "Sales.mbox/01234567-89AB-CDEF-0123-456789ABCDEF/Data/1"

LAYOUTS = {
    "Maildir++": {
        "cur/1:2,S": (EML, "eml /"), "cur/2:2,ST": (EML, "eml / deleted"), "cur/.3": (EML, "ignored"), "cur/.DS_Store": INDEX,
        "tmp/4": (EML, "unreadable"), "dovecot-uidlist": INDEX, ".B&APw-ro.2009/new/5.T": (EML, "eml /Büro/2009"),
        ".R&D-1/cur/6": (gzip.compress(EML), "eml /R&D-1 gzipped"), ".R&D-1/maildirfolder": (b"", "ignored"),
        ".a\\2eb/cur/7": (EML, "eml /a.b"), "cur/8": (b"\x28\xb5\x2f\xfd", "unreadable"),
    },
    "Dovecot fs": {"cur/1": (EML, "eml /"), "B&APw-ro/v1.2/cur/2": (EML, "eml /Büro/v1.2")},
    "plain": {
        "1.eml": (EML, "eml /"), "._1.eml": INDEX, "new/2.eml": (EML, "eml /new"), "old.mbox": (MBOX, "mbox /old"),
        "March.txt.gz": (gzip.compress(MBOX), "mbox /March gzipped"), "cut.gz": (b"\x1f\x8b\x08", "unreadable"),
        ".hidden/3.eml": (EML, "eml /.hidden"), ".notes": OTHER, "subscriptions": (MBOX, "mbox /subscriptions"),
        "a.msg": (b"\xd0\xcf\x11\xe0", "msg /"), "a.doc": (b"\xd0\xcf\x11\xe0", "unreadable"), "a.pst": (b"!BDN", "unreadable"),
    },
    "Thunderbird": {
        "prefs.js": INDEX, "cache2/entry": INDEX, "Mail/Local/Inbox": (MBOX, "mbox /Local/Inbox"), "Mail/Local/Inbox.msf": INDEX,
        "Mail/Local/Inbox.sbd/v1.2": (b"", "mbox /Local/Inbox/v1.2"), "Mail/Local/Inbox.sbd/v1.2.msf": INDEX,
        "Mail/Local/Inbox.mozmsgs/1.wdseml": (EML, "ignored"), "ImapMail/host/B&APw-ro": (MBOX, "mbox /host/Büro"),
        "Mail/Local/Damaged": OTHER, "Mail/Local/Damaged.msf": INDEX,
    },
    "Apple Mail": {
        "Old.mbox/mbox": (MBOX, "mbox /Old"), "Old.mbox/table_of_contents": INDEX, "Old/Sub.mbox/mbox": (MBOX, "mbox /Old/Sub"),
        f"{APPLE}/Messages/1.partial.emlx": (EMLX, "emlx /Sales"), f"{APPLE}/Attachments/1/2/a.eml": (EML, "unreadable"),
        "Sales.mbox/Info.plist": INDEX, "Sales.mbox/North.mbox/Messages/2.emlx": (EMLX, "emlx /Sales/North"),
    },
    "readpst": {
        "r/mbox": (MBOX, "mbox /r"), "r/.type": INDEX, "r/contacts": OTHER, ".k.directory/Sub.mbox": (MBOX, "mbox /k/Sub"),
        "S/1": (EML, "eml /S"), "S/2": (MBOX, "mbox /S"), "S/1-a.pdf": OTHER, "S/1-a.eml": (EML, "eml /S"),
        "m/1.eml": (EML, "eml /m"), "m/1.msg": (b"\xd0\xcf\x11\xe0", "unreadable"), "2009": (MBOX, "mbox /2009"),
    },
}  # fmt: skip


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_file_is_classified_once(tmp_path, layout):
    for name, (content, _) in LAYOUTS[layout].items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    found = discover([tmp_path])
    results = [(path, "ignored") for path in found.ignored] + [(path, "unreadable") for path, _ in found.unreadable]
    for source in found.sources:
        flags = " deleted" * source.deleted + " gzipped" * source.gzipped
        results.append((source.path, f"{source.kind} /{'/'.join(source.folder)}{flags}"))
    assert sorted(results) == sorted((str(tmp_path / name), result) for name, (_, result) in LAYOUTS[layout].items())


@pytest.mark.parametrize("part", ["cur", "new"])
@pytest.mark.parametrize("pattern", ["Maildir", "Maildir/{}", "Maildir/{}/*"])
def test_unfinished_copies_in_a_maildir_are_no_mail(tmp_path, part, pattern):
    directory = tmp_path / "Maildir" / part
    (directory / ".rsync-partial").mkdir(parents=True)
    for name in "1.host", ".syncthing.2.host.tmp", ".3.host.Xq3v9Z", ".rsync-partial/4.host":
        (directory / name).write_bytes(EML)
    found = discover(tmp_path.glob(pattern.format(part)))
    assert [source.path for source in found.sources] == [str(directory / "1.host")]
    assert (len(found.ignored), found.unreadable, found.folders) == (3, [], [])


def test_links_and_pipes_are_reported(tmp_path):
    (tmp_path / "a.eml").write_bytes(EML)
    (tmp_path / "loop").symlink_to(tmp_path)
    os.mkfifo(tmp_path / "pipe")
    assert [reason.split(".")[0] for _, reason in discover([tmp_path]).unreadable] == ["a symbolic link", "not a regular file"]


def test_directory_without_mail_is_refused_with_reasons(tmp_path):
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub" / "mail.zip").write_bytes(b"PK\x03\x04")
    with pytest.raises(MailError, match="zip file: unpack it first"):
        discover([tmp_path])
