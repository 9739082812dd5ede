"""Parse, format and combine change number sets (CNSets) without Spark.

A set is a dictionary from origin label to sorted, merged, inclusive ranges. Origins without ranges are omitted, so equal
sets are equal dictionaries.

>>> missing = subtract(parse("PFS1:1-17,PFS2:1-28"), parse("PFS1:1-11, 17; PFS2:1-20"))  # R95
>>> missing
{'PFS1': ((12, 16),), 'PFS2': ((21, 28),)}
>>> show(missing)
'PFS1:12-16,PFS2:21-28'
"""

from __future__ import annotations

import difflib
import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from operator import itemgetter

from pfspark.errors import CnSetError, PfsparkError, UsageError

__all__ = [
    "CnSet", "Ranges", "canonical", "contains", "intersect", "is_number", "is_store_name", "label", "label_key", "meets",
    "parse", "parse_log", "show", "size", "split_label", "subtract", "union",
]  # fmt: skip

Ranges = tuple[tuple[int, int], ...]
CnSet = dict[str, Ranges]

MAX_CN = 2**63 - 1  # a signed 64-bit column
MAX_LIFE = 2**31 - 1  # a signed 32-bit column

STORE_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
_STORE = re.compile(STORE_NAME)
_LABEL = re.compile(rf"({STORE_NAME})(?:~([1-9][0-9]{{0,9}}))?")
_NUMBER = re.compile(rf"({_LABEL.pattern}):([1-9][0-9]{{0,18}})")
_FOLDER_ID = re.compile(r"FID[0-9A-Fa-f]+-[0-9A-Fa-f]+", re.IGNORECASE)
_RANGE = re.compile(r"\s*([0-9]+)\s*(?:-\s*([0-9]+)\s*)?")
_LOG_PAIR = re.compile(r"([0-9A-Fa-f]+)-([0-9A-Fa-f]+),([0-9A-Fa-f]+)-([0-9A-Fa-f]+)")

EXPECT_LABEL = "an origin such as PFS1 or PFS1~2 followed by ':'"
EXPECT_RANGE = "a number or a range such as 17 or 1-11"
EXPECT_PAIR = "a pair of hex ids such as 12-1B67,12-1B69, or {0} alone for the empty set"
EXCERPT = 60  # characters of the text shown above the caret


# --- labels -----------------------------------------------------------------------------------------------------------


def is_store_name(name: str) -> bool:
    """Check a store name.

    Args:
        name: Name to check.

    Returns:
        True for up to 64 letters, digits, `.`, `_` and `-`, starting with a letter or digit.
    """
    return _STORE.fullmatch(name) is not None


def is_number(text: str) -> bool:
    """Check the syntax of a change number, item ID or folder ID.

    Args:
        text: Text to parse.

    Returns:
        True if the text is valid.

    >>> is_number("PFS1~2:7"), is_number("PFS1:07"), is_number("/PFS1:7")
    (True, False, False)
    """
    match = _NUMBER.fullmatch(text)
    return match is not None and (match[3] is None or 1 < int(match[3]) <= MAX_LIFE) and int(match[4]) <= MAX_CN


def label(store: str, incarnation: int) -> str:
    """Build an origin label.

    Args:
        store: Store name.
        incarnation: Incarnation, starting at 1.

    Returns:
        The store name, followed by `~N` from the second incarnation on.

    >>> label("PFS1", 2)
    'PFS1~2'
    """
    return store if incarnation == 1 else f"{store}~{incarnation}"


def split_label(text: str) -> tuple[str, int]:
    """Parse an origin label.

    Args:
        text: Text to parse.

    Returns:
        The store name and incarnation.

    Raises:
        CnSetError: If the label is invalid.

    >>> split_label("PFS1~2"), split_label("PFS1")
    (('PFS1', 2), ('PFS1', 1))
    """
    match = _LABEL.fullmatch(text)
    if match is None or (match[2] and not 1 < int(match[2]) <= MAX_LIFE):
        raise _syntax_error(text, 0, text, "an origin such as PFS1, or PFS1~2 for its second incarnation")
    return match[1], int(match[2] or 1)


def label_key(text: str) -> tuple[bytes, int]:
    """Build a sort key that orders labels as `PFS1`, `PFS1~2`, `PFS1~10`, `PFS2`.

    Args:
        text: Text to parse.

    Returns:
        The store name as bytes and the incarnation.

    Raises:
        CnSetError: If the label is invalid.
    """
    store, incarnation = split_label(text)
    return store.encode(), incarnation


# --- text -------------------------------------------------------------------------------------------------------------


def parse(text: str) -> CnSet:
    """Parse a CNSet such as `PFS1:1-11:17,PFS2:1-20`, or `PFS1:1-11, 17` as in the Exchange documentation (R38).

    Ranges follow `:` or `,`, and origins are separated by `,` or `;`. Whitespace around tokens, order and overlap are
    ignored. Origins may have a folder ID prefix (`FID1-123:PFS1:211`, R32), which must be the same throughout.

    Args:
        text: Text to parse.

    Returns:
        The canonical set. Empty text gives the empty set.

    Raises:
        CnSetError: If the text is invalid. The message gives the column.

    >>> parse("FID1-123:PFS1:1-11, 17")
    {'PFS1': ((1, 11), (17, 17))}
    """
    by_origin: dict[str, list[tuple[int, int]]] = {}
    if not text.strip():
        return {}
    current: list[tuple[int, int]] | None = None
    folder = ""
    offset = 0
    for chunk in re.split("[,;]", text):
        parts = chunk.split(":")
        first = 0
        if len(parts) > 2 and _FOLDER_ID.fullmatch(parts[0].strip()) and not _RANGE.fullmatch(parts[1]):
            if folder and parts[0].strip() != folder:
                raise _syntax_error(text, offset, parts[0], f"folder {folder} throughout the set")
            folder = parts[0].strip()
            offset += len(parts[0]) + 1
            first = 1
        if len(parts) > first + 1:
            current = by_origin.setdefault(_parse_label(text, offset, parts[first]), [])
            offset += len(parts[first]) + 1
            first += 1
        if current is None:
            raise _syntax_error(text, offset, parts[first], EXPECT_LABEL)
        for part in parts[first:]:
            current.append(_parse_range(text, offset, part))
            offset += len(part) + 1
    return _canonical_set(by_origin)


def parse_log(text: str, origins: Mapping[str | int, str]) -> CnSet:
    """Parse a CNSet from an Exchange event log.

    Args:
        text: Space-separated hexadecimal pairs `replid-low,replid-high`, or `{0}` for the empty set.
        origins: Origin labels by REPLID (an integer or hexadecimal string). The mapping differs between servers.

    Returns:
        The canonical set.

    Raises:
        CnSetError: If the text is invalid or a REPLID is not in `origins`.

    >>> parse_log("12-1B67,12-1B67 12-1B69,12-1B6B", {"12": "PFS1"})
    {'PFS1': ((7015, 7015), (7017, 7019))}
    """
    labels = {key if isinstance(key, int) else int(key, 16): split_label(name) and name for key, name in origins.items()}
    by_origin: dict[str, list[tuple[int, int]]] = {}
    if text.strip() in ("", "{0}"):
        return {}
    for token in re.finditer(r"\S+", text):
        pair = _LOG_PAIR.fullmatch(token[0])
        if pair is None:
            raise _syntax_error(text, token.start(), token[0], EXPECT_PAIR)
        replid, low, other, high = (int(digits, 16) for digits in pair.groups())
        if other != replid:
            raise _syntax_error(text, token.start() + pair.start(3), pair[3], f"the same REPLID {pair[1]} in both halves")
        if replid not in labels:
            listed = ", ".join(f"{each:X}" for each in sorted(labels)) or "none"
            raise _syntax_error(text, token.start(), pair[1], f"a REPLID from the origin mapping ({listed})")
        if not 1 <= low <= high <= MAX_CN:
            raise _syntax_error(text, token.start(), token[0], "numbers from 1 to 2^63-1, the lower one first")
        by_origin.setdefault(labels[replid], []).append((low, high))
    return _canonical_set(by_origin)


def show(cnset: Mapping[str, Iterable[tuple[int, int]]]) -> str:
    """Format a set as canonical text.

    Args:
        cnset: Ranges by origin label.

    Returns:
        Merged ranges ordered by store, incarnation and number. The empty set gives an empty string.

    Raises:
        CnSetError: If an origin label is invalid.

    >>> show({"PFS2": ((1, 20),), "PFS1": ((17, 17), (1, 5), (4, 11))})
    'PFS1:1-11:17,PFS2:1-20'
    """
    return ",".join(
        origin + "".join(f":{low}" if low == high else f":{low}-{high}" for low, high in ranges)
        for origin, ranges in _canonical_set(cnset).items()
    )


def _parse_label(text: str, offset: int, part: str) -> str:
    """Parse `part` as a replica label. It starts at `offset` in `text`, which only an error reports."""
    try:
        name = part.strip()
        split_label(name)
    except CnSetError:
        raise _syntax_error(text, offset, part, EXPECT_LABEL) from None
    return name


def _parse_range(text: str, offset: int, part: str) -> tuple[int, int]:
    match = _RANGE.fullmatch(part)
    if match is None:
        raise _syntax_error(text, offset, part, EXPECT_RANGE)
    first, last = match[1], match[2] or match[1]
    if len(first) > 19 or len(last) > 19:  # more digits than 2^63-1
        raise _syntax_error(text, offset, part, "numbers from 1 to 2^63-1")
    low, high = int(first), int(last)
    if not (1 <= low <= MAX_CN and 1 <= high <= MAX_CN):
        raise _syntax_error(text, offset, part, "numbers from 1 to 2^63-1")
    if low > high:
        raise _syntax_error(text, offset, part, f"the lower number first, {high}-{low}")
    return low, high


def _syntax_error(text: str, offset: int, fragment: str, expected: str) -> CnSetError:
    """Build an error that gives the column, the unexpected and expected text, and an excerpt with a caret."""
    offset += len(fragment) - len(fragment.lstrip()) if fragment.strip() else 0
    start = max(0, offset - EXCERPT // 2)
    excerpt = "".join(char if char.isprintable() else " " for char in text[start : start + EXCERPT])
    prefix, suffix = "…" * (start > 0), "…" * (start + EXCERPT < len(text))
    token = fragment.strip()
    unexpected = repr(token if len(token) <= EXCERPT // 2 else token[: EXCERPT // 2] + "…") if token else "empty value"
    return CnSetError(
        f"Invalid CNSet at column {offset + 1}: unexpected {unexpected}. Use {expected}.\n"
        f"    {prefix}{excerpt}{suffix}\n    {' ' * (offset - start + len(prefix))}^"
    )


# --- algebra ----------------------------------------------------------------------------------------------------------


def canonical(ranges: Iterable[tuple[int, int]]) -> Ranges:
    """Sort ranges and merge those that overlap or touch.

    Args:
        ranges: Inclusive `(low, high)` pairs.

    Returns:
        The canonical ranges.

    >>> canonical([(20, 29), (1, 19), (40, 41)])
    ((1, 29), (40, 41))
    """
    merged: list[tuple[int, int]] = []
    for low, high in sorted(ranges):
        if merged and low <= merged[-1][1] + 1:
            if high > merged[-1][1]:
                merged[-1] = merged[-1][0], high
        else:
            merged.append((low, high))
    return tuple(merged)


def union(one: CnSet, other: CnSet) -> CnSet:
    """Compute the union of two sets.

    Args:
        one: First set.
        other: Second set.

    Returns:
        The numbers in either set.
    """
    return _canonical_set({origin: one.get(origin, ()) + other.get(origin, ()) for origin in one | other})


def subtract(one: CnSet, other: CnSet) -> CnSet:
    """Subtract one set from another.

    Args:
        one: First set.
        other: Second set.

    Returns:
        The numbers in `one` but not in `other`.

    >>> show(subtract(parse("A:21-57"), parse("A:23-24")))
    'A:21-22:25-57'
    """
    return _canonical_set({origin: _subtract_ranges(ranges, other.get(origin, ())) for origin, ranges in one.items()})


def intersect(one: CnSet, other: CnSet) -> CnSet:
    """Compute the intersection of two sets.

    Args:
        one: First set.
        other: Second set.

    Returns:
        The numbers in both sets.
    """
    return subtract(one, subtract(one, other))


def meets(one: CnSet, label: str, low: int, high: int) -> bool:
    """Test whether a set overlaps a range.

    Args:
        one: Set to search.
        label: Origin of the range.
        low: First number of the range.
        high: Last number of the range.

    Returns:
        True if the set contains any number in the range.

    >>> meets(parse("A:1-3:7"), "A", 4, 6), meets(parse("A:1-3:7"), "A", 4, 7)
    (False, True)
    """
    ranges = one.get(label, ())
    before = bisect_right(ranges, high, key=itemgetter(0))
    return before > 0 and ranges[before - 1][1] >= low


def contains(one: CnSet, other: CnSet) -> bool:
    """Test whether one set contains another.

    Args:
        one: First set.
        other: Second set.

    Returns:
        True if every number in `other` is in `one`.

    >>> contains(parse("A:21-57"), parse("A:20-25"))
    False
    """
    return not subtract(other, one)


def size(cnset: CnSet) -> int:
    """Count the change numbers in a set.

    Args:
        cnset: Ranges by origin label.

    Returns:
        The total over all origins.
    """
    return sum(high - low + 1 for ranges in cnset.values() for low, high in ranges)


def _canonical_set(by_origin: Mapping[str, Iterable[tuple[int, int]]]) -> CnSet:
    return {origin: ranges for origin in sorted(by_origin, key=label_key) if (ranges := canonical(by_origin[origin]))}


def _subtract_ranges(ranges: Ranges, removed: Ranges) -> Iterator[tuple[int, int]]:
    """Subtract canonical ranges from canonical ranges in a single pass."""
    first_removed = 0
    for low, high in ranges:
        while first_removed < len(removed) and removed[first_removed][1] < low:
            first_removed += 1
        cursor = first_removed
        while cursor < len(removed) and removed[cursor][0] <= high:
            if low < removed[cursor][0]:
                yield low, removed[cursor][0] - 1
            low = removed[cursor][1] + 1
            cursor += 1
        first_removed = max(first_removed, cursor - 1)
        if low <= high:
            yield low, high


# --- `pfspark set` ----------------------------------------------------------------------------------------------------

_OPERATIONS = {"union": union, "subtract": subtract, "intersect": intersect}


def run_set(operation: str, a: str, b: str) -> str:
    """Return the output of `pfspark set OPERATION A B`.

    `contains` gives `true` if B is a subset of A, otherwise `false`. Raise UsageError for an unknown operation and CnSetError for
    an invalid set.

    >>> run_set("subtract", "PFS1:1-17,PFS2:1-28", "PFS1:1-11:17,PFS2:1-20")
    'PFS1:12-16,PFS2:21-28'
    """
    if operation == "contains":
        return "true" if contains(parse(a), parse(b)) else "false"
    if operation not in _OPERATIONS:
        nearest = difflib.get_close_matches(operation, [*_OPERATIONS, "contains"], 1)
        hint = f" Did you mean {nearest[0]!r}?" if nearest else ""
        raise UsageError(f"Unknown set operation {operation!r}.{hint} Use union, subtract, intersect or contains.")
    return show(_OPERATIONS[operation](parse(a), parse(b)))


def run_lines(lines: Iterable[str]) -> Iterator[str]:
    """Yield the output of `pfspark set -`: a result for each line `OPERATION<TAB>A<TAB>B`, or `error: …` if it is invalid.

    Callers can distinguish errors from results, because in a set the colon is always followed by a number.
    """
    for line in lines:
        fields = line.rstrip("\r\n").split("\t")
        try:
            if len(fields) != 3:
                raise UsageError(f"Invalid number of columns: {len(fields)}. Use OPERATION<TAB>A<TAB>B.")
            yield run_set(*fields)
        except PfsparkError as error:
            yield "error: " + str(error).splitlines()[0]
