"""The facts about each replicated table: its last pass, its rows, its conflicts and its lag. No table and no batch is read."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta

from pfspark import cntext
from pfspark.errors import LakeError
from pfspark.model.command_lines import run
from pfspark.model.constants import BATCH_NAME_PREFIX, HIERARCHY, Action
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, show_span
from pfspark.query.json_records import format_time
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.query.syncs import sync_health
from pfspark.query.syncs.sync_health import SIGN_OF_LIFE, Health, TableFacts, Verified
from pfspark.replication.state import ReplicationState
from pfspark.spark.data.matches import Contains, GreaterThan
from pfspark.storage.snapshot import Snapshot

logger = logging.getLogger(__name__)

MIN_SILENCE = SIGN_OF_LIFE + timedelta(minutes=10)
"""How long a schema that is replicated every few minutes can go without a sign of life."""


def records(snapshot: Snapshot, state: ReplicationState, org: str) -> list[JsonRecord]:
    """Return the `sync_status` record of each sync of an organization. That of a table or a schema has further keys."""
    syncs = [] if snapshot.is_past else sync_health.read(snapshot, org=org)
    by_id = {each.id: each for each in syncs}
    tables = [_as_last_seen(each, by_id.get(each.parent or "")) for each in syncs if each.table]
    lacking = defaultdict[str, list[datetime]](list)
    for sync, at in _unapplied_changes(snapshot, Lookup(state), org, tables):
        lacking[sync].append(at)
    verified = sync_health.read_verifications(snapshot, syncs)
    facts = {each.id: _table_keys(each.table, lacking[each.id], verified.get(each.id)) for each in tables if each.table}
    calls = {each.id: {"last_pass": format_time(each.call.at)} for each in syncs if each.call}
    return [
        sync_health.record(snapshot, each, verified.get(each.id)) | facts.get(each.id, {}) | calls.get(each.id, {})
        for each in syncs
    ]


def tables(snapshot: Snapshot, state: ReplicationState, org: str) -> list[JsonRecord]:
    """Return those `records` that are of tables."""
    return [each for each in _readable_records(snapshot, state, org) if "rows" in each]


def _readable_records(snapshot: Snapshot, state: ReplicationState, org: str) -> list[JsonRecord]:
    """Return the `records`, or none if they cannot be read. `sync_health.problems` then reports that."""
    try:
        return records(snapshot, state, org)
    except LakeError as error:
        logger.info("Leaving out the replicated tables: %s", error)
        return []


def published(table: JsonRecord) -> JsonRecord:
    """Return one of the `tables` in the columns of a publication, which must not change as time passes."""
    times = {name: table[name] and datetime.fromisoformat(table[name]) for name in ("last_pass", "lag_since", "verified_at")}
    return table | times | {"problem": next(map(sync_health.without_age, table["problems"]), None)}


def describe_lag(table: JsonRecord) -> str:
    """Return the lag of one of the `tables` as text."""
    if table["lag_s"] is None:
        return "not written"
    return show_span(timedelta(seconds=table["lag_s"])) if table["lag_since"] else "none"


def overdue(snapshot: Snapshot, state: ReplicationState, org: str, age: timedelta) -> Iterator[str]:
    """Yield a message for each table that has conflicts or lags by more than `age`, and each schema that was idle that long."""
    for each in _readable_records(snapshot, state, org):
        subject = f"sync of {sync_health.plain_name(each['target'])} at {each['store']}"
        if each.get("conflicts"):
            listing = run("tables", "conflicts", sync_health.plain_name(each["target"]), "--lake", snapshot.tables.where)
            yield f"{subject}: the table has {counted(each['conflicts'], 'unsettled conflict')}. To see them, {listing}."
        if each.get("lag_since") and each["lag_s"] >= age.total_seconds():
            yield f"{subject}: the table lacks a change that is {describe_lag(each)} old"
        elif age and "last_pass" in each and "rows" not in each:
            silence = datetime.now(UTC) - datetime.fromisoformat(each["last_pass"])
            if silence > max(age, MIN_SILENCE):
                forget = run("syncs", "forget", each["sync"], "--lake", snapshot.tables.where)
                remedy = f"Check its schedule. If it was retired, {forget}."
                yield f"{subject}: `replicate` has not run for {show_span(silence)}. {remedy}"


def _as_last_seen(health: Health, parent: Health | None) -> Health:
    """Return a table's health as of the last sign of life of its schema, if that call has found nothing to record."""
    facts, call = health.table, parent and parent.call
    if not (facts and call) or health.id in call.left_out or (facts.passed_at and facts.passed_at >= call.at):
        return health
    changes = {"passed_at": call.at, "round": None if facts.round is None else max(facts.round, call.round)}
    return health.model_copy(update={"table": facts.model_copy(update=changes)})


def _unapplied_changes(snapshot: Snapshot, lookup: Lookup, org: str, syncs: Sequence[Health]) -> Iterator[tuple[str, datetime]]:
    """Yield a sync's ID with the time of each batch that has reached the lake since its last pass, and of each gap."""
    followed = [(each, each.table.folder, each.table.round) for each in syncs if each.table and each.table.round is not None]
    if not followed:
        return
    creations = [folder[1:] for _, folder, _ in followed if folder.startswith("@")]
    created = snapshot.relation("changes", ["edit_id", "object"], where={"org": org, "folder": HIERARCHY, "edit_id": creations})
    ids = {f"@{row['edit_id']}": row["object"] for row in lookup.records(created)}
    by_folder = defaultdict[str, list[tuple[Health, int]]](list)
    for health, folder, last_round in followed:
        by_folder[ids.get(folder, folder)].append((health, last_round))
    batches = snapshot.relation(
        "changes",
        ["folder", "origin", "made_at", "round"],
        where={
            "org": org,
            "folder": [*by_folder],
            "round": GreaterThan(min(last_round for _, _, last_round in followed)),
            "action": Action.POST,
            "name": Contains(BATCH_NAME_PREFIX),
        },
    )
    for row in lookup.records(batches):
        for health, last_round in by_folder[row["folder"]]:
            if row["round"] > last_round and cntext.split_label(row["origin"])[0] != health.store:
                yield health.id, row["made_at"]
    if lookup.exists("backfill_array", org=org, folder=[*by_folder]):
        for row in lookup.records(lookup.evaluator.run(store_state.gaps(lookup.state)), org=org, folder=[*by_folder]):
            for health, _ in by_folder[row["folder"]]:
                if health.store == row["store"] and not row["lost"]:
                    yield health.id, row["heard"]


def _table_keys(facts: TableFacts, lacking: Sequence[datetime], verified: Verified | None) -> JsonRecord:
    checksum, verified_at = (
        (verified.checksum, verified.at) if verified and verified.checksum else (facts.checksum, facts.verified_at)
    )
    since = min(filter(None, (facts.behind_since, *lacking)), default=None)
    # Zero stands for no lag, so a change that has only just become known counts as one second.
    lag_s = max(1, int((datetime.now(UTC) - since).total_seconds())) if since else 0
    return {
        "last_pass": facts.passed_at and format_time(facts.passed_at),
        "rows": facts.rows,
        "conflicts": facts.conflicts,
        "lag_s": None if facts.round is None else lag_s,
        "lag_since": since and format_time(since),
        "checksum": checksum,
        "verified_at": verified_at and format_time(verified_at),
    }
