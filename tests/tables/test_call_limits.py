"""A call that is pasted beside a scheduled job, without the job's options, does no more than the job."""

import json
import shutil
import subprocess
import sys
from datetime import timedelta

import pytest

from pfspark import cli
from pfspark.errors import NotArrivedError, RefusedError, UsageError
from pfspark.lake.configuration.organizations import export_declaration
from pfspark.lake.syncs import Syncs
from pfspark.query.syncs.call_limits import CallLimits, Grant
from pfspark.sync.control.options import Options
from pfspark.sync.replicate.permissions import Choices, Permissions
from tests.support.failures import rejoin
from tests.support.lake_contents import in_any_file
from tests.support.processes import ROOT, environment
from tests.support.schemas import settle
from tests.support.table_sync import commits

ROWS = "SELECT int(id), 'old' AS v FROM range(0, 3, 1, 1)"
SECRETS = "SELECT 1 AS id, 'secret-salary' AS v"
SALARIES = "SELECT 1 AS id, 'secret-salary' AS salary"
KEYS = {"t": "id"}


def permissions_after(*calls, replicated=()):
    """Return the permissions of the last of some calls. The `replicated` tables have started with the first."""
    limits = CallLimits()
    for number, call in enumerate(calls):
        choices = Choices(**call | {"exclude": frozenset(call.get("exclude", ()))})
        options = Options("both", (), True, False, choices.max_delete, False, False, False, True)
        permissions = Permissions(choices, options, "eu").following(limits, replicated if number else ())
        limits = permissions.limits
    return permissions


@pytest.mark.parametrize(
    ("calls", "replicated", "selected"),
    [
        ([{}], [], "a b tmp_1"),
        ([{"exclude": ["tmp_*"]}, {}], [], "a b"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("*",)}, {}], [], "a b"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("t*",)}], [], ""),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_*",)}, {}], [], "a b tmp_1"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_1",)}, {}], [], "a b tmp_1"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_1",)}, {"exclude": ["tmp_*"]}, {}], [], "a b"),
        ([{"exclude": ["tmp_*"]}, {"tables": ("tmp_1",)}, {"exclude": ["tmp_1"]}, {}], [], "a b"),
        ([{}, {"exclude": ["a", "b"]}, {}], ["a"], "tmp_1"),
        ([{}, {"exclude": ["a", "b"]}, {"tables": ("a",)}, {}], ["a"], "a tmp_1"),
        ([{}, {"exclude": ["a*"]}, {"tables": ("a*",)}, {}], ["a"], "a b tmp_1"),
        ([{}, {"exclude": ["a*", "a"]}, {"tables": ("a*",)}, {}], ["a"], "b tmp_1"),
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
        ([{}, {"delete": False, "direction": "push"}, {}], ("push", False, 100)),
        ([{}, {"delete": False, "tables": ("a*",)}, {"tables": ("*a",)}, {}], ("both", False, 100)),
        ([{}, {"delete": False, "tables": ("a",)}, {"delete": True, "exclude": ["a"]}, {"tables": ("a",)}], ("both", False, 100)),
        ([{}, {"delete": False, "tables": ("a",)}, {"delete": True}, {}], ("both", True, 100)),
        ([{"direction": "push"}, {}, {}], ("push", True, 100)),
        ([{"direction": "push"}, {"direction": "pull"}, {}], ("pull", True, 100)),
        ([{"direction": "push"}, {"direction": "both", "tables": ("b",)}, {}], ("push", True, 100)),
        ([{"direction": "push"}, {"direction": "both", "tables": ("a",)}, {}], ("both", True, 100)),
        ([{"direction": "push", "tables": ("b",)}, {"tables": ("a",)}], ("push", True, 100)),
        ([{"exclude": ["a"]}, {"tables": ("a",), "direction": "push"}, {"exclude": ["a"]}, {}], ("push", True, 100)),
        ([{"exclude": ["a"]}, {"tables": ("a",), "is_refill": True}, {}], ("push", True, 100)),
        ([{}, {"max_delete": 0}, {}], ("both", True, 100)),
        ([{"max_delete": 0}, {}], ("both", True, 0)),
        ([{"max_delete": 0}, {"max_delete": 5000}], ("both", True, 5000)),
        ([{"max_delete": 0}, {"max_delete": 5000}, {}], ("both", True, 100)),
    ],
)
def test_options_of_a_table(calls, expected):
    options = permissions_after(*calls).of("a").options
    assert (options.direction, options.delete, options.limit) == expected


@pytest.mark.parametrize("job", [{}, {"exclude": ["b*"], "direction": "pull"}, {"tables": ("a", "b*"), "delete": False}])
def test_repeated_call_leaves_the_limits_as_they_are(job):
    once, twice = (permissions_after({}, *[job] * count, replicated=["a", "big"]).limits for count in (1, 2))
    assert once == twice


def limits_shown(site):
    return {each["table"].rpartition("/")[2]: each["limits"] for each in Syncs(site.lake).tables()}


def has_secret(site):
    return bool(in_any_file(site.sites.path(site.host), {"secret-salary"}))


@pytest.mark.integration
@pytest.mark.data_loss
def test_pasted_call_and_prune_keep_the_latest_limits(hosts):
    eu, us = hosts
    eu["t"].create(ROWS), eu["orders_1"].create(ROWS), eu["tmp_1"].create(SECRETS)
    assert eu.replicate(keys=KEYS, exclude="tmp_*", erase_within="90d").keys() == {"t", "orders_1"}
    assert eu.replicate(exclude=["tmp_*", "orders_*"], delete=False) == {} == eu.problems
    eu["t"].sql("DELETE FROM $t WHERE id = 0"), eu["orders_1"].sql(f"INSERT INTO $t {SECRETS}"), eu["orders_2"].create(SECRETS)
    assert eu.replicate() == {} and eu.problems.keys() == {"t", "orders_1", "orders_2"}
    assert "has had --no-delete" in eu.problems["t"] and "has had --exclude orders_*" in eu.failed_check()
    assert limits_shown(eu) == {
        "tmp_1": ["local"],
        "t": ["--no-delete"],
        "orders_1": ["--exclude orders_1"],
        "orders_2": ["local"],
    }
    plan = eu.lake.apply(eu.sites.declared, prune=True)
    assert [each for each in plan.changes if each.of == "folder"] == [] == plan.rows["edits"]
    assert us.replicate() == {"t": {"rows_written": 3}, "orders_1": {"rows_written": 3}}
    assert not has_secret(eu) and not has_secret(us)


@pytest.mark.exhaustive
def test_what_an_omitted_option_keeps_back_is_a_problem_until_it_is_passed_or_lifted(hosts, mend):
    eu, us = hosts
    eu["t"].create(ROWS), eu["orders_1"].create(ROWS), eu.replicate(keys=KEYS), us.replicate()
    (
        eu.replicate(exclude="orders_*"),
        eu["orders_2"].create(ROWS),
        eu.replicate(tables="t"),
        eu.replicate(),
        eu.replicate(tables="t"),
    )
    assert "orders_" in eu.failed_check()
    with pytest.raises(NotArrivedError, match="orders_2"):
        eu.lake.wait_for_tables(at_most="0s")
    eu.replicate(), mend(eu, "orders_2", "has had --exclude orders_*", "--table 'orders_*'")
    assert eu.replicate() == {} == eu.problems and not eu.failed_check()
    eu["t"].sql("DELETE FROM $t WHERE id = 0"), eu.replicate(), us["own"].create(ROWS)
    assert us.replicate(direction="send", exclude="own") == {} == us.problems
    assert us.replicate(exclude="own") == {} and us.problems.keys() == {"t", "orders_2"}
    (
        mend(us, "orders_2", "it was not created"),
        mend(us, "t", "1 waiting change, because an earlier call has had --direction send"),
    )
    assert len(us["t"].rows()) == 2 and len(us["orders_2"].rows()) == 3
    assert us.replicate(tables="own", direction="receive") == {} == us.problems
    us.replicate(), mend(us, "own", "it was not sent")
    assert us.replicate() == {} == us.problems and not us.failed_check() and eu.replicate().keys() == {"own"}


@pytest.mark.exhaustive
def test_exact_name_starts_an_excluded_table_and_later_ones_stay_local(hosts, capsys):
    eu, us = hosts
    eu["t"].create(ROWS), eu["tmp_1"].create(ROWS)
    eu.replicate(keys=KEYS | {"later": "id"}, exclude="sales.tmp_*"), us.replicate()
    eu["tmp_2"].create(SECRETS), eu["later"].create(ROWS)
    assert eu.replicate(tables="*") == {"later": {"rows_sent": 3}} and eu.problems.keys() == {"tmp_2"}
    assert {each["table"][-5:]: each["key"] for each in Syncs(eu.lake).tables()}["later"] == ["id"]
    assert eu.replicate(tables="tmp_1") == {"tmp_1": {"rows_sent": 3}}
    eu["tmp_1"].sql("INSERT INTO $t VALUES (9, 'new')")
    assert eu.replicate(exclude="tmp_*") == {} and eu.replicate(tables="tmp_1") == {"tmp_1": {"rows_sent": 1}}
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
    eu["t"].create(ROWS), eu["salaries"].create(SALARIES)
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
    eu["t"].create(ROWS), eu["salaries"].create(SALARIES)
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
def test_paused_table_stays_a_problem_after_its_sync_is_forgotten(hosts):
    eu, us = hosts
    eu["t"].create(ROWS), eu.replicate(keys=KEYS), us.replicate(), eu.replicate(exclude="t")
    Syncs(eu.lake).forget(eu.status()["t"]["sync"])
    assert eu.replicate() == {} and "has had --exclude t" in eu.problems["t"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("event", ["rejoin", "forget"])
def test_call_that_has_lost_its_folder_is_refused_instead_of_starting_another(hosts, paste, event):
    eu, us = hosts
    eu["t"].create(ROWS), eu["salaries"].create(SALARIES)
    eu.replicate(keys=KEYS, tables="t", folder="/europe"), us.replicate(folder="/europe"), eu.replicate()
    rejoin(eu, keeps_tables=True) if event == "rejoin" else Syncs(eu.lake).forget(eu.status()["europe"]["sync"])
    with pytest.raises(RefusedError, match="was replicated through /europe") as refusal:
        for _ in range(3):
            eu.replicate(), us.replicate(folder="/europe")
    paste(str(refusal.value), code=1 if event == "rejoin" else 0)
    for _ in range(3):
        us.replicate(folder="/europe"), eu.replicate()
    assert eu.problems.keys() == {"salaries"} and "sales" not in eu.status()
    assert eu.replicate(folder="/mistyped").keys() == {"t"} and not has_secret(eu)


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
            eu["salaries"].create(SALARIES)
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
