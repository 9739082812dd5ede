"""`run --flush` sends at once, in the organizations of one lake and between hosts."""

from datetime import UTC, datetime, timedelta

import pytest

from pfspark import cli
from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.replication.round_times import last_round_times
from tests.support.hosts import named

pytestmark = pytest.mark.integration

STORES = ["PFS1", "PFS2"]
ORGANIZATIONS = {
    "plain": {},
    "suspended": {"suspended": True},
    "closed": {"folders": {"/F": {"replicas": STORES, "schedule": "Never"}}},
    "delayed": {"links": [{"sites": ["PFS1", "PFS2"], "delay": "1h"}]},
    "new replica": {"stores": {store: {"site": store} for store in (*STORES, "PFS3")}},
}


def test_flush_command_delivers_a_post(idle_lake_path, spark):
    with Lake.open(idle_lake_path, spark) as lake:
        lake.post("PFS1", "/Sales", b"second", "second")
    assert cli.run(["run", "--flush", "--lake", str(idle_lake_path)]) == 0
    with Lake.open(idle_lake_path, spark) as lake:
        assert lake.read("PFS2", "/Sales", "second") == b"second"


@pytest.mark.exhaustive
def test_flush_delivers_what_no_setting_holds_back(spark, tmp_path, run):
    """The posts wait for a cycle in ten hours. In "new replica", PFS1 must learn of PFS3's replica before it sends."""
    start = datetime.now(UTC) - timedelta(hours=14)
    stores = {store: {"site": store} for store in STORES}
    common = {"profile": "modern", "start": start, "policy": {"interval": "1d"}, "stores": stores}
    with Lake.create(tmp_path / "lake", spark) as lake:
        for org, settings in ORGANIZATIONS.items():
            lake.apply(common | {"folders": {"/F": {"replicas": STORES}}} | settings, org=org, at=start)
        lake.round(start)
        for org in ORGANIZATIONS:
            lake.post("PFS1", "/F", b"", "waiting", org=org, at=start)
        lake.round(start + timedelta(hours=1))
        lake.replica_add("PFS2", "/F", "PFS3", org="new replica")
        lake.post("PFS2", "/F", b"", "pending", org="plain")
    notices = (
        "Warning: Store PFS1 has not sent its changes to 1 folder, because the schedule is closed. Run `pfspark why` to see when "
        "they are sent.\nWarning: Store PFS1 has not sent its changes to 1 folder, because content replication is suspended."
    )
    run("run", "--flush", "--lake", lake._context.where, stderr=notices)
    rows = lake.items().where("not startswith(item, store)").collect()
    assert sorted((row["org"], row["store"], row["name"]) for row in rows) == [
        ("new replica", "PFS2", "waiting"), ("new replica", "PFS3", "waiting"), ("plain", "PFS1", "pending"),
        ("plain", "PFS2", "waiting"),
    ]  # fmt: skip
    assert lake.sql("SELECT * FROM in_flight WHERE org = 'delayed' AND type = '0x4'").count() == 1
    assert max(last_round_times(lake._context.tables.snapshot()).values()) < datetime.now(UTC)
    assert lake.run(flush=True) == 0
    for options in ({"until_quiet": True}, {"until": timedelta(hours=1)}):
        with pytest.raises(UsageError, match="A flush runs at the system time"):
            lake.run(flush=True, **options)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_hosts_exchange_edits_with_a_base_upserts_and_undeletions(two_hosts, spark):
    """Paris undeletes "brief", which was deleted before it was sent. Its clock is ahead of the system time."""
    redmond, paris = two_hosts["redmond"], two_hosts["paris"]
    ahead = datetime.now(UTC) + timedelta(hours=5)
    paris.post("PFS2", "/Sales", b"row", "row")
    paris.round(ahead)
    redmond.modify("PFS1", "/Sales", "old", b"theirs")
    for name in ("brief", "back"):
        redmond.post("PFS1", "/Sales", name, name)
        redmond.delete("PFS1", "/Sales", name)
    assert redmond.undelete("PFS1", "/Sales", "back") == {"undeleted": 1, "unkept": 0}
    redmond.run(flush=True)
    paris.run(flush=True)
    assert paris.undelete("PFS2", "/Sales", "brief") == {"undeleted": 1, "unkept": 0}
    rows = [("modify", None, "PFS1:1", "PFS1:1", "old"), ("upsert", "row", None, None, "new row")]
    paris.submit(
        spark.createDataFrame(rows, "action string, name string, item string, base string, body string"), "PFS2", "/Sales"
    )
    paris.run(flush=True)
    redmond.run(flush=True)
    for store, lake in (("PFS1", redmond), ("PFS2", paris)):
        assert two_hosts.bodies(store, "/Sales") == [*named("back", "brief", "old"), ("row", b"new row")]
        assert [record["losers"] for record in lake.lines("items") if record["conflict"]] == [["PFS1:2"]]
    assert last_round_times(paris._context.tables.snapshot())["main"] - ahead < timedelta(seconds=1)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_flush_whose_caller_has_released_the_writer_role_finds_a_later_edit(copy_one_round_lake, spark):
    path = copy_one_round_lake("lake")
    with Lake.open(path, spark) as lake, Lake.open(path, spark) as other:

        def arrived():
            return sorted(row["name"] for row in other.items("PFS2").collect())

        runner = lake._context.runner
        lake.run(flush=True)
        lake.post("PFS1", "/Sales", b"", "before")
        rounds = runner.flush()
        while "before" not in arrived():
            next(rounds)
        runner.release_writer()
        other.post("PFS1", "/Sales", b"", "meanwhile")
        assert [*rounds] and arrived() == ["before", "first", "meanwhile"]
