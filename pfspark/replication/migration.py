"""Migration of a lake to the current format. Formats 1 to 3 need one, because they lack the state tables."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime

from pfspark.model.blocks import FIRST_FORMAT
from pfspark.model.constants import RoundKind
from pfspark.model.schemas import STATE_TABLES
from pfspark.replication.execution import reporting_failures
from pfspark.replication.head import Head
from pfspark.replication.hosts.peers import Peer
from pfspark.storage.delta import table_creation
from pfspark.storage.rounds.ledger import FORMAT, LedgerRow
from pfspark.storage.rounds.round_commit import LedgerWriter
from pfspark.storage.rounds.round_writer import append_round


def migrate(head: Head, writer: LedgerWriter) -> LedgerRow:
    """Create the state tables, fill them from the history, and commit them in a maintenance round.

    No existing table is modified, so earlier rounds stay readable and verifiable. If the process is killed before the ledger row,
    the lake keeps its format, the appended rows stay uncommitted, and the next writer starts again.

    Raises:
        LakeError: If the name of a state table is taken, or Spark fails.
    """
    tables, state, opened_row, began = head.snapshot.tables, head.state, head.snapshot.row, datetime.now(UTC)
    table_creation.add_tables(tables, STATE_TABLES)
    with reporting_failures():
        _require_no_committed_rows(head)
        rows = {name: state.table(name).materialized().with_constant("deleted", False) for name in STATE_TABLES}
        appended = append_round(tables, state.evaluator, opened_row.round + 1, rows)
    migrated = replace(
        opened_row, round=opened_row.round + 1, kind=RoundKind.MAINTAINED, format=FORMAT, began=began, ended=datetime.now(UTC),
        versions={**opened_row.versions, **tables.log.versions(STATE_TABLES)}, facts=appended.digests, next_due=head.due_times(),
    )  # fmt: skip
    return writer.record(migrated)


def upgrade_before_blocks(head: Head, writer: LedgerWriter, peers: Iterable[Peer]) -> None:
    """Raise the format before a pull that may store blocks. If that is interrupted, an earlier release must not delete them."""
    opened_row, now = head.snapshot.row, datetime.now(UTC)
    may_pull_blocks = any(each.has_unread and each.snapshot and each.snapshot.row.format >= FIRST_FORMAT for each in peers)
    if opened_row.format < FIRST_FORMAT and may_pull_blocks:
        upgraded = replace(opened_row, round=opened_row.round + 1, kind=RoundKind.MAINTAINED, format=FORMAT, began=now, ended=now)
        head.mark_committed(writer.record(upgraded))


def _require_no_committed_rows(head: Head) -> None:
    """Refuse a state table whose rows would become visible. Those of an interrupted migration would not."""
    tables, row = head.snapshot.tables, head.snapshot.row
    adopted = replace(head.snapshot, row=replace(row, versions=tables.log.versions(STATE_TABLES)), reads_latest=True)
    for name in STATE_TABLES:
        if not head.state.evaluator.run(adopted.relation(name, cache=True).node).is_empty:
            raise table_creation.name_taken(tables, name)
