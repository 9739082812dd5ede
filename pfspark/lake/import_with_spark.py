"""Import mail on the executors. Duplicates are found by joins, which give the same edit IDs as `mail.register`."""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial, reduce

import pyarrow as pa
from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import mail
from pfspark.lake.context import LakeContext
from pfspark.lake.submission import bulk, duplicates
from pfspark.mail.identity import canonical
from pfspark.mail.posts import EDIT_COLUMNS
from pfspark.mail.rows import BATCH_BYTES
from pfspark.mail.selection import Counts, Request
from pfspark.replication import resubmission
from pfspark.replication.loading import scan
from pfspark.spark.conversion import schema_of
from pfspark.spark.dag import rule
from pfspark.spark.relation import Relation

MAX_BATCHES = 20
"""The input is parsed in at most this many jobs, each of which reports progress and adds a branch to every later plan."""
ROW_BITS = 40
"""A message's `row` has its position in this many bits, and the number of its source above them."""

_SOURCES = "no bigint, org string, folder_name string, include_deleted boolean"
_MESSAGE = (
    "row bigint, no bigint, position bigint, org string, folder_name string, hash string, identity string, reason string, "
    "problem string, size bigint, envelope binary, subject string, sender string, sent_at timestamp, message_id string, "
    "in_reply_to string, received string, flags string, keywords string"
)


def import_messages(
    context: LakeContext, org: str, request: Request, posting: mail.Import | None, progress: Callable[[int, int], object]
) -> Counts:
    """Parse the sources once, and post the new messages in one commit. `posting` is None for a dry run."""
    evaluator, counts = context.current().evaluator, defaultdict[tuple[str, ...], Counter[str]](Counter)
    if not request.sources:
        return counts
    parsed = _parse(context, request, progress)
    sources = Relation.of(
        (
            {"no": no, "org": org, "folder_name": request.names[source.folder], "include_deleted": request.include_deleted}
            for no, source in enumerate(request.sources)
        ),
        _SOURCES,
    )
    messages = evaluator.view(_classified(parsed.node, sources=sources.node)).node
    for row in evaluator.records(_with_problems(messages), ["no", "position"]):
        request.report(row["no"], row["position"], row["reason"], row["problem"])
    new = _new_messages(context, org, evaluator.run(_numbered(messages)).node)
    largest = 0
    for row in evaluator.records(_counts(messages, new=new.node), ["no"]):
        largest = max(largest, row.pop("largest") or 0)
        counts[request.sources[row.pop("no")].folder].update(row)
    if posting and not new.is_empty:
        headers = evaluator.frame(new).withColumnRenamed("hash", "sha256").select(*EDIT_COLUMNS)
        edits = evaluator.run(Relation.lazy(headers.mapInArrow(partial(mail.edits, context=posting), schema_of("edits"))).node)
        bulk.commit(context, edits, parsed, keys=new.node, largest_body=largest)
    return counts


def _parse(context: LakeContext, request: Request, progress: Callable[[int, int], object]) -> Relation:
    evaluator = context.current().evaluator
    batch_bytes = max(BATCH_BYTES, sum(source.size for source in request.sources) // MAX_BATCHES)
    batches = []
    for mails in mail.read_batches(evaluator.spark, request.sources, batch_bytes=batch_bytes, progress=progress):
        keyed = mails.withColumn("row", F.shiftleft("no", ROW_BITS) + F.col("position")).drop("source")
        batches.append(evaluator.run(Relation.lazy(keyed.withColumnsRenamed({"raw": "body", "sha256": "hash"})).node))
    return reduce(Relation.union, batches)


@rule(f"{_MESSAGE}, is_skipped boolean", inline=True)
def _classified(parsed: DataFrame, *, sources: DataFrame) -> DataFrame:
    return parsed.join(F.broadcast(sources), "no").withColumn("is_skipped", F.col("deleted") & ~F.col("include_deleted"))


@rule("no bigint, position bigint, reason string, problem string")
def _with_problems(messages: DataFrame) -> DataFrame:
    reported = messages.where("not is_skipped and (hash is null or problem != '')")
    return reported.withColumn("reason", F.when(F.col("hash").isNull(), F.col("reason")).otherwise("incomplete"))


def _edit_id(digest: str, occurrence: str) -> Column:
    return F.concat_ws(":", F.lit("mail"), "folder_name", digest, occurrence)


@rule(f"{_MESSAGE}, occurrence int, edit_id string, id_by_bytes string")
def _numbered(messages: DataFrame) -> DataFrame:
    """Add the edit ID of each message, and the ID that an older release gave it if that differs.

    A message is dropped if it only repeats one from another file with different client flags.
    """
    same = ("folder_name", "identity")
    exact, in_source = (F.row_number().over(Window.partitionBy(*same, each).orderBy("row")) for each in ("hash", "no"))
    earlier = Window.partitionBy(*same).orderBy("row").rowsBetween(Window.unboundedPreceding, -1)
    return (
        messages.where("not is_skipped and hash is not null")
        .repartition(*same)  # one shuffle for all three windows
        .withColumns({"exact": exact, "in_source": in_source})
        .withColumn("occurrence", F.greatest("exact", "in_source"))
        .withColumn("highest", F.coalesce(F.max("occurrence").over(earlier), F.lit(0)))
        .where("occurrence > highest")
        .withColumn("edit_id", _edit_id("identity", "occurrence"))
        .withColumn("id_by_bytes", F.when(F.col("hash") != F.col("identity"), _edit_id("hash", "exact")))
    )


def _new_messages(context: LakeContext, org: str, numbered: DataFrame) -> Relation:
    """Drop the messages that an earlier import has posted, unless they were refused or lost."""
    evaluator = context.current().evaluator
    attempts = evaluator.run(duplicates.attempts(context, org, evaluator.run(_all_ids(numbered)).node)).node
    new = evaluator.run(duplicates.resubmitted(_without_known_bytes(numbered, attempts=attempts), attempts=attempts))
    aliases = None if new.is_empty else _legacy_identities(context, org, new)
    return new if aliases is None else evaluator.run(_without_aliases(new.node, aliases=aliases.node))


@rule("original_id string")
def _all_ids(numbered: DataFrame) -> DataFrame:
    return numbered.select(F.explode(F.array_compact(F.array("edit_id", "id_by_bytes"))).alias("original_id"))


@rule(amends="numbered", needs=("numbered", "attempts"), inline=True)
def _without_known_bytes(numbered: DataFrame, *, attempts: DataFrame) -> DataFrame:
    effective = attempts.where("is_effective").select(F.col("original_id").alias("id_by_bytes"))
    return numbered.join(effective, "id_by_bytes", "left_anti").select(*numbered.columns)


def _legacy_identities(context: LakeContext, org: str, new: Relation) -> Relation | None:
    """Return the effective edits of an older release that may be one of the `new` messages, with their `identity`.

    See `import_history.legacy_identities`. Only the bodies of edits with the subject and Message-ID of a new message are read.
    """
    lookup, columns = context.current(), ("edit_id", "name", "hash", "properties")
    evaluator, snapshot = lookup.evaluator, context.tables.snapshot()
    earlier = lookup.where(scan(snapshot, "edits"), *columns, org=org)
    if context.hosts(org):
        earlier = earlier.union(evaluator.view(_with_property_map(lookup.where("changes", *columns, org=org).node)))
    similar = evaluator.run(_with_same_headers(earlier.node, new=new.node))
    if similar.is_empty:
        return None
    attempts = evaluator.run(duplicates.attempts(context, org, similar.node))
    effective = evaluator.frame(similar).join(evaluator.frame(attempts).where("is_effective"), "original_id", "left_semi")
    bodies = effective.join(snapshot.read("content"), "hash").select("original_id", "hash", "body", "is_from_mbox")
    return evaluator.run(Relation.lazy(bodies.mapInArrow(_identify, "original_id string, identity string")).node)


@rule("edit_id string, name string, hash string, properties map<string,string>", inline=True)
def _with_property_map(changes: DataFrame) -> DataFrame:
    # A change whose edit has no name is named by its ID.
    name = F.when(F.exists("properties", lambda each: each["name"] == "subject"), F.col("name"))
    return changes.withColumns({"name": name, "properties": F.map_from_arrays("properties.name", "properties.value")})


@rule("original_id string, hash string, is_from_mbox boolean", needs=("earlier", "new"))
def _with_same_headers(earlier: DataFrame, *, new: DataFrame) -> DataFrame:
    by_bytes = earlier.where("startswith(edit_id, 'mail:') or contains(edit_id, ':mail:')").where(
        F.contains("edit_id", F.concat(F.lit(":"), "hash", F.lit(":")))
    )
    is_same = F.col("name").eqNullSafe(F.col("subject")) & F.try_element_at("properties", F.lit("message-id")).eqNullSafe(
        F.col("message_id")
    )
    return (
        by_bytes.join(new.select("subject", "message_id"), is_same, "left_semi")
        .select(
            resubmission.original_id("edit_id").alias("original_id"),
            "hash",
            F.map_contains_key("properties", mail.ENVELOPE).alias("is_from_mbox"),
        )
        .distinct()
    )


def _identify(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Yield the identity of each body for which it is not the hash of the stored bytes."""
    for batch in batches:
        ids, identities = [], []
        for row in batch.to_pylist():
            identity = hashlib.sha256(canonical(row["body"] or b"", b"" if row["is_from_mbox"] else None)[0]).hexdigest()
            if identity != row["hash"]:
                ids.append(row["original_id"])
                identities.append(identity)
        yield pa.record_batch({"original_id": pa.array(ids, pa.string()), "identity": pa.array(identities, pa.string())})


@rule(like="new")
def _without_aliases(new: DataFrame, *, aliases: DataFrame) -> DataFrame:
    folder_name = F.regexp_extract("original_id", r"(?s)\Amail:(.*):[^:]+:[^:]+\z", 1).alias("folder_name")
    copies = aliases.groupBy(folder_name, "identity").agg(F.count_distinct("original_id").alias("copies"))
    return new.join(copies, ["folder_name", "identity"], "left").where("occurrence > coalesce(copies, 0)").select(*new.columns)


@rule("no bigint, deleted bigint, unkept bigint, incomplete bigint, posted bigint, known bigint, largest bigint")
def _counts(messages: DataFrame, *, new: DataFrame) -> DataFrame:
    is_read = ~F.col("is_skipped") & F.col("hash").isNotNull()
    totals = messages.groupBy("no").agg(
        F.count_if("is_skipped").alias("deleted"),
        F.count_if(~F.col("is_skipped") & F.col("hash").isNull()).alias("unkept"),
        F.count_if(is_read & (F.col("problem") != "")).alias("incomplete"),
        F.count_if(is_read).alias("read"),
        F.max(F.when(is_read, F.col("size"))).alias("largest"),
    )
    joined = totals.join(new.groupBy("no").agg(F.count("*").alias("posted")), "no", "left").fillna(0, ["posted"])
    return joined.withColumn("known", F.col("read") - F.col("posted"))
