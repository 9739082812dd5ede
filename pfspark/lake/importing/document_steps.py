"""The steps of `Lake.import_files`: list a tree, hash it on the executors, compare it with a store and submit the differences."""

from __future__ import annotations

import logging
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from typing import Any

import pyarrow as pa
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.content.body_transfer import COMMIT_BYTES
from pfspark.documents import EXECUTABLE, MTIME, reading
from pfspark.documents.export_marks import ExportMark, read_mark
from pfspark.documents.folders import match_folders
from pfspark.documents.walking import Tree
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.editing.block_writer import store_blocks
from pfspark.lake.editing.edits import check_edit
from pfspark.lake.editing.folder_batch import FolderBatch
from pfspark.lake.folders import ensure_folders
from pfspark.lake.importing.catching_up import require_caught_up
from pfspark.lake.submission.bulk import submit
from pfspark.model import blocks
from pfspark.model.blocks import Block, BlockList
from pfspark.model.constants import MAX_BODY_BYTES, MAX_SYNC_DELETIONS, PARENT_UMASK, ROOT, UMASK, Action
from pfspark.model.paths import escape_name
from pfspark.model.round_tokens import parse_round
from pfspark.model.units import TICK, counted
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.items.documents import (
    DIRECTORIES,
    EXPORTED,
    ITEMS,
    Status,
    compare,
    current_items,
    exported_versions,
    import_batch_id,
    is_row_batch,
)
from pfspark.rules.rollback import except_by
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import schema_of, struct
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.spark.runtime.tuning import max_tasks

ArrowFunction = Callable[[Iterable[pa.RecordBatch]], Iterator[pa.RecordBatch]]

logger = logging.getLogger(__name__)

TASK_FILES = 5_000
"""The number of files for one task, unless they exceed `limits.MAX_BYTES`."""
BLOCK_TASKS = 4
"""The number of tasks that read the blocks of one commit."""


class DocumentImport:
    """The differences between a tree and a store. The driver holds the directories, and one page of files at a time."""

    def __init__(
        self, context: LakeContext, tree: Tree, org: str, store: str, folder: str, left_out: Callable[[str, str], object], *,
        overwrite: bool, wait: bool,
    ) -> None:  # fmt: skip
        """Compare the tree with a folder, and report the entries that cannot be imported to `left_out`."""
        self._context, self._org, self._store, self._left_out = context, org, store, left_out
        self._privacy, mark = tree.privacy, read_mark(tree.directories[0].path)
        self._tree_id = mark.id if mark else ""
        root = context.resolve_folder(org, store, folder)
        post = {"org": org, "store": store, "folder": root, "action": Action.POST, "properties": None}
        check_edit(context, post, folder)
        self._evaluator = context.current().evaluator
        listed = self._evaluator.from_records(_entries(tree), reading.LISTED)
        hash_files = partial(reading.hash_files, layout=blocks.LAYOUT)
        self._hashed = hashed = self._read(listed, hash_files, reading.HASHED, returns_bodies=False)

        self._view = FolderBatch(context, org, store, [root]).view
        subfolders = defaultdict(list)
        for each, entry in self._view.folders.items():
            if not entry.dead and each != root:
                subfolders[entry.parent].append((each, entry.name))
        self._match = match = match_folders(tree, root, subfolders)
        if wait:
            require_caught_up(context, org, store, {root, *match.existing.values()})
        directories = Relation.of(
            chain(
                ({"directory": index, "folder": each, "is_complete": False} for index, each in match.existing.items()),
                ({"folder": each, "is_complete": True} for each in match.complete),
            ),
            DIRECTORIES,
        )
        folders = {*match.existing.values(), *match.complete}
        items = current_items(context.current(), org, store, folders, self._tree_id, _exported(context, org, mark, folders))
        keyed = self._mapped(items, _without_row_batches, reading.add_item_keys, f"{ITEMS}, keys array<binary>")
        self._compared = self._evaluator.run(compare(hashed.node, keyed.node, directories=directories.node, overwrite=overwrite))
        self._counts, self._deletable = Counter[str](), 0
        for row in self._evaluator.records(_totals(self._compared.node), ["directory", "status"]):
            self._counts[row["status"]] += row["files"]
            self._deletable += row["deletable"]
            if row["status"] == Status.NEW and (target := match.existing.get(row["directory"])):
                label = self._view.path(target) or target
                self._view.validate({**post, "folder": target}, label, lambda: ". Add one with `pfspark replica add`.")
        self._report_problems(self._compared)
        if self._counts[Status.CHANGED]:
            for row in self._evaluator.records(_reverted(self._compared.node), ["path"]):
                logger.warning(
                    "Reverted: %s has an earlier content of item %s, and replaces its current version.",
                    row["path"].decode(errors="backslashreplace"), row["item"],
                )  # fmt: skip

    def counts(self, *, delete: bool) -> dict[str, int]:
        """Return the result of `Lake.import_files`."""
        counts = self._counts
        return {
            "posted": counts[Status.NEW], "modified": counts[Status.CHANGED],
            "known": counts[Status.KNOWN] + counts[Status.OUTDATED], "missing": counts[Status.MISSING],
            "deleted": self._deletable if delete else 0, "unkept": counts[Status.UNKEPT],
        }  # fmt: skip

    def check_deletions(self, limit: int | None) -> None:
        """Raise RefusedError if so many files are missing that the tree may be the wrong one, or a volume that is not mounted."""
        files = self._counts.total() - self._counts[Status.MISSING]
        if self._deletable > max(files, limit if limit is not None else MAX_SYNC_DELETIONS if files else 0):
            raise RefusedError(
                f"The import would delete {counted(self._deletable, 'item')}, but the directory has {counted(files, 'file')}. "
                f"Nothing was changed. Check the path and its mounts. If the files are gone, add --max-delete {self._deletable}."
            )
        if spared := self._counts[Status.MISSING] - self._deletable:
            logger.warning(
                "Not deleting %s whose current version did not come from this directory. To delete such items too, add "
                "--overwrite.", counted(spared, "item"),
            )  # fmt: skip

    def differences(self) -> Iterator[tuple[str, str]]:
        """Yield the path in the lake and the status of each file or item that is not known or unkept."""
        rows = self._with_status(Status.NEW, Status.CHANGED, Status.OUTDATED, Status.MISSING)
        for row in self._evaluator.records(rows, ["path", "folder", "name", "item"]):
            anchor, relative = self._match.new.get(row["directory"]) or (row["folder"], ())
            parts = [self._view.path(anchor) or anchor, *map(escape_name, relative), row["name"] or row["item"]]
            yield "/".join(parts), row["status"]

    def submit(self, at: datetime | None, *, delete: bool) -> None:
        """Read the new and changed files, create their folders, and submit the edits."""
        evaluator, edited = self._evaluator, self._with_status(Status.NEW, Status.CHANGED)
        large = evaluator.run(_large_files(edited.node, hashed=self._hashed.node))
        small = evaluator.run(except_by(edited.node, others=large.node, key=("path",)))
        loaded = self._read(small, partial(reading.load_files, layout=blocks.LAYOUT), reading.LOADED, returns_bodies=True)
        loaded = loaded.union(
            evaluator.from_records(map(self._store_large_file, evaluator.records(large, ["path"])), reading.LOADED)
        )
        new_files = self._counts[Status.NEW]
        self._report_problems(loaded)  # files that became unreadable after they were hashed
        if delete and self._deletable and self._counts[Status.NEW] < new_files:
            logger.warning("Nothing is deleted, because a new file that could not be read may be a moved one. Import again.")
            self._deletable = 0
        missing = self._with_status(*[Status.MISSING] * (delete and self._deletable > 0))
        created = self._create_folders(at)
        folders = Relation.of(
            ({"directory": index, "folder": each, "parent_umask": self._privacy[index].effective} for index, each in created),
            "directory int, folder string, parent_umask int",
        )
        if not (loaded.is_empty and missing.is_empty):
            clock = Relation.of([{"now": at or datetime.now(UTC)}], "now timestamp")
            edits = evaluator.plan(_edits(loaded.node, missing.node, folders=folders.node, clock=clock.node))
            rows, batch_id = edits.frame(evaluator.spark), import_batch_id(self._tree_id)
            submit(self._context, rows, self._store, batch_id=batch_id, org=self._org, at=at, names_stored_bodies=True)

    def _store_large_file(self, row: dict[str, Any]) -> dict[str, Any]:
        """Store the blocks of a file from the executors. Return its `reading.LOADED` row, which may have a `problem`."""

        def load(page: Sequence[Block]) -> DataFrame:
            shared = {"path": row["path"], "at": datetime.now(UTC)}
            places = Relation.of((each._asdict() | shared for each in page), reading.BLOCKS).frame(self._evaluator.spark)
            return places.repartition(BLOCK_TASKS).mapInArrow(reading.load_blocks, schema_of("content"))

        try:
            store_blocks(self._context, BlockList(row["hash"], row["size"], row["blocks"]), load, commit_bytes=COMMIT_BYTES)
        except OSError as error:
            return row | {"problem": error.strerror}
        return row

    def _create_folders(self, at: datetime | None) -> Iterator[tuple[int, str]]:
        """Create the missing folders, and yield the folder of each directory."""
        yield from self._match.existing.items()
        by_anchor = defaultdict[str, dict[int, tuple[str, ...]]](dict)
        for index, (anchor, relative) in self._match.new.items():
            by_anchor[anchor][index] = relative
        for anchor, paths in by_anchor.items():
            privacy = {relative: self._privacy[index] for index, relative in paths.items()}
            created = ensure_folders(self._context, self._org, self._store, anchor, [*privacy], at, privacy)
            yield from ((index, created[relative]) for index, relative in paths.items())

    def _with_status(self, *statuses: Status) -> Relation:
        count = sum(self._counts[each] for each in statuses)
        rows = self._context.current().where(self._compared, status=statuses if count else ())
        return self._evaluator.run(rows.node)

    def _read(self, files: Relation, function: ArrowFunction, schema: str, *, returns_bodies: bool) -> Relation:
        """Run a function that reads the files, in tasks of similar size and in path order."""
        if files.is_empty:
            return Relation.empty(struct(schema))
        spark, [sizes] = self._evaluator.spark, self._evaluator.collect(_sizes(files.node)).to_pylist()
        tasks = 1 + max(sizes["files"] // TASK_FILES, sizes["bytes"] // limits.MAX_BYTES)
        if returns_bodies:
            tasks = min(tasks, max_tasks(spark, sizes["largest"]) or tasks)

        def arranged(rows: DataFrame) -> DataFrame:
            return rows.repartitionByRange(tasks, "path").sortWithinPartitions("path")

        return self._mapped(files, arranged, function, schema)

    def _mapped(
        self, rows: Relation, arrange: Callable[[DataFrame], DataFrame], function: ArrowFunction, schema: str
    ) -> Relation:
        """Run a function on the executors once, and keep its result."""
        if rows.is_empty:
            return Relation.empty(struct(schema))
        evaluator = self._evaluator
        try:
            return evaluator.run(Relation.lazy(arrange(rows.frame(evaluator.spark)).mapInArrow(function, struct(schema))).node)
        except PySparkException as error:
            if "No module named 'pfspark" not in str(error):
                raise
            raise UsageError(
                "The executors cannot load pfspark, which they need to read the files. Install this version of it there (see "
                "`pfspark docs deployment`)."
            ) from error

    def _report_problems(self, files: Relation) -> None:
        """Report the files that were not read. Raise UsageError if only the executors lack access to one."""
        for row in self._evaluator.records(_problems(files.node), ["is_accessible", "path"]):
            path = row["path"].decode(errors="backslashreplace")
            if not row["is_accessible"] and os.access(row["path"], os.R_OK, effective_ids=True):
                raise UsageError(
                    f"The executors cannot read {path!r} ({row['problem'].removeprefix('unreadable: ')}), although this process "
                    "can. Nothing was imported. Put the files where every executor can read them under the same path, such as a "
                    "shared mount or a volume."
                )
            self._left_out(path, row["problem"])
            self._counts[row["status"]] -= 1
            self._counts[Status.UNKEPT] += 1


def _exported(context: LakeContext, org: str, mark: ExportMark | None, folders: set[str]) -> Relation:
    """Return the versions with which a tree was exported, if this lake still has that round."""
    try:
        if mark and (token := parse_round(mark.token)):
            lookup, scope = context.lookup(token, org), {mark.folder}
            if mark.is_recursive:
                scope = folders if mark.folder == ROOT else RelatedFolders(lookup, org, mark.store).with_descendants(scope)
            return exported_versions(lookup, org, mark.store, folders & scope)
    except (LakeError, UsageError) as error:
        logger.info("The tree was exported from another lake, or from a round that is no longer retained: %s", error)
    return Relation.of((), EXPORTED)


def _without_row_batches(items: DataFrame) -> DataFrame:
    return items.where(~is_row_batch(F.map_keys("properties")))


def _entries(tree: Tree) -> Iterator[Mapping[str, Any]]:
    """Yield the `reading.LISTED` rows. Skipped entries are included, so that their items do not count as missing."""
    for file in tree.files():
        yield file._asdict()
    for each in tree.skipped:
        yield {"directory": each.directory, "path": each.path, "size": 0, "problem": each.reason}


@rule("files bigint, bytes bigint, largest bigint")
def _sizes(files: DataFrame) -> DataFrame:
    size = F.least("size", F.lit(MAX_BODY_BYTES))  # a larger file is read in blocks
    return files.agg(F.count("*").alias("files"), F.sum(size).alias("bytes"), F.max(size).alias("largest"))


@rule(like="edited", adds="hash string, blocks array<string>, mtime string, is_executable boolean, umask int")
def _large_files(edited: DataFrame, *, hashed: DataFrame) -> DataFrame:
    large = hashed.where("blocks is not null")
    return edited.join(large.select("path", "hash", "blocks", "mtime", "is_executable", "umask"), "path")


@rule("directory int, status string, files bigint, deletable bigint")
def _totals(compared: DataFrame) -> DataFrame:
    return compared.groupBy("directory", "status").agg(
        F.count("*").alias("files"), F.count_if("is_replaceable").alias("deletable")
    )


@rule("path binary, item string")
def _reverted(compared: DataFrame) -> DataFrame:
    return compared.where("is_reverted")


@rule("path binary, status string, problem string, is_accessible boolean")
def _problems(files: DataFrame) -> DataFrame:
    return files.where("problem is not null").withColumn("is_accessible", F.expr("is_inaccessible is not true"))


@rule(
    "action string, folder string, item string, base string, name string, body binary, hash string, size bigint, "
    "properties map<string,string>, at timestamp"
)
def _edits(files: DataFrame, missing: DataFrame, *, folders: DataFrame, clock: DataFrame) -> DataFrame:
    """Return the rows for `submit`. A new version keeps the name and the other properties of its item.

    Its `base` protects a version that arrives before a round ingests it.
    """
    is_new = F.col("item").isNull()
    earlier = F.coalesce("properties", F.create_map().cast("map<string,string>"))
    others = F.map_filter(earlier, lambda name, _: ~name.isin(MTIME, EXECUTABLE, UMASK, PARENT_UMASK))
    executable = F.when(F.col("is_executable") | F.map_contains_key(earlier, EXECUTABLE), F.col("is_executable").cast("string"))
    umasks = (
        part for each in (UMASK, PARENT_UMASK) for part in (F.lit(each), F.when(F.col(each) > 0, F.format_string("%03o", each)))
    )
    of_file = F.create_map(F.lit(MTIME), "mtime", F.lit(EXECUTABLE), executable, *umasks)
    written = files.where("problem is null").join(F.broadcast(folders), "directory")
    written = written.select(
        F.when(is_new, Action.POST).otherwise(Action.MODIFY).alias("action"), "folder", "item", "base", "body", "hash", "size",
        F.when(is_new, F.col("name")).alias("name"), "pending_at",
        F.map_concat(others, F.map_filter(of_file, lambda _, value: value.isNotNull())).alias("properties"),
    )  # fmt: skip
    deletions = missing.where("is_replaceable").select("folder", "item", "base", "pending_at")
    deletions = deletions.withColumn("action", F.lit(str(Action.DELETE)))
    edits = written.unionByName(deletions, allowMissingColumns=True).crossJoin(F.broadcast(clock))
    # An edit must follow the pending edits of its item, even if they have the same time or a later one.
    return edits.withColumn("at", F.when(F.col("pending_at") >= F.col("now"), F.col("pending_at") + F.lit(TICK)))
