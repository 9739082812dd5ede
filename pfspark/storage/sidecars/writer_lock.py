"""The file lock that admits one writer of rounds to a local lake. The file also has the last version of the ledger."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from pfspark.errors import OtherWriterError
from pfspark.storage.recovery import durability
from pfspark.storage.sidecars import locks
from pfspark.storage.sidecars.locks import open_lock_file, parse_ledger_version, try_lock, unlock
from pfspark.storage.sidecars.sidecar_files import WRITER_LOCK

LOCK_POLL_S = 0.1


class WriterLock:
    """The lock, held from the construction until `release`."""

    def __init__(self, lake_dir: Path, holder: str, *, runs_rounds: bool, max_wait: timedelta) -> None:
        """Take the lock for rounds or for maintenance. `holder` names the host and the process.

        Raise `OtherWriterError` if another writer holds the lock: at once, or after `max_wait` while `maintain` is running.
        """
        self._lake_dir, self._holder = lake_dir, holder
        self._file = open_lock_file(lake_dir / WRITER_LOCK)
        try:
            self._acquire(runs_rounds, max_wait)
        except BaseException:
            self._file.close()
            raise
        self.require_in_place()
        self.record_ledger_version(parse_ledger_version(self._file.read(200)))

    def _acquire(self, runs_rounds: bool, max_wait: timedelta) -> None:
        file, lake_dir = self._file, self._lake_dir
        if try_lock(file, lake_dir):
            return
        deadline = time.monotonic() + max_wait.total_seconds()
        holder = os.pread(file.fileno(), 200, 0).decode("utf-8", "replace").partition("\n")[0] or "unknown"
        with locks.reporting_long_wait(f"{'maintenance' if runs_rounds else 'rounds'} in {lake_dir} (process {holder})"):
            while True:
                may_wait = locks.is_maintenance_announced(lake_dir) and time.monotonic() < deadline
                if try_lock(file, lake_dir):
                    return
                if not may_wait:
                    raise OtherWriterError(
                        f"Another writer is running rounds in {lake_dir} (host and process: {holder}). Wait for it to finish, "
                        "or stop it. You can still query the lake and submit edits."
                    )
                if runs_rounds:
                    locks.ask_maintenance_to_pause(lake_dir)
                time.sleep(LOCK_POLL_S)

    def require_in_place(self) -> None:
        """Raise `OtherWriterError` if the locked file was deleted or replaced.

        The directory may then hold a different lake, which another writer could be using.
        """
        with suppress(OSError):
            if os.path.samestat(os.fstat(self._file.fileno()), os.stat(self._lake_dir / WRITER_LOCK)):
                return
        raise OtherWriterError(
            f"The writer's lock file in {self._lake_dir} no longer exists: the lake was moved or replaced, or the file was "
            "deleted. Nothing was written. Reopen the lake and try again."
        )

    def record_ledger_version(self, version: int) -> None:
        """Write the lock holder and the latest ledger version to the file."""
        with suppress(OSError):  # the commit is valid even if a full disk prevents this note
            self._file.seek(0)
            self._file.truncate()
            self._file.write(f"{self._holder}\n{version}\n".encode())
            self._file.flush()

    def sync(self) -> None:
        """Sync the file to disk."""
        durability.flush([self._lake_dir / WRITER_LOCK])

    def release(self) -> None:
        """Release the lock, and close the file."""
        with suppress(OSError), self._file:
            unlock(self._file)
