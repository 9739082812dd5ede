"""What stays the same in all calls of `replicate`."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Literal

from pfspark.config.schema_specs import SchemaSpec, name_of_folder
from pfspark.errors import RefusedError
from pfspark.sync.control.options import Options
from pfspark.sync.replicate import erasure
from pfspark.sync.replicate.discovery import Schema
from pfspark.sync.replicate.permissions import Choices, Permissions
from pfspark.sync.store import Site
from pfspark.sync.table.remedies import Commands, as_problem


@dataclass(frozen=True)
class SchemaRequest:
    """The arguments of `Lake.replicate`. Each call adds the limits of the earlier ones to the `permissions`."""

    site: Site
    schema: Schema
    permissions: Permissions
    is_policy_exempt: bool
    commands: Commands
    erase_within: timedelta | Literal[False] | None = None
    names_folder: bool = True

    @property
    def options(self) -> Options:
        """The options of the call as a whole. What it may do with a table is in the `permissions`."""
        return self.permissions.options

    @property
    def choices(self) -> Choices:
        """The options that the user has given."""
        return self.permissions.choices

    @property
    def spec(self) -> SchemaSpec:
        """What this site's file declares about the schema."""
        return self.permissions.limits.spec

    @property
    def declared_name(self) -> str:
        """The name under which a file declares the schema."""
        return name_of_folder(self.site.root_path)

    def store_erasure_limit(self) -> bool:
        """Store `erase_within` for all sites, if the call has it. Return whether that has submitted an edit.

        Raises:
            RefusedError: If it is longer than the site's file declares, or than this lake's history allows.
        """
        if self.erase_within is None:
            return False
        limit = None if self.erase_within is False else self.erase_within
        spec = self.site.declared_schemas().get(self.declared_name, SchemaSpec())
        if spec.erasure_limit and (limit is None or limit > spec.erasure_limit):
            raise RefusedError(
                f"Nothing was changed: the organization's file declares that deleted rows are erased within {spec.erase_within}, "
                f"and a call can only shorten that. Change the file. To print it, {self.commands.of_lake('show')}."
            )
        return erasure.store_limit(self.site, limit, self.commands, dry_run=self.options.dry_run)

    def commands_for(self, name: str) -> Commands:
        """Return the builder of the commands that messages suggest, narrowed to one table. `name` is in lower case."""
        permission = self.permissions.of(name)
        # An option in a command would hold for later calls, so none repeats what the file declares.
        key = permission.key if permission.spec.key is None else None
        commands = replace(self.commands, table=name, key=key, options=permission.in_force, usual=permission.usual)
        return replace(commands, is_writer=permission.is_writer)

    def problem(self, name: str, cause: str, remedy: str) -> str:
        """Return the message for a table that is skipped. `cause` and `remedy` are clauses, which it joins into sentences."""
        return as_problem(self.schema.show(name), f"{cause}. Nothing was changed. {remedy}")

    @property
    def see_tables(self) -> str:
        """The sentence that ends a warning by suggesting the command that lists the replicated tables."""
        return f"To list the tables that are replicated, {self.commands.of_lake('tables')}."

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""
        return self.permissions.selects(name)
