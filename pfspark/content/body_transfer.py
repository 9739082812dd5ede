"""Copy bodies from the `content` table of another lake, verifying each against its hash."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MAX_TIME
from pfspark.model.schemas import PENDING_PURGES
from pfspark.rules import purges, transfer
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Columns, Relation
from pfspark.spark.execution.evaluator import PUSHED_KEYS, Evaluator
from pfspark.spark.jobs import labels
from pfspark.spark.scratch.scopes import scope
from pfspark.storage.snapshot import Snapshot

HASHES = struct(transfer.HASHES)
LOCATIONS = struct("hash string, at timestamp")
SIZED_LOCATIONS = struct("hash string, at timestamp, size bigint")

FETCHED_BYTES = 8 << 20
"""The most bytes of bodies that pass through the driver if it can read them itself."""

COMMIT_BYTES = 256 << 20
"""The most bytes of a few large bodies that share a commit. An interrupted pull transfers at most this much again."""

Period = tuple[datetime | None, datetime | None]


def content_of(snapshot: Snapshot) -> Relation:
    """Return the latest version of a lake's `content`, which includes the bodies that were repaired since the last round."""
    return replace(snapshot, user_table_versions={}).relation("content", cache=True)


def offered_content(snapshot: Snapshot) -> Relation:
    """Return a lake's latest `content` like `content_of`, but without caching even a small table.

    Caching a peer's table would also transfer the bodies of folders that this lake does not need.
    """
    return replace(snapshot, user_table_versions={}).relation("content")


def stored_hashes(evaluator: Evaluator, snapshot: Snapshot, hashes: Relation) -> Relation:
    """Return those of the hashes for which a lake has a row in `content`, without reading the bodies."""
    return hashes if hashes.is_empty else evaluator.matching(offered_content(snapshot).select(HASHES), hashes).fetched()


def pending_purges(evaluator: Evaluator, snapshot: Snapshot) -> Relation:
    """Return the `LOCATIONS` of the rows of `content` that maintenance may delete at any moment."""
    return evaluator.run(purges.purged_rows(replace(snapshot, user_table_versions={}).relation(PENDING_PURGES, cache=True).node))


def lacking_hashes(evaluator: Evaluator, snapshot: Snapshot, hashes: Relation, since: datetime | None = None) -> Relation:
    """Return those of the hashes for which a lake has no row in `content`, or only rows whose purge is pending.

    The caller may rely on the other bodies staying in the lake if it holds the writer role, or has already committed a block list
    that names them. With `since`, the rows that were added earlier are not read, and count as absent.
    """
    if hashes.is_empty:
        return hashes
    purged = pending_purges(evaluator, snapshot)  # first, because a record is removed only after its row
    if (content := _added_since(content_of(snapshot), since).select(HASHES if purged.is_empty else LOCATIONS)).is_empty:
        return hashes
    present = content if hashes.estimated_rows > PUSHED_KEYS else evaluator.matching(content, hashes).fetched()
    surviving = present.node if purged.is_empty else purges.surviving_rows(present.node, purged=purged.node)
    return evaluator.run(transfer.absent_bodies(hashes.node, present=surviving))


def renew_bodies(evaluator: Evaluator, snapshot: Snapshot, hashes: Relation) -> Relation:
    """Append a copy of each of these bodies that a pending purge would remove. Return the hashes that the lake still lacks."""
    return copy_bodies(evaluator, snapshot, snapshot, lacking_hashes(evaluator, snapshot, hashes))


def copy_bodies(evaluator: Evaluator, source: Snapshot, target: Snapshot, hashes: Relation, *, dry_run: bool = False) -> Relation:
    """Append the intact bodies with these `hashes` to the target lake. Return the hashes that were not copied.

    Bodies of a large table are read, verified and written in a single pass on the executors, unless they are few and small.

    Raises:
        LakeError: If the source cannot be read or the target cannot be written. Earlier batches stay.
        PySparkException: If Spark cannot read the source.
    """
    if hashes.is_empty:
        return hashes
    content = offered_content(source)
    if hashes.estimated_rows <= PUSHED_KEYS:
        return _copy_located(evaluator, content, _locate(evaluator, content, hashes), target, hashes, dry_run=dry_run)
    availability = evaluator.run(transfer.survey_bodies(hashes.node, content=content.select(LOCATIONS).fetched().node))
    total = evaluator.run(transfer.wanted_total(availability.node))
    if total.is_empty:
        return evaluator.run(transfer.not_offered(availability.node))
    [span] = evaluator.collect(total).to_pylist()
    candidates = added_between(content, span["first"], span["last"])
    if dry_run:
        return _copy_materialized(evaluator, candidates, target, hashes, dry_run=dry_run)
    surplus = evaluator.run(transfer.surplus_hashes(availability.node, total=total.node))

    def wanted(batch: Relation) -> DataFrame:
        if surplus.estimated_rows >= span["rows"]:
            return evaluator.matching(batch, hashes).node
        # Excluding the few others avoids a shuffle of all bodies.
        return batch.node if surplus.is_empty else transfer.absent_bodies(batch.node, present=surplus.node)

    copied = _verify_and_append(evaluator, map(wanted, candidates.batches(evaluator.spark)), target)
    if evaluator.sized_dataframe(copied).count() == span["rows"]:  # no body was damaged, which saves a join
        return evaluator.run(transfer.not_offered(availability.node))
    return evaluator.run(transfer.absent_bodies(hashes.node, present=copied.node))


def copy_from_period(
    evaluator: Evaluator, source: Snapshot, target: Snapshot, hashes: Relation, period: Period, *, dry_run: bool = False
) -> Relation:
    """Copy the bodies with a few hashes that the source added in a period, and return the hashes that are still absent.

    Neither lake's older files are read. A body is skipped if the target has stored it since, as an interrupted pull does. If the
    target has had it for longer, it gets a second row, like a body that is posted twice.
    """

    def locate(snapshot: Snapshot) -> tuple[Relation, pa.Table]:
        in_period = added_between(offered_content(snapshot), *period)
        return in_period, _locate(evaluator, in_period, hashes)

    candidates, locations = source.optimistically(locate)
    if not locations.num_rows:
        return hashes

    def find_stored(snapshot: Snapshot) -> tuple[datetime | None, Relation]:
        own = content_of(snapshot)
        since = None if own.is_cached else pc.min(locations["at"]).as_py()
        return since, evaluator.run_few(evaluator.matching(_added_since(own, since).select(HASHES), hashes).fetched().node)

    # Usually none is stored, which saves the queries for pending purges.
    since, stored = target.optimistically(find_stored)
    lacking = hashes if stored.is_empty else lacking_hashes(evaluator, target, hashes, since=since)
    return _copy_located(evaluator, candidates, locations, target, lacking, dry_run=dry_run)


def _locate(evaluator: Evaluator, content: Relation, hashes: Relation) -> pa.Table:
    """Return the times and sizes of a few bodies."""
    return evaluator.collect(evaluator.run_few(evaluator.matching(content.select(SIZED_LOCATIONS), hashes).fetched().node))


def _copy_located(
    evaluator: Evaluator, content: Relation, locations: pa.Table, target: Snapshot, hashes: Relation, *, dry_run: bool
) -> Relation:
    """Copy a few bodies, and return the hashes that were not copied.

    Bodies that fit on the driver are appended from there, which is faster.
    """
    if hashes.is_empty or not locations.num_rows:
        return hashes
    candidates = added_between(content, *pc.min_max(locations["at"]).as_py().values())
    max_bytes = FETCHED_BYTES if content.can_fetch else limits.FETCH_BYTES
    if dry_run or pc.sum(locations["size"], min_count=0).as_py() <= max_bytes:
        # `run_few` allows each row an equal share of the cache, and measures it as text. A larger body would be read twice.
        count, largest = locations.num_rows, pc.max(locations["size"]).as_py() or 0
        max_rows = count if limits.is_within_cache(count, 2 * count * largest) else None
        return _copy_materialized(evaluator, candidates, target, hashes, max_rows=max_rows, dry_run=dry_run)
    wanted = locations.filter(pc.is_in(locations["hash"], evaluator.collect(hashes)["hash"].combine_chunks()))
    batches = (batch.node for part in _parts(content, wanted) for batch in part.batches(evaluator.spark))
    copied = _verify_and_append(evaluator, batches, target)
    return evaluator.run(transfer.absent_bodies(hashes.node, present=copied.node))


def _parts(content: Relation, locations: pa.Table) -> Iterator[Relation]:
    """Yield the rows at these locations, in the order of their storage and in parts of about `COMMIT_BYTES`."""

    def part(rows: pa.Table) -> Relation:
        in_period = added_between(content, *pc.min_max(rows["at"]).as_py().values())
        return in_period.where(lambda column: column("hash").isin(rows["hash"].unique().to_pylist()))

    ordered, first, total = locations.sort_by("at"), 0, 0
    for end, size in enumerate(ordered["size"].fill_null(0).to_pylist(), 1):
        if (total := total + size) >= COMMIT_BYTES or end == ordered.num_rows:
            yield part(ordered[first:end])
            first, total = end, 0


def _copy_materialized(
    evaluator: Evaluator, candidates: Relation, target: Snapshot, hashes: Relation, *, max_rows: int | None = None, dry_run: bool
) -> Relation:
    """Materialize the intact bodies with these hashes and append them. Return the hashes that were not copied.

    `max_rows` is their highest possible number, if it is known and they fit on the driver.
    """
    verified = _verified(evaluator.matching(candidates, hashes).fetched().node, datetime.now(UTC))
    kept = evaluator.plan(verified).select(HASHES).node if dry_run else verified
    intact = evaluator.run(kept) if max_rows is None else evaluator.run_few(kept, max_rows)
    if not dry_run and not intact.is_empty:
        target.tables.writer.append("content", evaluator.rows_to_append(intact))
    copied = intact.select(HASHES)
    if copied.is_cached and hashes.is_cached and evaluator.matching(hashes, copied).count == hashes.count:
        return Relation.empty(hashes.columns)  # no body was missing or damaged, which saves a query
    return evaluator.run(transfer.absent_bodies(hashes.node, present=copied.node))


def _verify_and_append(evaluator: Evaluator, batches: Iterable[DataFrame], target: Snapshot) -> Relation:
    """Verify and append bodies in a single pass, with a commit for each batch. Return a scan of the written hashes."""
    times = []  # each batch has its own, by which a reader can skip the files of the others
    with labels.labelled(evaluator.spark, f"{labels.prefix()}: append: content"):
        for bodies in batches:
            times.append(datetime.now(UTC))
            with scope():  # a batch may be read from a temporary copy
                target.tables.writer.append("content", evaluator.sized_dataframe(evaluator.plan(_verified(bodies, times[-1]))))
    return Relation.lazy(content_of(target).frame(evaluator.spark).where(F.col("at").isin(times)).select("hash"))


def _verified(bodies: DataFrame, now: datetime) -> DataFrame:
    return transfer.verified_bodies(bodies, clock=Relation.of([{"now": now}], "now timestamp").node)


def _added_since(content: Relation, since: datetime | None) -> Relation:
    return content if since is None else added_between(content, since, MAX_TIME)


def added_between(content: Relation, first: datetime | None, last: datetime | None) -> Relation:
    """Select the bodies that were added from `first` to `last` inclusive, and those whose `at` is null.

    If a bound is None, select only the bodies whose `at` is null. A filter on `at` allows Delta data skipping, whereas a filter
    on the random hashes does not.
    """

    def condition(column: Columns) -> Any:
        at = column("at")
        is_undated = at.is_null() if isinstance(at, pc.Expression) else at.isNull()
        return is_undated if first is None or last is None else is_undated | ((at >= first) & (at <= last))

    return content.where(condition)
