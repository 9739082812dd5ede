"""Hierarchy edits that are validated together before any is written."""

from __future__ import annotations

import time
import uuid
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any

from pfspark.model.constants import Action
from pfspark.model.edit_rows import edit_row
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.lookup import Lookup


class FolderBatch:
    """A batch of hierarchy edits at one store: their `edits` rows, and the store's hierarchy with them applied."""

    def __init__(self, lookup: Lookup, org: str, store: str, roots: Collection[str]) -> None:
        """Start an empty batch. Only the subtrees of `roots` are read, so the edits must stay within them."""
        self.org, self.store = org, store
        self.roots = roots
        self.view = self._read(lookup)
        self.rows: list[dict[str, Any]] = []
        self._lookup = lookup
        self._first_place = time.time_ns()

    def add(self, action: Action, folder: str | None, properties: Mapping[str, str]) -> str:
        """Add an edit and return its ID. Raise RefusedError if the store would refuse it."""
        edit = f"{action}:{uuid.uuid4().hex}"
        row = edit_row(self.org, self.store, action, folder, edit, datetime.now(UTC), self._first_place + len(self.rows))
        row["properties"] = list(properties.items())
        _apply(self.view, row)
        self.rows.append(row)
        return edit

    def revalidate(self, lookup: Lookup) -> None:
        """Raise RefusedError if another writer has since made one of the edits invalid."""
        if lookup is not self._lookup:
            view = self._read(lookup)
            for row in self.rows:
                _apply(view, row)

    def _read(self, lookup: Lookup) -> StoreView:
        return StoreView(RelatedFolders(lookup, self.org, self.store).of_subtrees(self.roots), self.store)


def _apply(view: StoreView, row: Mapping[str, Any]) -> None:
    folder = row["folder"] or ""
    view.add_edit(row, view.path(folder) or folder)
