"""Find the `opened` rounds under which a killed or superseded writer has left rows.

An `opened` round is a number that a writer claimed in the ledger, and under which nothing is ever committed. Most have no rows,
so readers exclude only the rounds that the `ledger_summary` lists. A superseded writer can append at any later time, but its rows
are read only at a version that a round has pinned. So each round accounts for every commit since the previous pins, and searches
a table that has a commit from another writer.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from typing import NamedTuple

from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.constants import RoundKind
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.conversion import to_records
from pfspark.storage.backends.backend import Backend
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.rounds.ledger import ROUND_TABLES, LedgerRow
from pfspark.storage.rounds.ledger_scans import columns_on_driver, list_opened_rounds, opened_rounds
from pfspark.storage.snapshot import INITIAL_VERSION, Snapshot

logger = logging.getLogger(__name__)


class AbandonedRows(NamedTuple):
    """The number of `rows` that a table has under an `opened` round."""

    table: str
    round: int
    rows: int


def pinned_by(previous: Snapshot, row: LedgerRow) -> frozenset[int] | None:
    """Return `LedgerSummary.abandoned` for the row that is about to follow a snapshot."""
    known = previous.summary.abandoned
    try:
        if known is None or row.kind == RoundKind.MAINTAINED:  # maintenance deletes such rows, so the list can shrink
            return frozenset(each.round for each in find(previous, row.versions))
        appended = {name for name in row.facts if row.counts.get(name, 0) >= 0}
        return known | {each.round for each in _search(previous.tables, _written_by_others(previous, row.versions, appended))}
    except (LakeError, *SPARK_ERRORS) as error:
        logger.info("Readers of round %d will scan the ledger, because a table cannot be searched: %r", row.round, error)
        return None


def find(snapshot: Snapshot, versions: Mapping[str, int]) -> list[AbandonedRows]:
    """Return all abandoned rows at table versions that are not older than those of a snapshot."""
    had_none = snapshot.summary.abandoned == frozenset()
    return _search(snapshot.tables, _written_by_others(snapshot, versions, ()) if had_none else versions)


def _written_by_others(previous: Snapshot, versions: Mapping[str, int], appended: Collection[str]) -> dict[str, int]:
    """Return the versions of the round tables to which another writer may have committed since `previous`.

    Maintenance commits do not count, and neither does this writer's one append to each table in `appended`.
    """

    def has_other_commits(name: str) -> bool:
        before = previous.row.versions.get(name, INITIAL_VERSION)
        others = versions[name] - before - (name in appended)
        return others != 0 and others != previous.tables.log.maintenance_commits(name, before, versions[name])

    return {name: versions[name] for name in ROUND_TABLES if name in versions and has_other_commits(name)}


def _search(tables: Backend, versions: Mapping[str, int]) -> list[AbandonedRows]:
    """Count the rows under `opened` rounds at these table versions, on the driver where possible."""
    names = [name for name in ROUND_TABLES if versions.get(name, INITIAL_VERSION) != INITIAL_VERSION]
    opened = list_opened_rounds(tables) if names and tables.driver.is_available else None
    found, frames = list[AbandonedRows](), []
    for name in names:
        if opened is not None and (rows := columns_on_driver(tables, name, ["round"], versions[name])) is not None:
            counts = zip(*(each.to_pylist() for each in rows["round"].value_counts().flatten()), strict=True)
            found += (AbandonedRows(name, number, count) for number, count in counts if number in opened)
        else:
            frames.append(tables.reader.read_deferred(name, versions[name]).select(F.lit(name).alias("table"), "round"))
    if frames:
        stored = union_all(*frames).groupBy("table", "round").agg(F.count("*").alias("rows"))
        found += (AbandonedRows(**row) for row in to_records(stored.join(opened_rounds(tables), "round", "left_semi")))
    return sorted(found)
