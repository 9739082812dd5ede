"""Explain why a store has or lacks a change number: the first applicable cause, its start time and the next step.

Every decision is delegated to the code that makes it in a round: gaps, request times, sources and send times to
`replication.phases`, and the visible version to `rules.items`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import VERIFICATION_FAILURES, Cause, Entry, MessageType, ReplicaStatus, TaskKind
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.keys import FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.query.explain import evidence
from pfspark.replication.phases.gap_detection import choose_sources, detect_gaps
from pfspark.replication.phases.send_cycle import plan_send_cycle
from pfspark.replication.phases.state_update import OwnCnsets, compare_with_sources
from pfspark.rules import addressing, items, sending, state, status
from pfspark.rules.dataframe_ops import in_ranges, materialized, union_all
from pfspark.rules.suspension import content_waits
from pfspark.spark.dag import rule

DETAIL_COLUMNS = tuple(name for name in INTERMEDIATE_SCHEMAS["explained"].names if name not in REPLICA_RANGE_KEY)
"""The columns that explain a range. Adjacent ranges with equal values are merged."""
EVIDENCE_COLUMNS = ("nth", "due", "of", "type", "message_id", "at", "reason", "version")
"""The value columns of `evidence`, in the sort order that selects which row to cite."""
STATUS_TASKS = (TaskKind.STATUS, TaskKind.REPEAT)
ADVERTISING_TASKS = (*STATUS_TASKS, TaskKind.SEND)
"""The tasks that send peers a message with the store's status."""
PASSIVE_TASKS = (*STATUS_TASKS, TaskKind.EXPIRE, TaskKind.ERASE)
"""The tasks that do not change a folder's CNSets."""


def graph(source: Callable[[str], DataFrame]) -> DataFrame:
    """Build the graph that explains the requested ranges, and all changes missing at the replicas in `pairs`.

    The graph runs the phases of a round without incoming messages, from the applied CNSets to source selection. `source` returns
    an input by name; `why_queries.explain` lists the inputs.
    """
    clock, grid, replicas, lists = source("clock"), source("grid"), source("replicas"), source("lists")
    stores, links, agenda, contacts = source("stores"), source("links"), source("agenda"), source("contacts")
    conditions, in_flight, no_ranges = source("conditions"), source("mail"), source("none")
    log, requests, refusals = source("log"), source("requests"), source("refusals")
    own = materialized(state.own(source("state"), replicas=replicas))
    reported = materialized(state.peer_reports(source("state"), replicas=replicas))
    applied, empty = (materialized(state.ranges_of(own, entry=entry)) for entry in (Entry.APPLIED, Entry.EMPTY))
    requested = materialized(union_all(source("asked"), lacking(source("pairs"), applied=applied, array=source("array"))))
    source_ranges, coverage = compare_with_sources(
        applied, reported, arriving=no_ranges, array=source("array"), lists=lists, incarnations=source("lives"), stores=stores
    )
    missing, timed = detect_gaps(coverage, replicas=replicas, clock=clock)
    # A round chooses sources only for the gaps that are due. Here every gap gets one, to predict its next request.
    projected_contacts = contacts_at_next_request(contacts, timed=timed, clock=clock)
    chosen = choose_sources(
        timed, gaps=timed, source_ranges=source_ranges, contacts=projected_contacts, stores=stores, links=links, clock=clock
    )
    sent = state.ranges_of(own, entry=Entry.SENT)
    cnsets = OwnCnsets(held=applied, applied=applied, empty=empty, sent=sent, returned=no_ranges)
    cycle = plan_send_cycle(cnsets, tree=source("tree"), replicas=replicas, agenda=agenda, stores=stores, clock=clock)
    scheduled = scheduled_deliveries(
        agenda, lists=lists, replicas=replicas, stores=stores, links=links, conditions=conditions, grid=grid
    )
    predicted = predictable_deliveries(scheduled, agenda=agenda, in_flight=in_flight, replicas=replicas, grid=grid)
    changes = in_ranges(source("changes"), requested)
    item_changes = evidence.item_changes(source("changes"), requested_changes=changes)
    versions = items.versions(evidence.held_versions(requested, changes=item_changes, applied=applied, empty=empty))
    gathered = materialized(union_all(
        evidence.applications(log),
        evidence.assignments(requested, log=log, changes=changes),
        evidence.hidden_versions(versions, winners=items.readable(versions), log=log),
        evidence.in_flight_changes(in_flight),
        evidence.requested(requests),
        evidence.next_sources(chosen),
        evidence.reported_holders(reported, contacts=contacts),
        evidence.refused(refusals),
        evidence.in_flight_status(in_flight, messages=source("letters")),
        evidence.scheduled_status(cycle.advertised_before, deliveries=predicted),
    ))  # fmt: skip
    causes = first_cause(
        requested,
        applied=applied, empty=empty, waiting=cycle.pending, missing=missing, timed=timed, evidence=gathered,
        replicas=replicas, clock=clock,
    )  # fmt: skip
    return explain(causes, evidence=gathered, cycle=cycle.folders, conditions=conditions, grid=grid)


# Requested ranges and event times


@rule("ranges")
def lacking(pairs: DataFrame, *, applied: DataFrame, array: DataFrame) -> DataFrame:
    """Return the ranges that each replica in `pairs` lacks, out of all that any store holds or has recorded as a gap."""
    known_ranges = applied.select(*REPLICA_RANGE_KEY).unionByName(array.select(*REPLICA_RANGE_KEY))
    everything = cnset.canonical(known_ranges, ORIGIN_KEY).join(pairs.select(*REPLICA_KEY), list(FOLDER_KEY))
    return cnset.subtract(everything, applied, REPLICA_ORIGIN_KEY)


@rule("contacts", drives=("contacts",))
def contacts_at_next_request(contacts: DataFrame, *, timed: DataFrame, clock: DataFrame) -> DataFrame:
    """Mark a peer as unavailable now if its response deadline passes before the store's next request (R105).

    Sources are then ranked as they will be for that request.
    """
    next_request = timed.groupBy(*STORE_KEY).agg(F.min("due").alias("then"))
    joined = contacts.join(next_request, list(STORE_KEY), "left").join(clock.select("org", "now"), "org")
    silent = F.when(F.col("silent") <= F.coalesce("then", "now"), F.least("silent", "now")).otherwise(F.col("silent"))
    return joined.withColumn("silent", silent).drop("then", "now")


def next_round_at(at: Column) -> Column:
    """Return the time of the first round that is not before `at` and is after the last round (`now`).

    This is `schedules.RoundGrid.next_round` as a column expression over a row of `grid`. A null `at` gives null.
    """
    every = F.col("every_s") * 1_000_000
    first = F.unix_micros("anchor")
    nth = F.ceil((F.unix_micros(at) - first) / every)
    after = F.floor((F.unix_micros("now") - first) / every) + 1
    return F.when(at.isNotNull(), F.timestamp_micros((first + F.greatest(nth, after) * every).cast("bigint")))


@rule("letters_due")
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
    silent = conditions.where("down or cut").select(*STORE_KEY)
    due = (
        agenda.where(F.col("why").isin(*ADVERTISING_TASKS)).select(*REPLICA_KEY, "why", "due")
        .join(status.live_replicas(replicas).select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
        .join(silent, list(STORE_KEY), "left_anti")
    )  # fmt: skip
    timed = due.join(grid, "org").withColumn("at", next_round_at(F.col("due")))
    deliveries = timed.join(sending.recipients(lists), list(REPLICA_KEY)).join(
        addressing.delays(stores, links), list(STORE_KEY), "left"
    )
    delay = addressing.delay_to(F.col("peer"))
    later = F.when(delay > 0, F.timestamp_add("SECOND", delay, F.col("at")))  # a message always arrives in a later round
    arrival = F.coalesce(later, F.timestamp_add("MICROSECOND", F.lit(1), F.col("at")))
    kind = F.when(F.col("why") == TaskKind.SEND, addressing.change_message_type()).otherwise(MessageType.STATUS)
    return deliveries.select(*REPLICA_KEY, "peer", "at", arrival.alias("due"), kind.alias("type"))


@rule("letters_due")
def predictable_deliveries(
    deliveries: DataFrame, *, agenda: DataFrame, in_flight: DataFrame, replicas: DataFrame, grid: DataFrame
) -> DataFrame:
    """Set the arrival time `due` to null where earlier activity in the folder makes it unpredictable.

    An in-flight message or an earlier task may advertise the status sooner, or restart the timer.
    """
    senders = status.live_replicas(replicas).select(*REPLICA_KEY)
    active_tasks = agenda.where(~F.col("why").isin(*PASSIVE_TASKS)).join(senders, list(REPLICA_KEY), "left_semi")
    events = active_tasks.select(*FOLDER_KEY, "due").unionByName(in_flight.where("lost is null").select(*FOLDER_KEY, "due"))
    first = events.join(grid, "org").groupBy(*FOLDER_KEY).agg(F.min(next_round_at(F.col("due"))).alias("stirs"))
    is_idle = F.col("stirs").isNull() | (F.col("stirs") > F.col("at"))
    return deliveries.join(first, list(FOLDER_KEY), "left").withColumn("due", F.when(is_idle, F.col("due"))).drop("stirs")


# Causes


@rule("causes", drives=("requested",))
def first_cause(
    requested: DataFrame,
    *,
    applied: DataFrame,
    empty: DataFrame,
    waiting: DataFrame,
    missing: DataFrame,
    timed: DataFrame,
    evidence: DataFrame,
    replicas: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Split the requested ranges by their first applicable cause. Numbers that were never assigned are dropped.

    `since` is set here only if it comes from the replica's status or backfill array; otherwise `explain` takes it from the
    evidence. `due` is the time of the next backfill request.
    """
    keys = requested.select(*REPLICA_ORIGIN_KEY).distinct()
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING)
    exempt = delete_pending.select("org", F.col("store").alias("by"), "folder", F.lit(1).alias("freely"))
    unsent = waiting.withColumnRenamed("store", "by").join(keys, list(ORIGIN_KEY)).join(exempt, ["org", "by", "folder"], "left")
    anywhere = applied.drop("store").join(keys, list(ORIGIN_KEY))
    layers = {"asked": requested, "held": applied, "settled": empty, "unsent": unsent, "anywhere": anywhere, "open": missing}
    times = F.unix_micros("due").alias("due")
    segments = cnset.coverage(
        REPLICA_ORIGIN_KEY,
        *(rows.select(*REPLICA_RANGE_KEY, F.lit(1).alias(f"n_{name}")) for name, rows in layers.items()),
        unsent.select(*REPLICA_RANGE_KEY, "freely"),
        missing.select(
            *REPLICA_RANGE_KEY, "claimed", "leaving", "attempt", *(F.unix_micros(time).alias(time) for time in ("heard", "asked"))
        ),
        timed.select(*REPLICA_RANGE_KEY, times),
        evidence.select(*REPLICA_RANGE_KEY, *_evidence_flags()),
    ).where("n_asked > 0")
    existing = segments.where(
        "n_anywhere > 0 or is_given > 0 or n_open > 0 or is_nobody_has_it > 0 or is_on_its_way > 0 or is_refused_here > 0"
    )
    statuses = replicas.select(*REPLICA_KEY, "standing", F.col("at").alias("stood"))
    classified = (
        existing.join(statuses, list(REPLICA_KEY), "left")
        .join(clock.select("org", "suspended"), "org")
        .withColumn("cause", _cause())
    )
    in_array = F.col("cause").isin(Cause.WAITING_TO_ASK, Cause.NOBODY_HAS_IT)
    is_asked = F.col("cause") == Cause.ASKED
    since = (
        F.when(F.col("cause") == Cause.NO_REPLICA, F.col("stood")).when(in_array, F.timestamp_micros("heard"))
        .when(is_asked, F.timestamp_micros("asked"))
    )  # fmt: skip
    attempt = F.when(is_asked, F.col("attempt"))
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
    """Return 0/1 columns for `cnset.coverage` to sum: one per evidence cause, and `is_given` for assigned numbers."""
    is_assignment = F.col("cause").isNull() & F.col("at").isNotNull()
    flags = {f"is_{cause}": F.col("cause") == cause for cause in EVIDENCE_CAUSES} | {"is_given": is_assignment}
    return [flag.cast("int").alias(name) for name, flag in flags.items()]


def _cause() -> Column:
    """Return the first cause that applies to a range."""
    has_replica = F.coalesce(F.col("standing") == ReplicaStatus.ACTIVE, F.lit(False))
    is_exempt = (F.col("is_on_its_way") > 0) | (F.col("freely") > 0) | ((F.col("n_open") > 0) & (F.col("leaving") > 0))
    is_suspended = content_waits() & ~is_exempt
    held, open_ = F.col("n_held") > 0, F.col("n_open") > 0
    return (
        F.when(held & (F.col("n_settled") > 0), Cause.EXPIRED)
        .when(F.col("is_superseded") > 0, Cause.SUPERSEDED)
        .when(F.col("is_deleted") > 0, Cause.DELETED)
        .when(F.col("is_loser") > 0, Cause.LOSER)
        .when(held, Cause.HERE)
        .when(~has_replica, Cause.NO_REPLICA)
        .when(is_suspended, Cause.SUSPENDED)
        .when(F.col("n_unsent") > 0, Cause.NOT_SENT)
        .when(F.col("is_on_its_way") > 0, Cause.ON_ITS_WAY)
        .when(open_ & (F.col("claimed") > 0) & (F.col("attempt") > 0), Cause.ASKED)
        .when(open_ & (F.col("claimed") > 0), Cause.WAITING_TO_ASK)
        .when(open_, Cause.NOBODY_HAS_IT)
        .when(F.col("is_refused_here") > 0, Cause.REFUSED_HERE)
        .otherwise(Cause.NOT_HEARD)
    )


@rule("explained")
def explain(causes: DataFrame, *, evidence: DataFrame, cycle: DataFrame, conditions: DataFrame, grid: DataFrame) -> DataFrame:
    """Add the cited evidence and the next step to each range, and merge adjacent ranges with equal explanations.

    `since` is the start of the cause, or the assignment time of the number if no later event applies. `of` is the store that the
    cause refers to, and `at` is the time of the cited row.
    """
    found = _cited_evidence(causes, evidence)
    sends = cycle.select("org", F.col("store").alias("by"), "folder", F.col("due").alias("goes_at"))
    origin_conditions = conditions.select("org", F.col("store").alias("by"), F.col("down").alias("origin_down"))
    unreachable = conditions.select(*STORE_KEY, "down", (F.col("down") | F.col("cut")).alias("out"))
    joined = (
        causes.withColumnsRenamed({"since": "stands_since", "due": "asks_at"})
        .withColumn("by", cnset.store_of("origin"))
        .join(found, list(REPLICA_RANGE_KEY), "left")
        .join(sends, ["org", "by", "folder"], "left")
        .join(origin_conditions, ["org", "by"], "left")
        .join(unreachable, list(STORE_KEY), "left")
        .join(grid, "org")
    )
    by, cited_at = F.col("by"), F.when(F.col("cause") != Cause.NOT_HEARD, F.col("cited.at"))
    of = {Cause.NOT_SENT: by, Cause.SUSPENDED: by, Cause.NOT_HEARD: by, Cause.WAITING_TO_ASK: F.col("source")}
    failed = F.when(F.col("cause").isin(Cause.ASKED, Cause.WAITING_TO_ASK, Cause.NOBODY_HAS_IT), F.col("failed"))
    details = {
        "since": F.coalesce("stands_since", cited_at, "given"),
        "of": _by_cause(of, F.col("cited.of")),
        "reason": F.coalesce(F.col("cited.reason"), failed["reason"]),
        "version": F.col("cited.version"),
        "message_id": F.coalesce(F.col("cited.message_id"), failed["message_id"]),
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
    request_at = F.when(~F.coalesce("down", F.lit(False)), F.col("asks_at"))
    arrive_at = F.when(~F.coalesce("out", F.lit(False)), F.col("cited.due"))
    send_at = F.when(~F.coalesce("origin_down", F.lit(False)), F.col("goes_at"))
    by, source, cited = F.col("by"), F.col("source"), F.col("cited.of")
    steps = {
        Cause.NOT_SENT: ("send", send_at, by),
        Cause.ON_ITS_WAY: ("arrive", arrive_at, cited),
        Cause.ASKED: ("ask_again", request_at, source),
        Cause.WAITING_TO_ASK: ("ask", request_at, source),
        Cause.NOT_HEARD: ("hear", arrive_at, cited),
    }
    return {
        "next_at": next_round_at(_by_cause({cause: at for cause, (_, at, _) in steps.items()})),
        "next_what": _by_cause({cause: F.lit(action) for cause, (action, _, _) in steps.items()}),
        "next_of": _by_cause({cause: of for cause, (_, _, of) in steps.items()}),
        "next_type": F.col("cited.type"),
    }


def _cited_evidence(causes: DataFrame, evidence: DataFrame) -> DataFrame:
    """Return each range's `cited` evidence, its assignment time (`given`) and the `source` of the next request.

    Only the request that the backfill array records is cited, because a restore undoes later ones. `failed` is the last
    message with the range that failed verification at a pull. It explains a gap even though backfill is the cause.
    """
    is_general = F.col("of_cause").isNull()
    matched = cnset.within(
        causes.select(*REPLICA_RANGE_KEY, "cause", "since", F.col("cn_min").alias("cn")),
        evidence.withColumnRenamed("cause", "of_cause"),
        REPLICA_ORIGIN_KEY,
    )
    is_current = (F.col("cause") != Cause.ASKED) | (F.col("at") == F.col("since"))
    return matched.groupBy(*REPLICA_RANGE_KEY).agg(
        F.min(F.when((F.col("of_cause") == F.col("cause")) & is_current, F.struct(*EVIDENCE_COLUMNS))).alias("cited"),
        F.min(F.when(is_general, F.col("at"))).alias("given"),
        F.min(F.when(is_general, F.col("of"))).alias("source"),
        F.max(F.when(F.col("reason").isin(*VERIFICATION_FAILURES), F.struct("at", "reason", "message_id"))).alias("failed"),
    )


def _by_cause(values: Mapping[Cause, Column], otherwise: Column | None = None) -> Column:
    cases = [F.when(F.col("cause") == cause, value) for cause, value in values.items()]
    return F.coalesce(*cases, *([] if otherwise is None else [F.when(~F.col("cause").isin(*values), otherwise)]))
