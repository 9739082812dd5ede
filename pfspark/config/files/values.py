"""Parsers for the values in scenario files.

Each takes a TOML value. If it is invalid, the parser raises a UsageError that states the actual and the expected value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Any

from pfspark import cntext
from pfspark.config.schedules import parse_schedule
from pfspark.errors import CnSetError, ProfileError, ScenarioError, UsageError
from pfspark.model.constants import BIGINT_LIMIT, HIERARCHY, MAX_FOLDER_DEPTH, MAX_TIME, PRIORITIES
from pfspark.model.paths import MAX_NAME_LENGTH, slash_path
from pfspark.model.units import CENTURY, did_you_mean, invalid_value, parse_duration, parse_time, short_repr, unknown_name

RESERVED_CNS = 2**32
"""The headroom that an initial CNSet must leave below the maximum change number, because numbers never wrap around."""
RESERVED_INCARNATIONS = 2**20
"""The headroom that an initial CNSet must leave below the maximum incarnation, because each restore adds one."""


@contextmanager
def error_context(location: str) -> Iterator[None]:
    """Prefix the message of any UsageError raised in the block with `location`."""
    try:
        yield
    except UsageError as error:
        raise UsageError(f"{location}: {error}") from None


@contextmanager
def errors_of_file(file: str) -> Iterator[None]:
    """Report an invalid value or profile in the block as a ScenarioError that names `file`."""
    try:
        yield
    except (UsageError, ProfileError) as error:
        raise ScenarioError(f"{file}: {error}") from None


def non_blank(value: object) -> str:
    """Validate a UTF-8 string that is not empty or blank."""
    if isinstance(value, str) and not value.strip():
        raise invalid_value(value, "a non-empty string")
    return _string(value)


def _string(value: object) -> str:
    """Validate a non-empty UTF-8 string, which may consist of white space."""
    if not isinstance(value, str) or not value:
        raise invalid_value(value, "a non-empty string")
    try:
        value.encode()
    except UnicodeEncodeError:  # undecodable command-line bytes arrive as lone surrogates
        raise invalid_value(value, "valid UTF-8 text") from None
    return value


def organization(name: str) -> str:
    """Validate an organization name."""
    with error_context("organization"):
        return non_blank(name)


def number(minimum: int, maximum: int = BIGINT_LIMIT - 1) -> Callable[[object], int]:
    """Return a parser for an integer from `minimum` to `maximum`, inclusive."""

    def read_number(value: object) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
            raise invalid_value(value, f"an integer from {minimum} to {maximum:,}")
        return value

    return read_number


def fraction(value: object) -> float:
    """Validate a number from 0 to 1."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= 1:
        raise invalid_value(value, "a fraction from 0 to 1, such as 0.2")
    return float(value)


def offset(value: object) -> timedelta:
    """Parse a clock offset. A leading minus means that the clock is behind."""
    is_behind = isinstance(value, str) and value.startswith("-")
    magnitude = parse_duration(str(value)[1:] if is_behind else value)
    if magnitude > CENTURY:
        raise invalid_value(value, f"a clock offset of at most {CENTURY.days}d")
    return -magnitude if is_behind else magnitude


_BASIC_TIME = re.compile(r"[0-9]{8}(T.*)?", re.ASCII)
"""A timestamp in the ISO 8601 basic format (without hyphens), which must not be parsed as a duration."""


def time_from(start: datetime) -> Callable[[object], datetime]:
    """Return a parser for a timestamp or an offset from `start`."""

    def read_time(value: object) -> datetime:
        if isinstance(value, str) and "-" not in value and not _BASIC_TIME.fullmatch(value):
            offset = parse_duration(value)
            if offset > MAX_TIME - start:
                raise invalid_value(value, f"an offset that ends before the year {MAX_TIME.year + 1}")
            return start + offset
        try:
            return parse_time(value)
        except UsageError as error:
            raise UsageError(f"{error} You can also use an offset from the start, such as 15m or 6h.") from None

    return read_time


def one_of(kind: str, choices: Sequence[str]) -> Callable[[object], str]:
    """Return a parser that accepts only `choices`. `kind` names the value in error messages."""

    def read_name(value: object) -> str:
        if value not in choices:
            raise unknown_name(kind, value, choices, expected=", ".join(choices))
        return str(value)

    return read_name


def list_of(parse_item: Callable[[Any], str]) -> Callable[[object], tuple[str, ...]]:
    """Return a parser for a non-empty list, which keeps the order, drops duplicates and also accepts a single value."""

    def read_list(value: object) -> tuple[str, ...]:
        listed = value if isinstance(value, list) else [value]
        if not listed:
            raise UsageError("The list is empty. Specify at least one value.")
        return tuple(dict.fromkeys(parse_item(each) for each in listed))

    return read_list


def version(value: object) -> str:
    """Validate an Exchange version, such as 5.5 or 2007, and return it as text."""
    text = str(value)
    if isinstance(value, bool) or not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text):
        raise invalid_value(value, "a version such as 5.5, 2000, 2003 or 2007")
    return text


def schedule(value: Any) -> str:
    """Validate a schedule and return it as one string."""
    parse_schedule(value)
    return value if isinstance(value, str) else ",".join(value)


def true_only(value: object) -> bool:
    """Validate a flag whose only allowed value is true."""
    if value is not True:
        raise invalid_value(value, "true")
    return True


def priority(value: object) -> str:
    """Validate a replication priority."""
    if value not in PRIORITIES:
        raise invalid_value(value, f"one of {', '.join(PRIORITIES)}")
    return str(value)


def cnset(stores: Sequence[str]) -> Callable[[object], cntext.CnSet]:
    """Return a parser for an initial CNSet whose origins belong to `stores`."""

    def read_cnset(value: object) -> cntext.CnSet:
        if not isinstance(value, str):
            raise invalid_value(value, "a CNSet such as PFS1:1-10,PFS2:1-20")
        try:
            cnset = cntext.parse(value)
        except CnSetError as error:
            raise UsageError(str(error)) from None
        for origin, ranges in cnset.items():
            store, incarnation = cntext.split_label(origin)
            one_of("store", stores)(store)
            if ranges[-1][1] > cntext.MAX_CN - RESERVED_CNS or incarnation > cntext.MAX_LIFE - RESERVED_INCARNATIONS:
                max_cn, max_incarnation = cntext.MAX_CN - RESERVED_CNS, cntext.MAX_LIFE - RESERVED_INCARNATIONS
                bounds = f"numbers up to {max_cn:,} and incarnations up to {max_incarnation:,}"
                raise UsageError(f"CNSet {short_repr(value)} leaves too few change numbers for {store}. Use {bounds}.")
        return cnset

    return read_cnset


def path_segment(value: object) -> str:
    """Validate a single folder name."""
    name = _string(value)
    if "/" in name or len(name) > MAX_NAME_LENGTH or any(ord(char) < 32 or 127 <= ord(char) < 160 for char in name):
        hint = ". Write a slash as %2F, as in 24%2F7" if "/" in name else ""
        raise invalid_value(
            value, f"a folder name without / or control characters, at most {MAX_NAME_LENGTH} characters long{hint}"
        )
    return name


def path(value: object) -> str:
    """Validate an absolute folder path and return it without a trailing slash."""
    path = slash_path(non_blank(value))
    parts = path.rstrip("/").split("/")
    if parts[0] or len(parts) < 2:
        raise invalid_value(value, "a path such as /Sales or /Sales/North")
    if len(parts) - 1 > MAX_FOLDER_DEPTH:
        raise UsageError(f"The path is {len(parts) - 1} levels deep. Use at most {MAX_FOLDER_DEPTH}.")
    return "/".join(["", *map(path_segment, parts[1:])])


def expect_parent(path: str, folders: Collection[str]) -> None:
    """Raise UsageError unless the path is top-level or its parent is in `folders`."""
    parent = path.rpartition("/")[0]
    if parent and parent not in folders:
        suggestion = did_you_mean(parent, [each for each in folders if each != path])
        raise UsageError(f'folders."{path}": Unknown parent folder {parent!r}. Declare it too.{suggestion}')


def folder_or_hierarchy(value: object) -> str:
    """Parse a folder reference or the ID of the hierarchy."""
    return HIERARCHY if value == HIERARCHY else folder_ref(value)


def folder_ref(value: object) -> str:
    """Parse a folder path, the root path or a folder ID."""
    name = slash_path(non_blank(value))
    return "/" if name.strip("/") == "" else name if cntext.is_number(name) else path(name)
