"""Status, metrics, reports and retirement checks at a host, whose peer is current, lagging or unreachable."""

from __future__ import annotations

import html
import json
import re
import shutil
from datetime import timedelta

import pytest
from prometheus_client.parser import text_string_to_metric_families

from pfspark.cli.commands import inspection
from pfspark.cli.output import formatting
from pfspark.config.resources import conf_folder
from pfspark.errors import RefusedError
from pfspark.lake.configuration.organizations import plan_declaration, retirement_blocker
from pfspark.lake.reading import display
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.record_queries import status_records
from pfspark.query.reporting.metrics import GAUGES, PEER_GAUGES, SYNC_GAUGES, TABLE_GAUGES, Metrics, samples
from tests.support.hosts import Sites, declaration, named
from tests.support.output_validation import assert_declared

pytestmark = pytest.mark.integration

STORES = {"redmond": ["PFS1"], "paris": ["PFS2", "PFS3"]}
FOLDERS = {"/Sales": ["PFS1", "PFS2"], "/Paris": ["PFS2"]}
CYCLE = timedelta(minutes=15)


@pytest.fixture(scope="module")
def settled(spark, tmp_path_factory):
    """Two hosts in sync, with one item from PFS1 in /Sales. PFS3 has only the hierarchy."""
    with Sites.create(spark, declaration(tmp_path_factory.mktemp("settled"), STORES, FOLDERS)) as sites:
        sites.post("PFS1", "/Sales", "first")
        sites.settle()
        yield sites


@pytest.fixture(scope="module")
def lagging(settled, tmp_path_factory):
    """Paris has sent an item that Redmond has not pulled."""
    with settled.copy(tmp_path_factory.mktemp("lagging")) as sites:
        sites.post("PFS2", "/Sales", "second")
        sites.step("paris", wait=CYCLE)
        yield sites


def declared(records):
    records = [*records]
    for record in records:
        assert_declared(json.loads(json.dumps(record)))
    return records


def status_of(lake, as_of=None):
    [record] = declared(status_records(lake._context, as_of))
    return record


def sales_at(lake):
    [record] = declared(lake.lines("replicas", folder="/Sales"))
    return record


def text_of(record):
    assert_declared(record)
    return "".join(part if isinstance(part, str) else part[0] for part in formatting.LINE_FORMATTERS[record["kind"]](record))


def peer_problems(lake, age):
    return [message for message in lake.overdue(age) if message.startswith("main: Host")]


def peer_gauges(lake):
    records = declared(samples(open_reader(lake._context)))
    return {record["name"].removeprefix("pfspark_peer_"): record["value"] for record in records if "peer" in record}


def element(page, id):
    return html.unescape(re.search(rf'<(\w+) [^>]*id="{id}">(.*?)</\1>', page, re.S)[2])


def test_hosts_in_sync_are_equal_everywhere(settled, run):
    lake = settled["redmond"]
    status, sales = status_of(lake), sales_at(lake)
    assert [status[key] for key in ("host", "equal", "equal_everywhere", "replicas", "kept")] == ["redmond", True, True, 2, 0]
    assert [(peer["host"], peer["reachable"], peer["lag_rounds"], peer["error"]) for peer in status["peers"]] == [
        ("paris", True, 0, None)
    ]
    assert (sales["lacks"], sales["peers"]["PFS2"]["truth"], formatting.is_settled(sales)) == (0, 0, True)
    assert lake.status()["converged"]
    listed = [json.loads(line) for line in run("host", "list", "--json", "--lake", lake._context.where).splitlines()]
    assert [(each["host"], each["local"], each["stores"]) for each in listed] == [
        ("paris", False, ["PFS2", "PFS3"]),
        ("redmond", True, ["PFS1"]),
    ]
    run("wait", "--at-most", "0s", "--lake", lake._context.where)


def test_unreachable_peer_makes_sync_unknown(settled, run):
    lake = settled["redmond"]
    with settled.unreachable("paris"):
        status, sales = status_of(lake), sales_at(lake)
        assert (status["equal"], status["equal_locally"], status["equal_everywhere"]) == (False, True, None)
        assert "sync with other hosts unknown" in text_of(status) and "paris: unreachable, last read as of" in text_of(status)
        assert (sales["lacks"], sales["peers"]["PFS2"]["truth"], formatting.is_settled(sales)) == (None, None, False)
        assert ">unknown</td>" in lake._repr_html_()
        [problem] = peer_problems(lake, timedelta(days=1))
        assert problem.startswith("main: Host paris is unreachable")
        run(
            "wait",
            "--at-most",
            "0s",
            "--lake",
            lake._context.where,
            code=1,
            stderr="known to be in sync after 0s. Host paris is unreach",
        )


def test_lag_is_shown_at_both_hosts(lagging):
    redmond, paris = lagging["redmond"], lagging["paris"]
    status, sales = status_of(redmond), sales_at(redmond)
    assert (status["equal"], status["equal_locally"], status["equal_everywhere"]) == (False, True, False)
    assert "not in sync" in text_of(status) and "paris: 1 round unread for" in text_of(status)
    assert (sales["missing"], sales["lacks"], sales["peers"]["PFS2"]["truth"]) == (0, 1, 0)
    assert sales_at(paris)["peers"]["PFS1"]["truth"] == 1
    assert peer_problems(redmond, timedelta(0))[0].startswith("main: Host paris has 1 round that this lake has not pulled")
    assert peer_problems(paris, timedelta(0))[-1].startswith("main: Host redmond has not pulled this lake's messages")
    assert peer_problems(redmond, timedelta(days=1)) == peer_problems(paris, timedelta(days=1)) == []


@pytest.mark.exhaustive
def test_metrics_describe_local_stores_and_peers(lagging):
    lake, metrics = lagging["redmond"], Metrics()
    gauges = peer_gauges(lake)
    assert {f"peer_{name}" for name in gauges} == PEER_GAUGES.keys()
    assert (gauges["reachable"], gauges["error"], gauges["lag_rounds"]) == (1, 0, 1)
    metrics.update(open_reader(lake._context))
    with lagging.unreachable("paris"):
        metrics.update(open_reader(lake._context))
    served = [sample for family in text_string_to_metric_families(metrics.text()) for sample in family.samples]
    of_paris = {sample.name: sample.value for sample in served if sample.labels.get("peer") == "paris"}
    assert (of_paris["pfspark_peer_reachable"], of_paris["pfspark_peer_error"]) == (0, 1)
    assert not [name for name in of_paris if "_lag_" in name]
    assert {sample.labels["store"] for sample in served if "store" in sample.labels} == {"PFS1"}
    alerts = {*re.findall(r"pfspark_(\w+)", (conf_folder() / "alerts.yml").read_text())}
    assert {"peer_error", "peer_lag_seconds"} <= alerts <= {*GAUGES, *PEER_GAUGES, *SYNC_GAUGES, *TABLE_GAUGES}


@pytest.mark.data_loss
def test_drain_counts_only_copies_that_were_read(settled):
    lake = settled["redmond"]
    safe = lake.drain("PFS1")
    assert (safe["replicas"], safe["lost_now"], safe["unread"], safe["empty"]) == (1, [], [], None)
    assert text_of(safe).endswith("removal is not simulated across hosts; shutting it down now would lose nothing")
    with settled.unreachable("paris"):
        unsure = lake.drain("PFS1")
    assert unsure["unread"] == ["paris"] and {"folder": "/Sales", "numbers": "PFS1:1"} in unsure["lost_now"]
    assert "could not read host paris" in text_of(unsure) and "nothing" not in text_of(unsure)


@pytest.mark.data_loss
def test_remote_store_is_needed_unless_its_lake_shows_it_empty(settled):
    lake = settled["redmond"]
    assert retirement_blocker(lake._context, "PFS2").startswith("it has 2 replicas and 0 edits waiting")
    assert retirement_blocker(lake._context, "PFS3") is None
    with settled.unreachable("paris"):
        assert retirement_blocker(lake._context, "PFS3").startswith("its host, paris, cannot be read")


def test_whatif_is_refused(settled):
    with pytest.raises(RefusedError, match="needs all stores in one lake, and some are at paris"):
        settled["redmond"].whatif(until=timedelta(hours=1))


@pytest.mark.exhaustive
def test_commands_never_show_an_unread_peer_as_in_sync(settled, run, monkeypatch):
    lake = settled["redmond"]
    token = inspection._status_version(lake, None)
    before = token()
    assert status_of(lake, lake.status()["round"])["equal_everywhere"] is None
    with settled.unreachable("paris"):
        assert token() != before
        shown = display.as_text(lake._context.where, 1, list(status_records(lake._context)))
        assert "2 replicas at host redmond, sync with other hosts unknown" in shown and "paris: unreachable" in shown
        assert "paris" not in repr(lake)  # debuggers call it implicitly, so it must not wait for a peer
        assert not lake.status()["converged"]
        [row] = lake.replicas(folder="/Sales").collect()
        assert (row["lacks"], row["peers"]["PFS2"]["truth"]) == (None, None)
        assert "PFS2 unknown (reported" in run(
            "status", "--check", "--lake", lake._context.where, code=3, stderr="paris is unreachable"
        )
        run("status", "--store", "PFS2", "--lake", lake._context.where, code=1, stderr="Store PFS2 belongs to host paris")
        monkeypatch.setattr(inspection, "MAX_LISTED_REPLICAS", 1)
        run("status", "--lake", lake._context.where, stderr="0 other replicas in sync")


@pytest.mark.exhaustive
def test_report_separates_hosts(settled, lagging):
    page = lagging["redmond"].report().html
    assert element(page, "equal") == "Out of sync" and "1 round unread" in element(page, "hosts")
    assert "/Paris</td><td></td><td>✓</td><td></td>" in element(page, "folders")
    with settled.unreachable("paris"):
        page = settled["redmond"].report().html
    assert element(page, "equal") == "Unknown" and "Host paris is unreachable" in element(page, "hosts")
    assert '/Sales</td><td>✓</td><td class="quiet">unknown</td>' in element(page, "folders")
    assert "No changes are missing" not in page


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_drain_of_a_remote_store(settled, lagging):
    lake = lagging["redmond"]
    read = lake.drain("PFS2")
    assert (read["host"], read["replicas"], read["needs_another"], read["waiting"]) == ("paris", 2, ["/Paris"], 0)
    assert read["lost_now"] == [{"folder": "/Sales", "numbers": "PFS2:1"}]
    assert text_of(lake.drain("PFS3")) == "PFS3 at host paris has no replicas and can be shut down"
    with lagging.unreachable("paris"):
        unread, idle = lake.drain("PFS2"), lake.drain("PFS3")
    assert (unread["replicas"], unread["needs_another"], unread["coming"], unread["waiting"]) == (2, ["/Paris"], [], None)
    assert idle["empty"] is None and text_of(idle).endswith("so what a shutdown would lose is unknown")
    with settled.unreachable("redmond"):
        local = settled["paris"].drain("PFS2")
    assert local["lost_now"] == local["reported"] == [{"folder": "/Sales", "numbers": "PFS1:1"}]
    assert text_of(local).endswith("could not read host redmond; other stores there last reported having PFS1:1 of /Sales")


@pytest.mark.data_loss
def test_prune_keeps_remote_stores_that_are_listed_or_unread(settled, tmp_path):
    def pruned(lake):
        stores = {name: each for name, each in sites.declared["stores"].items() if name != "PFS3"}
        plan = plan_declaration(lake._context, {**sites.declared, "stores": stores}, prune=True)
        return [row["store"] for row in plan.rows["stores"] if row["retired"]]

    with settled.copy(tmp_path) as sites:
        lake = sites["redmond"]
        assert pruned(lake) == ["PFS3"]
        with sites.unreachable("paris"):
            assert pruned(lake) == []
        lake.replica_add("PFS1", "/Sales", "PFS3", at=sites.now)
        assert pruned(lake) == []


@pytest.mark.exhaustive
def test_damaged_peer_counts_as_unread(settled, tmp_path):
    with settled.copy(tmp_path) as sites:
        sites["paris"].close()
        shutil.rmtree(sites.path("paris") / "state")
        assert status_of(sites["redmond"])["equal_everywhere"] is None
        assert sales_at(sites["redmond"])["lacks"] is None


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_replica_moves_to_another_host(settled, tmp_path):
    awaited = []

    def wait(description):
        awaited.append(description)
        assert len(awaited) < 20
        sites.step(wait=CYCLE if len(awaited) < 4 else timedelta(hours=6))

    def give_up(description):
        raise TimeoutError(description)

    with settled.copy(tmp_path) as sites:
        lake = sites["redmond"]
        with sites.unreachable("paris"), pytest.raises(TimeoutError, match="host paris to become readable"):
            lake.replica_move("PFS1", "/Sales", "PFS1", "PFS3", give_up, at=sites.now)
        lake.replica_move("PFS1", "/Sales", "PFS1", "PFS3", wait, at=sites.now + timedelta(seconds=1))
        assert awaited[0].endswith("PFS3 at host paris to get PFS1:1")
        assert sites.bodies("PFS3", "/Sales") == named("first")
        for _ in range(10):
            sites.step(wait=CYCLE)
            if sales_at(lake)["standing"] == "delete now":
                break
        assert status_of(lake)["kept"] == 0
        with sites.unreachable("paris"):
            assert "1 released replica kept until a readable host has a copy" in text_of(status_of(lake))
