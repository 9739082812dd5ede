"""Queries at a host: local facts, the reports of other hosts, and what it cannot know."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

import pytest

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.diagnostics import diff_records, trace_records, why_records
from pfspark.lake.reading.snapshots import check_exists
from pfspark.lake.record_queries import referral_records, status_records
from pfspark.lake.rounds import round_records
from pfspark.query import json_records
from pfspark.query.explain.reasons import counted
from pfspark.query.json_records import format_time
from pfspark.replication.hosts.polling import TIMEOUT_VARIABLE
from pfspark.spark.data.relation import Relation
from tests.support.lakes import in_scope
from tests.support.output_validation import assert_declared
from tests.support.peers import replace_body

pytestmark = pytest.mark.integration

ROUND = timedelta(minutes=5)


@pytest.fixture(scope="module")
def sent(two_hosts_template, tmp_path_factory):
    """PFS1 has sent PFS1:2-6 of /Sales, and paris has not pulled them. PFS1:3 has a damaged body, and PFS1:5 has none."""
    with two_hosts_template.copy(tmp_path_factory.mktemp("sent")) as sites:
        lake = sites["redmond"]
        lake.folder_create("PFS1", "/Home", ["PFS1"], at=sites.now)
        for second, name in enumerate(("offer", "broken", "draft")):
            edit = lake.post("PFS1", "/Sales", name, name=name, at=sites.now + timedelta(seconds=second))
        for second, body in enumerate(("second", "third"), 10):
            lake.modify("PFS1", "/Sales", f"@{edit}", body, at=sites.now + timedelta(seconds=second))
        sites.post("PFS1", "/Home", "private")
        sites.step("redmond")
        replace_body(lake, b"broken", b"br0ken")
        replace_body(lake, b"second", None)
        yield sites


@pytest.fixture(scope="module")
def pulled(sent, tmp_path_factory):
    """Paris has pulled them, and has sent PFS2:1 with its status, which redmond has not pulled."""
    with sent.copy(tmp_path_factory.mktemp("pulled")) as sites:
        sites.post("PFS2", "/Sales", "reply")
        sites.now += ROUND
        sites.said = list(in_scope(sites["paris"], round_records, sites["paris"].round(sites.now)))
        yield sites


@pytest.fixture(scope="module")
def reported(pulled, tmp_path_factory):
    with pulled.copy(tmp_path_factory.mktemp("reported")) as sites:
        sites.step("redmond")
        yield sites


def declared(records):
    records = list(records)
    for record in records:
        assert_declared(record)
    return records


def causes(records):
    return [(each["store"], each["folder"], each["item"], each["cause"], each["here"]) for each in records]


def last_round(lake):
    return lake._context.tables.snapshot().row.round


REMOTE_QUERIES = {
    "items": lambda lake: lake.items("PFS2"),
    "read": lambda lake: lake.read("PFS2", "/Sales", "offer"),
    "export": lambda lake: lake.export_mail("PFS2", "/Sales", "unused.mbox"),
    "state": lambda lake: lake.state(store="PFS2"),
    "gaps": lambda lake: lake.gaps(store="PFS2"),
    "refer": lambda lake: list(in_scope(lake, referral_records, "PFS2")),
    "site": lambda lake: list(in_scope(lake, referral_records, site="paris")),
    "diff": lambda lake: in_scope(lake, diff_records, 1, store="PFS2"),
    "expect": lambda lake: check_exists(lake._context, "PFS2", None, local=True),
    **{
        f"{kind} records": lambda lake, kind=kind: lake.lines(kind, store="PFS2")
        for kind in ("state", "items", "folders", "gaps", "replicas", "referrals", "events", "edits")
    },
}


@pytest.mark.parametrize("query", REMOTE_QUERIES)
def test_query_of_a_remote_store_names_its_host(sent, query):
    with pytest.raises(RefusedError, match="Store PFS2 belongs to host paris, and this lake is host redmond") as raised:
        REMOTE_QUERIES[query](sent["redmond"])
    assert str(sent.path("paris")) in str(raised.value)


def test_remote_store_is_listed(sent):
    assert [(each["store"], each["host"]) for each in sent["redmond"].lines("stores", store="PFS2")] == [("PFS2", "paris")]


@pytest.mark.exhaustive
def test_why_says_that_the_other_host_has_not_pulled(sent):
    lake = sent["redmond"]
    local, remote = found = declared(in_scope(lake, why_records, "offer", folder="/Sales"))
    assert causes(found) == [("PFS1", "/Sales", "PFS1:2", "here", True), ("PFS2", "/Sales", "PFS1:2", "not_pulled", False)]
    assert local["says"] == "PFS1 has PFS1:2."
    assert remote["says"].startswith(
        f"PFS2 runs at host paris. PFS1 sent PFS1:2 to it in round {last_round(lake)}, which paris has not pulled yet."
    )
    assert remote["says"].endswith(f"run `pfspark why` on the lake at {sent.path('paris')}.")
    assert (remote["since"], remote["next"]) == (format_time(sent.now), None)
    [unlisted] = lake.why("private", folder="/Home", store="PFS2").collect()
    assert (unlisted["folder"], unlisted["cause"]) == ("/Home", "not_listed")


@pytest.mark.exhaustive
def test_unknown_item_mentions_unread_rounds(sent):
    for query in (partial(in_scope, sent["paris"], records) for records in (why_records, trace_records)):
        with pytest.raises(UsageError, match=r"Unknown item.* at another host \(redmond\).*Host redmond has 1 unread round"):
            query("offer", folder="/Sales")


@pytest.mark.exhaustive
def test_nothing_missing_comes_with_a_warning_about_an_unreachable_host(sent, caplog):
    with sent.unreachable("redmond"):
        assert list(in_scope(sent["paris"], why_records, folder="/Sales", store="PFS2")) == []
    assert "Host redmond is unreachable" in caplog.text


@pytest.mark.exhaustive
def test_pulled_change_is_not_taken_for_a_report(pulled):
    [record] = declared(in_scope(pulled["redmond"], why_records, folder="/Sales", store="PFS2"))
    assert causes([record]) == [("PFS2", "/Sales", "PFS1:2-6", "pulled", False)]
    assert "which paris has pulled." in record["says"] and "Host paris has 1 unread round" in record["says"]
    assert [(each["cause"], each["numbers"]) for each in counted([record])] == [("pulled", 5)]


@pytest.mark.exhaustive
def test_why_explains_a_refused_body_and_an_unreachable_source(pulled):
    with pulled.unreachable("redmond"):
        origin, local = found = declared(in_scope(pulled["paris"], why_records, "broken", folder="/Sales"))
    assert causes(found) == [
        ("PFS1", "/Sales", "PFS1:3", "reported", True),
        ("PFS2", "/Sales", "PFS1:3", "waiting_to_ask", False),
    ]
    assert f"PFS1 runs at host redmond. It is reported to have PFS1:3, as of {format_time(pulled.now)}." in origin["says"]
    assert "PFS2 refused the copy from PFS1: damaged body." in local["says"]
    assert [each["rule"] for each in local["because"]] == ["R91", "R74"]
    assert all("Host redmond is unreachable" in each["says"] for each in found)


@pytest.mark.exhaustive
def test_report_separates_applied_from_refused_changes(reported):
    found = declared(in_scope(reported["redmond"], why_records, "PFS1:2-9", folder="/Sales", store="PFS2"))
    assert [(each["item"], each["cause"]) for each in found] == [
        ("PFS1:2", "reported"), ("PFS1:4-6", "reported"), ("PFS1:3", "pulled")
    ]  # fmt: skip
    assert f"Its last report, received at {format_time(reported.now)}, does not list the change." in found[2]["says"]


@pytest.mark.exhaustive
def test_trace_of_a_pulled_change_has_only_local_hops(pulled):
    found = declared(in_scope(pulled["paris"], trace_records, "offer", folder="/Sales"))
    assert [(each["store"], each["what"], each["peer"]) for each in found] == [
        ("PFS2", "arrived", "PFS1"), ("PFS2", "applied", None), ("PFS2", "reported", "PFS1")
    ]  # fmt: skip
    assert found[0]["says"].endswith(f"(pulled from host redmond; reported as sent at {format_time(pulled.now - ROUND)})")


@pytest.mark.exhaustive
def test_trace_of_a_sent_change_ends_with_the_report(reported):
    _, sending, _ = found = declared(in_scope(reported["redmond"], trace_records, "offer", folder="/Sales"))
    assert [(each["store"], each["what"], each["peer"]) for each in found] == [
        ("PFS1", "numbered", None), ("PFS1", "sent", "PFS2"), ("PFS1", "reported", "PFS2")
    ]  # fmt: skip
    assert sending["says"] == f"sends the change to PFS2 (host paris has pulled round {sending['round']})"
    assert sending["until"] is None


@pytest.mark.exhaustive
def test_logs_show_pulled_messages_as_incoming(pulled):
    lake = pulled["paris"]
    refusals = [each for each in declared(pulled.said) if each["kind"] == "refused"]
    assert [(each["store"], each["what"], each["reason"], each["folder"]) for each in refusals] == [
        ("PFS2", "message", "damaged_body", "/Sales")
    ]
    events = list(lake.lines("events"))
    assert {each["store"] for each in events} == {"PFS2"}
    assert ("0x4", "PFS1") in {(each.get("type"), each.get("server")) for each in events}
    messages = list(lake.lines("messages", store="PFS1", folder="/Sales"))
    assert sorted((each["from"], each["folder"], each["carries"]) for each in messages if each["type"] == "0x4") == [
        ("PFS1", "/Sales", "PFS1:1"), ("PFS1", "/Sales", "PFS1:2:4-6"), ("PFS1", "/Sales", "PFS1:3"),
        ("PFS2", "/Sales", "PFS2:1"),
    ]  # fmt: skip
    assert {each["store"] for each in in_scope(lake, diff_records, 1)} == {"PFS2"}
    streamed = json_records.messages(lake._context.state(), Relation.lazy(lake.table("messages")))
    assert list(streamed) == list(lake.lines("messages"))


@pytest.mark.exhaustive
def test_local_items_are_read_without_any_peer(pulled, monkeypatch, tmp_path):
    lake = pulled["paris"]
    monkeypatch.setenv(TIMEOUT_VARIABLE, "invalid")  # any attempt to read a peer fails
    assert sorted(each["name"] for each in lake.lines("items", store="PFS2")) == ["draft", "offer", "old", "reply"]
    assert lake.export_mail("PFS2", "/Sales", tmp_path / "sales.mbox") == 4
    assert lake.read("PFS2", "/Sales", "draft") == b"third"
    with pytest.raises(RefusedError, match=r"no body for version PFS1:5 of item PFS1:4\. .* lake of host redmond"):
        lake.read("PFS2", "/Sales", "PFS1:5")
    with pytest.raises(UsageError, match="invalid"):
        list(status_records(lake._context))
