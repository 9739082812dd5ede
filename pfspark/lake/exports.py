"""Export folders as mail files."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

from pyspark.sql import Row
from pyspark.sql import functions as F

from pfspark import cnset, mail
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.items import missing_body
from pfspark.lake.queries import query_items
from pfspark.model import paths
from pfspark.model.constants import ROOT, ReplicaStatus
from pfspark.query import folder_refs
from pfspark.query.related_folders import RelatedFolders
from pfspark.query.store_view import StoreView
from pfspark.spark import limits
from pfspark.spark.evaluator import PAGE_ROWS
from pfspark.spark.relation import Relation
from pfspark.spark.runtime.tuning import persisted

if TYPE_CHECKING:
    from pfspark.mail.writing import Item

LeftOut = Callable[[str, str], object]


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
            left_out: Called with the item ID and reason when an item has no body or its losing conflict versions are
                skipped, and with the path and reason for each folder of a tree that has no active replica at the store.
            recursive: Include all subfolders.

        Returns:
            The number of items written.

        Raises:
            UsageError: If the format, organization, store or folder is unknown.
            MailError: If the target cannot be written.
            RefusedError: If another host runs the store, or it has no active replica of any selected folder (R146).
            LakeError: If a body is missing or does not match its hash. No partial mbox, Maildir or tree remains.
        """
        from pfspark.mail.trees import (
            TreeFolder,
            write_tree,  # Other commands need not load the mail modules.
        )

        context = self._context
        if form not in ("mbox", "eml", "maildir"):
            raise UsageError(f"Invalid export format {form!r}. Use mbox, eml or maildir.")
        report = left_out or (lambda name, reason: None)
        org = context.resolve_org(org, store)
        context.check_local(org, store)
        lookup = context.lookup(as_of, org)
        [root] = [ROOT] if recursive and folder in ("/", "\\") else folder_refs.resolve_folders(lookup, org, store, folder)
        related = RelatedFolders(lookup, org, store)
        hierarchy = related.of_subtrees([root]) if recursive else related.of_folders([root], ["replicas"])
        active = {row["folder"] for row in hierarchy["replicas"].to_pylist() if row["standing"] == ReplicaStatus.ACTIVE}
        tree = {root: TreeFolder(None, "")}
        folder_paths: dict[str, str] = {}
        if recursive:
            view = StoreView(hierarchy, store)
            folder_paths = _subtree_paths(view, root)
            for each in _with_ancestors(view, folder_paths, active):
                entry = view.folders[each]
                tree.setdefault(each, TreeFolder(entry.parent if entry.parent in tree else root, paths.unescape_name(entry.name)))
        if not (selected := sorted(active & tree.keys())):
            scope = f"{folder!r} or its subfolders" if recursive else repr(folder)
            raise RefusedError(f"Store {store} has no active replica of {scope}. Run `pfspark referrals` to find one.")
        for each, path in folder_paths.items():
            if each not in active:
                report(path, f"store {store} has no active replica of this folder")

        columns = ("folder", "name", "item", "version", "properties", "conflict", "hash", "size")
        live = query_items(context, store, folder if len(tree) == 1 else None, as_of, org=org).where("not deleted")
        items = lookup.where(Relation.lazy(live), *columns, folder=selected)
        content = context.tables.read("content", round_or_time(as_of), org)
        # Persisted because the items are used twice: to select the bodies to read, and to order the result.
        with persisted(items.frame(live.sparkSession)) as visible:
            needed_content = content.join(visible.select("hash").distinct(), "hash", "left_semi")
            bodies = needed_content.select("hash", "body").dropDuplicates(["hash"])
            label, number = cnset.order_of(F.split("item", ":")[0]), F.split("item", ":")[1].cast("bigint")
            # The driver holds one partition at a time, so their number must grow with the export.
            [(count, size)] = visible.agg(F.count("item"), F.sum(F.when(F.col("hash").isNotNull(), F.col("size")))).collect()
            partitions = 1 + min(count, max(count // PAGE_ROWS, (size or 0) // limits.MAX_BYTES))
            ranges = visible.join(bodies, "hash", "left").repartitionByRange(partitions, "folder", label, number)
            ordered = ranges.sortWithinPartitions("folder", label, number).toLocalIterator()
            rows = _with_bodies(ordered, at_host=context.hosts(org) is not None)
            if not recursive and form != "maildir":
                return (mail.write_mbox if form == "mbox" else mail.write_eml)(_messages(rows, report), target)
            groups = groupby(rows, itemgetter("folder"))
            return write_tree(
                tree, ((each, _messages(group, report, folder_paths.get(each))) for each, group in groups), target, form
            )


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


def _with_bodies(rows: Iterable[Row], *, at_host: bool) -> Iterator[Row]:
    """Yield the rows, and raise LakeError at the first whose body is missing."""
    for row in rows:
        if row["hash"] is not None and row["body"] is None:
            raise missing_body(row["item"], at_host=at_host)
        yield row


def _messages(rows: Iterable[Row], left_out: LeftOut, path: str | None = None) -> Iterator[Item]:
    """Yield the items that have a body, and report skipped items and versions to `left_out`.

    Item IDs repeat across folders, so the reports of a tree export include `path`.
    """
    location = f", in {path}" if path else ""
    for row in rows:
        if row["conflict"]:
            left_out(row["item"], f"conflicting versions other than the winner, {row['version']}{location}")
        if row["hash"] is None:
            left_out(row["item"], f"it has no body{location}")
        else:
            yield row["name"] or row["item"], _envelope(row), _verified_body(row)


def _envelope(row: Row) -> bytes | None:
    """Return the separator lines of an item that came from an mbox."""
    value = next((each["value"] for each in row["properties"] if each["name"] == mail.ENVELOPE), None)
    return None if value is None else value.encode("latin-1", "replace")


def _verified_body(row: Row) -> bytes:
    item, body = row["item"], row["body"]
    if hashlib.sha256(body).hexdigest() != row["hash"]:
        raise LakeError(f"The body of {item} does not match its hash. Run `pfspark audit --repair-plan`.")
    return bytes(body)
