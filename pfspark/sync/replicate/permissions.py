"""Resolve what a call may do with each table, from its options, the limits of the site's earlier calls and the site's file.

A direction or a `--no-delete` holds for a call's tables until another call gives a different value. An exclusion holds until
`--table` has the same pattern, or the exact name of a table. No option lets a call do more than the file declares.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from pfspark.config.schema_specs import TableSpec
from pfspark.config.table_patterns import ALL_TABLES, exact_name, matches_any, pattern_for
from pfspark.errors import UsageError
from pfspark.model.constants import MAX_SYNC_DELETIONS
from pfspark.query.syncs.call_limits import CallLimits, Grant
from pfspark.sync.control.options import Options


@dataclass(frozen=True)
class Choices:
    """The options that the user has given, with normalized patterns. An omitted one is empty or None, and the limits apply."""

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
        return (not self.tables or matches_any(name, self.tables)) and not self.excludes(name)

    def excludes(self, name: str) -> bool:
        """Return whether `--exclude` matches a table."""
        return matches_any(name, self.exclude)

    def names_exactly(self, name: str) -> bool:
        """Return whether `--table` has this table's exact name."""
        return pattern_for(name) in self.tables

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
        in_force: The call's options, with those of earlier calls for the ones that it omits.
        usual: The grant that was in force before the call.
        key: Its key if it is new to its folder or rebuilt: no columns for none, or None to ask the table.
        is_keyless: Whether the user has declared that it has no key.
        spec: What the site's file declares about it.
        is_writer: Whether that lets this site send it.
    """

    in_force: Options
    usual: Grant
    key: tuple[str, ...] | None
    is_keyless: bool
    spec: TableSpec
    is_writer: bool

    @property
    def options(self) -> Options:
        """The options of its pass."""
        return self.within_file(self.in_force)

    @property
    def is_barred(self) -> bool:
        """Whether the call would only send it, although it may not."""
        return not (self.in_force.receives or self.is_writer)

    def within_file(self, options: Options) -> Options:
        """Return some options as far as the file allows them: a site that is no writer only receives."""
        return options if self.is_writer else replace(options, direction="receive")


@dataclass(frozen=True)
class Permissions:
    """What a call may do with the tables of a schema.

    Attributes:
        options: The call's options, with the defaults for those that it omits.
        site: The name of this site's store.
        limits: The limits as this call has updated them, and `earlier` those before it.
        replicated: The tables that have had a pass here.
        failed: The tables whose last pass has failed. Like the `replicated` ones, they do not get the key of an earlier call.
        unlisted: The tables that the file of some site keeps from this one.
    """

    choices: Choices
    options: Options
    site: str
    limits: CallLimits = CallLimits()
    earlier: CallLimits = CallLimits()
    replicated: Collection[str] = ()
    failed: Collection[str] = ()
    unlisted: Collection[str] = ()

    def following(self, earlier: CallLimits, replicated: Collection[str]) -> Permissions:
        """Return these permissions for a call that follows the `earlier` limits, and updates them."""
        return replace(self, limits=_after_call(earlier, self.choices, replicated), earlier=earlier, replicated=replicated)

    def selects(self, name: str) -> bool:
        """Return whether the call covers the table with a lower-case name."""
        return self.choices.selects(name) and self.limits.covers(name) and name not in self.unlisted

    def of(self, name: str) -> Permission:
        """Return what the call may do with a table. Raise UsageError if that does not allow the repair which it asks for."""
        choices, earlier_key, spec = self.choices, self.limits.keys.get(name), self.limits.spec.of(name)
        grant, is_writer = choices.instead_of(self.limits.grant_for(name)), spec.has_writer(self.site)
        if self.options.reseed and not is_writer:
            raise UsageError(f"A reseed sends the rows of {name}, but {describe_writers(spec)}. Make it there.")
        # A grant is capped at the default, so at that cap the call's own option holds, which may be higher or omitted.
        max_delete = grant.max_delete if grant.max_delete < MAX_SYNC_DELETIONS else choices.max_delete
        in_force = replace(self.options, direction=grant.direction, delete=grant.delete, max_delete=max_delete)
        has_had_key = name in self.replicated or name in self.failed
        key = choices.keys.get(name, None if has_had_key else earlier_key) if spec.key is None else spec.key
        is_keyless = (earlier_key if spec.key is None else spec.key) == ()
        return Permission(in_force, self.earlier.grant_for(name), key, is_keyless, spec, is_writer)

    def is_named(self, name: str) -> bool:
        """Return whether the user has said that a table is to replicate, with `--table` or in the file."""
        return self.choices.names_exactly(name) or self.limits.spec.names(name)

    def with_initial(self, names: Collection[str]) -> Permissions:
        """Return these permissions with other `CallLimits.initial` tables."""
        return replace(self, limits=self.limits.model_copy(update={"initial": sorted(names)}))

    def without(self, names: Collection[str]) -> Permissions:
        """Return these permissions with some tables excluded from later calls. The tables must never have replicated."""
        unstarted = self.limits.model_copy(update={"started": [each for each in self.limits.started if each not in names]})
        return replace(self, limits=_after_call(unstarted, Choices(exclude=frozenset(map(pattern_for, names))), ()))


def describe_writers(spec: TableSpec) -> str:
    """Return a clause that names the writers of a table, for a site that is none of them."""
    return f"this site's file lets only site {' and '.join(spec.writers or ())} write it"


def _after_call(limits: CallLimits, choices: Choices, replicated: Collection[str]) -> CallLimits:
    """Return the limits as updated by a call with these `choices`. `replicated` has the tables that have had a pass here."""
    exclude = sorted({*limits.exclude}.difference(choices.tables) | choices.exclude)
    named = {name for name in map(exact_name, choices.tables) if name and choices.selects(name)}
    running = {*limits.started, *replicated, *named}
    paused = {name for name in limits.paused if name not in named and matches_any(name, exclude)}
    paused |= {name for name in running if choices.excludes(name)}
    grants, keys = _grants_after(limits, choices, replicated), {**limits.keys, **choices.keys}
    updated = CallLimits(
        grants=grants, exclude=exclude, paused=sorted(paused), initial=limits.initial, keys=keys, spec=limits.spec
    )
    return updated.model_copy(update={"started": sorted(name for name in running - paused if not updated.covers(name))})


def _grants_after(limits: CallLimits, choices: Choices, replicated: Collection[str]) -> dict[str, Grant]:
    """Return the grants after a call has given its options to the patterns and the `replicated` tables that it selects."""
    selecting = choices.tables or [*limits.grants] or [ALL_TABLES]
    grants = {}
    for pattern in dict.fromkeys((*limits.grants, *selecting, *map(pattern_for, sorted(replicated)))):
        name = exact_name(pattern) or pattern
        usual = limits.grants.get(pattern) or limits.grant_for(name)
        is_new = choices.names_exactly(name) and matches_any(name, limits.exclude) and not limits.covers(name)
        if choices.is_refill and is_new and name not in replicated:
            usual = usual & Grant(direction="push")
        grant = choices.instead_of(usual) if choices.selects(name) else usual
        if matches_any(name, limits.grants):  # a lower limit on deletions holds only if all calls have had it
            grant = grant.model_copy(update={"max_delete": max(grant.max_delete, usual.max_delete)})
        grants[pattern] = grant
    general = CallLimits(grants={pattern: each for pattern, each in grants.items() if exact_name(pattern) is None})

    def is_implied(name: str | None, grant: Grant) -> bool:
        return name is not None and matches_any(name, general.grants) and general.grant_for(name) == grant

    return {pattern: each for pattern, each in grants.items() if not is_implied(exact_name(pattern), each)}
