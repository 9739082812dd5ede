"""Recognize the containers of an old copy whose folders have since been renamed, moved or deleted."""

from __future__ import annotations

import uuid

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import HIERARCHY, NAME, PARENT
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.sync.records import PairRecord
from pfspark.sync.tree.folders import FolderTree
from pfspark.sync.tree.survey import FolderPath, Survey
from pfspark.sync.tree.sync_pass import SyncPass


def former_pairs(sync: SyncPass, tree: FolderTree, survey: Survey) -> dict[str, PairRecord]:
    """Return, by container, the records that a sync would have written when the copy was made.

    Without them, each of these containers would get a new folder, and its entries would be posted again.
    """
    unknown = {path: name for name in survey.containers if (path := survey.path(name)) not in tree.by_path}
    if not unknown:
        return {}
    changes = sync.lookup.history("changes", "object", "properties", "made_at", org=sync.store.org, folder=HIERARCHY)
    names = Relation.of(({"name": name} for name in {each for path in unknown for each in path}), "name string")
    rows = sync.evaluator.records(_last_occupants(changes.node, names=names.node), ["parent", "name"])
    occupants = {(row["parent"], row["name"]): row["folder"] for row in rows}

    def folders_at(path: FolderPath) -> list[str]:
        return tree.by_path.get(path) or [
            occupants[parent, path[-1]] for parent in folders_at(path[:-1]) if (parent, path[-1]) in occupants
        ]

    folders = {path: found[0] for path in unknown if (found := folders_at(path))}
    folder_names, records = sync.store.folder_names({*folders.values()}), {}
    for path, folder in folders.items():
        name, present_path = unknown[path], tree.paths.get(folder_names[folder])
        if present_path is None or survey.name_of(present_path) is None:
            container = survey.containers[name]
            records[name] = PairRecord(
                id=uuid.uuid4().hex, root=sync.root_key, name=name, token=container.token, folder_name=folder_names[folder],
                path=[*path], first_new=container.first_new, is_cleared=False,
            )  # fmt: skip
    return records


@rule("parent string, name string, folder string")
def _last_occupants(changes: DataFrame, *, names: DataFrame) -> DataFrame:
    """Return the last folder that had each of the names under each parent."""
    properties = F.map_from_arrays("properties.name", "properties.value")
    places = changes.select("object", "made_at", properties[PARENT].alias("parent"), properties[NAME].alias("name"))
    last = F.max_by("object", F.struct("made_at", "object"))
    return places.where("parent is not null").join(names, "name").groupBy("parent", "name").agg(last.alias("folder"))
