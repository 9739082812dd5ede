"""Wait for changes in a directory tree."""

from __future__ import annotations

import logging
import os
import threading
import time

logger = logging.getLogger(__name__)

SCAN_INTERVAL_S = 30.0
"""The time between scans without an event. Network shares send none for the changes of other machines."""
QUIET_MS, LONGEST_DELAY_MS = 300, 3_000
"""Events are reported after a pause, so that an editor can finish saving in several steps."""
FIRST_PAUSE_S, LAST_PAUSE_S = 0.5, 600.0
"""The pause before a new subscription, which doubles until an event arrives."""


class Events:
    """A subscription to the events of a tree."""

    def __init__(self, root: bytes) -> None:
        self._changed, self._stop, self._scanned_at = threading.Event(), threading.Event(), time.monotonic()
        self._thread = threading.Thread(target=self._listen, args=(os.fsdecode(root),), name="pfspark-events", daemon=True)
        self._thread.start()

    def _listen(self, root: str) -> None:
        """Subscribe again after an error, which one file name that is not UTF-8 can cause."""
        try:
            import watchfiles
        except ImportError as error:
            logger.warning(
                "Scanning %s every %d seconds: %s. For events, install the `watch` extra.", root, SCAN_INTERVAL_S, error
            )
            return
        options = {"step": QUIET_MS, "debounce": LONGEST_DELAY_MS, "stop_event": self._stop, "ignore_permission_denied": True}
        pause = 0.0
        while not self._stop.wait(pause):
            try:
                for _ in watchfiles.watch(root, watch_filter=None, raise_interrupt=False, **options):  # type: ignore[arg-type]
                    self._changed.set()
                    pause = 0
            except (OSError, RuntimeError, ValueError) as error:
                level = logging.INFO if pause else logging.WARNING
                logger.log(level, "Scanning %s every %d seconds until it sends events again: %s.", root, SCAN_INTERVAL_S, error)
                self._changed.set()  # events were lost
            pause = min(max(2 * pause, FIRST_PAUSE_S), LAST_PAUSE_S)

    def wait(self, seconds: float) -> bool:
        """Wait at most this long, and return whether the tree should be scanned."""
        if not self._changed.wait(seconds) and time.monotonic() - self._scanned_at < SCAN_INTERVAL_S:
            return False
        self._changed.clear()
        self._scanned_at = time.monotonic()
        return True

    def close(self) -> None:
        """End the subscription."""
        self._stop.set()
        self._thread.join()
