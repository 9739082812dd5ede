"""Folder paths and the spelling of folder names."""

from __future__ import annotations

import hashlib
import re
import unicodedata
from collections.abc import Callable, Container, Sequence

MAX_NAME_LENGTH = 255
_EMPTY_NAME = "%empty"
_CODE = "2F|25|7F|[0189][0-9A-F]|uD[89A-F][0-9A-F]{2}"
_ESCAPED = re.compile(f"%({_CODE})")
# A percent sign is escaped only where it could be misread, so that a name like "100%" stays readable.
_NEEDS_ESCAPE = re.compile(rf"[/\x00-\x1f\x7f-\x9f\ud800-\udfff]|%(?={_CODE})|\A%(?=empty\Z)")


def escape_name(name: str) -> str:
    """Convert any imported name to a valid folder name.

    A slash or control character becomes `%` and two hex digits, and an undecodable byte becomes `%u` and its surrogate code, such
    as `%uDCFF`. An empty name becomes `%empty`. A percent sign becomes `%25` only where it would be read as an escape.

    `unescape_name` reverses this unless the result would exceed 255 characters. Such a name is shortened and ends in a digest,
    which keeps different names apart.

    >>> escape_name("24/7"), escape_name("100%"), escape_name("24%2F7")
    ('24%2F7', '100%', '24%252F7')
    """
    escaped = _NEEDS_ESCAPE.sub(_escape_character, name) or _EMPTY_NAME
    if len(escaped) <= MAX_NAME_LENGTH:
        return escaped
    suffix = "~" + hashlib.sha256(escaped.encode()).hexdigest()[:16]
    return escaped[: MAX_NAME_LENGTH - len(suffix)] + suffix


def _escape_character(match: re.Match[str]) -> str:
    code = ord(match[0])
    return f"%{code:02X}" if code <= 0xFF else f"%u{code:04X}"


def unescape_name(name: str) -> str:
    """Return the original of a name that `escape_name` produced.

    >>> unescape_name("24%2F7")
    '24/7'
    """
    return "" if name == _EMPTY_NAME else _ESCAPED.sub(lambda match: chr(int(match[1].removeprefix("u"), 16)), name)


def fold_name(name: str) -> str:
    """Return a key that ignores case, outer blanks and Unicode normalization."""
    return unicodedata.normalize("NFKD", unicodedata.normalize("NFKD", name).casefold()).strip()


def slash_path(path: str) -> str:
    r"""Convert an Exchange path, which starts with a backslash, to a slash path. Return any other text unchanged.

    The first character selects the separator, so the other kind of slash can be part of a name.

    >>> slash_path(r"\Support\24/7"), slash_path(r"/DOMAIN\user")
    ('/Support/24%2F7', '/DOMAIN\\user')
    """
    return path.replace("/", escape_name("/")).replace("\\", "/") if path.startswith("\\") else path


def ancestry[Folder](
    folder: Folder | None, known: Container[object], parent_of: Callable[[Folder], Folder | None]
) -> list[Folder]:
    """Return a folder and its ancestors, nearest first, stopping before the first one that is not in `known`.

    Concurrent moves can create a cycle. The result then ends before the first repeated folder.

    >>> parents = {"North": "Sales", "Sales": ""}
    >>> ancestry("North", parents, parents.__getitem__)
    ['North', 'Sales']
    """
    chain: list[Folder] = []
    while folder is not None and folder in known and folder not in chain:
        chain.append(folder)
        folder = parent_of(folder)
    return chain


def display_path(names: Sequence[str], *, reaches_root: bool) -> str:
    """Build a path from the names of a folder and its ancestors. A folder that does not reach the root is shown at the top.

    >>> display_path(["North", "Sales"], reaches_root=True), display_path(["North", "Sales"], reaches_root=False)
    ('/Sales/North', '/North')
    """
    return "/" + "/".join(reversed(names if reaches_root else names[:1]))
