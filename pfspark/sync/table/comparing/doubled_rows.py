"""Find the rows of a table without a key that two sites have updated before they heard of each other.

Each update is a deletion and an insertion, so the table would keep both new rows. No link between the two is stored. A deletion
therefore counts as part of an update unless its site has only run plain deletions and appends, as in a rolling log.
"""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.units import counted
from pfspark.rules import row_checks
from pfspark.rules.change_sets import START
from pfspark.rules.row_decisions import Wait
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.control.holds import HELD, MERGE, Holds
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.reviews import Review, Write, review
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning.plan import Plan


def may_have_updated(observed: Observation, *, has_new_rows: bool) -> bool:
    """Return whether the unsent deletions of a table without a key may be halves of updates.

    They may if there are new rows too, unless all commits are known to be plain appends and DELETEs. They also may if edits are
    waiting, because an earlier pass may have sent the inserted halves.
    """
    are_plain = all(each.only_adds_rows or each.operation == "DELETE" for each in observed.user_commits)
    return (has_new_rows and not (are_plain and observed.shows_all_edits)) or bool(observed.tally.waiting.get(Wait.SEND))


def review_updates(plan: Plan, decisions: Decisions, holds: Holds) -> Review | None:
    """Hold the incoming changes if they would double rows that two sites have updated. Return None if they may be written."""
    observed, totals, incoming = plan.observed, decisions.totals, {each.id for each in plan.incoming}
    # Only a row that two sites have deleted can have been updated twice, and it is doubled only if a new row is written.
    if not (totals.deleted_twice and totals.written):
        return None
    # The version numbers of each change set whose deletions may be halves of updates, and the table's cursor for its writer.
    ranges = [
        {"writer": each.writer, "above": each.previous, "last": each.number, "applied": observed.cursors.get(each.writer, START)}
        | {"is_incoming": each.id in incoming and each.writer != plan.writer.label}
        for each in observed.listing.complete
        if each.may_have_updates
    ]
    has_updates = may_have_updated(observed, has_new_rows=bool(totals.sent_rows or totals.wait_to_send))
    doubled = row_checks.updated_twice(
        decisions.materialized().rows.node, updates=Relation.of(ranges, row_checks.UPDATES).node, has_unsent_updates=has_updates
    )
    name = plan.columns.identity.name
    entries = decisions.evaluator.run(_as_held(doubled, path=observed.request.store.root_path, name=name))
    rows = counted(entries.estimated_rows, "row")
    subject = f"the changes of other sites, which would double {rows} that two sites have updated, because it has no key"
    return review(observed, Write.UPDATES, entries, subject, holds)


@rule(HELD)
def _as_held(doubled: DataFrame, *, path: str, name: str) -> DataFrame:
    """Turn the keys of the rows that two sites have updated into entries for `pfspark syncs held`.

    `deletion` is the ID to which a verdict applies. `name` is the SQL expression that describes a row to the user.
    """
    return doubled.select(
        F.concat(F.lit("updates "), "key").alias("deletion"),
        F.lit(MERGE).alias("direction"),
        F.lit(path).alias("path"),
        F.expr(name).alias("name"),
    )
