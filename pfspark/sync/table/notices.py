"""What a pass over a table tells its caller: the numbers of rows, and notices about those that it has left out."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from enum import StrEnum, auto
from typing import NamedTuple

from pfspark.query.syncs.call_limits import Grant
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.query.syncs.sync_health import TableFacts
from pfspark.sync.control.options import Counts, Options, Reports
from pfspark.sync.table.remedies import Commands
from pfspark.sync.tree.sync_pass import COUNTS


class Kind(StrEnum):
    """What a notice is about. A state stores these values."""

    ROWS = auto()
    """Rows that are left out, or a pass that must wait."""
    HOLD = auto()
    """Changes that wait for a verdict. The list of held changes shows them, so they are not recorded as left out."""
    LAYOUT = auto()
    """A change of the source's layout that the table has refused."""
    EDITED_COPY = auto()
    """Unsent edits at a site that may not write the table, or has only ever received it."""
    RETIREMENT = auto()
    """A table that is no longer replicated, because some site has dropped it."""


class Notice(NamedTuple):
    """Why a pass has left out a number of `rows`, and what the user can do about it.

    `cause` is a clause about the table. Neither it nor the `remedy` ends with a period. A notice that was stored has its whole
    text as the cause.
    """

    cause: str
    remedy: str = ""
    rows: int = 1
    kind: Kind = Kind.ROWS

    @property
    def text(self) -> str:
        """The cause and the remedy, without the last period."""
        return f"{self.cause}. {self.remedy}" if self.remedy else self.cause


def kept_back(subject: str, commands: Commands, asked: Options, rows: int = 1) -> Notice:
    """Return the notice that an option of an earlier call keeps something back, although the user has `asked` for more.

    `subject` is the clause that says what, and `commands` has the options in force.
    """
    in_force, as_asked = (Grant(direction=each.direction, delete=each.delete).options for each in (commands.options, asked))
    options = " ".join(each for each in in_force if each not in as_asked)
    cause = f"{subject}, because an earlier call has had {options}, which holds until a call lifts it"
    lifted = replace(commands.options, direction=asked.direction, delete=asked.delete)
    lift = replace(commands, options=lifted, is_changed=True).repeat()
    return Notice(cause, f"To keep it, pass it in every call. To lift it for this table, {lift}", rows)


class PassLog:
    """Collects the results of a pass as its steps finish, so that they are known if a later step fails.

    Attributes:
        counts: The numbers of rows that were sent (`pulled`), written here (`pushed`), already on both sides (`known`), sent
            as deletions (`deleted`), removed here (`expunged`) and left out (`unkept`), and the new `conflicts`.
        has_edits: Whether the pass has submitted any edit.
        facts: The table's facts for `pfspark syncs list`. They start as those of the last pass.
        sweeps: What the sync of a single table has done to erase superseded rows.
        is_gone: Whether the table's replication has ended, and no table is left here.
        is_declined: Whether an administrator has rejected its first pass.
        previous_version: The version of the table that still has the rows which a refill has discarded.
        undo_advice: How to bring back the rows whose deletion the pass has sent.
    """

    def __init__(self, path: str, reports: Reports, facts: TableFacts | None, *, ignored: Kind | None = None) -> None:
        """The `ignored` kind of notices is no problem for the caller, and is neither reported nor counted."""
        self._path, self.reports, self._ignored = path, reports, ignored
        self.counts, self.has_edits = Counter[str](), False
        self.facts, self.is_gone, self.is_declined = facts, False, False
        self.sweeps: Sweeps | None = None
        self.previous_version: int | None = None
        self.undo_advice: list[str] = []

    def report(self, *notices: Notice) -> None:
        """Report each notice to the caller, and add its rows to those that were left out (`unkept`)."""
        for each in (each for each in notices if each.kind is not self._ignored):
            self.counts["unkept"] += each.rows
            (self.reports.held if each.kind is Kind.HOLD else self.reports.left_out)(self._path, each.text)

    def report_differences(self) -> None:
        """Report each site whose table has another checksum than this one, although both have applied the same changes.

        Each counts as one row that was left out, so that the sync does not succeed.
        """
        self.report(*(Notice(each.problem) for each in (self.facts.differences.values() if self.facts else ())))

    def health_changes(self) -> dict[str, object]:
        """Return what the pass has found, as updates to the status that `pfspark syncs list` shows."""
        return {"table": self.facts, "sweeps": self.sweeps}

    def result(self) -> Counts:
        """Return the row counts as `Lake.sync_table` does: `{folder path: {name of count: rows}}`."""
        names = (*COUNTS, "conflicts") if self.counts["conflicts"] else COUNTS
        return {self._path: {name: self.counts[name] for name in names}}
