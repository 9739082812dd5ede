"""Sites that start with an old copy of the share, and passes under a wrong clock."""

from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.configuration.organizations import update_options
from pfspark.lake.record_queries import status_records
from pfspark.replication.runner import Runner
from tests.support.clocks import clock_ahead
from tests.support.connect_story import play
from tests.support.file_sync import contents, put
from tests.support.hosts import THREE, TWO, Sites, declaration
from tests.support.lakes import run_at
from tests.support.syncs import Killed, items, lake_with_stores, mail, sync

pytestmark = pytest.mark.data_loss


def started(spark, root, stores, replicas, **policy):
    """Return hosts that run at the system time, and request a gap after a second."""
    declared = declaration(root, stores, {"/Shared": replicas}, backfill_timeouts_remote=["1s", "1h", "1h"], **policy)
    del declared["start"]
    sites = Sites(spark, declared, datetime.now(UTC))
    for host in stores:
        sites.init(host).run(flush=True)
    return sites


def flush(sites, *hosts):
    for host in hosts:
        sites[host].run(flush=True)


def waits(lake, share, store, **options):
    """Return the folder and the reason of a pass that changes nothing."""
    notices, before = [], (contents(share), lake._context.version())
    sync(lake, share, store, delete=True, left_out=lambda *each: notices.append(": ".join(each)), **options)
    assert (contents(share), lake._context.version()) == before
    [notice] = notices
    return notice


@pytest.mark.integration
def test_old_copy_waits_for_the_backfill_and_brings_nothing_back(spark, tmp_path):
    a, b = tmp_path / "a", tmp_path / "b"
    for share in (a, b):
        put(share, {"deleted": "1", "old/moved": "2", "edited": "3", "before/file": "4"})
    put(b, {"own": "5"})
    with lake_with_stores(tmp_path / "lake", spark, "A") as lake:
        sync(lake, a)
        (a / "deleted").unlink()
        (a / "old").rename(a / "new")
        put(a, {"edited": "later"})
        update_options(lake._context, {"catch_up": "after_timeout"})  # or the flush would complete the backfill
        lake.store("B", "S")
        lake.folder_rename("A", "/Shared/before", "after")
        sync(lake, a, delete=True)
        lake.run(flush=True)
        lake.replica_add("A", "/Shared", "B", recursive=True)
        lake.run(flush=True)
        assert "the first pass waits, because B is still backfilling" in waits(lake, b, "B")
        lake.run(until=timedelta(minutes=25))
        assert sync(lake, b, "B", delete=True) == {"pulled": 1, "pushed": 2, "known": 3}
        lake.run(flush=True)
        sync(lake, a, delete=True)
    assert contents(a) == {"after": None, "after/file": "4", "edited": "later", "new": None, "new/moved": "2", "own": "5"}
    assert contents(b) == contents(a) | {"deleted": "1", "old": None, "old/moved": "2"}


@pytest.mark.exhaustive
def test_new_hosts_wait_for_an_established_replica_and_for_each_subfolder(spark, tmp_path, run):
    """The root is empty, so Redmond never answers a request for its status."""
    a, b = tmp_path / "a", tmp_path / "b"
    for share in (a, b):
        put(share, {"d/deleted": "1", "d/stays": "2"})
    with started(spark, tmp_path, THREE, ["PFS1"], answer_when="has_more") as sites:
        redmond, paris = sites["redmond"], sites["paris"]
        sync(redmond, a, "PFS1")
        (a / "d/deleted").unlink()
        sync(redmond, a, "PFS1", delete=True)
        flush(sites, "redmond")
        for store in ("PFS2", "PFS3"):
            redmond.replica_add("PFS1", "/Shared", store)
        flush(sites, "redmond", "tokyo", "paris")
        assert "PFS2 has not heard from" in waits(paris, b, "PFS2")
        flush(sites, "redmond", "paris")
        assert "/Shared/d: PFS2 has no replica" in waits(paris, b, "PFS2")

        redmond.replica_add("PFS1", "/Shared/d", "PFS2")
        flush(sites, "redmond", "paris")
        assert "/Shared/d: the first pass waits" in waits(paris, b, "PFS2")
        assert "/Shared: the first pass waits" in waits(paris, b, "PFS2", reset=True)
        (tmp_path / "mail.eml").write_bytes(mail("m"))
        for refused in (partial(paris.import_mail, tmp_path / "mail.eml"), partial(paris.import_files, b / "d")):
            with pytest.raises(RefusedError, match="this import could bring back what other sites have deleted"):
                refused("PFS2", "/Shared/d")
        assert paris.import_mail(tmp_path / "mail.eml", "PFS2", "/Shared/d", dry_run=True, wait=False)["posted"] == 1
        command = (
            "sync",
            str(b),
            "--store",
            "PFS2",
            "--folder",
            "/Shared",
            "--lake",
            paris._context.where,
            "--dry-run",
            "--json",
        )
        run(*command, code=1, stderr="--no-wait starts at once")
        assert '"pulled":2' in run(*command, "--no-wait").replace(" ", "")
        sites.now = datetime.now(UTC)
        sites.settle("redmond", "paris", until=lambda: items(paris, "PFS2"))
        assert sync(paris, b, "PFS2", delete=True) == {"known": 2}


@pytest.mark.integration
def test_saves_replicate_after_a_pass_under_a_clock_that_was_ahead(spark, tmp_path, caplog, monkeypatch):
    def kill():
        raise Killed

    put(share := tmp_path / "share", {"d/plan": "first"})
    with lake_with_stores(tmp_path / "lake", spark, "A") as lake:
        lake.post("A", "/Shared", mail("m"), name="planned", at=datetime.now(UTC) + timedelta(hours=9))
        with clock_ahead():
            sync(lake, share)
        put(share, {"d/plan": "second", "d/new": "new"})
        sync(lake, share)
        assert "dated more than a day ahead" in caplog.text
        with monkeypatch.context() as patch, pytest.raises(Killed):
            patch.setattr(lake._context.tables, "hook", run_at(("after edits", 1), kill))
            lake.round()
        lake.round()
        assert items(lake) == {"d": ["new", "plan"]} and lake.read("A", "/Shared/d", "plan") == b"second"
        assert [each["waiting"] for each in status_records(lake._context)] == [1]


@pytest.mark.exhaustive
def test_corrected_edits_stay_behind_those_on_which_they_depend(spark, tmp_path):
    """One folder is due, but not yet at the time of the first round. The other is too little ahead to be corrected by itself."""
    with lake_with_stores(tmp_path / "lake", spark, "A") as lake:
        earlier = datetime.now(UTC)
        lake.folder_create("A", "/Shared/due", ["A"])
        with clock_ahead(timedelta(minutes=9)):
            lake.folder_create("A", "/Shared/near", ["A"])
        with clock_ahead(timedelta(hours=1)):
            for folder in ("due", "near"):
                lake.post("A", f"/Shared/{folder}", b"", name="ahead")
        lake.round(earlier)
        lake.post("A", "/Shared/near", b"", name="later")
        lake.run(flush=True)
        assert items(lake) == {"due": ["ahead"], "near": ["ahead", "later"]}


@pytest.mark.exhaustive
def test_host_whose_clock_has_moved_is_rebuilt_under_a_watching_sync(spark, tmp_path, caplog, monkeypatch):
    """This follows "A wrong clock" in the manual. The sites start together, and neither waits."""
    a, b = tmp_path / "a", tmp_path / "b"
    put(a, {"plan": "first"})
    put(b, {"deleted": "1"})
    with started(spark, tmp_path, TWO, ["PFS1", "PFS2"]) as sites:
        assert sync(sites["paris"], b, "PFS2") == {"pulled": 1}
        flush(sites, "paris")
        with clock_ahead():
            assert sync(sites["redmond"], a, "PFS1") == {"pulled": 1}
            flush(sites, "redmond")
            put(a, {"plan": "second"})
            sync(sites["redmond"], a, "PFS1")
        put(a, {"plan": "third"})
        sync(sites["redmond"], a, "PFS1")
        assert "ahead of the system time" in caplog.text
        flush(sites, "redmond", "paris")
        assert not any(each.get("rows") for each in sites["redmond"].audit())
        (b / "deleted").unlink()
        sync(sites["paris"], b, "PFS2", delete=True)
        assert contents(b) == {"plan": "third"}

        sites.destroy("redmond")
        redmond = sites.init("redmond", rejoin=True)
        with pytest.raises(UsageError, match="may still bring the folder"):
            sync(redmond, a, "PFS1")
        polls, poll = iter(range(40)), Runner.poll

        def stop_after_the_first_pass(counts):
            if counts["/Shared"]["known"]:
                raise Killed

        caplog.clear()
        monkeypatch.setattr(Runner, "poll", lambda runner, **_: (next(polls), flush(sites, "paris"), poll(runner))[-1])
        with pytest.raises(Killed):
            sync(redmond, a, "PFS1", delete=True, watch=True, on_pass=stop_after_the_first_pass)
        assert caplog.text.count("The first pass waits.") == caplog.text.count("is still backfilling the folder") == 1
        put(a, {"plan": "fourth"})
        sync(redmond, a, "PFS1", delete=True)
        flush(sites, "redmond", "paris")
        sync(sites["paris"], b, "PFS2", delete=True)
        assert contents(b) == {"plan": "fourth"}
        assert [each["ahead"] for host in TWO for each in status_records(sites[host]._context)] == [None, None]


@pytest.mark.exhaustive
def test_first_pass_waits_in_a_catalog_through_connect(service, tmp_path):
    seen = play(service, tmp_path, ["first_pass"])["first_pass"]
    assert seen.error is None
    assert ["PFS2 has not heard from" in each for each in seen.notices] == [True]
    assert seen.forced["/Joined/d"]["pulled"] == 1
