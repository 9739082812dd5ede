"""Change the files of several directories at once. Each file waits for its own sync, and a journal commits many together."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from threading import Event
from typing import TypeVar

from pfspark.sync.decisions import Decision
from pfspark.sync.files.disk import Disk
from pfspark.sync.sync_pass import SyncPass

THREADS = 16
RENEWAL_INTERVAL_S = 10.0

D = TypeVar("D", bound=Decision)
Change = Callable[[int, D], None]
"""Changes a decision's file in the directory that has the given descriptor, or raises OSError."""
_Problems = list[tuple[str, int]]


def change_files(sync: SyncPass, disk: Disk, rows: Iterable[D], change: Change[D]) -> list[D]:
    """Return the rows whose change is durable, and report the others."""
    by_pair, is_stopped, changed = defaultdict[str, list[D]](list), Event(), []
    for row in rows:
        by_pair[row["pair"]].append(row)
    sync.renew()
    with ThreadPoolExecutor(THREADS) as threads:
        try:
            futures = {
                id: threads.submit(_change_directory, disk, sync.active[id].name or "", group, change, is_stopped)
                for id, group in by_pair.items()
            }
            while wait(futures.values(), RENEWAL_INTERVAL_S).not_done:
                sync.renew()
        finally:
            is_stopped.set()  # after an interrupt, or if another sync has taken over
    for id, future in futures.items():
        done, problems = future.result()
        changed += done
        for reason, amount in problems:
            sync.leave_out(sync.active[id], reason, amount)
    return changed


def _change_directory(
    disk: Disk, name: str, rows: Sequence[D], change: Change[D], is_stopped: Event
) -> tuple[list[D], _Problems]:
    changed, problems = [], []
    try:
        with disk.changing(name) as directory:
            for row in rows:
                if is_stopped.is_set():
                    break
                try:
                    change(directory, row)
                    changed.append(row)
                except OSError as error:
                    problems.append((f"{row['identity']!r}: {error.strerror}", 1))
    except OSError as error:
        return [], [(f"the directory {name!r} cannot be changed: {error.strerror}", len(rows))]
    return changed, problems
