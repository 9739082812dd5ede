"""Find the batches that a lake has of folders which no call has seen.

A round can bring a table's rows together with the deletion of its folder, or with the removal of this site from its replica list.
The table is then only passing through, but its rows must leave the lake's files like any others.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import LIVE
from pfspark.query.syncs.sweeps import Removal, Sweeps
from pfspark.spark.graph.dag import rule
from pfspark.storage.rounds import ledger_queries
from pfspark.sync.store import AnyStore


def removals(site: AnyStore, folders: Mapping[str, str], last: Sweeps, now: datetime) -> list[tuple[str, Removal]]:
    """Return a table's name and a removal for each of some former `folders` whose batches have left since the `last` sweep.

    `folders` has the name of each table by the ID of the folder. The batches have left when the last of them has arrived, or when
    the lake's last replica has ended, whichever is later.
    """
    if not folders:
        return []
    lookup, of_folders = site.current(), {"org": site.org, "folder": [*folders]}
    last_rounds = _last_rounds(
        lookup.history("changes", "folder", "hash", "round", **of_folders).node,
        statuses=lookup.history("replicas", "folder", "round", **of_folders).node,
    )
    in_use = lookup.values("replicas", "folder", **of_folders, standing=LIVE)
    found = (row for row in lookup.evaluator.records(last_rounds, ["folder"]) if row["folder"] not in in_use)
    rounds = {row["folder"]: row["round"] for row in found if row["round"] > last.round}
    ledger = ledger_queries.rows_of_rounds(site.tables, {*rounds.values()}, ["round", "ended"]).to_pylist()
    times = {row["round"]: min(row["ended"], now) for row in ledger}
    return [
        (folders[folder], Removal(since=min(at := times.get(round, now), last.at or now), at=at, round=round))
        for folder, round in rounds.items()
    ]


@rule("folder string, round bigint")
def _last_rounds(changes: DataFrame, *, statuses: DataFrame) -> DataFrame:
    """Return, for each folder that has batches, the last round that has stored one or has changed the status of a replica."""
    batches = changes.where("hash is not null").select("folder", "round")
    of_replicas = statuses.join(batches, "folder", "left_semi").select("folder", "round")
    return batches.union(of_replicas).groupBy("folder").agg(F.max("round").alias("round"))
