"""Submit new and changed files as edits."""

from __future__ import annotations

import time
import uuid
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import cached_property
from typing import cast

import pyarrow as pa

from pfspark.documents import EXECUTABLE, MTIME
from pfspark.documents.names import file_names, item_name, unescape_item_name
from pfspark.documents.privacy import Privacy
from pfspark.mail.batching import batched
from pfspark.model.blocks import Block, BlockList
from pfspark.model.constants import PARENT_UMASK, UMASK, Action
from pfspark.model.edit_rows import EditRow, edit_row, resolution_rows
from pfspark.model.output_schemas import JsonRecord
from pfspark.spark.data import limits
from pfspark.spark.data.conversion import rows_of
from pfspark.spark.data.relation import Relation
from pfspark.sync.control.activity import Event
from pfspark.sync.files import last_copies, plan
from pfspark.sync.files.comparison import Comparison
from pfspark.sync.files.disk import Content, Disk
from pfspark.sync.files.enclosures import Enclosures
from pfspark.sync.files.paths import ROOT
from pfspark.sync.tree import sources
from pfspark.sync.tree.decisions import KEY, Decision, ItemRef, Shown, SyncAction
from pfspark.sync.tree.deletions import deletion_edit
from pfspark.sync.tree.sync_pass import SyncPass

BATCH_FILES = 10_000

FileContent = Content[bytes | BlockList]


class Edits:
    """The edits of one pass. Each names as its bases only versions that the directory has had."""

    def __init__(self, sync: SyncPass, disk: Disk, comparison: Comparison) -> None:
        self._sync, self._disk, self._comparison = sync, disk, comparison
        self._enclosures = Enclosures(disk)
        self._successors: dict[tuple[str, str], ItemRef] = {}
        """The item that has taken over each version of a split conflict, by folder and version."""
        self._replaced_sources: set[str | None] = set()

    @cached_property
    def _conflicts(self) -> dict[tuple[str, str], list[plan.Version]]:
        """The `plan.contested` versions of the items that are not split yet, by folder and item, the winner first."""
        contested = plan.contested(self._comparison.named.node, records=self._comparison.all_records.node)
        conflicts = defaultdict(list)
        for version in self._sync.evaluator.records(contested, ["folder", "item", "precedence"]):
            conflicts[version["folder"], version["item"]].append(cast(plan.Version, version))
        return conflicts

    @cached_property
    def _kept_copies(self) -> dict[tuple[str, str | None], str]:
        """The `last_copies.kept_copies`, by pair and source."""
        comparison = self._comparison
        kept = last_copies.kept_copies(comparison.named.node, records=comparison.records.node, listing=comparison.listed.node)
        return {(row["pair"], row["source"]): row["kept"] for row in self._sync.evaluator.records(kept, ["pair", "source"])}

    def kept_copy(self, pair: str, item: ItemRef) -> str | None:
        """Return the copy that stays in the directory if the file of an item is deleted."""
        return self._kept_copies.get((pair, item["source"]))

    def withdraw_repetitions(self, pairs: Collection[str]) -> None:
        """Delete the obsolete repetitions that this store has made, so that other readers of the lake do not see them either.

        The edits name no source, because they would otherwise count as a user's decision against it.
        """
        sync = self._sync
        obsolete = sync.lookup.records(self._comparison.versions, withdrawing_store=sync.store.name, pair=pairs)
        if edits := [deletion_edit(sync, cast(ItemRef, each | {"source": None})) for each in obsolete]:
            sync.submit(edits)

    def has_replaced(self, row: Decision) -> bool:
        """Return whether this pass has overwritten or deleted the version that a decision would write."""
        return any(each["source"] in self._replaced_sources for each in row["items"] or ())

    def submit(self, actions: Relation) -> None:
        """Submit the posts and modifications in batches."""
        for batch in batched(self._saves(actions), lambda save: _size(save[1]), limits.MAX_BYTES, BATCH_FILES):
            self._commit(batch)
            batch.clear()  # frees the bodies before the next ones are read

    def _saves(self, actions: Relation) -> Iterator[tuple[plan.Save, FileContent]]:
        sync, comparison = self._sync, self._comparison
        changed = sync.lookup.where(actions, action=(SyncAction.POST, SyncAction.MODIFY))
        saves = plan.with_recorded_versions(
            changed.node, versions=comparison.versions.node, named=comparison.named.node, records=comparison.all_records.node
        )
        for row in sync.evaluator.records(saves, KEY):
            if sync.options.dry_run:
                sync.count(sync.active[row["pair"]].path, "pulled")
            elif content := self._content_of(row):
                yield cast(plan.Save, row), content

    def _content_of(self, row: JsonRecord) -> FileContent | None:
        """Read a file, and store its blocks if it is large. Return None after reporting a failure."""
        sync, file = self._sync, (row["pair"], row["identity"], row["stamp"], row["hash"])
        if (read := self._comparison.read(*file)) is None:
            return None

        def load(blocks: Sequence[Block]) -> pa.Table:
            sync.renew()
            bodies, now = self._disk.read_blocks(sync.active[row["pair"]].name or "", row["identity"], blocks), datetime.now(UTC)
            return rows_of(
                "content", ({**each._asdict(), "body": body, "at": now} for each, body in zip(blocks, bodies, strict=True))
            )

        try:
            if isinstance(body := read[0].body, BlockList):
                sync.store.store_blocks(body, load)
        except OSError as error:
            self._comparison.leave_unsaved(*file, error)
            return None
        return read[0]

    def _commit(self, batch: list[tuple[plan.Save, FileContent]]) -> None:
        """Record the files first. Such a record counts only once its edit exists, and until then the earlier one does."""
        sync, now = self._sync, datetime.now(UTC)
        edits, records, bodies = [], list[Decision](), {}
        first_sources = self._first_sources([row for row, _ in batch])
        for (row, content), source in zip(batch, first_sources, strict=True):
            is_new, stored = row["action"] == SyncAction.POST, {"hash": row["hash"], "size": _size(content)}
            edit, *deletions = [self._post(row, source)] if is_new else self._modification(row)
            privacy = Privacy(content.umask, self._enclosures.privacy(sync.active[row["pair"]].name or ROOT).effective)
            properties = _properties(() if is_new else row["properties"] or (), content, privacy)
            edits += [edit | stored | {"properties": properties}, *deletions]
            records.append(row | {"uid": None, "edit_id": edit["edit_id"], "records": None})
            if isinstance(content.body, bytes):
                bodies[row["hash"]] = stored | {"body": content.body, "at": now}
        sync.record(records)
        sync.submit(edits, [*bodies.values()] or None)
        sync.forget(row for row, _ in batch)
        for row, _ in batch:
            sync.note(Event.STORED, row)
            sync.count(sync.active[row["pair"]].path, "pulled")

    def _first_sources(self, rows: Sequence[Decision]) -> list[str | None]:
        """Return the `sources.of_first_post` of each new file.

        A file has none if the store knows that source. A user has then put it back, so earlier edits must not cover it.
        """
        sync, comparison = self._sync, self._comparison
        first = [
            None
            if row["records"] or row["items"]
            else sources.of_first_post(sync.label((*sync.active[row["pair"]].path, row["identity"])), row["content"])
            for row in rows
        ]
        wanted = {*filter(None, first)}
        known = {
            source
            for each in (comparison.versions, comparison.replacements)
            for source in sync.lookup.values(each, "source", source=wanted)
        }
        return [None if each in known else each for each in first]

    def _modification(self, row: plan.Save) -> list[EditRow]:
        """Modify the lowest of the items that the file stands for, and delete the others."""
        if row["shown"] == Shown.UNCHANGED:
            first, *others = self.separate(row["items"])
        elif row["needs_new_item"]:
            return [self._post(row)]
        else:
            first, *others = self.separate(row["current_items"]) or [row["version"]]
        edit_id = sources.tagged(_edit_id(), sources.REPLACES, first["source"])
        return [self._sync.revision(Action.MODIFY, edit_id, first), *(deletion_edit(self._sync, each) for each in others)]

    def _post(self, row: Decision, source: str | None = None) -> EditRow:
        """A file that has another content than the store shows under its name, and no base, becomes a conflict copy."""
        name, sync, store = row["identity"], self._sync, self._sync.store
        if row["items"]:
            label = f"{store.name}:{int(row['content'][:6], 16)}"
            name = item_name(next(file_names(unescape_item_name(name), label, is_loser=True)))
        folder, edit_id = sync.active[row["pair"]].folders[0], sources.tagged(_edit_id(), sources.REPEATS, source)
        edit = edit_row(store.org, store.name, Action.POST, folder, edit_id, sync.post_time(folder), time.time_ns())
        return edit | {"name": name, "written": datetime.now(UTC)}

    def separate(self, members: Sequence[ItemRef] | None) -> list[ItemRef]:
        """Return the items to revise for a file. A conflict among them is split first, so that each has one file."""
        items = {}
        for shown in members or ():
            self._replaced_sources.add(shown["source"])
            if versions := self._conflicts.pop((shown["folder"], shown["item"]), None):
                self._split(versions)
            item = self._successors.get((shown["folder"], shown["base"]), shown)
            items[item["folder"], item["item"]] = item
        return [*items.values()]

    def _split(self, versions: list[plan.Version]) -> None:
        """Resolve a conflict as `resolve` does with `all`, but give each new item the name of its file."""
        contents = {
            each["identity"]: {
                "name": each["identity"],
                "hash": each["hash"],
                "size": each["size"],
                "properties": each["properties"],
            }
            for each in versions
        }
        kept, *copies = contents.values()
        seen = [*(each["base"] for each in versions), *versions[0]["deletions"]]
        edits = resolution_rows(self._sync.revision(Action.MODIFY, _edit_id(), versions[0]), seen=seen, kept=kept, copies=copies)
        by_file = dict(zip(contents, edits, strict=True))
        repeated = {each["identity"]: each["source"] for each in versions}
        for name, edit in by_file.items():
            edit["edit_id"] = sources.tagged(edit["edit_id"], sources.REPEATS, repeated[name])
        for version in versions:
            edit, source = by_file[version["identity"]], repeated[version["identity"]]
            base = f"@{edit['edit_id']}"
            successor = ItemRef(folder=edit["folder"], item=edit["item"] or base, base=base, pending_at=edit["at"], source=source)
            self._successors[version["folder"], version["base"]] = successor
        self._sync.submit(edits)


def _size(content: FileContent) -> int:
    return content.body.size if isinstance(content.body, BlockList) else len(content.body)


def _properties(earlier: Iterable[tuple[str, str]], content: FileContent, privacy: Privacy) -> list[tuple[str, str]]:
    kept = {name: value for name, value in earlier if name not in (UMASK, PARENT_UMASK)}
    properties = {**kept, **privacy.properties(), MTIME: str(content.mtime_ns)}
    if content.is_executable or EXECUTABLE in properties:
        properties[EXECUTABLE] = str(content.is_executable).lower()
    return sorted(properties.items())


def _edit_id() -> str:
    return sources.FILE_EDIT_PREFIX + uuid.uuid4().hex
