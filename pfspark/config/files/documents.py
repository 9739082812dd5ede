"""Read scenario and organization files as TOML."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pfspark.errors import ScenarioError, UsageError

Document = str | os.PathLike[str] | Mapping[str, Any]
"""The path of a TOML file, or its parsed content."""
MAX_FILE_BYTES = 16 * 2**20
"""Maximum file size in bytes, about 100 times the size of a scenario with 1,000 steps."""
MAX_KEY_PARTS = 32
"""Maximum number of parts in a dotted key. The deepest valid key has four, and TOML parsing cost is quadratic in the number."""
MAX_DEPTH = 32
"""Maximum nesting of tables and lists. Validation and its error messages recurse into a value."""
_TOO_DEEP = f"A value is nested more than {MAX_DEPTH} levels deep. Remove the extra tables or lists."
_PART = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+"""
_BAD_ESCAPE = re.compile("Unescaped|Invalid hex value")
_DOTTED = re.compile(rf"""(?<![\w."'\\-])(?:{_PART}){{{MAX_KEY_PARTS}}}""")


def load_document(source: Document, label: str = "declaration") -> tuple[Mapping[str, Any], str]:
    """Return a document's parsed content and its name for error messages: the file path, or `label` for a mapping."""
    if isinstance(source, Mapping):
        if _is_deeper(source, MAX_DEPTH):
            raise ScenarioError(f"{label}: {_TOO_DEEP}")
        return source, label
    path = Path(source)
    return parse_toml(text_of(path), str(path)), str(path)


def organization_document(source: Document, label: str = "declaration") -> tuple[Mapping[str, Any], str]:
    """Call `load_document`, but raise ScenarioError for a file without settings, which usually means a failed export."""
    content, file = load_document(source, label)
    if not content and not isinstance(source, Mapping):
        raise ScenarioError(
            f"{file}: The organization file is empty or contains only comments. "
            "Add a [stores.NAME] table, or start from the output of `pfspark show`."
        )
    return content, file


def text_of(path: Path) -> str:
    """Read a UTF-8 text file.

    Raises:
        UsageError: If the file cannot be read.
        ScenarioError: If it is too large or not valid UTF-8.
    """
    try:
        with path.open("rb") as opened:
            return _check_size(opened.read(MAX_FILE_BYTES + 1), str(path)).decode("utf-8-sig").replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        raise ScenarioError(f"{path}: Cannot decode the file: {error}. Save it as UTF-8.") from None
    except (OSError, ValueError) as error:  # ValueError: the name is not a valid path
        reason = error.strerror if isinstance(error, OSError) else error
        raise UsageError(f"{path}: Cannot read the file: {reason}. Specify a TOML file or a directory of scenarios.") from None


def _check_size[Text: (str, bytes)](text: Text, file: str) -> Text:
    """Return the text unchanged, or raise ScenarioError if it exceeds `MAX_FILE_BYTES`."""
    if len(text) > MAX_FILE_BYTES:
        raise ScenarioError(f"{file}: The file is larger than {MAX_FILE_BYTES // 2**20} MiB. Split it into several files.")
    return text


def parse_toml(text: str, file: str) -> dict[str, Any]:
    """Parse TOML text, or raise a ScenarioError that names `file`."""
    if dotted := _DOTTED.search(_check_size(text, file)):
        location = f"{file}:{text.count(chr(10), 0, dotted.start()) + 1}"
        raise ScenarioError(f"{location}: A dotted key has more than {MAX_KEY_PARTS} parts. Use at most four, as in policy.x.y.")
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        line_match = re.search(r"at line (\d+)", str(error))
        line = line_match[1] if line_match else len(text.splitlines())
        hint = (
            r" Put a path with backslashes in single quotes, as in '\Sales\North'."
            if '"\\' in text and _BAD_ESCAPE.match(str(error))
            else ""
        )
        raise ScenarioError(f"{file}:{line}: Invalid TOML: {error}.{hint}") from None
    except ValueError as error:  # a number with thousands of digits
        raise ScenarioError(f"{file}: Cannot parse the TOML: {error}.") from None
    except RecursionError:
        raise ScenarioError(f"{file}: Cannot parse the TOML: {_TOO_DEEP}") from None
    if _is_deeper(document, MAX_DEPTH):
        raise ScenarioError(f"{file}: {_TOO_DEEP}")
    return document


def _is_deeper(value: object, levels: int) -> bool:
    """Return whether a value has more than `levels` levels of tables and lists."""
    if not isinstance(value, Mapping | list | tuple):
        return False
    children = value.values() if isinstance(value, Mapping) else value
    return levels == 0 or any(_is_deeper(child, levels - 1) for child in children)
