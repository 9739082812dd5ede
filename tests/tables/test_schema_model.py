"""Three hosts edit, rebuild, restore, drop and move the same tables, amid outages, kills and power failures.

Every row is written once, so a row that a table has twice was doubled. A call may remove a row only if a user has removed it
somewhere, another site still has it, it is listed as a conflict, or this site has given a verdict that covers it. Dropping a
table gives up no row. Tables that differ once the sites are at rest must have a problem, and the remedies must then make them
equal.
"""

import itertools
import random
import shutil
from collections import Counter, defaultdict
from contextlib import ExitStack
from uuid import uuid4

import pytest

from pfspark.errors import UsageError
from tests.support.power import LOSSES, Disk
from tests.support.schemas import Schema, schemas
from tests.support.shortcuts import without_shortcuts
from tests.support.syncs import Killed, killing
from tests.support.table_sync import forget_logs

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

TABLES, LIMIT = ("keyed", "log"), 2
OPTIONS = {"keys": {"keyed": "id"}, "max_delete": LIMIT, "folder": "/sales"}
CHANGES = (
    "insert", "update", "recreate", "replace", "swap", "overwrite", "reload", "new columns", "bad join", "restore", "drop",
    "view", "rival rebuilds", "move",
)  # fmt: skip
FAULTS = ("outage", "kill", "power failure", "absent schema", None, None)


class Site:
    """The users' view of one host's schema, which is a directory unless it has a name in the `catalog`."""

    def __init__(self, schema: Schema, spark, catalog: str | None = None):
        self.schema, self.spark, self.catalog, self.host = schema, spark, catalog, schema.host
        spark.sql(f"CREATE SCHEMA {catalog}") if catalog else schema.path.mkdir(parents=True)
        self.kinds = {}
        """Whether each name that users have filled is a view."""

    def name(self, table):
        return f"{self.catalog}.{table}" if self.catalog else f"delta.`{self.schema.path / table}`"

    def exists(self, table):
        if self.catalog:
            return self.spark.catalog.tableExists(self.name(table)) and self.kinds.get(table) != "view"
        return any((self.schema.path / table).glob("_delta_log/*.json"))

    def rows(self, table):
        return Counter(map(tuple, self.spark.table(self.name(table)).select("id", "v").collect() if self.exists(table) else ()))

    def drop(self, table):
        if self.catalog:
            self.spark.sql(f"DROP {'VIEW' if self.kinds.get(table) == 'view' else 'TABLE'} IF EXISTS {self.name(table)}")
        else:
            shutil.rmtree(self.schema.path / table, ignore_errors=True)
        self.kinds.pop(table, None)

    def put_view(self, table):
        """A directory has no views, so it gets files of another format."""
        if self.catalog:
            self.spark.sql(f"CREATE VIEW {self.name(table)} AS SELECT 1 AS id")
        else:
            self.spark.range(1).write.parquet(str(self.schema.path / table))
        self.kinds[table] = "view"

    def rename(self, table, other):
        if self.catalog:
            self.spark.sql(f"ALTER TABLE {self.name(table)} RENAME TO {self.name(other)}")
        else:
            (self.schema.path / table).rename(self.schema.path / other)
        forget_logs(self.spark)

    def replicate(self, **options):
        results = self.schema.lake.replicate(self.catalog or self.schema.path, **OPTIONS, **options)
        self.schema.problems = {name: problem for name, each in results.items() if (problem := each.pop("problem"))}
        return {name: counts for name, each in results.items() if (counts := {key: n for key, n in each.items() if n})}


class Story:
    """What users have done, and what the calls may therefore do.

    Attributes:
        given_up: The rows that a user has removed from a table, by table.
        dropped: The rows of each dropped table, by site and table. They are given up if it is built again before that is sent.
        covered: The rows of each site and table that a verdict or a remedy of that site may discard.
        approved: The tables for which some site has accepted a large loss.
    """

    def __init__(self, rng, sites):
        self.rng, self.sites, self.numbers, self.events = rng, sites, itertools.count(), Counter()
        self.given_up, self.covered, self.dropped = defaultdict(set), defaultdict(set), {}
        self.approved = set()

    def new_rows(self, count):
        return [(number, f"row {number}") for number in itertools.islice(self.numbers, count)]

    @staticmethod
    def query(rows, extra=""):
        return f"SELECT id, v {extra} FROM VALUES {', '.join(map(str, rows))} AS rows(id, v)"

    def sql(self, site, table, *statements):
        before = site.rows(table)
        for each in statements:
            site.spark.sql(each.replace("$t", site.name(table)))
        self.given_up[table] |= {*(before - site.rows(table))}

    def build(self, site, table, rows, way, extra=""):
        statement = f"TABLE $t USING delta TBLPROPERTIES (delta.enableChangeDataFeed = true) AS {self.query(rows, extra)}"
        if way == "replace" and site.exists(table):
            return self.sql(site, table, f"CREATE OR REPLACE {statement}")
        self.drop(site, table)
        if self.rng.random() < 0.25:
            self.call(site)
        self.given_up[table] |= self.dropped.pop((site, table), set())
        if site.exists(table):  # the call has created it
            return self.sql(site, table, f"CREATE OR REPLACE {statement}")
        self.sql(site, "staged" if way == "swap" else table, f"CREATE {statement}")
        return way == "swap" and site.rename("staged", table)

    def drop(self, site, table):
        self.dropped[site, table] = self.dropped.get((site, table), set()) | {*site.rows(table)}
        site.drop(table)

    def change(self, site, table, kind):
        print(site.host, kind, table)
        self.events[kind] += 1
        present = sorted(site.rows(table))
        rebuilt = [*present[1:], *self.new_rows(max(2, 4 - len(present)))]
        padding = ", NULL" * (len(site.spark.table(site.name(table)).columns) - 2) if site.exists(table) else ""
        if kind in ("recreate", "replace", "swap") or not (present or kind == "move"):
            self.build(site, table, rebuilt, kind)
        elif kind == "insert":
            self.sql(site, table, f"INSERT INTO $t (id, v) {self.query(self.new_rows(2))}")
        elif kind == "update":
            self.sql(site, table, f"UPDATE $t SET v = 'row {next(self.numbers)}' WHERE v = '{present[-1][1]}'")
        elif kind == "overwrite":
            self.sql(site, table, f"INSERT OVERWRITE $t {self.query(rebuilt, padding)}")
        elif kind == "reload":
            self.sql(site, table, "TRUNCATE TABLE $t"), self.call(site)
            self.sql(site, table, f"INSERT INTO $t (id, v) {self.query(sorted({*rebuilt} - {*site.rows(table)}))}")
        elif kind == "new columns":
            self.build(site, table, rebuilt, self.rng.choice(["recreate", "replace"]), f", 1 AS added_{next(self.numbers)}")
        elif kind == "bad join":
            self.build(site, table, present[:1], self.rng.choice(["recreate", "replace"]))
        elif kind == "restore":
            self.sql(site, table, "DELETE FROM $t WHERE id % 2 = 0"), self.call(site)
            [version] = (
                site.spark.sql(f"DESCRIBE HISTORY {site.name(table)}")
                .where("operation = 'DELETE'")
                .agg({"version": "max"})
                .first()
            )
            version and self.sql(site, table, f"RESTORE TABLE $t TO VERSION AS OF {version - 1}")
        elif kind in ("drop", "view"):
            self.drop(site, table), kind == "view" and site.put_view(table)
        elif kind == "rival rebuilds":
            for each in self.rng.sample(self.sites, 2):
                self.build(each, "log", rebuilt + self.new_rows(self.rng.randrange(2)), "replace")
        elif not site.catalog:
            self.call(site)  # the schema must be known under its former name
            moved = site.schema.path.parent.with_name(f"moved {next(self.numbers)}")
            site.schema.path = site.schema.path.parent.rename(moved) / "sales"

    def call(self, site, fault=None, **options):
        """Make a call, check what it has changed, and return whether it has found anything to do."""
        before, version = {table: site.rows(table) for table in TABLES}, site.schema.lake._context.version()
        fault = None if site.catalog and fault in ("power failure", "absent schema") else fault
        counts = self._call_amid(site, fault, options)
        for table in TABLES:
            self._check(site, table, before[table], site.rows(table))
            if table not in site.schema.status():  # its drop is sent, so a later table is another one
                self.dropped.pop((site, table), None)
        return bool(counts) or version != site.schema.lake._context.version()

    def _call_amid(self, site, fault, options):
        hosts, path, counts = site.schema.sites, site.schema.path, {}
        disk = Disk(path) if fault == "power failure" else None
        with ExitStack() as stack:
            if fault == "outage":
                stack.enter_context(hosts.unreachable(self.rng.choice([each.host for each in self.sites if each is not site])))
            elif fault == "absent schema":
                stack.callback(path.rename(path.with_name("unmounted")).rename, path)
                options = options | {"direction": "both" if site.schema.status().keys() - {"sales"} else "pull"}
            elif fault:
                stack.enter_context(without_shortcuts())
                patch = stack.enter_context(pytest.MonkeyPatch.context())
                patch.setattr(site.schema.lake._context.tables, "hook", killing(self.rng.randrange(2, 24)))
                disk and stack.enter_context(disk.watching(lambda _: None))
            try:
                print(site.host, "calls", fault or "", options or "", counts := site.replicate(**options), site.schema.problems)
            except Killed:
                print(site.host, "is killed", fault)
                self.events["killed"] += 1
        if fault in ("kill", "power failure"):
            hosts.stop(site.host)
        if disk:
            write = disk.image()
            shutil.rmtree(path), write(path, LOSSES["dropped"])
        if fault:
            forget_logs(site.spark)
            self.events[fault] += 1
        return counts

    def _check(self, site, table, before, after):
        assert all(count <= max(1, before[row]) for row, count in after.items()), (
            f"{site.host} has doubled rows of {table}: {after}"
        )
        is_gutted = len(before) - len(after) > LIMIT and 2 * len(after) < len(before)
        assert not is_gutted or table in self.approved, f"{site.host} has lost most rows of {table}"
        if removed := {*before} - {*after} - self.given_up[table] - self.covered[site, table]:
            elsewhere = {row for other in self.sites if other is not site for row in other.rows(table)}
            assert not removed - elsewhere - self._conflicts(site, table), f"{site.host} has lost {removed} of {table}"

    @staticmethod
    def _conflicts(site, table):
        try:
            return {*map(tuple, site.schema.lake.row_conflicts(site.host, f"/sales/{table}").select("id", "v").collect())}
        except UsageError:
            return set()

    def decide(self, site, verdicts):
        """Approve or reject what a site holds."""
        for table in site.schema.held():
            verdict = "approve" if site.kinds.get(table) == "view" else self.rng.choice(verdicts)
            print(site.host, verdict, table)
            self.cover(site, table)
            site.schema.decide(**{table: verdict})
            self.events[verdict] += 1

    def cover(self, site, table):
        self.covered[site, table] |= {*site.rows(table)}
        self.approved.add(table)

    def settle(self, verdicts=()):
        quiet = 0
        for site in self.sites * 12:
            verdicts and self.decide(site, verdicts)
            quiet = 0 if self.call(site) or (verdicts and site.schema.held()) else quiet + 1
            if quiet == len(self.sites):
                return
        pytest.fail("The sites do not come to rest.")

    def differing(self):
        """Return the tables that are still replicated somewhere, and are not the same at all sites."""
        live = {name for site in self.sites for name, each in site.schema.status().items() if each.get("lag_s") is not None}
        return [table for table in sorted(live) if any(site.rows(table) != self.sites[0].rows(table) for site in self.sites)]


@pytest.mark.parametrize("seed", [1, 2])
def test_no_row_is_lost_or_doubled_and_every_difference_is_a_problem(seed, spark, tmp_path, pytestconfig):
    rng, catalog = random.Random(seed + 2 * (pytestconfig.getoption("--seed") - 1)), f"spark_catalog.model_{uuid4().hex}"
    with schemas(spark, tmp_path, "eu", "us", "asia", backfill_timeouts_remote=["1s", "1s", "1s"]) as (eu, us, asia):
        sites = [Site(eu, spark), Site(us, spark), Site(asia, spark, catalog)]
        story, owners = Story(rng, sites), dict(zip(TABLES, rng.sample(sites, 2), strict=True))
        for table, site in owners.items():
            story.build(site, table, story.new_rows(6), "recreate"), story.call(site)
        story.settle()
        faults = itertools.cycle(rng.sample(FAULTS, len(FAULTS)))
        for kind in rng.sample(CHANGES, len(CHANGES)):
            table = rng.choice(TABLES)
            story.change(site := owners[table] if rng.random() < 0.6 else rng.choice(sites), table, kind)
            for caller in (site, *rng.sample(sites, 2))[rng.randrange(2) :]:
                story.call(caller, next(faults))
                rng.random() < 0.7 and story.decide(caller, ["approve", "approve", "reject"])
        story.settle()
        for table in story.differing():
            assert any(table in each for site in sites for each in site.schema.checked_problems()), table

        for site, table in itertools.product(sites, TABLES):
            site.kinds.get(table) == "view" and site.drop(table)
        story.settle(["approve"])
        for site, table in itertools.product(sites, TABLES):
            if "--refill" in site.schema.problems.get(table, ""):
                story.cover(site, table), story.call(site, tables=table, refill=True)
        story.settle(["approve"])
        assert story.differing() == [] and not any(site.schema.checked_problems() for site in sites)
        assert not any(each.get("differing") for site in sites for each in site.replicate(verify=True).values())
        assert {*FAULTS, "killed", "approve"} - {None} <= {*story.events}, story.events
    spark.sql(f"DROP SCHEMA {catalog} CASCADE")
