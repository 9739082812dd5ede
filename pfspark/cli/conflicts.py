"""Print the conflicts of a table, and the result of settling them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pfspark.cli.commands.sql import print_rows
from pfspark.cli.output import screen
from pfspark.cli.output.file_formats import Format
from pfspark.model.command_lines import optional, run
from pfspark.model.units import counted

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

    from pfspark.lake import Lake

_SUPERSEDED = "A loser with a _superseded_key has its values only in the table of its _store, as of its _table_version."


def show_conflicts(lake: Lake, table: str, org: str | None, form: Format | None, *, is_one_of_several: bool) -> None:
    """Print a table's conflicts in a format, or for people, with the commands that settle them."""
    from pyspark.sql import functions as F

    found = lake.table_conflicts(table, org=org, winners=True)
    if form is not None:
        print_rows(lake, found.select(F.lit(table).alias("_table"), "*") if is_one_of_several else found, form)
    elif found.isEmpty():
        screen.note((f"Table {table} has no conflicts.", "dim"))
    else:
        print_rows(lake, _in_pairs(found), None)
        screen.print_problem(f"Table {table} has these conflicts. {_remedies(lake, table, org, found)}")


def _remedies(lake: Lake, table: str, org: str | None, conflicts: DataFrame) -> str:
    """Return the sentences that say how to settle a table's conflicts, with only the commands that this site accepts."""
    from pfspark.lake.conflicts import obstacle_to_settling
    from pfspark.sync.table.conflicts import HAS_VALUES, STUB_COLUMNS

    def keep(*arguments: str) -> str:
        return run("tables", "conflicts", table, "--keep", *arguments, *optional(org=org, lake=lake._context.tables.where))

    has_stubs = STUB_COLUMNS[0] in conflicts.columns
    sentences = [_SUPERSEDED] if has_stubs else []
    if obstacle := obstacle_to_settling(lake._context, table, org):
        return " ".join([*sentences, obstacle])
    sentences.append(f"To keep the winners, {keep('winner')}.")
    if not has_stubs:
        sentences.append(f"To keep the losers, {keep('loser')}.")
    elif not conflicts.where(HAS_VALUES).isEmpty():
        sentences.append(f"To keep the other losers, {keep('loser', '--where', HAS_VALUES)}.")
    return " ".join(sentences)


def _in_pairs(conflicts: DataFrame) -> DataFrame:
    """Return a row for each winner, followed by one for its loser that names the differing columns. A stub has no winner."""
    from pyspark.sql import functions as F

    from pfspark.storage.delta.quoting import column
    from pfspark.sync.table.conflicts import STUB_COLUMNS

    names = conflicts.columns[:-2]
    sides = {
        "winner": [*(F.lit(None) if name in STUB_COLUMNS else F.col("_winner")[name] for name in names), F.lit("")],
        "loser": [*(F.expr(column(name)) for name in names), F.concat_ws(", ", "_differs")],
    }
    rows = (
        F.struct(*(value.alias(f"c{index}") for index, value in enumerate([F.lit(side), *values])))
        for side, values in sides.items()
    )
    shown = F.slice(F.array(*rows), F.when(F.isnull("_winner"), 2).otherwise(1), 2)
    return conflicts.select(F.inline(shown)).toDF("_version", *names, "_differs")


def report_settlement(table: str, keep: str, rows: int) -> None:
    """Say how many conflicts of a table were settled, and when that takes effect."""
    effect = "writes them" if keep == "loser" else "ends their conflicts there"
    outcome = f"Kept the {keep} of {counted(rows, 'row')} of table {table}. The next call at each site {effect}."
    screen.note(outcome if rows else f"Table {table} has no such conflicts.")
