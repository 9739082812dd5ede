"""Tell mail from documents and empty files."""

import gzip
import io
import zipfile
from codecs import BOM_UTF8

import pytest

from pfspark.errors import MailError
from pfspark.mail.discovery import discover

DATE = b"Date: Mon, 2 Mar 2009 10:15:00 +0100\n"
EML = b"From: ida@example.org\nSubject: x\n\nText\n"
ENVELOPE = b"From ida@example.org Mon Mar  2 10:15:00 2009\n"

DOCUMENTS = {
    "rates.csv": b"From Date,To Date,Rate\n2009-01-01,2009-06-30,4.5\n",
    "senders.csv": b"From: ida@example.org,To: bo@example.org,3\n",
    "welcome": b"From the director\n\nWelcome.\nFrom now on we open at 9:00.\n",
    "memo.txt": b"From the director\nTo: All staff\nDate: 2 March 2009\nSubject: Move\n\nWe move.\n",
    "route.txt": b"From Berlin\nTo: Hamburg\n",
    "hours.txt": b"From 9:00 to 17:00 in 2009\nSubject: Opening hours\n",
    "note.txt": b"From ida@example.org\n\nDear all,\n",
    "letter.txt": b"To: All staff\nFrom: The director\nDate: 2 March 2009\nSubject: Move\n\nAsk ida@example.org.\n",
    "minutes.txt": b"Title: Minutes\n\nWe read this mail:\n" + EML,
    "notify.yaml": b"from: ida@example.org\nto: bo@example.org\nsubject: Report\n",
    "notify": b"from: ida@example.org\nsmtp:\n  port: 25\n",
    "order.yml": b"date: 2009-03-02\nreceived: yes\nmessage-id: 12\n",
    "response.txt": DATE + b"Server: Apache\nMIME-Version: 1.0\nContent-Type: text/html\n\n<html>",
    "request.txt": b"Host: example.org\nFrom: robot@example.org\nAccept: */*\n\n",
    "meeting.ics": b"BEGIN:VCALENDAR\nDESCRIPTION:See\nFrom: ida@example.org\nMessage-ID: <1@example.org>\nEND:VCALENDAR\n",
    "card": b"BEGIN:VCARD\nNOTE:Wrote\nTo: ida@example.org\nEND:VCARD\n",
    "page.mht": b"From: <Saved by Blink>\nSubject: Prices\n" + DATE + b"MIME-Version: 1.0\n\n",
    "report.mht": b"MIME-Version: 1.0\nContent-Type: multipart/related; boundary=b\n\n--b\n",
    "year.txt": b"2009\nDate: 2 March\n",
    "2009": b"From the director\n\nA good year.\n",
}
MAILBOXES = {
    "usual": ENVELOPE + EML,
    "no headers": ENVELOPE + b"\nText\n",
    "Thunderbird": b"From - Mon Mar 02 10:15:00 2009\nX-Mozilla-Status: 0001\n" + EML,
    "Thunderbird without a date": b"From - \nX-Mozilla-Status: 0001\n\n",
    "no sender": b"From \nSubject: x\n\n",
    "Eudora": b"From ???@??? Mon Mar 02 10:15:00 2009\nSubject: x\n\n",
    "Takeout": b"From 1234567890123456789@xxx Mon Mar 02 10:15:00 +0000 2009\nX-GM-THRID: 1\n" + EML,
    "fix.patch": b"From " + b"0a" * 20 + b" Mon Sep 17 00:00:00 2001\n" + EML,
    "March.txt": b"From ida at example.org  Mon Mar  2 10:15:00 2009\nFrom: ida at example.org (Ida)\n\n",
    "address only": b"From ida@example.org\nSubject: x\n\n",
    "user only": b"From root\nSubject: x\n\n",
    "name only": b"From Ida Berg\n" + EML,
    "other date": b"From Ida Berg 2009-03-02 10:15:00\nSubject: x\n\n",
    "blank line": b"From ida@example.org\n\n" + EML,
    "long headers": b"From Ida Berg\n" + b"X-Report: %b\n" % (b"x" * 900) * 20 + EML,
    "damaged start": b"From here on\nthe rest of a body\n\n" + ENVELOPE + EML,
    "leading lines": b"\n\n" + ENVELOPE + EML,
    "mail.log": ENVELOPE + EML,
    "declared.mbox": b"From somebody else\n\nText\n",
}
MESSAGES = {
    "plain.txt": EML,
    "lower case": EML.lower(),
    "draft": b"To: bo@example.org\nSubject: x\n\n",
    "local": b"From: root\nTo: root\n" + DATE + b"\n",
    "archived": b"From: ida at example.org (Ida)\nSubject: x\n\n",
    "mime": b"Subject: x\nMIME-Version: 1.0\n\n",
    "received.log": b"Received: from a\n by b; Mon, 2 Mar 2009 10:15:00 +0100\nbroken line\nSubject: x\n\n",
    "identified": b"Subject: x\nMessage-ID:\n <1@example.org>\n\n",
    "quoted envelope": b">" + ENVELOPE + EML,
    "Outlook.txt": b"From:\tIda Berg\nSent:\tMonday, March 02, 2009 10:15 AM\nTo:\tBo\nSubject:\tx\n\n",
    "17": b"Subject: x\n\n",
    "text.msg": b"Subject: x\n\n",
}
FORMS = {
    "plain": ("", lambda content: content),
    "Windows": ("", lambda content: BOM_UTF8 + content.replace(b"\n", b"\r\n")),
    "gzip": (".gz", gzip.compress),
}


def search(directory, files, form="plain"):
    suffix, convert = FORMS[form]
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / f"{name}{suffix}").write_bytes(convert(content))
    return discover([directory])


@pytest.mark.parametrize("form", FORMS)
def test_documents_are_listed_and_create_no_folder(tmp_path, form):
    found = search(tmp_path, {"a.eml": EML, **DOCUMENTS, **{f"sub/{name}": text for name, text in DOCUMENTS.items()}}, form)
    assert ([source.path.removesuffix(".gz") for source in found.sources], found.folders) == ([str(tmp_path / "a.eml")], [])
    assert len(found.unreadable) == 2 * len(DOCUMENTS)
    for path, reason in found.unreadable:
        assert reason.startswith("not a mail file") and reason.endswith("--as files")
        with pytest.raises(MailError, match="--as files"):
            discover([path])


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("kind", "files"), [("mbox", MAILBOXES), ("eml", MESSAGES)])
def test_mail_is_recognized(tmp_path, form, kind, files):
    found = search(tmp_path, files, form)
    assert (found.unreadable, [source.kind for source in found.sources]) == ([], [kind] * len(files))


def test_suggested_suffix_makes_a_file_importable(tmp_path):
    files = {"a": DOCUMENTS["letter.txt"], "b": DOCUMENTS["welcome"], "c": b""}
    found = search(tmp_path, {**files, "a.eml": files["a"], "b.mbox": files["b"], "c.mbox": b""})
    assert [source.kind for source in found.sources] == ["eml", "mbox", "mbox"]
    assert [reason.split("add ")[1].split()[0] for _, reason in found.unreadable] == [".eml", ".mbox", ".mbox"]


def test_only_empty_mailboxes_become_folders(tmp_path):
    mailboxes = ["Old", "Old.msf", "Saved.mbox", "Export/mbox", "Trash", "Lists", ".imap/Lists/dovecot.index"]
    others = ["README", "notes.txt", "sub/2.eml", "x.emlx"]
    found = search(tmp_path, dict.fromkeys(mailboxes + others, b""))
    assert found.folders == [("Export",), ("Lists",), ("Old",), ("Saved",), ("Trash",)]
    assert sorted(path for path, _ in found.unreadable) == [str(tmp_path / name) for name in others]
    named = discover([tmp_path / "notes.txt", tmp_path / "Saved.mbox"])
    assert (len(named.sources), [path for path, _ in named.unreadable]) == (1, [str(tmp_path / "notes.txt")])


def test_empty_gzip_file_is_a_folder_only_if_named_as_a_mailbox(tmp_path):
    found = search(tmp_path, {"notes.txt": b"", "Saved.mbox": b""}, "gzip")
    assert (found.folders, [path for path, _ in found.unreadable]) == ([("Saved",)], [str(tmp_path / "notes.txt.gz")])


def test_server_files_are_not_errors(tmp_path):
    files = {"cur/1": EML, "dovecot-keywords": b"0 Paid\n", "subscriptions": b"From Berlin\nTo: do\n", ".a/subscriptions": b""}
    found = search(tmp_path, files)
    assert (len(found.sources), len(found.ignored), found.unreadable) == (1, 3, [])


@pytest.mark.parametrize(
    ("name", "member", "is_archive"),
    [("a.docx", "word/document.xml", False), ("a", "[Content_Types].xml", False), ("a.zip", "mail.mbox", True)],
)
def test_only_archives_are_to_be_unpacked(tmp_path, name, member, is_archive):
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr(member, "text")
    with pytest.raises(MailError, match="--as files") as error:
        search(tmp_path, {name: content.getvalue()})
    assert ("unpack it first" in str(error.value)) == is_archive
