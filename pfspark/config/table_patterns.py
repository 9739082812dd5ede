"""The glob patterns by which files and calls select tables. They ignore letter case, and the names are in lower case."""

from __future__ import annotations

import glob
import re
from collections.abc import Iterable
from fnmatch import fnmatchcase

from pfspark.errors import UsageError
from pfspark.model.units import short_repr

ALL_TABLES = "*"
_QUOTED = re.compile(r"\[([^!])\]")
_NEEDS_QUOTING = re.compile(r"[*?\[,]|^\s|\s$")


def matches(name: str, pattern: str) -> bool:
    """Return whether a name equals a pattern or matches it."""
    return name == pattern.lower() or fnmatchcase(name, pattern.lower())


def matches_any(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a name `matches` one of some patterns."""
    return any(matches(name, each) for each in patterns)


def pattern_for(name: str) -> str:
    """Return the pattern that matches only this name.

    >>> pattern_for("orders"), pattern_for(" a,b*")
    ('orders', '[ ]a[,]b[*]')
    """
    return _NEEDS_QUOTING.sub(r"[\g<0>]", name)


def exact_name(pattern: str) -> str | None:
    """Return the one name that a pattern stands for, or None if it has a wildcard.

    >>> exact_name("orders"), exact_name("odd[*]"), exact_name("tmp_*")
    ('orders', 'odd*', None)
    """
    return None if glob.has_magic(_QUOTED.sub("", pattern)) else _QUOTED.sub(r"\1", pattern)


def normalized(pattern: str) -> str:
    """Return the form in which a pattern is stored, so that two spellings of one name are equal."""
    name = exact_name(pattern.lower())
    return pattern.lower() if name is None else pattern_for(name)


def unqualified(pattern: str, schema: str) -> str:
    """Return a name or a pattern in lower case, and without the name of its schema, which people write out of habit.

    >>> [unqualified(each, "sales") for each in ("EU.Sales.tmp_*", "/data/sales/a.b", "presales.x")]
    ['tmp_*', 'a.b', 'presales.x']
    """
    separator = "/" if "/" in pattern else r"\."
    return re.sub(f"^(.*{separator})?{re.escape(schema)}{separator}", "", pattern.lower())


def require_single_pattern(pattern: str) -> None:
    """Raise UsageError if a pattern looks like a list of them, or has a blank that its author is unlikely to have seen."""
    if not pattern or pattern != pattern.strip() or "," in _QUOTED.sub("_", pattern):
        raise UsageError(
            f"The pattern {short_repr(pattern)} is empty, or has a comma or an outer blank. Give each pattern separately, "
            "without blanks around it. If a table's name has such a character, put it in brackets, as in a[,]b."
        )
