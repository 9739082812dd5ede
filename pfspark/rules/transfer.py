"""Transfer between lakes: the messages, change rows and bodies that a host takes from a peer.

A message names the change numbers that it carries. Within one lake, their rows and bodies are already there. Between lakes they
must be copied, and a number stays in the message only if they are. The recipient detects the others as gaps and backfills them.
"""

from __future__ import annotations

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.model.blocks import INTACT_LIST
from pfspark.model.constants import (
    CHANGE_MESSAGE_TYPES,
    HIERARCHY,
    LIVE,
    REPLICA_PREFIX,
    Action,
    Flag,
    Listing,
    MessageType,
    Reason,
    ReplicaStatus,
    RoundKind,
    TaskKind,
)
from pfspark.model.keys import (
    CHANGE_KEY,
    FOLDER_KEY,
    MESSAGE_KEY,
    ORIGIN_KEY,
    REPLICA_KEY,
    REPLICA_ORIGIN_KEY,
    REPLICA_RANGE_KEY,
    STORE_KEY,
)
from pfspark.model.table import RANGE
from pfspark.spark.graph.dag import rule

HASHES = "hash string"
INTACT_BODY = "sha2(body, 256) = hash AND octet_length(body) = size"
"""The SQL condition for a row of `content` whose body matches its hash and size."""
INTACT = f"CASE WHEN blocks IS NULL THEN coalesce({INTACT_BODY}, false) ELSE {INTACT_LIST} END"
"""The SQL condition for an undamaged row of `content`, which may also be a block list."""


@rule(like="messages", inline=True)
def addressed_to_local(messages: DataFrame, *, local: DataFrame, hosted: DataFrame) -> DataFrame:
    """Return a peer's messages to the `local` stores, with only these as recipients.

    A message is refused unless its sender is one of the stores that the directory places at the peer (`hosted`).

    Source: R56, R59.
    """
    stores = local.groupBy("org").agg(F.collect_set("store").alias("_local"))
    joined = messages.join(stores, "org").join(hosted.withColumn("_hosted", F.lit(True)), list(STORE_KEY), "left")
    is_genuine = F.col("_hosted").isNotNull() & cnset.store_of("sender").eqNullSafe(F.col("store"))
    local_recipients = F.filter("recipients", lambda recipient: F.array_contains("_local", recipient["store"]))
    checked = F.transform(
        local_recipients,
        lambda recipient: recipient.withField("lost", F.when(is_genuine, recipient["lost"]).otherwise(Reason.WRONG_HOST)),
    )
    return joined.withColumn("recipients", checked).where("size(recipients) > 0").select(*messages.columns)


@rule("carried", inline=True)
def carried_ranges(messages: DataFrame) -> DataFrame:
    """Return the ranges that the messages carry, for each recipient (`store`) to which they are deliverable."""
    deliveries = messages.where(F.col("type").isin(*CHANGE_MESSAGE_TYPES)).select(
        *MESSAGE_KEY, "folder", "carries", F.inline("recipients")
    )
    return deliveries.where("lost is null").select(*REPLICA_KEY, "message_id", F.inline("carries"))


@rule("keys", drives=("replicas", "announced"), inline=True)
def receiving_replicas(replicas: DataFrame, announced: DataFrame, *, local: DataFrame) -> DataFrame:
    """Return the replicas that may accept content in this round: the live ones, and those that `announced` changes list.

    `announced` has the hierarchy changes that arrive in the same round, which are merged before content is validated.
    """
    entries = announced.select("org", F.col("object").alias("folder"), F.inline("properties"))
    listed = entries.where(F.col("value") == Listing.LISTED).join(local, "org")
    added = listed.where(F.col("name") == F.concat(F.lit(REPLICA_PREFIX), "store")).select(*REPLICA_KEY)
    return replicas.where(F.col("standing").isin(*LIVE)).select(*REPLICA_KEY).unionByName(added).distinct()


@rule("recipients", needs=("offered", "receivers"))
def lacking_recipients(offered: DataFrame, *, receivers: DataFrame, held: DataFrame) -> DataFrame:
    """Return each replica of another host with the `receivers` (`peer`) that lack some of the ranges that it has `offered`."""
    pairs = offered.join(receivers.select(*FOLDER_KEY, F.col("store").alias("peer")), list(FOLDER_KEY))
    at_peers = held.withColumnRenamed("store", "peer").join(offered.select(*REPLICA_KEY).distinct(), list(FOLDER_KEY))
    return cnset.subtract(pairs, at_peers, (*REPLICA_ORIGIN_KEY, "peer")).select(*REPLICA_KEY, "peer").distinct()


@rule("ranges")
def at_replicas(ranges: DataFrame, *, replicas: DataFrame) -> DataFrame:
    """Return the ranges of the hierarchy and of the given replicas. A host copies no content of any other folder."""
    marked = ranges.join(replicas.withColumn("_has_replica", F.lit(True)), list(REPLICA_KEY), "left")
    return marked.where(F.col("_has_replica") | (F.col("folder") == HIERARCHY)).select(*REPLICA_RANGE_KEY)


@rule("ranges", needs=("ranges",))
def outside_replicas(ranges: DataFrame, *, needed: DataFrame) -> DataFrame:
    """Return the ranges of the replicas that are not in `needed`."""
    return ranges.join(needed.select(*REPLICA_KEY), list(REPLICA_KEY), "left_anti")


@rule(like="offered")
def new_changes(offered: DataFrame, *, known: DataFrame, clocks: DataFrame) -> DataFrame:
    """Return the `offered` changes that this lake lacks, dated with the local round. `made_at` keeps the time of the edit."""
    new = offered.join(known.select(*CHANGE_KEY), list(CHANGE_KEY), "left_anti")
    return new.join(clocks, "org").withColumn("at", F.col("now")).select(*offered.columns)


@rule("ranges", needs=("needed",))
def incomplete_ranges(needed: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return the `needed` ranges of each origin for which `changes`, the rows in these ranges, has too few or too many."""
    expected = cnset.size(cnset.canonical(needed, ORIGIN_KEY), ORIGIN_KEY)
    found = changes.groupBy(*ORIGIN_KEY).agg(F.count(F.lit(1)).alias("size"))
    return needed.join(expected.join(found, [*ORIGIN_KEY, "size"], "left_anti"), list(ORIGIN_KEY), "left_semi")


@rule("ranges", adds="reason string", needs=("ranges",))
def without_changes(ranges: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return the parts of the ranges for which there is no row in `changes`."""
    present = cnset.canonical(changes.select(*ORIGIN_KEY, *cnset.alone()), ORIGIN_KEY)
    at_stores = present.join(ranges.select(*REPLICA_ORIGIN_KEY).distinct(), list(ORIGIN_KEY))
    return cnset.subtract(ranges, at_stores, REPLICA_ORIGIN_KEY).withColumn("reason", F.lit(str(Reason.MISSING_CHANGE)))


@rule(HASHES)
def body_hashes(changes: DataFrame) -> DataFrame:
    """Return the distinct hashes of the bodies that the changes refer to."""
    return referenced_hashes(changes).distinct()


@rule(HASHES, inline=True)
def referenced_hashes(changes: DataFrame) -> DataFrame:
    """Return the hash of each change that refers to a body. Unlike `body_hashes`, this needs no shuffle."""
    return changes.where(F.col("hash").isNotNull() & (F.col("action") != Action.DELETE)).select("hash")


@rule("first timestamp, last timestamp")
def ingestion_period(changes: DataFrame, *, ledger: DataFrame) -> DataFrame:
    """Return the system times between which a peer has probably stored the bodies of some of its changes.

    A body is written just before its edit, which the organization's next round ingests unless it is not due yet.
    """
    rounds = changes.groupBy("org").agg(F.min("round").alias("_first"), F.max("round").alias("_last"))
    has_ingested = (F.col("kind") == RoundKind.PLAYED) & F.array_contains("turns.org", F.col("org"))
    is_earlier = (has_ingested | (F.col("kind") == RoundKind.CREATED)) & (F.col("round") < F.col("_first"))
    return ledger.crossJoin(rounds).agg(
        F.max(F.when(is_earlier, F.col("began"))).alias("first"),
        F.max(F.when(F.col("round") == F.col("_last"), F.col("ended"))).alias("last"),
    )


@rule(needs=("hashes", "present"), amends="hashes")
def absent_bodies(hashes: DataFrame, *, present: DataFrame) -> DataFrame:
    """Return the rows of `hashes` whose hash is not in `present`."""
    return hashes.join(present.select("hash"), "hash", "left_anti")


@rule("hash string, rows bigint, first timestamp, last timestamp", drives=("hashes",))
def survey_bodies(hashes: DataFrame, *, content: DataFrame) -> DataFrame:
    """Compare the wanted `hashes` with a peer's `content` in one shuffle, without reading a body.

    The row without a hash sums up the wanted bodies: their number of `rows`, and when the `first` and the `last` were added. Each
    other body has a row of its own, and so has each wanted hash that the peer lacks, with zero `rows`.
    """
    wanted = hashes.select("hash", F.lit(None).cast("timestamp").alias("at"), F.lit(0).alias("rows"))
    both = wanted.unionByName(content.where("hash is not null").select("hash", "at", F.lit(1).alias("rows")))
    by_hash = both.groupBy("hash").agg(
        (F.min("rows") == 0).alias("wanted"),
        F.sum("rows").alias("rows"),
        F.min("at").alias("first"),
        F.max("at").alias("last"),
        F.count("at").alias("dated_rows"),
    )
    separate_hash = F.when(~F.col("wanted") | (F.col("rows") == 0), F.col("hash"))
    # A scan by time also returns the rows that an external writer left undated, so such a surplus body has no `first`.
    first = F.when(separate_hash.isNull() | (F.col("dated_rows") == F.col("rows")), F.col("first"))
    return by_hash.groupBy(separate_hash.alias("hash")).agg(
        F.sum("rows").alias("rows"), F.min(first).alias("first"), F.max("last").alias("last")
    )


@rule(like="surveyed")
def wanted_total(surveyed: DataFrame) -> DataFrame:
    """Return the row of `survey_bodies` that sums up the wanted bodies, if the peer has any."""
    return surveyed.where("hash is null")


@rule(HASHES)
def not_offered(surveyed: DataFrame) -> DataFrame:
    """Return the wanted hashes in `survey_bodies` that the peer lacks."""
    return surveyed.where("rows = 0").select("hash")


@rule(HASHES)
def surplus_hashes(surveyed: DataFrame, *, total: DataFrame) -> DataFrame:
    """Return the other hashes in `survey_bodies` that may have been added between the first and the last wanted body."""
    span = F.broadcast(total.select(F.col("first").alias("_first"), F.col("last").alias("_last")))
    return (
        surveyed.where("hash is not null and rows > 0")
        .crossJoin(span)
        .where("first is null or (first <= _last and last >= _first)")
        .select("hash")
    )


@rule(like="content", inline=True)
def verified_bodies(content: DataFrame, *, clock: DataFrame) -> DataFrame:
    """Return the bodies that match their hash and size, dated `now`."""
    return content.where(INTACT).crossJoin(F.broadcast(clock)).withColumn("at", F.col("now")).select(*content.columns)


@rule(HASHES, adds="reason string", needs=("failed",))
def failure_reasons(failed: DataFrame, *, offered: DataFrame) -> DataFrame:
    """Say why each body could not be copied: it is damaged if the peer has a row for it, and missing otherwise."""
    stored = offered.select("hash", F.lit(str(Reason.DAMAGED_BODY)).alias("reason")).distinct()
    return failed.distinct().join(stored, "hash", "left").fillna(str(Reason.MISSING_BODY), ["reason"])


@rule(like="changes", adds="reason string", needs=("changes", "failed"))
def changes_without_body(changes: DataFrame, *, failed: DataFrame) -> DataFrame:
    """Return the changes whose body could not be copied, with the reason."""
    return changes.where(F.col("action") != Action.DELETE).join(failed, "hash")


@rule("ranges", adds="reason string", needs=("changes", "needed"))
def at_recipients(changes: DataFrame, *, needed: DataFrame) -> DataFrame:
    """Return the result of `changes_without_body` as ranges of the recipients that need them."""
    return cnset.within(changes.select(*CHANGE_KEY, "reason"), needed, ORIGIN_KEY).select(
        *REPLICA_ORIGIN_KEY, *cnset.alone(), "reason"
    )


@rule("ranges", inline=True)
def usable_ranges(ranges: DataFrame, *, unusable: DataFrame) -> DataFrame:
    """Return the ranges without the `unusable` ones."""
    return cnset.subtract(ranges, unusable, REPLICA_ORIGIN_KEY)


@rule(needs=("bodyless", "superseded"), amends="bodyless")
def unless_superseded(bodyless: DataFrame, *, superseded: DataFrame) -> DataFrame:
    """Drop the versions that a later version hides at the recipient. They need no body, and preserve the lineage."""
    return bodyless.join(superseded.withColumnRenamed("cn", "cn_min"), [*REPLICA_ORIGIN_KEY, "cn_min"], "left_anti")


@rule(needs=("messages", "without_replica"), amends="messages")
def refuse_without_replica(messages: DataFrame, *, without_replica: DataFrame) -> DataFrame:
    """Refuse the content for the stores in `without_replica`, because its changes and bodies were not copied (R74)."""
    stores = without_replica.groupBy(*FOLDER_KEY).agg(F.collect_set("store").alias("_without_replica"))

    def refused(recipient: Column) -> Column:
        is_refused = F.col("type").isin(*CHANGE_MESSAGE_TYPES) & F.array_contains("_without_replica", recipient["store"])
        return recipient.withField("lost", F.coalesce(recipient["lost"], F.when(is_refused, Reason.NO_REPLICA_HERE)))

    joined = messages.join(stores, list(FOLDER_KEY), "left")
    return joined.withColumn("recipients", F.transform("recipients", refused)).select(*messages.columns)


@rule(needs=("messages", "refused"), amends="messages")
def split_refused(messages: DataFrame, *, refused: DataFrame) -> DataFrame:
    """Move the `refused` ranges out of each message, into one refused message per reason, with the ID `<id>/<reason>`.

    Refusing the whole message would let one damaged body block all changes that are packed with it, on every retry. The rest of
    the message keeps the sender's status, from which the recipient detects the gap.
    """
    by_message = (*MESSAGE_KEY, "origin")
    overlap = cnset.meet(carried_ranges(messages), cnset.canonical(refused, (*REPLICA_ORIGIN_KEY, "reason")), REPLICA_ORIGIN_KEY)
    refused_ranges = cnset.canonical(overlap, (*by_message, "reason"))
    affected = messages.join(refused_ranges.select(*MESSAGE_KEY), list(MESSAGE_KEY), "left_semi")
    remaining_ranges = cnset.subtract(affected.select(*MESSAGE_KEY, F.inline("carries")), refused_ranges, by_message)
    trimmed = affected.drop("carries").join(_as_arrays(remaining_ranges, *MESSAGE_KEY), list(MESSAGE_KEY), "left")
    refusals = affected.drop("carries").join(_as_arrays(refused_ranges, *MESSAGE_KEY, "reason"), list(MESSAGE_KEY))
    refusal_columns = {
        "message_id": F.concat_ws("/", "message_id", "reason"),
        "recipients": F.transform(
            "recipients", lambda recipient: recipient.withField("lost", F.coalesce(recipient["lost"], "reason"))
        ),
        "status": F.slice("status", 1, 0),
        "bytes": F.lit(0).cast("bigint"),
    }
    return (
        messages.join(affected.select(*MESSAGE_KEY), list(MESSAGE_KEY), "left_anti")
        .unionByName(trimmed.withColumn("carries", F.coalesce("carries", F.array().cast(f"array<{RANGE}>"))))
        .unionByName(refusals.withColumns(refusal_columns).drop("reason"))
    )


def _as_arrays(ranges: DataFrame, *key: str) -> DataFrame:
    return ranges.groupBy(*key).agg(F.array_sort(F.collect_list(F.struct("origin", "cn_min", "cn_max"))).alias("carries"))


@rule(like="messages", probed=True)
def of_type(messages: DataFrame, *, type: MessageType, flag: Flag | None = None) -> DataFrame:
    """Return the messages of one type, optionally only those with a flag."""
    return messages.where((F.col("type") == type) & (F.array_contains("flags", str(flag)) if flag else F.lit(True)))


@rule("org string, message_id string", needs=("replies", "replicas"))
def stale_replies(replies: DataFrame, *, ledger: DataFrame, echo_key: str, replicas: DataFrame) -> DataFrame:
    """Return the replies that a peer sent before it had read the request of a delete-pending replica.

    The peer's ledger echoes, under `echo_key`, the time of the last messages that it had pulled from this lake. That time and the
    start of the removal are both on this lake's clock, so the result does not depend on the peer's.
    """
    echoes = ledger.select("round", F.try_element_at("cursors", F.lit(echo_key)).alias("echo"))
    deliveries = replies.select(*MESSAGE_KEY, "folder", "round", F.explode("recipients.store").alias("store"))
    delete_pending = replicas.where(F.col("standing") == ReplicaStatus.DELETE_PENDING).select(*REPLICA_KEY, "at")
    joined = deliveries.join(delete_pending, list(REPLICA_KEY)).join(echoes, "round", "left")
    return joined.where("coalesce(echo, 0) < unix_micros(at)").select(*MESSAGE_KEY)


@rule(like="messages", inline=True)
def mark_arrived(messages: DataFrame, *, stale: DataFrame, clocks: DataFrame) -> DataFrame:
    """Date pulled messages with the local round, in which they are due. A `stale` reply becomes an ordinary status message."""
    joined = messages.join(clocks, "org").join(stale.distinct().withColumn("_stale", F.lit(True)), list(MESSAGE_KEY), "left")
    removal_flags = F.array(F.lit(str(Flag.DELETE_PENDING)), F.lit(str(Flag.ACKNOWLEDGE)))
    local_columns = {
        "at": F.col("now"),
        "recipients": F.transform("recipients", lambda recipient: recipient.withField("due", F.col("now"))),
        "flags": F.when(F.col("_stale"), F.array_except("flags", removal_flags)).otherwise(F.col("flags")),
    }
    return joined.withColumns(local_columns).select(*messages.columns)


@rule(needs=("rows", "remote"), amends="rows", inline=True)
def local_only(rows: DataFrame, *, remote: DataFrame, column: str = "store") -> DataFrame:
    """Drop the rows whose `column` names a store of another host."""
    remote_stores = remote.select("org", F.col("store").alias(column))
    return rows.join(remote_stores, ["org", column], "left_anti").select(*rows.columns)


@rule("org string, host string", needs=("messages", "remote"))
def recipient_hosts(messages: DataFrame, *, remote: DataFrame) -> DataFrame:
    """Return the other hosts to which the messages are addressed."""
    recipients = messages.select("org", F.explode("recipients.store").alias("store"))
    return recipients.join(remote, list(STORE_KEY)).select("org", "host").distinct()


@rule("org string, folder string")
def folders_to_erase(agenda: DataFrame, *, clocks: DataFrame) -> DataFrame:
    """Return the folders of which a replica is due to be erased."""
    return agenda.where(F.col("why") == TaskKind.ERASE).join(clocks, "org").where("due <= now").select(*FOLDER_KEY).distinct()
