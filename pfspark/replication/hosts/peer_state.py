"""The replication state of a peer, whose tables may allow no more than `SELECT` and `VERSION AS OF`, as those of a share do."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial

from pfspark.replication import state_rebuild
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.replication.loading import load_state
from pfspark.replication.state import SCHEMAS, ReplicationState
from pfspark.spark.data.relation import Relation
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.failures import short_cause
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)


def committed_state(snapshot: Snapshot, materializer: Materializer) -> ReplicationState:
    """Return a peer's state without the edits and directory changes since its last round, so that no version is looked up."""
    return load_state(snapshot.as_committed(), materializer)


def latest_state(snapshot: Snapshot, materializer: Materializer) -> ReplicationState:
    """Return a peer's state with its pending edits. If the peer cannot be read, the first use of a table fails."""
    try:
        with suppress_error_logs():
            return load_state(snapshot, materializer)
    except READ_ERRORS as error:
        logger.info("Reading %s without its history, which is unavailable: %s", snapshot.tables.where, short_cause(error))
    state = committed_state(snapshot, materializer)
    state.load_from("edits", partial(_pending_edits, snapshot, state.copy()))
    return state


def _pending_edits(snapshot: Snapshot, committed: ReplicationState) -> Relation:
    """Find the pending edits in the latest `edits`, without its version or its change feed."""
    latest = replace(snapshot, user_table_versions={})
    if not _has_new_edits(latest):
        return committed.relation("deferred_edits")
    pending = state_rebuild.pending_edits(
        latest.relation("edits", cache=True).node, receipts=latest.relation("receipts", cache=True).node
    )
    return committed.evaluator.run(pending).select(SCHEMAS["edits"])


def _has_new_edits(latest: Snapshot) -> bool:
    """Compare the number of edits with that which the last round has read, so that an idle peer's edits stay where they are."""
    try:
        with suppress_error_logs():
            return latest.count_new_edits() != 0
    except READ_ERRORS as error:
        logger.info("Comparing all edits of %s with their receipts: %s", latest.tables.where, short_cause(error))
        return True
