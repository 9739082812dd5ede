"""The checks that refuse a pass before it has changed anything.

Each error suggests commands, such as a reseed or a refill.
"""

from __future__ import annotations

from difflib import get_close_matches

from pyspark.sql.types import StructType

from pfspark.errors import RefusedError, UsageError
from pfspark.model.command_lines import run_sql
from pfspark.storage.delta.quoting import literal
from pfspark.sync.table.change_sets.manifests import describe_key
from pfspark.sync.table.delta.history import Commit
from pfspark.sync.table.delta.layouts import KEY_PROPERTY
from pfspark.sync.table.delta.undo import restore_statements
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life import Change
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows import columns
from pfspark.sync.table.rows.row_identity import is_usable_key


def refuse_table(
    request: Request, change: Change, cause: str, *, table: TableView | None, recorded: Commit | None
) -> RefusedError:
    """Return the error for a table that was dropped, replaced or altered in a way that only its user can resolve.

    The message lists the user's choices. `cause` describes the change as a clause, and `recorded` is the commit of the last
    pass.
    """
    name, commands = request.name.shown, request.commands
    if change is Change.DROPPED:
        sending = "If you create it with other rows, --reseed then gives them to all sites, and --reset merges both. "
        return RefusedError(
            f"Table {name} was dropped. Nothing was changed. {sending if request.is_writer else ''}To create it with the "
            f"replicated rows, {commands.repeat('--refill')}."
        )
    if change is Change.INCOMPATIBLE and table and recorded:
        return RefusedError(
            f"The columns of table {name} have changed in a way that cannot be replicated: {cause}. Nothing was changed. --reset "
            "merges both sides only if their columns are compatible. To undo that and all later changes, "
            f"{run_sql(restore_statements(table, recorded))}. To discard its rows, and take the replicated rows and columns, "
            f"{commands.repeat('--refill')}. To keep this table, and replace those of the other sites with it, "
            f"{commands.reseed()}."
        )
    return RefusedError(f"Table {name} {cause}. Nothing was changed. {commands.choices()}")


def refuse_rejection(request: Request, *, change: Change, table: TableView | None, recorded: Commit | None) -> RefusedError:
    """Return the error for a rejected drop or rebuild that cannot be undone, because a refill would lose this site's edits."""
    message = (
        f"Table {request.name.shown} was not filled again, because another site has replaced the replicated rows without having "
        "seen all changes of this site. Nothing was changed. To give these changes up, and take the replicated rows, "
        f"{request.commands.repeat('--refill')}."
    )
    if change is not Change.RECREATED and table and recorded:
        message += f" To get them back, and decide about them, {run_sql(restore_statements(table, recorded))}."
    return RefusedError(message)


def refuse_unsent_rebuild(request: Request, cause: str) -> RefusedError:
    """Return the error for a rebuilt table in a call whose options do not allow sending that. `cause` is a clause."""
    commands, limit = request.commands, "sends no deletions" if request.options.sends else "only receives"
    return RefusedError(
        f"Table {request.name.shown} {cause}, and a call that {limit} cannot send that. Nothing was changed. To discard its "
        f"rows, and take the replicated ones, {commands.repeat('--refill')}. To send it, {commands.sending_all().repeat()}."
    )


def combined_schema(request: Request, folder: StructType, table: TableView, key: tuple[str, ...], *, is_new: bool) -> StructType:
    """Return the union of the table's columns and the replicated ones (`folder`), each in the wider of its types.

    Raise RefusedError if the table lacks a key column or two types are incompatible. A table that `is_new` to the folder is also
    refused if each side has columns that the other lacks.
    """
    subject, commands = f"Table {request.name.shown} does not match the replicated table", request.commands
    remedy = (
        f"Nothing was changed. Correct its columns, or choose one side. To discard its rows, and take the replicated rows and "
        f"columns, {commands.repeat('--refill')}. To keep this table, and replace those of the other sites with it, "
        f"{commands.reseed()}."
    )
    if folder and (absent := [each for each in key if not columns.field_named(table.schema, each)]):
        raise RefusedError(f"{subject}: it lacks the key column {absent[0]}. {remedy}")
    require_usable_key(request, table, key)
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


def require_usable_key(request: Request, table: TableView, key: tuple[str, ...]) -> None:
    """Raise UsageError if the table lacks one of these key columns, or if its type cannot be a key."""
    try:
        table.identity(key)
    except UsageError as error:
        names = [each.lower() for each in table.schema.names]
        guess = tuple(sorted({close for each in key for close in get_close_matches(each, names, 1)}))
        if len(guess) == len(key) and is_usable_key(table.schema, guess):
            remedy = f"To use {describe_key(guess)}, {request.commands.with_key(guess).retry()}"
        elif request.commands.key:
            remedy = f"Correct --key. To leave it out, {request.commands.with_key(None).retry()}"
        elif KEY_PROPERTY not in table.detail.properties:
            remedy = f"Correct its primary key. To replicate it without a key instead, {request.commands.with_key(()).retry()}"
        else:
            unset = f"ALTER TABLE {table.name.sql} UNSET TBLPROPERTIES IF EXISTS ({literal(KEY_PROPERTY)})"
            remedy = f"Correct its declared key. To remove its property {KEY_PROPERTY}, {run_sql(unset)}"
        raise UsageError(
            f"Table {request.name.shown} cannot have {describe_key(key)}. {error} Nothing was sent. {remedy}."
        ) from error


def require_key_after_rebuild(request: Request, table: TableView, key: tuple[str, ...]) -> None:
    """Raise RefusedError if a rebuild has left the table without usable key columns. A UsageError would end a watch."""
    try:
        require_usable_key(request, table, key)
    except UsageError as error:
        raise RefusedError(str(error)) from error
