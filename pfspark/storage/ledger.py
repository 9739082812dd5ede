"""The ledger table `rounds`: one row per round number, chained to the earlier rows by a digest."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import datetime
from functools import cached_property
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from pfspark.aliases import WithAliases
from pfspark.model.constants import RoundKind
from pfspark.model.schemas import STATE_TABLES, TABLES
from pfspark.rules.history_invariants import APPEND_ONLY_TABLES
from pfspark.spark import limits
from pfspark.spark.conversion import arrow_schema_of
from pfspark.storage import delta_rs
from pfspark.storage.fallback import attempt

FORMAT = 7
"""Current storage format. A lake with a higher one was written by a newer pfspark.

Format 1 has no digests of history rows, format 2 no receipt counts (`schemas.ADDED_COLUMNS`), and format 3 no state tables
(`schemas.STATE_TABLES`). Format 4 has other row digests (`sha256_digests`). Format 5 has no bases of edits, upserts and
undeletions, and format 6 no blocks (`model.blocks`). These three need no migration round: a table gains its columns with its
next write, and the first committed round upgrades the lake.
"""
LEDGER = "rounds"
MAX_CACHED_ROUNDS = limits.MAX_ROWS
"""Maximum number of ledger rows that the driver caches. A longer ledger is queried with Spark."""

ROUND_TABLES = tuple(name for name, table in TABLES.items() if "round" in table.names and name != LEDGER)
"""The tables that rounds write. Users write all others, at any time."""
HISTORY_TABLES = tuple(name for name in ROUND_TABLES if name not in STATE_TABLES)
"""The tables in which rounds record what happened. The state tables are derived from them."""
USER_TABLES = tuple(name for name in TABLES if name not in (*ROUND_TABLES, LEDGER))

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
class LedgerRow(WithAliases):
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
        content = {**asdict(self), "digest": before}
        if not self.facts:
            del content["facts"]  # as in rows of format 1
        text = json.dumps(content, sort_keys=True, default=lambda each: each.isoformat())
        return replace(self, digest=hashlib.sha256(text.encode()).hexdigest())


LOOKUP_COLUMNS = ("round", "kind", "turns", "ended", "restored", "format", "digest")
"""Columns needed to find a row. The others grow with the number of tables and are read for one row only."""


def resolve_as_of(ledger: pa.Table, as_of: AsOf, org: str | None = None) -> dict[str, Any]:
    """Resolve `as_of` to a round and collect the ledger data that a snapshot needs.

    A timestamp is compared with the round times of `org`, or of all organizations. The result is the last round before the first
    one whose time is later. A round in which the organization did not run can change only its user tables, and is included if it
    had ended by the timestamp in system time.

    Returns:
        A dictionary with the resolved `round`, the `last` round, the `uncommitted` rounds, the `restores`, the
        latest round time of any organization (`latest_round_time`), the highest `format` and the last `copied` round.
    """
    round_times = _round_times(ledger)
    restores = ledger.filter(pc.equal(ledger["kind"], RoundKind.RESTORED)).select(["round", "restored"])
    return {
        "round": _max(_rows_up_to(ledger, round_times, as_of, org)["round"]),
        "last": _max(ledger["round"]),
        "restores": restores.to_pylist(),
        "uncommitted": ledger.filter(pc.equal(ledger["kind"], RoundKind.OPENED))["round"].to_pylist(),
        "latest_round_time": _max(round_times["now"]),
        "format": _max(ledger["format"]),
        "copied": _max(ledger["round"].filter(pc.equal(ledger["kind"], RoundKind.COPIED))),
    }


def last_per_org(ledger: pa.Table, column: str) -> dict[str, Any]:
    """Return the time (`now`) or number (`round`) of each organization's last round."""
    round_times = _round_times(ledger.sort_by("round")).group_by("org", use_threads=False).aggregate([(column, "last")])
    return dict(zip(round_times["org"].to_pylist(), round_times[f"{column}_last"].to_pylist(), strict=True))


def _rows_up_to(ledger: pa.Table, round_times: pa.Table, as_of: AsOf, org: str | None) -> pa.Table:
    """Return the ledger rows up to a round or a time."""
    if as_of is None:
        return ledger
    if not isinstance(as_of, datetime):
        return ledger.filter(pc.less_equal(ledger["round"], as_of))
    org_times = round_times if org is None else round_times.filter(pc.equal(round_times["org"], org))
    latest = org_times.group_by("round").aggregate([("now", "max")])
    round_time = latest["now_max"].take(pc.index_in(ledger["round"], latest["round"].combine_chunks()))
    times = pc.coalesce(round_time.combine_chunks(), ledger["ended"].combine_chunks())  # see `requirements.MIN_ARROW_VERSION`
    candidates = ledger.filter(pc.less_equal(times, as_of))
    first_later_round = pc.min(ledger["round"].filter(pc.greater(round_time, as_of)))
    return candidates.filter(pc.less(candidates["round"], first_later_round)) if first_later_round.is_valid else candidates


def _round_times(ledger: pa.Table) -> pa.Table:
    """Explode the column `turns` into one row of `round`, `org` and `now` per round and organization."""
    turns = ledger["turns"].combine_chunks()
    flat = turns.flatten()
    number = ledger["round"].take(pc.list_parent_indices(turns))
    return pa.table({"round": number, "org": pc.struct_field(flat, "org"), "now": pc.struct_field(flat, "now")})


def _max(numbers: pa.ChunkedArray) -> Any:
    return pc.max(numbers).as_py()


def parse_restored(rows: Iterable[Mapping[str, Any]] | None) -> tuple[RestoredStore, ...]:
    """Parse the `restored` column of a ledger row."""
    return tuple(RestoredStore(**row) for row in rows or ())


@dataclass(frozen=True)
class CachedLedger:
    """The `LOOKUP_COLUMNS` of one version of a ledger, cached per data file. Full rows are read on demand."""

    files: Mapping[Path, pa.Table]
    read_file: Callable[[Path, pa.Schema], pa.Table]

    @classmethod
    def read(cls, table_dir: Path, version: int, previous: CachedLedger | None) -> CachedLedger | None:
        """Read the files that `previous` lacks. Return None if the ledger is unreadable or too large to cache."""
        if not delta_rs.is_within(table_dir, version, MAX_CACHED_ROUNDS, limits.MAX_BYTES):
            return None
        cached, schema = previous.files if previous else {}, arrow_schema_of(LEDGER, LOOKUP_COLUMNS)
        with attempt("read the ledger", table_dir):
            if paths := delta_rs.paths(table_dir, version):
                return cls(
                    {
                        path: cached[path] if path in cached and path.exists() else delta_rs.read_file(path, schema)
                        for path in paths
                    },
                    delta_rs.read_file,
                )
        return None

    @property
    def files_exist(self) -> bool:
        """Whether all cached files still exist."""
        return all(path.exists() for path in self.files)

    @cached_property
    def rows(self) -> pa.Table:
        """The cached rows of all files."""
        return pa.concat_tables(self.files.values())

    def row(self, round: int) -> dict[str, Any] | None:
        """Read all columns of a round's row, or return None if it cannot be read."""
        for path, rows in self.files.items():
            if pc.index(rows["round"], round).as_py() >= 0:
                with attempt("read the ledger file", path):
                    full = self.read_file(path, arrow_schema_of(LEDGER))
                    matches: list[dict[str, Any]] = full.filter(pc.equal(full["round"], round)).to_pylist()
                    return matches[0] if matches else None
        return None
