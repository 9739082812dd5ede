"""Read a store's items as copies of mail, which takes the identity of each body."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from pfspark.mail import mime
from pfspark.mail.identity import identify
from pfspark.model.blocks import is_large
from pfspark.model.output_schemas import JsonRecord
from pfspark.spark.data.relation import Relation
from pfspark.spark.execution.evaluator import PAGE_ROWS
from pfspark.sync.imap import items
from pfspark.sync.records import BodyRecord
from pfspark.sync.tree.bodies import UNREADABLE, with_bodies
from pfspark.sync.tree.sync_pass import SyncPass


def read_copies(sync: SyncPass) -> Relation:
    """Return the `items.copies` of the active pairs' folders, and report the items that a push leaves out."""
    evaluator, pairs = sync.evaluator, sync.active
    folders = Relation.of(({"folder": each, "pair": pair.id} for pair in pairs.values() for each in pair.folders), items.FOLDERS)
    versions = items.item_versions(sync.lookup, sync.store.org, sync.store.name, folders)
    mapping = sync.lookup.where(sync.mapping.stored, "hash", "identity", "is_mail")
    identities = evaluator.run(items.identities(mapping.node, versions=versions.node))
    unread = evaluator.run(items.unidentified(versions.node, identities=identities.node))
    identities = identities.union(evaluator.from_records(_identify(sync, unread), identities.columns))
    identified = items.identified(versions.node, identities=identities.node)
    outputs = {"copies": items.copies(identified)}
    if sync.options.receives:
        outputs["not_mail"] = items.not_mail(identified)
    results = evaluator.run_all(outputs)
    for row in evaluator.records(results["not_mail"], ["pair", "item"]) if sync.options.receives else ():
        reason = UNREADABLE if row["is_unreadable"] else "it is not mail"
        sync.leave_out(pairs[row["pair"]], f"{item_label(row)}: {reason}", is_lasting=not row["is_unreadable"])
    return results["copies"]


def item_label(row: JsonRecord) -> str:
    """Name an item in a message."""
    return f"item {row['item']}" + ("" if row["name"] == row["item"] else f" {row['name']!r}")


def _identify(sync: SyncPass, unread: Relation) -> Iterator[JsonRecord]:
    """Yield the identities of bodies, and record them so that no later sync reads these bodies for that."""

    def identified(row: JsonRecord, body: bytes | None) -> JsonRecord:
        if body is None:
            return {"hash": row["hash"], "identity": row["hash"], "is_mail": False}
        is_mail = not mime.COMMON_FIELDS.isdisjoint(mime.read_headers(body)[1])
        return {"hash": row["hash"], "identity": identify(body, envelope_of(row)), "is_mail": is_mail}

    # A large file has blocks in place of a body, and is never mail.
    rows = (
        identified(row, body) for row, body in with_bodies(sync, unread, ["hash"]) if body is not None or is_large(row["size"])
    )
    while page := list(islice(rows, PAGE_ROWS)):
        sync.renew()
        sync.mapping.write(BodyRecord(id=row["hash"], **row) for row in page)
        yield from page


def envelope_of(row: JsonRecord) -> bytes | None:
    """Return the mbox envelope in a row's `envelope` property."""
    return None if row["envelope"] is None else str(row["envelope"]).encode("latin-1", "replace")
