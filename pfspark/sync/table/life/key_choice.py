"""Choose the key with which a table is replicated: when it is new to its folder, and when it is reseeded.

A key is a tuple of column names. The empty tuple means that the table is replicated without a key, and None that no key is
specified.
"""

from __future__ import annotations

import logging

from pfspark.model.command_lines import run
from pfspark.sync.table.change_sets.manifests import describe_key
from pfspark.sync.table.delta import keys
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.rows.row_identity import is_usable_key

logger = logging.getLogger(__name__)


def key_for_reseed(observed: Observation) -> tuple[str, ...] | None:
    """Return the key that the user has declared for the table, or else the one with which it has been replicated.

    The sync of a single table considers only the user's key argument. `replicate` also asks the table, and falls back to no key
    if the former key columns are no longer usable.
    """
    request, table, recorded = observed.request, observed.table, _recorded_key(observed)
    if not (table and request.is_from_replicate):
        return recorded if request.key is None else request.key
    if (declared := keys.declared_key(table, request.key)) is not None:
        return declared
    return recorded if recorded and is_usable_key(table.schema, recorded) else ()


def key_for_edits(observed: Observation) -> tuple[str, ...] | None:
    """Return the key for a pass that exchanges ordinary edits, or None to use the key with which the table is replicated.

    The sync of a single table uses the user's argument. `replicate` chooses a key only for a table that no site has replicated
    yet, and warns if there is none. Later it only warns if the user names another key, because changing it takes a reseed.
    """
    request, table, state = observed.request, observed.table, observed.state
    if not request.is_from_replicate:
        return request.key
    if table is None:
        return None
    if observed.listing.key is None and state is None:
        if (declared := keys.declared_key(table, request.key)) is None:
            _warn_about_missing_key(observed)
        return declared or ()
    recorded = state.key if state and observed.listing.key is None else observed.listing.key
    if (named := keys.named_key(table, request.key)) not in (None, recorded) and (state is None or observed.new_commits):
        logger.warning(
            "Table %s is replicated with %s, as at the other sites. To give it %s, and replace their tables with this one, %s.",
            table.name.shown, describe_key(recorded or ()), describe_key(named or ()), request.commands.reseed(),
        )  # fmt: skip
    return None


def warn_if_key_is_lost(observed: Observation, key: tuple[str, ...] | None) -> None:
    """Warn if a reseed gives the table no key, unless the user has asked for that or it was already replicated without one."""
    if key == () and observed.request.key is None and _recorded_key(observed) != ():
        _warn_about_missing_key(observed)


def _recorded_key(observed: Observation) -> tuple[str, ...] | None:
    """Return the key with which the table has been replicated, according to the last pass or else to the folder.

    Return None if there is none yet. For `replicate`, that includes a new table that takes the name of a dropped one.
    """
    if observed.listing.generation and observed.listing.generation.is_dropped and observed.request.is_from_replicate:
        return None
    return observed.state.key if observed.state else next((each.manifest.key for each in reversed(observed.listing.sets)), None)


def how_to_add_key(observed: Observation) -> str:
    """Return a sentence without its period that shows how to give the table a key, using its first suitable column."""
    table = observed.table
    assert table is not None
    if (first := next((each for each in table.schema.names if is_usable_key(table.schema, [each])), None)) is None:
        return f"To learn how, {run('docs', 'replicate')}"
    reseed = observed.request.commands.with_key((first,)).reseed()
    return f"For example, to make it the column {first}, and replace the tables of the other sites with this one, {reseed}"


def _warn_about_missing_key(observed: Observation) -> None:
    logger.warning(
        "Table %s has no key, so an update replicates as a deletion and an insertion. That suits logs and derived tables. If "
        "several sites update its rows, give it a key. %s.", observed.request.name.shown, how_to_add_key(observed),
    )  # fmt: skip
