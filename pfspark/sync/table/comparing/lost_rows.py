"""Tell the rows that a table has lost with its files from those that users have deleted. Only the latter are sent unasked."""

from __future__ import annotations

from typing import NamedTuple

from pfspark.rules import row_checks, row_instances
from pfspark.rules.row_decisions import ROWS, Situation
from pfspark.rules.row_instances import HASHES
from pfspark.rules.row_totals import Totals
from pfspark.spark.data.relation import Relation
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.life.observation import Observation
from pfspark.sync.table.planning.plan import Plan
from pfspark.sync.table.rows.sizing import NO_KEYS, lazy


class Damage(NamedTuple):
    """A loss of rows that has been neither sent nor undone.

    Attributes:
        is_new: Whether some have gone since the last pass.
        repaired_at: The table version of the latest `FSCK REPAIR TABLE` since the last pass, or None if there was none.
    """

    is_new: bool
    repaired_at: int | None = None


def find_damage(plan: Plan, totals: Totals) -> Damage | None:
    """Return the `Damage` if the table has lost rows that no user has deleted, in this pass or an earlier one, or else None.

    Rows count as lost after an `FSCK REPAIR TABLE`, and if the pass finds more deletions than the commits report, as after an
    OPTIMIZE that ignores missing files.
    """
    observed = plan.observed
    if repairs := [each.commit.version for each in observed.user_commits if each.is_repair]:
        return Damage(is_new=True, repaired_at=max(repairs))
    removed = _removed_at_most(observed) if plan.situation is Situation.ROUTINE else None
    if removed is not None and totals.new_deletions > removed:
        return Damage(is_new=True)
    return Damage(is_new=False) if observed.is_repaired else None


def _removed_at_most(observed: Observation) -> int | None:
    """Return how many rows the users' commits since the last pass can have removed, or None if they do not say."""
    commits = [each for each in observed.user_commits if not each.only_adds_rows]
    are_counted = all(each.counts_changed_rows for each in commits)
    return sum(each.changed_rows or 0 for each in commits) if are_counted and observed.shows_all_edits else None


def deleted_since(damage: Damage, decisions: Decisions) -> Relation:
    """Return the keys that users have certainly deleted after the damage. The decisions must be materialized.

    After damage that an earlier pass has found, these are all new deletions. After a new repair, they are the deleted rows that
    the repaired version still had. Otherwise no deletion is certain, and the result is empty.
    """
    table, key, evaluator = decisions.subject.table, decisions.subject.key, decisions.evaluator
    deleted = row_checks.new_deletions(decisions.rows.node)
    if not damage.is_new:
        return evaluator.run(deleted)
    if table is None or (version := damage.repaired_at) is None:
        return NO_KEYS

    def read() -> Relation:
        if key:
            repaired = lazy(table.hashed_rows(key, version), ROWS, table.estimated_rows)
            return evaluator.run(row_checks.with_key_in(deleted, rows=repaired.node))
        # Without a key, rows are matched by hash: take those that the repaired version had, and the present one lacks.
        repaired, present = (lazy(table.hashes(each), HASHES, table.estimated_rows) for each in (version, None))
        return evaluator.run(row_checks.with_hash_in(deleted, rows=row_instances.added_rows(repaired.node, before=present.node)))

    return try_read(read, f"Holding all deletions of {table.name.shown}, because version {version} cannot be read") or NO_KEYS
