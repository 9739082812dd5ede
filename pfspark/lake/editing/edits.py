"""Submitting edits. An edit that its store would refuse is rejected immediately; the others wait for a round."""

from __future__ import annotations

import hashlib
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any

import pyarrow as pa
from pyspark.sql import DataFrame

from pfspark.errors import RefusedError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing import name_warnings
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.record_queries import referral_records
from pfspark.maintenance.hosts.copies import lost_edits
from pfspark.model import edit_ids
from pfspark.model.constants import HIERARCHY_ACTIONS, NAME, PARENT, Action, Outcome, Reason
from pfspark.model.edit_rows import edit_row
from pfspark.model.keys import CHANGE_KEY, EDIT_KEY
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import did_you_mean
from pfspark.query import pending
from pfspark.query.folders.related_folders import RelatedFolders
from pfspark.query.folders.store_view import StoreView
from pfspark.query.items.item_lookup import SUGGESTED_NAMES, ItemLookup
from pfspark.query.lookup import Lookup
from pfspark.query.state import store_state
from pfspark.replication import resubmission
from pfspark.rules import rollback
from pfspark.spark.data.conversion import schema_of
from pfspark.spark.data.matches import Contains, Match
from pfspark.spark.data.relation import Relation
from pfspark.spark.graph.dag import rule
from pfspark.storage.rounds import cursors
from pfspark.storage.snapshot import Snapshot


def check_accepted(context: LakeContext, *edits: str, org: str | None = None) -> None:
    """Raise RefusedError if a store refused one of these edits during a round. Pending edits pass the check."""
    for row in _refusals(context, context.resolve_org(org), edits):
        raise RefusedError(f"Store {row['store']} refused the edit {row['edit_id']} ({row['type']}): {row['reason']}")


def _refusals(context: LakeContext, org: str, edit_id: Match) -> Iterator[JsonRecord]:
    """Yield the receipts of refused edits. An ignored duplicate is not a refusal."""
    lookup, columns = context.current(), ("store", "edit_id", "type", "reason")
    receipts = lookup.history("receipts", *columns, org=org, outcome=Outcome.REFUSED, edit_id=edit_id)
    return (row for row in lookup.records(receipts) if row["reason"] != Reason.ALREADY_TAKEN_IN)


def submit_edit(
    context: LakeContext,
    org: str | None,
    store: str,
    action: Action,
    folder: str | None,
    properties: Mapping[str, str],
    at: When,
    *,
    body: bytes | None = None,
    name: str | None = None,
    item: str | None = None,
    edit_id: str | None = None,
    base: str | None = None,
) -> str:
    """Resolve the names in an edit, validate it, append it with its body, and return its ID."""
    with context.pinned():
        org = context.resolve_org(org, store)
        context.check_local(org, store)
        if edit_id:
            edit_ids.check_unreserved(edit_id)
        target = None if folder is None else context.resolve_folder(org, store, folder)
        item_id = item and resolve_item(
            context, org, store, str(target), item, label=folder or "", may_be_deleted=base is not None
        )
        written = datetime.now(UTC)
        is_update = action not in (Action.POST, Action.CREATE_FOLDER)
        digest = None if body is None else hashlib.sha256(body).hexdigest()
        when = context.checked_time(at) or context.default_time(
            org, store, target, item_id, properties.get(PARENT), is_update=is_update, base=base
        )
        row = edit_row(org, store, action, target, edit_id or f"{action}:{uuid.uuid4().hex}", when, time.time_ns()) | {
            "item": item_id,
            "name": name,
            "properties": list(properties.items()),
            "size": len(body or b""),
            "hash": digest,
            "written": written,
            "base": base,
        }
        check_edit(context, row, folder or "")
        if edit_id:
            row["edit_id"] = submission_id(context, org, edit_id)
        if base is not None and not (edit_id and is_retry(context, org, edit_id)):
            check_base(context.current(), row)
    bodies = None if body is None else [{"hash": digest, "body": body, "size": len(body), "at": written}]
    append_edits(context, [row], bodies=bodies)
    return str(row["edit_id"])


def is_retry(context: LakeContext, org: str, edit_id: str) -> bool:
    """Return whether an edit with this ID was submitted before, and was neither refused nor lost.

    A retry must skip `check_base`, which would find its base superseded by the earlier submission.
    """
    return any(each == edit_id and is_effective for each, _, is_effective in submissions(context, org, edit_id))


def check_base(lookup: Lookup, row: JsonRecord) -> None:
    """Raise RefusedError if the next round would refuse an edit that has a base."""
    from pfspark.query.items import pending_items  # imports rules that other edits do not need

    store, item, base = row["store"], row["item"], row["base"]
    new = Relation.of([row], schema_of("edits")).node
    verdicts = lookup.evaluator.run(pending_items.verdicts(lookup, row["org"], store, new, folder=row["folder"]))
    causes = {
        Reason.UNKNOWN_BASE: f"Item {item} has no version {base!r} at the time of the edit. Use its version from `pfspark items`",
        Reason.STALE_BASE: f"Item {item} was changed at {store} after version {base}. Read it again, and edit that version",
        Reason.ITEM_DELETED: f"Version {base} of item {item} is its deletion. Run `pfspark undelete`, or post a new item",
        Reason.UNKNOWN_ITEM: f"Item {item} does not exist at {store} at the time of the edit. Use a later time",
    }
    for reason in lookup.values(verdicts, "reason", edit_id=row["edit_id"]):
        raise RefusedError(f"{causes[Reason(reason)]}. Nothing was submitted ({reason}).")


def check_edit(context: LakeContext, row: JsonRecord, label: str) -> None:
    """Raise RefusedError if the store would refuse an edit in its current state."""
    org, store, folder = str(row["org"]), str(row["store"]), row["folder"]
    context.check_local(org, store)
    context.check_not_retired(org, store)

    def nearest_store() -> str:
        if folder.startswith("@"):
            return ". Include the store in --replicas when you create the folder."
        [referrals] = [record["stores"] for record in referral_records(context, store, folder, org=org)] or [[]]
        return f". Use the nearest replica, at {referrals[0]}." if referrals else ". Add one with `pfspark replica add`."

    validate_edit(context.current(), row, label, nearest_store)


def validate_edit(lookup: Lookup, row: Mapping[str, Any], label: str, referral_hint: Callable[[], str]) -> None:
    """Raise RefusedError if the store would refuse an `edits` row, and warn about look-alike folder names.

    `label` is the folder as the caller specified it. `referral_hint` returns the end of the error message, which names a store
    that has a replica.
    """
    hierarchy = RelatedFolders(lookup, row["org"], row["store"]).of_edit(row)
    view = StoreView(hierarchy, row["store"])
    view.validate(row, label, referral_hint)
    if row["action"] in HIERARCHY_ACTIONS and dict(row["properties"] or ()).keys() & {NAME, PARENT}:
        before = view.paths()
        view.apply_edit(row)
        if path := view.path(row["folder"] or f"@{row['edit_id']}"):
            name_warnings.check_folders([path], before.keys() & view.paths().keys())


def submission_id(context: LakeContext, org: str, edit_id: str) -> str:
    """Return the ID under which to submit an edit that has a caller-chosen `edit_id`.

    This is `edit_id` itself, so that a retry is ignored as a duplicate. If all earlier submissions were refused or lost in a
    restore, it is a new ID derived from `edit_id` (see `edit_ids`).
    """
    for original, times, is_effective in submissions(context, org, edit_id):
        if original == edit_id:
            return edit_id if is_effective else edit_ids.next_id(edit_id, times)
    return edit_id


def submissions(context: LakeContext, org: str, part: str) -> Iterator[tuple[str, int, bool]]:
    """Yield `(original ID, submission count, is_effective)` for the earlier edits whose IDs contain `part`.

    An edit is effective if one of its submissions was neither refused nor lost in a restore. An effective edit may be yielded
    several times. At a host, a change that was pulled from a peer counts as a submission.
    """
    lookup, ids = context.current(), Contains(part)
    snapshot = lookup.snapshot
    assert snapshot is not None

    @cache
    def matching(table: str, *columns: str) -> Relation:
        return lookup.history(table, *columns, org=org, edit_id=ids)

    edits, _ = _submitted(context, org, matching)
    if edits.is_empty:
        return
    if not _was_restored(snapshot, org) and not any(_refusals(context, org, ids)):  # all are effective, so Spark is not needed
        yield from ((edit_ids.original_id(row["edit_id"]), 1, True) for row in lookup.records(edits, "edit_id"))
        return
    for row in lookup.evaluator.records(submission_attempts(context, org, matching), ["original_id"]):
        yield row["original_id"], row["attempts"], row["is_effective"]


def _submitted(context: LakeContext, org: str, matching: Callable[..., Relation]) -> tuple[Relation, Relation | None]:
    """Return the IDs of the matching submissions and, at a host, the changes that count as submissions."""
    edits = matching("edits", *EDIT_KEY)
    pulled = matching("changes", *CHANGE_KEY, "edit_id") if context.hosts(org) else None
    return edits if pulled is None else edits.union(pulled), pulled


def submission_attempts(context: LakeContext, org: str, matching: Callable[..., Relation]) -> DataFrame:
    """Return `resubmission.attempts` for some edit IDs. `matching(table, *columns)` returns a table's rows with these IDs."""
    lookup = context.current()
    assert lookup.snapshot is not None
    state, is_restored = lookup.state, _was_restored(lookup.snapshot, org)
    edits, pulled = _submitted(context, org, matching)
    lost = Relation.empty(edits.columns).node
    if edits.is_empty:
        return resubmission.attempts(edits.node, receipts=lost, lost=lost)
    receipts = matching("receipts", *EDIT_KEY, "outcome", "reason")
    outcomes = receipts.node
    if pulled is not None:
        # An edit that was refused here may have been ingested at another host.
        outcomes = rollback.except_by(outcomes, others=pulled.node, key=EDIT_KEY)
        lost = _lost_at_all_hosts(context, org, pulled, receipts).node if is_restored else lost
    elif is_restored:
        changes = matching("changes", *CHANGE_KEY, "edit_id").node
        lost = _lost(
            changes, state_table=state.node("state"), replicas=store_state.replicas(state), in_flight=state.node("in_flight")
        )
    return resubmission.attempts(edits.node, receipts=outcomes, lost=lost)


def _lost_at_all_hosts(context: LakeContext, org: str, changes: Relation, receipts: Relation) -> Relation:
    """Return the IDs of the ingested edits that a restore lost or a withdrawal undid, given their changes and receipts."""
    head, lookup = context.head(), context.current()
    ingested = lookup.where(changes, *EDIT_KEY)
    if cursors.key(cursors.WITHDRAWN, org) in head.snapshot.row.cursors:  # a withdrawal leaves only the receipt
        ingested = ingested.union(lookup.where(receipts, *EDIT_KEY, outcome=Outcome.APPLIED))
    return lost_edits(head, org, ingested, changes, partial(context.runner.exchange.peers, head))


def resolve_item(
    context: LakeContext, org: str, store: str, folder: str, item: str, *, label: str, may_be_deleted: bool = False
) -> str:
    """Resolve an item name or ID at a store to the item ID, or to `@EDIT_ID` if the post is pending.

    Raise RefusedError if the item is unknown, ambiguous or deleted, or the store has no replica of the folder. `label` is the
    folder's name in error messages. With `may_be_deleted`, a deleted item is found too, but by its name only if no live one is.
    """
    lookup = context.current()
    items = ItemLookup(lookup, org, store, folder)

    def pending_edits(action: Action, **matches: Match) -> Relation:
        return lookup.where(pending.edits(lookup, org, store=store, action=action, **matches), folder=folder)

    posts = pending_edits(Action.POST, edit_id=item[1:] if item.startswith("@") else ())
    if not lookup.exists(posts):
        item = pending.resolve(lookup, org, item) if item.startswith("@") else item
        posts = pending_edits(Action.POST, name=item)
    visible, deletions = items.find(item), pending_edits(Action.DELETE)
    names = {row["object"]: row["name"] for row in visible} | _names_of_posts(lookup.table(posts, "edit_id", "name"))
    deleted = {row["object"] for row in visible if row["deleted"]} | lookup.values(deletions, "item", item=names)
    if deleted:
        deleted -= lookup.values(pending_edits(Action.UNDELETE), "item", item=deleted)
    if item in deleted and item in names and not may_be_deleted:
        raise RefusedError(f"Item {item} is deleted at {store} and cannot be changed. Undelete it, or post a new item.")
    matches = [item] if item in names else [ref for ref, name in names.items() if name == item]
    candidates = [ref for ref in matches if ref not in deleted] or (matches if may_be_deleted else [])
    if len(candidates) > 1:
        raise RefusedError(f"{len(candidates)} items are named {item!r}. Specify one by its ID ({_abbreviate(candidates)}).")
    if not candidates:
        check_edit(context, {"org": org, "store": store, "folder": folder, "action": Action.MODIFY, "properties": None}, label)
        names = items.names() | _names_of_posts(lookup.first(SUGGESTED_NAMES, pending_edits(Action.POST), "edit_id", "name"))
        deleted = lookup.values(deletions, "item", item=names)
        suggestions = [name for ref, name in names.items() if name and ref not in deleted]
        raise RefusedError(f"Unknown item {item!r} in this folder at {store}.{did_you_mean(item, suggestions)}")
    return candidates[0]


@rule(like="changes")
def _lost(changes: DataFrame, *, state_table: DataFrame, replicas: DataFrame, in_flight: DataFrame) -> DataFrame:
    return resubmission.lost(changes, state_table=state_table, replicas=replicas, in_flight=in_flight)


def _names_of_posts(posts: pa.Table) -> dict[str, str | None]:
    return {f"@{row['edit_id']}": row["name"] for row in posts.to_pylist()}


def _abbreviate(names: Sequence[str]) -> str:
    return ", ".join([*names[:3], *["…"] * (len(names) > 3)])


def _was_restored(snapshot: Snapshot, org: str) -> bool:
    """Return whether any store of the organization was ever restored. Only a restore can lose an ingested edit."""
    return any(each.org == org for restores in snapshot.restores.values() for each in restores)
