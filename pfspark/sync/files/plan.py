"""The rules that turn a listing and a store's items into the inputs of the decision table."""

from __future__ import annotations

from pyspark.sql import Column, DataFrame, Window
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.documents import EXECUTABLE, MTIME
from pfspark.documents.names import CONFLICT_PATTERN
from pfspark.model.constants import PARENT_UMASK, UMASK, Action, MappingKind
from pfspark.model.keys import CHANGE_KEY, ITEM_KEY
from pfspark.query.items.documents import id_order, is_mail, is_row_batch
from pfspark.query.syncs.imap_mapping import Recorded
from pfspark.replication.resubmission import original_id
from pfspark.rules import items
from pfspark.spark.graph.dag import rule
from pfspark.sync.files import last_copies
from pfspark.sync.files.disk import Stream
from pfspark.sync.tree import sources
from pfspark.sync.tree.decisions import DECISIONS, FOUND, ITEM, ITEMS, KEY, RECORDS, SHOWN, Decision, ItemRef, Status, SyncAction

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
    "is_pending boolean, pending_at timestamp, precedence int, deletions array<string>, undeleted_at timestamp, "
    "source string, is_duplicate boolean, withdrawing_store string"
)
"""`item` and `base` are `@EDIT_ID` while they are pending. `label` is the ID that a file name needs to be unique.

The winner of an item has the `precedence` 1. `deletions` names the item's deletions and obsolete repetitions (see
`tree.sources`) that no version supersedes. Such a repetition is not live, and the store that made it is
its `withdrawing_store`.
Sites can repeat one source under different names. All get one `name`, and a version that had another `is_duplicate`.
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
    current_items: list[ItemRef] | None
    needs_new_item: bool | None
    properties: Properties


class Write(Decision):
    """A row of `writes`, with its body."""

    body: bytes | Stream
    mtime_ns: int | None
    is_executable: bool | None
    replaced_stamp: str | None
    replaced_hash: str | None
    umask: str | None
    parent_umask: str | None
    is_same_item: bool | None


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


def _known(history: DataFrame, folders: DataFrame) -> DataFrame:
    """Return the changes that the store has, or that it has successors of."""
    changes = items.versions(history).where("is_held or dominated")
    paired = changes.join(F.broadcast(folders.select("folder", "pair", F.col("store").alias("own_store"))), "folder")
    return paired.withColumn("original_id", original_id("edit_id"))


@rule("pair string, source string, kept string, is_own boolean")
def replacements(history: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the source that each edit has replaced, the copy that it has `kept`, and whether this store made it."""
    edit_id = F.col("original_id")
    columns = {
        "source": sources.named_by(edit_id, sources.REPLACES),
        "kept": last_copies.kept_by(edit_id),
        "is_own": cnset.store_of("origin") == F.col("own_store"),
    }
    return _known(history, folders).withColumns(columns).where("source is not null")


@rule(VERSIONS)
def versions(history: DataFrame, *, folders: DataFrame) -> DataFrame:
    """Return the versions of files that the store has, or that it has successors of. Mail and batches of rows are left out."""
    item, is_pending = Window.partitionBy(*ITEM_KEY), F.col("is_pending")
    is_head, reference, edit_id = ~F.col("dominated"), F.concat(F.lit("@"), "edit_id"), F.col("original_id")
    number, is_loser, is_obsolete = cnset.number_of("origin", "cn"), F.col("precedence") > 1, F.col("is_obsolete")
    is_replaced = F.count("replaces").over(Window.partitionBy("pair", F.coalesce("replaces", "source"))) > 0
    known = (
        _known(history, folders)
        .withColumn("base", F.when(is_pending, reference).otherwise(number))
        .withColumns({"source": sources.of_version(edit_id, number), "replaces": sources.named_by(edit_id, sources.REPLACES)})
        .withColumn("is_obsolete", is_head & sources.named_by(edit_id, sources.REPEATS).isNotNull() & is_replaced)
        .withColumn("is_live", is_head & ~is_obsolete & (F.col("action") != Action.DELETE))
    )
    marked = known.withColumns(
        {
            "item": F.coalesce(F.max(F.when(is_pending & (F.col("action") == Action.POST), reference)).over(item), "object"),
            "precedence": F.row_number().over(item.orderBy(F.desc("is_live"), *items.winners_first())),
            "deletions": F.collect_list(F.when(is_head & ~F.col("is_live"), F.col("base"))).over(item),
            "withdrawing_store": F.when(is_obsolete, cnset.store_of("origin")),
            "undeleted_at": F.max(F.when(F.col("action") == Action.UNDELETE, F.col("made_at"))).over(item),
            "is_contested": F.count_if(is_head).over(item) > 1,
            "pending_at": F.max(F.when(is_pending, F.col("made_at"))).over(item),
            "properties": F.map_from_arrays("properties.name", "properties.value"),
        }
    )
    keys = F.map_keys("properties")
    is_file = (F.col("action") != Action.DELETE) & F.col("hash").isNotNull() & ~is_mail(keys) & ~is_row_batch(keys)
    preference = F.struct(is_loser, F.length("name"), "name")
    name = F.min_by("name", preference).over(Window.partitionBy("pair", "source", "is_live"))
    return (
        marked.where(is_file)
        .withColumns({"is_loser": is_loser, "edit_id": edit_id, "label": F.when(is_loser, number).otherwise(F.col("object"))})
        .withColumn("shared_name", F.when(F.col("is_live"), name).otherwise(F.col("name")))
        .withColumns({"is_duplicate": F.col("name") != F.col("shared_name"), "name": F.col("shared_name")})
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
        F.col("is_duplicate"),
        is_pending.alias("is_new"),
        origin.alias("origin"),
        number.alias("cn"),
        F.col("folder"),
        F.col("item"),
    ]


def _item() -> Column:
    return F.struct("folder", "item", "base", "pending_at", "source")


def _members() -> Column:
    return F.sort_array(F.collect_list(F.struct(*_member_order(), _item().alias("member"), F.col("edit_id"))))


def _files_by_source(named: DataFrame) -> DataFrame:
    """Return the `current_name` and the `current_items` of the file that shows each source."""
    files = named.groupBy("pair", F.col("identity").alias("current_name")).agg(_members()["member"].alias("current_items"))
    return files.withColumn("source", F.explode(F.array_distinct("current_items.source")))


@rule(f"{VERSIONS}, identity string, is_excluded boolean")
def named(versions: DataFrame, *, names: DataFrame) -> DataFrame:
    """Return the live versions with the names of their files."""
    return versions.where("is_live").join(names, _CONTENT)


_DELETED = (
    "pair string, identity string, occurrence bigint, content string, recorded_stamp string, edit_id string, "
    "records array<struct<kind:string,uid:bigint>>"
)


@rule(_DELETED)
def deleted_files(records: DataFrame, *, listing: DataFrame) -> DataFrame:
    """Return the absent files that no pass was about to write or remove, so that a user must have deleted them."""
    absent = records.join(listing, _FILE, "left_anti").groupBy(*KEY)
    files = absent.agg(
        F.max_by(F.struct("content", F.col("stamp").alias("recorded_stamp"), "edit_id"), "at").alias("latest"),
        F.sort_array(F.collect_list(F.struct("kind", "uid"))).alias("records"),
        F.bool_and(F.col("recorded") == Recorded.SYNCHRONIZED).alias("is_certain"),
    )
    return files.where("is_certain").select(*KEY, "latest.*", "records")


@rule(f"{_DELETED}, {ITEMS}, current_name string, is_taken boolean")
def displaced(deleted: DataFrame, *, named: DataFrame, versions: DataFrame, records: DataFrame) -> DataFrame:
    """Return the deleted files whose version now has a name under which the directory has not had it.

    The old name `is_taken` if the store shows another file under it.
    """
    had = records.select("pair", F.col("identity").alias("current_name"), "content")
    others = named.groupBy(*_FILE).agg(F.min("hash").alias("other_content"))
    return (
        deleted.join(versions.select("pair", "edit_id", F.col("hash").alias("content"), "source"), ["pair", "edit_id", "content"])
        .join(_files_by_source(named), ["pair", "source"])
        .join(had, ["pair", "current_name", "content"], "left_anti")
        .join(others, _FILE, "left")
        .where("not other_content <=> content")
        .withColumns({"items": F.col("current_items"), "is_taken": F.col("other_content").isNotNull()})
    )


@rule(amends="named", needs=("displaced",))
def with_recorded_names(named: DataFrame, *, displaced: DataFrame) -> DataFrame:
    """Keep the recorded name of a version whose file a user has deleted, so that it does not return under its new name."""
    free = displaced.where("not is_taken").withColumnsRenamed({"identity": "old_name"})
    old_names = free.groupBy("pair", F.col("current_name").alias("identity")).agg(F.min("old_name").alias("old_name"))
    return named.join(old_names, _FILE, "left").withColumn("identity", F.coalesce("old_name", "identity")).select(*named.columns)


@rule(amends="decided", needs=("displaced",))
def with_displaced_deletions(decided: DataFrame, *, displaced: DataFrame) -> DataFrame:
    """Add the deletion of each file whose name is taken. The decision for that name concerns the other file."""
    deletions = displaced.where("is_taken").withColumns({"action": F.lit(str(SyncAction.DELETE)), "is_present": F.lit(False)})
    return decided.unionByName(deletions, allowMissingColumns=True).select(*decided.columns)


@rule("pair string, identity string, stamp string")
def unread(listing: DataFrame, *, records: DataFrame) -> DataFrame:
    """Return the files whose stamp no record has."""
    return listing.where("not is_unknown").join(records, [*KEY, "stamp"], "left_anti")


@rule(FOUND)
def found(listing: DataFrame, *, records: DataFrame, hashes: DataFrame, versions: DataFrame, matched: DataFrame) -> DataFrame:
    """Add the content of each file. It is new unless its pair is being `matched` by content and an item once had it."""
    recorded = records.groupBy(*KEY, "stamp").agg(F.max_by("hash", "at").alias("recorded_hash"))
    earlier = versions.join(matched, "pair").select("pair", F.col("name").alias("identity"), "hash", F.lit(True).alias("is_old"))
    copies = hashes.where(F.col("identity").rlike(CONFLICT_PATTERN)).join(earlier.drop("identity"), ["pair", "hash"])
    rows = (
        listing.join(recorded, [*KEY, "stamp"], "left")
        .join(hashes, ["pair", "identity"], "left")
        .withColumn("hash", F.coalesce("hash", "recorded_hash"))
        .join(earlier.unionByName(copies).distinct(), ["pair", "identity", "hash"], "left")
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
    live = (
        named.where("not is_excluded")
        .groupBy("pair", "identity")
        .agg(F.first("hash").alias("content"), _members().alias("members"), F.bool_or("is_pending").alias("is_pending"))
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


@rule(f"{DECISIONS}, version {ITEM}, {_PROPERTIES}, current_items array<{ITEM}>, needs_new_item boolean")
def with_recorded_versions(actions: DataFrame, *, versions: DataFrame, named: DataFrame, records: DataFrame) -> DataFrame:
    """Add the version that each file's author saw, its properties, and the items that now have its source.

    If the store no longer shows that version under the file's name, the file `needs_new_item` in two cases:

    - The version is superseded, and another file of the directory stands for its item. A store can continue only one of them.
    - The version is live, but a killed pass may have replaced the file, so that the author overwrote another one.
    """
    latest = F.struct("is_pending", "made_at")
    seen = versions.groupBy("pair", F.col("edit_id").alias("recorded_edit_id")).agg(
        F.max_by(_item(), latest).alias("version"), F.max_by("properties", latest).alias("properties")
    )
    had = versions.join(records.where(F.col("recorded") != Recorded.INTENDED), ["pair", "edit_id"], "left_semi")
    with_files = named.join(had.select("pair", "source"), ["pair", "source"], "left_semi").select("folder", "item").distinct()
    rows = (
        actions.join(seen, ["pair", "recorded_edit_id"], "left")
        .select("*", "version.folder", "version.item", "version.source")
        .join(_files_by_source(named), ["pair", "source"], "left")
        .join(with_files.withColumn("has_file", F.lit(True)), ["folder", "item"], "left")
    )
    inode, recorded_inode = (F.get(F.split(each, ":"), 2) for each in ("stamp", "recorded_stamp"))
    is_same_file = inode.eqNullSafe(recorded_inode) & (inode != "0")
    may_be_replaced = F.array_contains("records.kind", str(MappingKind.INTENTION)) & ~is_same_file
    needs_new_item = F.when(F.col("current_items").isNull(), F.col("has_file")).otherwise(may_be_replaced)
    return rows.withColumn("needs_new_item", needs_new_item)


@rule(
    f"{DECISIONS}, size bigint, mtime_ns bigint, is_executable boolean, umask string, parent_umask string, "
    "replaced_stamp string, replaced_hash string, is_same_item boolean"
)
def writes(actions: DataFrame, *, named: DataFrame, versions: DataFrame) -> DataFrame:
    """Describe each file to write, and the one that it replaces. A version that came from no file gets the time of its edit.

    The replaced file `is_same_item` unless another item has taken its name.
    """
    properties, order = F.col("properties"), F.struct(*_member_order())
    mtime = F.coalesce(properties[MTIME].try_cast("bigint"), F.try_multiply(F.unix_micros("made_at"), F.lit(1000)))
    files = named.groupBy(*_FILE).agg(
        F.coalesce(F.max("size"), F.lit(0)).alias("size"),
        F.min_by(mtime, order).alias("mtime_ns"),
        F.min_by(properties[EXECUTABLE].try_cast("boolean"), order).alias("is_executable"),
        *(F.max(properties[each]).alias(each) for each in (UMASK, PARENT_UMASK)),
    )
    earlier = versions.select("folder", "item", F.col("hash").alias("replaced_hash"), F.lit(True).alias("is_same_item"))
    same_items = named.join(earlier, ["folder", "item"]).select(*_FILE, "replaced_hash", "is_same_item").distinct()
    new = {"hash": F.col("content"), "stamp": F.lit(None).cast("string"), "uid": F.lit(None).cast("bigint")}
    rows = actions.withColumnsRenamed({"stamp": "replaced_stamp", "hash": "replaced_hash"}).withColumns(new)
    return rows.join(files, _FILE).join(same_items, [*_FILE, "replaced_hash"], "left")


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
