"""Checks of submitted rows against the folders and items of a store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from typing import Any

import pyarrow.compute as pc
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.submission.columns import EXAMPLE_CHARS, EXAMPLES, described
from pfspark.model.constants import Action, Reason
from pfspark.model.keys import ITEM_KEY, REPLICA_KEY
from pfspark.model.units import did_you_mean, short_repr
from pfspark.query import folder_refs, pending, store_state
from pfspark.query.lookup import Lookup
from pfspark.query.related_folders import RelatedFolders
from pfspark.query.store_view import StoreView
from pfspark.rules import intake, item_edits, items
from pfspark.spark.dag import rule
from pfspark.spark.relation import Relation

TARGETS = "folder_name string, folder string, default_at timestamp, folder_problem string"

NO_REPLICA = "a folder without a replica at this store. Run `pfspark referrals` to find one, or `pfspark replica add`."
AMBIGUOUS_FOLDER = "a path that matches several folders. Use an ID from Lake.folders."
UNKNOWN_ITEM = "an `item` that this store does not have in that folder at that time. Use the `item` column of Lake.items."
DELETED_ITEM = "an `item` that is deleted. Post a new item instead."
REFUSALS = (NO_REPLICA, AMBIGUOUS_FOLDER, UNKNOWN_ITEM, DELETED_ITEM)
"""The problems for which `Lake.post` and `Lake.modify` raise RefusedError."""
SAME_TIME = "the same `item` and time as another row. Keep one edit per item, or order them with `at`."

_SHOWN = ("action", "folder_name", "item", "name", "edit_id")


def targets(context: LakeContext, org: str, store: str, names: Collection[str], at: datetime | None) -> Relation:
    """Return the `TARGETS` row for each folder path or ID: the folder and the default time of its edits, or a problem."""
    return Relation.of(_targets(context, org, store, names, at) if names else (), TARGETS)


def _targets(context: LakeContext, org: str, store: str, names: Collection[str], at: datetime | None) -> Iterator[dict[str, Any]]:
    lookup, refs = context.current(), {name: folder_refs.normalize(name) for name in names}
    [first, *others] = refs.values()
    if others:
        paths = folder_refs.all_paths(lookup, org, store)
    else:
        paths = {first: [*folder_refs.folders_at_path(lookup, org, store, first)]} if first.startswith("/") else {}
    matches = {
        name: paths.get(ref, []) if ref.startswith("/") else [pending.resolve(lookup, org, ref) if ref.startswith("@") else ref]
        for name, ref in refs.items()
    }
    hierarchy = RelatedFolders(lookup, org, store).of_folders({each for ids in matches.values() for each in ids})
    view, now = StoreView(hierarchy, store), datetime.now(UTC)
    is_behind = (pc.max(hierarchy["edits"]["at"]).as_py() or now) > now
    unknown = None
    for name, ids in matches.items():
        row: dict[str, Any] = {"folder_name": name}
        if len(ids) > 1:
            yield row | {"folder_problem": AMBIGUOUS_FOLDER}
        elif not ids or view.path(ids[0]) is None:
            unknown = unknown or _unknown_folder(lookup, org, store, name)
            yield row | {"folder_problem": unknown}
        elif not view.folders[ids[0]].is_open:
            yield row | {"folder_problem": NO_REPLICA}
        else:
            yield row | {"folder": ids[0], "default_at": at or (context.default_time(org, store, ids[0]) if is_behind else now)}


def _unknown_folder(lookup: Lookup, org: str, store: str, example: str) -> str:
    suggestion = did_you_mean(example, folder_refs.similar_paths(lookup, org, store, example))
    return f"an unknown or deleted folder.{suggestion} Run `pfspark folders --store {store}` to list the folders."


def with_item_problems(lookup: Lookup, org: str, store: str, edits: DataFrame) -> DataFrame:
    """Return the revisions among `edits` with the `problem` for which a round would refuse them, after the pending edits."""
    changes = lookup.state.node("changes")
    resolved = store_state.with_ids(edits, names=intake.referenced_ids(changes, edits=intake.with_references(edits)))
    at_store = lookup.state.restricted(Relation.of([{"org": org, "store": store}], "org string, store string"))
    history = item_edits.item_history(changes, item_edits.revisions(resolved))
    lineage = items.lineage(items.versions(items.held_versions(history, applied=store_state.content(at_store))))
    waiting = pending.edits(lookup, org, store=store, action=(Action.POST, Action.MODIFY, Action.DELETE))
    return _item_problems(resolved, waiting=waiting.node, lineage=lineage)


@rule(like="edits", inline=True)
def _item_problems(edits: DataFrame, *, waiting: DataFrame, lineage: DataFrame) -> DataFrame:
    queue = edits.unionByName(waiting, allowMissingColumns=True).withColumn("reason", F.lit(None).cast("string"))
    validated = item_edits.validate(
        item_edits.revisions(queue), posts=item_edits.posts(queue), lineage=lineage.select(*ITEM_KEY, "deleted")
    )
    is_simultaneous = F.count("*").over(Window.partitionBy(*REPLICA_KEY, "item", "at")) > 1
    problem = (
        F.when(is_simultaneous, SAME_TIME)
        .when(F.col("reason") == Reason.UNKNOWN_ITEM, UNKNOWN_ITEM)
        .when(F.col("reason") == Reason.ITEM_DELETED, DELETED_ITEM)
    )
    return validated.where("row is not null").withColumn("problem", problem).select(*edits.columns)


def require_valid(lookup: Lookup, edits: DataFrame) -> None:
    """Raise an error that describes each `problem` of the rows, if they have any."""
    examples = defaultdict[tuple[str, int], list[str]](list)
    for row in lookup.evaluator.records(_examples(lookup.evaluator.run(_invalid(edits)).node), ["number"]):
        values = (f"{name.removesuffix('_name')} {short_repr(row[name], EXAMPLE_CHARS)}" for name in _SHOWN if row[name])
        examples[row["problem"], row["rows"]].append(f"row {row['number']:,} ({', '.join(values)})")
    if examples:
        error = RefusedError if all(problem in REFUSALS for problem, _ in examples) else UsageError
        problems = (described(rows, problem, shown) for (problem, rows), shown in examples.items())
        raise error("Nothing was submitted. " + "\n".join(problems))


@rule(f"problem string, number bigint, {', '.join(f'{name} string' for name in _SHOWN)}")
def _invalid(edits: DataFrame) -> DataFrame:
    given = edits.where("problem is not null").withColumn("edit_id", F.when(F.col("has_id"), F.col("edit_id")))
    shown = (F.substring(F.make_valid_utf8(name), 1, EXAMPLE_CHARS + 1).alias(name) for name in _SHOWN)
    return given.select("problem", "number", *shown)


@rule(like="invalid", adds="rows bigint")
def _examples(invalid: DataFrame) -> DataFrame:
    first = invalid.withColumn("rank", F.row_number().over(Window.partitionBy("problem").orderBy("number")))
    return first.where(F.col("rank") <= EXAMPLES).join(invalid.groupBy("problem").agg(F.count("*").alias("rows")), "problem")
