"""Rules that produce `evidence` rows for `why`.

A row supports one cause (see `causes.first_cause`), or any cause if its `cause` is null. Visible versions and held ranges come
from the rules that a round uses (`items`, `state`).
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, Cause, Entry, Outcome
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.keys import (
    ITEM_KEY,
    MESSAGE_KEY,
    OBJECT_KEY,
    ORIGIN_KEY,
    REPLICA_KEY,
    REPLICA_ORIGIN_KEY,
    REPLICA_RANGE_KEY,
    STORE_KEY,
)
from pfspark.query.state.gaps import requests_with_source
from pfspark.rules import items, state
from pfspark.spark.graph.dag import rule


def _evidence(rows: DataFrame, **values: Column) -> DataFrame:
    """Convert ranges to `evidence` rows with the given column `values`. The other columns are null."""
    columns = [each for each in INTERMEDIATE_SCHEMAS["evidence"].columns if each.name not in REPLICA_RANGE_KEY]
    cells = [values.get(each.name, F.lit(None)).cast(each.type).alias(each.name) for each in columns]
    return rows.select(*REPLICA_RANGE_KEY, *cells)


def own_entries(state: DataFrame) -> DataFrame:
    """Return the rows of `state` that record what a store's own replica has applied, with or without content."""
    return state.where((cnset.store_of("about") == F.col("store")) & F.col("entry").isin(Entry.APPLIED, Entry.EMPTY))


@rule("ranges", adds="entry string, at timestamp")
def application_log(state: DataFrame) -> DataFrame:
    """Return when each store applied each range."""
    return own_entries(state).select(*REPLICA_RANGE_KEY, "entry", "at")


@rule("evidence", inline=True)
def applied_times(state_log: DataFrame) -> DataFrame:
    """Return when each store applied each range, with or without content."""
    cause = F.when(F.col("entry") == Entry.APPLIED, Cause.HERE).otherwise(Cause.EXPIRED)
    return _evidence(state_log, cause=cause, at=F.col("at"))


@rule("evidence", inline=True)
def assignment_times(ranges: DataFrame, *, state_log: DataFrame, changes: DataFrame) -> DataFrame:
    """Return when the origin assigned each change number, for every store in `ranges`. The rows apply to any cause.

    The time comes from the origin's state history (`state_log`), or from `changes` if the origin lost the number in a restore.
    """
    columns = ("cn_min", "cn_max", "at")
    own = state_log.where((cnset.store_of("origin") == F.col("store")) & (F.col("entry") == Entry.APPLIED)).select(
        *ORIGIN_KEY, *columns
    )
    rolled_back = cnset.without(changes.select(*ORIGIN_KEY, "cn", "at"), own, ORIGIN_KEY).select(
        *ORIGIN_KEY, *cnset.alone(), "at"
    )
    keys = ranges.select(*REPLICA_ORIGIN_KEY).distinct()
    return _evidence(own.unionByName(rolled_back).join(keys, list(ORIGIN_KEY)), at=F.col("at"))


@rule(like="changes", needs=("changes", "requested_changes"))
def item_changes(changes: DataFrame, *, requested_changes: DataFrame) -> DataFrame:
    """Return the full change history of each item that has a change in `requested_changes`."""
    return changes.join(requested_changes.select(*OBJECT_KEY).distinct(), list(OBJECT_KEY), "left_semi")


@rule("versions_held", drives=("ranges",), needs=("applied",))
def held_versions(ranges: DataFrame, *, changes: DataFrame, applied: DataFrame, empty: DataFrame) -> DataFrame:
    """Return the versions in `changes` (see `item_changes`) that the stores in `ranges` hold."""
    stores = ranges.select(*REPLICA_KEY).distinct()
    contents = state.contents(applied.join(stores, list(REPLICA_KEY), "left_semi"), empty=empty)
    return items.held_versions(changes.where(F.col("folder") != HIERARCHY), applied=contents)


@rule("evidence")
def hidden_versions(versions: DataFrame, *, winners: DataFrame, state_log: DataFrame) -> DataFrame:
    """Return the held versions that clients cannot see, and since when.

    `version` is the version that superseded, beat or deleted each one. Among several derived versions, the visible one is
    preferred, then the earliest.
    """
    number = F.struct("origin", "cn")
    visible = winners.select(*ITEM_KEY, "deleted", number.alias("winner"), "losers")
    hidden = (
        versions.join(visible, list(ITEM_KEY))
        .where(F.col("deleted") | (number != F.col("winner")))
        .select(*ITEM_KEY, "origin", "cn", "dominated", "deleted", "winner", "losers")
    )
    derived = versions.select(*ITEM_KEY, "made_at", number.alias("successor"), F.inline("predecessors")).withColumnRenamed(
        "cn", "predecessor_cn"
    )
    order = F.struct(F.col("successor") != F.col("winner"), "made_at", cnset.order_of("successor.origin"), "successor")
    successors = (
        hidden.join(derived, [*ITEM_KEY, "origin"])
        .where("cn <= predecessor_cn")
        .groupBy(*REPLICA_KEY, "origin", "cn")
        .agg(F.min_by("successor", order).alias("successor"))
    )
    is_loser = F.array_contains("losers", cnset.number_of("origin", "cn"))
    cause = F.when(F.col("deleted"), Cause.DELETED).when(is_loser, Cause.LOSER).otherwise(Cause.SUPERSEDED)
    replacement = F.when(F.col("dominated") & ~F.col("deleted"), F.col("successor")).otherwise(F.col("winner"))
    classified = hidden.join(successors, [*REPLICA_KEY, "origin", "cn"], "left").select(
        *REPLICA_KEY, number.alias("number"), replacement.alias("replacement"), cause.alias("cause")
    )
    # A version is hidden from the time at which the store holds both it and its replacement.
    hidden_and_replacement = classified.select(*REPLICA_KEY, "number", F.inline(F.array("number", "replacement")))
    arrived = cnset.within(
        hidden_and_replacement,
        state_log.where(F.col("entry") == Entry.APPLIED).select(*REPLICA_RANGE_KEY, "at"),
        REPLICA_ORIGIN_KEY,
    )
    hidden_since = (
        arrived.groupBy(*REPLICA_KEY, "number", "origin", "cn").agg(F.min("at").alias("at"))
        .groupBy(*REPLICA_KEY, "number").agg(F.max("at").alias("at"))
    )  # fmt: skip
    dated = classified.join(hidden_since, [*REPLICA_KEY, "number"], "left")
    ranges = dated.select(*REPLICA_KEY, "number.origin", *cnset.alone("number.cn"), "cause", "at", "replacement")
    version = cnset.number_of("replacement.origin", "replacement.cn")
    return _evidence(ranges, cause=F.col("cause"), at=F.col("at"), version=version)


@rule("evidence", inline=True)
def in_flight_changes(in_flight: DataFrame) -> DataFrame:
    """Return the ranges that in-flight messages carry, by recipient. Messages that will be lost are ignored."""
    return _in_flight_evidence(in_flight, F.inline("carries"), Cause.ON_ITS_WAY)


@rule("evidence", inline=True)
def in_flight_status(in_flight: DataFrame, *, messages: DataFrame) -> DataFrame:
    """Return the ranges that the status in in-flight messages advertises to each recipient (R85)."""
    reported = F.filter("status", lambda each: each["entry"] == Entry.REPORTED)
    ranges = F.transform(reported, lambda each: F.struct(each["origin"], each["cn_min"], each["cn_max"]))
    # The ranges count regardless of which replica holds them.
    advertised = messages.select(*MESSAGE_KEY, F.array_distinct(ranges).alias("advertised_ranges"))
    advertised_ranges = F.inline("advertised_ranges").alias("origin", "cn_min", "cn_max")
    return _in_flight_evidence(in_flight.join(advertised, list(MESSAGE_KEY)), advertised_ranges, Cause.NOT_HEARD, rank=F.lit(0))


def _in_flight_evidence(in_flight: DataFrame, ranges: Column, cause: Cause, **values: Column) -> DataFrame:
    columns = ("due", "type", "message_id", "at")
    rows = in_flight.where("lost is null").select(
        "org", F.col("recipient").alias("store"), "folder", F.col("store").alias("other_store"), *columns, ranges
    )
    return _evidence(rows, cause=F.lit(str(cause)), **{name: F.col(name) for name in ("other_store", *columns)}, **values)


@rule("evidence", inline=True)
def scheduled_status(advertised: DataFrame, *, deliveries: DataFrame) -> DataFrame:
    """Return the ranges that scheduled messages will advertise to each recipient. Those with a known time sort first."""
    recipients = deliveries.select(*REPLICA_KEY, "peer", "due", "type")
    rows = advertised.join(recipients, list(REPLICA_KEY)).withColumnsRenamed({"store": "other_store", "peer": "store"})
    is_time_unknown = F.col("due").isNull().cast("int")
    return _evidence(
        rows,
        cause=F.lit(str(Cause.NOT_HEARD)),
        rank=is_time_unknown,
        due=F.col("due"),
        other_store=F.col("other_store"),
        type=F.col("type"),
    )


@rule("evidence")
def past_requests(backfill_events: DataFrame) -> DataFrame:
    """Return the sources of past backfill requests, the latest first."""
    requests, latest_first = requests_with_source(backfill_events), -F.unix_micros("at")
    return _evidence(requests, cause=F.lit(str(Cause.ASKED)), rank=latest_first, other_store=F.col("of"), at=F.col("at"))


@rule("evidence", inline=True)
def next_sources(chosen: DataFrame) -> DataFrame:
    """Return the source of each range's next backfill request. The rows apply to any cause."""
    return _evidence(chosen, other_store=F.col("peer"))


@rule("evidence", inline=True)
def reported_holders(reported: DataFrame, *, contacts: DataFrame) -> DataFrame:
    """Return the peers reported to hold each range, with the time of their last message (`heard`), the latest first."""
    last_contacts = contacts.select(*STORE_KEY, F.col("peer").alias("other_store"), "heard")
    holders = reported.where(F.col("entry") == Entry.REPORTED).withColumn("other_store", cnset.store_of("about"))
    rows = holders.join(last_contacts, [*STORE_KEY, "other_store"], "left")
    latest_first = -F.unix_micros("heard")
    return _evidence(
        rows, cause=F.lit(str(Cause.NOBODY_HAS_IT)), rank=latest_first, other_store=F.col("other_store"), at=F.col("heard")
    )


@rule("evidence", needs=("receipts", "messages"))
def refused_ranges(receipts: DataFrame, messages: DataFrame) -> DataFrame:
    """Return the ranges that refused messages carried, the earliest first."""
    refused = receipts.where(F.col("outcome") == Outcome.REFUSED).select(*REPLICA_KEY, "message_id", "reason", "at")
    carried = messages.select(*MESSAGE_KEY, F.col("store").alias("other_store"), F.inline("carries"))
    refusals = refused.join(carried, list(MESSAGE_KEY))
    values = {name: F.col(name) for name in ("other_store", "reason", "message_id", "at")}
    return _evidence(refusals, cause=F.lit(str(Cause.REFUSED_HERE)), rank=F.unix_micros("at"), **values)
