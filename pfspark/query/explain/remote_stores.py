"""`why` for the stores of other hosts: what this lake has sent them, and what they have reported."""

from __future__ import annotations

from collections.abc import Mapping

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.constants import Cause, Entry, HostCause, Listing, Outcome, TaskKind
from pfspark.model.intermediate_schemas import INTERMEDIATE_SCHEMAS
from pfspark.model.keys import FOLDER_KEY, ORIGIN_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, REPLICA_RANGE_KEY, STORE_KEY
from pfspark.model.output_schemas import RECORD_SCHEMAS
from pfspark.query.explain import causes, reasons, subjects
from pfspark.query.explain.reasons import CauseText, aliased, iso_time, sentence
from pfspark.query.explain.why_queries import Context
from pfspark.query.state import store_state
from pfspark.replication.state import times
from pfspark.rules import scope, sending
from pfspark.rules import state as state_rules
from pfspark.rules.dataframe_ops import union_all
from pfspark.rules.suspension import is_suspended_content
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

_SENT = "{sender} sent {item} to it in round {round}, which {host} {pulled}. {last_report}"
_MESSAGE = "{sender} sent message {message_id}"
CAUSE_TEXTS: Mapping[str, CauseText] = {
    HostCause.NOT_LISTED: CauseText(
        "It is not on this lake's copy of the folder's replica list.", "R1", "no local store lists {store}", "changes",
    ),
    HostCause.REPORTED: CauseText(
        "It is reported to have {item}{empty_text}, as of {heard_at}.", "R83", "a status listed {item} for {store}", "state",
    ),
    Cause.SUSPENDED: CauseText(
        "{creator} will not send {item} while content replication is suspended.", *reasons.CAUSE_TEXTS[Cause.SUSPENDED][1:],
    ),
    Cause.NOT_SENT: CauseText(
        "{creator} has not sent {item} to any store yet. {next_step_text}",
        "R46", "{item} is newer than the last change that {creator} sent", "state",
    ),
    HostCause.NOT_PULLED: CauseText(_SENT, "R59", _MESSAGE, "messages"),
    HostCause.PULLED: CauseText(_SENT, "R59", _MESSAGE, "messages"),
    HostCause.NOT_REPORTED: CauseText(
        "{provenance} {last_report}", "R83", "no status has listed {item} for {store}", "state",
    ),
}  # fmt: skip
"""The wording of the causes for a remote store, in the order in which they apply."""
_DETAILS = ("cause", "since", "round", "sender", "message_id", "is_empty")


def explain(context: Context, questions: Relation, *, statuses: Relation, paths: DataFrame) -> Relation:
    """Answer the questions about the stores in `statuses` (`hosts.STATUSES`), in the columns of `reasons.describe`.

    A question without an item stands for the changes that this lake knows of and that the store has not reported. `paths` is the
    result of `paths_at_all_stores`.
    """
    evaluator = context.state.evaluator
    remote_questions = evaluator.run(_at_stores(questions.node, stores=statuses.node))
    folders = evaluator.run(scope.distinct_folders(remote_questions.node))
    state = context.state.restricted(folders)
    history = {name: evaluator.matching(context.history(name), folders).node for name in ("state", "messages", "receipts")}
    applied, replicas, backfill_array = store_state.held(state), state.node("replicas"), state.node("backfill_array")
    recorded = state_rules.peer_reports(state.node("state"), replicas=replicas)
    reports = _by_described_store(state_rules.current_only(recorded, incarnations=state.node("peer_incarnations")))
    report_log = _by_described_store(history["state"])
    holdings = union_all(applied, state_rules.ranges_of(reports, entry=Entry.REPORTED))
    requested = union_all(
        subjects.item_ranges(subjects.with_item(remote_questions.node), changes=state.node("changes")),
        causes.missing_ranges(subjects.without_item(remote_questions.node), applied=holdings, backfill_array=backfill_array),
    )
    no_ranges = Relation.of((), INTERMEDIATE_SCHEMAS["ranges"].ddl).node
    classified = classify(
        requested,
        known=union_all(holdings, backfill_array, _as_ranges(state.node("changes"))),
        reports=reports,
        unsent=sending.pending(applied, sent=store_state.held(state, Entry.SENT), returned=no_ranges, replicas=replicas),
        deliveries=_deliveries(history["messages"]),
        report_log=report_log,
        lists=store_state.replica_lists(state),
        statuses=statuses.node,
        clock=Relation.of(context.clock, schema_of("clock")).node,
    )
    described = describe(
        classified,
        statuses=statuses.node,
        last_reports=_last_reports(report_log, history["receipts"]),
        sends=_next_sends(state.node("agenda"), grid=context.grid.node),
        paths=paths,
        times=times(context.at).node,
    )
    return evaluator.run(described)


@rule(like="questions")
def _at_stores(questions: DataFrame, *, stores: DataFrame) -> DataFrame:
    return questions.join(stores, list(STORE_KEY), "left_semi")


@rule(like="rows", inline=True)
def _by_described_store(rows: DataFrame) -> DataFrame:
    """Key the rows of `state` that are reports by the store that they describe, instead of the one that recorded them."""
    described_store = cnset.store_of("about")
    return rows.where(described_store != F.col("store")).withColumn("store", described_store)


@rule("ranges", inline=True)
def _as_ranges(changes: DataFrame) -> DataFrame:
    return changes.select(*ORIGIN_KEY, cnset.store_of("origin").alias("store"), *cnset.alone())


@rule("ranges", adds="round bigint, at timestamp, sender string, message_id string", inline=True)
def _deliveries(messages: DataFrame) -> DataFrame:
    """Return the ranges that the messages carry, by recipient. Messages from a disconnected store never left."""
    rows = messages.select(*FOLDER_KEY, "round", "at", F.col("store").alias("sender"), "message_id", "carries", "recipients")
    deliveries = rows.select("*", F.inline("recipients")).where("lost is null")
    return deliveries.select(*REPLICA_KEY, "round", "at", "sender", "message_id", F.inline("carries"))


@rule("keys", adds="heard timestamp")
def _last_reports(reports: DataFrame, receipts: DataFrame) -> DataFrame:
    """Return when a report about each replica last arrived, as `heard`.

    Every accepted message counts, because it carries its sender's status (R48) even if that status is unchanged.
    """
    accepted = receipts.where(F.col("message_id").isNotNull() & F.col("reason").isNull() & (F.col("outcome") != Outcome.LOST))
    direct = accepted.select(*FOLDER_KEY, cnset.store_of("sender").alias("store"), "at")
    return direct.unionByName(reports.select(*REPLICA_KEY, "at")).groupBy(*REPLICA_KEY).agg(F.max("at").alias("heard"))


@rule("org string, folder string, creator string, next_at timestamp")
def _next_sends(agenda: DataFrame, *, grid: DataFrame) -> DataFrame:
    tasks = agenda.where(F.col("why") == TaskKind.SEND).join(grid, "org")
    return tasks.select(*FOLDER_KEY, F.col("store").alias("creator"), causes.next_round_at(F.col("due")).alias("next_at"))


@rule("ranges", adds="cause string, since timestamp, round bigint, sender string, message_id string, is_empty boolean")
def classify(
    requested: DataFrame,
    *,
    known: DataFrame,
    reports: DataFrame,
    unsent: DataFrame,
    deliveries: DataFrame,
    report_log: DataFrame,
    lists: DataFrame,
    statuses: DataFrame,
    clock: DataFrame,
) -> DataFrame:
    """Split the requested ranges by their first applicable cause. Numbers that are not `known` in this lake are dropped.

    A range cites the last of the `deliveries` that carried it, or the first report in the state history (`report_log`) that
    listed it.
    """
    events = deliveries.unionByName(report_log.select(*REPLICA_RANGE_KEY, "round", "at", "entry"), allowMissingColumns=True)
    keys = requested.select(*REPLICA_ORIGIN_KEY).distinct()
    layers = {
        "requested": requested,
        "known": cnset.canonical(known, ORIGIN_KEY).join(keys, list(ORIGIN_KEY)),
        "unsent": unsent.drop("store").join(keys, list(ORIGIN_KEY)),
        "reported": reports.where(F.col("entry") == Entry.REPORTED),
        "empty": reports.where(F.col("entry") == Entry.EMPTY),
        "events": events,
    }
    counted = (rows.select(*REPLICA_RANGE_KEY, F.lit(1).alias(f"n_{name}")) for name, rows in layers.items())
    segments = cnset.coverage(REPLICA_ORIGIN_KEY, *counted).where("n_requested > 0 and n_known > 0")
    matched = cnset.within(segments.select(*REPLICA_RANGE_KEY, F.col("cn_min").alias("cn")), events, REPLICA_ORIGIN_KEY)
    cited = matched.groupBy(*REPLICA_RANGE_KEY).agg(
        F.max(F.when(F.col("entry").isNull(), F.struct("round", "at", "sender", "message_id"))).alias("message"),
        F.min(F.when(F.col("entry") == Entry.REPORTED, F.struct("round", "at"))).alias("report"),
    )
    listed = lists.where(F.col("listing") == Listing.LISTED).selectExpr(*FOLDER_KEY, "peer as store", "true as is_listed")
    joined = (
        segments.join(cited, list(REPLICA_RANGE_KEY), "left")
        .join(listed.distinct(), list(REPLICA_KEY), "left")
        .join(statuses.select(*STORE_KEY, "acknowledged"), list(STORE_KEY))
        .join(clock.select("org", "suspended"), "org")
    )
    is_unsent, cause = F.col("n_unsent") > 0, F.col("cause")
    first_cause = (
        F.when(F.col("is_listed").isNull(), HostCause.NOT_LISTED)
        .when(F.col("n_reported") > 0, HostCause.REPORTED)
        .when(F.col("message.round") > F.col("acknowledged"), HostCause.NOT_PULLED)
        .when(F.col("message").isNotNull(), HostCause.PULLED)
        .when(is_unsent & is_suspended_content(), Cause.SUSPENDED)
        .when(is_unsent, Cause.NOT_SENT)
        .otherwise(HostCause.NOT_REPORTED)
    )
    message = F.when(cause.isin(HostCause.NOT_PULLED, HostCause.PULLED), F.col("message"))
    report = F.when(cause == HostCause.REPORTED, F.col("report"))
    details = {
        "since": F.coalesce(message["at"], report["at"]),
        "round": F.coalesce(message["round"], report["round"]),
        "sender": message["sender"],
        "message_id": message["message_id"],
        "is_empty": F.col("n_empty") > 0,
    }
    return cnset.join_up(joined.withColumn("cause", first_cause).withColumns(details), REPLICA_ORIGIN_KEY, _DETAILS)


@rule(RECORD_SCHEMAS["why"].ddl, adds=reasons.SORT_COLUMNS)
def describe(
    classified: DataFrame, *, statuses: DataFrame, last_reports: DataFrame, sends: DataFrame, paths: DataFrame, times: DataFrame
) -> DataFrame:
    """Word the output of `classify`. Every explanation names the store's host, and the lake that has its actual state."""
    rows = (
        classified.withColumns({"creator": cnset.store_of("origin"), "item": reasons.range_text()})
        .join(statuses, list(STORE_KEY))
        .join(last_reports, list(REPLICA_KEY), "left")
        .join(sends, [*FOLDER_KEY, "creator"], "left")
        .join(paths, list(REPLICA_KEY), "left")
        .join(times, "org")
    )
    cause, referral = F.col("cause"), sentence("For its actual state, run `pfspark why` on the lake at {lake}.")
    is_unsent = cause == Cause.NOT_SENT
    # Every field must be nullable, because Arrow rejects a null struct with non-nullable fields.
    next_step = {"at": F.col("next_at"), "what": F.when(is_unsent, "send"), "of": F.when(is_unsent, F.col("creator"))}
    citation = {"rule": _cause_text("rule"), "says": _cause_text("finding"), "table": _cause_text("table")}
    columns = {
        "at": F.col("now"),
        "folder": F.coalesce("path", "folder"),
        "here": cause == HostCause.REPORTED,
        "says": F.concat_ws(" ", sentence("{store} runs at host {host}."), _cause_text("says"), "note", referral),
        "next": F.when(is_unsent, F.struct(*aliased(next_step))),
        "because": F.array(F.struct(*aliased(citation), "round", F.col("since").alias("at"))),
        "is_edit": F.lit(False),
        "range_folder": F.col("folder"),
        "rank": F.array_position(F.lit([*map(str, CAUSE_TEXTS)]), cause),
        "life": cnset.life_of("origin").cast("bigint"),
        "submitted": F.lit(None).cast("timestamp"),
        "edit_id": F.lit(None).cast("string"),
        "folder_id": F.col("folder"),
    }
    return rows.withColumns(_phrases()).select(*STORE_KEY, "id", "item", "cause", "since", "creator", "cn_min", *aliased(columns))


def _phrases() -> dict[str, Column]:
    """Return the parts of sentences that the templates refer to."""
    unpulled = F.when(F.col("is_read"), "has not pulled yet").otherwise("is not known to have pulled")
    last_report = F.format_string("Its last report, received at %s, does not list the change.", iso_time("heard"))
    next_send = F.format_string("It will send the change at %s.", iso_time("next_at"))
    is_own = F.col("creator") == F.col("store")
    return {
        "heard_at": iso_time("heard"),
        "empty_text": F.when(F.col("is_empty"), " without content").otherwise(""),
        "pulled": F.when(F.col("cause") == HostCause.PULLED, "has pulled").otherwise(unpulled),
        "last_report": F.when(F.col("heard").isNull(), "No report of its replica has arrived.").otherwise(last_report),
        "next_step_text": F.when(F.col("next_at").isNull(), "The time of the next step is unknown.").otherwise(next_send),
        "provenance": F.when(is_own, sentence("It created {item}.")).otherwise(sentence("This lake has not sent {item} to it.")),
    }


def _cause_text(field: str) -> Column:
    return reasons.cause_text(field, CAUSE_TEXTS)
