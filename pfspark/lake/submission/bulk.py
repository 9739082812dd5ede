"""Turn the rows of a DataFrame into edits, and commit edits with their bodies from the executors."""

from __future__ import annotations

import hashlib
import logging
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum, auto
from itertools import accumulate
from typing import Any, NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.submission import columns, duplicates, validation
from pfspark.model.constants import MAX_TIME
from pfspark.model.schemas import TABLES
from pfspark.model.units import MAX_AHEAD, counted
from pfspark.rules.edit_refs import is_by_name
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.requirements import validate_session

logger = logging.getLogger(__name__)

FEW_EDITS = 4
ROW_BITS = 33
"""`monotonically_increasing_id` has the position within a partition in this many bits, and the partition above them."""

_PARTITIONS = (
    "partition bigint, before bigint, org string, store string, first_place bigint, id_prefix string, written timestamp, "
    "batch_id string, query_id string, has_batch_time boolean"
)
_EDITS = f"{TABLES['edits'].ddl}, row bigint, number bigint, has_id boolean, folder_name string, problem string"


@dataclass(frozen=True)
class SubmitResult:
    """The outcome of `Lake.submit`.

    Attributes:
        submitted: The number of new edits.
        known: The number of rows that were skipped, because their `edit_id` or their batch had been submitted.
    """

    submitted: int
    known: int


class BatchScope(Enum):
    """Where a batch ID must have been used for a submission to count as a repetition."""

    ORGANIZATION = auto()
    STORE = auto()
    FOLDERS = auto()
    """In any folder of the submission, at its store."""


class Batch(NamedTuple):
    """The identity of a submission.

    Attributes:
        id: The idempotency key, if there is one.
        query_id: The ID of the streaming query, which its checkpoint stores, if it is available.
        on_repeat: Called if the ID was used before, with the number of rows that the earlier batch lacks and whether the same
            streaming query submitted it.
        scope: Where the ID is unique. The sinks of one stream share their IDs.
    """

    id: str | None
    query_id: str | None
    on_repeat: Callable[[int, bool], None]
    scope: BatchScope = BatchScope.ORGANIZATION


def submit(
    context: LakeContext, df: DataFrame, store: str, folder: str | None = None, *,
    batch_id: str | None = None, org: str | None = None, at: When = None, names_stored_bodies: bool = False,
    expect_few: bool = False,
) -> SubmitResult:  # fmt: skip
    """Submit the rows of a DataFrame, as `Lake.submit` does.

    See `columns.staged` for `names_stored_bodies`, and `stage` for `expect_few`.
    """
    if batch_id == "":
        raise UsageError("The batch_id is empty. Name the batch, or omit the argument.")

    def warn(different: int, _is_same_query: bool) -> None:
        if different:
            logger.warning(
                "Batch %r is skipped because it was submitted before, although it now has %s that it did not have then. To "
                "submit new data, or to another store or folder, use a new batch_id.", batch_id, counted(different, "row"),
            )  # fmt: skip

    rows = stage(context, df, store, folder, org=org, at=at, names_stored_bodies=names_stored_bodies, expect_few=expect_few)
    return submit_rows(context, rows, Batch(batch_id, None, warn))


class Staged(NamedTuple):
    """An evaluated DataFrame: its destination, its default time, its `columns.staged` rows and a summary of each partition."""

    org: str
    store: str
    folders: set[str]
    at: datetime | None
    rows: Relation
    partitions: list[dict[str, Any]]

    @property
    def total(self) -> int:
        """The number of rows."""
        return sum(each["rows"] for each in self.partitions)

    @property
    def digest(self) -> str:
        """A digest of the rows that depends on neither their times nor their order."""
        return hashlib.sha256(f"{self.total}:{sum(int(each['hash_sum']) for each in self.partitions)}".encode()).hexdigest()


def stage(
    context: LakeContext, df: DataFrame, store: str, folder: str | None, *,
    org: str | None, at: When, names_stored_bodies: bool = False, expect_few: bool = False,
) -> Staged:  # fmt: skip
    """Evaluate a DataFrame once. With `expect_few`, that takes one query, but more than `FEW_EDITS` rows are evaluated twice."""
    with context.pinned():
        org, when, lookup = writable_org(context, org, store), context.checked_time(at), context.current()
    evaluator = lookup.evaluator
    _check_frame(context, df)
    latest = MAX_TIME if context.allow_ahead else datetime.now(UTC) + MAX_AHEAD
    staged = columns.staged(df, folder=folder, latest=latest, names_stored_bodies=names_stored_bodies)
    if expect_few:
        rows = evaluator.run_few(Relation(lambda _spark: staged, schema=staged.schema, estimated_rows=FEW_EDITS).node, FEW_EDITS)
    else:
        rows = evaluator.run(Relation.lazy(staged).node)
    partitions = evaluator.collect(_partitions(rows.node)).sort_by("partition").to_pylist()
    names = {each["folder"] for each in partitions} - {None}
    if any(each["has_other_folders"] for each in partitions):
        names = lookup.values(evaluator.run(duplicates.folder_names(rows.node)), "folder")
    return Staged(org, store, names, when, rows, partitions)


def submit_rows(context: LakeContext, rows: Staged, batch: Batch) -> SubmitResult:
    """Validate the rows, and commit those that are new."""
    (org, store, names, when, staged, partitions), total = rows, rows.total
    if not total:
        return SubmitResult(0, 0)

    lookup = context.current()  # evaluating the input may have taken long
    evaluator = lookup.evaluator
    with context.pinned():
        targets = validation.targets(context, org, store, names, when)
    folders = lookup.values(targets, "folder")
    # Concurrent submissions of one batch get the same edit IDs, so a round ingests only one of them.
    id_prefix = batch_prefix = f"batch:{store}:{batch.id or uuid.uuid4().hex}#"
    if batch.scope is not BatchScope.ORGANIZATION:
        id_prefix += hashlib.sha256(" ".join(sorted(folders)).encode()).hexdigest()[:12] + "."
    shared: dict[str, Any] = {
        "org": org, "store": store, "first_place": time.time_ns(), "id_prefix": id_prefix, "written": datetime.now(UTC),
        "batch_id": batch.id, "query_id": batch.query_id, "has_batch_time": when is not None,
    }  # fmt: skip
    offsets = accumulate((each["rows"] for each in partitions), initial=0)
    numbering = Relation.of(
        ({**each, **shared, "before": before} for each, before in zip(partitions, offsets, strict=False)), _PARTITIONS
    )
    edits = evaluator.run_or_plan(_as_edits(staged.node, partitions=numbering.node, targets=targets.node))
    if any(each["invalid"] for each in partitions) or lookup.table(targets)["folder"].null_count:
        validation.require_valid(lookup, edits.node)

    submitted = total
    if any(each["with_id"] for each in partitions):
        edits = evaluator.run(duplicates.without_known(context, org, edits.node))
        submitted = edits.count or 0
    if batch.id:
        earlier = duplicates.earlier_batch(
            context, org, batch.id, batch_prefix, store=None if batch.scope is BatchScope.ORGANIZATION else store,
            folders=folders if batch.scope is BatchScope.FOLDERS else None,
        )  # fmt: skip
        if not earlier.is_empty:
            is_same_query = batch.query_id is not None and lookup.exists(earlier, query_id=batch.query_id)
            batch.on_repeat(duplicates.count_differences(lookup, edits.node, earlier), is_same_query)
            return SubmitResult(0, total)
    if submitted:
        if any(each["revisions"] for each in partitions):
            validation.require_valid(lookup, validation.with_item_problems(lookup, org, store, edits.node))
        commit(context, edits, staged, keys=edits.node, largest_body=max(each["largest"] for each in partitions))
    return SubmitResult(submitted, total - submitted)


def writable_org(context: LakeContext, org: str | None, store: str) -> str:
    """Resolve an organization, and check that this lake accepts edits at the store."""
    name = context.resolve_org(org, store)
    context.check_local(name, store)
    context.check_not_retired(name, store)
    return name


def _check_frame(context: LakeContext, df: object) -> None:
    """Check that `df` is a batch Spark DataFrame of the lake's session, and that the session's settings are supported."""
    if not isinstance(df, DataFrame):
        kind = f"{type(df).__module__.partition('.')[0]}.{type(df).__name__}"
        raise UsageError(f"Cannot submit a {kind}. Convert it to a Spark DataFrame with spark.createDataFrame.")
    if df.isStreaming:
        raise UsageError("Cannot submit a streaming DataFrame. Use df.writeStream.foreachBatch(lake.sink(...)).")
    spark = context.tables.spark
    if getattr(df.sparkSession, "session_id", None) != getattr(spark, "session_id", None):
        raise UsageError("The DataFrame and the lake belong to different sessions. Use Lake.open(where, df.sparkSession).")
    validate_session(df.sparkSession)


def commit(context: LakeContext, edits: Relation, bodies: Relation, *, keys: DataFrame, largest_body: int) -> None:
    """Append edits with their bodies. Equal bodies are written once.

    `bodies` is materialized, with a unique `row`, `body`, `hash` and `size`. `keys` has the `row` and `hash` of each edit.
    """
    evaluator = context.current().evaluator
    is_single = bodies.count == edits.count == 1 and largest_body
    needed, content = bodies if is_single else evaluator.run(_first_bodies(keys)), None
    if not needed.is_empty:
        chosen = bodies if needed.count == bodies.count else evaluator.run_or_plan(_chosen(bodies.node, needed=needed.node))
        content = _as_content(chosen)
    append_edits(context, edits, bodies=content, largest_body=largest_body)


@rule(
    "partition bigint, rows bigint, largest bigint, invalid bigint, with_id bigint, revisions bigint, folder string, "
    "has_other_folders boolean, hash_sum string"
)
def _partitions(staged: DataFrame) -> DataFrame:
    """Summarize each partition of the input, to number the rows and to skip the checks that do not apply."""
    folder, properties = F.make_valid_utf8("folder"), F.sort_array(F.map_entries("properties"))
    row_hash = F.xxhash64("folder", "item", "action", "name", "hash", "base", properties, "edit_id")
    return staged.groupBy(F.shiftright("row", ROW_BITS).alias("partition")).agg(
        F.count("*").alias("rows"),
        F.max("size").alias("largest"),
        F.count("problem").alias("invalid"),
        F.count("edit_id").alias("with_id"),
        F.count("item").alias("revisions"),
        F.min(folder).alias("folder"),
        (F.min(folder) != F.max(folder)).alias("has_other_folders"),
        F.sum(row_hash.cast("decimal(38, 0)")).cast("string").alias("hash_sum"),
    )


@rule(_EDITS, inline=True)
def _as_edits(staged: DataFrame, *, partitions: DataFrame, targets: DataFrame) -> DataFrame:
    """Return the rows as `edits`. `number` counts them from 1, which orders edits with equal times."""
    rows = staged.drop("body").withColumnRenamed("folder", "folder_name").withColumn("partition", F.shiftright("row", ROW_BITS))
    number = F.col("before") + F.col("row") - F.shiftleft("partition", ROW_BITS) + 1
    return (
        rows.join(F.broadcast(partitions), "partition")
        .join(F.broadcast(targets), "folder_name", "left")
        .withColumns({"number": number, "has_id": F.col("edit_id").isNotNull()})
        .withColumns(
            {
                "edit_id": F.coalesce("edit_id", F.concat("id_prefix", "number")),
                "at": F.coalesce("at", "default_at"),
                "has_default_time": F.when(is_by_name() & F.col("at").isNull() & ~F.col("has_batch_time"), True),
                "place": F.col("first_place") + F.col("number"),
                "problem": F.coalesce("problem", "folder_problem"),
            }
        )
    )


@rule("row bigint")
def _first_bodies(keys: DataFrame) -> DataFrame:
    return keys.where("hash is not null").groupBy("hash").agg(F.min("row").alias("row"))


@rule(like="bodies", inline=True)
def _chosen(bodies: DataFrame, *, needed: DataFrame) -> DataFrame:
    return bodies.join(needed, "row", "left_semi")


def _as_content(bodies: Relation) -> Relation:
    """Return the rows of `content` for those that have a `body`. The others name one that is stored already."""
    given = StructType([each for each in bodies.columns if each.name in ("hash", "body", "envelope", "size")])
    # Spark and Arrow have no common test for null, and Spark Connect compares no column with bytes.
    new = bodies.select(given).where(lambda column: column("body") == column("body"))
    return new.with_constant("at", datetime.now(UTC)).padded(schema_of("content"))
