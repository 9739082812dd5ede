"""Status requests, replies and unsolicited status messages (R130-R139).

An inquiry tracks the status requests from one replica to one peer, from the first request until it is answered or given up.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import HIERARCHY, LIVE, Entry, Flag, Listing, MessageType, ReplicaStatus
from pfspark.model.keys import MESSAGE_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY
from pfspark.rules import sites
from pfspark.rules.cycles import round_up_to_cycle
from pfspark.rules.timeouts import MAX_STATUS_RETRIES, TIMEOUTS, timeout
from pfspark.spark.graph.dag import rule

INQUIRY_KEY = (*REPLICA_KEY, "peer")
"""The key of an inquiry: the requesting replica and the peer."""
STARTED, RETRIED, ANSWERED, ENDED = "started", "retried", "answered", "ended"
"""The states of an inquiry: just started, repeated to a silent peer, answered but still delete pending, and ended."""


@rule("status_requests")
def requests_to_answer(requests: DataFrame, *, statuses: DataFrame) -> DataFrame:
    """Return the status requests that name the recipient as a responder, or name no responder (R120, R135).

    `status` keeps only the ranges that the requester reports about itself.
    """
    is_responder = F.array_contains("responders", F.col("recipient")) | (F.size("responders") == 0)
    own_status = F.filter("status", lambda entry: entry["about"] == F.col("sender"))
    return (
        requests.where(is_responder)
        .join(statuses, list(MESSAGE_KEY))
        .select(
            "org",
            F.col("recipient").alias("store"),
            "folder",
            F.col("store").alias("peer"),
            own_status.alias("status"),
            F.array_contains("flags", str(Flag.DELETE_PENDING)).alias("is_delete_pending"),
        )
    )


@rule("status_requests", filters=True)
def about_hierarchy(requests: DataFrame) -> DataFrame:
    """Return the status requests for the hierarchy, which a store sends when it is new, restored or restarted (R131-R134)."""
    return requests.where(F.col("folder") == HIERARCHY)


@rule(amends="backfill_requests", needs=("requests",))
def with_implied_backfill(
    backfill_requests: DataFrame, *, requests: DataFrame, advertised: DataFrame, reports: DataFrame, clock: DataFrame
) -> DataFrame:
    """Under `catch_up = at_once`, let each of the status `requests` also ask for the changes that its sender has not reported.

    This saves a round trip, but every responder sends the same changes. It is therefore used only for the hierarchy, which has
    no bodies, and without which a new store cannot ask for anything else.
    """
    requesters = requests.join(clock.where("catch_up = 'at_once'").select("org"), "org", "left_semi")
    lacking = _unreported(advertised, reports=reports, peers=requesters.select(*INQUIRY_KEY).distinct())
    asks = F.array_sort(F.collect_list(F.struct("origin", "cn_min", "cn_max"))).alias("asks")
    implied = lacking.groupBy("org", F.col("store").alias("recipient"), "folder", "peer").agg(asks)
    return backfill_requests.unionByName(implied.withColumnRenamed("peer", "store"), allowMissingColumns=True)


@rule("status_replies")
def replies(
    requests: DataFrame,
    *,
    advertised: DataFrame,
    applied: DataFrame,
    reports: DataFrame,
    replicas: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Return the requesters (`peer`) that get a status reply, one row each, with the reply's `flags`.

    A request is answered if the requester is known to lack an advertised range, if it is delete pending, or if the policy has
    `answer_when = always`. An active replica acknowledges a delete-pending requester if it holds every range in the request.

    Source: R135, R138, R150.
    """
    by_peer = (*REPLICA_ORIGIN_KEY, "peer")
    lacking = _unreported(advertised, reports=reports, peers=requests.select(*INQUIRY_KEY).distinct())
    requester_lacks = lacking.select(*INQUIRY_KEY, F.lit(True).alias("requester_lacks")).distinct()
    requester_ranges = requests.select(*INQUIRY_KEY, F.inline("status"))
    held = applied.join(requests.select(*INQUIRY_KEY).distinct(), list(REPLICA_KEY))
    store_lacks = (
        cnset.subtract(requester_ranges, held, by_peer).select(*INQUIRY_KEY, F.lit(True).alias("store_lacks")).distinct()
    )
    active = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE).select(*REPLICA_KEY, F.lit(True).alias("is_active"))
    joined = (
        requests.groupBy(*INQUIRY_KEY)
        .agg(F.max("is_delete_pending").alias("is_delete_pending"))
        .join(requester_lacks, list(INQUIRY_KEY), "left")
        .join(store_lacks, list(INQUIRY_KEY), "left")
        .join(active, list(REPLICA_KEY), "left")
        .join(clock.select("org", "answer_when"), "org")
    )
    acknowledges = F.col("is_delete_pending") & F.col("is_active").isNotNull() & F.col("store_lacks").isNull()
    to_delete_pending = F.col("is_delete_pending") & F.col("is_active").isNotNull()
    flags = F.array_compact(
        F.array(F.when(to_delete_pending, str(Flag.DELETE_PENDING)), F.when(acknowledges, str(Flag.ACKNOWLEDGE)))
    )
    is_answered = F.col("is_delete_pending") | F.col("requester_lacks").isNotNull() | (F.col("answer_when") == "always")
    return joined.where(is_answered).select(*INQUIRY_KEY, flags.alias("flags"))


@rule("new_status_requests", drives=("transitions", "tasks"))
def new_requests(transitions: DataFrame, *, tasks: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the replicas that start a status request now, with the `responder_rule` that selects the responders.

    A request follows a change of the replica's own list entry (`transitions`; R87, R130), or a restore or restart (`tasks`;
    R132-R134). The task of a new store has no `since` and uses the rule for list changes (R131). If two rules apply to a replica,
    the one with more responders wins.
    """
    task_rule = F.when(F.col("since").isNull(), F.col("responders_list_change")).otherwise(F.col("responders_restore"))
    changed = transitions.where(F.col("standing").isin(*LIVE)).join(clock, "org")
    requests = (
        tasks.join(clock, "org")
        .select(*REPLICA_KEY, task_rule.alias("responder_rule"))
        .unionByName(changed.select(*REPLICA_KEY, F.col("responders_list_change").alias("responder_rule")))
    )
    breadth = F.array_position(F.array(*map(F.lit, ("three", "three_and_oldest", "all"))), F.col("responder_rule"))
    return requests.groupBy(*REPLICA_KEY).agg(F.max_by("responder_rule", breadth).alias("responder_rule"))


@rule("new_status_requests", inline=True)
def with_responder_choice(requests: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the new requests that need responders chosen: those of active replicas.

    A delete-pending replica requires an answer from all its peers.
    """
    active = replicas.where(F.col("standing") == ReplicaStatus.ACTIVE)
    return requests.join(active.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")


@rule("holders", filters=True)
def holders(lists: DataFrame) -> DataFrame:
    """Return the other holders of each folder: the listed and the delete-pending replicas."""
    return lists.where((F.col("peer") != F.col("store")) & (F.col("listing") != Listing.GONE)).select(
        *REPLICA_KEY, "peer", "listing"
    )


@rule("inquiries", drives=("requests", "tasks"))
def inquiries(
    *,
    requests: DataFrame,
    responders: DataFrame,
    tasks: DataFrame,
    accepted: DataFrame,
    current: DataFrame,
    replicas: DataFrame,
    lists: DataFrame,
    stores: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Return the status requests to send now and their retry times, one row per replica and peer.

    `send_now` is true if a request is sent now; other rows only update the scheduled tasks. `must_respond` is true if the peer
    must answer, and `is_delete_pending` if the requester is delete pending. `due` is the retry time, or null for none.

    A new request goes to all holders and names the `responders`. Any `accepted` message from a peer about the folder counts as
    its answer, even one from an outdated incarnation. A silent peer is asked again after the backfill timeouts, three times.

    A delete-pending replica asks the listed replicas until it is released. It retries silent peers after the backfill timeouts.
    If a peer's `current` incarnation answers but still lacks changes, it retries after the delete-pending timeout.

    Source: R86, R87, R130-R134.
    """
    requesters = live_replicas(replicas).select(
        *REPLICA_KEY,
        (F.col("standing") == ReplicaStatus.DELETE_PENDING).alias("is_delete_pending"),
        F.col("at").alias("pending_since"),
    )
    peers = (
        holders(lists)
        .join(requesters.drop("pending_since"), list(REPLICA_KEY))
        .where((F.col("listing") == Listing.LISTED) | ~F.col("is_delete_pending"))
    )
    started = _first_requests(peers, requests=requests, responders=responders)
    ongoing = tasks.select(*INQUIRY_KEY, "attempt", "due").join(started.select(*INQUIRY_KEY), list(INQUIRY_KEY), "left_anti")
    new_peers = _new_peers(peers, requests=requests, ongoing=ongoing)
    continued = _advance(ongoing, peers=peers, answers=_answers(accepted, current=current, requesters=requesters), clock=clock)
    return _with_retry_time(started.unionByName(new_peers).unionByName(continued), stores=stores, clock=clock)


def _first_requests(peers: DataFrame, *, requests: DataFrame, responders: DataFrame) -> DataFrame:
    """Start inquiries to all other holders. The responders must answer, as must all peers of a delete-pending replica."""
    flagged = responders.select(*INQUIRY_KEY, F.lit(True).alias("is_responder"))
    recipients = peers.join(requests.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi").join(
        flagged, list(INQUIRY_KEY), "left"
    )
    return _started(recipients, must_respond=F.col("is_delete_pending") | F.coalesce("is_responder", F.lit(False)))


def _new_peers(peers: DataFrame, *, requests: DataFrame, ongoing: DataFrame) -> DataFrame:
    """Extend the `ongoing` inquiries of each delete-pending replica to the peers that it has not asked yet."""
    delete_pending = peers.where("is_delete_pending").join(requests.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti")
    candidates = delete_pending.join(ongoing.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    return _started(candidates.join(ongoing, list(INQUIRY_KEY), "left_anti"), must_respond=F.lit(True))


def _started(peers: DataFrame, *, must_respond: Column) -> DataFrame:
    """Return a new inquiry for each peer."""
    attempt = F.lit(0).cast("bigint").alias("attempt")
    return peers.select(
        *INQUIRY_KEY, "is_delete_pending", F.lit(True).alias("send_now"), must_respond.alias("must_respond"), attempt,
        F.lit(STARTED).alias("inquiry_state"),
    )  # fmt: skip


def _answers(accepted: DataFrame, *, current: DataFrame, requesters: DataFrame) -> DataFrame:
    """Return the peers from which each replica accepted a message.

    `has_replied` is true if the peer replied to a removal: it sent a status with the delete-pending flag after the removal began.
    """
    is_flagged_status = F.array_contains("flags", str(Flag.DELETE_PENDING)) & (F.col("type") == MessageType.STATUS)
    flagged = (
        _senders(current.where(is_flagged_status))
        .join(requesters.select(*REPLICA_KEY, "pending_since"), list(REPLICA_KEY))
        .where("sent_at > pending_since")
    )
    senders = _senders(accepted).select(*INQUIRY_KEY, F.lit(False).alias("has_replied"))
    return (
        senders.unionByName(flagged.select(*INQUIRY_KEY, F.lit(True).alias("has_replied")))
        .groupBy(*INQUIRY_KEY)
        .agg(F.max("has_replied").alias("has_replied"))
    )


def _senders(messages: DataFrame) -> DataFrame:
    """Return the recipient (`store`), sender (`peer`) and send time (`sent_at`) of each message."""
    return messages.select(
        "org", F.col("recipient").alias("store"), "folder", F.col("store").alias("peer"), F.col("at").alias("sent_at")
    )


def _advance(ongoing: DataFrame, *, peers: DataFrame, answers: DataFrame, clock: DataFrame) -> DataFrame:
    """Advance the `ongoing` inquiries. Those that do not change in this round are left out."""
    joined = ongoing.join(peers.drop("listing"), list(INQUIRY_KEY), "left").join(answers, list(INQUIRY_KEY), "left")
    with_time = joined.join(clock.select("org", "now"), "org")
    # `is_delete_pending` is null if the peer is no longer asked, and `has_replied` if no message from it arrived.
    ended = F.col("is_delete_pending").isNull() | (~F.col("is_delete_pending") & F.col("has_replied").isNotNull())
    answered = F.col("is_delete_pending") & F.coalesce("has_replied", F.lit(False))
    inquiry_state = F.when(ended, ENDED).when(answered, ANSWERED).when(F.col("due") <= F.col("now"), RETRIED)
    is_retry = inquiry_state == RETRIED
    # After an answer, -1 makes the next request attempt 0, which restarts the timeouts.
    attempt = F.when(is_retry, F.col("attempt") + 1).when(inquiry_state == ANSWERED, F.lit(-1)).otherwise(F.col("attempt"))
    return with_time.select(
        *INQUIRY_KEY, F.coalesce("is_delete_pending", F.lit(False)).alias("is_delete_pending"), is_retry.alias("send_now"),
        is_retry.alias("must_respond"), attempt.cast("bigint").alias("attempt"), inquiry_state.alias("inquiry_state"),
    ).where("inquiry_state is not null")  # fmt: skip


def _with_retry_time(inquiries: DataFrame, *, stores: DataFrame, clock: DataFrame) -> DataFrame:
    """Add `due`: the time at which each inquiry is repeated, or null for never."""
    with_policy = sites.with_sites(inquiries.join(clock.select("org", "now", *TIMEOUTS), "org"), stores)
    backfill_timeout = timeout(F.col("attempt"), is_same_site=sites.is_same_site())
    wait = F.when(F.col("inquiry_state") == ANSWERED, F.col("delete_pending_timeout_s")).otherwise(backfill_timeout)
    has_retries = F.col("must_respond") & (F.col("is_delete_pending") | (F.col("attempt") < MAX_STATUS_RETRIES))
    is_retried = (F.col("inquiry_state") == ANSWERED) | ((F.col("inquiry_state") != ENDED) & has_retries)
    due = F.when(is_retried, F.timestamp_add("SECOND", wait, F.col("now")))
    return with_policy.select(
        *INQUIRY_KEY, "send_now", "must_respond", "attempt", F.col("now").alias("since"), due.alias("due"), "is_delete_pending"
    )


@rule("status_timers", inline=True)
def restart_timer(changed: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Schedule the next unsolicited status of each replica that received or assigned a change number in this round.

    Every change restarts the wait. If the policy has fixed times of day (`status_clock_s`), the status waits for the next one.

    A `flush` sends early what its cycle would have sent, and the wait starts with that cycle. Further flushes before then leave
    the task as it is, so their rounds need not write it. A cycle that is longer than the wait is not awaited.

    Source: R136, R137.
    """
    cycle = F.timestamp_micros(round_up_to_cycle(F.unix_micros("now"), F.col("start"), F.col("interval_s")))
    awaits_cycle = F.col("flush") & (F.col("interval_s") <= F.col("status_after_s"))
    since = F.when(awaits_cycle, cycle).otherwise(F.col("now")).alias("since")
    policy = clock.select("org", since, "status_after_s", "status_clock_s")
    with_policy = changed.select(*REPLICA_KEY).distinct().join(policy, "org")
    earliest = F.timestamp_add("SECOND", F.col("status_after_s"), F.col("since"))
    return with_policy.select(*REPLICA_KEY, "since", _next_status_time(earliest).alias("due"))


def _next_status_time(earliest: Column) -> Column:
    """Return the first time in `status_clock_s` at or after `earliest`, or `earliest` if the policy has none."""
    midnight = F.date_trunc("DAY", earliest)

    def next_at(second: Column) -> Column:
        today = F.timestamp_add("SECOND", second, midnight)
        return F.when(today >= earliest, today).otherwise(F.timestamp_add("DAY", F.lit(1), today))

    return F.when(F.size("status_clock_s") == 0, earliest).otherwise(F.array_min(F.transform("status_clock_s", next_at)))


@rule("validated", inline=True)
def answerable(accepted: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the messages whose recipient is still active or delete pending after this round's edits."""
    live = live_replicas(replicas).select("org", F.col("store").alias("recipient"), "folder")
    return accepted.join(live, ["org", "recipient", "folder"], "left_semi")


@rule(like="replicas", inline=True)
def live_replicas(replicas: DataFrame) -> DataFrame:
    """Return the replicas that send status: the active and delete-pending ones."""
    return replicas.where(F.col("standing").isin(*LIVE))


@rule("keys")
def unsolicited_due(due: DataFrame, *, changed: DataFrame) -> DataFrame:
    """Return the replicas whose unsolicited status is `due`, except those that `changed` now, which restarts the wait.

    Source: R136.
    """
    keys = due.select(*REPLICA_KEY).distinct()
    return keys.join(changed.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti")


@rule("keys", inline=True)
def with_lagging_peers(keys: DataFrame, *, advertised: DataFrame, reports: DataFrame, peers: DataFrame) -> DataFrame:
    """Return the replicas in `keys` that advertise a range that at least one of their `peers` has not reported."""
    selected = advertised.join(keys.select(*REPLICA_KEY), list(REPLICA_KEY), "left_semi")
    return _unreported(selected, reports=reports, peers=peers).select(*REPLICA_KEY).distinct()


def _unreported(advertised: DataFrame, *, reports: DataFrame, peers: DataFrame) -> DataFrame:
    """Return, for each peer, the advertised ranges that it has not reported."""
    reported = reports.where(F.col("entry") == Entry.REPORTED).withColumn("peer", cnset.store_of("about"))
    return cnset.subtract(advertised.join(peers, list(REPLICA_KEY)), reported, (*REPLICA_ORIGIN_KEY, "peer"))


@rule("repeating", probed=True)
def repeating_orgs(clock: DataFrame) -> DataFrame:
    """Return the organizations whose policy repeats status messages."""
    return clock.where("size(status_again_s) > 0").select("org", "now", "status_again_s")


@rule("repeats", drives=("behind", "repeat_tasks"), needs=("keys", "policies"))
def repeat(
    behind: DataFrame,
    repeat_tasks: DataFrame,
    *,
    status_tasks: DataFrame,
    keys: DataFrame,
    changed: DataFrame,
    policies: DataFrame,
) -> DataFrame:
    """Schedule repeated status messages, with exponential backoff, for the replicas with a lagging peer (`behind`).

    `keys` are the replicas in this round, `repeat_tasks` their repeat tasks, `status_tasks` their unsolicited status tasks, and
    `policies` the result of `repeating_orgs`.

    In the result, `send_now` is true if a status is sent now. `due` is null while the unsolicited status is still pending or no
    peer lags. Otherwise the wait starts at the first value of `status_again_s` and doubles up to the second.
    """
    joined = (
        keys.select(*REPLICA_KEY)
        .distinct()
        .join(policies, "org")
        .join(repeat_tasks.select(*REPLICA_KEY, "attempt", "due"), list(REPLICA_KEY), "left")
        .join(status_tasks.select(*REPLICA_KEY, F.col("due").alias("status_due")), list(REPLICA_KEY), "left")
        .join(behind.withColumn("behind", F.lit(True)), list(REPLICA_KEY), "left")
        .join(changed.select(*REPLICA_KEY).distinct().withColumn("changed", F.lit(True)), list(REPLICA_KEY), "left")
    )
    status_pending = F.col("changed").isNotNull() | F.coalesce(F.col("status_due") > F.col("now"), F.lit(False))
    is_paused = status_pending | F.col("behind").isNull()
    send_now = ~is_paused & F.coalesce(F.col("due") <= F.col("now"), F.lit(False))
    attempt = F.when(F.col("due").isNull(), F.lit(0)).when(send_now, F.col("attempt") + 1).otherwise(F.col("attempt"))
    first_wait, longest_wait = F.element_at("status_again_s", 1), F.element_at("status_again_s", 2)
    backoff_factor = F.pow(F.lit(2.0), F.least(attempt, F.lit(30)))
    wait = F.least((first_wait * backoff_factor).cast("bigint"), longest_wait)
    next_due = F.when(send_now | F.col("due").isNull(), F.timestamp_add("SECOND", wait, F.col("now"))).otherwise(F.col("due"))
    return joined.select(
        *REPLICA_KEY,
        send_now.alias("send_now"),
        attempt.cast("bigint").alias("attempt"),
        F.col("now").alias("since"),
        F.when(~is_paused, next_due).alias("due"),
        F.col("due").alias("previous_due"),
    ).where("due is not null or previous_due is not null")
