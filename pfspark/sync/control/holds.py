"""The deletions that a sync holds back until an administrator approves or rejects them.

Each has a row in the mapping, whose `at` is the time at which it was first held. A list of them is therefore identified by its
latest `at`, and a verdict on that list covers no deletion that was held later.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cached_property

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MappingKind
from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES
from pfspark.query.syncs.imap_mapping import current_rows
from pfspark.query.syncs.sync_health import Health, Hold, TableFacts
from pfspark.rules.row_decisions import Wait
from pfspark.spark.data.conversion import schema_of, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.storage.snapshot import Snapshot
from pfspark.sync.control.health import HealthRecorder
from pfspark.sync.control.options import Options
from pfspark.sync.control.requests import AdminRequest
from pfspark.sync.store import Store

HELD = "deletion string, direction string, path string, name string"
"""`deletion` identifies an entry and its version. `direction` is a `Wait` or `MERGE`, and `path` that of the folder."""
MERGE = "both"
"""The direction of a hold on merging a table with the replicated rows, which does not depend on whether a pass deletes."""
REMEDY = "to approve or reject them"
"""Ends each notice about held deletions of files or mail."""
STILL_HELD = "an earlier pass has held deletions here"
REPLACEMENT_EFFECTS = "Approving replaces this table, and rejecting replaces those of the other sites with it"
REBUILD_EFFECTS = "Approving sends it, and rejecting replaces this table's rows with the replicated ones"
DELETION_EFFECTS: Mapping[str, str] = {
    Wait.SEND: "Approving deletes them at all sites, and rejecting brings them back here, in place of what has overwritten them",
    Wait.WRITE: "Approving deletes them here too, and rejecting brings them back at all sites",
}
_STORED = f"{HELD}, at timestamp"
_TERMS = "direction string, still_holds boolean, command string, listed_at timestamp"


def effects_of(direction: str, hold: Hold) -> str:
    """Return what an approval and a rejection of a hold do, without the last period."""
    of_table = REPLACEMENT_EFFECTS if direction == Wait.WRITE else REBUILD_EFFECTS
    return hold.effects or (of_table if hold.subject else DELETION_EFFECTS[direction])


def stored(snapshot: Snapshot, evaluator: Evaluator, health: Health) -> Relation:
    """Return the `HELD` deletions of a sync, with their `at`."""
    if not health.holds:
        return Relation.empty(struct(_STORED))
    kind, endpoint = str(MappingKind.HELD), health.scope["endpoint"]
    rows = snapshot.relation(IMAP_MAPPING, cache=True).where(
        lambda column: (column("kind") == kind) & (column("endpoint") == endpoint)
    )
    return evaluator.run(_current(rows.fetched().node))


class Holds:
    """The held deletions during one pass.

    Attributes:
        request: The verdict that this pass carries out.
        has_rejected: Whether another pass must bring back the entries whose deletion was rejected.
        is_unknown: Whether the last pass may have held deletions that are not listed, as after an upgrade or `forget`.
        unreadable: The paths of the folders whose containers this pass cannot list. What is held at or below them stays so.
    """

    def __init__(
        self, store: Store, recorder: HealthRecorder, options: Options, request: AdminRequest | None, *, is_unknown: bool
    ) -> None:
        self._store, self._recorder, self._options = store, recorder, options
        directions = (str(Wait.SEND),) * options.sends + (str(Wait.WRITE),) * options.receives
        directions = directions if options.delete or options.reset else ()  # any other pass sees no deletions
        directions = (*map(str, Wait),) if options.reseed or options.refill else directions  # they end all
        self._directions = (*directions, MERGE) if options.receives else directions
        is_concerned = bool(directions) or MERGE in recorder.health.holds
        self.request, self.has_rejected = request if request and is_concerned and not request.is_reset else None, False
        self.is_unknown = is_unknown
        self.unreadable: list[str] = []

    def of_sending(self) -> Holds:
        """Return the holds for a part of the pass that only sends. Those of the other direction stay as they are."""
        options = dataclasses.replace(self._options, direction="pull")
        return Holds(self._store, self._recorder, options, self.request, is_unknown=self.is_unknown)

    def of_merging(self) -> Holds:
        """Return only the hold on merging the table. Any held deletions stay as they are."""
        holds = copy.copy(self)
        holds._directions = (MERGE,)
        return holds

    @property
    def health(self) -> Health:
        """The sync's health as it was last recorded."""
        return self._recorder.health

    def record(self, facts: TableFacts) -> None:
        """Record what a pass that is refused has found out about its table."""
        self._recorder.update(table=facts)

    @property
    def current(self) -> Mapping[str, Hold]:
        """The holds in the directions of this pass. Another job may be responsible for the other direction."""
        return {direction: each for direction, each in self._recorder.health.holds.items() if direction in self._directions}

    @property
    def count(self) -> int:
        """The number of their deletions."""
        return sum(each.count for each in self.current.values())

    @cached_property
    def _evaluator(self) -> Evaluator:
        return Evaluator(self._store.tables.session, self._store.runner.materializer)

    @cached_property
    def listed(self) -> Relation:
        """The `HELD` rows of the earlier passes, with their `at`."""
        return stored(self._store.runner.last_snapshot(), self._evaluator, self._recorder.health)

    def review(self, deletions: DataFrame) -> DataFrame:
        """Add the `verdict` on each of the `HELD` rows, and whether it `was_held`. A higher limit ends an earlier hold."""
        request = self.request._asdict() if self.request else {}
        terms = (
            request | {"direction": direction, "still_holds": self._options.limit <= each.limit}
            for direction, each in self.current.items()
        )
        return _reviewed(deletions, stored=self.listed.node, terms=Relation.of(terms, _TERMS).node)

    def replace(
        self, held: Relation | None = None, unchecked: DataFrame | None = None, *, basis: str = "", subject: str = "",
        effects: str = "",
    ) -> None:  # fmt: skip
        """Record the `HELD` rows that remain after the pass, if any. Only the difference is written.

        Each `deletion` of `unchecked` that was held stays so, with any verdict on it. `Hold` describes the other arguments.
        """
        recorder, held = self._recorder, Relation.empty(struct(HELD)) if held is None else held.select(struct(HELD))
        if self._options.dry_run or (held.is_empty and not self.current):
            return
        health, at, now = recorder.health, recorder.next_time(), datetime.now(UTC)
        earlier = self.listed.where(lambda column: column("direction").isin([*self._directions])).node
        if unchecked is not None or self.unreadable:
            ids = Relation.of((), "deletion string").node if unchecked is None else unchecked
            trees = Relation.of(({"prefix": path.rstrip("/") + "/"} for path in self.unreadable), "prefix string").node
            held = self._evaluator.run(_with_unchecked(held.node, earlier, ids=ids, trees=trees))
        shared = Relation.of([health.scope | {"kind": str(MappingKind.HELD), "uid": 0, "at": at}], schema_of(IMAP_MAPPING))
        results = self._evaluator.run_all(
            {"rows": _changed_rows(held.node, earlier, shared=shared.node), "totals": _totals(held.node, stored=earlier)}
        )
        holds = {direction: each for direction, each in health.holds.items() if direction not in self._directions}
        for row in self._evaluator.collect(results["totals"]).to_pylist():
            first, old = row["first_row_at"] or at, health.holds.get(row["direction"])
            since = min(old.since if old and old.first_row_at == first else first, now)
            holds[row["direction"]] = Hold(
                count=row["count"], since=since, limit=self._options.limit, first_row_at=first, basis=basis, subject=subject,
                effects=effects,
            )  # fmt: skip
        if holds != health.holds or not results["rows"].is_empty:
            recorder.commit(health.model_copy(update={"holds": holds}), at, results["rows"])


@rule(_STORED)
def _current(rows: DataFrame) -> DataFrame:
    return current_rows(rows).selectExpr("id AS deletion", "root AS direction", "mailbox AS path", "identity AS name", "at")


@rule(like="deletions", adds="verdict string, was_held boolean")
def _reviewed(deletions: DataFrame, *, stored: DataFrame, terms: DataFrame) -> DataFrame:
    verdict = F.when(F.col("at") <= F.col("listed_at"), F.col("command")).alias("verdict")
    known = stored.join(F.broadcast(terms), "direction").select("deletion", "still_holds", verdict)
    return deletions.join(known, "deletion", "left").withColumn("was_held", F.expr("still_holds is true or verdict is not null"))


@rule(HELD)
def _with_unchecked(held: DataFrame, stored: DataFrame, *, ids: DataFrame, trees: DataFrame) -> DataFrame:
    in_trees = stored.join(F.broadcast(trees), F.expr("startswith(concat(path, '/'), prefix)"), "left_semi")
    unchecked = stored.join(ids, "deletion", "left_semi").unionByName(in_trees)
    return held.unionByName(unchecked.select(*held.columns)).distinct()


@rule(OPTIONAL_TABLES[IMAP_MAPPING].ddl)
def _changed_rows(held: DataFrame, stored: DataFrame, *, shared: DataFrame) -> DataFrame:
    new = held.join(stored, "deletion", "left_anti").groupBy(F.col("deletion").alias("id"))
    added = new.agg(F.min("direction").alias("root"), F.min("path").alias("mailbox"), F.min("name").alias("identity"))
    ended = stored.join(held, "deletion", "left_anti").selectExpr("deletion AS id", "true AS deleted")
    rows = added.withColumn("deleted", F.lit(False)).unionByName(ended, allowMissingColumns=True)
    return rows.crossJoin(F.broadcast(shared.drop(*rows.columns)))


@rule("direction string, count bigint, first_row_at timestamp")
def _totals(held: DataFrame, *, stored: DataFrame) -> DataFrame:
    rows = held.join(stored.select("deletion", "at"), "deletion", "left")
    return rows.groupBy("direction").agg(F.count("*").alias("count"), F.min("at").alias("first_row_at"))


@rule("at timestamp, count bigint")
def by_time(stored: DataFrame) -> DataFrame:
    """Count the `stored` deletions that each pass has added."""
    return stored.groupBy("at").agg(F.count("*").alias("count"))
