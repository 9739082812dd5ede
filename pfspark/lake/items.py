"""Posting, reading, modifying and deleting single items."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from contextlib import nullcontext

import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark import cntext
from pfspark.errors import LakeError, RefusedError, UsageError
from pfspark.lake import copying
from pfspark.lake.context import LakeContext, When, round_or_time
from pfspark.lake.edit_writer import append_edits
from pfspark.lake.edits import check_base, is_retry, resolve_item, submission_id, submit_edit
from pfspark.model import edit_ids
from pfspark.model.constants import Action, ReplicaStatus
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import did_you_mean
from pfspark.query import folder_refs, pending
from pfspark.query.bodies import CORRUPT, MISSING, NOT_TRANSFERRED
from pfspark.query.item_lookup import ItemLookup
from pfspark.query.lookup import Lookup
from pfspark.replication.hosts.topology import Hosts
from pfspark.spark.relation import Relation
from pfspark.storage.snapshot import Snapshot


class Items:
    """The `Lake` methods for single items."""

    _context: LakeContext

    def post(
        self,
        store: str,
        folder: str,
        body: bytes | str,
        name: str | None = None,
        properties: Mapping[str, str] | None = None,
        *,
        org: str | None = None,
        at: When = None,
        edit_id: str | None = None,
    ) -> str:
        """Post an item to a folder.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            body: Item content. A string is encoded as UTF-8.
            name: Item name. Need not be unique.
            properties: Item properties by name.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            edit_id: Idempotency key. Retrying with the same ID does not apply the edit twice.

        Returns:
            The edit ID. Use `@EDIT_ID` to refer to the item before it has a change number.

        Raises:
            UsageError: If the organization, store or folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or has no replica of the folder.
        """
        return submit_edit(
            self._context, org, store, Action.POST, folder, properties or {}, at, body=_body(body), name=name, edit_id=edit_id
        )

    def read(self, store: str, folder: str, item: str, *, org: str | None = None, as_of: When = None) -> bytes:
        """Return the body of the version of an item that a store shows.

        In a conflict, this is the winning version. Pending edits have no effect until a round ingests them.

        Args:
            store: Store to read from.
            folder: Folder path or ID.
            item: Item name, item ID or `@EDIT_ID`.
            org: Organization name. Optional if the lake has only one.
            as_of: Round number or time to query. Defaults to the current state.

        Returns:
            The stored bytes, verified against their SHA-256.

        Raises:
            UsageError: If the organization, store or folder is unknown, or an argument is invalid.
            RefusedError: If the store belongs to another host or has no active replica, or the item is unknown, pending,
                ambiguous, deleted or has no body.
            LakeError: If the requested round is not available, or the body is missing or does not match its hash.
        """
        context = self._context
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
        if not (bodies := _stored_bodies(snapshot, digest)):
            raise missing_body(item_id, at_host=hosts is not None)
        return _verified_body(bodies, item_id, digest)

    def modify(
        self,
        store: str,
        folder: str,
        item: str,
        body: bytes | str,
        properties: Mapping[str, str] | None = None,
        *,
        org: str | None = None,
        at: When = None,
        edit_id: str | None = None,
        base: str | None = None,
    ) -> str:
        """Replace the body of an item.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            item: Item name, item ID or `@EDIT_ID`.
            body: Item content. A string is encoded as UTF-8.
            properties: Item properties by name.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            edit_id: Idempotency key. Retrying with the same ID does not apply the edit twice.
            base: The `version` that the author saw, or `@EDIT_ID` of the edit that made it. A version from another store that the
                base does not derive from then stays as a conflict. By default, the edit supersedes all versions at the store.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, store or folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or has no replica, the item is unknown, ambiguous or deleted, or `base` is
                unknown or older than the store's own last edit of the item.
        """
        raw = _body(body)
        return submit_edit(
            self._context,
            org,
            store,
            Action.MODIFY,
            folder,
            properties or {},
            at,
            body=raw,
            item=item,
            edit_id=edit_id,
            base=base,
        )

    def delete(
        self, store: str, folder: str, item: str, *, org: str | None = None, at: When = None, base: str | None = None
    ) -> str:
        """Delete an item.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            item: Item name, item ID or `@EDIT_ID`.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.
            base: As in `modify`. A modification that the author did not see survives the deletion.

        Returns:
            The edit ID.

        Raises:
            UsageError: If the organization, store or folder is unknown, or a value is invalid.
            RefusedError: In the same cases as `modify`.
        """
        return submit_edit(self._context, org, store, Action.DELETE, folder, {}, at, item=item, base=base)

    def resolve(self, store: str, folder: str, item: str, keep: str, *, org: str | None = None, at: When = None) -> list[str]:
        """Resolve a conflict between versions of an item.

        It supersedes the conflicting versions that the store shows now. A version that arrives before the next round stays as a
        conflict. Repeating the same resolution of the same versions produces the same edits.

        Args:
            store: Store at which the edit is made.
            folder: Folder path or ID.
            item: Item name, item ID or `@EDIT_ID`.
            keep: Change number of the version to keep, or `"all"` to keep each version as a separate item.
            org: Organization name. Optional if the lake has only one.
            at: Time of the edit. Defaults to the system time.

        Returns:
            The edit IDs.

        Raises:
            UsageError: If the organization, store or folder is unknown, or a value is invalid.
            RefusedError: If the store is retired or has no replica, or the item is unknown, ambiguous or deleted, or has
                another pending edit.
        """
        context = self._context
        org = context.resolve_org(org, store)
        context.check_not_retired(org, store)
        target = context.resolve_folder(org, store, folder)
        item_id = resolve_item(context, org, store, target, item, label=folder)
        versions = ItemLookup(context.current(), org, store, target).conflicting(item_id)
        when = context.checked_time(at) or context.default_time(org, store, target, item_id, is_update=True)
        edit = submission_id(context, org, copying.resolution_id(versions, keep, store=store, folder=target, item=item_id))
        rows = copying.resolution_edits(versions, keep, edit, org=org, store=store, folder=target, item=item_id, at=when)
        if not is_retry(context, org, edit_ids.original_id(edit)):
            check_base(context.current(), rows[0])
        append_edits(context, rows)
        return [str(row["edit_id"]) for row in rows]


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
        if row["hash"] and not _stored_bodies(snapshot, row["hash"]):
            host = hosts.stores.get(origin.partition("~")[0], hosts.local)
            source = "another host" if host == hosts.local else f"host {host}, {hosts.lakes[host]}"
            raise RefusedError(
                f"This lake has no body for version {version} of item {row['object']}. Bodies of superseded versions are not "
                f"transferred between hosts. Read the item with --as-of from the lake of {source}, or run `pfspark why`."
            ) from None


def _stored_bodies(snapshot: Snapshot, digest: str) -> list[bytes]:
    rows = snapshot.arrow("content", pc.field("hash") == digest, ["body"])
    if rows is None:
        rows = snapshot.read("content").where(F.col("hash") == digest).select("body").distinct().toArrow()
    return list(rows["body"].drop_null().to_pylist())


def missing_body(item: str, *, at_host: bool) -> LakeError:
    """Return the error for a visible item that has no row in `content`."""
    return LakeError(MISSING % item + (NOT_TRANSFERRED if at_host else ""))


def _verified_body(bodies: Iterable[bytes], item: str, digest: str) -> bytes:
    """Return a body with this SHA-256. The `content` table allows duplicate rows, and any intact one will do."""
    for body in bodies:
        if hashlib.sha256(body).hexdigest() == digest:
            return body
    raise LakeError(CORRUPT % item)


def _body(body: bytes | str) -> bytes:
    """Convert a body to bytes, encoding a string as UTF-8."""
    if not isinstance(body, str):
        return bytes(body)
    try:
        return body.encode()
    except UnicodeEncodeError:
        raise UsageError(f"Cannot encode body {body[:60]!r} as UTF-8. Use valid UTF-8 text or bytes.") from None
