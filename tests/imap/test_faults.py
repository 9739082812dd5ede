"""Faults of a server, staged in its files or by a proxy. Each has its own mailbox, and several share a pass."""

import re
import shlex
from datetime import UTC, datetime, timedelta

import pytest

from pfspark import Lake, cli
from pfspark.errors import ImapError, ImapUnavailableError
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import MappingKind
from pfspark.spark.data.conversion import rows_of
from pfspark.sync.imap import items as imap_items
from tests.support import imap_server
from tests.support.syncs import (
    Killed,
    answer,
    items,
    mail,
    problems,
    subjects,
    sync,
    watching,
    without_mailbox,
    without_oldest_uid,
)

pytestmark = [pytest.mark.integration, pytest.mark.data_loss, pytest.mark.usefixtures("spark")]

ARRIVED = datetime(2009, 3, 2, tzinfo=UTC)


@pytest.fixture
def proxy(server):
    with server.proxied() as running:
        yield running


class Notices(list):
    def __call__(self, folder, reason):
        self.append(f"{folder}: {reason}")

    def take(self, *patterns):
        """Assert that each pattern matches one notice, and that there are no others."""
        assert sorted(index for each in self for index, pattern in enumerate(patterns) if re.search(pattern, each)) == [
            *range(len(patterns))
        ] and len(self) == len(patterns), "\n".join(self)
        self.clear()


def in_mailbox(proxy, name):
    """Return whether the last selected mailbox has this name."""
    selections = (each for each in reversed(proxy.commands) if re.match(rb"\S+ (SELECT|EXAMINE) ", each))
    return f'"Public/{name}"'.encode() in next(selections, b"")


def test_unreadable_and_unlisted_mail_blocks_nothing_and_is_not_taken_for_deleted(lake, server, proxy, caplog):
    for day, subject in enumerate(("moved", "deleted", "stays")):
        server.append("Source", mail(subject), received=ARRIVED + timedelta(days=day))
    server.append("Short", mail("oldest"), mail("newer"))
    server.append("Unlisted", mail("u1"), mail("u2"))
    server.append("Restored", mail("r1"), mail("r2"), mail("r3"))
    assert sync(lake, proxy) == {"pulled": 10}

    server.append("Bad", mail("before"))
    server.move("Source", "Bad", "moved")
    server.append("Bad", mail("after"), mail("withheld"))
    server.append("Flagged", mail("flagged"), flags=[r"\Deleted"])
    server.expunge("Source", "deleted")
    server.expunge("Unlisted", "u1")
    (unreadable := server.file_of("Bad", "moved")).chmod(0)
    for subject in ("r2", "r3"):
        server.file_of("Restored", subject).unlink()

    def faults(command, send):
        if b" LIST " in command:
            return without_mailbox(send(command), "Unlisted")
        if re.search(rb"FETCH 4 .*BODY", command) and in_mailbox(proxy, "Bad"):
            return answer(command, "OK Done")
        return send(command)

    proxy.fault, notices = faults, Notices()
    assert sync(lake, proxy, delete=True, left_out=notices) == {"pulled": 2, "known": 5, "deleted": 4, "unkept": 3}
    notices.take(
        "UID 2 of the mailbox 'Public/Bad': the server cannot read it",
        "UID 4 .* it returns nothing",
        "Source: 1 deletion skipped.*UID 2",
    )
    undo = re.search(r"Deleted 4 emails\. To undo that, run `pfspark (.+)`", caplog.text)[1]

    unreadable.chmod(0o600)
    server.append("Short", mail("newest"))
    proxy.fault = lambda command, send: without_oldest_uid(send(command)) if in_mailbox(proxy, "Short") else send(command)
    assert sync(lake, proxy, delete=True, left_out=notices) == {"pulled": 2, "known": 5, "unkept": 2}
    notices.take("'Public/Short' cannot be read: the server lists 2 of its 3", "1 deletion skipped.*'Public/Short'")

    proxy.fault = lambda command, send: answer(command, "NO Request is throttled") if b"BODY.PEEK[]" in command else send(command)
    with pytest.raises(ImapUnavailableError, match=r"is busy: .*throttled"):
        sync(lake, proxy, delete=True)
    proxy.fault = lambda command, send: send(command)
    assert sync(lake, proxy, delete=True) == {"pulled": 1, "known": 9, "deleted": 1}
    lake.round()
    assert cli.run([*shlex.split(undo), "--lake", lake._context.where]) == 0
    lake.round()
    assert sync(lake, proxy, delete=True) == {"known": 10, "pushed": 4}
    in_lake = items(lake)
    assert subjects(server) == in_lake | {"Flagged": ["flagged"]} and len(in_lake["Restored"]) == 3


def test_failed_appends_leave_one_copy_and_block_no_other_mail(lake, server, proxy):
    names = ("Altered", "Closed", "Cut", "Deduplicated", "Large", "Limit", "Partial", "Quota")
    for name in names:
        lake.folder_create("A", f"/Shared/{name}", ["A"])
        for number, size in ((1, 3000 if name == "Limit" else 1000), (2, 1)):
            subject = f"{name} {1 if name == 'Deduplicated' else number}"
            lake.post("A", f"/Shared/{name}", mail(subject, b"x" * (1 if name == "Deduplicated" else size)), name=subject)
    lake.round()
    stored = []

    def faults(command, send):
        if not (found := re.match(rb'\S+ APPEND "Public/(\w+)"', command)):
            return re.sub(rb"(CAPABILITY IMAP4rev1)", rb"\1 APPENDLIMIT=2000", send(command))
        first = (
            command[: command.index(b" () ", command.index(b"Subject"))] + b"\r\n" if command.count(b"Subject") > 1 else command
        )
        match found[1]:
            case b"Altered":
                return re.sub(rb"\[APPENDUID[^]]*\] ", b"", send(command.replace(b"From: ann", b"From: XXX")))
            case b"Closed":
                return answer(command, "NO [NOPERM] Permission denied")
            case b"Cut":
                send(command.replace(b"From: ann", b"From: XXX"))
                raise ConnectionError
            case b"Deduplicated":
                stored.append(stored[0] if stored else re.search(rb"APPENDUID \d+", send(first))[0].decode())
                return answer(command, f"OK [{stored[0]} {','.join('1' * command.count(b'Subject'))}] Done")
            case b"Large" if b"Large 1" in command:
                raise ConnectionError
            case b"Partial":
                send(first)
                return answer(command, "NO Internal error")
            case b"Quota" if len(command) > 1000:
                return answer(command, "NO [OVERQUOTA] Quota exceeded")
        return send(command)

    proxy.fault, notices = faults, Notices()
    assert sync(lake, proxy, left_out=notices) == {"pushed": 6, "unkept": 10}
    notices.take(
        "Closed: 2 emails not pushed.*NOPERM", "Cut: 2 emails.*may have stored", "Deduplicated: .*only one copy",
        "'Large 1': the server refused", "'Limit 1'.*limit is 2,000", "Partial: 2 emails.*may have stored",
        "Quota: 1 email.*quota",
    )  # fmt: skip
    lake.delete("A", "/Shared/Cut", "Cut 1")
    lake.round()
    server.reset_uid_validity("Altered")
    proxy.fault = lambda command, send: send(command)
    assert sync(lake, proxy, delete=True) == {"pushed": 7, "known": 8, "expunged": 1}
    lake.round()
    in_lake = items(lake)
    assert subjects(server) == in_lake and in_lake["Cut"] == ["Cut 2"] and sum(map(len, in_lake.values())) == 15


@pytest.mark.exhaustive
def test_moved_mail_above_the_append_limit_stays_in_later_passes(lake, server, proxy):
    server.append("Old", large := mail("large", b"x" * 3000))
    sync(lake, proxy)
    lake.folder_create("A", "/Shared/New", ["A"])
    lake.post("A", "/Shared/New", large)
    lake.delete("A", "/Shared/Old", "large")
    lake.round()
    proxy.fault = lambda command, send: send(command).replace(b"CAPABILITY IMAP4rev1", b"CAPABILITY IMAP4rev1 APPENDLIMIT=2000")
    assert [sync(lake, proxy, delete=True) for _ in range(2)] == [{"known": 1, "unkept": 2}] * 2


WITH_ACLS = "mail_plugins = acl\nprotocol imap {\n mail_plugins = acl imap_acl\n}\nplugin {\n acl = vfile\n}"
ALL_RIGHTS = "lrwstipekxa"
ONLY_HR = f"user={imap_server.USER} {ALL_RIGHTS}", "group=hr lr"


@pytest.mark.integration
@pytest.mark.data_loss
@pytest.mark.parametrize("layout", ["fs", pytest.param("maildir++", marks=pytest.mark.exhaustive)])
def test_restricted_mailbox_waits_until_an_administrator_has_created_it(lake, other, layout):
    notices = Notices()
    acls = {
        "HR": ONLY_HR,
        "Denied": [f"anyone {ALL_RIGHTS}", "-user=bob r"],
        "Unreadable": ["anyone lrwstipekx"],
        "Wider": [f"anyone {ALL_RIGHTS}", f"user=bob {ALL_RIGHTS}"],
    }
    lake.folder_create("A", "/Shared/Denied", ["A"])  # a folder that exists already is marked too
    with imap_server.running(layout=layout, settings=WITH_ACLS) as server:
        server.allow("", ALL_RIGHTS)
        for name, entries in acls.items():
            server.append(name, mail(name))
            server.set_acl(name, *entries)
        server.append("HR/Pay", mail("pay"))
        assert sync(lake, server) == {"pulled": 5}
    lake.round()
    assert sync(lake, other, left_out=notices) == {"pushed": 1, "unkept": 4}
    notices.take(*(f"Create the mailbox 'Public/{name}' with" for name in ("HR", "HR/Pay", "Denied", "Unreadable")))
    assert subjects(other) == {"Wider": ["Wider"]}
    other.create("HR")
    assert sync(lake, other, exclude=["Denied", "Unreadable"]) == {"known": 1, "pushed": 2}
    assert subjects(other) == {"Wider": ["Wider"], "HR": ["HR"], "HR/Pay": ["pay"]}


@pytest.mark.integration
@pytest.mark.data_loss
def test_mailbox_that_is_restricted_later_gets_no_mail_where_it_is_still_open(lake):
    notices = Notices()
    with imap_server.running(settings=WITH_ACLS) as server, imap_server.running(settings=WITH_ACLS) as other:
        server.allow("", ALL_RIGHTS), other.allow("", ALL_RIGHTS), server.create("HR"), server.create("HR/Old")
        sync(lake, server), lake.round(), sync(lake, other)
        server.set_acl("HR", *ONLY_HR), server.set_acl("HR/Old", *ONLY_HR)
        for name in "HR", "HR/Old", "HR/New":
            server.append(name, mail(name))
        sync(lake, server), lake.round()
        assert sync(lake, other, left_out=notices) == {"unkept": 3}
        notices.take("Restrict the mailbox 'Public/HR'", "Restrict the mailbox '.*Old'", "Create the mailbox '.*New'")
        other.set_acl("HR", *ONLY_HR)
        assert sync(lake, other, left_out=notices) == {"pushed": 2, "unkept": 1}
        notices.take("Restrict the mailbox 'Public/HR/Old'")
        assert subjects(other) == {"HR": ["HR"], "HR/New": ["HR/New"], "HR/Old": []}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_root_that_inherits_a_restriction_is_not_created(lake, other):
    notices = Notices()
    with imap_server.running(settings=WITH_ACLS) as server:
        server.allow("", ALL_RIGHTS), server.create("HR"), server.set_acl("HR", *ONLY_HR), server.append("HR/Pay", mail("pay"))
        assert lake.sync_imap(f"{server.url}/HR/Pay", "A", "/Shared", direction="both")["/Shared"]["pulled"] == 1
    lake.round()
    counts = lake.sync_imap(f"{other.url}/Pay", "A", "/Shared", direction="both", left_out=notices)
    assert counts["/Shared"]["unkept"] == 1 and subjects(other) == {}
    notices.take("Create the mailbox 'Public/Pay'")


@pytest.mark.exhaustive
def test_read_only_mailbox_and_quota_of_dovecot_are_listed(lake):
    settings = """mail_plugins = acl quota
        plugin {
          acl = vfile
          quota = count:Public:ns=Public/
          quota_vsizes = yes
          quota_rule = *:storage=5K
          quota_grace = 0
        }"""
    with imap_server.running(settings=settings) as server:
        server.allow("", "lrwstipekxa")
        server.append("Closed", mail("deleted"))
        sync(lake, server)
        server.allow("Closed", "lr")
        lake.delete("A", "/Shared/Closed", "deleted")
        for folder, subject, size in (("/Closed", "refused", 1), ("", "large", 9000), ("", "small", 1)):
            lake.post("A", f"/Shared{folder}", mail(subject, b"x" * size), name=subject)
        lake.round()
        notices = Notices()
        assert sync(lake, server, delete=True, left_out=notices) == {"known": 1, "pushed": 1, "unkept": 3}
        notices.take("Closed: 1 email not pushed.*NOPERM", "Closed: the server did not expunge 1 email", "Shared: 1 email.*quota")
        assert subjects(server) == {"": ["small"], "Closed": ["deleted"]}


@pytest.mark.exhaustive
def test_deleted_renamed_and_restored_mailboxes(lake, server, other, caplog):
    for name in ("Deleted/Child", "Posted", "Refilled", "Renamed", "Again", "Stays"):
        server.append(name, mail(name))
    server.append("Stays", mail("old"))
    sync(lake, server)
    lake.round()
    sync(lake, other)
    restore = server.snapshot()
    server.expunge("Stays", "old")
    server.delete("Refilled")
    assert sync(lake, server, delete=True) == {"known": 5, "deleted": 1, "pushed": 1}
    assert "'Public/Refilled' has vanished, so it is refilled. With --delete --delete-folders" in caplog.text
    lake.round()
    restore()  # the deleted mail is back under its old UID
    both = {"delete": True, "delete_folders": True}
    assert sync(lake, server, **both) == {"known": 7}
    assert "has 1 email that was deleted from /Shared/Stays" in caplog.text

    for name in ("Deleted/Child", "Deleted", "Posted", "Again"):
        server.delete(name)
    server.rename("Renamed", "Emptied")
    server.expunge("Emptied", "")
    other.append("Posted", mail("concurrent"))
    assert sync(lake, server, **both, max_delete=0) == {"known": 3, "unkept": 4}
    assert sync(lake, server, **both) == {"known": 3, "deleted": 4}
    lake.round()
    assert sync(lake, other, **both) == {"known": 2, "pulled": 1, "expunged": 5}
    assert subjects(other) == {"Emptied": [], "Posted": ["concurrent"], "Refilled": ["Refilled"], "Stays": ["Stays"]}
    other.create("Again")
    sync(lake, other, **both)
    lake.round()
    sync(lake, server, **both)
    assert subjects(server) == subjects(other) | {"Stays": ["Stays", "old"]} and subjects(server)["Again"] == []


@pytest.mark.exhaustive
def test_idle_pass_needs_no_spark_and_a_new_mail_only_its_mailbox(lake, server, proxy, monkeypatch):
    def no_spark():
        raise AssertionError("Spark was started")

    for name in "AB":
        server.append(name, mail(name))
    lake.post("A", "/Shared", mail("pushed"))
    lake.post("A", "/Shared", b"\x89PNG", name="logo.png")
    lake.round()
    assert sync(lake, proxy) == {"pulled": 2, "pushed": 1, "unkept": 1}
    for step in (lake.round, lambda: None):
        version, notices = lake._context.tables.log.version("imap_mapping"), Notices()
        with Lake.open(f"file:{lake._context.where}", no_spark) as cold:
            assert sync(cold, proxy, left_out=notices) == {"known": 3, "unkept": 1}
        notices.take("'logo.png': it is not mail")
        assert lake._context.tables.log.version("imap_mapping") == version
        step()
        sync(lake, proxy)

    server.append("B", mail("new"))
    read, item_versions = [], imap_items.item_versions
    monkeypatch.setattr(imap_items, "item_versions", lambda *args: read.extend(args[3].rows["folder"]) or item_versions(*args))
    proxy.commands.clear()
    assert sync(lake, proxy) == {"known": 3, "pulled": 1, "unkept": 1}
    assert [each.as_py() for each in read] == [lake._context.resolve_folder("main", "A", "/Shared/B")]
    assert sum(b"SEARCH UID 1:*\r" in command for command in proxy.commands) == 1


def test_mapping_of_the_first_release_causes_no_duplicate_and_no_deletion(lake, server):
    """That release stamped by size, had no other kinds of rows, and set `is_held` on mail that vanished with all others."""
    server.append("A", mail("kept"), mail("vanished"), mail("deleted later"), received=ARRIVED)
    sync(lake, server)
    lake.round()
    tables = lake._context.tables
    sizes = {each.uid: len(each.body) + each.body.count(b"\n") for each in server.contents()["A"]}
    rows = [row | {"at": datetime.now(UTC)} for row in tables.driver.arrow("imap_mapping").to_pylist()]
    for row in rows:
        row["deleted"] = row["kind"] == MappingKind.SUMMARY
        if row["kind"] == MappingKind.MESSAGE:
            row |= {"stamp": f"{sizes[row['uid']]}@{int(ARRIVED.timestamp())}", "is_held": row["uid"] == 2}
    tables.writer.append(
        "imap_mapping", rows_of("imap_mapping", {(row["kind"], row["id"], row["uid"]): row for row in rows}.values())
    )
    server.expunge("A", "vanished")
    assert sync(lake, server, delete=True) == {"known": 2, "pushed": 1}
    server.expunge("A", "deleted later")
    assert sync(lake, server, delete=True) == {"known": 2, "deleted": 1}
    assert subjects(server) == {"A": ["kept", "vanished"]}


@pytest.mark.exhaustive
def test_watch_waits_for_the_server_and_adds_no_version_while_idle(lake, server, proxy, monkeypatch, caplog):
    monkeypatch.setattr("pfspark.sync.control.watch.FIRST_PAUSE_S", 0.1)
    monkeypatch.setattr("pfspark.sync.imap.target.POLL_INTERVAL_S", 0.1)
    tables, versions, refusals = lake._context.tables, [], iter(range(3))

    def down(command, send):
        if next(refusals, None) is not None:
            raise ConnectionError
        return send(command)

    def on_pass(counts):
        if not server.contents().get("New"):
            server.append("New", mail("delivered"))
        elif counts["/Shared/New"]["known"]:
            versions.append(tables.log.versions(["rounds", "edits", "imap_mapping"]))
            if len(versions) > 3 and versions[-4] == versions[-1]:
                raise Killed
            assert len(versions) < 12

    proxy.fault = down
    with pytest.raises(Killed):
        sync(lake, proxy, watch=True, on_pass=on_pass)
    assert caplog.text.count("The sync keeps trying") == 1 and items(lake) == {"New": ["delivered"]}


@pytest.mark.exhaustive
def test_exclusions_moves_and_unseen_versions_lose_and_duplicate_nothing(lake, server, caplog):
    for mailbox, names in {
        "Removed": ["removed"],
        "Emptied": ["emptied"],
        "A": ["moved", "deleted", "modified"],
        "B": ["b"],
    }.items():
        server.append(mailbox, *map(mail, names))
    sync(lake, server)
    lake.run(flush=True)
    sync(lake, server, exclude=["Removed", "Emptied"])
    server.delete("Removed")
    for mailbox, subject in (("Emptied", "emptied"), ("A", "deleted"), ("A", "modified")):
        server.expunge(mailbox, subject)
    server.move("A", "B", "moved")
    lake.modify("A", "/Shared/A", "modified", mail("new version"))
    assert sync(lake, server, delete=True, delete_folders=True) == {"known": 1, "pulled": 1, "pushed": 2, "deleted": 3}
    batch = re.search(r"--batch (\S+)", caplog.text)[1]
    assert lake.undelete("A", "/Shared", batch=batch, recursive=True) == {"undeleted": 1, "unkept": 0}
    lake.run(flush=True)
    sync(lake, server, delete=True)
    assert subjects(server) == {
        "A": ["deleted", "new version"],
        "B": ["b", "moved"],
        "Emptied": ["emptied"],
        "Removed": ["removed"],
    }


@pytest.mark.exhaustive
def test_watching_sync_makes_a_requested_reset_and_a_failed_login_is_reported(lake, server, monkeypatch):
    server.append("", mail("one"), mail("two"))
    sync(lake, server), lake.run(flush=True)
    for subject in ("one", "two"):
        server.expunge("", subject)
    with watching(lake, lambda service: sync(service, server, watch=True, delete=True)) as until:
        until(lambda: problems(lake) == {"held": 2})
        monkeypatch.delenv("PFSPARK_IMAP_PASSWORD")  # only the service needs it
        assert sync(lake, server, reset=True) == {"pushed": 2}
        assert (subjects(server), problems(lake)) == ({"": ["one", "two"]}, {})

    Syncs(lake).forget(Syncs(lake).status()[0]["sync"])  # earlier releases recorded no state
    monkeypatch.setenv("PFSPARK_IMAP_PASSWORD", "expired")
    with pytest.raises(ImapError):
        sync(lake, server)
    assert problems(lake) == {"blocked": 1}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_mail_that_leaves_the_window_of_a_server_is_not_taken_for_deleted(lake, server, proxy, monkeypatch):
    monkeypatch.setattr("pfspark.sync.imap.pull.WINDOW_STEP", 3)
    server.append("Window", *map(mail, ("oldest", "stays", "deleted")))
    assert sync(lake, proxy) == {"pulled": 3}
    server.append("Window", mail("newer"), mail("newest"))
    for subject in ("oldest", "deleted"):  # a client cannot tell that the first is only hidden
        server.expunge("Window", subject)
    notices = Notices()
    assert sync(lake, proxy, delete=True, left_out=notices) == {"pulled": 2, "known": 1, "deleted": 1, "unkept": 1}
    notices.take("Window: 1 deletion skipped, because the server may show only the newest 3 emails")
