"""Ledger queries for each organization's last round, and for the directory changes made since."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

from pfspark.errors import LakeError
from pfspark.replication.directory import DIRECTORY, changed_organizations, directory
from pfspark.spark.data.arrow_keys import TablesByName
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.rounds.ledger import LedgerRow
from pfspark.storage.snapshot import Snapshot


def last_round_times(snapshot: Snapshot) -> dict[str, datetime]:
    """Return the time of each organization's last round or restore. Organizations that have had none are omitted."""
    return dict(snapshot.summary.clocks)


def last_rounds(snapshot: Snapshot, orgs: Iterable[str]) -> dict[str, LedgerRow]:
    """Return the ledger row of each given organization's last round, ignoring restores. Those without one are omitted."""
    numbers = {org: snapshot.summary.last_rounds[org] for org in orgs if org in snapshot.summary.last_rounds}
    earlier = snapshot.ledger_rows({*numbers.values()} - {snapshot.row.round})
    rows = {row.round: row for row in (snapshot.row, *map(LedgerRow.read, earlier.to_pylist()))}
    return {org: rows[number] for org, number in numbers.items() if number in rows}


def reconfigured_since_last_round(snapshot: Snapshot, orgs: Iterable[str], entries: TablesByName) -> dict[str, set[str]]:
    """Return the organizations in `orgs` that have not run yet, or whose `entries` changed since their last round.

    Each maps to its stores that have returned from retirement. If the directory version of an organization's last round is no
    longer readable, the organization is treated as changed.
    """
    last_rows = last_rounds(snapshot, orgs)
    last_rows = {org: row for org, row in last_rows.items() if row.round >= snapshot.first_round}
    changed: dict[str, set[str]] = {org: set() for org in orgs if org not in last_rows}
    for versions in {tuple(row.versions[name] for name in DIRECTORY) for row in last_rows.values()}:
        old_versions = dict(zip(DIRECTORY, versions, strict=True))
        affected = {org for org, row in last_rows.items() if old_versions.items() <= row.versions.items()}
        if old_versions.items() <= snapshot.user_table_versions.items():
            continue
        try:
            before = directory(replace(snapshot, user_table_versions={**snapshot.user_table_versions, **old_versions}))
        except (LakeError, *SPARK_ERRORS):
            changed |= {org: set() for org in affected}
        else:
            changed |= {org: stores for org, stores in changed_organizations(before, entries).items() if org in affected}
    return changed
