"""Plan the changes to the declared schemas, and say what will start or stop leaving this site."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from pfspark.config.files.schemas import check_schema, format_settings
from pfspark.config.schema_specs import SchemaSpec, TableSpec, specs_of
from pfspark.errors import LakeError
from pfspark.lake.configuration.changes import Change, compared, kept
from pfspark.model.constants import PlanAction


@dataclass(frozen=True)
class Sites:
    """The stores in service: those that this lake runs, and the `others`."""

    local: Collection[str]
    others: Collection[str]

    def recipients(self, table: TableSpec) -> set[str]:
        """Return the other sites to which this one sends a table."""
        sends = any(table.lists(each) and table.has_writer(each) for each in self.local)
        return {*filter(table.lists, self.others)} if sends else set()


def plan_schemas(
    declared: Mapping[str, SchemaSpec], entry: Mapping[str, Any] | None, sites: Sites, *, prune: bool, nanos: int
) -> tuple[list[Change], dict[str, SchemaSpec]]:
    """Return the changes to the schemas of an organization's directory `entry`, and all its schemas after them.

    A setting that the file omits stays unless `prune` is set. `nanos` is the present time. A schema that is
    pruned keeps an empty declaration, whose revision supersedes the one that the other sites know.

    Raises:
        UsageError: If the resulting settings contradict each other.
    """
    try:
        existing = specs_of(entry)
    except LakeError:
        if not prune:
            raise
        existing = {}  # pruning replaces declarations that cannot be read
    changes, specs = list[Change](), {}
    for name in sorted({*existing, *declared}):
        before, wanted = existing.get(name, SchemaSpec()), declared.get(name, SchemaSpec())
        after = wanted if prune else _merged(before, wanted)
        check_schema(name, after)
        is_same = name in existing and after.has_settings_of(before)
        specs[name] = before if is_same else after.replacing(before, nanos)
        changes += _changes(name, before, after, declared.get(name), sites)
    return changes, specs


def _merged(before: SchemaSpec, declared: SchemaSpec) -> SchemaSpec:
    """Return a schema with the declared settings, and with its earlier ones where the file has none."""
    tables = {name: _overridden(before.tables.get(name, TableSpec()), each) for name, each in declared.tables.items()}
    return _overridden(before, declared).model_copy(update={"tables": before.tables | tables})


def _overridden[Spec: (SchemaSpec, TableSpec)](before: Spec, declared: Spec) -> Spec:
    return before.model_copy(update={name: value for name, value in declared if value is not None})


def _changes(name: str, before: SchemaSpec, after: SchemaSpec, declared: SchemaSpec | None, sites: Sites) -> Iterator[Change]:
    """Yield the entries of the plan for a schema, and then for each of its declared tables."""
    if declared or format_settings(before):
        # No table has an empty name, so that stands for the tables without settings of their own.
        effects = [*_recipient_effects(before.of(""), after.of(""), sites), *_exclusion_effects(before, after)]
        yield from _compare("schema", name, before if before.revision else None, after, declared, effects)
    for table in sorted({*before.tables, *after.tables}):
        old, new = before.of(table), after.of(table)
        effects = [*_recipient_effects(old, new, sites), *(_column_effects(old, new) if sites.recipients(new) else ())]
        effects = ["it is excluded"] if after.excludes(table) else effects
        own = declared.tables.get(table) if declared else None
        yield from _compare("table", f"{name}.{table}", before.tables.get(table), after.tables.get(table), own, effects)


def _compare[Spec: (SchemaSpec, TableSpec)](
    kind: str, name: str, old: Spec | None, new: Spec | None, declared: Spec | None, effects: list[str]
) -> Iterator[Change]:
    """Yield the entry for a schema or a table, and one for the settings that stay although the file omits them."""
    before, after, in_file = (format_settings(each) if each else {} for each in (old, new, declared))
    says = "; ".join(effects) or None
    if declared:
        yield replace(compared(kind, name, before, after, is_new=old is None), says=says)
    elif new is None or before != after:
        yield Change(PlanAction.REMOVE, kind, name, before, says=says)
    omitted = {setting: value for setting, value in after.items() if setting not in in_file}
    if omitted or (new and not declared and before == after):
        yield kept(kind, name, omitted)


def _recipient_effects(before: TableSpec, after: TableSpec, sites: Sites) -> Iterator[str]:
    old, new = sites.recipients(before), sites.recipients(after)
    if added := sorted(new - old):
        yield f"rows start going to {', '.join(added)}"
    if removed := sorted(old - new):
        yield f"no rows go to {', '.join(removed)}, which can still read those in this lake"
    if any(map(before.lists, sites.local)) and not any(map(after.lists, sites.local)):
        yield "this site gets no rows"


def _column_effects(before: TableSpec, after: TableSpec) -> Iterator[str]:
    if before.columns == after.columns:
        return
    if after.columns is None:
        yield "all columns start leaving this site"
    elif before.columns is None:
        yield "no other columns leave this site"
    else:
        if added := [each for each in after.columns if each not in before.columns]:
            yield f"these columns start leaving this site: {', '.join(added)}"
        if removed := [each for each in before.columns if each not in after.columns]:
            yield f"these columns stop leaving this site: {', '.join(removed)}"


def _exclusion_effects(before: SchemaSpec, after: SchemaSpec) -> Iterator[str]:
    old, new = {*(before.exclude or ())}, {*(after.exclude or ())}
    if added := sorted(new - old):
        yield f"tables that match {', '.join(added)} stay at their sites, and leave all lakes"
    if removed := sorted(old - new):
        yield f"tables that match {', '.join(removed)} start leaving this site"
    if included := sorted({*(after.include or ())} - {*(before.include or ())}):
        yield f"new tables that match {', '.join(included)} leave this site without being named"
