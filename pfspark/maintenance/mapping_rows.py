"""The rows of `imap_mapping` that maintenance removes and that an audit reports.

A sync may append at any time. Rows are therefore deleted by their key and time, which leaves the newer rows of a key in place.
"""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.content.body_transfer import content_of
from pfspark.maintenance.audit_invariants import Invariant
from pfspark.model.constants import MappingKind
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.query.syncs.imap_mapping import KEY, current_rows
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.backends.backend import Backend
from pfspark.storage.snapshot import Snapshot

MAILBOX_KEY = ("org", "store", "endpoint", "id")
"""The columns that a message shares with its mailbox."""
ROW_ID = (*KEY, "at")
ROW_IDS = "org string, store string, endpoint string, kind string, id string, uid bigint, at timestamp"


def remove_obsolete(snapshot: Snapshot, evaluator: Evaluator) -> int:
    """Delete the rows that no sync reads, in one commit, and return their number."""
    # Materialized before `content` is read, so that the body of a row that a sync has just written is found.
    rows = evaluator.run(_headers(snapshot.relation(IMAP_MAPPING, cache=True).node))
    return delete(snapshot.tables, evaluator, obsolete(rows.node, content=content_of(snapshot).node))


def delete(tables: Backend, evaluator: Evaluator, row_ids: DataFrame) -> int:
    """Delete the rows with these keys and times, and return their number."""
    found = evaluator.run(row_ids)  # first, because the deletion blocks all writers that append
    return (
        0 if found.is_empty else tables.writer.delete_matching(IMAP_MAPPING, found.frame(evaluator.spark), "true", null_safe=True)
    )


@rule(f"{ROW_IDS}, deleted boolean")
def _headers(rows: DataFrame) -> DataFrame:
    return rows.select(*ROW_ID, "deleted")


@rule(ROW_IDS, needs=("rows",))
def obsolete(rows: DataFrame, *, content: DataFrame) -> DataFrame:
    """Return the superseded rows, the tombstones, the messages of removed mailboxes, and the bodies that `content` lacks."""
    current = current_rows(rows)
    removed = _matching(_of(rows, MappingKind.MAILBOX), _of(current, MappingKind.MAILBOX), MAILBOX_KEY, "left_anti")
    abandoned = _matching(_of(current, MappingKind.MESSAGE, MappingKind.INTENTION, MappingKind.VANISHED), removed, MAILBOX_KEY)
    by_hash = _of(current, MappingKind.BODY, MappingKind.ACCESS)
    without_body = by_hash.join(content.select(F.col("hash").alias("id")), "id", "left_anti")
    hidden = _matching(rows, current, ROW_ID, "left_anti")
    return hidden.unionByName(abandoned).unionByName(without_body).select(*ROW_ID).distinct()


def orphans(rows: DataFrame) -> DataFrame:
    """Return the current messages whose mailbox has no row, not even a tombstone."""
    messages = _of(current_rows(rows), MappingKind.MESSAGE)
    return _matching(messages, _of(rows, MappingKind.MAILBOX), MAILBOX_KEY, "left_anti").select(*ROW_ID)


def ties(rows: DataFrame) -> DataFrame:
    """Return the keys whose latest time has several rows, unless all of them are tombstones."""
    latest = rows.withColumn("_latest", F.max("at").over(Window.partitionBy(*KEY))).where("at <=> _latest")
    counted = latest.groupBy(*ROW_ID).agg(F.count(F.lit(1)).alias("rows"), F.expr("every(deleted IS TRUE)").alias("removed"))
    return counted.where("rows > 1 AND NOT removed").select(*ROW_ID)


@rule(ROW_IDS)
def inconsistent(rows: DataFrame) -> DataFrame:
    """Return all rows of the keys that fail a check, and of the messages of such a mailbox."""
    keys = orphans(rows).unionByName(ties(rows))
    messages = _matching(_of(rows, MappingKind.MESSAGE), _of(keys, MappingKind.MAILBOX), MAILBOX_KEY)
    return _matching(rows, keys, KEY).unionByName(messages).select(*ROW_ID).distinct()


def _of(rows: DataFrame, *kinds: MappingKind) -> DataFrame:
    return rows.where(F.col("kind").isin(*kinds))


def _matching(rows: DataFrame, others: DataFrame, on: tuple[str, ...], how: str = "left_semi") -> DataFrame:
    """Join like a semi or anti join, but with nulls as equal, as they are in the key of `current_rows`."""
    renamed = others.select(*(F.col(name).alias(f"_{name}") for name in on))
    return rows.join(renamed, [F.col(name).eqNullSafe(F.col(f"_{name}")) for name in on], how)


INVARIANTS = (
    Invariant("imap", "every mapped IMAP message has a mailbox", (IMAP_MAPPING,), lambda frames: orphans(frames[IMAP_MAPPING])),
    Invariant(
        "imap", "every key of the IMAP mapping has one current row", (IMAP_MAPPING,), lambda frames: ties(frames[IMAP_MAPPING])
    ),
)
