"""Organizations that span several lakes: creation, alternating rounds and comparison."""

from __future__ import annotations

import shutil
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from pyspark.sql import SparkSession

from pfspark.lake import Lake
from pfspark.lake.record_queries import status_records
from tests.support.arrow_tables import arrow_state
from tests.support.templates import built_once

START = datetime(2026, 1, 5, tzinfo=UTC)
THREE = {"redmond": ["PFS1"], "paris": ["PFS2"], "tokyo": ["PFS3"]}
TWO = {"redmond": ["PFS1"], "paris": ["PFS2"]}
FEW_ROUNDS = {"backfill_timeouts_remote": ["5m", "15m", "1h"], "status_after": "1d"}
"""A policy for long stories: a gap is requested in the next step, and no rounds are spent on hourly status messages."""


def declaration(
    root: Path, stores: Mapping[str, Sequence[str]], folders: Mapping[str, Sequence[str]], **policy: Any
) -> dict[str, Any]:
    """Return an organization with one site per host, and each host's lake in a directory under `root`."""
    return {
        "profile": "modern",
        "start": START,
        "policy": policy,
        "hosts": {host: {"lake": str(root / host)} for host in stores},
        "stores": {store: {"site": host, "host": host} for host, names in stores.items() for store in names},
        "folders": {path: {"replicas": list(replicas)} for path, replicas in folders.items()},
    }


class Sites:
    """The open lakes of an organization's hosts, by name. Their rounds share one clock, which `step` advances."""

    def __init__(self, spark: SparkSession, declared: Mapping[str, Any], now: datetime = START) -> None:
        self.spark, self.declared, self.now = spark, declared, now
        self.lakes: dict[str, Lake] = {}
        self.behind: dict[str, timedelta] = {}
        """How far the clock of a host is behind `now`."""

    @classmethod
    def create(cls, spark: SparkSession, declared: Mapping[str, Any]) -> Sites:
        sites = cls(spark, declared)
        for host in declared["hosts"]:
            sites.init(host)
        return sites

    def __enter__(self) -> Sites:
        return self

    def __exit__(self, *error: object) -> None:
        for lake in self.lakes.values():
            lake.close()

    def __getitem__(self, host: str) -> Lake:
        if host not in self.lakes:
            self.lakes[host] = Lake.open(self.path(host), self.spark)
        return self.lakes[host]

    def time_at(self, host: str) -> datetime:
        return self.now - self.behind.get(host, timedelta(0))

    def path(self, host: str) -> Path:
        return Path(self.declared["hosts"][host]["lake"])

    def init(self, host: str, *, rejoin: bool = False) -> Lake:
        self.lakes[host] = Lake.create(self.declared["hosts"][host]["lake"], self.spark)
        self.lakes[host].apply(self.declared, host=host, rejoin=rejoin, at=self.now)
        return self.lakes[host]

    def copy(self, root: Path, **policy: Any) -> Sites:
        """Copy all lakes to another directory, and point the copies at each other. `policy` changes their options."""
        hosts = {host: {"lake": str(shutil.copytree(self.path(host), root / host))} for host in self.declared["hosts"]}
        changes = {"hosts": hosts} | ({"policy": {**self.declared["policy"], **policy}} if policy else {})
        other = Sites(self.spark, {**self.declared, **changes}, self.now)
        for host in hosts:
            other[host].apply(changes)
        return other

    def step(self, *hosts: str, wait: timedelta = timedelta(minutes=5)) -> int:
        """Advance the clock and run a round at each host, by default at all. Return the number of committed rounds."""
        self.now += wait
        return sum(self[host].round(self.time_at(host)).round is not None for host in hosts or self.declared["hosts"])

    def settle(self, *hosts: str, limit: int = 40, until: Callable[[], object] = lambda: False) -> None:
        """Run rounds, skipping to the next due work, until the hosts have equal replicas, nothing is left to do, or `until()`."""
        names = hosts or tuple(self.declared["hosts"])
        for _ in range(limit):
            if until():
                return
            if not self.step(*names):
                due = [at + (self.now - self.time_at(host)) for host in names for at in self[host]._context.runner.due().values()]
                if not due or self._are_settled(names):
                    return
                self.now = max(self.now, min(due) - timedelta(minutes=5))
        raise AssertionError(f"{names} did not settle in {limit} steps")

    def _are_settled(self, hosts: Sequence[str]) -> bool:
        replicas = (record for host in hosts for record in self[host].lines("state"))
        [status] = status_records(self[hosts[0]]._context)
        return status["equal_everywhere"] is not False and all(each["standing"] == "active" for each in replicas)

    def destroy(self, host: str) -> None:
        self.stop(host)
        shutil.rmtree(self.path(host))

    def backup(self, host: str) -> Path:
        return Path(shutil.copytree(self.path(host), self.path(host).with_name(f"{host}.{self.now:%d%H%M}")))

    def roll_back(self, host: str, backup: Path) -> None:
        self.destroy(host)
        shutil.copytree(backup, self.path(host))

    @contextmanager
    def unreachable(self, *hosts: str) -> Iterator[None]:
        """Move lakes away for the duration of the block."""
        for host in hosts:
            self.stop(host)
            self.path(host).rename(self.path(host).with_name(f"{host}.away"))
        try:
            yield
        finally:
            for host in hosts:
                self.path(host).with_name(f"{host}.away").rename(self.path(host))

    def stop(self, host: str) -> None:
        """Close a lake, so that its next use opens it as a new process would."""
        if lake := self.lakes.pop(host, None):
            lake.close()

    def incarnation(self, host: str) -> int:
        """Return the highest incarnation of a host's replicas."""
        return max(arrow_state(self[host]._context.state())["replicas"]["life"].to_pylist())

    def post(self, store: str, folder: str, *names: str) -> None:
        """Post items whose body is their name."""
        host = self.declared["stores"][store]["host"]
        for name in names:
            self[host].post(store, folder, name.encode(), name=name, at=self.time_at(host))

    def bodies(self, store: str, folder: str) -> list[tuple[str, bytes | None]]:
        """Return the name and body of each item that readers see at a store, using only the store's own lake."""
        lake = self[self.declared["stores"][store]["host"]]
        content = {row["hash"]: row["body"] for row in lake._context.tables.driver.arrow("content").to_pylist()}
        rows = lake.items(store, folder).where("not deleted").select("name", "hash").collect()
        return sorted((row["name"], content.get(row["hash"])) for row in rows)


def settled_hosts(spark: SparkSession, tmp_path_factory: pytest.TempPathFactory, stores: Mapping[str, Sequence[str]]) -> Sites:
    """Return the template in which every store has the item "old" in /Sales, and no work is pending."""
    folders = {"/Sales": [store for names in stores.values() for store in names]}

    def build(root: Path) -> None:
        with Sites.create(spark, declaration(root, stores, folders)) as sites:
            sites.post("PFS1", "/Sales", "old")
            sites.settle()
        (root / "now").write_text(sites.now.isoformat())

    root = built_once(tmp_path_factory, " ".join(stores), build)
    return Sites(spark, declaration(root, stores, folders), datetime.fromisoformat((root / "now").read_text()))


def ambiguous_numbers(sites: Sites, hosts: Sequence[str] = ()) -> dict[tuple[str, str, int], set[tuple[str, str]]]:
    """Return the change numbers that have several meanings at the hosts, with the edit ID and body hash of each meaning."""
    meanings = defaultdict(set)
    for host in hosts or sites.declared["hosts"]:
        for row in sites[host]._context.tables.snapshot().arrow("changes").to_pylist():
            meanings[row["folder"], row["origin"], row["cn"]].add((row["edit_id"], row["hash"]))
    return {number: each for number, each in meanings.items() if len(each) > 1}


def assert_one_meaning_per_number(sites: Sites, hosts: Sequence[str] = ()) -> None:
    assert ambiguous_numbers(sites, hosts) == {}


def named(*names: str) -> list[tuple[str, bytes]]:
    """Return what `Sites.bodies` returns for items from `Sites.post`."""
    return sorted((name, name.encode()) for name in names)
