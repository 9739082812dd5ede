"""Apply the changes of one phase to the state that the next phase reads."""

from __future__ import annotations

from pyspark.sql import DataFrame

from pfspark.model.round_data import Hierarchy
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.rules import hierarchy
from pfspark.rules.dataframe_ops import append, in_folders, outside_folders, upsert


def merge_hierarchy(trees: Hierarchy, versions: DataFrame, clock: DataFrame) -> tuple[Hierarchy, Hierarchy]:
    """Merge hierarchy changes. Return the whole updated hierarchy and the part of it that changed."""
    merged = hierarchy.merge(trees.tree, versions, by_object=hierarchy.object_merge_orgs(clock))
    tree = replace_rows("tree", trees.tree, merged)
    all_folders = hierarchy.folders(hierarchy.trees_of_stores(tree, merged))
    folders = hierarchy.changed_folders(all_folders, before=trees.folders, updated=merged)
    changed = Hierarchy(merged, folders, hierarchy.lists(in_folders(tree, folders), folders=folders))
    return overlay_trees(trees, changed, tree), changed


def overlay_trees(base: Hierarchy, update: Hierarchy, tree: DataFrame) -> Hierarchy:
    """Return `base` with the folders and replica lists of `update` replaced, and `tree` as its merged properties.

    A folder that is in `update` but has no replica list there loses its list.
    """
    lists = append(outside_folders(base.lists, update.folders), update.lists)
    return Hierarchy(tree, replace_rows("folders", base.folders, update.folders), lists)


def replace_rows(name: str, view: DataFrame, *changed: DataFrame) -> DataFrame:
    """Replace rows of `view` with those in `changed`, by the key of the state table `name`. The last update wins."""
    for rows in changed:
        view = upsert(view, rows, key=REPLACEMENT_KEYS[name])
    return view
