"""The checks that refuse a pass before it has changed anything."""

from __future__ import annotations

from collections.abc import Iterable

from pyspark.sql.types import StructType

from pfspark.errors import RefusedError, UsageError
from pfspark.sync.table import columns
from pfspark.sync.table.history import LoggedCommit
from pfspark.sync.table.manifests import NEW_FOLDER
from pfspark.sync.table.records import State
from pfspark.sync.table.request import Request
from pfspark.sync.table.row_identity import RowIdentity
from pfspark.sync.table.user_table import UserTable

_RESET = "Run the sync once with --reset, which deletes nothing and lists differing rows as conflicts."


def require_same_table(request: Request, table: UserTable | None, state: State) -> UserTable:
    """Return the table if it is the one that the records describe. The rows of any other would look like edits and deletions."""
    assert state.commit is not None
    if table is None:
        problem = "was dropped"
    elif table.id != state.table_id and not table.history.has_commit(
        state.commit
    ):  # CREATE OR REPLACE keeps the history, but not the ID
        problem = "was dropped and created again"
    elif table.commit.version < state.commit.version:
        problem = f"is at version {table.commit.version}, but was at version {state.commit.version}, so its files were replaced"
    elif table.history.has_other_commit(state.commit):
        problem = f"has another commit of version {state.commit.version} than the last pass found, so its files were replaced"
    else:
        return table
    raise RefusedError(f"Table {request.name.shown} {problem}. Nothing was changed. {_RESET}")


def require_all_columns(table: UserTable, state: State, commits: Iterable[LoggedCommit]) -> None:
    """Refuse a table that can no longer hold the values that it had. `commits` are the new ones, newest first."""
    assert state.commit is not None
    try:
        lost = columns.lacking(table.schema, state.table_schema)
        problem = next(
            (f"column {'.'.join(each.path)} was {'dropped or renamed' if each.is_added else 'narrowed'}" for each in lost), None
        )
    except columns.IncompatibleError as error:
        problem = f"{error}, now and before"
    if problem := problem or _dropped_and_added(state.table_schema, commits):
        raise RefusedError(
            f"The columns of table {table.name.shown} have changed in a way that cannot be replicated: {problem}. Nothing was "
            f"changed. To undo that and all later changes, run `RESTORE TABLE {table.name.sql} TO VERSION AS OF "
            f"{state.commit.version}`. To keep it, make the same change at all sites, and {NEW_FOLDER}."
        )


def _dropped_and_added(schema: StructType, commits: Iterable[LoggedCommit]) -> str | None:
    for commit in commits:
        if commit.operation == "RESTORE":
            return None
        for name in commit.dropped_columns:
            if columns.field_named(schema, name.strip("`")) or columns.field_named(schema, name.partition(".")[0].strip("`")):
                return f"column {name} was dropped or renamed"
    return None


def agreed_key(request: Request, recorded: tuple[str, ...]) -> tuple[str, ...]:
    """Return the key columns, which the first pass of a folder must name."""
    if recorded and request.key and recorded != request.key:
        raise RefusedError(
            f"Folder {request.store.root_path} has the key ({', '.join(recorded)}), not ({', '.join(request.key)}). Nothing was "
            f"changed. Omit the key. To change it, {NEW_FOLDER}."
        )
    if not (recorded or request.key):
        raise UsageError(
            f"Folder {request.store.root_path} has no table at {request.store.name} yet, so its key is unknown. Name the key "
            "columns with --key, or run rounds until the rows of another site have arrived."
        )
    return recorded or request.key


def combined_schema(request: Request, folder: StructType, table: UserTable, key: tuple[str, ...], *, is_new: bool) -> StructType:
    """Return the columns of both sides. A table that `is_new` to the folder must have all its columns, or only some of them."""
    subject = f"Table {request.name.shown} does not match folder {request.store.root_path}"
    remedy = "Nothing was changed. One folder holds one table, so correct the table's columns or choose another folder."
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
