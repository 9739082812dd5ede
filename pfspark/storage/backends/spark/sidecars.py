"""The locks and small files beside the tables of a lake, of which a catalog or an object store has none."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime, timedelta
from typing import Any

from pfspark.storage.sidecars.presence import Presence
from pfspark.storage.sidecars.writer_lock import WriterLock


class Sidecars:
    """Offers no locks. Writers then exclude each other through the ledger, and syncs through their leases."""

    has_locks = False

    def writer_lock(self, holder: str, *, runs_rounds: bool, max_wait: timedelta) -> WriterLock | None:
        """Take the lock that admits one writer of rounds, or return None if there are no locks."""
        return None

    def append_lock(self) -> AbstractContextManager[None]:
        """Keep other processes from writing the user tables for the duration of the block, if there are locks."""
        return nullcontext()

    def sync_lock(self, account: str) -> AbstractContextManager[bool] | None:
        """Return the lock that admits one sync of an account and yields whether it is held, or None if there are no locks."""
        return None

    def announcing_maintenance(self) -> AbstractContextManager[Callable[[], None]]:
        """Show other processes that `maintain` is running, and yield a function that lets waiting writers go first."""
        return nullcontext(lambda: None)

    def maintenance_needs_lock(self) -> bool:
        """Return whether `maintain` is running, and cannot proceed while another process keeps the writer role."""
        return False

    def announcing_sync(self, sync: str) -> AbstractContextManager[Callable[[], None]]:
        """Show without a commit that a sync is running, and yield a function that gives a sign of life."""
        return nullcontext(lambda: None)

    def sync_presence(self, sync: str) -> Presence | None:
        """Return whether a sync is inside `announcing_sync`, or None if that cannot be known. This needs only read access."""
        return None

    def forget_sync(self, sync: str) -> None:
        """Remove what `announcing_sync` has left of a sync that is not running."""

    def save_certificate(self, certificate: Mapping[str, Any], at: datetime) -> None:
        """Keep the result of an audit, if the lake can store files beside its tables."""

    def certificate(self) -> dict[str, Any] | None:
        """Return the result of the last audit with its time in `at`, or None if none is kept."""
        return None
