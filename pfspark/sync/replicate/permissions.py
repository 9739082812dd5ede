"""Resolve what a call may do with each table, from its options, the limits of the site's earlier calls and the site's file.

An omitted option never lets a call do more than those calls did. One that is given holds for this call, and widens the limits of
its tables. It narrows them only if no call has done without it, except that an exclusion keeps any table that has not started.
No option lets a call do more than the file declares.
"""

from __future__ import annotations

import glob
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from pfspark.config.schema_specs import TableSpec
from pfspark.errors import UsageError
from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.query.syncs.call_limits import ALL_TABLES, CallLimits, Grant, matches_any
from pfspark.sync.control.options import Options


@dataclass(frozen=True)
class Choices:
    """The options that the user has given, with lower-case names. An omitted one is empty or None, and the limits replace it."""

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

    def names_exactly(self, name: str) -> bool:
        """Return whether `--table` has this table's exact name."""
        return name in map(_exact_name, self.tables)

    def instead_of(self, usual: Grant) -> Grant:
        """Return the `usual` grant, overridden by each option that is given. `max_delete` is capped at its default."""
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
        spec: What the site's file declares about it.
        is_writer: Whether that lets this site send it. If not, the `options` only receive.
        is_barred: Whether the call would only send it, although it may not.
    """

    options: Options
    usual: Grant
    key: tuple[str, ...] | None
    is_keyless: bool
    spec: TableSpec
    is_writer: bool
    is_barred: bool


@dataclass(frozen=True)
class Permissions:
    """What a call may do with the tables of a schema.

    Attributes:
        options: The call's options, with the defaults for those that it omits.
        site: The name of this site's store.
        limits: The limits, including what this call adds to them.
        keyed: The tables that have had a pass or a failure, so that the key of an earlier call is not passed to them again.
        unlisted: The tables that the file of some site keeps from this one.
    """

    choices: Choices
    options: Options
    site: str
    limits: CallLimits = CallLimits()
    keyed: Collection[str] = ()
    unlisted: Collection[str] = ()

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""
        return self.choices.selects(name) and self.limits.covers(name) and name not in self.unlisted

    def of(self, name: str) -> Permission:
        """Return what the call may do with a table. Raise UsageError if that does not allow the repair which it asks for."""
        usual, choices, earlier_key = self.limits.grant_for(name), self.choices, self.limits.keys.get(name)
        grant = choices.instead_of(usual)
        # A grant is capped at the default, so at that cap the call's own option holds, which may be higher or omitted.
        max_delete = grant.max_delete if grant.max_delete < MAX_SYNC_DELETIONS else choices.max_delete
        spec = self.limits.spec.of(name)
        is_writer = spec.has_writer(self.site)
        if self.options.reseed and not is_writer:
            raise UsageError(f"A reseed sends the rows of {name}, but {describe_writers(spec)}. Make it there.")
        direction = grant.direction if is_writer else "receive"
        options = replace(self.options, direction=direction, delete=grant.delete, max_delete=max_delete)
        key = choices.keys.get(name, None if name in self.keyed else earlier_key) if spec.key is None else spec.key
        is_keyless = (earlier_key if spec.key is None else spec.key) == ()
        return Permission(options, usual, key, is_keyless, spec, is_writer, is_barred=grant.direction == "pull" and not is_writer)

    def names_exactly(self, name: str) -> bool:
        """Return whether `--table` or the file has this table's exact name, and not only a wildcard that matches it."""
        return self.choices.names_exactly(name) or name in self.limits.spec.tables

    def without(self, names: Collection[str]) -> Permissions:
        """Return these permissions with some tables excluded from later calls. The tables must never have replicated."""
        exclusion = Choices(exclude=frozenset(map(glob.escape, names)))
        limits = after_call(self.limits, exclusion, ())
        return replace(self, limits=limits.model_copy(update={"started": [each for each in limits.started if each not in names]}))

    def describe_omissions(self, names: Collection[str]) -> list[str]:
        """Return phrases for what the limits of earlier calls impose on this one: the tables left out, and the options kept."""
        declared = {name for name in names if self.limits.spec.excludes(name) or name in self.unlisted}
        chosen = sorted(filter(self.choices.selects, {*names} - declared))
        local = [name for name in chosen if not self.limits.covers(name)]
        given = self.choices.instead_of(Grant()).options
        grants = (self.choices.instead_of(self.limits.grant_for(name)) for name in chosen if name not in local)
        kept_options = dict.fromkeys(option for grant in grants for option in grant.options if option not in given)
        return [
            *([f"leaves out {', '.join(local)}"] if local else []),
            *([f"keeps {' '.join(kept_options)}"] if kept_options else []),
        ]


def describe_writers(spec: TableSpec) -> str:
    """Return a clause that names the writers of a table, for a site that is none of them."""
    return f"this site's file lets only site {' and '.join(spec.writers or ())} write it"


def after_call(limits: CallLimits, choices: Choices, replicated: Collection[str]) -> CallLimits:
    """Return the limits as updated by a call with these `choices`. `replicated` has the tables that have had a pass here.

    Grants only widen, and exclusions and keys accumulate. A table that the call names, or that already replicates, is listed as
    `started` if the new limits would otherwise leave it out.
    """
    grants = dict(limits.grants)
    for pattern in choices.tables or [*limits.grants] or [ALL_TABLES]:
        name = _exact_name(pattern)
        usual = limits.grant_for(name or pattern)
        grant = choices.instead_of(usual)
        if choices.tables and name and not limits.covers(name) and matches_any(name, limits.exclude):
            # The call starts an excluded table, which gets its own grant. After a refill, it only receives ("push").
            grants[pattern] = grant.model_copy(update={"direction": "push"}) if choices.is_refill else grant
        elif not matches_any(pattern, limits.grants):
            grants[pattern] = grant
        elif grant | usual != usual:  # the call allows more than the earlier ones
            grants[pattern] = grant | usual
    exclude, keys = sorted({*limits.exclude, *choices.exclude}), {**limits.keys, **choices.keys}
    updated = CallLimits(grants=grants, exclude=exclude, keys=keys, spec=limits.spec)
    # Only a new exclusion undoes a start. If a repeated one did, two jobs would keep changing the limits.
    kept = (name for name in limits.started if not matches_any(name, choices.exclude - {*limits.exclude}))
    named = (name for name in map(_exact_name, choices.tables) if name and choices.selects(name))
    started = sorted({each for each in (*kept, *named, *replicated) if not updated.covers(each)})
    return updated.model_copy(update={"started": started})


def _exact_name(pattern: str) -> str | None:
    """Return the one name that a pattern stands for, or None if it has a wildcard.

    >>> _exact_name("orders"), _exact_name("odd[*]"), _exact_name("tmp_*")
    ('orders', 'odd*', None)
    """
    name = pattern.replace("[*]", "*").replace("[?]", "?").replace("[[]", "[")
    return name if glob.escape(name) == pattern else None
