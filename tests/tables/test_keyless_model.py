"""Random statements on a table without a key at three hosts, amid races, kills and lost messages, against a plain multiset.

Whether two sites delete the same row depends on what each has seen. To keep the expected rows exact, each value has one of three
roles between two rests: all sites insert it, one site changes its number freely, or all delete some of it before any pass.
"""

import itertools
import random
from collections import Counter
from contextlib import ExitStack, suppress
from datetime import UTC, datetime

import pytest

from pfspark.lake.record_queries import status_records
from tests.support.hosts import THREE, Sites, declaration
from tests.support.shortcuts import without_shortcuts
from tests.support.spark_calls import before_each_call
from tests.support.syncs import Killed, killing
from tests.support.table_sync import FOLDER, Copy

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

VALUES, FIRST_COUNT, PERIODS, TURNS = "abcdef", 3, 2, 2


def multiset(copy):
    return Counter(v for (v,) in copy.rows("v"))


def query(rows):
    return f"SELECT /*+ COALESCE(1) */ explode(CAST(array({', '.join(map(repr, rows.elements()))}) AS ARRAY<STRING>)) AS v"


class Story:
    def __init__(self, rng, copies):
        self.rng, self.copies, self.expected = rng, copies, Counter(VALUES * FIRST_COUNT)
        self.shared, self.owned, self.faults = [], {}, Counter()

    def set_count(self, copy, value, count):
        copy.sql(f"INSERT INTO $t REPLACE WHERE v = '{value}' {query(Counter({value: count}))}")

    def start_period(self):
        contested, *others = self.rng.sample(VALUES, len(VALUES))
        self.owned, self.shared = dict(zip(self.copies, others, strict=False)), others[len(self.copies) :]
        before = self.expected[contested]
        counts = [self.rng.randint(before // 3, before) for _ in self.copies]
        for copy, count in zip(self.copies, counts, strict=True):
            self.set_count(copy, contested, count)
        self.expected[contested] = min(counts)

    def commit(self, copy):
        if self.rng.random() < 0.6:
            rows = Counter(self.rng.choices([*self.shared, self.owned[copy]], k=3))
            copy.sql(f"INSERT INTO $t {query(rows)}")
            self.expected += rows
        else:
            self.expected[self.owned[copy]] = count = self.rng.randrange(5)
            self.set_count(copy, self.owned[copy], count)

    def sync(self, copy, fault):
        calls, racing_call = itertools.count(), self.rng.randrange(1, 10)

        def race(*_):
            if next(calls) == racing_call:
                self.faults["race"] += 1
                self.commit(copy)

        with ExitStack() as stack:
            if fault == "race":
                stack.enter_context(before_each_call(race))
            elif fault == "kill":
                stack.enter_context(without_shortcuts())
                patch = stack.enter_context(pytest.MonkeyPatch.context())
                patch.setattr(copy.lake._context.tables, "hook", killing(self.rng.randrange(1, 5)))
            counts = None
            with suppress(Killed):
                counts = copy.sync()
        self.faults["kill"] += counts is None
        print(copy.store, fault, counts, *copy.notices)

    def run_turn(self):
        faults = self.rng.sample(["race", "kill", "lost messages"], len(self.copies))
        for copy, fault in zip(self.copies, faults, strict=True):
            self.commit(copy)
            copy.lake.run(flush=True)
            self.sync(copy, fault)
            if fault == "lost messages":
                copy.lake.round(disconnected=[copy.store])
            copy.lake.run(flush=True)

    def settle(self):
        for copy in self.copies:  # a later change reveals a lost one sooner than a status message does
            copy.lake.post(copy.store, FOLDER, b"")
        quiet = 0
        for copy in self.copies * 10:
            copy.lake.run(flush=True)
            quiet = quiet + 1 if copy.send().keys() <= {"known"} else 0
            if quiet >= len(self.copies) and all(each["equal_everywhere"] for each in status_records(copy.lake._context)):
                return
        pytest.fail("The sites do not come to rest.")


@pytest.mark.parametrize("seed", [1, 2])
def test_tables_without_a_key_equal_a_multiset(low_thresholds, seed, spark, tmp_path):
    """The first table has a change feed, the second has deletion vectors and no feed, and the sync creates the third."""
    declared = declaration(tmp_path, THREE, {FOLDER: ["PFS1", "PFS2", "PFS3"]}, backfill_timeouts_remote=["1s", "1s", "1s"])
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        copies = [Copy(sites.init(host), store, tmp_path / store) for host, [store] in THREE.items()]
        story = Story(random.Random(seed), copies)
        copies[0].create(query(story.expected))
        copies[1].sql("CREATE TABLE $t (v STRING) USING delta TBLPROPERTIES (delta.enableDeletionVectors = true)")
        for copy in copies:
            copy.lake.run(flush=True)
            copy.send(key=False)
        for _ in range(PERIODS):
            story.start_period()
            for _ in range(TURNS):
                story.run_turn()
            story.settle()
            assert [multiset(each) for each in copies] == [+story.expected] * len(copies)
        assert story.faults["race"] and story.faults["kill"] and copies[2].conflicts("v") == []
