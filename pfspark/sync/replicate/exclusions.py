"""Record which tables the calls of a site leave out, so that other processes and sites can tell."""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase

from pfspark.query.syncs.sync_health import Call


def matches(name: str, pattern: str) -> bool:
    """Return whether a lower-case name equals a glob pattern or matches it, ignoring the pattern's letter case."""
    return name == pattern.lower() or fnmatchcase(name, pattern.lower())


def is_excluded(call: Call, name: str) -> bool:
    """Return whether a site's calls exclude the table with a lower-case name."""
    return name not in call.included and any(matches(name, each) for each in call.exclude or ())


def after_whole_call(last: Call, patterns: Iterable[str], *, is_recent: bool) -> dict[str, list[str]]:
    """Return the `exclude` and `included` of a call without `--table` that excludes these patterns.

    The included names lapse once the `last` sign of life is no longer recent, in case their job has been removed.
    """
    exclude = sorted({*patterns})
    return {"exclude": exclude, "included": last.included if is_recent and exclude == last.exclude else []}


def after_limited_call(last: Call, names: Iterable[str]) -> dict[str, list[str]]:
    """Return the `exclude` and `included` of a call with `--table` that has covered these names.

    One job can exclude a table that another replicates. Both then leave the same values, so that their idle calls commit nothing.
    """
    included = {*last.included, *(each for each in names if is_excluded(last, each))}
    return {"exclude": last.exclude or [], "included": sorted(included)}
