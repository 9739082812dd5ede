"""Read the body of one item."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from contextlib import nullcontext

from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.content.block_stream import stream_blocks
from pfspark.content.body_join import CORRUPT, MISSING, NOT_TRANSFERRED
from pfspark.content.body_transfer import HASHES
from pfspark.errors import LakeError, RefusedError
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.model.constants import ReplicaStatus
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import did_you_mean
from pfspark.query import pending
from pfspark.query.folders import folder_refs
from pfspark.query.items.item_lookup import ItemLookup
from pfspark.query.lookup import Lookup
from pfspark.replication.hosts.topology import Hosts
from pfspark.spark.data.relation import Relation
from pfspark.storage.snapshot import Snapshot


def read_body(context: LakeContext, store: str, folder: str, item: str, *, org: str | None, as_of: When) -> Iterable[bytes]:
    """Return the result of `Lake.read` in parts. Those of a large file are read, and may fail, during the iteration."""
    with context.pinned() if as_of is None else nullcontext():
        org = context.resolve_org(org, store)
        context.check_local(org, store)
        lookup, hosts = context.lookup(as_of, org), context.hosts(org)
    snapshot = context.tables.snapshot(round_or_time(as_of), org)
    [folder_id] = folder_refs.resolve_folders(lookup, org, store, folder)
    if item.startswith("@"):
        item = pending.resolve(lookup, org, item)
    try:
        winner = _visible_item(lookup, org, store, folder_id, item, path=folder)
    except RefusedError:
        if hosts and cntext.is_number(item):
            _check_transferred(lookup, snapshot, hosts, org, folder_id, item)
        raise
    item_id, digest = winner["object"], winner["hash"]
    if digest is None:
        raise RefusedError(f"Item {item!r} has no body, like the items of a scenario. Use `pfspark modify` to give it one.")
    bodies = _stored_bodies(snapshot, digest)
    for body in bodies:  # `content` allows duplicate rows, and any intact one will do
        if hashlib.sha256(body).hexdigest() == digest:
            return [body]
    if bodies:
        raise LakeError(CORRUPT % item_id)
    if (blocks := stream_blocks(lookup.evaluator, snapshot.relation("content"), digest, item_id)) is None:
        raise missing_body(item_id, at_host=hosts is not None)
    return blocks


def _visible_item(lookup: Lookup, org: str, store: str, folder: str, item: str, *, path: str) -> JsonRecord:
    """Return the undeleted item with this ID or name. Raise RefusedError with the reason unless there is exactly one."""
    items = ItemLookup(lookup, org, store, folder)
    candidates = items.find(item)
    matches = [row for row in candidates if row["object"] == item] or [row for row in candidates if row["name"] == item]
    live = [row for row in matches if not row["deleted"]]
    if len(live) == 1:
        return live[0]
    if live:
        examples = ", ".join(row["object"] for row in live[:3]) + (", …" if live[3:] else "")
        raise RefusedError(f"{len(live)} items are named {item!r}. Specify one by its ID ({examples}).")
    filters = {"edit_id": item[1:]} if item.startswith("@") else {"name": item}
    if lookup.exists(pending.edits(lookup, org, store=store, **filters), folder=folder):
        raise RefusedError(f"Item {item!r} is pending at {store}. Run `pfspark round`, or choose a later round with --as-of.")
    if any(row["deleted"] for row in candidates):
        raise RefusedError(f"Item {item!r} is deleted at {store}. Use --as-of to read it from a round before the deletion.")
    if folder.startswith("@"):
        raise RefusedError(f"Folder {path!r} is pending at {store} and shows no items yet. Run `pfspark round` first.")
    if not lookup.exists("replicas", org=org, store=store, folder=folder, standing=ReplicaStatus.ACTIVE):
        raise RefusedError(f"Store {store} has no active replica of {path!r}. Run `pfspark referrals` to find one.")
    names = filter(None, items.names().values())
    raise RefusedError(
        f"Unknown item {item!r} in {path} at {store}.{did_you_mean(item, names)} "
        "Run `pfspark items` to list the items, or `pfspark why` if another store has it."
    )


def _check_transferred(lookup: Lookup, snapshot: Snapshot, hosts: Hosts, org: str, folder: str, version: str) -> None:
    """Raise RefusedError if this lake has the change with the number `version`, but not its body."""
    origin, _, number = version.rpartition(":")
    key = {"org": org, "folder": folder, "origin": origin, "cn": int(number)}
    keys = Relation.of([key], "org string, folder string, origin string, cn bigint")
    for row in lookup.records(lookup.evaluator.matching(lookup.state.relation("changes"), keys), "object", "hash"):
        if row["hash"] and not lookup.exists(snapshot.relation("content").select(HASHES), hash=row["hash"]):
            host = hosts.stores.get(origin.partition("~")[0], hosts.local)
            source = "another host" if host == hosts.local or host not in hosts.lakes else f"host {host}, {hosts.lakes[host]}"
            raise RefusedError(
                f"This lake has no body for version {version} of item {row['object']}. Bodies of superseded versions are not "
                f"transferred between hosts. Read the item with --as-of from the lake of {source}, or run `pfspark why`."
            ) from None


def _stored_bodies(snapshot: Snapshot, digest: str) -> list[bytes]:
    """Return the unverified bodies that `content` has under a hash. Spark is used only if the driver fetches none."""
    if bodies := [*snapshot.fetch_bodies([digest])]:
        return bodies
    rows = (
        snapshot.relation("content")
        .frame(snapshot.tables.spark)
        .where(F.col("hash") == digest)
        .select("body")
        .distinct()
        .toArrow()
    )
    return list(rows["body"].drop_null().to_pylist())


def missing_body(item: str, *, at_host: bool) -> LakeError:
    """Return the error for a visible item that has no row in `content`."""
    return LakeError(MISSING % item + (NOT_TRANSFERRED if at_host else ""))
