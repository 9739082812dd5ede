"""Pulling messages, change rows and bodies from other lakes, and what happens when a peer or its data fails."""

from __future__ import annotations

import hashlib
import random
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow.compute as pc
import pytest

from pfspark.content.body_transfer import HASHES, copy_bodies
from pfspark.errors import DamageError, LakeError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.replication.execution import reporting_failures
from pfspark.replication.hosts.access import PeerError, read_peer
from pfspark.spark.data.conversion import rows_of, schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import PUSHED_KEYS, Evaluator
from pfspark.spark.scratch.spill import materialize_in_files
from pfspark.storage.remote.tables import open_peer
from pfspark.storage.rounds.ledger import FORMAT
from pfspark.storage.tables import Tables
from tests.support.hosts import START, THREE, TWO, Sites, declaration, named
from tests.support.lakes import assert_state_is_consistent, failed_checks, small_disk
from tests.support.peers import blocking, hidden, replace_body, unchanged

pytestmark = pytest.mark.integration

BACKFILL_TIMEOUT = timedelta(minutes=15)


@pytest.fixture(scope="module")
def refused(three_hosts_template, tmp_path_factory):
    """Paris has pulled three items in /Sales and one in /Legal. Then two bodies broke at Redmond, and Tokyo has pulled."""
    with three_hosts_template.copy(tmp_path_factory.mktemp("refused")) as sites:
        sites["redmond"].folder_create("PFS1", "/Legal", ["PFS1", "PFS2"], at=sites.now)
        sites.post("PFS1", "/Legal", "secret")
        sites.post("PFS1", "/Sales", "c", "damaged", "missing")
        sites.step("redmond", "paris")
        replace_body(sites["redmond"], b"damaged", b"dam4ged")
        replace_body(sites["redmond"], b"missing", None)
        sites.step("tokyo")
        yield sites


@pytest.fixture(scope="module")
def backfilled(refused, tmp_path_factory):
    """The same hosts once they have settled."""
    with refused.copy(tmp_path_factory.mktemp("backfilled")) as sites:
        sites.now += BACKFILL_TIMEOUT
        sites.settle()
        yield sites


@pytest.fixture(scope="module")
def unpulled_template(two_hosts_template, tmp_path_factory):
    with two_hosts_template.copy(tmp_path_factory.mktemp("unpulled")) as sites:
        sites.post("PFS1", "/Sales", "c")
        sites.step("redmond")
    return sites


@pytest.fixture
def unpulled(unpulled_template, tmp_path):
    """Redmond has sent the item "c", and Paris has not pulled it."""
    with unpulled_template.copy(tmp_path) as sites:
        yield sites


def column(lake, table, name):
    return sorted(lake._context.tables.snapshot().arrow(table)[name].drop_null().to_pylist())


def refusals(lake):
    receipts = lake._context.tables.snapshot().arrow("receipts", pc.field("outcome") == "refused")
    return sorted((row["store"], row["reason"]) for row in receipts.to_pylist())


def new_file(sites, host, table):
    return max((sites.path(host) / table).glob("*.parquet"), key=lambda file: file.stat().st_mtime_ns)


@pytest.mark.data_loss
def test_each_lake_holds_exactly_its_own_folders(backfilled):
    sales = ["c", "damaged", "missing", "old"]
    assert column(backfilled["paris"], "content", "body") == [name.encode() for name in (*sales, "secret")]
    assert column(backfilled["tokyo"], "content", "body") == [name.encode() for name in sales]
    assert column(backfilled["tokyo"], "changes", "name") == sales
    assert {*column(backfilled["tokyo"], "replicas", "store")} == {"PFS3"}
    with backfilled.unreachable("redmond", "paris"):
        assert backfilled.bodies("PFS3", "/Sales") == named(*sales)


def test_idle_hosts_commit_nothing(backfilled):
    before = {host: backfilled[host]._context.version() for host in THREE}
    assert [backfilled[host].round(backfilled.now).round for host in THREE] == [None] * 3
    assert {host: backfilled[host]._context.version() for host in THREE} == before


@pytest.mark.data_loss
def test_damaged_and_missing_bodies_are_refused(refused):
    assert refusals(refused["tokyo"]) == [("PFS3", "damaged_body"), ("PFS3", "missing_body")]
    assert refused.bodies("PFS3", "/Sales") == named("c", "old")
    assert [(each["applied"], each["missing"]) for each in refused["tokyo"].lines("state", folder="/Sales")] == [
        ("PFS1:1-2", "PFS1:3-4")
    ]


@pytest.mark.data_loss
def test_refused_bodies_are_backfilled_from_an_intact_copy(backfilled):
    assert backfilled.bodies("PFS3", "/Sales") == named("c", "damaged", "missing", "old")
    assert_state_is_consistent(backfilled["tokyo"])


@pytest.mark.exhaustive
def test_first_site_warns_once_that_the_second_does_not_exist(spark, tmp_path, caplog):
    """`replicate` flushes before and after its passes. A flush that the user asks for warns again."""
    hosts = {name: {"lake": str(tmp_path / name)} for name in ("eu", "us")}
    spark.range(1).write.format("delta").save(str(tmp_path / "sales" / "products"))
    with Lake.create(tmp_path / "eu", spark) as lake:
        lake.apply({"profile": "modern", "hosts": hosts}, host="eu")
        assert lake.replicate(tmp_path / "sales")["products"]["rows_sent"] == 1
        assert caplog.text.count("Host us is unreachable") == 1
        lake.run(flush=True)
        assert caplog.text.count("Host us is unreachable") == 2


def test_clock_of_a_host_moves_far_ahead_only_on_request(two_hosts, run):
    later = datetime.now(UTC) + timedelta(days=2)
    two_hosts.post("PFS1", "/Sales", "c")
    before = two_hosts["redmond"].status()["round"]
    two_hosts.stop("redmond")
    command = "run", "--lake", str(two_hosts.path("redmond"))
    for until in (later.isoformat(), f"{(later - START).days + 2}d"):
        run(*command, "--until", until, code=2, stderr="Pass --ahead")
    assert two_hosts["redmond"].status()["round"] == before
    two_hosts["redmond"].run(flush=True)
    two_hosts.stop("redmond")
    with Lake.open(two_hosts.path("redmond"), two_hosts.spark, ahead=True) as lake:
        lake.post("PFS1", "/Sales", b"", name="planned", at=later)
    run(*command, "--until-quiet", code=2, stderr="Pass --ahead")
    run(*command, "--until-quiet", "--ahead", stderr="ahead of system time")


@pytest.mark.data_loss
def test_unreachable_peer_is_a_warning_and_no_timeout_expires_meanwhile(two_hosts, caplog):
    sites = two_hosts
    sites.post("PFS1", "/Sales", "c")
    with sites.unreachable("paris"):
        assert sites["redmond"].run(until_quiet=True) == 1
        assert [message.split(" at ")[0] for message in caplog.messages] == ["Host paris is unreachable"]
    assert sites["redmond"].run(until_quiet=True) == 0  # the peers have not pulled yet
    assert open_reader(sites["redmond"]._context).at["main"] <= sites.now + timedelta(minutes=5)
    assert [(each["lag_rounds"], each["reachable"]) for each in sites["paris"].hosts() if each["host"] == "redmond"] == [
        (1, True)
    ]

    versions = sites["paris"]._context.tables.log.versions(["content", "rounds"])
    assert sites["paris"].round(sites.now + timedelta(minutes=5), dry_run=True).counts["changes"] == 1
    assert sites["paris"]._context.tables.log.versions(["content", "rounds"]) == versions
    sites.step("paris")
    assert sites.bodies("PFS2", "/Sales") == named("old", "c")
    # A new process finds nothing due in its own ledger, and must still pull.
    sites.post("PFS1", "/Sales", "d")
    sites.step("redmond")
    sites["paris"].close()
    with Lake.open(sites.path("paris"), sites.spark) as reopened:
        assert reopened.round(sites.now + timedelta(seconds=1)).counts["changes"] == 1


@pytest.mark.exhaustive
def test_peer_that_does_not_respond_times_out(two_hosts, caplog, monkeypatch):
    sites = two_hosts
    monkeypatch.setenv("PFSPARK_PEER_TIMEOUT", "3s")
    sites.post("PFS1", "/Sales", "c")
    with blocking(new_file(sites, "paris", "rounds")), Lake.open(sites.path("redmond"), sites.spark) as lake:
        assert lake.round(sites.now + timedelta(minutes=5)).counts["changes"] == 1
    assert any("Host paris is unreachable" in each and "did not respond within 3s" in each for each in caplog.messages)


@pytest.fixture(scope="module")
def irregular(two_hosts_template, tmp_path_factory):
    """Paris has run one round with four irregular inputs.

    Redmond lacks the body of a superseded version and the row of a change, and has sent a message from a store that Paris does
    not know. An external writer has submitted an edit of Redmond's store at Paris.
    """
    from deltalake import DeltaTable

    with two_hosts_template.copy(tmp_path_factory.mktemp("irregular")) as sites:
        sites.post("PFS1", "/Sales", "draft")
        sites["redmond"].modify("PFS1", "/Sales", "draft", b"final", at=sites.now + timedelta(seconds=1))
        sites.step("redmond")
        sites.post("PFS1", "/Sales", "rowless")
        sites.step("redmond")  # the other changes of its round would be refused too
        replace_body(sites["redmond"], b"draft", None)
        DeltaTable(sites.path("redmond") / "changes").delete("name = 'rowless'")
        sites["redmond"].store("PFS9", "redmond", host="redmond")
        sites.step("redmond")  # this round pins the version without the row
        foreign = {"org": "main", "edit_id": "x", "store": "PFS1", "at": sites.now, "action": "post", "folder": "PFS1:1"}
        sites["paris"]._context.tables.writer.append("edits", rows_of("edits", [foreign]))
        sites.step("paris")
        yield sites


@pytest.mark.data_loss
def test_superseded_version_needs_no_body_but_every_number_needs_its_row(irregular):
    assert [each for each in refusals(irregular["paris"]) if each[1] != "wrong_host"] == [("PFS2", "missing_change")]
    assert irregular.bodies("PFS2", "/Sales") == [("draft", b"final"), *named("old")]


def test_edit_and_message_of_a_store_at_the_wrong_host_are_refused(irregular):
    assert [store for store, reason in refusals(irregular["paris"]) if reason == "wrong_host"] == ["PFS1", "PFS2"]


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize("table", ["messages", "content"])
def test_unreadable_table_of_a_peer_does_not_fail_the_round(unpulled, table, caplog):
    sites, file = unpulled, new_file(unpulled, "redmond", table)
    intact = file.read_bytes()
    file.write_bytes(bytes(len(intact)))
    sites.post("PFS2", "/Sales", "local")
    sites.step("paris")
    assert sites.bodies("PFS2", "/Sales") == named("local", "old")
    assert any("redmond" in message and table in message for message in caplog.messages), caplog.messages
    assert refusals(sites["paris"]) == ([("PFS2", "damaged_body")] if table == "content" else [])
    file.write_bytes(intact)
    if table == "content":  # the message was consumed, so Paris requests the item
        sites.step("paris", "redmond", wait=BACKFILL_TIMEOUT)
    sites.step("paris")
    assert sites.bodies("PFS2", "/Sales") == named("c", "local", "old")


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_pull_runs_on_executors_without_the_cache_and_leaves_the_peer_unchanged(spark, tmp_path, monkeypatch):
    with Sites.create(spark, declaration(tmp_path, TWO, {"/Sales": ["PFS1", "PFS2"], "/Own": ["PFS1"]})) as sites:
        sites.post("PFS1", "/Sales", "a", "damaged")
        sites.post("PFS1", "/Own", "private")
        sites.post("PFS1", "/Sales", "b")
        sites.step("redmond")
        replace_body(sites["redmond"], b"damaged", b"x")
        with monkeypatch.context() as patch, unchanged(sites.path("redmond")):
            patch.setenv("PFSPARK_CACHE_ROWS", "0")
            sites.step("paris")
        assert column(sites["paris"], "content", "body") == [b"a", b"b"]
        assert refusals(sites["paris"]) == [("PFS2", "damaged_body")]


@pytest.mark.data_loss
def test_bulk_copy_takes_exactly_the_wanted_intact_bodies(spark, tmp_path, monkeypatch):
    def row(text, body=None, minute=1):
        at = None if minute is None else START + timedelta(minutes=minute)
        return {
            "hash": hashlib.sha256(text.encode()).hexdigest(),
            "body": (body or text).encode(),
            "size": len(body or text),
            "at": at,
        }

    good = [row(f"mail {index:04}") for index in range(PUSHED_KEYS + 1)]
    others = [row("earlier", minute=0), row("meanwhile"), row("undated", minute=None), row("undated", minute=9)]
    damaged, missing = row("damaged", "dam4ged"), row("missing")
    source = Tables.create(spark, tmp_path / "source")
    source.writer.append("content", rows_of("content", [*good, *others, damaged]))
    peer = open_peer(spark, source.where)
    monkeypatch.setenv("PFSPARK_CACHE_ROWS", "0")
    evaluator = Evaluator(spark)
    for name, failing in {"intact": [missing], "damaged": [missing, damaged]}.items():
        target = Tables.create(spark, tmp_path / name)
        failed = copy_bodies(evaluator, peer.snapshot(), target.snapshot(), Relation.of([*good, *failing], HASHES))
        assert sorted(evaluator.collect(failed)["hash"].to_pylist()) == sorted(each["hash"] for each in failing)
        assert sorted(target.driver.arrow("content")["body"].to_pylist()) == [each["body"] for each in good]


@pytest.mark.data_loss
def test_single_lake_becomes_a_host_and_fills_a_second_site(spark, tmp_path):
    declared = declaration(tmp_path, TWO, {"/Sales": ["PFS1", "PFS2"]})
    with Sites(spark, declared) as sites:
        sites.lakes["redmond"] = lake = Lake.create(sites.path("redmond"), spark)
        lake.apply(
            {"profile": "modern", "start": START, "stores": {"PFS1": {"site": "redmond"}}, "folders": {"/Sales": {}}}, at=START
        )
        sites.post("PFS1", "/Sales", "old")
        sites.step("redmond")
        lake.apply(declared, at=sites.now)
        sites.init("paris")
        for _ in range(12):
            if not sum(sites[host].run(until_quiet=True) for host in TWO):
                break
        else:
            raise AssertionError("the hosts never became quiet")
        assert sites.bodies("PFS2", "/Sales") == named("old")
        assert [sites[host].status()["converged"] for host in TWO] == [True, True]
        assert failed_checks(sites["paris"]) == set()


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_peer_that_stalls_during_a_copy_keeps_its_cursor(unpulled, caplog, monkeypatch):
    sites = unpulled
    with blocking(new_file(sites, "redmond", "content")), monkeypatch.context() as patch:
        patch.setenv("PFSPARK_PEER_TIMEOUT", "8s")
        sites.post("PFS2", "/Sales", "local")
        assert sites.step("paris") == 1
        sites.step("paris")
    first, second = (each for each in caplog.messages if "Host redmond is unreachable" in each)
    assert "made no progress for 8s" in first and "is still blocked" in second
    sites.step("paris")
    assert (sites.bodies("PFS2", "/Sales"), refusals(sites["paris"])) == (named("old", "c", "local"), [])


@pytest.mark.data_loss
def test_outdated_view_of_a_peer_refuses_nothing(unpulled, caplog):
    sites, content = unpulled, unpulled.path("redmond") / "content"
    for file in (max(content.glob("_delta_log/*.json")), new_file(sites, "redmond", "content")):
        with hidden(file):
            sites.step("paris")
        assert f"{file.name} is missing or incomplete" in caplog.messages[-1]
    sites.step("paris")
    assert (sites.bodies("PFS2", "/Sales"), refusals(sites["paris"])) == (named("old", "c"), [])


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_full_disk_during_a_pull_fails_the_round(two_hosts_template, tmp_path, caplog, as_shipped):
    with small_disk(tmp_path / "disk", 32 << 20) as disk, two_hosts_template.copy(disk) as sites:
        sites["redmond"].post("PFS1", "/Sales", random.Random(0).randbytes(2 << 20), name="large", at=sites.now)
        sites.step("redmond")
        (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free - (1 << 20)))
        with pytest.raises(LakeError, match=r"`content` in \S+/paris could not be written: No space left on device") as raised:
            sites.step("paris")
        assert raised.value.exit_code == 1 and not caplog.messages
        (disk / "filler").unlink()
        sites.step("paris")
        assert [name for name, body in sites.bodies("PFS2", "/Sales") if body] == ["large", "old"]


@pytest.mark.exhaustive
def test_failure_of_a_spark_job_is_attributed_to_the_lake_that_caused_it(two_hosts, tmp_path):
    sites = two_hosts
    runner = sites["paris"]._context.runner
    local, peer = runner.tables, runner.exchange.peers(runner.head())[0]

    def bodies_of(host):
        return sites.spark.read.schema(schema_of("content")).parquet(str(new_file(sites, host, "content")))

    local_bodies, peer_bodies = bodies_of("paris"), bodies_of("redmond")
    with small_disk(tmp_path / "scratch", 4096) as full, pytest.raises(LakeError, match=r"round failed: .*No space left"):
        (full / "filler").write_bytes(bytes(4096))
        with reporting_failures():
            read_peer(local, peer, lambda: materialize_in_files(peer_bodies, full))
    for host in ("paris", "redmond"):
        file = new_file(sites, host, "content")
        file.write_bytes(bytes(file.stat().st_size))
    with pytest.raises(PeerError, match=r"^file \S+/redmond/content/\S+ is missing or corrupt$"):
        read_peer(local, peer, lambda: local.writer.append("content", peer_bodies))
    with pytest.raises(DamageError, match=r"`content` in \S+/paris cannot be read"), reporting_failures():
        read_peer(local, peer, local_bodies.toArrow)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_host_that_cannot_read_a_peers_format_says_so_and_catches_up(two_hosts, caplog, monkeypatch):
    """Paris runs a version that predates the format of Redmond's lake."""
    sites = two_hosts

    def step_at_older_version():
        with monkeypatch.context() as patch:
            patch.setattr("pfspark.storage.tables.FORMAT", FORMAT)
            sites.step("paris")

    sites.post("PFS1", "/Sales", "c")
    sites.post("PFS2", "/Sales", "d")
    sites.step("redmond")
    # The upgrade comes last, because a newer release would write all later rows in its format too.
    monkeypatch.setattr("pfspark.storage.tables.FORMAT", FORMAT + 1)
    with sites["redmond"]._context.runner.exclusive() as (_, writer):
        writer.record(replace(writer.last, round=writer.last.round + 1, kind="maintained", format=FORMAT + 1))
    sites.stop("redmond")
    step_at_older_version()
    [warning] = caplog.messages
    assert warning.startswith("Host redmond is unreachable") and "Upgrade pfspark at this host" in warning
    sites.step("redmond")
    assert sites.bodies("PFS1", "/Sales") == named("old", "c", "d")
    assert sites.bodies("PFS2", "/Sales") == named("old", "d")
    sites.step("paris")
    assert sites.bodies("PFS2", "/Sales") == named("old", "c", "d")
