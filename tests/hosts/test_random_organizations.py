"""Random organizations converge to the same result in several lakes as in one.

The edits of a phase are made at the same moment, after everything has converged, so the result cannot depend on the transport.
Between the hosts, lakes are unreachable at random, maintenance runs, and the clocks may be hours apart. A folder edit gets
the time of the round that ingests it, so different clocks can change the winner of concurrent edits of one folder. The
comparison with one lake then holds only for seeds without such a conflict.
"""

from __future__ import annotations

import random
from collections import Counter
from datetime import timedelta

import pytest

from pfspark.errors import RefusedError
from pfspark.lake import Lake
from pfspark.lake.reading.snapshots import open_reader
from tests.support.hosts import START, Sites, declaration
from tests.support.lakes import assert_state_is_consistent, failed_checks

STORES = ("PFS1", "PFS2", "PFS3", "PFS4")
FOLDERS, POSTS, EDITS = 6, 18, 30
ACTIONS = ("post", "modify", "modify", "modify", "delete", "rename", "create", "move", "delete folder", "add", "remove")


class Twins:
    """One organization in a single lake and split over hosts. Every edit is made in both."""

    def __init__(self, spark, root, rng, hosts):
        self.rng, self.done = rng, Counter()
        owners = [*hosts, *rng.choices(hosts, k=len(STORES) - len(hosts))]
        rng.shuffle(owners)
        self.owners = dict(zip(STORES, owners, strict=True))
        folders = {f"/F{index}": rng.sample(STORES, rng.randint(2, 4)) for index in range(FOLDERS)}
        stores = {host: [store for store in STORES if self.owners[store] == host] for host in hosts}
        declared = declaration(root, stores, folders, hierarchy_merge=rng.choice(["object", "property"]), size_limit="1KB")
        self.sites, self.single = Sites.create(spark, declared), Lake.create(root / "single", spark)
        plain = {name: {"site": settings["site"]} for name, settings in declared["stores"].items()}
        self.single.apply({**declared, "hosts": {}, "stores": plain}, at=START)

    def edit(self, count, actions):
        """Make random edits. Each store chooses among the folders and items that it showed when the phase began."""
        self.sites.now = max(self.sites.now, open_reader(self.single._context).at["main"]) + timedelta(minutes=5)
        folders, items = list(self.single.lines("folders")), [each for each in self.single.lines("items") if not each["deleted"]]
        contested = self.rng.sample(sorted({each["name"] for each in items}), min(len(items), 4))
        start = self.sites.now
        for _ in range(count):
            self.sites.now += timedelta(milliseconds=1)
            action = self.rng.choice(actions)
            store, call = self._choose(action, folders, [each for each in items if each["name"] in contested])
            at, outcomes = self.sites.time_at(self.owners[store]), []
            for lake in (self.single, self.sites[self.owners[store]]):
                try:
                    call(lake, at)
                except RefusedError as error:
                    outcomes.append(str(error)[:20])
                else:
                    outcomes.append("submitted")
            assert outcomes[0] == outcomes[1]
            self.done[action] += outcomes[0] == "submitted"
        self.sites.now = start

    def _choose(self, action, folders, items):
        rng, name = self.rng, f"n{self.rng.getrandbits(32):08x}"
        body = name.encode() * rng.randint(1, 60)
        if action in ("modify", "delete"):
            item = rng.choice(items)
            [folder] = [each["id"] for each in folders if (each["store"], each["path"]) == (item["store"], item["folder"])]
            target = item["store"], folder, item["item"]
            return item[
                "store"
            ], lambda lake, at: lake.modify(*target, body, at=at) if action == "modify" else lake.delete(*target, at=at)
        folder, other = rng.choice(folders), rng.choice(folders)["id"]
        holder, stranger, replicas = rng.choice(sorted(folder["replicas"])), rng.choice(STORES), rng.sample(STORES, 2)
        store, ref = holder if action == "post" else folder["store"], folder["id"]
        return store, {
            "post": lambda lake, at: lake.post(store, ref, body, name=name, at=at),
            "rename": lambda lake, at: lake.folder_rename(store, ref, name, at=at),
            "create": lambda lake, at: lake.folder_create(store, f"/{name}", replicas, at=at),
            "move": lambda lake, at: lake.folder_move(store, ref, other, at=at),
            "delete folder": lambda lake, at: lake.folder_delete(store, ref, at=at),
            "add": lambda lake, at: lake.replica_add(store, ref, stranger, at=at),
            "remove": lambda lake, at: lake.replica_remove(store, ref, holder, at=at),
        }[action]

    def converge(self, *, disturbed):
        hosts = sorted(self.sites.lakes)
        self.single.round(self.sites.now + timedelta(minutes=5))
        if disturbed:
            # Every host ingests its edits before it reads any other, as all stores of one lake do.
            for host in hosts:
                with self.sites.unreachable(*(each for each in hosts if each != host)):
                    self.sites.step(host, wait=timedelta(minutes=5) if host == hosts[0] else timedelta(0))
            away = self.rng.choice(hosts)
            with self.sites.unreachable(away):
                self.sites.step(*(each for each in hosts if each != away), wait=timedelta(hours=1))
            self.sites[self.rng.choice(hosts)].maintain(self.sites.now + timedelta(days=30))
        self.sites.settle(limit=80)
        self.single.run(until_quiet=True)

    def assert_equal(self):
        lakes = [self.sites[host] for host in self.sites.declared["hosts"]]
        assert content(lakes) == content([self.single])


def content(lakes):
    """Return each store's items with their winners, losers and bodies, and its tree with the replica lists."""
    items, trees = [], []
    for lake in lakes:
        bodies = {row["hash"]: row["body"] for row in lake._context.tables.driver.arrow("content").to_pylist()}
        rows = lake.items().select("store", "path", "item", "name", "version", "losers", "deleted", "hash").collect()
        items += [repr((*row, row["hash"] and bodies[row["hash"]])) for row in rows]
        trees += [
            repr((each["store"], each["id"], each["path"], sorted(each["replicas"].items()))) for each in lake.lines("folders")
        ]
    return sorted(items), sorted(trees)


@pytest.mark.exhaustive
@pytest.mark.data_loss
@pytest.mark.parametrize(("seed", "lakes", "skew_hours"), [(3, 3, 1), (4, 2, 0)])
def test_hosts_converge_like_one_lake(spark, tmp_path, pytestconfig, seed, lakes, skew_hours):
    hosts = ["redmond", "paris", "tokyo"][:lakes]
    twins = Twins(spark, tmp_path, random.Random(1000 * pytestconfig.getoption("--seed") + seed), hosts)
    with twins.sites as sites, twins.single:
        sites.behind = {host: timedelta(hours=skew_hours * index) for index, host in enumerate(hosts)}
        sites.now += max(sites.behind.values())
        twins.converge(disturbed=False)
        twins.edit(POSTS, ["post"])
        twins.converge(disturbed=False)
        twins.edit(EDITS, ACTIONS)
        twins.converge(disturbed=True)
        twins.assert_equal()
        assert twins.done["post"] >= POSTS and twins.done["modify"] > 1
        assert_state_is_consistent(sites[hosts[0]])
        assert failed_checks(sites[hosts[-1]]) == set()
