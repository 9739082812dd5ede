"""Read the versions of change sets from their batches, and turn versions into the edits that post a change set."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import combinations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructType

from pfspark.content.body_transfer import LOCATIONS, added_between, content_of
from pfspark.errors import LakeError
from pfspark.model.constants import BATCH_NAME_PREFIX, ROW_BATCH, Action
from pfspark.rules import change_sets, row_versions
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.delta.quoting import literal
from pfspark.sync.table import columns, encoding
from pfspark.sync.table.listing import Listing
from pfspark.sync.table.manifests import Manifest
from pfspark.sync.table.row_identity import RowIdentity

AUDIT = "Run `pfspark audit --repair-plan`."
ROWS_PER_TASK = 100_000
"""A change set with fewer versions is encoded in one task, so that a scan of many files does not make many tiny batches."""
_BODIES = "hash string, body binary"


@dataclass(frozen=True)
class BatchReader:
    """The versions of some complete change sets.

    Attributes:
        manifests: The change sets that have versions.
        schema: The portable schema in which values are returned. It includes the columns of all these change sets.
        batches: Their `change_sets.BATCHES`.
        bodies: The `hash` and `body` of each of these, unread.
    """

    listing: Listing
    manifests: Sequence[Manifest]
    schema: StructType
    batches: Relation
    bodies: Relation

    @property
    def count(self) -> int:
        """The number of versions, with any repetitions."""
        return sum(each.versions for each in self.manifests)

    @property
    def are_keys_unique(self) -> bool:
        """Whether no key can have several versions."""
        return len(self.manifests) < 2

    def versions(self) -> Relation:
        """Return the `row_versions.VERSIONS`, unread. They may repeat. Of the values, only the key columns are decoded."""
        schema = struct(row_versions.VERSIONS)
        if not self.count:
            return Relation.empty(schema)
        return Relation(
            lambda _spark: self._decode(has_values=False).select(*schema.names), schema=schema, estimated_rows=self.count
        )

    def with_values(self) -> DataFrame:
        """Return the versions with their `key`, their `origin` and the columns of a batch.

        A version can be in two change sets if one replaces the other, and is then returned once.
        """
        if not self.count:
            spark, stored = self.listing.lookup.evaluator.spark, encoding.batch_schema(self.schema)
            return spark.createDataFrame([], StructType([*struct("key string, origin string"), *stored]))
        versions = self._decode(has_values=True)
        overlaps = (
            first.writer == second.writer and first.previous < second.number and second.previous < first.number
            for first, second in combinations(self.manifests, 2)
        )
        return versions.dropDuplicates([*row_versions.IDENTITY]) if any(overlaps) else versions

    def _decode(self, *, has_values: bool) -> DataFrame:
        by_schema = defaultdict[str, list[Manifest]](list)
        for each in self.manifests:
            by_schema[each.table_schema.json()].append(each)
        return union_all(*(self._decode_alike(each, has_values) for each in by_schema.values()))

    def _decode_alike(self, manifests: Sequence[Manifest], has_values: bool) -> DataFrame:
        lookup, stored = self.listing.lookup, manifests[0].table_schema
        spark, identity = lookup.evaluator.spark, RowIdentity(stored, manifests[0].key)
        batches = lookup.where(self.batches, "id", "writer", "hash", id=[each.id for each in manifests]).frame(spark)
        wanted = batches.distinct().select(F.col("writer").alias("origin"), "hash")
        bodies = self.bodies.frame(spark).join(F.broadcast(wanted), "hash")
        positions = [*(range(len(stored)) if has_values else identity.key_fields)]
        decoded = encoding.decode(bodies, stored, positions, stores_keys=not identity.key_fields)
        versions = f"{identity.key} AS key", *row_versions.FIELDS, "predecessors"
        return decoded.selectExpr(*versions, *(in_columns(stored, self.schema) if has_values else ()))


def open_batches(listing: Listing, manifests: Collection[Manifest], schema: StructType) -> BatchReader:
    """Find the bodies of some change sets without reading them. Raise LakeError if one is missing."""
    with_versions = [each for each in manifests if each.versions]
    batches = listing.batches_of(with_versions)
    bodies = _locate_bodies(listing, batches) if with_versions else Relation.empty(struct(_BODIES))
    return BatchReader(listing, with_versions, schema, batches, bodies)


def _locate_bodies(listing: Listing, batches: Relation) -> Relation:
    """Return the rows of `content` for some batches, one for each."""
    lookup = listing.lookup
    assert lookup.snapshot is not None
    evaluator, content = lookup.evaluator, content_of(lookup.snapshot)
    hashes = Relation.of(({"hash": each} for each in lookup.values(batches, "hash")), "hash string")
    stored = evaluator.matching(content.select(LOCATIONS), hashes).fetched()
    [found] = evaluator.collect(evaluator.run_few(_extent(stored.node))).to_pylist() or [{"bodies": 0}]
    if found["bodies"] != hashes.count:
        raise LakeError(f"A batch of rows in folder {listing.folder.path} has no body. {AUDIT}")
    bodies = evaluator.matching(added_between(content, found["first"], found["last"]).select(struct(_BODIES)), hashes)
    return bodies if found["rows"] == found["bodies"] else evaluator.run_or_plan(_one_intact_copy(bodies.node))


def in_columns(source: StructType, target: StructType) -> list[str]:
    """Return SQL for `lacks` and the values of a version, converted from one portable schema to a wider one."""
    absent = [literal(each.name.lower()) for each in target if not columns.field_named(source, each.name)]
    lacks = f"array_union(coalesce(lacks, array()), array({', '.join(absent)}))" if absent else "lacks"
    return [f"{lacks} AS lacks", *columns.converted_values(source, target)]


def posts(versions: DataFrame, manifest: Manifest) -> DataFrame:
    """Return the rows for `Lake.submit` that post a change set. One without versions only announces its columns."""
    if not manifest.versions:
        batches = versions.sparkSession.range(1).select(F.lit(b"").alias("body"), F.lit(0).alias("versions"))
    else:
        gathered = versions.repartition(1) if manifest.versions < ROWS_PER_TASK else versions
        batches = encoding.encode(gathered, manifest.table_schema, stores_keys=not manifest.key)
    count = F.col("versions").cast("string")
    properties = F.create_map(
        F.lit(ROW_BATCH), F.lit(manifest.model_dump_json(exclude_none=True)), F.lit(change_sets.VERSION_COUNT), count
    )
    return batches.select(
        "body",
        F.lit(BATCH_NAME_PREFIX + manifest.id).alias("name"),
        properties.alias("properties"),
        F.lit(str(Action.POST)).alias("action"),
    )


@rule("rows bigint, bodies bigint, first timestamp, last timestamp")
def _extent(locations: DataFrame) -> DataFrame:
    counts = F.count(F.lit(1)).alias("rows"), F.count_distinct("hash").alias("bodies")
    return locations.agg(*counts, F.min("at").alias("first"), F.max("at").alias("last"))


@rule(like="bodies")
def _one_intact_copy(bodies: DataFrame) -> DataFrame:
    intact = F.when(F.sha2("body", 256) == F.col("hash"), F.col("body"))
    return bodies.repartition("hash").groupBy("hash").agg(F.first(intact, ignorenulls=True).alias("body"))
