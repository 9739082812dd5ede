"""The rules that turn a listing and a store's items into the inputs of the decision table."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.documents import EXECUTABLE, MTIME
from pfspark.model.constants import Action
from pfspark.model.keys import CHANGE_KEY, ITEM_KEY
from pfspark.query.documents import id_order, is_mail
from pfspark.query.imap_mapping import Recorded
from pfspark.replication.resubmission import original_id
from pfspark.rules import items
from pfspark.spark.dag import rule
from pfspark.sync.decisions import DECISIONS, FOUND, KEY, RECORDS, SHOWN, Decision, ItemRef, Status
from pfspark.sync.files.disk import Stream

FOLDERS = "folder string, pair string, store string"
LISTING = "pair string, identity string, occurrence bigint, stamp string, is_unknown boolean"
HASHES = "pair string, identity string, hash string"
"""A file that was read. `hash` is null if that failed."""
REVIEWED = "pair string, identity string, kind string, uid bigint, is_absent boolean"
LOCAL_NAMES = "pair string, identity string, local_name string"
"""The name under which the records of a file apply, or null if they do not apply in this pass."""
UNSAVED = "pair string, directory string, identity string, stamp string, hash string"
NAMES = "pair string, name string, hash string, identity string, is_excluded boolean"
"""The file name of the live versions that have a name and a hash."""
_PROPERTIES = "properties map<string,string>"
VERSIONS = (
    "pair string, folder string, item string, base string, edit_id string, name string, hash string, size bigint, "
    f"{_PROPERTIES}, made_at timestamp, label string, is_live boolean, is_loser boolean, is_contested boolean, "
    "is_pending boolean, pending_at timestamp, precedence int, deletions array<string>, undeleted_at timestamp"
)
"""`item` and `base` are `@EDIT_ID` while they are pending. `label` is the ID that a file name needs to be unique.

The winner of an item has the `precedence` 1. `deletions` names the item's deletions that no version supersedes.
"""
_CONTENT, _FILE = ["pair", "name", "hash"], ["pair", "identity"]
Properties = list[tuple[str, str]] | None


class Version(ItemRef):
    """A row of `contested`."""

    identity: str
    hash: str
    size: int
    properties: Properties
    deletions: list[str]


class Save(Decision):
    """A row of `with_recorded_versions`."""

    version: ItemRef
    properties: Properties


class Write(Decision):
    """A row of `writes`, with its body."""

    body: bytes | Stream
    mtime_ns: int | None
    is_executable: bool | None
    replaced_stamp: str | None
    replaced_hash: str | None


@rule("versions_held", adds="is_held boolean, is_pending boolean")
def history(changes: DataFrame, pending: DataFrame, *, held: DataFrame, folders: DataFrame) -> DataFrame:
    """Return all changes of the folders. Those that the store lacks have no predecessors, so that they dominate nothing."""
    is_held = F.col("is_held").isNotNull()
    stored = (
        changes.join(F.broadcast(folders.select("folder", "store")), "folder")
        .join(held.select(*CHANGE_KEY, F.lit(True).alias("is_held")), list(CHANGE_KEY), "left")
        .withColumn("predecessors", F.when(is_held, F.col("predecessors")).otherwise(F.slice("predecessors", 1, 0)))
        .withColumns({"is_held": is_held, "is_pending": F.lit(False)})
    )
    return stored.unionByName(pending.withColumns({"is_held": F.lit(True), "is_pending": F.lit(True)}), allowMissingColumns=True)


@rule(VERSIONS)
def versions(history: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the versions of files that the store has, or that it has successors of. Mail is left out."""
    item, is_pending = Window.partitionBy(*ITEM_KEY), F.col("is_pending")
    is_head, reference = ~F.col("dominated"), F.concat(F.lit("@"), "edit_id")
    number, is_loser = cnset.number_of("origin", "cn"), F.col("precedence") > 1
    known = (
        items.versions(history).where("is_held or dominated").withColumn("base", F.when(is_pending, reference).otherwise(number))
    )
    marked = known.withColumns(
        {
            "item": F.coalesce(F.max(F.when(is_pending & (F.col("action") == Action.POST), reference)).over(item), "object"),
            "precedence": F.row_number().over(item.orderBy("dominated", *items.winners_first())),
            "deletions": F.collect_list(F.when(is_head & (F.col("action") == Action.DELETE), F.col("base"))).over(item),
            "undeleted_at": F.max(F.when(F.col("action") == Action.UNDELETE, F.col("made_at"))).over(item),
            "is_contested": F.count_if(is_head).over(item) > 1,
            "pending_at": F.max(F.when(is_pending, F.col("made_at"))).over(item),
            "properties": F.map_from_arrays("properties.name", "properties.value"),
        }
    )
    is_file = (F.col("action") != Action.DELETE) & F.col("hash").isNotNull() & ~is_mail(F.map_keys("properties"))
    return (
        marked.where(is_file)
        .join(F.broadcast(folders.select("folder", "pair")), "folder")
        .withColumns({"is_loser": is_loser, "edit_id": original_id("edit_id")})
        .withColumns({"is_live": is_head, "label": F.when(is_loser, number).otherwise(F.col("object"))})
    )


@rule("pair string, name string, hash string, label string, is_loser boolean, rank int")
def contents(versions: DataFrame) -> DataFrame:
    """Return one row for each file. Of those with one name, the winner of the lowest item ID has rank 1.

    An item that was undeleted comes later, because another file may have taken its name meanwhile.
    """
    is_loser, *by_id = _member_order()
    order = F.struct(is_loser, F.col("undeleted_at"), *by_id)
    files = (
        versions.where("is_live")
        .groupBy(*_CONTENT)
        .agg(F.min(order).alias("order"), F.min_by(F.struct("label", "is_loser"), order).alias("first"))
    )
    rank = F.row_number().over(Window.partitionBy("pair", "name").orderBy("order", "hash"))
    return files.select(*_CONTENT, "first.*", rank.alias("rank"))


def _member_order() -> list[Column]:
    origin, number = id_order("item")
    is_pending = F.col("item").startswith("@")
    return [
        F.col("is_loser"),
        is_pending.alias("is_new"),
        origin.alias("origin"),
        number.alias("cn"),
        F.col("folder"),
        F.col("item"),
    ]


@rule(f"{VERSIONS}, identity string, is_excluded boolean")
def named(versions: DataFrame, *, names: DataFrame) -> DataFrame:
    """Return the live versions with the names of their files."""
    return versions.where("is_live").join(names, _CONTENT)


@rule(amends="named", needs=("named", "records"))
def with_recorded_names(named: DataFrame, *, records: DataFrame, listing: DataFrame) -> DataFrame:
    """Keep the recorded name of a version whose file a user has deleted, so that it does not return under its new name."""
    name = ["pair", "identity"]
    unrecorded = named.join(records, name, "left_anti").select(*name, "edit_id")
    deleted = records.join(listing, name, "left_anti").join(named, name, "left_anti")
    old_names = (
        deleted.select("pair", "edit_id", F.col("identity").alias("old_name"))
        .join(unrecorded, ["pair", "edit_id"])
        .groupBy(*name)
        .agg(F.min("old_name").alias("old_name"))
    )
    return named.join(old_names, name, "left").withColumn("identity", F.coalesce("old_name", "identity")).select(*named.columns)


@rule("pair string, identity string, stamp string")
def unread(listing: DataFrame, *, records: DataFrame) -> DataFrame:
    """Return the files whose stamp no record has."""
    return listing.where("not is_unknown").join(records, [*KEY, "stamp"], "left_anti")


@rule(FOUND)
def found(listing: DataFrame, *, records: DataFrame, hashes: DataFrame, versions: DataFrame, matched: DataFrame) -> DataFrame:
    """Add the content of each file. It is new unless its pair is being `matched` by content and an item once had it."""
    recorded = records.groupBy(*KEY, "stamp").agg(F.max_by("hash", "at").alias("recorded_hash"))
    earlier = versions.join(matched, "pair").select("pair", F.col("name").alias("identity"), "hash", F.lit(True).alias("is_old"))
    rows = (
        listing.join(recorded, [*KEY, "stamp"], "left")
        .join(hashes, ["pair", "identity"], "left")
        .withColumn("hash", F.coalesce("hash", "recorded_hash"))
        .join(earlier.distinct(), ["pair", "identity", "hash"], "left")
    )
    return rows.withColumns(
        {
            "content": F.col("hash"),
            "is_new": F.col("is_old").isNull(),
            "is_unknown": F.col("is_unknown") | F.col("hash").isNull(),
            "uid": F.lit(None).cast("bigint"),
            "doubt": F.lit(None).cast("string"),
        }
    )


@rule(RECORDS)
def without_version(records: DataFrame, *, versions: DataFrame) -> DataFrame:
    """Return the records of versions that the store neither has nor has a successor of."""
    return records.join(versions, ["pair", "edit_id"], "left_anti")


@rule(REVIEWED)
def to_review(records: DataFrame, *, listing: DataFrame) -> DataFrame:
    """Return the records of absent files, which may be excluded, and of names beyond ASCII, which may have other spellings."""
    joined = records.join(listing.select(*_FILE, "is_unknown"), _FILE, "left").withColumn(
        "is_absent", F.col("is_unknown").isNull()
    )
    return joined.where("is_absent or octet_length(identity) > length(identity)")


@rule(like="records", needs=("records", "hashes"))
def of_changed_files(records: DataFrame, *, hashes: DataFrame) -> DataFrame:
    """Return the records of the files whose content none of their records has."""
    changed = hashes.where("hash is not null").join(records, [*_FILE, "hash"], "left_anti")
    return records.join(changed, _FILE, "left_semi")


@rule(amends="records", needs=("records", "names"))
def with_local_names(records: DataFrame, *, names: DataFrame) -> DataFrame:
    """Apply the `LOCAL_NAMES`."""
    renamed = records.join(names.where("local_name is not null"), _FILE).withColumn("identity", F.col("local_name"))
    return records.join(names, _FILE, "left_anti").unionByName(renamed.drop("local_name")).select(*records.columns)


@rule(SHOWN)
def shown(named: DataFrame, records: DataFrame, found: DataFrame, *, versions: DataFrame) -> DataFrame:
    """Return what the store shows under each file name.

    A name counts as deleted if the store has its recorded version but shows that no longer, or under another name. If the store
    lacks that version, as during a backfill, it shows nothing that could replace the file.
    """
    item = F.struct("folder", "item", "base", "pending_at")
    members = F.sort_array(F.collect_list(F.struct(*_member_order(), item.alias("member"), F.col("edit_id"))))
    live = (
        named.where("not is_excluded")
        .groupBy("pair", "identity")
        .agg(F.first("hash").alias("content"), members.alias("members"), F.bool_or("is_pending").alias("is_pending"))
    )
    by_edit = versions.groupBy("pair", "edit_id").agg(F.bool_or(F.col("pending_at").isNotNull()).alias("is_waiting"))
    is_known = F.col("is_waiting").isNotNull() | (F.col("recorded") == Recorded.KEPT)
    recorded = (
        records.join(by_edit, ["pair", "edit_id"], "left")
        .groupBy("pair", "identity")
        .agg(F.bool_and(is_known).alias("is_known"), F.bool_or("is_waiting").alias("is_waiting"))
    )
    files = found.select("pair", "identity", "is_new", F.col("content").alias("file_content"))
    rows = live.join(recorded, ["pair", "identity"], "full").join(files, ["pair", "identity"], "full")
    is_behind = F.expr("is_known is false and file_content is not null and not content <=> file_content")
    status = (
        F.when(is_behind, F.lit(None))
        .when(F.col("content").isNotNull(), Status.LIVE)
        .when(F.expr("is_known or not is_new"), Status.DELETED)
    )
    return rows.select(
        "pair", "identity", F.lit(1).cast("bigint").alias("occurrence"), status.alias("status"), "content",
        F.expr("is_pending is true or is_waiting is true").alias("is_pending"), F.col("members.member").alias("items"),
        F.get("members", 0)["edit_id"].alias("edit_id"),
    ).where("status is not null")  # fmt: skip


@rule(f"{DECISIONS}, version struct<folder:string,item:string,base:string,pending_at:timestamp>, {_PROPERTIES}")
def with_recorded_versions(actions: DataFrame, *, versions: DataFrame) -> DataFrame:
    """Add the version that each file's author saw, and its properties."""
    latest = F.struct("is_pending", "made_at")
    seen = versions.groupBy("pair", F.col("edit_id").alias("recorded_edit_id")).agg(
        F.max_by(F.struct("folder", "item", "base", "pending_at"), latest).alias("version"),
        F.max_by("properties", latest).alias("properties"),
    )
    return actions.join(seen, ["pair", "recorded_edit_id"], "left")


@rule(f"{DECISIONS}, size bigint, mtime_ns bigint, is_executable boolean, replaced_stamp string, replaced_hash string")
def writes(actions: DataFrame, *, named: DataFrame) -> DataFrame:
    """Describe each file to write, and the one that it replaces. A version that came from no file gets the time of its edit."""
    properties, order = F.col("properties"), F.struct(*_member_order())
    mtime = F.coalesce(properties[MTIME].try_cast("bigint"), F.try_multiply(F.unix_micros("made_at"), F.lit(1000)))
    files = named.groupBy(*_FILE).agg(
        F.coalesce(F.max("size"), F.lit(0)).alias("size"),
        F.min_by(mtime, order).alias("mtime_ns"),
        F.min_by(properties[EXECUTABLE].try_cast("boolean"), order).alias("is_executable"),
    )
    new = {"hash": F.col("content"), "stamp": F.lit(None).cast("string"), "uid": F.lit(None).cast("bigint")}
    return actions.withColumnsRenamed({"stamp": "replaced_stamp", "hash": "replaced_hash"}).withColumns(new).join(files, _FILE)


@rule(like="named", needs=("named", "records"))
def contested(named: DataFrame, *, records: DataFrame) -> DataFrame:
    """Return the live versions of the items that have a conflict, even one with a deletion, as far as the directory had them."""
    had = records.where(F.col("recorded") != Recorded.INTENDED)
    return named.where("is_contested").join(had, ["pair", "hash"], "left_semi").select(*named.columns)


@rule("pair string, identity string, place string", needs=("deletions", "unsaved"))
def unconfirmed(deletions: DataFrame, *, unsaved: DataFrame) -> DataFrame:
    """Return the absent files that may be one of the `UNSAVED` ones, with the path of that.

    Such a file is back in its place, has the same content, or has the same size and either the same time or the same name.
    """

    def clues(stamp: str, digest: str) -> Column:
        same_place = F.concat(F.lit("place "), "pair", F.lit("/"), "identity")
        same_name = F.concat(F.substring_index(stamp, ":", 1), F.lit("/"), "identity")
        return F.explode(F.array(same_place, F.col(digest), F.substring_index(stamp, ":", 2), same_name)).alias("clue")

    place = F.concat_ws("/", "directory", "identity").alias("place")
    places = unsaved.select(clues("stamp", "hash"), place).groupBy("clue").agg(F.min("place").alias("place"))
    absent = deletions.select(*_FILE, clues("recorded_stamp", "content"))
    return absent.join(places, "clue").groupBy(*_FILE).agg(F.min("place").alias("place"))


@rule(amends="rows", needs=("rows", "others"))
def except_files(rows: DataFrame, *, others: DataFrame) -> DataFrame:
    """Remove the rows that have the pair and name of one of the `others`."""
    return rows.join(others, _FILE, "left_anti")
