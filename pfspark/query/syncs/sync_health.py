"""Read how the syncs of a lake are doing. `sync.control.health` records it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import pyarrow as pa
from pydantic import BaseModel, SerializerFunctionWrapHandler, model_serializer, model_validator
from pyspark.sql import functions as F

from pfspark.config.process import has_exited
from pfspark.errors import LakeError
from pfspark.model.command_lines import offer, remedies_in, run
from pfspark.model.constants import MappingKind
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.schemas import IMAP_MAPPING, SYNC_VERIFICATIONS
from pfspark.model.units import counted, show_span
from pfspark.query.json_records import format_time
from pfspark.query.syncs.call_limits import CallLimits
from pfspark.query.syncs.sweeps import Sweeps
from pfspark.spark.data.conversion import to_arrow
from pfspark.storage import locations
from pfspark.storage.failures import SPARK_ERRORS, read_error
from pfspark.storage.sidecars.presence import Presence
from pfspark.storage.snapshot import Snapshot

MAX_SILENCE = timedelta(minutes=15)
"""How long a sync counts as running after its last sign of life."""
SIGN_OF_LIFE = timedelta(hours=1)
"""How often `replicate` records that it has run, if nothing else has changed."""
_SYNC_KEYS = ("sync", "store", "target", "folder")
"""The keys with which one of the `problems` names its sync."""


class Problem(StrEnum):
    """Why a target may differ from the lake."""

    STOPPED = "stopped"
    BLOCKED = "blocked"
    HELD = "held"
    SKIPPED = "skipped"
    DIFFERS = "differs"
    OVERDUE = "overdue"


class Hold(BaseModel, frozen=True):
    """The held deletions of one direction.

    Attributes:
        limit: The `max_delete` under which they were held.
        first_row_at: The `at` of their oldest row, which can be ahead of the system time.
        basis: A digest of what was compared to find them, if a pass need not repeat that while it stays the same.
        subject: What is held, if it concerns a whole table, as its drop or its first pass does.
        effects: What an approval and a rejection do, unless the direction and the `subject` tell. See `holds.effects_of`.
    """

    count: int
    since: datetime
    limit: int
    first_row_at: datetime
    basis: str = ""
    subject: str = ""
    effects: str = ""


class Reset(BaseModel, frozen=True):
    """The outcome of a requested reset: the totals of its pass, or the error that ended it."""

    request: str
    totals: dict[str, int] = {}
    error: str | None = None


class LastPass(BaseModel, frozen=True):
    """What has gone wrong in the last pass of one direction.

    Attributes:
        error: Why it failed.
        skipped: The number of entries that were left out, other than held deletions.
        skipped_since: Since when each folder has had such entries, for the folders that have had them longest.
        skip_reason: A notice about the first of these folders.
    """

    error: str | None = None
    blocked_since: datetime | None = None
    skipped: int = 0
    skipped_since: dict[str, datetime] = {}
    skip_reason: str = ""


class TableSum(BaseModel, frozen=True):
    """What a site publishes about a table, so that the others can compare theirs with it.

    Attributes:
        applied: A digest of the changes that it has applied. It is empty while the checksum cannot be compared.
        rows: The number of its rows, and `hashes` the sum of their hashes.
        writer: The label under which it sends. Each repair gives it another.
    """

    applied: str
    rows: int
    hashes: str
    writer: str

    def is_comparable(self, other: TableSum) -> bool:
        """Return whether both tables have applied the same changes, and so must have the same rows."""
        return bool(self.applied) and self.applied == other.applied

    def contradicts(self, other: TableSum) -> bool:
        """Return whether the two tables have parted."""
        return self.is_comparable(other) and (self.rows, self.hashes) != (other.rows, other.hashes)


class Difference(BaseModel, frozen=True):
    """The finding that a table has other rows than that of another site. It concerns the `writers` that they had then."""

    since: datetime
    problem: str
    writers: tuple[str, str]


class TableFacts(BaseModel, frozen=True):
    """What the passes over a table have found.

    Attributes:
        pair: The ID of its records.
        folder: The ID of its folder, or `@EDIT_ID`.
        name: Its name as the user has written it, and `key` its key columns. An earlier release has recorded neither.
        local_columns: The names of its columns that this site's file does not list.
        passed_at: The time of the last pass that had work.
        stubs: How many of its `conflicts` have a superseded loser, and `stub_sets` a digest of the change sets that list these.
        arrived: A digest of the change sets of other stores that the last pass has seen.
        round: The round up to which the table has the lake's changes, or None if the sync does not write it.
        behind_since: The time of the oldest change up to that round which it lacks all the same.
        checksum: That of its rows at `verified_at`. Only earlier releases record these two here. See `Verified`.
        is_dropped: Whether the user was told that another site has dropped it.
        unequal_basis: A digest of both sides when a pass last found that a rebuilt table differs from the replicated rows.
        can_be_awaited: Whether a release with `tables wait` has recorded this.
        sum: What the other sites compare their tables with, unless an earlier release has made the last pass with work.
        differences: What such comparisons have found here, by the other site's store.
    """

    pair: str
    folder: str
    name: str | None = None
    key: list[str] | None = None
    local_columns: list[str] = []
    passed_at: datetime | None = None
    rows: int | None = None
    conflicts: int | None = None
    stubs: int = 0
    stub_sets: str = ""
    arrived: str = ""
    round: int | None = None
    behind_since: datetime | None = None
    checksum: str | None = None
    verified_at: datetime | None = None
    is_dropped: bool = False
    unequal_basis: str = ""
    can_be_awaited: bool = False
    sum: TableSum | None = None
    differences: dict[str, Difference] = {}


class Verified(NamedTuple):
    """A row of `sync_verifications`. No sync writes that table, so a verification can run beside one."""

    sync: str
    checksum: str | None
    differing: int
    problem: str | None
    since: datetime | None
    at: datetime


class Restores(BaseModel, frozen=True):
    """What shows that a lake has returned to an earlier state. Both numbers are 0 in one that never has.

    Attributes:
        backup_round: The last round of the backup from which it was restored.
        life_floor: The highest incarnation that it had used before its last rollback, as its peers have reported.
    """

    backup_round: int = 0
    life_floor: int = 0


class Call(BaseModel, frozen=True):
    """A call of `replicate`, as its sign of life.

    Attributes:
        name: The schema as the user has named it, unless an earlier release has made the call.
        round: The lake's round at its start, or 0 if it only sends.
        left_out: The IDs of the syncs of those tables that it has not brought up to date.
        ignored: The names that it has skipped because they are not Delta tables.
        unmatched: The patterns that matched no table.
        noted: The subjects of the warnings that are given only once.
        problems: The problems of the tables that have no health of their own, by the name of the table.
        exclude: The patterns that it has excluded if it is of release 0.3.0, None if it is older, and otherwise none.
        local: The tables that the `CallLimits` or the files keep from starting.
        guarded_ids: The recent Delta IDs of each table that is kept from some site.
        unlisted: The tables that the file of some site keeps from this one, whether or not it has them.
        restores: The restores after which the site has caught up, so that it knows its latest limits again.
    """

    at: datetime
    round: int
    name: str | None = None
    left_out: list[str] = []
    ignored: list[str] = []
    unmatched: list[str] = []
    noted: list[str] = []
    problems: dict[str, str] = {}
    exclude: list[str] | None = None
    local: list[str] = []
    guarded_ids: dict[str, list[str]] = {}
    unlisted: list[str] = []
    restores: Restores = Restores()


class Health(BaseModel, frozen=True):
    """A sync as its last pass left it.

    Attributes:
        target: The directory, mailbox, table or schema.
        lock_name: The name under which it keeps other syncs out.
        run: Identifies its last run, if that was watching.
        process: The `HOST:PROCESS` of that run.
        passes: The passes with a problem, by their `direction` option. Separate jobs may pull and push one target.
        holds: The held deletions by direction.
        can_reseed: Whether its last run understands a request for a reseed. Otherwise it would take that for a reset.
        can_refill: The same for a refill.
        table: The facts of a table.
        parent: The ID of the sync of the schema that makes a table's passes. The lock and the run are then the schema's.
        call: The last sign of life of a schema's sync.
        limits: The restrictions that a schema's calls have left in force, unless a release before 0.4.0 has made them.
        sweeps: What the sync of a schema or a single table has done to remove superseded rows from the lake.
        moved_from: The IDs that a schema's sync had before the schema was moved, while tables still have records there.
        is_uncreated: Whether a schema's sync has tried to create its tables, but has never found the schema.
        awaited: The tables of a schema with which the site may not have caught up, and `*` if it may not know all tables.
        row_at: The `at` of its row, which increases even if the system clock is set back.
    """

    id: str
    org: str
    store: str
    folder: str
    target: str
    lock_name: str
    run: str | None = None
    process: str | None = None
    passes: dict[str, LastPass] = {}
    holds: dict[str, Hold] = {}
    reset: Reset | None = None
    can_reseed: bool = False
    can_refill: bool = False
    table: TableFacts | None = None
    parent: str | None = None
    call: Call | None = None
    limits: CallLimits | None = None
    sweeps: Sweeps | None = None
    moved_from: list[str] = []
    is_uncreated: bool = False
    awaited: list[str] = []
    row_at: datetime | None = None

    @model_serializer(mode="wrap")
    def _with_remedies(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Store the commands of its messages as values, for the process that shows these."""
        fields: dict[str, Any] = serialize(self)
        return fields | {"remedies": remedies} if (remedies := remedies_in(fields)) else fields

    @model_validator(mode="before")
    @classmethod
    def _offer_remedies(cls, fields: Any) -> Any:
        """Let the stored commands count as remedies in this process."""
        offer(fields.get("remedies", ()) if isinstance(fields, dict) else ())
        return fields

    def as_part_of(self, parent: Health | None) -> Health:
        """Return the health of a table with the run of its schema, or without any if that was forgotten."""
        names = {"lock_name", "run", "process", "can_reseed", "can_refill"}
        return self.model_copy(update=parent.model_dump(include=names) if parent else {"run": None, "process": None})

    def excludes(self, name: str) -> bool:
        """Return whether the calls of a schema's sync leave out a table, and report no problem about that."""
        if self.call and name in self.call.unlisted:
            return True
        return self.limits is not None and not self.limits.covers(name) and not (self.call and name in self.call.problems)

    @property
    def held(self) -> int:
        """The number of held deletions."""
        return sum(each.count for each in self.holds.values())

    @property
    def folder_names(self) -> set[str]:
        """The path and any ID of a table's folder. A site may know it by another path, or have recorded it without an ID."""
        folder_id = self.table.folder if self.table else ""
        return {self.folder.lower()} | ({folder_id} if folder_id and not folder_id.startswith("@") else set())

    @property
    def scope(self) -> dict[str, str]:
        """The columns that its rows in the mapping share."""
        return {"org": self.org, "store": self.store, "endpoint": f"sync {self.id}"}


def latest_rows(snapshot: Snapshot, table: str, key: str, **values: str) -> list[JsonRecord]:
    """Return the latest row for each of a few keys, among the rows that have these values. A local lake needs no Spark."""

    def query(source: Snapshot) -> pa.Table:
        relation = source.relation(table, where=values, cache=not values)
        if relation.rows is not None:
            return relation.rows
        latest = F.max_by(F.struct(*relation.columns.names), "at").alias("latest")
        return to_arrow(relation.frame(source.tables.spark).groupBy(key).agg(latest).select("latest.*"))

    try:
        rows = snapshot.optimistically(query)
    except SPARK_ERRORS as error:
        raise read_error(snapshot.tables.where, table, error) from error
    return [*{row[key]: row for row in sorted(rows.to_pylist(), key=itemgetter("at"))}.values()]


def read(snapshot: Snapshot, **values: str) -> list[Health]:
    """Return the syncs, or those with an `id`, `org` or `store`."""
    rows = latest_rows(snapshot, IMAP_MAPPING, "id", kind=MappingKind.HEALTH, **values)
    found = {row["id"]: Health.model_validate_json(row["stamp"]).model_copy(update={"row_at": row["at"]}) for row in rows}
    parents = found | {
        one.id: one for each in found.values() if each.parent and "id" in values for one in read(snapshot, id=each.parent)
    }
    syncs = (each.as_part_of(parents.get(each.parent)) if each.parent else each for each in found.values())
    return sorted(syncs, key=lambda each: (each.org, each.store, each.folder, each.target))


def read_verifications(snapshot: Snapshot, syncs: Sequence[Health]) -> dict[str, Verified]:
    """Return the last verification of each table, by the ID of its sync. That takes no query unless the `syncs` have a table."""
    rows = latest_rows(snapshot, SYNC_VERIFICATIONS, "sync") if any(each.table for each in syncs) else []
    return {row["sync"]: Verified(**row) for row in rows}


def stopped_since(snapshot: Snapshot, health: Health) -> datetime | None:
    """Return the last sign of life of a watching sync that has ended or hangs, and None for any other sync."""
    if health.process is None:
        return None
    exists, seen_at = snapshot.tables.sidecars.sync_presence(health.parent or health.id) or _by_lease(
        snapshot, health.lock_name, health.process
    )
    return None if exists and seen_at and datetime.now(UTC) - seen_at < MAX_SILENCE else seen_at or health.row_at


def is_watching(snapshot: Snapshot, health: Health) -> bool:
    """Return whether a sync is running with `watch`."""
    return health.process is not None and stopped_since(snapshot, health) is None


def _by_lease(snapshot: Snapshot, lock_name: str, process: str) -> Presence:
    leases = latest_rows(snapshot, IMAP_MAPPING, "id", kind=MappingKind.LEASE, endpoint=lock_name, stamp=process)
    exists = any(not each["deleted"] for each in leases) and not has_exited(process)
    # A lease is renewed even while its sync hangs, and records for how long. That of an earlier release does neither.
    signs = (each["at"] - timedelta(seconds=each["occurrence"] or 0) for each in leases)
    return Presence(exists, max(signs, default=None))


def record(snapshot: Snapshot, health: Health, verified: Verified | None) -> JsonRecord:
    """Return the keys that the `sync_status` record of every sync has. `verified` is the last verification of a table."""
    return {
        "kind": "sync_status", "org": health.org, "sync": health.id, "store": health.store, "folder": health.folder,
        "target": health.target, "watching": health.run is not None, "problems": [*_problems(snapshot, health, verified)],
    }  # fmt: skip


def records(snapshot: Snapshot, org: str) -> list[JsonRecord]:
    """Return the `record` of each sync of an organization."""
    verifications = read_verifications(snapshot, syncs := read(snapshot, org=org))
    return [record(snapshot, each, verifications.get(each.id)) for each in syncs]


def problems(snapshot: Snapshot, org: str) -> list[JsonRecord]:
    """Return the `sync_problems` of a status record. Unreadable records are one too, so that the rest of a status is shown."""
    if snapshot.is_past:
        return []
    try:
        syncs = records(snapshot, org)
    except LakeError as error:
        unknown = dict.fromkeys(_SYNC_KEYS, "")
        return [unknown | problem_record(Problem.BLOCKED, 1, None, f"The state of the syncs is unknown. {error}")]
    return [{key: each[key] for key in _SYNC_KEYS} | one for each in syncs for one in each["problems"]]


def _problems(snapshot: Snapshot, health: Health, verified: Verified | None) -> Iterator[JsonRecord]:
    """Yield a record for each kind of `Problem` that one sync has."""
    lake = "--lake", snapshot.tables.where
    if health.parent is None and (since := stopped_since(snapshot, health)):
        remedy = f"Start it again. If it was retired, {run('syncs', 'forget', health.id, *lake)}."
        yield problem_record(Problem.STOPPED, 1, since, f"Process {health.process} has ended or does not respond. {remedy}")
    passes = health.passes.values()
    if failures := [(each.blocked_since, each.error) for each in passes if each.error]:
        yield problem_record(Problem.BLOCKED, 1, *min(failures))
    if health.holds:
        since = min(each.since for each in health.holds.values())
        subject = next((each.subject for each in health.holds.values() if each.subject), counted(health.held, "deletion"))
        yield problem_record(Problem.HELD, health.held, since, f"{subject}. To decide, {run('syncs', 'held', *lake)}.")
    if skipped := max((each.skipped for each in passes), default=0):  # both directions can skip the same entries
        since, reason = min((min(each.skipped_since.values()), each.skip_reason) for each in passes if each.skipped)
        amount = "1 entry," if skipped == 1 else f"{skipped:,} entries, such as"
        details = reason.removeprefix(f"{health.folder}: ") if health.table or health.call else f"{amount} in {reason}"
        yield problem_record(Problem.SKIPPED, skipped, since, f"{details.removesuffix('.')}.")
    if verified and verified.problem and not _has_lapsed(verified, health):
        yield problem_record(Problem.DIFFERS, max(verified.differing, 1), verified.since, f"{verified.problem.rstrip('.')}.")
    elif differences := sorted(health.table.differences.values() if health.table else (), key=attrgetter("since")):
        yield problem_record(Problem.DIFFERS, 1, differences[0].since, f"{differences[0].problem}.")
    if overdue := sorted(health.sweeps.overdue.values() if health.sweeps else (), key=attrgetter("since")):
        yield problem_record(Problem.OVERDUE, len(overdue), overdue[0].since, overdue[0].problem)


def _has_lapsed(verified: Verified, health: Health) -> bool:
    """Return whether a verification only had to wait for a pass, and one has been recorded since. Such a row has no `since`."""
    return verified.since is None and health.row_at is not None and health.row_at > verified.at


def problem_record(problem: Problem, count: int, since: datetime | None, details: str) -> JsonRecord:
    """Return one of the `problems` of a status record."""
    age = max(datetime.now(UTC) - since, timedelta(0)) if since else None
    return {
        "problem": str(problem), "count": count, "since": since and format_time(since),
        "age_s": None if age is None else int(age.total_seconds()),
        "says": details if age is None else f"{problem} for {show_span(age)}: {details}",
    }  # fmt: skip


def without_age(problem: Mapping[str, Any]) -> str:
    """Return the explanation of a problem, which stays the same for as long as it lasts."""
    return f"{problem['problem']}: {problem['says'].partition(': ')[2]}"


def plain_name(target: str) -> str:
    """Return a `Health.target` without the quoting of SQL, if it is the name of a table or a schema.

    >>> plain_name("`delta`.`file:/data/sales/products`"), plain_name("`eu`.`sales`.*"), plain_name("/srv/documents")
    ('/data/sales/products', 'eu.sales', '/srv/documents')
    """
    if not target.startswith("`"):
        return target
    parts = locations.split_schema(target.removesuffix(".*"))
    return parts[1].removeprefix("file:").removesuffix("/*") if parts[0] == "delta" and "/" in parts[-1] else ".".join(parts)


def describe(problem: Mapping[str, Any]) -> str:
    """Format one of the `problems` as text."""
    target = plain_name(problem["target"])
    return f"sync of {target} at {problem['store']}, {problem['says']}" if problem["sync"] else str(problem["says"])
