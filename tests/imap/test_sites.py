"""Several sites, each with a Dovecot server and a lake."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest

from pfspark.lake.record_queries import status_records
from tests.support import imap_server
from tests.support.clocks import clock_ahead
from tests.support.hosts import THREE, TWO, Sites, declaration
from tests.support.syncs import mail, subjects, sync


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_three_servers_agree_after_an_outage_a_deletion_and_lost_lakes(spark, tmp_path):
    start = datetime.now(UTC) - timedelta(minutes=1)
    declared = {**declaration(tmp_path, THREE, {"/Shared": ["PFS1", "PFS2", "PFS3"]}), "start": start}
    with ExitStack() as stack:
        servers = {host: stack.enter_context(imap_server.running()) for host in THREE}
        sites = stack.enter_context(Sites(spark, declared, start))
        for host in THREE:
            sites.init(host)
        sites.settle()

        def sync_at(*hosts, **options):
            return [sync(sites[host], servers[host], THREE[host][0], **options) for host in hosts or THREE]

        def assert_agreement(expected):
            assert subjects(servers["tokyo"]) == expected
            first, *others = (
                {name: Counter(each[1:] for each in mails) for name, mails in server.contents().items()}
                for server in servers.values()
            )
            assert others == [first, first]

        archive = sorted([f"m{number:03}" for number in range(262)] + ["m000"])
        for host in ("redmond", "paris"):
            servers[host].append("Archive", *map(mail, archive), received=datetime(2009, 3, 2, tzinfo=UTC))
        for day, host in enumerate(THREE, 1):
            servers[host].append("Sales/Büro", mail(host), received=datetime(2026, 1, day, tzinfo=UTC), flags=[r"\Flagged"])
        assert sync_at() == [{"pulled": 264}, {"pulled": 264}, {"pulled": 1}]
        sites.step("tokyo")
        with sites.unreachable("tokyo"):
            for _ in range(3):
                sites.step("redmond", "paris")
        sites.settle()
        assert sync_at(delete=True) == [{"known": 264, "pushed": 2}, {"known": 264, "pushed": 2}, {"known": 1, "pushed": 265}]
        assert_agreement({"Archive": archive, "Sales/Büro": sorted(THREE)})

        def versions():
            return [sites[host]._context.tables.log.versions(["edits", "content", "imap_mapping"]) for host in THREE]

        before = versions(), [server.contents() for server in servers.values()]
        assert sync_at(delete=True) == [{"known": 266}] * 3
        assert (versions(), [server.contents() for server in servers.values()]) == before

        backup = sites.backup("paris")
        servers["redmond"].expunge("Archive", "m001")
        servers["redmond"].rename("Sales/Büro", "Sales/Office")
        assert sync_at("redmond", delete=True) == [{"known": 265, "deleted": 1}]
        sites.settle()
        assert sync_at("paris", "tokyo", delete=True) == [{"known": 265, "expunged": 1}] * 2
        archive.remove("m001")
        assert_agreement({"Archive": archive, "Sales/Office": sorted(THREE)})

        sites.roll_back("paris", backup)
        sites.settle()
        sites.destroy("tokyo")
        sites.init("tokyo", rejoin=True)
        sites.settle()
        assert sync_at(delete=True) == [{"known": 265}] * 3
        assert_agreement({"Archive": archive, "Sales/Office": sorted(THREE)})


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_old_copy_of_a_server_brings_nothing_back(spark, tmp_path, server, other):
    for each in (server, other):
        each.append("A", mail("deleted"), mail("moved"), mail("stays"))
        for name in ("Before", "Before/Child", "Gone"):
            each.append(name, mail(name))
    start = datetime.now(UTC)
    with Sites(spark, {**declaration(tmp_path, TWO, {"/Shared": ["PFS1"]}), "start": start}, start) as sites:
        redmond, paris = map(sites.init, TWO)
        sync(redmond, server, "PFS1")
        server.expunge("A", "deleted")
        server.move("A", "Before", "moved")
        server.rename("Before", "After")
        with clock_ahead():
            sync(redmond, server, "PFS1", delete=True)
        redmond.folder_delete("PFS1", "/Shared/Gone")
        redmond.run(flush=True)
        redmond.replica_add("PFS1", "/Shared", "PFS2", recursive=True)
        for lake in (redmond, paris):
            lake.run(flush=True)
        assert sync(paris, other, "PFS2", delete=True) == {"unkept": 6}
        sites.now = datetime.now(UTC)
        sites.settle()
        assert sync(paris, other, "PFS2", delete=True) == {"known": 5, "pushed": 1, "unkept": 1}
        assert sync(paris, other, "PFS2", delete=True) == {"known": 6, "unkept": 1}
        assert [each["waiting"] for each in status_records(paris._context)] == [0]
        assert subjects(other) == subjects(server) | {"A": ["deleted", "moved", "stays"]}
