"""The limits that a site's earlier calls of `replicate` have set, which hold for a call that omits their options.

People paste commands beside their scheduled job. See `sync.replicate.permissions` for how a call obeys and updates the limits.
"""

from __future__ import annotations

import glob
from collections.abc import Iterable
from fnmatch import fnmatchcase
from functools import reduce
from operator import or_

from pydantic import BaseModel

from pfspark.config.schema_specs import SchemaSpec
from pfspark.model.constants import MAX_SYNC_DELETIONS

ALL_TABLES = "*"


def matches(name: str, pattern: str) -> bool:
    """Return whether a lower-case name equals a glob pattern or matches it, ignoring the pattern's letter case."""
    return name == pattern.lower() or fnmatchcase(name, pattern.lower())


def matches_any(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a lower-case name `matches` one of some patterns."""
    return any(matches(name, each) for each in patterns)


class Grant(BaseModel, frozen=True):
    """The most that any call has been allowed to do with some tables, up to the defaults. `direction` has its stored name."""

    direction: str = "both"
    delete: bool = True
    max_delete: int = MAX_SYNC_DELETIONS

    def __or__(self, other: Grant) -> Grant:
        return Grant(
            direction=self.direction if self.direction == other.direction else "both",
            delete=self.delete or other.delete,
            max_delete=max(self.max_delete, other.max_delete),
        )

    @property
    def options(self) -> list[str]:
        """The options that it stands in for, as they are written in a command."""
        direction = {"pull": ["--direction send"], "push": ["--direction receive"]}.get(self.direction, [])
        max_delete = [f"--max-delete {self.max_delete}"] if self.max_delete < MAX_SYNC_DELETIONS else []
        return [*direction, *([] if self.delete else ["--no-delete"]), *max_delete]


class CallLimits(BaseModel, frozen=True):
    """What the calls for one schema at one site have had in common. Names and patterns are in lower case.

    Attributes:
        grants: The grant for each pattern of `--table`, with `ALL_TABLES` for the calls without one. Empty before the first call.
        exclude: The patterns that any call has excluded.
        started: The tables that replicate although `exclude` matches them, or no pattern of `grants` does.
        keys: The key that a call has last given each table.
        spec: What the site's file declares, which holds whatever a call says.
    """

    grants: dict[str, Grant] = {}
    exclude: list[str] = []
    started: list[str] = []
    keys: dict[str, tuple[str, ...]] = {}
    spec: SchemaSpec = SchemaSpec()

    def covers(self, name: str) -> bool:
        """Return whether a table may replicate. Otherwise it is *local*."""
        if self.spec.excludes(name):
            return False
        # Only a list of sites starts a table that calls have left out. Its key may be declared for the sake of other sites.
        is_listed = name in self.spec.tables and self.spec.tables[name].sites is not None
        is_selected = not self.grants or matches_any(name, self.grants)
        return name in self.started or is_listed or (is_selected and not matches_any(name, self.exclude))

    def grant_for(self, name: str) -> Grant:
        """Return what the calls that have covered a table were allowed to do or, if there were none, what any call was.

        An excluded table that was started by its name has a grant of its own, because other patterns have not covered it.
        """
        if matches_any(name, self.exclude) and (own := self.grants.get(glob.escape(name))):
            return own
        covering = [each for pattern, each in self.grants.items() if matches(name, pattern)]
        return reduce(or_, covering or [*self.grants.values()] or [Grant()])

    @property
    def are_default(self) -> bool:
        """Whether they leave nothing out, and no file has declared anything."""
        return not (self.exclude or self.spec.revision) and (not self.grants or self.grants.get(ALL_TABLES) == Grant())
