"""A directory of tables at each of several hosts, for the tests of `replicate`."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pfspark.lake.syncs import Syncs
from tests.support.hosts import Sites
from tests.support.output_validation import assert_declared
from tests.support.table_sync import FEED, Copy

UNRESTRICTED = {"direction": "both", "delete": True}
"""The options that lift the direction and the --no-delete of earlier calls."""


class Schema:
    """The tables of one host. `problems` has those of its last call, by table."""

    def __init__(self, sites: Sites, host: str) -> None:
        self.sites, self.host, self.problems = sites, host, {}
        self.path = sites.path(host).with_name(f"{host} data") / "sales"

    @property
    def lake(self):
        return self.sites[self.host]

    def __getitem__(self, table: str) -> Copy:
        return Copy(self.lake, self.host, self.path / table, f"/sales/{table}")

    def drop(self, table: str) -> None:
        shutil.rmtree(self.path / table)

    def replicate(self, **options) -> dict[str, dict[str, int]]:
        """Make a call, and return the counts that are not zero of the tables that have any."""
        results = self.lake.replicate(self.path, **options)
        self.problems = {name: problem for name, each in results.items() if (problem := each.pop("problem"))}
        counts = {name: {key: count for key, count in each.items() if count} for name, each in results.items()}
        return {name: each for name, each in counts.items() if each}

    def declare(self, *, prune: bool = False, **settings):
        """Apply the organization's file with these settings for the schema, and return the plan."""
        return self.lake.apply({**self.sites.declared, "schemas": {"sales": settings}}, prune=prune)

    def rebuild(self, table: str, query: str, properties: dict[str, str] = FEED, *, keeps_log: bool = False) -> None:
        """Build a table again, with CREATE OR REPLACE or with DROP and CREATE."""
        if not keeps_log:
            self.drop(table)
        self[table].create(query, properties, verb="CREATE OR REPLACE")

    def held(self) -> dict[str, list[str]]:
        """Return the names of the held entries, by table."""
        found: dict[str, list[str]] = {}
        for each in Syncs(self.lake).held():
            assert_declared(each)
            found.setdefault(each["folder"].rpartition("/")[2], []).append(each["name"])
        return found

    def decide(self, **verdicts: str) -> None:
        """Approve or reject what some tables hold."""
        syncs = Syncs(self.lake)
        lists = {each["folder"].rpartition("/")[2]: each["list"] for each in syncs.held()}
        for table, verdict in verdicts.items():
            getattr(syncs, verdict)(lists[table])

    def failed_check(self) -> str:
        """Return what `status --check` reports about the syncs, whatever its age."""
        return "\n".join(each for each in self.lake.overdue(timedelta(0)) if "sync of" in each)

    def checked_problems(self) -> list[str]:
        """Return the lines of `failed_check` about problems. An unsettled conflict is none."""
        return [each for each in self.failed_check().splitlines() if "unsettled conflict" not in each]

    def contents(self) -> dict[str, list[tuple]]:
        return {each.parent.name: self[each.parent.name].rows() for each in self.path.glob("*/_delta_log")}

    def status(self) -> dict[str, dict]:
        """Return the `sync_status` record of the schema and of each table, by the last name in its folder's path."""
        records = Syncs(self.lake).status()
        for each in records:
            assert_declared(each)
        return {each["folder"].rpartition("/")[2]: each for each in records}


@contextmanager
def schemas(spark, root: Path, *hosts: str, **policy) -> Iterator[list[Schema]]:
    """Yield a schema without tables for each host of a new organization that declares no stores. No round has run."""
    declared = {"profile": "modern", "policy": policy, "hosts": {each: {"lake": str(root / each)} for each in hosts}}
    with Sites(spark, declared, datetime.now(UTC)) as sites:
        for each in hosts:
            sites.init(each)
        yield [Schema(sites, each) for each in hosts]


def settle(*sites: Schema, **options) -> None:
    """Let the hosts take turns until a turn of all changes no table and no lake."""
    for _ in range(8):
        before = [each.lake._context.version() for each in sites]
        if not any([each.replicate(**options) for each in sites]) and before == [each.lake._context.version() for each in sites]:
            return
    raise AssertionError("The hosts do not come to rest.")


def assert_equal_without_problems(*sites: Schema, **options) -> None:
    """Replicate at each host, and again at all but the last."""
    for each in (*sites, *sites[:-1]):
        each.replicate(**options)
    assert [each.problems for each in sites] == [{}] * len(sites) and not any(each.checked_problems() for each in sites)
    assert all(each.contents() == sites[0].contents() for each in sites)
