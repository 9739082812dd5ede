"""Record which tables the calls of a site leave out, so that other processes and sites can tell."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta

from pfspark.model.constants import MIN_TIME
from pfspark.query.syncs.call_limits import matches_any
from pfspark.query.syncs.sync_health import Call, Health

INCLUSION_LIFETIME = timedelta(days=8)
"""How long a call with `--table` overrides the exclusions. Its job may run weekly, or may have been removed."""
INCLUSION_RENEWAL = timedelta(hours=12)


def is_excluded(schema: Health, name: str) -> bool:
    """Return whether the table with a lower-case name is local to a site, or whether its present calls exclude it."""
    call, limits = schema.call, schema.limits
    if limits and not limits.covers(name):
        return True
    return call is not None and matches_any(name, call.exclude or ()) and not matches_any(name, call.included)


def after_whole_call(last: Call, patterns: Iterable[str], now: datetime) -> dict[str, object]:
    """Return the `exclude` and `included` of a call without `--table` that excludes these patterns."""
    exclude = sorted({*patterns})
    included = {pattern: at for pattern, at in last.included.items() if now - at < INCLUSION_LIFETIME}
    return {"exclude": exclude, "included": included if exclude == last.exclude else {}}


def after_limited_call(last: Call, patterns: Iterable[str], now: datetime) -> dict[str, object]:
    """Return the `exclude` and `included` of a call whose `--table` has these patterns.

    One job can exclude a table that another replicates. Both then leave the same values, so that their idle calls commit nothing.
    """
    renewed = {each: now for each in patterns if last.exclude and now - last.included.get(each, MIN_TIME) >= INCLUSION_RENEWAL}
    return {"exclude": last.exclude or [], "included": last.included | renewed}
