"""The output of `why`: a sentence for each finding, the rules that decided it, and the rows that support it."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset, cntext
from pfspark.model.constants import DELETED, HIERARCHY, VERIFICATION_FAILURES, Cause, HostCause, Reason, ReplicaStatus
from pfspark.model.keys import REPLICA_KEY, STORE_KEY
from pfspark.model.output_schemas import RECORD_SCHEMAS, JsonRecord
from pfspark.query.explain.causes import next_round_at
from pfspark.rules.edit_refs import own_item
from pfspark.spark.graph.dag import rule

HELD_CAUSES = (Cause.HERE, Cause.SUPERSEDED, Cause.DELETED, Cause.EXPIRED, Cause.LOSER)
"""The causes that mean that the store has the change."""
ORDER: Mapping[str, int] = {cause: index for index, cause in enumerate((*Cause, *HostCause))}
SORT = ("is_edit", "org", "store", "range_folder", "rank", "creator", "life", "cn_min", "submitted", "edit_id", "folder_id")
"""The sort columns for the output of `describe`: ranges by replica, cause and number, then edits by store and age."""
SORT_COLUMNS = (
    "is_edit boolean, range_folder string, rank bigint, creator string, life bigint, cn_min bigint, submitted timestamp, "
    "edit_id string, folder_id string"
)
"""The columns of `SORT` that the `why` record lacks."""


class CauseText(NamedTuple):
    """The wording of a cause.

    The templates refer to columns in braces; see `_with_phrases`.

    Attributes:
        says: The template of the explanation.
        rule: The ID of the deciding rule.
        finding: The template of the supporting finding.
        table: The table that supports the finding.
    """

    says: str
    rule: str
    finding: str
    table: str


_PENDING = "Edit {edit_id} at {other_store} is waiting to be processed by a round."
_REFUSED = "{other_store} refused edit {edit_id}: {refusal}."
CAUSE_TEXTS: Mapping[str, CauseText] = {
    Cause.HERE: CauseText("{store} has {item}.", "R75", "{store} recorded {item} as applied", "state"),
    Cause.SUPERSEDED: CauseText(
        "{store} has {item}, but it is superseded by {version}.", "F27", "{version} is derived from {item}", "changes",
    ),
    Cause.DELETED: CauseText(
        "{store} has {item}, but the item was deleted by {version}.", "F28", "{version} is a deletion", "changes",
    ),
    Cause.EXPIRED: CauseText(
        "{store} has no content for {item} because the item expired.",
        "F56", "{store} recorded {item} as applied without content", "state",
    ),
    Cause.LOSER: CauseText(
        "{store} has {item}, which lost a conflict to {version}. Both versions are kept.",
        "F31", "{version} takes precedence over {item} in conflict resolution", "changes",
    ),
    Cause.NOT_TAKEN_IN: CauseText(_PENDING, "R30", _PENDING, "edits"),
    Cause.REFUSED: CauseText(_REFUSED, "R30", _REFUSED, "receipts"),
    Cause.NO_REPLICA: CauseText("{store} {absence_text}.", "R1", "{store} {absence_text}", "replicas"),
    Cause.SUSPENDED: CauseText(
        "{store} cannot receive {item} while content replication is suspended.",
        "F69", "content replication is suspended for the organization", "organizations",
    ),
    Cause.NOT_SENT: CauseText(
        "{other_store} has not sent {item} to any store yet. {next_step_text}",
        "R46", "{item} is newer than the last change that {other_store} sent", "state",
    ),
    Cause.ON_ITS_WAY: CauseText(
        "A message with {item} is in transit from {other_store} to {store}. {next_step_text}",
        "R59", "{other_store} sent message {message_id}", "messages",
    ),
    Cause.ASKED: CauseText(
        "{store} requested {item} from {source} (attempt {attempt}). {next_step_text}",
        "R94", "{store} sent a backfill request", "backfill",
    ),
    Cause.WAITING_TO_ASK: CauseText(
        "{store} is missing {item} and is waiting for the backfill timeout. {next_step_text}",
        "R91", "{store} added the change to its backfill array", "backfill",
    ),
    Cause.NOBODY_HAS_IT: CauseText(
        "{store} is missing {item}, and no eligible backfill source still advertises it.",
        "R88", "{store} added the change to its backfill array", "backfill",
    ),
    Cause.REFUSED_HERE: CauseText(
        "{store} refused {item} from {other_store}: {refusal}.", "R74", "{store} refused message {message_id}", "receipts",
    ),
    Cause.NOT_HEARD: CauseText(
        "{store} {unaware_text}. {next_step_text}",
        "R85", "{creator} created the change, but no message has advertised it to {store}{since_text}", "changes",
    ),
}  # fmt: skip
CITED_RULES: Mapping[str, str] = {
    "F8": "A restored store starts a new incarnation, so it never assigns a change number that it has used before.",
    "F27": "A version includes another if its change number for every origin is at least as high.",
    "F28": "A version supersedes any version that it strictly includes. Two versions conflict if neither includes the other.",
    "F31": "The most recently modified version wins a conflict. Ties go to the larger origin. Losing versions are kept.",
    "F56": "Items older than the folder's age limit expire nightly. Their change numbers count as applied without content.",
    "F69": "Suspending replication pauses content replication for the whole organization. Hierarchy replication continues.",
    "Q10": "A missing change keeps its entry and timestamp in the backfill array, regardless of what other stores report later.",
}
"""The cited rules that are not in the rule catalog: facts about Exchange, and interpretations of open questions."""
_NEXT_STEPS = {
    "send": "It will send the change",
    "arrive": "It will arrive",
    "ask": "It will request backfill from {next_store}",
    "ask_again": "If no response arrives, it will send another request to {next_store}",
    "hear": "It will be notified by a {next_type} message from {next_store}",
}
_FAILURE_ADVICE = {
    Reason.DAMAGED_BODY: "The body at the sender's host is damaged. Run `pfspark audit --repair-plan` there.",
    Reason.MISSING_BODY: "The sender's host no longer has the body. Run `pfspark audit` there.",
    Reason.NO_SPACE: "The file does not fit on the disk of the recipient's lake. Free some space there.",
    Reason.MISSING_CHANGE: "The sender's host has no intact row for the change. Run `pfspark audit` there.",
    Reason.WRONG_HOST: "The message came from a lake that does not run its sender. Apply the same file at every host.",
}
_RETIRED = "{store} is retired. To reactivate it, run `pfspark store set {store} --not-retired`."
_FIELD = re.compile(r"\{(\w+)\}")


@rule(like="explained", adds="item string, edit_id string, submitted timestamp")
def findings(explained: DataFrame, edits: DataFrame, *, conditions: DataFrame, grid: DataFrame) -> DataFrame:
    """Combine explained ranges and edits without a number. An edit at a store that is down has no predicted round."""
    ranges = explained.withColumn("item", range_text())
    down = conditions.where("down").select("org", F.col("store").alias("edit_store"), "down")
    is_pending = F.col("reason").isNull()
    columns = {
        "cause": F.when(is_pending, Cause.NOT_TAKEN_IN).otherwise(Cause.REFUSED),
        "item": F.when(F.col("name") != "", F.col("name")).otherwise(own_item()),
        "since": F.when(is_pending, F.col("at")).otherwise(F.col("refused_at")),
        "submitted": F.col("at"),
        "other_store": F.col("edit_store"),
        "next_at": F.when(is_pending & F.col("down").isNull(), next_round_at(F.coalesce("at", "now"))),
        "next_action": F.when(is_pending, "take_in"),
        "next_store": F.col("edit_store"),
    }
    joined = edits.join(down, ["org", "edit_store"], "left").join(grid, "org")
    return ranges.unionByName(joined.select(*REPLICA_KEY, "edit_id", "reason", *aliased(columns)), allowMissingColumns=True)


def range_text() -> Column:
    """Format a row's range as a CNSet."""
    last = F.when(F.col("cn_max") > F.col("cn_min"), F.col("cn_max").cast("string"))
    return F.concat_ws("-", cnset.number_of("origin", "cn_min"), last)


@rule(
    like="findings",
    adds="path string, id string, deleted boolean, retired boolean, since_round bigint, at_round bigint, now timestamp",
)
def annotated(
    findings: DataFrame, *, paths: DataFrame, folder_properties: DataFrame, stores: DataFrame, rounds: DataFrame, times: DataFrame
) -> DataFrame:
    """Add the columns that the wording depends on. `deleted` is null if the store does not know the folder."""
    key = list(REPLICA_KEY)
    known_folders = (
        folder_properties.join(findings, key, "left_semi").groupBy(*key).agg(F.max(F.col("property") == DELETED).alias("deleted"))
    )
    rows = findings.join(paths.select(*key, "path", "id"), key, "left").join(known_folders, key, "left")
    for time in ("since", "at"):
        round_numbers = rounds.select("org", F.col("now").alias(time), F.col("round").alias(f"{time}_round"))
        rows = rows.join(round_numbers, ["org", time], "left")
    return rows.join(stores.select(*STORE_KEY, "retired"), list(STORE_KEY), "left").join(times, "org")


@rule(RECORD_SCHEMAS["why"].ddl, adds=SORT_COLUMNS)
def describe(findings: DataFrame) -> DataFrame:
    """Return `annotated` findings in the columns of the `why` record, followed by those that `SORT` needs."""
    is_held, is_range = F.col("cause").isin(*HELD_CAUSES), F.col("edit_id").isNull()
    retired = is_range & ~is_held & F.coalesce("retired", F.lit(True))
    next_step = F.struct(*aliased({"at": F.col("next_at"), "what": F.col("next_action"), "of": F.col("next_store")}))
    columns = {
        "at": F.col("now"),
        "folder": F.coalesce("path", "folder"),
        "here": is_held,
        "says": F.concat_ws(" ", cause_text("says"), _failure_text(), F.when(retired, sentence(_RETIRED))),
        "next": F.when(F.col("next_action").isNotNull(), next_step),
        "because": _citations(),
        "is_edit": ~is_range,
        "range_folder": F.when(is_range, F.col("folder")),
        "rank": F.when(is_range, F.array_position(F.lit([*map(str, Cause)]), F.col("cause"))),
        "life": cnset.life_of("origin").cast("bigint"),
        "folder_id": F.col("folder"),
    }
    kept_columns = (*STORE_KEY, "id", "item", "cause", "since", "creator", "cn_min", "submitted", "edit_id")
    return _with_phrases(findings).select(*kept_columns, *aliased(columns))


def _with_phrases(findings: DataFrame) -> DataFrame:
    """Add the parts of sentences that the templates refer to."""
    is_own = cnset.store_of("origin") == F.col("store")
    rolled_back = sentence("created {item} in an earlier incarnation of its replica and has no record of it")
    return findings.withColumns(
        {
            "creator": cnset.store_of("origin"),
            "source": F.coalesce("other_store", F.lit("another store")),
            "refusal": F.translate(F.coalesce("reason", F.lit(str(Reason.NO_REPLICA_HERE))), "_", " "),
            "unaware_text": F.when(is_own, rolled_back).otherwise(sentence("does not know that {item} exists")),
            "since_text": F.when(is_own, " since").otherwise(""),
            "absence_text": _absence_text(),
            "next_step_text": _next_step_text(),
        }
    )


def _has_failed() -> Column:
    """Return whether the row's range was refused while it was pulled from another host."""
    return F.col("edit_id").isNull() & F.col("reason").isin(*VERIFICATION_FAILURES)


def _failure_text() -> Column:
    """Describe a refusal at a pull, unless it is the cause itself, and what to do about it."""
    sender = cnset.store_of(F.split_part("message_id", F.lit("/"), F.lit(2)))  # see `addressing.address`
    refusal = F.format_string("%s refused the copy from %s: %s.", "store", sender, "refusal")
    advice = F.coalesce(*(F.when(F.col("reason") == reason, text) for reason, text in _FAILURE_ADVICE.items()))
    return F.when(_has_failed(), F.concat_ws(" ", F.when(F.col("cause") != Cause.REFUSED_HERE, refusal), advice))


def _absence_text() -> Column:
    """Describe a store that has no active replica."""
    status, deleted = F.col("standing"), F.col("deleted")
    erasing, removed = "will erase its replica during nightly maintenance", "removed from the folder's replica list"
    unknown = deleted.isNull() & (F.col("folder") != HIERARCHY)
    return (
        F.when(deleted & (status == ReplicaStatus.DELETE_NOW), f"{erasing} because the folder was deleted")
        .when(deleted, "no longer has a replica because the folder was deleted")
        .when(
            status == ReplicaStatus.DELETE_PENDING, f"is being {removed} and is waiting for other replicas to receive its changes"
        )
        .when(status == ReplicaStatus.DELETE_NOW, f"was {removed} and {erasing}")
        .when(status == ReplicaStatus.ERASED, f"was {removed} and has erased its replica")
        .when(unknown, "has not yet received the hierarchy change that created the folder, so it has no replica")
        .otherwise("has no replica of the folder, according to its copy of the replica list")
    )


def _next_step_text() -> Column:
    """Describe the next step and its time, if known."""
    step = F.coalesce(*(F.when(F.col("next_action") == action, sentence(template)) for action, template in _NEXT_STEPS.items()))
    preempted = sentence(
        "The time of the next step is unknown because {notified_store} may first learn that the folder was deleted."
    )
    return (
        F.when(F.col("next_at").isNotNull(), F.format_string("%s at %s.", step, iso_time("next_at")))
        .when(F.col("notified_store").isNotNull(), preempted)
        .otherwise("The time of the next step is unknown.")
    )


def iso_time(name: str) -> Column:
    """Format a time like `json_records.format_time`. `date_format` would depend on the session's time zone."""
    micros = F.unix_micros(name)
    utc = F.timestamp_add("MICROSECOND", micros, F.expr("timestamp_ntz'1970-01-01 00:00:00'"))
    seconds = F.translate(F.substring(utc.cast("string"), 1, 19), " ", "T")
    fraction = F.pmod(micros, F.lit(1_000_000))
    return F.concat(seconds, F.when(fraction > 0, F.format_string(".%06dZ", fraction)).otherwise("Z"))


def _citations() -> Column:
    """Return the deciding rules, each with its finding, the supporting table and the time of the supporting row."""
    cause = F.col("cause")
    no_replica = (cause == Cause.REFUSED) & (F.col("reason") == Reason.NO_REPLICA_HERE)
    main = _citation(F.when(no_replica, "R1").otherwise(cause_text("rule")), cause_text("finding"), cause_text("table"), "since")
    retry = _citation("R91", sentence("{store} retries when attempt {attempt} times out"), "agenda", "since")
    holder = _citation("Q10", sentence("{other_store} was the last store to advertise the change"), "state", "at")
    deletion = _citation(
        "R140", sentence("a deletion of the folder or an ancestor has yet to reach {notified_store}"), F.col("notice_table")
    )
    status_table = F.when(F.col("message_id").isNotNull(), "messages").otherwise("agenda")
    status = _citation(
        "R85", sentence("{next_store} will advertise the change in its next message to {store}"), status_table, "at"
    )
    failure = _citation("R74", sentence("{store} refused message {message_id}"), "receipts")
    citations = F.array(
        main,
        F.when(_has_failed() & (cause != Cause.REFUSED_HERE), failure),
        F.when(cause == Cause.ASKED, retry),
        F.when((cause == Cause.NOBODY_HAS_IT) & F.col("other_store").isNotNull(), holder),
        F.when(F.col("notified_store").isNotNull(), deletion),
        F.when((cause == Cause.NOT_HEARD) & F.col("next_store").isNotNull(), status),
    )
    return F.filter(citations, lambda each: each.isNotNull())


def _citation(rule_id: str | Column, text: Column, table: str | Column, time: str | None = None) -> Column:
    # A pending edit belongs to no round, even if one ran at its time.
    round_number = F.when(F.col("cause") != Cause.NOT_TAKEN_IN, F.col(f"{time}_round")) if time else F.lit(None).cast("bigint")
    at = F.col(time) if time else F.lit(None).cast("timestamp")
    return F.struct(*aliased({"rule": F.lit(rule_id), "says": text, "table": F.lit(table), "round": round_number, "at": at}))


def cause_text(field: str, by_cause: Mapping[str, CauseText] = CAUSE_TEXTS) -> Column:
    """Return a field of the `CauseText` for the row's cause."""
    return F.coalesce(*(F.when(F.col("cause") == cause, sentence(getattr(texts, field))) for cause, texts in by_cause.items()))


def sentence(template: str) -> Column:
    """Fill in a template that names columns in braces."""
    fields = _FIELD.findall(template)
    return F.format_string(_FIELD.sub("%s", template), *fields) if fields else F.lit(template)


def aliased(columns: Mapping[str, Column]) -> list[Column]:
    """Alias each column with its key."""
    return [column.alias(name) for name, column in columns.items()]


def counted(found: Iterable[JsonRecord]) -> Iterator[JsonRecord]:
    """Summarize `why` records as one record per organization and cause, the oldest cause first."""
    oldest: dict[tuple[str, str], JsonRecord] = {}
    change_counts = Counter[tuple[str, str]]()
    replicas = defaultdict(set)
    for why_record in found:
        key = why_record["org"], why_record["cause"]
        oldest[key] = min(oldest.get(key, why_record), why_record, key=_oldest_first)
        change_counts[key] += _count(why_record)
        replicas[key].add((why_record["store"], why_record["folder"], why_record.get("id")))
    causes = (
        {
            "org": org,
            "at": why_record["at"],
            "kind": "cause",
            "cause": cause,
            "numbers": change_counts[org, cause],
            "replicas": len(replicas[org, cause]),
            **{
                name: why_record[name]
                for name in ("since", "store", "folder", "id", "item", "says", "next")
                if name in why_record
            },
        }
        for (org, cause), why_record in oldest.items()
    )
    return iter(sorted(causes, key=lambda why_record: (why_record["org"], why_record["since"] or "", ORDER[why_record["cause"]])))


def _oldest_first(why_record: JsonRecord) -> tuple[str, ...]:
    return why_record["since"] or "", why_record["store"], why_record["folder"], why_record["item"]


def _count(why_record: JsonRecord) -> int:
    return 1 if why_record["cause"] in (Cause.NOT_TAKEN_IN, Cause.REFUSED) else cntext.size(cntext.parse(why_record["item"]))
