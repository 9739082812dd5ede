"""Convert folder and store properties between their user-facing and stored forms."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Any

from pfspark.config.schedules import ALWAYS, Schedule, format_schedule, format_slots, parse_schedule, parse_slots
from pfspark.model.units import show_duration, show_size

DEFAULT_SITE = "default"
"""The site of a store that does not specify one."""
STORE_DEFAULTS: Mapping[str, Any] = {
    "version": "2007",
    "preferred": False,
    "interval_s": None,
    "size_limit": None,
    "schedule": None,
}
"""Default store settings other than the site. None means the policy's value or, for `schedule`, always."""

TEXT_PROPERTIES = ("description", "note", "permissions")
"""The free-text folder properties, which are stored verbatim (R16, R17, R18)."""


def encode_properties(values: Mapping[str, Any]) -> dict[str, str]:
    """Encode properties as a change stores them: schedules as slots, durations in seconds, other values as text."""
    encoded = {}
    for name, value in values.items():
        if name == "schedule":
            encoded[name] = format_slots(parse_schedule(value))
        elif hasattr(value, "total_seconds"):
            encoded[name] = str(int(value.total_seconds()))
        else:
            encoded[name] = "none" if value is None else str(value)
    return encoded


def format_property(name: str, stored: str) -> str | int:
    """Format a stored folder, store or link property for users. An unparsable value is returned unchanged.

    >>> format_property("age_limit", "2592000"), format_property("schedule", "0-10080"), format_property("conflict", "2")
    ('30d', 'Always', 2)
    """
    with suppress(ValueError, OverflowError):  # an external writer may have stored any text
        match name:
            case "schedule":
                return format_schedule(parse_slots(stored))
            case "size_limit":
                return show_size(int(stored))
            case "age_limit" | "deleted_item_retention" | "erase_within" | "interval" | "delay":
                return "none" if stored == "none" else show_duration(timedelta(seconds=int(stored)))
            case "conflict":
                return int(stored)
    return stored


def encode_schedule(schedule: str | Schedule | None) -> str | None:
    """Encode a store's schedule as `opens-closes,...` in minutes of the week. None means always; empty means never."""
    parsed = parse_schedule(schedule) if isinstance(schedule, str) else schedule
    if parsed is None or parsed == ALWAYS:
        return None
    return format_slots(parsed)
