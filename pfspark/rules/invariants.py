"""Invariants of the state between rounds. Each function returns the rows that violate one invariant.

The checks compare all stores at once, which no single store can do, and are used for auditing. The checks that every round runs
are in `round_invariants`. A host has the state of its own stores only, and knows the others by what they reported.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import cache, reduce

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, Action, Entry, Listing, ReplicaStatus, TaskKind
from pfspark.model.keys import CHANGE_KEY, FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.spark.graph.dag import rule, source


@dataclass(frozen=True)
class AuditedState:
    """The tables and views that the invariants are checked against."""

    stores: DataFrame
    changes: DataFrame
    replicas: DataFrame
    state: DataFrame
    backfill_array: DataFrame
    hierarchy: DataFrame
    replica_lists: DataFrame
    peer_incarnations: DataFrame
    remote: DataFrame
    floors: DataFrame

    @classmethod
    def of(cls, frame: Callable[[str], DataFrame]) -> AuditedState:
        """Build the state by calling `frame` with the name of each table or view."""
        return cls(**{each.name: frame(each.name) for each in fields(cls)})


AUDITED_TABLES = tuple(each.name for each in fields(AuditedState))
"""The names of the tables and views in `AuditedState`."""


@dataclass(frozen=True)
class Check:
    """An invariant: its id, its description, and the function that returns the rows that violate it.

    If it `spans_hosts`, it concerns all stores of an organization, and one host can check only its own part.
    """

    id: str
    description: str
    violations: Callable[[AuditedState], DataFrame]
    spans_hosts: bool = False


def _current_labels(replicas: DataFrame) -> DataFrame:
    existing = replicas.where(F.col("standing") != ReplicaStatus.ERASED)
    return existing.select(*REPLICA_KEY, "standing", cnset.label_of("store", "life").alias("about"))


def _applied(audited: AuditedState) -> DataFrame:
    """Return the applied ranges of the current incarnations."""
    own = audited.state.where(F.col("entry") == Entry.APPLIED)
    return own.join(_current_labels(audited.replicas), [*REPLICA_KEY, "about"], "left_semi")


def _dead_folders(audited: AuditedState) -> DataFrame:
    """Return the folders that at least one store sees as deleted."""
    return audited.hierarchy.where("dead").select(*FOLDER_KEY).distinct()


def numbered_locally(rows: DataFrame, *, remote: DataFrame, floors: DataFrame) -> DataFrame:
    """Return the rows whose `origin` has its whole history in this lake. In a single lake, these are all rows.

    A host pulls the changes of `remote` stores in any order. The same holds for the incarnations of its own stores up to the one
    in `floors`, which ended with a rollback, a rejoin or a withdrawal.
    """
    remote_stores = remote.select("org", F.col("store").alias("_store"))
    local = rows.withColumn("_store", cnset.store_of("origin")).join(remote_stores, ["org", "_store"], "left_anti")
    with_floor = local.join(floors.select("org", F.col("life").alias("_floor")), "org", "left")
    return with_floor.where(F.col("_floor").isNull() | (cnset.life_of("origin") > F.col("_floor"))).select(*rows.columns)


def duplicate_numbers(audited: AuditedState) -> DataFrame:
    """Return the change numbers that are assigned to more than one change (I5, R31, R32)."""
    numbered = audited.changes.groupBy(*CHANGE_KEY).agg(F.count(F.lit(1)).alias("changes"))
    return numbered.where("changes > 1")


def skipped_numbers(audited: AuditedState) -> DataFrame:
    """Return the changes whose number does not directly follow the previous one of their folder and origin (I6, R31).

    The initial content of a scenario comes from no edit and may have gaps.
    """
    previous_cn = F.lag("cn", 1, 0).over(Window.partitionBy(*ORIGIN_KEY).orderBy("cn"))
    own = numbered_locally(audited.changes, remote=audited.remote, floors=audited.floors)
    with_previous = own.select(*CHANGE_KEY, "edit_id", previous_cn.alias("before"))
    return with_previous.where("edit_id is not null and cn > before + 1")


def false_reports(audited: AuditedState) -> DataFrame:
    """Return the ranges that a store records for a peer's current incarnation but that the peer lacks (I4, R8)."""
    key = (*FOLDER_KEY, "about", "origin")
    current = _current_labels(audited.replicas).select(*FOLDER_KEY, "about")
    reported = audited.state.where(F.col("entry") == Entry.REPORTED).join(current, [*FOLDER_KEY, "about"], "left_semi")
    return cnset.subtract(reported, _applied(audited), key)


def unassigned_numbers(audited: AuditedState) -> DataFrame:
    """Return the applied ranges that belong to no change (I4). Future changes with these numbers would be discarded.

    A host has no rows for the changes that had expired at their source before it could pull them. It records them as empty.
    """
    empty = audited.state.where(F.col("entry") == Entry.EMPTY).select(*ORIGIN_KEY, "cn_min", "cn_max")
    expired_elsewhere = empty.exceptAll(numbered_locally(empty, remote=audited.remote, floors=audited.floors))
    numbers = audited.changes.select(*ORIGIN_KEY, *cnset.alone()).unionByName(expired_elsewhere)
    return cnset.subtract(_applied(audited), numbers, ORIGIN_KEY)


def applied_gaps(audited: AuditedState) -> DataFrame:
    """Return the ranges that are both applied and in the backfill array (I8, R90)."""
    return cnset.intersect(audited.backfill_array, _applied(audited), REPLICA_ORIGIN_KEY)


def unrecorded_gaps(audited: AuditedState) -> DataFrame:
    """Return the ranges that a peer can supply but an active replica neither holds nor tracks as a gap (I8, R88)."""
    active = audited.replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*REPLICA_KEY)
    sources = audited.replica_lists.where((F.col("peer") != F.col("store")) & (F.col("listing") != Listing.GONE)).select(
        *REPLICA_KEY, "peer"
    )
    peer_rows = audited.state.withColumn("peer", cnset.store_of("about")).join(sources, [*REPLICA_KEY, "peer"], "left_semi")
    current = peer_rows.join(audited.peer_incarnations, [*REPLICA_KEY, "peer"], "left").where(
        cnset.life_of("about") >= F.coalesce("life", F.lit(1))
    )
    reported, empty = (current.where(F.col("entry") == entry) for entry in (Entry.REPORTED, Entry.EMPTY))
    available = cnset.subtract(reported, empty, (*REPLICA_ORIGIN_KEY, "about")).join(active, list(REPLICA_KEY), "left_semi")
    return cnset.subtract(
        available,
        _applied(audited).select(*REPLICA_RANGE_KEY).unionByName(audited.backfill_array.select(*REPLICA_RANGE_KEY)),
        REPLICA_ORIGIN_KEY,
    )


def orphaned_gaps(audited: AuditedState) -> DataFrame:
    """Return the backfill array entries of erased replicas, which would never be requested (I9, R92)."""
    return audited.backfill_array.join(_current_labels(audited.replicas), list(REPLICA_KEY), "left_anti")


def resurrected(audited: AuditedState) -> DataFrame:
    """Return the folders that a store sees as live although it has applied their deletion (I14, R140)."""
    deleted = audited.changes.where((F.col("folder") == HIERARCHY) & (F.col("action") == Action.DELETE_FOLDER))
    applied_deletions = cnset.within(deleted, _applied(audited).select(*REPLICA_RANGE_KEY), ORIGIN_KEY)
    alive = audited.hierarchy.where("not dead").select(*REPLICA_KEY)
    return applied_deletions.select(*STORE_KEY, F.col("object").alias("folder")).join(alive, list(REPLICA_KEY), "left_semi")


def unknown_stores(audited: AuditedState) -> DataFrame:
    """Return the rows that refer to a store that is not in their organization (I15)."""
    keyed = [
        frame.select(*STORE_KEY)
        for frame in (audited.state, audited.replicas, audited.backfill_array, audited.hierarchy, audited.replica_lists)
    ]
    return reduce(DataFrame.unionByName, keyed).join(audited.stores, list(STORE_KEY), "left_anti")


def lost_changes(audited: AuditedState) -> DataFrame:
    """Return the change numbers that no replica holds any longer, except those of deleted folders (I1).

    Only numbers assigned by a current incarnation are checked: a restore can lose those of earlier ones, and it reports that
    loss.
    """
    alive = audited.changes.where(F.col("folder") != HIERARCHY).join(_dead_folders(audited), list(FOLDER_KEY), "left_anti")
    origins = _current_labels(audited.replicas).select(*FOLDER_KEY, F.col("about").alias("origin"))
    assigned = alive.join(origins, list(ORIGIN_KEY), "left_semi").select(*ORIGIN_KEY, *cnset.alone())
    return cnset.subtract(assigned, _applied(audited), ORIGIN_KEY)


def last_copies(audited: AuditedState) -> DataFrame:
    """Return the ranges that are held only by replicas about to be erased (I10).

    This can happen only if a store is restored after it has acknowledged a delete-pending replica. A replica at another host
    counts with the ranges that it reported to the released one. `removal.erase` confirms them before it erases anything.
    """
    remaining = audited.replicas.where(F.col("standing") != ReplicaStatus.DELETE_NOW)
    to_erase = audited.replicas.where(F.col("standing") == ReplicaStatus.DELETE_NOW)
    safe = _applied(audited).join(remaining, list(REPLICA_KEY), "left_semi")
    reports = audited.state.where(F.col("entry") == Entry.REPORTED).withColumn("peer", cnset.store_of("about"))
    at_other_hosts = reports.join(audited.remote.withColumnRenamed("store", "peer"), ["org", "peer"], "left_semi")
    released = _applied(audited).join(to_erase, list(REPLICA_KEY), "left_semi")
    at_risk = cnset.subtract(cnset.subtract(released, at_other_hosts, REPLICA_ORIGIN_KEY), safe, ORIGIN_KEY)
    return at_risk.join(_dead_folders(audited), list(FOLDER_KEY), "left_anti")


def diverged(audited: AuditedState, *, in_flight: DataFrame, agenda: DataFrame, repeating: DataFrame) -> DataFrame:
    """Return the ranges that an active replica lacks although no pending work would deliver them (I2).

    Only the organizations in `repeating` are checked. Their stores repeat their status while a peer lags; with the single status
    message of the Exchange profiles, a loss can go unnoticed. The hierarchy of a retired store is excluded, because it no longer
    replicates.
    """
    tasks = agenda.where(~F.col("why").isin(TaskKind.EXPIRE, TaskKind.ERASE))
    busy = [frame.select(*FOLDER_KEY) for frame in (in_flight, tasks, audited.backfill_array)]
    active = audited.replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).join(repeating, "org", "left_semi")
    retired = audited.stores.where("retired").select(*STORE_KEY, F.lit(HIERARCHY).alias("folder"))
    candidates = active.join(retired, list(REPLICA_KEY), "left_anti")
    idle = candidates.join(reduce(DataFrame.unionByName, busy), list(FOLDER_KEY), "left_anti").select(*REPLICA_KEY)
    held = _applied(audited).join(idle, list(REPLICA_KEY), "left_semi")
    expected = held.select(*FOLDER_KEY, "origin", "cn_min", "cn_max").join(idle, list(FOLDER_KEY))
    return cnset.subtract(expected, held, REPLICA_ORIGIN_KEY).join(_dead_folders(audited), list(FOLDER_KEY), "left_anti")


CHECKS = (
    Check("I1", "every acknowledged change in a live folder is held by a replica", lost_changes, spans_hosts=True),
    Check("I4", "replicas hold every change that their peers record for them", false_reports, spans_hosts=True),
    Check("I4", "replicas hold only assigned change numbers", unassigned_numbers),
    Check("I5", "no change number is assigned twice", duplicate_numbers, spans_hosts=True),
    Check("I6", "no change number is skipped", skipped_numbers, spans_hosts=True),
    Check("I8", "backfill arrays contain no applied changes", applied_gaps),
    Check("I8", "changes reported by peers are applied or in the backfill array", unrecorded_gaps),
    Check("I9", "erased replicas have no backfill array", orphaned_gaps),
    Check("I14", "no store shows a folder after applying its deletion", resurrected),
    Check("I15", "organizations refer only to their own stores", unknown_stores),
)


@rule("violation_counts")
def violation_counts(*, audited: tuple[DataFrame, ...]) -> DataFrame:
    """Count the `rows` that violate each invariant in each organization, with one of them as a JSON `sample`.

    `check` is the invariant's index in `CHECKS`, as a string. `audited` has the DataFrames of `AuditedState` in field order.
    """
    violations = [
        check.violations(AuditedState(*audited)).withColumn("check", F.lit(str(index))) for index, check in enumerate(CHECKS)
    ]
    serialized = [frame.select("org", "check", F.to_json(F.struct(*frame.columns)).alias("row")) for frame in violations]
    counted = reduce(lambda left, right: left.unionByName(right), serialized).groupBy("org", "check")
    return counted.agg(F.count(F.lit(1)).alias("rows"), F.min("row").alias("sample"))


@cache
def graph() -> DataFrame:
    """Return the graph of `violation_counts` over named inputs. It is cached, so repeated audits reuse the plan."""
    return violation_counts(audited=tuple(map(source, AUDITED_TABLES)))
