"""Explain why a store has or lacks a change number: the first applicable cause, its start time and the next step.

Every decision is delegated to the code that makes it in a round: gaps, request times, sources and send times to
`replication.phases`, and the visible version to `rules.items`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import VERIFICATION_FAILURES, Cause, Entry, MessageType, ReplicaStatus, TaskKind
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.keys import FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.query.explain import evidence
from pfspark.query.state import store_state
from pfspark.replication.phases.gap_detection import choose_sources, detect_gaps
from pfspark.replication.phases.send_cycle import plan_send_cycle
from pfspark.replication.phases.state_update import OwnCnsets, compare_with_sources
from pfspark.replication.state import ReplicationState
from pfspark.rules import addressing, items, sending, state, status
from pfspark.rules.dataframe_ops import in_ranges, materialized, union_all
from pfspark.rules.suspension import is_suspended_content
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

DETAIL_COLUMNS = tuple(name for name in INTERMEDIATE_SCHEMAS["explained"].names if name not in REPLICA_RANGE_KEY)
"""The columns that explain a range. Adjacent ranges with equal values are merged."""
EVIDENCE_COLUMNS = ("rank", "due", "other_store", "type", "message_id", "at", "reason", "version")
"""The value columns of `evidence`, in the sort order that selects which row to cite."""
STATUS_TASKS = (TaskKind.STATUS, TaskKind.REPEAT)
ADVERTISING_TASKS = (*STATUS_TASKS, TaskKind.SEND)
"""The tasks that send peers a message with the store's status."""
PASSIVE_TASKS = (*STATUS_TASKS, TaskKind.EXPIRE, TaskKind.ERASE)
"""The tasks that do not change a folder's CNSets."""


def graph(
    replication: ReplicationState,
    history: Callable[[str], DataFrame],
    *,
    item_ranges: DataFrame,
    queried_replicas: DataFrame,
    grid: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Build the graph that explains the `item_ranges`, and all changes that are missing at the `queried_replicas`.

    The graph runs the phases of a round without incoming messages, from the applied CNSets to source selection. `history` returns
    the past rows of a table.
    """
    source = cache(replication.node)
    replicas, lists = source("replicas"), materialized(store_state.replica_lists(replication))
    stores, links, agenda, contacts = source("stores"), source("links"), source("agenda"), source("peer_contacts")
    conditions, in_flight = source("conditions"), source("in_flight")
    state_log, no_ranges = evidence.application_log(history("state")), Relation.of((), INTERMEDIATE_SCHEMAS["ranges"].ddl).node
    own_rows = materialized(state.own_rows(source("state"), replicas=replicas))
    reported = materialized(state.peer_reports(source("state"), replicas=replicas))
    applied, empty = (materialized(state.ranges_of(own_rows, entry=entry)) for entry in (Entry.APPLIED, Entry.EMPTY))
    missing = missing_ranges(queried_replicas, applied=applied, backfill_array=source("backfill_array"))
    requested = materialized(union_all(item_ranges, missing))
    source_ranges, coverage = compare_with_sources(
        applied,
        reported,
        arriving=no_ranges,
        backfill_array=source("backfill_array"),
        lists=lists,
        incarnations=source("peer_incarnations"),
        stores=stores,
    )
    gaps, timed_gaps = detect_gaps(coverage, replicas=replicas, clock=clock)
    # A round chooses sources only for the gaps that are due. Here every gap gets one, to predict its next request.
    projected_contacts = contacts_at_next_request(contacts, timed_gaps=timed_gaps, clock=clock)
    chosen = choose_sources(
        timed_gaps,
        gaps=timed_gaps,
        source_ranges=materialized(source_ranges),
        contacts=projected_contacts,
        stores=stores,
        links=links,
        clock=clock,
    )
    sent = state.ranges_of(own_rows, entry=Entry.SENT)
    cnsets = OwnCnsets(held=applied, applied=applied, empty=empty, sent=sent, returned=no_ranges)
    cycle = plan_send_cycle(
        cnsets, folder_properties=source("folder_properties"), replicas=replicas, agenda=agenda, stores=stores, clock=clock
    )
    scheduled = scheduled_deliveries(
        agenda, lists=lists, replicas=replicas, stores=stores, links=links, conditions=conditions, grid=grid
    )
    predicted = predictable_deliveries(scheduled, agenda=agenda, in_flight=in_flight, replicas=replicas, grid=grid)
    changes = in_ranges(source("changes"), requested)
    item_changes = evidence.item_changes(source("changes"), requested_changes=changes)
    versions = items.versions(evidence.held_versions(requested, changes=item_changes, applied=applied, empty=empty))
    all_evidence = materialized(union_all(
        evidence.applied_times(state_log),
        evidence.assignment_times(requested, state_log=state_log, changes=changes),
        evidence.hidden_versions(versions, winners=items.winning_versions(versions), state_log=state_log),
        evidence.in_flight_changes(in_flight),
        evidence.past_requests(history("backfill")),
        evidence.next_sources(chosen),
        evidence.reported_holders(reported, contacts=contacts),
        evidence.refused_ranges(history("receipts"), history("messages")),
        evidence.in_flight_status(in_flight, messages=source("in_flight_statuses")),
        evidence.scheduled_status(cycle.advertised_before, deliveries=predicted),
    ))  # fmt: skip
    causes = first_cause(
        requested,
        applied=applied, empty=empty, pending=cycle.pending, gaps=gaps, timed_gaps=timed_gaps, evidence=all_evidence,
        replicas=replicas, clock=clock,
    )  # fmt: skip
    return explain(causes, evidence=all_evidence, cycle=cycle.send_times, conditions=conditions, grid=grid)


# Requested ranges and event times


@rule("ranges")
def missing_ranges(replicas: DataFrame, *, applied: DataFrame, backfill_array: DataFrame) -> DataFrame:
    """Return the ranges that each replica in `replicas` lacks, out of all that any store holds or has recorded as a gap."""
    known_ranges = applied.select(*REPLICA_RANGE_KEY).unionByName(backfill_array.select(*REPLICA_RANGE_KEY))
    everything = cnset.canonical(known_ranges, ORIGIN_KEY).join(replicas.select(*REPLICA_KEY), list(FOLDER_KEY))
    return cnset.subtract(everything, applied, REPLICA_ORIGIN_KEY)


@rule("peer_contacts", drives=("contacts",))
def contacts_at_next_request(contacts: DataFrame, *, timed_gaps: DataFrame, clock: DataFrame) -> DataFrame:
    """Mark a peer as unavailable now if its response deadline passes before the store's next request (R105).

    Sources are then ranked as they will be for that request. The deadline is the column `silent`: the time from which the peer
    counts as unavailable, unless a message arrives first.
    """
    next_request = timed_gaps.groupBy(*STORE_KEY).agg(F.min("due").alias("next_request_at"))
    joined = contacts.join(next_request, list(STORE_KEY), "left").join(clock.select("org", "now"), "org")
    silent = F.when(F.col("silent") <= F.coalesce("next_request_at", "now"), F.least("silent", "now")).otherwise(F.col("silent"))
    return joined.withColumn("silent", silent).drop("next_request_at", "now")


def next_round_at(at: Column) -> Column:
    """Return the time of the first round that is not before `at` and is after the last round (`now`).

    This is `schedules.RoundGrid.next_round` as a column expression over a row of `grid`. A null `at` gives null.
    """
    interval_micros = F.col("every_s") * 1_000_000
    anchor = F.unix_micros("anchor")
    index_at_time = F.ceil((F.unix_micros(at) - anchor) / interval_micros)
    index_after_now = F.floor((F.unix_micros("now") - anchor) / interval_micros) + 1
    return F.when(
        at.isNotNull(), F.timestamp_micros((anchor + F.greatest(index_at_time, index_after_now) * interval_micros).cast("bigint"))
    )


@rule("scheduled_deliveries")
def scheduled_deliveries(
    agenda: DataFrame,
    *,
    lists: DataFrame,
    replicas: DataFrame,
    stores: DataFrame,
    links: DataFrame,
    conditions: DataFrame,
    grid: DataFrame,
) -> DataFrame:
    """Predict the messages that will advertise each store's status when its tasks are due, one row per recipient.

    `at` is the send time and `due` is the arrival time.

    Source: R48, R136 (every message carries the sender's status).
    """
    unreachable = conditions.where("down or cut").select(*STORE_KEY)
    tasks = (
        agenda.where(F.col("why").isin(*ADVERTISING_TASKS)).select(*REPLICA_KEY, "why", "due")
        .join(status.live_replicas(replicas).select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
        .join(unreachable, list(STORE_KEY), "left_anti")
    )  # fmt: skip
    with_send_time = tasks.join(grid, "org").withColumn("at", next_round_at(F.col("due")))
    deliveries = with_send_time.join(sending.recipients(lists), list(REPLICA_KEY)).join(
        addressing.delays(stores, links), list(STORE_KEY), "left"
    )
    delay = addressing.delay_to(F.col("peer"))
    delayed = F.when(delay > 0, F.timestamp_add("SECOND", delay, F.col("at")))  # a message always arrives in a later round
    arrival = F.coalesce(delayed, F.timestamp_add("MICROSECOND", F.lit(1), F.col("at")))
    message_type = F.when(F.col("why") == TaskKind.SEND, addressing.change_message_type()).otherwise(MessageType.STATUS)
    return deliveries.select(*REPLICA_KEY, "peer", "at", arrival.alias("due"), message_type.alias("type"))


@rule("scheduled_deliveries")
def predictable_deliveries(
    deliveries: DataFrame, *, agenda: DataFrame, in_flight: DataFrame, replicas: DataFrame, grid: DataFrame
) -> DataFrame:
    """Set the arrival time `due` to null where earlier activity in the folder makes it unpredictable.

    An in-flight message or an earlier task may advertise the status sooner, or restart the timer.
    """
    senders = status.live_replicas(replicas).select(*REPLICA_KEY)
    active_tasks = agenda.where(~F.col("why").isin(*PASSIVE_TASKS)).join(senders, list(REPLICA_KEY), "left_semi")
    events = active_tasks.select(*FOLDER_KEY, "due").unionByName(in_flight.where("lost is null").select(*FOLDER_KEY, "due"))
    first_activity = (
        events.join(grid, "org").groupBy(*FOLDER_KEY).agg(F.min(next_round_at(F.col("due"))).alias("first_activity_at"))
    )
    is_idle = F.col("first_activity_at").isNull() | (F.col("first_activity_at") > F.col("at"))
    return (
        deliveries.join(first_activity, list(FOLDER_KEY), "left")
        .withColumn("due", F.when(is_idle, F.col("due")))
        .drop("first_activity_at")
    )


# Causes


@rule("causes", drives=("requested",))
def first_cause(
    requested: DataFrame,
    *,
    applied: DataFrame,
    empty: DataFrame,
    pending: DataFrame,
    gaps: DataFrame,
    timed_gaps: DataFrame,
    evidence: DataFrame,
    replicas: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Split the requested ranges by their first applicable cause. Numbers that were never assigned are dropped.

    `since` is set here only if it comes from the replica's status or backfill array; otherwise `explain` takes it from the
    evidence. `due` is the time of the next backfill request. In `gaps`, `heard` is when a gap was detected, and `asked` is when
    it was last requested.
    """
    keys = requested.select(*REPLICA_ORIGIN_KEY).distinct()
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING)
    exempt = delete_pending.select("org", F.col("store").alias("origin_store"), "folder", F.lit(1).alias("ignores_suspension"))
    unsent = (
        pending.withColumnRenamed("store", "origin_store")
        .join(keys, list(ORIGIN_KEY))
        .join(exempt, ["org", "origin_store", "folder"], "left")
    )
    held_anywhere = applied.drop("store").join(keys, list(ORIGIN_KEY))
    # One sweep splits the ranges wherever an input starts or ends. `n_<layer>` counts the ranges of a layer in each segment.
    layers = {
        "requested": requested,
        "held": applied,
        "empty": empty,
        "unsent": unsent,
        "held_anywhere": held_anywhere,
        "in_array": gaps,
    }
    due_micros = F.unix_micros("due").alias("due")
    segments = cnset.coverage(
        REPLICA_ORIGIN_KEY,
        *(rows.select(*REPLICA_RANGE_KEY, F.lit(1).alias(f"n_{name}")) for name, rows in layers.items()),
        unsent.select(*REPLICA_RANGE_KEY, "ignores_suspension"),
        gaps.select(
            *REPLICA_RANGE_KEY,
            "source_count",
            "delete_pending_count",
            "attempt",
            *(F.unix_micros(time).alias(time) for time in ("heard", "asked")),
        ),
        timed_gaps.select(*REPLICA_RANGE_KEY, due_micros),
        evidence.select(*REPLICA_RANGE_KEY, *_evidence_flags()),
    ).where("n_requested > 0")
    existing = segments.where(
        "n_held_anywhere > 0 or is_assigned > 0 or n_in_array > 0 "
        "or is_nobody_has_it > 0 or is_on_its_way > 0 or is_refused_here > 0"
    )
    statuses = replicas.select(*REPLICA_KEY, "standing", F.col("at").alias("status_since"))
    classified = (
        existing.join(statuses, list(REPLICA_KEY), "left")
        .join(clock.select("org", "suspended"), "org")
        .withColumn("cause", _cause())
    )
    in_array = F.col("cause").isin(Cause.WAITING_TO_ASK, Cause.NOBODY_HAS_IT)
    is_requested = F.col("cause") == Cause.ASKED
    since = (
        F.when(F.col("cause") == Cause.NO_REPLICA, F.col("status_since")).when(in_array, F.timestamp_micros("heard"))
        .when(is_requested, F.timestamp_micros("asked"))
    )  # fmt: skip
    attempt = F.when(is_requested, F.col("attempt"))
    return classified.select(
        *REPLICA_RANGE_KEY,
        "cause",
        since.alias("since"),
        "standing",
        attempt.alias("attempt"),
        F.timestamp_micros("due").alias("due"),
    )


EVIDENCE_CAUSES = (
    Cause.SUPERSEDED, Cause.DELETED, Cause.LOSER, Cause.ON_ITS_WAY, Cause.NOBODY_HAS_IT, Cause.REFUSED_HERE,
)  # fmt: skip
"""The causes that are detected from `evidence` rows. For the other causes, evidence only adds detail."""


def _evidence_flags() -> list[Column]:
    """Return 0/1 columns for `cnset.coverage` to sum: one per evidence cause, and `is_assigned` for assigned numbers."""
    is_assignment = F.col("cause").isNull() & F.col("at").isNotNull()
    flags = {f"is_{cause}": F.col("cause") == cause for cause in EVIDENCE_CAUSES} | {"is_assigned": is_assignment}
    return [flag.cast("int").alias(name) for name, flag in flags.items()]


def _cause() -> Column:
    """Return the first cause that applies to a range."""
    has_replica = F.coalesce(F.col("standing") == ReplicaStatus.ACTIVE, F.lit(False))
    is_exempt = (
        (F.col("is_on_its_way") > 0)
        | (F.col("ignores_suspension") > 0)
        | ((F.col("n_in_array") > 0) & (F.col("delete_pending_count") > 0))
    )
    is_suspended = is_suspended_content() & ~is_exempt
    is_held, in_array = F.col("n_held") > 0, F.col("n_in_array") > 0
    return (
        F.when(is_held & (F.col("n_empty") > 0), Cause.EXPIRED)
        .when(F.col("is_superseded") > 0, Cause.SUPERSEDED)
        .when(F.col("is_deleted") > 0, Cause.DELETED)
        .when(F.col("is_loser") > 0, Cause.LOSER)
        .when(is_held, Cause.HERE)
        .when(~has_replica, Cause.NO_REPLICA)
        .when(is_suspended, Cause.SUSPENDED)
        .when(F.col("n_unsent") > 0, Cause.NOT_SENT)
        .when(F.col("is_on_its_way") > 0, Cause.ON_ITS_WAY)
        .when(in_array & (F.col("source_count") > 0) & (F.col("attempt") > 0), Cause.ASKED)
        .when(in_array & (F.col("source_count") > 0), Cause.WAITING_TO_ASK)
        .when(in_array, Cause.NOBODY_HAS_IT)
        .when(F.col("is_refused_here") > 0, Cause.REFUSED_HERE)
        .otherwise(Cause.NOT_HEARD)
    )


@rule("explained")
def explain(causes: DataFrame, *, evidence: DataFrame, cycle: DataFrame, conditions: DataFrame, grid: DataFrame) -> DataFrame:
    """Add the cited evidence and the next step to each range, and merge adjacent ranges with equal explanations.

    `since` is the start of the cause, or the assignment time of the number if no later event applies. `other_store` is the store
    that the cause refers to, and `at` is the time of the cited row.
    """
    cited = _cited_evidence(causes, evidence)
    sends = cycle.select("org", F.col("store").alias("origin_store"), "folder", F.col("due").alias("send_at"))
    origin_conditions = conditions.select("org", F.col("store").alias("origin_store"), F.col("down").alias("origin_down"))
    unreachable = conditions.select(*STORE_KEY, "down", (F.col("down") | F.col("cut")).alias("is_unreachable"))
    joined = (
        causes.withColumnsRenamed({"since": "cause_since", "due": "request_at"})
        .withColumn("origin_store", cnset.store_of("origin"))
        .join(cited, list(REPLICA_RANGE_KEY), "left")
        .join(sends, ["org", "origin_store", "folder"], "left")
        .join(origin_conditions, ["org", "origin_store"], "left")
        .join(unreachable, list(STORE_KEY), "left")
        .join(grid, "org")
    )
    origin_store, cited_at = F.col("origin_store"), F.when(F.col("cause") != Cause.NOT_HEARD, F.col("cited.at"))
    other_store = {
        Cause.NOT_SENT: origin_store,
        Cause.SUSPENDED: origin_store,
        Cause.NOT_HEARD: origin_store,
        Cause.WAITING_TO_ASK: F.col("next_source"),
    }
    failure = F.when(F.col("cause").isin(Cause.ASKED, Cause.WAITING_TO_ASK, Cause.NOBODY_HAS_IT), F.col("failure"))
    details = {
        "since": F.coalesce("cause_since", cited_at, "assigned_at"),
        "other_store": _by_cause(other_store, F.col("cited.other_store")),
        "reason": F.coalesce(F.col("cited.reason"), failure["reason"]),
        "version": F.col("cited.version"),
        "message_id": F.coalesce(F.col("cited.message_id"), failure["message_id"]),
        "at": _by_cause({Cause.NOBODY_HAS_IT: F.col("cited.at"), Cause.NOT_HEARD: F.col("cited.at")}),
        **_next_step(),
    }
    return cnset.join_up(
        joined.withColumns(details).select(*REPLICA_RANGE_KEY, *DETAIL_COLUMNS), REPLICA_ORIGIN_KEY, DETAIL_COLUMNS
    )


def _next_step() -> dict[str, Column]:
    """Return the columns of the next step for a missing range: its time, action, peer and message type.

    A store that is down does nothing, and one that is down or disconnected receives nothing.
    """
    request_at = F.when(~F.coalesce("down", F.lit(False)), F.col("request_at"))
    arrive_at = F.when(~F.coalesce("is_unreachable", F.lit(False)), F.col("cited.due"))
    send_at = F.when(~F.coalesce("origin_down", F.lit(False)), F.col("send_at"))
    origin_store, next_source, cited_store = F.col("origin_store"), F.col("next_source"), F.col("cited.other_store")
    steps = {
        Cause.NOT_SENT: ("send", send_at, origin_store),
        Cause.ON_ITS_WAY: ("arrive", arrive_at, cited_store),
        Cause.ASKED: ("ask_again", request_at, next_source),
        Cause.WAITING_TO_ASK: ("ask", request_at, next_source),
        Cause.NOT_HEARD: ("hear", arrive_at, cited_store),
    }
    return {
        "next_at": next_round_at(_by_cause({cause: at for cause, (_, at, _) in steps.items()})),
        "next_action": _by_cause({cause: F.lit(action) for cause, (action, _, _) in steps.items()}),
        "next_store": _by_cause({cause: store for cause, (_, _, store) in steps.items()}),
        "next_type": F.col("cited.type"),
    }


def _cited_evidence(causes: DataFrame, evidence: DataFrame) -> DataFrame:
    """Return each range's `cited` evidence, its assignment time (`assigned_at`) and the `next_source` to request it from.

    Only the request that the backfill array records is cited, because a restore undoes later ones. `failure` is the last
    message with the range that failed verification at a pull. It explains a gap even though backfill is the cause.
    """
    is_general = F.col("evidence_cause").isNull()
    # `first_cause` split the ranges at the ends of all evidence, so the first number stands for the whole range.
    matched = cnset.within(
        causes.select(*REPLICA_RANGE_KEY, "cause", "since", F.col("cn_min").alias("cn")),
        evidence.withColumnRenamed("cause", "evidence_cause"),
        REPLICA_ORIGIN_KEY,
    )
    is_current = (F.col("cause") != Cause.ASKED) | (F.col("at") == F.col("since"))
    return matched.groupBy(*REPLICA_RANGE_KEY).agg(
        F.min(F.when((F.col("evidence_cause") == F.col("cause")) & is_current, F.struct(*EVIDENCE_COLUMNS))).alias("cited"),
        F.min(F.when(is_general, F.col("at"))).alias("assigned_at"),
        F.min(F.when(is_general, F.col("other_store"))).alias("next_source"),
        F.max(F.when(F.col("reason").isin(*VERIFICATION_FAILURES), F.struct("at", "reason", "message_id"))).alias("failure"),
    )


def _by_cause(values: Mapping[Cause, Column], otherwise: Column | None = None) -> Column:
    cases = [F.when(F.col("cause") == cause, value) for cause, value in values.items()]
    return F.coalesce(*cases, *([] if otherwise is None else [F.when(~F.col("cause").isin(*values), otherwise)]))
