"""Count the decisions of `row_decisions.decide`."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.row_decisions import YIELDING, Edit, RowAction, Wait
from pfspark.spark.graph.dag import rule


def _count_if(condition: str) -> Any:
    """Declare a field of `Totals` as the number of decisions that meet an SQL condition."""
    return field(default=0, metadata={"condition": condition})


@dataclass(frozen=True)
class Totals:
    """The number of decisions of each kind. `invalid_rows` counts the rows whose key is null or not unique."""

    keys: int = _count_if("true")
    invalid_rows: int = 0

    # The table's edits
    sent_rows: int = _count_if(f"edit = '{Edit.SENT}' and current is not null")
    sent_deletions: int = _count_if(f"edit = '{Edit.SENT}' and current is null")
    deleted_rows: int = _count_if(f"edit = '{Edit.SENT}' and current is null and had_row")
    shown_edits: int = _count_if(f"edit = '{Edit.SENT}' and current is not null and action is null")

    # The folder's winners
    written: int = _count_if(f"action = '{RowAction.WRITE}'")
    removed: int = _count_if(f"action = '{RowAction.REMOVE}'")
    spared: int = _count_if(f"action = '{RowAction.SPARE}'")
    blocked: int = _count_if(f"action = '{RowAction.BLOCKED}'")
    unavailable: int = _count_if(f"action = '{RowAction.UNAVAILABLE}'")
    known: int = _count_if("current is not null and edit is null and action is null")
    need_values: int = _count_if("needs_values")

    # The rows before and after the pass
    recorded_rows: int = _count_if("recorded_row")
    rows_before: int = _count_if("had_row")
    rows_in_table: int = _count_if("current is not null")
    rows_after: int = _count_if("hash is not null")

    # The records
    updated_records: int = _count_if("is_updated")
    new_keys: int = _count_if("is_updated and recorded_row is null")
    waited_for_pull: int = _count_if(f"waited_for in ('{Wait.PULL}', '{YIELDING}')")
    waited_for_push: int = _count_if(f"waited_for = '{Wait.PUSH}'")
    wait_for_pull: int = _count_if(f"waits_for in ('{Wait.PULL}', '{YIELDING}')")
    wait_for_push: int = _count_if(f"waits_for = '{Wait.PUSH}'")

    @property
    def sent(self) -> int:
        """The number of new versions."""
        return self.sent_rows + self.sent_deletions


CONDITIONS: dict[str, str] = {each.name: each.metadata["condition"] for each in fields(Totals) if each.metadata}
"""The SQL condition of each count in `Totals`."""


@rule(", ".join(f"{name} bigint" for name in (*CONDITIONS, "invalid_rows")))
def totals(decisions: DataFrame) -> DataFrame:
    """Return one row with the fields of `Totals`."""
    invalid = F.coalesce(F.sum(F.when(F.col("edit") == Edit.INVALID, F.col("copies"))), F.lit(0))
    counts = (F.count_if(F.expr(condition)).alias(name) for name, condition in CONDITIONS.items())
    return decisions.agg(*counts, invalid.alias("invalid_rows"))
