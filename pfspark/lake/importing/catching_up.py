"""Refuse an import at a host that would take what its peers have deleted for something new."""

from __future__ import annotations

import logging
from collections.abc import Collection

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.errors import RefusedError
from pfspark.lake.context import LakeContext
from pfspark.model.constants import HIERARCHY, Action, Entry
from pfspark.model.keys import ORIGIN_KEY
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.query.state.readiness import lags
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.failures import short_cause
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)


def require_caught_up(context: LakeContext, org: str, store: str, folders: Collection[str]) -> None:
    """Raise RefusedError if a host is behind in the folders or the hierarchy, so that deleted items could come back."""
    if context.hosts(org) and (cause := _lag(context, org, store, folders) or _unseen_deletion(context, org, store, folders)):
        raise RefusedError(
            f"{cause}, so this import could bring back what other sites have deleted. Nothing was imported. Run `pfspark run "
            "--flush` at the other sites and then here, and repeat the import. If they are gone for good, add --no-wait."
        )


def _lag(context: LakeContext, org: str, store: str, folders: Collection[str]) -> str | None:
    """Describe a gap, or a replica that has not heard from its peers yet."""
    lookup, scope, hosts = context.current(), {HIERARCHY, *folders}, context.hosts(org)
    # An import of mail needs no JVM, so Spark is asked only if there is a gap, or a peer's folder without any report.
    foreign = {each for each in folders if (hosts and hosts.rejoined) or not each.startswith(("@", f"{store}:"))}
    reports = lookup.history("state", "folder", org=org, store=store, folder=foreign, entry=Entry.REPORTED)
    may_lag = foreign - lookup.values(reports, "folder") or lookup.exists("backfill_array", org=org, store=store, folder=scope)
    behind = lags(lookup, org, store, scope, context.runner.settled_stores) if may_lag else {}
    return min(behind.values()).describe(store, "these folders") if behind else None


def _unseen_deletion(context: LakeContext, org: str, store: str, folders: Collection[str]) -> str | None:
    """Describe a peer that has deleted an item of which the store has never heard. No gap shows that before the next pull.

    A peer that cannot be read is no obstacle, because a site accepts edits during an outage.
    """
    if not (numbered := {each for each in folders if not each.startswith("@")}):
        return None
    for peer in context.runner.exchange.peers(context.runner.head()):
        try:
            if peer.org == org and peer.snapshot and _has_unseen_deletion(context.current(), peer.snapshot, org, store, numbered):
                return f"Host {peer.host} has deleted items of these folders that have not reached {store}"
        except READ_ERRORS as error:
            logger.warning("Cannot compare the deletions with host %s: %s", peer.host, short_cause(error))
    return None


def _has_unseen_deletion(lookup: Lookup, peer: Snapshot, org: str, store: str, folders: set[str]) -> bool:
    deletions = peer.relation(
        "changes", ["org", "folder", "object"], where={"org": org, "folder": folders, "action": Action.DELETE}
    )
    if deletions.is_empty:  # which needs no JVM
        return False
    scope = Relation.of(({"org": org, "folder": each} for each in folders), "org string, folder string")
    state = lookup.state.restricted(scope).restricted(Relation.of([{"store": store}], "store string"))
    return not lookup.evaluator.run(_unheld_item(deletions.node, held=store_state.held(state))).is_empty


@rule("org string, folder string")
def _unheld_item(deletions: DataFrame, *, held: DataFrame) -> DataFrame:
    """Find a deleted item whose post the store lacks. The ID of an item is the number of that change."""
    origin, number = F.substring_index("object", ":", 1), F.substring_index("object", ":", -1).try_cast("bigint")
    posts = deletions.select("org", "folder", origin.alias("origin"), number.alias("cn"))
    return cnset.without(posts, held, ORIGIN_KEY).limit(1)
