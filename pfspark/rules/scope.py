"""The scope of a round: the folders whose state it must read.

A folder is in scope if a message, task or edit for it is due. If the hierarchy may change, so are the descendants of folders
that may move or be deleted (R140), and the ancestors of every folder in scope. A folder counts as a descendant if any store sees
it as one. The scope may be wider than necessary; that changes no result.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import DELETED, HIERARCHY, HIERARCHY_ACTIONS, PARENT, ROOT, Action, Flag, MessageType
from pfspark.model.keys import EDIT_KEY, FOLDER_KEY, REPLICA_KEY
from pfspark.rules import agenda as tasks
from pfspark.rules import ancestors, intake
from pfspark.rules.dataframe_ops import union_all
from pfspark.spark.graph.dag import Pushdown, rule

FOLDERS = "org string, folder string"
MENTIONS = f"{FOLDERS}, may_move boolean, changes_hierarchy boolean"
"""The schema of a mention: a folder that due work refers to.

`may_move` is true if the folder may move or be deleted, and `changes_hierarchy` if the organization's hierarchy may change.
"""
EDGES = f"{FOLDERS}, parent string"

HIERARCHY_TYPES = (MessageType.HIERARCHY, MessageType.HIERARCHY_RESPONSE)


@rule(MENTIONS)
def mentioned_folders(in_flight: DataFrame, agenda: DataFrame, edits: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Return the folders that due messages, tasks and edits refer to, including unresolved `@edit_id` references."""
    # After an acknowledgement, a delete-pending replica may announce in the hierarchy that it is gone.
    may_change_hierarchy = F.col("type").isin(*HIERARCHY_TYPES) | F.array_contains("flags", Flag.DELETE_PENDING)
    is_folder_edit, parent = F.col("action").isin(*HIERARCHY_ACTIONS), F.try_element_at("properties", F.lit(PARENT))
    may_move = is_folder_edit & (parent.isNotNull() | (F.col("action") == Action.DELETE_FOLDER))
    reference = F.when(F.col("item").startswith("@"), F.col("item"))
    edit_mentions = (
        _mention("folder", may_move),
        _mention(F.when(is_folder_edit, parent)),
        _mention(reference),
        _hierarchy_if(is_folder_edit),
    )
    parts = (
        _due(in_flight, clock).select("org", F.inline(F.array(_mention("folder"), _hierarchy_if(may_change_hierarchy)))),
        tasks.due(agenda, clock=clock).select("org", F.inline(F.array(_mention("folder")))),
        edits.join(clock.select("org", "now"), "org").where(intake.is_due()).select("org", F.inline(F.array(*edit_mentions))),
    )
    return parts[0].union(parts[1]).union(parts[2]).where("folder is not null").distinct()


def _due(rows: DataFrame, clock: DataFrame) -> DataFrame:
    return rows.join(clock.select("org", "now"), "org").where("due <= now")


def _mention(folder: str | Column, may_move: Column | bool = False, changes_hierarchy: bool = False) -> Column:
    name = F.col(folder) if isinstance(folder, str) else folder
    return F.struct(name.alias("folder"), F.lit(may_move).alias("may_move"), F.lit(changes_hierarchy).alias("changes_hierarchy"))


def _hierarchy_if(condition: Column) -> Column:
    return _mention(F.when(condition, HIERARCHY), changes_hierarchy=True)


@rule(MENTIONS, probed=True)
def references(mentions: DataFrame) -> DataFrame:
    """Return the rows whose `folder` is an `@edit_id` reference."""
    return mentions.where(F.col("folder").startswith("@"))


@rule("orgs", probed=True)
def orgs_with_hierarchy_work(mentions: DataFrame) -> DataFrame:
    """Return the organizations whose hierarchy may change."""
    return mentions.where("changes_hierarchy").select("org")


_BY_EDIT_ID = Pushdown("changes", "references", ("org",), {"edit_id": lambda row: row["folder"][1:]})


@rule(MENTIONS, needs=("references",), pushdown=_BY_EDIT_ID)
def resolve_references(references: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Resolve `@edit_id` references: return the object that each edit changed, and the folder that contains it."""
    edits = references.select("org", F.expr("substring(folder, 2)").alias("edit_id"), "may_move")
    mentions = F.array(_mention("object", F.col("may_move")), _mention("folder"))
    return changes.join(edits, list(EDIT_KEY)).select("org", F.inline(mentions)).distinct()


@rule("in_flight", needs=("in_flight", "orgs"))
def hierarchy_messages(in_flight: DataFrame, *, orgs: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the due messages that carry hierarchy changes."""
    return _due(in_flight, clock).where(F.col("type").isin(*HIERARCHY_TYPES)).join(orgs, "org", "left_semi").drop("now")


@rule(MENTIONS)
def mentioned_by_changes(changes: DataFrame, *, in_flight: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the folders that incoming hierarchy `changes` affect, and their new parents.

    `may_move` is true if the folder is deleted, or if a recipient of `in_flight` does not yet have it under that parent.
    """
    parent = F.get(F.filter("properties", lambda each: each["name"] == PARENT), 0)["value"]
    deleted = F.array_contains("properties.name", DELETED)
    incoming = changes.select("org", F.col("object").alias("folder"), parent.alias("parent"), deleted.alias("deleted"))
    recipients = in_flight.select("org", F.col("recipient").alias("store")).distinct()
    known = folders.select(*REPLICA_KEY, "parent", F.lit(True).alias("known"))
    compared = incoming.join(recipients, "org").join(known, [*REPLICA_KEY, "parent"], "left")
    mentions = F.array(_mention("folder", F.col("deleted") | F.col("known").isNull()), _mention("parent"))
    return compared.select("org", F.inline(mentions)).where("folder is not null").distinct()


@rule(EDGES, needs=("orgs",))
def parent_edges(folders: DataFrame, *, orgs: DataFrame) -> DataFrame:
    """Return the parent links of the folder trees in `orgs`. A folder has several if stores disagree about its parent."""
    return folders.where(F.col("parent") != ROOT).join(orgs, "org", "left_semi").select(*FOLDER_KEY, "parent").distinct()


@rule(EDGES)
def double_edges(edges: DataFrame) -> DataFrame:
    """Join the parent links with themselves, so that `parent` becomes the ancestor twice as many levels up."""
    next_edges = edges.select("org", F.col("folder").alias("parent"), F.col("parent").alias("ancestor"))
    return edges.join(next_edges, ["org", "parent"]).select(*FOLDER_KEY, F.col("ancestor").alias("parent")).distinct()


@rule(needs=("folders", "edges"), amends="folders")
def follow_edges(folders: DataFrame, *, edges: DataFrame, start: str, end: str) -> DataFrame:
    """Add to `folders` those that are one edge away, following each edge from column `start` to column `end`."""
    reached = edges.join(folders.withColumnRenamed("folder", start), ["org", start], "left_semi")
    return folders.union(reached.select("org", end)).distinct()


@rule(FOLDERS, needs=("edges",))
def moving_parents(mentions: DataFrame, *, edges: DataFrame) -> DataFrame:
    """Return the folders that may move or be deleted and that have subfolders."""
    parents = edges.select("org", F.col("parent").alias("folder"))
    return mentions.where("may_move").select(*FOLDER_KEY).join(parents, list(FOLDER_KEY), "left_semi")


@rule(FOLDERS)
def distinct_folders(mentions: DataFrame) -> DataFrame:
    """Return each folder once."""
    return mentions.select(*FOLDER_KEY).distinct()


def with_relatives(mentions: DataFrame, *, edges: DataFrame) -> DataFrame:
    """Return the folders in `mentions`, the descendants of those that may move, and the ancestors of all these."""
    edges_by_distance = [edges]
    for _ in range(ancestors.doublings(ancestors.MAX_DEPTH)):
        edges_by_distance.append(double_edges(edges_by_distance[-1]))
    descendants = moving_parents(mentions, edges=edges)
    for each in edges_by_distance:
        descendants = follow_edges(descendants, edges=each, start="parent", end="folder")
    folders = distinct_folders(union_all(mentions, descendants))
    for each in edges_by_distance:
        folders = follow_edges(folders, edges=each, start="folder", end="parent")
    return folders


@rule(FOLDERS, drives=("clock",))
def with_hierarchy(folders: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Add each organization's hierarchy folder, because a delete-pending replica may edit it in any round."""
    return folders.union(clock.select("org", F.lit(HIERARCHY))).distinct()


@rule("orgs")
def orgs_outside_scope(changed: DataFrame, *, scope: DataFrame, hierarchy_orgs: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the organizations whose scope was too narrow for the hierarchy changes that the round made.

    Either the organization is not in `hierarchy_orgs`, or an existing folder outside `scope` has `changed`.
    """
    keys = changed.select(*FOLDER_KEY).distinct()
    unread = folders.select(*FOLDER_KEY).join(keys.join(scope, list(FOLDER_KEY), "left_anti"), list(FOLDER_KEY), "left_semi")
    return keys.join(hierarchy_orgs, "org", "left_anti").select("org").union(unread.select("org")).distinct()
