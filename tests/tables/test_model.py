"""Random statements at three hosts whose tables have different layouts, amid lost messages, kills, added columns and reseeds.

Passes and rounds run in any order, and users also commit between any two statements of a pass. `Users` checks each write of a
sync, so that a row which no user has edited never changes. In the end each value must have won, be listed as a conflict, have
been given up by a user who could see it, or be reported as left out. The tables must be equal, except in the rows that their
layout cannot hold, and those must be reported. With one writer, a copy must always be a state that the source has had.
"""

import itertools
import json
import random
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum, auto

import pytest

from pfspark.lake.record_queries import status_records
from pfspark.lake.syncs import Syncs
from pfspark.sync.table.conflicts import HAS_VALUES, STUB_COLUMNS
from tests.support.hosts import THREE, Sites, declaration
from tests.support.shortcuts import without_shortcuts
from tests.support.spark_calls import before_each_call
from tests.support.syncs import Killed, held, killing
from tests.support.table_statements import KEY, Layout, Statements, as_table
from tests.support.table_sync import FOLDER, Copy
from tests.support.table_users import Table, Users

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]


class Event(StrEnum):
    KILL = auto()
    RACE = auto()
    """A user has committed before a random statement of a pass, other than its first."""
    RACE_WITH_WRITE = auto()
    """A user has committed just before the statement with which a pass writes the table."""
    CONFLICT = auto()
    COMPACTION = auto()
    UNFIT_ROW = auto()
    """In the end, a table lacks a row that its partitioning cannot hold."""
    INVALID_KEY = auto()
    """In the end, a table has a key that its partitioning has made null or equal to another."""
    CONCURRENT_RESEED = auto()
    APPROVAL = auto()
    REPLACEMENT = auto()


@dataclass(frozen=True)
class Case:
    """In each turn, each writer has one statement, and each site one pass and one round.

    Attributes:
        layouts: That of each site, or None if the sync creates its table. The first can hold any row.
        events: What must occur, besides the faults of a pass.
        reseeds: The turns and the sites whose pass is a reseed.
        rests: The turns after which the sites come to rest. Otherwise a reseed would have seen little, and the users' next
            statements would always hold its replacements again.
        races_everywhere: Whether the users of all writers try to commit during each pass, and not those of one in each turn.
    """

    name: str
    seed: int
    layouts: tuple[Layout | None, ...]
    events: tuple[Event, ...]
    turns: int = 4
    writers: int = 3
    reseeds: tuple[tuple[int, int], ...] = ()
    rests: tuple[int, ...] = ()
    races_everywhere: bool = True


FEED, NO_FEED = Layout(has_feed=True), Layout(has_feed=False)
CASES = [
    Case(
        "partitioned by a value", 2, (FEED, Layout(False, ("region",)), None),
        (Event.CONFLICT, Event.COMPACTION, Event.UNFIT_ROW), turns=2, races_everywhere=False,
    ),
    Case(
        "partitioned by the key", 3,
        (Layout(True, clustering=("id",)), Layout(True, ("tag",)), Layout(False, has_deletion_vectors=True)),
        (Event.CONFLICT, Event.COMPACTION, Event.UNFIT_ROW, Event.INVALID_KEY),
    ),
    Case(
        "delta-rs", 4, (Layout(True, uses_delta_rs=True), Layout(False, ("region",), uses_delta_rs=True), None),
        (Event.CONFLICT, Event.COMPACTION, Event.UNFIT_ROW),
    ),
    Case(
        "reseed of a partitioned table", 7, (Layout(True, has_deletion_vectors=True), Layout(True, ("region", "day")), NO_FEED),
        (Event.CONFLICT, Event.APPROVAL, Event.REPLACEMENT), reseeds=((1, 1),), rests=(0, 2),
    ),
    Case(
        "concurrent reseeds", 9, (NO_FEED, Layout(False, ("tag",)), Layout(False, clustering=("region",))),
        (Event.CONCURRENT_RESEED, Event.APPROVAL, Event.REPLACEMENT, Event.UNFIT_ROW), reseeds=((1, 0), (1, 2)), rests=(0, 2),
    ),
    Case(
        "one writer", 6, (Layout(True, has_deletion_vectors=True), Layout(True, clustering=("tag",)), None),
        (Event.REPLACEMENT,), writers=1, reseeds=((2, 0),),
    ),
]  # fmt: skip


def key_of(row):
    return tuple(map(dict(row).get, KEY))


def held_name(row):
    """Return the name under which `syncs held` lists a row's key."""
    key = key_of(row)
    return (
        "" if None in key else ", ".join(f"{name}={each.decode(errors='replace')}" for name, each in zip(KEY, key, strict=True))
    )


def by_key(table):
    return {key: Counter({row: copies for row, copies in table.items() if key_of(row) == key}) for key in map(key_of, table)}


def is_write(copy, method, text):
    """Return whether a call of PySpark writes a site's table."""
    return method == "overwrite" or (str(copy.path) in text and (method == "save" or text.startswith("MERGE")))


def has_overwrite(copy, after):
    """Return whether a commit after a version has replaced all rows."""
    files = (copy.path / "_delta_log" / f"{version:020}.json" for version in range(after + 1, copy.version + 1))
    commits = (json.loads(line).get("commitInfo") for file in files for line in file.read_text().splitlines())
    return any(each and each["operationParameters"].get("mode") == "Overwrite" for each in commits)


class Story:
    """The actions of the sites. It prints them, and shows `Users` every change of a table.

    Attributes:
        longest_pass: The most calls of PySpark that an undisturbed pass has made.
        updated: The stores whose table the sync has written since the first edit or the last rest.
        reseeding: The sites whose next pass is a reseed.
    """

    def __init__(self, case, copies):
        self.case, self.copies, self.rng = case, copies, random.Random(f"faults {case.seed}")
        self.layouts = {copy: layout or FEED for copy, layout in zip(copies, case.layouts, strict=True)}
        is_utf8 = any(each.uses_delta_rs for each in self.layouts.values())
        self.statements = Statements(case.seed, is_utf8=is_utf8)
        self.users, self.events = Users(key_of), Counter()
        self.faults = {Event.KILL, Event.RACE, *[Event.RACE_WITH_WRITE] * (case.writers > 1)}
        self.versions, self.at_stake, self.unkept, self.longest_pass = dict.fromkeys(copies, -1), {}, {}, 0
        self.editors, self.updated = set(), set()
        self.reseeding, self.reseeders, self.unsent_reseeds = set(), set(), set()

    def table(self, copy):
        return self.users.sites[copy.store].table

    def _read(self, copy):
        self.versions[copy] = copy.version
        return as_table(copy.spark.table(copy.name))

    def create(self, copy, *, is_empty):
        self.statements.create(copy, self.layouts[copy], is_empty=is_empty)
        self.users.commit(copy.store, self._read(copy))

    def commit(self, copy, *, adds_column=False, is_partial=False):
        """Let a user run a statement, and return the keys that it has changed."""
        self._check_write(copy)
        if adds_column:
            self.statements.add_column(copy, self.layouts[copy])
        description = self.statements.change_rows(copy, self.layouts[copy], is_partial=is_partial)
        print(copy.store, description, "with a new column" * adds_column)
        self.editors.add(copy)
        return self.users.commit(copy.store, self._read(copy))

    def _check_write(self, copy):
        """Check what the sync has written since the table was last read."""
        if (known := self.versions[copy]) == copy.version:
            return
        is_replacement = known >= 0 and has_overwrite(copy, known)
        assert self.reseeders - {copy} or not is_replacement
        self.events[Event.REPLACEMENT] += is_replacement
        self.updated |= {copy.store} if self.editors else set()
        self.users.check_write(copy.store, self._read(copy), is_replacement=is_replacement)
        assert self.case.writers > 1 or self.table(copy) in self.users.states

    def sync(self, copy, faults=(), *, lists_conflicts=True):
        """Make a pass, and return whether it has found nothing to do. A fault does not occur if the pass ends before it."""
        is_reseed, version, calls, raced_keys = copy in self.reseeding, self.versions[copy], itertools.count(), set()
        races = {*faults} - {Event.KILL}
        racing_call = self.rng.randrange(1, self.longest_pass) if Event.RACE in faults else None

        def race(method, text):
            call = next(calls)
            is_due = {Event.RACE: call == racing_call, Event.RACE_WITH_WRITE: is_write(copy, method, text)}
            for event in sorted(each for each in races if is_due[each]):
                print(copy.store, f"{event} before call {call} of about {self.longest_pass}: {method} {text[:30]}")
                races.remove(event)
                self.events[event] += 1
                raced_keys.update(self.commit(copy, is_partial=True))  # so that the pass still has rows to write

        if is_reseed:
            self.events[Event.CONCURRENT_RESEED] += bool(self.unsent_reseeds - {copy})
            self.reseeders.add(copy), self.unsent_reseeds.add(copy)
        counts = {"killed": 1}
        with ExitStack() as stack:
            if Event.KILL in faults:
                stack.enter_context(without_shortcuts())
                patch = stack.enter_context(pytest.MonkeyPatch.context())
                patch.setattr(copy.lake._context.tables, "hook", killing(self.rng.randrange(1, 8)))
            stack.enter_context(before_each_call(race))
            try:
                counts = copy.sync(key=KEY, reseed=is_reseed)
                self.reseeding.discard(copy)  # a killed reseed is repeated
            except Killed:
                self.events[Event.KILL] += 1
        print(copy.store, "reseed" if is_reseed else "pass", counts, *copy.notices)
        self._check_write(copy)
        is_idle = counts.keys() <= {"known", "unkept"} and version == self.versions[copy]
        if not raced_keys:
            self.longest_pass = max(self.longest_pass, next(calls))
        if len(self.editors) > 1 and lists_conflicts:
            self.users.see_conflicts(copy.store, self.conflicts(copy), raced_keys)
        if is_reseed:
            self.users.reseed(copy.store)
        self.at_stake[copy], self.unkept[copy] = self.users.sites[copy.store].at_stake, counts.get("unkept", 0)
        return is_idle

    def conflicts(self, copy):
        losers = copy.lake.row_conflicts(copy.store, FOLDER).drop("_at")
        listed = as_table(losers.where(HAS_VALUES).drop(*STUB_COLUMNS) if STUB_COLUMNS[0] in losers.columns else losers)
        self.events[Event.CONFLICT] += len(listed)
        return listed

    def approve(self, copy):
        """Approve a held replacement, and return whether there was one. That covers the listed keys as the last pass saw them."""
        listed, names = held(copy.lake, copy.store) if self.reseeders else (None, [])
        if listed:
            print(copy.store, "approves", names)
            Syncs(copy.lake).approve(listed)
            self.users.approve(copy.store, {value for value in self.at_stake[copy] if held_name(value) in names})
            self.events[Event.APPROVAL] += 1
        return bool(listed)

    def run_turns(self):
        """In each turn, one site has each kind of fault. The order does not depend on what the passes do."""
        rng, writers = random.Random(self.case.seed), self.copies[: self.case.writers]
        for turn in range(self.case.turns):
            victims = {each: rng.choice(self.copies if each is Event.KILL else writers) for each in sorted(self.faults)}
            racers = writers if self.case.races_everywhere else []
            adds_column, loses_messages = rng.choice(writers), rng.choice(self.copies)
            self.reseeding |= {self.copies[site] for when, site in self.case.reseeds if when == turn}
            actions = [*itertools.product(writers, ["commit"]), *itertools.product(self.copies, ["pass", "round", "approve"])]
            for copy, action in sorted(actions, key=lambda each: rng.random() - 0.4 * (each[1] == "commit")):
                if action == "commit":
                    self.commit(copy, adds_column=copy is adds_column)
                elif action == "pass":
                    self.sync(
                        copy, {each for each in victims if victims[each] is copy} | ({Event.RACE} if copy in racers else set())
                    )
                elif action == "approve":
                    self.approve(copy)
                else:
                    print(copy.store, "round", "without a connection" * (copy is loses_messages))
                    copy is loses_messages and copy.lake.round(disconnected=[copy.store])
                    copy.lake.run(flush=True)
                    self.unsent_reseeds.discard(copy)
            if turn in self.case.rests:
                self.settle(is_final=False)
                self.updated.clear()

    def exchange(self, copy, faults=(), *, lists_conflicts=False):
        """Let a site pull, pass, approve and send. Return whether it has found nothing to do."""
        copy.lake.run(flush=True)
        is_idle = self.sync(copy, faults, lists_conflicts=lists_conflicts)
        has_approved = self.approve(copy)
        copy.lake.run(flush=True)
        return is_idle and not has_approved

    def missed_faults(self):
        return {each for each in self.faults if not self.events[each]}

    def settle(self, *, is_final):
        """Exchange until all sites are at rest. The faults that no pass has got to are tried again."""
        writers, quiet = self.copies[: self.case.writers], 0
        for copy in writers:  # a later change reveals a lost one sooner than a status message does
            copy.lake.post(copy.store, FOLDER, b"")
        for copy in self.copies * 15:
            users_go_on = not is_final or self.reseeding or self.missed_faults() - {Event.KILL}
            is_idle = self.exchange(copy, self.missed_faults() if copy in writers else (), lists_conflicts=bool(users_go_on))
            quiet = quiet + 1 if is_idle else 0
            if quiet >= len(self.copies) and all(each["equal_everywhere"] for each in status_records(copy.lake._context)):
                return
        pytest.fail("The sites do not come to rest.")

    def left_out(self, copy):
        """Return a table's rows for the keys in which it differs from the first, and check that each key is reported."""
        expected, found = by_key(self.table(self.copies[0])), by_key(self.table(copy))
        remaining, reported = Table(), 0
        for key in {*expected, *found}:
            if (rows := found.get(key, Table())) == (winner := expected.get(key, Table())):
                continue
            is_invalid = None in key or rows.total() > 1
            assert is_invalid or not all(map(self.layouts[copy].can_hold, rows + winner)), (copy.store, rows, winner)
            self.events[Event.INVALID_KEY if is_invalid else Event.UNFIT_ROW] += 1
            remaining, reported = remaining + rows, reported + max(rows.total(), 1)
        assert (self.unkept[copy], bool(copy.notices)) == (reported, reported > 0), (copy.store, copy.notices)
        return remaining


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_tables_converge_and_account_for_every_value(low_thresholds, case, spark, tmp_path):
    declared = declaration(tmp_path, THREE, {FOLDER: ["PFS1", "PFS2", "PFS3"]}, backfill_timeouts_remote=["1s", "5s", "5s"])
    del declared["start"]
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        copies = [Copy(sites.init(host), store, tmp_path / store) for host, [store] in THREE.items()]
        story, first = Story(case, copies), copies[0]
        for index, (copy, layout) in enumerate(zip(copies, case.layouts, strict=True)):
            if layout:  # the second writer starts with rows, which its first pass pairs
                story.create(copy, is_empty=index >= min(case.writers, 2))
        assert [story.exchange(each) for each in copies] == [False, case.writers > 1, False]
        story.run_turns()
        story.settle(is_final=True)
        assert all(story.exchange(each) for each in copies)

        final, listed = story.table(first), story.conflicts(first)
        assert all(None not in key and rows.total() == 1 for key, rows in by_key(final).items())
        left_out = [row for each in copies for row in story.left_out(each)]
        assert story.users.unaccounted([*final, *listed, *left_out]) == []
        assert story.conflicts(copies[2]) == listed
        if case.writers == 1:
            assert final == story.users.states[-1] and not (listed or story.events[Event.APPROVAL])
        if not case.reseeds:  # a reseed also deletes batches
            story.events[Event.COMPACTION] = first.lake.items(first.store, FOLDER).where("deleted").count()
    assert {*story.faults, *case.events} <= {*+story.events}, story.events
    assert story.updated == {each.store for each in copies if case.writers > 1 or each is not first}
