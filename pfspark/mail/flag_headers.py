"""Read the flags and keywords that mail programs keep in the headers of a message."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from pfspark.mail.mime import header_text

FORWARDED = "$Forwarded"
"""The IMAP keyword for a flag that several formats have."""

_HEADERS = frozenset(
    b"status x-status x-keywords x-label x-mozilla-status x-mozilla-keys x-gmail-labels x-gm-labels x-evolution x-unsent".split()
)
# Ticket systems use `Status` and `X-Status` for content, so only flag letters count.
_LETTERS = re.compile(r"(?!DONE|SENT)[ROUNADFTS$]{0,6}")
_STATUS = {"R": "seen"}
_X_STATUS = {"A": "answered", "F": "flagged", "T": "draft"}
_MOZILLA = re.compile(r"[0-9a-fA-F]{1,8}")
_MOZILLA_BITS = {0x1: "seen", 0x2: "answered", 0x4: "flagged"}
_MOZILLA_FORWARDED = 0x1000
_EVOLUTION = re.compile(r"[0-9a-fA-F]+-([0-9a-fA-F]{1,8})\b")
_EVOLUTION_BITS = {0x1: "answered", 0x4: "draft", 0x8: "flagged", 0x10: "seen"}
_COMMA_SEPARATED = re.compile(r'\s*(?:"((?:[^"\\]|\\.|"")*+)"\s*(?=,|\Z)|([^,]+))')
_SPACE_SEPARATED = re.compile(r'"((?:[^"\\]|\\.)*+)"|(\S+)')
_ESCAPE = re.compile(r'\\([\\"])|"(")')
_TAKEOUT_FLAGS = {"Opened": "seen", "Starred": "flagged", "Draft": "draft", "Drafts": "draft"}
_TAKEOUT_FOLDERS = frozenset(("Inbox", "Sent", "Archived", "Important", "Spam", "Trash", *_TAKEOUT_FLAGS))
_SYSTEM_FLAGS = {"\\seen": "seen", "\\answered": "answered", "\\flagged": "flagged", "\\starred": "flagged", "\\draft": "draft"}


def header_flags(headers: Mapping[bytes, bytes]) -> tuple[frozenset[str], tuple[str, ...]]:
    """Return the flags and keywords of a message, given the first value of each header by lower-case name."""
    if _HEADERS.isdisjoint(headers):
        return frozenset(), ()
    values = {name.decode(): header_text(headers[name]) or "" for name in _HEADERS.intersection(headers)}
    listed = values.get("x-keywords", "")  # IMAP servers separate with spaces, and OfflineIMAP with commas
    labels = _split(_COMMA_SEPARATED, values.get("x-gmail-labels"))
    keywords = [
        *_split(_COMMA_SEPARATED if "," in listed else _SPACE_SEPARATED, listed),
        *_split(_COMMA_SEPARATED, values.get("x-label")),
        *_split(_SPACE_SEPARATED, values.get("x-gm-labels")),
        *values.get("x-mozilla-keys", "").split(),
        *(label for label in labels if label not in _TAKEOUT_FLAGS and label != "Unread"),
    ]
    # A client does not update the headers that a server or another client left, so only the likely last writer counts.
    if mozilla := _MOZILLA.fullmatch(values.get("x-mozilla-status", "")):
        flags = flags_of_bits(bits := int(mozilla[0], 16), _MOZILLA_BITS)
        keywords += [FORWARDED] if bits & _MOZILLA_FORWARDED else []
    elif evolution := _EVOLUTION.match(values.get("x-evolution", "")):
        flags = flags_of_bits(int(evolution[1], 16), _EVOLUTION_BITS)
    elif labels:
        flags = _takeout_flags(labels)
    else:
        flags = _flags_of_letters(values.get("status", ""), _STATUS) | _flags_of_letters(values.get("x-status", ""), _X_STATUS)
    flags |= {_SYSTEM_FLAGS[name.lower()] for name in keywords if name.lower() in _SYSTEM_FLAGS}
    if values.get("x-unsent") == "1":
        flags |= {"draft"}
    return flags, distinct(name for name in keywords if name.lower() not in _SYSTEM_FLAGS)


def flags_of_bits(bits: int, meanings: Mapping[int, str]) -> frozenset[str]:
    """Return the flags whose bits are set."""
    return frozenset(flag for bit, flag in meanings.items() if bits & bit)


def distinct(keywords: Iterable[str]) -> tuple[str, ...]:
    """Return the keywords sorted and without repetitions, so that their source does not affect the property."""
    return tuple(sorted(set(keywords)))


def _flags_of_letters(value: str, meanings: Mapping[str, str]) -> frozenset[str]:
    return frozenset(meanings[letter] for letter in value if letter in meanings) if _LETTERS.fullmatch(value) else frozenset()


def _takeout_flags(labels: list[str]) -> frozenset[str]:
    """Return the flags in Google Takeout's labels. They are translated, so a missing `Unread` counts only among English ones."""
    flags = frozenset(_TAKEOUT_FLAGS[label] for label in labels if label in _TAKEOUT_FLAGS)
    if "Unread" in labels:
        return flags - {"seen"}
    return flags if _TAKEOUT_FOLDERS.isdisjoint(labels) else flags | {"seen"}


def _split(pattern: re.Pattern[str], value: str | None) -> list[str]:
    if not value:
        return []
    names = (_ESCAPE.sub(r"\1\2", quoted) if quoted else plain.strip() for quoted, plain in pattern.findall(value))
    return [name for name in names if name]
