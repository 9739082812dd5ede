"""Compare the checksum of a table with those that the other sites have recorded after applying the same changes.

This reads their lakes, but no table. It finds that two tables have parted whatever the cause, as long as their passes have seen
the rows. A difference stays on record until a comparison finds none, or until one of the tables is repaired.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from functools import partial
from threading import Lock

from pfspark.model.units import counted
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Difference, Health, TableFacts, TableSum
from pfspark.replication.hosts.access import PeerError, read_peer
from pfspark.sync.store import AnyStore
from pfspark.sync.table.change_sets.listing import Folder
from pfspark.sync.table.remedies import Commands

logger = logging.getLogger(__name__)

Sums = Mapping[str, list[TableSum]]
"""The sums of one store's tables, by each of the `Health.folder_names`."""


class OtherSites:
    """What the other stores have recorded about their tables. Each lake is read once, when a table first needs it."""

    def __init__(self, store: AnyStore, *, is_watching: bool) -> None:
        """A sync that `is_watching` waits only briefly for a silent peer."""
        self._store, self._is_watching, self._lock = store, is_watching, Lock()
        self._sums: dict[str, Sums | None] | None = None

    def check(self, facts: TableFacts, folder: Folder, commands: Commands) -> TableFacts:
        """Return the facts of a table with its present `differences`."""
        if facts.sum is None or facts.is_dropped or not (others := folder.replicas - {folder.store}):
            return facts.model_copy(update={"differences": {}})
        with self._lock:
            self._sums = dict(self._read()) if self._sums is None else self._sums
        differences = {}
        for store in sorted(others & self._sums.keys()):
            sums, earlier = self._sums[store], facts.differences.get(store)
            theirs = None if sums is None else [*sums.get(folder.id, ()), *sums.get(folder.path.lower(), ())]
            if difference := _difference(facts.sum, theirs, earlier, store, commands):
                differences[store] = difference
        return facts.model_copy(update={"differences": differences})

    def _read(self) -> Iterator[tuple[str, Sums | None]]:
        """Yield each store in service with the sums of its tables, or with None if its lake cannot be read."""
        runner, org = self._store.runner, self._store.org
        hosts = runner.last_head().hosts.get(org)
        if hosts is None or len(hosts.stores_of(hosts.local)) > 1:
            syncs = sync_health.read(self._store.tables.recent_snapshot(), org=org)
            yield from ((store, _sums(syncs, store)) for store in {each.store for each in syncs})
        for peer in (each for each in runner.peers(org) if not each.is_retired) if hosts else ():
            assert hosts is not None
            found = None
            try:
                if peer.snapshot and peer.has_copies:
                    read = partial(sync_health.read, peer.snapshot, org=org)
                    found = read_peer(self._store.tables, peer, read, may_postpone=self._is_watching)
            except PeerError as error:
                logger.info("Cannot compare the tables with those of host %s: %s", peer.host, error)
            yield from ((store, None if found is None else _sums(found, store)) for store in hosts.stores_of(peer.host))


def _sums(syncs: list[Health], store: str) -> Sums:
    sums = defaultdict[str, list[TableSum]](list)
    for each in syncs:
        if each.store == store and each.table and each.table.sum and not each.table.is_dropped:
            for name in each.folder_names:
                sums[name].append(each.table.sum)
    return sums


def _difference(
    ours: TableSum, theirs: list[TableSum] | None, earlier: Difference | None, store: str, commands: Commands
) -> Difference | None:
    """Return how a table differs from those of another `store`, as far as is known. `theirs` is None if they cannot be read."""
    comparable = [each for each in theirs or () if ours.is_comparable(each)]
    if not comparable:
        is_unrepaired = earlier and earlier.writers[0] == ours.writer
        is_same = earlier and (theirs is None or any(each.writer == earlier.writers[1] for each in theirs))
        return earlier if is_unrepaired and is_same else None
    if (other := next((each for each in comparable if ours.contradicts(each)), None)) is None:
        return None
    sizes = f"It has {counted(ours.rows, 'row')} here, and {other.rows:,} there. " if ours.rows != other.rows else ""
    problem = (
        f"it differs from the table of site {store}, although both have applied the same changes. {sizes}To find the wrong rows "
        f"and their repair, go to each site and {commands.repeat('--verify')}"
    )
    return Difference(since=earlier.since if earlier else datetime.now(UTC), problem=problem, writers=(ours.writer, other.writer))
