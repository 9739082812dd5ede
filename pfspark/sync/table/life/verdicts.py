"""Bind an administrator's verdict on a drop, a rebuild, an overwrite or a replacement to what was listed.

Each of these is held as one or more entries in the list of `sync.control.holds`, and is decided as a whole. The ID of an entry
names the statement or the row that it stands for, so a later statement gives other IDs. A verdict counts only if its list had
every entry that the table has now. Otherwise the entries are listed again.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.rules.row_decisions import Wait
from pfspark.spark.data.conversion import struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.holds import HELD, Holds
from pfspark.sync.control.requests import Command
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.state.parts import UnsentRebuild


def on_all(evaluator: Evaluator, entries: Relation, holds: Holds) -> Command | None:
    """Return the administrator's pending verdict if it covers every one of the `HELD` entries, and otherwise None."""
    if not holds.request or entries.is_empty:
        return None
    [row] = evaluator.collect(_common_verdict(holds.review(entries.select(struct(HELD)).node))).to_pylist()
    return Command(row["verdict"]) if row["verdict"] else None


def on_table(observed: Observation, holds: Holds) -> Command | None:
    """Return the verdict on the drop or the rebuild of the table as it is now, if there is one."""
    return on_all(observed.lookup.evaluator, entry_of_table(observed), holds) if observed.state and holds.request else None


def on_overwrite(evaluator: Evaluator, overwrite: UnsentRebuild, holds: Holds) -> Command | None:
    """Return the verdict on the deletions that were listed for an overwrite, even if their rows have returned since."""
    if not (holds.request and (statement := overwrite_id(overwrite))):
        return None
    return on_all(evaluator, evaluator.run(_of_statement(holds.listed.node, statement=statement)), holds)


def entry_of_table(observed: Observation) -> Relation:
    """Return the one entry under which the drop or the rebuild of a synchronized table is held.

    Any commit that changes rows gives it another ID. Even an append can repeat keys, or add rows that a rejection discards.
    """
    table, state = observed.table, observed.state
    assert state is not None
    if table is None:
        return single_entry(observed, Wait.SEND, f"table {state.pass_step}", "the whole table")
    return single_entry(observed, Wait.SEND, f"rebuild {state.pass_step} {id_of_rows(table)}", "the rebuilt table")


def id_of_rows(table: TableView) -> str:
    """Return a text that identifies the table's present rows: its Delta ID, and the last version that has changed rows."""
    changes = (each.commit.version for each in table.history.commits if each.changes_rows)
    return f"{table.detail.id} {next(changes, 0)}"


def single_entry(observed: Observation, direction: str, id: str, name: str) -> Relation:
    """Return a list of held changes with one entry. A verdict is bound to its `id`, and `pfspark syncs held` shows its `name`."""
    entry = {"deletion": id, "direction": str(direction), "path": observed.request.store.root_path, "name": name}
    return Relation.of([entry], HELD)


def overwrite_id(overwrite: UnsentRebuild) -> str | None:
    """Return the suffix for the IDs of an overwrite's held deletions, or None if an earlier release has listed them without."""
    return None if overwrite.version is None else f"overwrite {overwrite.version}"


@rule("verdict string")
def _common_verdict(reviewed: DataFrame) -> DataFrame:
    """Return one row with the `verdict` that all entries share, or null if any entry has none. Their verdicts cannot differ."""
    return reviewed.agg(F.when(F.count("verdict") == F.count("*"), F.min("verdict")).alias("verdict"))


@rule(like="entries")
def _of_statement(entries: DataFrame, *, statement: str) -> DataFrame:
    """Return the held entries whose ID ends with `statement`, which is an `overwrite_id`."""
    return entries.where(F.col("deletion").endswith(f" {statement}"))
