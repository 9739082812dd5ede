"""Let one process at a time commit to a table at a URL or in a catalog, if its storage could lose one of two commits.

That is so on S3 unless all writers commit conditionally, and in a catalog whose warehouse is a local directory. Delta keeps the
commits of one driver apart by itself, so the threads of a process share a lock.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

from pfspark.errors import RefusedError
from pfspark.model.command_lines import run
from pfspark.spark.runtime.file_systems import has_hadoop_access
from pfspark.storage import conditional_commits, log_stores
from pfspark.storage.backends.spark.location import Location
from pfspark.storage.failures import SPARK_ERRORS, is_process_failure, is_temporary, plain_path, short_cause, write_error
from pfspark.storage.log_stores import NEVER_OVERLAP, OTHER_WRITERS, SAME_DRIVER
from pfspark.storage.session_checks import is_databricks
from pfspark.storage.sidecars.claims import Claim
from pfspark.storage.sidecars.locks import append_lock
from pfspark.storage.sidecars.sidecar_files import COMMIT_LOCKS, UNCONDITIONAL_MARK
from pfspark.storage.sidecars.writer_marks import WriterMarks

Lock = Callable[[str], AbstractContextManager[None]]
"""Holds the lock of a table, given its name."""


def _no_lock(_table: str) -> AbstractContextManager[None]:
    return nullcontext()


class _Locks(NamedTuple):
    """The lock that each commit needs, and the further one with which a statement keeps the appends of others waiting."""

    for_commit: Lock = _no_lock
    against_appends: Lock = _no_lock


class _SharedLock:
    """A lock that the first thread of this process takes, and the last one releases."""

    def __init__(self) -> None:
        self._guard, self._holders, self._held = threading.Lock(), 0, ExitStack()

    @contextmanager
    def holding(self, take: Callable[[], AbstractContextManager[None]]) -> Iterator[None]:
        with self._guard:
            if not self._holders:
                self._held.enter_context(take())
            self._holders += 1
        try:
            yield
        finally:
            with self._guard:
                self._holders -= 1
                if not self._holders:
                    self._held.close()


_SHARED: WeakValueDictionary[tuple[str, str], _SharedLock] = WeakValueDictionary()
_SHARED_GUARD = threading.Lock()


def _shared(directory: str, lock: Lock, table: str) -> AbstractContextManager[None]:
    with _SHARED_GUARD:
        shared = _SHARED.setdefault((directory, table), _SharedLock())
    return shared.holding(partial(lock, table))


class ProcessLocks:
    """The locks of the tables at one location. Nothing is looked up before the first commit."""

    def __init__(self, location: Location) -> None:
        self._location, self._by_directory = location, dict[str, _Locks]()
        self._is_managed: bool | None = None

    def holding(self, table: str) -> AbstractContextManager[None]:
        """Wait for the lock of a table if it needs one, and hold it for the duration of the block.

        Raises:
            RefusedError: If the session cannot take the lock, and does not declare that no other driver writes at the same time.
            LakeError: If the storage or the catalog fails, or if the block's commits cannot be confirmed.
        """
        return self._holding(table, lambda locks: locks.for_commit)

    def pausing_appends(self, table: str) -> AbstractContextManager[None]:
        """Keep other processes from starting an append during the block, where `holding` does not. It raises the same errors.

        Delta aborts a deletion whenever an append commits first, so frequent appends could keep it from ever succeeding.
        """
        return self._holding(table, lambda locks: locks.against_appends)

    @contextmanager
    def _holding(self, table: str, choose: Callable[[_Locks], Lock]) -> Iterator[None]:
        with ExitStack() as stack:
            try:
                stack.enter_context(choose(self._locks_of(table))(table))
            except SPARK_ERRORS as error:
                raise write_error(self._location.where, table, error) from error
            yield

    def _locks_of(self, table: str) -> _Locks:
        if self._is_managed is None:
            self._is_managed = is_databricks(self._location.spark)
        if self._is_managed or (directory := self._location.lock_directory(table)) is None:
            return _Locks()
        if directory not in self._by_directory:
            self._by_directory[directory] = self._choose(directory)
        return self._by_directory[directory]

    def _choose(self, directory: str) -> _Locks:
        spark = self._location.spark
        if log_stores.needs_single_driver(spark, directory):
            is_conditional = conditional_commits.commits_conditionally(spark, directory)
            claim = partial(_shared, directory, partial(self._claim, directory, is_conditional))
            if not is_conditional:
                return _Locks(claim)
            marks = WriterMarks(spark, f"{directory}/{COMMIT_LOCKS}")
            return _Locks(partial(self._claim_if_needed, marks, claim), claim if has_hadoop_access(spark) else _no_lock)
        # A client that cannot write the directory reaches it through a Spark Connect server, which is then the only driver.
        if log_stores.scheme_of(spark, directory) == "file" and os.access(path := Path(plain_path(directory)), os.W_OK):
            return _Locks(partial(_shared, directory, lambda table: append_lock(path, f"_{table}.lock")))
        return _Locks()

    def _claim_if_needed(self, marks: WriterMarks, claim: Lock, table: str) -> AbstractContextManager[None]:
        with self._tolerating_if_declared():
            return marks.without_claim(table) or claim(table)
        return nullcontext()

    @contextmanager
    def _claim(self, directory: str, is_conditional: bool, table: str) -> Iterator[None]:
        spark, claims = self._location.spark, f"{directory}/{COMMIT_LOCKS}"
        with ExitStack() as stack:
            if not has_hadoop_access(spark):
                mark = f", which it needs because of the writer that has left {claims}/{UNCONDITIONAL_MARK}"
                self._require_declaration(f"a client of Spark Connect cannot write a lock there{mark if is_conditional else ''}")
            else:
                with self._tolerating_if_declared():
                    stack.enter_context(Claim(spark, claims, table, is_conditional=is_conditional).held())
            yield

    @contextmanager
    def _tolerating_if_declared(self) -> Iterator[None]:
        """End a block that has no access to the claims without an error, if the session has the declaration."""
        try:
            yield
        except (PermissionError, *SPARK_ERRORS) as error:
            if is_process_failure(error) or is_temporary(error):
                raise
            self._require_declaration(f"its lock cannot be written: {short_cause(error)}")

    def _require_declaration(self, cause: str) -> None:
        if not log_stores.declares_single_driver(self._location.spark):
            raise RefusedError(
                f"Cannot write to {self._location.where}: its log store can lose a commit if two Spark drivers write at once, "
                f"and {cause}. Let all writers commit conditionally, as Delta 4.5 and newer do by default. Otherwise, if all "
                f"jobs that write there use this driver, set spark.{OTHER_WRITERS} to {SAME_DRIVER} in the session, or to "
                f"{NEVER_OVERLAP} if they never run at the same time. For details, {run('docs', 'deployment')}."
            )
