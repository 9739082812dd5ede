"""Submit new and changed files as edits."""

from __future__ import annotations

import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime

from pfspark.documents import MTIME
from pfspark.documents.names import file_names, item_name, unescape_item_name
from pfspark.model.constants import Action
from pfspark.model.edit_ids import SYNC_DELETION_PREFIX
from pfspark.model.edit_rows import edit_row
from pfspark.spark import limits
from pfspark.sync.decisions import Shown, SyncAction
from pfspark.sync.sync_pass import SyncPass
from pfspark.sync.target import Row

BATCH_FILES = 10_000
Reader = Callable[[Row], tuple[bytes, str] | None]
"""Returns the content and modification time of a decision's file, or None if it no longer has the decision's hash."""


class Edits:
    """The edits of one pass."""

    def __init__(self, sync: SyncPass, contested: Iterable[Row]) -> None:
        """`contested` has the rows of `plan.contested`."""
        self._sync = sync
        self._conflicts = defaultdict[tuple[str, str], list[Row]](list)
        for version in contested:
            self._conflicts[version["folder"], version["item"]].append(version)
        self._successors: dict[tuple[str, str], Row] = {}
        """The item that has taken over each version of a split conflict, by folder and version."""

    def submit(self, rows: Iterable[Row], read: Reader) -> None:
        """Submit the rows of `plan.with_recorded_versions` in batches."""
        batch: list[tuple[Row, bytes, str]] = []
        size = 0
        for row in rows:
            if self._sync.options.dry_run:
                self._sync.count(self._sync.active[row["pair"]].path, "pulled")
            elif (row["shown"] != Shown.UNCHANGED or self.items(row)) and (content := read(row)):
                batch.append((row, *content))
                size += len(content[0])
            if size >= limits.MAX_BYTES or len(batch) >= BATCH_FILES:
                self._commit(batch)
                batch, size = [], 0
        self._commit(batch)

    def _commit(self, batch: list[tuple[Row, bytes, str]]) -> None:
        """Record the files first. Such a record counts only once its edit exists, and until then the earlier one does."""
        sync, now = self._sync, datetime.now(UTC)
        edits, records = [], []
        for row, body, mtime in batch:
            edit, *deletions = self._modification(row) if row["action"] == SyncAction.MODIFY else [self._post_of(row)]
            properties = {**dict(row["version"]["properties"] or () if row["action"] == SyncAction.MODIFY else ()), MTIME: mtime}
            edits += [edit | {"hash": row["hash"], "size": len(body), "properties": sorted(properties.items())}, *deletions]
            records.append(row | {"uid": None, "edit_id": edit["edit_id"], "records": None})
        bodies = {row["hash"]: {"hash": row["hash"], "body": body, "size": len(body), "at": now} for row, body, _ in batch}
        sync.record(records)
        sync.submit(edits, [*bodies.values()])
        sync.forget(row for row, _, _ in batch)
        for row, _, _ in batch:
            sync.count(sync.active[row["pair"]].path, "pulled")

    def _modification(self, row: Row) -> list[Row]:
        """Modify the lowest of the items that the file stands for, and delete the others."""
        first, *others = self.items(row) if row["shown"] == Shown.UNCHANGED else [row["version"]]
        deletions = (self._sync.revision(Action.DELETE, f"{SYNC_DELETION_PREFIX}{uuid.uuid4().hex}", each) for each in others)
        return [self._sync.revision(Action.MODIFY, _edit_id(), first), *deletions]

    def _post_of(self, row: Row) -> Row:
        """A file that has another content than the store shows under its name, and no base, becomes a conflict copy."""
        name, sync = row["identity"], self._sync
        if row["items"]:
            label = f"{sync.store}:{int(row['hash'][:6], 16)}"
            name = item_name(next(file_names(unescape_item_name(name), label, is_loser=True)))
        return self._post(sync.active[row["pair"]].folders[0], name)

    def _post(self, folder: str, name: str) -> Row:
        sync = self._sync
        edit = edit_row(sync.org, sync.store, Action.POST, folder, _edit_id(), sync.post_time(folder), time.time_ns())
        return edit | {"name": name, "written": datetime.now(UTC)}

    def items(self, row: Row) -> list[Row]:
        """Return the items that a file stands for. A conflict among them is split first, so that each has one file.

        That supersedes all versions that the store has. If a round may have brought another, nothing is split or returned.
        """
        sync = self._sync
        for key in {(item["folder"], item["item"]) for item in row["items"]} & self._conflicts.keys():
            if sync.context.tables.snapshot().row.round != sync.round:
                sync.leave_out(sync.active[row["pair"]], f"{row['identity']!r}: its conflict is left for the next pass")
                return []
            self._split(self._conflicts.pop(key))
        items = (self._successors.get((item["folder"], item["base"]), item) for item in row["items"])
        return [*{(item["folder"], item["item"]): item for item in items}.values()]

    def _split(self, versions: list[Row]) -> None:
        """Keep the winner in the item, and post each other version under the name of its file, as `resolve` with `all` does."""
        winner = min(versions, key=lambda version: version["is_loser"])
        resolution = self._sync.revision(Action.MODIFY, _edit_id(), winner | {"base": None})
        edits = {winner["identity"]: resolution | _content(winner)}
        for version in versions:
            edit = edits.setdefault(version["identity"], self._post(version["folder"], version["identity"]) | _content(version))
            base = f"@{edit['edit_id']}"
            successor = {"folder": edit["folder"], "item": edit["item"] or base, "base": base, "pending_at": edit["at"]}
            self._successors[version["folder"], version["base"]] = successor
        self._sync.submit([*edits.values()])


def _content(version: Mapping[str, object]) -> Row:
    return {name: version[name] for name in ("hash", "size", "properties")}


def _edit_id() -> str:
    return f"sync-file:{uuid.uuid4().hex}"
