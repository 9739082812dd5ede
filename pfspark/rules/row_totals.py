"""Count the decisions of `row_decisions.decide`."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.rules import erased_keys
from pfspark.rules.row_decisions import Edit, RowAction, Wait, counted_hash
from pfspark.spark.graph.dag import rule

_PART_BITS = 22
"""The size of the parts in which hashes are added. Their sums fit into a BIGINT for two trillion rows."""


_IS_VALID_ROW = f"current is not null and edit is distinct from '{Edit.INVALID}'"
_HAS_OTHER_VERSION = "winner is not null and (sent is null or sent.rank < 0)"
"""In a first pass, whether the folder knows a key. The table's own version then yields."""
_IS_EDITED = f"edit in ('{Edit.SENT}', '{Edit.WITHHELD}')"
_IS_DELETED_HERE = f"{_IS_EDITED} and current is null and had_row"
_IS_UNSENT_DELETION = f"edit = '{Edit.WITHHELD}' and current is null and had_row"


def _count_if(condition: str) -> Any:
    """Declare a field of `Totals` as the number of decisions that meet an SQL condition."""
    return field(default=0, metadata={"condition": condition})


@dataclass(frozen=True)
class Totals:
    """The number of decisions of each kind.

    Attributes:
        invalid_rows: The number of rows whose key is null or not unique.
        undone_deletions: The number of unsent deletions whose rows are written again, because another site has changed them.
        needless_deletions: The number of unsent deletions that cease to wait, because another site has made them too.
        superseding_edits: The number of sent versions that supersede the loser of a conflict.
        added_hashes: The sum of the hashes of the rows that are written.
        removed_hashes: The sum of the hashes of the rows that are overwritten or removed.
        counted_rows: By how much the rows of the table's checksum grow, and `counted_hashes` the sum of their hashes.
        new_conflicts: The number of versions that begin to lose, and `ended_conflicts` of those that cease to.
    """

    keys: int = _count_if("true")
    invalid_keys: int = _count_if(f"edit = '{Edit.INVALID}'")
    invalid_rows: int = 0
    contradictions: int = _count_if("contradicts_feed")

    # The table's edits
    sent_rows: int = _count_if(f"edit = '{Edit.SENT}' and current is not null")
    sent_insertions: int = _count_if(f"edit = '{Edit.SENT}' and current is not null and not had_row")
    sent_deletions: int = _count_if(f"edit = '{Edit.SENT}' and current is null")
    sent_erased_keys: int = _count_if(f"edit = '{Edit.SENT}' and startswith(key, '{erased_keys.FIRST}')")
    deleted_rows: int = _count_if(f"edit = '{Edit.SENT}' and current is null and had_row")
    new_deletions: int = _count_if(f"{_IS_DELETED_HERE} and startswith(waited_for, '{Wait.SEND}') is not true")
    deleted_twice: int = _count_if(
        f"winner is not null and winner.hash is null and (losers is not null or (edit = '{Edit.WITHHELD}' and current is null))"
    )
    undone_deletions: int = _count_if(f"{_IS_UNSENT_DELETION} and action = '{RowAction.WRITE}'")
    needless_deletions: int = _count_if(f"{_IS_UNSENT_DELETION} and hash is null")
    oversized: int = _count_if(f"edit = '{Edit.OVERSIZED}'")
    new_rows: int = _count_if(f"{_IS_EDITED} and current is not null and startswith(waited_for, '{Wait.SEND}') is not true")
    shown_edits: int = _count_if(f"edit = '{Edit.SENT}' and current is not null and action is null")
    superseding_edits: int = _count_if("superseded_losers is not null and size(superseded_losers) > 0")

    # The folder's winners
    written: int = _count_if(f"action = '{RowAction.WRITE}'")
    removed: int = _count_if(f"action = '{RowAction.REMOVE}'")
    received_deletions: int = _count_if(f"action = '{RowAction.REMOVE}' and not is_discarded")
    overwritten: int = _count_if(f"action = '{RowAction.WRITE}' and current is not null")
    reinserted: int = _count_if(f"action = '{RowAction.WRITE}' and current is null and recorded_row is not null")
    added_hashes: int = 0
    removed_hashes: int = 0
    spared: int = _count_if(f"action = '{RowAction.SPARE}'")
    blocked: int = _count_if(f"action = '{RowAction.BLOCKED}'")
    unavailable: int = _count_if(f"action = '{RowAction.UNAVAILABLE}'")
    unfit: int = _count_if(f"action = '{RowAction.UNFIT}'")
    append_only: int = _count_if(f"action = '{RowAction.APPEND_ONLY}'")
    contended: int = _count_if(f"action = '{RowAction.CONTENDED}'")
    altered: int = _count_if(f"action = '{RowAction.ALTERED}'")
    known: int = _count_if("current is not null and edit is null and action is null")
    need_values: int = _count_if("needs_values")

    # The table's rows in a first pass, whatever the pass may do
    paired_rows: int = _count_if(f"{_IS_VALID_ROW} and {_HAS_OTHER_VERSION} and current = target")
    outdated_rows: int = _count_if(f"{_IS_VALID_ROW} and {_HAS_OTHER_VERSION} and current != target")
    deleted_elsewhere: int = _count_if(f"{_IS_VALID_ROW} and {_HAS_OTHER_VERSION} and target is null")
    missing_rows: int = _count_if("current is null and target is not null")
    unknown_rows: int = _count_if(f"{_IS_VALID_ROW} and not ({_HAS_OTHER_VERSION})")

    # The rows before and after the pass
    recorded_rows: int = _count_if("recorded_row")
    rows_before: int = _count_if("had_row")
    rows_at_last_pass: int = _count_if("was_present")
    rows_in_table: int = _count_if("current is not null")
    rows_after: int = _count_if("hash is not null")

    # The records
    updated_records: int = _count_if("is_updated")
    new_keys: int = _count_if("is_updated and recorded_row is null")
    counted_rows: int = 0
    counted_hashes: int = 0
    new_conflicts: int = 0
    ended_conflicts: int = 0
    waited_rows: int = _count_if("waited_for is not null and recorded_row")
    waiting_rows: int = _count_if("waits_for is not null and hash is not null")
    waited_to_send: int = _count_if(f"startswith(waited_for, '{Wait.SEND}')")
    waited_to_write: int = _count_if(f"startswith(waited_for, '{Wait.WRITE}')")
    wait_to_send: int = _count_if(f"startswith(waits_for, '{Wait.SEND}')")
    wait_to_write: int = _count_if(f"startswith(waits_for, '{Wait.WRITE}')")

    @property
    def sent(self) -> int:
        """The number of new versions."""
        return self.sent_rows + self.sent_deletions

    def times(self, keys: int, hashes: int) -> Totals:
        """Return the totals of many keys that are all decided like this one, given the sum of their rows' hashes."""
        counts = {name: keys * getattr(self, name) for name in CONDITIONS}
        return Totals(**counts, added_hashes=hashes if self.written else 0)


CONDITIONS: dict[str, str] = {each.name: each.metadata["condition"] for each in fields(Totals) if each.metadata}
"""The SQL condition of each count in `Totals`."""


def sum_of_hashes(hashes: Column) -> Column:
    """Return the exact sum of 64-bit hashes, which is 0 for none. It adds their parts, because a sum of decimals is slow."""
    low, middle, high = (F.shiftright(hashes, _PART_BITS * position) for position in range(3))
    size = 1 << _PART_BITS
    total = F.lit(0)
    for part in high, middle.bitwiseAND(size - 1), low.bitwiseAND(size - 1):
        total = total * size + F.coalesce(F.sum(part), F.lit(0)).cast("decimal(38,0)")
    return total.cast("decimal(38,0)")


def growth_of_checksum() -> list[Column]:
    """Return the aggregates `counted_rows` and `counted_hashes`: what some new records add to the checksum of a table."""
    after, before = counted_hash(), F.col("counted_before")
    hashes = sum_of_hashes(after) - sum_of_hashes(before)
    return [(F.count(after) - F.count(before)).alias("counted_rows"), hashes.cast("string").alias("counted_hashes")]


@rule(
    f"{', '.join(f'{name} bigint' for name in CONDITIONS)}, invalid_rows bigint, new_conflicts bigint, ended_conflicts bigint, "
    "added_hashes string, removed_hashes string, counted_rows bigint, counted_hashes string"
)
def totals(decisions: DataFrame) -> DataFrame:
    """Return one row with the fields of `Totals`. The sums are text, because they exceed 64 bits."""
    is_written, is_removed = F.col("action") == RowAction.WRITE, F.col("action") == RowAction.REMOVE
    growth = F.col("conflicts") - F.coalesce("conflicts_before", F.lit(0))
    return decisions.agg(
        *(F.count_if(F.expr(condition)).alias(name) for name, condition in CONDITIONS.items()),
        F.coalesce(F.sum(F.when(F.col("edit") == Edit.INVALID, F.col("copies"))), F.lit(0)).alias("invalid_rows"),
        F.coalesce(F.sum(F.greatest(growth, F.lit(0))), F.lit(0)).alias("new_conflicts"),
        F.coalesce(F.sum(F.greatest(-growth, F.lit(0))), F.lit(0)).alias("ended_conflicts"),
        sum_of_hashes(F.when(is_written, F.col("target"))).cast("string").alias("added_hashes"),
        sum_of_hashes(F.when(is_written | is_removed, F.col("current"))).cast("string").alias("removed_hashes"),
        *growth_of_checksum(),
    )


@rule("conflicts bigint, rows bigint, hashes string")
def count_records(records: DataFrame) -> DataFrame:
    """Return one row with the number of losing versions in all current records of a table, and with its checksum."""
    return records.agg(
        F.coalesce(F.sum("conflicts_before"), F.lit(0)).alias("conflicts"),
        F.count("counted_before").alias("rows"),
        sum_of_hashes(F.col("counted_before")).cast("string").alias("hashes"),
    )
