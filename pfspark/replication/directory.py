"""The directory of a lake: the organizations, stores and links that administrators configure, and their policies."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import reduce
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from pfspark import cntext
from pfspark.config.policy import Policy, load_profile, override
from pfspark.config.resources import conf_folder
from pfspark.config.schedules import is_maintenance_due
from pfspark.errors import UsageError
from pfspark.model.constants import BIGINT_LIMIT, MAX_DURATION_S, MAX_TIME, MIN_TIME, SCHEDULE_PATTERN
from pfspark.model.keys import STORE_KEY
from pfspark.replication.hosts.topology import hosts_of
from pfspark.spark.data.arrow_keys import TablesByName
from pfspark.storage.snapshot import Snapshot

DIRECTORY = {"organizations": ("org",), "stores": STORE_KEY, "links": ("org", "from_site", "to_site")}
"""The key columns of each directory table. The latest row of a key is its current entry."""


def directory(snapshot: Snapshot, names: Iterable[str] = DIRECTORY) -> dict[str, pa.Table]:
    """Return the current directory entries by table name, excluding removed links."""
    link_exists = pc.field("cost").is_valid() | pc.field("delay_s").is_valid()
    return {name: rows.filter(link_exists) if name == "links" else rows for name, rows in latest(snapshot, names).items()}


def latest(snapshot: Snapshot, names: Iterable[str]) -> dict[str, pa.Table]:
    """Return the current entries of the named tables. The directory is configuration, and the driver holds all of it."""
    return {name: latest_per_key(rows, DIRECTORY[name]) for name, rows in snapshot.collect(names).items()}


def latest_per_key(rows: pa.Table, key: Sequence[str]) -> pa.Table:
    """Return the latest row of each key. Ties go to the row whose values sort last, with nulls after all others.

    Rows with an incomplete key are ignored. So are rows dated outside the supported years, which could never be corrected.
    """
    dated = _null_unsupported_times(rows, "at")
    complete = dated.filter(reduce(pc.and_, [pc.is_valid(dated[name]) for name in ("at", *key)]))
    ordered = complete.sort_by([(name, "ascending") for name in ("at", *rows.column_names)])
    last_positions = {tuple(row.values()): position for position, row in enumerate(ordered.select(list(key)).to_pylist())}
    current = ordered.take(pa.array(sorted(last_positions.values()), pa.int64()))
    if "retired" in current.column_names:
        current = current.set_column(current.column_names.index("retired"), "retired", pc.fill_null(current["retired"], False))
    return _null_unsupported_times(current, "start") if "start" in current.column_names else current


def _null_unsupported_times(rows: pa.Table, column: str) -> pa.Table:
    """Replace times outside the supported years with null."""
    times = rows[column].combine_chunks()
    valid = pc.and_(
        pc.greater_equal(times, pa.scalar(MIN_TIME, times.type)), pc.less_equal(times, pa.scalar(MAX_TIME, times.type))
    )
    return rows.set_column(rows.column_names.index(column), column, pc.if_else(valid, times, pa.scalar(None, times.type)))


def changed_organizations(before: TablesByName, after: TablesByName) -> dict[str, set[str]]:
    """Return the organizations with added, changed or removed entries, each with its stores that are no longer retired."""
    changed = {dict(row)["org"] for name in DIRECTORY for row in {*_hashable_rows(before[name])} ^ {*_hashable_rows(after[name])}}
    reactivated = _retired_stores(before["stores"]) - _retired_stores(after["stores"])
    return {org: {store for store_org, store in reactivated if store_org == org} for org in changed}


def _retired_stores(stores: pa.Table) -> set[tuple[str, str]]:
    return {(row["org"], row["store"]) for row in stores.filter(stores["retired"]).to_pylist()}


def _hashable_rows(rows: pa.Table) -> Iterator[tuple[tuple[str, Any], ...]]:
    return (tuple(row.items()) for row in rows.to_pylist())


def object_merge_organizations(organizations: pa.Table) -> pa.Table:
    """Return the organizations (`org`) whose `hierarchy_merge` policy is `object`, skipping those with an invalid policy."""
    names = []
    for row in organizations.to_pylist():
        with suppress(UsageError):
            if policy_of(row).hierarchy_merge == "object":
                names.append(row["org"])
    return pa.table({"org": pa.array(names, pa.string())})


def policy_of(row: Mapping[str, Any]) -> Policy:
    """Return the policy that a row of `organizations` specifies.

    Raises:
        UsageError: If the profile, options or start time are invalid.
    """
    try:
        if row["start"] is None:
            raise UsageError(f"The start time is missing or outside the years {MIN_TIME:%Y} to {MAX_TIME:%Y}.")
        options = json.loads(row["options"] or "{}")
        if not isinstance(options, dict):
            raise UsageError(f"Options {row['options'][:80]!r} are not a JSON object.")
        return override(load_profile(row["profile"] or "", conf_folder()), options)
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise _config_error(row, f"Options {row['options'][:80]!r} are not valid JSON: {error}.") from None
    except UsageError as error:
        raise _config_error(row, str(error)) from None


def _config_error(row: Mapping[str, Any], reason: str, method: str = "organization") -> UsageError:
    sentence = reason if reason.endswith((".", "?")) else f"{reason}."
    return UsageError(f"Organization {row['org']!r} cannot run. {sentence} Correct the configuration with Lake.{method}().")


class OrganizationConfig(NamedTuple):
    """An organization's directory entry and the policy that it specifies."""

    row: Mapping[str, Any]
    policy: Policy


def policies_of(
    organizations: pa.Table, stores: pa.Table, links: pa.Table
) -> tuple[dict[str, OrganizationConfig], dict[str, str]]:
    """Return the configuration of each valid organization, and the error message of each invalid one.

    External writers can put invalid rows into the directory. Such a row affects only its own organization.
    """
    policies: dict[str, OrganizationConfig] = {}
    errors: dict[Any, str] = {}
    for row in organizations.to_pylist():
        try:
            policies[row["org"]] = OrganizationConfig(row, policy_of(row))
        except UsageError as error:
            errors[row["org"]] = str(error)
        try:
            if row.get("host") or row.get("hosts"):
                hosts_of(row, stores.to_pylist())
        except UsageError as error:
            errors.setdefault(row["org"], str(_config_error(row, str(error), "apply")))
    for name, table in (("stores", stores), ("links", links)):
        for row in table.to_pylist():
            for problem in entry_errors(name, row):
                errors.setdefault(row["org"], str(_config_error(row, problem, name.removesuffix("s"))))
    return {org: config for org, config in policies.items() if org not in errors}, errors


def clock_columns(row: Mapping[str, Any], policy: Policy, now: datetime, last_round_at: datetime | None = None) -> dict[str, Any]:
    """Return an organization's `clock` columns, except `org`, for a round at `now`.

    `row` is its directory entry and `last_round_at` is the time of its previous round. Skipped idle rounds are treated as if they
    had run.
    """
    since = max(row["start"], now - policy.interval, last_round_at or row["start"])
    night = is_maintenance_due(policy.maintenance_at, since, now)
    return {"now": now, "start": row["start"], "suspended": bool(row["suspended"]), "night": night, **policy.columns()}


def entry_errors(name: str, row: Mapping[str, Any]) -> Iterator[str]:
    """Yield an error message for each invalid column of a `stores` or `links` row."""
    entry = " to ".join(str(row[key]) for key in DIRECTORY[name][1:])
    for column, expected in _invalid_store_columns(row) if name == "stores" else _invalid_link_columns(row):
        yield f"The {name.removesuffix('s')} {entry!r} has invalid {column} {row[column]!r}. Use {expected}."


def _invalid_store_columns(row: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each invalid column of a store, with a description of its valid values."""
    if not cntext.is_store_name(row["store"]):
        yield "store", "up to 64 letters, digits, dots, underscores or hyphens, starting with a letter or digit"
    if row["site"] is None:
        yield "site", "a site name"
    if row["interval_s"] is not None and not 0 < row["interval_s"] <= MAX_DURATION_S:
        yield "interval_s", f"1 to {MAX_DURATION_S} seconds, or null"
    if row["size_limit"] is not None and not 0 <= row["size_limit"] < BIGINT_LIMIT:
        yield "size_limit", "a non-negative number of bytes, or null"
    if row["schedule"] is not None and not re.fullmatch(
        SCHEDULE_PATTERN.removeprefix(r"\A").removesuffix(r"\z"), row["schedule"]
    ):
        yield "schedule", "comma-separated start-end ranges in minutes of the week, or null"


def _invalid_link_columns(row: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each invalid column of a link, with a description of its valid values."""
    if row["cost"] is None or not -BIGINT_LIMIT < row["cost"] < BIGINT_LIMIT:
        yield "cost", "an integer"
    if row["delay_s"] is None or not 0 <= row["delay_s"] <= MAX_DURATION_S:
        yield "delay_s", f"0 to {MAX_DURATION_S} seconds"
