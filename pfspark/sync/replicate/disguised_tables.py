"""Find the new tables that the user has meant to exclude or restrict, although no name matches. Sending cannot be undone."""

from __future__ import annotations

import glob
import logging
from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches

from pfspark.errors import PfsparkError
from pfspark.query.syncs.call_limits import matches
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.table_sync import reporting_failures

logger = logging.getLogger(__name__)

SIMILARITY = 0.8
"""The least similarity of an excluded name to one that it may be a misspelling of. `salarys` and `salaries` reach it."""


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
