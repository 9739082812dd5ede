"""Decide which new tables wait until the user names them. Sending cannot be undone, and nothing shows that a table is a copy.

A *new* table has no folder yet. Once a schema keeps something from a site, each new table waits. Only the *initial* ones, which
were there before, may start unnamed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

from pfspark.config.schema_specs import name_of_folder
from pfspark.config.table_patterns import pattern_for
from pfspark.errors import PfsparkError
from pfspark.model.units import did_you_mean
from pfspark.sync.replicate import kept_tables
from pfspark.sync.replicate.call_result import CallResult
from pfspark.sync.replicate.kept_tables import KeptTable
from pfspark.sync.replicate.member import Shared
from pfspark.sync.replicate.request import SchemaRequest
from pfspark.sync.store import SchemaFolders


class NewTable(NamedTuple):
    """A Delta table without a folder: its ID, its columns in lower case and, in a dry run, its number of rows."""

    id: str
    columns: frozenset[str]
    rows: int


class _Doubt(NamedTuple):
    """Why all new tables wait for now, and the sentence that says how to end that."""

    cause: str
    remedy: str


@dataclass(frozen=True)
class Admission:
    """What decides about the new tables of one call.

    Attributes:
        listed: The names in the schema.
        kept_by_id: The result of `kept_tables.by_id`.
    """

    request: SchemaRequest
    shared: Shared
    folders: SchemaFolders
    listed: Sequence[str]
    kept_by_id: Mapping[str, Sequence[KeptTable]]

    @cached_property
    def kept_names(self) -> set[str]:
        """The tables of this schema that are kept from some site."""
        return self.request.permissions.limits.kept_names(self.folders.limits.keys())

    def admit(self, new: Mapping[str, NewTable], result: CallResult) -> list[str]:
        """Return the `new` tables that may start. Each of the others gets a problem in `result`."""
        permissions = self.request.permissions
        unnamed = {name: each for name, each in new.items() if not permissions.choices.names_exactly(name)}
        found = {
            name: kept_tables.escaping(self.kept_by_id.get(each.id, ()), permissions.of(name).spec)
            for name, each in unnamed.items()
        }
        renamed = {name: each for name, each in found.items() if each}
        for name, table in unnamed.items():
            if name in renamed:
                self._wait(name, renamed[name].cause, "Declare the same for its new name", result)
            elif permissions.is_named(name):
                continue
            elif name in permissions.limits.initial and not renamed:
                self._examine_initial(name, table, result)
            elif kept := sorted(self.kept_names | {*renamed}):
                self._wait(
                    name, f"it is new, and the schema keeps {_some_of(kept)} from other sites, wholly or in part", "", result
                )
            elif doubt := self._unknown_schema:
                self._wait(name, *doubt, result)
        return [name for name in new if name not in result.problems]

    def _examine_initial(self, name: str, table: NewTable, result: CallResult) -> None:
        """Let a table wait if it may have kept values. If its columns show that, it waits whatever columns it gets later."""
        for original, columns in self._kept_columns.items():
            local = (columns or frozenset()).difference(self.request.spec.of(original).columns or columns or ())
            if shared := sorted(local & table.columns):
                cause = f"it has the column {shared[0]}, which is local in table {original}"
            elif columns and columns <= table.columns:
                cause = f"it has all columns of table {original}, which is kept from other sites"
            else:
                continue
            result.decided.add(name)
            return self._wait(name, cause, "", result)
        if doubt := next(self._doubts(), None):
            self._wait(name, *doubt, result)

    @cached_property
    def _kept_columns(self) -> dict[str, frozenset[str] | None]:
        """The lower-case columns of each kept table in the schema, or None for one that cannot be read."""
        found: dict[str, frozenset[str] | None] = {}
        for name in (each for each in self.listed if each.lower() in self.kept_names):
            try:
                table = kept_tables.open_whole(self.request, name)
            except PfsparkError:
                found[name.lower()] = None
            else:
                found[name.lower()] = frozenset(map(str.lower, table.column_names if table else ()))
        return found

    def _doubts(self) -> Iterator[_Doubt]:
        """Yield a doubt for each kept table with whose columns the initial tables cannot be compared."""
        schema = self.request.schema
        yield from (
            _Doubt(f"table {name}, which is kept from other sites, cannot be read, so it may be a copy of that", "")
            for name, columns in self._kept_columns.items()
            if columns is None
        )
        # A table that only other sites have ever had can have no copy here.
        elsewhere = self.folders.by_table.keys() - {schema.name_in(each.target).lower() for each in self.shared.of_tables}
        known = {*map(str.lower, self.listed), *elsewhere}
        for name in sorted(self.kept_names - known):
            cause, hint = f"the excluded or limited name {name} matches no table, and may be misspelt", did_you_mean(name, known)
            if name in self.request.spec.tables or self.request.spec.excludes(name):
                yield _Doubt(cause, f"{hint} If it is, correct the file, and apply it with --prune".lstrip())
            elif name == schema.unqualified(name):  # an option with the schema's name excludes both spellings
                lift = replace(self.request.commands, of_schema=("--table", pattern_for(name))).naming_table()
                yield _Doubt(cause, f"{hint} If it is, correct the option. To lift the misspelt one, {lift}".lstrip())

    @cached_property
    def _unknown_schema(self) -> _Doubt | None:
        """The doubt about an undeclared schema while the file limits one that no site replicates, and may mean this one."""
        site, sites = self.request.site, self.folders.limits.keys()
        replicated = {name_of_folder(each.folder) for each in self.shared.known.values() if each.limits}
        for name, spec in sorted(site.declared_schemas().items()) if self.request.spec.is_empty else ():
            keeps_something = spec.sites or spec.exclude or spec.limited_tables(sites)
            if keeps_something and name not in replicated and not site.at(f"/{name}").read_folders().exists:
                cause = f"the schema is not declared, and the file limits [schemas.{name}], which no site replicates"
                return _Doubt(cause, "If that is misspelt, correct the file and apply it with --prune")
        return None

    def _wait(self, name: str, cause: str, remedy: str, result: CallResult) -> None:
        request = self.request
        send, exclude = request.commands_for(name).naming_table(), request.commands.repeat("--exclude", pattern_for(name))
        choices = f"To send it whole, name it in the organization's file, or {send}. To keep it local, {exclude}"
        problem = request.problem(
            name, f"it waits until it is named, because {cause}", ". ".join(filter(None, (remedy, choices)))
        )
        result.add_problem(name, problem)


def _some_of(names: Collection[str]) -> str:
    return f"{min(names)}{' and other tables' if len(names) > 1 else ''}"
