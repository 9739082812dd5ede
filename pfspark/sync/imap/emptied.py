"""Recognize a server that has lost all its mail at once, which suggests a fault and not a deletion."""

from __future__ import annotations

import logging

from pfspark.model.constants import MAX_SYNC_DELETIONS, MappingKind
from pfspark.model.units import counted
from pfspark.spark.relation import Relation
from pfspark.sync import decisions
from pfspark.sync.imap import plan
from pfspark.sync.mapping import current, tombstone
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Row

logger = logging.getLogger(__name__)

DOUBT = (
    f"the server has lost all mapped mail at once. To apply them, raise --max-delete above {MAX_SYNC_DELETIONS}. To refill the "
    "server, push without --delete"
)


def check_emptied(sync: SyncPass, links: Relation, copies: Relation) -> tuple[Relation, list[Row]]:
    """Return the links and the `plan.DOUBTS`. A push without deletions forgets the lost messages, and so appends them again.

    The loss is recorded, so that it stays in doubt after new mail has arrived.
    """
    evaluator, options = sync.evaluator, sync.options
    losses = [*evaluator.records(plan.losses(links.node, copies=copies.node), ["pair"])]
    remaining = sum(row["remaining"] for row in losses)
    remaining += sum(sync.counts[sync.label(pair.path)]["known"] for pair in sync.skipped.values())
    is_emptied = not remaining and sum(row["gone"] for row in losses) > 1
    checked = {row["pair"] for row in losses}
    recorded = {row["id"]: row["first_new_uid"] for row in sync.mapping.rows(MappingKind.VANISHED) if row["id"] in checked}
    bounds = {row["pair"]: row["highest_uid"] if is_emptied else recorded.get(row["pair"], 0) for row in losses if row["gone"]}
    bounds = {row["pair"]: bounds[row["pair"]] for row in losses if row["gone"] and row["lowest_uid"] <= bounds[row["pair"]]}
    doubts = [{"pair": pair, "highest_uid": bound, "doubt": DOUBT} for pair, bound in bounds.items()]
    deletes = options.delete and options.pulls
    if doubts and options.pushes and not deletes:
        gone = evaluator.run(plan.gone(links.node, doubts=Relation.of(doubts, plan.DOUBTS).node))
        logger.warning("The server has lost all %s at once, so it is refilled.", counted(gone.estimated_rows, "mapped email"))
        for page in evaluator.pages(gone, ["pair", "uid"]):
            sync.mapping.write(tombstone(row["kind"], row["pair"], row["uid"]) for row in page.to_pylist())
        links, doubts, bounds = evaluator.run(decisions.except_records(links.node, others=gone.node)), [], {}
    changed = (current(MappingKind.VANISHED, pair, first_new_uid=bound) for pair, bound in bounds.items() - recorded.items())
    sync.mapping.write([*changed, *(tombstone(MappingKind.VANISHED, pair) for pair in recorded.keys() - bounds.keys())])
    return links, [] if deletes and (options.max_delete or 0) > MAX_SYNC_DELETIONS else doubts
