"""Conversions between file names and the names of items and folders.

An export gives an entry its plain name or, if that is taken, a suffix with its ID. Unlike a counter, the ID still identifies the
entry when the tree is imported after other entries were added or deleted.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from itertools import count

NAME_BYTES = 255
SUFFIX_PATTERN = r"-[0-9]+(, [0-9]+)?\)"
"""Occurs in every name that has a suffix."""
CONFLICT_PATTERN = rf" \(conflict .+{SUFFIX_PATTERN}"
"""Occurs in the name of every version that lost a conflict."""
WHOLE_SUFFIX_PATTERN = rf" \([^()]+{SUFFIX_PATTERN}"
"""Matches a suffix of either kind, with the blank before it."""

_MAX_TAG_BYTES, _ATTEMPT_BYTES = 120, 8
_CODE = "u(DC[89A-F][0-9A-F]|0025)"
_NEEDS_ESCAPE = re.compile(rf"[\udc80-\udcff]|%(?={_CODE})")
_ESCAPED = re.compile(f"%{_CODE}")
_UNSAFE = re.compile(r"[/\x00\ud800-\udc7f\udd00-\udfff]|\A\.(?=\.?\Z)")
_EXTENSION = re.compile(rb"(?<=[^.])(\.tar)?\.[0-9A-Za-z_+-]{1,16}\Z")
_ATTEMPT = re.compile(rb", [0-9]+(?=\)[^)]*\Z)")


def decoded(name: bytes) -> str:
    """Decode a file name or path as UTF-8, with a surrogate for each invalid byte."""
    return name.decode(errors="surrogateescape")


def item_name(file_name: bytes) -> str:
    r"""Return the name of a file's item. It differs only if the file name is not UTF-8 or resembles the escape for that.

    >>> item_name("Büro 100%.txt".encode()), item_name(b"B\xfcro.txt")
    ('Büro 100%.txt', 'B%uDCFCro.txt')
    """
    name = decoded(file_name)
    return name if name.isascii() and "%" not in name else _NEEDS_ESCAPE.sub(lambda match: f"%u{ord(match[0]):04X}", name)


def unescape_item_name(name: str) -> str:
    """Return the `decoded` file name from which `item_name` made a name."""
    return _ESCAPED.sub(lambda match: chr(int(match[1], 16)), name) if "%" in name else name


def file_names(name: str, identifier: str, *, is_directory: bool = False, is_loser: bool = False) -> Iterator[bytes]:
    """Yield the file names for an item or folder in order of preference, without end. Each is a single path component.

    Args:
        name: The unescaped name.
        identifier: The ID of the item or folder, or the version if it `is_loser`.
        is_directory: Append the suffix, instead of inserting it before the extension.
        is_loser: The version lost a conflict, so it always gets a suffix.

    >>> names = file_names("../plan.txt", "PFS1:7")
    >>> next(names), next(names), next(names)
    (b'..%2Fplan.txt', b'..%2Fplan (PFS1-7).txt', b'..%2Fplan (PFS1-7, 2).txt')
    """
    safe = _safe(name or "unnamed")
    match = None if is_directory else _EXTENSION.search(safe)
    stem, extension = (safe[: match.start()], match[0]) if match else (safe, b"")
    if not is_loser:
        yield _shortened(stem, NAME_BYTES - len(extension)) + extension
    label, _, number = identifier.rpartition(":")
    tag = b" (%b%b-%b" % (b"conflict " if is_loser else b"", _shortened(_safe(label), _MAX_TAG_BYTES), _safe(number))
    stem = _shortened(stem, NAME_BYTES - len(tag) - _ATTEMPT_BYTES - len(extension))
    for attempt in count(1):
        yield stem + tag + (b", %d)" % attempt if attempt > 1 else b")") + extension


def entry_keys(name: str, identifier: str, *, is_directory: bool = False) -> list[bytes]:
    """Return the plain, suffixed and normalized name of an item or folder. A file matches if `file_keys` agrees at one index."""
    names = file_names(name, identifier, is_directory=is_directory)
    plain = next(names)
    return [plain, next(names), _normalized(plain)]


def file_keys(file_name: bytes) -> list[bytes]:
    """Return the counterparts of `entry_keys` for a file or directory."""
    return [file_name, _ATTEMPT.sub(b"", file_name), _normalized(file_name)]


def _normalized(name: bytes) -> bytes:
    return unicodedata.normalize("NFC", decoded(name)).encode(errors="surrogateescape")


def _safe(name: str) -> bytes:
    escaped = _UNSAFE.sub(lambda match: ("%{:02X}" if match[0].isascii() else "%u{:04X}").format(ord(match[0])), name)
    return escaped.encode(errors="surrogateescape")


def _shortened(name: bytes, limit: int) -> bytes:
    """Cut a name to at most `limit` bytes, between characters."""
    if len(name) <= limit:
        return name
    end = next((end for end in range(limit, limit - 4, -1) if name[end] & 0xC0 != 0x80), limit)
    return name[:end]
