"""Compare the checksum of a table with those that the other sites have recorded after applying the same changes.

This reads their lakes, but no table. It finds that two tables have different rows whatever the cause, as long as their passes
have seen the rows. Such a finding is a *difference*. It is kept in the table's health until a comparison finds none, or until a
table is repaired or verified. Its `writers` are those of this table and of the other one, and a repair gives a table a new one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from datetime import UTC, datetime
from threading import Lock

from pfspark.model.constants import MIN_TIME
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Difference, Health, TableFacts, TableSum
from pfspark.sync.control.other_sites import syncs_of_others
from pfspark.sync.store import AnyStore
from pfspark.sync.table.change_sets.listing import Folder
from pfspark.sync.table.remedies import Commands

Tables = Mapping[str, list[Health]]
"""One store's tables that have a checksum, by each of their `Health.folder_names`."""


class CrossCheck:
    """What the other stores have recorded about their tables. Each lake is read once, when a table first needs it."""

    def __init__(self, store: AnyStore, *, is_watching: bool) -> None:
        """Prepare the checks for the tables of a `store`. A sync that `is_watching` waits only briefly for a silent peer."""
        self._store, self._is_watching, self._lock = store, is_watching, Lock()
        self._by_store: dict[str, Tables | None] | None = None

    def check(self, health: Health, facts: TableFacts, folder: Folder, commands: Commands) -> TableFacts:
        """Return a table's `facts` with new `differences`: one for each site from whose table it now differs.

        Two checksums are compared only if both tables have applied the same changes. Otherwise, or if the other lake cannot be
        read, a known difference stands until this table is repaired (which gives it a new writer) or verified.
        """
        if facts.sum is None or facts.is_dropped or not (others := folder.replicas - {folder.store}):
            return facts.model_copy(update={"differences": {}})
        with self._lock:
            self._by_store = self._read() if self._by_store is None else self._by_store
        differences: dict[str, Difference] = {}
        for store in sorted(others & self._by_store.keys()):
            tables, earlier = self._by_store[store], facts.differences.get(store)
            found = () if tables is None else (*tables.get(folder.id, ()), *tables.get(folder.path.lower(), ()))
            other = max(found, key=lambda each: each.row_at or MIN_TIME, default=None)
            theirs = other.table.sum if other and other.table else None
            if theirs and facts.sum.is_comparable(theirs):
                difference = _difference(facts.sum, theirs, earlier, store, commands) if facts.sum.contradicts(theirs) else None
            else:  # `tables` is None if the other lake cannot be read
                difference = earlier if tables is None else other and _standing(facts.sum, earlier, other, folder.store, commands)
                if difference and (difference.writers[0] != facts.sum.writer or self._is_verified(health, difference)):
                    difference = None
            differences |= {store: difference} if difference else {}
        return facts.model_copy(update={"differences": differences})

    def _is_verified(self, health: Health, difference: Difference) -> bool:
        """Return whether a verification has found this table sound since a difference began."""
        verified = sync_health.read_verifications(self._store.tables.recent_snapshot(), [health]).get(health.id)
        return verified is not None and verified.problem is None and verified.at > difference.since

    def _read(self) -> dict[str, Tables | None]:
        """Return the tables of each other store, or None for a store whose lake cannot be read."""
        others = syncs_of_others(self._store, may_postpone=self._is_watching)
        return {store: None if syncs is None else _tables_of(syncs) for store, syncs in others.items()}


def _tables_of(syncs: list[Health]) -> Tables:
    """Index one store's syncs by the names of their folders. Only tables that have a checksum and are not dropped count."""
    tables = defaultdict[str, list[Health]](list)
    for each in (each for each in syncs if each.table and each.table.sum and not each.table.is_dropped):
        for name in each.folder_names:
            tables[name].append(each)
    return tables


def _standing(ours: TableSum, earlier: Difference | None, other: Health, store: str, commands: Commands) -> Difference | None:
    """Return the difference that still stands between this table and an `other` one whose checksum cannot be compared now.

    A site whose users keep writing is always ahead, so it relies on what the other site has reported about this one, whose name
    is `store`. Without such a report, the `earlier` difference stands until the other table is repaired, or has recorded a later
    pass. Return None if no difference stands.
    """
    assert other.table is not None and other.table.sum is not None
    theirs, reported = other.table.sum, other.table.differences.get(store)
    if reported and reported.writers == (theirs.writer, ours.writer):
        return earlier or _difference(ours, theirs, reported, other.store, commands)
    has_looked_since = earlier and other.row_at and other.row_at > earlier.since
    return earlier if earlier and earlier.writers[1] == theirs.writer and not has_looked_since else None


def _difference(ours: TableSum, theirs: TableSum, earlier: Difference | None, store: str, commands: Commands) -> Difference:
    """Describe that this table differs from that of another `store`. An `earlier` finding supplies the time since when."""
    problem = (
        f"it differs from the table of site {store}, although both have applied the same changes. If a verification finds "
        f"nothing at either site, go to the one with the right rows and {commands.reseed_there()}. First, go to each site and "
        f"{commands.repeat('--verify')}"
    )
    return Difference(
        since=earlier.since if earlier else datetime.now(UTC), problem=problem, writers=(ours.writer, theirs.writer)
    )
