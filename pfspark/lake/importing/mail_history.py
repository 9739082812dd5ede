"""Look up the messages that earlier imports added to a lake."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from pfspark.lake.context import LakeContext
from pfspark.mail import mail_ids
from pfspark.mail.posts import ENVELOPE
from pfspark.model import edit_ids
from pfspark.model.constants import HIERARCHY, Action
from pfspark.spark.data.matches import IsNull, Match
from pfspark.spark.runtime.tuning import local_iterator

CHUNK_ROWS = 10_000
Wanted = Mapping[str, Collection[str | None]]
"""Selects the rows that have one of the given values in any of the given columns."""


def stable_names(context: LakeContext, org: str, folders: Collection[str]) -> dict[str, str]:
    """Map each folder to the name that identifies it in the edit IDs of imported messages.

    The name is `@EDIT_ID` of the edit that created the folder, so it is the same before and after the folder gets an ID. A
    folder without such an edit is named by its ID.
    """
    numbered = {folder for folder in folders if not folder.startswith("@")}
    lookup = context.current()
    find = lookup.where if lookup.state.table("changes").is_cached else lookup.history
    created = lookup.records(
        find("changes", "object", "edit_id", org=org, folder=HIERARCHY, action=Action.CREATE_FOLDER, object=numbered)
    )
    names = {row["object"]: f"@{edit_ids.strip_reingested(row['edit_id'])}" for row in created if row["edit_id"]}
    return {folder: names.get(folder, folder) for folder in folders}


def earlier_keys(context: LakeContext, org: str, new: Iterable[Mapping[str, Any]]) -> Iterator[tuple[str, str]]:
    """Yield `(edit ID, key)` for the imported messages that may be one of the `new` ones. See `mail.register` on aliases.

    A message with the bytes of a new one has its `key`. Other bodies are read only if the subject and Message-ID agree.
    """
    from pfspark.mail.register import match_keys

    keys: dict[str, set[str]] = {}
    headers: set[tuple[str | None, str | None]] = set()
    for each in new:
        keys.setdefault(each["sha256"], set()).add(each["key"])
        headers.add((each["subject"], each["message_id"]))
        if each["original_subject"] is not None:
            headers.add((each["original_subject"], each["message_id"]))
    unread: dict[str, list[tuple[str, bool]]] = {}
    for edit, properties in _edits(context, org, {"name": {subject for subject, _ in headers}, "hash": keys}):
        if not edit_ids.original_id(edit["edit_id"] or "").startswith(mail_ids.PREFIX):
            continue
        if edit["hash"] in keys:
            yield from ((edit["edit_id"], key) for key in keys[edit["hash"]])
        elif (edit["name"], properties.get("message-id")) in headers:
            unread.setdefault(edit["hash"], []).append((edit["edit_id"], ENVELOPE in properties))
    for content in _lookup(context, "content", {"hash": set(unread)}, ["body"]):
        for edit_id, is_from_mbox in unread.pop(content["hash"], ()):
            yield from ((edit_id, key) for key in match_keys(bytes(content["body"] or b""), is_from_mbox=is_from_mbox))


def _edits(context: LakeContext, org: str, wanted: Wanted) -> Iterator[tuple[dict[str, Any], dict[str, str]]]:
    """Yield the wanted edits and their properties, and at a host also the changes that it has pulled."""
    columns, submitted = ["edit_id", "properties"], set()
    for edit in _lookup(context, "edits", wanted, columns, org=org):
        submitted.add(edit["edit_id"])
        yield edit, dict(edit["properties"] or ())
    for change in _lookup(context, "changes", wanted if context.hosts(org) else {}, columns, org=org):
        if change["edit_id"] not in submitted:
            yield change, {each["name"]: each["value"] for each in change["properties"] or ()}


def _lookup(context: LakeContext, table: str, wanted: Wanted, columns: Sequence[str], **equal: str) -> Iterator[dict[str, Any]]:
    """Yield the wanted rows whose other columns match `equal`. A row may be yielded once for each column that selects it."""
    if not any(wanted.values()):
        return
    snapshot = context.tables.snapshot()
    for key, values in wanted.items():
        matches: list[Match] = [{value for value in values if value is not None}]
        if None in values:
            matches.append(IsNull())
        for match in matches:
            found = snapshot.relation(table, [*wanted, *columns], where={**equal, key: match}, avoid_spark=True)
            if found.rows is None:
                yield from (row.asDict() for row in local_iterator(found.frame(context.tables.spark)))
            else:
                yield from (row for chunk in found.rows.to_batches(CHUNK_ROWS) for row in chunk.to_pylist())
