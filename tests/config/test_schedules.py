"""Tests for the user-facing and stored forms of replication schedules."""

from __future__ import annotations

from datetime import datetime, time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pfspark.config import schedules
from pfspark.config.schedules import (
    ALWAYS,
    NEVER,
    WEEK,
    Schedule,
    format_schedule,
    format_slots,
    is_maintenance_due,
    parse_schedule,
    parse_slots,
)
from pfspark.errors import UsageError


@pytest.mark.parametrize(
    ("text", "slots"),
    [
        ("Always", ALWAYS),
        ("never", NEVER),
        ("Sun.11:30 PM-Mon.1:30 AM", ((1410, 1530),)),
        ("6.22:00-6.22:15", ((10_080 - 120, 10_080 - 105),)),
        ("Saturday.23:30-Sunday.01:30", ((0, 90), (WEEK - 30, WEEK))),
        ("Mon.8:07-Mon.9:14", ((1920, 1980),)),  # minutes round down
        ("Mon.8:00-Mon.9:00,Mon.9:00-Mon.10:00", ((1920, 2040),)),
        ("Mon.12:00 AM-Mon.12:30 PM", ((1440, 2190),)),
        ("Mon.9:00-Mon.8:45", ((0, 1965), (1980, WEEK))),  # the whole week except 15 minutes
        ("every 15m", ALWAYS),
        ("every 5 minutes", ALWAYS),
        ("Every hour", tuple((hour * 60, hour * 60 + 15) for hour in range(168))),
        ("every 7 days", ((0, 15),)),
    ],
)
def test_schedules(text: str, slots: Schedule) -> None:
    assert parse_schedule(text) == slots


def test_list_of_windows_is_one_schedule() -> None:
    assert parse_schedule(["Mon.8:00-Mon.9:00", "0.0:00-0.0:15"]) == ((0, 15), (1920, 1980))


@pytest.mark.parametrize(
    "bad",
    [
        *("", "sometimes", "Mon.8:00", "Mon.8:00-Mon.8:14", "Mon.25:00-Tue.1:00", "Mon.8:60-Tue.1:00"),
        *("Mon.0:00 AM-Tue.1:00", "7.1:00-0.1:00", "Mo.1:00-Mo.2:00", "Mon.8:00-Mon.9:00,"),
        *("every 0 minutes", "every 8 days", "every", 5, []),
    ],
)
def test_bad_schedules(bad: object) -> None:
    with pytest.raises(UsageError, match=r"Invalid value .*\. Use"):
        parse_schedule(bad)


def test_stored_form() -> None:
    texts = {"always": "0-10080", "never": "", "Sat.23:00-Sun.1:00": "0-60,10020-10080"}
    assert {text: format_slots(parse_schedule(text)) for text in texts} == texts


@pytest.mark.parametrize(
    "text",
    [
        *("Always", "Never", "every 20 minutes", "every 1 hour", "every 2 hours", "every 4 days", "every 1000 minutes"),
        *("Mon.8:00-Mon.9:00", "Sat.23:30-Sun.1:30", "Sat.22:00-Sun.0:00", "Sun.0:00-Sun.0:30", "every 7 days"),
        "Mon.8:00-Mon.9:00,Tue.8:00-Tue.9:15",
    ],
)
def test_canonical_text_round_trips(text: str) -> None:
    assert format_schedule(parse_schedule(text)) == text


@given(st.lists(st.tuples(st.integers(0, 671), st.integers(1, 672)), max_size=6))
def test_any_schedule_round_trips(spans: list[tuple[int, int]]) -> None:
    ranges = [(start * 15, min((start + length) * 15, WEEK)) for start, length in spans]
    schedule = schedules.merge_slots(ranges)
    assert parse_schedule(format_schedule(schedule)) == schedule
    assert parse_slots(format_slots(schedule)) == schedule


@given(st.integers(1, WEEK))
def test_interval_round_trips(step: int) -> None:
    schedule = parse_schedule(f"every {step} minutes")
    assert parse_schedule(format_schedule(schedule)) == schedule


def test_doctests() -> None:
    import doctest

    assert doctest.testmod(schedules).failed == 0


@pytest.mark.parametrize(
    ("since", "now", "due"),
    [
        ("05T01:45", "05T02:00", True), ("05T02:00", "05T02:15", False), ("05T01:45", "05T01:59", False),
        ("05T00:00", "05T06:00", True), ("05T02:30", "06T01:30", False), ("04T02:00", "05T01:00", False),
        ("01T03:00", "05T01:00", True),
    ],
)  # fmt: skip
def test_maintenance_is_due_in_first_round_at_or_after_its_time(since: str, now: str, due: bool) -> None:
    previous, current = (datetime.fromisoformat(f"2026-01-{each}:00+00:00") for each in (since, now))
    assert is_maintenance_due(time(2), previous, current) is due
