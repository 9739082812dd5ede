"""Plan and apply the repairs for the findings of an audit.

A plan contains only the first kind of repair that is needed, in this order: undo changes by external writers and replace damaged
bodies; rebuild state tables from the history; start new incarnations of the stores whose replication state is wrong. A host also
fetches missing bodies from its peers. Damaged files come before anything else: see `damaged_files` and `remove_content_files`.
The repairs of the optional tables depend on no others, and are added to any plan.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.content.body_transfer import content_of, lacking_hashes, pending_purges
from pfspark.content.stored_blocks import LISTS, hashes_of
from pfspark.errors import DamageError, LakeError
from pfspark.maintenance.audit import summaries
from pfspark.maintenance.audit_invariants import (
    BODIES_PRESENT,
    CHANGES_RETAINED,
    REPLICAS_EQUAL,
    AuditInputs,
    corrupt_bodies,
    missing_bodies,
)
from pfspark.maintenance.compaction import rewrite
from pfspark.maintenance.hosts.copies import PeerSource
from pfspark.maintenance.hosts.peer_content import fetch
from pfspark.maintenance.integrity import beyond_ledger, mismatches, pinned_tables
from pfspark.maintenance.purging import needed_bodies
from pfspark.maintenance.repair import damaged_files, optional_tables
from pfspark.maintenance.repair.remedy import Remedy, repair_command
from pfspark.maintenance.retention import hashes_except
from pfspark.maintenance.state_comparison import disagreements
from pfspark.model.keys import STORE_KEY
from pfspark.model.schemas import STATE_TABLES
from pfspark.query.reader import SnapshotReader
from pfspark.replication.head import Head
from pfspark.replication.loading import load_state
from pfspark.rules import blocks, invariants, purges, transfer
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.transfer import INTACT, INTACT_BODY
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.delta.quoting import in_list
from pfspark.storage.failures import SPARK_ERRORS, as_damage_error, short_cause
from pfspark.storage.recovery import content_files, table_repair
from pfspark.storage.rounds import ledger_queries
from pfspark.storage.rounds.ledger import HISTORY_TABLES, LEDGER
from pfspark.storage.snapshot import Snapshot
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)

MAX_BODIES = 10_000
"""The maximum number of damaged bodies in one plan. The next plan continues with the rest."""

ROLL_BACK_TABLE, REPLACE_BODY, REBUILD_TABLE, NEW_INCARNATION = "take back", "set aside", "read anew", "new life"
FETCH_BODY, REPLACE_FILE = "fetch body", "replace file"


def plan(tables: Tables, materializer: Materializer) -> list[Remedy]:
    """Return the next repairs, or an empty list if none is needed or available.

    Raises:
        LakeError: If an external writer rolled the ledger back. Repairs based on that ledger would undo the later rounds.
    """
    if tables.log_checks.damaged_files(LEDGER) or tables.damaged_files():
        return plan_for_unreadable(tables, materializer)
    ledger_queries.check_rollback(tables)
    inputs = AuditInputs(replace(tables.snapshot(), reads_latest=True), materializer)
    if files := _damaged_files(inputs):
        return files
    remedies = (
        [*_modified_tables(inputs), *_damaged_bodies(inputs)]
        or [*_inconsistent_state_tables(inputs)]
        or [*_new_incarnations(inputs)]
    )
    # A body that no peer has would otherwise block the later kinds of repair forever.
    return [*remedies, *_missing_bodies(inputs), *optional_tables.plan(tables, materializer)]


def plan_for_unreadable(tables: Tables, materializer: Materializer) -> list[Remedy]:
    """Return the repairs that are possible while a table cannot be read. Raises the errors of `plan`."""
    with suppress(DamageError, *SPARK_ERRORS):  # the ledger itself may be unreadable
        ledger_queries.check_rollback(tables)
    remedies: list[Remedy] = []
    try:
        remedies += damaged_files.plan(tables) or _damaged_files(AuditInputs(tables.snapshot(), materializer))
        remedies += optional_tables.plan(tables, materializer)
    except (LakeError, *SPARK_ERRORS) as error:
        logger.warning("No %srepair can be planned: %s", "further " if remedies else "", short_cause(error))
    return remedies


def _damaged_files(inputs: AuditInputs) -> list[Remedy]:
    tables = inputs.snapshot.tables
    try:
        inputs.evaluator.run(_first_corrupt_bodies(inputs.node("content")))
    except (DamageError, *SPARK_ERRORS) as error:
        if (damage := as_damage_error(error)) is None:
            raise
        description = "This file of `content` is missing or corrupt. Remove it from the table and " + (
            "fetch its bodies from peers."
            if inputs.is_host
            else "lose the bodies that no older file has. To keep them, copy the file from a backup instead."
        )
        command, names = (
            repair_command(tables.where, may_lose_data=not inputs.is_host),
            content_files.damaged(tables, damage.file),
        )
        return [Remedy(REPLACE_FILE, name, description, command, may_lose_data=not inputs.is_host) for name in names]
    return []


def _modified_tables(inputs: AuditInputs) -> Iterator[Remedy]:
    snapshot, evaluator = inputs.snapshot, inputs.evaluator
    tables, last = snapshot.tables, snapshot.row
    newer = [name for name in pinned_tables(snapshot) if tables.log.version(name) != last.versions[name]]
    if not newer:
        return
    # A killed writer also leaves a newer version, but its rows are not visible.
    latest, committed = (summaries(each, evaluator, newer) for each in (snapshot, replace(snapshot, reads_latest=False)))
    with_future_rounds = {each.table for each in beyond_ledger(tables, evaluator, newer)}
    for name in newer:
        if latest[name] != committed[name] or name in with_future_rounds:
            version = last.versions[name]
            description = (
                f"An external writer modified `{name}` after round {last.round}. Restore the table to version {version}."
            )
            yield Remedy(ROLL_BACK_TABLE, name, description, f"RESTORE TABLE {tables.name(name)} TO VERSION AS OF {version}")


@rule("hash string")
def _first_corrupt_bodies(content: DataFrame) -> DataFrame:
    return corrupt_bodies(content).select("hash").distinct().orderBy("hash").limit(MAX_BODIES)


def _damaged_bodies(inputs: AuditInputs) -> Iterator[Remedy]:
    sources = "table history or from a peer" if inputs.is_host else "table history"
    description = f"The body does not match its hash or size. Remove it and recover an intact copy from {sources}, if one exists."
    for row in inputs.evaluator.records(_first_corrupt_bodies(inputs.node("content")), ["hash"]):
        yield Remedy(REPLACE_BODY, row["hash"], description, repair_command(inputs.snapshot.tables.where))


@rule("hash string")
def _first_missing_bodies(*inputs: DataFrame) -> DataFrame:
    missing = BODIES_PRESENT.violations(dict(zip(BODIES_PRESENT.inputs, inputs, strict=True)))
    return missing.select("hash").distinct().orderBy("hash").limit(MAX_BODIES)


@rule("hash string")
def _with_lists(hashes: DataFrame, *, content: DataFrame) -> DataFrame:
    """Select the bodies that lack only blocks. An interrupted `maintain` can leave those in the history of any lake."""
    return hashes.join(blocks.lists(content), "hash", "left_semi")


def _missing_bodies(inputs: AuditInputs) -> Iterator[Remedy]:
    sources = "table history or from a peer" if inputs.is_host else "table history"
    description = f"The body of a visible version is missing. Recover it from {sources}, if a copy exists."
    missing = _first_missing_bodies(*map(inputs.node, BODIES_PRESENT.inputs))
    if not inputs.is_host:
        missing = _with_lists(missing, content=inputs.node("content"))
    for row in inputs.evaluator.records(missing, ["hash"]):
        yield Remedy(FETCH_BODY, row["hash"], description, repair_command(inputs.snapshot.tables.where))


def _inconsistent_state_tables(inputs: AuditInputs) -> Iterator[Remedy]:
    snapshot, evaluator = replace(inputs.snapshot, reads_latest=False), inputs.evaluator
    if not snapshot.row.has_state_tables:
        return
    inconsistent = {each.table for each in mismatches(snapshot, evaluator)}
    if inconsistent.isdisjoint(HISTORY_TABLES):  # otherwise the history may be the side that is wrong
        inconsistent |= {each.table for each in disagreements(snapshot, evaluator.materializer)}
    for name in sorted(inconsistent.intersection(STATE_TABLES)):
        description = f"State table `{name}` does not match the committed rows. Rebuild it from the history tables."
        yield Remedy(REBUILD_TABLE, name, description, repair_command(snapshot.tables.where))


@rule("org string, store string")
def _inconsistent_stores(*inputs: DataFrame, names: tuple[str, ...]) -> DataFrame:
    """Return the active stores that need a new incarnation.

    Such a store lacks changes that no backfill will deliver, has a wrong backfill array, or is wrongly reported to hold changes.
    """
    frames = dict(zip(names, inputs, strict=True))
    state = invariants.AuditedState.of(frames.__getitem__)
    reported = invariants.false_reports(state).withColumn("store", cnset.store_of("about"))
    arrays = invariants.unrecorded_gaps(state), invariants.applied_gaps(state), invariants.orphaned_gaps(state)
    stores = union_all(
        *(
            rows.select(*STORE_KEY)
            for rows in (reported, *arrays, CHANGES_RETAINED.violations(frames), REPLICAS_EQUAL.violations(frames))
        )
    )
    return stores.distinct().join(state.stores.where("not retired"), list(STORE_KEY), "left_semi")


def _new_incarnations(inputs: AuditInputs) -> Iterator[Remedy]:
    names = tuple(sorted({*CHANGES_RETAINED.inputs, *REPLICAS_EQUAL.inputs}))
    number, where = inputs.snapshot.row.round, inputs.snapshot.tables.where
    for row in inputs.evaluator.records(_inconsistent_stores(*map(inputs.node, names), names=names), STORE_KEY):
        if row["org"] not in inputs.policies:
            continue
        args = ("restore", "--store", row["store"], "--to", str(number), "--org", row["org"], "--yes", "--lake", where)
        description = (
            f"Reset the replication state of {row['store']}. It keeps its data, sends status requests to all other stores and "
            "backfills missing changes."
        )
        yield Remedy(NEW_INCARNATION, row["store"], description, shlex.join(("pfspark", *args)), row["org"])


def apply(head: Head, remedies: Collection[Remedy], read_peers: PeerSource) -> dict[str, str]:
    """Roll back tables, replace bodies, and rebuild state tables. Return the digests of the rebuilt tables."""
    snapshot, tables, evaluator = head.snapshot, head.snapshot.tables, head.state.evaluator
    modified, bodies, missing, inconsistent = (
        [each.target for each in remedies if each.what == action]
        for action in (ROLL_BACK_TABLE, REPLACE_BODY, FETCH_BODY, REBUILD_TABLE)
    )
    for name in modified:
        tables.writer.restore_version(name, snapshot.row.versions[name])
    # Copies are appended first, so that an interruption leaves a duplicate instead of no body.
    _append_intact_copies(snapshot, evaluator, hashes_of(bodies), read_peers)
    for absent in _absent_rows(snapshot, evaluator, hashes_of({*missing} - {*bodies})):
        _append_intact_copies(snapshot, evaluator, absent, read_peers)
    if bodies:
        intact = INTACT if "blocks" in tables.log.columns("content") else f"coalesce({INTACT_BODY}, false)"
        tables.writer.delete("content", f"{in_list('hash', bodies)} AND NOT ({intact})")
    history = load_state(snapshot, evaluator.materializer, from_history=True)
    rebuilt = {name: history.table(name).materialized() for name in STATE_TABLES if name in inconsistent}
    # The rebuilt rows need the number of a committed round, and round 1 is always committed.
    rows = {name: each.with_constant("deleted", False).with_constant("round", 1) for name, each in rebuilt.items()}
    return rewrite(snapshot, evaluator, rows)


def remove_content_files(head: Head, names: Collection[str]) -> None:
    """Append the intact bodies of these damaged files of `content` again, and then take the files out of the table."""
    tables, evaluator = head.snapshot.tables, head.state.evaluator
    clock = Relation.of([{"now": datetime.now(UTC)}], "now timestamp")

    def salvage(rows: Relation) -> None:
        if not (intact := evaluator.run(transfer.verified_bodies(rows.node, clock=clock.node))).is_empty:
            tables.writer.append("content", evaluator.rows_to_append(intact))

    content_files.remove(tables, names, salvage)


def refill_content(head: Head, read_peers: PeerSource) -> None:
    """After `content` has lost files or commits, append the needed bodies from its unused files, and then from peers."""
    snapshot, tables, evaluator = head.snapshot, head.snapshot.tables, head.state.evaluator
    needed = evaluator.run(_all_hashes(*needed_bodies(head, datetime.now(UTC))))
    for absent in _absent_rows(snapshot, evaluator, needed):
        unused = table_repair.unused_rows(tables, "content")
        if not (intact := evaluator.run(_intact_bodies(unused.node, hashes=absent.node))).is_empty:
            tables.writer.append("content", evaluator.rows_to_append(intact))
        fetch(evaluator, snapshot, evaluator.run(hashes_except(absent.node, others=(intact.node,))), read_peers())


def recover_bodies(backup: SnapshotReader, current: Snapshot, store: str, at: datetime, read_peers: PeerSource) -> None:
    """Before a restore, recover the deleted bodies that were visible at the store in `backup`.

    An audit reports the bodies that cannot be recovered.
    """
    store_state = backup.replication.restricted(Relation.of([{"store": store}], "store string"))
    evaluator = store_state.evaluator
    purged = pending_purges(evaluator, current)
    missing = missing_bodies(
        store_state.node("changes"),
        state_table=store_state.node("state"),
        replicas=store_state.node("replicas"),
        content=purges.surviving_rows(content_of(current).select(LISTS).node, purged=purged.node),
    )
    for absent in _absent_rows(current, evaluator, evaluator.run(_all_hashes(missing))):
        _append_intact_copies(current, evaluator, absent, read_peers, at)


@rule("hash string")
def _all_hashes(*needed: DataFrame) -> DataFrame:
    return union_all(*(each.select("hash") for each in needed)).where("hash is not null").distinct()


def _absent_rows(snapshot: Snapshot, evaluator: Evaluator, bodies: Relation) -> Iterator[Relation]:
    """Yield the hashes of the bodies that `content` lacks, and then, once the caller has recovered them, of the absent blocks."""
    if bodies.is_empty:
        return
    if not (absent := lacking_hashes(evaluator, snapshot, bodies)).is_empty:
        yield absent
    listed = evaluator.run(blocks.distinct_blocks(bodies.node, content=content_of(snapshot).node))
    if not (absent := lacking_hashes(evaluator, snapshot, listed)).is_empty:
        yield absent


def _append_intact_copies(
    snapshot: Snapshot, evaluator: Evaluator, missing: Relation, read_peers: PeerSource, at: datetime | None = None
) -> None:
    """Append intact copies of the `missing` bodies: from the history of `content`, dated `at` if given, or else from peers."""
    if missing.is_empty:
        return
    for row in evaluator.records(_content_versions(snapshot.relation(LEDGER, cache=True).node), ["age"]):
        try:
            candidates = evaluator.matching(snapshot.tables.reader.raw_relation("content", version=row["version"]), missing)
            intact = evaluator.run(_intact_bodies(candidates.node, hashes=missing.node))
        except (LakeError, *SPARK_ERRORS) as error:
            logger.info("Ending the search for bodies, because version %d of `content` is unavailable: %r", row["version"], error)
            break
        if not intact.is_empty:
            copies = intact.frame(evaluator.spark)
            snapshot.tables.writer.append("content", copies if at is None else copies.withColumn("at", F.lit(at)))
            missing = evaluator.run(hashes_except(missing.node, others=(intact.node,)))
            if missing.is_empty:
                return
    fetch(evaluator, snapshot, missing, read_peers())


@rule("version bigint, age bigint")
def _content_versions(ledger: DataFrame) -> DataFrame:
    return ledger.select(F.col("versions")["content"].alias("version")).distinct().withColumn("age", -F.col("version"))


@rule(like="content")
def _intact_bodies(content: DataFrame, *, hashes: DataFrame) -> DataFrame:
    return content.join(hashes.select("hash"), "hash", "left_semi").where(INTACT).dropDuplicates(["hash"])
