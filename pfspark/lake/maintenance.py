"""Compaction, audit and repair."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

from pfspark.lake.context import When, round_or_time
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.model.output_schemas import JsonRecord
from pfspark.replication.head import Head
from pfspark.storage import certificates

if TYPE_CHECKING:
    from pfspark.maintenance.repair import Remedy

from pfspark.lake.restores import Restores


class Maintenance(Restores):
    """Compaction, audit and repair."""

    def maintain(self, now: When = None, told: Callable[[str], object] = lambda doing: None) -> dict[str, int]:
        """Remove uncommitted and superseded rows, merge ranges and compact files (F56, Q20).

        No store's folders, items, CNSets or gaps change. `trace` and `report` then show less detail about earlier rounds, unless
        `as_of` selects a round before the maintenance.

        Args:
            now: Time of the round. Defaults to the system time.
            told: Called with a description of each step.

        Returns:
            The number of rows removed per table.

        Raises:
            OtherWriterError: If another writer holds the lake.
        """
        from pfspark.maintenance import compaction

        return run_maintenance_round(self._runner, partial(compaction.maintain, now=self._checked_time(now), progress=told))

    def audit(self, as_of: When = None) -> Iterator[JsonRecord]:
        """Check the tables against the replication invariants. Violations are returned, not raised.

        A host reads no peer. A check that concerns all stores then covers the local ones, and its description says so.

        Args:
            as_of: Round number or time to query. Defaults to the current state.

        Returns:
            One record per invariant, with its violation count and an example, followed by a certificate. For the current
            state of a local lake, the certificate is also saved.
        """
        from pfspark.maintenance import audit

        for record in audit.audit(self._tables, self._runner.materializer, round_or_time(as_of)):
            if record["kind"] == "certificate" and as_of is None and self._tables.folder:
                certificates.save(self._tables.folder, record, datetime.now(UTC))
            yield record

    def remedies(self, *, unreadable: bool = False) -> list[Remedy]:
        """Plan repairs for violated invariants without applying them.

        Args:
            unreadable: The audit skipped checks because a table cannot be read. Plan only the repairs that need no such table.

        Returns:
            The repairs to pass to `mend`.
        """
        from pfspark.maintenance import repair

        return (repair.plan_for_unreadable if unreadable else repair.plan)(self._tables, self._runner.materializer)

    def mend(self, remedies: Sequence[Remedy]) -> None:
        """Apply repairs: roll back tables, replace damaged bodies, rebuild state tables, then start new incarnations of stores.

        A host fetches the bodies that its own history lacks from its peers. An unreachable peer is logged as a warning.

        Args:
            remedies: Result of `remedies`.

        Raises:
            OtherWriterError: If another writer holds the lake.
        """
        from pfspark.maintenance import repair

        def apply(head: Head) -> tuple[None, dict[str, str]]:
            return None, repair.apply(head, remedies, partial(self._runner.exchange.peers, head))

        self._runner.exchange.reset()
        if any(remedy.what != repair.NEW_INCARNATION for remedy in remedies):
            run_maintenance_round(self._runner, apply)
            self._runner.close()
        for remedy in remedies:
            if remedy.what == repair.NEW_INCARNATION:
                self.restore(remedy.target, self._tables.snapshot().row.round, org=remedy.org)
