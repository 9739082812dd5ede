"""Choose the key with which a table is replicated: a tuple of column names, which is empty for `NO_KEY`.

A table gets its key when it is new to its folder, and when it is reseeded. In between, the replicated key holds.
"""

from __future__ import annotations

import logging

from pfspark.errors import RefusedError, UsageError
from pfspark.model.command_lines import run
from pfspark.sync.table.change_sets.manifests import describe_key
from pfspark.sync.table.delta import keys
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.life.column_lists import require_listed_key
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows.row_identity import is_usable_key

logger = logging.getLogger(__name__)

NO_KEY: tuple[str, ...] = ()
_NAME_A_KEY = "Name the key columns with --key, or declare with --no-key that it has none."


def key_of_pass(observed: Observation) -> tuple[str, ...]:
    """Return the key with which a pass compares rows: that of its reseed, or else the replicated one, the declared one or none.

    Raises:
        UsageError: If the call insists on a key, and none is known.
        RefusedError: If it insists on another key than the replicated one.
    """
    request, table = observed.request, observed.table
    if observed.new_key is not None:
        return observed.new_key
    if (replicated := _replicated_key(observed)) is not None:
        _require_same_key(request, replicated)
        return replicated
    if table and (declared := keys.declared_key(table, request.key)) is not None:
        return declared
    if request.insists_on_key:
        raise UsageError(
            f"No rows of table {request.name.shown} have arrived from another site, so its key is unknown. Nothing was changed. "
            f"{_NAME_A_KEY} To fetch the rows of other sites first, {request.commands.of_lake('run', '--flush')}."
        )
    require_listed_key(request, NO_KEY)
    return NO_KEY


def key_for_reseed(observed: Observation) -> tuple[str, ...]:
    """Return the key that the user has declared for the table, or else its former key if it still has those columns.

    A call that insists on its key changes the former one only by naming another with --reseed, and is refused otherwise.
    """
    request, table, former = observed.request, observed.table, _former_key(observed)
    assert table is not None
    if former is not None and not observed.options.reseed:
        _require_same_key(request, former)
    usable = former if former is not None and is_usable_key(table.schema, former) else None
    if request.insists_on_key and request.key is None and usable is not None:
        return usable
    declared = keys.declared_key(table, request.key)
    require_listed_key(request, (former or NO_KEY) if declared is None else declared)
    return (usable or NO_KEY) if declared is None else declared


def check_new_key(observed: Observation, key: tuple[str, ...]) -> None:
    """Raise RefusedError if a reseed leaves the table without a key, although the call insists on one.

    Nothing happens if the user has declared that the table has no key, or if it had none before.
    """
    request = observed.request
    if request.insists_on_key and not key and NO_KEY not in (request.key, _former_key(observed)):
        example = how_to_add_key(request, observed.table)
        raise RefusedError(f"The key of table {request.name.shown} is unknown. Nothing was changed. {_NAME_A_KEY} {example}.")


def warn_about_other_key(observed: Observation) -> None:
    """Warn if the user names another key than the replicated one, which only a reseed can change. Idle tables stay quiet."""
    request, table, replicated = observed.request, observed.table, _replicated_key(observed)
    is_unchanged = observed.state and not observed.new_commits
    if table is None or replicated is None or is_unchanged or request.insists_on_key:
        return
    if (named := keys.named_key(table, request.key)) is not None and named != replicated:
        logger.warning(
            "Table %s is replicated with %s, as at the other sites. To give it %s, and replace their tables with this one, %s.",
            table.name.shown, describe_key(replicated), describe_key(named), request.commands.reseed(),
        )  # fmt: skip


def _require_same_key(request: Request, replicated: tuple[str, ...]) -> None:
    """Raise RefusedError if the call insists on a key that differs from the `replicated` one."""
    if request.insists_on_key and request.key is not None and request.key != replicated:
        wanted = f"({', '.join(request.key)})" if request.key else "none"
        raise RefusedError(
            f"Table {request.name.shown} is replicated with {describe_key(replicated)}, not {wanted}. Nothing was changed. To "
            f"change the key, and replace the tables of the other sites with this one, {request.commands.reseed()}. To keep it, "
            f"{request.commands.with_key(None).repeat()}."
        )


def _replicated_key(observed: Observation) -> tuple[str, ...] | None:
    """Return the key of the folder's rows, or else that of the last pass. Return None if the table is new to both."""
    return observed.state.table.key if observed.state and observed.listing.key is None else observed.listing.key


def _former_key(observed: Observation) -> tuple[str, ...] | None:
    """Return the key that the table had before a reseed, or None if it is new.

    After a replicated drop, the table counts as new unless the user reseeds from the very table that was retired here.
    """
    table, state, listing = observed.table, observed.state, observed.listing
    is_revived = table and state and table.detail.id == state.table.table_id and observed.options.reseed
    if listing.generation and listing.generation.is_dropped and not is_revived:
        return None
    return state.table.key if state else next((each.manifest.key for each in reversed(listing.sets)), None)


def how_to_add_key(request: Request, table: TableView | None) -> str:
    """Return a sentence without its period that shows how to give a table a key, with a column that is unique if it has one."""
    if table is None or (unique := keys.unique_column(table)) is None:
        return f"To learn how, {run('docs', 'replicate')}"
    reseed = request.commands.with_key((unique,)).reseed()
    return f"For example, to make it the column {unique}, and replace the tables of the other sites with this one, {reseed}"
