"""Refuse the changes that would discard local values of a table without a key.

Nothing links the two halves of an update in such a table, so the new row could not get the local values of the old one.
"""

from __future__ import annotations

from pfspark.errors import RefusedError
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.replacement import Replacement
from pfspark.sync.table.life import Action
from pfspark.sync.table.planning.plan import Plan


def require_kept_local_values(plan: Plan, decisions: Decisions, replacement: Replacement | None) -> None:
    """Raise RefusedError if rows with local columns may be replaced by changed ones. A refill is the user's consent to that."""
    observed, totals = plan.observed, decisions.totals
    table = replacement.table if replacement else observed.table
    if plan.columns.key or not (table and table.detail.local_columns and totals.written) or observed.action is Action.REFILL:
        return
    if replacement:
        may_update = bool(replacement.comparison and replacement.comparison.removed)
    else:
        may_update = totals.removed > 0 and any(each.may_have_updates for each in plan.incoming)
    if may_update:
        raise RefusedError(
            f"Table {table.name.shown} has no key, so the rows that another site has updated cannot keep the values of its "
            f"local columns ({', '.join(table.detail.local_columns)}). Its rows are unchanged. Declare a key, and reseed it "
            f"at its writer. To give the updated rows the defaults instead, {observed.request.commands.repeat('--refill')}."
        )
