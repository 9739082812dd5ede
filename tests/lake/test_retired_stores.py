"""A retired store takes no part in replication: it accepts no edits, is not waited for, and its last state is not queried."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from pyspark.sql import SparkSession

from pfspark import cli
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import export_declaration, plan_declaration, retirement_blocker
from pfspark.lake.diagnostics import diff_records, why_records
from pfspark.lake.reading.snapshots import open_reader
from pfspark.query.reporting.metrics import gauge_values
from tests.support.lakes import in_scope

pytestmark = pytest.mark.exhaustive

DAY = "2026-01-05T"


@pytest.fixture(scope="module")
def lake(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lake]:
    """A lake in which PFS1 was retired, and PFS2 then created a folder and a subfolder and deleted the parent."""
    with Lake.create(tmp_path_factory.mktemp("lakes") / "lake", spark) as lake:
        lake.organization(profile="modern", start=f"{DAY}00:00:00Z")
        for store in ("PFS1", "PFS2", "PFS3"):
            lake.store(store, "X")
        lake.folder_create("PFS2", "/Sales", ["PFS2"], at=f"{DAY}00:00:00Z")
        lake.run(until_quiet=True)
        lake.store("PFS1", retired=True)
        for folder in ("/New", "/New/Old"):
            lake.folder_create("PFS2", folder, ["PFS2", "PFS3"], at=f"{DAY}02:00:00Z")
        lake.post("PFS2", "/New/Old", b"kept", name="kept", at=f"{DAY}02:00:00Z")
        lake.run(f"{DAY}04:00:00Z")
        lake.folder_delete("PFS2", "/New", at=f"{DAY}04:05:00Z")
        lake.run(f"{DAY}06:00:00Z")
        yield lake


def test_retired_store_refuses_edits_and_restores(lake: Lake) -> None:
    with pytest.raises(RefusedError, match=r"PFS1 is retired\. Use another store"):
        lake.folder_create("PFS1", "/X", ["PFS2"], at=f"{DAY}06:00:00Z")
    with pytest.raises(RefusedError, match="PFS1 is retired"):
        lake.folder_create("PFS2", "/X", ["PFS2", "PFS1"], at=f"{DAY}06:00:00Z")
    with pytest.raises(RefusedError, match="PFS1 is retired"):
        lake.replica_add("PFS2", "/Sales", "PFS1", at=f"{DAY}06:00:00Z")
    with pytest.raises(RefusedError, match="PFS1 is retired"):
        lake.resolve("PFS1", "/Sales", "anything", "all")
    with pytest.raises(RefusedError, match=r"PFS1 is retired.*store set PFS1 --not-retired"):
        lake.restore("PFS1", 1)
    with pytest.raises(RefusedError, match="PFS1 is retired"):
        lake.losses("PFS1", 1)  # before the user is asked to accept the losses
    declaration = export_declaration(lake._context)
    # planning at PFS1 would create the newer folders again
    assert plan_declaration(lake._context, declaration, at=f"{DAY}06:00:00Z").rows.get("edits", []) == []
    assert declaration["stores"]["PFS1"]["retired"] is True


def test_queries_ignore_hierarchy_of_retired_store(lake: Lake) -> None:
    """A folder that is renamed later keeps its old name only at the retired store."""
    lake.folder_rename("PFS2", "/Sales", "Trade", at=f"{DAY}06:05:00Z")
    lake.run(f"{DAY}06:30:00Z")
    assert (
        {record["store"] for record in lake.lines("folders")}
        == {record["store"] for record in lake.lines("referrals")}
        == {"PFS2", "PFS3"}
    )
    with pytest.raises(UsageError, match=r"Unknown folder '/Sales'\. A folder with this name is now at /Trade\. Did you mean"):
        lake.items(folder="/Sales")
    last = lake.status()["round"]
    by_name = [[*in_scope(lake, diff_records, f"{DAY}06:00:00Z", last, folder=name)] for name in ("/Sales", "/Trade")]
    assert by_name[0] == by_name[1] and {record["store"] for record in by_name[0] if record["what"] == "tree"} == {"PFS2", "PFS3"}
    lake.folder_rename("PFS2", "/Trade", "Sales", at=f"{DAY}06:35:00Z")
    lake.run(f"{DAY}06:50:00Z")


def test_metrics_exclude_retired_store(lake: Lake) -> None:
    metrics = {name: value for name, labels, value in gauge_values(open_reader(lake._context)) if labels == {"org": "main"}}
    assert metrics["replicas"] == lake.replicas().count() == 3  # the hierarchy at two stores, and /Sales
    later = open_reader(lake._context)
    later.at["main"] = later.at["main"].replace(day=6, hour=12)
    old = {name: value for name, labels, value in gauge_values(later) if labels == {"org": "main"}}["old_beliefs"]
    assert old == 2  # one for each active store, about the other


@pytest.mark.data_loss
def test_subfolder_of_deleted_folder_is_recovered(lake: Lake) -> None:
    lake.folder_recover("PFS2", "/New/Old", at=f"{DAY}06:55:00Z")
    lake.run(f"{DAY}07:00:00Z")
    assert [(row["path"], row["name"]) for row in lake.items("PFS2").collect()] == [("/Old recovered", "kept")]


@pytest.mark.data_loss
def test_replica_move_does_not_wait_for_retired_store(lake: Lake) -> None:
    """The move completes although PFS1's stale hierarchy still lists PFS2, which has erased its replica."""
    lake.post("PFS2", "/Sales", b"sold", name="sold", at=f"{DAY}07:30:00Z")
    times = iter(range(20))

    def wait(reason: str) -> None:
        assert "PFS1" not in reason
        hour, minutes = divmod(5 * next(times), 60)
        lake.round(f"{DAY}{8 + hour:02}:{minutes:02}:00Z")

    lake.replica_move("PFS2", "/Sales", "PFS2", "PFS3", wait, at=f"{DAY}08:00:00Z")
    lake.run(f"{DAY}14:00:00Z")
    seen = {(record["store"], record["path"]): record["replicas"] for record in lake.lines("folders")}
    assert seen["PFS3", "/Sales"] == {"PFS3": "active"}
    lake.run("2026-01-06T06:00:00Z")  # the nightly maintenance has erased the replica at PFS2
    assert [*in_scope(lake, why_records)] == []
    causes = {record["store"]: record["cause"] for record in in_scope(lake, why_records, "sold", folder="/Sales")}
    assert causes == {"PFS2": "no_replica", "PFS3": "here"}
    [explanation] = [record["says"] for record in in_scope(lake, why_records, "sold", folder="/Sales", store="PFS1")]
    assert explanation.endswith(" PFS1 is retired. To reactivate it, run `pfspark store set PFS1 --not-retired`.")


def test_query_before_organization_existed_raises(lake: Lake) -> None:
    lake.organization("later", "modern", start=f"{DAY}00:00:00Z")
    for query in (
        lambda: lake.report(1, org="later"),
        lambda: in_scope(lake, why_records, "A:1", folder="1-1", as_of=1, org="later"),
    ):
        with pytest.raises(LakeError, match="Organization 'later' did not exist at round 1"):
            query()


@pytest.mark.data_loss
def test_retiring_store_with_replicas_warns(lake: Lake, capsys: pytest.CaptureFixture[str]) -> None:
    assert retirement_blocker(lake._context, "PFS1", org="main") is None
    assert cli.run(("store", "set", "PFS3", "--retired", "--org", "main", "--lake", lake._context.where)) == 0
    assert "PFS3 was retired although it has 1 replica and 0 edits waiting" in capsys.readouterr().err
    with pytest.raises(RefusedError, match=r"Cannot drain PFS3: it is retired with 1 replica\..*store set PFS3 --not-retired"):
        lake.drain("PFS3", org="main")
    assert lake.drain("PFS1", org="main")["replicas"] == 0
    assert cli.run(("referrals", "--store", "PFS1", "--org", "main", "--lake", lake._context.where)) == 0
    assert capsys.readouterr().err == "no folders at PFS1\n"
