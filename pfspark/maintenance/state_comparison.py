"""Compare the state tables with the state that is rebuilt from the history tables."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY
from pfspark.model.keys import REPLICA_ORIGIN_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.schemas import STATE_TABLES
from pfspark.model.table import EXACT_JSON
from pfspark.replication.directory import DIRECTORY, directory, object_merge_organizations, policies_of
from pfspark.replication.loading import load_state
from pfspark.replication.recovery import follow_merge_policy
from pfspark.replication.round_times import reconfigured_since_last_round
from pfspark.replication.state import ReplicationState, organizations
from pfspark.replication.state_rebuild import pending_edits
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.execution.evaluator import Evaluator
from pfspark.spark.graph.dag import rule
from pfspark.spark.scratch.checkpoint import Materializer
from pfspark.storage.snapshot import Snapshot


class Disagreement(NamedTuple):
    """A difference between a state table and the history: the number of `rows` that only one side has, and a sample.

    The `sample` has the `table`, the `row`, and `kept`, which is true if the state table has the row.
    """

    table: str
    rows: int
    sample: JsonRecord


def disagreements(snapshot: Snapshot, materializer: Materializer) -> list[Disagreement]:
    """Compare the state tables of a snapshot with its history.

    The rebuild uses the current directory, but the state tables reflect a directory change only after the organization's next
    round. Differences caused by this lag are not reported.
    """
    # Both sides must read the same versions of the tables that users write.
    snapshot = replace(
        snapshot, user_table_versions={**snapshot.tables.log.versions(("edits", *DIRECTORY)), **snapshot.user_table_versions}
    )
    entries = directory(snapshot)
    runnable, _ = policies_of(**entries)
    up_to_date = runnable.keys() - reconfigured_since_last_round(snapshot, runnable, entries).keys()
    pending = {*entries["organizations"]["org"].drop_null().to_pylist()} - up_to_date
    object_merge_orgs = {*object_merge_organizations(entries["organizations"])["org"].to_pylist()}
    current = load_state(snapshot, materializer)
    follow_merge_policy(current, {org: "object" if org in object_merge_orgs else "property" for org in pending})
    receipts = snapshot.relation("receipts", cache=True)

    def comparable(state: ReplicationState) -> dict[str, DataFrame]:
        return {name: state.node(name) for name in STATE_TABLES if name != "deferred_edits"} | {
            "replica_lists": _applied_lists(state.node("replica_lists"), up_to_date=organizations(up_to_date).node),
            # The history cannot tell a duplicate from its original, nor always a deferred edit from a new one.
            "deferred_edits": pending_edits(state.node("edits"), receipts=receipts.node),
        }

    rebuilt = load_state(snapshot, materializer, from_history=True)
    return compare(current.evaluator, comparable(current), comparable(rebuilt))


def compare(evaluator: Evaluator, stored: Mapping[str, DataFrame], rebuilt: Mapping[str, DataFrame]) -> list[Disagreement]:
    """Compare the stored and the rebuilt rows of each state table.

    Row order, duplicates and the way ranges are split are ignored.
    """
    differences = _unmatched_rows(
        stored=tuple(stored.values()), rebuilt=tuple(rebuilt[name] for name in stored), names=tuple(stored)
    )
    return [
        Disagreement(row["table"], row["rows"], {"table": row["table"], "row": json.loads(row["row"]), "kept": row["is_stored"]})
        for row in evaluator.records(differences, ["table"])
    ]


@rule(like="lists", inline=True)
def _applied_lists(lists: DataFrame, *, up_to_date: DataFrame) -> DataFrame:
    """Drop the hierarchy's replica list in organizations with a pending directory change."""
    marked = lists.join(up_to_date.withColumn("is_up_to_date", F.lit(True)), "org", "left")
    return marked.where((F.col("folder") != HIERARCHY) | F.col("is_up_to_date")).drop("is_up_to_date")


@rule("table string, rows bigint, row string, is_stored boolean")
def _unmatched_rows(*, stored: tuple[DataFrame, ...], rebuilt: tuple[DataFrame, ...], names: tuple[str, ...]) -> DataFrame:
    sides = ((stored, True), (rebuilt, False))
    rows = union_all(
        *(_as_json(name, each, is_stored) for side, is_stored in sides for name, each in zip(names, side, strict=True))
    )
    unmatched = (
        rows.groupBy("table", "row")
        .agg(F.min("is_stored").alias("is_stored"), F.max("is_stored").alias("any_stored"))
        .where("is_stored = any_stored")
    )
    counted = unmatched.groupBy("table").agg(F.count(F.lit(1)).alias("rows"), F.min(F.struct("row", "is_stored")).alias("sample"))
    return counted.select("table", "rows", "sample.*")


def _as_json(name: str, rows: DataFrame, is_stored: bool) -> DataFrame:
    merged = cnset.canonical(rows, (*REPLICA_ORIGIN_KEY, "heard", "attempt", "asked")) if name == "backfill_array" else rows
    text = F.to_json(F.struct(*sorted(rows.columns)), EXACT_JSON)
    return merged.select(F.lit(name).alias("table"), text.alias("row"), F.lit(is_stored).alias("is_stored"))
