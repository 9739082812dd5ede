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
    if (limits and not limits.covers(name)) or (call and name in call.unlisted):
        return True
    return call is not None and matches_any(name, call.exclude or ()) and not matches_any(name, call.included)


def after_whole_call(last: Call, patterns: Iterable[str], now: datetime) -> dict[str, object]:
    """Return the fields `exclude` and `included` to record after a call without `--table`, which excludes `patterns`.

    `included` has the patterns that calls with `--table` have replicated despite the exclusions. Each expires after
    `INCLUSION_LIFETIME`, and all are dropped when the exclusions change.
    """
    exclude = sorted({*patterns})
    included = {pattern: at for pattern, at in last.included.items() if now - at < INCLUSION_LIFETIME}
    return {"exclude": exclude, "included": included if exclude == last.exclude else {}}


def after_limited_call(last: Call, patterns: Iterable[str], now: datetime) -> dict[str, object]:
    """Return the fields `exclude` and `included` to record after a call whose `--table` has these `patterns`.

    The exclusions stay, and the patterns override them, because one job may exclude a table that another replicates. Their times
    are renewed only every `INCLUSION_RENEWAL`, so that the idle calls of both jobs commit nothing.
    """
    renewed = {each: now for each in patterns if last.exclude and now - last.included.get(each, MIN_TIME) >= INCLUSION_RENEWAL}
    return {"exclude": last.exclude or [], "included": last.included | renewed}
