"""Build rows of `edits` on the driver. A round decides what they supersede."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any

from pfspark.model.constants import Action

EditRow = dict[str, Any]
Content = Mapping[str, Any]
"""The `name`, `properties`, `size` and `hash` that an edit takes from an existing version."""


def edit_row(org: str, store: str, action: Action, folder: str | None, edit: str, at: datetime, place: int) -> EditRow:
    """Build an `edits` row without properties or content."""
    return {
        "org": org, "edit_id": edit, "store": store, "at": at, "place": place, "action": str(action), "folder": folder,
        "item": None, "name": None, "properties": [], "size": 0, "hash": None, "written": at,
    }  # fmt: skip


def resolution_rows(edit: EditRow, *, seen: Collection[str], kept: Content | None, copies: Sequence[Content]) -> list[EditRow]:
    """Return the edits that resolve a conflict: a new version of the item, followed by a post for each copy.

    Args:
        edit: An edit of the item, which supplies the ID, the store and the time.
        seen: The conflicting versions that the author saw. They become the bases of the new version, so any other version stays
            as a conflict, even one that arrives later.
        kept: The content of the new version, or None to delete the item.
        copies: The versions that become separate items.
    """
    version = {"action": str(Action.DELETE)} if kept is None else {**kept, "action": str(Action.MODIFY), "name": None}
    post = {**edit, "action": str(Action.POST), "item": None, "base": None}
    return [
        {**edit, **version, "base": json.dumps(sorted(seen))},
        *(
            {**post, **content, "edit_id": f"{edit['edit_id']}:{index}", "place": edit["place"] + index}
            for index, content in enumerate(copies, 1)
        ),
    ]
