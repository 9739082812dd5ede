"""The subjects of `why` and `trace`: which replicas, change numbers and edits a question refers to."""

from __future__ import annotations

from collections.abc import Iterable

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark import cnset, cntext
from pfspark.errors import CnSetError
from pfspark.model.constants import Listing
from pfspark.model.keys import EDIT_KEY, FOLDER_KEY, OBJECT_KEY, REPLICA_KEY, REPLICA_ORIGIN_KEY, STORE_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.rules import intake
from pfspark.rules.edit_refs import own_item, resolve_ids
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule

QUESTIONS = (
    "org string, store string, folder string, item string, numbers array<struct<origin:string,cn_min:bigint,cn_max:bigint>>"
)
"""The schema of a question: a request to explain one `item` at one replica. A replica has at most one row.

A null `item` stands for all missing changes. `numbers` is `item` parsed as a CNSet.
"""

UNNUMBERED = (
    "org string, store string, folder string, edit_id string, edit_store string, name string, at timestamp, reason string, "
    "refused_at timestamp"
)
"""The schema of edits without a change number, by queried replica. `reason` and `refused_at` are null while pending."""

SUGGESTIONS = 1_000
"""The maximum number of item names that are compared with a misspelled one on the driver."""


def relation(questions: Iterable[tuple[str, str | None, str | None, str | None]]) -> Relation:
    """Return (org, store, folder, item) tuples as `QUESTIONS`. `every_folder` and `every_store` expand the nulls."""
    rows = (
        {"org": org, "store": store, "folder": folder, "item": item, "numbers": _parsed(item)}
        for org, store, folder, item in questions
    )
    return Relation.of(rows, QUESTIONS)


def _parsed(item: str | None) -> list[JsonRecord]:
    try:
        numbers = cntext.parse(item or "")
    except CnSetError:  # the item is a name
        return []
    return [{"origin": origin, "cn_min": low, "cn_max": high} for origin, spans in numbers.items() for low, high in spans]


@rule("keys", inline=True)
def expected_replicas(present: DataFrame, lists: DataFrame, *, stores: DataFrame) -> DataFrame:
    """Return the replicas that exist or are on a replica list. The lists of retired stores are ignored."""
    listed = lists.where(F.col("listing") == Listing.LISTED).join(_members(stores), list(STORE_KEY), "left_semi")
    return present.select(*REPLICA_KEY).union(listed.select("org", "peer", "folder")).distinct()


def _members(stores: DataFrame) -> DataFrame:
    return stores.where("not retired").select(*STORE_KEY)


@rule(QUESTIONS, needs=("questions", "expected"))
def every_folder(questions: DataFrame, *, expected: DataFrame) -> DataFrame:
    """Expand questions without a folder to the expected replicas of their store, or of all stores."""
    wanted = questions.drop("folder").withColumnRenamed("store", "wanted_store")
    return expected.join(wanted, "org").where(F.col("store") == F.coalesce("wanted_store", "store")).drop("wanted_store")


@rule(QUESTIONS)
def every_store(questions: DataFrame, *, expected: DataFrame, stores: DataFrame) -> DataFrame:
    """Expand each question without a store to the stores that are expected to have a replica of its folder.

    If the question names an item, or the folder has no replicas, all stores are used.
    """
    wanted = questions.drop("store")
    at_all_stores = wanted.where("item is not null").unionByName(wanted.join(expected, list(FOLDER_KEY), "left_anti"))
    return wanted.join(expected, list(FOLDER_KEY)).unionByName(at_all_stores.join(_members(stores), "org")).distinct()


@rule(QUESTIONS, probed=True)
def with_item(questions: DataFrame) -> DataFrame:
    """Return the questions about one item or CNSet."""
    return questions.where("item is not null")


@rule(QUESTIONS, probed=True)
def without_item(questions: DataFrame) -> DataFrame:
    """Return the questions about all missing changes."""
    return questions.where("item is null")


@rule("ranges")
def item_ranges(questions: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Resolve each question's `item` to ranges of change numbers.

    A CNSet stands for itself. An item name or `@edit` reference stands for all versions of the matching items.
    """
    wanted = questions.select(*REPLICA_KEY, "item")
    by_name = changes.select(*OBJECT_KEY, F.col("name").alias("item")).join(wanted, [*FOLDER_KEY, "item"])
    by_edit = changes.select(*OBJECT_KEY, "at", own_item().alias("item")).join(wanted, [*FOLDER_KEY, "item"])
    # An edit ID may be reused, and then refers to the latest item.
    latest = by_edit.groupBy(*REPLICA_KEY).agg(F.max_by("object", F.struct("at", "object")).alias("object"))
    objects = by_name.select(*REPLICA_KEY, "object").unionByName(latest).distinct()
    versions = changes.join(objects, list(OBJECT_KEY)).select(*REPLICA_ORIGIN_KEY, *cnset.alone())
    return cnset.canonical(versions.unionByName(questions.select(*REPLICA_KEY, F.inline("numbers"))), REPLICA_ORIGIN_KEY)


@rule("name string", needs=("questions", "changes"))
def similar_names(questions: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Return the item names in the questions' folders that are closest to `item`."""
    names = changes.where("name is not null").join(questions.select(*FOLDER_KEY, "item"), list(FOLDER_KEY)).select("name", "item")
    distance = F.levenshtein(F.substring("name", 1, 200), F.substring("item", 1, 200))  # its cost is quadratic
    return names.distinct().orderBy(distance, "name").limit(SUGGESTIONS).select("name")


@rule(like="rows", needs=("rows", "object_ids"), amends="rows", inline=True)
def with_folder_ids(rows: DataFrame, *, object_ids: DataFrame) -> DataFrame:
    """Replace each folder that is given as `@edit` with its ID, if it has one by now."""
    return resolve_ids("folder", object_ids, rows)


def resolve_folder_refs(edits: DataFrame, *, changes: DataFrame) -> DataFrame:
    """Replace `@edit` references in `folder` with folder IDs. `edits` needs the columns org, folder, item and properties."""
    return with_folder_ids(edits, object_ids=intake.referenced_ids(changes, edits=edits))


@rule(like="edits", adds="reason string, refused_at timestamp", needs=("edits", "refusals"))
def refused_edits(edits: DataFrame, *, refusals: DataFrame, questions: DataFrame) -> DataFrame:
    """Return the refused edits that a question names, in any folder."""
    named_edits = intake.well_formed(edits).withColumn("edit_name", F.explode(F.array("name", own_item())))
    wanted = named_edits.join(questions.select("org", F.col("item").alias("edit_name")), ["org", "edit_name"], "left_semi")
    return wanted.drop("edit_name").join(refusals.select(*EDIT_KEY, "reason", F.col("at").alias("refused_at")), list(EDIT_KEY))


@rule(UNNUMBERED, needs=("edits", "questions"), inline=True)
def matching_edits(edits: DataFrame, *, questions: DataFrame) -> DataFrame:
    """Pair pending or refused edits with the `why` questions that refer to them."""
    if "reason" not in edits.columns:
        edits = edits.withColumns({"reason": F.lit(None).cast("string"), "refused_at": F.lit(None).cast("timestamp")})
    candidates = edits.select(*FOLDER_KEY, "edit_id", F.col("store").alias("edit_store"), "name", "at", "reason", "refused_at")
    matches = F.col("item").isNull() | (F.col("item") == F.col("name")) | (F.col("item") == own_item())
    return candidates.join(questions.select(*REPLICA_KEY, "item"), list(FOLDER_KEY)).where(matches).drop("item")


@rule(UNNUMBERED)
def distinct_edits(edits: DataFrame) -> DataFrame:
    """Keep one row per replica and edit ID: its latest refusal, or else its latest submission."""
    latest = F.max(F.struct("refused_at", "at", "reason", "edit_store", "name")).alias("latest")
    return edits.groupBy(*REPLICA_KEY, "edit_id").agg(latest).select(*REPLICA_KEY, "edit_id", "latest.*")
