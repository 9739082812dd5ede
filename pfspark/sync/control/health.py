"""Record how a sync is doing, for `query.syncs.sync_health`. Only a change is written, so an idle pass commits nothing."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime

from pfspark.errors import LakeError, PfsparkError
from pfspark.model.constants import MIN_TIME, MappingKind
from pfspark.model.schemas import IMAP_MAPPING
from pfspark.model.units import TICK
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import Health, LastPass
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.storage.delta import table_creation
from pfspark.storage.delta.quoting import in_list
from pfspark.storage.failures import SPARK_ERRORS, short_cause
from pfspark.storage.scratch import Scratch
from pfspark.storage.tables import Tables
from pfspark.sync.control.options import Options
from pfspark.sync.records import digest
from pfspark.sync.store import AnyStore

logger = logging.getLogger(__name__)

MAX_FOLDERS = 100
"""The number of folders for which the age of skipped entries is kept."""


def sync_id(store: AnyStore, target: str) -> str:
    """Return the `Health.id` of the sync of a target."""
    return digest(store.org, store.name, store.root_name, target)[:8]


def read_health(store: AnyStore, target: str) -> Health | None:
    """Return the health of the sync of a target, or None if it has never worked."""
    return next(iter(sync_health.read(store.runner.last_snapshot(), id=sync_id(store, target))), None)


def new_health(store: AnyStore, target: str, lock_name: str) -> Health:
    """Return the health of a sync that has never worked."""
    return Health(
        id=sync_id(store, target), org=store.org, store=store.name, folder=store.root_path, target=target, lock_name=lock_name
    )


def forget(tables: Tables, *syncs: Health) -> None:
    """Delete the health and the held deletions of some syncs."""
    tables.writer.delete(IMAP_MAPPING, in_list("endpoint", (each.scope["endpoint"] for each in syncs)))


def _append(tables: Tables, rows: Relation) -> None:
    if not table_creation.has_optional(tables, IMAP_MAPPING):
        table_creation.add_tables(tables, [IMAP_MAPPING])
    evaluator = Evaluator(tables.session, Scratch(tables).materializer)  # it generates code to write many held deletions
    tables.writer.append(IMAP_MAPPING, evaluator.rows_to_append(rows))


class PendingHealth:
    """Collects the health of syncs, from any thread, for one commit. A pass that follows a kill derives it again."""

    def __init__(self, tables: Tables) -> None:
        self._tables, self.rows = tables, dict[str, dict[str, object]]()

    def take(self) -> list[dict[str, object]]:
        """Return the last row of each sync, which the caller must append."""
        rows, self.rows = self.rows, {}
        return [*rows.values()]

    def commit(self) -> None:
        """Append the last row of each sync."""
        if rows := self.take():
            _append(self._tables, Relation.of(rows, schema_of(IMAP_MAPPING)))

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Commit when the block ends. If the block has failed, a failure of the commit is only logged."""
        try:
            yield
        except BaseException:
            with _keeping_first_error():
                self.commit()
            raise
        self.commit()


class HealthRecorder:
    """Writes the health of one sync. The caller must keep other syncs of the target out.

    Attributes:
        health: What was last read or written.
    """

    def __init__(self, tables: Tables, health: Health, options: Options, pending: PendingHealth | None = None) -> None:
        """With `pending`, a row is only added to that, unless it accompanies other rows."""
        self._tables, self.health, self._options, self._pending = tables, health, options, pending

    def next_time(self) -> datetime:
        """Return an `at` that follows those of all rows of this sync."""
        return max(datetime.now(UTC), (self.health.row_at or MIN_TIME) + TICK)

    def update(self, **changes: object) -> None:
        """Change fields of the health."""
        if (health := self.health.model_copy(update=changes)) != self.health or health.row_at is None:
            self.commit(health, self.next_time())

    def commit(self, health: Health, at: datetime, others: Relation | None = None) -> None:
        """Append the health in one commit with other rows of the mapping."""
        if self._options.dry_run:
            return
        stamp = health.model_dump_json(exclude={"row_at"})
        row = health.scope | {
            "kind": str(MappingKind.HEALTH),
            "id": health.id,
            "uid": 0,
            "stamp": stamp,
            "deleted": False,
            "at": at,
        }
        if self._pending and others is None:
            self._pending.rows[health.id] = row
        else:
            own = Relation.of([row], schema_of(IMAP_MAPPING))
            _append(self._tables, own if others is None else own.union(others))
        self.health = health.model_copy(update={"row_at": at})

    def record_pass(self, unkept: int, reasons: Mapping[str, str], **changes: object) -> None:
        """Record a pass that has left out `unkept` entries other than held deletions, with a reason for each of their folders."""
        now, earlier = datetime.now(UTC), self._last_pass()
        oldest = sorted((min(earlier.skipped_since.get(path, now), now), path) for path in reasons)[:MAX_FOLDERS]
        outcome = LastPass(
            skipped=max(unkept, len(reasons)) if reasons else 0,
            skipped_since={path: since for since, path in oldest},
            skip_reason=next((storable(f"{path}: {reasons[path]}") for _, path in oldest), ""),
        )
        self.update(passes=self._passes_after(outcome), **changes)

    def record_failure(self, error: BaseException, **changes: object) -> None:
        """Record why the sync cannot go on."""
        now, earlier = datetime.now(UTC), self._last_pass()
        failure = {"error": message_of(error), "blocked_since": min(earlier.blocked_since or now, now)}
        with _keeping_first_error():
            self.update(passes=self._passes_after(earlier.model_copy(update=failure)), **changes)

    def _replaces(self, direction: str) -> bool:
        """Return whether a pass of this run takes the place of one in that direction."""
        return self._options.is_repair or {direction, self._options.direction} != {"pull", "push"}

    def _last_pass(self) -> LastPass:
        return next((each for direction, each in self.health.passes.items() if self._replaces(direction)), LastPass())

    def _passes_after(self, outcome: LastPass) -> dict[str, LastPass]:
        others = {direction: each for direction, each in self.health.passes.items() if not self._replaces(direction)}
        is_for_any_job = self._options.reset or self._options.refill  # whose next pass then replaces this one
        direction = "both" if is_for_any_job else self._options.direction
        return others if outcome == LastPass() else others | {direction: outcome}

    def record_stop(self) -> None:
        """Record when a watching sync was stopped. Its lease shows that only until the next maintenance."""
        with _keeping_first_error():
            self.commit(self.health, self.next_time())


@contextmanager
def _keeping_first_error() -> Iterator[None]:
    try:
        yield
    except (LakeError, OSError, *SPARK_ERRORS) as error:
        logger.warning("Cannot record the state of the sync for `pfspark status`: %s", short_cause(error))


def message_of(error: BaseException) -> str:
    """Return the text under which a failure is recorded."""
    return storable(str(error) if isinstance(error, PfsparkError) else f"{type(error).__name__}: {short_cause(error)}")


def storable(text: str) -> str:
    """Escape the bytes of a file name that are not UTF-8."""
    return text.encode(errors="backslashreplace").decode()
