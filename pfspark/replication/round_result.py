"""The result of a round, as `Lake.round` and `Lake.run` return it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from pfspark.replication.state import ReplicationState
from pfspark.spark.data.arrow_keys import TablesByName
from pfspark.spark.data.relation import ArrowTables, Relation
from pfspark.storage.rounds.round_writer import row_counts


@dataclass(frozen=True)
class RoundResult:
    """The result of a round.

    Attributes:
        round: Its number, or None for an idle round or a dry run.
        turns: The time of each organization that took part.
        made: The new rows of each table. An entry is collected as an Arrow table when it is read.
        world: The replication state after the round. An entry is collected when it is read.
        outputs: The relations behind `made`.
        state: The state behind `world`, or None for an idle round.
    """

    round: int | None = None
    turns: Mapping[str, datetime] = field(default_factory=dict)
    made: TablesByName = field(default_factory=dict)
    world: TablesByName = field(default_factory=dict)
    outputs: Mapping[str, Relation] = field(default_factory=dict, repr=False, compare=False)
    state: ReplicationState | None = field(default=None, repr=False, compare=False)

    @classmethod
    def of(
        cls, round: int | None, turns: Mapping[str, datetime], outputs: Mapping[str, Relation], state: ReplicationState
    ) -> RoundResult:
        """Describe a round without collecting anything."""
        frozen = state.copy()
        return cls(round, turns, ArrowTables(outputs, outputs.__getitem__, lambda: frozen.spark), frozen.tables, outputs, frozen)

    @property
    def counts(self) -> dict[str, int]:
        """The number of new rows of each history table that has any."""
        return row_counts(self.outputs)
