"""Parse the dates in mail. A date that can be read in two ways gives no result.

`email.utils` and `dateutil` are not used, because they guess: the first ignores `PM` and takes an unknown zone for UTC, and the
second fills in missing fields and reverses the sign of `GMT+0200`.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

# Earlier dates predate e-mail, and later ones approach the limit of pandas' nanosecond timestamps.
YEARS = range(1970, 2200)
_MONTHS = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november", "december",
)  # fmt: skip
_MAX_BYTES = 1000

_MONTH_NUMBERS = {name[:length]: number for number, name in enumerate(_MONTHS, 1) for length in (3, len(name))} | {"sept": 9}
# The names that RFC 5322 defines, and others that have only one offset. BST, IST, AST and MSK, for example, have several.
_ZONE_HOURS = {
    "z ut utc gmt wet": 0, "west cet met mez wat": 1, "cest mest mesz eet sast cat": 2, "eest eat": 3, "pkt": 5, "wib ict": 7,
    "hkt sgt awst": 8, "jst kst": 9, "acst": 9.5, "aest": 10, "acdt": 10.5, "aedt": 11, "nzst": 12, "nzdt": 13, "brst": -2,
    "brt": -3, "edt": -4, "est cdt": -5, "cst mdt": -6, "mst pdt": -7, "pst akdt": -8, "akst": -9, "hst": -10,
}  # fmt: skip
_ZONE_MINUTES = {name: int(60 * hours) for names, hours in _ZONE_HOURS.items() for name in names.split()}
_ZONE_MINUTES |= {f"{name} dst": _ZONE_MINUTES[name] + 60 for name in ("wet", "cet", "met", "eet")}
_OFFSET = re.compile(r"(?:([a-z]+) ?)?([+-])(\d\d?)(?::?([0-5]\d))?(?: (?![ap]m\b)[a-z][a-z /_.]*)?", re.A)
_MAX_OFFSET_MINUTES = 14 * 60

_REGULAR = re.compile(
    rb"\s*(?:[A-Z][a-z]{2}, +)?(\d\d?) ([A-Z][a-z]{2}) ([12]\d{3}) (\d\d):(\d\d):([0-5]\d) ([+-](?:0\d|1[0-3]))([0-5]\d)"
    rb"(?: \([^()]*\))?\s*"
)
_ASCTIME = re.compile(rb"\s*[A-Z][a-z]{2} ([A-Z][a-z]{2}) +(\d\d?) (\d\d):(\d\d):([0-5]\d) ([12]\d{3})\s*")
_REGULAR_MONTHS = {name[:3].title().encode(): number for number, name in enumerate(_MONTHS, 1)}

_COMMENT = re.compile(r"\(((?:[^()\\]|\\.)*)\)", re.S)
_WEEKDAY = r"(?:[^\d ]+ )??"  # in any language
_DAY = r"(?P<day>\d\d?)(?:st|nd|rd|th|\.)?"
_MONTH = rf"(?P<month>{'|'.join(_MONTH_NUMBERS)})\.?"
_YEAR = r"(?P<year>\d{2,4})"
_TIME = (
    r"(?P<hour>\d\d?)(?P<mark>[:.])(?P<minute>\d\d?)(?:(?P=mark)(?P<second>\d\d?)(?:\.\d+)?)?(?![\d:])"
    r"(?: ?(?P<half>[ap])\.?m\b\.?)?"
)
_TIME_AND_ZONE = rf"(?:t| at | ){_TIME}(?P<zone>.*)"
_FORMS = [
    re.compile(_WEEKDAY + form, re.A)
    for form in (
        rf"{_DAY}[ /-]?{_MONTH}[ /-]?{_YEAR}{_TIME_AND_ZONE}",
        rf"{_MONTH}[ -]{_DAY}[ -]{_YEAR}{_TIME_AND_ZONE}",
        rf"{_MONTH} {_DAY} {_TIME}(?P<zone>.*?) (?P<year>\d{{4}}|\d\d$)(?P<last_zone> .*)?",
        rf"{_DAY} {_MONTH} {_TIME}(?P<zone>.*?) (?P<year>\d{{4}})(?P<last_zone> .*)?",
        rf"(?P<year>\d{{4}})[./-](?P<month>\d\d?)[./-](?P<day>\d\d?){_TIME_AND_ZONE}",
        r"(?P<year>\d{4})(?P<month>\d\d)(?P<day>\d\d)t(?P<hour>\d\d)(?P<minute>\d\d)(?P<second>\d\d)(?P<zone>.*)",
        rf"(?P<day>\d\d?)\.(?P<month>\d\d?)\.(?P<year>\d{{4}}){_TIME_AND_ZONE}",
        rf"(?P<either>\d\d?)[/-](?P<other>\d\d?)[/-](?P<year>\d{{4}}){_TIME_AND_ZONE}",
    )
]


def parse_date(value: bytes) -> datetime | None:
    """Parse a date with a time of day into UTC. Return None if it is invalid, ambiguous or outside `YEARS`.

    A time without any zone is in UTC. The day of the week is not checked.

    >>> str(parse_date(b"Monday, March 2, 2009 4:05 PM CET")), parse_date(b"2 Mar 2009 16:05 IST")
    ('2009-03-02 15:05:00+00:00', None)
    """
    try:
        time = _parse_regular(value) or _parse_irregular(value)
    except (ValueError, OverflowError):  # a field is out of range
        return None
    return time if time and time.year in YEARS else None


def _without_comments(text: str) -> tuple[str, str]:
    """Return a header value without its comments, which can be nested, and the text of the first comment."""
    text += ")" * (text.count("(") - text.count(")"))  # some programs truncate the header
    first = _COMMENT.search(text)
    count = 1
    while count:
        text, count = _COMMENT.subn(" ", text)
    return text, first[1] if first else ""


def _parse_regular(value: bytes) -> datetime | None:
    """Parse the usual forms of a Date header and of an mbox envelope quickly."""
    if found := _REGULAR.fullmatch(value):
        day, month, year, hour, minute, second, zone_hours, zone_minutes = found.groups()
        offset = 60 * int(zone_hours) + int(zone_hours[:1] + zone_minutes)
    elif found := _ASCTIME.fullmatch(value):
        month, day, hour, minute, second, year = found.groups()
        offset = 0
    if not found or month not in _REGULAR_MONTHS:
        return None
    time = datetime(int(year), _REGULAR_MONTHS[month], int(day), int(hour), int(minute), int(second), 0, UTC)
    return time - timedelta(0, 60 * offset) if offset else time


def _parse_irregular(value: bytes) -> datetime | None:
    if len(value := value.strip()) > _MAX_BYTES:
        return None
    text, comment = _without_comments(value.decode("utf-8", "replace").lower().replace("\N{MINUS SIGN}", "-"))
    text = " ".join(text.replace(",", " ").replace('"', " ").split())
    found = next(filter(None, (form.fullmatch(text) for form in _FORMS)), None)
    if found is None:
        return None
    fields = {name: field for name, field in found.groupdict().items() if field}
    if "either" in fields:
        month, day = sorted((int(fields["either"]), int(fields["other"])))
        if month != day <= 12:
            return None
    else:
        month, day = _MONTH_NUMBERS.get(fields["month"]) or int(fields["month"]), int(fields["day"])
    year, hour, second = int(fields["year"]), int(fields["hour"]), int(fields.get("second", 0))
    if len(fields["year"]) < 4:  # RFC 5322, section 4.3
        year += 2000 if len(fields["year"]) == 2 and year < 50 else 1900
    if half := fields.get("half"):
        if (half == "a" and hour > 12) or (half == "p" and hour == 0):
            return None
        hour = hour if hour > 12 else hour % 12 + (12 if half == "p" else 0)
    # Some programs name the zone only in a comment, so a date with a comment is not known to lack one.
    offset = _zone_minutes((fields.get("zone", "") + fields.get("last_zone", "")).strip() or comment.strip() or "utc")
    if offset is None:
        return None
    time = datetime(year, month, day, hour, int(fields["minute"]), 59 if second == 60 else second, tzinfo=UTC)
    return time - timedelta(minutes=offset)


def _zone_minutes(zone: str) -> int | None:
    """Return the offset of a zone from UTC. A name after a numeric offset is only a remark."""
    found = _OFFSET.fullmatch(zone)
    if found is None:
        return _ZONE_MINUTES.get(zone)
    name, sign, hours, minutes = found.groups()
    if len(hours) == 1 and minutes not in (None, "00", "30", "45"):  # `+120` may count minutes
        return None
    offset = (60 * int(hours) + int(minutes or 0)) * (-1 if sign == "-" else 1)
    is_consistent = name in (None, "gmt", "ut", "utc") or _ZONE_MINUTES.get(name) == offset
    return offset if is_consistent and abs(offset) <= _MAX_OFFSET_MINUTES else None
