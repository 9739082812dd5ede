"""Backfill: detecting gaps, timing the requests for them, and responding to the requests of peers (R85-R96)."""

from __future__ import annotations

from collections.abc import Mapping

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import LIVE, BackfillStep, Entry, Flag, Listing, ReplicaStatus
from pfspark.model.keys import REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY
from pfspark.rules.suspension import is_suspended_content
from pfspark.rules.timeouts import TIMEOUTS, timeout
from pfspark.spark.graph.dag import rule

TIMING_COLUMNS = ("heard", "attempt", "asked")


@rule("coverage")
def coverage(held: DataFrame, carried: DataFrame, reported: DataFrame, backfill_array: DataFrame) -> DataFrame:
    """Split each replica's change numbers into disjoint ranges, and record which inputs cover each range.

    The inputs are the ranges that are `held` (counted in `applied`), `carried` by this round's messages (`arriving`), `reported`
    by peers (see `state.report_layer`) and in the backfill array (`in_array`). See `cnset.coverage`.
    """
    applied = held.select(*REPLICA_RANGE_KEY, F.lit(1).alias("applied"))
    arriving = carried.select(*REPLICA_RANGE_KEY, F.lit(1).alias("arriving"))
    return cnset.coverage(REPLICA_ORIGIN_KEY, applied, arriving, reported, array_layer(backfill_array))


@rule("ranges", probed=True)
def new_ranges(coverage: DataFrame) -> DataFrame:
    """Return the ranges that arrive in this round and were not held before."""
    return coverage.where("applied = 0 and arriving > 0").select(*REPLICA_RANGE_KEY)


def array_layer(backfill_array: DataFrame) -> DataFrame:
    """Convert the backfill array to an input of `cnset.coverage`, with times as integer microseconds.

    The ranges of the array never overlap, so summing leaves the times unchanged.
    """
    return backfill_array.select(
        *REPLICA_RANGE_KEY,
        F.lit(1).alias("in_array"),
        F.unix_micros("heard").alias("heard"),
        F.col("attempt"),
        F.coalesce(F.unix_micros("asked"), F.lit(0)).alias("asked"),
    )


def _with_timestamps(ranges: DataFrame) -> DataFrame:
    """Convert the detection time (`heard`) and request time (`asked`) from microseconds back to timestamps."""
    return ranges.withColumns(
        {
            "heard": F.timestamp_micros("heard"),
            "asked": F.when(F.col("attempt") > 0, F.timestamp_micros("asked")),
        }
    )


@rule(like="coverage", probed=True)
def absent(coverage: DataFrame) -> DataFrame:
    """Return the ranges that a replica neither holds nor receives in this round (R85)."""
    return coverage.where("applied = 0 and arriving = 0")


@rule("ranges")
def empty_ranges(coverage: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the absent ranges to apply as empty: a peer reports them as empty, and no peer has their content.

    Replicas in status delete now are excluded, because they no longer track gaps.
    """
    empty = coverage.where("applied = 0 and arriving = 0 and empty_count > 0 and source_count <= 0")
    return empty.join(_live_keys(replicas), list(REPLICA_KEY), "left_semi").select(*REPLICA_RANGE_KEY)


def _live_keys(replicas: DataFrame) -> DataFrame:
    """Return the keys of the replicas that track gaps: the active and delete-pending ones."""
    return replicas.where(F.col("standing").isin(*LIVE)).select(*REPLICA_KEY)


@rule(like="coverage", probed=True)
def missing(coverage: DataFrame) -> DataFrame:
    """Return the absent ranges that are in the backfill array or that a peer reports.

    A range that a peer reports as empty is missing only while another peer has content for it.
    """
    is_empty = (F.col("empty_count") > 0) & (F.col("source_count") <= 0)
    return coverage.where("applied = 0 and arriving = 0 and (in_array > 0 or source_count > 0)").where(~is_empty)


@rule("gaps")
def record_gaps(missing: DataFrame, *, replicas: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the current backfill array: the ranges that each replica knows of but does not hold.

    `source_count` counts the peers that have content for a range, `same_site_count` those of them in the same site, and
    `delete_pending_count` those that are delete pending. A gap that is already in the array keeps its `heard` time; a new gap
    gets the current time. A gap that no peer reports any longer stays in the array, as a lost gap, until one does. Replicas in
    status delete now or erased have no gaps.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> numbers = {**key, "origin": "PFS2", "cn_min": 4, "cn_max": 5}
    >>> missing = frame("coverage", {**numbers, "in_array": 0, "source_count": 1, "attempt": 0})
    >>> active = frame("replicas", {**key, "standing": "active"})
    >>> clock = frame("clock", {"org": "o", "now": "2026-01-05T12:00Z"})
    >>> gaps = record_gaps(missing, replicas=active, clock=clock)
    >>> gaps.select("origin", "cn_min", "cn_max", "heard", "attempt", "source_count").show()
    +------+------+------+-------------------+-------+------------+
    |origin|cn_min|cn_max|              heard|attempt|source_count|
    +------+------+------+-------------------+-------+------------+
    |  PFS2|     4|     5|2026-01-05 12:00:00|      0|           1|
    +------+------+------+-------------------+-------+------------+

    Source: R76, R85, R88-R90, R144 (Exchange 2007, "Backfill Requests and Backfill Messages").
    """
    gaps = missing.join(_live_keys(replicas), list(REPLICA_KEY), "left_semi")
    now = F.unix_micros("now")
    dated = gaps.join(clock.select("org", "now"), "org").withColumn(
        "heard", F.when(F.col("in_array") > 0, F.col("heard")).otherwise(now)
    )
    attributes = ("in_array", *TIMING_COLUMNS, "source_count", "same_site_count", "delete_pending_count")
    return _with_timestamps(cnset.join_up(dated, REPLICA_ORIGIN_KEY, attributes))


def wait_seconds(attempt: Column) -> Column:
    """Return the seconds to wait after request number `attempt`, or after detecting the gap if it is 0 (R91, R92).

    Reads the columns `same_site_count`, `delete_pending_count` and those in `TIMEOUTS`.
    """
    regular = timeout(attempt, is_same_site=F.col("same_site_count") > 0)
    held_by_delete_pending = (attempt == 0) & (F.col("delete_pending_count") > 0)
    return F.when(held_by_delete_pending, F.least(regular, F.col("delete_pending_timeout_s"))).otherwise(regular)


@rule("timed_gaps")
def with_due_time(gaps: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Return the gaps that a peer has content for, with `now` and the time at which each request is `due`.

    The local timeout applies if a replica in the same site reports the range; this is reevaluated in every round. A retry counts
    from the previous request. A gap that no peer reports has no source and is never due.

    >>> gap = {"org": "o", "source_count": 1, "delete_pending_count": 0, "attempt": 0, "heard": "2026-01-05T12:00Z"}
    >>> timeouts = {"backfill_local_s": [21600, 43200, 86400], "backfill_remote_s": [43200, 86400, 172800]}
    >>> gaps = frame("gaps", {**gap, "same_site_count": 1}, {**gap, "same_site_count": 0})
    >>> with_due_time(gaps, clock=frame("clock", {"org": "o", **timeouts})).select("same_site_count", "attempt", "due").show()
    +---------------+-------+-------------------+
    |same_site_count|attempt|                due|
    +---------------+-------+-------------------+
    |              1|      0|2026-01-05 18:00:00|
    |              0|      0|2026-01-06 00:00:00|
    +---------------+-------+-------------------+

    Source: R91-R93.
    """
    since = F.coalesce("asked", "heard")
    with_policy = gaps.where("source_count > 0").join(clock.select("org", "now", "suspended", *TIMEOUTS), "org")
    return with_policy.withColumn("due", F.timestamp_add("SECOND", wait_seconds(F.col("attempt")), since)).drop(*TIMEOUTS)


@rule("timed_gaps")
def due_now(gaps: DataFrame) -> DataFrame:
    """Return the gaps whose timeout has expired (R94), unless they are suspended."""
    return gaps.where((F.col("due") <= F.col("now")) & ~is_suspended())


@rule("keys", adds="peer string", needs=("gaps", "inquiries", "current"))
def answering_peers(
    gaps: DataFrame, *, inquiries: DataFrame, current: DataFrame, replicas: DataFrame, clock: DataFrame
) -> DataFrame:
    """Return the peers that a replica with `gaps` asks at once, because they answer its status request in this round.

    A timeout waits for changes that may be in flight. Those that a new or restored replica lacks were sent before it existed, so
    under `catch_up = at_once` it does not wait. It asks only a peer that answers: another one may be known from relayed status
    alone, and be unreachable.

    `inquiries` are the open status requests before this round, and `current` the messages that it has accepted.
    """
    active = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*REPLICA_KEY)
    return (
        inquiries.select(*REPLICA_KEY, "peer")
        .join(clock.where("catch_up = 'at_once'").select("org"), "org", "left_semi")
        .join(_senders(current), [*REPLICA_KEY, "peer"], "left_semi")
        .join(active, list(REPLICA_KEY), "left_semi")
        .join(gaps.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    )


@rule("keys", adds="peer string", needs=("gaps", "current"))
def read_peers(gaps: DataFrame, *, current: DataFrame) -> DataFrame:
    """Return the peers that a replica with `gaps` asks at once, because their status was read when a host was unreachable.

    The changes that this host has sent are no longer on their way.
    """
    read = current.where(F.array_contains("flags", str(Flag.READ)))
    return _senders(read).join(gaps.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")


def _senders(messages: DataFrame) -> DataFrame:
    return messages.select("org", F.col("recipient").alias("store"), "folder", F.col("store").alias("peer"))


@rule("timed_gaps", drives=("answering", "read"))
def due_early(gaps: DataFrame, *, answering: DataFrame, read: DataFrame) -> DataFrame:
    """Return the gaps that are requested before they are due, at the replicas that have `answering_peers` or `read_peers`.

    After an answer, these are the gaps that wait for their first request. In an outage, the others are included, because their
    request may have gone to the unreachable host.
    """
    replicas = (
        answering.select(*REPLICA_KEY, F.lit(False).alias("is_outage"))
        .unionByName(read.select(*REPLICA_KEY, F.lit(True).alias("is_outage")))
        .groupBy(*REPLICA_KEY)
        .agg(F.max("is_outage").alias("is_outage"))
    )
    return gaps.join(replicas, list(REPLICA_KEY)).where("due > now and (attempt = 0 or is_outage)").drop("is_outage")


@rule(drives=("peers",), amends="source_ranges")
def preferring(source_ranges: DataFrame, *, peers: DataFrame) -> DataFrame:
    """Leave each range that some `peers` can supply to them, because a better-ranked source may be unreachable."""
    by_peer = [*REPLICA_KEY, "peer"]
    preferred, others = (source_ranges.join(peers, by_peer, how) for how in ("left_semi", "left_anti"))
    reported, empty = (preferred.where(F.col("entry") == each) for each in (Entry.REPORTED, Entry.EMPTY))
    offered = cnset.subtract(reported, empty, (*REPLICA_ORIGIN_KEY, "peer")).drop("peer")
    # Subtraction also merges adjacent ranges, so it is limited to the replicas that have such peers.
    yielding, unaffected = (others.join(peers, list(REPLICA_KEY), how) for how in ("left_semi", "left_anti"))
    keys = [name for name in source_ranges.columns if name not in ("cn_min", "cn_max")]
    taken = yielding.select(*keys).distinct().join(offered, list(REPLICA_ORIGIN_KEY))
    return preferred.unionByName(unaffected).unionByName(cnset.subtract(yielding, taken, keys)).select(*source_ranges.columns)


@rule("source_ranges", needs=("source_ranges", "peers"), inline=True)
def reported_by(source_ranges: DataFrame, *, peers: DataFrame) -> DataFrame:
    """Return the ranges that some `peers` of each replica have reported."""
    return source_ranges.join(peers, [*REPLICA_KEY, "peer"], "left_semi").select(*source_ranges.columns)


def is_suspended() -> Column:
    """Return whether suspension blocks the request for a gap. Delete-pending peers can still be asked."""
    return is_suspended_content() & (F.col("delete_pending_count") == 0)


@rule("assigned_gaps", inline=True)
def unless_suspended(requested: DataFrame, *, lists: DataFrame, clock: DataFrame) -> DataFrame:
    """Drop the content requests of suspended organizations, except those to delete-pending replicas."""
    delete_pending = lists.where(F.col("listing") == Listing.REMOVED).select(
        *REPLICA_KEY, "peer", F.lit(True).alias("is_delete_pending")
    )
    joined = requested.join(delete_pending, [*REPLICA_KEY, "peer"], "left").join(clock.select("org", "suspended"), "org")
    is_blocked = is_suspended_content() & F.col("is_delete_pending").isNull()
    return joined.where(~is_blocked).drop("is_delete_pending", "suspended")


@rule("backfill_array", drives=("backfill_array", "requested"))
def record_requests(backfill_array: DataFrame, *, requested: DataFrame) -> DataFrame:
    """Return the backfill array with the attempt count and request time of each `requested` range updated."""
    affected = backfill_array.join(requested.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    request_layer = requested.select(*REPLICA_RANGE_KEY, F.lit(1).alias("is_requested"), F.unix_micros("now").alias("now"))
    updated = cnset.coverage(REPLICA_ORIGIN_KEY, array_layer(affected), request_layer).select(
        *REPLICA_RANGE_KEY,
        "heard",
        (F.col("attempt") + F.col("is_requested")).alias("attempt"),
        F.when(F.col("is_requested") > 0, F.col("now")).otherwise(F.col("asked")).alias("asked"),
    )
    unaffected = backfill_array.join(requested.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti")
    return unaffected.select(*REPLICA_RANGE_KEY, *TIMING_COLUMNS).unionByName(_with_timestamps(updated))


@rule("backfill_responses")
def respond(requests: DataFrame, *, applied: DataFrame, empty: DataFrame) -> DataFrame:
    """Return the requested ranges that the store can supply with content, merged per `requester` and origin.

    Empty ranges are left out; the status in every message reports them. Ranges that the store has not advertised yet are
    included, because the requester learned of them before the store was restored.

    >>> request = {"org": "o", "recipient": "PFS1", "folder": "PFS1:1", "store": "PFS3"}
    >>> requests = frame("delivered", {**request, "asks": [{"origin": "PFS2", "cn_min": 3, "cn_max": 9}]})
    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> held, empty = (frame("ranges", {**key, "origin": "PFS2", "cn_min": low, "cn_max": 7}) for low in (1, 6))
    >>> respond(requests, applied=held, empty=empty).select("store", "requester", "origin", "cn_min", "cn_max").show()
    +-----+---------+------+------+------+
    |store|requester|origin|cn_min|cn_max|
    +-----+---------+------+------+------+
    | PFS1|     PFS3|  PFS2|     3|     5|
    +-----+---------+------+------+------+

    Source: R67, R68, R96, R129: any store that is asked returns all requested changes that it has.
    """
    requested = requests.select(
        "org", F.col("recipient").alias("store"), "folder", F.col("store").alias("requester"), F.inline("asks")
    )
    requesters = requested.select(*REPLICA_ORIGIN_KEY, "requester").distinct()
    keys = (*REPLICA_KEY, "requester", "origin")
    held = cnset.subtract(
        applied.join(requesters, list(REPLICA_ORIGIN_KEY)), empty.join(requesters, list(REPLICA_ORIGIN_KEY)), keys
    )
    return cnset.intersect(requested, held, keys)


@rule("backfill", drives=("gaps", "requested"))
def events(gaps: DataFrame, *, requested: DataFrame, clock: DataFrame) -> DataFrame:
    """Return rows of `backfill`: a `heard` event per new gap, and an `asked` event with its retry time per request."""
    detected = gaps.where("in_array = 0").join(clock.select("org", "now"), "org")
    never = F.lit(None).cast("timestamp")
    on_detection = {"of": F.lit(None).cast("string"), "attempt": F.lit(0).cast("bigint"), "since": never, "due": never}
    on_request = {"of": F.col("peer"), "attempt": F.col("attempt") + 1, "since": F.col("asked"), "due": F.col("due")}
    return _events(detected, BackfillStep.HEARD, on_detection).unionByName(_events(requested, BackfillStep.ASKED, on_request))


def _events(ranges: DataFrame, step: BackfillStep, values: Mapping[str, Column]) -> DataFrame:
    """Return one `backfill` event of type `step` per range, with the given column values."""
    columns = {"step": F.lit(str(step)), **values, "at": F.col("now")}
    return ranges.select(*REPLICA_RANGE_KEY, *(each.alias(name) for name, each in columns.items()))


@rule("unserved")
def unserved(requests: DataFrame, *, responses: DataFrame, status_replies: DataFrame) -> DataFrame:
    """Return the backfill requesters (`peer`) that would otherwise get no reply. They are sent a status message."""
    key = [*REPLICA_KEY, "peer"]
    requesters = requests.select("org", F.col("recipient").alias("store"), "folder", F.col("store").alias("peer")).distinct()
    served = responses.select(*REPLICA_KEY, F.col("requester").alias("peer")).unionByName(status_replies.select(*key))
    return requesters.join(served, key, "left_anti")


@rule("keys_due", drives=("gaps", "requested"), inline=True)
def next_due(gaps: DataFrame, *, requested: DataFrame) -> DataFrame:
    """Return the time of each replica's next backfill request. A range that is requested now is due at its retry time.

    While content is suspended, a gap can be due without being requested; it stays due. The hierarchy is never suspended.
    """
    waiting = gaps.where((F.col("due") > F.col("now")) | is_suspended_content()).select(*REPLICA_KEY, "due")
    return waiting.unionByName(requested.select(*REPLICA_KEY, "due")).groupBy(*REPLICA_KEY).agg(F.min("due").alias("due"))


@rule("backfill_requests")
def with_retry_time(requested: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Set `due` of each requested range to its retry time, counted from now."""
    with_policy = requested.join(clock.select("org", *TIMEOUTS), "org")
    retry_time = F.timestamp_add("SECOND", wait_seconds(F.col("attempt") + 1), F.col("now"))
    return with_policy.withColumn("due", retry_time).drop(*TIMEOUTS)
