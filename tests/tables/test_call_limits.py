"""A call that is pasted beside a scheduled job, without the job's options, does no more than the job."""

import json
import logging
import shutil
import subprocess
import sys
from datetime import timedelta

import pytest

from pfspark import cli
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.configuration.organizations import export_declaration
from pfspark.lake.syncs import Syncs
from pfspark.query.syncs.call_limits import CallLimits, Grant
from pfspark.sync.control.options import Options
from pfspark.sync.replicate.permissions import Choices, Permissions, after_call
from tests.support.failures import rejoin
from tests.support.lake_contents import in_any_file
from tests.support.processes import ROOT, environment
from tests.support.schemas import settle
from tests.support.table_sync import commits

ROWS = "SELECT int(id), 'old' AS v FROM range(0, 3, 1, 1)"
SECRETS = "SELECT 1 AS id, 'secret-salary' AS v"
KEYS = {"t": "id"}


def permissions_after(*calls, replicated=()):
    """Return the permissions of the last of some calls. The `replicated` tables have started with the first."""
    limits = CallLimits()
    for number, call in enumerate(calls):
        choices = Choices(**call | {"exclude": frozenset(call.get("exclude", ()))})
        limits = after_call(limits, choices, replicated if number else ())
    return Permissions(choices, Options("both", (), True, False, choices.max_delete, False, False, False, True), "eu", limits)


@pytest.mark.parametrize(
    ("calls", "replicated", "selected"),
    [
        ([{}], [], "a b tmp_1"),
        ([{"exclude": ["tmp_*"]}, {}], [], "a b"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("*",)}, {}], [], "a b"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_*",)}], [], ""),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_1",)}, {"exclude": ["tmp_*"]}, {}], [], "a b tmp_1"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_1",)}, {"exclude": ["tmp_1"]}, {}], [], "a b"),
        ([{}, {"exclude": ["a", "b"]}, {}], ["a"], "a tmp_1"),
        ([{}, {"exclude": ["a"]}], ["a"], "b tmp_1"),
        ([{"tables": ("a",)}, {}], [], "a"),
        ([{"tables": ("a",)}, {"exclude": ["b"]}, {"delete": True}], [], "a"),
        ([{"tables": ("a",)}, {"tables": ("tmp_*",)}, {}], [], "a tmp_1"),
        ([{"tables": ("a",)}, {"tables": ("*",)}, {}], [], "a b tmp_1"),
        ([{}, {"tables": ("a",)}, {}], [], "a b tmp_1"),
    ],
)
def test_tables_of_a_call(calls, replicated, selected):
    assert [*filter(permissions_after(*calls, replicated=replicated).selects, ["a", "b", "tmp_1"])] == selected.split()


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([{"delete": False}, {}], ("both", False, 100)),
        ([{"delete": False}, {"delete": True}, {}], ("both", True, 100)),
        ([{}, {"delete": False, "direction": "push"}, {}], ("both", True, 100)),
        ([{"direction": "push"}, {}, {}], ("push", True, 100)),
        ([{"direction": "push"}, {"direction": "pull"}, {}], ("both", True, 100)),
        ([{"direction": "push"}, {"direction": "both", "tables": ("b",)}, {}], ("push", True, 100)),
        ([{"direction": "push"}, {"direction": "both", "tables": ("a",)}, {}], ("both", True, 100)),
        ([{"direction": "push", "tables": ("b",)}, {"tables": ("a",)}], ("push", True, 100)),
        ([{"exclude": ["a"]}, {"tables": ("a",), "direction": "push"}, {"exclude": ["a"]}, {}], ("push", True, 100)),
        ([{"exclude": ["a"]}, {"tables": ("a",), "is_refill": True}, {}], ("push", True, 100)),
        ([{"max_delete": 0}, {}], ("both", True, 0)),
        ([{"max_delete": 0}, {"max_delete": 5000}], ("both", True, 5000)),
        ([{"max_delete": 0}, {"max_delete": 5000}, {}], ("both", True, 100)),
    ],
)
def test_options_of_a_table(calls, expected):
    options = permissions_after(*calls).of("a").options
    assert (options.direction, options.delete, options.limit) == expected


def test_jobs_that_take_turns_leave_the_limits_as_they_are():
    jobs = [{"exclude": ["big*"], "direction": "pull"}, {"tables": ("big",), "delete": False, "keys": {"big": ("id",)}}]
    assert permissions_after(*jobs).limits == permissions_after(*jobs, jobs[0]).limits == permissions_after(*jobs * 2).limits


def limits_shown(site):
    return {each["table"].rpartition("/")[2]: each["limits"] for each in Syncs(site.lake).tables()}


def has_secret(site):
    return bool(in_any_file(site.sites.path(site.host), {"secret-salary"}))


@pytest.mark.integration
@pytest.mark.data_loss
def test_pasted_call_and_prune_keep_the_limits_of_the_job(hosts, caplog):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SECRETS)
    assert eu.replicate(keys=KEYS, exclude="salaries", delete=False, erase_within="90d") == {"t": {"rows_sent": 3}}
    eu["t"].sql("DELETE FROM $t WHERE id = 0")
    with caplog.at_level(logging.WARNING):
        assert eu.replicate() == {} and not eu.problems
    assert sum("leaves out salaries and keeps --no-delete" in each for each in caplog.messages) == 1
    assert limits_shown(eu) == {"salaries": ["local"], "t": ["--no-delete"]} and not eu.failed_check()
    plan = eu.lake.apply(eu.sites.declared, prune=True)
    assert [each for each in plan.changes if each.of == "folder"] == [] == plan.rows["edits"]
    assert us.replicate() == {"t": {"rows_written": 3}} and not has_secret(eu) and not has_secret(us)


@pytest.mark.exhaustive
def test_exact_name_starts_an_excluded_table_and_later_ones_stay_local(hosts, capsys):
    eu, us = hosts
    eu["t"].create(ROWS), eu["tmp_1"].create(ROWS)
    eu.replicate(keys=KEYS | {"later": "id"}, exclude="sales.tmp_*"), us.replicate()
    eu["tmp_2"].create(SECRETS), eu["later"].create(ROWS)
    assert eu.replicate(tables="*") == {"later": {"rows_sent": 3}} and eu.replicate(tables="tmp_*") == {}
    assert {each["table"][-5:]: each["key"] for each in Syncs(eu.lake).tables()}["later"] == ["id"]
    assert eu.replicate(tables="tmp_1") == {"tmp_1": {"rows_sent": 3}}
    eu["tmp_1"].sql("INSERT INTO $t VALUES (9, 'new')")
    assert eu.replicate(exclude="tmp_*") == {} and eu.replicate() == {"tmp_1": {"rows_sent": 1}}
    settle(us, eu)
    assert us.contents().keys() == {"t", "tmp_1", "later"} and not has_secret(us)
    before = commits(eu.sites.path("eu"))
    assert (eu.replicate(), eu.replicate(verify=True, dry_run=True).keys()) == ({}, us.contents().keys())
    assert commits(eu.sites.path("eu")) == before and len(eu.lake.wait_for_tables(at_most="0s")) == 3
    assert cli.run(["tables", "--lake", str(eu.sites.path("eu"))]) == 0
    assert f"Local to this site: {eu.path}/tmp_2" in capsys.readouterr().err


@pytest.mark.exhaustive
def test_site_that_has_only_received_sends_nothing_until_it_is_told_to(hosts, mend):
    eu, us = hosts
    eu["t"].create(ROWS), us["own"].create(SECRETS)
    eu.replicate(keys=KEYS), us.replicate(direction="receive")
    us["t"].sql("UPDATE $t SET v = 'stray' WHERE id = 1")
    assert us.replicate() == {} and not has_secret(us)
    with pytest.raises(UsageError, match="A reseed sends"):
        us.replicate(tables="t", reseed=True)
    mend(us, "t", "has only ever received it", "--direction both")
    assert eu.replicate() == {"t": {"rows_written": 1}} and us.replicate() == {} and not has_secret(us)
    assert us.replicate(direction="both") == {"own": {"rows_sent": 1}}


@pytest.mark.exhaustive
def test_folder_of_the_job_is_kept_and_another_inherits_its_exclusions(hosts):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SECRETS)
    eu.replicate(keys=KEYS, exclude="salaries", folder="/europe/sales")
    eu["t"].sql("INSERT INTO $t VALUES (9, 'new')")
    assert eu.replicate() == {"t": {"rows_sent": 1}} and us.replicate(folder="/europe/sales") == {"t": {"rows_written": 4}}
    assert eu.replicate(folder="/other", keys=KEYS) == {"t": {"rows_sent": 4}} and not has_secret(eu)
    with pytest.raises(UsageError, match="Name one of them with --folder"):
        eu.replicate()


@pytest.mark.exhaustive
@pytest.mark.parametrize("event", ["rejoin", "forget", "move"])
def test_limits_outlast_the_health_of_the_schema(hosts, event):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SECRETS)
    eu.replicate(keys=KEYS, exclude="salaries", delete=False), settle(us, eu)
    eu["t"].sql("DELETE FROM $t WHERE id = 0")
    if event == "rejoin":
        rejoin(eu, keeps_tables=True)
    elif event == "forget":
        Syncs(eu.lake).forget(eu.status()["sales"]["sync"])
    else:
        eu.path = shutil.move(eu.path.parent, eu.path.parent.with_name("moved")) / "sales"
    settle(eu, us)
    assert not has_secret(eu) and not has_secret(us) and len(us["t"].rows()) == 3
    assert limits_shown(eu) == {"salaries": ["local"], "t": ["--no-delete"]}


@pytest.mark.exhaustive
@pytest.mark.parametrize("event", ["rejoin", "forget"])
def test_call_that_has_lost_its_folder_is_refused_instead_of_starting_another(hosts, paste, event):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SECRETS)
    eu.replicate(keys=KEYS, tables="t", folder="/europe"), us.replicate(folder="/europe"), eu.replicate()
    rejoin(eu, keeps_tables=True) if event == "rejoin" else Syncs(eu.lake).forget(eu.status()["europe"]["sync"])
    with pytest.raises(RefusedError, match="was replicated through /europe") as refusal:
        for _ in range(3):
            eu.replicate(), us.replicate(folder="/europe")
    paste(str(refusal.value), code=1 if event == "rejoin" else 0)
    for _ in range(3):
        us.replicate(folder="/europe"), eu.replicate()
    assert not eu.problems and "sales" not in eu.status()
    assert eu.replicate(folder="/mistyped").keys() == {"t"} and not has_secret(eu)


@pytest.mark.exhaustive
def test_excluded_table_is_not_sent_if_it_is_misspelled_or_renamed(hosts, mend):
    eu, _ = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SECRETS), eu["tmp_1"].create(ROWS)
    assert eu.replicate(keys=KEYS, exclude=["salarys", "tmp_*"]).keys() == {"t"} and eu.replicate() == {}
    mend(eu, "salaries", "the excluded name salarys resembles it", "--exclude salaries")
    for old, new in ("salaries", "payments"), ("payments", "archive"), ("tmp_1", "final"):
        shutil.move(eu.path / old, eu.path / new)
        assert eu.replicate().keys() == {new} & {"final"} and not eu.problems
    assert not has_secret(eu) and eu.replicate(tables="archive") == {"archive": {"rows_sent": 1}}


@pytest.mark.exhaustive
def test_file_neither_shows_nor_prunes_the_folders_of_replicate(hosts):
    """EU applies the file, and has the folders, but has made no call."""
    eu, us = hosts
    eu.lake.folder_create("eu", "/data", replicas=["eu", "us"]), eu.lake.folder_create("eu", "/mail", replicas=["eu"])
    eu.lake.run(flush=True), us["t"].create(ROWS)
    us.replicate(keys=KEYS, folder="/data/sales", erase_within=timedelta(days=90), exclude="x"), eu.lake.run(flush=True)
    assert export_declaration(eu.lake._context)["folders"].keys() == {"/data", "/mail"}
    plan = eu.lake.apply(eu.sites.declared, prune=True)
    assert {each.name: str(each.what) for each in plan.changes if each.of == "folder"} == {"/data": "stays", "/mail": "remove"}
    assert eu.replicate(folder="/data/sales") == {"t": {"rows_written": 3}} and us.replicate() == {}


EARLIER_CALLS = """
import json, os, sys
import pfspark
from pfspark import Lake

assert pfspark.__file__.startswith(os.getcwd())
for lake, schema, options in json.loads(sys.argv[1]):
    with Lake.open(lake) as opened:
        opened.replicate(schema, **options)
"""


@pytest.mark.exhaustive
def test_limits_of_an_earlier_release_are_kept(hosts, tmp_path):
    """Each schema of EU has had one kind of job."""
    eu, us = hosts
    jobs = {"excluding": {"exclude": "sal*"}, "selecting": {"tables": "t"}, "keeping": {"delete": False}, "open": {}}
    calls = []
    for name, options in jobs.items():
        eu.path, us.path = eu.path.with_name(name), us.path.with_name(name)
        eu["t"].create(ROWS)
        if name in ("excluding", "selecting"):
            eu["salaries"].create(SECRETS)
        calls += [
            (eu.sites.path("eu"), eu.path, options | {"keys": KEYS}),
            (us.sites.path("us"), us.path, {"direction": "receive", "max_delete": 500}),
        ]
    eu.lake.close(), us.lake.close(), eu.sites.lakes.clear(), (source := tmp_path / "earlier").mkdir()
    archive = subprocess.run(["git", "archive", "89cfa5dc", "pfspark", "conf"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=source, check=True)
    command = [sys.executable, "-P", "-c", EARLIER_CALLS, json.dumps(calls, default=str)]
    subprocess.run(command, env=environment(PYTHONPATH=str(source)), cwd=source, check=True)

    found = {}
    for name in jobs:
        eu.path, us.path = eu.path.with_name(name), us.path.with_name(name)
        eu["new"].create(ROWS), eu["t"].sql("DELETE FROM $t WHERE id = 0"), us["own"].create(SECRETS)
        found[name] = eu.replicate()
        us.replicate()
    whole = {"new": {"rows_sent": 3}, "t": {"deletions_sent": 1}}
    assert found == {"excluding": whole, "selecting": {"t": whole["t"]}, "keeping": {"new": whole["new"]}, "open": whole}
    assert not has_secret(eu) and not has_secret(us) and not eu.lake.apply(eu.sites.declared, prune=True).rows["edits"]


def test_grant_lists_its_options():
    assert Grant(direction="push", delete=False, max_delete=0).options == ["--direction receive", "--no-delete", "--max-delete 0"]
