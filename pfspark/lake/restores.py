"""Restoring a store to an earlier round."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.reading.snapshots import open_reader
from pfspark.lake.submission.bulk import writable_org
from pfspark.lake.wrappers.type_checks import ListOf
from pfspark.maintenance.hosts.copies import read_copies
from pfspark.maintenance.restore import Losses, RestorePlan
from pfspark.maintenance.rounds import run_restore_round
from pfspark.model.output_schemas import JsonRecord
from pfspark.replication.head import Head
from pfspark.replication.round_result import RoundResult
from pfspark.replication.state import ReplicationState
from pfspark.storage.rounds import cursors
from pfspark.storage.snapshot import Snapshot


class Restores:
    """The `Lake` methods that restore a store to an earlier round."""

    _context: LakeContext

    def losses(self, store: str, to: When, *, org: str | None = None) -> Losses:
        """Preview the changes that `restore` would lose permanently.

        At a host, a change is not lost if a peer holds it or has yet to pull it.

        Args:
            store: Store name.
            to: Round number or time to restore to.
            org: Organization name. Optional if the lake has only one.

        Returns:
            A list with one record per affected folder. Its attribute `unread_hosts` names the peers that could not be read. If
            there are any, the loss is unknown and at most what the records show.

        Raises:
            UsageError: If the store is unknown, or `to` is missing or invalid.
            LakeError: If the round is not available.
            RefusedError: If the store is retired or at another host, or the round precedes a withdrawal or a rejoin.
        """
        context = self._context
        org = writable_org(context, org, store)
        backup = context.state(_restore_point(context, to, org).row.round)
        return _restore_plan(context, context.runner.head(), backup, org, store).losses()

    def restore(
        self,
        store: str,
        to: When,
        *,
        org: str | None = None,
        now: When = None,
        resubmit_lost: bool = False,
        accepted_losses: ListOf[JsonRecord] | None = None,
    ) -> RoundResult:
        """Restore a store to an earlier round (R132).

        Its replicas start a new incarnation, send status requests and backfill from their peers. If it has changes that no
        other store holds, either `resubmit_lost` or `accepted_losses` is required. Bodies that maintenance removed are recovered
        from history or from peers first.

        Args:
            store: Store name.
            to: Round number or time to restore to.
            org: Organization name. Optional if the lake has only one.
            now: Time of the round. Defaults to the system time.
            resubmit_lost: Ingest the edits that would be lost again, under new change numbers.
            accepted_losses: The result of `losses`, to discard those changes. Ignored with `resubmit_lost`.

        Returns:
            The result of the restore round.

        Raises:
            UsageError: If the store is unknown, or `to` is missing or invalid.
            LakeError: If the round is not available.
            RefusedError: As for `losses`, if the losses exceed `accepted_losses`, or if `resubmit_lost` is set and the loss is
                unknown.
            OtherWriterError: If another writer holds the lake.
        """
        return restore_store(
            self._context, store, to, org=org, now=now, resubmit_lost=resubmit_lost, accepted_losses=accepted_losses
        )


def restore_store(
    context: LakeContext,
    store: str,
    to: When,
    *,
    org: str | None = None,
    now: When = None,
    resubmit_lost: bool = False,
    accepted_losses: Iterable[JsonRecord] | None = None,
) -> RoundResult:
    """Run a restore round; see `Lake.restore`."""
    from pfspark.maintenance import repair

    org = writable_org(context, org, store)
    backup_round = _restore_point(context, to, org).row.round
    reader = open_reader(context, backup_round, org)
    backup = context.state(backup_round)

    def prepare(head: Head, at: datetime) -> None:
        _check_not_withdrawn(head.snapshot, org, backup_round)
        plan = _restore_plan(context, head, backup, org, store)
        if not resubmit_lost:
            plan.check_losses(accepted_losses)
        plan.check_pending_edits(at)
        # Without the writer role, maintenance could delete these bodies again before the restore commits.
        repair.recover_bodies(reader, head.snapshot, store, datetime.now(UTC), partial(context.runner.exchange.peers, head))
        if resubmit_lost:
            # Appending before the commit means that a crash in between loses nothing. A retry repeats the same IDs.
            edits = plan.resubmissions(
                head.snapshot.relation("edits", cache=True), head.snapshot.relation("receipts", cache=True), at
            )
            if not edits.is_empty:
                append_edits(context, edits)

    return run_restore_round(context.runner, org, store, backup_round, backup, context.checked_time(now), prepare)


def _restore_plan(context: LakeContext, head: Head, backup: ReplicationState, org: str, store: str) -> RestorePlan:
    peers = partial(read_copies, head, org, partial(context.runner.exchange.peers, head))
    return RestorePlan(head.state.copy(), backup, org, store, peers if org in head.hosts else None)


def _restore_point(context: LakeContext, to: When, org: str) -> Snapshot:
    """Return the snapshot to restore from. At a host, refuse a round that a later withdrawal or rejoin has made unusable."""
    if to is None:
        raise UsageError("No restore point was specified. Pass a round number or a time.")
    point = context.tables.snapshot(round_or_time(to), org)
    if hosts := context.hosts(org):
        _check_not_withdrawn(context.tables.snapshot(), org, point.row.round)
        if hosts.rejoined and cursors.key(cursors.LIFE_FLOOR, org) not in point.row.cursors:
            raise RefusedError(
                f"Cannot restore to round {point.row.round}: host {hosts.local} had not rejoined yet, so this lake had no "
                "replicas. Nothing was changed. Restore to its first `restored` round or a later one (`pfspark log rounds`)."
            )
    return point


def _check_not_withdrawn(current: Snapshot, org: str, number: int) -> None:
    """Refuse a restore point whose state may hold change numbers that have another meaning now."""
    if number < (withdrawn := current.row.cursors.get(cursors.key(cursors.WITHDRAWN, org), 0)):
        raise RefusedError(
            f"Cannot restore to round {number}: round {withdrawn} withdrew changes whose numbers a rolled-back host had reused, "
            f"and the restore could bring these numbers back. Nothing was changed. Restore to round {withdrawn} or a later one."
        )
