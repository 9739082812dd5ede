"""The checks that refuse a pass before it has changed anything."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pyspark.sql.types import StructType

from pfspark.errors import RefusedError, UsageError
from pfspark.sync.table import columns
from pfspark.sync.table.history import LoggedCommit, Match
from pfspark.sync.table.manifests import RESEED, describe_key
from pfspark.sync.table.records import State
from pfspark.sync.table.request import Request
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.undo import restore_statements
from pfspark.sync.table.user_table import UserTable

RECREATED = "was dropped and created again"


class RebuiltError(RefusedError):
    """The table was created again or has changed its columns, so only a reseed can replicate it."""


def require_table(request: Request, table: UserTable | None) -> UserTable:
    """Return the table of a sync that has run before, or raise RefusedError if it was dropped."""
    if table is None:
        raise RefusedError(
            f"Table {request.name.shown} was dropped. Nothing was changed. To create it again with the folder's rows, run the "
            "sync once with --reset. If you create it with other rows, --reseed replaces those of the other sites with them."
        )
    return table


def require_same_table(request: Request, table: UserTable, state: State) -> None:
    """Refuse a table other than the one that the records describe. Its rows would look like edits and deletions."""
    if problem := replacement_of(table, state):
        raise other_table_error(request, problem)


def other_table_error(request: Request, problem: str) -> RefusedError:
    """Return the refusal of a table that has taken the place of the replicated one. `problem` is a `replacement_of`."""
    return (RebuiltError if problem == RECREATED else RefusedError)(
        f"Table {request.name.shown} {problem}. Nothing was changed. Run the sync once with one of two options. --reseed keeps "
        "this table's rows, and discards those of the other sites. --reset takes the folder's rows: it overwrites each "
        "differing row here and lists it as a conflict, and sends the rows that only this table has."
    )


def replacement_of(table: UserTable, state: State) -> str | None:
    """Return a predicate that says how a table differs from the one that the records describe, or None if it is that table."""
    assert state.commit is not None
    match = table.history.match(state.commit)
    if table.detail.id != state.table_id and match is not Match.SAME:  # CREATE OR REPLACE keeps the history, but not the ID
        return RECREATED
    if table.commit.version < state.commit.version:
        return f"is at version {table.commit.version}, but was at version {state.commit.version}, so its files were replaced"
    if match is Match.OTHER:
        return f"has another commit of version {state.commit.version} than the last pass found, so its files were replaced"
    return None


def require_all_columns(table: UserTable, state: State, commits: Sequence[LoggedCommit]) -> None:
    """Refuse a table that can no longer hold the values that it had. `commits` are the new ones, newest first."""
    assert state.commit is not None
    if problem := lost_column(table, state, commits):
        raise RebuiltError(
            f"The columns of table {table.name.shown} have changed in a way that cannot be replicated: {problem}. Nothing was "
            f"changed. To undo that and all later changes, run `{restore_statements(table, state.commit)}`. To keep it, {RESEED}."
        )


def lost_column(table: UserTable, state: State, commits: Sequence[LoggedCommit]) -> str | None:
    """Return a clause about a column that the table has lost since the state, or None if it has lost none."""
    try:
        lost = columns.lacking(table.schema, state.table_schema)
    except columns.IncompatibleError as error:
        return f"{error}, now and before"
    if lost and not _is_rolled_back(table, state, commits):
        return f"column {'.'.join(lost[0].path)} was {'dropped or renamed' if lost[0].is_added else 'narrowed'}"
    return _dropped_and_added(state.table_schema, commits)


def _is_rolled_back(table: UserTable, state: State, commits: Iterable[LoggedCommit]) -> bool:
    """Return whether the table lacks columns only because of a RESTORE to a version before they were added or widened.

    That undoes their values like those of any other edit, and the next push brings the columns back.
    """
    assert state.commit is not None
    rewrite = next((each for each in commits if each.operation == "RESTORE" or each.bypasses_feed), None)
    if rewrite is None or rewrite.operation != "RESTORE" or columns.lacking(state.table_schema, table.schema):
        return False
    return int(rewrite.parameters.get("version", 0)) < state.commit.version


def _dropped_and_added(schema: StructType, commits: Iterable[LoggedCommit]) -> str | None:
    """Return a clause about a column that was dropped or renamed, although one of its name exists again."""
    for commit in commits:
        if commit.operation == "RESTORE":
            return None
        for name in commit.dropped_columns:
            if columns.field_named(schema, name.strip("`")) or columns.field_named(schema, name.partition(".")[0].strip("`")):
                return f"column {name} was dropped or renamed"
    return None


def agreed_key(request: Request, recorded: tuple[str, ...] | None) -> tuple[str, ...]:
    """Return the key columns, which the first pass of a folder must name."""
    if recorded is None:
        if request.key is None:
            raise UsageError(
                f"Folder {request.store.root_path} has no table at {request.store.name} yet, so its key is unknown. Name the key "
                "columns with --key, declare with --no-key that it has none, or run rounds until the rows of another site have "
                "arrived."
            )
        return request.key
    if request.key not in (None, recorded):
        assert request.key is not None
        wanted = describe_key(request.key).removeprefix("the key ") if request.key else "none"
        raise RefusedError(
            f"Folder {request.store.root_path} has {describe_key(recorded)}, not {wanted}. Nothing was changed. Omit the key. To "
            f"change it, {RESEED}."
        )
    return recorded


def combined_schema(request: Request, folder: StructType, table: UserTable, key: tuple[str, ...], *, is_new: bool) -> StructType:
    """Return the columns of both sides. A table that `is_new` to the folder must have all its columns, or only some of them."""
    subject = f"Table {request.name.shown} does not match folder {request.store.root_path}"
    remedy = f"Nothing was changed. Correct the table's columns, or choose another folder. To keep them as they are, {RESEED}."
    if folder and (absent := [each for each in key if not columns.field_named(table.schema, each)]):
        raise RefusedError(f"{subject}: it lacks the key column {absent[0]}. {remedy}")
    RowIdentity(table.schema, key)  # checks the key's columns
    try:
        schema = columns.combined(folder, table.schema)
    except columns.IncompatibleError as error:
        raise RefusedError(f"{subject}: {error}. {remedy}") from error
    only_here, only_there = (
        [each.name for each in schema if not columns.field_named(side, each.name)] for side in (folder, table.schema)
    )
    if is_new and only_here and only_there:
        raise RefusedError(f"{subject}: it has {', '.join(only_here)}, but lacks {', '.join(only_there)}. {remedy}")
    return schema
