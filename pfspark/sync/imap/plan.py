"""The plan of a sync: joins of the mapping, the server's listing and the store's copies (`imap_items`)."""

from __future__ import annotations

from enum import StrEnum

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.mail import mail_ids
from pfspark.model.constants import MappingKind
from pfspark.spark.dag import rule
from pfspark.sync.imap.items import COPY_KEY, ITEMS, OUTGOING, Status

LISTING = "id string, uid bigint"
FETCHED = "id string, uid bigint, identity string, is_new boolean, folder_name string"
"""An unmapped message. `is_new` is whether it arrived after its mailbox was first mapped."""
LINKS = (
    "id string, uid bigint, identity string, occurrence bigint, edit_id string, hash string, stamp string, is_held boolean, "
    "is_present boolean, is_earlier boolean"
)
"""A mapped message. `is_present` is whether the server has it, and `is_earlier` whether an earlier sync mapped it."""

_MESSAGE_KEY = ["id", "uid"]


class Step(StrEnum):
    """What a sync can do about a mapped message or a copy."""

    DELETE = "delete"
    EXPUNGE = "expunge"
    FORGET = "forget"
    """The message is gone, and nothing remains to be done about it."""
    EMPTIED = "emptied"
    """The message vanished together with all others, which suggests a fault of the server and not a deletion."""


@rule(LINKS)
def links(mapping: DataFrame, *, listing: DataFrame) -> DataFrame:
    """Return the mapped messages."""
    present = listing.withColumn("is_listed", F.lit(True))
    messages = mapping.where(F.col("kind") == MappingKind.MESSAGE).join(present, _MESSAGE_KEY, "left")
    return messages.withColumns(
        {"is_present": F.col("is_listed").isNotNull(), "is_held": F.expr("is_held is true"), "is_earlier": F.lit(True)}
    )


@rule("id string, highest_uid bigint, uid bigint, stamp string")
def probes(links: DataFrame) -> DataFrame:
    """Return each mapping's highest UID, and the last of its messages that the server lists.

    A server that was restored from a backup keeps its UIDVALIDITY but assigns the later UIDs again.
    """
    uid = F.when(F.expr("is_present and stamp is not null"), F.col("uid"))
    return links.groupBy("id").agg(
        F.max("uid").alias("highest_uid"), F.max(uid).alias("uid"), F.max_by("stamp", uid).alias("stamp")
    )


@rule("id string, uid bigint, original_id string")
def without_item(links: DataFrame, *, copies: DataFrame) -> DataFrame:
    """Return the present messages whose item the store does not show. It may have expired, or be on its way, or be lost."""
    orphans = links.where("is_present and edit_id is not null").join(copies, COPY_KEY, "left_anti")
    return orphans.withColumn("original_id", F.col("edit_id"))


@rule(LISTING)
def never_posted(orphans: DataFrame, *, attempts: DataFrame) -> DataFrame:
    """Return the messages whose edit was refused or lost, or was not submitted because the sync only pushed."""
    return orphans.join(attempts.where("is_effective"), "original_id", "left_anti")


@rule(amends="rows", needs=("rows", "keys"))
def except_messages(rows: DataFrame, *, keys: DataFrame) -> DataFrame:
    """Remove the given messages from a listing or from links."""
    return rows.join(keys.select(*_MESSAGE_KEY), _MESSAGE_KEY, "left_anti").select(*rows.columns)


@rule("id string, messages bigint")
def present_counts(links: DataFrame) -> DataFrame:
    """Count the mapped messages that each mailbox has."""
    return links.where("is_present").groupBy("id").agg(F.count("*").alias("messages"))


@rule("identity string")
def removed(links: DataFrame, *, copies: DataFrame) -> DataFrame:
    """Return the mail that has left a mailbox although its item is live. It may have been moved."""
    live = copies.where(F.col("status") == Status.LIVE)
    return links.where("not is_present").join(live, COPY_KEY, "left_semi").select("identity").distinct()


@rule("id string, uid bigint, occurrence bigint, original_id string, is_new boolean, has_item boolean, is_held boolean")
def assign(fetched: DataFrame, *, links: DataFrame, copies: DataFrame, removed: DataFrame) -> DataFrame:
    """Give each fetched message an occurrence that no other message of its mailbox has, preferably that of an item.

    A deleted copy is matched only in a mailbox that is matched by content, where the deletion has not been applied. The message
    is then held: neither posted again nor expunged. If it arrives later or was `removed` from another mailbox, a user has put it
    back, and it becomes a new item.
    """
    same = ["id", "identity"]
    arrivals = fetched.join(removed.withColumn("was_moved", F.lit(True)), "identity", "left")
    message = F.struct("uid", F.expr("is_new or was_moved is true").alias("is_new"), "folder_name")
    slot = F.struct(F.col("status").isin(Status.DELETING, Status.DELETED).alias("is_held"), "occurrence", "edit_id", "status")
    used = copies.select(*same, slot.alias("slot")).unionByName(
        links.where("is_present").select(*same, F.col("occurrence").alias("taken")), allowMissingColumns=True
    )
    groups = (
        used.join(F.broadcast(fetched.select(*same)), same, "left_semi")
        .unionByName(arrivals.select(*same, message.alias("message")), allowMissingColumns=True)
        .groupBy(*same)
        .agg(
            F.array_sort(F.collect_list("message")).alias("messages"),
            F.array_sort(F.collect_list("slot")).alias("slots"),
            F.collect_list("taken").alias("taken"),
            F.bool_or("message.is_new").alias("has_new"),
        )
    )
    free = F.filter("slots", lambda each: ~F.array_contains("taken", each.occurrence) & ~(each.is_held & F.col("has_new")))
    # The lowest unused numbers are among as many as there are used numbers and messages.
    numbers, amount = F.concat("slots.occurrence", "taken"), F.size("messages")
    unused = F.array_except(F.sequence(F.lit(1).cast("bigint"), (amount + F.size(numbers)).cast("bigint")), numbers)
    occurrences = F.slice(F.concat(free.getField("occurrence"), unused), 1, amount)
    pairs = F.arrays_zip(
        F.col("messages").alias("message"), F.slice(free, 1, amount).alias("slot"), occurrences.alias("occurrence")
    )
    has_item = F.col("slot").isNotNull()
    new_id = mail_ids.build_column("message.folder_name", "identity", "occurrence")
    return groups.select(*same, F.inline(pairs)).select(
        "id", "message.uid", "message.is_new", "occurrence", has_item.alias("has_item"),
        F.when(has_item, F.col("slot.edit_id")).otherwise(new_id).alias("original_id"),
        F.expr("slot.is_held is true").alias("is_held"),
    )  # fmt: skip


@rule("original_id string")
def new_ids(assigned: DataFrame) -> DataFrame:
    """Return the edit IDs of the messages that have no item at the store."""
    return assigned.where("not has_item")


@rule("id string, uid bigint, occurrence bigint, original_id string, is_held boolean, edit_id string")
def with_edit_ids(assigned: DataFrame, *, attempts: DataFrame) -> DataFrame:
    """Add the `edit_id` under which to post each message. It is null if the lake has the mail.

    Mail that the mailbox had from the start is known if its edit is effective, like imported mail, so expired mail stays expired.
    Mail that arrived later is always posted: the earlier item may have been deleted, and this may be the only copy left.
    """
    is_known = F.col("has_item") | (~F.col("is_new") & F.expr("is_effective is true"))
    next_id = F.concat_ws("~", "original_id", F.col("attempts") + 1)
    return assigned.join(attempts, "original_id", "left").withColumn("edit_id", F.when(~is_known, next_id))


@rule(
    "step string, id string, uid bigint, identity string, occurrence bigint, edit_id string, hash string, stamp string, "
    f"is_held boolean, {ITEMS}"
)
def steps(links: DataFrame, copies: DataFrame) -> DataFrame:
    """Return the `Step` for each message or copy that one side has deleted.

    An item that the store merely lacks causes no expunge. If its message is gone too, that is forgotten, or it would delete the
    item of the same mail when a user at another site puts it back.
    """
    is_deleted = F.col("status") == Status.DELETED
    rows = (
        links.join(copies.drop("edit_id", "outgoing"), COPY_KEY, "left")
        .withColumn("has_message", F.bool_or("is_present").over(Window.partitionBy(*COPY_KEY)))
        .withColumn("was_moved", F.bool_or("is_present").over(Window.partitionBy("identity")))
    )
    is_missing = F.expr("not has_message and not was_moved") & (F.col("status") == Status.LIVE)
    is_emptied = rows.agg((~F.bool_or(F.expr("is_present and is_earlier")) & (F.count_if(is_missing) > 1)).alias("is_emptied"))
    step = (
        F.when(F.col("is_present"), F.when(is_deleted & ~F.col("is_held"), Step.EXPUNGE))
        .when(F.col("has_message") | ~F.col("status").eqNullSafe(Status.LIVE), Step.FORGET)
        .when(is_missing & (F.col("is_emptied") | F.col("is_held")), Step.EMPTIED)
        .otherwise(Step.DELETE)
    )
    of_messages = rows.crossJoin(F.broadcast(is_emptied)).withColumn("step", step).where("step is not null")
    late_items = copies.where(is_deleted & (F.size("items") > 0)).select(F.lit(str(Step.DELETE)).alias("step"), "id", "items")
    return of_messages.unionByName(late_items, allowMissingColumns=True)


@rule("id string, step string, messages bigint")
def step_counts(steps: DataFrame) -> DataFrame:
    """Count the steps of each kind in each mailbox."""
    return steps.groupBy("id", "step").agg(F.count("*").alias("messages"))


@rule(f"id string, identity string, occurrence bigint, edit_id string, {OUTGOING}")
def pushes(copies: DataFrame, *, links: DataFrame) -> DataFrame:
    """Return the copies that their mailbox has never had. Mail that a user removed from it does not come back."""
    unmapped = copies.where("outgoing is not null").join(links, COPY_KEY, "left_anti")
    return unmapped.select(*COPY_KEY, "edit_id", "outgoing.*")
