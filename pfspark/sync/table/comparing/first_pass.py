"""Find what the first pass over a table with rows of its own would do to them, and to the other sites.

Nothing tells whether such a table is an old copy, a newer one or an unrelated one with the same keys. It needs no approval only
if all its rows equal replicated ones, or the folder knows none of their keys.
"""

from __future__ import annotations

from pfspark.model.units import counted
from pfspark.rules.row_totals import Totals
from pfspark.sync.control.holds import MERGE, Holds
from pfspark.sync.table.comparing.reviews import Review, Write, review
from pfspark.sync.table.life import verdicts
from pfspark.sync.table.life.observation import Observation


def review_first_pass(observed: Observation, totals: Totals, holds: Holds) -> Review | None:
    """Return None if a first pass with these `totals` may merge both sides."""
    overwritten, removed, sent = totals.outdated_rows, totals.deleted_elsewhere, totals.unknown_rows
    if not (overwritten or removed or (sent and totals.paired_rows)):
        return None
    assert observed.table is not None
    # The ID leaves the folder out, because other sites keep changing it. No verdict discards what they have written.
    entry = verdicts.single_entry(observed, MERGE, f"first pass {verdicts.id_of_rows(observed.table)}", "the whole table")
    subject = (
        f"its first pass, which would overwrite {counted(overwritten, 'row')} here, remove {removed:,}, and send {sent:,} that "
        "the other sites lack or have deleted"
    )
    return review(observed, Write.FIRST_PASS, entry, subject, holds)
