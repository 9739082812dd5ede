"""Ledger queries for each organization's last round, and for the directory changes made since."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from datetime import datetime
from typing import Any

import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark.errors import LakeError
from pfspark.model.constants import RoundKind
from pfspark.replication.directory import DIRECTORY, changed_organizations, directory, newest
from pfspark.spark.arrow_keys import TablesByName
from pfspark.storage.failures import SPARK_ERRORS
from pfspark.storage.ledger import LEDGER, LedgerRow, last_per_org
from pfspark.storage.snapshot import Snapshot


def last_round_times(snapshot: Snapshot, orgs: Collection[str] = ()) -> dict[str, datetime]:
    """Return the time of each organization's last round or restore. Organizations that have had none are omitted.

    If the last round included all of `orgs`, the ledger is not read, and the result may omit the others.
    """
    if orgs and snapshot.row.kind == RoundKind.PLAYED and {*orgs} <= snapshot.row.turns.keys():
        return dict(snapshot.row.turns)
    return _last(snapshot, "now", RoundKind.PLAYED, RoundKind.RESTORED)


def last_rounds(snapshot: Snapshot, orgs: Iterable[str]) -> dict[str, LedgerRow]:
    """Return the ledger row of each given organization's last round, ignoring restores. Those without one are omitted."""
    if snapshot.row.kind == RoundKind.PLAYED and {*orgs} <= snapshot.row.turns.keys():
        return dict.fromkeys(orgs, snapshot.row)
    last = _last(snapshot, "round", RoundKind.PLAYED)
    numbers = sorted({last[org] for org in orgs if org in last})
    if not numbers:
        return {}
    cached = snapshot.arrow(LEDGER, pc.field("round").isin(numbers))
    ledger = snapshot.read(LEDGER).where(F.col("round").isin(numbers)).toArrow() if cached is None else cached
    rows = {row["round"]: LedgerRow.read(row) for row in ledger.to_pylist()}
    return {org: rows[last[org]] for org in orgs if org in last}


def _last(snapshot: Snapshot, column: str, *kinds: RoundKind) -> dict[str, Any]:
    """Return the time (`now`) or number (`round`) of each organization's last round of the given kinds."""
    if snapshot.latest_round_time is None:
        return {}
    if (ledger := snapshot.arrow(LEDGER, pc.field("kind").isin(kinds), ["round", "turns", "kind"])) is not None:
        return last_per_org(ledger, column)
    round_times = snapshot.read(LEDGER).where(F.col("kind").isin(*kinds)).select("round", F.inline("turns"))
    return {row["org"]: row[column] for row in newest(round_times, ["org"], "round").toArrow().to_pylist()}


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
