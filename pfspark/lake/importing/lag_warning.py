"""Warn before an import at a host that cannot tell yet what its peers have."""

from __future__ import annotations

import logging
from collections.abc import Collection

from pfspark.lake.context import LakeContext
from pfspark.model.constants import HIERARCHY, Entry
from pfspark.query.state.readiness import lags

logger = logging.getLogger(__name__)


def warn_if_behind(context: LakeContext, org: str, store: str, folders: Collection[str]) -> None:
    """Log a warning if the store has not caught up in the folders or the hierarchy."""
    if not (hosts := context.hosts(org)):
        return
    lookup, scope = context.current(), {HIERARCHY, *folders}
    # An import of mail needs no JVM, so Spark is asked only if there is a gap, or a peer's folder without any report.
    foreign = {each for each in folders if hosts.rejoined or not each.startswith(("@", f"{store}:"))}
    reports = lookup.history("state", "folder", org=org, store=store, folder=foreign, entry=Entry.REPORTED)
    may_lag = foreign - lookup.values(reports, "folder") or lookup.exists("backfill_array", org=org, store=store, folder=scope)
    if may_lag and (behind := lags(lookup, org, store, scope, context.runner.settled_stores)):
        logger.warning(
            "%s, so this import can post again what other sites already have or have deleted. To avoid that, import after "
            "`pfspark wait`.",
            min(behind.values()).describe(store, "these folders"),
        )
