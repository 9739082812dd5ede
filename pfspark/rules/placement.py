"""The effect of a round's folder edits on the tree: cascading deletions and the depth limit (R12, R140).

Edits name only a few folders of a large tree; these are the branch roots. Every other folder belongs to the branch of the nearest
root above it and is moved or deleted with that root, so only the roots have to be tracked edit by edit.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import MAX_FOLDER_DEPTH, PARENT, ROOT, Action
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.rules import ancestors
from pfspark.spark.graph.dag import rule


@rule("resolved_folders", probed=True)
def placements(edits: DataFrame) -> DataFrame:
    """Return the folder edits that create or move a folder."""
    return edits.where((F.col("action") == Action.CREATE_FOLDER) | F.col("properties")[PARENT].isNotNull())


@rule("resolved_folders", probed=True)
def deletions(edits: DataFrame) -> DataFrame:
    """Return the folder edits that delete a folder."""
    return edits.where(F.col("action") == Action.DELETE_FOLDER)


def deep_stores(edits: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the stores whose folder creations and moves might put a folder deeper than `MAX_FOLDER_DEPTH`.

    The estimate is conservative: each folder counts as a child of its old parent and of all its new parents at once.
    """
    ancestor_links = possible_parents(edits, folders=folders)
    for _ in range(ancestors.doublings(MAX_FOLDER_DEPTH)):
        ancestor_links = ancestors.double_distance(ancestor_links)
    return stores_of(ancestor_links)


@rule("ancestors")
def possible_parents(edits: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return each folder with its old and new parents (`ancestor`), for the stores that create or move a folder."""
    placing = placements(edits)
    live = folders.where("not dead").join(placing.select(*STORE_KEY), list(STORE_KEY), "left_semi")
    new_parents = placing.select(*STORE_KEY, F.col("target").alias("folder"), "parent")
    return ancestors.parents(live.select(*REPLICA_KEY, "parent").unionByName(new_parents))


@rule("stores")
def stores_of(ancestor_links: DataFrame) -> DataFrame:
    """Return the distinct stores that have a row in `ancestor_links`."""
    return ancestor_links.select(*STORE_KEY).distinct()


def branches(edits: DataFrame, *, deletions: DataFrame, folders: DataFrame, deep_stores: DataFrame) -> DataFrame:
    """Assign each live folder its `branch`: the nearest branch root among itself and its ancestors.

    Only stores that delete a folder or are in `deep_stores` are covered. A folder without such a root has no row.
    """
    assigned = branch_roots(edits, deletions=deletions, folders=folders, deep_stores=deep_stores)
    ancestor_links = parent_links(assigned, folders=folders)
    for _ in range(ancestors.doublings(ancestors.MAX_DEPTH)):
        assigned, ancestor_links = (
            extend_branches(assigned, ancestor_links=ancestor_links),
            ancestors.double_distance(ancestor_links),
        )
    return assigned


@rule("branches", drives=("deletions", "deep_stores"))
def branch_roots(edits: DataFrame, *, deletions: DataFrame, folders: DataFrame, deep_stores: DataFrame) -> DataFrame:
    """Return the live folders that must be tracked edit by edit, each as its own `branch`.

    These are the folders that edits delete, place or use as a parent. In `deep_stores` every folder is a root, because the height
    of each subtree matters.
    """
    live = folders.where("not dead").select(*REPLICA_KEY)
    relevant = placements(edits).join(deletions.select(*STORE_KEY), list(STORE_KEY), "left_semi").unionByName(deletions)
    mentioned = relevant.select(*STORE_KEY, F.explode(F.array("target", "parent")).alias("folder"))
    roots = live.join(mentioned, list(REPLICA_KEY), "left_semi").unionByName(live.join(deep_stores, list(STORE_KEY), "left_semi"))
    return roots.distinct().withColumn("branch", F.col("folder"))


@rule("ancestors")
def parent_links(branches: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the live folders of the stores that have branches, with the parent in `ancestor`."""
    return ancestors.parents(folders.where("not dead").join(branches.select(*STORE_KEY), list(STORE_KEY), "left_semi"))


@rule(amends="branches", drives=("ancestor_links",))
def extend_branches(branches: DataFrame, *, ancestor_links: DataFrame) -> DataFrame:
    """Assign each folder that has no branch yet to the branch of its ancestor in `ancestor_links`, if that has one."""
    unassigned = ancestor_links.join(branches.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti")
    ancestor_branches = branches.select(*STORE_KEY, F.col("folder").alias("ancestor"), "branch")
    return branches.unionByName(unassigned.join(ancestor_branches, [*STORE_KEY, "ancestor"]).select(*REPLICA_KEY, "branch"))


@rule("tree_effects", drives=("deletions", "deep_stores"))
def apply_edits(
    edits: DataFrame, *, deletions: DataFrame, folders: DataFrame, deep_stores: DataFrame, branches: DataFrame
) -> DataFrame:
    """Apply the edits of each store in order, and return the deleted branch roots and the edits that are too deep.

    Only stores that have `deletions` or are in `deep_stores` are covered. `deleted_roots` lists each deleted root with the
    position of its deletion (`deleted_position`). `too_deep` lists the positions of the edits that exceed the depth limit.

    A deletion includes the subtree as it is at that position: with folders created or moved there earlier, and without those
    moved away. An edit that would put a folder or a live descendant deeper than `MAX_FOLDER_DEPTH` has no effect.
    A folder created in this round is named `@edit_id`.

    Merging concurrent moves can make a tree deeper, so traversal covers twice the limit (`ancestors.MAX_DEPTH`). A folder even
    further below a deleted ancestor survives, without affecting other folders.

    Source: R12, R140.
    """
    stores = deletions.select(*STORE_KEY).unionByName(deep_stores.select(*STORE_KEY)).distinct()
    link = F.struct(F.col("folder"), F.col("parent"))
    trees = _root_tree(branches, folders=folders).groupBy(*STORE_KEY).agg(F.collect_list(link).alias("tree"))
    edit = F.struct("position", "action", "target", "parent")
    edits_by_store = (
        placements(edits)
        .unionByName(deletions.where(F.col("properties")[PARENT].isNull()))
        .join(stores, list(STORE_KEY), "left_semi")
        .groupBy(*STORE_KEY)
        .agg(F.array_sort(F.collect_list(edit)).alias("edits"))
    )
    joined = edits_by_store.join(trees, list(STORE_KEY), "left")
    joined = joined.withColumn("tree", F.coalesce("tree", _empty_array("struct<folder:string,parent:string>")))
    initial = F.struct(
        "tree",
        _empty_array("string").alias("dead"),
        _empty_array("struct<folder:string,deleted_position:int>").alias("deleted"),
        _empty_array("int").alias("too_deep"),
    )
    folded = joined.withColumn("final", F.aggregate("edits", initial, _apply_edit))
    return folded.select(*STORE_KEY, F.col("final.deleted").alias("deleted_roots"), "final.too_deep")


def _empty_array(element_type: str) -> Column:
    return F.array().cast(f"array<{element_type}>")


def _steps() -> Column:
    """Return an array with one element per traversal step. No path is longer than the number of folders."""
    return F.sequence(F.lit(1), F.least(F.lit(ancestors.MAX_DEPTH), F.size("tree") + F.size("edits")))


def _subtree(tree: Column, folder: Column) -> Column:
    """Return a folder and all its descendants."""

    def descend(found: Column, _: Column) -> Column:
        return F.array_union(found, F.filter(tree, lambda each: F.array_contains(found, each["parent"]))["folder"])

    return F.aggregate(_steps(), F.array(folder), descend)


def _height(tree: Column, folder: Column) -> Column:
    """Return the number of levels in a folder's subtree, including the folder itself."""

    def descend(acc: Column, _: Column) -> Column:
        children = F.filter(tree, lambda each: F.array_contains(acc["level"], each["parent"]))["folder"]
        level = F.array_except(children, acc["visited"])
        levels = acc["levels"] + F.when(F.size(level) > 0, 1).otherwise(0)
        return F.struct(F.array_union(acc["visited"], level).alias("visited"), level.alias("level"), levels.alias("levels"))

    start = F.struct(F.array(folder).alias("visited"), F.array(folder).alias("level"), F.lit(1).alias("levels"))
    return F.aggregate(_steps(), start, descend)["levels"]


def _depth(tree: Column, folder: Column) -> Column:
    """Return the depth of a folder; 1 at the top level."""

    def ascend(path: Column, _: Column) -> Column:
        parents = F.filter(tree, lambda each: each["folder"] == F.element_at(path, -1))["parent"]
        return F.array_union(path, F.filter(parents, lambda parent: F.exists(tree, lambda each: each["folder"] == parent)))

    return F.size(F.aggregate(_steps(), F.array(folder), ascend))


def _apply_edit(acc: Column, edit: Column) -> Column:
    """Fold one edit into the accumulator: the tree, the deleted folders with their positions, and the too-deep edits."""
    dead = acc["dead"]
    live = F.filter(acc["tree"], lambda each: ~F.array_contains(dead, each["folder"]))

    def is_live(folder: Column) -> Column:
        return F.exists(live, lambda each: each["folder"] == folder)

    creates, deletes = (edit["action"] == action for action in (Action.CREATE_FOLDER, Action.DELETE_FOLDER))
    applies = (creates | is_live(edit["target"])) & (deletes | (edit["parent"] == ROOT) | is_live(edit["parent"]))
    parent_depth = F.when(edit["parent"] == ROOT, 0).otherwise(_depth(live, edit["parent"]))
    is_too_deep = applies & ~deletes & (parent_depth + _height(live, edit["target"]) > MAX_FOLDER_DEPTH)
    accepted = applies & ~is_too_deep
    other_folders = F.filter(acc["tree"], lambda each: each["folder"] != edit["target"])
    tree_after_edit = F.concat(other_folders, F.array(F.struct(edit["target"].alias("folder"), edit["parent"].alias("parent"))))
    subtree = F.array_except(_subtree(acc["tree"], edit["target"]), dead)
    new_deletions = F.transform(
        subtree, lambda folder: F.struct(folder.alias("folder"), edit["position"].alias("deleted_position"))
    )
    with_this_edit = F.array_append(acc["too_deep"], edit["position"])
    return F.struct(
        F.when(accepted & ~deletes, tree_after_edit).otherwise(acc["tree"]).alias("tree"),
        F.when(accepted & deletes, F.array_union(dead, subtree)).otherwise(dead).alias("dead"),
        F.when(accepted & deletes, F.concat(acc["deleted"], new_deletions)).otherwise(acc["deleted"]).alias("deleted"),
        F.when(is_too_deep, with_this_edit).otherwise(acc["too_deep"]).alias("too_deep"),
    )


def _root_tree(branches: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the tree of branch roots. The parent of each is the nearest root above it, if there is one."""
    roots = branches.where("folder = branch").select(*REPLICA_KEY)
    parent_branches = branches.select(*STORE_KEY, F.col("folder").alias("parent"), "branch")
    linked = folders.join(roots, list(REPLICA_KEY), "left_semi").join(parent_branches, [*STORE_KEY, "parent"], "left")
    return linked.select(*REPLICA_KEY, F.coalesce("branch", "parent").alias("parent"))


@rule("deleted_folders")
def deleted_folders(effects: DataFrame, *, branches: DataFrame) -> DataFrame:
    """Return every folder that is deleted, directly or with an ancestor, with the `deleted_position` of the edit."""
    roots = effects.select(*STORE_KEY, F.inline("deleted_roots"))
    descendants = branches.where("folder != branch").join(roots.withColumnRenamed("folder", "branch"), [*STORE_KEY, "branch"])
    return roots.unionByName(descendants.select(*REPLICA_KEY, "deleted_position"))


@rule("too_deep")
def too_deep(effects: DataFrame) -> DataFrame:
    """Return the `position` of each edit that would put a folder too deep."""
    return effects.select(*STORE_KEY, F.explode("too_deep").alias("position"))
