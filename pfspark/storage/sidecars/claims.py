"""A lock for an object store, which needs only that a listing shows every object that has been written.

A process writes its *claim*, an empty object, and then lists all claims. It has the lock if it finds no other, so of two
processes at least one sees the other. Claims are named by the time at which their process began to wait. The later process
withdraws its claim until the next attempt, so the lock goes to the one that has waited longest.

Processes that commit conditionally make claims only once they have seen the mark of one that does not. See `writer_marks`.
"""

from __future__ import annotations

import logging
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from urllib.parse import quote, unquote

from pyspark.sql import SparkSession

from pfspark.config.process import has_exited, process_name, process_namespace
from pfspark.spark.runtime.file_systems import HadoopApi
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.sidecars.locks import reporting_long_wait
from pfspark.storage.sidecars.sidecar_files import CONDITIONAL_MARK, UNCONDITIONAL_MARK

logger = logging.getLogger(__name__)

EXPIRY = timedelta(minutes=5)
"""How long the claim of a process that was killed on another machine keeps others waiting."""
RENEWAL_S = 30.0
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.1, 2.0
_UNCLAIMED = ""
"""Stands for the conditional commits that may be under way without a claim. It is sorted before all claims."""


class Claim:
    """One attempt of this process to get the lock of a table, whose claims are in a `directory`."""

    def __init__(self, spark: SparkSession, directory: str, table: str, *, is_conditional: bool) -> None:
        """`is_conditional` says how the session commits."""
        self._api, self._directory, self._table, self._is_conditional = HadoopApi(spark), directory, table, is_conditional
        self._files = self._api.file_system(directory)
        process = f"{process_namespace()}@{quote(process_name(), safe='')}"
        self._name = f"{table}@{time.time_ns():020}@{uuid.uuid4().hex}@{process}"

    @contextmanager
    def held(self) -> Iterator[None]:
        """Wait for the lock, and hold it for the duration of the block. Spark's errors are raised as they are."""
        ended = threading.Event()
        renewals = threading.Thread(target=self._keep_renewing, args=[ended], daemon=True)
        try:
            self._acquire()
            renewals.start()
            yield
        finally:
            ended.set()
            if renewals.is_alive():
                renewals.join()  # a renewal that is under way must not follow the deletion
            self._release()

    def _acquire(self) -> None:
        pause = FIRST_PAUSE_S
        with reporting_long_wait(f"another process that may be writing table `{self._table}`, according to {self._directory}"):
            while (claims := self._write_and_list()) != [self._name]:
                if claims[:1] != [self._name]:
                    self._delete(self._name)
                time.sleep(pause)
                pause = min(2 * pause, LONGEST_PAUSE_S)

    def _write_and_list(self) -> list[str]:
        """Write this claim, and return the table's valid claims, oldest first. The others are deleted."""
        self._write(self._name)
        listed = self._list()
        if not self._is_conditional and UNCONDITIONAL_MARK not in listed:
            self._write(UNCONDITIONAL_MARK)
            listed = self._list()
        times = {name: written for name, written in listed.items() if name.startswith(f"{self._table}@")}
        # Both times are those of the store, so the clocks of the machines do not matter.
        oldest_valid = times.get(self._name, 0) - EXPIRY // timedelta(milliseconds=1)
        for name, written in [*times.items()]:
            if written < oldest_valid or _is_abandoned(name):
                self._delete(name)
                del times[name]
        is_mark_new = not self._is_conditional and listed.get(UNCONDITIONAL_MARK, oldest_valid) >= oldest_valid
        return sorted([*times, _UNCLAIMED] if is_mark_new and CONDITIONAL_MARK in listed else times)

    def _list(self) -> dict[str, int]:
        statuses = self._files.listStatus(self._api.path(self._directory))
        return {each.getPath().getName(): each.getModificationTime() for each in statuses}

    def _keep_renewing(self, ended: threading.Event) -> None:
        while not ended.wait(RENEWAL_S):
            try:
                self._write(self._name)
            except (OSError, *SPARK_ERRORS) as error:  # it has several more tries before the claim expires
                logger.info("Cannot renew the claim %s: %s", self._name, short_cause(error))

    def _release(self) -> None:
        try:
            self._delete(self._name)
        except (OSError, *SPARK_ERRORS) as error:  # the commit stands, and must not be reported as failed
            logger.info("Others wait until the claim %s expires: %s", self._name, short_cause(error))

    def _write(self, name: str) -> None:
        self._api.put_empty(self._files, self._api.path(f"{self._directory}/{name}"))

    def _delete(self, name: str) -> None:
        self._api.delete_file(self._files, self._api.path(f"{self._directory}/{name}"))


def _is_abandoned(claim: str) -> bool:
    *_, namespace, process = claim.split("@")
    return namespace == process_namespace() and has_exited(unquote(process))
