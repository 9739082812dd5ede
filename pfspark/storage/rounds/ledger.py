"""The ledger table `rounds`: one row per round number, chained to the earlier rows by a digest.

A row of kind `opened` only claims its round number for a new writer. Rows that other tables have under that number are never
committed. A row of every other kind commits its round.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import datetime
from typing import Any

from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.rules.history_invariants import APPEND_ONLY_TABLES

FORMAT = 7
"""Current storage format. A lake with a higher one was written by a newer pfspark.

Format 1 has no digests of history rows, format 2 no receipt counts (`schemas.ADDED_COLUMNS`), and format 3 no state tables
(`schemas.STATE_TABLES`). Format 4 has other row digests (`sha256_digests`). Format 5 has no bases of edits, upserts and
undeletions, and format 6 no blocks (`model.blocks`). These three need no migration round: a table gains its columns with its
next write, and the first committed round upgrades the lake.
"""
LEDGER = "rounds"
TXN_APP_ID = "pfspark"
"""The `txnAppId` under which round numbers are recorded in the Delta logs."""

ROUND_TABLES = tuple(name for name, table in TABLES.items() if "round" in table.names and name != LEDGER)
"""The tables that rounds write. Users write all others, at any time."""
HISTORY_TABLES = tuple(name for name in ROUND_TABLES if name not in STATE_TABLES)
"""The tables in which rounds record what happened. The state tables are derived from them."""
USER_TABLES = tuple(name for name in TABLES if name not in (*ROUND_TABLES, LEDGER))
"""The "user tables": the input tables of rounds (`organizations`, `stores`, `links`, `edits` and `content`).

Users write them at any time, and their rows have no round number. The term does not mean a table that a user syncs with a folder.
"""

COMPACTED_TABLES = tuple(name for name in ROUND_TABLES if name not in APPEND_ONLY_TABLES)
"""The tables that compaction rewrites with fewer rows."""
REWRITTEN_TABLES = (*COMPACTED_TABLES, "changes")
"""The tables that are ever rewritten. `changes` is rewritten only to withdraw changes after a host was rolled back."""

MAP_COLUMNS = ("versions", "cursors", "counts", "next_due", "facts")
"""The columns of the ledger that are maps."""

AsOf = int | datetime | None


@dataclass(frozen=True)
class RestoredStore:
    """A store whose own rows (`state`, `replicas`, `backfill`, `agenda`) were restored to round `to`."""

    org: str
    store: str
    to: int


@dataclass(frozen=True, kw_only=True)
class LedgerRow:
    """A row of the ledger (`schemas.TABLES["rounds"]`)."""

    round: int
    kind: str
    writer: str
    turns: Mapping[str, datetime] = field(default_factory=dict)
    began: datetime
    ended: datetime
    versions: Mapping[str, int]
    cursors: Mapping[str, int]
    counts: Mapping[str, int] = field(default_factory=dict)
    next_due: Mapping[str, datetime] = field(default_factory=dict)
    restored: tuple[RestoredStore, ...] = ()
    digest: str = ""
    format: int = FORMAT
    facts: Mapping[str, str] = field(default_factory=dict)

    @property
    def has_state_tables(self) -> bool:
        """Whether the round pins the state tables, which formats 1 to 3 lack."""
        return self.versions.keys() >= {*STATE_TABLES}

    @classmethod
    def read(cls, row: Mapping[str, Any]) -> LedgerRow:
        """Build a ledger row from a dictionary produced by Arrow."""
        maps = {name: dict(row[name] or ()) for name in MAP_COLUMNS}
        turns = {turn["org"]: turn["now"] for turn in row["turns"] or ()}
        return cls(**{**row, **maps, "turns": turns, "restored": parse_restored(row["restored"])})

    def to_dict(self) -> dict[str, Any]:
        """Return the row as a dictionary that Arrow accepts."""
        maps = {name: sorted(getattr(self, name).items()) for name in MAP_COLUMNS}
        turns = [{"org": org, "now": now} for org, now in sorted(self.turns.items())]
        restored = [asdict(each) for each in self.restored]
        return {**{each.name: getattr(self, each.name) for each in fields(self)}, **maps, "turns": turns, "restored": restored}

    def sealed(self, before: str) -> LedgerRow:
        """Return a copy whose digest covers this row and the previous row's digest, `before`."""
        content = {**vars(self), "restored": [*map(asdict, self.restored)], "digest": before}
        if not self.facts:
            del content["facts"]  # as in rows of format 1
        text = json.dumps(content, sort_keys=True, default=lambda each: each.isoformat())
        return replace(self, digest=hashlib.sha256(text.encode()).hexdigest())


def parse_restored(rows: Iterable[Mapping[str, Any]] | None) -> tuple[RestoredStore, ...]:
    """Parse the `restored` column of a ledger row."""
    return tuple(RestoredStore(**row) for row in rows or ())
