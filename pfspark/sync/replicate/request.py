"""What stays the same in all calls of `replicate`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Literal

from pfspark.sync.control.options import Options
from pfspark.sync.replicate import erasure
from pfspark.sync.replicate.discovery import Schema
from pfspark.sync.replicate.exclusions import matches
from pfspark.sync.store import Site
from pfspark.sync.table.remedies import Commands, as_problem


@dataclass(frozen=True)
class SchemaRequest:
    """The arguments of `Lake.replicate`. `keys` has lower-case names, and `tables` has patterns, or none for all."""

    site: Site
    schema: Schema
    keys: Mapping[str, tuple[str, ...] | None]
    tables: tuple[str, ...]
    options: Options
    is_policy_exempt: bool
    commands: Commands
    erase_within: timedelta | Literal[False] | None = None

    def store_erasure_limit(self) -> bool:
        """Store `erase_within` for all sites, if the call has it. Return whether that has submitted an edit."""
        if self.erase_within is None:
            return False
        limit = None if self.erase_within is False else self.erase_within
        return erasure.store_limit(self.site, limit, self.commands, dry_run=self.options.dry_run)

    def commands_for(self, name: str) -> Commands:
        """Return the builder of the commands that messages suggest, narrowed to one table. `name` is in lower case."""
        return replace(self.commands, table=name, key=self.keys.get(name))

    def problem(self, name: str, cause: str, remedy: str) -> str:
        """Return the message for a table that is skipped. `cause` and `remedy` are clauses, which it joins into sentences."""
        return as_problem(self.schema.show(name), f"{cause}. Nothing was changed. {remedy}")

    @property
    def see_tables(self) -> str:
        """The sentence that ends a warning by suggesting the command that lists the replicated tables."""
        return f"To list the tables that are replicated, {self.commands.of_lake('tables')}."

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""
        is_excluded = any(matches(name, each) for each in self.excluded_patterns)
        return (not self.tables or any(matches(name, each) for each in self.tables)) and not is_excluded

    @property
    def excluded_patterns(self) -> set[str]:
        """The patterns of `exclude`, with and without any name of this schema."""
        return {*self.options.exclude, *map(self.unqualified, self.options.exclude)}

    def unqualified(self, pattern: str) -> str:
        """Return a pattern without any name of this schema before it, as in `sales.salaries`."""
        return pattern.lower().rpartition(f"{self.schema.name}{'/' if '/' in pattern else '.'}")[2]
