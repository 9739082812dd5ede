"""Each store's view of the folder tree and of the replica lists in it (R2, R5, R6).

A hierarchy change carries all properties of its folder, each with a stamp: the time, origin and number of the change that set it
(R27). For each property, a store's tree keeps the value with the highest stamp among the changes that the store holds.

With `hierarchy_merge = object`, the latest user change wins with all its properties (the "object") instead. Deletions and a
store's announcements about its own replica survive whichever object wins. An automatic change, such as that announcement, wins as
a whole only if the store holds no user change of the folder.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import (
    DELETED,
    HIERARCHY,
    PARENT,
    REPLICA_PREFIX,
    STORE_GENERATED,
    WHOLE_OBJECT,
    Action,
    Listing,
    ReplicaStatus,
)
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.rules import ancestors, edit_refs
from pfspark.spark.graph.dag import rule


@rule(like="folder_properties", probed=True)
def properties(folder_properties: DataFrame, *, names: tuple[str, ...]) -> DataFrame:
    """Return the rows of `folder_properties` for the named properties."""
    return folder_properties.where(F.col("property").isin(*names))


@rule("folder_properties", drives=("changes",))
def merge(folder_properties: DataFrame, changes: DataFrame, *, by_object: DataFrame) -> DataFrame:
    """Merge hierarchy changes into the tree of their `store`, and return the rows of the affected folders.

    The highest stamp wins, so the result does not depend on the order or repetition of changes. In the organizations listed in
    `by_object`, whole objects are compared, and user changes take precedence over automatic ones.

    Source: R26, R27.
    """
    is_automatic = F.col("edit_id").isNull() & (F.col("action") == Action.SET_FOLDER)
    stamp = F.struct(F.col("made_at").alias("at"), "origin", "cn")
    versions = changes.select(
        "org",
        "store",
        F.col("object").alias("folder"),
        stamp.alias("stamp"),
        F.struct((~is_automatic).alias("is_user_change"), _stamp_order(stamp)).alias("object_order"),
        "properties",
    )
    property_rows = versions.select(*REPLICA_KEY, "object_order", F.inline("properties")).withColumnRenamed("name", "property")
    marker = F.when(~F.col("object_order.is_user_change"), STORE_GENERATED).alias("value")
    objects = versions.join(by_object, "org", "left_semi").select(
        *REPLICA_KEY, "object_order", F.lit(WHOLE_OBJECT).alias("property"), marker, "stamp"
    )
    return _merge_properties(folder_properties, property_rows.unionByName(objects), by_object=by_object)


@rule("folder_properties")
def merged_views(folder_properties: DataFrame) -> DataFrame:
    """Return the tree that the given stores will share once they have exchanged their changes. Its `store` is empty."""
    by_object = folder_properties.where(F.col("property") == WHOLE_OBJECT).select("org").distinct()
    return _merge_properties(
        folder_properties.limit(0),
        _stored_properties(folder_properties, folder_properties).withColumn("store", F.lit("")),
        by_object=by_object,
    )


def _stamp_order(stamp: Column) -> Column:
    """Return the sort key of a stamp: its time, then its origin in label order, then its change number."""
    key = F.struct(stamp["at"].alias("at"), cnset.order_of(stamp["origin"]).alias("origin"), stamp["cn"].alias("cn"))
    return key.alias("order")


def _merge_properties(folder_properties: DataFrame, incoming: DataFrame, *, by_object: DataFrame) -> DataFrame:
    """Merge the properties in `incoming` into `folder_properties` and return the rows of the affected folders.

    When merging by property, the value with the highest stamp wins. In the organizations listed in `by_object`, the properties of
    the winning object apply: user changes take precedence over automatic ones, then the highest stamp wins. Deletions and a
    store's announcements about its own replica survive whichever object wins. If a later value of the object overrides one of
    them, it is kept under its name prefixed with `*` (`WHOLE_OBJECT`), because it applies again if another object wins.
    """
    candidates = (
        _stored_properties(folder_properties, incoming)
        .unionByName(incoming)
        .join(by_object.select("org", F.lit(True).alias("merges_by_object")), "org", "left")
    )
    # Structs compare field by field, so the maximum is the value with the highest stamp.
    value = F.struct(_stamp_order(F.col("stamp")), "value", "stamp")
    highest = F.max(value).alias("highest")
    highest_surviving = F.max(F.when(F.col("merges_by_object") & F.col("survives"), value)).alias("overruled")
    latest = _eligible(candidates).groupBy(*REPLICA_KEY, "property").agg(highest, highest_surviving)
    overruled_row = F.struct(F.concat(F.lit(WHOLE_OBJECT), "property").alias("property"), "overruled.value", "overruled.stamp")
    overruled = F.when(F.col("overruled") < F.col("highest"), overruled_row)
    return latest.select(
        *REPLICA_KEY, F.inline(F.array_compact(F.array(F.struct("property", "highest.value", "highest.stamp"), overruled)))
    )


def _stored_properties(folder_properties: DataFrame, incoming: DataFrame) -> DataFrame:
    """Return the stored properties of the folders in `incoming`, including overridden ones under their plain names.

    `object_order` is the sort key of the object that has won so far.
    """
    is_object = F.col("property") == WHOLE_OBJECT
    is_overruled = F.col("property").startswith(WHOLE_OBJECT) & ~is_object
    winner = F.struct(F.col("value").isNull().alias("is_user_change"), _stamp_order(F.col("stamp")))
    plain_name = F.when(is_overruled, F.expr(f"substring(property, {len(WHOLE_OBJECT) + 1})")).otherwise(F.col("property"))
    return (
        folder_properties.join(incoming.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
        .withColumn("object_order", F.max(F.when(is_object, winner)).over(Window.partitionBy(*REPLICA_KEY)))
        .withColumn("property", plain_name)
    )


def _eligible(candidates: DataFrame) -> DataFrame:
    """Drop the properties of losing objects when merging by object. Deletions and replica announcements are kept."""
    is_announcement = F.col("property").startswith(REPLICA_PREFIX) & F.col("value").isin(Listing.LEAVING, Listing.GONE)
    survives = is_announcement | (F.col("property") == DELETED)
    winner = F.max(F.when(~F.coalesce(survives, F.lit(False)), F.col("object_order"))).over(Window.partitionBy(*REPLICA_KEY))
    return candidates.withColumns({"survives": survives, "winner_order": winner}).where(
        "merges_by_object is null or survives or object_order <=> winner_order"
    )


@rule("orgs", inline=True)
def object_merge_orgs(clock: DataFrame) -> DataFrame:
    """Return the organizations that merge hierarchy changes by object instead of by property."""
    return clock.where("hierarchy_merge = 'object'").select("org")


@rule("folder_properties", drives=("changed",))
def trees_of_stores(folder_properties: DataFrame, changed: DataFrame) -> DataFrame:
    """Return the complete trees of the stores that have a row in `changed`."""
    return folder_properties.join(changed.select(*STORE_KEY), list(STORE_KEY), "left_semi")


def folders(folder_properties: DataFrame) -> DataFrame:
    """Return each store's folders with `parent` and `dead`: whether the folder or an ancestor is deleted (R140).

    A deletion propagates `ancestors.MAX_DEPTH` levels down. A folder further below the deleted one, which only merging can
    produce, survives. It does so on all stores and without affecting other folders.
    """
    rows = folder_rows(folder_properties)
    dead = directly_deleted(rows)
    ancestor_links = parent_links(rows, dead=dead)
    for _ in range(ancestors.doublings(ancestors.MAX_DEPTH)):
        dead, ancestor_links = propagate_deletion(dead, ancestor_links=ancestor_links), ancestors.double_distance(ancestor_links)
    return mark_dead(rows, dead=dead)


@rule("hierarchy")
def folder_rows(folder_properties: DataFrame) -> DataFrame:
    """Pivot the tree to one row per store and folder, with `parent` and whether the folder itself is deleted."""
    return folder_properties.groupBy(*REPLICA_KEY).agg(
        F.max(F.when(F.col("property") == PARENT, F.col("value"))).alias("parent"),
        F.coalesce(F.max(F.col("property") == DELETED), F.lit(False)).alias("dead"),
    )


@rule("keys")
def directly_deleted(rows: DataFrame) -> DataFrame:
    """Return the keys of the folders that were deleted directly."""
    return rows.where("dead").select(*REPLICA_KEY)


@rule("ancestors", drives=("dead",))
def parent_links(rows: DataFrame, *, dead: DataFrame) -> DataFrame:
    """Return each folder with its parent in `ancestor`, for the stores that see a deleted folder."""
    affected = rows.join(dead.select(*STORE_KEY), list(STORE_KEY), "left_semi")
    return ancestors.parents(affected)


@rule(amends="dead", drives=("ancestor_links",))
def propagate_deletion(dead: DataFrame, *, ancestor_links: DataFrame) -> DataFrame:
    """Add to `dead` each folder whose ancestor in `ancestor_links` is already in it."""
    dead_ancestors = dead.select(*STORE_KEY, F.col("folder").alias("ancestor"))
    return dead.unionByName(
        ancestor_links.join(dead_ancestors, [*STORE_KEY, "ancestor"], "left_semi").select(*REPLICA_KEY)
    ).distinct()


@rule(amends="rows", drives=("dead",))
def mark_dead(rows: DataFrame, *, dead: DataFrame) -> DataFrame:
    """Set the `dead` column of `rows`: true for the folders in the DataFrame `dead`, false for all others."""
    marked = dead.withColumn("is_marked", F.lit(True))
    return rows.join(marked, list(REPLICA_KEY), "left").select(
        *REPLICA_KEY, "parent", F.col("is_marked").isNotNull().alias("dead")
    )


@rule("hierarchy")
def changed_folders(folders: DataFrame, *, before: DataFrame, updated: DataFrame) -> DataFrame:
    """Return the folders that have an `updated` property or differ from `before`.

    The comparison finds the descendants of a deleted folder, whose own properties do not change.
    """
    touched = folders.join(updated.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    return folders.subtract(before).unionByName(touched).distinct()


@rule("replica_lists")
def lists(folder_properties: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the replica lists of live folders: one row per store, folder and peer, with the peer's `listing`.

    If merging would leave a list empty, the replica whose removal has the highest stamp stays listed, which preserves the last
    copy. The replica list of the hierarchy itself is not stored in the tree; see `hierarchy_list`.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> entries = {"replica:PFS1": "listed", "replica:PFS2": "removed"}
    >>> rows = frame("folder_properties", *({**key, "property": name, "value": value} for name, value in entries.items()))
    >>> lists(rows, folders=frame("hierarchy", {**key, "dead": False})).select("peer", "listing").orderBy("peer").show()
    +----+-------+
    |peer|listing|
    +----+-------+
    |PFS1| listed|
    |PFS2|removed|
    +----+-------+

    Source: R14, R58.
    """
    entries = folder_properties.where(F.col("property").startswith(REPLICA_PREFIX) & F.col("value").isin(*Listing)).select(
        *REPLICA_KEY,
        edit_refs.peer_of(F.col("property")).alias("peer"),
        F.when(F.col("value") == Listing.LEAVING, Listing.REMOVED).otherwise(F.col("value")).alias("listing"),
        "stamp",
    )
    live = entries.join(folders.where("not dead").select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    by_folder = Window.partitionBy(*REPLICA_KEY)
    last_removed_first = by_folder.orderBy(
        (F.col("listing") == Listing.REMOVED).desc(), _stamp_order(F.col("stamp")).desc(), "peer"
    )
    listed_count = F.sum((F.col("listing") == Listing.LISTED).cast("int")).over(by_folder)
    is_fallback = (listed_count == 0) & (F.row_number().over(last_removed_first) == 1)
    return live.withColumn("is_fallback", is_fallback).select(
        *REPLICA_KEY, "peer", F.when(F.col("is_fallback"), Listing.LISTED).otherwise(F.col("listing")).alias("listing")
    )


@rule("replica_lists")
def hierarchy_list(stores: DataFrame) -> DataFrame:
    """Return each store's replica list for the hierarchy: all stores that are not retired (R2, R3)."""
    members = stores.where("not retired").select(*STORE_KEY)
    peers = members.withColumnRenamed("store", "peer")
    return members.join(peers, "org").select(
        *STORE_KEY, F.lit(HIERARCHY).alias("folder"), "peer", F.lit(str(Listing.LISTED)).alias("listing")
    )


@rule("transitions", drives=("folders",), inline=True)
def replica_transitions(
    replicas: DataFrame,
    *,
    lists: DataFrame,
    folders: DataFrame,
    membership: DataFrame | None = None,
    floors: DataFrame | None = None,
) -> DataFrame:
    """Return the new incarnation (`life`) and status (`standing`) of each replica whose list entry has changed.

    | Replica | Folder | Result |
    |---|---|---|
    | None or erased | Lists the store | Active, in a new incarnation |
    | Active | No longer lists the store | Delete pending |
    | Delete pending or delete now | Lists the store again | Active, in the same incarnation |
    | Not erased | Is deleted, or below a deleted folder | Erased at once, without preserving content |

    Edits take effect in order even within one round, so `membership` records whether the store was listed after each of them. A
    store that was added and then removed is delete pending, in a new incarnation if it had no replica. A store that was removed
    and then added stays active in the same incarnation, and requests status as after any change of its entry.

    A new incarnation is also above the organization's row in `floors`, because a lost copy of the lake may have had the replica.

    Source: R3, R87, R139, R140.
    """
    own_entries = lists.where(F.col("peer") == F.col("store")).select(*REPLICA_KEY, "listing")
    current = (
        folders.select(*REPLICA_KEY, "dead")
        .join(own_entries, list(REPLICA_KEY), "left")
        .join(replicas.select(*REPLICA_KEY, "life", "standing"), list(REPLICA_KEY), "left")
    )
    last_incarnation = F.coalesce("life", F.lit(0))
    if floors is not None:
        current, last_incarnation = (
            current.join(floors.withColumnRenamed("life", "floor"), "org", "left"),
            F.greatest(last_incarnation, "floor"),
        )
    was_listed = was_relisted = F.lit(False)
    if membership is not None:
        current = current.join(_membership_summary(membership), list(REPLICA_KEY), "left")
        was_listed, was_relisted = (F.coalesce(name, F.lit(False)) for name in ("was_listed", "was_relisted"))
    is_listed = F.coalesce(F.col("listing") == Listing.LISTED, F.lit(False))
    is_active = F.coalesce(F.col("standing") == ReplicaStatus.ACTIVE, F.lit(False))
    is_absent = F.col("standing").isNull() | (F.col("standing") == ReplicaStatus.ERASED)
    new_status = (
        F.when(F.col("dead"), F.when(~is_absent | was_listed, ReplicaStatus.ERASED))
        .when(is_listed & (~is_active | was_relisted), ReplicaStatus.ACTIVE)
        .when(~is_listed & (is_active | was_listed), ReplicaStatus.DELETE_PENDING)
    )
    incarnation = F.when(is_absent, last_incarnation + 1).otherwise(F.col("life"))
    return current.select(*REPLICA_KEY, incarnation.cast("bigint").alias("life"), new_status.alias("standing")).where(
        "standing is not null"
    )


def _membership_summary(membership: DataFrame) -> DataFrame:
    """Return whether the store was listed after any edit (`was_listed`), and listed again after a removal (`was_relisted`)."""
    is_listed = F.col("is_listed")
    was_relisted = F.min(F.when(~is_listed, F.col("position"))) < F.max(F.when(is_listed, F.col("position")))
    return membership.groupBy(*REPLICA_KEY).agg(F.max(is_listed).alias("was_listed"), was_relisted.alias("was_relisted"))
