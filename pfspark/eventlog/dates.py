"""Parse the timestamps of Windows locales and infer the order of day and month."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime

DATE = r"\d{1,4}[-/.] ?\d{1,2}[-/.] ?\d{1,4}\.?"
TIMESTAMP = (
    rf"(?P<date>{DATE})(?:T|,?\s+)(?P<hour>\d\d?)[:.](?P<minute>\d\d)(?:[:.](?P<second>\d\d)(?:[.,](?P<fraction>\d{{1,9}}))?)?"
    r"(?:\s*(?P<half>[AP])\.? ?M\b\.?)?(?: ?(?:Z|UTC|(?P<offset>[-+]\d\d:?\d\d))\b)?"
)
_TIMESTAMP = re.compile(TIMESTAMP, re.IGNORECASE)
_ORDER_NAMES = {True: "day/month/year", False: "month/day/year"}
_CENTURY_PIVOT = 70


def add_proof(proofs: dict[bool, str], text: str) -> None:
    """Record the first timestamp that can only be day-first (key True) and the first that can only be month-first."""
    if match := _TIMESTAMP.fullmatch(text):
        first, second, _ = _date_parts(match["date"])
        if min(first, second) <= 12 < max(first, second) <= 31:
            proofs.setdefault(first > second, text)


@dataclass
class DateParser:
    """Parses timestamps in one date order, with dates such as `2009-03-24`, `24.03.2009`, `24/03/2009` or `3/24/09`.

    If the order is unknown, an ambiguous date is taken as month first with slashes, and as day first with dots or hyphens.
    `notice` records the first assumption that mattered.
    """

    day_first: bool | None
    notice: str = ""

    def parse(self, text: str) -> datetime | None:
        """Return the time in UTC, or None if the text is not a timestamp. An impossible date or time is a ValueError."""
        match = _TIMESTAMP.fullmatch(text)
        if match is None:
            return None
        order, year, month, day = self._date(match["date"])
        hour, half = int(match["hour"]), (match["half"] or "").upper()
        try:
            if half:
                if hour > (23 if half == "P" else 12):  # some logs have 14:16 PM
                    raise ValueError(f"hour {hour} {half}M")
                hour = hour % 12 + 12 * (half == "P")
            microsecond = int((match["fraction"] or "").ljust(6, "0")[:6])
            zone = datetime.strptime(match["offset"], "%z").tzinfo if match["offset"] else UTC
            return datetime(
                year, month, day, hour, int(match["minute"]), int(match["second"] or 0), microsecond, zone
            ).astimezone(UTC)
        except (ValueError, OverflowError) as error:
            raise ValueError(f"Invalid value {text!r}. Use {order} and a time of day, or set --date-order: {error}") from None

    def _date(self, text: str) -> tuple[str, int, int, int]:
        first, second, last = _date_parts(text)
        if text[:3].isdigit():
            return "year-month-day", first, second, last
        day_first = self.day_first
        if day_first is None:
            day_first = "/" not in text or first > 12
            if first != second and not self.notice:
                self.notice = (
                    f"Dates such as {text} are ambiguous; assumed {_ORDER_NAMES[day_first]}. "
                    "Set --date-order dmy or --date-order mdy to choose."
                )
        if last < 100:
            last += 2000 if last < _CENTURY_PIVOT else 1900
        month, day = (second, first) if day_first else (first, second)
        return _ORDER_NAMES[day_first], last, month, day


def _date_parts(text: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d+", text)]
