"""Change the files of several directories at once. Each file waits for its own sync, and a journal commits many together."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from threading import Event

from pfspark.sync.files.disk import Disk
from pfspark.sync.tree.decisions import Decision
from pfspark.sync.tree.sync_pass import SyncPass

THREADS = 16
RENEWAL_INTERVAL_S = 10.0

type Change[D: Decision] = Callable[[int, D], None]
"""Changes a decision's file in the directory that has the given descriptor, or raises OSError."""
_Problems = list[tuple[str, int]]


def change_files[D: Decision](sync: SyncPass, disk: Disk, rows: Sequence[D], change: Change[D]) -> list[D]:
    """Return the rows whose change is durable, and report the others."""
    by_pair, is_stopped, changed = defaultdict[str, list[D]](list), Event(), []
    for row in rows:
        by_pair[row["pair"]].append(row)
    tasks = [
        partial(_change_directory, disk, sync.active[id].name or "", group, change, is_stopped) for id, group in by_pair.items()
    ]
    sync.renew()
    # A large file comes alone. In this thread, an interrupt need not wait until all of it is written.
    results = [tasks[0]()] if len(rows) == 1 else _run_in_threads(sync, tasks, is_stopped)
    for id, (done, problems) in zip(by_pair, results, strict=True):
        changed += done
        for reason, amount in problems:
            sync.leave_out(sync.active[id], reason, amount)
    return changed


def _run_in_threads[T](sync: SyncPass, tasks: Sequence[Callable[[], T]], is_stopped: Event) -> list[T]:
    with ThreadPoolExecutor(THREADS) as threads:
        try:
            futures = [threads.submit(each) for each in tasks]
            while wait(futures, RENEWAL_INTERVAL_S).not_done:
                sync.renew()
        finally:
            is_stopped.set()  # after an interrupt, or if another sync has taken over
    return [each.result() for each in futures]


def _change_directory[D: Decision](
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
