"""Maintenance: remove and compact data without changing any store's folders, items, CNSets or gaps.

Each step leaves a valid lake, so maintenance may be killed at any point. The history tables lose detail that traces and reports
show, but earlier rounds are still read from the Delta versions that they pin. Item expiry and replica erasure are decided by
rounds (`rules.aging`, `rules.removal`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import aliases, cnset
from pfspark.errors import LakeError
from pfspark.maintenance import mapping_rows
from pfspark.maintenance.integrity import stored_rounds
from pfspark.maintenance.purging import purge_bodies
from pfspark.model.constants import Outcome, RoundKind
from pfspark.model.keys import CNSET_KEY, FOLDER_KEY, PEER_KEY, REPLICA_KEY, STORE_KEY
from pfspark.model.schemas import IMAP_MAPPING, STATE_TABLES, TABLES
from pfspark.replication.directory import newest
from pfspark.replication.head import Head
from pfspark.replication.loading import scan
from pfspark.replication.restore_history import last_restores
from pfspark.replication.state_rebuild import backfill_array, creation_rounds, pending_tasks, per_store_rows
from pfspark.rules import transitions
from pfspark.spark.dag import rule
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.storage import cleanup, scratch, table_creation
from pfspark.storage.digests import table_digests
from pfspark.storage.failures import is_write_conflict
from pfspark.storage.ledger import LEDGER, ROUND_TABLES, USER_TABLES
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.table_io import MAX_ROWS_PER_FILE, TableIO

BODY_GRACE = timedelta(days=1)
"""The minimum age of a body to delete. A body is written before its edit, so a newer one may not be referenced yet."""

MIN_SUPERSEDED = 1_000
MIN_SUPERSEDED_SHARE = 0.2
"""The minimum number and share of superseded rows for rewriting a single-file state table. A Spark commit takes seconds."""


Progress = Callable[[str], object]


def maintain(head: Head, now: datetime | None, progress: Progress) -> tuple[dict[str, int], dict[str, str]]:
    """Run all steps. Return the number of rows removed per table, and the digest of each rewritten table."""
    tables, evaluator, started = head.snapshot.tables, head.state.evaluator, datetime.now(UTC)
    snapshot, row_counts = head.snapshot, {name: tables.count(name) for name in ROUND_TABLES}
    _remove_uncommitted(snapshot, evaluator, progress)
    compacted = _compacted_history(snapshot, evaluator) | _compacted_state(snapshot, evaluator, row_counts)
    digests = rewrite(snapshot, evaluator, compacted, progress)
    progress("bodies")
    bodies = purge_bodies(head, now or started, started - BODY_GRACE, progress)
    optional = table_creation.optional_tables(tables)
    mapped = _compact_mapping(snapshot, evaluator, progress) if IMAP_MAPPING in optional else 0
    if snapshot.first_round > 1:  # a former backup, which no longer needs the versions that its `copied` row pins
        for name in USER_TABLES:
            table_creation.reset_retention(tables, name)
    _compact_files(tables, [*TABLES, *optional], digests, progress)
    cleanup.clean_logs(snapshot, optional)
    cleanup.remove_old_snapshots(tables)
    scratch.sweep(tables)
    removed = {name: rows - tables.count(name) for name, rows in row_counts.items()} | {"content": bodies, IMAP_MAPPING: mapped}
    return {name: rows for name, rows in removed.items() if rows}, digests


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
        snapshot.tables.rewrite(name, ranges.sortWithinPartitions(*order), snapshot.row.round)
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
        replicas=newest(replicas, REPLICA_KEY, "round"),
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


@rule(like="rounds")
def _uncommitted(rounds: DataFrame, *, ledger: DataFrame) -> DataFrame:
    return rounds.join(ledger.where(F.col("kind") == RoundKind.OPENED).select("round"), "round", "left_semi")


def _remove_uncommitted(snapshot: Snapshot, evaluator: Evaluator, progress: Progress) -> None:
    """Delete the rows of killed and superseded writers. Only the round numbers that still have rows reach the driver."""
    rounds = stored_rounds(snapshot.tables, evaluator, ROUND_TABLES)
    for page in evaluator.pages(_uncommitted(rounds.node, ledger=scan(snapshot, LEDGER).node), ["table", "round"]):
        for name, rows in groupby(page.to_pylist(), itemgetter("table")):
            progress(f"removing uncommitted rows from {name}")
            snapshot.tables.delete(name, f"round IN ({', '.join(str(row['round']) for row in rows)})")


def _compacted_history(snapshot: Snapshot, evaluator: Evaluator) -> dict[str, Relation]:
    store_rows = per_store_rows(lambda name: scan(snapshot, name).node, last_restores(snapshot).node)
    backfill_events = needed_backfill_events(
        store_rows["backfill"],
        state_table=store_rows["state"],
        replicas=store_rows["replicas"],
        receipts=scan(snapshot, "receipts").node,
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
        {name: transitions.current_rows(scan(snapshot, name).node, key=TABLES[name].key) for name in large}
    )
    return {
        name: rows
        for name, rows in current.items()
        if rows.estimated_rows > MAX_ROWS_PER_FILE
        or sizes[name] - rows.estimated_rows >= max(MIN_SUPERSEDED, sizes[name] * MIN_SUPERSEDED_SHARE)
    }


def _compact_mapping(snapshot: Snapshot, evaluator: Evaluator, progress: Progress) -> int:
    """Delete the obsolete rows of the IMAP mapping, and return their number."""
    progress(f"removing obsolete rows from {IMAP_MAPPING}")
    try:
        return mapping_rows.remove_obsolete(snapshot, evaluator)
    except LakeError as error:  # without the lock of a local lake, a busy sync can win every attempt
        if error.__cause__ is None or not is_write_conflict(error.__cause__):
            raise
        progress(f"skipped the obsolete rows of {IMAP_MAPPING}: a sync keeps writing to it, so the next run removes them")
        return 0


def _compact_files(tables: TableIO, names: Collection[str], rewritten: Collection[str], progress: Progress) -> None:
    for name in names:
        progress(f"compacting {name}")
        # OPTIMIZE would merge the sorted files of a rewritten table.
        if not tables.optimize_and_vacuum(name, optimize=name not in rewritten):
            progress(f"skipped OPTIMIZE or VACUUM of {name}: its catalog manages the table and must run them")


if not TYPE_CHECKING:
    __getattr__ = partial(aliases.renamed, __name__)
