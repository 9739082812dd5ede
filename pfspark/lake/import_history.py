"""Look up the messages that earlier imports added to a lake."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark import mail
from pfspark.lake.context import LakeContext
from pfspark.model import edit_ids
from pfspark.model.constants import HIERARCHY, Action
from pfspark.spark.runtime.tuning import local_iterator

CHUNK_ROWS = 10_000


def stable_names(context: LakeContext, org: str, folders: Collection[str]) -> dict[str, str]:
    """Map each folder to the name that identifies it in the edit IDs of imported messages.

    The name is `@EDIT_ID` of the edit that created the folder, so it is the same before and after the folder gets an ID. A
    folder without such an edit is named by its ID.
    """
    numbered = {folder for folder in folders if not folder.startswith("@")}
    created = _lookup(
        context, "changes", "object", numbered, ["edit_id"], org=org, folder=HIERARCHY, action=str(Action.CREATE_FOLDER)
    )
    names = {row["object"]: f"@{edit_ids.strip_reingested(row['edit_id'])}" for row in created if row["edit_id"]}
    return {folder: names.get(folder, folder) for folder in folders}


def legacy_identities(
    context: LakeContext, org: str, headers: Collection[tuple[str | None, str | None]]
) -> Iterator[tuple[str, str]]:
    """Yield `(edit ID, identity)` for messages that an older release imported.

    A message's identity is its hash without client flags and mbox quoting. Older releases put the hash of the stored bytes in
    the edit ID instead. Only the bodies of messages with one of the given (subject, Message-ID) pairs are read.
    """
    from pfspark.mail.identity import canonical

    candidates: dict[str, list[tuple[str, bytes | None]]] = {}
    for edit, properties in _named(context, org, {subject for subject, _ in headers}):
        if f":{edit['hash']}:" in (edit["edit_id"] or "") and (edit["name"], properties.get("message-id")) in headers:
            candidates.setdefault(edit["hash"], []).append((edit["edit_id"], b"" if mail.ENVELOPE in properties else None))
    for content in _lookup(context, "content", "hash", set(candidates), ["body"]):
        for edit_id, envelope in candidates.pop(content["hash"], ()):
            identity = hashlib.sha256(canonical(bytes(content["body"] or b""), envelope)[0]).hexdigest()
            if identity != content["hash"]:
                yield edit_id, identity


def _named(context: LakeContext, org: str, names: Collection[str | None]) -> Iterator[tuple[dict[str, Any], dict[str, str]]]:
    """Yield the edits with these item names and their properties, and at a host also the changes that it has pulled."""
    columns, submitted = ["edit_id", "hash", "properties"], set()
    for edit in _lookup(context, "edits", "name", names, columns, org=org):
        submitted.add(edit["edit_id"])
        yield edit, dict(edit["properties"] or ())
    for change in _lookup(context, "changes", "name", names if context.hosts(org) else (), columns, org=org):
        if change["edit_id"] not in submitted:
            yield change, {each["name"]: each["value"] for each in change["properties"] or ()}


def _lookup(
    context: LakeContext, table: str, key: str, values: Collection[str | None], columns: Sequence[str], **equal: str
) -> Iterator[dict[str, Any]]:
    """Yield the rows whose `key` is among `values` and whose other columns match `equal`."""
    if not values:
        return
    snapshot, key_values = context.tables.snapshot(), pa.array(values, pa.string())
    condition = pc.field(key).isin(key_values)
    for name, value in equal.items():
        condition &= pc.field(name) == value
    if (rows := snapshot.arrow(table, condition, [key, *columns])) is not None:
        for chunk in rows.to_batches(CHUNK_ROWS):
            yield from chunk.to_pylist()
        return
    keys = F.broadcast(context.tables.spark.createDataFrame(pa.table({"wanted": key_values})))
    matching = snapshot.read(table).join(keys, F.col(key).eqNullSafe(F.col("wanted")), "left_semi")
    for name, value in equal.items():
        matching = matching.where(F.col(name) == value)
    yield from (row.asDict() for row in local_iterator(matching.select(key, *columns)))
