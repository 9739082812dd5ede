"""Resolve what a call may do with each table, from its own options and the limits of the site's earlier calls.

An omitted option never lets a call do more than those calls did. One that is given holds for this call, and widens the limits of
its tables. It narrows them only if no call has done without it, except that an exclusion keeps any table that has not started.
"""

from __future__ import annotations

import glob
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.query.syncs.call_limits import ALL_TABLES, CallLimits, Grant, matches_any
from pfspark.sync.control.options import Options


@dataclass(frozen=True)
class Choices:
    """The options for whose omission the limits stand in. Each is empty or None if omitted. Names and patterns are lower case."""

    tables: tuple[str, ...] = ()
    exclude: frozenset[str] = frozenset()
    keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    direction: str | None = None
    delete: bool | None = None
    max_delete: int | None = None
    is_refill: bool = False
    """Whether the call only refills its tables. One that it starts must not be sent by a later call."""

    def selects(self, name: str) -> bool:
        """Return whether these options cover a table."""
        return (not self.tables or matches_any(name, self.tables)) and not matches_any(name, self.exclude)

    def instead_of(self, usual: Grant) -> Grant:
        """Return the `usual` grant with each of these options that is given, up to the defaults."""
        return Grant(
            direction=self.direction or usual.direction,
            delete=usual.delete if self.delete is None else self.delete,
            max_delete=usual.max_delete if self.max_delete is None else min(self.max_delete, MAX_SYNC_DELETIONS),
        )


@dataclass(frozen=True)
class Permission:
    """What a call may do with one table.

    Attributes:
        options: The options of its pass.
        usual: What a call without options could do.
        key: Its key if it is new to its folder or rebuilt: no columns for none, or None to ask the table.
        is_keyless: Whether the user has declared that it has no key.
    """

    options: Options
    usual: Grant
    key: tuple[str, ...] | None
    is_keyless: bool


@dataclass(frozen=True)
class Permissions:
    """What a call may do with the tables of a schema.

    Attributes:
        options: The call's options, with the defaults for those that it omits.
        limits: The limits, including what this call adds to them.
        keyed: The tables that have used the key which an earlier call has given them, or have failed with it.
    """

    choices: Choices
    options: Options
    limits: CallLimits = CallLimits()
    keyed: Collection[str] = ()

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""
        return self.choices.selects(name) and self.limits.covers(name)

    def of(self, name: str) -> Permission:
        """Return what the call may do with a table. Raise UsageError if that does not allow the repair which it asks for."""
        usual, choices, earlier_key = self.limits.grant_for(name), self.choices, self.limits.keys.get(name)
        grant = choices.instead_of(usual)
        max_delete = grant.max_delete if grant.max_delete < MAX_SYNC_DELETIONS else choices.max_delete
        options = replace(self.options, direction=grant.direction, delete=grant.delete, max_delete=max_delete)
        key = choices.keys.get(name, None if name in self.keyed else earlier_key)
        return Permission(options, usual, key, is_keyless=earlier_key == ())

    def names_exactly(self, name: str) -> bool:
        """Return whether the call has a table's very name in `--table`."""
        return name in map(_exact_name, self.choices.tables)

    def without(self, names: Collection[str]) -> Permissions:
        """Return the permissions under which some tables that have never replicated stay local."""
        exclusion = Choices(exclude=frozenset(map(glob.escape, names)))
        limits = after_call(self.limits, exclusion, ())
        return replace(self, limits=limits.model_copy(update={"started": [each for each in limits.started if each not in names]}))

    def describe_omissions(self, names: Collection[str]) -> list[str]:
        """Return a phrase for each thing that only the limits keep the call from doing, given the names of all tables."""
        chosen = sorted(filter(self.choices.selects, names))
        local = [name for name in chosen if not self.limits.covers(name)]
        given = self.choices.instead_of(Grant()).options
        grants = (self.choices.instead_of(self.limits.grant_for(name)) for name in chosen if name not in local)
        options = dict.fromkeys(option for grant in grants for option in grant.options if option not in given)
        return [*([f"leaves out {', '.join(local)}"] if local else []), *([f"keeps {' '.join(options)}"] if options else [])]


def after_call(limits: CallLimits, choices: Choices, replicated: Collection[str]) -> CallLimits:
    """Return the limits that hold from a call on. `replicated` has the tables that this site has replicated before it."""
    grants = dict(limits.grants)
    for pattern in choices.tables or [*limits.grants] or [ALL_TABLES]:
        name = _exact_name(pattern)
        usual = limits.grant_for(name or pattern)
        grant = choices.instead_of(usual)
        if choices.tables and name and not limits.covers(name) and matches_any(name, limits.exclude):
            grants[pattern] = grant.model_copy(update={"direction": "push"}) if choices.is_refill else grant
        elif not matches_any(pattern, limits.grants):
            grants[pattern] = grant
        elif grant | usual != usual:
            grants[pattern] = grant | usual
    exclude, keys = sorted({*limits.exclude, *choices.exclude}), {**limits.keys, **choices.keys}
    updated = CallLimits(grants=grants, exclude=exclude, keys=keys)
    # A pattern that is repeated must not undo a start, or two jobs would keep changing the limits.
    kept = (name for name in limits.started if not matches_any(name, choices.exclude - {*limits.exclude}))
    named = (name for name in map(_exact_name, choices.tables) if name and choices.selects(name))
    return updated.model_copy(
        update={"started": sorted({each for each in (*kept, *named, *replicated) if not updated.covers(each)})}
    )


def _exact_name(pattern: str) -> str | None:
    """Return the one name that a pattern stands for, or None if it has a wildcard.

    >>> _exact_name("orders"), _exact_name("odd[*]"), _exact_name("tmp_*")
    ('orders', 'odd*', None)
    """
    name = pattern.replace("[*]", "*").replace("[?]", "?").replace("[[]", "[")
    return name if glob.escape(name) == pattern else None
