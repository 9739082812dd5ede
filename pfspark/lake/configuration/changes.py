"""The entries of a plan, each of which compares one object of an organization with its declaration."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from pfspark.model.constants import PlanAction

Row = Mapping[str, Any]


@dataclass(frozen=True)
class Change:
    """A planned change to an object, such as a store, a folder or a schema, with values in configuration syntax."""

    what: PlanAction
    of: str
    name: str
    before: Mapping[str, Any] = field(default_factory=dict)
    after: Mapping[str, Any] = field(default_factory=dict)
    says: str | None = None
    """Why an object is kept, what a retired store or host may still have, or what starts or stops leaving this site."""
    defaults: frozenset[str] = frozenset()
    """The settings of a new object that the declaration omits."""


def compared(object_type: str, name: str, before: Row, after: Row, *, is_new: bool) -> Change:
    """Compare the settings of an object. An update lists only the settings that differ."""
    if is_new:
        return Change(PlanAction.ADD, object_type, name, {}, after)
    if before == after:
        return Change(PlanAction.SAME, object_type, name, before, after)
    names = [each for each in {**before, **after} if before.get(each) != after.get(each)]
    old_values, new_values = ({each: settings[each] for each in names if each in settings} for settings in (before, after))
    return Change(
        PlanAction.CHANGE if new_values or object_type != "option" else PlanAction.REMOVE,
        object_type,
        name,
        old_values,
        new_values,
    )


def with_defaults(change: Change, declared: Iterable[str]) -> Change:
    """Record which settings of a new object are not among the `declared` ones."""
    return replace(change, defaults=frozenset(change.after).difference(declared)) if change.what == PlanAction.ADD else change


def kept(object_type: str, name: str, settings: Row, reason: str | None = None) -> Change:
    """Return the entry of a plan for an object that stays as it is, by default because only pruning would remove it."""
    return Change(PlanAction.STAYS, object_type, name, settings, settings, reason or "not in the file; use --prune to remove it")
