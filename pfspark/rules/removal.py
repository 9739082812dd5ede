"""Removing a replica without losing content, which is also the last step of a replica move (R142)."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import AFTER_ALL, BEFORE_ALL, LIVE, REPLICA_PREFIX, Action, Entry, Flag, Listing, ReplicaStatus
from pfspark.model.keys import FOLDER_KEY, MESSAGE_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.spark.graph.dag import rule


@rule("acknowledgements")
def acknowledgements(messages: DataFrame, *, statuses: DataFrame, replicas: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the status messages that can release a delete-pending replica for erasure.

    They must come from an active replica and be sent after the recipient became delete pending. `ack_group` groups the messages
    that are evaluated together: under the removal rule `one_holds_all`, each acknowledgement is a group; under
    `union_holds_all`, all replies of a round are one group.
    """
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING)
    flagged = messages.where(F.array_contains("flags", str(Flag.DELETE_PENDING)))
    is_union = F.col("removal_rule") == "union_holds_all"
    replies = (
        flagged.join(clock.select("org", "removal_rule"), "org")
        .join(statuses, list(MESSAGE_KEY))
        .where(is_union | F.array_contains("flags", str(Flag.ACKNOWLEDGE)))
        .select(
            "org", F.col("recipient").alias("store"), "folder", "sender", "status", F.col("at").alias("sent_at"),
            F.when(is_union, "").otherwise(F.col("message_id")).alias("ack_group"),
        )
    )  # fmt: skip
    removals = delete_pending.select(*REPLICA_KEY, F.col("at").alias("pending_since"))
    return replies.join(removals, list(REPLICA_KEY)).where("sent_at > pending_since")


@rule("transitions", inline=True)
def release(acknowledgements: DataFrame, *, applied: DataFrame, replicas: DataFrame, unlisted: DataFrame) -> DataFrame:
    """Release the delete-pending replicas whose changes are safe on other replicas: set their status to delete now.

    A replica is released if one group of acknowledgements (`ack_group`) covers all its applied ranges. Only the ranges that
    active senders report about themselves count. An `unlisted` replica is not released, because it must first announce its
    removal.
    """
    reported = acknowledgements.select(*REPLICA_KEY, "ack_group", "sender", F.inline("status")).where(
        (F.col("about") == F.col("sender")) & (F.col("entry") == Entry.REPORTED)
    )
    keys = (*REPLICA_ORIGIN_KEY, "ack_group")
    held = applied.join(acknowledgements.select(*REPLICA_KEY, "ack_group").distinct(), list(REPLICA_KEY))
    lacking = cnset.subtract(held, reported, keys)
    sufficient = acknowledgements.join(lacking, [*REPLICA_KEY, "ack_group"], "left_anti")
    released = replicas.join(sufficient, list(REPLICA_KEY), "left_semi").join(unlisted, list(REPLICA_KEY), "left_anti")
    return released.select(*REPLICA_KEY, "life", F.lit(str(ReplicaStatus.DELETE_NOW)).alias("standing"))


@rule("timed_transitions", drives=("released",))
def departing_replicas(before: DataFrame, released: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the delete-pending rows (from `before`) of the replicas that this round `released`.

    These rows let the replicas exchange messages one last time. A replica that is no longer in status delete now is left out.
    """
    delete_now = replicas.where(F.col("standing") == ReplicaStatus.DELETE_NOW).join(released, list(REPLICA_KEY), "left_semi")
    return before.where(F.col("standing") == ReplicaStatus.DELETE_PENDING).join(delete_now, list(REPLICA_KEY), "left_semi")


@rule("keys", drives=("changed",))
def unlisted(replicas: DataFrame, *, changed: DataFrame, folder_properties: DataFrame) -> DataFrame:
    """Return the delete-pending replicas of `changed` folders whose replica list does not show them as removed.

    This happens when merging by object lets a change without their entry override the one that added or removed them. Peers would
    not treat such a replica as a source, so changes that only it holds would never be requested.
    """
    is_removed = F.col("value").isin(Listing.REMOVED, Listing.LEAVING)
    shown_as_removed = folder_properties.where((F.col("property") == F.concat(F.lit(REPLICA_PREFIX), "store")) & is_removed)
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING).select(*REPLICA_KEY)
    return delete_pending.join(changed.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi").join(
        shown_as_removed, list(REPLICA_KEY), "left_anti"
    )


@rule("keys", drives=("lists",))
def removed_again(replicas: DataFrame, *, lists: DataFrame) -> DataFrame:
    """Return the released or erased replicas that a changed replica list shows as delete pending again.

    The store that removed them did not know yet that they were gone. Peers would keep requesting changes that these replicas no
    longer hold.
    """
    removed = lists.where((F.col("peer") == F.col("store")) & (F.col("listing") == Listing.REMOVED))
    gone = replicas.where(~F.col("standing").isin(*LIVE)).select(*REPLICA_KEY)
    return gone.join(removed.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")


@rule("automatic_edits", inline=True)
def announce_delete_pending(unlisted: DataFrame, *, folder_properties: DataFrame, clock: DataFrame) -> DataFrame:
    """Return an automatic edit for each `unlisted` replica that marks it as delete pending in its list.

    These edits precede all others in the round. Each is stamped just after the newest property that the store holds for the
    folder; there is no edit if it holds none.
    """
    newest = folder_properties.groupBy(*REPLICA_KEY).agg(F.max("stamp.at").alias("caused_at"))
    return _announcements(Listing.LEAVING, unlisted.join(newest, list(REPLICA_KEY)), clock, base_position=BEFORE_ALL)


@rule("automatic_edits", drives=("transitions", "removed_again"), inline=True)
def announce_gone(
    transitions: DataFrame, *, removed_again: DataFrame, folder_properties: DataFrame, clock: DataFrame
) -> DataFrame:
    """Return an automatic edit for each released or `removed_again` replica that marks it as gone in its list.

    These edits follow all others in the round. Each is stamped just after the removal that it completes, so it cannot override a
    later edit that lists the replica again.
    """
    own_entries = folder_properties.where(F.col("property") == F.concat(F.lit(REPLICA_PREFIX), "store")).select(
        *REPLICA_KEY, F.col("stamp.at").alias("caused_at")
    )
    gone = transitions.where(F.col("standing") == ReplicaStatus.DELETE_NOW).select(*REPLICA_KEY).unionByName(removed_again)
    return _announcements(Listing.GONE, gone.join(own_entries, list(REPLICA_KEY)), clock, base_position=AFTER_ALL)


def _announcements(listing: Listing, replicas: DataFrame, clock: DataFrame, *, base_position: int) -> DataFrame:
    """Return edits, in the format of `intake.with_positions`, that set each replica's own list entry to `listing`.

    Their positions follow `base_position`. Each is later stamped just after `caused_at`, the time of the change that caused it.
    """
    order = Window.partitionBy(*STORE_KEY).orderBy("folder")
    return replicas.join(clock.select("org", "now"), "org").select(
        "org",
        "store",
        F.concat_ws("/", F.lit(str(listing)), "store", "folder").alias("edit_id"),
        F.col("now").alias("at"),
        F.lit(0).cast("bigint").alias("place"),
        F.lit(str(Action.SET_FOLDER)).alias("action"),
        "folder",
        F.create_map(F.concat(F.lit(REPLICA_PREFIX), "store"), F.lit(str(listing))).alias("properties"),
        "now",
        (base_position + F.row_number().over(order)).alias("position"),
        "caused_at",
    )


@rule("transitions", needs=("due",), inline=True)
def erase(
    replicas: DataFrame, *, due: DataFrame, applied: DataFrame, empty: DataFrame, confirmed: DataFrame | None = None
) -> DataFrame:
    """Erase the replicas in status delete now whose erase task is `due`, and return these transitions.

    As a safeguard, this rule reads the `applied` and `empty` ranges of all stores, which no real store can do. A replica waits
    for another night while it holds content that no remaining replica has, for example because a store was restored after it sent
    its acknowledgement. Replicas of other hosts count only with the ranges just read from their lakes (`confirmed`).
    """
    candidates = replicas.where(F.col("standing") == ReplicaStatus.DELETE_NOW).join(due, list(REPLICA_KEY), "left_semi")
    remaining = replicas.where(F.col("standing").isin(*LIVE)).select(*REPLICA_KEY)
    local = applied.join(remaining, list(REPLICA_KEY), "left_semi")
    copies = local if confirmed is None else local.unionByName(confirmed)
    held_elsewhere = copies.drop("store").join(candidates.select(*REPLICA_KEY), list(FOLDER_KEY))
    safe = held_elsewhere.unionByName(empty.join(candidates, list(REPLICA_KEY), "left_semi").select(*held_elsewhere.columns))
    last_copies = cnset.subtract(applied.join(candidates, list(REPLICA_KEY), "left_semi"), safe, REPLICA_ORIGIN_KEY)
    erased = candidates.join(last_copies, list(REPLICA_KEY), "left_anti")
    return erased.select(*REPLICA_KEY, "life", F.lit(str(ReplicaStatus.ERASED)).alias("standing"))
