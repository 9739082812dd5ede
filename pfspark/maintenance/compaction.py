"""Rewrite the tables of rounds with fewer rows, without changing any store's folders, items, CNSets or gaps.

The history tables lose detail that traces and reports show, but earlier rounds are still read from the Delta versions that they
pin. Item expiry and replica erasure are decided by rounds (`rules.aging`, `rules.removal`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import NamedTuple

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Outcome, RoundKind
from pfspark.model.keys import CNSET_KEY, FOLDER_KEY, PEER_KEY, REPLICA_KEY, STORE_KEY
from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.replication.hosts.polling import ledger_digests
from pfspark.replication.restore_history import last_restores
from pfspark.replication.state_rebuild import backfill_array, creation_rounds, newest, pending_tasks, per_store_rows
from pfspark.rules import transitions
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.backends.spark.writer import MAX_ROWS_PER_FILE
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.digests import table_digests
from pfspark.storage.snapshot import Snapshot

BODY_GRACE = timedelta(days=1)
"""The minimum age of a body to delete. A body is written before its edit, so a newer one may not be referenced yet."""

MIN_SUPERSEDED = 1_000
MIN_SUPERSEDED_SHARE = 0.2
"""The minimum number and share of superseded rows for rewriting a single-file state table. A Spark commit takes seconds."""


Progress = Callable[[str], object]


class Compacted(NamedTuple):
    """The `rows` that can replace those of some tables at a `snapshot`, and how many rows that `removed` from each."""

    snapshot: Snapshot
    rows: Mapping[str, Relation]
    removed: Mapping[str, int]


def compact(snapshot: Snapshot, evaluator: Evaluator) -> Compacted:
    """Compute the new rows of the tables that are worth rewriting. This writes nothing, so it needs no writer role."""
    stored = {name: snapshot.relation(name, cache=True) for name in ("state", "agenda", "backfill", *STATE_TABLES)}
    sizes = {name: rows.frame(evaluator.spark).count() if rows.count is None else rows.count for name, rows in stored.items()}
    compacted = _compacted_history(snapshot, evaluator) | _compacted_state(snapshot, evaluator, sizes)
    return Compacted(snapshot, compacted, {name: sizes[name] - rows.estimated_rows for name, rows in compacted.items()})


def with_later_rounds(compacted: Compacted, snapshot: Snapshot, evaluator: Evaluator) -> Compacted:
    """Add the rows that rounds have appended up to a later snapshot. If anything else has happened, compact again."""
    earlier = compacted.snapshot.row
    if snapshot.row.sealed(earlier.digest) == snapshot.row and snapshot.row.kind == RoundKind.OPENED:
        return compacted
    is_continued = ledger_digests(snapshot, [earlier.round]) == {earlier.round: earlier.digest}
    kinds = ledger_queries.kinds_between(snapshot.tables, earlier.round, snapshot.row.round)
    if not (is_continued and kinds <= {RoundKind.OPENED, RoundKind.PLAYED}):
        return compact(snapshot, evaluator)

    def appended(name: str) -> DataFrame:
        return snapshot.relation(name).where(lambda column: column("round") > earlier.round).fetched().node

    extended = evaluator.run_all({name: union_all(rows.node, appended(name)) for name, rows in compacted.rows.items()})
    return Compacted(snapshot, extended, compacted.removed)


def rewrite(
    snapshot: Snapshot, evaluator: Evaluator, content: Mapping[str, Relation], progress: Progress = lambda step: None
) -> dict[str, str]:
    """Replace tables with materialized rows, and return their digests.

    Each file gets one range of (org, folder), so that a round can skip the files of folders without work.
    """
    for name, rows in content.items():
        progress(f"rewriting {name}")
        order = FOLDER_KEY if "folder" in TABLES[name].key else TABLES[name].key
        files, frame = -(-rows.estimated_rows // MAX_ROWS_PER_FILE), rows.frame(evaluator.spark)
        ranges = frame.repartitionByRange(files, *order) if files > 1 else frame.coalesce(1)
        ledger_queries.require_writer_role(snapshot.tables, snapshot.row.round)
        snapshot.tables.writer.rewrite(name, ranges.sortWithinPartitions(*order), snapshot.row.round)
    return table_digests(evaluator, content)


@rule(like="rows")
def merged_state(rows: DataFrame) -> DataFrame:
    """Merge the ranges of the `state` table. Each keeps the latest round and time of its key."""
    latest = rows.groupBy(*CNSET_KEY).agg(F.max("round").alias("round"), F.max("at").alias("at"))
    return cnset.canonical(rows, CNSET_KEY).join(latest, list(CNSET_KEY)).select(*TABLES["state"].names)


@rule(like="backfill_events")
def needed_backfill_events(
    backfill_events: DataFrame, *, state_table: DataFrame, replicas: DataFrame, receipts: DataFrame
) -> DataFrame:
    """Return the `backfill` events that compaction must keep (R105, R122).

    These are all events of replicas that still have gaps, each store's last request to each peer, and the requests that it sent
    since it last received a message from that peer.
    """
    gaps = backfill_array(
        backfill_events,
        state_table=state_table,
        replicas=newest(replicas, key=REPLICA_KEY),
        created=creation_rounds(replicas),
    )
    received = receipts.where(F.col("message_id").isNotNull() & (F.col("outcome") != Outcome.LOST))
    last_received = received.groupBy(*STORE_KEY, cnset.store_of("sender").alias("peer")).agg(
        F.max("round").alias("received_round")
    )
    requests = backfill_events.where("of is not null").withColumn("peer", F.col("of"))
    with_rounds = requests.withColumn("last_request_round", F.max("round").over(Window.partitionBy(*PEER_KEY))).join(
        last_received, list(PEER_KEY), "left"
    )
    contacts = with_rounds.where("round = last_request_round or round >= coalesce(received_round, 0)").select(
        *backfill_events.columns
    )
    return backfill_events.join(gaps.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi").unionByName(contacts).distinct()


def _compacted_history(snapshot: Snapshot, evaluator: Evaluator) -> dict[str, Relation]:
    store_rows = per_store_rows(lambda name: snapshot.relation(name, cache=True).node, last_restores(snapshot).node)
    backfill_events = needed_backfill_events(
        store_rows["backfill"],
        state_table=store_rows["state"],
        replicas=store_rows["replicas"],
        receipts=snapshot.relation("receipts", cache=True).node,
    )
    return evaluator.run_all(
        {"state": merged_state(store_rows["state"]), "agenda": pending_tasks(store_rows["agenda"]), "backfill": backfill_events}
    )


def _compacted_state(snapshot: Snapshot, evaluator: Evaluator, sizes: Mapping[str, int]) -> dict[str, Relation]:
    """Return the current rows of each state table that is worth rewriting.

    A table that spans several files is always rewritten, so that its files stay sorted.
    """
    large = [name for name in STATE_TABLES if sizes[name] >= MIN_SUPERSEDED]
    current = evaluator.run_all(
        {name: transitions.current_rows(snapshot.relation(name, cache=True).node, key=TABLES[name].key) for name in large}
    )
    return {
        name: rows
        for name, rows in current.items()
        if rows.estimated_rows > MAX_ROWS_PER_FILE
        or sizes[name] - rows.estimated_rows >= max(MIN_SUPERSEDED, sizes[name] * MIN_SUPERSEDED_SHARE)
    }
