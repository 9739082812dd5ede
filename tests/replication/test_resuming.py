"""A runner that takes the writer role again claims a round number only if another's rows could be under the next one."""

import pytest

from pfspark.lake import Lake
from tests.support.lakes import DAY, SimulatedCrash, assert_state_is_consistent, failed_checks
from tests.support.shortcuts import without_shortcuts

pytestmark = [pytest.mark.integration, pytest.mark.data_loss]


def ledger_kinds(lake):
    return [row.kind for row in lake._context.tables.snapshot().rounds()]


def test_claim_is_left_out_only_if_nothing_was_written_since(copy_one_round_lake, spark):
    path, crashes, minutes = copy_one_round_lake("lake"), [], iter(range(10, 60, 5))

    def hook(point):
        if point in crashes:
            raise SimulatedCrash

    def new_kinds(lake, name=None):
        """Run a round that ingests any post, give up the writer role, and return the kinds of the new ledger rows."""
        before, now = len(ledger_kinds(lake)), f"{DAY}00:{next(minutes)}:00Z"
        if name:
            lake.post("PFS1", "/Sales", b"", name, at=now)
        lake.round(now)
        lake._context.runner.release_writer()
        return ledger_kinds(lake)[before:]

    with Lake.open(path, spark, hook=hook) as lake, Lake.open(path, spark) as other:
        assert [new_kinds(lake, "a"), new_kinds(lake, "b")] == [["opened", "played"], ["played"]]
        assert [new_kinds(other, "c"), new_kinds(lake, "d")] == [["opened", "played"]] * 2
        runner = lake._context.runner
        remembered = runner._left_at
        crashes.append("before rounds")
        with without_shortcuts(), pytest.raises(SimulatedCrash):
            new_kinds(lake, "e")
        crashes.clear()
        runner._left_at = remembered  # as if the process were restored from a snapshot of its virtual machine
        with without_shortcuts():
            assert new_kinds(lake) == ["opened", "played"]
        assert lake.sql("SELECT * FROM changes WHERE action = 'post'").count() == 6
        assert sorted(row["name"] for row in lake.items("PFS1").collect()) == [*"abcde", "first"]
        assert_state_is_consistent(lake)
        assert not failed_checks(lake)
