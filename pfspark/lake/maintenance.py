"""Compaction, audit, repair and backup."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.restores import restore_store
from pfspark.maintenance.rounds import run_maintenance_round
from pfspark.model.output_schemas import JsonRecord
from pfspark.replication.head import Head
from pfspark.spark.data.conversion import Session
from pfspark.spark.session import open_session
from pfspark.storage.tables import Tables

if TYPE_CHECKING:
    from pfspark.maintenance.repair.remedy import Remedy

logger = logging.getLogger(__name__)


class Maintenance:
    """The `Lake` methods that audit, back up and compact the tables."""

    _context: LakeContext

    def audit(self, as_of: When = None, *, peers: bool = False) -> Iterator[JsonRecord]:
        """Check the tables against the replication invariants. Violations are returned, not raised.

        The checks run when the method is called. At a host, a check that concerns all stores covers only the local ones, and its
        description says so.

        Args:
            as_of: Round number or time to query. Defaults to the current state.
            peers: Also compare the change rows and body hashes of shared replicas with each other host.

        Returns:
            One record per invariant, with its violation count and an example, followed by a certificate. For the current
            state of a local lake, the certificate is also saved. With `peers`, there is a check for each other host, followed by
            a `difference` record for each change that differs. Its count is None if the host cannot be read.

        Raises:
            UsageError: If `peers` is combined with `as_of`.
        """
        from pfspark.maintenance import audit

        context = self._context
        if peers and as_of is not None:
            raise UsageError("Cannot compare a past round with the peers. Omit either as_of (--as-of) or peers (--peers).")
        compare_peers = partial(_compare_peers, context) if peers else tuple
        *checks, certificate = audit.audit(context.tables, context.runner.materializer, round_or_time(as_of), compare_peers)
        if as_of is None:
            context.tables.sidecars.save_certificate(certificate, datetime.now(UTC))
        return iter([*checks, certificate])

    def backup(self, target: str | os.PathLike[str], *, verify: bool = True) -> JsonRecord:
        """Copy the last round and the pending edits to another location, where the copy opens as a lake.

        Rounds and edits may continue meanwhile. A repeated backup copies only what is new, and an interrupted one leaves the
        previous backup usable. Between local directories, the backup keeps the history and needs Spark only to verify it.

        Args:
            target: A directory, URL or `catalog.schema` that is empty or holds an earlier backup of this lake.
            verify: Read the whole backup and check its ledger, row digests and bodies.

        Returns:
            A `backup` record with the `round`, and the number of copied `files` and `bytes`.

        Raises:
            RefusedError: If the target holds anything that this lake lacks.
            ViolationError: If the verification fails.
            LakeError: If this lake is damaged, or the target cannot be written or is deleted when the process exits.
            OtherWriterError: If another process is writing to a local target.
        """
        from pfspark.maintenance.backup import back_up

        source = self._context.tables
        return back_up(source, Tables(source.session, target), self._context.runner.materializer, verify=verify)

    def maintain(
        self, now: When = None, progress: Callable[[str], object] = lambda step: None, *, history: timedelta | None = None
    ) -> dict[str, int]:
        """Remove uncommitted and superseded rows, merge ranges and compact files.

        No store's folders, items, CNSets or gaps change. `trace` and `report` then show less detail about earlier rounds, unless
        `as_of` selects a round before the maintenance. Other processes can run rounds and submit edits meanwhile.
        A backup is left as it is, until a round has run in it.

        Args:
            now: Time of the round. Defaults to the system time.
            progress: Called with a description of each step. It starts with `skipped` if the step was left out.
            history: First change how long the lake retains past rounds, to at least two days. Older files are then deleted.

        Returns:
            The number of rows removed per table.

        Raises:
            UsageError: If `history` is out of range.
            OtherWriterError: If another writer holds the lake for ten minutes, or takes it over during the rewrite.
        """
        from pfspark.maintenance import steps

        runner, at = self._context.runner, self._context.checked_time(now)
        if runner.tables.files.is_unused_backup(runner.tables.snapshot().row):
            logger.warning(
                "Nothing was changed, because %s is a backup, and maintenance would remove the deleted items and past rounds "
                "that it keeps. If it has replaced the lake, maintain it after its first round.", runner.tables.where,
            )  # fmt: skip
            return {}
        if history is not None:
            steps.set_history(runner, history)
        return steps.maintain(runner, at, progress)


def _compare_peers(context: LakeContext) -> Iterator[JsonRecord]:
    from pfspark.maintenance.hosts import comparison

    head, exchange = context.runner.head(), context.runner.exchange
    if not head.hosts:
        logger.warning("The lake has no peers to compare with. To add a site, see `pfspark docs hosts`.")
    exchange.reset()
    return comparison.compare(head, exchange.peers(head))


def tables_for_audit(where: str | os.PathLike[str], spark: Session | None = None) -> Tables:
    """Open the tables of a lake even if it is damaged. Raise LakeError if the location does not contain a lake."""
    Tables.require_lake(where, needs_ledger=False)
    tables = Tables(spark or open_session, where)
    tables.recover()
    return tables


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


def apply_repairs(context: LakeContext, remedies: Sequence[Remedy], *, accept_loss: bool = False) -> None:
    """Apply repairs: discard damaged files, roll back tables, replace bodies, rebuild state tables, then start new incarnations.

    A host fetches the bodies that its own history lacks from its peers. An unreachable peer is logged as a warning.

    Args:
        context: The open lake.
        remedies: Result of `plan_repairs`.
        accept_loss: Also apply the repairs that may lose data.

    Raises:
        RefusedError: If a repair may lose data, and that was not accepted.
        OtherWriterError: If another writer holds the lake.
    """
    from pfspark.maintenance import repair
    from pfspark.maintenance.repair import optional_tables

    def apply(head: Head) -> tuple[None, dict[str, str]]:
        return None, repair.apply(head, remedies, partial(context.runner.exchange.peers, head))

    for remedy in remedies:
        if remedy.may_lose_data and not accept_loss:
            raise RefusedError(f"{remedy.says} Nothing was changed. To accept the loss, run: {remedy.command}")
    context.runner.exchange.reset()
    optional_tables.apply(context.tables, context.runner.materializer, remedies)  # `table_records` names bodies to recover
    _repair_files(context, remedies, accept_loss=accept_loss)
    in_round = (repair.ROLL_BACK_TABLE, repair.REPLACE_BODY, repair.FETCH_BODY, repair.REBUILD_TABLE)
    if any(remedy.what in in_round for remedy in remedies):
        run_maintenance_round(context.runner, apply)
        context.runner.close()
    for remedy in remedies:
        if remedy.what == repair.NEW_INCARNATION:
            restore_store(context, remedy.target, context.tables.snapshot().row.round, org=remedy.org)


def _repair_files(context: LakeContext, remedies: Sequence[Remedy], *, accept_loss: bool) -> None:
    """Apply the repairs of damaged files. They need no round, and no round can start before them."""
    from pfspark.maintenance import repair
    from pfspark.maintenance.repair import damaged_files

    runner = context.runner
    discards = [each for each in remedies if each.what in (damaged_files.DISCARD_ROUNDS, damaged_files.DISCARD_WRITES)]
    files = [each for each in remedies if each.what == repair.REPLACE_FILE]
    if discards:
        context.close()
        damaged_files.apply(context.tables, runner.materializer, discards)
    if files:
        head = runner.head()
        if not accept_loss and all(peer.snapshot is None for peer in runner.exchange.peers(head)):
            logger.warning(
                "The damaged files of `content` were left in place, because no peer can be read. Repair again later, or add "
                "--yes to give up their bodies until then."
            )
            return
        repair.remove_content_files(head, [each.target for each in files])
    if files or any(each.target == "content" for each in discards):
        head = runner.head()
        repair.refill_content(head, partial(runner.exchange.peers, head))
