"""The result of a round, as `Lake.round` and `Lake.run` return it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from pfspark.replication.state import ReplicationState
from pfspark.spark.data.relation import Relation
from pfspark.storage.rounds.round_writer import row_counts


@dataclass(frozen=True)
class RoundResult:
    """The result of a round.

    Attributes:
        round: Its number, or None for an idle round or a dry run.
        turns: The time of each organization that took part.
        outputs: The new rows of each table.
        state: The replication state after the round, or None for an idle round.
    """

    round: int | None = None
    turns: Mapping[str, datetime] = field(default_factory=dict)
    outputs: Mapping[str, Relation] = field(default_factory=dict, repr=False, compare=False)
    state: ReplicationState | None = field(default=None, repr=False, compare=False)

    @property
    def counts(self) -> dict[str, int]:
        """The number of new rows of each history table that has any."""
        return row_counts(self.outputs)
