"""Delete the bodies and blocks that a lake no longer needs. The rules are in `retention`.

Writers skip the bodies that a lake already has, and most lakes have no lock that keeps them out. So a purge has four steps:

1. Record the rows in `pending_purges`. From then on, writers treat them as absent (`bodies.lacking_hashes`).
2. Look for writers that may have missed the record. A claim in the ledger separates the rounds that may have from those that see
   it (`rounds.fence_writers`). Any other writer has first committed a block list.
3. Append a new copy of each recorded body that is needed after all.
4. Delete the recorded rows, and then the record.

Rounds continue meanwhile. No step needs to be undone, so the process may stall or be killed anywhere. The next purge
completes the work.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.content.body_transfer import LOCATIONS, content_of, pending_purges, renew_bodies
from pfspark.content.stored_blocks import LISTS
from pfspark.maintenance import retention
from pfspark.maintenance.hosts.outbox import unpulled_bodies
from pfspark.maintenance.retention import hashes_except
from pfspark.model.constants import BATCH_RETENTION, MAX_TIME, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, OBJECT_KEY
from pfspark.model.schemas import BASE_SUFFIX, PENDING_PURGES, TABLE_RECORDS
from pfspark.model.units import MAX_AHEAD
from pfspark.replication.head import Head
from pfspark.replication.state_rebuild import pending_edits
from pfspark.rules import blocks, purges, rollback
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage import content_batches
from pfspark.storage.delta import table_creation
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.ledger import LEDGER

SECOND = timedelta(seconds=1)

RESUME_PERIOD = timedelta(days=30)
"""How long the blocks of an interrupted import or pull are kept, so that it can continue where it stopped."""


class _Aging(NamedTuple):
    """The `batches` whose retention is over by the system time, and whether a wrong clock hides the age of others."""

    batches: DataFrame
    is_incomplete: bool


def _aging(head: Head) -> _Aging:
    """Find the last round that is old enough. All earlier ones are too, even if a wrong clock has dated them."""
    snapshot, now = head.snapshot, datetime.now(UTC)
    recent, last = ledger_queries.ended_after(snapshot.tables, now - BATCH_RETENTION), snapshot.row.round
    while last in recent:
        last -= 1
    aged = Relation.of([{"aged_round": last}], "aged_round bigint")
    batches = retention.aged_batches(snapshot.relation("changes", cache=True).node, aged=aged.node)
    return _Aging(batches, any(round > last and ended > now + MAX_AHEAD for round, ended in recent.items()))


def needed_bodies(head: Head, now: datetime) -> tuple[DataFrame, ...]:
    """Return the queries whose `hash` columns name the bodies that the lake must keep, without their blocks."""
    state = head.state
    latest = replace(head.snapshot, user_table_versions={})  # includes the edits that were submitted during maintenance
    history = table_creation.retained_history(latest.tables)
    defaults = (
        {
            "org": org,
            "now": max(now, head.last_round_at.get(org, row["start"])),
            "retention_s": policy.deleted_item_retention // SECOND,
            "history_s": history // SECOND,
        }
        for org, (row, policy) in head.policies.items()
    )
    policies, changes, replicas = Relation.of(defaults, retention.POLICIES).node, state.node("changes"), state.node("replicas")
    folders = retention.folder_retention(state.node("folder_properties"), replicas=replicas, policies=policies)
    edits, receipts = latest.relation("edits", cache=True).node, latest.relation("receipts", cache=True).node
    messages = (latest.relation("messages", cache=True) if head.hosts else Relation.empty(schema_of("messages"))).node
    applied = retention.dated_when_applied(changes, refused=retention.refused_ranges(messages), messages=messages)
    unaged = rollback.except_by(applied, others=_aging(head).batches, key=OBJECT_KEY)
    return (
        retention.retained(unaged, policies=policies, folders=folders),
        retention.recoverable(edits, receipts=receipts, policies=policies, folders=folders),
        retention.in_use(changes, state_table=state.node("state"), replicas=replicas),
        pending_edits(edits, receipts=receipts),
        unpulled_bodies(head),
        _base_bodies(
            latest.relation(TABLE_RECORDS).where(lambda column: column("state") > "").node, changes=changes, replicas=replicas
        ),
    )


@rule("hash string")
def _base_bodies(records: DataFrame, *, changes: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the batches that stand in for the records of a table, even if its folder has deleted them.

    No pass can use them once this lake has erased its last replica of the folder, so they are then left out.
    """
    listed = records.where(F.col("pair").endswith(BASE_SUFFIX)).select(F.col("key").alias("hash"))
    posted = changes.join(listed, "hash", "left_semi").select(*FOLDER_KEY, "hash").join(replicas, list(FOLDER_KEY))
    erased = posted.groupBy("hash").agg(F.bool_and(F.col("standing") == ReplicaStatus.ERASED).alias("is_erased"))
    return listed.join(erased.where("is_erased"), "hash", "left_anti")


class Purge:
    """One purge. Call `record`, then `rounds.fence_writers`, and then `complete` with its result.

    Attributes:
        covered: It removes the batches that were deleted before this time. None if it may leave some of them.
    """

    def __init__(self, now: datetime, written_before: datetime, progress: Callable[[str], object]) -> None:
        """Retention is counted up to `now`. Only rows that were `written_before` a system time are deleted."""
        self._now, self._written_before, self._progress = now, written_before, progress
        self._recorded = Relation.empty(LOCATIONS)
        self.covered: datetime | None = None
        self._unreferenced: dict[int, Relation] = {}
        """The hashes that no version needs, by the last committed round."""

    def record(self, head: Head) -> None:
        """Record the rows of `content` that are no longer needed, and take over those of an interrupted purge."""
        aging, began = _aging(head), datetime.now(UTC)
        self.covered = None if aging.is_incomplete else min(self._written_before, began - BATCH_RETENTION)
        if (expired := self._expired_at(head)) is not None:
            _record(head, expired, aging.batches, self._written_before)
            self._recorded = pending_purges(head.state.evaluator, head.snapshot)

    def complete(self, head: Head) -> int:
        """Delete the recorded rows, and return their number."""
        if self._recorded.is_empty or (expired := self._expired_at(head)) is None:
            return 0
        evaluator, tables = head.state.evaluator, head.snapshot.tables
        renew_bodies(evaluator, head.snapshot, evaluator.run(hashes_except(self._recorded.node, others=(expired.node,))))
        rows, deleted = self._recorded.frame(evaluator.spark), 0
        for batch in content_batches.conditions(tables, rows):
            self._progress("deleting expired bodies")
            deleted += tables.writer.delete_matching("content", rows, batch)
        tables.writer.delete_matching(
            PENDING_PURGES, rows.withColumnRenamed("at", "stored_at"), "true"
        )  # not those of another purge
        return deleted

    def _expired_at(self, head: Head) -> Relation | None:
        if (last_round := head.snapshot.summary.round) not in self._unreferenced:
            unreferenced = hashes_except(content_of(head.snapshot).select(LISTS).node, others=needed_bodies(head, self._now))
            self._unreferenced = {last_round: head.state.evaluator.run(unreferenced)}
        if (expired := _expired(head, self._unreferenced[last_round], self._written_before)) is None:
            self._progress("skipped the deletion of bodies: a block list is damaged, so run `pfspark audit --repair`")
            self.covered = None
        return expired


def _expired(head: Head, unreferenced: Relation, written_before: datetime) -> Relation | None:
    """Remove the spared lists, and the blocks of all lists that stay, from the hashes that no version needs."""
    evaluator, snapshot = head.state.evaluator, head.snapshot
    content = content_of(snapshot).select(LISTS).node
    if unreferenced.is_empty or (lists := evaluator.run(blocks.lists(content))).is_empty:
        return unreferenced
    if not evaluator.run(blocks.damaged_lists(lists.node)).is_empty:
        return None  # a block list is damaged, so any block may be needed
    limits = {"written_before": written_before, "resumable_since": datetime.now(UTC) - RESUME_PERIOD}
    spared = retention.spared_lists(
        lists.node, content=content, changes=snapshot.relation("changes", cache=True).node,
        ledger=snapshot.relation(LEDGER, cache=True).node, limits=Relation.of([limits], retention.LIMITS).node,
    )  # fmt: skip
    expired = hashes_except(unreferenced.node, others=(spared,))
    kept = blocks.blocks_of(hashes_except(lists.node, others=(expired,)), content=lists.node)
    return evaluator.run(hashes_except(expired, others=(kept,)))


def _record(head: Head, expired: Relation, aged_batches: DataFrame, written_before: datetime) -> None:
    """Record the old rows of the `expired` bodies. A batch that a wrong clock has dated is as old as the round of its post."""
    evaluator, snapshot, now = head.state.evaluator, head.snapshot, datetime.now(UTC)
    content, values = content_of(snapshot).select(LOCATIONS).node, {"after_round": snapshot.row.round, "now": now}

    def new_purges(rows: DataFrame, before: datetime) -> DataFrame:
        request = Relation.of([values | {"written_before": before}], purges.REQUEST)
        return purges.new_purges(rows, hashes=expired.node, request=request.node)

    limit = Relation.of([{"future": now + MAX_AHEAD}], "future timestamp")
    misdated = retention.misdated_rows(content, batches=aged_batches, limit=limit.node)
    if not (records := evaluator.run(union_all(new_purges(content, written_before), new_purges(misdated, MAX_TIME)))).is_empty:
        table_creation.add_tables(snapshot.tables, [PENDING_PURGES])
        snapshot.tables.writer.append(PENDING_PURGES, evaluator.rows_to_append(records))
