"""The organization's file says which tables go to which site, and who may write them."""

import json
import logging
import shutil
import subprocess
import sys

import pytest

from pfspark import cli
from pfspark.errors import NotArrivedError, RefusedError, UsageError
from pfspark.lake.configuration.organizations import export_declaration
from pfspark.lake.syncs import Syncs
from tests.support.failures import Snapshot, rejoin
from tests.support.lake_contents import in_any_file
from tests.support.output_validation import assert_declared
from tests.support.processes import ROOT, environment
from tests.support.schemas import schemas, settle

ROWS = "SELECT int(id), 'old' AS v FROM range(0, 3, 1, 1)"
SECRETS = "SELECT 1 AS id, 'secret-salary' AS v"
SALARIES = "SELECT 1 AS id, 'secret-salary' AS salary"


@pytest.fixture
def three(spark, tmp_path):
    with schemas(spark, tmp_path, "eu", "us", "ap") as found:
        yield found


def has_secret(site):
    return bool(in_any_file(site.sites.path(site.host), {"secret-salary"}))


def declare(sites, **settings):
    for each in sites:
        each.declare(**settings)


def replicas(site, table):
    folder = site.lake._context.resolve_folder("main", site.host, f"/sales/{table}")
    rows = site.lake._context.current().records("replica_lists", store=site.host, folder=folder, listing="listed")
    return {each["peer"] for each in rows}


def erasure_limit(site):
    [seconds] = site.lake._context.current().values("folder_properties", "value", property="erase_within")
    return int(seconds)


def shown(site):
    for each in (records := Syncs(site.lake).tables()):
        assert_declared(each)
    return {each["table"].rpartition("/")[2]: each for each in records}


def said(caplog, text):
    return sum(text in each for each in caplog.messages)


@pytest.mark.integration
@pytest.mark.data_loss
def test_unlisted_site_gets_nothing_until_it_is_added_and_leaves_when_it_is_removed(three, caplog):
    eu, us, ap = three
    caplog.set_level(logging.WARNING)
    eu["t"].create(SECRETS)
    eu.declare(tables={"t": {"key": "id", "sites": ["eu", "us"]}})  # the others have yet to apply the file
    assert (eu.replicate(), ap.replicate(), us.replicate()) == ({"t": {"rows_sent": 1}}, {}, {"t": {"rows_written": 1}})
    assert not (ap.problems or has_secret(ap) or ap.contents()) and has_secret(us) and replicas(ap, "t") == {"eu", "us"}
    assert [each["site"] for each in eu.lake.wait_for_tables(at_most="0s")] == ["us"] and said(caplog, "Not waiting for site ap")
    assert (shown(eu)["t"]["key"], shown(eu)["t"]["sites"]) == (["id"], ["eu", "us"])
    eu.declare(tables={"t": {"sites": ["eu", "us", "ap"]}})
    for each in (eu, ap) * 3:
        each.replicate()
    assert ap.contents() == eu.contents() and not ap.problems
    ap["t"].sql("INSERT INTO $t VALUES (2, 'last')")
    ap.declare(tables={"t": {"sites": ["eu", "us"]}})
    assert ap.replicate() == {"t": {"rows_sent": 1}}
    eu["t"].sql("INSERT INTO $t VALUES (3, 'later')")
    assert eu.replicate() == {"t": {"rows_sent": 1, "rows_written": 1}}
    assert (ap.replicate(), ap.problems) == ({}, {}) and replicas(ap, "t") == {"eu", "us"} and not said(caplog, "dropped")
    eu.replicate(), ap.replicate(), ap.replicate()
    assert said(caplog, "so it can be dropped here") == 1 and len(ap["t"].rows()) == 2
    assert shown(ap)["t"]["limits"] == ["local"] and not ap.failed_check()
    assert not in_any_file(ap.sites.path("ap"), {"later"})


@pytest.mark.integration
@pytest.mark.data_loss
def test_only_the_writer_sends_and_a_table_that_was_sent_by_mistake_is_taken_back(hosts, paste, caplog):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SECRETS), eu["tmp_1"].create(ROWS)
    declare(hosts, writers=["eu"], exclude=["tmp_*"], tables={"t": {"key": "id"}})
    assert eu.replicate(tables=["*", "tmp_1"]).keys() == us.replicate().keys() == {"t", "salaries"}
    with pytest.raises(RefusedError, match="limits the sites, writers or columns"):
        eu["t"].sync()
    declare(hosts, writers=["us"], exclude=["tmp_*", "salaries"])
    eu["t"].sql("INSERT INTO $t VALUES (8, 'stray')"), us["t"].sql("INSERT INTO $t VALUES (9, 'new')")
    assert (us.replicate(), eu.replicate(direction="both")) == ({"t": {"rows_sent": 1}}, {"t": {"rows_written": 1}})
    assert "is not one of its writers" in eu.problems["t"] and "is not one of its writers" in eu.failed_check()
    paste(eu.problems["t"], "--refill")
    assert (eu.replicate(), us.replicate(), eu.problems, us.problems) == ({}, {}, {}, {})
    assert eu["t"].rows() == us["t"].rows() and len(eu["t"].rows()) == 4
    assert eu["salaries"].rows() == us["salaries"].rows() and said(caplog, "no longer replicated") == 2
    assert all(each.status().keys() == {"sales", "t"} and "salaries" not in str(each.lake.folders().collect()) for each in hosts)


@pytest.mark.exhaustive
def test_site_that_leaves_a_table_out_leaves_its_list_and_returns(three, capsys):
    eu, us, ap = three
    eu["t"].create(ROWS), eu["products"].create(ROWS)
    eu.replicate(), us.replicate(), ap.replicate(exclude="t")
    settle(eu, us, ap)
    eu["t"].sql("INSERT INTO $t VALUES (9, 'secret-salary')")
    settle(eu, us, ap)
    assert replicas(eu, "t") == {"eu", "us"} and not has_secret(ap) and len(eu.lake.wait_for_tables(at_most="0s")) == 3
    with pytest.raises(NotArrivedError, match="Site ap excludes it"):
        eu.lake.wait_for_tables(sites="ap", at_most="0s")
    assert cli.run(["why", "--store", "ap", "--folder", "/sales/t", "--lake", str(ap.sites.path("ap"))]) == 0
    assert "is not on its replica list (eu, us)" in " ".join(capsys.readouterr().err.split())
    ap.replicate(tables="t")
    settle(eu, us, ap)
    assert ap.contents() == eu.contents() and not ap.problems


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_posted", [False, True])
def test_removed_site_keeps_its_unsent_changes_until_it_is_listed_again(three, is_posted):
    eu, us, ap = three
    eu["t"].create(ROWS)
    declare([eu], tables={"t": {"key": "id"}})
    settle(eu, us, ap)
    ap["t"].sql("INSERT INTO $t VALUES (9, 'unsent')")
    if is_posted:
        assert ap.replicate(rounds=False) == {"t": {"rows_sent": 1}}
    eu.declare(tables={"t": {"sites": ["eu", "us"]}})
    settle(eu, us, ap)
    shutil.move(ap.path, ap.path.with_name("unmounted")), ap.replicate(), shutil.move(ap.path.with_name("unmounted"), ap.path)
    ap.replicate()
    assert "may have changes that no other site has" in ap.problems["t"] and len(eu["t"].rows()) == 3
    eu.declare(tables={"t": {"sites": ["eu", "us", "ap"]}})
    settle(eu, us, ap)
    assert len(eu["t"].rows()) == 4 and eu.contents() == us.contents() == ap.contents()
    assert not any(each.problems or each.failed_check() for each in three)


@pytest.mark.exhaustive
def test_site_returns_with_its_outdated_copy_and_files_that_disagree_come_to_rest(three, caplog):
    eu, us, ap = three
    eu["t"].create(ROWS)
    declare(three, tables={"t": {"key": "id"}})
    settle(eu, us, ap)
    us.declare(tables={"t": {"sites": ["eu", "us"]}}), ap.declare(tables={"t": {"sites": ["eu", "us", "ap"]}})
    settle(eu, us, ap)
    assert replicas(ap, "t") == {"eu", "us"} and said(caplog, "declares schema") >= 3
    eu["t"].sql("DELETE FROM $t WHERE id = 0", "UPDATE $t SET v = 'new' WHERE id = 1")
    settle(eu, us, ap)
    declare(three, tables={"t": {"sites": ["eu", "us", "ap"]}})
    settle(eu, us, ap)
    assert ap.contents() == us.contents() == eu.contents() == {"t": [(1, "new"), (2, "old")]}
    assert not any(each.problems or each.failed_check() for each in three)


@pytest.mark.exhaustive
def test_table_moves_to_a_site_that_has_not_had_it(three):
    eu, us, ap = three
    eu["t"].create(ROWS)
    declare(three, tables={"t": {"key": "id", "sites": ["eu"]}})
    settle(eu, us, ap)
    declare(three, tables={"t": {"sites": ["ap"]}})
    settle(eu, us, ap)
    assert ap.contents() == eu.contents() and not us.contents() and replicas(us, "t") == {"ap"}
    assert not any(each.problems or each.failed_check() for each in three)


@pytest.mark.exhaustive
def test_options_only_narrow_the_file(hosts):
    eu, us = hosts
    eu["t"].create(ROWS)
    declare(hosts, writers=["eu"], erase_within="90d", tables={"t": {"key": "id"}})
    eu.replicate(), us.replicate()
    assert us.status()["t"]["rows"] == 3 and erasure_limit(us) == 90 * 86400
    for options, message in ({"erase_within": False}, "can only shorten"), ({"keys": {"t": "v"}}, "another key"):
        with pytest.raises(RefusedError, match=message):
            eu.replicate(**options)
    with pytest.raises(UsageError, match="lets only site eu write it"):
        us.replicate(tables="t", reseed=True)
    assert us.replicate(direction="send") == {} and "this call only sends" in us.problems["t"]


@pytest.mark.exhaustive
def test_restored_lake_gets_its_later_declaration_back(hosts):
    eu, us = hosts
    eu["t"].create(ROWS)
    settle(eu, us)
    snapshot = Snapshot(eu)
    eu.declare(exclude=["salaries"])
    eu["salaries"].create(SECRETS)
    settle(eu, us)
    snapshot.restore_lake()
    settle(eu, us)
    assert export_declaration(eu.lake._context)["schemas"] == {"sales": {"exclude": ["salaries"]}}
    assert not (has_secret(eu) or has_secret(us))


@pytest.mark.integration
@pytest.mark.data_loss
def test_restored_backup_sends_nothing_during_an_outage(hosts, tmp_path):
    eu, us = hosts
    eu["t"].create(ROWS), eu.replicate(), eu.lake.backup(tmp_path / "backup", verify=False)
    eu.declare(exclude=["salaries"]), eu["salaries"].create(SECRETS), eu["t"].sql(f"INSERT INTO $t {SECRETS}")
    eu.sites.roll_back("eu", tmp_path / "backup")
    with eu.sites.unreachable(us.host):
        assert eu.replicate() == {} and "the lake was restored" in eu.problems["t"] and "salaries" in eu.problems
        assert not has_secret(eu) and eu.replicate(tables="t", wait=False) == {"t": {"rows_sent": 1}}
        assert eu.replicate() == {} and "salaries" in eu.problems


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("source", ["backup", "snapshot"])
def test_restored_lake_sends_nothing_that_a_later_file_keeps_local(hosts, tmp_path, source):
    eu, us = hosts
    eu["t"].create("SELECT 1 AS id, 'old' AS v, 0 AS n, 'public' AS salary")
    declare(hosts, tables={"t": {"key": "id"}})
    eu.replicate(), us.replicate()
    eu.lake.backup(tmp_path / "backup", verify=False)
    snapshot = Snapshot(eu)
    declare(hosts, exclude=["salaries"], tables={"t": {"columns": ["id", "v"]}})
    eu.replicate(exclude="tmp_*"), us.replicate()
    eu["t"].sql("UPDATE $t SET v = 'new', salary = 'secret-salary'"), eu["salaries"].create(SECRETS)
    if source == "backup":
        eu.sites.roll_back("eu", tmp_path / "backup")
    else:
        snapshot.restore_lake()
    eu.replicate(exclude="tmp_*")  # its limits now differ from those of the backup
    settle(eu, us)
    assert not (has_secret(eu) or has_secret(us))
    us.decide(t="approve"), us.replicate()  # the lake has also lost the rebuild for the new list, and has made another
    assert us.contents() == {"t": [(1, "new")]} and (eu.problems, us.problems) == ({}, {})
    eu["t"].sql("UPDATE $t SET v = 'during an outage'")
    with eu.sites.unreachable("us"):
        assert eu.replicate() == {"t": {"rows_sent": 1}}


@pytest.mark.exhaustive
def test_table_keeps_its_limits_under_another_folder_or_name_and_beside_a_declared_key(hosts):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SALARIES), eu["private"].create(SALARIES)
    declare(hosts, tables={"salaries": {"sites": ["eu"]}, "private": {"key": "id"}})
    eu.replicate(exclude="private"), eu.replicate()
    with pytest.raises(RefusedError, match="under which it has been replicated"):
        eu.replicate(folder="/emea")
    shutil.move(eu.path, renamed := eu.path.with_name("turnover"))
    with pytest.raises(RefusedError, match="was replicated through /sales"):
        eu.lake.replicate(renamed)
    shutil.move(renamed, eu.path)
    eu.rebuild("salaries", SALARIES), eu.replicate()
    shutil.move(eu.path / "salaries", eu.path / "pay")
    eu.replicate(), us.replicate()
    assert us.contents().keys() == {"t"} and not has_secret(us)


@pytest.mark.exhaustive
def test_site_that_is_no_writer_settles_nothing_and_reports_its_own_table_and_another_key(hosts, mend):
    eu, us = hosts
    eu["t"].create(ROWS)
    settle(eu, us)
    declare(hosts, writers=["eu"], tables={"t": {"key": "id"}})
    us["own"].create(ROWS)
    eu.replicate(), us.replicate()
    assert "lets only site eu write it" in us.problems["own"] and "it is replicated with no key" in us.problems["t"]
    with pytest.raises(RefusedError, match="is not a writer of table"):
        us.lake.settle_conflicts("t", keep="loser")
    mend(eu, "t", "it is replicated with no key")
    us.replicate(exclude="own"), eu.replicate()
    assert (eu.problems, us.problems, shown(us)["t"]["key"]) == ({}, {}, ["id"])


@pytest.mark.exhaustive
def test_shortest_declared_erasure_limit_holds(hosts):
    eu, us = hosts
    eu["t"].create(ROWS)
    eu.declare(erase_within="70d"), us.declare(erase_within="off")
    settle(eu, us)
    assert [erasure_limit(each) for each in hosts] == [70 * 86400] * 2


EARLIER_SITE = """
import json, sys
from pfspark import Lake
from pfspark.errors import PfsparkError
from pfspark.spark.session import open_session
lake, schema, file = json.loads(sys.argv[1])
with Lake.open(lake, open_session()) as opened:
    try:
        opened.apply(file)
    except PfsparkError as error:
        print(json.dumps(str(error)))
    print(json.dumps({name: each["problem"] for name, each in opened.replicate(schema).items()}))
"""


@pytest.mark.exhaustive
def test_earlier_release_refuses_the_file_and_a_column_list_and_gets_no_unlisted_table(hosts, tmp_path):
    eu, us = hosts
    eu["t"].create(ROWS), eu["listed"].create("SELECT 1 AS id, 'a' AS v, 'secret-salary' AS salary")
    tables = {"listed": {"key": "id", "columns": ["id", "v"]}, "salaries": {"sites": ["eu"]}}
    eu.declare(tables=tables), eu.replicate()
    assert shown(eu)["listed"]["local_columns"] == ["salary"]
    us.lake.close(), us.sites.lakes.pop("us"), (source := tmp_path / "earlier").mkdir()
    archive = subprocess.run(["git", "archive", "89cfa5dc", "pfspark", "conf"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=source, check=True)
    arguments = [us.sites.path("us"), us.path, {**us.sites.declared, "schemas": {"sales": {"tables": tables}}}]
    command = [sys.executable, "-P", "-c", EARLIER_SITE, json.dumps(arguments, default=str)]
    done = subprocess.run(command, env=environment(PYTHONPATH=str(source)), cwd=source, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-3000:]
    refusal, problems = map(json.loads, done.stdout.splitlines()[-2:])
    assert "Unknown key 'schemas'" in refusal and problems["t"] is None and "Upgrade" in problems["listed"]
    eu["salaries"].create(SECRETS)
    assert eu.replicate() == {} and "runs an older release" in eu.problems["salaries"]
    assert us.contents().keys() == {"t"} and not (has_secret(eu) or has_secret(us))


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_former_writer_that_has_lost_its_lake_sends_its_last_commit_and_no_stray_one(hosts):
    eu, us = hosts
    eu["t"].create(ROWS), declare(hosts, writers=["eu"], tables={"t": {"key": "id"}}), eu.replicate(), us.replicate()
    eu["t"].sql("INSERT INTO $t VALUES (8, 'last')")
    us.declare(writers=["us"]), rejoin(eu, keeps_tables=True), eu.declare(writers=["us"], tables={"t": {"key": "id"}})
    eu["t"].sql("INSERT INTO $t VALUES (9, 'stray')")
    settle(eu, us)
    assert us["t"].values().keys() == {0, 1, 2, 8} and "users have changed 1 row here" in eu.problems["t"]
