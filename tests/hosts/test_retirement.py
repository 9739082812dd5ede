"""Adding, retiring and removing sites with a file that declares only hosts."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace

import pytest
import tomlkit

from pfspark import cli
from pfspark.errors import UsageError
from pfspark.lake import Lake
from pfspark.lake.configuration.organizations import export_declaration, plan_declaration
from pfspark.lake.record_queries import status_records
from tests.support.hosts import THREE, declaration
from tests.support.schemas import Schema, schemas, settle
from tests.tables.test_rebuilds import KEYED, numbered


def sites_file(root, *names, **retired):
    hosts = {name: {"lake": f"file:{root / name}"} for name in (*names, *retired)}
    return {"hosts": hosts | {name: hosts[name] | {"retired": value} for name, value in retired.items()}}


def create(root, site, declared):
    lake = Lake.create(f"file:{root / site}")
    lake.apply(declared, site=site)
    return lake


def peers(lake):
    """Return the other sites that are in service, and those that are retired."""
    hosts = lake._context.hosts("main")
    return hosts.peers, hosts.retired_peers


def change_of(plan, host):
    [change] = [each for each in plan.as_declared().changes if each.name == host]
    assert change.of == "host"
    return change


def assert_shows_itself(lake):
    shown = export_declaration(lake._context)
    assert all(plan_declaration(lake._context, shown, prune=prune).is_empty for prune in (False, True))
    return shown


def test_retired_site_returns_only_on_request(tmp_path):
    original = sites_file(tmp_path, "eu", "us", "asia")
    eu = create(tmp_path, "eu", original)
    change = change_of(eu.apply(sites_file(tmp_path, "eu", "us", asia=True)), "asia")
    assert (change.what, change.after, peers(eu)) == ("change", {"retired": True}, (["us"], ["asia"]))
    assert_shows_itself(eu)
    for prune in (False, True):
        plan = eu.apply(original, prune=prune)
        assert plan.is_empty and "set `retired = false`" in change_of(plan, "asia").says
    eu.apply(sites_file(tmp_path, "eu", "us", asia=False))
    assert peers(eu) == (["asia", "us"], [])


def test_prune_removes_a_retired_site(tmp_path, capsys):
    original, remaining = sites_file(tmp_path, "eu", "us", "asia"), sites_file(tmp_path, "eu", "us")
    eu = create(tmp_path, "eu", original)
    assert "`retired = true`" in change_of(eu.apply(remaining), "asia").says
    eu.apply(sites_file(tmp_path, "eu", "us", asia=True))
    assert "use --prune" in change_of(eu.apply(remaining), "asia").says

    (file := tmp_path / "sites.toml").write_text(tomlkit.dumps(remaining))
    assert cli.run(["apply", str(file), "--prune", "--lake", f"file:{tmp_path / 'eu'}"]) == 0
    assert "changes that only it has are lost" in " ".join(capsys.readouterr().out.split())
    assert [each["host"] for each in eu.hosts()] == ["eu", "us"] and eu.apply(remaining, prune=True).is_empty
    assert "asia" not in str(assert_shows_itself(eu))
    with pytest.raises(UsageError, match=r"Declare \[hosts.asia\] again"):
        eu.store("asia", retired=False)

    create(tmp_path, "us", remaining)
    assert [(each["reachable"], each["differences"]) for each in eu.hosts()] == [(True, [])] * 2
    eu.apply(original)
    assert peers(eu) == (["us"], ["asia"])


def test_site_is_added_by_a_file_that_omits_another(tmp_path):
    eu = create(tmp_path, "eu", sites_file(tmp_path, "eu", "us"))
    eu.apply(sites_file(tmp_path, "eu", "asia"))
    assert peers(eu) == (["asia", "us"], [])


def test_declared_stores_follow_their_host_and_the_file(tmp_path):
    declared = declaration(tmp_path, THREE, {}) | sites_file(tmp_path, *THREE)
    redmond, retiring = create(tmp_path, "redmond", declared), sites_file(tmp_path, "redmond", "paris", tokyo=True)
    with pytest.raises(UsageError, match="Host tokyo has the undeclared store PFS3"):
        redmond.apply(retiring)
    redmond.apply(declared | retiring)
    assert peers(redmond) == (["paris"], ["tokyo"])
    redmond.apply(declared)
    assert peers(redmond) == (["paris", "tokyo"], [])


@pytest.mark.integration
@pytest.mark.data_loss
def test_site_with_the_only_replica_is_kept(tmp_path):
    eu = create(tmp_path, "eu", sites_file(tmp_path, "eu", "asia") | {"folders": {"/Mail": {"replicas": ["asia"]}}})
    eu.apply(sites_file(tmp_path, "eu", asia=True))
    remaining = sites_file(tmp_path, "eu") | {"folders": {"/Mail": {}}}
    assert "no site in service has a replica of /Mail" in change_of(eu.apply(remaining, prune=True), "asia").says
    assert peers(eu) == ([], ["asia"])


@pytest.fixture(scope="module")
def removal(spark, tmp_path_factory):
    """EU replaces Asia with US in its file. It plans that before it has pulled Asia's last row, and applies it afterwards."""
    root = tmp_path_factory.mktemp("removal")
    with schemas(spark, root, "eu", "asia") as (eu, asia):
        sites = eu.sites
        asia["orders"].create(numbered(0, 2), KEYED)
        asia.replicate(), eu.replicate(), asia.replicate()
        asia["orders"].sql("INSERT INTO $t VALUES (7, 'last')")
        asia.replicate()
        hosts = sites.declared["hosts"]
        eu.lake.apply({"hosts": hosts | {"asia": hosts["asia"] | {"retired": True}}})
        sites.declared = {**sites.declared, "hosts": {"eu": hosts["eu"], "us": {"lake": str(root / "us")}}}
        planned = change_of(plan_declaration(eu.lake._context, sites.declared, prune=True), "asia")
        eu.replicate()
        yield SimpleNamespace(eu=eu, planned=planned, applied=change_of(eu.lake.apply(sites.declared, prune=True), "asia"))


@pytest.mark.integration
@pytest.mark.data_loss
def test_site_is_removed_only_after_its_rows_have_arrived(removal):
    assert removal.planned.what == "stays" and "changes that no other site has" in removal.planned.says
    assert removal.applied.what == "remove" and removal.eu["orders"].values() == {0: "old", 1: "old", 7: "last"}


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_new_site_gets_the_rows_of_a_removed_one(removal):
    eu = removal.eu
    eu.sites.init("us")
    settle(eu, us := Schema(eu.sites, "us"))
    assert us["orders"].values() == {0: "old", 1: "old", 7: "last"} and eu.problems == us.problems == {}
    assert [each["site"] for each in eu.lake.wait_for_tables(at_most=timedelta(0))] == ["us"]
    for site in (eu, us):
        [status] = status_records(site.lake._context)
        assert status["equal"] and [peer["error"] for peer in status["peers"]] == [None]
        assert [*assert_shows_itself(site.lake)["hosts"]] == ["eu", "us"]
