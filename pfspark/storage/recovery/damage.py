"""Find damage under the committed rounds of a local lake from its logs and file sizes, without reading any rows."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from pfspark.storage.delta.delta_log import LOG, Log, commit_name
from pfspark.storage.rounds.ledger import LEDGER, ROUND_TABLES, LedgerRow
from pfspark.storage.sidecars.locks import UNKNOWN_VERSION, recorded_ledger_version


class Damage(NamedTuple):
    """A missing or incomplete file of a table."""

    table: str
    file: str


def last_version(log: Log, pinned: int = UNKNOWN_VERSION) -> int:
    """Return the last version that a table must have, given a version that the ledger pins."""
    recorded = recorded_ledger_version(log.table.parent) if log.table.name == LEDGER else UNKNOWN_VERSION
    return max(log.expected, pinned, recorded)


def damaged_log_files(log: Log, pinned: int = UNKNOWN_VERSION) -> list[str]:
    """Return the missing or corrupt files of a table's log, or `["_delta_log"]` if the whole log is missing."""
    if log.commits or log.checkpoints:
        return log.damaged_log_files(last_version(log, pinned))
    has_existed = last_version(log, pinned) >= 0 or any(log.table.parent.glob("*/*.parquet"))
    return [LOG] if has_existed else []


def find(lake: Path, row: LedgerRow, unpinned: Iterable[str] = ()) -> Iterator[Damage]:
    """Yield the damaged files of the ledger, of the tables that its last `row` pins, and of the `unpinned` tables."""
    for name, pinned in {LEDGER: UNKNOWN_VERSION, **row.versions, **dict.fromkeys(unpinned, UNKNOWN_VERSION)}.items():
        log = Log.tail(lake / name)
        yield from (Damage(name, file) for file in (*damaged_log_files(log, pinned), *log.damaged_data_files(log.latest)))


def lost_ledger_commit(lake: Path, row: LedgerRow) -> Damage | None:
    """Return the ledger's next commit file if a table has rows that were written after it, as in a copy of a running lake.

    These rows would become visible when their round number is used again. The caller must hold the writer lock, or check that
    `row` is still the last one.
    """
    for name in row.versions.keys() & {*ROUND_TABLES}:
        log = Log.tail(lake / name)
        later = filter(None, map(log.commit, range(row.versions[name] + 1, log.latest + 1)))
        # Other operations, such as OPTIMIZE, take their `userMetadata` from the user's session.
        rounds = (str(commit.info.get("userMetadata")) for commit in later if commit.info.get("operation") == "WRITE")
        if any(number.isdigit() and int(number) > row.round + 1 for number in rounds):
            return Damage(LEDGER, commit_name(Log.tail(lake / LEDGER).latest + 1))
    return None
