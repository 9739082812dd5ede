"""Report the tables that a call leaves out only because earlier calls had an `--exclude` or a `--table` that it omits.

A table's pass reports what an omitted direction or `--no-delete` keeps back.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from pfspark.config.table_patterns import exact_name, matches, pattern_for
from pfspark.query.syncs.sync_health import Call
from pfspark.sync.replicate.request import SchemaRequest


class Omissions(NamedTuple):
    """The tables that the limits leave out.

    Attributes:
        local: Those that have never replicated here.
        problems: The problem of each that this call would have covered, if no call has chosen to keep it local.
        unexamined: Those that an earlier exclusion matches, and about which this call says nothing.
    """

    local: set[str]
    problems: dict[str, str]
    unexamined: set[str]


def find_omissions(request: SchemaRequest, names: Collection[str], last: Call | None) -> Omissions:
    """Sort out the schema's `names` that the limits do not cover. `last` is the last recorded call."""
    permissions, choices, found = request.permissions, request.choices, Omissions(set(), {}, set())
    limits, chosen = permissions.limits, {*last.local} - last.problems.keys() if last else set()
    for name in (each for each in sorted(names) if not limits.covers(each)):
        patterns = [each for each in limits.exclude if matches(name, each)]
        is_local = name not in permissions.replicated and name not in limits.paused
        was_chosen = is_local and bool(patterns) and (name in chosen or any(map(exact_name, patterns)))
        is_meant = was_chosen or choices.excludes(name) or limits.spec.excludes(name) or name in permissions.unlisted
        if not is_meant and choices.selects(name):
            found.problems[name] = _problem(request, name, patterns)
        elif not is_meant and patterns:
            found.unexamined.add(name)
            is_local = is_local and last is not None and name in last.local  # a new entry would count as chosen
        if is_local:
            found.local.add(name)
    return found


def _problem(request: SchemaRequest, name: str, patterns: Collection[str]) -> str:
    """Return the problem of a table that these `patterns` exclude or, if there are none, that no call has selected."""
    keep = request.commands.repeat("--exclude", min(patterns, default=pattern_for(name)))
    remedies = [f"To replicate it, {request.commands_for(name).naming_table()}"]
    if not patterns:
        cause = "all earlier calls have had --table, and none has selected it"
        remedies.append(f"To replicate all tables, {request.commands.repeat('--table', '*')}")
    else:
        cause = f"an earlier call has had --exclude {min(patterns)}, which holds until a call lifts it"
        if exact_name(min(patterns)) is None:
            remedies.append(f"To lift it for all tables, {request.commands.repeat('--table', min(patterns))}")
    remedies.append(f"To leave it out, pass that option in every call. For one, {keep}")
    return request.problem(name, f"it was left out, because {cause}", ". ".join(remedies))
