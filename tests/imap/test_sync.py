"""One lake and real Dovecot servers, whose contents are read with doveadm."""

from __future__ import annotations

import json
import re
import shlex
from datetime import UTC, datetime, timedelta

import pytest

from pfspark import cli
from pfspark.errors import UsageError
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import MappingKind
from pfspark.sync.imap import pull
from pfspark.sync.tree import bodies
from pfspark.sync.tree.mapping import MappingTable
from tests.support import imap_server
from tests.support.lakes import run_at
from tests.support.syncs import Killed, cut_every, held, items, mail, post_row_batch, problems, subjects, sync

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("spark")]

ARRIVED = datetime(2009, 3, 2, 9, 15, tzinfo=UTC)


@pytest.mark.data_loss
def test_names_bodies_times_and_flags_reach_another_kind_of_server(lake, server, capsys):
    names = ["Büro", "v1.2", "v1.2/2009", 'say "hi"', "100% *", "R&D"]
    mails = [mail("nul", b"a\0b\n"), mail("cr", b"a\rb\n"), mail("twice"), mail("twice"), b"no headers\n"]
    for name in names:
        server.append(name, mail("gap"), mail("x"), received=ARRIVED, flags=[r"\Flagged", r"\Seen", "Paid", "2009"])
        server.expunge(name, "gap")
    server.append("Bodies", *mails, received=ARRIVED)
    server.append("Old/Trash", mail("excluded"))
    before = server.contents()
    command = [
        "sync",
        server.url,
        "--store",
        "A",
        "--folder",
        "/Shared",
        "--lake",
        lake._context.where,
        "--exclude",
        "Tr*",
        "--json",
    ]
    assert cli.run([*command, "--dry-run"]) == 0 and not (lake._context.tables.location.path / "imap_mapping").exists()
    planned = capsys.readouterr().out
    assert cli.run(command) == 0 and capsys.readouterr().out == planned and server.contents() == before
    zero = {"pushed": 0, "known": 0, "deleted": 0, "expunged": 0, "unkept": 0}
    assert {"kind": "sync", "folder": "/Shared/Büro", "pulled": 1, **zero} in map(json.loads, planned.splitlines())
    lake.post("A", "/Shared/Bodies", b"\x89PNG", name="logo.png")
    post_row_batch(lake, "A", "/Shared/Bodies")
    lake.post("A", "/Shared/Bodies", mail("posted", b"c\0d\re\n"), properties={"keywords": json.dumps(["too long" * 9])})
    lake.round()

    with imap_server.running(layout="maildir++") as target:
        reported = []
        assert sync(lake, target, left_out=lambda *each: reported.append(each)) == {"pushed": 12, "unkept": 1}
        assert [(folder, "'logo.png': it is not mail" in reason) for folder, reason in reported] == [("/Shared/Bodies", True)]
        copied = target.contents()
        assert copied.keys() == {"Bodies", *(name.replace(".", "%2E") for name in names)}
        for name in names:
            assert [each[1:] for each in copied[name.replace(".", "%2E")]] == [each[1:] for each in before[name]]
        expected = [body.replace(b"\0", b"\x80").replace(b"a\rb", b"ab") for body in mails] + [mail("posted", b"c\x80de\n")]
        assert sorted(each.body for each in copied["Bodies"]) == sorted(expected)
        target.reset_uid_validity("Bodies")
        assert sync(lake, target, "A", "pull") == {"known": 12}
    secret = imap_server.PASSWORD
    assert secret not in str(lake._context.tables.driver.arrow("imap_mapping").to_pylist())


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_batches_of_a_table_are_not_read_and_survive_their_mailbox(lake, server, monkeypatch):
    monkeypatch.setattr("pfspark.sync.imap.copies.identify", lambda *_: pytest.fail("A body was read"))
    both = {"delete": True, "delete_folders": True}
    server.append("Stays", mail("stays"))
    lake.folder_create("A", "/Shared/Table", ["A"])
    for name in ("rows", "replaced", "undeleted"):
        post_row_batch(lake, "A", "/Shared/Table", name)
    assert sync(lake, server, **both) == {"pulled": 1}
    lake.round()
    for name in ("replaced", "undeleted"):
        lake.delete("A", "/Shared/Table", name)
    lake.round()
    lake.undelete("A", "/Shared/Table", "undeleted")
    lake.round()
    assert sync(lake, server, **both) == {"known": 1} and subjects(server)["Table"] == []
    server.delete("Table")
    assert sync(lake, server, **both) == {"known": 1}
    lake.round()
    assert subjects(server) == {"Stays": ["stays"]} and items(lake)["Table"] == ["rows", "undeleted"]


@pytest.mark.data_loss
def test_interruptions_lose_and_duplicate_nothing(lake, server, other, monkeypatch, tmp_path, as_shipped):
    sent = [f"m{number:02}" for number in range(30)]
    server.append("A", *(mail(subject, b"a\rb\0\n" * 200) for subject in sent))
    monkeypatch.setattr(pull, "BATCH_MESSAGES", 12)
    monkeypatch.setattr("pfspark.sync.imap.connection.COMMAND_UIDS", 6)
    write = MappingTable.write

    def kill():
        raise Killed

    def killed_before_mapping(self, rows):
        rows = list(rows)
        if any(each.row()["kind"] == MappingKind.MESSAGE for each in rows):
            raise Killed
        write(self, rows)

    with server.proxied() as proxy:
        proxy.fault = cut_every(7, rb"UID FETCH")
        with monkeypatch.context() as patch, pytest.raises(Killed):  # between the records and the edits of the second batch
            patch.setattr(lake._context.tables, "hook", run_at(("before content", 2), kill))
            sync(lake, proxy)
        assert sync(lake, proxy) == {"known": 12, "pulled": 18}
    lake.round()
    assert items(lake) == {"A": sent}

    monkeypatch.setattr(pull, "BATCH_MESSAGES", 100)
    monkeypatch.setattr(bodies, "PAGE_ROWS", 20)  # the bodies are streamed, as in a large push
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(MappingTable, "write", killed_before_mapping)
        sync(lake, other, "A", "push")
    assert subjects(other) == {"A": sent}
    other.append("A", mail("local"))
    assert sync(lake, other, "A", "push") == {"known": 30}
    assert sync(lake, other) == {"known": 30, "pulled": 1}
    other.mbsync(tmp_path / "copy")
    assert lake.import_mail(tmp_path / "copy/Public/A", "A", "/Shared/A")["known"] == len(other.contents()["A"]) == 31


@pytest.mark.data_loss
def test_faults_of_the_server_delete_nothing(lake, server):
    everything = {"A": ["a1", "a2"], "B": ["b1"]}
    server.append("A", mail("a1"), mail("a2"))
    server.append("B", mail("b1"))
    assert sync(lake, server) == {"pulled": 3}
    lake.round()

    server.expunge("A", "")
    server.expunge("B", "")
    assert sync(lake, server, delete=True, max_delete=100) == {"unkept": 3}
    server.append("B", mail("b2"))
    restore = server.snapshot()
    assert sync(lake, server, delete=True) == {"unkept": 3, "pulled": 1}
    assert sync(lake, server) == {"pushed": 3, "known": 1}
    everything["B"].append("b2")
    assert subjects(server) == everything

    restore()  # the UIDs of A are lost, and one of B is assigned again
    server.append("B", mail("b3 under a used UID"))
    assert sync(lake, server, delete=True) == {"pushed": 3, "known": 1, "pulled": 1}
    everything["B"].append("b3 under a used UID")
    lake.round()
    server.wipe()
    server.append("A", mail("a2"))
    assert sync(lake, server, delete=True) == {"pushed": 4, "known": 1}
    lake.round()
    assert subjects(server) == items(lake) == everything


@pytest.mark.exhaustive
def test_held_deletions_of_mail_are_rejected_and_approved(lake, server, other):
    everything, syncs = {"A": ["a1", "a2"], "B": ["b1"]}, Syncs(lake)
    for name, mails in everything.items():
        server.append(name, *map(mail, mails))
    sync(lake, server), lake.round(), sync(lake, other)
    server.expunge("A", ""), server.expunge("B", "")
    assert sync(lake, server, delete=True) == {"unkept": 3}
    listed, names = held(lake)
    assert names == ["A/a1", "A/a2", "B/b1"] and syncs.reject(listed) == 3
    assert sync(lake, server, delete=True) == {"pushed": 3} and subjects(server) == everything

    strict = {"delete": True, "max_delete": 1}
    server.expunge("A", "")
    sync(lake, server, delete=True), lake.round()
    assert sync(lake, other, **strict)["unkept"] == syncs.reject(held(lake)[0]) == sync(lake, other, **strict)["pulled"] == 2
    lake.round(), sync(lake, server, **strict)
    assert subjects(server) == subjects(other) == everything

    server.expunge("A", "")
    assert sync(lake, server, **strict)["unkept"] == syncs.approve(held(lake)[0]) == sync(lake, server, **strict)["deleted"] == 2
    lake.round()
    assert (sync(lake, other, **strict), problems(lake)) == ({"known": 1, "expunged": 2}, {})


@pytest.mark.data_loss
def test_moves_renames_and_deletions(lake, server, other, caplog):
    server.append("A", *map(mail, ["moved", "d1", "d2", "stays"]))
    server.append("B", mail("b"))
    server.append("B/C0", mail("c"))
    sync(lake, server)
    lake.round()
    sync(lake, other)

    server.move("A", "B", "moved")
    server.expunge("A", "d1")
    server.rename("B", "D")
    server.rename("D/C0", "D/C")
    assert sync(lake, server) == {"pulled": 1, "known": 4}
    assert sync(lake, server, delete=True, max_delete=1) == {"known": 5, "unkept": 2}
    assert sync(lake, server, delete=True) == {"known": 5, "deleted": 2}
    lake.delete("A", "/Shared/A", "d2")
    lake.round()
    expected = {"A": ["stays"], "D": ["b", "moved"], "D/C": ["c"]}
    assert sync(lake, other, delete=True) == {"known": 3, "pushed": 1, "expunged": 3}
    assert subjects(other) == items(lake) == expected

    server.move("D", "A", "moved")  # back to where it is deleted
    assert sync(lake, server, delete=True) == {"known": 3, "pulled": 1, "deleted": 1, "expunged": 1}
    lake.folder_move("A", "/Shared/D/C", "/Shared")
    lake.folder_delete("A", "/Shared/D")
    lake.round()
    assert sync(lake, other, delete=True) == {"known": 2, "pushed": 1, "unkept": 1}
    assert subjects(other) == {"A": ["moved", "stays"], "C": ["c"], "D": ["b", "moved"]}
    assert items(lake) == {"A": ["moved", "stays"], "C": ["c"]}

    undo = re.search(r"Deleted 2 emails\. To undo that, run `pfspark (.+)`", caplog.text)[1]
    assert cli.run([*shlex.split(undo), "--lake", lake._context.where]) == 0
    lake.round()
    assert sync(lake, server)["pushed"] == 2  # the batch also had the move
    assert subjects(server)["A"] == ["d1", "moved", "moved", "stays"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_mail_survives_a_move_to_a_recreated_or_skipped_mailbox(lake, server):
    server.append("A", mail("back"), mail("hidden"), mail("stays"))
    server.append("B", mail("back"))
    server.create("Gone")
    sync(lake, server)
    lake.delete("A", "/Shared/B", "back")
    lake.round()
    assert sync(lake, server, delete=True) == {"known": 3, "expunged": 1}

    lake.folder_delete("A", "/Shared/Gone")
    server.move("A", "B", "back")
    server.reset_uid_validity("B")
    server.move("A", "Gone", "hidden")
    server.append("Gone/New", mail("below"))
    assert sync(lake, server, delete=True) == {"known": 1, "pulled": 1, "unkept": 4}
    assert sync(lake, server, delete=True, exclude="Gone") == {"known": 2, "deleted": 2}
    lake.round()
    assert items(lake) == {"A": ["stays"], "B": ["back"]}


@pytest.mark.exhaustive
def test_renamed_parent_without_messages_leaves_no_folder_behind(lake):
    with imap_server.running(layout="maildir++") as server:
        for name in ("x", "y"):
            server.append(f"Projects/{name}", mail(name))
        sync(lake, server)
        server.rename("Projects", "Work")
        assert sync(lake, server) == {"known": 2}
        lake.round()
        assert subjects(server) == items(lake) == {"Work/x": ["x"], "Work/y": ["y"]}


@pytest.mark.data_loss
def test_moved_mail_stays_on_a_server_that_refuses_its_new_place(lake, server):
    server.append("A", mail("moved"))
    sync(lake, server)
    lake.round()
    name = "long" * 63 + "é"  # its encoded form exceeds the limit of a file name
    lake.folder_create("A", f"/Shared/{name}", ["A"])
    lake.post("A", f"/Shared/{name}", mail("moved"))
    lake.delete("A", "/Shared/A", "moved")
    lake.round()
    assert sync(lake, server, delete=True) == {"known": 1, "unkept": 2}
    assert subjects(server) == {"A": ["moved"]}


@pytest.mark.data_loss
@pytest.mark.exhaustive
def test_expired_mail_that_a_user_puts_back_is_kept(lake, server, other):
    lake.folder_create("A", "/Shared/Old", ["A"], age_limit="1h")
    server.append("Old", mail("m"))
    sync(lake, server)
    lake.round()
    sync(lake, other)
    lake.round(datetime.now(UTC) + timedelta(days=2))
    for each in (server, other):
        each.expunge("Old", "m")
    assert sync(lake, other, delete=True) == {}
    server.append("Old", mail("m"))
    assert sync(lake, server, "A", "push") == {}
    assert sync(lake, server, "A", "pull") == {"pulled": 1}
    assert sync(lake, other, delete=True) == {}


@pytest.mark.data_loss
def test_items_that_a_store_lacks_are_not_expunged(lake, server):
    lake.store("B", "S")
    lake.folder_create("A", "/Shared/Old", ["A"], age_limit="1h")
    lake.folder_create("A", "/Shared/Moved", ["A"])
    before = lake.round().round
    for name in ("Old", "Moved", "Lost"):
        server.append(name, mail(name))
    assert sync(lake, server) == {"pulled": 3}
    lake.round()
    lake.restore("A", before, accepted_losses=lake.losses("A", before))
    assert items(lake) == {}
    assert sync(lake, server, delete=True) == {"pulled": 3}
    lake.round()
    lake.replica_add("A", "/Shared/Moved", "B")
    lake.replica_remove("A", "/Shared/Moved", "A")
    lake.run(until=timedelta(hours=2))
    lake.round(datetime.now(UTC) + timedelta(days=2))
    assert items(lake) == {"Lost": ["Lost"]}
    assert sync(lake, server, delete=True) == {"known": 2, "unkept": 1}
    assert subjects(server) == {name: [name] for name in ("Old", "Moved", "Lost")}


@pytest.mark.data_loss
def test_server_without_extensions_gets_each_mail_once_and_no_expunge(lake):
    for subject in ("a", "b"):
        lake.post("A", "/Shared", mail(subject, b"c\rd\n"), name=subject)
    lake.round()
    with imap_server.running(settings="imap_capability = IMAP4rev1") as plain:
        assert sync(lake, plain) == {"pushed": 2}
        plain.reset_uid_validity("")
        assert sync(lake, plain) == {"known": 2}
        lake.delete("A", "/Shared", "a")
        lake.round()
        assert sync(lake, plain, delete=True) == {"known": 2, "unkept": 1}
        assert subjects(plain) == {"": ["a", "b"]}


def test_unknown_mailbox_is_a_usage_error(lake, server):
    with pytest.raises(UsageError, match="has no mailbox 'Publi%'"):
        lake.sync_imap(server.url.replace("Public", "Publi%25"), "A", "/Shared")
