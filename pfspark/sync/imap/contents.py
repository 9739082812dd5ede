"""Read the store's items for a sync: their identities, and the bodies to push."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import Any

import pyarrow.compute as pc
from pyspark.sql import functions as F

from pfspark.mail import mime
from pfspark.mail.identity import identify
from pfspark.model.constants import MappingKind
from pfspark.query.body_stream import stream_bodies
from pfspark.query.lookup import Lookup
from pfspark.spark import limits
from pfspark.spark.evaluator import PAGE_ROWS
from pfspark.spark.relation import Relation
from pfspark.sync.imap import items as imap_items
from pfspark.sync.session import Pair, Session

UNREADABLE = "its body is missing or damaged. Run `pfspark audit`"


def read_copies(session: Session, lookup: Lookup, pairs: dict[str, Pair]) -> Relation:
    """Return the `imap_items.copies` of the pairs' folders, and report the items that a push leaves out."""
    evaluator = session.evaluator
    folders = Relation.of(
        ({"folder": each, "id": pair.id} for pair in pairs.values() for each in pair.folders), imap_items.FOLDERS
    )
    versions = imap_items.item_versions(lookup, session.org, session.store, folders)
    identities = evaluator.run(imap_items.identities(session.mapping.rows.node))
    unread = evaluator.run(imap_items.unidentified(versions.node, identities=identities.node))
    identities = identities.union(evaluator.spooled(_identify(session, unread), identities.columns))
    identified = imap_items.identified(versions.node, identities=identities.node)
    outputs = {"copies": imap_items.copies(identified)}
    if session.options.pushes:
        outputs["not_mail"] = imap_items.not_mail(identified)
    results = evaluator.run_all(outputs)
    for row in evaluator.records(results["not_mail"], ["id", "item"]) if session.options.pushes else ():
        session.report(pairs[row["id"]].path, f"{item_label(row)}: {UNREADABLE if row['is_unreadable'] else 'it is not mail'}")
    return results["copies"]


def item_label(row: dict[str, Any]) -> str:
    """Name an item in a message."""
    return f"item {row['item']}" + ("" if row["name"] == row["item"] else f" {row['name']!r}")


def _identify(session: Session, unread: Relation) -> Iterator[dict[str, Any]]:
    """Yield the identities of bodies, and record them so that no later sync reads these bodies for that."""
    rows = (
        {
            "id": row["hash"],
            "hash": row["hash"],
            "identity": identify(body, envelope_of(row)),
            "is_mail": not mime.COMMON_FIELDS.isdisjoint(mime.read_headers(body)[1]),
        }
        for row, body in with_bodies(session, unread, ["hash"])
        if body is not None
    )
    while page := list(islice(rows, PAGE_ROWS)):
        session.renew()
        session.mapping.write(MappingKind.BODY, page)
        yield from page


def envelope_of(row: dict[str, Any]) -> bytes | None:
    """Return the mbox envelope in a row's `envelope` property."""
    return None if row["envelope"] is None else str(row["envelope"]).encode("latin-1", "replace")


def with_bodies(session: Session, rows: Relation, order: Sequence[str]) -> Iterable[tuple[dict[str, Any], bytes | None]]:
    """Yield rows that have a `hash` and a `size` in a total order, each with its body or None if that is missing or damaged."""
    if rows.is_empty:
        return
    lookup = session.context.current()
    if rows.rows is not None and rows.rows.num_rows <= PAGE_ROWS and pc.sum(rows.rows["size"]).as_py() <= limits.MAX_BYTES:
        stored = lookup.records(lookup.history("content", "body", hash=lookup.values(rows, "hash")))
        bodies = {hashlib.sha256(each["body"]).hexdigest(): each["body"] for each in stored if each["body"] is not None}
        yield from ((row, bodies.get(row["hash"])) for row in session.evaluator.records(rows, order))
        return
    versions = rows.frame(session.evaluator.spark).withColumn("org", F.lit(session.org))
    with closing(stream_bodies(versions, session.context.tables.read("content"), [*map(F.col, order)])) as stream:
        yield from ((row.asDict(), body if is_intact else None) for row, body, is_intact in stream)
