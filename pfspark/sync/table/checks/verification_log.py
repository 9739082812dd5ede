"""Record the results of `--verify` in the table `sync_verifications`, from which `pfspark status` reports them.

That table has a row for each sync.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from pfspark.errors import PfsparkError
from pfspark.model.schemas import SYNC_VERIFICATIONS
from pfspark.model.units import TICK
from pfspark.query.syncs.sync_health import Verified, latest_rows
from pfspark.spark.data.conversion import rows_of
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.quoting import in_list, literal
from pfspark.sync.control.health import storable
from pfspark.sync.store import AnyStore
from pfspark.sync.table.checks.next_pass import NotVerifiableError
from pfspark.sync.table.checks.verification import Verification


def record_verifications(store: AnyStore, outcomes: Mapping[str, Verification | PfsparkError | None], began: datetime) -> None:
    """Store the outcome of each verification, given by the ID of its sync, in place of the previous one.

    Differing rows that were found earlier stay on record until a comparison finds none. An error does not clear them. The
    outcome for a schema is None if all its tables could be verified. `began` is the time to record for the outcomes.
    """
    tables = store.tables
    earlier = {row["sync"]: Verified(**row) for row in latest_rows(tables.recent_snapshot(), SYNC_VERIFICATIONS, "sync")}
    # A new row must be later than the one that it replaces, by at least a microsecond (`TICK`).
    at = max([began, *(earlier[each].at + TICK for each in outcomes.keys() & earlier.keys())])
    rows = [row for sync, each in outcomes.items() if (row := _next_row(sync, each, earlier.get(sync), at))]
    if not rows:
        return
    # Without earlier rows, the lake may not have this table yet.
    if not earlier:
        table_creation.add_tables(tables, [SYNC_VERIFICATIONS])
    tables.writer.append(SYNC_VERIFICATIONS, rows_of(SYNC_VERIFICATIONS, [each._asdict() for each in rows]))
    if replaced := [each.sync for each in rows if each.sync in earlier]:
        tables.writer.delete(
            SYNC_VERIFICATIONS, f"{in_list('sync', replaced)} AND at < CAST({literal(at.isoformat())} AS TIMESTAMP)"
        )


def _next_row(sync: str, outcome: Verification | PfsparkError | None, last: Verified | None, at: datetime) -> Verified | None:
    """Return the row that records a verification's outcome, or None if the `last` row must stay.

    An error never replaces a recorded difference, and "not verifiable yet" replaces no recorded failure. `since` is when the
    unbroken series of failures began. It is None after a success, or if the table only waits for a pass.
    """
    if outcome is None:  # every table of a schema could be verified
        return Verified(sync, None, 0, None, None, at) if last and last.problem else None
    since = (last and last.since) or at
    if isinstance(outcome, Verification):
        problem = outcome.storable_problem and storable(outcome.storable_problem)
        return Verified(sync, str(outcome.checksum), outcome.differing, problem, since if problem else None, at)
    only_waits = isinstance(outcome, NotVerifiableError)
    if last and (last.differing or (last.since and only_waits)):
        return None
    return Verified(sync, None, 0, storable(str(outcome)), None if only_waits else since, at)
