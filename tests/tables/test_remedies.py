"""Each problem of `replicate` names its table, and ends with a command or a statement that ends it when it is pasted.

Each table is a case of its own, and the tables of a test share their calls.
"""

import json
import re
import shlex
import shutil
from dataclasses import replace

import pytest

from pfspark import cli
from pfspark.errors import RefusedError, UsageError
from pfspark.lake.syncs import Syncs
from pfspark.model.command_lines import split_remedies
from pfspark.query.state.readiness import Lag, Wait
from pfspark.query.syncs.call_limits import Grant
from pfspark.sync.control.options import Options
from pfspark.sync.table import table_pass
from pfspark.sync.table.delta import layouts, table_writes
from pfspark.sync.table.delta.write_errors import TableBusyError, TableChangedError
from pfspark.sync.table.planning import obstacles
from pfspark.sync.table.remedies import Commands, as_argument
from tests.support.schemas import assert_equal_without_problems, schemas, settle
from tests.support.table_sync import FEED, MAPPING
from tests.support.thresholds import at_any_size
from tests.tables.test_rebuilds import KEYED, LIMIT, copy_all, letters, numbered, warnings


def decide(listing, verdict):
    """Paste each command with a verdict that `syncs held` has printed on a line of its own."""
    commands = re.findall(rf"(?m)^  pfspark (syncs {verdict} .*)$", listing.err)
    assert commands and [cli.run(shlex.split(each)) for each in commands] == [0] * len(commands)


@pytest.mark.exhaustive
@at_any_size
def test_user_sees_the_tables_a_conflict_and_a_held_rebuild_and_pastes_the_remedies(hosts, run, mend, caplog, monkeypatch):
    eu, us = hosts
    eu["products"].create(numbered(0, 4)), eu["nightly"].create(numbered(0, 4), KEYED)
    eu.replicate(keys={"products": "idd"}, direction="send")
    mend(eu, "products", "no key column 'idd'")
    us.replicate(direction="receive")
    us["products"].sql("UPDATE $t SET v = 'us' WHERE id = 0"), us.replicate(direction="both")
    eu["products"].sql("UPDATE $t SET v = 'eu' WHERE id = 0", "DELETE FROM $t WHERE id = 3")
    eu.rebuild("nightly", numbered(0, 1), KEYED)
    eu.replicate(direction="both", **LIMIT)
    assert warnings(caplog) == []

    lake = "--lake", eu.lake._context.where
    listed = [json.loads(each) for each in run("tables", "--json", *lake).splitlines()]
    assert [(each["table"], each["key"], each["rows"], each["conflicts"], len(each["problems"])) for each in listed] == [
        (f"{eu.path}/nightly", ["id"], 4, 0, 1),
        (f"{eu.path}/products", ["id"], 3, 1, 0),
    ]
    monkeypatch.setenv("COLUMNS", "300")
    assert re.search(
        r"nightly +id +4 +0 +never +held *\n.*products +id +3 +none +1 +never *\n",
        run("tables", *lake, stderr="\n  pfspark syncs held --lake"),
    )
    [conflict] = (json.loads(each)["values"] for each in run("tables", *lake, "conflicts", "Products", "--json").splitlines())
    assert (conflict["id"], conflict["v"], conflict["_store"]) == (0, "us", "us")
    with pytest.raises(UsageError, match="Did you mean 'products'"):
        eu.lake.table_conflicts("product")

    decide(mend(eu, "nightly", "has lost 3 of 4 rows"), "approve")
    eu.replicate(**LIMIT), us.replicate()
    assert eu.contents() == us.contents() and not (eu.problems or us.problems)


@pytest.mark.exhaustive
def test_rows_that_a_copy_refuses(hosts, mend, paste):
    eu, us = hosts
    for name in "checked", "required", "frozen", "widened", "blocked", "doubled":
        eu[name].create("SELECT 0 AS id, nullif('old', '') AS v, 1 AS n", KEYED)
    us["required"].sql("CREATE TABLE $t (id INT, v STRING NOT NULL, n INT) USING delta")
    (
        eu["parted"].create(numbered(0, 1), KEYED),
        us["parted"].sql("CREATE TABLE $t (id INT, v STRING) USING delta PARTITIONED BY (v)"),
    )
    copy_all(eu, us)
    us["checked"].sql("ALTER TABLE $t ADD CONSTRAINT is_short CHECK (length(v) < 4)")
    us["frozen"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.appendOnly = true)"), us["blocked"].sql("UPDATE $t SET v = 'us'")
    for name, value in (
        ("checked", "'too long'"),
        ("required", "NULL"),
        ("frozen", "'new'"),
        ("blocked", "'eu'"),
        ("parted", "''"),
    ):
        eu[name].sql(f"UPDATE $t SET v = {value}")
    eu["widened"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.enableTypeWidening = true)", "ALTER TABLE $t ALTER n TYPE BIGINT")
    eu["doubled"].sql("INSERT INTO $t VALUES (1, 'a', 1), (1, 'b', 1)")
    eu.replicate(), us.replicate(direction="receive")

    mend(us, "checked", "violates the constraint is_short"), mend(us, "required", "v NOT NULL")
    mend(us, "frozen", "append-only"), mend(us, "widened", "has widened a type"), mend(us, "blocked", "does not send")
    eu["doubled"].sql("DELETE FROM $t WHERE v = 'b'"), mend(eu, "doubled", "null or not unique")
    eu["parted"].sql("UPDATE $t SET v = 'valid'"), eu.replicate(tables="parted"), mend(us, "parted", "partition value")
    assert_equal_without_problems(us, eu, direction="both")


@pytest.mark.exhaustive
def test_rebuilds_that_need_a_choice_and_a_damaged_table(hosts, mend, paste, caplog):
    eu, us = hosts
    shared = "kept", "discarded", "merged", "undone"
    for name in *shared, "damaged", "frozen":
        eu[name].create(numbered(0, 2), KEYED)
    eu["undone"].sql(MAPPING)
    copy_all(eu, us)
    for name in shared:
        us[name].sql("INSERT INTO $t VALUES (5, 'us')")
    us["frozen"].sql("ALTER TABLE $t SET TBLPROPERTIES (delta.appendOnly = true)")
    us.replicate(), eu.replicate()
    for name in shared[:3]:
        eu.rebuild(name, numbered(0, 3, "rebuilt"), KEYED)
    eu["undone"].sql("ALTER TABLE $t RENAME COLUMN v TO w"), eu.rebuild("frozen", "SELECT 1 AS id", KEYED)
    eu.replicate()
    for name, flag in zip(shared, ("--reseed", "--refill", "--reset"), strict=False):
        mend(eu, name, "was dropped and created again", flag)
    [[*discarded]] = paste(next(each for each in warnings(caplog) if each.startswith("Refilled")))
    assert sorted(discarded) == [(id, "rebuilt") for id in range(3)]
    mend(eu, "undone", "was dropped or renamed", "RESTORE")
    us.replicate(delete=False, tables="kept"), mend(us, "kept", "does not receive deletions")
    us.replicate(tables="frozen"), mend(us, "frozen", "append-only")

    us["damaged"].alter_file("v", "bad"), us.replicate(tables="damaged", verify=True)
    mend(us, "damaged", "differs from the replicated rows", "--refill"), mend(us, "damaged", "id=0", "--verify")
    assert_equal_without_problems(us, eu)


@pytest.mark.exhaustive
def test_held_changes_and_drops(hosts, mend, paste, caplog):
    eu, us = hosts
    for name in "emptied", "dropped", "refilled", "replaced", "invalid":
        eu[name].create(numbered(0, 4), KEYED)
    copy_all(eu, us)
    eu["emptied"].sql("DELETE FROM $t WHERE id > 0"), eu.drop("dropped"), eu.drop("refilled")
    eu.rebuild("replaced", "SELECT 1 AS id", KEYED), us["replaced"].sql("INSERT INTO $t VALUES (9, 'us')")
    eu["invalid"].sql(f"INSERT INTO $t {numbered(0, 4, 'again')}")
    eu.replicate(tables="invalid", reseed=True, **LIMIT), eu["invalid"].sql("DELETE FROM $t WHERE v = 'again'")
    mend(eu, "invalid", "was not reseeded")
    eu.replicate(tables="refilled", delete=False), mend(eu, "refilled", "was dropped")
    eu.replicate(tables=["emptied", "dropped", "replaced"], max_delete=2)
    assert "3 deletions held" in eu.problems["emptied"] and "was dropped" in eu.problems["dropped"]
    decide(mend(eu, "replaced", "has lost 3 of 4 rows"), "approve")
    eu.replicate(tables="replaced", **LIMIT), us.replicate()
    decide(mend(us, "replaced", "waits for a decision"), "approve")
    decide(mend(us, "emptied", "site eu holds 3 deletions back"), "approve")
    eu.replicate(**LIMIT), us.replicate()
    assert "site eu has dropped the table" in warnings(caplog)[-1]
    paste(warnings(caplog)[-1])
    assert_equal_without_problems(us, eu)
    assert eu.contents().keys() == {"emptied", "dropped", "refilled", "replaced", "invalid"}


@pytest.mark.exhaustive
def test_tables_that_get_no_pass(hosts, mend, paste, caplog, tmp_path):
    eu, us = hosts
    eu["first"].create(letters("a")), us["first"].create(letters("a")), eu["other"].create("SELECT 1 AS id, 1 AS a", KEYED)
    us["other"].create("SELECT 1 AS id, 2 AS b", KEYED), eu["Twice"].create(letters("a")), eu["twice"].create(letters("a"))
    eu["declared"].create(letters("a"), FEED | {"pfspark.key": "number"}), (eu.path / "notes").mkdir()
    eu.replicate(keys={"first": "missing", "absent": "id"}, exclude="tmp_*")
    assert [bool(paste(each).out) for each in warnings(caplog)] == [True] * 3
    assert "letter case" in paste(warnings(caplog)[0]).err
    us.replicate()
    mend(us, "first", "waits for the rows of site eu"), mend(us, "other", "does not match the replicated table", "--refill")
    mend(eu, "first", "no key column 'missing'"), mend(eu, "declared", "no key column 'number'")
    eu.drop("Twice"), eu["new"].create(letters("a")), eu["tmp_secret"].create(letters("a"))
    mend(eu, "twice", "letter case")
    assert "tmp_secret" not in eu.status()
    eu.drop("tmp_secret")
    paste(next(each for each in warnings(caplog) if f"{eu.path}/new" in each and "no key" in each))
    eu["unverified"].create(letters("a")), eu.replicate(tables="unverified", verify=True)
    early = eu.problems["unverified"]
    eu.replicate(tables="unverified")
    assert "not replicated yet" in early and "checksum" in paste(early).out
    assert_equal_without_problems(eu, us)

    twin = shutil.copytree(eu.path / "first", tmp_path / "dev" / "sales" / "first").parent
    with pytest.raises(RefusedError, match="has the same name as") as refusal:
        eu.lake.replicate(twin)
    paste(str(refusal.value), "--folder /sales_2 ")
    us.path = us.path.parent.rename(tmp_path / "moved") / "sales"
    us.replicate(tables="first", verify=True)
    early = us.problems["first"]
    us.replicate()
    assert "has moved" in early and "checksum" in paste(early).out
    shutil.rmtree(us.path), us.replicate(tables="first"), mend(us, "first", "does not exist")
    assert us["first"].rows() == eu["first"].rows()


@pytest.mark.integration
@pytest.mark.data_loss
def test_pasted_key_that_is_not_unique_replaces_no_table(hosts, caplog, capsys):
    """The suggested column is no longer unique. The table `events` has a key property, which the user has overruled."""
    eu, us = hosts
    eu["lines"].create("SELECT 1 AS id, explode(array(1, 2)) AS line"), eu["events"].create(numbered(0, 1), KEYED)
    eu.replicate(keys={"events": False}), us.replicate()
    [(_, command)] = split_remedies(warnings(caplog)[0])
    eu["lines"].sql("INSERT INTO $t VALUES (2, 1), (2, 2)")
    assert cli.run(shlex.split(command)[1:]) == 1 and "4 of its 4 rows is null or not unique" in capsys.readouterr().err
    assert us.replicate() == {} and us["lines"].rows() == [(1, 1), (1, 2)]
    assert [each["key"] for each in Syncs(us.lake).tables()] == [[], []]


@pytest.mark.exhaustive
def test_passes_that_other_processes_disturb(hosts, mend, monkeypatch):
    eu, us = hosts
    for name in "raced", "busy", "locked", "unreadable":
        eu[name].create(numbered(0, 1), KEYED)
    eu["plain"].create(numbered(0, 1), KEYED)
    with monkeypatch.context() as patch:
        read_layout = layouts.read_layout
        unknown = {"properties": {"delta.targetFileSize": "1gb"}}
        patch.setattr(
            layouts,
            "read_layout",
            lambda table: read_layout(table).model_copy(update=unknown if "plain" in table.name.sql else {}),
        )
        eu.replicate(), us.replicate()
    mend(us, "plain", "was created without")
    for name in "raced", "busy", "locked", "unreadable":
        eu[name].sql("UPDATE $t SET v = 'new'")
    eu.replicate()
    [file] = us["unreadable"].path.glob("*.parquet")

    def failing_merge(table, writes, merge=table_writes.merge):
        if errors := [
            error for name, error in (("raced", TableChangedError), ("busy", TableBusyError)) if name in table.name.sql
        ]:
            raise errors[0]
        merge(table, writes)

    lock = us.lake._context.tables.sidecars.sync_lock(f"`delta`.`file:{us.path}/locked`")
    with monkeypatch.context() as patch, lock:
        patch.setattr(table_writes, "merge", failing_merge), patch.setattr(table_pass, "ATTEMPTS", 1)
        away = file.rename(file.with_suffix(".away"))
        us.replicate()
        away.rename(file)
    mend(us, "raced", "keep changing the same rows"), mend(us, "busy", "aborts every MERGE")
    mend(us, "locked", "another sync of it is running"), mend(us, "unreadable", "cannot be replicated")
    assert_equal_without_problems(us, eu)


@pytest.mark.exhaustive
def test_sites_that_have_not_caught_up_wait(spark, tmp_path, mend, monkeypatch):
    with schemas(spark, tmp_path, "eu", "us", backfill_timeouts_remote=["1s", "1h", "1h"]) as (eu, us):
        eu["waiting"].create(numbered(0, 2), KEYED)
        copy_all(eu, us)
        us.sites.destroy("us"), us.sites.init("us", rejoin=True)
        us.replicate()
        problems = us.problems
        settle(eu, us)
        us.problems = problems
        mend(us, "waiting", "until this site has caught up")

        eu["impatient"].create(numbered(0, 2), KEYED), us["impatient"].create(numbered(2, 4), KEYED), eu.replicate()
        with monkeypatch.context() as patch:
            unheard = Wait(Lag.UNHEARD, ("eu",))
            patch.setattr(obstacles, "waits", lambda _lookup, _org, _store, folders, _: dict.fromkeys(folders, unheard))
            us.replicate(), mend(us, "impatient", "the first pass waits")
        assert_equal_without_problems(eu, us)


def test_commands_repeat_the_options_of_the_call_and_quote_names():
    options = Options("receive", (), False, False, 5, False, False, False, True, verify=True)
    commands = Commands(("replicate", "/my data"), "main.lake", options, "it's*", ("a", "b"))
    arguments = ["replicate", "/my data", "--table", "it's[*]", "--key", "it's*=a,b"]

    def words(remedy):
        [(_, command)] = split_remedies(f"{remedy}.")
        return shlex.split(command)[1:]

    limits = ["--direction", "receive", "--no-delete", "--max-delete", "5"]
    assert words(commands.retry()) == [*arguments, *limits, "--verify", "--lake", "main.lake"]
    assert words(commands.reseed()) == [*arguments, *limits[2:], "--reseed", "--lake", "main.lake"]
    only_rows = Grant(direction="pull", delete=False)
    of_sync = replace(commands, call=("sync", "t"), table=None, key=(), usual=only_rows, default=only_rows)
    single = of_sync.with_direction("both").receiving(delete=True)
    assert words(single.repeat()) == [
        "sync",
        "t",
        "--no-key",
        "--direction",
        "both",
        "--delete",
        "--max-delete",
        "5",
        "--lake",
        "main.lake",
    ]
    assert words(replace(commands, key=()).repeat())[2:6] == ["--table", "it's[*]", "--no-key", "it's*"]
    assert as_argument("sales", None, ("eu", "sales")) == "eu.sales" and as_argument("a", None, ("e u", "a")) == "`e u`.`a`"


def test_commands_beside_a_watch_are_those_that_its_lock_allows():
    commands = Commands(("replicate", "s"), "lake", Options("both", (), True, False, None, False, False, True, True), "t", ("a",))
    assert commands.retry() == "wait for the watch. To see the result, run `pfspark tables --lake lake`"
    assert commands.reseed() == "run `pfspark replicate s --table t --reseed --lake lake`"
    stopped = "stop the watch and run `pfspark replicate s --table t --key "
    assert commands.with_key(("b",)).reseed() == f"{stopped}t=b --reseed --lake lake`"
    assert commands.repeat("--no-wait") == f"{stopped}t=a --no-wait --lake lake`"


def test_site_that_is_no_writer_is_offered_no_command_that_sends():
    options = Options("receive", (), True, False, None, False, False, False, True)
    commands = Commands(("replicate", "s"), "lake", options, "t", is_writer=False)
    sending = commands.reseed(), commands.sending_all().repeat(), commands.with_direction("send").repeat()
    assert {command for each in sending for _, command in split_remedies(each)} == {"pfspark show --lake lake"}
    refill = "pfspark replicate s --table t --direction receive --refill --lake lake"
    assert [command for _, command in split_remedies(commands.choices())] == [refill, "pfspark show --lake lake"]
    assert "--reseed" not in commands.reseed_there() and "--reset" in commands.repeat("--reset")
