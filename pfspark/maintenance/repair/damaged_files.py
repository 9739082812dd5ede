"""Repair a local lake whose log or data files are damaged under a committed round, and find out what that would lose.

Discarded rounds leave their edits pending again. A host also gets back what its peers hold, by the recovery from a rollback.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Collection, Iterator
from dataclasses import replace

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.errors import RefusedError
from pfspark.maintenance.repair.remedy import Remedy, repair_command
from pfspark.maintenance.restore import RestorePlan
from pfspark.model.constants import HIERARCHY, MAX_TIME, Action, Outcome
from pfspark.model.keys import EDIT_KEY, ORIGIN_KEY, STORE_KEY
from pfspark.model.units import counted
from pfspark.query.state import store_state
from pfspark.replication.head import Head
from pfspark.replication.hosts.peer_state import committed_state
from pfspark.replication.hosts.polling import READ_ERRORS
from pfspark.replication.hosts.verification import CNSET_TABLES, require_intact
from pfspark.replication.loading import load_state
from pfspark.replication.runner import Runner
from pfspark.rules import rollback
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.failures import short_cause
from pfspark.storage.recovery import table_repair
from pfspark.storage.recovery.damage import Damage
from pfspark.storage.recovery.file_repair import FileRepair
from pfspark.storage.rounds.sha256_digests import absent_rows
from pfspark.storage.tables import Tables

logger = logging.getLogger(__name__)

DISCARD_ROUNDS, DISCARD_WRITES, RESTORE_FILES = "discard rounds", "discard writes", "restore files"
LISTED_FILES = 5


def plan(tables: Tables) -> list[Remedy]:
    """Return the repairs for the damaged files of a local lake, other than the data files of `content`."""
    if (repair := tables.recovery.plan_repair()) is None:
        return []
    if repair.row is None:
        says = (
            f"{_listed(repair.damaged)}, and no earlier round is complete. Copy these files from a backup. Otherwise move this "
            "lake aside and keep it. Then restore a whole backup or, at a host, run `pfspark init --from FILE --host NAME "
            "--rejoin`."
        )
        command = shlex.join(("pfspark", "backup", tables.where, "--lake", "BACKUP"))
        return [Remedy(RESTORE_FILES, repair.damaged[0].table, says, command)]
    with table_repair.rehearsal(tables, repair) as repaired:
        runner = Runner(repaired)
        try:
            return [*_remedies(tables, repair, runner)]
        finally:
            runner.close()


def _remedies(tables: Tables, repair: FileRepair, repaired: Runner) -> Iterator[Remedy]:
    assert repair.row is not None
    head = repaired.head()

    def remedy(what: str, target: str, damaged: Collection[Damage], action: str, loss: str | None) -> Remedy:
        risk = f" {loss} To keep everything, copy the damaged files from a backup instead." if loss else ""
        command = repair_command(tables.where, may_lose_data=bool(loss))
        return Remedy(what, target, f"{_listed(damaged)}. {action}{risk}", command, may_lose_data=bool(loss))

    if repair.last_versions:
        action = f"Return to round {repair.row.round}. The later edits are ingested again, or come back from peers."
        damaged = [each for each in repair.damaged if each.table not in repair.lost_commits]
        yield remedy(DISCARD_ROUNDS, str(repair.row.round), damaged, action, _loss_of_rounds(tables, repaired, head))
    for name in repair.lost_commits:
        action = "Discard these writes, and recover their rows from other files" + (" or from peers." if head.hosts else ".")
        damaged = [each for each in repair.damaged if each.table == name]
        yield remedy(DISCARD_WRITES, name, damaged, action, _loss_of_writes(tables, name, repair, repaired, head))


def _listed(damaged: Collection[Damage]) -> str:
    names = [f"{table}/{file}" for table, file in damaged]
    others = f" and {counted(len(names) - LISTED_FILES, 'other')}" if len(names) > LISTED_FILES else ""
    return f"{', '.join(names[:LISTED_FILES])}{others} {'is' if len(names) == 1 else 'are'} missing or corrupt"


def _loss_of_writes(tables: Tables, name: str, repair: FileRepair, repaired: Runner, head: Head) -> str | None:
    assert repair.row is not None
    if name == "content":
        has_peer = any(peer.snapshot for peer in repaired.exchange.peers(head))
        return None if has_peer else "Bodies that no other file has are lost."
    if name != "edits":
        return "The configuration may lose these changes: run `pfspark apply` afterwards."
    ingested = table_repair.files_up_to(tables, name, repair.row.cursors["edits"])
    if all(each.file in ingested for each in repair.damaged if each.table == name):
        return None
    return "Pending edits may be lost: check `pfspark log edits` afterwards, and submit them again."


def _loss_of_rounds(tables: Tables, repaired: Runner, head: Head) -> str | None:
    """Describe a change that only the discarded rounds have, or an edit that depends on them."""
    state, evaluator = head.state.copy(), head.state.evaluator
    later = table_repair.readable_rows(tables, "changes") if head.hosts else Relation.empty(schema_of("changes"))
    held, at_peers = _at_peers(repaired, head)
    only_here = _without_copy(
        later.node,
        kept=head.snapshot.relation("changes", cache=True).node,
        edits=state.node("edits"),
        held=union_all(*held, store_state.content(state)),
    )
    for row in evaluator.collect(only_here).to_pylist():
        return (
            f"No readable host has {counted(row['changes'], 'change')} of these rounds, such as {row['example']}. Make all hosts "
            "readable, or save these items with `pfspark export --as-of` first."
        )
    for changes in at_peers:
        state.replace("edits", evaluator.run(rollback.except_by(state.node("edits"), others=changes, key=EDIT_KEY)))
    for row in evaluator.collect(_stores(state.node("edits"))).to_pylist():
        try:
            RestorePlan(state, state, row["org"], row["store"]).check_pending_edits(MAX_TIME)
        except RefusedError:
            return f"Store {row['store']} may then refuse edits that refer to later folders or items; see `pfspark log edits`."
    return None


def _at_peers(repaired: Runner, head: Head) -> tuple[list[DataFrame], list[DataFrame]]:
    """Return the ranges that each readable peer holds, and its changes."""
    held, changes = [], []
    for peer in repaired.exchange.peers(head):
        try:
            if peer.snapshot is not None and not peer.is_retired:
                require_intact(head.state.evaluator, peer.snapshot, (*CNSET_TABLES, "changes"))
                held.append(
                    head.state.evaluator.run(store_state.content(committed_state(peer.snapshot, head.state.materializer))).node
                )
                changes.append(peer.snapshot.relation("changes", cache=True).node)
        except READ_ERRORS as error:
            logger.warning("The replication state of host %s cannot be read: %s", peer.host, short_cause(error))
    return held, changes


@rule("changes bigint, example string", needs=("changes",))
def _without_copy(changes: DataFrame, *, kept: DataFrame, edits: DataFrame, held: DataFrame) -> DataFrame:
    """Count the users' changes that are neither `kept`, nor made again from the pending `edits`, nor `held` by a replica."""
    discarded = changes.where("edit_id is not null").join(kept, [*ORIGIN_KEY, "cn"], "left_anti")
    lost = cnset.without(
        discarded.join(edits, list(EDIT_KEY), "left_anti"), held.select(*ORIGIN_KEY, "cn_min", "cn_max"), ORIGIN_KEY
    )
    example = F.min(F.concat(cnset.number_of("origin", "cn"), F.lit(" in folder "), "folder"))
    return lost.agg(F.count(F.lit(1)).alias("changes"), example.alias("example")).where("changes > 0")


@rule("org string, store string")
def _stores(edits: DataFrame) -> DataFrame:
    return edits.select(*STORE_KEY).dropna().distinct()


def apply(tables: Tables, materializer: Materializer, remedies: Collection[Remedy]) -> None:
    """Discard the damaged rounds and writes, and recover the rows of `edits` and of the directory.

    Raises:
        OtherWriterError: If another process is running rounds.
        LakeError: If the damage differs from that of the plan.
    """

    def is_as_planned(repair: FileRepair) -> bool:
        rounds = [str(repair.row.round)] if repair.row and repair.last_versions else []
        return sorted([*rounds, *repair.lost_commits]) == sorted(each.target for each in remedies)

    with tables.writing() as writer:
        repair = table_repair.apply(tables, writer, is_as_planned)
        evaluator = Evaluator(tables.session, materializer)
        for name in sorted(repair.lost_commits.keys() - {"content"}):
            unused, stored = table_repair.unused_rows(tables, name), tables.snapshot().relation(name, cache=True)
            _append(tables, evaluator, name, _absent(unused.node, others=stored.node, table=name))
        if "edits" in repair.lost_commits:
            snapshot = replace(tables.snapshot(), user_table_versions={})
            changes, receipts, edits = (snapshot.relation(name, cache=True).node for name in ("changes", "receipts", "edits"))
            deferred = load_state(snapshot, materializer).node("deferred_edits")
            _append(tables, evaluator, "edits", _rebuilt_edits(changes, deferred, receipts=receipts, edits=edits))


def _append(tables: Tables, evaluator: Evaluator, name: str, query: DataFrame) -> None:
    if not (rows := evaluator.run(query)).is_empty:
        tables.writer.append(name, evaluator.rows_to_append(rows))


@rule(like="rows")
def _absent(rows: DataFrame, *, others: DataFrame, table: str) -> DataFrame:
    return absent_rows(table, rows, others, distinct=True)


@rule(like="edits")
def _rebuilt_edits(changes: DataFrame, deferred: DataFrame, *, receipts: DataFrame, edits: DataFrame) -> DataFrame:
    """Return the edits that `edits` lacks although a round has read them: as deferred, or as their changes record them."""
    applied = receipts.where(F.col("outcome") == Outcome.APPLIED).select(*EDIT_KEY, "store", "place")
    is_folder, is_new = F.col("folder") == HIERARCHY, F.col("action").isin(Action.POST, Action.CREATE_FOLDER)
    target = F.when(~is_new, F.col("object"))
    ingested = changes.join(applied, list(EDIT_KEY)).select(
        *EDIT_KEY, "store", F.col("made_at").alias("at"), "place", "action",
        F.when(is_folder, target).otherwise(F.col("folder")).alias("folder"), F.when(~is_folder, target).alias("item"), "name",
        F.map_from_arrays("properties.name", "properties.value").alias("properties"),
        F.when(is_folder, 0).otherwise(F.col("size")).alias("size"), "hash",
    )  # fmt: skip
    return (
        ingested.unionByName(deferred, allowMissingColumns=True)
        .unionByName(edits.limit(0), allowMissingColumns=True)
        .withColumn("written", F.col("at"))
        .join(edits, list(EDIT_KEY), "left_anti")
        .select(*edits.columns)
    )
