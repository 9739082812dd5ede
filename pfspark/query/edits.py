"""Query the edits submitted at stores, and their outcomes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import HIERARCHY, NAME, Action, Reason
from pfspark.model.keys import EDIT_KEY
from pfspark.query import json_records
from pfspark.rules import edit_refs, intake
from pfspark.spark.graph.dag import rule

if TYPE_CHECKING:
    from pfspark.query.folders.folder_names import FolderNames
    from pfspark.spark.execution.evaluator import Evaluator

SOURCES = ("edits", "receipts", "changes")
WAITING = "waiting"
_ORDER = ("undated", "micros", "place", "tiebreaker")


@rule(
    "org string, edit_id string, store string, at timestamp, action string, folder string, item string, name string, "
    "outcome string, reason string, round bigint, number string, undated int, micros bigint, place bigint, tiebreaker int"
)
def outcomes(edits: DataFrame, *, receipts: DataFrame, changes: DataFrame, names: DataFrame, newest_first: bool) -> DataFrame:
    """Return each edit with its first receipt and change, and with the sort keys `_ORDER`.

    Of edits with the same ID, only the earliest is listed. `folder` and `item` are the IDs that the edit refers to or created.
    """
    valid = edits.where(F.col("store").isNotNull()).fillna({"place": 0})
    duplicates = Window.partitionBy(*EDIT_KEY).orderBy(F.asc_nulls_last("at"), "place", "written", "store", "action", "name")
    first = valid.withColumn("duplicate_rank", F.row_number().over(duplicates)).where("duplicate_rank = 1")
    decisive = receipts.where(~F.col("reason").eqNullSafe(Reason.ALREADY_TAKEN_IN))
    receipt = decisive.groupBy(*EDIT_KEY).agg(F.min(F.struct("round", "outcome", "reason")).alias("receipt"))
    # An upsert is listed with the item that it kept, not with one that it deleted.
    made = F.struct("at", (F.col("action") == Action.DELETE).alias("is_deletion"), "origin", "cn", "folder", "object")
    change = changes.groupBy(*EDIT_KEY).agg(F.min(made).alias("change"))
    resolved = edit_refs.resolve_ids("item", names, edit_refs.resolve_ids("folder", names, first))
    is_folder_edit = F.col("change.folder") == HIERARCHY
    tiebreaker = F.row_number().over(Window.partitionBy("org", "at", "place").orderBy("edit_id"))
    keys = (F.col("at").isNull().cast("int"), F.unix_micros("at"), F.col("place"), tiebreaker)
    joined = resolved.join(receipt, list(EDIT_KEY), "left").join(change, list(EDIT_KEY), "left")
    return joined.select(
        *EDIT_KEY,
        "store",
        "at",
        "action",
        "receipt.reason",
        "receipt.round",
        F.when(is_folder_edit, F.col("change.object")).otherwise(F.col("folder")).alias("folder"),
        F.when(F.col("item") != "", F.col("item")).when(~is_folder_edit, F.col("change.object")).alias("item"),
        F.when(F.col("name") != "", F.col("name")).otherwise(F.col("properties")[NAME]).alias("name"),
        F.coalesce("receipt.outcome", F.lit(WAITING)).alias("outcome"),
        F.concat("change.origin", F.lit(":"), F.col("change.cn").cast("string")).alias("number"),
        # Pages are always ascending. Unlike negation, the complement reverses the order without overflow.
        *((F.bitwise_not(key) if newest_first else key).alias(name) for name, key in zip(_ORDER, keys, strict=True)),
    )


def records(
    evaluator: Evaluator, tables: Mapping[str, DataFrame], names: FolderNames, *, newest_first: bool = False
) -> Iterator[dict[str, Any]]:
    """Yield a record for each edit of one organization, by time, undated ones last.

    `tables` has a node for each of `SOURCES`.
    """
    edits, changes = intake.well_formed(tables["edits"]), tables["changes"]
    ids = intake.referenced_ids(changes, edits=edits)
    result = outcomes(edits, receipts=tables["receipts"], changes=changes, names=ids, newest_first=newest_first)
    for page in evaluator.pages(result, _ORDER):
        names.prefetch(page["folder"].drop_null().unique().to_pylist())
        yield from (_record(row, names) for row in page.to_pylist())


def _record(row: dict[str, Any], names: FolderNames) -> dict[str, Any]:
    """Convert a row of `outcomes` to an `edit` record, with the folder's path at the edit's store."""
    return {
        "org": row["org"],
        "at": json_records.format_optional_time(row["at"]),
        "kind": "edit",
        "edit": row["edit_id"],
        "store": row["store"],
        "action": row["action"],
        "folder": row["folder"] and names.path(row["store"], row["folder"]),
        **{name: row[name] for name in ("item", "name", "outcome", "reason", "round", "number")},
    }
