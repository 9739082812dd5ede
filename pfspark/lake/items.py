"""Posting, reading, modifying and deleting single items."""

from __future__ import annotations

from collections.abc import Mapping

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext, When
from pfspark.lake.editing import copying
from pfspark.lake.editing.edit_writer import append_edits
from pfspark.lake.editing.edits import check_base, is_retry, resolve_item, submission_id, submit_edit
from pfspark.lake.reading.item_body import read_body
from pfspark.model import edit_ids
from pfspark.model.bodies import within_limit
from pfspark.model.constants import Action
from pfspark.query.items.item_lookup import ItemLookup

Body = bytes | bytearray | memoryview | str


class Items:
    """The `Lake` methods for single items."""

    _context: LakeContext

    def post(
        self,
        store: str,
        folder: str,
        body: Body,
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
            The stored bytes, verified against their SHA-256. A large file is held in memory whole; `export_files` streams it.

        Raises:
            UsageError: If the organization, store or folder is unknown, or an argument is invalid.
            RefusedError: If the store belongs to another host or has no active replica, or the item is unknown, pending,
                ambiguous, deleted or has no body.
            LakeError: If the requested round is not available, or the body is missing or does not match its hash.
        """
        return b"".join(read_body(self._context, store, folder, item, org=org, as_of=as_of))

    def modify(
        self,
        store: str,
        folder: str,
        item: str,
        body: Body,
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


def _body(body: Body) -> bytes:
    """Convert a body to bytes, encoding a string as UTF-8."""
    if not isinstance(body, str):
        return within_limit(bytes(body))
    try:
        return within_limit(body.encode())
    except UnicodeEncodeError:
        raise UsageError(f"Cannot encode body {body[:60]!r} as UTF-8. Use valid UTF-8 text or bytes.") from None
