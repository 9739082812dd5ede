"""Mail and faults for the tests of `sync`, and short forms of its result and of a server's contents."""

from __future__ import annotations

import itertools
import re
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.lake.syncs import Syncs
from pfspark.model.constants import ROW_BATCH
from pfspark.sync.control import watch
from tests.support.output_validation import assert_declared
from tests.support.shortcuts import assert_no_shortcuts


class Killed(BaseException):
    """Ends a sync at once, as a signal would."""


def killing(commits: int):
    """Return a hook under which the process dies before or after a commit, and writes nothing more."""
    assert_no_shortcuts()
    points = itertools.count()

    def hook(point):
        if next(points) >= commits:
            raise Killed

    return hook


def cut_every(period: int, pattern: bytes):
    """Return a fault that loses the response to every so many of the matching commands."""
    numbers = itertools.count(1)

    def fault(command, send):
        response = send(command)
        if re.search(pattern, command[:200]) and next(numbers) % period == 0:
            raise ConnectionError
        return response

    return fault


def answer(command: bytes, text: str) -> bytes:
    return command.split(b" ", 1)[0] + b" %b\r\n" % text.encode()


def without_oldest_uid(response: bytes) -> bytes:
    return re.sub(rb"\* SEARCH \d+(?= )", b"* SEARCH", response)


def without_mailbox(response: bytes, name: str) -> bytes:
    return re.sub(rb'\* LIST [^\r]* "?Public/%b"?\r\n' % re.escape(name.encode()), b"", response)


def mail(subject: str, text: bytes = b"text\n") -> bytes:
    return f"From: ann@example.org\nSubject: {subject}\nMessage-ID: <{subject.replace(' ', '.')}@example.org>\n\n".encode() + text


def post_row_batch(lake, store: str, folder: str, name: str = "rows", **options) -> None:
    """Post a batch of a table's rows. Its body looks like mail, so that only its property can exclude it."""
    lake.post(store, folder, mail(name), name, {ROW_BATCH: "{}"}, **options)


def sync(lake, server, store: str = "A", direction: str = "both", **options) -> dict[str, int]:
    """Synchronize `/Shared` with a server or a directory, and return the totals that are not zero."""
    method, target = (lake.sync_files, server) if isinstance(server, Path) else (lake.sync_imap, server.url)
    folders = method(target, store, "/Shared", direction=direction, **options)
    assert all(amount >= 0 for counts in folders.values() for amount in counts.values())
    return dict(sum(map(Counter, folders.values()), Counter()))


@contextmanager
def watching(lake, start):
    """Call `start` in a thread with a `Lake` of its own, to run a watching sync. Yield a function that waits for a condition."""
    stop, run_if_due = threading.Event(), watch._Schedule.run_if_due

    def run_or_stop(schedule, has_news):
        if stop.is_set():
            raise KeyboardInterrupt
        return run_if_due(schedule, has_news)

    def until(condition):
        for _ in range(600):
            if condition():
                return
            assert not running.done(), running.result()
            time.sleep(2)
        pytest.fail("The sync did not get there.")

    lake.close()
    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor() as pool:
        patch.setattr(watch._Schedule, "run_if_due", run_or_stop)
        running = pool.submit(start, Lake.open(lake._context.where, lake._context.tables.spark))
        try:
            yield until
        finally:
            stop.set()
    assert isinstance(running.exception(), KeyboardInterrupt)


def held(lake, store: str = "A") -> tuple[str | None, list[str]]:
    """Return the ID of a store's list of held deletions, and their paths below `/Shared`."""
    records = [each for each in Syncs(lake).held() if each["store"] == store]
    for each in records:
        assert_declared(each)
    return records[0]["list"] if records else None, [
        f"{each['folder']}/{each['name']}".removeprefix("/Shared/") for each in records
    ]


def problems(lake) -> dict[str, int]:
    """Return the count of each problem of the lake's syncs."""
    found = Counter()
    for record in Syncs(lake).status():
        assert_declared(record)
        found.update({each["problem"]: each["count"] for each in record["problems"]})
    return dict(found)


def subjects(server) -> dict[str, list[str]]:
    """Return the sorted subjects of each mailbox, without an empty root."""
    return {name: sorted(each.subject for each in mails) for name, mails in server.contents().items() if name or mails}


def items(lake, store: str = "A") -> dict[str, list[str]]:
    """Return the sorted names of the items in each folder that has any, by its path below `/Shared`."""
    found: dict[str, list[str]] = {}
    for row in lake.items(store).where("not deleted").select("path", "name").orderBy("name").collect():
        found.setdefault(row["path"].removeprefix("/Shared").removeprefix("/"), []).append(row["name"])
    return found


def lake_with_stores(path, spark, stores="AB") -> Lake:
    """Return a lake whose stores all have `/Shared`."""
    lake = Lake.create(path, spark, ahead=True)
    folders, sites = {"/Shared": {"replicas": [*stores]}}, {store: {"site": "S"} for store in stores}
    lake.apply({"profile": "modern", "stores": sites, "folders": folders})
    lake.run(flush=True)
    return lake


def exchange(lake, targets: dict, **options) -> list[dict[str, int]]:
    """Synchronize each store's target and flush, until a pass changes nothing. Return the totals of the last passes."""
    for _ in range(6):
        totals = [sync(lake, target, store, delete=True, **options) for store, target in targets.items()]
        if not lake.run(flush=True) and all(each.keys() <= {"known", "unkept"} for each in totals):
            return totals
    raise AssertionError(f"The sites do not come to rest: {totals}")
