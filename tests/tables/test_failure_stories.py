"""The short stories of a table at three sites with a failure, which comes before, between or after two events.

Each story has its own table, and the stories of a test share their calls and their failure. The failure hits the second site.
One table has a list of columns, and a local column at its source.
`--seed` changes which site creates the tables, where the events happen, and which tables have a feed.
`tests.support.failure_stories` has the checks.
"""

import random
from datetime import timedelta
from itertools import count, product

import pytest

from tests.support.failure_stories import SECRET, FailureStory
from tests.support.failures import Snapshot, arrivals, misdate_last_commit, rejoin
from tests.support.lake_contents import in_any_file
from tests.support.schemas import schemas

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

EARLIER_EVENTS = {"before": 0, "between": 1, "after": 2}
MAX_TURNS = 9


class Play:
    """The stories of a test. Each of `FAILURES` is a method, which plays all events around it."""

    def __init__(self, sites, seed):
        self.sites, self.rng, self.limits = sites, random.Random(seed), count(30)
        self.stories = {
            FailureStory(
                f"{position}_{'key' if has_key else 'log'}", has_key,
                has_feed=(index // 2 + seed) % 2 == 0, has_list=has_key and (earlier + seed) % 3 == 1,
            ): earlier
            for index, ((position, earlier), has_key) in enumerate(product(EARLIER_EVENTS.items(), (True, False)))
        }  # fmt: skip
        [self.listed] = (each for each in self.stories if each.has_list)
        self.tables = {self.listed.table: {"columns": ["id", "v"]}}
        sites[0].sites.declared["schemas"] = {"sales": {"tables": self.tables}}  # for a site that rejoins
        for each in sites:
            self.declare(each)
        self.first, self.victim, self.last = sites
        self.source = sites[seed % 2]
        for each in self.stories:
            each.create(self.source)

    def declare(self, site, **settings):
        site.declare(**{"tables": self.tables} | settings, prune=True)

    def call(self, *sites, **options):
        changed = []
        for site in sites:
            results = site.lake.replicate(site.path, **options)
            changed += [each.note_call(site, results.get(each.table)) for each in self.stories]
        return any(changed)

    def begin(self, *sites):
        self.call(self.source, *(each for each in sites or self.sites if each is not self.source), self.source)

    def note(self, text):
        for each in self.stories:
            each.log.append(text)

    def earlier_events(self, site, number):
        """Play the first or the second event of the stories in which it precedes the failure."""
        for story in (story for story, earlier in self.stories.items() if earlier >= number):
            story.play(site)

    def later_events(self, *sites):
        """Play the next event of each story that has one left."""
        for story in (each for each in self.stories if each.events < 2):
            story.play(self.rng.choice(sites))

    def sweep(self, *sites):
        """Erase all superseded values, which a new limit does at once."""
        self.note("sweep")
        for each in self.sites:
            each.lake.maintain(history=timedelta(days=7))
        self.call(sites[0], erase_within=timedelta(days=next(self.limits))), self.call(*sites[1:], sites[0])

    def check_waits(self, site):
        missing = arrivals(site)
        for story, other in product(self.stories, self.sites):
            if missing.get((story.table, other.host), "not awaited") is None:
                story.check_arrival(site, other)
        return missing

    def finish(self):
        self.note("calls until rest")
        for turn in range(MAX_TURNS):
            if turn == 3:
                self.later_events(*self.sites)
            has_changed = self.call(*self.sites)
            self.check_waits(self.sites[turn % 3])
            if not has_changed and all(each.events == 2 and not any(each.problems.values()) for each in self.stories):
                break
            if not has_changed and turn < 3:
                self.later_events(*self.sites)
        missing = self.check_waits(self.victim)
        self.listed.check_local_values(self.source)
        if leaks := [found for each in self.sites if (found := in_any_file(each.sites.path(each.host), {SECRET}))]:
            self.listed.fail(f"A local value is in a lake: {leaks}")
        for each in self.stories:
            each.check_rest(self.sites)
            if causes := [cause for (table, _), cause in missing.items() if table == each.table and cause]:
                each.fail(f"The wait fails at rest: {causes}")

    def outage(self):
        self.begin()
        self.earlier_events(self.first, 1), self.call(self.first, self.victim)
        self.earlier_events(self.victim, 2), self.call(self.victim)
        with self.victim.sites.unreachable(self.victim.host):
            self.note("outage"), self.later_events(*self.sites), self.call(self.first, self.last, self.first)

    def _restored(self, restore):
        """Only the last site has what the victim has sent since its snapshot. The first gets what it sends afterwards."""
        self.begin()
        snapshot = Snapshot(self.victim)
        self.earlier_events(self.victim, 1), self.call(self.victim, self.last)
        self.earlier_events(self.last, 2), self.call(self.last)
        with self.victim.sites.unreachable(self.last.host):
            restore(snapshot), self.note(restore.__name__)
            for each in self.stories:
                each.may_part = each.events == 1
                if restore is Snapshot.restore_machine:
                    each.note_restored_machine(self.victim)
            self.later_events(self.victim), self.call(self.victim, self.first), self.check_waits(self.victim)

    def restored_lake(self):
        self._restored(Snapshot.restore_lake)

    def restored_machine(self):
        self._restored(Snapshot.restore_machine)

    def rejoin(self, *, is_erased=False):
        """The victim's last call has sent what nobody has pulled."""
        self.begin()
        self.earlier_events(self.first, 1), self.call(self.first, self.victim)
        self.earlier_events(self.victim, 2), self.call(self.victim)
        rejoin(self.victim, keeps_tables=True), self.note("rejoin")
        self.later_events(self.first), self.call(self.first, self.last)
        if is_erased:
            self.sweep(self.first, self.last)

    def rejoin_after_erasure(self):
        self.rejoin(is_erased=True)

    def late_join(self):
        self.begin(self.first, self.victim)
        self.earlier_events(self.first, 1), self.call(self.first, self.victim)
        self.earlier_events(self.victim, 2), self.call(self.victim, self.first)
        self.sweep(self.first, self.victim), self.note("late join"), self.later_events(self.first, self.victim)

    def pruning(self):
        """Each call looks for superseded versions, and the last site sees only the result."""
        self.begin()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("pfspark.sync.table.applying.compaction.is_mostly_superseded", lambda *_: True)
            self.earlier_events(self.first, 1), self.call(self.first, self.victim)
            self.earlier_events(self.victim, 2), self.call(self.victim, self.first)
            self.later_events(self.first, self.victim), self.call(self.first, self.victim)

    def erasure_sweep(self):
        """The victim makes no call during the sweep."""
        self.begin()
        self.earlier_events(self.victim, 1), self.call(self.victim, self.first)
        self.earlier_events(self.first, 2), self.call(self.first)
        self.sweep(self.first, self.last), self.later_events(*self.sites)

    def wrong_clock(self):
        self.begin()
        self.earlier_events(self.first, 1), self.call(self.first, self.victim)
        self.earlier_events(self.victim, 2), self.call(self.victim)
        for story in self.stories:
            self.victim[story.table].sql("ALTER TABLE $t SET TBLPROPERTIES (owner_note = 'any commit')")
            misdate_last_commit(self.victim[story.table])
        self.later_events(self.victim), self.call(self.victim)

    def removed_site(self):
        """One file removes the victim, which may have changes that it has not sent. The others' files never do."""
        self.begin()
        self.earlier_events(self.first, 1), self.call(self.first, self.victim)
        self.earlier_events(self.victim, 2)
        self.declare(self.first, sites=[self.first.host, self.last.host]), self.note("removal")
        self.call(self.first, self.victim, self.last, self.victim, self.first, self.victim)
        self.later_events(self.first, self.last), self.call(self.first, self.last)
        self.declare(self.first), self.note("return")

    def switched_writer(self):
        """The files name different writers for a while, and users write at all sites."""
        self.begin()
        self.earlier_events(self.first, 1), self.call(self.first, self.victim)
        self.earlier_events(self.victim, 2)
        self.declare(self.victim, writers=[self.first.host]), self.declare(self.first, writers=[self.victim.host])
        self.note("no writer")
        self.call(*self.sites), self.later_events(*self.sites), self.call(*self.sites), self.check_waits(self.victim)
        self.declare(self.victim), self.declare(self.first), self.note("all write")

    def other_columns(self):
        """The last site's file lists fewer columns for a while, and then has no list. Users write at all sites."""
        self.begin()
        self.earlier_events(self.first, 1), self.call(self.first, self.last)
        self.earlier_events(self.last, 2)
        self.declare(self.last, tables={self.listed.table: {"columns": ["id"]}}), self.note("fewer columns")
        self.call(*self.sites), self.later_events(self.last), self.declare(self.last, tables={}), self.note("no list")
        self.call(*self.sites), self.check_waits(self.last), self.declare(self.last), self.note("the same list")


FAILURES = (
    "outage", "restored_lake", "restored_machine", "rejoin", "rejoin_after_erasure", "late_join", "pruning", "erasure_sweep",
    "wrong_clock", "removed_site", "switched_writer", "other_columns",
)  # fmt: skip


@pytest.mark.parametrize("failure", FAILURES)
def test_no_failure_loses_doubles_or_brings_back_rows(spark, tmp_path, failure, pytestconfig):
    with schemas(spark, tmp_path, "eu", "us", "ap") as sites:
        play = Play(sites, pytestconfig.getoption("--seed"))
        getattr(play, failure)()
        play.finish()
    assert not (failed := [each.report() for each in play.stories if each.failures]), "\n".join(failed)
