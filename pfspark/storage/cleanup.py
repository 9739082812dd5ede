"""Remove the files and tables that a lake no longer needs and that Delta's VACUUM leaves behind."""

from __future__ import annotations

import shutil
from collections.abc import Collection

from pfspark.model.schemas import TABLES
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.table_io import TableIO
from pfspark.storage.recovery import log_files
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.sidecars import sidecar_files
from pfspark.storage.snapshot import Snapshot

OLD_SNAPSHOT, OLD_SNAPSHOT_COLUMNS = "base", ("digest", "name", "piece", "rows")
"""The table in which format 3 saved the state of a remote lake."""


def clean_logs(snapshot: Snapshot, optional: Collection[str]) -> None:
    """Delete the expired log files and abandoned temporary files of a local lake. Delta cleans the logs of other lakes.

    This needs no writer role. Rounds that commit after `snapshot` pin the same or later versions, which are all kept.
    """
    tables, row = snapshot.tables, snapshot.row
    if tables.local_dir is None:
        return
    pinned = {**row.versions, "edits": min(row.versions["edits"], row.cursors["edits"]), LEDGER: tables.version(LEDGER)}
    pinned |= tables.versions(optional)
    for name in pinned.keys() & {*TABLES, *optional}:  # older formats have fewer tables
        retention = tables.properties(name).get("delta.logRetentionDuration", "30 days")
        log_files.remove_expired(tables.local_dir / name, retention, pinned[name])
        log_files.remove_staging_files(tables.local_dir / name)


def remove_old_snapshots(tables: TableIO) -> None:
    """Remove the state snapshots of format 3. A table of the same name with other columns is left alone."""
    if tables.local_dir is not None:
        shutil.rmtree(tables.local_dir / sidecar_files.BASE_FILES, ignore_errors=True)
        for file in tables.local_dir.glob(f"{sidecar_files.BASE}*"):
            file.unlink(missing_ok=True)
    elif table_creation.existing_columns(tables, OLD_SNAPSHOT) == OLD_SNAPSHOT_COLUMNS:
        if tables.in_schema:
            table_creation.drop(tables, OLD_SNAPSHOT)
            return
        if tables.count(OLD_SNAPSHOT):  # Spark cannot drop a table that is only a path
            tables.delete(OLD_SNAPSHOT, "true")
        tables.optimize_and_vacuum(OLD_SNAPSHOT)
