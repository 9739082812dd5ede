"""The limits that a site's earlier calls of `replicate` have set, which hold for a call that omits their options.

People paste commands beside their scheduled job. See `sync.replicate.permissions` for how a call obeys and updates the limits.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import reduce
from operator import and_

from pydantic import BaseModel

from pfspark.config.schema_specs import SchemaSpec
from pfspark.config.table_patterns import ALL_TABLES, exact_name, matches, matches_any, pattern_for
from pfspark.model.constants import MAX_SYNC_DELETIONS


class Grant(BaseModel, frozen=True):
    """What calls may do with some tables if they omit their options. `direction` has its stored name."""

    direction: str = "both"
    delete: bool = True
    max_delete: int = MAX_SYNC_DELETIONS

    def __and__(self, other: Grant) -> Grant:
        """Return the narrower of each option. Of two opposite directions, that is the one in which nothing leaves the site."""
        return Grant(
            direction=min(self.direction, other.direction, key=("push", "pull", "both").index),
            delete=self.delete and other.delete,
            max_delete=min(self.max_delete, other.max_delete),
        )

    @property
    def options(self) -> list[str]:
        """The options that it stands in for, as they are written in a command."""
        direction = {"pull": ["--direction send"], "push": ["--direction receive"]}.get(self.direction, [])
        max_delete = [f"--max-delete {self.max_delete}"] if self.max_delete < MAX_SYNC_DELETIONS else []
        return [*direction, *([] if self.delete else ["--no-delete"]), *max_delete]


class CallLimits(BaseModel, frozen=True):
    """The restrictions that are in force for one schema at one site. Names and patterns are in lower case.

    Attributes:
        grants: The grant for each pattern of `--table`, with `ALL_TABLES` for the calls without one, and for each table whose
            grant differs from that of these patterns. Empty before the first call.
        exclude: The patterns that a call has excluded, and none has lifted since.
        started: The tables that replicate although `exclude` matches them, or no pattern of `grants` does.
        paused: The tables that had started when a call excluded them.
        initial: The tables that existed when the schema began to keep something back, and may still start without being named.
        keys: The key that a call has last given each table.
        spec: What the site's file declares, which holds whatever a call says.
    """

    grants: dict[str, Grant] = {}
    exclude: list[str] = []
    started: list[str] = []
    paused: list[str] = []
    initial: list[str] = []
    keys: dict[str, tuple[str, ...]] = {}
    spec: SchemaSpec = SchemaSpec()

    def covers(self, name: str) -> bool:
        """Return whether a table may replicate."""
        if self.spec.excludes(name) or name in self.paused:
            return False
        return name in self.started or (self.is_selected(name) and not matches_any(name, self.exclude))

    def is_selected(self, name: str) -> bool:
        """Return whether some call has had no `--table`, or one that matches a table."""
        return not self.grants or matches_any(name, self.grants)

    def grant_for(self, name: str) -> Grant:
        """Return a table's own grant, or else the narrowest of the patterns that match it or, if none does, of all."""
        if own := self.grants.get(pattern_for(name)):
            return own
        covering = [each for pattern, each in self.grants.items() if matches(name, pattern)]
        return reduce(and_, covering or self.grants.values(), Grant())

    def kept_names(self, sites: Collection[str]) -> set[str]:
        """Return the tables that are kept from one of the `sites` by their exact names, wholly or in some columns.

        Those that only a wildcard such as `tmp_*` excludes are not, because they are meant to replicate once they are renamed.
        """
        excluded = filter(None, map(exact_name, (*self.exclude, *(self.spec.exclude or ()))))
        return {name for name in excluded if not self.covers(name)} | self.spec.limited_tables(sites)

    def guarded_among(self, names: Collection[str], sites: Collection[str]) -> set[str]:
        """Return the `kept_names`, and those of some `names` that are kept from a site together with their whole schema."""
        return self.kept_names(sites) | {name for name in names if not all(map(self.spec.of(name).lists, sites))}

    @property
    def are_default(self) -> bool:
        """Whether they leave nothing out, and no file has declared anything."""
        allows_all = self.is_selected(ALL_TABLES) and all(each == Grant() for each in self.grants.values())
        return allows_all and not (self.exclude or self.spec.revision)
