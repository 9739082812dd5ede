"""Count the rows of a table without a key again, but only those that equal one which users have removed.

Such a table can have equal rows, so the sync gives each row a generated key, and the records remember the hash of each key's row.
The feed does not say which of several equal rows was removed, so all of them are read again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from pyspark.sql import functions as F

from pfspark.rules import row_instances
from pfspark.rules.row_instances import HASHES
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.delta.equal_rows import bounds_of_rows
from pfspark.sync.table.delta.keyless import pack_appended
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.bounds import Bounds
from pfspark.sync.table.rows.packed_rows import PackedRows
from pfspark.sync.table.rows.sizing import for_join, lazy, materialized


@dataclass(frozen=True)
class Recount:
    """The rows of a table that may differ from its records.

    Attributes:
        bounds: Bounds that include the removed rows.
        packed: The inserted rows, and all that equal a removed one, with the keys that they get if they are new.
        changed: These keys, and those of the records that equal a removed row, which the pass must compare.
    """

    bounds: Sequence[Bounds]
    packed: PackedRows
    changed: Relation


def recount(plan: Plan, table: TableView, inserted: Relation, removed: Relation) -> Recount:
    """Return the rows and keys to compare after users have deleted or updated rows of a table without a key.

    `inserted` has rows of the table and `removed` has its former rows, with the columns under their internal names. The
    result has the inserted rows and all remaining rows that equal a removed one. Only the part of the table within the bounds of
    the removed rows is read.
    """
    observed, evaluator, spark = plan.observed, plan.observed.lookup.evaluator, table.spark
    row_hash, count = F.expr(table.identity().hash).alias("hash"), removed.estimated_rows
    hashes = materialized(evaluator, lazy(removed.frame(spark).select(row_hash).distinct(), HASHES, count).node, count)
    bounds = bounds_of_rows(table, evaluator.sized_dataframe(removed), count)
    # Keep the rows within these bounds that equal a removed row, and add the inserted rows that equal none.
    near = table.rows_within(bounds)
    rows = near.join(for_join(spark, hashes), "hash", "left_semi").unionByName(
        inserted.frame(spark).select("*", row_hash).join(for_join(spark, hashes), "hash", "left_anti")
    )
    packed = pack_appended(
        evaluator, table, Relation(lambda _spark: rows, estimated_rows=count), plan.new_keys, rows_read=table.estimated_rows
    )
    known = observed.records.of_state(observed.state, within=bounds)
    equal = evaluator.matching(known.select(struct("key string, hash bigint")), hashes)
    changed = materialized(evaluator, row_instances.as_recounted(packed.hashes(), records=equal.node), count)
    return Recount(bounds, packed, changed)
