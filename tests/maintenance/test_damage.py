"""Damage under a committed round stops the next round, and `audit --repair` recovers from it or names the step that does."""

from __future__ import annotations

import json
import shutil
from datetime import timedelta

import pytest

from pfspark.cli.output import screen
from pfspark.errors import DamageError, RefusedError
from pfspark.lake import Lake
from pfspark.lake.maintenance import apply_repairs, plan_repairs, tables_for_audit
from pfspark.storage.delta.delta_log import Log, commit_name
from pfspark.storage.recovery import file_repair
from pfspark.storage.tables import Tables
from tests.support.hosts import named
from tests.support.lakes import DAY, history_rows

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

NOW = f"{DAY}00:20:00Z"


def last_commit(root, table):
    return root / table / commit_name(Log(root / table).latest)


def last_data_file(root, table):
    log = Log(root / table)
    return root / table / min(log.commit(log.latest).added)


DAMAGES = {
    "empty commit": lambda root, table: last_commit(root, table).write_bytes(b""),
    "short commit": lambda root, table: (file := last_commit(root, table)).write_bytes(file.read_bytes().splitlines(True)[0]),
    "missing commit": lambda root, table: last_commit(root, table).unlink(),
    "empty data file": lambda root, table: last_data_file(root, table).write_bytes(b""),
    "missing data file": lambda root, table: last_data_file(root, table).unlink(),
}


def repair(path, spark, **options):
    """Plan and apply the repair of damaged files. Return its steps."""
    with Lake(tables_for_audit(path, spark)) as lake:
        remedies = plan_repairs(lake._context, unreadable=True)
        apply_repairs(lake._context, remedies, **options)
    return [(each.what, each.target) for each in remedies]


def open_round(path, spark):
    with Tables.open(spark, path).writing() as writer:
        writer.open()


def names(lake, store="PFS1"):
    return sorted(row["name"] for row in lake.items(store, "/Sales").collect())


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("table", ["state", "changes", "rounds", "edits", "content", "stores"])
def test_damage_stops_a_round_until_it_is_repaired(table, damage, copy_one_round_lake, spark):
    root = copy_one_round_lake("lake")
    DAMAGES[damage](root, table)
    rounds = Log(root / "rounds").latest
    with pytest.raises(DamageError, match=rf"`{table}` .* is missing or corrupt.*pfspark audit"):
        open_round(root, spark)
    assert Log(root / "rounds").latest == rounds
    if table != "content" or "commit" in damage:  # the data files of `content` have a repair of their own
        tables = Tables(spark, root)
        with tables.writing() as writer:
            file_repair.apply(root, file_repair.plan(root))
            writer.forget_rounds(tables.log.version("rounds"))
        open_round(root, spark)
        assert tables.snapshot().row.round == (3 if table in ("state", "changes", "rounds") else 4)


def test_lost_commit_is_not_read_as_an_empty_one(copy_one_round_lake, spark):
    root = copy_one_round_lake("lake")
    for table in ("changes", "edits"):
        DAMAGES["empty commit"](root, table)
    lake = Lake.open(root, spark)
    for use in (lambda: lake.table("changes"), lambda: lake.post("PFS1", "/Sales", b"more", at=NOW)):
        with pytest.raises(DamageError):
            use()


@pytest.mark.exhaustive
@pytest.mark.parametrize("behind", ["changes", "rounds"])
def test_copy_taken_during_rounds_is_repaired(behind, copy_busy_lake, spark, tmp_path):
    """A plain copy has one table from before two rounds, and the others from after them."""
    root = copy_busy_lake("lake")
    with Lake.open(root, spark) as lake:
        lake.post("PFS1", "/Sales", b"later", name="later", at=f"{DAY}00:25:00Z")
        lake.round(f"{DAY}00:16:00Z")
        shutil.copytree(root / behind, tmp_path / "copy" / behind)
        start = lake._context.tables.snapshot().row.round
        assert lake.run(f"{DAY}00:25:00Z") == 2
    shutil.copytree(
        root, tmp_path / "copy", ignore=lambda at, _: [behind, "_writer.lock"] * (at == str(root)), dirs_exist_ok=True
    )
    with pytest.raises(DamageError, match=f"`{behind}`"), Lake.open(tmp_path / "copy", spark) as copy:
        copy.round(f"{DAY}00:30:00Z")
    [(what, target)] = repair(tmp_path / "copy", spark)
    assert what == "discard rounds" and start <= int(target) <= start + 1
    with Lake.open(tmp_path / "copy", spark) as copy:
        copy.run(f"{DAY}00:25:00Z")
        assert history_rows(copy) == history_rows(lake)


def test_command_recovers_ingested_edits_and_asks_before_it_drops_pending_ones(copy_one_round_lake, spark, run):
    root = copy_one_round_lake("lake")
    for damage in ("empty data file", "empty commit"):
        DAMAGES[damage](root, "edits")
    assert repair(root, spark) == [("discard writes", "edits")]
    with Lake.open(root, spark) as lake:
        assert lake._context.tables.driver.arrow("edits")["name"].drop_null().to_pylist() == ["first"]
        lake.post("PFS1", "/Sales", b"pending", name="pending", at=f"{DAY}00:01:00Z")
    for table in ("edits", "content"):
        DAMAGES["empty commit"](root, table)
    with pytest.raises(RefusedError, match=r"copy the damaged files from a backup.*pfspark audit --repair --yes"):
        repair(root, spark)
    assert "discard writes" in run("audit", "--repair", "--yes", "--lake", str(root), stderr="Audited round")
    with Lake.open(root, spark) as lake:
        lake.round(f"{DAY}00:05:00Z")
        assert names(lake) == ["first", "pending"]  # their data files were intact
        assert lake._context.tables.reader.read_raw("edits").count() == 3


@pytest.mark.exhaustive
def test_command_repairs_the_ledger_in_a_session_that_has_read_the_lost_round(copy_one_round_lake, spark, run):
    root = copy_one_round_lake("lake")
    assert Tables(spark, root).reader.read_raw("changes").count() == 2
    DAMAGES["short commit"](root, "rounds")
    assert "discard rounds" in run("audit", "--repair", "--lake", str(root), stderr="Audited round 2")
    with Lake.open(root, spark) as lake:
        lake.post("PFS1", "/Sales", b"second", name="second", at=f"{DAY}00:00:00Z")
        lake.round(f"{DAY}00:00:00Z")
        assert names(lake) == ["first", "second"]
    assert Tables(spark, root).reader.read_raw("changes").count() == 3


def test_lake_without_an_intact_round_gets_the_manual_step(copy_one_round_lake, spark):
    root = copy_one_round_lake("lake")
    (root / "changes" / commit_name(0)).write_bytes(b"")
    [remedy] = plan_repairs(Lake(tables_for_audit(root, spark))._context, unreadable=True)
    assert remedy.what == "restore files"
    assert remedy.says.startswith(f"changes/{commit_name(0)} is missing") and "aside and keep it" in remedy.says


def test_host_with_empty_last_commits_reuses_no_number(two_hosts_template, spark, tmp_path):
    with two_hosts_template.copy(tmp_path) as sites:
        sites.post("PFS1", "/Sales", "first")
        sites.step()
        sites.post("PFS1", "/Sales", "second")
        sites.stop("redmond")
        for table in ("state", "changes"):
            DAMAGES["empty commit"](sites.path("redmond"), table)
        with pytest.raises(DamageError):
            sites.step("redmond")
        sites.stop("redmond")
        assert [what for what, _ in repair(sites.path("redmond"), spark)] == ["discard rounds"]
        sites.settle()
        assert sites.bodies("PFS1", "/Sales") == sites.bodies("PFS2", "/Sales") == named("old", "first", "second")
        assert {each["id"] for each in sites["redmond"].audit(peers=True) if each.get("rows")} == set()


def test_repair_does_not_discard_the_last_copy_of_a_pulled_change(two_hosts_template, spark, tmp_path):
    with two_hosts_template.copy(tmp_path) as sites:
        sites.post("PFS1", "/Sales", "last copy")
        sites.step()
        sites.stop("paris")
        DAMAGES["empty data file"](sites.path("paris"), "receipts")
        with sites.unreachable("redmond"), pytest.raises(RefusedError, match=r"No readable host has 1 change .* such as PFS1:2"):
            repair(sites.path("paris"), spark)
        assert [what for what, _ in repair(sites.path("paris"), spark)] == ["discard rounds"]
        sites.step("paris")
        assert sites.bodies("PFS2", "/Sales") == named("old", "last copy")


def test_audit_names_the_items_that_differ_between_hosts(two_hosts_template, tmp_path, run, capsys):
    """The hosts hold the same numbers, so they count as in sync."""
    from deltalake import DeltaTable

    with two_hosts_template.copy(tmp_path) as sites:
        sites.post("PFS1", "/Sales", "same", "rowless", "bodyless")
        sites.step()
        DeltaTable(sites.path("paris") / "changes").update(new_values={"name": "other"}, predicate="name = 'old'")
        DeltaTable(sites.path("paris") / "changes").delete("name = 'rowless'")
        DeltaTable(sites.path("paris") / "content").delete("size = 8")
        sites["paris"].store("PFS2", preferred=False)
        sites.step("paris", wait=timedelta(seconds=1))  # pins these versions
        output = run("audit", "--peers", "--json", "--lake", str(sites.path("redmond")), code=3, stderr="peers, 3 rows")
        records = [each for each in map(json.loads, output.splitlines()) if each["kind"] == "difference"]
        assert [(each["folder"], each["number"], each["cause"], each["name"], each["peer_name"]) for each in records] == [
            ("/Sales", "PFS1:1", "changed", "old", "other"),
            ("/Sales", "PFS1:3", "missing_there", "rowless", None),
            ("/Sales", "PFS1:4", "no_body", "bodyless", "bodyless"),
        ]
        screen.print_records(records, json=False)
        assert "a different meaning at each host" in capsys.readouterr().out
        with sites.unreachable("paris"):
            run("audit", "--peers", "--lake", str(sites.path("redmond")), code=1, stderr="a host could not be compared")
