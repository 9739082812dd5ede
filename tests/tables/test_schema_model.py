"""Three hosts create, fill, rebuild and drop tables, amid outages and kills.

Each table has one site that writes it. No call may change it there, a copy must always be a state that it has had, and in the end
all sites must have its last state. The copies of a dropped table stay.
"""

import itertools
import random
from collections import Counter, defaultdict
from contextlib import ExitStack

import pytest

from pfspark.lake.syncs import Syncs
from tests.support.schemas import schemas, settle
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, killing

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

HOSTS, TURNS = ("eu", "us", "asia"), 4


class Story:
    """The name of each table starts with that of the site that writes it."""

    def __init__(self, rng, sites):
        self.rng, self.sites, self.numbers = rng, sites, itertools.count()
        self.current, self.states, self.events = {}, defaultdict(lambda: [[]]), Counter()
        self.options = {"keys": {f"{each}_keyed": "id" for each in HOSTS}}

    def change(self, site, name, action):
        number, table = next(self.numbers), site[name]
        rows = f"SELECT int(id) + {10 * number} AS id, 'same' AS v{number} FROM range(0, 2, 1, 1)"
        if name not in self.current:
            action = "create"
        if action in ("drop", "rebuild"):
            site.drop(name)
            del self.current[name]
        if action in ("create", "rebuild"):
            table.create(rows)
        elif action == "append":
            table.sql(f"INSERT INTO $t {rows}")
        if action != "drop":
            self.current[name] = table.rows()
            self.states[name].append(self.current[name])
        self.events[action] += 1
        print(site.host, action, name)

    def call(self, site, fault=None):
        with ExitStack() as stack:
            if fault == "outage":
                stack.enter_context(site.sites.unreachable(self.rng.choice([each for each in HOSTS if each != site.host])))
            elif fault == "kill":
                stack.enter_context(without_shortcuts())
                patch = stack.enter_context(pytest.MonkeyPatch.context())
                patch.setattr(site.lake._context.tables, "hook", killing(self.rng.randrange(2, 24)))
            try:
                print(site.host, fault, site.replicate(**self.options), site.problems)
            except Killed:
                print(site.host, "is killed")
                self.events["kill"] += 1
        if fault == "kill":
            site.sites.stop(site.host)
        for name, rows in site.contents().items():
            assert rows == self.current[name] if name.startswith(site.host) else rows in self.states[name], (site.host, name)

    def approve_drops(self, site):
        """Approve what a site holds. That must be the drop of its own table, because no replacement discards anything."""
        for each in Syncs(site.lake).held():
            name = each["folder"].rpartition("/")[2]
            assert name.startswith(site.host) and each["name"] == "the whole table", each
            if name not in self.current:
                Syncs(site.lake).approve(each["list"])
                self.events["approval"] += 1


@pytest.mark.parametrize("seed", [1, 2])
def test_schemas_converge_amid_rebuilds_drops_outages_and_kills(seed, spark, tmp_path):
    with schemas(spark, tmp_path, *HOSTS, backfill_timeouts_remote=["1s", "1s", "1s"]) as sites:
        story = Story(rng := random.Random(seed), sites)
        names = dict(zip(sites, (["eu_keyed", "eu_log"], ["us_keyed"], ["asia_log"]), strict=True))
        for _ in range(TURNS):
            actions, faults = rng.sample(["append", "rebuild", "drop"], 3), rng.sample(["outage", "kill", None], 3)
            for site, action, fault in zip(sites, actions, faults, strict=True):
                story.change(site, rng.choice(names[site]), action)
                story.call(site, fault)
                story.approve_drops(site)
        for site in sites:
            story.call(site), story.approve_drops(site)
        settle(*sites, **story.options)
        for site in sites:
            contents = site.contents()
            assert {name: contents.get(name) for name in story.current} == story.current and not site.problems, site.host
            assert all(rows in story.states[name] for name, rows in contents.items())
        assert {"create", "rebuild", "drop", "approval", "kill"} <= {*story.events}, story.events
