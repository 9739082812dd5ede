"""Decide what a pass scans: under `--watch`, the places of events, and the whole tree from time to time."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pfspark.errors import RefusedError, UsageError
from pfspark.mail.files import open_regular
from pfspark.spark.jobs.watchdog import Watched
from pfspark.sync.files.events import Events
from pfspark.sync.files.listing import Listing
from pfspark.sync.files.mounts import Mounts
from pfspark.sync.files.paths import MARKER, ROOT
from pfspark.sync.files.scanner import Scan, Scanner

SCAN_INTERVAL_S = 30.0
"""The shortest time between scans of the whole tree. Network shares send no events for the changes of other machines."""
PAUSE_PER_SCAN = 20
"""The pause after such a scan, as a multiple of its duration."""
RESPONSE_TIMEOUT_S = 15.0
"""How long a watching sync waits for its directory. A hard mount of a dead server would block it, and its rounds, forever."""


class Monitor:
    """Produces the listings of one sync."""

    def __init__(self, root: bytes, scanner: Scanner, *, watches: bool) -> None:
        self._root, self.scanner, self._watches = root, scanner, watches
        self._events: Events | None = None
        self._volumes: object = None
        self._blocked: Watched[Any] | None = None
        self._timeouts = 0
        """The timeouts since the last quick scan. Each doubles the limit, because the directory may only be slow."""
        self._full_scan_at = -math.inf
        self._compared: dict[str, Scan] | None = None
        """The scans that the last pass has compared with the lake."""

    def prepare(self, mounts: Mounts) -> None:
        """Check that the directory responds. Subscribe to its events again if it is on other volumes than before."""
        if not self._watches:
            return
        below = self._root.rstrip(b"/") + b"/"
        volumes = self._guarded(self._identify_root), {each for each in mounts.points if each.startswith(below)}
        if volumes != self._volumes:
            self.close()
            self._events, self._volumes, self._full_scan_at = Events(self._root), volumes, -math.inf

    def _identify_root(self) -> tuple[int, int]:
        with suppress(OSError):  # unlike the status, this is not answered from a cache. `Marker` reports an error.
            open_regular(os.path.join(self._root, MARKER)).close()
        try:
            status = os.stat(self._root)
        except OSError as error:
            self._volumes = None
            raise RefusedError(
                f"Cannot read the directory {os.fsdecode(self._root)!r}: {error.strerror}. Mount or create it."
            ) from error
        return status.st_dev, status.st_ino

    def listing(self, mounts: Mounts) -> Listing:
        """List the tree for a pass. The scans of directories without events may be reused."""
        self._compared = self._scan(mounts, is_full=time.monotonic() >= self._full_scan_at)
        return Listing(self._compared)

    def second_listing(self) -> Listing:
        """List the whole tree again during a pass."""
        self._compared = None
        return Listing(self._scan(Mounts(), is_full=True))

    def _scan(self, mounts: Mounts, *, is_full: bool) -> dict[str, Scan]:
        started = time.monotonic()
        self.scanner.forget_entries([ROOT] * is_full)
        scans = self._guarded(lambda: self.scanner.scan(mounts))
        if is_full:
            ended = time.monotonic()
            self._full_scan_at = ended + max(SCAN_INTERVAL_S, PAUSE_PER_SCAN * (ended - started))
            self._timeouts = 0 if ended - started < RESPONSE_TIMEOUT_S else self._timeouts
        return scans

    def _guarded[T](self, read: Callable[[], T]) -> T:
        """Raise RefusedError if a read makes no progress. No other starts until it ends."""
        if not self._watches:
            return read()
        if self._blocked is None or self._blocked.future.done():
            if (watched := Watched(None, read)).wait(RESPONSE_TIMEOUT_S * 2**self._timeouts):
                return watched.future.result()
            self._blocked, self._timeouts = watched, self._timeouts + 1
        raise RefusedError(f"The directory {os.fsdecode(self._root)!r} does not respond. Check its server or disk.")

    def wait(self, seconds: float) -> bool:
        """Wait at most this long, and return whether the tree may have changed."""
        if self._events is None:
            time.sleep(seconds)
            return True
        self.scanner.forget_entries(changed := self._events.wait(seconds))
        return bool(changed) or (time.monotonic() >= self._full_scan_at and self._has_changed())

    def _has_changed(self) -> bool:
        """Scan the whole tree. That is cheaper than an idle pass, which takes Spark jobs unless the lake is local."""
        compared = None if self.scanner.is_outdated else self._compared
        try:
            self.prepare(mounts := Mounts())
            return self._scan(mounts, is_full=True) != compared
        except (RefusedError, UsageError):  # the pass meets the error again, and reports it
            return True

    def close(self) -> None:
        """Stop listening for events."""
        if self._events:
            self._events.close()
