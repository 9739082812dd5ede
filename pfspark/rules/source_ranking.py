"""Choosing the sources of backfill requests and the responders of status requests (R97-R119).

Exchange versions differ only in the policy's `source_keys`. Each entry is a list of conditions followed by a sort key: `cost`
applies to every source, and `since_2000 same_site longest_ago` to servers of Exchange 2000 or later in the same site. Sources are
sorted by the values of all entries in order. A source that fails an entry's conditions sorts last for that entry.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import (
    CHANGE_MESSAGE_TYPES,
    EXCHANGE_2000,
    MAX_RESPONDERS,
    REPLICA_PREFIX,
    SORTS_LAST,
    TRANSFER_REFUSALS,
    BackfillStep,
    Entry,
)
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.keys import PEER_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY
from pfspark.rules import edit_refs, sites
from pfspark.spark.graph.dag import rule


@rule("offers")
def offered_ranges(peer_ranges: DataFrame) -> DataFrame:
    """Return the ranges that each peer can supply: reported and not empty, canonical per peer."""
    keys = (*REPLICA_ORIGIN_KEY, "peer")
    reported = peer_ranges.where(F.col("entry") == Entry.REPORTED)
    return cnset.subtract(reported, peer_ranges.where(F.col("entry") == Entry.EMPTY), keys)


@rule("ranked_sources", needs=("missing", "offers"))
def rank(
    missing: DataFrame, *, offers: DataFrame, stores: DataFrame, links: DataFrame, contacts: DataFrame, clock: DataFrame
) -> DataFrame:
    """Rank the backfill sources of each replica: `peer`, and `rank` from 1.

    `missing` has all gaps of the replica that a peer reports, whether due or not; a full match can supply all of them. `offers`
    has the ranges that each peer can supply. A peer that can supply none of the gaps is not a source.

    Source: R97-R105 (Exchange 2007, "Backfill Requests and Backfill Messages"); R107-R118 (KB 812857).
    """
    scored = score(missing, offers=offers, stores=stores, links=links, contacts=contacts, clock=clock)
    return scored.select(*REPLICA_KEY, "peer", "rank")


def score(
    missing: DataFrame, *, offers: DataFrame, stores: DataFrame, links: DataFrame, contacts: DataFrame, clock: DataFrame
) -> DataFrame:
    """Return the ranked sources of each replica with the values that determined their order.

    `offered_count` is the number of missing changes that `peer` can supply, `rank` its rank, `keys` the names of the sort keys,
    and `values` their values for this source. Lower values rank first, and a key that does not apply has the value `SORTS_LAST`.

    With `full_match_first`, two keys come first. `has_less` puts the sources that can supply everything before the others. Among
    the others, `earlier_group` puts the last non-empty group first. A source's group is the first `source_keys` entry with
    conditions that it meets.
    """
    total = cnset.size(missing, REPLICA_KEY).withColumnRenamed("size", "missing_count")
    candidates = _offered_counts(missing, offers).join(total, list(REPLICA_KEY))
    with_criteria = _with_criteria(candidates, stores=stores, links=links, contacts=contacts, clock=clock)
    groups = F.transform("source_keys", _is_in_group)
    grouped = with_criteria.withColumn("group", F.coalesce(F.array_position(groups, True), F.lit(0)))
    has_less = F.col("full_match_first") & (F.col("offered_count") < F.col("missing_count"))
    earlier_group = has_less & (F.col("group") < F.max("group").over(Window.partitionBy(*REPLICA_KEY)))
    leading_keys = {"has_less": has_less.cast("bigint"), "earlier_group": earlier_group.cast("bigint")}
    scored = grouped.select(
        *REPLICA_KEY,
        "peer",
        "offered_count",
        F.concat(F.array(*map(F.lit, leading_keys)), "source_keys").alias("keys"),
        F.concat(F.array(*leading_keys.values()), F.transform("source_keys", _sort_value)).alias("values"),
    )
    return scored.withColumn("rank", F.row_number().over(Window.partitionBy(*REPLICA_KEY).orderBy("values", "peer")))


def _offered_counts(missing: DataFrame, offers: DataFrame) -> DataFrame:
    """Count the missing changes that each peer can supply (`offered_count`). Peers that can supply none have no row."""
    candidates = missing.join(offers.select(*REPLICA_ORIGIN_KEY, "peer").distinct(), list(REPLICA_ORIGIN_KEY))
    return cnset.size(
        cnset.intersect(candidates, offers, (*REPLICA_ORIGIN_KEY, "peer")), (*REPLICA_KEY, "peer")
    ).withColumnRenamed("size", "offered_count")


def _with_criteria(
    candidates: DataFrame, *, stores: DataFrame, links: DataFrame, contacts: DataFrame, clock: DataFrame
) -> DataFrame:
    """Add two maps to each candidate: `conditions`, the value of each condition, and `values`, the value of each sort key."""
    policy = clock.select("org", "now", "source_keys", "full_match_first")
    joined = (
        sites.with_sites(candidates, stores, "version", "preferred")
        .join(links.select("org", "from_site", "to_site", "cost", "delay_s"), ["org", "from_site", "to_site"], "left")
        .join(contacts.select(*PEER_KEY, "asked", "silent"), list(PEER_KEY), "left")
        .join(policy, "org")
    )
    version = F.coalesce(F.regexp_extract("version", r"^(\d{1,9}(\.\d{1,9})?)", 1).try_cast("double"), F.lit(0.0))
    conditions = {
        "since_2000": version >= EXCHANGE_2000,
        "before_2000": version < EXCHANGE_2000,
        "same_site": sites.is_same_site(),
        "affinity": ~sites.is_same_site() & F.col("cost").isNotNull(),
        "no_affinity": ~sites.is_same_site() & F.col("cost").isNull(),
    }
    values = {
        "unavailable": F.coalesce(F.col("silent") <= F.col("now"), F.lit(False)).cast("bigint"),
        "not_preferred": (~F.coalesce("preferred", F.lit(False))).cast("bigint"),
        "cost": sites.cost(),
        "delay": F.when(sites.is_same_site(), 0).otherwise(F.coalesce("delay_s", F.lit(0))),
        "older_version": (-version * 1000).cast("bigint"),
        "fewer": -F.col("offered_count"),
        "longest_ago": F.coalesce(F.unix_micros("asked"), F.lit(0)),
        "store": F.lit(0),
    }
    return joined.withColumns({"conditions": _map(conditions, "boolean"), "values": _map(values, "bigint")})


def _map(columns: dict[str, Column], value_type: str) -> Column:
    return F.create_map(*[part for name, column in columns.items() for part in (F.lit(name), column.cast(value_type))])


def _conditions_hold(entry: Column) -> Column:
    """Return whether the source meets the conditions of a `source_keys` entry: all words except the last."""
    words = F.split(entry, " ")
    return F.forall(F.slice(words, 1, F.size(words) - 1), lambda condition: F.col("conditions")[condition])


def _sort_value(entry: Column) -> Column:
    """Return the source's value for a `source_keys` entry, or `SORTS_LAST` if it fails the conditions."""
    key = F.element_at(F.split(entry, " "), -1)
    return F.when(_conditions_hold(entry), F.col("values")[key]).otherwise(F.lit(SORTS_LAST))


def _is_in_group(entry: Column) -> Column:
    """Return whether a `source_keys` entry has conditions and the source meets them."""
    return entry.contains(" ") & _conditions_hold(entry)


@rule("assigned_gaps", needs=("ranked",), inline=True)
def choose(due: DataFrame, *, ranked: DataFrame, offers: DataFrame) -> DataFrame:
    """Assign each due gap to the best-ranked source that can supply it, in `peer`.

    A range that an earlier source can supply is not requested from a later one. A gap that is split between sources yields one
    row per part.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> numbers = {**key, "origin": "PFS1"}
    >>> gap = frame("timed_gaps", {**numbers, "cn_min": 4, "cn_max": 9, "attempt": 0})
    >>> ranked = frame("ranked_sources", {**key, "peer": "PFS2", "rank": 1}, {**key, "peer": "PFS3", "rank": 2})
    >>> spans = (("PFS2", 4, 6), ("PFS3", 5, 9))
    >>> offers = frame("offers", *({**numbers, "peer": peer, "cn_min": low, "cn_max": high} for peer, low, high in spans))
    >>> choose(gap, ranked=ranked, offers=offers).select("peer", "cn_min", "cn_max").orderBy("peer").show()
    +----+------+------+
    |peer|cn_min|cn_max|
    +----+------+------+
    |PFS2|     4|     6|
    |PFS3|     7|     9|
    +----+------+------+

    Source: R103, R104, R118, R151.
    """
    gaps = due.select(*REPLICA_RANGE_KEY)
    offered = cnset.intersect(
        gaps.join(ranked.select(*REPLICA_KEY, "peer"), list(REPLICA_KEY)), offers, (*REPLICA_ORIGIN_KEY, "peer")
    )
    assigned = _best_offers(offered.join(ranked, [*REPLICA_KEY, "peer"])).join(ranked, [*REPLICA_KEY, "peer"])
    sources = assigned.select(*REPLICA_RANGE_KEY, F.col("rank").alias("source_rank"))
    # A coverage carries only integers, so each source is represented by its rank, and each time by microseconds.
    # In a coverage, 0 means that a layer is absent, so attempts are counted from 1 here.
    timing = due.select(
        *REPLICA_RANGE_KEY,
        "same_site_count",
        "delete_pending_count",
        (F.col("attempt") + 1).alias("next_attempt"),
        F.coalesce(F.unix_micros("asked"), F.lit(0)).alias("asked"),
        F.unix_micros("now").alias("now"),
    )
    split = cnset.coverage(REPLICA_ORIGIN_KEY, sources, timing).where("source_rank > 0 and next_attempt > 0")
    return split.join(ranked.withColumnRenamed("rank", "source_rank"), [*REPLICA_KEY, "source_rank"]).select(
        *REPLICA_ORIGIN_KEY,
        "cn_min",
        "cn_max",
        "peer",
        "same_site_count",
        "delete_pending_count",
        (F.col("next_attempt") - 1).alias("attempt"),
        F.when(F.col("next_attempt") > 1, F.timestamp_micros("asked")).alias("asked"),
        F.timestamp_micros("now").alias("now"),
    )


def _best_offers(offered: DataFrame) -> DataFrame:
    """Return the ranges that each source can supply and no better-ranked source can."""
    keys = (*REPLICA_ORIGIN_KEY, "peer")
    pairs = offered.withColumnsRenamed({"rank": "other_rank", "peer": "other_peer"}).join(
        offered.select(*keys, "rank").distinct(), list(REPLICA_ORIGIN_KEY)
    )
    return cnset.subtract(offered, pairs.where("other_rank < rank").select(*keys, "cn_min", "cn_max"), keys)


@rule("responders")
def responders(
    requests: DataFrame,
    *,
    holders: DataFrame,
    missing: DataFrame,
    offers: DataFrame,
    stores: DataFrame,
    links: DataFrame,
    contacts: DataFrame,
    folder_properties: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Return the peers that must answer each new status request.

    The `responder_rule` column of `requests` selects them from `holders`, the other stores that have a replica:

    - `all`: every holder.
    - `three`: the first three in source order, which considers how much of `missing` each is known to hold (R102). Holders that
      have none of it remain eligible.
    - `three_and_oldest`: the first three by the six steps of Exchange 2000, plus the holder of the oldest replica. Those of the
      three that are in the same site get `counts_as_request`: their request time is set, so other peers are preferred next time.

    Source: R120-R128, R130-R134.
    """
    candidates = (
        requests.join(holders, list(REPLICA_KEY))
        .join(_offered_counts(missing, offers), [*REPLICA_KEY, "peer"], "left")
        .fillna(0, "offered_count")
    )
    with_criteria = _with_criteria(candidates, stores=stores, links=links, contacts=contacts, clock=clock)
    active = contacts.select(*PEER_KEY, F.col("sent").isNotNull().alias("is_active"))
    listed_at = folder_properties.where(F.col("property").startswith(REPLICA_PREFIX)).select(
        *REPLICA_KEY, edit_refs.peer_of(F.col("property")).alias("peer"), F.col("stamp.at").alias("listed_at")
    )
    ranked = _with_ranks(with_criteria.join(active, list(PEER_KEY), "left").join(listed_at, [*REPLICA_KEY, "peer"], "left"))
    is_responder = (
        (F.col("responder_rule") == "all")
        | ((F.col("responder_rule") == "three") & (F.col("source_rank") <= MAX_RESPONDERS))
        | (
            (F.col("responder_rule") == "three_and_oldest")
            & ((F.col("exchange_2000_rank") <= MAX_RESPONDERS) | (F.col("age_rank") == 1))
        )
    )
    counts_as_request = (
        (F.col("responder_rule") == "three_and_oldest")
        & F.col("conditions")["same_site"]
        & (F.col("exchange_2000_rank") <= MAX_RESPONDERS)
    )
    return ranked.where(is_responder).select(*REPLICA_KEY, "peer", counts_as_request.alias("counts_as_request"), "now")


def _with_ranks(candidates: DataFrame) -> DataFrame:
    """Add three ranks: by source order, by the six steps of Exchange 2000 (R122-R127), and by replica age."""
    is_same_site, has_affinity = F.col("conditions")["same_site"], F.col("conditions")["affinity"]
    # `group` is the number of the Exchange 2000 step that selects the peer, and `key` orders the peers within a step.
    group = (
        F.when(is_same_site, 1).when(has_affinity & F.coalesce("is_active", F.lit(False)), 2).when(has_affinity, 4).otherwise(5)
    )
    key = (
        F.when(is_same_site, F.col("values")["longest_ago"])
        .when(has_affinity, F.col("values")["cost"])
        .otherwise(F.col("values")["delay"])
    )
    by_replica = Window.partitionBy(*REPLICA_KEY)
    return candidates.withColumns(
        {
            "source_rank": F.row_number().over(by_replica.orderBy(F.transform("source_keys", _sort_value), "peer")),
            "exchange_2000_rank": F.row_number().over(by_replica.orderBy(group, key, "peer")),
            "age_rank": F.row_number().over(by_replica.orderBy(F.col("listed_at").asc_nulls_first(), "peer")),
        }
    )


@rule("peer_contacts", drives=("delivered",))
def record_senders(contacts: DataFrame, *, delivered: DataFrame) -> DataFrame:
    """Return the updated `peer_contacts` rows of the peers from which a message arrives in this round.

    Any message makes its sender available again, even for the requests of the same round.

    Source: R98, R105; R123 for `sent`.
    """
    sent = F.when(F.col("type").isin(*CHANGE_MESSAGE_TYPES), F.col("now"))
    updates = (
        delivered.where(F.col("lost").isNull() | F.col("lost").isin(*TRANSFER_REFUSALS))
        .groupBy("org", F.col("recipient").alias("store"), F.col("store").alias("peer"))
        .agg(F.max("now").alias("new_heard"), F.max(sent).alias("new_sent"))
    )
    return updates.join(contacts, list(PEER_KEY), "left").select(
        *PEER_KEY,
        F.col("new_heard").alias("heard"),
        F.coalesce("new_sent", "sent").alias("sent"),
        "asked",
        F.lit(None).cast("timestamp").alias("silent"),
    )


@rule("peer_contacts", drives=("requested", "responders"))
def record_requests(contacts: DataFrame, *, requested: DataFrame, responders: DataFrame) -> DataFrame:
    """Return the updated `peer_contacts` rows of the peers that are sent a request in this round.

    A peer becomes unavailable when the retry is due, unless a message from it arrives first.

    Source: R105; R108, R122.
    """
    sources = requested.select(*PEER_KEY, F.col("now").alias("new_asked"), F.col("due").alias("new_silent"))
    status_requests = responders.where("counts_as_request").select(*PEER_KEY, F.col("now").alias("new_asked"))
    updates = (
        sources.unionByName(status_requests, allowMissingColumns=True)
        .groupBy(*PEER_KEY)
        .agg(F.max("new_asked").alias("new_asked"), F.min("new_silent").alias("new_silent"))
    )
    return updates.join(contacts, list(PEER_KEY), "left").select(
        *PEER_KEY,
        "heard",
        "sent",
        F.col("new_asked").alias("asked"),
        F.least("silent", "new_silent").alias("silent"),
    )


@rule("backfill")
def responder_events(responders: DataFrame, *, requested: DataFrame) -> DataFrame:
    """Return a `backfill` event for each status responder with `counts_as_request` set, to record its request time.

    A peer that is also sent a backfill request is left out, because that request records the time.

    Source: R126.
    """
    recorded = (
        responders.where("counts_as_request")
        .select(*PEER_KEY, "now")
        .distinct()
        .join(requested.select(*PEER_KEY), list(PEER_KEY), "left_anti")
    )
    values = {name: F.col(name) for name in ("org", "store")}
    values |= {"of": F.col("peer"), "at": F.col("now"), "step": F.lit(str(BackfillStep.NAMED))}
    return recorded.select(
        *(
            values.get(column.name, F.lit(None).cast(column.type)).alias(column.name)
            for column in INTERMEDIATE_SCHEMAS["backfill"].columns
        )
    )
