"""Trace change numbers hop by hop: assigned, sent, arrived or lost, detected, requested, answered and applied.

The trace reads only committed rows, in one job for any number of ranges. Each event has the time of its round, so `at` identifies
the round. Compaction (`maintenance/compaction.py`) keeps messages, but merges `state` rows and drops `backfill` events. A merged
range has the time of its latest row.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import reduce

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import BackfillStep, Entry, Flag, Hop, MessageType, Outcome, TaskKind
from pfspark.model.keys import FOLDER_KEY, MESSAGE_KEY, OBJECT_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.query.explain.evidence import own_entries
from pfspark.query.state.gaps import requests_with_source
from pfspark.rules import transfer
from pfspark.spark.graph.dag import rule

SOURCE_TABLES = ("changes", "messages", "receipts", "backfill", "agenda", "state", "rounds")
"""The history tables that a trace reads."""
RANGE = (*ORIGIN_KEY, "cn_min", "cn_max")
HOP_COLUMNS = {
    **dict.fromkeys(ORIGIN_KEY, "string"), **dict.fromkeys(("cn_min", "cn_max"), "bigint"), "at": "timestamp", "store": "string",
    "what": "string", "peer": "string", "message_id": "string", "type": "string", "until": "timestamp", "attempt": "bigint",
    "reason": "string", "since": "timestamp", "due": "timestamp", "round": "bigint",
}  # fmt: skip
"""The columns of a hop, with their types."""
_HOPS = ", ".join(f"{name} {kind}" for name, kind in HOP_COLUMNS.items())
RESPONSE_TYPES = (MessageType.HIERARCHY_RESPONSE, MessageType.CONTENT_RESPONSE)


@rule(_HOPS, drives=("ranges",))
def trace_ranges(ranges: DataFrame, *tables: DataFrame) -> DataFrame:
    """Run `hops` as a rule. `tables` are in the order of `SOURCE_TABLES`."""
    return hops(ranges, dict(zip(SOURCE_TABLES, tables, strict=True)))


@rule(needs=("ranges", "remote"), amends="all_hops")
def at_host(
    all_hops: DataFrame, *, ranges: DataFrame, messages: DataFrame, state: DataFrame, rounds: DataFrame, remote: DataFrame
) -> DataFrame:
    """Adapt the hops of `trace_ranges` to a lake that does not run the `remote` stores: keep only the local hops.

    Pulled changes and messages are dated with the pull, so they do not show when a number was assigned or a message was sent.
    The same holds for a local store's own changes that come back after a rejoin. Instead, a `reported` hop shows when a local
    store learned that a remote one has the change. A message to a remote store has no known arrival time.
    """
    numbers, peers = cnset.canonical(ranges, ORIGIN_KEY), remote.select("org", F.col("store").alias("peer"), "host")
    local = transfer.local_only(all_hops, remote=remote)
    pulled = _message_ranges(numbers, messages.join(remote, list(STORE_KEY), "left_semi"), "at")
    assigned = cnset.subtract(local.where(F.col("what") == Hop.NUMBERED), pulled, [*ORIGIN_KEY, "at"])
    recorded = _without_restores(state, rounds.where("kind = 'restored'").select(F.col("round").alias("restored")))
    reports = recorded.where(F.col("entry") == Entry.REPORTED).withColumn("peer", cnset.store_of("about"))
    reported = _intersect(numbers, reports.join(peers, ["org", "peer"]), "at", "store", "peer")
    has_known_until = F.col("host").isNull() | F.col("attempt").isNotNull()  # with an attempt, `until` is the time of the retry
    other_hops = local.where(F.col("what") != Hop.NUMBERED).join(peers, ["org", "peer"], "left")
    return (
        _hop(other_hops.withColumn("until", F.when(has_known_until, F.col("until"))), F.col("what"))
        .unionByName(_hop(assigned, Hop.NUMBERED, store=cnset.store_of("origin")))
        .unionByName(_hop(cnset.canonical(reported, [*ORIGIN_KEY, "at", "store", "peer"]), Hop.REPORTED))
    )


def hops(ranges: DataFrame, tables: Mapping[str, DataFrame]) -> DataFrame:
    """Return one row of `HOP_COLUMNS` for each event of `ranges`. A message's other ranges are left out.

    - `what` is a `constants.Hop`, and `store` is where it happened.
    - `peer` is the recipient of a sent message, the sender of a received one, the store whose status revealed a gap, or the
      source of a request.
    - `until` is the arrival time of a message, or the retry time of a request.
    - `reason` is why a message was lost or refused, or the superseding version.
    - `since` and `due` are set for a send that waited: when the folder's changes began to wait, and the cycle they waited for.
    - `round` is set for sends and restores. A restore may have the same time as a replication round.
    """
    numbers = cnset.canonical(ranges, ORIGIN_KEY)
    restored = tables["rounds"].where("kind = 'restored'")
    restores = restored.select(F.col("round").alias("restored"), F.inline("restored"), "turns")
    messages, receipts = tables["messages"], tables["receipts"]
    backfill_events, state = (_without_restores(tables[name], restores) for name in ("backfill", "state"))
    own_state = own_entries(state)
    parts = (
        assignment_hops(numbers, tables["changes"]),
        send_hops(numbers, messages, backfill_events, tables["agenda"]),
        receipt_hops(numbers, messages, receipts),
        detection_hops(numbers, backfill_events, messages, receipts),
        apply_hops(numbers, own_state),
        supersede_hops(numbers, tables["changes"], own_state),
        rollback_hops(numbers, tables["state"], restores),
    )
    return reduce(lambda left, right: left.unionByName(right), parts)


def assignment_hops(numbers: DataFrame, changes: DataFrame) -> DataFrame:
    """Return the hops that assign the numbers, merged if they are in the same round (R31, R42)."""
    rows = cnset.within(changes, numbers, ORIGIN_KEY).select(*ORIGIN_KEY, *cnset.alone(), "at")
    return _hop(cnset.join_up(rows, ORIGIN_KEY, ["at"]), Hop.NUMBERED, store=cnset.store_of("origin"))


def send_hops(numbers: DataFrame, messages: DataFrame, backfill_events: DataFrame, agenda: DataFrame) -> DataFrame:
    """Return a hop per recipient for each message that carries or requests the numbers (R43, R46, R94, R129).

    A request also has its attempt. An unsolicited message has the time when it began to wait and the cycle that it waited for.
    """
    deliveries = messages.withColumn("recipient", F.explode("recipients")).where(~F.array_contains("flags", Flag.COPY))
    recipient_columns = (F.col("recipient.store").alias("peer"), F.col("recipient.due").alias("until"))
    rows = _message_ranges(numbers, deliveries, "at", "store", "type", "round", *recipient_columns)
    hop_kind = F.when(F.col("type").isin(*RESPONSE_TYPES), Hop.ANSWERED).otherwise(Hop.SENT)
    is_request = F.col("type") == MessageType.BACKFILL_REQUEST
    attempts = requests_with_source(backfill_events).select(
        *REPLICA_ORIGIN_KEY, "at", F.col("of").alias("peer"), "attempt", F.col("due").alias("retry_at"),
        F.col("cn_min").alias("low"), F.col("cn_max").alias("high"),
    )  # fmt: skip
    requests = rows.where(is_request).join(attempts, [*ORIGIN_KEY, "store", "at", "peer"], "left")
    bounds = {"cn_min": F.greatest("cn_min", "low"), "cn_max": F.least("cn_max", "high")}  # both ignore nulls
    overlapping = requests.where("low is null or (low <= cn_max and cn_min <= high)")
    clipped = overlapping.withColumns({**bounds, "until": F.coalesce("retry_at", "until")})
    request_hops = cnset.join_up(clipped, (*ORIGIN_KEY, "store", "at", "peer", "message_id"), ["attempt", "until", "type"])
    updates = rows.where(~is_request)
    key = list(REPLICA_KEY)
    tasks = agenda.where(F.col("why") == TaskKind.SEND).select(*key, "since", "due", F.col("round").alias("task_round"))
    # The wait of a message is recorded in the last send task that was written before its round.
    earlier_tasks = updates.select(*key, "round").distinct().join(tasks, key).where("task_round < round")
    waited = earlier_tasks.groupBy(*key, "round").agg(F.max_by(F.struct("since", "due"), "task_round").alias("task"))
    with_waits = updates.join(waited.select(*key, "round", "task.*").where("due is not null"), [*key, "round"], "left")
    return _hop(with_waits, hop_kind).unionByName(_hop(request_hops, Hop.ASKED))


def receipt_hops(numbers: DataFrame, messages: DataFrame, receipts: DataFrame) -> DataFrame:
    """Return each recipient's outcome for the messages that carry or request the numbers (R59, R73, R74)."""
    carried = _message_ranges(numbers, messages, "type", F.col("store").alias("peer"))
    outcomes = receipts.where("message_id is not null").select(*MESSAGE_KEY, "at", "store", "outcome", "reason")
    hop_kind = (
        F.when(F.col("outcome") == Outcome.LOST, Hop.LOST).when(F.col("reason").isNotNull(), Hop.REFUSED).otherwise(Hop.ARRIVED)
    )
    return _hop(carried.join(outcomes, list(MESSAGE_KEY)), hop_kind)


def detection_hops(numbers: DataFrame, backfill_events: DataFrame, messages: DataFrame, receipts: DataFrame) -> DataFrame:
    """Return when each store detected the gap (R76), with the round's first message that advertised any of its numbers."""
    detections = _intersect(numbers, backfill_events.where(F.col("step") == BackfillStep.HEARD), "at", "store")
    reported = messages.select(*MESSAGE_KEY, "type", F.col("store").alias("peer"), F.inline("status"))
    reported = reported.where(F.col("entry") == Entry.REPORTED).withColumnsRenamed({"cn_min": "low", "cn_max": "high"})
    accepted = receipts.where(F.col("outcome").isin(Outcome.APPLIED, Outcome.NOTHING_NEW)).where(
        "message_id is not null and reason is null"
    )
    key = [*RANGE, "at", "store"]
    # Join the receipts first: there are few messages, each with many ranges.
    same_round = detections.join(accepted.select(*MESSAGE_KEY, "store", "folder", "at"), [*REPLICA_KEY, "at"])
    advertising = same_round.join(reported, [*MESSAGE_KEY, "origin"]).where("low <= cn_max and cn_min <= high")
    first = advertising.groupBy(*key).agg(F.min(F.struct("message_id", "peer", "type")).alias("first")).select(*key, "first.*")
    return _hop(detections.join(first, key, "left"), Hop.HEARD)


def apply_hops(numbers: DataFrame, own_state: DataFrame) -> DataFrame:
    """Return when each store applied the numbers (R75) or recorded them without content.

    A replica's own changes are left out, unless they are from another incarnation.
    """
    from_peers_or_empty = own_state.where((F.col("about") != F.col("origin")) | (F.col("entry") == Entry.EMPTY))
    rows = _intersect(numbers, from_peers_or_empty, "at", "store", "entry")
    empty, applied = (rows.where(F.col("entry") == entry) for entry in (Entry.EMPTY, Entry.APPLIED))
    with_content = cnset.subtract(applied, empty, [*ORIGIN_KEY, "store", "at"])
    return _hop(empty, Hop.SETTLED).unionByName(_hop(with_content, Hop.APPLIED))


def supersede_hops(numbers: DataFrame, changes: DataFrame, own_state: DataFrame) -> DataFrame:
    """Return when each store first held a version derived from the numbers. `reason` is that version's number."""
    item_key = list(OBJECT_KEY)
    traced_versions = cnset.within(changes, numbers, ORIGIN_KEY).select(*item_key, "origin", "cn")
    later = changes.select(
        *item_key, F.col("origin").alias("later_origin"), F.col("cn").alias("later_cn"), F.inline("predecessors")
    )
    successors = (
        later.withColumnRenamed("cn", "predecessor_cn").join(traced_versions, [*item_key, "origin"]).where("cn <= predecessor_cn")
    )
    held = own_state.where(F.col("entry") == Entry.APPLIED).withColumnRenamed("origin", "later_origin")
    at_stores = successors.join(
        held.select(*FOLDER_KEY, "later_origin", "store", "at", "cn_min", "cn_max"), [*FOLDER_KEY, "later_origin"]
    )
    version = cnset.number_of("later_origin", "later_cn").alias("reason")
    first = F.min(F.struct("at", version)).alias("first")
    first_held = at_stores.where("later_cn between cn_min and cn_max").groupBy(*ORIGIN_KEY, "cn", "store").agg(first)
    return _hop(first_held.select(*ORIGIN_KEY, *cnset.alone(), "store", "first.*"), Hop.SUPERSEDED)


def rollback_hops(numbers: DataFrame, state: DataFrame, restores: DataFrame) -> DataFrame:
    """Return when a restore reset a store to a point before it had the numbers."""
    by_restore = Window.partitionBy(*STORE_KEY).orderBy("restored")
    resets = (
        restores.select(*STORE_KEY, "to", "restored", F.inline("turns").alias("turn_org", "now"))
        .where("turn_org = org")
        .drop("turn_org")
    )
    resets = resets.withColumn("previous_restore", F.coalesce(F.lag("restored").over(by_restore), F.lit(0)))
    rows = _intersect(numbers, own_entries(state).where(F.col("entry") == Entry.APPLIED), "store", "round").join(
        resets, list(STORE_KEY)
    )
    # A restore undoes the rows written after its target round (`to`), except for the ranges that it writes again itself.
    undone = rows.where("round > to and round >= previous_restore and round < restored")
    lost = cnset.subtract(undone, rows.where("round = restored"), [*ORIGIN_KEY, "store", "restored", "now"])
    return _hop(lost.withColumns({"at": F.col("now"), "round": F.col("restored")}), Hop.FORGOTTEN)


def _without_restores(rows: DataFrame, restores: DataFrame) -> DataFrame:
    """Drop the rows that restores wrote, which only repeat earlier state."""
    return rows.join(restores.select(F.col("restored").alias("round")).distinct(), "round", "left_anti")


def _message_ranges(numbers: DataFrame, messages: DataFrame, *columns: str | Column) -> DataFrame:
    """Return the parts of `numbers` that the messages carry or request."""
    ranges = messages.select("folder", *MESSAGE_KEY, *columns, F.inline(F.concat("carries", "asks")))
    return _intersect(numbers, ranges, *(name for name in ranges.columns if name not in RANGE))


def _intersect(numbers: DataFrame, rows: DataFrame, *columns: str | Column) -> DataFrame:
    """Intersect the rows' ranges with `numbers`, keeping `columns`."""
    return cnset.meet(rows.select(*RANGE, *columns), numbers, ORIGIN_KEY)


def _hop(rows: DataFrame, kind: str | Column, *, store: Column | None = None) -> DataFrame:
    """Convert rows to hops. Missing columns are null."""
    labeled = rows.withColumn("what", kind if isinstance(kind, Column) else F.lit(kind))
    labeled = labeled if store is None else labeled.withColumn("store", store)
    columns = (
        (F.col(name) if name in labeled.columns else F.lit(None)).cast(type).alias(name) for name, type in HOP_COLUMNS.items()
    )
    return labeled.select(*columns)
