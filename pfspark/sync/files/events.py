"""Wait for changes in a directory tree."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from queue import Empty, SimpleQueue

from pfspark.documents.names import item_name
from pfspark.sync.files.paths import MARKER, ROOT, is_temporary

logger = logging.getLogger(__name__)

QUIET_MS, LONGEST_DELAY_MS = 300, 3_000
"""Events are reported after a pause, so that an editor can finish saving in several steps."""
FIRST_PAUSE_S, LAST_PAUSE_S = 0.5, 600.0
"""The pause before a new subscription, which doubles until an event arrives."""
CLOSE_TIMEOUT_S = 5.0


class Events:
    """A subscription to the events of a tree."""

    def __init__(self, root: bytes) -> None:
        self._root, self._stop, self._names = root.rstrip(b"/"), threading.Event(), SimpleQueue[set[str]]()
        self._thread = threading.Thread(target=self._listen, args=(os.fsdecode(root),), name="pfspark-events", daemon=True)
        self._thread.start()

    def _listen(self, root: str) -> None:
        """Subscribe again after an error, which one file name that is not UTF-8 can cause."""
        try:
            import watchfiles
        except ImportError as error:
            logger.warning("Changes in %s are found only by periodic scans: %s. Install the `watch` extra.", root, error)
            return
        options = {"step": QUIET_MS, "debounce": LONGEST_DELAY_MS, "stop_event": self._stop, "ignore_permission_denied": True}
        pause = 0.0
        while not self._stop.wait(pause):
            try:
                for events in watchfiles.watch(root, watch_filter=None, raise_interrupt=False, **options):  # type: ignore[arg-type]
                    self._report(os.fsencode(path) for _, path in events)
                    pause = 0
            except (OSError, RuntimeError, ValueError) as error:
                level = logging.INFO if pause else logging.WARNING
                logger.log(level, "Scanning %s periodically until it sends events again: %s.", root, error)
                self._names.put({ROOT})  # events were lost
            pause = min(max(2 * pause, FIRST_PAUSE_S), LAST_PAUSE_S)

    def _report(self, paths: Iterable[bytes]) -> None:
        relevant = (each for each in paths if (name := os.path.basename(each)) != MARKER and not is_temporary(item_name(name)))
        if names := {ROOT + item_name(each[len(self._root) :]).rstrip("/") for each in relevant}:
            self._names.put(names)

    def wait(self, seconds: float) -> set[str]:
        """Wait at most this long, and return the names of the entries that have changed since the last call."""
        names = set[str]()
        with suppress(Empty):
            while True:
                names |= self._names.get(timeout=0 if names else seconds)
        return names

    def close(self) -> None:
        """End the subscription. A dead mount may block its thread."""
        self._stop.set()
        self._thread.join(CLOSE_TIMEOUT_S)
