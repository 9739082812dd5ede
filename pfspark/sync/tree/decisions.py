"""The decision table: what was recorded, what the target has and what the store shows give one action for each entry."""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum
from functools import reduce
from typing import NamedTuple, TypedDict

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import MappingKind
from pfspark.query.syncs.imap_mapping import Recorded, recorded_state
from pfspark.spark.graph.dag import rule

KEY = ["pair", "identity", "occurrence"]
"""Identifies an entry on both sides. The `identity` of a file is its name."""
_KEY = "pair string, identity string, occurrence bigint"
RECORDS = (
    f"{_KEY}, kind string, uid bigint, recorded string, content string, hash string, stamp string, edit_id string, at timestamp"
)
"""What earlier passes recorded. `edit_id` is the edit that made the version, and `content` compares equal on both sides."""
FOUND = f"{_KEY}, uid bigint, content string, hash string, stamp string, is_new boolean, is_unknown boolean, doubt string"
"""An entry of the target, or one that `is_unknown`. `uid` is null if the key alone identifies it. See `Found` for `is_new`.

`doubt` is why the entry is unknown, unless the target has listed that already.
"""
ITEM = "struct<folder:string,item:string,base:string,pending_at:timestamp,source:string>"
ITEMS = f"items array<{ITEM}>"
"""The undeleted items that stand for an entry, lowest ID first. Sites that post it independently create one each."""
SHOWN = f"{_KEY}, status string, is_pending boolean, content string, edit_id string, {ITEMS}"
"""An entry as the store shows it. `status` is a `Status`."""
DECISIONS = (
    f"{_KEY}, action string, shown string, is_present boolean, uid bigint, content string, hash string, stamp string, "
    f"edit_id string, recorded_edit_id string, {ITEMS}, records array<struct<kind:string,uid:bigint>>, intention bigint, "
    "doubt string, recorded_stamp string"
)
ARRIVALS = "content string"


class ItemRef(TypedDict):
    """One of the `ITEMS`. `base` names the version that the entry stands for, and `pending_at` is the time of its last edit.

    Only the version of a file has a `source`. See `sync.tree.sources`.
    """

    folder: str
    item: str
    base: str
    pending_at: datetime | None
    source: str | None


class RecordKey(TypedDict):
    """Identifies a record within its pair."""

    kind: str
    uid: int


class Decision(TypedDict):
    """A row of `DECISIONS`.

    Attributes:
        action: A `SyncAction`.
        shown: A `Shown`.
        is_present: Whether the target has the entry.
        content: What the action transfers or deletes.
        hash: The hash of the entry at the target.
        stamp: Identifies the entry at the target without reading it.
        edit_id: The edit that made the version that the store shows.
        recorded_edit_id: The edit that made the version that the target last had.
        records: All records of the key.
        intention: The UID for a record that the action is about to be carried out.
    """

    pair: str
    identity: str
    occurrence: int
    action: str
    shown: str
    is_present: bool
    uid: int | None
    content: str
    hash: str | None
    stamp: str | None
    edit_id: str | None
    recorded_edit_id: str | None
    items: list[ItemRef] | None
    records: list[RecordKey] | None
    intention: int


class Status(StrEnum):
    """Whether the store has an entry."""

    LIVE = "live"
    DELETED = "deleted"
    FORMER = "former"


class Found(StrEnum):
    """What the target has."""

    UNKNOWN = "unknown"
    ABSENT = "absent"
    UNCHANGED = "unchanged"
    CHANGED = "changed"
    """It differs from the record, or has none and `is_new`."""
    PREEXISTING = "preexisting"
    """It has no record, and may be a copy from before the sides were paired."""


class Shown(StrEnum):
    """What the store shows. The first value that applies counts."""

    EQUAL = "equal"
    """The content that the target has."""
    UNCHANGED = "unchanged"
    """The recorded content."""
    PENDING = "pending"
    """The result of an edit that a round may still refuse."""
    CHANGED = "changed"
    DELETED = "deleted"
    FORMER = "former"
    """Nothing, although the lake has had the content and nobody deleted it."""
    ABSENT = "absent"


class SyncAction(StrEnum):
    """The action for an entry."""

    NONE = "none"
    WAIT = "wait"
    RECORD = "record"
    KEEP = "keep"
    FORGET = "forget"
    POST = "post"
    MODIFY = "modify"
    DELETE = "delete"
    WRITE = "write"
    REMOVE = "remove"


class Case(NamedTuple):
    """A row of the table. An empty tuple matches any value."""

    recorded: tuple[Recorded, ...]
    found: tuple[Found, ...]
    shown: tuple[Shown, ...]
    action: SyncAction


_WRITTEN = (Recorded.SYNCHRONIZED, Recorded.INTENDED)
TABLE = (
    Case((), (Found.UNKNOWN,), (), SyncAction.WAIT),
    Case((), (), (Shown.EQUAL,), SyncAction.RECORD),
    Case((), (Found.ABSENT, Found.PREEXISTING), (Shown.PENDING,), SyncAction.NONE),
    Case((Recorded.SYNCHRONIZED,), (Found.ABSENT,), (Shown.UNCHANGED,), SyncAction.DELETE),
    Case((), (Found.ABSENT,), (Shown.UNCHANGED, Shown.CHANGED), SyncAction.WRITE),
    Case((), (Found.ABSENT,), (), SyncAction.FORGET),
    Case((), (Found.UNCHANGED, Found.PREEXISTING), (Shown.CHANGED,), SyncAction.WRITE),
    Case(_WRITTEN, (Found.UNCHANGED,), (Shown.DELETED,), SyncAction.REMOVE),
    Case((Recorded.INTENDED,), (Found.UNCHANGED,), (), SyncAction.RECORD),
    Case((), (Found.UNCHANGED,), (), SyncAction.NONE),
    Case((), (Found.PREEXISTING,), (Shown.DELETED,), SyncAction.KEEP),
    Case((), (Found.PREEXISTING,), (Shown.FORMER,), SyncAction.RECORD),
    Case((Recorded.SYNCHRONIZED,), (), (Shown.UNCHANGED, Shown.PENDING, Shown.CHANGED, Shown.DELETED), SyncAction.MODIFY),
    Case((), (), (), SyncAction.POST),
)
"""The first row that matches decides."""


@rule(RECORDS)
def records(mapping: DataFrame, *, content: str) -> DataFrame:
    """Return the records among the current rows of the mapping. `content` names the column by which entries are compared."""
    rows = mapping.where(F.col("kind").isin(MappingKind.MESSAGE, MappingKind.INTENTION))
    return rows.withColumns({"pair": F.col("id"), "recorded": recorded_state(), "content": F.col(content)})


@rule(DECISIONS)
def decide(records: DataFrame, found: DataFrame, shown: DataFrame) -> DataFrame:
    """Apply the `TABLE` to each key. A deletion that covers further `items` gives a second row, which deletes them."""
    record = F.struct("at", "uid", "kind", "recorded", "content", "stamp", "edit_id")
    rows = (
        records.groupBy(*KEY)
        .agg(F.sort_array(F.collect_list(record), asc=False).alias("all"))
        .join(_packed(found, "entry"), KEY, "full")
        .join(_packed(shown, "version"), KEY, "full")
        .withColumn("record", _applicable_record())
        .withColumns({"recorded": F.coalesce("record.recorded", F.lit(str(Recorded.NOTHING))), "found": _found()})
        .withColumn("shown", _shown())
        .withColumn("action", _action())
    )
    action, is_write = F.col("action"), F.col("action") == SyncAction.WRITE
    is_current = F.expr(
        "size(all) = 1 and record.content = entry.content and record.stamp <=> entry.stamp and record.edit_id <=> version.edit_id"
    ) & (F.col("recorded") == Recorded.SYNCHRONIZED)
    is_done = ((action == SyncAction.RECORD) & is_current) | ((action == SyncAction.FORGET) & F.col("all").isNull())
    uid = F.coalesce("entry.uid", "record.uid")
    # An intention to write has a negative UID, which matches an entry under any UID. One to remove concerns only its entry.
    new_uid = F.xxhash64("identity", "occurrence", "version.content").bitwiseOR(F.lit(-(2**63)))
    decided = rows.select(
        *KEY, F.when(is_done, SyncAction.NONE).otherwise(action).alias("action"), "shown", uid.alias("uid"),
        F.col("entry.content").isNotNull().alias("is_present"), "entry.hash", "entry.stamp", "entry.doubt", "version.items",
        F.when(is_write, F.col("version.content")).otherwise(F.coalesce("entry.content", "record.content")).alias("content"),
        F.coalesce("version.edit_id", "record.edit_id").alias("edit_id"), F.col("record.edit_id").alias("recorded_edit_id"),
        F.transform("all", lambda each: F.struct(each["kind"].alias("kind"), each["uid"].alias("uid"))).alias("records"),
        F.when(is_write, new_uid).otherwise(uid).alias("intention"), F.col("record.stamp").alias("recorded_stamp"),
    )  # fmt: skip
    covered = shown.where((F.col("status") == Status.DELETED) & ~F.col("is_pending") & (F.size("items") > 0))
    late = covered.select(*KEY, "items", F.lit(str(SyncAction.DELETE)).alias("action"), F.lit(False).alias("is_present"))
    return decided.unionByName(late, allowMissingColumns=True)


def _packed(rows: DataFrame, name: str) -> DataFrame:
    return rows.select(*KEY, F.struct(*(each for each in rows.columns if each not in KEY)).alias(name))


def _applicable_record() -> Column:
    """Choose an intention whose content the target has, or else the latest record. One that was not carried out is ignored."""
    uid, content = F.col("entry.uid"), F.col("entry.content")
    candidates = F.filter("all", lambda each: uid.isNull() | (each["uid"] == uid) | (each["uid"] < 0))
    fulfilled = F.filter(candidates, lambda each: (each["recorded"] == Recorded.INTENDED) & (each["content"] == content))
    others = F.filter(candidates, lambda each: (each["recorded"] != Recorded.INTENDED) | content.isNull())
    return F.get(F.concat(fulfilled, others), 0)


def _found() -> Column:
    return (
        F.when(F.col("entry.is_unknown"), Found.UNKNOWN)
        .when(F.col("entry.content").isNull(), Found.ABSENT)
        .when(F.col("entry.content") == F.col("record.content"), Found.UNCHANGED)
        .when(F.col("record").isNotNull() | F.col("entry.is_new"), Found.CHANGED)
        .otherwise(Found.PREEXISTING)
    )


def _shown() -> Column:
    status, content = F.col("version.status"), F.col("version.content")
    return (
        F.when((status == Status.LIVE) & (content == F.col("entry.content")), Shown.EQUAL)
        .when((status == Status.LIVE) & (content == F.col("record.content")), Shown.UNCHANGED)
        .when(F.col("version.is_pending"), Shown.PENDING)
        .when(status == Status.LIVE, Shown.CHANGED)
        .when(status == Status.DELETED, Shown.DELETED)
        .when(status == Status.FORMER, Shown.FORMER)
        .otherwise(Shown.ABSENT)
    )


def _action() -> Column:
    def matches(case: Case) -> Column:
        columns = {"recorded": case.recorded, "found": case.found, "shown": case.shown}
        return reduce(Column.__and__, (F.col(name).isin(*values) for name, values in columns.items() if values), F.lit(True))

    return F.coalesce(*(F.when(matches(case), case.action) for case in TABLE))


@rule(like="decisions")
def actions(decisions: DataFrame) -> DataFrame:
    """Return the entries for which there is something to do."""
    return decisions.where(~F.col("action").isin(SyncAction.NONE, SyncAction.WAIT))


@rule("pair string, action string, is_present boolean, doubt string, entries bigint")
def totals(decisions: DataFrame) -> DataFrame:
    """Count the entries. A `doubt` is given only if it prevents a deletion."""
    doubt = F.when(F.col("shown") == Shown.UNCHANGED, F.col("doubt")).alias("doubt")
    return decisions.groupBy("pair", "action", "is_present", doubt).agg(F.count("*").alias("entries"))


@rule(like="actions", adds="is_move boolean")
def deletions(actions: DataFrame, *, arrivals: DataFrame) -> DataFrame:
    """Return the deletions of items. One `is_move` if its content has appeared elsewhere at the target in the same pass."""
    appeared = actions.where(F.col("action").isin(SyncAction.POST, SyncAction.MODIFY)).select("content", "identity")
    places = appeared.unionByName(arrivals, allowMissingColumns=True)
    return _with_moves(actions.where(F.col("action") == SyncAction.DELETE), places)


@rule(like="actions", adds="is_move boolean")
def losses(actions: DataFrame, *, arrivals: DataFrame, records: DataFrame) -> DataFrame:
    """Return the deletions and removals, and whether each is a move.

    The two halves of a move can fall into different passes, so any entry that stays in the tree can be the new place.
    """
    is_deletion = F.col("action").isin(SyncAction.DELETE, SyncAction.REMOVE)
    untouched = records.join(actions, KEY, "left_anti").select("content", "identity")
    staying = actions.where(~is_deletion & (F.col("action") != SyncAction.FORGET)).select("content", "identity")
    places = untouched.union(staying).unionByName(arrivals, allowMissingColumns=True)
    return _with_moves(actions.where(is_deletion), places)


def _with_moves(deleted: DataFrame, places: DataFrame) -> DataFrame:
    """Match each of the `places` with at most one deleted entry that has its content, preferably one that has its name too."""
    amounts = places.groupBy("content").agg(F.count("*").alias("places"))
    names = places.distinct().withColumn("has_same_name", F.lit(True))
    joined = deleted.join(amounts, "content", "left").join(names, ["content", "identity"], "left")
    rank = F.row_number().over(Window.partitionBy("content", "action").orderBy(F.desc("has_same_name"), *KEY))
    return joined.withColumn("is_move", rank <= F.coalesce("places", F.lit(0)))


@rule(like="orphans", adds="original_id string")
def with_original_ids(orphans: DataFrame) -> DataFrame:
    """Return the records whose edits must be looked up."""
    rows = orphans.where(F.col("edit_id").isNotNull() & (F.col("recorded") != Recorded.INTENDED))
    return rows.withColumn("original_id", F.col("edit_id"))


@rule(RECORDS)
def never_ingested(orphans: DataFrame, *, attempts: DataFrame) -> DataFrame:
    """Return the records whose edit was refused, lost in a restore or never submitted. They count as no record."""
    return orphans.join(attempts.where("is_effective"), "original_id", "left_anti")


@rule(amends="rows", needs=("rows", "others"))
def except_records(rows: DataFrame, *, others: DataFrame) -> DataFrame:
    """Remove the rows that have the pair and UID of one of the `others`."""
    return rows.join(others.select("pair", "uid"), ["pair", "uid"], "left_anti").select(*rows.columns)
