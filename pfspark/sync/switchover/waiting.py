"""Read the sites until their tables have this site's commits, and report the result."""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta

from pfspark.errors import NotArrivedError, UsageError
from pfspark.model.command_lines import run
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, show_duration
from pfspark.spark.jobs.threads import inheriting_thread_pool
from pfspark.spark.scratch.scopes import scoped
from pfspark.sync.replicate.member import THREADS
from pfspark.sync.switchover.arrivals import Arrival
from pfspark.sync.switchover.goals import AwaitedTable
from pfspark.sync.switchover.selection import select_tables
from pfspark.sync.switchover.sites import Sites

logger = logging.getLogger(__name__)

MIN_PAUSE_S = 1.0
"""The least time between two readings."""


def wait_for_tables(
    sites: Sites, names: Sequence[str], at_most: timedelta, progress: Callable[[int, int], object], *, needs_all_sites: bool
) -> list[JsonRecord]:
    """Carry out `Lake.wait_for_tables`, which describes the result and the errors.

    With `needs_all_sites`, a site that does not replicate a table fails the wait too.
    """
    deadline = time.monotonic() + at_most.total_seconds()
    if not (arrivals := _start(sites, names)):
        see_tables = run("tables", "--lake", sites.tables.where)
        raise UsageError(f"There is no table and other site to wait for. To list the replicated tables, {see_tables}.")
    while True:
        began = time.monotonic()
        arrivals = _update(sites, arrivals)
        awaited = arrivals if needs_all_sites else _at_replicating_sites(arrivals)
        ended, done = time.monotonic(), sum(each.missing is None for each in awaited)
        progress(done, len(awaited))
        if done == len(awaited) or ended >= deadline:
            break
        # Readings take at most half of the time, so that they leave a shared cluster to the calls.
        time.sleep(max(0, min(max(MIN_PAUSE_S, sites.poll_interval_s, ended - began), deadline - time.monotonic())))
    _name_skipped_sites([each for each in arrivals if each not in awaited])
    records = [each.record() for each in awaited]
    if incomplete := {each["table"] for each in records if not each["arrived"]}:
        summary = f"Waited {show_duration(at_most)}, but other sites may lack changes of {counted(len(incomplete), 'table')}."
        raise NotArrivedError("\n".join([summary, *describe_missing(records)]), records)
    for each in (each for each in records if each["conflicts"]):
        logger.warning(
            "Table %s has arrived at site %s, where it has %s. To list the changes that have lost, go to that site and %s.",
            each["table"], each["site"], counted(each["conflicts"], "conflict"), _list_conflicts(sites, each),
        )  # fmt: skip
    return records


def _at_replicating_sites(arrivals: Sequence[Arrival]) -> list[Arrival]:
    """Leave out the sites that are not meant to have a table, unless no other site has it. The rows would then be only here."""
    replicated = {each.table for each in arrivals if not each.is_unwanted}
    return [each for each in arrivals if not each.is_unwanted or each.table not in replicated]


def _name_skipped_sites(skipped: Sequence[Arrival]) -> None:
    for site in sorted({each.site for each in skipped}):
        names = ", ".join(each.table.name for each in skipped if each.site == site)
        logger.warning("Not waiting for site %s to get %s, which it does not replicate.", site, names)


def _list_conflicts(sites: Sites, record: JsonRecord) -> str:
    """Return the command for the other site, where only the last part of the table's name is the same."""
    name = record["table"].rpartition("/" if "/" in record["table"] else ".")[2]
    return run("tables", "conflicts", name, "--lake", sites.lake_of(record["site"]))


def compare_once(sites: Sites) -> list[JsonRecord]:
    """Return a `table_arrival` record for each table and other site that replicates it, as they are now."""
    arrivals = _start(sites, ())
    return [each.record() for each in _at_replicating_sites(_update(sites, arrivals))] if arrivals else []


def describe_missing(records: Sequence[JsonRecord]) -> Iterator[str]:
    """Yield what each table lacks at each site. Tables with the same cause, such as an unreachable site, share a message."""
    tables = defaultdict[tuple[str, str], list[str]](list)
    for each in (each for each in records if each["missing"]):
        tables[each["site"], each["missing"]].append(each["table"])
    for (site, missing), names in tables.items():
        yield f"{'Table' if len(names) == 1 else 'Tables'} {', '.join(names)} at site {site}: {missing}"


@scoped
def _start(sites: Sites, names: Sequence[str]) -> list[Arrival]:
    """Note the latest commit of each table, and pair the tables with the other sites."""
    selected = [each for each in select_tables(sites.tables, sites.org, names) if {*sites.stores} - {each.store}]
    if not selected:
        return []
    spark, view = sites.tables.spark, sites.read_local(selected)
    with inheriting_thread_pool(spark, THREADS) as pool:
        tables = sorted(pool.map(lambda each: AwaitedTable(spark, each, view), selected), key=lambda each: each.name)
    if names and (absent := [each.name for each in tables if each.is_absent]):
        raise UsageError(f"This site has no Delta table {absent[0]}. Name only tables that exist.")
    return [Arrival(each, site) for each in tables if not each.is_absent for site in sites.stores if site != each.health.store]


@scoped
def _update(sites: Sites, arrivals: Sequence[Arrival]) -> list[Arrival]:
    """Read all sites, and return the updated arrivals, without those of the tables whose drop has been sent."""
    tables = [*dict.fromkeys(each.table for each in arrivals)]
    remote = sites.read_remote([each.health for each in tables])
    local = sites.read_local([each.health for each in tables])
    with inheriting_thread_pool(sites.tables.spark, THREADS) as pool:
        list(pool.map(lambda each: each.update(local), tables))
    remaining = [each for each in arrivals if not each.table.is_absent]
    for each in remaining:
        each.update(remote.get(each.site, local))
    return remaining
