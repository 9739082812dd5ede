"""Build `edits` rows that post existing content again, to recover a deleted folder or resolve a conflict."""

from __future__ import annotations

import hashlib
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from pfspark.errors import UsageError
from pfspark.model.constants import NAME, PARENT, REPLICA_PREFIX, Action, Listing
from pfspark.model.edit_rows import edit_row, resolution_rows
from pfspark.query import json_records

Row = Mapping[str, Any]
KEEP_ALL = "all"
"""The `keep` value that keeps the winner of a conflict and posts each losing version as a separate item."""


def recovery_edits(
    items: Iterable[Row], *, org: str, store: str, name: str, parent: str, at: datetime
) -> Iterator[dict[str, Any]]:
    """Yield the edits that copy items into a new folder whose only replica is at `store`.

    The copy has new IDs, so messages about the deleted folder never apply to it (R141), while users still find it by name (R149).
    It starts with a new replica list.
    """
    creation_id = f"recover:{uuid.uuid4().hex}"
    first = time.time_ns()
    properties = {NAME: name, PARENT: parent, f"{REPLICA_PREFIX}{store}": str(Listing.LISTED)}
    yield edit_row(org, store, Action.CREATE_FOLDER, None, creation_id, at, first) | {"properties": sorted(properties.items())}
    for index, item in enumerate(items, 1):
        yield edit_row(org, store, Action.POST, f"@{creation_id}", f"{creation_id}:{index}", at, first + index) | _content(item)


def resolution_id(versions: Iterable[Row], keep: str, *, store: str, folder: str, item: str) -> str:
    """Return a deterministic edit ID for resolving a conflict between these versions with this choice of `keep`."""
    key = ",".join([keep, *sorted(map(json_records.format_number, versions))])
    return f"resolve:{store}:{folder}:{item}:{hashlib.sha256(key.encode()).hexdigest()[:16]}"


def resolution_edits(
    versions: Sequence[Row], keep: str, edit: str, *, org: str, store: str, folder: str, item: str, at: datetime
) -> list[dict[str, Any]]:
    """Return the edits that resolve a conflict by keeping one version, or each version as a separate item (`all`).

    `versions` starts with the winner. The first edit gets the ID `edit`, from `resolution_id`. It supersedes these versions,
    and no other.

    Raise UsageError if there is no conflict or `keep` is not one of the versions.
    """
    by_number = {json_records.format_number(each): each for each in versions}
    if len(versions) < 2:
        raise UsageError(f"Item {item} has no conflict at {store}. There is nothing to resolve.")
    if keep not in (*by_number, KEEP_ALL):
        raise UsageError(f"Item {item} has no conflicting version {keep!r}. Use {', '.join(by_number)}, or `{KEEP_ALL}`.")
    kept = versions[0] if keep == KEEP_ALL else by_number[keep]
    return resolution_rows(
        edit_row(org, store, Action.MODIFY, folder, edit, at, time.time_ns()) | {"item": item},
        seen=by_number,
        kept=None if kept["action"] == Action.DELETE else _content(kept),
        copies=[_content(each) for each in versions[1:] if keep == KEEP_ALL and each["action"] != Action.DELETE],
    )


def _content(version: Row) -> dict[str, Any]:
    """Return the columns that a copy takes from an item version.

    A name that equals the item ID is dropped, because that ID could refer to another item in the new location.
    """
    headers = sorted((each["name"], each["value"]) for each in version["properties"] or ())
    name = None if version["name"] == version["object"] else version["name"]
    return {"name": name, "properties": headers, "size": version["size"], "hash": version["hash"]}
