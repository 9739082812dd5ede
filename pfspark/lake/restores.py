"""Restoring a store to an earlier round."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from pfspark.errors import UsageError
from pfspark.lake.context import When, round_or_time
from pfspark.lake.queries import DataFrameQueries
from pfspark.maintenance.restore import RestorePlan
from pfspark.maintenance.rounds import run_restore_round
from pfspark.model.output_schemas import JsonRecord
from pfspark.replication.head import Head
from pfspark.replication.loading import scan
from pfspark.replication.round_result import RoundResult
from pfspark.storage.snapshot import Snapshot


class Restores(DataFrameQueries):
    """Restoring a store to an earlier round."""

    def losses(self, store: str, to: When, *, org: str | None = None) -> list[JsonRecord]:
        """Preview the changes that `restore` would lose permanently.

        Args:
            store: Store name.
            to: Round number or time to restore to.
            org: Organization name. Optional if the lake has only one.

        Returns:
            One record per affected folder.

        Raises:
            UsageError: If the store is unknown, or `to` is missing or invalid.
            LakeError: If the round is not available.
            RefusedError: If the store is retired.
        """
        org = self._org(org, store)
        self._check_local(org, store)
        self._check_not_retired(org, store)
        return RestorePlan(self._state(), self._state(self._restore_point(to, org).row.round), org, store).losses()

    def restore(
        self,
        store: str,
        to: When,
        *,
        org: str | None = None,
        now: When = None,
        again: bool = False,
        agreed: Iterable[JsonRecord] | None = None,
    ) -> RoundResult:
        """Restore a store to an earlier round (R132, F8).

        Its replicas start a new incarnation, send status requests and backfill from their peers. Changes that no other
        store holds are lost unless `again` is set. Required bodies that maintenance removed are recovered from history
        first.

        Args:
            store: Store name.
            to: Round number or time to restore to.
            org: Organization name. Optional if the lake has only one.
            now: Time of the round. Defaults to the system time.
            again: Ingest the edits that would be lost again, under new change numbers.
            agreed: Accepted result of `losses`. Ignored with `again`.

        Returns:
            The result of the restore round.

        Raises:
            UsageError: If the store is unknown, or `to` is missing or invalid.
            LakeError: If the round is not available.
            RefusedError: If the store is retired or the losses exceed `agreed`.
            OtherWriterError: If another writer holds the lake.
        """
        from pfspark.maintenance import repair

        org = self._org(org, store)
        self._check_local(org, store)
        self._check_not_retired(org, store)
        number = self._restore_point(to, org).row.round
        repair.recover_bodies(self.answers(number, org), self._tables.snapshot(), store, datetime.now(UTC))
        backup = self._state(number)

        def check(head: Head, at: datetime) -> None:
            plan = RestorePlan(head.state, backup, org, store)
            if agreed is not None and not again:
                plan.check_losses(agreed)
            plan.check_pending_edits(at)
            if again:
                # Appending before the commit means that a crash in between loses nothing. A retry repeats the same IDs.
                edits = plan.resubmissions(scan(head.snapshot, "edits"), scan(head.snapshot, "receipts"), at)
                if not edits.is_empty:
                    self._tables.append("edits", edits.rows if edits.is_cached else edits.frame(head.state.spark))

        return run_restore_round(self._runner, org, store, number, backup, self._checked_time(now), check)

    def _restore_point(self, to: When, org: str) -> Snapshot:
        if to is None:
            raise UsageError("No restore point was specified. Pass a round number or a time.")
        return self._tables.snapshot(round_or_time(to), org)
