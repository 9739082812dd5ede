"""Three hosts meet power failures, backups and restores, rejoins, retirement, replica moves and maintenance in random order.

No item that a surviving lake held is lost, no number has two meanings, and the hosts converge. `--seed` selects other sequences.
"""

from __future__ import annotations

import random
from contextlib import suppress
from datetime import timedelta

import pytest

from pfspark.errors import RefusedError, UsageError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from pfspark.maintenance.hosts.comparison import compare
from pfspark.query.state import store_state
from pfspark.query.state.hosts import undrained
from pfspark.rules.dataframe_ops import in_ranges
from tests.support.hosts import FEW_ROUNDS, THREE, assert_one_meaning_per_number, named
from tests.support.lakes import SimulatedCrash
from tests.support.power import LOSSES, Disk, mixed_loss

FOLDERS = ("/Sales", "/Moved")
EVENTS = ("power_failure", "back_up", "restore", "rejoin", "retire", "move", "maintain", "partition")
WEIGHTS = (3, 3, 4, 2, 1, 2, 1, 2)
LENGTH = 6


def pytest_generate_tests(metafunc):
    if "sequence" in metafunc.fixturenames:
        metafunc.parametrize("sequence", range(1, metafunc.config.getoption("--host-sequences") + 1))


@pytest.fixture(scope="module")
def template(three_hosts_template, tmp_path_factory):
    """All stores have "old" in /Sales, and only PFS1 has a replica of /Moved."""
    with three_hosts_template.copy(tmp_path_factory.mktemp("hosts"), **FEW_ROUNDS) as sites:
        sites["redmond"].folder_create("PFS1", "/Moved", ["PFS1"], at=sites.now)
        sites.post("PFS1", "/Moved", "old Moved")
        sites.step()
        yield sites


@pytest.fixture
def sites(template, as_shipped, tmp_path):
    with template.copy(tmp_path) as copy:
        yield copy


class Story:
    """The events, and the names of the items that must survive them. An event occurs only where it has an effect."""

    def __init__(self, sites, rng, directory):
        self.sites, self.rng, self.directory = sites, rng, directory
        self.serving, self.posts, self.happened = [*THREE], 0, {}
        self.to_be_retired = None
        """The host that is chosen for retirement in advance. The others then show that restores and rejoins succeed."""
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

    def has_replica(self, host):
        return any(each["folder"] == "/Sales" for each in self.sites[host].lines("state"))

    def knows_folders(self, host):
        return len([*self.sites[host].lines("folders")]) == len(FOLDERS)

    def is_possible(self, event, host):
        if event == "retire" and (len(self.serving) < len(THREE) or self.to_be_retired not in (None, host)):
            return False
        if event in ("restore", "rejoin") and host == self.to_be_retired:
            return False
        if event in ("retire", "rejoin"):
            return any(self.knows_folders(other) for other in self.serving if other != host)
        if event in ("restore", "power_failure"):  # they need a post that can be lost
            return self.has_replica(host)
        return event != "move" or self.knows_folders(host)

    def play(self, event):
        """Post an item, run some rounds, and let the event occur at a random host. Return False if it is possible at none."""
        hosts = self.rng.sample(self.serving, len(self.serving))
        host = next((each for each in hosts if self.is_possible(event, each)), None)
        if host is None:
            return False
        preferred = self.rng.choice([host, *self.serving]), self.rng.choice(["/Sales", *FOLDERS])
        assert self.post(*preferred) or any(self.post(each, "/Sales") for each in hosts)
        if running := self.rng.sample([*THREE], self.rng.randint(0, 2)):
            self.sites.step(*running)
        print(f"rounds at {running}, then {event} at {host}")
        getattr(self, event)(host)
        self.happened[event] = host
        return True

    def post(self, host, folder):
        """Return whether the store accepted the item. It does not if it has no replica."""
        self.posts += 1
        try:
            self.sites.post(THREE[host][0], folder, name := f"{self.posts} {folder[1:]}")
        except (RefusedError, UsageError):
            return False
        self.required |= {name} if folder == "/Sales" else set()
        return True

    def peers(self, host):
        runner = self.sites[host]._context.runner
        return runner.exchange.peers(runner.head())

    def power_failure(self, host):
        path, images = self.sites.path(host), []
        disk, remaining = Disk(path), iter(range(self.rng.randint(1, 40), -1, -1))

        def fail(_path):
            if not next(remaining, 0):
                images.append(images[0] if images else disk.image())
                raise SimulatedCrash

        with suppress(SimulatedCrash), disk.watching(fail):
            assert self.post(host, "/Sales")
            assert self.sites.step(host)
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
        """Restore a backup after a peer has pulled an item that the backup lacks."""
        assert self.post(host, "/Sales")
        self.sites.step(host, self.rng.choice([other for other in self.serving if other != host]))
        self.sites.destroy(host)
        with Lake.open(self.rng.choice(self.backups[host]), self.sites.spark) as backup:
            backup.backup(self.sites.path(host), verify=False)
        self.after_loss(host)

    def rejoin(self, host):
        self.sites.destroy(host)
        self.sites.init(host, rejoin=True)
        self.after_loss(host)

    def after_loss(self, host):
        for other in THREE.keys() - {*self.serving}:
            self.sites[host].store(THREE[other][0], retired=True)
        assert any(peer.is_ahead for peer in self.peers(host)), f"{host} has lost no round that a peer has read"
        self.required = self.held()

    def retire(self, host):
        """Retire a host's store at all hosts while an edit is waiting there."""
        self.sites.step()  # hosts that have lost rounds notice it
        self.serving.remove(host)
        self.required = self.held()
        assert self.post(host, "/Sales") or not self.has_replica(host)
        for each in THREE:
            self.sites[each].store(THREE[host][0], retired=True)
        assert [[peer.host for peer in self.peers(each) if peer.is_retired] for each in self.serving] == [[host]] * 2

    def move(self, host):
        def listed():
            [folder] = (each for each in self.sites[host].lines("folders") if each["path"] == "/Moved")
            return sorted(name for name, status in folder["replicas"].items() if status == "active")

        [store], before = THREE[host], listed()
        source = self.rng.choice(before or [None])
        targets = [THREE[other][0] for other in self.serving if THREE[other] != [source]]
        target = self.rng.choice([each for each in targets if [each] != THREE.get(self.to_be_retired)])
        if target not in before:
            self.sites[host].replica_add(store, "/Moved", target, at=self.sites.now)
        if source:
            self.sites[host].replica_remove(store, "/Moved", source, at=self.sites.now + timedelta(seconds=1))
        self.sites.step(host)
        assert {source, target} & {*listed()} == {target}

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
            reader = open_reader(self.sites[self.serving[0]]._context)
            for retired in undrained(reader.replication, "main", reader.hosts["main"], reader.peers):
                print(f"reactivate {retired}")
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


def assert_hosts_keep_every_item(story):
    sites, (first, *others) = story.sites, story.converge()
    assert all(each == first for each in others)
    assert {*named("old", *story.required)} <= {*first}
    assert len({*first}) == len(first)
    assert_one_meaning_per_number(sites, story.serving)
    host = story.serving[0]
    peers = [peer for peer in story.peers(host) if peer.host in story.serving]
    checks = compare(sites[host]._context.runner.head(), peers)
    assert [(peer.error, check["rows"]) for peer, check in zip(peers, checks, strict=True)] == [(None, 0)] * len(others)


@pytest.mark.exhaustive
@pytest.mark.data_loss
def test_hosts_keep_every_item_through_each_event_in_random_order(sites, tmp_path, pytestconfig):
    rng = random.Random(1000 * pytestconfig.getoption("--seed"))
    story = Story(sites, rng, tmp_path)
    story.to_be_retired = rng.choice([*THREE])
    for event in rng.sample(EVENTS, len(EVENTS)):
        assert story.play(event), event
    assert_hosts_keep_every_item(story)
    assert any(name.endswith("Sales") for name in story.required), "no item of the story had to survive"
    assert sites.incarnation(story.happened["rejoin"]) > 1


@pytest.mark.exhaustive
def test_hosts_keep_every_item_through_random_failures(sequence, sites, tmp_path, pytestconfig):
    """Events may repeat, and any host may be retired."""
    rng = random.Random(1000 * pytestconfig.getoption("--seed") + sequence)
    story, played = Story(sites, rng, tmp_path), 0
    while played < LENGTH:
        played += story.play(*rng.choices(EVENTS, WEIGHTS))
    assert_hosts_keep_every_item(story)
