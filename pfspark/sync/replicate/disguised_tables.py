"""Find the new tables that the user has meant to exclude or restrict, although no name matches. Sending cannot be undone."""

from __future__ import annotations

import glob
import logging
from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches

from pfspark.errors import PfsparkError
from pfspark.query.syncs.call_limits import matches
from pfspark.query.syncs.sync_health import Call, Health
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.rows import columns
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)

SIMILARITY = 0.8
"""The least similarity of an excluded name to one that it may be a misspelling of. `salarys` and `salaries` reach it."""
KEPT_IDS = 8
"""How many Delta IDs are remembered for a name. A table that is rebuilt every night gets a new one each time."""


def misspelled_exclusions(patterns: Iterable[str], new: Collection[str], known: Collection[str]) -> dict[str, str]:
    """Map each `new` table to the excluded pattern that may misspell it: one without wildcards that matches no `known` name.

    >>> misspelled_exclusions(["salarys", "hr,pay/", "tmp_*", "t"], ["salaries", "pay", "tmp", "t2"], ["t"])
    {'salaries': 'salarys', 'pay': 'hr,pay/'}
    """
    exact = (each for each in patterns if not glob.has_magic(each) and not any(matches(name, each) for name in known))
    meant = ((each, part.strip(" /").replace(".", "/").rpartition("/")[2]) for each in exact for part in each.split(","))
    return {name: pattern for pattern, part in meant for name in get_close_matches(part, new, 1, SIMILARITY)}


def is_guarded(request: SchemaRequest, name: str) -> bool:
    """Return whether a table is kept from some site by its exact name, so that it must not replicate under another.

    Tables that only a wildcard such as `tmp_*` excludes are not, because they are meant to replicate once they are renamed.
    """
    limits = request.permissions.limits
    own = limits.spec.tables.get(name)
    is_excluded = glob.escape(name) in (*limits.exclude, *(limits.spec.exclude or ())) and not limits.covers(name)
    return is_excluded or bool(own and (own.sites or own.columns))


def with_ids(known: Mapping[str, list[str]], found: Mapping[str, str]) -> dict[str, list[str]]:
    """Add the present IDs of some tables to the `known` ones. A former one stays, because that table may now have another name.

    >>> with_ids({"t": ["a"], "gone": ["b"]}, {"t": "c"})
    {'t': ['a', 'c'], 'gone': ['b']}
    """
    return {**known, **{name: [*dict.fromkeys([*known.get(name, ()), id])][-KEPT_IDS:] for name, id in found.items()}}


def former_names(request: SchemaRequest, last: Call | None) -> dict[str, str]:
    """Return the name under which each Delta ID is guarded, as of the `last` recorded call."""
    return {id: name for name, ids in last.guarded_ids.items() if is_guarded(request, name) for id in ids} if last else {}


def copied_table(request: SchemaRequest, syncs: Iterable[Health], table: TableView) -> str | None:
    """Return the name of a replicated table with local columns of which a new `table` has every column, if there is one."""
    for each in (each for each in syncs if each.table and each.table.local_columns):
        assert each.table is not None
        name = request.schema.name_in(each.target).lower()
        listed = request.spec.of(name).columns
        if listed and all(columns.field_named(table.schema, column) for column in (*listed, *each.table.local_columns)):
            return name
    return None


def delta_ids(request: SchemaRequest, local: Mapping[str, str]) -> dict[str, str]:
    """Return the Delta ID of some tables, by which they are recognized after a rename. `local` maps them to their spelling."""
    ids: dict[str, str] = {}
    for name in local:
        try:
            with reporting_failures(f"Table {request.schema.show(name)} cannot be read"):
                table = TableView.find(request.site.tables.spark, request.schema.table(local[name]))
        except PfsparkError as error:  # that may be why it is excluded
            logger.info("Table %s is known only by its name: %s", name, error)
        else:
            ids |= {name: table.detail.id} if table else {}
    return ids
