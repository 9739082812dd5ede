"""Find the CHECK constraints and generated columns because of which Delta refuses every write to a table.

Delta 4.5 accepts only some functions in them, also in those that an earlier release or another engine has added. Its error does
not name the constraint, and its list of functions differs by release, so Delta is asked about each.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyspark.sql import SparkSession

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run_sql
from pfspark.storage.failures import error_text
from pfspark.sync.table.delta import constraints, log_files
from pfspark.sync.table.delta.constraints import Constraint, UnfitExpressionError
from pfspark.sync.table.delta.details import CONSTRAINT_PREFIX, read_detail
from pfspark.sync.table.delta.layout_changes import first_failure
from pfspark.sync.table.delta.layouts import ColumnLayout, Layout, read_layout
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.delta.write_errors import is_unsupported_expression, storable_cause

_PROBE = "pfspark_probe"
_NEVER_SUPPORTED = "version()"
"""A function whose result depends on the writer, so that Delta refuses it in a constraint."""


class UnsupportedConstraintsError(RefusedError):
    """Delta refuses every write to a table, until these CHECK `constraints` are dropped."""

    def __init__(self, message: str, unsupported: Sequence[Constraint]) -> None:
        super().__init__(message)
        self.constraints = unsupported


def refusal(spark: SparkSession, table: UserTable, error: BaseException) -> RefusedError:
    """Return the error for a write that has failed with an `is_unsupported_expression` error, with the remedy that applies.

    `spark` is the session of that write, because a setting can turn Delta's check off.
    """
    candidates = [*constraints.of_layout(_all_expressions(table))]
    found = [each for each in candidates if _is_unsupported(spark, table, each)]
    checks = [each for each in found if each.removal]
    subjects = (" and ".join if found else " or ".join)(map(_name, checks or found or candidates)) or "its definition"
    message = (
        f"Table {table.name.shown} cannot take the rows of other sites, because this release of Delta does not support an "
        f"expression in {subjects}: {storable_cause(error, table.name)}. Its rows are unchanged."
    )
    if checks:
        removal = run_sql(*(f"ALTER TABLE {table.name.sql} {each.removal}" for each in checks))
        return UnsupportedConstraintsError(f"{message} To let the table be written again, {removal}.", checks)
    if not found:  # Delta answers only a user who may alter the table
        listing = run_sql(f"SHOW TBLPROPERTIES {table.name.sql}")
        return RefusedError(f"{message} Let the table's owner remove that expression. To see its constraints, {listing}.")
    replicated = read_layout(table).parts()
    if all(each.part in replicated for each in found):
        return UnfitExpressionError(message, found[0], is_unsupported=True)
    return RefusedError(f"{message} Replace this table with one in which that column is a plain one.")


def _all_expressions(table: UserTable) -> Layout:
    """Return the table's constraints and generated columns, with those that concern its local columns."""
    logged = log_files.column_metadata(table) or {}
    of_columns = {
        name.lower(): ColumnLayout(generated=each.get(log_files.GENERATION_EXPRESSION)) for name, each in logged.items()
    }
    return Layout(properties=read_detail(table.spark, table.name).properties, columns=of_columns)


def _name(constraint: Constraint) -> str:
    """Name a constraint without its expression, which may quote the values of a local column."""
    name = (constraint.part or "").partition(" ")[2]
    return f"the constraint {name[len(CONSTRAINT_PREFIX) :]}" if constraint.removal else f"the generated column {name}"


def _is_unsupported(spark: SparkSession, table: UserTable, constraint: Constraint) -> bool:
    """Return whether Delta refuses a constraint's expression, which it says only when a constraint is added.

    It names the first part that it does not support, before it reads any row. The probe ends with such a part, so it commits
    nothing. If a Delta should accept it all the same, it holds for every row, and is dropped again.
    """
    alter, probe = f"ALTER TABLE {table.name.sql}", f"({constraint.condition}) OR {_NEVER_SUPPORTED} IS NOT NULL"
    statements = f"{alter} ADD CONSTRAINT {_PROBE} CHECK ({probe})", f"{alter} DROP CONSTRAINT {_PROBE}"
    if (failure := first_failure(spark, None, *statements)) is None:
        return False
    return is_unsupported_expression(failure.error) and f"Found {_NEVER_SUPPORTED} in" not in error_text(failure.error)
