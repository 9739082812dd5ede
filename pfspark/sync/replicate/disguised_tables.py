"""Find the new tables that the user has meant to exclude or restrict, although no name matches. Sending cannot be undone."""

from __future__ import annotations

import glob
import logging
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from functools import cached_property

from pfspark.errors import PfsparkError
from pfspark.query.syncs.call_limits import matches
from pfspark.query.syncs.sync_health import Call, Health
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.table.delta.view import TableView
from pfspark.sync.table.state import moves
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


@dataclass(frozen=True)
class Originals:
    """The tables that the file limits more than a new table, so that a copy of one must not be sent unasked.

    `sites` are those in service, `syncs` has the health of the schema's tables, and `listed` has the names in the schema.
    `known_copies` has the original of each copy that an earlier call has found, whose columns may have changed since.
    """

    request: SchemaRequest
    sites: Collection[str]
    syncs: Collection[Health]
    listed: Collection[str]
    known_copies: Mapping[str, str]

    def of(self, new_name: str, table: TableView) -> str | None:
        """Return the name of the table of which a new one may be a copy, if any.

        It must have exactly the same columns. If the original has local columns, it may also have further ones.
        """
        if (known := self.known_copies.get(new_name)) in self._limited:
            return known
        for name, columns in self._columns.items():
            spec, own = self.request.spec.of(name), {*map(str.lower, table.column_names)}
            has_local_columns = spec.columns is not None and not columns <= {*spec.columns}
            if (has_local_columns and columns <= own) or (self._has_fewer_sites(name) and columns == own):
                return name
        return None

    @cached_property
    def _limited(self) -> set[str]:
        return {name for name, each in self.request.spec.tables.items() if each.columns or self._has_fewer_sites(name)}

    @cached_property
    def _columns(self) -> dict[str, set[str]]:
        """The lower-case names of each original's columns. Those of one that is gone come from its last pass."""
        schema, limited, found = self.request.schema, self._limited, dict[str, set[str]]()
        for each in self.syncs:
            if each.table and (name := schema.name_in(each.target).lower()) in limited:
                for state in moves.records_of(self.request.site, each).states[:1]:
                    found[name] = {*map(str.lower, (*state.table.table_schema.names, *each.table.local_columns))}
        present = _readable_tables(self.request, {each.lower(): each for each in self.listed if each.lower() in limited})
        return found | {name: {*map(str.lower, table.column_names)} for name, table in present}

    def _has_fewer_sites(self, name: str) -> bool:
        """Return whether the file keeps a table from some site that gets the undeclared ones."""
        spec = self.request.spec
        return not all(map(spec.of(name).lists, spec.sites or self.sites))


def delta_ids(request: SchemaRequest, local: Mapping[str, str]) -> dict[str, str]:
    """Return the Delta ID of some tables, by which they are recognized after a rename. `local` maps them to their spelling."""
    return {name: table.detail.id for name, table in _readable_tables(request, local)}


def _readable_tables(request: SchemaRequest, local: Mapping[str, str]) -> Iterator[tuple[str, TableView]]:
    """Yield each of some tables that can be read, with all its columns. `local` maps their names to their spelling."""
    for name in local:
        try:
            with reporting_failures(f"Table {request.schema.show(name)} cannot be read"):
                table = TableView.find(request.site.tables.spark, request.schema.table(local[name]))
        except PfsparkError as error:  # that may be why it is excluded
            logger.info("Table %s is known only by its name: %s", name, error)
        else:
            if table:
                yield name, table
