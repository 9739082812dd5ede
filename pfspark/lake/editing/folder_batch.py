"""Hierarchy edits that are validated together before any is written."""

from __future__ import annotations

import time
import uuid
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any

from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.model.constants import PARENT, ROOT, Action
from pfspark.model.edit_rows import edit_row
from pfspark.query import pending
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.lookup import Lookup


class FolderBatch:
    """A batch of hierarchy edits at one store: their `edits` rows, and the store's hierarchy with them applied."""

    def __init__(self, context: LakeContext, org: str, store: str, roots: Collection[str] = (ROOT,)) -> None:
        """Start an empty batch. Only the subtrees of `roots` are read, so the edits must stay within them.

        Raise RefusedError if the store is retired or not local.
        """
        context.check_local(org, store)
        context.check_not_retired(org, store)
        self.org, self.store, self.roots = org, store, roots
        self._context, self._lookup = context, context.current()
        self.view = self._read(self._lookup)
        self.rows: list[dict[str, Any]] = []
        self._first_place = time.time_ns()

    def add(self, action: Action, folder: str | None, properties: Mapping[str, str]) -> str:
        """Add an edit and return its ID. Raise RefusedError if the store would refuse it."""
        edit = f"{action}:{uuid.uuid4().hex}"
        row = edit_row(self.org, self.store, action, folder, edit, datetime.now(UTC), self._first_place + len(self.rows))
        row["properties"] = list(properties.items())
        _apply(self.view, row)
        self.rows.append(row)
        return edit

    def submit(self, at: When = None) -> None:
        """Write the batch in one commit, by default dated after the pending edits on which it depends."""
        context, when = self._context, self._context.checked_time(at)
        if not self.rows:
            return
        if when is None:
            lookup = context.current()
            folder_refs = {row["folder"] or dict(row["properties"])[PARENT] for row in self.rows}
            edits = lookup.records(pending.hierarchy_edits(lookup, self.org), "folder", "edit_id", store=self.store)
            edited = folder_refs.intersection(row["folder"] or f"@{row['edit_id']}" for row in edits)
            times = (context.default_time(self.org, self.store, folder, is_update=True) for folder in edited)
            when = max(times, default=datetime.now(UTC))
        append_edits(context, [{**row, "at": when} for row in self.rows], precondition=self._revalidate)

    def _revalidate(self) -> None:
        """Raise RefusedError if another writer has since made one of the edits invalid."""
        if (lookup := self._context.current()) is not self._lookup:
            view = self._read(lookup)
            for row in self.rows:
                _apply(view, row)

    def _read(self, lookup: Lookup) -> StoreView:
        return StoreView(RelatedFolders(lookup, self.org, self.store).of_subtrees(self.roots), self.store)


def _apply(view: StoreView, row: Mapping[str, Any]) -> None:
    folder = row["folder"] or ""
    view.add_edit(row, view.path(folder) or folder)
