"""Compare a table as a whole with the replicated rows, without using its records.

The records are of no use once a table was rebuilt or is to be replaced. The decisions of such a replacement have one entry per
replicated key, and say which row to write for it.
"""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import DataFrame

from pfspark.rules import row_checks
from pfspark.rules.row_decisions import ROWS
from pfspark.sync.table.comparing.decisions import Decisions, compare_rows
from pfspark.sync.table.comparing.values import compose_rows
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Action
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.life.reseeding import enter_generation
from pfspark.sync.table.planning.plan import make_plan
from pfspark.sync.table.planning.situation import classify
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.checksums import Checksum
from pfspark.sync.table.rows.row_identity import is_usable_key
from pfspark.sync.table.rows.sizing import lazy


@dataclass(frozen=True)
class Comparison:
    """How a table differs from the rows that are to replace it.

    Attributes:
        checksum: That of the table's rows.
        is_equal: Whether both have the same rows, each as often, and the same columns in any order.
        removed: The number of the table's rows that the replacement would lose, as `compare` counts them.
    """

    checksum: Checksum
    is_equal: bool
    removed: int


def equals_replicated(observed: Observation) -> bool:
    """Return whether the table has exactly the replicated rows and columns.

    If the columns differ, or some of the replicated data has not arrived, the answer is False and no row is read. Otherwise this
    plans a replacement of the table, without carrying it out, and compares the table with the rows that it would write.
    """
    table, listing = observed.table, observed.listing
    # `is_seeded`: the rows of the last reseed have arrived. `is_linked`: a set of changes and all before it are complete.
    if not (table and listing.sets and listing.is_seeded and all(each.is_linked for each in listing.sets)):
        return False
    if not columns.are_equivalent(table.schema, listing.schema(listing.complete)):
        return False
    # This makes the plan treat the table as missing, so that it decides to write every replicated row.
    adopting = enter_generation(observed, Action.ADOPT)
    plan = make_plan(adopting, classify(adopting))
    decisions, _ = compose_rows(compare_rows(plan))
    return table.count_rows() == decisions.totals.written and compare(table, decisions, by_key=False).is_equal


def compare(table: TableView, decisions: Decisions, *, by_key: bool) -> Comparison:
    """Compare a table with the rows that are about to replace it, and count those that it would lose. This reads it once.

    With `by_key`, a row is lost if no new row has its key. Without `by_key`, or if the table lacks usable key columns, it is lost
    if no new row equals it.
    """
    key, totals, evaluator = decisions.subject.key, decisions.totals, decisions.evaluator
    by_key = by_key and bool(key) and is_usable_key(table.schema, key)
    rows = table.hashed_rows(key) if by_key else table.hashes().selectExpr("'' AS key", "hash")
    counts = row_checks.count_removed_rows(
        lazy(rows, ROWS, table.estimated_rows).node, written=written_rows(decisions), by_key=by_key
    )
    [found] = evaluator.collect(evaluator.run_few(counts)).to_pylist()
    checksum = Checksum(rows=found["rows"], hashes=int(found["hashes"]))
    has_same_rows = checksum == Checksum(rows=totals.written, hashes=totals.added_hashes) and not found["removed"]
    is_equal = has_same_rows and columns.are_equivalent(table.schema, decisions.subject.schema)
    return Comparison(checksum, is_equal, found["removed"])


def written_rows(decisions: Decisions) -> DataFrame:
    """Return the `key` and the `hash` of each row that a table will have after its replacement, as a lazy graph node."""
    return row_checks.written_rows(decisions.rows.node)
