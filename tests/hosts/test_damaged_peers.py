"""A flipped bit in a peer's files is harmless or refused, whichever engine wrote them and whichever reads them."""

from __future__ import annotations

import logging
import random
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from pfspark.errors import LakeError
from pfspark.lake import Lake
from pfspark.replication.directory import DIRECTORY
from pfspark.replication.hosts.exchange import Exchange
from pfspark.replication.hosts.verification import CNSET_TABLES, require_intact, table_damage
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.session import open_session
from pfspark.storage.backends.peer import followed_lake
from pfspark.storage.delta import delta_rs
from pfspark.storage.delta.delta_log import commit_name, latest_version
from pfspark.storage.remote import tables as remote_tables
from tests.support.connect_story import logged
from tests.support.golden_lakes import golden_lake
from tests.support.hosts import TWO, named
from tests.support.lakes import GOLDEN_LAKES, registered
from tests.support.peers import hidden
from tests.support.processes import ROOT, python

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]

PULLED = ("rounds", "messages", "changes", "content")


def newest_file(table):
    return max(delta_rs.paths(table), key=lambda file: file.stat().st_mtime_ns)


def flip(content, rng):
    (changed := bytearray(content))[rng.randrange(len(content))] ^= 1 << rng.randrange(8)
    return bytes(changed)


def silent_flip(content, rng, columns=None):
    """Flip a bit with which a Parquet file still decodes, but to other rows."""

    def decoded(data):
        return pq.ParquetFile(pa.BufferReader(data), pre_buffer=False).read(columns, use_threads=False)

    intact, footer = decoded(content), int.from_bytes(content[-8:-4], "little") + 8
    while True:
        with suppress(OSError, pa.ArrowException):
            if decoded(changed := flip(content[:-footer], rng) + content[-footer:]) != intact:
                return changed


@contextmanager
def damaged(file, change, *args):
    file.with_name(f".{file.name}.crc").unlink(missing_ok=True)  # only Hadoop's local file system has these
    file.write_bytes(change(intact := file.read_bytes(), *args))
    try:
        yield
    finally:
        file.write_bytes(intact)


def pull(lake, now, exchange=None):
    """Return what a round would take from the peer, and whether its receipts would show a refusal."""
    head, exchange = lake._context.runner.head(), exchange or Exchange(lake._context.tables)
    incoming = exchange.pull(head, head.state.copy(), exchange.peers(head), {"main": now}, dry_run=True)
    changes, messages = (head.state.evaluator.collect(each).to_pylist() for each in (incoming.changes, incoming.messages))
    delivered = [each for each in messages if not any(to["lost"] for to in each["recipients"])]
    numbers = [
        (part["origin"], cn)
        for each in delivered
        for part in each.pop("carries")
        for cn in range(part["cn_min"], part["cn_max"] + 1)
    ]
    cursors = [(peer.position, peer.snapshot.row) for peer in incoming.peers if peer.has_unread]
    return {*map(repr, (*changes, *delivered, *numbers, *cursors))}, len(delivered) < len(messages)


def test_damaged_ledger_message_or_change_is_refused_until_the_file_is_back(two_hosts, caplog, monkeypatch):
    monkeypatch.setattr(followed_lake, "REREAD_INTERVAL_S", 0)
    two_hosts.post("PFS1", "/Sales", "c")
    two_hosts.step("redmond")
    paris, now, rng = two_hosts["paris"], two_hosts.now, random.Random(0)
    exchange, results = Exchange(paris._context.tables), []
    for table, column in {"rounds": "cursors", "messages": "status", "changes": "name"}.items():
        with damaged(newest_file(two_hosts.path("redmond") / table), silent_flip, rng, [column]):
            results.append(pull(paris, now, exchange)[0])
        assert "Run `pfspark audit` there" in caplog.text, table
        caplog.clear()
    intact, _ = pull(paris, now, exchange)
    assert all(each < intact for each in results) and not caplog.messages


def check_flips(lake, peer, now, random_flips):
    """In each table, flip a bit that changes a value, and some anywhere in a data file and in a commit."""
    rng, outcomes = random.Random(0), Counter()
    with logged("pfspark.replication.hosts", logging.WARNING) as warnings:
        intact, has_refusal = pull(lake, now)
    assert any("'name': 'c'" in each for each in intact) and not has_refusal and not warnings, warnings
    for table in (*PULLED, *DIRECTORY):
        file, commit = newest_file(peer / table), peer / table / commit_name(latest_version(peer / table))
        for target, change in [(file, silent_flip), *random_flips * [(file, silent_flip), (file, flip), (commit, flip)]]:
            with damaged(target, change, rng), logged("pfspark.replication.hosts", logging.WARNING) as warnings:
                taken, has_refusal = pull(lake, now)
            assert taken <= intact, target
            # A round whose commit is unreadable looks unfinished, and the cursor stays before it.
            assert taken == intact or has_refusal or warnings or (table == "rounds" and not taken), target
            outcomes[table, "harmless" if taken == intact else "refused"] += 1
    print(outcomes)
    assert all(outcomes[table, "refused"] for table in ("rounds", "messages", "changes"))


def check_flips_as_client(root, now):
    with Lake.open(Path(root, "paris"), spark := open_session()) as lake:
        check_flips(lake, Path(root, "redmond"), datetime.fromisoformat(now), random_flips=0)
    spark.stop()


@pytest.mark.exhaustive
@pytest.mark.parametrize(("writer", "reader"), [("delta-rs", "driver"), ("spark", "driver"), ("delta-rs", "connect")])
def test_every_flipped_bit_is_harmless_or_refused(two_hosts, spark, request, writer, reader):
    sites, peer = two_hosts, two_hosts.path("redmond")
    with ExitStack() as stack:
        for host in TWO:
            sites[host].apply({"links": [{"sites": [*TWO], "cost": 10}]})
        if (writer, reader) != ("delta-rs", "driver"):
            schema = stack.enter_context(registered(spark, peer, "spark_catalog.flipped"))
        if writer == "spark":
            sites.stop("redmond")
            sites.lakes["redmond"] = Lake.open(schema, spark)
        sites.post("PFS1", "/Sales", "c")
        sites.step("redmond")
        sites.stop("redmond")
        if reader == "driver":
            check_flips(sites["paris"], peer, sites.now, random_flips=2)
        else:
            sites["paris"].apply({"hosts": sites.declared["hosts"] | {"redmond": {"lake": schema}}})
            script = "import sys; from tests.hosts.test_damaged_peers import check_flips_as_client as run; run(*sys.argv[1:])"
            done = python(script, str(peer.parent), str(sites.now), cwd=ROOT, SPARK_REMOTE=request.getfixturevalue("service"))
            assert done.returncode == 0, done.stderr


@pytest.mark.exhaustive
def test_compacted_damage_holds_up_nothing_and_is_backfilled_from_another_peer(three_hosts_template, tmp_path, caplog):
    with three_hosts_template.copy(tmp_path) as sites:
        for table in ("messages", "changes"):
            sites.post("PFS1", "/Sales", table)
            sites.step("redmond", "paris")
            file = newest_file(sites.path("redmond") / table)
            file.write_bytes(silent_flip(file.read_bytes(), random.Random(0), ["bytes" if table == "messages" else "size"]))
            DeltaTable(file.parent).optimize.compact()
        sites.post("PFS1", "/Sales", "later")
        sites.step()
        assert sites.bodies("PFS3", "/Sales") == named("old", "later")
        assert [each.split(" from ")[0] for each in caplog.messages] == ["Refusing messages", "Refusing changes"]
        sites.step("tokyo", "redmond", "tokyo", wait=timedelta(minutes=15))  # Paris answers no request
        assert sites.bodies("PFS3", "/Sales") == named("old", "messages", "changes", "later")


@pytest.mark.exhaustive
def test_damaged_history_is_neither_a_rollback_nor_a_confirmed_copy(two_hosts, spark):
    def poll():
        return Exchange(two_hosts["paris"]._context.tables).peers(two_hosts["paris"]._context.runner.head())[0]

    def damaged_digest(round):
        [file] = (each for each in delta_rs.paths(peer / "rounds") if pq.read_table(each)["round"].to_pylist() == [round])
        return damaged(file, silent_flip, rng, ["digest"])

    peer, rng = two_hosts.path("redmond"), random.Random(0)
    for name in "cd":  # so that the check of the last row does not cover the row under the cursor
        two_hosts.post("PFS1", "/Sales", name)
        two_hosts.step("redmond")
    intact = poll()
    with hidden(peer / "rounds" / commit_name(2)):
        assert f"{commit_name(2)} is missing" in poll().error
    with damaged_digest(intact.record.cursor.round):
        assert f"damaged at round {intact.record.cursor.round}. Run `pfspark audit` there" in poll().error
    with damaged_digest(1):  # the last row has a copy of this digest, which identifies the lake
        assert ((found := poll()).error, found.position, found.unread_after) == (None, intact.position, intact.unread_after)
    for table in CNSET_TABLES:
        with damaged(newest_file(peer / table), silent_flip, rng), pytest.raises(LakeError, match=table):
            require_intact(Evaluator(spark), remote_tables.open_peer(spark, str(peer)).snapshot(), [table])


@pytest.mark.exhaustive
@pytest.mark.parametrize("format", GOLDEN_LAKES)
def test_rows_of_each_format_are_verified(spark, tmp_path, format):
    def damage(table):
        return table_damage(Evaluator(spark), remote_tables.open_peer(spark, str(path)).snapshot(), table)

    path = golden_lake(format, tmp_path)
    assert [damage(table) for table in ("changes", "messages", "state")] == [None] * 3
    with damaged(newest_file(path / "changes"), silent_flip, random.Random(0), ["size"]):
        assert bool(damage("changes")) == (format > 1)  # format 1 has no digests
