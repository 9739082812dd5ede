"""Export folders as mail files or as a directory tree of documents."""

from __future__ import annotations

import os
import re
import uuid
from collections.abc import Callable, Container, Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING

from pyspark.sql import Column, DataFrame, Row
from pyspark.sql import functions as F

from pfspark import cnset
from pfspark.content.block_stream import stream_blocks
from pfspark.content.body_join import CORRUPT
from pfspark.content.body_stream import stream_bodies
from pfspark.documents import EXECUTABLE, MTIME
from pfspark.documents.export_marks import ExportMark, write_mark
from pfspark.documents.names import SUFFIX_PATTERN
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.queries import query_items
from pfspark.lake.reading.item_body import missing_body
from pfspark.mail.posts import ENVELOPE
from pfspark.model import paths, round_tokens
from pfspark.model.constants import ROOT, Action, ReplicaStatus
from pfspark.query.folders import folder_refs
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.items.documents import id_order, is_mail
from pfspark.spark.data.relation import Relation

if TYPE_CHECKING:
    from pfspark.documents.writing import Document
    from pfspark.mail.writing import Message

LeftOut = Callable[[str, str], object]

_VERSION_COLUMNS = ("org", "folder", "item", "version", "name", "properties", "hash", "size", "made_at")


class Exports:
    """The export methods of `Lake`."""

    _context: LakeContext

    def export_mail(
        self,
        store: str,
        folder: str,
        target: str | os.PathLike[str],
        form: str = "mbox",
        *,
        org: str | None = None,
        as_of: When = None,
        left_out: LeftOut | None = None,
        recursive: bool = False,
    ) -> int:
        """Export a store's copy of a folder or folder tree as mbox, .eml files or a Maildir.

        Args:
            store: Store to read from.
            folder: Folder path or ID. With `recursive`, `/` selects all folders.
            target: New file for a single mbox, otherwise a new or empty directory.
            form: `"mbox"`, `"eml"` or `"maildir"`.
            org: Organization name. Optional if the lake has only one.
            as_of: Round number or time to query. Defaults to the current state.
            left_out: Called with the item ID and reason when an item has no body, its losing conflict versions are
                skipped or its keywords do not fit into a Maildir, and with the path and reason for each folder of a tree that
                has no active replica at the store. Without it, such an export is refused.
            recursive: Include all subfolders.

        Returns:
            The number of items written.

        Raises:
            UsageError: If the format, organization, store or folder is unknown.
            MailError: If the target cannot be written.
            RefusedError: If another host runs the store, it has no active replica of any selected folder (R146), or the
                export would be incomplete and there is no `left_out`.
            LakeError: If a body is missing or does not match its hash. No partial mbox, Maildir or tree remains.
        """
        from pfspark.mail.trees import write_tree  # Other commands need not load the mail modules.
        from pfspark.mail.writing import write_eml, write_mbox

        if form not in ("mbox", "eml", "maildir"):
            hint = " For documents, use Lake.export_files." if form == "files" else ""
            raise UsageError(f"Invalid export format {form!r}. Use mbox, eml or maildir.{hint}")
        source = _Source(self._context, store, folder, org, as_of, left_out, recursive=recursive)
        with closing(source.messages()) as messages:
            if not recursive and form != "maildir":
                return (write_mbox if form == "mbox" else write_eml)((message for _, message in messages), target)
            groups = groupby(messages, lambda pair: pair[0])
            return write_tree(source.tree, ((each, (message for _, message in group)) for each, group in groups), target, form)

    def export_files(
        self,
        store: str,
        folder: str,
        target: str | os.PathLike[str],
        *,
        org: str | None = None,
        as_of: When = None,
        left_out: LeftOut | None = None,
        recursive: bool = False,
    ) -> int:
        """Export a store's copy of a folder or folder tree as one file per item, with its name and modification time.

        If a name is taken, the item's ID is added before the extension. Each version that lost a conflict becomes another file.

        Args:
            store: Store to read from.
            folder: Folder path or ID. With `recursive`, `/` selects all folders.
            target: New or empty directory.
            org: Organization name. Optional if the lake has only one.
            as_of: Round number or time to query. Defaults to the current state.
            left_out: Called with the item ID and reason when an item or a losing version has no body, and with the path and
                reason for each folder of a tree that has no active replica at the store. Without it, such an export is refused.
            recursive: Include all subfolders.

        Returns:
            The number of files written.

        Raises:
            UsageError: If the organization, store or folder is unknown.
            MailError: If the target cannot be written.
            RefusedError: If another host runs the store, it has no active replica of any selected folder, or the export
                would be incomplete and there is no `left_out`.
            LakeError: If a body is missing or does not match its hash. No partial tree remains.
        """
        from pfspark.documents.writing import write_documents

        source = _Source(self._context, store, folder, org, as_of, left_out, recursive=recursive)
        with closing(source.documents()) as documents:
            written = write_documents(source.tree, documents, target)
        write_mark(target, ExportMark(store, next(iter(source.tree)), recursive, source.token, uuid.uuid4().hex))
        return written


class _Source:
    """The folders and item versions of an export.

    Attributes:
        tree: The folders to write by ID, parents first.
        token: A round whose versions are all exported, unless a later one has replaced them meanwhile.
    """

    def __init__(
        self, context: LakeContext, store: str, folder: str, org: str | None, as_of: When, left_out: LeftOut | None, *,
        recursive: bool,
    ) -> None:  # fmt: skip
        """Select the folders, and report those without an active replica."""
        from pfspark.mail.trees import TreeFolder

        self._left_out = left_out or _refuse_omission
        org = context.resolve_org(org, store)
        context.check_local(org, store)
        lookup = context.lookup(as_of, org)
        row = (lookup.snapshot or context.tables.snapshot(round_or_time(as_of), org)).row
        self.token = round_tokens.TEMPLATE % (row.round, row.digest[: round_tokens.DIGEST_CHARS])
        [root] = [ROOT] if recursive and folder in ("/", "\\") else folder_refs.resolve_folders(lookup, org, store, folder)
        related = RelatedFolders(lookup, org, store)
        hierarchy = related.of_subtrees([root]) if recursive else related.of_folders([root], ["replicas"])
        active = {each["folder"] for each in hierarchy["replicas"].to_pylist() if each["standing"] == ReplicaStatus.ACTIVE}
        self.tree = tree = {root: TreeFolder(None, "")}
        self._paths: dict[str, str] = {}
        if recursive:
            view = StoreView(hierarchy, store)
            self._paths = _subtree_paths(view, root)
            for each in _with_ancestors(view, self._paths, active):
                entry = view.folders[each]
                tree.setdefault(each, TreeFolder(entry.parent if entry.parent in tree else root, paths.unescape_name(entry.name)))
        if not (selected := sorted(active & tree.keys())):
            scope = f"{folder!r} or its subfolders" if recursive else repr(folder)
            raise RefusedError(f"Store {store} has no active replica of {scope}. Run `pfspark referrals` to find one.")
        for each, path in self._paths.items():
            if each not in active:
                self._left_out(path, f"store {store} has no active replica of this folder")

        visible = query_items(context, store, folder if len(tree) == 1 else None, as_of, org=org, row_batches=False)
        live = visible.where("not deleted")
        items = lookup.where(Relation.lazy(live), *_VERSION_COLUMNS, "conflict", "losers", folder=selected)
        self._items = items.frame(live.sparkSession).withColumn("is_loser", F.lit(False))
        self._changes = lookup.where("changes", org=org, folder=selected)
        self._evaluator, self._content = lookup.evaluator, context.tables.snapshot(round_or_time(as_of), org).relation("content")
        self._at_host = context.hosts(org) is not None

    def messages(self) -> Generator[tuple[str, Message]]:
        """Yield the folder and the winning version of each item, in ID order within each folder."""
        from pfspark.mail.delivery import PROPERTIES, Delivery
        from pfspark.mail.writing import Message

        for row, body in self._with_bodies(self._items, id_order("item"), exports_losers=False):
            if not isinstance(body, bytes):
                self._report(row, "it is a large file, not mail", ". Export it with `--form files`")
                continue
            envelope = _property(row, ENVELOPE)  # the separator lines of an item that came from an mbox
            separators = None if envelope is None else envelope.encode("latin-1", "replace")
            delivery = Delivery.of({name: _property(row, name) for name in PROPERTIES})
            yield row["folder"], Message(row["name"] or row["item"], separators, body, delivery, partial(self._report, row))

    def documents(self) -> Generator[Document]:
        """Yield the winning and losing versions. Those with the better claim to a file name come first."""
        from pfspark.documents.writing import Document

        changes = self._changes.frame(self._items.sparkSession).where(F.col("action") != Action.DELETE)
        lost = self._items.where("conflict").select("folder", F.explode("losers").alias("version"))
        losers = changes.withColumns({"version": cnset.number_of("origin", "cn"), "item": F.col("object")})
        losers = losers.join(lost, ["folder", "version"], "left_semi").select(*_VERSION_COLUMNS, F.lit(True).alias("is_loser"))
        versions = self._items.unionByName(losers, allowMissingColumns=True).withColumn("made_at", F.unix_micros("made_at"))
        undeletions = changes.where(F.col("action") == Action.UNDELETE).groupBy("folder", F.col("object").alias("item"))
        versions = versions.join(
            undeletions.agg(F.unix_micros(F.max("made_at")).alias("undeleted_at")), ["folder", "item"], "left"
        )
        # An import matches plain names first, so a generated suffix must not take the name of another item.
        resembles_suffix = F.col("name").rlike(SUFFIX_PATTERN)
        order = [
            F.col("is_loser"),
            resembles_suffix.desc(),
            is_mail(F.col("properties.name")),
            F.col("undeleted_at"),  # another item may have taken the name of a deleted one
            *id_order("item"),
            F.col("version"),
        ]
        for row, body in self._with_bodies(versions, order, exports_losers=True):
            stored = _property(row, MTIME) or ""
            mtime = int(stored) if re.fullmatch("-?[0-9]{1,20}", stored) else 1000 * (row["made_at"] or 0)
            identifier = row["version" if row["is_loser"] else "item"]
            name = row["item"] if row["name"] is None else row["name"]
            yield Document(row["folder"], name, identifier, row["is_loser"], mtime, body, _property(row, EXECUTABLE) == "true")

    def _with_bodies(
        self, versions: DataFrame, order: list[Column], *, exports_losers: bool
    ) -> Iterator[tuple[Row, bytes | Iterable[bytes]]]:
        """Yield the versions that have a body or blocks, and report the others. Raise LakeError if one is missing or damaged."""
        with closing(stream_bodies(versions, self._content.frame(self._evaluator.spark), [F.col("folder"), *order])) as rows:
            for row, body, is_intact in rows:
                item, version, digest = row["item"], row["version"], row["hash"]
                if row["conflict"] and not exports_losers:
                    self._report(row, f"conflicting versions other than the winner, {version}")
                if body is None and digest and (blocks := stream_blocks(self._evaluator, self._content, digest, item)):
                    yield row, blocks
                elif body is None and row["is_loser"]:
                    cause = ", which may not have been transferred from its host" if self._at_host else ""
                    self._report(row, f"this lake lacks the body of the conflicting version {version}", cause)
                elif digest is None:
                    self._report(row, "it has no body")
                elif body is None:
                    raise missing_body(item, at_host=self._at_host)
                elif not is_intact:
                    raise LakeError(CORRUPT % item)
                else:
                    yield row, body

    def _report(self, row: Row, reason: str, cause: str = "") -> None:
        # Item IDs repeat across folders, so the reports of a tree export include the path.
        location = f", in {path}" if (path := self._paths.get(row["folder"])) else ""
        self._left_out(row["item"], f"{reason}{location}{cause}")


def _refuse_omission(name: str, reason: str) -> None:
    raise RefusedError(f"The export would be incomplete: {name} ({reason}). To export the rest, pass a function as left_out.")


def _property(row: Row, name: str) -> str | None:
    return next((each["value"] for each in row["properties"] or () if each["name"] == name), None)


def _subtree_paths(view: StoreView, root: str) -> dict[str, str]:
    """Return the paths of a folder and its undeleted descendants by ID, parents first."""
    live = {each: path for path, ids in view.paths().items() for each in ids}
    # A folder whose parent has not arrived yet is shown at the top level, but is not a descendant of the root.
    depths = {each: len(view.ancestors(each)) for each in live} if root == ROOT else view.descendants(root)
    return {each: live[each] for each in sorted(live.keys() & depths, key=lambda each: (depths[each], live[each], each))}


def _with_ancestors(view: StoreView, folders: dict[str, str], active: Container[str]) -> list[str]:
    """Return the folders that have an active replica, and their ancestors. Other folders would look empty if exported."""
    needed = {ancestor for each in folders if each in active for ancestor in view.ancestors(each)}
    return [each for each in folders if each in needed]
