"""Find what the first pass over a table with rows of its own would do to them, and to the other sites.

Nothing tells whether such a table is an old copy, a newer one or an unrelated one with the same keys. It needs no approval only
if all its rows equal replicated ones, and users cannot have deleted any others here, or if the folder knows none of their keys.
"""

from __future__ import annotations

from pfspark.model.units import counted
from pfspark.sync.control.holds import MERGE, Holds
from pfspark.sync.table.comparing.decisions import Decisions
from pfspark.sync.table.comparing.reviews import Review, Write, review
from pfspark.sync.table.life import verdicts
from pfspark.sync.table.planning.plan import Plan


def review_first_pass(plan: Plan, decisions: Decisions, holds: Holds) -> Review | None:
    """Hold a first pass that could overwrite, remove, double or bring back rows. Return None if it may merge both sides."""
    observed, totals = plan.observed, decisions.totals
    overwritten, removed, sent, added = totals.outdated_rows, totals.deleted_elsewhere, totals.unknown_rows, totals.missing_rows
    may_double = plan.lacks_key and sent and added  # without a key, a row that differs looks like an unrelated one
    has_deleted = not all(each.only_adds_rows for each in observed.new_commits)
    # If both sides have rows in common, a row that only one has may be one that the other has deleted.
    may_resurrect = totals.paired_rows and (sent or (added and has_deleted))
    if not (overwritten or removed or may_double or may_resurrect):
        return None
    assert observed.table is not None
    # The entry's ID depends only on this table's rows, because other sites keep changing the folder, which would void a verdict.
    # No verdict discards what they have written.
    entry = verdicts.single_entry(observed, MERGE, f"first pass {verdicts.id_of_rows(observed.table)}", "the whole table")
    subject = (
        f"its first pass, which would overwrite {counted(overwritten, 'row')} here, remove {removed:,}, add {added:,}, and send "
        f"{sent:,} that the other sites lack or have deleted"
    )
    return review(observed, Write.FIRST_PASS, entry, subject, holds)
