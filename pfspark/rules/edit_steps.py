"""Expressions on steps, which `item_names` and the fold of `edit_order` share.

A *step* is an ordinary edit of one item. An edit by name can have none or several, and any other edit has one.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import Action, Reason
from pfspark.model.table import STABLE_JSON
from pfspark.rules import edit_refs, predecessors

TYPE = (
    "struct<edit_id:string,action:string,item:string,name:string,current_name:string,reason:string,"
    f"predecessors:{predecessors.TYPE},step_index:int>"
)


def action_by_name(action: Column, new_content: Column, current_content: Column) -> Column:
    """Return what an edit by name does to the first live item of that name, or null if it leaves that item as it is.

    `current_content` is null if there is no such item. An upsert then posts one.
    """
    return (
        F.when(action == Action.DELETE, F.when(current_content.isNotNull(), Action.DELETE))
        .when(current_content.isNull(), Action.POST)
        .when(current_content != new_content, Action.MODIFY)
    )


def edit_content() -> Column:
    """Return a digest of an edit's body and properties. It is never null."""
    return _content(F.col("properties"))


def version_content() -> Column:
    """Return the `edit_content` of the edit that made a version."""
    return _content(F.map_from_arrays("properties.name", "properties.value"))


def _content(properties: Column) -> Column:
    entries = F.sort_array(F.map_entries(F.coalesce(properties, F.create_map().cast("map<string,string>"))))
    content = F.struct("hash", F.coalesce("size", F.lit(0)).alias("size"), entries.alias("properties"))
    return F.sha2(F.to_json(content, STABLE_JSON), 256)


def replace_edits(edits: DataFrame) -> DataFrame:
    """Replace each edit with its column `step`, and keep its ID. An edit by name without a step gets the reason `unchanged`."""
    step = F.col("step")
    kept = {name: F.col(name) for name in ("action", "item", "name", "current_name", "predecessors", "step_index")}
    kept["reason"] = F.coalesce("reason", F.when(edit_refs.is_by_name(), Reason.UNCHANGED))
    columns = {name: F.when(step.isNull(), value).otherwise(step[name]) for name, value in kept.items()}
    has_content = ~(edit_refs.is_by_name() & step["action"].eqNullSafe(Action.DELETE))
    columns |= {name: F.when(has_content, F.col(name)) for name in ("properties", "size", "hash")}
    return edits.withColumns(columns)
