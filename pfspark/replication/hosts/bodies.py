"""Copy bodies from the `content` table of another lake, verifying each against its hash."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.replication.loading import scan
from pfspark.rules import transfer
from pfspark.spark.conversion import struct
from pfspark.spark.evaluator import Evaluator
from pfspark.spark.relation import Relation
from pfspark.storage.snapshot import Snapshot

HASHES = struct(transfer.HASHES)


def content_of(snapshot: Snapshot) -> Relation:
    """Return the latest version of a lake's `content`, which includes the bodies that were repaired since the last round."""
    return scan(replace(snapshot, people={}), "content")


def stored_hashes(evaluator: Evaluator, snapshot: Snapshot, hashes: Relation) -> Relation:
    """Return those of the hashes for which a lake has a row in `content`, without reading the bodies."""
    return evaluator.matching(content_of(snapshot).select(HASHES), hashes)


def copy_bodies(evaluator: Evaluator, source: Snapshot, target: Snapshot, hashes: Relation, *, dry_run: bool = False) -> Relation:
    """Append the intact bodies with these `hashes` to the target lake, in one commit. Return the hashes that were not copied.

    Bodies beyond the limits of the driver's cache are read, verified and written in a single pass on the executors.

    Raises:
        LakeError: If the source cannot be read or the target cannot be written. Nothing is appended.
        PySparkException: If Spark cannot read the source.
    """
    if hashes.is_empty:
        return hashes
    now = datetime.now(UTC)
    intact = transfer.verified(
        _select(evaluator, content_of(source), hashes), clock=Relation.of([{"now": now}], "now timestamp").node
    )
    copied = evaluator.view(intact)
    if copied.rows is not None and not dry_run:
        if not copied.is_empty:
            target.tables.append("content", copied.rows)
    elif not dry_run:
        target.tables.append("content", evaluator.frame(copied))
        copied = _filtered(content_of(target), partial(_added_between, first=now, last=now))
    return evaluator.run(transfer.absent_bodies(hashes.node, present=copied.select(HASHES).node))


def _select(evaluator: Evaluator, content: Relation, hashes: Relation) -> DataFrame:
    """Return the bodies with the given hashes, reading as few others as possible.

    Hashes are random, so they cannot exclude files, but the time at which a body was added can. A first pass finds that time
    span without reading any body. If most bodies in it are wanted, excluding the others avoids a shuffle of all bodies.
    """
    if content.is_cached:
        return evaluator.matching(content, hashes).node
    located = evaluator.matching(content.select(struct("hash string, at timestamp")), hashes)
    [span] = evaluator.collect(transfer.time_span(located.node)).to_pylist() or [{"first": None, "last": None}]
    candidates = _filtered(content, partial(_added_between, **span))
    if not hashes.is_cached:
        surplus = evaluator.run(transfer.absent_bodies(candidates.select(HASHES).node, present=hashes.node))
        if surplus.largest < hashes.largest:
            return candidates.node if surplus.is_empty else transfer.absent_bodies(candidates.node, present=surplus.node)
    return evaluator.matching(candidates, hashes).node


def _added_between(content: DataFrame, *, first: datetime | None, last: datetime | None) -> DataFrame:
    return content.where(F.col("at").between(F.lit(first), F.lit(last)) | F.col("at").isNull())


def _filtered(relation: Relation, keep: Callable[[DataFrame], DataFrame]) -> Relation:
    return Relation(lambda spark: keep(relation.frame(spark)), schema=relation.schema)
