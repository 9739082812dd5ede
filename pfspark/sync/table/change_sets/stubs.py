"""Store the stubs of superseded losers in a table's folder, and read them. `rules.row_stubs` derives them.

They are stored like the rows of a table without a key, in change sets that each have a writer of their own. No pass applies
these, and nothing prunes them. A settlement deletes them, and posts the stubs that remain.
"""

from __future__ import annotations

import time
import uuid
from typing import NamedTuple

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.rules import predecessors, row_versions
from pfspark.rules.change_sets import START
from pfspark.rules.row_stubs import STUBS
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.change_sets import batches, generations
from pfspark.sync.table.change_sets.generations import Generation
from pfspark.sync.table.change_sets.listing import Listing
from pfspark.sync.table.change_sets.manifests import Manifest, format_for
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.sizing import lazy

_SCHEMA = struct("origin string, is_deletion boolean, table_version bigint, name string, key_columns string")
"""The columns of a stub that a batch stores as values. It has the others as the fields of a version."""
_VALUE_NAMES = dict(zip(_SCHEMA.names, columns.value_names(_SCHEMA), strict=True))


class StubSet(NamedTuple):
    """A change set that is yet to be posted, with its materialized `STUBS`."""

    manifest: Manifest
    rows: Relation

    def posts(self, spark: SparkSession) -> DataFrame:
        """Return the edits that post its batches."""
        values = (F.col(name).alias(value) for name, value in _VALUE_NAMES.items())
        unused = {
            "rank": F.lit(0),
            "hash": F.lit(0).cast("bigint"),
            "predecessors": F.lit(None).cast(predecessors.TYPE),
            "lacks": F.lit(None).cast("array<string>"),
        }
        return batches.posts(self.rows.frame(spark).select("key", "cn", "made_at", *values).withColumns(unused), self.manifest)


def new_set(listing: Listing, rows: Relation, set_id: str | None = None) -> StubSet | None:
    """Return the change set for some materialized `STUBS`, or None if there are none."""
    if rows.is_empty:
        return None
    writer = generations.new_writer(listing.folder.store)
    # A release that knows no stubs takes them for rows of an earlier generation, and so applies none.
    generation = Generation(id="0", number=-1, micros=0, founder=writer)
    manifest = Manifest(
        format=format_for((), generation, None),
        id=set_id or uuid.uuid4().hex,
        writer=writer,
        previous=START,
        number=START + 1,
        versions=rows.estimated_rows,
        key=(),
        columns=_SCHEMA.jsonValue(),
        source=writer,
        commit=Commit(version=0, micros=time.time_ns() // 1000),
        generation=generation,
        stubs_since=generations.order_of(listing.generation)[0],
    )
    return StubSet(manifest, rows)


def complete_sets(listing: Listing) -> list[Manifest]:
    """Return the change sets with stubs of which the store has all batches."""
    return [each.manifest for each in listing.stub_sets if each.is_complete]


def read(listing: Listing) -> Relation:
    """Return the `STUBS` of a folder, materialized. Two sites may have superseded the same loser, which is returned once."""
    if not (manifests := complete_sets(listing)):
        return Relation.empty(struct(STUBS))
    reader = batches.open_batches(listing, manifests, _SCHEMA)
    stored = reader.with_values().select(*(F.col(_VALUE_NAMES.get(name, name)).alias(name) for name in struct(STUBS).names))
    return listing.lookup.evaluator.run(lazy(stored.dropDuplicates([*row_versions.IDENTITY]), STUBS, reader.count).node)


def count(listing: Listing) -> int:
    """Return the number of a folder's stubs. Those of a single change set need not be read."""
    manifests = complete_sets(listing)
    return read(listing).estimated_rows if len(manifests) > 1 else sum(each.versions for each in manifests)
