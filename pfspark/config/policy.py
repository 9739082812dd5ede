"""Replication options and profiles. Durations are `timedelta` values and sizes are in bytes.

Profile values are defined only in `conf/*.toml`. An organization selects a profile and overrides individual options. An invalid
value raises a UsageError that states the option, the actual value and the expected value.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterable, Mapping
from datetime import time, timedelta
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import Field, PlainSerializer

from pfspark.config.validation import ConfigModel, parsed_by
from pfspark.errors import ProfileError, UsageError
from pfspark.model.units import (
    did_you_mean,
    invalid_value,
    parse_clock,
    parse_size,
    parse_wait,
    show_duration,
    show_size,
    unknown_name,
)

NONE_VALUES = ("none", "off")
DEFAULT_ORG = "main"
"""The default organization name."""
DEFAULT_PROFILE = "exchange_2007"
"""The profile of an organization that does not specify one."""
HOSTS_PROFILE = "modern"
"""The default for a new organization with hosts, whose new sites would otherwise wait twelve hours for their data."""

_DOUBLING = re.compile(r"(\w+) doubling to (\w+)")


# --- options ----------------------------------------------------------------------------------------------------------


def positive_duration(text: object) -> timedelta:
    """Parse a duration that is greater than zero."""
    duration = parse_wait(text)
    if not duration:
        raise invalid_value(str(text), "a duration greater than zero")
    return duration


def _parse_size_limit(text: object) -> int:
    size = parse_size(text)
    if not 1024 <= size <= 2_147_482_624:  # Exchange's range for ReplicationMessageSize
        raise invalid_value(text, "a size from 1KB to 2097151KB")
    return size


def _parse_timeouts(values: object) -> tuple[timedelta, ...]:
    if isinstance(values, str):
        values = values.split()
    if not isinstance(values, list | tuple) or len(values) != 3:
        raise invalid_value(values, 'three durations (first request, first retry, later retries), such as ["6h", "12h", "24h"]')
    return tuple(positive_duration(value) for value in values)


def _parse_times_of_day(values: object) -> tuple[time, ...]:
    if values in NONE_VALUES:
        return ()
    return tuple(sorted({parse_clock(each) for each in (values.split(",") if isinstance(values, str) else _parse_list(values))}))


def _parse_backoff(text: object) -> tuple[timedelta, timedelta] | None:
    if text in NONE_VALUES:
        return None
    match = _DOUBLING.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        raise invalid_value(text, "off, or an initial and a maximum delay such as '1h doubling to 1d'")
    first, longest = positive_duration(match[1]), positive_duration(match[2])
    if first > longest:
        raise invalid_value(text, "an initial delay no longer than the maximum")
    return first, longest


def _parse_list(values: object) -> list[Any]:
    if not isinstance(values, list | tuple):
        raise invalid_value(values, "a list")
    return list(values)


def _parse_count(value: object) -> int | None:
    if value in NONE_VALUES:
        return None
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= 1000:  # Exchange's range
        raise invalid_value(value, "a number from 1 to 1000, or none")
    return value


def _parse_conflict(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or value not in (0, 1, 2):  # PidTagResolveMethod
        raise invalid_value(value, "0, 1 or 2")
    return value


def parse_age_limit(text: object) -> timedelta | None:
    """Parse an age limit. `none` and `off` give None."""
    return None if text in NONE_VALUES else positive_duration(text)


Duration = Annotated[timedelta, parsed_by(positive_duration), PlainSerializer(show_duration)]
Wait = Annotated[timedelta, parsed_by(parse_wait), PlainSerializer(show_duration)]
Age = Annotated[
    timedelta | None, parsed_by(parse_age_limit), PlainSerializer(lambda limit: show_duration(limit) if limit else "none")
]
Timeouts = Annotated[
    tuple[timedelta, timedelta, timedelta],
    parsed_by(_parse_timeouts),
    PlainSerializer(lambda value: [show_duration(each) for each in value]),
]
Size = Annotated[int, parsed_by(_parse_size_limit), PlainSerializer(show_size)]
Count = Annotated[int | None, parsed_by(_parse_count), PlainSerializer(lambda count: "none" if count is None else count)]
TimeOfDay = Annotated[time, parsed_by(parse_clock), PlainSerializer(lambda clock: f"{clock:%H:%M}")]
TimesOfDay = Annotated[
    tuple[time, ...],
    parsed_by(_parse_times_of_day),
    PlainSerializer(lambda clocks: ",".join(f"{each:%H:%M}" for each in clocks) or "none"),
]
Backoff = Annotated[
    tuple[timedelta, timedelta] | None,
    parsed_by(_parse_backoff),
    PlainSerializer(lambda waits: f"{show_duration(waits[0])} doubling to {show_duration(waits[1])}" if waits else "off"),
]
Conflict = Annotated[int, parsed_by(_parse_conflict)]
Responders = Literal["all", "three", "three_and_oldest"]


class Options(ConfigModel):
    """All options of an organization, named as in profile files and in a scenario's `[policy]` table."""

    source_order: Literal["five_keys", "six_groups"] = Field(description="Ranking of backfill sources")
    partial_sources: Literal["cover", "last_group_then_cover"] = Field(
        description="How backfill uses sources that have only some of the missing changes"
    )
    preferred_source: bool = Field(description="Whether a store can be a preferred backfill source (R99)")
    backfill_timeouts_local: Timeouts = Field(
        description="Backfill timeouts (first request, first retry, later retries) when a source is in the same site (R91)"
    )
    backfill_timeouts_remote: Timeouts = Field(description="Backfill timeouts when all sources are in other sites (R91)")
    delete_pending_timeout: Wait = Field(description="Initial backfill timeout when a delete-pending replica has the changes")
    catch_up: Literal["after_timeout", "at_once"] = Field(
        description="When a replica requests the changes that it lacks because it is new or restored, or a host is unreachable"
    )
    responders_list_change: Responders = Field(
        description="Stores that must answer a status request after a replica list change or first start (R130, R131)"
    )
    responders_restore: Responders = Field(
        description="Stores that must answer a status request after a restore or at startup (R132-R134)"
    )
    answer_when: Literal["has_more", "always"] = Field(description="When a store answers a status request (R135)")
    status_after: Duration = Field(description="Delay between the last change and an unsolicited status message (R136)")
    status_clock: TimesOfDay = Field(description="Times of day for unsolicited status messages, or none for any time (R137)")
    status_again: Backoff = Field(
        description="Initial and maximum delay between repeated status messages while a peer appears to be missing changes"
    )
    startup_status: Literal["off", "seeming_gaps", "all"] = Field(
        description="Status requests that a store sends when it restarts (R133, R134)"
    )
    relay_status: bool = Field(description="Whether status includes the reported state of other replicas")
    removal_rule: Literal["one_holds_all", "union_holds_all"] = Field(
        description="Condition for removing a delete-pending replica"
    )
    hierarchy_merge: Literal["object", "property"] = Field(
        description="Whether hierarchy conflicts are resolved per folder (object) or per property"
    )
    folders_per_hierarchy_message: Count = Field(
        description="Maximum folders per hierarchy message, or none to limit by size only"
    )
    interval: Duration = Field(description="Time between a store's replication cycles (R43)")
    size_limit: Size = Field(description="Size limit of a replication message (R53)")
    conflict: Conflict = Field(
        description="Conflict handling: 0 keeps losing versions and notifies, 1 discards them, 2 keeps them silently"
    )
    age_limit: Age = Field(description="Age at which items expire, unless the folder sets its own limit")
    deleted_item_retention: Wait = Field(description="Retention period for the bodies of deleted items and earlier versions")
    edit_memory: Duration = Field(description="Period during which a resubmitted edit is detected as a duplicate")
    maintenance_at: TimeOfDay = Field(description="Time of nightly maintenance, in UTC")


class Policy(Options):
    """The effective options of an organization: those of its profile, with overrides applied."""

    profile: str
    """The profile that the values come from."""
    source_orders: Mapping[str, tuple[str, ...]] = Field(repr=False)
    """Every available ranking of backfill sources, by name. See `source_keys` for the format."""
    choices: Mapping[str, tuple[Any, ...]] = Field(repr=False)
    """The allowed values of the options that this profile restricts."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Policy) and self._values() == other._values()

    def __hash__(self) -> int:
        return hash(self._values())

    def texts(self) -> dict[str, Any]:
        """Return the options in the JSON-serializable form that `override` accepts."""
        return self.model_dump(include=set(OPTIONS))

    def _values(self) -> tuple[Any, ...]:
        return self.profile, *(getattr(self, name) for name in OPTIONS)

    @property
    def source_keys(self) -> tuple[str, ...]:
        """The criteria that rank backfill sources, highest priority first (R98-R102, R108-R113).

        Each row consists of conditions and a sort key, such as `since_2000 same_site longest_ago`. Sources that meet all
        conditions rank first, in ascending order of the key; the next row ranks the others. A row without conditions sorts all
        sources.
        """
        rows = self.source_orders[self.source_order]
        return rows if self.preferred_source else tuple(row for row in rows if row != "not_preferred")

    def columns(self) -> dict[str, Any]:
        """Return the policy as columns of the `clock` DataFrame, through which the rules read an organization's settings.

        Durations are in seconds, and times of day in seconds since midnight.
        """
        return {
            "interval_s": _seconds(self.interval),
            "size_limit": self.size_limit,
            "folders_per_hierarchy_message": self.folders_per_hierarchy_message,
            "relay_status": self.relay_status,
            "hierarchy_merge": self.hierarchy_merge,
            "source_keys": list(self.source_keys),
            "full_match_first": self.partial_sources == "last_group_then_cover",
            "backfill_local_s": [_seconds(each) for each in self.backfill_timeouts_local],
            "backfill_remote_s": [_seconds(each) for each in self.backfill_timeouts_remote],
            "delete_pending_timeout_s": _seconds(self.delete_pending_timeout),
            "catch_up": self.catch_up,
            "answer_when": self.answer_when,
            "responders_list_change": self.responders_list_change,
            "responders_restore": self.responders_restore,
            "status_after_s": _seconds(self.status_after),
            "status_clock_s": [_second_of_day(each) for each in self.status_clock],
            "status_again_s": [_seconds(each) for each in self.status_again or ()],
            "removal_rule": self.removal_rule,
            "maintenance_s": _second_of_day(self.maintenance_at),
            "age_limit_s": self.age_limit and _seconds(self.age_limit),
        }


OPTIONS = {name: str(field.description) for name, field in Options.model_fields.items()}
"""The description of each option, by name."""

GROUPS = {group: tuple(name for name in OPTIONS if name.startswith(f"{group}_")) for group in ("backfill_timeouts", "responders")}
"""Options that can be set together: `backfill_timeouts = { local = […], remote = […] }`, `responders = "all"`."""


def override(policy: Policy, options: Mapping[str, Any]) -> Policy:
    """Return a copy of the policy with `options` replaced. An unknown name or invalid value raises UsageError.

    >>> override(load_profile("exchange_2007", Path("conf")), {"responders": "all"}).responders_restore
    'all'
    """
    return _build_policy({**dict(policy), **policy.texts()}, options)


def differences(policy: Policy, profile: Policy) -> dict[str, Any]:
    """Return the options that differ from the profile, in the JSON-serializable form that `override` accepts."""
    return {name: text for name, text in policy.texts().items() if getattr(policy, name) != getattr(profile, name)}


def differences_text(policy: Policy, profile: Policy) -> str:
    """Return `differences` as JSON text for the `options` column of the `organizations` table."""
    return json.dumps(differences(policy, profile), sort_keys=True)


def _build_policy(base: Mapping[str, Any], options: Mapping[str, Any]) -> Policy:
    """Build and validate a policy from base values and the options that override them."""
    overrides = dict(expand_groups(options))
    for name in overrides:
        if name not in OPTIONS:
            raise unknown_name("option", name, [*OPTIONS, *GROUPS])
    try:
        policy = Policy.read({**base, **overrides})
    except UsageError as error:
        raise UsageError(f"option {error}") from None
    for name, value in overrides.items():
        allowed = policy.choices.get(name)
        if allowed and getattr(policy, name) not in allowed:
            raise UsageError(f"option {name}: {invalid_value(value, ' or '.join(map(str, allowed)) + ' in this profile')}")
    return policy


def text_of(value: Any) -> str:
    """Format an option value from `differences` as text that can be parsed back.

    >>> text_of(["6h", "12h", "24h"]), text_of(True)
    ('6h 12h 24h', 'true')
    """
    match value:
        case bool():
            return str(value).lower()
        case list():
            return " ".join(value)
    return str(value)


def expand_groups(options: Mapping[str, Any]) -> Iterable[tuple[str, Any]]:
    """Yield option names and values, with groups expanded. An individual option overrides its group, in any order.

    >>> dict(expand_groups({"responders_restore": "three", "responders": "all"}))
    {'responders_list_change': 'all', 'responders_restore': 'three'}
    """
    groups = [name for name in options if name in GROUPS]
    for group in groups:
        setting = options[group]
        parts = {f"{group}_{part}": each for part, each in setting.items()} if isinstance(setting, Mapping) else None
        yield from (dict.fromkeys(GROUPS[group], setting) if parts is None else parts).items()
    yield from ((name, value) for name, value in options.items() if name not in groups)


# --- profiles ---------------------------------------------------------------------------------------------------------

CONDITIONS = ("since_2000", "before_2000", "same_site", "affinity", "no_affinity")
SORT_KEYS = ("unavailable", "not_preferred", "cost", "delay", "older_version", "fewer", "longest_ago", "store")


def profile_names(folder: Path) -> list[str]:
    """Return the sorted names of the profiles in a configuration directory, which has one file for each."""
    return sorted(path.stem for path in folder.glob("*.toml"))


def load_profile(name: str, folder: Path) -> Policy:
    """Load the policy from `folder/name.toml`, which must set every option.

    A source order that one profile file defines is available to all profiles.

    Raises:
        UsageError: If the profile name is unknown.
        ProfileError: If a profile file is invalid.
    """
    names = profile_names(folder)
    if name not in names:
        raise unknown_name("profile", name, names, expected=", ".join(names) or f"the names of profile files in {folder}")
    files = {each: _read_toml(folder / f"{each}.toml") for each in names}
    orders = {
        order: _source_order_rows(rows, f"{each}.toml: source order {order}")
        for each, table in files.items()
        for order, rows in table.pop("source_orders", {}).items()
    }
    choices = {option: tuple(_parse_list(values)) for option, values in files[name].pop("choices", {}).items()}
    options = dict(expand_groups(files[name]))
    if missing := [option for option in OPTIONS if option not in options]:
        raise ProfileError(f"{name}.toml: Missing option {missing[0]!r}. A profile must set every option.")
    try:
        policy = _build_policy({"profile": name, "source_orders": orders, "choices": choices}, options)
    except UsageError as error:
        raise ProfileError(f"{name}.toml: {error}") from None
    if policy.source_order not in orders:
        raise ProfileError(f"{name}.toml: Undefined source order {policy.source_order}. Define it in a profile in {folder}.")
    return policy


def _read_toml(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(path.read_text("utf-8"))
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ProfileError(f"{path.name}: Invalid TOML: {error}.") from None


def _source_order_rows(rows: object, location: str) -> tuple[str, ...]:
    for row in _parse_list(rows):
        *conditions, key = row.split()
        for term, valid in [*((each, CONDITIONS) for each in conditions), (key, SORT_KEYS)]:
            if term not in valid:
                raise ProfileError(
                    f"{location}: Unknown term {term!r}. Valid values: {', '.join(valid)}.{did_you_mean(term, valid)}"
                )
    return tuple(_parse_list(rows))


def _seconds(duration: timedelta) -> int:
    return int(duration.total_seconds())


def _second_of_day(clock: time) -> int:
    return clock.hour * 3600 + clock.minute * 60 + clock.second
