"""Checks of submitted rows against the folders and items of a store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import pyarrow.compute as pc
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.errors import RefusedError, UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.submission.columns import EXAMPLE_CHARS, EXAMPLES, described
from pfspark.model.command_lines import run
from pfspark.model.constants import Action, Reason
from pfspark.model.keys import EDIT_KEY, EDIT_ORDER, REPLICA_KEY
from pfspark.model.units import did_you_mean, short_repr
from pfspark.query import pending
from pfspark.query.folders import folder_refs
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.rules import intake
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

TARGETS = "folder_name string, folder string, default_at timestamp, folder_problem string"

NO_REPLICA = "a folder without a replica at this store. Run `pfspark referrals` to find one, or `pfspark replica add`."
AMBIGUOUS_FOLDER = "a path that matches several folders. Use an ID from Lake.folders."
UNKNOWN_ITEM = "an `item` that this store does not have in that folder at that time. Use the `item` column of Lake.items."
DELETED_ITEM = "an `item` that is deleted. Undelete it, or post a new item."
UNKNOWN_BASE = "a `base` that is no version of its item at that time (unknown_base). Use the `version` column of Lake.items."
STALE_BASE = "a `base` after which this store has changed the item (stale_base). Read the item again, and edit that version."
_REFUSED = {
    Reason.UNKNOWN_ITEM: UNKNOWN_ITEM, Reason.ITEM_DELETED: DELETED_ITEM, Reason.UNKNOWN_BASE: UNKNOWN_BASE,
    Reason.STALE_BASE: STALE_BASE,
}  # fmt: skip
REFUSALS = (NO_REPLICA, AMBIGUOUS_FOLDER, *_REFUSED.values())
"""The problems for which `Lake.post` and `Lake.modify` raise RefusedError."""
SAME_TIME = "the same `item` and time as another row. Keep one edit per item, or order them with `at`."
OTHER_NAME = "an `item` to delete, and a `name` that is not that item's. Delete by `item` or by `name`, and drop the other."

_SHOWN = ("action", "folder_name", "item", "base", "name", "edit_id")


def targets(context: LakeContext, org: str, store: str, names: Collection[str], at: datetime | None) -> Relation:
    """Return the `TARGETS` row for each folder path or ID: the folder and the default time of its edits, or a problem."""
    if not names:
        return Relation.of((), TARGETS)
    lookup, now = context.current(), datetime.now(UTC)
    candidates = _candidate_folders(lookup, org, store, names)
    hierarchy = RelatedFolders(lookup, org, store).of_folders({each for ids in candidates.values() for each in ids})
    problems = _folder_problems(lookup, org, store, StoreView(hierarchy, store), candidates)
    # An edit must follow the pending edits of its folder. Their times are looked up only if an edit is dated in the future.
    has_future_edits = (pc.max(hierarchy["edits"]["at"]).as_py() or now) > now

    rows: list[dict[str, Any]] = []
    for name, ids in candidates.items():
        if name in problems:
            rows.append({"folder_name": name, "folder_problem": problems[name]})
        else:
            default_at = at or (context.default_time(org, store, ids[0]) if has_future_edits else now)
            rows.append({"folder_name": name, "folder": ids[0], "default_at": default_at})
    return Relation.of(rows, TARGETS)


def _candidate_folders(lookup: Lookup, org: str, store: str, names: Collection[str]) -> dict[str, Sequence[str]]:
    """Return the IDs of the folders that each path, ID or `@EDIT_ID` may refer to at a store."""
    all_paths = folder_refs.all_paths(lookup, org, store) if len(names) > 1 else None  # one query, instead of one per path

    def resolve(ref: str) -> Sequence[str]:
        if ref.startswith("/"):
            return [*folder_refs.folders_at_path(lookup, org, store, ref)] if all_paths is None else all_paths.get(ref, [])
        return [pending.resolve(lookup, org, ref) if ref.startswith("@") else ref]

    return {name: resolve(folder_refs.normalize(name)) for name in names}


def _folder_problems(
    lookup: Lookup, org: str, store: str, view: StoreView, candidates: Mapping[str, Sequence[str]]
) -> dict[str, str]:
    """Return the problem of each name that does not refer to exactly one folder that accepts edits."""
    problems, unknown = {}, []
    for name, ids in candidates.items():
        if len(ids) > 1:
            problems[name] = AMBIGUOUS_FOLDER
        elif not ids or view.path(ids[0]) is None:
            unknown.append(name)
        elif not view.folders[ids[0]].is_open:
            problems[name] = NO_REPLICA
    if unknown:  # they share one text, so that the error lists them together
        problems |= dict.fromkeys(unknown, _unknown_folder(lookup, org, store, example=unknown[0]))
    return problems


def _unknown_folder(lookup: Lookup, org: str, store: str, example: str) -> str:
    suggestion = did_you_mean(example, folder_refs.similar_paths(lookup, org, store, example))
    return f"an unknown or deleted folder.{suggestion} To list the folders, {run('folder', 'list', '--store', store)}."


def with_item_problems(lookup: Lookup, org: str, store: str, edits: DataFrame) -> DataFrame:
    """Return the `edits` that have an `item`, with the `problem` for which a round would refuse them after the pending edits."""
    from pfspark.query.items import pending_items  # imports rules that short commands do not need

    names = intake.referenced_ids(lookup.state.node("changes"), edits=intake.with_references(edits))
    resolved = store_state.with_ids(edits, names=names)
    return _item_problems(resolved, verdicts=pending_items.verdicts(lookup, org, store, resolved))


@rule(like="edits", inline=True)
def _item_problems(edits: DataFrame, *, verdicts: DataFrame) -> DataFrame:
    """Set the `problem` of each edit that names an item, or null if it has none.

    The problems are several edits of one item at the same time, a refusal that `verdicts` predicts, and a deletion whose `name`
    is not the item's name.
    """
    same_time = Window.partitionBy(*REPLICA_KEY, "item", "at")
    earlier = Window.partitionBy(*REPLICA_KEY, "item").orderBy(*EDIT_ORDER).rowsBetween(Window.unboundedPreceding, -1)
    name = F.coalesce(F.last("name", ignorenulls=True).over(earlier), "current_name")
    problem = F.when(F.count("*").over(same_time) > 1, SAME_TIME)
    for reason, text in _REFUSED.items():
        problem = problem.when(F.col("reason") == reason, text)
    problems = verdicts.where("item is not null").select(*EDIT_KEY, problem.alias("problem"), name.alias("item_name"))
    joined = edits.where("item is not null").drop("problem").join(problems, list(EDIT_KEY))
    has_other_name = (F.col("action") == Action.DELETE) & (F.col("name") != F.col("item_name"))
    return joined.withColumn("problem", F.coalesce("problem", F.when(has_other_name, OTHER_NAME))).select(*edits.columns)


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
