"""The send cycle: which changes are sent, and when (R43-R48)."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.config.schedules import THURSDAY, WEEK
from pfspark.model.constants import (
    BIGINT_LIMIT,
    HIERARCHY,
    LIVE,
    MAX_DURATION_S,
    PRIORITIES,
    REVISION_ACTIONS,
    SCHEDULE_PATTERN,
    Action,
    Listing,
    ReplicaStatus,
    TaskKind,
)
from pfspark.model.keys import CHANGE_KEY, OBJECT_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.rules.cycles import round_up_to_cycle
from pfspark.rules.suspension import is_suspended_content
from pfspark.spark.graph.dag import Pushdown, rule

LIMITS = ("schedule", "size_limit", "priority")
"""The folder properties that govern its replication messages."""


@rule("ranges")
def pending(held: DataFrame, *, sent: DataFrame, returned: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the ranges that a store originated, in any incarnation, and has yet to send.

    Ranges that came back from a peer (`returned`) count as `sent`. The result is canonical. Replicas in status delete now send
    nothing.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> held, sent = (frame("ranges", {**key, "origin": "PFS1", "cn_min": 1, "cn_max": last}) for last in (8, 6))
    >>> active = frame("replicas", {**key, "life": 1, "standing": "active"})
    >>> pending(held, sent=sent, returned=frame("ranges"), replicas=active).select("origin", "cn_min", "cn_max").show()
    +------+------+------+
    |origin|cn_min|cn_max|
    +------+------+------+
    |  PFS1|     7|     8|
    +------+------+------+

    Source: R46, R80: all numbers after "last sent".
    """
    senders = replicas.where(F.col("standing").isin(*LIVE)).select(*REPLICA_KEY)
    own = held.where(cnset.store_of("origin") == F.col("store")).join(senders, list(REPLICA_KEY), "left_semi")
    return cnset.subtract(own, sent.unionByName(returned), REPLICA_ORIGIN_KEY)


@rule("send_times")
def send_times(
    pending: DataFrame,
    *,
    agenda: DataFrame,
    replicas: DataFrame,
    stores: DataFrame,
    limits: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Return when each replica's pending changes are sent: `since`, `due` (null for never) and `send_now` (true for now).

    A store with interval I has a cycle at the organization's start + k × I. Changes are sent in the first cycle at or after their
    ingestion in which the schedule is open: the folder's schedule, else the store's. If no cycle falls in the open period, the
    first one after it is used, so that changes do not wait forever. The hierarchy ignores schedules, including Never. A
    delete-pending replica ignores both schedules and suspension.

    In a `flush`, changes are due at once if the schedule is open. Content waits for the next round while its organization sends
    hierarchy changes, which may add recipients.

    >>> key = {"org": "o", "store": "PFS1", "folder": "PFS1:1"}
    >>> ranges = frame("ranges", {**key, "origin": "PFS1", "cn_min": 7, "cn_max": 8})
    >>> views = {name: frame(name) for name in ("agenda", "replicas", "limits")}
    >>> stores = frame("stores", {"org": "o", "store": "PFS1", "interval_s": 900})
    >>> clock = frame("clock", {"org": "o", "now": "2026-01-05T12:05Z", "start": "2026-01-05T00:00Z", "suspended": False})
    >>> send_times(ranges, stores=stores, clock=clock, **views).select("since", "due", "send_now").show()
    +-------------------+-------------------+--------+
    |              since|                due|send_now|
    +-------------------+-------------------+--------+
    |2026-01-05 12:05:00|2026-01-05 12:15:00|   false|
    +-------------------+-------------------+--------+

    Source: R4, R43.
    """
    send_tasks = agenda.where(F.col("why") == TaskKind.SEND).select(*REPLICA_KEY, "since")
    joined = (
        pending.select(*REPLICA_KEY)
        .distinct()
        .join(send_tasks, list(REPLICA_KEY), "left")
        .join(replicas.select(*REPLICA_KEY, "standing"), list(REPLICA_KEY), "left")
        .join(stores.select(*STORE_KEY, "interval_s", F.col("schedule").alias("store_schedule")), list(STORE_KEY))
        .join(limits.select(*REPLICA_KEY, F.col("schedule").alias("folder_schedule")), list(REPLICA_KEY), "left")
        .join(clock.select("org", "now", "start", "suspended", "flush", F.col("interval_s").alias("policy_interval_s")), "org")
    )
    is_delete_pending = F.col("standing") == ReplicaStatus.DELETE_PENDING
    is_hierarchy = F.col("folder") == HIERARCHY
    configured = F.coalesce("folder_schedule", F.when(F.col("store_schedule").rlike(SCHEDULE_PATTERN), F.col("store_schedule")))
    schedule = F.when(is_delete_pending | is_hierarchy, F.lit(None)).otherwise(configured)
    pending_since = F.coalesce("since", "now")
    interval = F.when(F.col("interval_s").between(1, MAX_DURATION_S), F.col("interval_s"))
    cycle = _next_cycle(pending_since, F.col("start"), F.coalesce(interval, "policy_interval_s"), schedule)
    timed = joined.withColumns({"since": pending_since, "due": cycle})
    is_suspended = is_suspended_content() & ~is_delete_pending
    is_open = schedule.isNull() | F.exists(_slots(schedule), lambda slot: _is_open(slot, F.unix_micros("now")))
    is_flushed = F.col("flush") & is_open & ~is_suspended
    waits_for_hierarchy = ~is_hierarchy & F.bool_or(is_hierarchy).over(Window.partitionBy("org"))
    send_now = (~is_suspended & (F.col("due") <= F.col("now"))) | (is_flushed & ~waits_for_hierarchy)
    due = F.when(is_flushed, F.least("due", "now")).otherwise(F.col("due"))
    return timed.select(*REPLICA_KEY, "since", due.alias("due"), F.coalesce(send_now, F.lit(False)).alias("send_now"))


def _slots(schedule: Column) -> Column:
    return F.filter(F.split(schedule, ","), lambda slot: slot != "")


def _bounds(slot: Column) -> tuple[Column, ...]:
    return tuple(F.element_at(F.split(slot, "-"), part).cast("bigint") for part in (1, 2))


def _minute_of_week(micros: Column) -> Column:
    return F.pmod(F.floor(micros / 60_000_000).cast("bigint") + THURSDAY, F.lit(WEEK))


def _is_open(slot: Column, micros: Column) -> Column:
    opens, closes = _bounds(slot)
    return (opens <= _minute_of_week(micros)) & (_minute_of_week(micros) < closes)


def _next_cycle(since: Column, start: Column, interval_s: Column, schedule: Column) -> Column:
    """Return the first cycle at or after `since` in which the schedule is open.

    The schedule has the form `opens-closes,...`, in minutes of the week. If the next opening of every slot contains no cycle, the
    first cycle after the earliest opening is used.
    """
    first_cycle = round_up_to_cycle(F.unix_micros(since), start, interval_s)

    def cycle_for_slot(slot: Column) -> Column:
        (opens, closes), is_open = _bounds(slot), _is_open(slot, first_cycle)
        wait_minutes = F.pmod(opens - _minute_of_week(first_cycle), F.lit(WEEK))
        opens_at = F.floor(first_cycle / 60_000_000).cast("bigint") * 60_000_000 + wait_minutes * 60_000_000
        cycle = F.when(is_open, first_cycle).otherwise(round_up_to_cycle(opens_at, start, interval_s))
        misses_slot = ~is_open & (cycle >= opens_at + (closes - opens) * 60_000_000)
        return F.struct(misses_slot.alias("misses_slot"), cycle.alias("cycle"))

    # False sorts first, so the minimum is the earliest cycle within a slot, or else the earliest that misses its slot.
    scheduled = F.array_min(F.transform(_slots(schedule), cycle_for_slot))["cycle"]
    return F.timestamp_micros(F.when(schedule.isNull(), first_cycle).otherwise(scheduled))


@rule("limits")
def limits(properties: DataFrame) -> DataFrame:
    """Pivot the tree properties in `LIMITS` to one row per store and folder.

    A malformed value counts as unset, so that a bad value that is already in the tree cannot block replication.
    """

    def value(name: str) -> Column:
        return F.max(F.when(F.col("property") == name, F.col("value")))

    configured = properties.groupBy(*REPLICA_KEY).agg(
        value("schedule").alias("schedule"),
        value("size_limit").try_cast("bigint").alias("size_limit"),
        value("priority").alias("priority"),
    )
    checks = {
        "schedule": F.col("schedule").rlike(SCHEDULE_PATTERN),
        "size_limit": F.col("size_limit").between(0, BIGINT_LIMIT - 1),
        "priority": F.col("priority").isin(*PRIORITIES),
    }
    return configured.select(*REPLICA_KEY, *(F.when(is_valid, F.col(name)).alias(name) for name, is_valid in checks.items()))


@rule(like="changes", probed=True)
def with_predecessors(changes: DataFrame) -> DataFrame:
    """Return the changes that have predecessors."""
    return changes.where(F.col("action").isin(*REVISION_ACTIONS))


_OF_ITEMS = Pushdown("changes", "items", OBJECT_KEY, {"action": lambda _row: [*map(str, REVISION_ACTIONS)]})


@rule(like="changes", needs=("changes", "items"), pushdown=_OF_ITEMS)
def revisions(changes: DataFrame, *, items: DataFrame) -> DataFrame:
    """Return the modifications and deletions of the given `items` (org, folder, object)."""
    return with_predecessors(changes).join(items.select(*OBJECT_KEY), list(OBJECT_KEY), "left_semi")


@rule("superseded", needs=("revisions", "ranges"))
def superseded(revisions: DataFrame, *, ranges: DataFrame, changes: DataFrame, contents: DataFrame) -> DataFrame:
    """Return the changes in `ranges` that are superseded: the sender holds a later version of the item, with content.

    The later version must derive from the change. One that is empty at the sender does not count, because the sender's readers
    and recipients see the earlier version.
    """
    later = revisions.select(*OBJECT_KEY, F.col("origin").alias("later_origin"), F.col("cn").alias("later_cn"), "predecessors")
    revised = changes.select(*OBJECT_KEY, "origin", "cn").join(later.select(*OBJECT_KEY), list(OBJECT_KEY), "left_semi")
    candidates = (
        cnset.within(revised, ranges, ORIGIN_KEY)
        .select(*REPLICA_ORIGIN_KEY, "cn", "object")
        .distinct()
        .join(later, list(OBJECT_KEY))
    )
    is_predecessor = F.exists(
        "predecessors", lambda predecessor: (predecessor["origin"] == F.col("origin")) & (predecessor["cn"] >= F.col("cn"))
    )
    held = contents.select(
        *REPLICA_KEY, F.col("origin").alias("later_origin"), F.col("cn_min").alias("_low"), F.col("cn_max").alias("_high")
    )
    confirmed = (
        candidates.where(is_predecessor).join(held, [*REPLICA_KEY, "later_origin"]).where("later_cn between _low and _high")
    )
    return confirmed.select(*REPLICA_ORIGIN_KEY, "cn").distinct()


@rule("updates", inline=True)
def updates(ranges: DataFrame, *, changes: DataFrame, superseded: DataFrame, empty: DataFrame) -> DataFrame:
    """Return one row per change in `ranges`, with the size of the body that is sent with it in `bytes`.

    A deletion has no body. A `superseded` version is sent without its body, which preserves the item's lineage. A change
    that expired at the sender (`empty`) has no row.

    Source: R26-R29, R46.
    """
    selected = cnset.within(changes.select(*CHANGE_KEY, "action", "size"), ranges, ORIGIN_KEY)
    rows = cnset.without(selected, empty, REPLICA_ORIGIN_KEY)
    has_no_body = (F.col("action") == Action.DELETE) | F.coalesce("superseded", F.lit(False))
    joined = rows.join(superseded.withColumn("superseded", F.lit(True)), [*REPLICA_ORIGIN_KEY, "cn"], "left")
    return joined.select(
        *REPLICA_KEY, "requester", "origin", "cn", F.when(has_no_body, 0).otherwise(F.col("size")).alias("bytes")
    )


@rule("ranges", filters=True)
def returned_ranges(gained: DataFrame) -> DataFrame:
    """Return the store's own change numbers that come back after a restore, in a message or as empty ranges.

    Peers already have them, so they count as sent.
    """
    return gained.where(cnset.store_of("origin") == F.col("store"))


@rule("ranges", needs=("pending", "deferred"))
def still_unadvertised(pending: DataFrame, *, deferred: DataFrame, replicas: DataFrame) -> DataFrame:
    """Return the pending ranges that are not sent in this round and therefore not advertised.

    A delete-pending replica advertises everything it holds.
    """
    return unadvertised(pending, replicas=replicas).join(deferred.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")


@rule("ranges", inline=True)
def unadvertised(pending: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the `pending` ranges that were not advertised before this cycle.

    Delete-pending replicas have none, because they advertise everything they hold.
    """
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING).select(*REPLICA_KEY)
    return pending.join(delete_pending, list(REPLICA_KEY), "left_anti")


@rule("recipients", inline=True)
def recipients(lists: DataFrame) -> DataFrame:
    """Return the recipients of a store's changes: the other listed replicas in its view (R44, R58, R147)."""
    return lists.where((F.col("peer") != F.col("store")) & (F.col("listing") == Listing.LISTED)).select(*REPLICA_KEY, "peer")
