"""Read the versions of change sets from their batches, and turn versions into the edits that post a change set.

Values are in the columns `c0`, `c1`, ... of a portable schema.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import Any

from pydantic import BaseModel, ValidationError
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.content.body_transfer import FETCHED_BYTES, SIZED_LOCATIONS, added_between, content_of
from pfspark.errors import LakeError
from pfspark.model.constants import BATCH_NAME_PREFIX, ROW_BATCH, Action
from pfspark.rules import change_sets, erased_keys, row_versions
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.graph.pushdown import any_of
from pfspark.storage.delta.quoting import literal
from pfspark.storage.snapshot import Snapshot
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest
from pfspark.sync.table.remedies import AUDIT
from pfspark.sync.table.rows import columns, encoding
from pfspark.sync.table.rows.bounds import BoundedColumn, Bounds, bounded_columns, bounds_of
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.row_identity import RowIdentity
from pfspark.sync.table.rows.sizing import for_join, lazy, listed, materialized

ROWS_PER_TASK = 100_000
"""A change set with fewer versions is encoded in one task, so that a scan of many files does not make many tiny batches."""
MAX_NAMED_BODIES = 200
"""The most bodies that a scan names one by one. Parquet skips no row group for an IN of more than ten random values."""
LOCATED_VERSIONS = f"{row_versions.VERSIONS}, batch string"
_BODIES = "hash string, body binary"
_SIZES = "hash string, versions bigint, decoded_size bigint"
_NO_KNOWN_KEYS = Relation.empty(struct(erased_keys.KNOWN))
_MISSING = f"Some of its replicated rows are missing from the lake. {AUDIT}"


class Digest(BaseModel, frozen=True):
    """The summary of one batch of a first copy: its number of `rows`, the sum of their `hashes`, and their `bounds`."""

    rows: int
    hashes: int
    bounds: Bounds = {}


def checksum_of(digests: Iterable[Digest]) -> Checksum:
    """Return the checksum of the rows in some batches."""
    return sum((Checksum(rows=each.rows, hashes=each.hashes) for each in digests), Checksum())


@dataclass(frozen=True)
class BatchReader:
    """The versions of some complete change sets.

    Attributes:
        manifests: The change sets that have versions.
        schema: The portable schema in which values are returned. It includes the columns of all these change sets.
        batches: Their `change_sets.BATCHES`.
        bodies: The `hash` and `body` of each of these, unread.
        known_keys: The erased keys that are returned in their plain form, as materialized `erased_keys.KNOWN`.
    """

    listing: Listing
    manifests: Sequence[Manifest]
    schema: StructType
    batches: Relation
    bodies: Relation
    known_keys: Relation = _NO_KNOWN_KEYS

    @property
    def count(self) -> int:
        """The number of versions, with any repetitions."""
        return sum(each.versions for each in self.manifests)

    @property
    def are_keys_unique(self) -> bool:
        """Whether each key has at most one version, which is certain only if there is at most one change set."""
        return len(self.manifests) < 2

    @property
    def first_copy(self) -> Manifest | None:
        """The manifest of the large first copy, if that is the only change set of this reader. Otherwise None.

        The versions of such a copy share their number, time and rank, which the manifest has (`shared`).
        """
        return self.manifests[0] if len(self.manifests) == 1 and self.manifests[0].shared else None

    def sizes(self) -> list[tuple[int, int]]:
        """Return the number of versions and the decoded size of each batch that states both."""
        rows = self.listing.lookup.evaluator.records(self.batches.select(struct(_SIZES)), ["hash"])
        return [(row["versions"], row["decoded_size"]) for row in rows if row["versions"] and row["decoded_size"]]

    def digests(self) -> dict[str, Digest]:
        """Return the summary of each batch of the `first_copy`, by the hash of its body.

        The bounds of keys are computed from the bodies if the folder lacks them, as it does unless erasure is turned off.
        """
        assert self.first_copy is not None
        digests, evaluator = digests_of(self.listing, self.batches), self.listing.lookup.evaluator
        schema, key = self.first_copy.table_schema, self.first_copy.key
        if not (bounded := bounded_columns(schema, key) if key else []) or all(each.bounds for each in digests.values()):
            return digests
        bodies, positions = self.bodies.frame(evaluator.spark), [each.position for each in bounded]
        ends = (F.array(*(F.expr(each.as_text(f"{end}({each.value_name})")) for each in bounded)) for end in ("min", "max"))
        ranges = encoding.decode(bodies, schema, positions, stores_keys=False, fields=["batch"]).groupBy("batch").agg(*ends)
        rows = lazy(ranges.toDF("batch", "lows", "highs"), "batch string, lows array<string>, highs array<string>", self.count)
        return {
            row["batch"]: digests[row["batch"]].model_copy(update={"bounds": bounds_of(bounded, row["lows"], row["highs"])})
            for row in listed(evaluator, rows, "batch")
        }

    def versions(self, *, with_batch: bool = False) -> Relation:
        """Return the versions without their values, lazily. They may repeat. Of the values, only the key columns are decoded.

        Each has its `key`, `origin` (the writer), `cn` (its number), `made_at`, `rank`, `hash` and `predecessors`. With
        `with_batch`, it also has the hash of its body as `batch`.
        """
        schema = struct(LOCATED_VERSIONS if with_batch else row_versions.VERSIONS)
        if not self.count:
            return Relation.empty(schema)
        return Relation(
            lambda _spark: self._decode(has_values=False, with_batch=with_batch).select(*schema.names),
            schema=schema,
            estimated_rows=self.count,
        )

    def with_values(self) -> DataFrame:
        """Return the versions with their `key`, their `origin` and the columns of a batch.

        A version can be in two change sets if one replaces the other, and is then returned once.
        """
        if not self.count:
            spark, stored = self.listing.lookup.evaluator.spark, encoding.batch_schema(self.schema)
            return spark.createDataFrame([], StructType([*struct("key string, origin string"), *stored]))
        versions = self._decode(has_values=True)
        # A change set covers its writer's version numbers above `previous`, up to `number`.
        overlaps = (
            first.writer == second.writer and first.previous < second.number and second.previous < first.number
            for first, second in combinations(self.manifests, 2)
        )
        return versions.dropDuplicates([*row_versions.IDENTITY]) if any(overlaps) else versions

    def _decode(self, *, has_values: bool, with_batch: bool = False) -> DataFrame:
        """Decode all batches into versions, with one scan for each schema. Without `has_values`, the row values are left out."""
        by_schema = defaultdict[str, list[Manifest]](list)
        for each in self.manifests:
            by_schema[each.table_schema.json()].append(each)
        return union_all(*(self._decode_alike(each, has_values, ["batch"] if with_batch else []) for each in by_schema.values()))

    def _decode_alike(self, manifests: Sequence[Manifest], has_values: bool, extra: Sequence[str]) -> DataFrame:
        """Decode the batches of change sets that have the same schema, with the `extra` fields of `encoding.decode`.

        With `has_values`, all columns are decoded and converted to the reader's `schema`. Otherwise only the key columns are
        read.
        """
        lookup, stored = self.listing.lookup, manifests[0].table_schema
        spark, identity = lookup.evaluator.spark, RowIdentity(stored, manifests[0].key)
        positions, bodies = [*(range(len(stored)) if has_values else identity.key_fields)], self.bodies.frame(spark)
        if (only := self.first_copy) and only.shared:  # all rows have the same version fields, which the manifest has
            decoded = encoding.decode(bodies, stored, positions, stores_keys=not only.key, fields=["hash", *extra])
            decoded = only.shared.add_to(decoded, only.writer).withColumn("lacks", F.array().cast("array<string>"))
        else:
            bodies, fields = self._with_origin(bodies, manifests), [*encoding.FIELDS, *extra]
            decoded = encoding.decode(bodies, stored, positions, stores_keys=any(map(_stores_keys, manifests)), fields=fields)
        if has_erased_keys := any(each.erased_up_to is not None for each in manifests):
            decoded = self._with_known_keys(decoded.withColumn("key", F.coalesce("key", F.expr(identity.key))), identity)
        versions = "key" if has_erased_keys else f"{identity.key} AS key", *row_versions.FIELDS, "predecessors", *extra
        return decoded.selectExpr(*versions, *(in_columns(stored, self.schema) if has_values else ()))

    def _with_known_keys(self, versions: DataFrame, identity: RowIdentity) -> DataFrame:
        """Give the deletion marks whose erased key is among the `known_keys` that key again, also in their key columns."""
        if self.known_keys.is_empty:
            return versions
        names, known = columns.value_names(identity.schema), for_join(self.listing.lookup.evaluator.spark, self.known_keys)
        values = {names[index]: F.coalesce(names[index], F.expr(each)) for index, each in identity.decoded_key().items()}
        return erased_keys.restored(versions, known=known).withColumns(values)

    def _with_origin(self, bodies: DataFrame, manifests: Sequence[Manifest]) -> DataFrame:
        """Return the bodies that belong to these `manifests`, each with the writer of its change set in a column `origin`."""
        # If all bodies of the reader are wanted and have the same writer, no join is needed.
        if len(manifests) == len(self.manifests) and len({each.writer for each in manifests}) == 1:
            return bodies.withColumn("origin", F.lit(manifests[0].writer))
        batches = self.listing.lookup.where(self.batches, "id", "writer", "hash", id=[each.id for each in manifests])
        wanted = batches.frame(self.listing.lookup.evaluator.spark).distinct().select(F.col("writer").alias("origin"), "hash")
        return bodies.join(F.broadcast(wanted), "hash")


def _stores_keys(manifest: Manifest) -> bool:
    """Return whether the bodies of a change set may have the column `key`."""
    return not manifest.key or manifest.erased_up_to is not None


def open_batches(
    listing: Listing, manifests: Collection[Manifest], schema: StructType, *, only: Collection[str] | None = None,
    keys_from: Collection[Manifest] | None = None,
) -> BatchReader:  # fmt: skip
    """Return a lazy reader of some change sets, which converts their values to `schema`. Raise LakeError if a body is missing.

    `only` restricts it to the bodies with these hashes. None means all bodies, and an empty collection means none.

    An erased key is returned in its plain form if one of the change sets `keys_from` has that. These default to all complete
    ones, so that any two readers agree. Finding such keys decodes those of all these change sets, once per listing.
    """
    with_versions = [each for each in manifests if each.versions and (only is None or only)]
    batches = listing.batches_of(with_versions)
    if not with_versions:
        return BatchReader(listing, with_versions, schema, batches, Relation.empty(struct(_BODIES)))
    lookup = listing.lookup
    assert lookup.snapshot is not None
    hashes = lookup.values(batches, "hash") if only is None else only
    bodies = locate_bodies(lookup.evaluator, lookup.snapshot, hashes, _MISSING)
    sources = listing.complete if keys_from is None else keys_from
    if not sources or all(each.erased_up_to is None for each in with_versions):
        return BatchReader(listing, with_versions, schema, batches, bodies)
    return BatchReader(listing, with_versions, schema, batches, bodies, _known_keys(listing, sources))


def _known_keys(listing: Listing, manifests: Collection[Manifest]) -> Relation:
    """Return the erased keys of some change sets that these also have in their plain form, materialized."""

    def versions_of(some: Collection[Manifest]) -> DataFrame:
        return open_batches(listing, some, StructType(), keys_from=()).versions().node

    def find() -> Relation:
        with_erased = versions_of([each for each in manifests if each.erased_up_to is not None])
        return listing.lookup.evaluator.run(erased_keys.known_keys(with_erased, among=(versions_of(manifests),)))

    return listing.lookup.memoized(("known keys", *sorted(each.id for each in manifests)), find)


def versions_of_same_keys(others: BatchReader, large: BatchReader, *, with_batch: bool = False) -> Relation:
    """Return the versions of `others`, and those of a `large` reader that have one of their keys, materialized.

    The remaining versions of that reader are dropped as they are decoded, which saves their shuffle.
    """
    evaluator, schema = large.listing.lookup.evaluator, LOCATED_VERSIONS if with_batch else row_versions.VERSIONS
    own = materialized(evaluator, others.versions(with_batch=with_batch).node, others.count)
    keys = for_join(evaluator.spark, own.select(struct("key string")))
    matching = large.versions(with_batch=with_batch).frame(evaluator.spark).join(keys, "key", "left_semi")
    return evaluator.run(lazy(matching, schema, large.count).node).union(own)


def _stored_bodies(
    evaluator: Evaluator, snapshot: Snapshot, wanted: Collection[str], failure: str
) -> tuple[Relation, list[dict[str, Any]]]:
    """Return the table `content`, and the hash, size and time of each stored copy of the `wanted` bodies.

    Raise LakeError with the text `failure` if one is missing.
    """

    def query(source: Snapshot) -> tuple[Relation, list[dict[str, Any]]]:
        content = content_of(source)
        return content, listed(evaluator, evaluator.matching(content.select(SIZED_LOCATIONS), _hashes(wanted)), "hash")

    content, stored = snapshot.optimistically(query)
    if len({row["hash"] for row in stored}) != len(wanted):
        raise LakeError(failure)
    return content, stored


def _hashes(hashes: Collection[str]) -> Relation:
    return Relation.of(({"hash": each} for each in hashes), "hash string")


def locate_bodies(evaluator: Evaluator, snapshot: Snapshot, wanted: Collection[str], failure: str) -> Relation:
    """Return the `hash` and `body` of some batches, unread. Raise LakeError with the text `failure` if one is missing."""
    content, stored = _stored_bodies(evaluator, snapshot, wanted, failure)
    times = [row["at"] for row in stored if row["at"]]
    # Delta cannot skip files by the random hashes, but it can by the times (`at`) at which the bodies were added.
    candidates = added_between(content, min(times, default=None), max(times, default=None)).select(struct(_BODIES))
    if len(wanted) <= MAX_NAMED_BODIES:
        bodies = candidates.where(lambda column: any_of([column("hash") == each for each in sorted(wanted)]))
    else:
        bodies = evaluator.matching(candidates, _hashes(wanted))
    if sum(row["size"] or 0 for row in stored) <= FETCHED_BYTES:  # fetch small bodies once, to save a scan in each query
        bodies = bodies.fetched()
    return bodies if len(stored) == len(wanted) else evaluator.run_or_plan(_one_intact_copy(bodies.node))


def digests_of(listing: Listing, batches: Relation) -> dict[str, Digest]:
    """Return the row count, sum of hashes and bounds of each batch of a first copy, by the hash of its body.

    Raise LakeError if one of these descriptions is damaged.
    """
    rows = listing.lookup.evaluator.records(batches.select(struct("hash string, digest string")), ["hash"])
    try:
        return {row["hash"]: Digest.model_validate_json(row["digest"] or "") for row in rows}
    except ValidationError as error:
        raise LakeError(f"The description of some of its replicated rows is damaged. {AUDIT}") from error


def in_columns(source: StructType, target: StructType) -> list[str]:
    """Return select expressions that convert a version's values from the schema `source` to the wider `target`.

    The columns that `source` does not have become null, and are added to the array `lacks`, which tells them from real nulls.
    """
    absent = [literal(each.name.lower()) for each in target if not columns.field_named(source, each.name)]
    lacks = f"array_union(coalesce(lacks, array()), array({', '.join(absent)}))" if absent else "lacks"
    return [f"{lacks} AS lacks", *columns.converted_values(source, target)]


def posts(versions: DataFrame, manifest: Manifest, *, count: int | None = None, has_bounds: bool = True) -> DataFrame:
    """Encode versions into batches, and return one edit for `Lake.submit` per batch, with the manifest as a property.

    A change set without versions gets one empty batch, which only announces its columns. `count` is the number of the `versions`
    if they are only a part of the change set. Without `has_bounds`, no value of a row is stored outside the bodies.
    """
    bounded = bounded_columns(manifest.table_schema, manifest.key) if has_bounds else []
    if not manifest.versions:
        batches = versions.sparkSession.range(1).selectExpr("X'' AS body", "0 AS versions", "0 AS decoded_size")
    else:
        if manifest.erased_up_to is not None:
            values, positions = (
                columns.value_names(manifest.table_schema),
                RowIdentity(manifest.table_schema, manifest.key).key_fields,
            )
            key_columns = [values[each] for each in positions]
            versions = erased_keys.with_erased_marks(versions, up_to=manifest.erased_up_to, key_columns=key_columns)
        gathered = versions.repartition(1) if (count or manifest.versions) < ROWS_PER_TASK else versions
        # Only a large first copy (`shared`) stores each batch's lowest and highest values, by which later reads skip batches.
        names = [each.value_name for each in bounded] if manifest.shared else None
        batches = encoding.encode(gathered, manifest.table_schema, stores_keys=_stores_keys(manifest), bounded=names)
    return batches.select("body", *_post_columns(manifest, {change_sets.DIGEST: _digest(bounded)} if manifest.shared else {}))


def reposts(listing: Listing, manifest: Manifest, versions_by_hash: Mapping[str, int]) -> DataFrame:
    """Return the edits that reuse stored bodies as the batches of a new change set, so that no site transfers them again."""
    evaluator, snapshot = listing.lookup.evaluator, listing.lookup.snapshot
    assert snapshot is not None
    _, stored = _stored_bodies(evaluator, snapshot, versions_by_hash, _MISSING)
    sizes = {row["hash"]: row["size"] for row in stored}
    decoded = {row["hash"]: row["decoded_size"] for row in evaluator.records(listing.batches.select(struct(_SIZES)), ["hash"])}
    rows = (
        {"hash": each, "size": sizes[each], "versions": count, "decoded_size": decoded.get(each) or 0}
        for each, count in versions_by_hash.items()
    )
    batches = Relation.of(rows, f"size bigint, {_SIZES}").frame(evaluator.spark)
    return batches.select("hash", "size", *_post_columns(manifest, {}))


def _post_columns(manifest: Manifest, further_properties: Mapping[str, Column]) -> list[Column]:
    """Return the columns of the edit that posts a batch, other than its body. The batch has `versions` and `decoded_size`."""
    properties = {
        ROW_BATCH: F.lit(manifest.model_dump_json(exclude_none=True)),
        change_sets.VERSION_COUNT: F.col("versions").cast("string"),
        change_sets.DECODED_SIZE: F.col("decoded_size").cast("string"),
        **further_properties,
    }
    return [
        F.lit(BATCH_NAME_PREFIX + manifest.id).alias("name"),
        F.create_map(*(each for name, value in properties.items() for each in (F.lit(name), value))).alias("properties"),
        F.lit(str(Action.POST)).alias("action"),
    ]


def _digest(bounded: Sequence[BoundedColumn]) -> Column:
    """Return a column with the JSON description of an encoded batch: its row count, sum of hashes and value bounds."""
    ranges = (
        f"{literal(each.label)}, array({each.as_text(f'low_{each.value_name}')}, {each.as_text(f'high_{each.value_name}')})"
        for each in bounded
    )
    bounds = f"map_filter(CAST(map({', '.join(ranges)}) AS MAP<STRING, ARRAY<STRING>>), (label, ends) -> ends[0] IS NOT NULL)"
    return F.expr(f"to_json(named_struct('rows', versions, 'hashes', hashes, 'bounds', {bounds}))")


@rule(like="bodies")
def _one_intact_copy(bodies: DataFrame) -> DataFrame:
    """Keep one copy of each body that is stored several times: one that matches its hash, or null if none does."""
    intact = F.when(F.sha2("body", 256) == F.col("hash"), F.col("body"))
    return bodies.repartition("hash").groupBy("hash").agg(F.first(intact, ignorenulls=True).alias("body"))
