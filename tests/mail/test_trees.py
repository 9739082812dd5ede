"""Export folder trees and read them back, with pfspark and with Dovecot."""

import json
import os
import random
import shutil
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.errors import LakeError, MailError, RefusedError
from pfspark.mail.delivery import Delivery
from pfspark.mail.discovery import discover
from pfspark.mail.trees import TreeFolder, write_tree
from pfspark.mail.writing import Message

FORMS = ("mbox", "eml", "maildir")
NAMES = [
    "v1.2", "24/7", "24%2F7", "a%20b", "Büro", "Bu\u0308ro", "會議", "😀", "R&D", "&APw-", "..", ".", "../../up", "/",
    "cur", "new", "tmp", "mbox", "Inbox", "INBOX", "x.mbox", "x.sbd", "mail.eml", "Attachments", "Data", "1", "-0", "~", "a\n",
    "Sales", "sales", "sales_2", "é" * 255, "x" * 254, "", "\ud800", "directory", ".pfspark-names.json", "a\\2eb", " x ",
]  # fmt: skip


def message(number):
    return f"Subject: number {number}\nDate: Mon, 2 Mar 2009 10:15:00 +0000\n\nText\n".encode()


def export(paths, target, form, empty=()):
    folders = {repr(path): TreeFolder(repr(path[:-1]), path[-1]) if path else TreeFolder(None, "") for path in paths}
    contents = [(repr(path), [Message("mail", None, message(number))]) for number, path in enumerate(paths) if path not in empty]
    return write_tree(folders, reversed(contents), target, form)


@pytest.mark.data_loss
@pytest.mark.parametrize("form", FORMS)
def test_folder_names_round_trip(tmp_path, form):
    rng = random.Random(1)
    paths = [(), *((name,) for name in NAMES)]
    for _ in range(200):
        paths.append((*rng.choice(paths), "".join(rng.choices(NAMES, k=rng.randint(1, 2)))))
    paths = sorted(set(paths))
    empty = paths[1::5]
    assert export(paths, tmp_path / "out.mbox", form, empty) == len(paths) - len(empty)
    assert os.listdir(tmp_path) == ["out.mbox"]
    assert not any(path.stat().st_mode & 0o077 for path in tmp_path.rglob("*"))
    found = discover([tmp_path / "out.mbox"])
    assert (found.folders, found.unreadable) == (paths[1:], [])
    bodies = {source.folder: Path(source.path).read_bytes() for source in found.sources if source.size}
    assert bodies.keys() == set(paths) - set(empty)
    assert all(message(paths.index(path)) in body for path, body in bodies.items())


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("target", [".", "new"])
def test_failed_export_leaves_nothing(tmp_path, form, target):
    def items():
        yield Message("first", None, message(1))
        raise LakeError("A body is missing.")

    with pytest.raises(LakeError):
        write_tree({"root": TreeFolder(None, "")}, [("root", items())], tmp_path / target, form)
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(("target", "cause"), [(".", "not empty"), ("link/", "symbolic link"), ("file", "Not a directory")])
def test_occupied_target_is_refused(tmp_path, target, cause):
    (tmp_path / "empty").mkdir()
    (tmp_path / "link").symlink_to("empty")
    (tmp_path / "file").touch()
    with pytest.raises(MailError, match=cause):
        export([()], f"{tmp_path}/{target}", "maildir")
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["empty", "file", "link"]


@pytest.fixture
def home():
    """A directory for Dovecot, which refuses to read mail as root. Other users cannot enter pytest's directories."""
    if not shutil.which("doveadm"):
        pytest.skip("needs doveadm from the dovecot-core package")
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


def doveadm(home, *command):
    uid, gid = (os.getuid(), os.getgid()) if os.getuid() else (65534, 65534)
    (home / "dovecot.conf").write_text(
        f"base_dir = {home}/run\nstate_dir = {home}/state\nmail_location = maildir:{home}/mail\nlog_path = /dev/stderr\n"
        f"mail_uid = {uid}\nmail_gid = {gid}\nfirst_valid_uid = 1\nssl = no\nstats_writer_socket_path =\n"
    )
    for path in (home, *home.rglob("*")):
        os.chown(path, uid, gid)
    result = subprocess.run(
        [shutil.which("doveadm"), "-c", home / "dovecot.conf", "-f", "json", *command],
        env={"HOME": str(home), "USER": "test", "TZ": "UTC"}, cwd=home, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, "")
    return json.loads(result.stdout)


def test_dovecot_reads_exported_maildir(home):
    paths = [(), ("Büro",), ("Büro", "2009"), *((name,) for name in NAMES if name != "Büro")]
    export(paths, home / "mail", "maildir")
    rows = doveadm(home, "fetch", "mailbox date.received text", "all")
    assert sorted(row["text"].encode() for row in rows) == sorted(map(message, range(len(paths))))
    mailboxes = {row["mailbox"] for row in rows}
    assert {"INBOX", "Büro.2009", "會議", "R&D", "v1%2E2", "24%2F7"} <= mailboxes
    assert {row["mailbox"] for row in doveadm(home, "mailbox", "list", "-s")} == mailboxes
    assert {row["date.received"] for row in rows} == {"2009-03-02 10:15:00"}
    found = discover([home / "mail"])
    assert (sorted(source.folder for source in found.sources), found.unreadable) == (sorted(paths), [])


def test_dovecot_reads_exported_flags_and_arrival_times(home):
    numbered = [f"k{number:02}" for number in range(30)]
    deliveries = [
        Delivery(datetime(2010, 1, 2, tzinfo=UTC), frozenset({"seen", "answered", "flagged"}), ("Paid", "Red (ü)\n", "x" * 80)),
        Delivery(datetime(1999, 1, 2, tzinfo=UTC), frozenset({"draft"}), ("PAID", "\\Deleted")),
        Delivery(keywords=tuple(numbered)),
    ]
    losses = []
    items = [Message("", None, message(number), each, losses.append) for number, each in enumerate(deliveries)]
    write_tree({"root": TreeFolder(None, ""), "sub": TreeFolder("root", "Sub")}, [("sub", items)], home / "mail", "maildir")
    rows = doveadm(home, "fetch", "date.received flags", "all")
    assert {row["date.received"]: set(row["flags"].split()) - {"\\Recent"} for row in rows} == {
        "2010-01-02 00:00:00": {"\\Seen", "\\Answered", "\\Flagged", "Paid", "Red=20=28=C3=BC=29=0A", "x" * 80},
        "1999-01-02 00:00:00": {"\\Draft", "Paid", "=5CDeleted"},
        "2009-03-02 10:15:00": set(numbered[:22]),
    }
    assert losses == [f"its keywords {str(numbered[22:])[1:-1]}, because a Maildir folder can have only 26"]


@pytest.mark.data_loss
@pytest.mark.integration
def test_recursive_export_reports_folders_without_replica(spark, tmp_path):
    at = "2026-01-05T00:00:00Z"
    with Lake.create(tmp_path / "lake", spark) as lake:
        lake.organization(profile="modern", start=at)
        lake.store("A", "Site")
        lake.store("B", "Site")
        replicas = {"/F": "A", "/F/Away": "B", "/F/Away/Büro 24%2F7.x": "A", "/F/Remote": "B", "/Further": "A"}
        for number, (path, store) in enumerate(replicas.items()):
            lake.folder_create("A", path, [store], at=at)
            if store == "A":
                lake.post("A", path, message(number), at=at)
        lake.run(until="2026-01-05T00:01:00Z")
        skipped = {}
        assert lake.export_mail("A", "/F", tmp_path / "out", "maildir", recursive=True, left_out=skipped.__setitem__) == 2
        assert list(skipped) == ["/F/Away", "/F/Remote"]
        found = discover([tmp_path / "out"])
        assert found.folders == [("Away",), ("Away", "Büro 24/7.x")]
        assert [Path(source.path).read_bytes() for source in found.sources] == [message(0), message(2)]
        options = {"recursive": True, "as_of": "2026-01-05T00:01:00Z", "left_out": skipped.__setitem__}
        assert lake.export_mail("A", "/", tmp_path / "all", **options) == 3
        with pytest.raises(RefusedError, match="or its subfolders"):
            lake.export_mail("A", "/F/Remote", tmp_path / "none", recursive=True)
