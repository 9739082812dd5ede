"""What a call of `replicate` collects about its tables."""

from __future__ import annotations

from dataclasses import dataclass, field

from pfspark.errors import PfsparkError
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.sync.replicate.member import Member, Outcome
from pfspark.sync.replicate.results import TableResult, table_result
from pfspark.sync.table.checks.verification import Verification
from pfspark.sync.table.request import Request


@dataclass
class CallResult:
    """What a call has done so far.

    Attributes:
        by_table: The result of each table by its lower-case name.
        ignored: Why each of the other names in the schema is not replicated.
        unmatched: The warning about each pattern of `exclude` that matches no name.
        notes: The warnings that only one call gives, each by a subject that stays the same while it applies.
        problems: The problems of the tables that have no health of their own.
        decided: The new tables that may no longer start unnamed, because of their columns.
        table_ids: The Delta ID of each table that has been read.
        verified: The outcome of each verification by the ID of the table's sync.
        declined: The tables that must stay local from now on, because their first pass was rejected.
        keyless: The tables that have just started to replicate without a key, although no user has chosen that.
        has_edits: Whether the call has submitted any edit to the lake, which must then be sent to the other sites.
    """

    by_table: dict[str, TableResult] = field(default_factory=dict)
    ignored: dict[str, str] = field(default_factory=dict)
    unmatched: dict[str, str] = field(default_factory=dict)
    notes: dict[str, str] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)
    decided: set[str] = field(default_factory=set)
    table_ids: dict[str, str] = field(default_factory=dict)
    verified: dict[str, Verification | PfsparkError] = field(default_factory=dict)
    declined: list[str] = field(default_factory=list)
    keyless: list[Request] = field(default_factory=list)
    has_edits: bool = False

    def add_problem(self, name: str, problem: str) -> None:
        """Record that a table is skipped, with the message that says why. Its result then has no changed rows."""
        self.by_table[name], self.problems[name] = table_result(problem=problem), problem

    def add_outcome(self, member: Member, outcome: Outcome) -> None:
        """Add the outcome of one table's pass or verification to the result of the call.

        A problem that the table's own health does not show is also kept in `problems`, so that the schema's health can show it.
        """
        self.has_edits |= outcome.has_edits
        if outcome.result:
            self.by_table[member.name] = outcome.result
        if outcome.result and outcome.result["problem"] and not outcome.is_recorded:
            self.problems[member.name] = outcome.result["problem"]
        if member.observed and member.observed.table:
            self.table_ids[member.name] = member.observed.table.detail.id
        if outcome.is_declined:
            self.declined.append(member.name)
        if outcome.lacks_key:
            self.keyless.append(member.request)
        if outcome.verified:
            self.verified[member.sync_id] = outcome.verified

    def add_sweeps(self, sweeps: Sweeps, *, has_edits: bool) -> None:
        """Add each overdue erasure to the problem of its table, even if the call does not select that table."""
        self.has_edits |= has_edits
        for name, overdue in sweeps.overdue.items():
            of_table = self.by_table.setdefault(name, table_result())
            of_table["problem"] = " ".join(filter(None, (of_table["problem"], overdue.problem)))
