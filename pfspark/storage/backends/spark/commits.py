"""What surrounds each commit: its lock, the hook, retries and the conversion of errors."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager

from pfspark.storage.backends.memory import Memory
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.backends.spark.process_locks import ProcessLocks
from pfspark.storage.delta.fallback import DeltaRsUnsupportedError, is_storage_error
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, is_write_conflict, write_error
from pfspark.storage.rounds.ledger import ROUND_TABLES

MAX_ATTEMPTS = 6
"""Attempts for a statement that conflicts with concurrent appends."""

Hook = Callable[[str], object]


class Commits:
    """Guards the commits to storage that makes them durable by itself.

    A write nests these in the order `lock`, `cleaning_up`, and `committing` or `retrying`, both of which are `durable`, and
    thereby `exclusive`.
    """

    def __init__(self, location: Location, memory: Memory, hook: Hook) -> None:
        self._where, self._memory, self._hook = location.where, memory, hook
        self._process_locks = ProcessLocks(location)
        self._thread_locks: dict[str, threading.RLock] = {}
        self.creation_lock = threading.RLock()
        """Keeps the threads of this process from creating or altering a table at once."""

    def lock(self, name: str) -> AbstractContextManager[object]:
        """Serialize the writes to a table. Round tables have a single writer, and need no lock."""
        return contextlib.nullcontext() if name in ROUND_TABLES else self._shared_table_lock(name)

    def _shared_table_lock(self, name: str) -> AbstractContextManager[object]:
        return self._thread_locks.setdefault(name, threading.RLock())

    def exclusive(self, name: str) -> AbstractContextManager[None]:
        """Keep other processes from committing to a table during the block, if the storage could lose one of the commits."""
        return self._process_locks.holding(name)

    def cleaning_up(self, name: str) -> AbstractContextManager[None]:
        """Delete the uncommitted files of an append that fails in the block, if these can be told from others."""
        return contextlib.nullcontext()

    @contextlib.contextmanager
    def committing(self, name: str) -> Iterator[None]:
        """Make a commit durable, call the hook before and after it, and convert Spark and storage errors to `LakeError`."""
        self._hook(f"before {name}")
        try:
            with self.durable(name):
                yield
        except DeltaRsUnsupportedError:
            raise
        except Exception as error:
            if not (isinstance(error, SPARK_ERRORS) or is_storage_error(error)):
                raise
            raise write_error(self._where, name, error) from error
        self._hook(f"after {name}")

    def retrying[T](self, name: str, statement: Callable[[], T]) -> T:
        """Run a statement that modifies a table and return its result, retrying after conflicts with concurrent appends.

        Raises:
            DamageError: If a file is missing or corrupt.
            LakeError: If the statement fails for another reason.
        """
        with contextlib.ExitStack() as after_conflict:
            for attempt in range(1, MAX_ATTEMPTS + 1):
                try:
                    with self.durable(name):
                        return statement()
                except SPARK_ERRORS as error:
                    if attempt == MAX_ATTEMPTS or not is_write_conflict(error):
                        raise as_damage_error(error) or write_error(self._where, name, error) from error
                if attempt == 1:
                    after_conflict.enter_context(self._process_locks.pausing_appends(name))
        raise AssertionError("the last attempt returns or raises")

    @contextlib.contextmanager
    def durable(self, name: str) -> Iterator[None]:
        """Count the commit that the block attempts, and `sync` the table if it succeeds."""
        self._prepare(name)
        try:
            with self.exclusive(name):
                yield
        finally:
            self._memory.write_count += 1
            self._memory.commit_attempts[name] += 1
        self.sync(name)

    def _prepare(self, name: str) -> None:
        """Make sure that a commit may build on the table's latest version."""

    def sync(self, name: str) -> None:
        """Make sure that the commits of a table survive a power failure."""

    def sync_other_writers(self, names: Iterable[str]) -> None:
        """Sync those of the tables to which a killed process or an external writer has committed."""
