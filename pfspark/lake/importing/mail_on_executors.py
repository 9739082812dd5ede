"""Import mail on the executors. Duplicates are found by joins, which give the same edit IDs as `mail.register`."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial, reduce

import pyarrow as pa
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.lake.context import LakeContext
from pfspark.lake.submission import bulk, duplicates
from pfspark.mail import mail_ids, posts
from pfspark.mail.executors import read_batches
from pfspark.mail.identity import OUTLOOK_PREFIX
from pfspark.mail.mime import Reason
from pfspark.mail.posts import EDIT_COLUMNS, ENVELOPE, Import
from pfspark.mail.register import match_keys
from pfspark.mail.rows import BATCH_BYTES, as_arrow
from pfspark.mail.selection import Counts, Request
from pfspark.replication import resubmission
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

MAX_BATCHES = 20
"""The input is parsed in at most this many jobs, each of which reports progress and adds a branch to every later plan."""
ROW_BITS = 40
"""A message's `row` has its position in this many bits, and the number of its source above them."""

_IS_READ = "skipped_as is null and hash is not null"
_SOURCES = "no bigint, org string, folder_name string, include_deleted boolean"
_MESSAGE = (
    "row bigint, no bigint, position bigint, org string, folder_name string, hash string, identity string, reason string, "
    "problem string, size bigint, envelope binary, subject string, sender string, sent_at timestamp, message_id string, "
    "in_reply_to string, received string, flags string, keywords string, key string, original_subject string"
)


def import_messages(
    context: LakeContext, org: str, request: Request, posting: Import | None, progress: Callable[[int, int], object]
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
    messages = evaluator.run_or_plan(_classified(parsed.node, sources=sources.node)).node
    for row in evaluator.records(_with_problems(messages), ["no", "position"]):
        request.report(row["no"], row["position"], row["reason"], row["problem"])
    new = _new_messages(context, org, evaluator.run(_numbered(messages)).node)
    largest = 0
    for row in evaluator.records(_counts(messages, new=new.node), ["no"]):
        largest = max(largest, row.pop("largest") or 0)
        counts[request.sources[row.pop("no")].folder].update(row)
    if posting and not new.is_empty:
        headers = evaluator.sized_dataframe(new).withColumnRenamed("hash", "sha256").select(*EDIT_COLUMNS)
        edits = evaluator.run(Relation.lazy(headers.mapInArrow(partial(posts.edits, context=posting), schema_of("edits"))).node)
        bulk.commit(context, edits, parsed, keys=new.node, largest_body=largest)
    return counts


def _parse(context: LakeContext, request: Request, progress: Callable[[int, int], object]) -> Relation:
    """Parse and materialize the mail sources in batches. `row` orders the messages by source (`no`) and position."""
    evaluator = context.current().evaluator
    batch_bytes = max(BATCH_BYTES, sum(source.size for source in request.sources) // MAX_BATCHES)
    batches = []
    for mails in read_batches(evaluator.spark, request.sources, batch_bytes=batch_bytes, progress=progress):
        keyed = mails.withColumn("row", F.shiftleft("no", ROW_BITS) + F.col("position")).drop("source")
        batches.append(evaluator.run(Relation.lazy(keyed.withColumnsRenamed({"raw": "body", "sha256": "hash"})).node))
    return reduce(Relation.union, batches)


@rule(f"{_MESSAGE}, skipped_as string", inline=True)
def _classified(parsed: DataFrame, *, sources: DataFrame) -> DataFrame:
    """Add to each message why it is skipped (`skipped_as`, or null), and the `key` by which duplicates are recognized."""
    skipped_as = F.when(F.col("deleted") & ~F.col("include_deleted"), "deleted").when(
        F.col("reason") == Reason.PLACEHOLDER, "placeholders"
    )
    return parsed.join(F.broadcast(sources), "no").withColumns(
        {"skipped_as": skipped_as, "key": F.coalesce("fingerprint", "identity")}
    )


@rule("no bigint, position bigint, reason string, problem string")
def _with_problems(messages: DataFrame) -> DataFrame:
    reported = messages.where("skipped_as is null and (hash is null or problem != '')")
    return reported.withColumn("reason", F.when(F.col("hash").isNull(), F.col("reason")).otherwise("incomplete"))


@rule(f"{_MESSAGE}, edit_id string")
def _numbered(messages: DataFrame) -> DataFrame:
    """Add the edit ID of each message.

    A message is dropped if it only repeats one from another file with different client flags.
    """
    same = ("folder_name", "identity")
    exact, in_source = (F.row_number().over(Window.partitionBy(*same, each).orderBy("row")) for each in ("hash", "no"))
    earlier = Window.partitionBy(*same).orderBy("row").rowsBetween(Window.unboundedPreceding, -1)
    return (
        messages.where(_IS_READ)
        .repartition(*same)  # one shuffle for all three windows
        .withColumns({"exact": exact, "in_source": in_source})
        .withColumn("occurrence", F.greatest("exact", "in_source"))
        .withColumn("highest", F.coalesce(F.max("occurrence").over(earlier), F.lit(0)))
        .where("occurrence > highest")
        .withColumn("edit_id", mail_ids.build_column(*same, "occurrence"))
    )


def _new_messages(context: LakeContext, org: str, numbered: DataFrame) -> Relation:
    """Drop the messages that an earlier import has posted, unless they were refused or lost."""
    evaluator = context.current().evaluator
    attempts = evaluator.run(duplicates.attempts(context, org, evaluator.run_or_plan(_ids(numbered)).node)).node
    new = evaluator.run(duplicates.resubmitted(numbered, attempts=attempts))
    keys = None if new.is_empty else _earlier_keys(context, org, new)
    return new if keys is None else evaluator.run(_without_aliased(new.node, keys=keys.node))


@rule("original_id string")
def _ids(numbered: DataFrame) -> DataFrame:
    return numbered.select(F.col("edit_id").alias("original_id"))


def _earlier_keys(context: LakeContext, org: str, new: Relation) -> Relation | None:
    """Return the effective edits that may be one of the `new` messages, with their `key`. See `mail_history.earlier_keys`."""
    lookup, columns = context.current(), ("edit_id", "name", "hash", "properties")
    evaluator, snapshot = lookup.evaluator, context.tables.snapshot()
    earlier = lookup.where(snapshot.relation("edits", cache=True), *columns, org=org)
    if context.hosts(org):
        earlier = earlier.union(evaluator.run_or_plan(_with_property_map(lookup.where("changes", *columns, org=org).node)))
    similar = evaluator.run(_similar(earlier.node, new=new.node))
    if similar.is_empty:
        return None
    attempts = evaluator.run(duplicates.attempts(context, org, similar.node))
    effective = evaluator.sized_dataframe(similar).join(
        evaluator.sized_dataframe(attempts).where("is_effective"), "original_id", "left_semi"
    )
    content = snapshot.relation("content").frame(snapshot.tables.spark)
    bodies = effective.where("key is null").join(content, "hash").select("original_id", "body", "is_from_mbox")
    from_bodies = bodies.mapInArrow(_match_keys, "original_id string, key string")
    return evaluator.run(Relation.lazy(effective.where("key is not null").select("original_id", "key").union(from_bodies)).node)


@rule("edit_id string, name string, hash string, properties map<string,string>", inline=True)
def _with_property_map(changes: DataFrame) -> DataFrame:
    # A change whose edit has no name is named by its ID.
    name = F.when(F.exists("properties", lambda each: each["name"] == "subject"), F.col("name"))
    return changes.withColumns({"name": name, "properties": F.map_from_arrays("properties.name", "properties.value")})


@rule("original_id string, hash string, is_from_mbox boolean, key string", needs=("earlier", "new"))
def _similar(earlier: DataFrame, *, new: DataFrame) -> DataFrame:
    """Select the earlier imports that may be duplicates of a `new` message.

    An import with the same bytes gets that message's `key`. If only the subject and Message-ID match, its `key` is null.
    """
    is_mail = F.col("original_id").startswith(mail_ids.PREFIX)
    imported = earlier.withColumn("original_id", resubmission.original_id("edit_id")).where(is_mail)
    subject = F.explode(F.array("subject", F.coalesce("original_subject", "subject")))
    headers = new.select(subject.alias("subject"), "message_id", F.lit(True).alias("has_same_headers")).distinct()
    is_same = F.col("name").eqNullSafe(F.col("subject")) & F.try_element_at("properties", F.lit("message-id")).eqNullSafe(
        F.col("message_id")
    )
    return (
        imported.join(new.select("hash", "key").distinct(), "hash", "left")
        .join(headers, is_same, "left")
        .where("key is not null or has_same_headers")
        .select("original_id", "hash", F.map_contains_key("properties", ENVELOPE).alias("is_from_mbox"), "key")
        .distinct()
    )


def _match_keys(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Compute the `match_keys` of earlier imports from their bodies, with one row per edit ID and key."""
    schema = pa.schema([("original_id", pa.string()), ("key", pa.string())])
    for batch in batches:
        rows = (
            (row["original_id"], key)
            for row in batch.to_pylist()
            for key in match_keys(row["body"] or b"", is_from_mbox=row["is_from_mbox"])
        )
        yield as_arrow(rows, schema)


@rule(like="new")
def _without_aliased(new: DataFrame, *, keys: DataFrame) -> DataFrame:
    """Drop one message for each alias with its key. See `Register.add_alias`."""
    folder_name, identity = mail_ids.folder_and_identity("original_id")
    are_outlook = F.col("key").startswith(OUTLOOK_PREFIX) & identity.startswith(OUTLOOK_PREFIX)
    aliases = keys.where((F.col("key") != identity) & ~are_outlook).groupBy(folder_name.alias("folder_name"), "key")
    copy = F.row_number().over(Window.partitionBy("folder_name", "key").orderBy("row"))
    return (
        new.join(aliases.agg(F.count_distinct("original_id").alias("aliases")), ["folder_name", "key"], "left")
        .withColumn("copy", copy)
        .where("copy > coalesce(aliases, 0)")
        .select(*new.columns)
    )


@rule(
    "no bigint, deleted bigint, placeholders bigint, unkept bigint, incomplete bigint, posted bigint, known bigint, "
    "largest bigint"
)
def _counts(messages: DataFrame, *, new: DataFrame) -> DataFrame:
    """Count the messages of each source (`no`) by outcome, and find the size of its largest message."""
    is_read = F.expr(_IS_READ)
    totals = messages.groupBy("no").agg(
        *(F.count_if(F.col("skipped_as") == name).alias(name) for name in ("deleted", "placeholders")),
        F.count_if(F.expr("skipped_as is null and hash is null")).alias("unkept"),
        F.count_if(is_read & (F.col("problem") != "")).alias("incomplete"),
        F.count_if(is_read).alias("read"),
        F.max(F.when(is_read, F.col("size"))).alias("largest"),
    )
    joined = totals.join(new.groupBy("no").agg(F.count("*").alias("posted")), "no", "left").fillna(0, ["posted"])
    return joined.withColumn("known", F.col("read") - F.col("posted"))
