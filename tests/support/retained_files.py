"""Give a local lake the files of many small saves, without Spark and without changing its rows.

A save adds a commit and a data file to each of `BUSY_TABLES`. The data files have no rows, and every fiftieth commit removes
them as a compaction would. Checkpoints have the tombstones of these files.
"""

from __future__ import annotations

import json
import os
import time
import uuid
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable

from pfspark.model.constants import RoundKind
from pfspark.spark.data.conversion import arrow_schema_of
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.delta_log import CHECKPOINT_INTERVAL, LAST_CHECKPOINT, LOG, checkpoint_name, commit_name
from pfspark.storage.recovery import durability
from pfspark.storage.rounds.ledger import LEDGER
from pfspark.storage.tables import Tables

BUSY_TABLES = (
    LEDGER, "edits", "content", "changes", "receipts", "messages", "state", "agenda", "in_flight", "peer_contacts", "replicas",
    "backfill", "backfill_array", "hierarchy", "replica_lists",
)  # fmt: skip
COMPACTION_INTERVAL = 50
DAY_S = 86_400


def without_spark(lake: Path) -> Tables:
    """Open a lake with a session that fails the test if it is needed."""

    def no_session():
        raise AssertionError("Spark was started")

    return Tables.open(no_session, f"file:{lake}")


def retentions(tables: Tables, *names: str) -> set[str]:
    """Return the distinct values of the retention properties of these tables."""
    return {tables.log.properties(name)[key] for name in names for key in table_creation.RETENTION}


def add_saves(lake: Path, saves: int, days: float, names: tuple[str, ...] = BUSY_TABLES) -> None:
    """Add saves that are spread over the last `days`, and pin the new versions. The lake must have no pending edits."""
    for name in names:
        _add_commits(lake / name, saves, time.time() - days * DAY_S)
    tables = without_spark(lake)
    with tables.writing() as writer:
        row = writer.open().row
        versions = tables.log.versions(row.versions)
        cursors = {**row.cursors, "edits": versions["edits"]}
        writer.record(replace(row, round=row.round + 1, kind=RoundKind.PLAYED, versions=versions, cursors=cursors))


def _add_commits(table: Path, count: int, start: float) -> None:
    (opened := DeltaTable(table)).create_checkpoint()
    first, step = opened.version() + 1, (time.time() - start) / count
    checkpoint = pq.read_table(table / checkpoint_name(first - 1))
    for entry in os.scandir(table / LOG):
        if entry.stat().st_mtime > start:
            os.utime(entry, (start, start))
    pq.write_table(arrow_schema_of(table.name).empty_table(), sink := pa.BufferOutputStream(), store_schema=False)
    content, small_files = sink.getvalue().to_pybytes(), []
    for version in range(first, first + count):
        at = start + (version - first) * step
        millis, is_compaction = int(at * 1000), version % COMPACTION_INTERVAL == 0
        if is_compaction:
            actions = [{"remove": {**each, "deletionTimestamp": millis, "dataChange": False}} for each in small_files]
            checkpoint, small_files = pa.concat_tables([checkpoint, pa.Table.from_pylist(actions, checkpoint.schema)]), []
        else:
            file = {"path": f"part-00000-{uuid.uuid4()}-c000.snappy.parquet", "size": len(content), "partitionValues": {}}
            _write(f"{table}/{file['path']}", content, at)
            small_files.append(file)
            actions = [{"add": {**file, "modificationTime": millis, "dataChange": True, "stats": '{"numRecords":0}'}}]
        operation, parameters = ("OPTIMIZE", {}) if is_compaction else ("WRITE", {"mode": "Append"})
        info = {"commitInfo": {"timestamp": millis, "operation": operation, "operationParameters": parameters}}
        _write(f"{table}/{commit_name(version)}", "\n".join(map(json.dumps, [info, *actions])).encode(), at)
        if version % CHECKPOINT_INTERVAL == 0:
            pq.write_table(checkpoint := checkpoint.combine_chunks(), path := table / checkpoint_name(version))
            os.utime(path, (at, at))
            (table / LOG / LAST_CHECKPOINT).unlink()  # it may be a hard link
            (table / LOG / LAST_CHECKPOINT).write_text(json.dumps({"version": version, "size": checkpoint.num_rows}))
    durability.checksum_of(table / LOG / LAST_CHECKPOINT).unlink(missing_ok=True)
    durability.record_synced(table, first + count - 1)


def _write(path: str, content: bytes, at: float) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(content)
        os.utime(file.fileno(), (at, at))
