"""The summary of all earlier rounds that each committed ledger row carries, so that readers need only the last row.

It is stored in the column `cursors`, which the row's digest covers. An earlier release copies unknown cursors without updating
them, so a summary names the round that it describes. `ledger_queries.summary_at` scans the ledger if that is not the last one.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import groupby
from typing import Any
from urllib.parse import quote, unquote

from pfspark.model.constants import RoundKind
from pfspark.storage.rounds.cursors import from_micros, to_micros
from pfspark.storage.rounds.ledger import LedgerRow, RestoredStore

logger = logging.getLogger(__name__)

PREFIX = "summary/"
"""The start of each key. Its other parts are percent-encoded, because a colon would mark the lake as a host."""


@dataclass(frozen=True)
class LedgerSummary:
    """The facts about a ledger that snapshots and rounds need.

    Attributes:
        round: The last committed round.
        lake: The digest of the first row, or an empty string if it has not been looked up.
        first_round: The first round whose table versions are those of this lake. It is later than 1 in a backup that Spark wrote.
        latest_round_time: The latest round time of any organization, or None if no round has run.
        last_rounds: The number of each organization's last round, ignoring restores.
        clocks: The time of each organization's last round or restore.
        restores: The rounds in which stores were restored.
        abandoned: The `opened` (claimed but uncommitted) rounds that may have rows at the table versions that `round` pins, or
            None if every `opened` round may have rows.
    """

    round: int = 0
    lake: str = ""
    first_round: int = 1
    latest_round_time: datetime | None = None
    last_rounds: Mapping[str, int] = field(default_factory=dict)
    clocks: Mapping[str, datetime] = field(default_factory=dict)
    restores: Mapping[int, tuple[RestoredStore, ...]] = field(default_factory=dict)
    abandoned: frozenset[int] | None = None

    def after(self, row: LedgerRow) -> LedgerSummary:
        """Return the summary that also covers the next row. Only the row's own summary can tell its `abandoned` rounds."""
        if row.kind == RoundKind.OPENED:
            return self
        if (stored := LedgerSummary.stored_in(row)) and stored.round == row.round:
            return stored
        played = row.turns if row.kind == RoundKind.PLAYED else {}
        return LedgerSummary(
            round=row.round,
            lake=self.lake,
            first_round=row.round if row.kind == RoundKind.COPIED else self.first_round,
            latest_round_time=max(filter(None, (self.latest_round_time, *row.turns.values())), default=None),
            last_rounds={**self.last_rounds, **dict.fromkeys(played, row.round)},
            clocks={**self.clocks, **row.turns},
            restores={**self.restores, row.round: row.restored} if row.restored else self.restores,
        )

    def added_to(self, row: LedgerRow) -> LedgerRow:
        """Return the row with this summary instead of an earlier one."""
        others = {key: value for key, value in row.cursors.items() if not key.startswith(PREFIX)}
        entries = {PREFIX + "/".join(quote(str(part), safe="") for part in parts): value for parts, value in self._entries()}
        return replace(row, cursors=others | entries)

    def _entries(self) -> Iterator[tuple[tuple[object, ...], int]]:
        """Encode the summary as entries of the `cursors` column: the parts of each key, and an integer. `_parse` decodes them."""
        yield ("round", self.lake), self.round
        yield ("first_round",), self.first_round
        if self.latest_round_time is not None:
            yield ("latest_round_time",), to_micros(self.latest_round_time)
        yield from ((("last_round", org), number) for org, number in self.last_rounds.items())
        yield from ((("clock", org), to_micros(at)) for org, at in self.clocks.items())
        for number, stores in self.restores.items():
            yield from ((("restore", number, index, each.org, each.store), each.to) for index, each in enumerate(stores))
        if self.abandoned is not None:
            yield ("abandoned",), len(self.abandoned)
            yield from ((("abandoned", first), last) for first, last in _ranges(self.abandoned))

    @staticmethod
    def stored_in(row: LedgerRow) -> LedgerSummary | None:
        """Return the summary in a row's cursors, which may be that of an earlier round, or None if it has no valid one."""
        try:
            return _parse(row)
        except (AttributeError, OverflowError, TypeError, ValueError) as error:  # the row's digest reveals the damage
            logger.info("Ignoring the invalid summary in round %s of the ledger: %r", row.round, error)
            return None


def _ranges(numbers: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yield the first and last number of each consecutive run.

    Ranges keep the summary small when a service that fails at each restart abandons many consecutive rounds.
    """
    for _, run in groupby(enumerate(sorted(numbers)), lambda pair: pair[1] - pair[0]):
        consecutive = [number for _, number in run]
        yield consecutive[0], consecutive[-1]


def _parse(row: LedgerRow) -> LedgerSummary | None:
    """Decode the summary in a row's `cursors`. Return None if its round numbers are inconsistent with the row."""
    values: dict[str, Any] = {"last_rounds": {}, "clocks": {}, "restores": {}}
    restored: dict[tuple[int, int], RestoredStore] = {}
    abandoned, abandoned_count = set[int](), None
    for key, value in row.cursors.items():
        match [*map(unquote, key.removeprefix(PREFIX).split("/"))] if key.startswith(PREFIX) else []:
            case ["round", lake]:
                values |= {"round": int(value), "lake": row.digest if row.round == 1 else lake}
            case ["first_round"]:
                values["first_round"] = int(value)
            case ["latest_round_time"]:
                values["latest_round_time"] = from_micros(value)
            case ["last_round", org]:
                values["last_rounds"][org] = int(value)
            case ["clock", org]:
                values["clocks"][org] = from_micros(value)
            case ["restore", number, index, org, store]:
                restored[int(number), int(index)] = RestoredStore(org, store, value)
            case ["abandoned"]:
                abandoned_count = value
            case ["abandoned", first] if 0 < int(first) <= value < row.round:
                abandoned.update(range(int(first), value + 1))
    for (restored_in, _), each in sorted(restored.items()):
        values["restores"][restored_in] = (*values["restores"].get(restored_in, ()), each)
    summary = LedgerSummary(**values, abandoned=frozenset(abandoned) if len(abandoned) == abandoned_count else None)
    return summary if 1 <= summary.first_round <= summary.round <= row.round else None
