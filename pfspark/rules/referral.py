"""Referrals: the replicas to which a store sends a reader of a folder (R10, R146)."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.constants import Listing, ReplicaStatus
from pfspark.model.keys import REPLICA_KEY
from pfspark.rules import sites

MAX_COST = 500
"""The highest link cost that readers use. A negative cost means that the site is unreachable."""


def refer(readers: DataFrame, *, lists: DataFrame, replicas: DataFrame, stores: DataFrame, links: DataFrame) -> DataFrame:
    """Return the stores that can serve each reader, in order: org, store, folder, `peer`, `cost`, `rank`, `cheapest`.

    A reader is a row of org, store (the one it connects to) and folder. The referral uses only that store's view: its copy of the
    replica list, in which removed replicas are delete pending, and the status of its own replica.

    The store's own active replica comes first, at cost 0. The other listed replicas follow by cost and then by name. `cheapest`
    marks the first replica and those of equal cost, over which readers are spread evenly; a local replica is always the only
    cheapest one. The cost is 0 within a site, that of the direct link between sites, and 1 without a link, as for backfill. A
    reader without an available replica has no row (Exchange error 1129).

    >>> key = {"org": "o", "store": "PFS3", "folder": "PFS1:1"}
    >>> sites = {"PFS1": "Redmond", "PFS2": "London", "PFS3": "Paris", "PFS4": "Paris"}
    >>> stores = frame("stores", *({"org": "o", "store": name, "site": site, "retired": False} for name, site in sites.items()))
    >>> costs = (("Redmond", 10), ("London", 5))
    >>> links = frame("links", *({"org": "o", "from_site": "Paris", "to_site": site, "cost": cost} for site, cost in costs))
    >>> entries = (("PFS1", "listed"), ("PFS2", "listed"), ("PFS4", "removed"))
    >>> lists = frame("replica_lists", *({**key, "peer": peer, "listing": listing} for peer, listing in entries))
    >>> result = refer(frame("keys", key), lists=lists, replicas=frame("replicas"), stores=stores, links=links)
    >>> result.select("peer", "cost", "rank", "cheapest").orderBy("rank").show()
    +----+----+----+--------+
    |peer|cost|rank|cheapest|
    +----+----+----+--------+
    |PFS2|   5|   1|    true|
    |PFS1|  10|   2|   false|
    +----+----+----+--------+

    Source: R10 (the hierarchy refers clients), R146. A delete-pending replica serves no readers.
    """
    local = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*REPLICA_KEY, F.col("store").alias("peer"))
    remote = lists.where((F.col("peer") != F.col("store")) & (F.col("listing") == Listing.LISTED)).select(*REPLICA_KEY, "peer")
    candidates = readers.select(*REPLICA_KEY).distinct().join(local.unionByName(remote), list(REPLICA_KEY))
    routes = sites.with_sites(candidates, stores.where("not retired")).join(
        links.select("org", "from_site", "to_site", "cost"), ["org", "from_site", "to_site"], "left"
    )
    with_cost = routes.withColumn("cost", sites.cost().cast("bigint"))
    by_reader, order = Window.partitionBy(*REPLICA_KEY), (F.col("peer") != F.col("store"), F.col("cost"))
    return with_cost.where(F.col("cost").between(0, MAX_COST)).select(
        *REPLICA_KEY,
        "peer",
        "cost",
        F.row_number().over(by_reader.orderBy(*order, "peer")).alias("rank"),
        (F.rank().over(by_reader.orderBy(*order)) == 1).alias("cheapest"),
    )
