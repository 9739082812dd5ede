"""Declaring hosts. None of this needs a JVM."""

from __future__ import annotations

import json
import tomllib

import pytest
import tomlkit
import typer

from pfspark import cli
from pfspark.errors import RefusedError, ScenarioError, UsageError
from pfspark.lake import Lake
from pfspark.lake.configuration.directory import set_suspended
from pfspark.lake.configuration.organizations import plan_declaration, update_options
from pfspark.replication.directory import directory, policies_of
from pfspark.storage.rounds import cursors
from tests.support.hosts import THREE, TWO, declaration
from tests.support.processes import NO_JAVA, run_batch

SALES = {"/Sales": ["PFS1", "PFS2"]}


def create(root, host, declared, **arguments):
    lake = Lake.create(f"file:{root / host}")
    return lake, lake.apply(declared, host=host, **arguments)


def edits_of(lake):
    return lake._context.tables.driver.arrow("edits").to_pylist()


def test_only_the_host_of_the_first_store_creates_folders(tmp_path):
    declared = declaration(tmp_path, TWO, SALES)
    (paris, plan), (redmond, _) = (create(tmp_path, host, declared) for host in ("paris", "redmond"))
    assert [(row["store"], row["action"]) for row in edits_of(redmond)] == [("PFS1", "create_folder")]
    assert edits_of(paris) == []
    [skipped] = [change for change in plan.changes if change.of == "folder"]
    assert skipped.says == "folders are edited at host redmond and arrive by replication"
    assert all(plan_declaration(lake._context, declared).is_empty for lake in (paris, redmond))


def test_init_prints_only_what_the_file_declares(tmp_path, capsys):
    def init(host, *options, **declared):
        hosts = {name: {"lake": f"file:{tmp_path / name}"} for name in ("eu", "us", "asia")}
        (file := tmp_path / "sites.toml").write_text(tomlkit.dumps({"profile": "modern", "hosts": hosts, **declared}))
        assert cli.run(["init", "--from", str(file), "--site", host, *options]) == 0
        return capsys.readouterr()

    out, err = init("eu")
    assert [line.split()[1] for line in out.splitlines() if line.startswith("+")] == ["organization", "host", "host", "host"]
    assert "profile modern" in out and " start " not in out and err == "main: 4 to add. done\n"

    out, err = init("us", "--json", links=[{"sites": ["eu", "us"], "cost": 5}])
    stores = {each["name"]: each["after"] for each in map(json.loads, out.splitlines()) if each["of"] == "store"}
    assert stores["eu"] == {"site": "eu", "host": "eu", "version": "2007"} and "Site asia has no links" in err

    out, _ = init("asia", stores={"A": {"host": "eu", "version": "2003"}, "B": {"host": "us"}, "C": {"host": "asia"}})
    assert "host eu, version 2003" in out and "version 2007" not in out and "site default" not in out


@pytest.mark.parametrize(
    ("command", "name"),
    [("init", "host"), ("apply sites.toml", "host"), ("replicate sales", "store"), ("sync products --folder /p", "store")],
)
def test_site_is_a_spelling_of_host_or_store(command, name):
    word, *arguments = command.split()
    parse = typer.main.get_command(cli.app()).commands[word].make_context
    assert [parse(word, [*arguments, option, "eu"]).params[name] for option in ("--site", f"--{name}")] == ["eu", "eu"]


def test_site_names_the_lake_and_its_store(tmp_path, capsys):
    where = f"file:{tmp_path / 'mounted elsewhere'}"
    with Lake.create(where) as lake:
        lake.apply({"hosts": {site: {"lake": f"file:{tmp_path / site}"} for site in ("eu", "us")}}, site="us")
        assert [each["host"] for each in lake.hosts() if each["local"]] == ["us"]
    assert cli.run(["folder", "delete", "/sales", "--site", "eu", "--lake", where]) == 1
    assert "belongs to host eu" in capsys.readouterr().err


def test_new_host_without_a_profile_is_modern_unless_its_peers_have_another(tmp_path):
    def profile(lake):
        return lake._context.organization_entry(None)["profile"]

    declared = declaration(tmp_path, THREE, {})
    del declared["profile"]
    redmond, _ = create(tmp_path, "redmond", declared)
    assert profile(redmond) == "modern"
    redmond.organization(profile="exchange_2007")  # as an earlier release has created it
    assert redmond.apply(declared).is_empty
    assert profile(create(tmp_path, "paris", declared)[0]) == "exchange_2007"
    assert profile(create(tmp_path, "tokyo", declared, rejoin=True)[0]) == "exchange_2007"
    single, _ = create(tmp_path / "single", "", {"stores": {"PFS1": {"site": "S"}}})
    assert profile(single) == "exchange_2007"


def test_organization_keeps_what_the_call_omits(tmp_path):
    lake = Lake.create(f"file:{tmp_path}")
    lake.organization(profile="modern", options={"deleted_item_retention": "365d"}, suspended=True)
    before = lake._context.organization_entry(None)
    lake.organization()
    assert lake._context.organization_entry(None) | {"at": None} == before | {"at": None}
    lake.organization(options={}, suspended=False)
    assert lake._context.organization_entry(None).items() >= {"profile": "modern", "options": "{}", "suspended": False}.items()


def test_rejoining_host_creates_no_folders(tmp_path):
    lake, _ = create(tmp_path, "redmond", declaration(tmp_path, TWO, SALES), rejoin=True)
    assert edits_of(lake) == []
    with pytest.raises(RefusedError, match="Host paris may have folders that have not reached this lake"):
        lake.apply(declaration(tmp_path, TWO, SALES))


def test_edit_at_another_hosts_store_names_that_host(tmp_path):
    lake, _ = create(tmp_path, "redmond", declaration(tmp_path, TWO, SALES))
    for edit in (
        lambda: lake.post("PFS2", "/Sales", b"text"),
        lambda: lake.folder_create("PFS2", "/Other", ["PFS2"]),
        lambda: lake.replica_add("PFS2", "/", "PFS1", recursive=True),
        lambda: lake.restore("PFS2", 1),
        lambda: lake.apply(declaration(tmp_path, TWO, SALES), store="PFS2"),
    ):
        with pytest.raises(RefusedError, match="PFS2 belongs to host paris"):
            edit()
    assert len(edits_of(lake)) == 1


@pytest.mark.parametrize(
    ("change", "arguments", "error", "message"),
    [
        ({}, {"host": "pariss"}, UsageError, "Unknown host 'pariss'"),
        ({}, {"host": "paris"}, UsageError, "is declared for host redmond, not paris"),
        ({}, {"site": "paris"}, UsageError, "is declared for host redmond, not paris"),
        ({}, {"site": "redmond", "host": "paris"}, UsageError, "cannot be both site 'redmond' and host 'paris'"),
        ({"hosts": {}}, {"host": "redmond"}, UsageError, "No hosts are declared"),
        ({"hosts": {}}, {}, UsageError, "Store PFS1 has unknown host 'redmond'"),
        ({"stores": {"PFS1": {}, "PFS2": {"host": "paris"}}}, {}, UsageError, "Store PFS1 has no host"),
        ({"hosts": {"redmond": {"lake": "/a"}, "paris": {"lake": "/a/"}}}, {}, UsageError, "have the same lake"),
        ({"hosts": {"redmond": {"lake": "/a"}, "paris": {"lake": "/b"}}}, {}, UsageError, "Specify which host this lake is"),
        ({"hosts": {"redmond": {}}}, {}, ScenarioError, r"hosts\.redmond"),
        ({"hosts": {"a:b": {"lake": "/a"}}}, {}, ScenarioError, "Invalid host name"),
        ({"hosts": {"redmond": {"lake": "s3a://key:se/cret@mail/r"}}}, {}, ScenarioError, "contains credentials"),
        ({"hosts": {"redmond": {"lake": "wasbs://mail@account/r?sig=x"}}}, {}, ScenarioError, "contains credentials"),
    ],
)
def test_invalid_hosts_are_rejected(tmp_path, change, arguments, error, message):
    lake = Lake.create(f"file:{tmp_path / 'redmond'}")
    with pytest.raises(error, match=message):
        lake.apply(declaration(tmp_path, TWO, SALES) | change, **arguments)
    assert lake._context.organizations == []


def test_lake_and_stores_keep_their_hosts(tmp_path):
    declared = declaration(tmp_path, TWO, SALES)
    lake, _ = create(tmp_path, "redmond", declared)
    with pytest.raises(RefusedError, match="This lake is host redmond and cannot become paris"):
        lake.apply(declared, host="paris")
    with pytest.raises(RefusedError, match="PFS1 cannot move from host redmond to paris"):
        lake.store("PFS1", host="paris")
    with pytest.raises(UsageError, match="Only a new lake can rejoin"):
        lake.apply(declared, rejoin=True)
    with pytest.raises(UsageError, match=r"Store PFS9 has no host\. Specify one of: paris, redmond"):
        lake.store("PFS9", "paris")
    lake.organization(profile="exchange_2003")
    set_suspended(lake._context)
    update_options(lake._context, {"interval": "1h"})
    lake.store("PFS9", "paris", host="paris")
    assert [(each["host"], each["local"], each["stores"]) for each in lake.hosts()] == [
        ("paris", False, ["PFS2", "PFS9"]),
        ("redmond", True, ["PFS1"]),
    ]


def test_invalid_hosts_in_the_table_stop_only_that_organization(tmp_path):
    lake, _ = create(tmp_path, "redmond", declaration(tmp_path, TWO, SALES))
    lake.organization("other")
    lake._context.write_directory("organizations", {**lake._context.organization_entry("main"), "hosts": "[1]"})
    policies, errors = policies_of(**directory(lake._context.tables.snapshot()))
    assert [*policies] == ["other"]
    assert "are not a JSON object of host names" in errors["main"]


def test_peers_report_other_settings_and_other_identities(tmp_path):
    declared = declaration(tmp_path, THREE, SALES)
    redmond, paris = (create(tmp_path, host, declared)[0] for host in ("redmond", "paris"))
    update_options(paris._context, {"hierarchy_merge": "object"})
    paris.store("PFS4", "paris", host="paris")
    Lake.create(f"file:{tmp_path / 'tokyo'}").organization()
    records = {each["host"]: each for each in redmond.hosts()}
    assert (records["paris"]["reachable"], records["paris"]["differences"]) == (True, ["option hierarchy_merge", "store PFS4"])
    assert "Run `pfspark apply` with the same file at every host" in records["paris"]["error"]
    assert records["tokyo"]["reachable"] is False
    assert "the lake there is not a host of organization 'main'" in records["tokyo"]["error"]


@pytest.mark.integration
def test_commands_create_hosts_from_one_file(tmp_path):
    declared = declaration(tmp_path, TWO, SALES) | {"hosts": {host: {"lake": f"lakes/{host}"} for host in TWO}}
    (file := tmp_path / "org.toml").write_text(tomlkit.dumps(declared))
    (elsewhere := tmp_path / "elsewhere").mkdir()
    redmond = ["--lake", str(tmp_path / "lakes" / "redmond")]
    commands = [
        ["init", "--from", str(file), "--host", "redmond"],
        ["host", "list", "--json", *redmond],
        ["init", "--from", str(file), "--host", "paris"],
        ["host", "list", *redmond],
        ["show", *redmond],
        ["init", "--rejoin", *redmond],
        ["init", "--from", str(file), "--host", "tokyo", "--lake", "tokyo"],
    ]
    results = run_batch([(each, elsewhere, {}) for each in commands], NO_JAVA | {"PFSPARK_ENGINE": "off", "COLUMNS": "300"})
    assert [code for code, _, _ in results] == [0, 0, 0, 0, 0, 2, 2], results
    paris = json.loads(results[1][1].splitlines()[0])
    assert (paris["host"], paris["lake"], paris["reachable"]) == ("paris", str(tmp_path / "lakes" / "paris"), False)
    assert "no lag" in results[3][1] and "this lake" in results[3][1]
    shown = tomllib.loads(results[4][1])
    assert (shown["hosts"]["paris"], shown["stores"]["PFS2"]["host"]) == ({"lake": paris["lake"]}, "paris")
    assert [*elsewhere.iterdir()] == []


@pytest.mark.parametrize("org", ["main", "a:b/c", "paris"])
def test_peer_records_survive_the_ledger_encoding(org):
    record = cursors.PeerRecord(cursors.Cursor("a1", 7, "b2"), 1, 2, 3, 4, 5, "c3", 6, outages=frozenset({"a,1,2", "b,0,3"}))
    entries = cursors.with_peer_record({"edits": 9, cursors.key(cursors.LIFE_FLOOR, org): 2}, org, "paris", record)
    entries = cursors.with_peer_record(entries, "other", "paris", cursors.PeerRecord(sent=8))
    assert cursors.peer_record(entries, org, "paris") == record
    assert cursors.peer_record(entries, org, "tokyo") == cursors.PeerRecord()
    assert (entries["edits"], cursors.by_organization(entries, cursors.LIFE_FLOOR)) == (9, {org: 2})
    assert cursors.peer_record(cursors.with_peer_record(entries, org, "paris", cursors.PeerRecord()), org, "paris").cursor is None
