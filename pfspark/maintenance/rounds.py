"""Rounds that change a lake without replicating: restores and maintenance."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime

from pfspark.maintenance.hosts.acknowledgements import with_acknowledgements
from pfspark.model.constants import RoundKind
from pfspark.replication import recovery
from pfspark.replication.directory import DIRECTORY
from pfspark.replication.head import Head
from pfspark.replication.hosts.peers import Peer
from pfspark.replication.round_result import RoundResult
from pfspark.replication.runner import Runner
from pfspark.replication.state import ReplicationState
from pfspark.storage.rounds.ledger import ROUND_TABLES, LedgerRow, RestoredStore
from pfspark.storage.rounds.round_commit import Purpose


def run_restore_round(
    runner: Runner,
    org: str,
    store: str,
    to: int,
    backup: ReplicationState,
    now: datetime | None,
    check: Callable[[Head, datetime], None],
) -> RoundResult:
    """Reset a store to its state after an earlier round.

    Args:
        runner: The runner of the lake.
        org: The organization.
        store: The store.
        to: The earlier round.
        backup: The state after that round.
        now: The time of the restore. Defaults to the system time, and is never before the organization's last round.
        check: Called with the head and that time once no other writer can change the state. It may refuse by raising.
    """
    started = datetime.now(UTC)
    with runner.exclusive() as (head, writer):
        at = max(now or started, head.last_round_at.get(org, now or started))
        check(head, at)
        recovery.restore_store(head.state, org, store, backup, at)
        if org in head.policies:
            recovery.follow_merge_policy(head.state, {org: head.policies[org].policy.hierarchy_merge})
        outputs = recovery.restored_rows(head.state, org, [store], at)
        return runner.record(head, writer, {org: at}, outputs, started, (RestoredStore(org, store, to),))


def fence_writers(runner: Runner) -> Head:
    """Take the writer role for a moment, which also checks and migrates the lake. Later rounds start after the returned head."""
    with runner.exclusive(Purpose.MAINTENANCE) as (head, _):
        return head


def run_maintenance_round[T](
    runner: Runner, work: Callable[[Head], tuple[T, Mapping[str, str]]], purpose: Purpose = Purpose.ROUNDS,
    peers: Sequence[Peer] = (), entries: Mapping[str, int] | None = None,
) -> T:  # fmt: skip
    """Run `work` in a round of its own. It returns a result and the digest of each table that it rewrote.

    The round also records how far some `peers` have read this lake, and further `entries` of its cursors.
    """
    started = datetime.now(UTC)
    with runner.exclusive(purpose) as (head, writer):
        runner.invalidate()  # the tables may be rewritten
        result, digests = work(head)
        row, tables = head.snapshot.row, runner.tables
        # Advance these versions past compaction commits only, so that the next round still sees new user writes.
        user_versions = {name: tables.log.last_equivalent_version(name, row.versions[name]) for name in (*DIRECTORY, "edits")}
        confirmed = {**with_acknowledgements(row.cursors, peers), **(entries or {})}
        maintained = LedgerRow(
            round=row.round + 1, kind=RoundKind.MAINTAINED, writer=writer.name, began=started, ended=datetime.now(UTC),
            versions={**row.versions, **tables.log.versions((*ROUND_TABLES, "content")), **user_versions},
            cursors={**confirmed, "edits": tables.log.last_equivalent_version("edits", row.cursors["edits"])},
            next_due=row.next_due, facts=digests,
        )  # fmt: skip
        writer.record(maintained)
        return result
