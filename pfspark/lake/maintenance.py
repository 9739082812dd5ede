"""Compaction, audit and repair."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.restores import restore_store
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.model.output_schemas import JsonRecord
from pfspark.replication.head import Head
from pfspark.spark.conversion import Session
from pfspark.spark.session import open_session
from pfspark.storage import certificates
from pfspark.storage.tables import Tables

if TYPE_CHECKING:
    from pfspark.maintenance.repair import Remedy


class Maintenance:
    """The `Lake` methods that audit and compact the tables."""

    _context: LakeContext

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

        context = self._context
        for record in audit.audit(context.tables, context.runner.materializer, round_or_time(as_of)):
            if record["kind"] == "certificate" and as_of is None and context.tables.local_dir:
                certificates.save(context.tables.local_dir, record, datetime.now(UTC))
            yield record

    def maintain(self, now: When = None, told: Callable[[str], object] = lambda step: None) -> dict[str, int]:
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

        context = self._context
        return run_maintenance_round(context.runner, partial(compaction.maintain, now=context.checked_time(now), progress=told))


def tables_for_audit(where: str | os.PathLike[str], spark: Session | None = None) -> Tables:
    """Open the tables of a lake even if it is damaged. Raise LakeError if the location does not contain a lake."""
    Tables.require_lake(where, needs_ledger=False)
    return Tables(spark or open_session, where)


def plan_repairs(context: LakeContext, *, unreadable: bool = False) -> list[Remedy]:
    """Plan repairs for violated invariants without applying them.

    Args:
        context: The open lake.
        unreadable: The audit skipped checks because a table cannot be read. Plan only the repairs that need no such table.

    Returns:
        The repairs to pass to `apply_repairs`.
    """
    from pfspark.maintenance import repair

    return (repair.plan_for_unreadable if unreadable else repair.plan)(context.tables, context.runner.materializer)


def apply_repairs(context: LakeContext, remedies: Sequence[Remedy]) -> None:
    """Apply repairs: roll back tables, replace damaged bodies, rebuild state tables, then start new incarnations of stores.

    A host fetches the bodies that its own history lacks from its peers. An unreachable peer is logged as a warning.

    Args:
        context: The open lake.
        remedies: Result of `plan_repairs`.

    Raises:
        OtherWriterError: If another writer holds the lake.
    """
    from pfspark.maintenance import repair

    def apply(head: Head) -> tuple[None, dict[str, str]]:
        return None, repair.apply(head, remedies, partial(context.runner.exchange.peers, head))

    context.runner.exchange.reset()
    if any(remedy.what != repair.NEW_INCARNATION for remedy in remedies):
        run_maintenance_round(context.runner, apply)
        context.runner.close()
    for remedy in remedies:
        if remedy.what == repair.NEW_INCARNATION:
            restore_store(context, remedy.target, context.tables.snapshot().row.round, org=remedy.org)
