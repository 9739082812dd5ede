"""Delete the bodies and blocks that a lake no longer needs. The rules are in `retention`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from pyspark.sql import DataFrame

from pfspark.maintenance import retention
from pfspark.maintenance.hosts.outbox import unpulled_bodies
from pfspark.maintenance.retention import hashes_except
from pfspark.replication.head import Head
from pfspark.replication.hosts.bodies import HASHES, content_of
from pfspark.replication.loading import scan
from pfspark.replication.state_rebuild import pending_edits
from pfspark.replication.stored_blocks import LISTS
from pfspark.rules import blocks
from pfspark.spark.conversion import schema_of
from pfspark.spark.relation import Relation
from pfspark.storage import table_creation
from pfspark.storage.ledger import LEDGER

SECOND = timedelta(seconds=1)

RESUME_PERIOD = timedelta(days=30)
"""How long the blocks of an interrupted import or pull are kept, so that it can continue where it stopped."""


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
    edits, receipts = scan(latest, "edits").node, scan(latest, "receipts").node
    messages = (scan(latest, "messages") if head.hosts else Relation.empty(schema_of("messages"))).node
    applied = retention.dated_when_applied(changes, refused=retention.refused_ranges(messages), messages=messages)
    return (
        retention.retained(applied, policies=policies, folders=folders),
        retention.recoverable(edits, receipts=receipts, policies=policies, folders=folders),
        retention.in_use(changes, state_table=state.node("state"), replicas=replicas),
        pending_edits(edits, receipts=receipts),
        unpulled_bodies(head),
    )


def purge_bodies(head: Head, now: datetime, written_before: datetime, progress: Callable[[str], object]) -> int:
    """Delete the rows of `content` that are no longer needed, and return their number."""
    evaluator, tables, content = head.state.evaluator, head.snapshot.tables, content_of(head.snapshot).select(LISTS).node
    # Materialized first, because the deletion blocks all writers that append bodies.
    unneeded = evaluator.run(hashes_except(content, others=needed_bodies(head, now)))
    if not unneeded.is_empty and not (lists := evaluator.run(blocks.lists(content))).is_empty:
        if not evaluator.run(blocks.damaged_lists(lists.node)).is_empty:
            progress("skipped the deletion of bodies: a block list is damaged, so run `pfspark audit --repair`")
            return 0
        unneeded = _without_needed_blocks(head, unneeded, lists, written_before)
    if unneeded.is_empty:
        return 0
    version, is_old = tables.version("content"), f"content.at < TIMESTAMP '{written_before.isoformat()}'"
    deleted = tables.delete_matching("content", unneeded.frame(evaluator.spark), is_old)
    return deleted and deleted - _restore_listed_blocks(head, unneeded, version)


def _without_needed_blocks(head: Head, unreferenced: Relation, lists: Relation, written_before: datetime) -> Relation:
    """Remove the spared lists, and the blocks of all lists that stay, from the hashes that no version needs."""
    snapshot = head.snapshot
    limits = {"written_before": written_before, "resumable_since": datetime.now(UTC) - RESUME_PERIOD}
    spared = retention.spared_lists(
        lists.node, content=content_of(snapshot).select(LISTS).node, changes=scan(snapshot, "changes").node,
        ledger=scan(snapshot, LEDGER).node, limits=Relation.of([limits], retention.LIMITS).node,
    )  # fmt: skip
    expired = hashes_except(unreferenced.node, others=(spared,))
    kept = blocks.blocks_of(hashes_except(lists.node, others=(expired,)), content=lists.node)
    return head.state.evaluator.run(hashes_except(expired, others=(kept,)))


def _restore_listed_blocks(head: Head, deleted: Relation, version: int) -> int:
    """Append again, from a `version` before the deletion, the blocks of lists that were stored meanwhile. Return their number.

    A writer stores a list, and then skips the blocks that the lake has. If the list was committed before the deletion, it is
    found here. Otherwise the writer sees that the blocks are gone.
    """
    evaluator, tables, content = head.state.evaluator, head.snapshot.tables, content_of(head.snapshot).select(LISTS).node
    absent = evaluator.run(blocks.absent_blocks(blocks.lists(content), content=content))
    if (lost := evaluator.run(evaluator.matching(deleted, absent.select(HASHES)).node)).is_empty:
        return 0
    tables.append("content", evaluator.frame(evaluator.matching(Relation.lazy(tables.read_raw("content", version)), lost)))
    return lost.estimated_rows
