"""Three hosts meet power failures, backups and restores, rejoins, retirement, replica moves and maintenance in random order.

No item that a surviving lake held is lost, no number has two meanings, and the hosts converge. `--seed` selects other sequences.
"""

from __future__ import annotations

import random
import shutil
from contextlib import suppress
from datetime import timedelta

import pytest

from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.maintenance.hosts.comparison import compare
from pfspark.query import store_state
from pfspark.query.hosts import undrained
from pfspark.rules.dataframe_ops import in_ranges
from tests.support.hosts import THREE, Sites, assert_one_meaning_per_number, declaration, named
from tests.support.lakes import SimulatedCrash
from tests.support.power import LOSSES, Disk, mixed_loss
from tests.support.selection import only

FOLDERS = {"/Sales": ["PFS1", "PFS2", "PFS3"], "/Moved": ["PFS1"]}
EVENTS = ("power_failure", "back_up", "restore", "rejoin", "retire", "move", "maintain", "partition")
WEIGHTS = (3, 3, 4, 2, 1, 2, 1, 2)
LENGTH, SEEDS = 6, 30


@pytest.fixture(scope="module")
def template(spark, tmp_path_factory):
    with Sites.create(spark, declaration(tmp_path_factory.mktemp("hosts"), THREE, FOLDERS)) as sites:
        for folder in FOLDERS:
            sites.post("PFS1", folder, f"old {folder[1:]}")
        sites.settle()
        yield sites


class Story:
    """The events, and the names of the items that must survive them."""

    def __init__(self, sites, rng, directory):
        self.sites, self.rng, self.directory = sites, rng, directory
        self.serving, self.posts, self.log = [*THREE], 0, []
        self.backups = {host: [] for host in THREE}
        for host in THREE:
            self.back_up(host)
        self.required = self.held()

    def held(self):
        """Return the items that the hosts in service hold, and their pending posts in /Sales, which no store refuses."""
        names = set()
        for host in self.serving:
            state = self.sites[host]._context.state()
            applied = in_ranges(state.node("changes"), store_state.content(state))
            names |= {*state.evaluator.collect(applied)["name"].drop_null().to_pylist()}
            pending = state.evaluator.collect(state.relation("edits"))["name"].drop_null().to_pylist()
            names |= {name for name in pending if name.endswith("Sales")}
        return names

    def play(self):
        for event in self.rng.choices(EVENTS, WEIGHTS, k=LENGTH):
            host = self.rng.choice(self.serving)
            self.post(self.rng.choice([host, *self.serving]), self.rng.choice(["/Sales", *FOLDERS]))
            running = self.rng.sample([*THREE], self.rng.randint(0, 2))
            self.log.append((running, event, host))
            if running:
                self.sites.step(*running)
            getattr(self, event)(host)

    def post(self, host, folder):
        self.posts += 1
        with suppress(RefusedError, UsageError):  # the store has no replica
            self.sites.post(THREE[host][0], folder, name := f"{self.posts} {folder[1:]}")
            self.required |= {name} if folder == "/Sales" else set()

    def power_failure(self, host):
        path, images = self.sites.path(host), []
        disk, remaining = Disk(path), iter(range(self.rng.randint(1, 40), -1, -1))

        def fail(_path):
            if not next(remaining, 0):
                images.append(images[0] if images else disk.image())
                raise SimulatedCrash

        with suppress(SimulatedCrash), disk.watching(fail):
            self.post(host, "/Sales")
            self.sites.step(host)
        image = images[0] if images else disk.image()
        self.sites.destroy(host)
        image(path, self.rng.choice([*LOSSES.values(), mixed_loss(self.rng)]))
        self.sites[host]  # the next command at this host

    def back_up(self, host):
        """Update the last backup or start another, which is necessary after the lake has lost rounds."""
        targets = self.backups[host]
        with suppress(RefusedError):
            if targets and self.rng.random() < 0.5:
                self.sites[host].backup(targets[-1], verify=False)
                return
        targets.append(self.directory / f"backup {host} {len(targets)}")
        self.sites[host].backup(targets[-1], verify=False)

    def restore(self, host):
        self.sites.destroy(host)
        Lake.open(self.rng.choice(self.backups[host]), self.sites.spark).backup(self.sites.path(host), verify=False)
        for other in THREE.keys() - {*self.serving}:
            self.sites[host].store(THREE[other][0], retired=True)
        self.required = self.held()

    def rejoin(self, host):
        if any(len([*self.sites[other].lines("folders")]) == len(FOLDERS) for other in self.serving if other != host):
            self.sites.destroy(host)
            self.sites.init(host, rejoin=True)
            for other in THREE.keys() - {*self.serving}:
                self.sites[host].store(THREE[other][0], retired=True)
            self.required = self.held()

    def retire(self, host):
        """Retire a host's store at all hosts while an edit is waiting there."""
        others = [other for other in self.serving if other != host]
        if len(others) == 2 and any(len([*self.sites[other].lines("folders")]) == len(FOLDERS) for other in others):
            self.sites.step()  # hosts that have lost rounds notice it
            self.serving = others
            self.required = self.held()
            self.post(host, "/Sales")
            for each in THREE:
                self.sites[each].store(THREE[host][0], retired=True)

    def move(self, host):
        [store] = THREE[host]
        for folder in (each for each in self.sites[host].lines("folders") if each["path"] == "/Moved"):
            source = self.rng.choice(sorted(folder["replicas"]) or [store])
            target = self.rng.choice([THREE[other][0] for other in self.serving if THREE[other] != [source]])
            with suppress(RefusedError):
                self.sites[host].replica_add(store, "/Moved", target, at=self.sites.now)
                self.sites[host].replica_remove(store, "/Moved", source, at=self.sites.now + timedelta(seconds=1))
        self.sites.step(host)

    def maintain(self, host):
        self.sites[host].maintain(self.sites.now)

    def partition(self, host):
        """Run rounds while one host is out of reach, in which a restored host may reuse its numbers."""
        with self.sites.unreachable(host):
            self.sites.step(*(other for other in THREE if other != host))

    def settle(self):
        """Run rounds until the hosts agree. If only the retired host has some changes, follow the advice to reactivate it."""
        if len(self.serving) < len(THREE):
            for _ in range(2):
                self.sites.step()
            with suppress(AssertionError):
                self.sites.settle(*self.serving, limit=6)
            reader = self.sites[self.serving[0]].answers()
            for retired in undrained(reader.replication, "main", reader.hosts["main"], reader.peers):
                self.log.append(("reactivate", retired))
                self.serving.append(retired)
                for host in THREE:
                    self.sites[host].store(THREE[retired][0], retired=False)
        self.sites.settle(*self.serving)

    def converge(self):
        """Return the items at each store in service. Each gets a replica of /Moved, so that all must show its items."""
        self.sites.step()
        self.required |= self.held()
        self.settle()
        stores = []
        while len(stores) < len(self.serving):
            stores = [THREE[host][0] for host in self.serving]
            for store in stores:
                with suppress(RefusedError):  # it has one
                    self.sites[self.serving[0]].replica_add(stores[0], "/Moved", store, at=self.sites.now)
            self.settle()
        return [sorted(each for folder in FOLDERS for each in self.sites.bodies(store, folder)) for store in stores]


@pytest.mark.integration
@pytest.mark.parametrize("seed", only(1, among=range(1, SEEDS + 1)))
def test_hosts_keep_every_item_through_random_failures(seed, template, tmp_path, pytestconfig):
    with template.copy(tmp_path) as sites:
        story = Story(sites, random.Random(1000 * pytestconfig.getoption("--seed") + seed), tmp_path)
        try:
            story.play()
            first, *others = story.converge()
        finally:
            print(*story.log, sep="\n")
        assert all(each == first for each in others)
        assert {*named(*story.required)} <= {*first}
        assert_one_meaning_per_number(sites, story.serving)
        runner = sites[story.serving[0]]._context.runner
        peers = [peer for peer in runner.exchange.peers(runner.head()) if peer.host in story.serving]
        assert [(peer.error, check["rows"]) for peer, check in zip(peers, compare(runner.head(), peers), strict=True)] == [
            (None, 0)
        ] * len(others)
    shutil.rmtree(tmp_path)
