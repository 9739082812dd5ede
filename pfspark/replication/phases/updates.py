"""Apply the changes of one phase to the state that the next phase reads."""

from __future__ import annotations

from pyspark.sql import DataFrame

from pfspark.model.round_data import Hierarchy
from pfspark.model.state_schemas import REPLACEMENT_KEYS
from pfspark.rules import hierarchy
from pfspark.rules.dataframe_ops import append, in_folders, outside_folders, upsert


def merge_hierarchy(trees: Hierarchy, versions: DataFrame, clock: DataFrame) -> tuple[Hierarchy, Hierarchy]:
    """Merge hierarchy changes. Return the whole updated hierarchy and the part of it that changed."""
    merged = hierarchy.merge(trees.folder_properties, versions, by_object=hierarchy.object_merge_orgs(clock))
    folder_properties = replace_rows("folder_properties", trees.folder_properties, merged)
    all_folders = hierarchy.folders(hierarchy.trees_of_stores(folder_properties, merged))
    folders = hierarchy.changed_folders(all_folders, before=trees.hierarchy, updated=merged)
    changed = Hierarchy(merged, folders, hierarchy.lists(in_folders(folder_properties, folders), folders=folders))
    return overlay_trees(trees, changed, folder_properties), changed


def overlay_trees(base: Hierarchy, update: Hierarchy, folder_properties: DataFrame) -> Hierarchy:
    """Return `base` with the folders and replica lists of `update` replaced, and `folder_properties` as its merged properties.

    A folder that is in `update` but has no replica list there loses its list.
    """
    lists = append(outside_folders(base.replica_lists, update.hierarchy), update.replica_lists)
    return Hierarchy(folder_properties, replace_rows("hierarchy", base.hierarchy, update.hierarchy), lists)


def replace_rows(name: str, view: DataFrame, *changed: DataFrame) -> DataFrame:
    """Replace rows of `view` with those in `changed`, by the key of the state table `name`. The last update wins."""
    for rows in changed:
        view = upsert(view, rows, key=REPLACEMENT_KEYS[name])
    return view
