"""The last ledger row tells readers all that they need, whoever has written to the lake. No test here starts Spark."""

import random
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pfspark.replication.hosts.polling import ledger_digests
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.delta import delta_rs
from pfspark.storage.remote.tables import open_peer
from pfspark.storage.rounds import abandoned_rounds, cursors, ledger_scans
from pfspark.storage.rounds.ledger import LEDGER, LedgerRow, RestoredStore
from pfspark.storage.rounds.ledger_summary import LedgerSummary
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.tables import Tables

MONDAY = datetime(2026, 1, 5, tzinfo=UTC)
ROW = LedgerRow(round=900, kind="played", writer="w", began=MONDAY, ended=MONDAY, versions={}, cursors={"edits": 1})


def no_spark():
    raise AssertionError("Spark was started")


@pytest.fixture
def tables(tmp_path):
    return Tables.create(no_spark, f"file:{tmp_path}/lake")


def append(tables, number):
    tables.writer.append("replicas", rows_of("replicas", [{"org": "main"}], ["round"]), number)


def commit(tables, writer, **fields):
    """Commit a round that appends one row, and return its number."""
    append(tables, number := writer.last.round + 1)
    versions = {**writer.last.versions, "replicas": tables.log.version("replicas")}
    fields = {"kind": "played", "turns": {"main": MONDAY}, "restored": (), **fields}
    return writer.record(replace(writer.last, round=number, versions=versions, facts={"replicas": "digest"}, **fields)).round


def visible_rounds(snapshot):
    return sorted(snapshot.arrow("replicas")["round"].to_pylist())


@given(st.text(), st.frozensets(st.integers(1, 12)) | st.none())
def test_summary_survives_any_name(name, abandoned):
    restores = {7: (RestoredStore(name, "B/:%", 3), RestoredStore(name, "A", 3))}
    summary = LedgerSummary(900, "ab12", 5, MONDAY, {name: 899}, {name: MONDAY}, restores, abandoned)
    row = LedgerRow.read(summary.added_to(LedgerSummary(8, clocks={"earlier": MONDAY}).added_to(ROW)).to_dict())
    assert LedgerSummary.stored_in(row) == summary
    assert row.cursors["edits"] == 1 and not cursors.has_peers(row.cursors)


def test_consecutive_abandoned_rounds_share_an_entry():
    one, many = (LedgerSummary(900, abandoned=frozenset(range(2, end))).added_to(ROW) for end in (3, 800))
    assert len(many.cursors) == len(one.cursors)
    assert LedgerSummary.stored_in(replace(one, cursors={**one.cursors, "summary/abandoned/2": 2**60})).abandoned is None


@pytest.mark.integration
@pytest.mark.data_loss
def test_uncommitted_rows_stay_invisible_whenever_they_are_written(tables):
    """Writers are killed, wake up long after they were superseded, or are of a release that copies the summary unchanged."""
    rng, opened, committed, peer = random.Random(1), [], [], open_peer(no_spark, tables.location.address)
    for _ in range(24):
        with tables.writing() as writer, pytest.MonkeyPatch.context() as patch:
            if rng.random() < 0.25:
                patch.setattr(LedgerWriter, "_with_summary", lambda _, row: row)
            opened.append(writer.open().row.round)
            for _ in range(rng.randrange(3)):
                if rng.random() < 0.3:
                    append(tables, rng.choice(opened))
                if rng.random() < 0.3:
                    for name in ("replicas", LEDGER):
                        delta_rs.compact(tables.location.path / name)
                org, at = rng.choice("ab"), MONDAY + timedelta(hours=rng.randrange(99))
                restore = {"kind": "restored", "restored": (RestoredStore(org, "PFS1", 1),)} if rng.random() < 0.2 else {}
                committed.append(commit(tables, writer, turns={org: at}, **restore))
            if rng.random() < 0.3:
                append(tables, writer.last.round + 1)
        for snapshot in (tables.snapshot(), peer.snapshot(), tables.snapshot(rng.choice(opened + committed))):
            assert visible_rounds(snapshot) == [each for each in committed if each <= snapshot.row.round]
            assert replace(snapshot.summary, lake="", abandoned=None) == ledger_scans.summarize(tables, snapshot.row.round)
    assert tables.reader.count("replicas") > len(committed) + 5 and tables.snapshot().restores


def test_ordinary_rounds_and_polls_read_no_earlier_row(tables, monkeypatch):
    first = tables.snapshot().row.digest
    for module in (ledger_scans, abandoned_rounds):
        monkeypatch.setattr(module, "columns_on_driver", None)
    for _ in range(3):
        with tables.writing() as writer:
            writer.open()
            delta_rs.compact(tables.location.path / "replicas")
            earlier_files = delta_rs.paths(tables.location.path / LEDGER)
            commit(tables, writer)
    for file in earlier_files:
        file.write_bytes(b"unreadable")
    for snapshot in (
        Tables(no_spark, tables.location.address).snapshot(),
        open_peer(no_spark, tables.location.address).snapshot(),
    ):
        assert visible_rounds(snapshot) == [3, 5, 7] and snapshot.uncommitted_rounds == frozenset()
        assert ledger_digests(snapshot, [1]) == {1: first}
