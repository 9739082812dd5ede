"""Symbolic references: `@edit_id` for the object that an edit creates, item names, and `replica:<store>` for a list entry."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark.model.constants import REPLICA_PREFIX, Action


def resolve_ids(column: str, ids: DataFrame, rows: DataFrame) -> DataFrame:
    """Replace each `@edit_id` in `column` with the object ID that `ids` has for that edit, if there is one."""
    lookup = ids.select("org", own_item().alias(column), F.col("object").alias("_object"))
    return rows.join(lookup, ["org", column], "left").withColumn(column, F.coalesce("_object", column)).drop("_object")


def peer_of(entry: Column) -> Column:
    """Return the store name in a replica list property such as `replica:PFS1`."""
    return F.substr(entry, F.lit(len(REPLICA_PREFIX) + 1))


def is_by_name() -> Column:
    """Whether an edit addresses items by their name (`item_names`)."""
    return F.col("action").isin(Action.UPSERT, Action.DELETE) & F.col("item").isNull() & F.col("name").isNotNull()


def own_item() -> Column:
    """Return `@EDIT_ID`, which names the item that an edit may post."""
    return F.concat(F.lit("@"), "edit_id")


def with_own_items(edits: DataFrame) -> DataFrame:
    """Return the edits that are not refused yet, with the column `by_name`. One without an `item` gets its `own_item`."""
    return edits.where("reason is null").withColumns({"by_name": is_by_name(), "item": F.coalesce("item", own_item())})


def bases_of(base: Column) -> Column:
    """Return the versions that a `base` names. It is one version or, in the resolution of a conflict, a JSON array of them."""
    several = F.array_compact(F.from_json(F.when(base.startswith("["), base), "array<string>"))
    return F.when(F.size(several) > 0, several).when(base.isNotNull(), F.array(base))


def as_base(versions: Column) -> Column:
    """Return the `base` that names an array of versions, or null if it is empty."""
    return F.when(F.size(versions) > 1, F.to_json(F.sort_array(versions))).otherwise(F.get(versions, 0))
