"""Compare the columns that this site's file lists for a table with the list under which its rows are replicated.

Each change set and each state has the list with which it was made. Rows are exchanged only while this site's file agrees with all
change sets of the generation. Another list takes a new generation, which the source starts by itself when its file changes.
"""

from __future__ import annotations

from pfspark.errors import RefusedError
from pfspark.sync.table.change_sets.listing import latest_announcement
from pfspark.sync.table.change_sets.manifests import describe_key
from pfspark.sync.table.delta.names import ColumnList
from pfspark.sync.table.life import ListChange
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.request import Request
from pfspark.sync.table.rows import columns


def find_list_change(observed: Observation) -> ListChange:
    """Return how this site's list relates to the replicated one. The observation must have the state as it was stored."""
    own, state = observed.request.name.listed, observed.state
    if not (others := _other_lists(observed)):
        return ListChange.NONE
    if not observed.request.is_writer:
        return ListChange.ELSEWHERE
    if state and state.table.listed != own:
        is_current = state.folder.generation == observed.listing.generation
        return ListChange.AT_SOURCE if is_current and _source(observed) == observed.request.store.name else ListChange.HERE
    is_narrower = own is not None and all(each is None or {*own} <= {*each} for each in others)
    return ListChange.HERE if is_narrower else ListChange.ELSEWHERE


def _other_lists(observed: Observation) -> dict[ColumnList, str]:
    """Return each list of the folder's generation that differs from this site's, with a store that has used it."""
    state, listing = observed.state, observed.listing
    lists = {each.manifest.listed: each.manifest.store for each in listing.sets}
    if state and state.folder.generation == listing.generation:  # the folder may have lost its change sets
        lists.setdefault(state.table.listed, observed.request.store.name)
    return {each: store for each, store in lists.items() if each != observed.request.name.listed}


def _source(observed: Observation) -> str:
    """Return the store of the source. If none has announced a layout, any site that has the only writer counts as such.

    So does the one writer that the file names, because the table may have been switched over.
    """
    if observed.request.is_only_writer:
        return observed.request.store.name
    latest = latest_announcement(each.manifest for each in observed.listing.sets)
    return latest.store if latest else observed.request.store.name


def refuse_other_list(observed: Observation, change: ListChange, *, is_undo: bool) -> RefusedError:
    """Return the error for a table whose list differs from the replicated one, and is not sent by this pass.

    `is_undo` says that the user wants the replicated rows back, so that a reseed would do the opposite.
    """
    request, commands = observed.request, observed.request.commands
    sent = " and ".join(f"site {store} has sent {_describe(each)}" for each, store in _other_lists(observed).items())
    message = (
        f"The sites disagree about the columns of table {request.name.shown}: this site's file selects "
        f"{_describe(request.name.listed)}, but {sent or 'another site has sent others'}. Nothing was changed. Apply the same "
        "file at all sites."
    )
    if change is ListChange.ELSEWHERE:
        return RefusedError(f"{message} When a writer has sent the table with that list, {commands.repeat()}.")
    if is_undo:
        remedy = f"To get the replicated rows back first, apply the former list here, and {commands.repeat('--refill')}"
        return RefusedError(f"{message} {remedy}.")
    reseed = f"replace the tables of the other sites with this one, {commands.reseed()}"
    if change is ListChange.AT_SOURCE:
        return RefusedError(
            f"{message} A new list is a rebuild, which is sent unasked only by a call that sends deletions, and only if no other "
            f"site has written rows. To send it, and {reseed}."
        )
    return RefusedError(
        f"{message} Site {_source(observed)} then sends the table again. If it cannot, and you want to {reseed}. Otherwise wait "
        f"for it, and then {commands.repeat()}."
    )


def _describe(listed: ColumnList) -> str:
    return "all columns" if listed is None else f"the columns ({', '.join(listed)})"


def require_listed_columns(observed: Observation, *, is_reseed: bool) -> None:
    """Raise RefusedError if the table lacks a listed column. Unless the pass reseeds, the replicated rows can supply it."""
    table, listing = observed.table, observed.listing
    if not (table and (missing := table.missing_columns)):
        return
    if not is_reseed:
        missing = [each for each in missing if not columns.field_named(listing.schema(listing.complete), each)]
    if missing:
        raise RefusedError(
            f"Table {table.name.shown} lacks the column {missing[0]}, which this site's file lists. Nothing was changed. Add the "
            "column to the table, or apply a file that does not list it at all sites, which removes it from their copies. Then "
            f"{observed.request.commands.retry()}."
        )


def require_listed_key(request: Request, key: tuple[str, ...]) -> None:
    """Raise RefusedError if the table has a list that lacks a key column, or has a list, no key and several writers."""
    if (listed := request.name.columns) is None:
        return
    retry = request.commands.retry()
    if unlisted := [each for each in key if each not in listed]:
        raise RefusedError(
            f"Table {request.name.shown} has {describe_key(key)}, but its `columns` do not list {unlisted[0]}. Nothing was "
            f"changed. Apply a file that lists it, or that declares another key, at all sites. Then {retry}."
        )
    if not (key or request.has_one_writer):
        raise RefusedError(
            f"Table {request.name.shown} has `columns` but no key, so only one site may write it. Nothing was changed. Apply a "
            f"file that declares its key, or names one site in its `writers`, at all sites. Then {retry}."
        )
