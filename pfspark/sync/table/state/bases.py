"""Let the batches of a first copy stand in for its records.

After a first copy, the record of each key only repeats its one version. Such records are not stored. The state names that change
set as its base, and a key without a stored record gets the one that its batch implies. The records list the batches with their
bounds, so a pass decodes only those that can have its keys. That list also keeps `maintain` from deleting their bodies.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from pydantic import BaseModel
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from pfspark.rules import row_decisions
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.snapshot import Snapshot
from pfspark.sync.table.change_sets.batches import Digest, locate_bodies
from pfspark.sync.table.change_sets.manifests import Manifest, SharedVersion
from pfspark.sync.table.remedies import AUDIT
from pfspark.sync.table.rows import columns, encoding
from pfspark.sync.table.rows.bounds import Bounds, overlap
from pfspark.sync.table.rows.key_filter import KeyFilter
from pfspark.sync.table.rows.row_identity import RowIdentity

MAX_WIDE_READS = 4
"""The passes that may decode most of a base before its records are stored."""
BATCHES_PER_KEY = 4
"""If the bounds select more batches than this for each key, they are useless, as with random keys."""
_LOST = (
    f"Some rows of its first copy are missing from the lake. {AUDIT} If no site has them any more, replicate it once with "
    "--reseed at one site, and with --refill at any that still reports this."
)


class Base(BaseModel, frozen=True):
    """A change set whose batches stand in for records.

    Attributes:
        step: The step that its records have, and under which its batches are listed.
        writer: Its writer, and `number` its number.
        version: What all its versions have in common.
        columns: The portable schema of its batches, as JSON.
        wide_reads: The passes that have decoded most of its batches.
    """

    step: int
    writer: str
    number: int
    version: SharedVersion
    columns: dict[str, Any]
    key: tuple[str, ...]
    wide_reads: int = 0

    @property
    def is_spent(self) -> bool:
        """Whether keeping the base has become too costly, so that the records for which it stands in should be stored."""
        return self.wide_reads >= MAX_WIDE_READS

    def is_described_by(self, manifest: Manifest) -> bool:
        """Return whether a manifest is that of this change set. A rewrite can have its number, but has no `shared` version."""
        return (manifest.writer, manifest.number, manifest.shared) == (self.writer, self.number, self.version)

    def after_pass(self, *, listed: Iterable[Manifest], keys: int, read: int, batches: int) -> Base:
        """Return the base with its `wide_reads` updated, after a pass has decoded `read` of its `batches` to find `keys` keys.

        It is spent at once if the bounds have selected too many batches per key. It is also spent if it is no longer among the
        change sets `listed` in the folder, because only its records would then keep its bodies in the lake.
        """
        if not any(map(self.is_described_by, listed)) or read > BATCHES_PER_KEY * (keys + 1):
            return self.model_copy(update={"wide_reads": MAX_WIDE_READS})
        # A read is wide if it has decoded more than half of the batches, unless the base has only a few.
        return self.model_copy(update={"wide_reads": self.wide_reads + (2 * read > batches > BATCHES_PER_KEY)})


def batches_within(digests: Mapping[str, Digest], wanted: Sequence[Bounds] | None) -> dict[str, Digest]:
    """Return the batches that may have a row within any of the `wanted` bounds, or all batches if `wanted` is None."""
    return {
        body: digest for body, digest in digests.items() if wanted is None or any(overlap(digest.bounds, each) for each in wanted)
    }


def implied_records(
    evaluator: Evaluator, snapshot: Snapshot, base: Base, hashes: Collection[str], rows: int, keys: KeyFilter
) -> Relation:
    """Derive the records of the keys in some batches of a base, lazily, with the columns of stored records and `step`.

    `hashes` identifies the bodies of these batches, and `rows` estimates their keys. Those that `keys` rejects may be left out.
    Raise LakeError if a body is missing.
    """
    bodies, schema = locate_bodies(evaluator, snapshot, hashes, _LOST), columns.parsed(base.columns)
    identity, result = RowIdentity(schema, base.key), struct(f"{row_decisions.RECORD}, step bigint")

    def build(spark: SparkSession) -> DataFrame:
        # Decode only the key columns and the row hash. All other fields are the same for every row, and `add_to` adds them.
        decoded = encoding.decode(bodies.frame(spark), schema, [*identity.key_fields], stores_keys=not base.key, fields=["hash"])
        hashed = keys.of_values(decoded, identity).selectExpr(f"{identity.key} AS key", "hash")
        versions = base.version.add_to(hashed, base.writer)
        return row_decisions.as_settled_records(versions).withColumn("step", F.lit(base.step).cast("bigint"))

    return Relation(build, schema=result, estimated_rows=rows)
