"""List the replicated tables under the names that their users know, and find one by such a name."""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from pfspark.config.schema_specs import TableSpec
from pfspark.errors import UsageError
from pfspark.model.command_lines import run
from pfspark.model.constants import MIN_TIME
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import did_you_mean
from pfspark.query.syncs import sync_health, table_status
from pfspark.query.syncs.call_limits import Grant
from pfspark.query.syncs.sync_health import Health, Problem, plain_name
from pfspark.replication.state import ReplicationState
from pfspark.storage.snapshot import Snapshot

LOCAL = "local"
"""Stands in the `limits` of a table that the site's calls leave out."""
_FACTS = ("rows", "lag_s", "conflicts", "last_pass", "verified_at")
_STOPPING = (Problem.STOPPED, Problem.BLOCKED)
"""The problems of a schema that affect all its tables."""


def records(snapshot: Snapshot, state: ReplicationState, org: str) -> list[JsonRecord]:
    """Return a `table_status` record for each table of an organization's syncs, sorted by name."""
    syncs = sync_health.read(snapshot, org=org)
    by_id = {each.id: each for each in syncs}
    statuses = {each["sync"]: each for each in table_status.records(snapshot, state, org)}
    unpassed = defaultdict[tuple[str, str], list[JsonRecord]](list)
    for schema in syncs:
        for name, problem in (*_without_a_pass(schema, statuses.get(schema.id, {})), *_overdue_erasures(schema)):
            unpassed[schema.id, name].append(problem)
    tables = [each for each in syncs if each.table and not each.table.is_dropped and each.id in statuses]
    names, found = Counter(map(name_of, tables)), []
    for health in tables:
        assert health.table is not None
        status, own = statuses[health.id], unpassed.pop((health.parent or "", _last_part(plain_name(health.target))), [])
        of_schema = [each for each in statuses.get(health.parent, {}).get("problems", ()) if each["problem"] in _STOPPING]
        name = name_of(health) if names[name_of(health)] == 1 else plain_name(health.target)
        facts = {each: status.get(each) for each in _FACTS} | health.table.model_dump(include={"key", "local_columns"})
        facts["limits"] = _options_in_force(health, by_id.get(health.parent or ""))
        facts |= _declared(by_id.get(health.parent or ""), _last_part(plain_name(health.target)))
        found.append(_record(health, name, [*own, *status["problems"], *of_schema]) | facts)
    local = {(each.id, name) for each in syncs if each.call for name in each.call.local}
    for schema_id, name in unpassed.keys() | local:
        record = _record(by_id[schema_id], _name_in(by_id[schema_id], name), unpassed[schema_id, name])
        record |= _declared(by_id[schema_id], name)
        found.append(record | {"limits": [LOCAL]} if (schema_id, name) in local else record)
    return sorted(found, key=lambda each: (each["table"], each["store"]))


def name_of(health: Health) -> str:
    """Return the name of a table as its user has written it, or else its full name."""
    return (health.table and health.table.name) or plain_name(health.target)


def grant_of(table: Health, schema: Health | None) -> Grant:
    """Return what a call for a table's schema may do with it if it has no options."""
    return schema.limits.grant_for(_last_part(plain_name(table.target))) if schema and schema.limits else Grant()


def _options_in_force(table: Health, schema: Health | None) -> list[str]:
    """Return the options of earlier calls that still restrict a table which has replicated."""
    name = _last_part(plain_name(table.target))
    is_paused = schema is not None and schema.limits is not None and name in schema.limits.paused
    return [*([f"--exclude {name}"] if is_paused else []), *grant_of(table, schema).options]


def find(snapshot: Snapshot, syncs: Sequence[Health], table: str) -> Health:
    """Return the sync of the table that has this name or path, or else of the only one whose name ends with it.

    Raises:
        UsageError: If no table or several tables match.
    """
    latest = {(each.org, each.store, each.target): each for each in sorted(syncs, key=lambda each: each.row_at or MIN_TIME)}
    tables = [each for each in latest.values() if each.table and not each.table.is_dropped]
    wanted = plain_name(table.replace("delta.`", "`delta`.`", 1)).rstrip("/")
    exact = [each for each in tables if wanted == name_of(each) or plain_name(each.target) in (wanted, os.path.realpath(wanted))]
    matches = exact or [each for each in tables if _ends_with(plain_name(each.target), wanted)]
    if len(matches) == 1:
        return matches[0]
    if matches:
        names = ", ".join(sorted({plain_name(each.target) for each in matches}))
        remedy = "Name the organization with --org" if len({each.org for each in matches}) > 1 else "Use the full name"
        raise UsageError(f"Several replicated tables match {table!r}: {names}. {remedy}.")
    hint = did_you_mean(wanted, [name for each in tables for name in (name_of(each), _last_part(plain_name(each.target)))])
    raise UsageError(
        f"No replicated table is named {table!r}.{hint} To list them, {run('tables', '--lake', snapshot.tables.where)}."
    )


def _record(health: Health, name: str, problems: list[JsonRecord]) -> JsonRecord:
    """Return the record of a table about which nothing is known but its problems."""
    named = {"kind": "table_status", "org": health.org, "store": health.store, "table": name}
    return named | dict.fromkeys(("key", *_FACTS)) | {"limits": [], "local_columns": [], "problems": problems}


def _declared(schema: Health | None, table: str) -> JsonRecord:
    """Return the sites and the writers of a table, as the file had declared them at the last call for its schema."""
    spec = schema.limits.spec.of(table) if schema and schema.limits else TableSpec()
    return spec.model_dump(mode="json", include={"sites", "writers"})


def _without_a_pass(schema: Health, status: JsonRecord) -> Iterator[tuple[str, JsonRecord]]:
    """Yield the name and the problem of each table that the last call of `replicate` has kept from its pass.

    Such a table may have no health of its own, so its problem is recorded with the schema, whose `status` has the time.
    """
    undated = {"problem": str(Problem.SKIPPED), "since": None, "age_s": None}
    skipped = next((each for each in status.get("problems", ()) if each["problem"] == Problem.SKIPPED), undated)
    for name, text in schema.call.problems.items() if schema.call else ():
        yield name, skipped | {"count": 1, "says": f"{Problem.SKIPPED}: {_without_name(text, schema, name)}"}


def _overdue_erasures(schema: Health) -> Iterator[tuple[str, JsonRecord]]:
    """Yield the name and the problem of each table whose erasure is overdue. The schema may exclude it."""
    for name, each in schema.sweeps.overdue.items() if schema.sweeps and not schema.table else ():
        yield name, sync_health.problem_record(Problem.OVERDUE, 1, each.since, _without_name(each.problem, schema, name))


def _without_name(problem: str, schema: Health, table: str) -> str:
    """Return a stored problem without the name with which it begins, because the record has a column for that."""
    return problem.removeprefix(f"Table {_name_in(schema, table)}: ")


def _name_in(schema: Health, table: str) -> str:
    """Return the name of a table within a schema, as the user would write it."""
    prefix = (schema.call and schema.call.name) or plain_name(schema.target)
    return f"{prefix.rstrip('/')}{'/' if '/' in schema.target else '.'}{table}"


def _last_part(name: str) -> str:
    return name.rpartition("/" if "/" in name else ".")[2].lower()


def _ends_with(name: str, end: str) -> bool:
    return f"{'/' if '/' in name else '.'}{name}".lower().endswith(f"{'/' if '/' in name else '.'}{end}".lower())
