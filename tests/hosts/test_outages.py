"""While a host is unreachable, the others backfill from each other what only some of them have received."""

import shutil
from datetime import timedelta

import pytest

from tests.support.hosts import THREE, named, settled_hosts

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

MOMENT = timedelta(seconds=1)


@pytest.fixture
def sites(spark, tmp_path_factory, tmp_path):
    with settled_hosts(spark, tmp_path_factory, THREE) as template, template.copy(tmp_path) as copied:
        copied.step()
        yield copied


def requests(sites, host):
    return [(each["to"], each["asks"]) for each in sites[host].lines("messages") if each["type"] == "0x8"]


@pytest.mark.parametrize("was_requested", [True, False])
def test_gap_whose_best_source_is_lost_is_requested_from_another_at_once(sites, was_requested):
    """Tokyo misses a message, and learns of the gap from the next. Redmond has the lower name and would be asked."""
    sites.post("PFS1", "/Sales", "missed"), sites.step("redmond")
    sites["tokyo"].round(sites.now, disconnected=["PFS3"])
    sites.post("PFS1", "/Sales", "next"), sites.step("redmond", "paris", "tokyo")
    sites.now += timedelta(minutes=15)
    if was_requested:
        sites.step("tokyo", wait=MOMENT)
    assert requests(sites, "tokyo") == [(["PFS1"], "PFS1:2")] * was_requested
    sites.destroy("redmond")
    for host in "tokyo", "paris", "tokyo":
        sites.step(host, wait=MOMENT)
    assert requests(sites, "tokyo")[was_requested:] == [(["PFS2"], "PFS1:2")]
    assert sites.bodies("PFS3", "/Sales") == named("old", "missed", "next")


def test_peer_with_a_damaged_state_is_read_once_and_its_messages_still_arrive(sites, caplog):
    sites.post("PFS2", "/Sales", "new"), sites.step("paris")
    sites.destroy("redmond"), sites.stop("paris")
    shutil.rmtree(sites.path("paris") / "state")
    assert [sites.step("tokyo", wait=MOMENT) for _ in range(2)] == [1, 0]
    assert caplog.text.count("Cannot find out which changes of an unreachable host are at host paris") == 1
    assert sites.bodies("PFS3", "/Sales") == named("old", "new")
