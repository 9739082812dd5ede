"""Let only one sync of an account run in a lake: with a file lock in a local lake, and with a lease in any other."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from datetime import UTC, datetime

from pyspark.sql import functions as F

from pfspark.config.process import has_exited, process_name
from pfspark.errors import OtherWriterError
from pfspark.model.constants import MIN_TIME, MappingKind
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.model.units import MAX_AHEAD, TICK
from pfspark.query.syncs.imap_mapping import current_rows
from pfspark.query.syncs.sync_health import MAX_SILENCE
from pfspark.spark.data.conversion import rows_of, to_arrow
from pfspark.storage.delta import table_creation
from pfspark.storage.tables import Tables
from pfspark.sync.records import LeaseRecord

LEASE = MAX_SILENCE
"""How long a sync that was killed on another machine keeps others out."""

Renew = Callable[[], None]


def exclusive(tables: Tables, scope: Mapping[str, str], *, is_deferred: bool = False) -> AbstractContextManager[Renew]:
    """Exclude other syncs of the `endpoint` in `scope`, or raise OtherWriterError. Yield a function to call before each batch.

    A lease that `is_deferred` starts with the first such call, so that a sync without work commits nothing.
    """
    lock = tables.sync_lock(scope["endpoint"])
    return _Lease(tables, scope).held(is_deferred) if lock is None else _locked(lock, scope["endpoint"])


def _running(account: str, detail: str = "") -> OtherWriterError:
    return OtherWriterError(f"Another sync of {account} is running in this lake{detail}. Try again when it has finished.")


@contextmanager
def _locked(lock: AbstractContextManager[bool], account: str) -> Iterator[Renew]:
    with lock as is_held:
        if not is_held:
            raise _running(account)
        yield lambda: None


class _Lease:
    """Each sync writes its lease before it reads those of others, so at least one of two sees the other and stops."""

    def __init__(self, tables: Tables, scope: Mapping[str, str]) -> None:
        self._tables, self._account = tables, scope["endpoint"]
        self._row = {**scope, **LeaseRecord(id=uuid.uuid4().hex, holder=process_name()).row()}
        self._written = MIN_TIME

    @contextmanager
    def held(self, is_deferred: bool) -> Iterator[Renew]:
        if not table_creation.has_optional(self._tables, IMAP_MAPPING):
            table_creation.add_tables(self._tables, [IMAP_MAPPING])
        try:
            if is_deferred:
                self._require_no_other(datetime.now(UTC))
            else:
                self._renew()
            yield self._renew
        finally:
            if self._written > MIN_TIME:
                self._write(deleted=True)

    def _write(self, *, deleted: bool) -> None:
        self._written = max(datetime.now(UTC), self._written + TICK)
        self._tables.append(IMAP_MAPPING, rows_of(IMAP_MAPPING, [{**self._row, "deleted": deleted, "at": self._written}]))

    def _renew(self) -> None:
        if self._written > datetime.now(UTC) + LEASE:  # the clock was set back, and no row could replace the last one
            self._write(deleted=True)
            self._row, self._written = self._row | {"id": uuid.uuid4().hex}, MIN_TIME
        if datetime.now(UTC) - self._written < LEASE / 3:
            return
        self._write(deleted=False)
        self._require_no_other(self._written)

    def _require_no_other(self, now: datetime) -> None:
        is_lease = (F.col("kind") == MappingKind.LEASE) & (F.col("endpoint") == self._account)
        mapping = self._tables.raw_relation(IMAP_MAPPING).frame(self._tables.spark)  # a snapshot would cost a query
        recent = mapping.where(is_lease & (F.col("at") > F.lit(now - LEASE)))
        for other in to_arrow(current_rows(recent).select("id", "stamp", "at")).to_pylist():
            is_misdated = other["at"] > now + MAX_AHEAD  # it would keep others out for as long as its clock was ahead
            if other["id"] != self._row["id"] and not (is_misdated or has_exited(other["stamp"])):
                raise _running(self._account, f" (process {other['stamp']}, whose lease ends at {other['at'] + LEASE:%H:%M} UTC)")
